//! Templates that are imported once, used on every node, and combined.

use std::collections::BTreeSet;

use super::*;

#[test]
#[ignore = "tests/group lab-long"]
fn a_template_is_imported_once_and_containers_run_from_it_on_every_node() {
    tell("templates::a_template_is_imported_once_and_containers_run_from_it_on_every_node", |lab| {
        let shared = lab.dir.join("shared");
        let tree = shared.join("templates/demo").display().to_string();
        let archive = shared.join("demo.tar").display().to_string();
        let packed = Command::new("tar").args(["-C", &tree, "-cf", &archive, "."]).status().expect("tar runs");
        assert!(packed.success());
        let import = |name: &str, source: &str, more: &[&str]| {
            let words = ["template", "import", name, "--storage", "shared", "--from", source];
            lab.try_ctl(&[&words, more].concat())
        };
        let began = now_ns();
        let first = import("packed", &archive, &["--node", "node-1"]).expect("it is imported");
        println!("imported {} bytes in {} ms", first["template"]["bytes"], (now_ns() - began) / 1_000_000);
        assert_eq!((&first["node"], &first["wasThere"]), (&"node-1".into(), &false.into()));
        // The same files from a folder, through another node, give the same digest, and nothing is written twice.
        let again = import("copied", &tree, &["--node", "node-2"]).expect("it is imported");
        assert_eq!(again["wasThere"], true, "{again}");
        assert_eq!(again["template"]["digest"], first["template"]["digest"]);

        let kept = || {
            let templates = lab.ctl(&["template", "list"])["templates"].as_array().cloned().unwrap_or_default();
            let digests: Vec<Value> = templates.iter().map(|it| json!([it["name"], it["digest"]])).collect();
            (listed(&shared.join("templates")), digests)
        };
        let before = kept();
        let wrong = format!("sha256:{}", "0".repeat(64));
        let refused = import("wrong", &archive, &["--digest", &wrong]).expect_err("another digest was expected");
        assert!(refused.contains("has digest sha256:"), "{refused}");
        let bad = shared.join("bad.tar");
        let whole = std::fs::read(&archive).expect("an archive");
        std::fs::write(&bad, &whole[..whole.len() / 2]).expect("room");
        let refused = import("bad", &bad.display().to_string(), &[]).expect_err("the archive was cut");
        assert!(refused.contains("bad-archive"), "{refused}");
        assert_eq!(kept(), before, "what was refused changed nothing");

        for node in ["node-1", "node-3"] {
            let names = lab.run_from("packed", node, &format!("of-{node}"), 1);
            lab.assert_single_runner(&names);
        }
        let refused = lab.try_ctl(&["template", "remove", "packed"]).expect_err("containers use it");
        assert!(refused.contains("2 containers"), "{refused}");
        lab.ctl(&["template", "remove", "copied"]);
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn application_templates_move_with_their_container() {
    tell("templates::application_templates_move_with_their_container", |lab| {
        let shared = lab.dir.join("shared");
        std::fs::write(shared.join("templates/demo/etc-which"), "os").expect("written");
        for (name, files) in [("lower", ["etc-which", "lower"]), ("upper", ["etc-which", "upper"])] {
            let tree = lab.dir.join(name);
            std::fs::create_dir(&tree).expect("a folder");
            files.iter().for_each(|file| std::fs::write(tree.join(file), name).expect("written"));
            let source = tree.display().to_string();
            lab.ctl(&["template", "import", name, "--kind", "application", "--storage", "shared", "--from", &source]);
        }
        let names = lab.run_layered("demo", &["lower", "upper"], "node-1", "layered", 2);
        let seen = |node: &str| {
            let read = |root: &Path, file: &str| std::fs::read_to_string(root.join(file)).unwrap_or_default();
            let roots = lab.recorders_on(node).into_iter().map(|it| PathBuf::from(format!("/proc/{}/root", it.pid)));
            roots.map(|root| ["etc-which", "lower", "upper"].map(|file| read(&root, file))).collect::<Vec<_>>()
        };
        let wanted = vec![["upper", "lower", "upper"].map(str::to_owned); 2];
        assert_eq!(seen("node-1"), wanted);
        let cut = now_ns();
        lab.dev("kill", &["node-1"]);
        let back = lab.await_elsewhere(&names, "node-1", cut);
        println!("two layers over one: failover {}", figures(back_after(lab, &back, cut)));
        let nodes: BTreeSet<&str> = back.iter().map(|container| container.node.as_str()).collect();
        let everywhere: Vec<_> = nodes.into_iter().flat_map(seen).collect();
        assert_eq!(everywhere, wanted);
        lab.assert_single_runner(&names);
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn renamed_folders_and_hard_links_of_a_template_hold_in_every_copy() {
    let test = "templates::renamed_folders_and_hard_links_of_a_template_hold_in_every_copy";
    if !Path::new("/usr/bin/perl").is_file() {
        return not_run(test, "this machine lacks perl");
    }
    tell(test, |lab| {
        let ctl = |words: &str| drop(lab.ctl(&words.split(' ').collect::<Vec<_>>()));
        let tree = lab.dir.join("tree");
        loads::plant(&tree, &["/bin/bash", "/bin/sleep", "/bin/cat", "/usr/bin/perl"]);
        std::fs::create_dir_all(tree.join("srv/site")).expect("a folder");
        let put = |name: &str, text: &str| std::fs::write(tree.join("srv").join(name), text).expect("written");
        for (name, other) in [("a", "b"), ("c", "d"), ("site/e", "f")] {
            put(name, "");
            std::fs::hard_link(tree.join("srv").join(name), tree.join("srv").join(other)).expect("a link");
        }
        put("site/page", "page ");
        for version in ["one", "two"] {
            ["a", "c", "f"].iter().for_each(|name| put(name, &format!("{version} ")));
            ctl(&format!("template import {version} --storage shared --from {}", tree.display()));
        }
        let settings = "--storage shared --memory 64MiB --privileges system --stop-grace 1s";
        ctl(&format!("container run box --template one {settings} -- /bin/sleep 9999"));
        let script = |name: &str, script: &str| lab.inside(name, &["/bin/bash", "-ec", script]).expect(script);
        script("box", "cd /srv; perl -e 'rename q(site), q(old) or die $!'; echo -n 'more ' >>a");
        let look = |name: &str| {
            script(name, "cd /srv; [ ! -e site ]; [ a -ef b ]; [ c -ef d ]; [ old/e -ef f ]; cat old/page b d f")
        };
        assert_eq!(look("box"), "page one more one one ");

        for step in ["stop box --wait", "snapshot box s", "restore box s", "clone box twin", "export box kept"] {
            ctl(&format!("container {step}"));
        }
        ctl(&format!("container import back --archive kept --template one {settings} -- /bin/sleep 9999"));
        for name in ["box", "twin", "back"] {
            ctl(&format!("container start {name} --wait"));
            assert_eq!(look(name), "page one more one one ", "{name}");
        }
        ctl("container failover box");
        assert_eq!(look("box"), "page one more one one ");

        // Only the file that the container has not touched is that of the new template.
        ctl(&format!("container import newer --archive kept --template two {settings} -- /bin/sleep 9999"));
        ctl("container start newer --wait");
        assert_eq!(look("newer"), "page one more two one ");
    });
}

/// Returns the names in a folder, in order.
fn listed(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).expect("a folder").flatten();
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}
