//! A whole Debian in a container: systemd boots it, runs its services, asks for a login, and continues on another node.

use std::os::unix::fs::PermissionsExt as _;

use super::*;

/// Packages of this machine's Debian that are needed to boot, to log in and to run a script.
const PACKAGES: [&str; 15] = [
    "base-files",
    "bash",
    "coreutils",
    "grep",
    "libpam-modules",
    "libpam-modules-bin",
    "libpam-runtime",
    "libpam0g",
    "libsystemd-shared",
    "login",
    "sed",
    "systemd",
    "systemd-sysv",
    "tar",
    "util-linux",
];

/// A service that writes the time once a second.
const BEAT: &str = "[Service]\nExecStart=/bin/bash -c 'while sleep 1; do date +%%s%%N >>/data/beats; done'\n";

/// Copies the files of these packages, with the libraries that their programs need.
pub(super) fn debian(tree: &Path) {
    for folder in ["usr/bin", "usr/sbin", "usr/lib", "usr/lib64", "etc/systemd/system/multi-user.target.wants", "tmp"] {
        std::fs::create_dir_all(tree.join(folder)).expect("a folder");
    }
    for link in ["bin", "sbin", "lib", "lib64"] {
        std::os::unix::fs::symlink(format!("usr/{link}"), tree.join(link)).expect("a link");
    }
    let told = Command::new("dpkg").arg("-L").args(PACKAGES).output().expect("dpkg runs");
    let told = String::from_utf8(told.stdout).expect("text");
    let mut programs = Vec::new();
    for path in told.lines().filter(|path| path.starts_with('/') && !path.starts_with("/usr/share/")) {
        let Ok(found) = std::fs::symlink_metadata(path) else { continue };
        let target = tree.join(&path[1..]);
        let folder = if found.is_dir() { &target } else { target.parent().expect("a folder") };
        std::fs::create_dir_all(folder).expect("a folder");
        if found.is_symlink() {
            // A link may exist already, from the folders above.
            let _ = std::os::unix::fs::symlink(std::fs::read_link(path).expect("a link"), target);
        } else if found.is_file() && found.permissions().mode() & 0o100 != 0 {
            programs.push(path);
        } else if found.is_file() {
            std::fs::copy(path, target).expect("room");
            // Libraries that are loaded by name need libraries too.
            programs.extend(path.ends_with(".so").then_some(path));
        }
    }
    loads::plant(tree, &[&programs[..], &["/lib/systemd/systemd", "/bin/ping", "/usr/bin/perl"]].concat());
    for file in ["etc/passwd", "etc/group", "etc/os-release", "etc/debian_version"] {
        std::fs::copy(Path::new("/").join(file), tree.join(file)).expect("this is a Debian");
    }
    for entry in std::fs::read_dir("/etc/pam.d").expect("it has logins").flatten() {
        std::fs::copy(entry.path(), tree.join("etc/pam.d").join(entry.file_name())).expect("room");
    }
    std::fs::write(tree.join("etc/shadow"), "root::20000::::::\nnobody:*:20000::::::\n").expect("written");
    let units = tree.join("etc/systemd/system");
    std::fs::write(units.join("beat.service"), BEAT).expect("written");
    std::os::unix::fs::symlink("../beat.service", units.join("multi-user.target.wants/beat.service")).expect("a link");
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_debian_boots_and_goes_on_elsewhere_as_its_people_left_it() {
    let test = "systems::a_debian_boots_and_goes_on_elsewhere_as_its_people_left_it";
    if !Path::new("/lib/systemd/systemd").is_file() || !namespaces::tool("dpkg-query") || !namespaces::tool("ping") {
        return not_run(test, "this is no Debian with a systemd and a ping");
    }
    tell(test, |lab| {
        let tree = lab.dir.join("debian");
        debian(&tree);
        lab.add_networks();
        lab.ctl(&["template", "import", "debian", "--storage", "shared", "--from", &tree.display().to_string()]);
        let run = |name: &str, more: &str| {
            let spec =
                format!("container run {name} --template debian --storage shared --memory 256MiB --cpu 1 {more}");
            lab.try_ctl(&spec.split_whitespace().collect::<Vec<_>>())
        };
        run("mail", "--stop-grace 5s --preferred-owner node-1 --network lan --privileges program").expect("it boots");
        let state = lab.inside("mail", &["/bin/bash", "-c", "systemctl is-system-running; true"]);
        assert!(matches!(state.as_deref(), Ok("running\n" | "degraded\n")), "{state:?}");
        let inside = |command: &[&str]| lab.inside("mail", command).unwrap_or_default();
        until_so("its service runs", || {
            inside(&["systemctl", "is-active", "beat"]) == "active\n" && beats(&inside) > 1
        });
        until_so("its console asks who is there", || console(lab, "mail").contains("mail login:"));

        // The container sees the changed file of the template, the removed one and the new one.
        let version = std::fs::read_to_string("/etc/debian_version").expect("this is a Debian");
        let script = |script: &str| inside(&["/bin/bash", "-c", script]);
        assert_eq!(script("cat /etc/debian_version /proc/sys/kernel/hostname"), format!("{version}mail\n"));
        // With a control-group namespace of its own its root could lift its limits, or freeze itself so that nothing
        // ends it.
        assert_eq!(script("unshare -Ur true && echo users; unshare -UrC true || echo no groups"), "users\nno groups\n");
        // Programs that change the user report that to the kernel's audit. The audit is not the container's, and older
        // systems refuse every login if it rejects the report. So they are told that there is no audit (EAFNOSUPPORT).
        assert_eq!(script("perl -e 'print socket(S, 16, 3, 9) ? \"there\" : $! + 0'"), "97");
        assert_eq!(script("su -s /bin/bash nobody -c 'whoami; exit 0' 2>&1"), "nobody\n");
        // An ordinary user checks whether the gateway answers.
        let ping =
            "setpriv --reuid 1234 --regid 1234 --clear-groups ping -c 1 -W 5 10.78.0.254 >/dev/null && echo there";
        assert_eq!(script(ping), "there\n");
        let theirs =
            "sed -i s/Debian/Ours/ /etc/os-release; rm /etc/debian_version; tar -cf /root.tar /etc/group; sync";
        assert_eq!(script(&format!("{theirs}; echo done")), "done\n");
        let (id, before, cut) = (script("cat /etc/machine-id"), beats(&inside), now_ns());
        lab.dev("kill", &["node-1"]);
        until_so("its service runs elsewhere", || {
            let mail = &lab.containers(&["mail".to_owned()])[0];
            mail.running && mail.node != "node-1" && beats(&inside) > before + 1
        });
        println!("a Debian with systemd: its service runs {} ms after the power cut", (now_ns() - cut) / 1_000_000);
        let kept = "grep -q Ours /etc/os-release && echo ours; ls /etc/debian_version 2>/dev/null; tar -tf /root.tar; cat /etc/machine-id";
        assert_eq!(script(kept), format!("ours\netc/group\n{id}"));

        // A system in emergency mode has not booted. This is found without a probe.
        let broken = lab.dir.join("broken/etc/systemd/system");
        std::fs::create_dir_all(&broken).expect("a folder");
        let emergency = "/lib/systemd/system/emergency.target";
        std::os::unix::fs::symlink(emergency, broken.join("default.target")).expect("a link");
        let source = lab.dir.join("broken").display().to_string();
        lab.ctl(&["template", "import", "broken", "--kind", "application", "--storage", "shared", "--from", &source]);
        lab.ctl(&["cluster", "settings", "--probe-fast", "1s", "--probe-grace", "1s"]);
        run("broken", "--app broken --restart never --stop-grace 1s --no-wait").expect("it is created");
        until_so("it is found to be unhealthy", || {
            let shown = lab.ctl(&["container", "show", "broken"]).to_string();
            shown.contains("boot failed 3 times in a row: its systemd came up in rescue or emergency mode")
        });
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn what_a_program_leaves_in_the_background_migrates_live() {
    let test = "systems::what_a_program_leaves_in_the_background_migrates_live";
    if !namespaces::tool("busybox") || !namespaces::tool("script") {
        return not_run(test, "it needs busybox and script");
    }
    tests::lab::moves::tell(test, |lab| {
        users::import_busybox(lab, "::respawn:/bin/busybox sleep 9999");
        lab.line("container run web --template busybox --memory 64MiB --stop-grace 1s");
        lab.inside("web", &["/bin/busybox", "--install", "-s", "/bin"]).expect("it gets all programs");
        let leaves = |seconds: u32| format!("trap '' HUP; sleep {seconds} >/dev/null 2>&1 </dev/null &");
        lab.inside("web", &["sh", "-c", &leaves(777)]).expect("it runs");
        // `script` gives the client a terminal, and so the program gets one.
        let client =
            lab.client(&["container", "exec", "-i", "web", "--", "sh", "-c", &format!("tty; {}", leaves(778))]);
        let words = std::iter::once(client.get_program()).chain(client.get_args());
        let line: Vec<String> = words.map(|word| format!("\"{}\"", word.display())).collect();
        let mut script = Command::new("script");
        let script = script.args(["-qec", &line.join(" "), "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut script = script.spawn().expect("script runs");
        let _input = script.stdin.take();
        let said = script.wait_with_output().expect("it ends");
        assert!(String::from_utf8_lossy(&said.stdout).contains("/dev/pts/"), "{said:?}");

        let mut attached = lab.client(&["container", "exec", "web", "--", "sh", "-c", "echo; exec sleep 779"]);
        let mut attached = attached.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("nsenter runs");
        attached.stdout.as_mut().expect("piped").read_exact(&mut [0]).expect("the program runs");
        let answer = lab.say(&["container", "move", "web", "--live"]).expect("it moves");
        assert!(answer.contains("migrated live"), "{answer}");
        let left = lab.inside("web", &["ps"]).expect("it runs");
        assert!(left.contains("sleep 777") && left.contains("sleep 778") && !left.contains("sleep 779"), "{left}");
        let ended = attached.wait_with_output().expect("it ends");
        assert!(String::from_utf8_lossy(&ended.stderr).contains("moved to node-"), "{ended:?}");
    });
}

/// The short form of `tests/systems/table`.
#[test]
fn a_system_does_what_a_machine_does_and_is_nobody_on_its_node() {
    let test = "systems::a_system_does_what_a_machine_does_and_is_nobody_on_its_node";
    let tools = ["/bin/ip", "/bin/mount", "/bin/ping", "/usr/sbin/nft"];
    let is_there = |path: &&str| Path::new(path).is_file();
    if !tools.iter().chain(&["/lib/systemd/systemd"]).all(is_there) || !namespaces::tool("dpkg-query") {
        return not_run(test, "this is no Debian with systemd, ping and nft");
    }
    tell(test, |lab| {
        let tree = lab.dir.join("shared/templates/debian");
        debian(&tree);
        loads::plant(&tree, &tools);
        let sandboxed = "[Service]\nType=oneshot\nDynamicUser=yes\nPrivateDevices=yes\nExecStart=/bin/true\n";
        std::fs::write(tree.join("etc/systemd/system/sandboxed.service"), sandboxed).expect("written");
        lab.add_networks();
        lab.ctl(&["template", "register", "debian", "--path", "templates/debian"]);
        let run = "container run mail --template debian --memory 256MiB --stop-grace 1s --network lan";
        lab.ctl(&run.split(' ').collect::<Vec<_>>());
        let script = |script: &str| lab.inside("mail", &["/bin/bash", "-ec", script]);
        until_so("it has booted", || script("systemctl is-active beat").is_ok());
        for (row, says) in [
            ("read inside outside users </proc/self/uid_map; echo $((outside >= 2 ** 30)) $users", "1 262144\n"),
            ("ping -c1 -W5 10.78.0.254 >/dev/null", ""),
            ("nft add table inet t; nft list tables", "table inet t\n"),
            ("ip tuntap add tun0 mode tun; ip addr add 192.0.2.9/32 dev tun0", ""),
            ("echo 1 >/proc/sys/net/ipv4/ip_forward", ""),
            ("mkdir /mnt; mount -t tmpfs t /mnt; mount --bind /etc /mnt; cat /mnt/hostname", "mail\n"),
            ("systemctl start sandboxed", ""),
            ("nproc", "1\n"),
            ("grep Gateway /etc/systemd/network/*eth0.network", "Gateway=10.78.0.254\n"),
        ] {
            assert_eq!(script(row).as_deref(), Ok(says), "{row}");
        }
        match namespaces::tool("lxcfs") {
            true => assert_eq!(script("read _ kib _ </proc/meminfo; echo $kib").as_deref(), Ok("262144\n")),
            false => not_run(test, "without lxcfs a system sees the memory of its node"),
        }
        lab.ctl(&["container", "stop", "mail", "--wait"]);
    });
}

/// Returns how often its service has written.
fn beats(inside: &impl Fn(&[&str]) -> String) -> usize {
    inside(&["cat", "/data/beats"]).lines().count()
}

/// Returns what a console shows first after attaching.
pub(super) fn console(lab: &Lab, container: &str) -> String {
    let mut client = lab.client(&["container", "console", container]);
    let mut client = client.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("nsenter runs");
    let mut piece = [0; 8 << 10];
    let shown = client.stdout.take().expect("piped").read(&mut piece).unwrap_or_default();
    let _ = client.kill();
    let _ = client.wait();
    String::from_utf8_lossy(&piece[..shown]).into_owned()
}
