//! Files never vanish or change unnoticed: a missing volume, a damaged file system, another or a damaged template.

use std::fs;
use std::path::{Path, PathBuf};

use tests::processes::until;

use super::backups::{add_storages, refused, run, script, with_vault};
use super::*;

fn volume(lab: &Lab, storage: &str, name: &str) -> PathBuf {
    let id = lab.line(&format!("container show {name}"))["container"]["id"].take();
    lab.dir.join(storage).join("containers").join(id.as_str().expect("an id").trim_start_matches('c'))
}

fn await_alarm(lab: &Lab, id: &str, is_raised: bool) -> String {
    until(id, || lab.say(&["alarms"]).ok().filter(|alarms| alarms.contains(id) == is_raised))
}

/// Stops the container, and takes `part` of its volume away. Returns where that is now.
fn lose(lab: &Lab, name: &str, part: &Path) -> PathBuf {
    let aside = lab.dir.join(format!("lost-{name}"));
    let _ = (fs::remove_dir_all(&aside), fs::remove_file(&aside));
    lab.line(&format!("container stop {name} --wait"));
    fs::rename(part, &aside).expect("it is moved");
    aside
}

#[test]
fn container_without_its_volume_waits_and_has_three_ways_back() {
    with_vault("lost_files::container_without_its_volume_waits_and_has_three_ways_back", 256, |lab| {
        add_storages(lab);
        let cases = [("shared", ""), ("local", ""), ("images", ".quorate/area.img")];
        for (name, part) in cases {
            lab.line(&format!("template sync shell --storage {name}"));
            run(lab, name, &format!("--storage {name}"));
            script(lab, name, "echo orders >/data/today; sync");
            lab.line(&format!("backup create {name}"));
            let part: PathBuf = volume(lab, name, name).join(part).components().collect();
            let aside = lose(lab, name, &part);
            refused(lab, &format!("container clone {name} empty"), "volume is missing");
            refused(lab, &format!("backup create {name}"), "volume is missing");
            refused(lab, &format!("snapshot create {name} empty"), "volume is missing");
            refused(lab, &format!("container start {name} --wait"), "volume is missing");
            assert!(await_alarm(lab, &format!("volume-missing/{name}"), true).contains("--afresh"));
            assert!(!part.exists(), "nothing is in the way of its return");
            fs::rename(aside, &part).expect("it is put back");
            await_alarm(lab, "volume-missing", false);
            assert_eq!(script(lab, name, "cat /data/today"), "orders\n");

            lose(lab, name, &part);
            lab.line(&format!("backup restore {name}"));
            // The snapshot that undoes the restore holds no volume either.
            let undo = lab.line(&format!("container show {name}"))["container"]["snapshots"][0]["name"].take();
            lab.line(&format!("snapshot restore {name} {}", undo.as_str().expect("a name")));
            refused(lab, &format!("container start {name} --wait"), "--afresh");
            lab.line(&format!("container stop {name} --wait"));
            lab.line(&format!("backup restore {name}"));
            lab.line(&format!("container start {name} --wait"));
            assert_eq!(script(lab, name, "cat /data/today"), "orders\n");

            refused(lab, &format!("container start {name} --afresh"), "not known to be missing");
            lose(lab, name, &part);
            refused(lab, &format!("container start {name} --wait"), "volume is missing");
            lab.line(&format!("container start {name} --afresh --wait"));
            script(lab, name, "test ! -e /data/today");
        }
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn rescue_repairs_a_volume_that_does_not_mount() {
    with_vault("lost_files::rescue_repairs_a_volume_that_does_not_mount", 64, |lab| {
        add_storages(lab);
        run(lab, "db", "--storage images");
        script(lab, "db", "echo orders >/data/today; sync");
        lab.line("container stop db --wait");
        let image = volume(lab, "images", "db").join(".quorate/area.img");
        let damaged = Command::new("debugfs").args(["-w", "-R", "zap_block 1"]).arg(image).output();
        assert!(damaged.expect("debugfs runs").status.success());
        refused(lab, "container start db --wait", "--repair");
        refused(lab, "container rescue db -- true", "--repair");
        let read = lab.say(&["container", "rescue", "db", "--repair", "--", "cat", "/data/today"]);
        assert_eq!(read.expect("it is repaired").trim(), "orders");
        lab.line("container start db --wait");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn templates_take_no_files_away_unnoticed() {
    with_vault("lost_files::templates_take_no_files_away_unnoticed", 64, |lab| {
        add_storages(lab);
        let tree = lab.dir.join("shell");
        fs::create_dir(tree.join("data")).and_then(|()| fs::write(tree.join("data/seed"), "sown")).expect("a file");
        std::os::unix::fs::chown(tree.join("data"), Some(70), Some(71)).expect("an owner");
        fs::write(tree.join("etc/customers"), "ann").expect("a file");
        let import = format!("--storage shared --from {}", tree.display());
        lab.line(&format!("template import gold {import}"));
        for (name, more) in [("db", "--storage shared"), ("system", "--storage images --privileges system")] {
            lab.line(&format!("container run {name} --template gold {more} --stop-grace 1s -- sleep 99999"));
            assert_eq!(script(lab, name, "cat /data/seed; rm /data/seed"), "sown");
            lab.line(&format!("container restart {name} --wait"));
            script(lab, name, "test ! -e /data/seed");
            assert_eq!(script(lab, name, "stat -c %u:%g /data"), "70:71\n");
        }
        // A volume that returns just before `--afresh` is not seeded again.
        script(lab, "db", "echo grown >/data/seed");
        let place = volume(lab, "shared", "db");
        let aside = lose(lab, "db", &place);
        refused(lab, "container start db --wait", "volume is missing");
        lab.line("container stop db --wait");
        fs::rename(aside, place).expect("it is put back");
        lab.line("container start db --afresh --wait");
        assert_eq!(script(lab, "db", "cat /data/seed"), "grown\n");
        lab.line("container delete system --wait");

        refused(lab, "container set db --template shell", "--change-template");
        lab.line("container set db --template shell --change-template --now --wait");
        refused(lab, "template remove gold", "files that db lost");
        lab.line("container set db --template gold --change-template --now --wait");
        assert_eq!(script(lab, "db", "cat /etc/customers"), "ann");

        let templates = lab.line("template list")["templates"].take();
        let path =
            &templates.as_array().and_then(|all| all.iter().find(|it| it["name"] == "gold")).expect("it")["path"];
        let copy = lab.dir.join("shared").join(path.as_str().expect("a path"));
        lab.line("container stop db --wait");
        let _ = fs::remove_dir_all(lab.dir.join("images/templates"));
        fs::write(copy.join("etc/customers"), "bob").expect("damaged");
        refused(lab, "template verify gold", "damaged");
        refused(lab, "template sync gold --storage shared", "no sound copy");
        await_alarm(lab, "template-missing/gold", true);
        assert!(lab.say(&["--timeout", "3s", "container", "start", "db", "--wait"]).is_err());
        lab.line(&format!("template sync gold {import}"));
        lab.line("container wait db");
        assert_eq!(script(lab, "db", "cat /etc/customers"), "ann");
    });
}
