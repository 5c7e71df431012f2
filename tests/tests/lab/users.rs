//! Containers whose root has no rights on the node.

use std::os::unix::fs::MetadataExt;

use super::*;

/// First user id of containers on a node.
const FIRST: u32 = 1 << 30;

#[test]
#[ignore = "tests/group lab-features"]
fn a_container_with_users_of_its_own_takes_its_files_along() {
    tell("users::a_container_with_users_of_its_own_takes_its_files_along", |lab| {
        let mountpoints = || -> Vec<String> {
            let entries = std::fs::read_dir("/run/quorate-containers").into_iter().flatten().flatten();
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
        };
        lab.add_networks();
        // It listens below port 1024, which only the root of its network may do.
        let addresses = lab.run_web("web", "node-1", &["--network", "lan", "--user-namespace"]);
        let names = ["web".to_owned()];
        let area = lab.dir.join("shared/containers").join(&lab.containers(&names)[0].id);
        let its_root = |node: &str| {
            let all = lab.recorders_on(node);
            assert_eq!(all.len(), 1, "{all:?}");
            std::fs::metadata(format!("/proc/{}", all[0].pid)).expect("it runs").uid()
        };
        let first = its_root("node-1");
        assert!(first >= FIRST, "{first} is somebody on the node");
        assert_eq!(mountpoints().len(), 1, "{:?}", mountpoints());

        // Files belong to the container's own users, inside and on the storage.
        let inside = |words: &[&str]| lab.say(&[&["container", "exec", "web", "--"], words].concat());
        let program = program("quoratectl").canonicalize().expect("a program").display().to_string();
        assert!(inside(&[&program, "--version"]).expect("it runs inside").starts_with("quoratectl "));
        let owner = |file: &str| std::fs::metadata(area.join(file)).map(|file| (file.uid(), file.gid())).ok();
        assert_eq!(owner("witness.log"), Some((0, 0)));
        let top = lab.ctl(&["container", "top", "web"]);
        assert_eq!(top["containers"][0]["processes"][0]["user"].as_u64().unwrap_or_default(), 0, "{top}");

        let cut = now_ns();
        lab.dev("cut", &["node-1"]);
        let back = lab.await_elsewhere(&names, "node-1", cut);
        println!("with users of its own: failover {}", figures(back_after(lab, &back, cut)));
        assert_eq!(its_root(&back[0].node), first, "the same on every node");
        assert_eq!(lab.addresses_of("web"), addresses);
        assert_eq!(owner("witness.log"), Some((0, 0)));
        lab.assert_single_runner(&names);
        lab.ctl(&["container", "stop", "web", "--wait"]);
        // Remains of what the guard ended are removed when its node registers again.
        lab.dev("heal", &["node-1"]);
        lab.await_health("node-1", "UP");
        until_so("nothing is left that it was mounted on", || mountpoints().is_empty());
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn an_image_holds_what_belongs_to_users_of_a_containers_own() {
    tell("users::an_image_holds_what_belongs_to_users_of_a_containers_own", |lab| {
        let images = lab.dir.join("images");
        std::fs::create_dir(&images).expect("a folder");
        lab.ctl(&["storage", "add", "images", "--loop", &images.display().to_string(), "--size", "64MiB"]);
        let tree = lab.dir.join("shared/templates/demo").display().to_string();
        lab.ctl(&["template", "import", "packed", "--storage", "shared", "--from", &tree]);
        let program = program("quoratectl").canonicalize().expect("a program").display().to_string();
        let spec = "container run boxed --template packed --storage images --memory 64MiB --cpu 100m --user-namespace \
                    --stop-grace 1s --preferred-owner node-1 --";
        let run = || {
            let recorders = lab.recorders_on("node-1");
            let owner = |pid: i32| std::fs::metadata(format!("/proc/{pid}")).map(|process| process.uid()).ok();
            recorders.len() == 1 && owner(recorders[0].pid).is_some_and(|uid| uid >= FIRST)
        };
        lab.ctl(&spec.split(' ').chain([&*program, "dev", "recorder"]).collect::<Vec<_>>());
        until_so("it writes as somebody that the node does not know", run);
        // Everything the container has must be released before it can start again.
        lab.ctl(&["container", "restart", "boxed", "--wait"]);
        until_so("it writes again", run);
        lab.ctl(&["container", "stop", "boxed", "--wait"]);
    });
}

/// Imports the template `busybox`, whose init reads `inittab`.
pub(super) fn import_busybox(lab: &Lab, inittab: &str) {
    let script = r#"mkdir busybox; cd busybox; mkdir bin sbin etc; cp "$(command -v busybox)" bin/
        for name in sh cat getty login mount stat; do ln -s busybox bin/$name; done
        ln -s /bin/busybox sbin/init; echo "$0" >etc/inittab"#;
    let status = Command::new("sh").args(["-ec", script, inittab]).current_dir(&lab.dir).status();
    assert!(status.expect("sh runs").success());
    let tree = lab.dir.join("busybox").display().to_string();
    lab.ctl(&["template", "import", "busybox", "--storage", "shared", "--from", &tree]);
}

#[test]
#[ignore = "tests/group lab-features"]
fn folders_have_their_inner_mounts_and_a_getty_has_the_console_with_any_users() {
    let test = "users::folders_have_their_inner_mounts_and_a_getty_has_the_console_with_any_users";
    if !namespaces::tool("busybox") {
        return not_run(test, "it needs busybox");
    }
    tell(test, |lab| {
        let (nas, guard) = (lab.dir.join("nas").display().to_string(), lab.guard_of("node-1").to_string());
        let on_node = |script: &str| {
            let status = Command::new("nsenter").args(["-m", "-t", &guard, "sh", "-ec", script, &nas]).status();
            assert!(status.expect("nsenter runs").success(), "{script}");
        };
        // The second mount covers the first, and ramfs cannot map owners.
        on_node(
            r#"mkdir $0; cd $0
            for point in films/gone films 'films/b w'; do mkdir -p "$point"; mount -t ramfs -o mode=777 t "$point"; done
            echo deep >'films/b w/file'; touch single; mount --bind 'films/b w/file' single"#,
        );
        lab.ctl(&["folder", "add", "nas", &nas, "--mount-point", "/"]);
        import_busybox(lab, "::respawn:/bin/getty 38400 console\ntty1::respawn:/bin/getty 38400 tty1");
        for (name, rights) in [("system", "system"), ("mapped", "program --user-namespace"), ("plain", "program")] {
            let run = format!(
                "container run {name} --template busybox --memory 32MiB --cpu 200m --stop-grace 1s --privileges \
                 {rights} --possible-owner node-1 --folder nas=/var/lib/docker/volumes/m --folder nas=/ro,ro"
            );
            lab.ctl(&run.split(' ').collect::<Vec<_>>());
            let script = "echo new >/var/lib/docker/volumes/m/films/$0
                for point in /ro /ro/films; do mount -o remount,bind,rw $point; echo >$point/forbidden; done
                cat '/ro/films/b w/file' /ro/single; stat -c %u /ro";
            assert_eq!(lab.inside(name, &["/bin/sh", "-c", script, name]).expect("it has a shell"), "deep\ndeep\n0\n");
            on_node(&format!("cd $0; test -e films/{name}; test ! -e forbidden; test ! -e films/forbidden"));
            until_so("its console asks for a login", || systems::console(lab, name).contains("login:"));
            lab.ctl(&["container", "stop", name, "--wait"]);
        }
        on_node("cd $0/films; mount --make-private .; mkdir late; mount -t ramfs t late");
        lab.ctl(&["container", "start", "system"]);
        until_so("a mount that cannot come along fails the start", || {
            lab.say(&["events"]).is_ok_and(|events| events.contains("late does not reach containers"))
        });
    });
}
