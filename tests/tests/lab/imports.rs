//! Containers that move in from other products, and what they need of a site: its DHCP server and its folders.

use std::fs;

use tests::lab::outside;
use tests::processes::{die_with_test, until};

use super::*;

/// Makes the root folder of a system, and a vzdump of it with the options that Proxmox gives to tar.
const OLD_SYSTEM: &str = r#"
    mkdir -p root/bin root/sbin root/etc/ssh root/home/ann root/dev conf/etc/vzdump
    cp "$(command -v busybox)" root/bin/
    for name in sh cat stat ip sleep tar test hostname touch mount; do ln -s busybox root/bin/$name; done
    ln -s /bin/busybox root/sbin/init
    echo ::respawn:/bin/sleep 1000 >root/etc/inittab
    echo 0123456789abcdef0123456789abcdef >root/etc/machine-id
    echo hostkey >root/etc/ssh/ssh_host_ed25519_key
    echo mine >root/home/ann/file
    truncate -s 1G root/home/ann/sparse
    chown -R 1000:1000 root/home/ann
    setfacl -m u:1001:r root/home/ann/file
    head -c 2000000 /dev/urandom >root/home/ann/more
    mknod root/dev/sda b 8 0
    printf '%s\n' 'hostname: old' 'memory: 64' 'cores: 1' 'swap: 512' 'rootfs: local:1/a.raw,size=2G' \
        'net0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:01,ip=10.78.0.77/24,gw=10.78.0.254' >conf/etc/vzdump/pct.conf
    tar cpf - --totals --one-file-system --sparse --numeric-owner --acls --xattrs '--xattrs-include=user.*' \
        --directory=conf ./etc/vzdump/pct.conf --directory=../root ./ 2>/dev/null | zstd -q >vzdump.tar.zst
    head -c -1000 vzdump.tar.zst >cut.tar.zst
    echo file >data; tar cf data-is-a-file.tar data --directory=root bin etc; rm data
"#;

fn shell(folder: &Path, script: &str) {
    assert!(
        Command::new("sh").args(["-ec", script]).current_dir(folder).status().expect("sh runs").success(),
        "{script}"
    );
}

/// Runs `quoratectl` in the lab's folder.
fn say(lab: &Lab, line: &str) -> Result<String, String> {
    let ended = lab
        .client(&["--timeout", "60s"])
        .args(line.split_whitespace())
        .current_dir(&lab.dir)
        .output()
        .expect("it runs");
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if ended.status.success() { Ok(text(&ended.stdout)) } else { Err(text(&ended.stderr)) }
}

#[track_caller]
fn does(lab: &Lab, line: &str) -> String {
    say(lab, line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Starts an imported system, and checks that it is still itself.
#[track_caller]
fn is_itself(lab: &Lab, name: &str) {
    does(lab, &format!("container start {name} --wait"));
    let script =
        "cat /etc/machine-id /etc/ssh/ssh_host_ed25519_key /home/ann/file; stat -c %u:%g /home/ann/file; hostname";
    let told = lab.inside(name, &["/bin/sh", "-c", script]).expect("it has a shell");
    assert_eq!(told, format!("0123456789abcdef0123456789abcdef\nhostkey\nmine\n1000:1000\n{name}\n"));
    let area = lab.dir.join("shared/containers").join(&lab.containers(&[name.to_owned()])[0].id);
    shell(&area, "getfacl -n $(find . -path '*/home/ann/file' | head -1) | grep -q '^user:1001:r--'");
}

#[test]
fn a_system_moves_in_and_is_still_itself() {
    let test = "imports::a_system_moves_in_and_is_still_itself";
    if !["busybox", "restic", "setfacl", "zstd"].into_iter().all(namespaces::tool) {
        return not_run(test, "it needs busybox, restic, acl and zstd");
    }
    tell(test, |lab| {
        shell(&lab.dir, OLD_SYSTEM);
        lab.add_networks();
        let plan = does(lab, "container import old --from vzdump.tar.zst --plan");
        assert!(plan.contains("memory: 64MiB") && plan.contains("# not carried over: swap: 512"), "{plan}");
        let offline = does(lab, "container import old --from vzdump.tar.zst --plan --no-network");
        assert!(plan.contains("10.78.0.77") && !offline.contains("10.78.0.77"), "{plan}{offline}");
        let refused = say(lab, "container import old --from cut.tar.zst").expect_err("it is cut");
        assert!(refused.contains("copy the archive again"), "{refused}");
        // Only the node finds this fault, so there are an upload and a container to remove.
        let failed =
            say(lab, "container import old --from data-is-a-file.tar --memory 64MiB").expect_err("it has no /data");
        assert!(failed.contains("old was deleted") && failed.contains("/data is not a directory"), "{failed}");
        until_so("nothing is left", || {
            let is_empty = |folder| fs::read_dir(lab.dir.join(folder)).map_or(true, |mut it| it.next().is_none());
            lab.ctl(&["container", "list"])["containers"] == json!([]) && is_empty("shared/uploads")
        });
        assert_eq!(lab.ctl(&["storage", "leftovers", "shared"])["leftovers"], json!([]));

        does(lab, "container import old --from vzdump.tar.zst --stop-grace 1s");
        is_itself(lab, "old");
        let interface = lab.inside("old", &["/bin/ip", "addr", "show", "eth0"]).expect("it has one");
        assert!(interface.contains("bc:24:11:00:00:01") && interface.contains("10.78.0.77/24"), "{interface}");
        assert!(say(lab, "container import old --from vzdump.tar.zst").is_err_and(|it| it.contains("exists already")));
        does(lab, &format!("folder add conf {}/conf --mount-point / --read-only", lab.dir.display()));
        does(lab, "container import folder --from root --memory 64MiB --stop-grace 1s --folder conf=/conf");
        does(lab, "container clone folder twin");
        does(lab, "container start twin --wait");
        assert!(
            lab.inside("twin", &["/bin/cat", "/etc/machine-id"]).is_ok_and(|id| !id.starts_with("0123456789abcdef"))
        );
        is_itself(lab, "folder");
        let script = "mount -o remount,bind,rw /conf; touch /conf/new; cat /conf/etc/vzdump/pct.conf";
        assert!(lab.inside("folder", &["/bin/sh", "-c", script]).is_ok_and(|it| it.contains("hostname")));
        assert!(!lab.dir.join("conf/new").exists(), "a system cannot make its folder writable");

        shell(
            &lab.dir,
            "mkdir -p site/a; head -c 3000000 /dev/urandom >site/a/big; chmod 640 site/a/big; ln -s /etc/passwd site/link",
        );
        does(lab, "container cp site old:/home");
        does(lab, "container cp site/a/big old:/home/site/copy");
        does(lab, "container cp old:/home/site back");
        does(lab, "container cp old:/home/ann/file back");
        shell(
            &lab.dir,
            "cmp site/a/big back/a/big; cmp site/a/big back/copy; test -L back/link; grep -q mine back/file; stat -c %a back/copy | grep -q 640",
        );
        assert!(say(lab, "container cp old:/nothing back").is_err_and(|it| it.contains("No such file")));
        assert!(say(lab, "container cp site old:/no/where").is_err());

        does(lab, &format!("backup target add vault {}/vault", lab.dir.display()));
        does(lab, "backup now old");
        lab.inside("old", &["/bin/sh", "-c", "echo later >/home/ann/file"]).expect("it has a shell");
        does(lab, "container stop old --wait");
        does(lab, "backup restore old");
        is_itself(lab, "old");

        let Some(archives) = std::env::var_os("QUORATE_ARCHIVES") else {
            return not_run("exports of Incus", "QUORATE_ARCHIVES names no folder with some");
        };
        for kind in ["export", "shifted"] {
            fs::copy(Path::new(&archives).join(format!("incus-6.0.4-{kind}.tar.gz")), lab.dir.join("incus.tar.gz"))
                .expect("an export");
            does(lab, &format!("container import {kind} --from incus.tar.gz --cpu 100m --stop-grace 1s"));
            is_itself(lab, kind);
        }
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn an_address_from_dhcp_and_a_folder_follow_their_container() {
    let test = "imports::an_address_from_dhcp_and_a_folder_follow_their_container";
    if !namespaces::tool("dnsmasq") {
        return not_run(test, "dnsmasq is not installed");
    }
    tell(test, |lab| {
        let leases = lab.dir.join("leases");
        let mut server = Command::new("nsenter");
        server.arg(format!("--net=/proc/{}/ns/net", lab.switch)).args([
            "dnsmasq",
            "--no-daemon",
            "--conf-file=/dev/null",
            "--port=0",
            "--no-ping",
        ]);
        server
            .args(["--interface=public", "--dhcp-range=10.78.0.120,10.78.0.140,1h"])
            .arg(format!("--dhcp-leasefile={}", leases.display()));
        die_with_test(server.stderr(Stdio::null()));
        let mut server = server.spawn().expect("it starts");
        let network = until("the server answers", || say(lab, "network add lan --bridge public --dhcp").ok());
        assert!(network.contains("10.78.0.0/24") && network.contains("10.78.0.254"), "{network}");
        does(lab, "network add six --subnet fd00:78::/64 --bridge public --pool fd00:78::1:0-fd00:78::1:ffff");

        fs::create_dir(lab.dir.join("nas")).expect("a folder");
        fs::write(lab.dir.join("nas/file"), "shared").expect("a file");
        does(lab, &format!("folder add nas {}/nas --mount-point /", lab.dir.display()));
        does(lab, &format!("folder add unmounted {}/nas", lab.dir.display()));
        lab.want_web("waits", "node-1", &["--folder", "unmounted=/nas"]);
        let addresses =
            lab.run_web("web", "node-1", &["--network", "lan,mac=02:00:00:00:00:07", "--folder", "nas=/nas,ro"]);
        // dnsmasq empties its file before it writes each new version.
        let await_lease = |lease: String| {
            until_so(&lease, || fs::read_to_string(&leases).expect("leases").contains(&lease));
        };
        await_lease(format!("02:00:00:00:00:07 {} web", addresses[0]));
        until_so("placement names the folder", || does(lab, "container why waits").contains("unmounted"));
        assert!(!lab.containers(&["waits".to_owned()])[0].running);
        assert!(say(lab, "folder remove nas").is_err());

        does(lab, "container set web --network lan,mac=02:00:00:00:00:08 --now");
        does(lab, "container wait web");
        let addresses = lab.addresses_of("web");
        await_lease(format!("02:00:00:00:00:08 {} web", addresses[0]));

        // The server is not needed for a failover.
        server.kill().and_then(|()| server.wait()).expect("it ends");
        let (names, cut) = (["web".to_owned()], now_ns());
        lab.dev("kill", &["node-1"]);
        let node = lab.await_elsewhere(&names, "node-1", cut)[0].node.clone();
        until_so("it answers at its address", || outside::answers(lab, (addresses[0], 80)));
        let nas = PathBuf::from(format!("/proc/{}/root/nas", lab.recorders_on(&node)[0].pid));
        assert_eq!(fs::read_to_string(nas.join("file")).expect("it is mounted"), "shared");
        assert!(fs::write(nas.join("file"), "").is_err(), "it is read-only");

        lab.take_address("fd00:78::fe/64");
        does(lab, "container set web --add-network six --now");
        does(lab, "container wait web");
        let both = lab.addresses_of("web");
        assert_eq!(both[0], addresses[0]);
        until_so("it answers at both", || both.iter().all(|address| outside::answers(lab, (*address, 80))));
        does(lab, "container set web --remove-network lan --now");
        does(lab, "container wait web");
        assert_eq!(lab.addresses_of("web"), both[1..]);
        assert!(!outside::answers(lab, (both[0], 80)));
        does(lab, "network remove lan");
    });
}
