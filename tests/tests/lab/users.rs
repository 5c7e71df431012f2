//! Containers whose root has no rights on the node.

use std::os::unix::fs::MetadataExt;

use super::*;

/// First user id of containers on a node.
const FIRST: u32 = 1 << 30;

#[test]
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
            let all = lab.witnesses_on(node);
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
            let witnesses = lab.witnesses_on("node-1");
            let owner = |pid: i32| std::fs::metadata(format!("/proc/{pid}")).map(|process| process.uid()).ok();
            witnesses.len() == 1 && owner(witnesses[0].pid).is_some_and(|uid| uid >= FIRST)
        };
        lab.ctl(&spec.split(' ').chain([&*program, "dev", "witness"]).collect::<Vec<_>>());
        until_so("it writes as somebody that the node does not know", run);
        // Everything the container has must be released before it can start again.
        lab.ctl(&["container", "restart", "boxed", "--wait"]);
        until_so("it writes again", run);
        lab.ctl(&["container", "stop", "boxed", "--wait"]);
    });
}
