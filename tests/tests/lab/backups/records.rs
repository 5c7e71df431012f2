//! What the cluster says of its backups is true of the repository.

use super::*;

const MANUAL: &str = include_str!("../../../../docs/operate/backups.md");

fn status(lab: &Lab, name: &str) -> Value {
    lab.line(&format!("backup status {name}"))["coverage"][0].take()
}

/// Makes a backup of a container, and returns its id.
fn saved_id(lab: &Lab, name: &str) -> String {
    back_up(lab, name)["made"]["id"].as_str().expect("an id").to_owned()
}

/// Runs the commands under a heading of the manual on the target `vault`.
fn follow_manual(heading: &str) {
    let section = MANUAL.split_once(&format!("# {heading}\n")).expect("the section").1;
    let commands = section.split("```").nth(1).and_then(|block| block.strip_prefix("sh")).expect("commands");
    let environment = [("RESTIC_REPOSITORY", VAULT), ("RESTIC_PASSWORD", PASSWORD), ("RESTIC_CACHE_DIR", "/mnt/cache")];
    let out = Command::new("sh").args(["-ec", commands]).envs(environment).output().expect("sh runs");
    assert!(out.status.success(), "{commands}: {}", String::from_utf8_lossy(&out.stderr));
}

#[test]
#[ignore = "tests/group lab-features"]
fn backups_follow_a_container_through_renames_and_namesakes() {
    with_vault("backups::records::backups_follow_a_container_through_renames_and_namesakes", 128, |lab| {
        lab.line("disk add data --storage shared --size 64MiB");
        run(lab, "web", "--shared-disk data=/srv");
        lab.await_holder("data", "web");
        script(lab, "web", "echo first >/data/file");
        back_up(lab, "web");
        lab.line("container rename web shop");
        assert_eq!(backups_of(lab, "shop")[0]["currentName"], "shop");
        refused(lab, "backup restore web", "web is now called shop");
        assert_eq!(lab.line("backup restore web --as look")["spec"]["disks"], json!([]), "its original keeps the disk");
        lab.line("backup restore shop --path /data/file --to /data/old");

        run(lab, "web", "");
        script(lab, "web", "echo second >/data/file");
        refused(lab, "backup restore web --path /data/file --replace", "another container that was called web");
        let second = back_up(lab, "web")["made"]["id"].take();
        lab.line("container delete web --wait");
        lab.line("container delete shop --wait");
        assert_eq!(said(lab, "backup list web").matches(" is gone").count(), 2);
        refused(lab, "backup restore web", "2 containers were saved under the name web");
        lab.line(&format!("backup restore web --backup {}", second.as_str().expect("an id")));
        lab.line("container start web --wait");
        lab.line("backup restore web --path /data/file --replace");
        assert_eq!(script(lab, "web", "cat /data/file"), "second\n", "it has the backups of the one that it was");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn restored_container_follows_renamed_members_and_keeps_its_identity_from_copies() {
    let test = "backups::records::restored_container_follows_renamed_members_and_keeps_its_identity_from_copies";
    with_vault(test, 128, |lab| {
        let identity = |name: &str| {
            lab.line(&format!("container start {name} --wait"));
            script(lab, name, "cat /etc/machine-id")
        };
        lab.line("group add app");
        lab.line("disk add data --storage shared --size 64MiB");
        run(lab, "db", "--group app --privileges system");
        run(lab, "web", "--group app --after db --shared-disk data=/srv");
        lab.await_holder("data", "web");
        let original = identity("db");
        lab.line("backup now");
        lab.line("container rename db store");
        lab.line("backup restore store --as db");
        assert_ne!(identity("db"), original, "a copy has its own under any name");

        lab.line("container delete web --wait");
        lab.line("disk remove data");
        lab.line("disk add data --storage shared --size 64MiB");
        run(lab, "other", "--shared-disk data=/srv");
        lab.await_holder("data", "other");
        refused(lab, "backup restore web", "did not come back: disk data");
        let spec = lab.line("container show web")["container"]["spec"].take();
        assert_eq!((&spec["after"], &spec["disks"]), (&json!("store"), &json!([])));

        back_up(lab, "store");
        ["web", "store"].iter().for_each(|name| drop(lab.line(&format!("container delete {name} --wait"))));
        lab.line("backup restore store");
        assert_eq!(identity("store"), original, "it had not started under this name");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn maintenance_corrects_the_records_and_a_damaged_target_is_repaired_by_the_manual() {
    let test = "backups::records::maintenance_corrects_the_records_and_a_damaged_target_is_repaired_by_the_manual";
    with_vault(test, 128, |lab| {
        run(lab, "web", "");
        script(lab, "web", "head -c 3000000 /dev/urandom >/data/file");
        let sum = script(lab, "web", "md5sum </data/file");
        let [first, second] = [(); 2].map(|()| back_up(lab, "web")["made"]["id"].take());
        settle(lab);
        restic(&["forget", second.as_str().expect("an id")]);
        lab.line("backup forget");
        assert_eq!(status(lab, "web")["good"]["id"], first);
        assert!(said(lab, "events --kind backup-missing").contains("of web is no longer on vault"));

        vault_files()
            .lines()
            .filter(|it| it.contains("/data/"))
            .for_each(|pack| fs::remove_file(pack).expect("removed"));
        refused(lab, "backup forget", "the repository is damaged");
        assert!(said(lab, "backup status web").contains("not confirmed") && alarms(lab).contains("is damaged"));
        restic(&["repair", "index"]);
        back_up(lab, "web");
        settle(lab);
        follow_manual("Repair a target");
        lab.line("backup forget");
        assert!(!alarms(lab).contains("vault"), "{}", alarms(lab));
        lab.line("backup restore web --path /data/file --to /data/old");
        assert_eq!(script(lab, "web", "md5sum </data/old"), sum);

        // The repair keeps the snapshot, and empties its file.
        script(lab, "web", "head -c 9000000 /dev/urandom >/data/file");
        back_up(lab, "web");
        settle(lab);
        let size = |pack: &&str| fs::metadata(pack).map_or(0, |found| found.len());
        fs::remove_file(vault_files().lines().max_by_key(size).expect("a pack")).expect("removed");
        follow_manual("Repair a target");
        lab.line("backup forget");
        assert_eq!((&backups_of(lab, "web")[0]["repaired"], &status(lab, "web")["good"]), (&json!(true), &Value::Null));

        let caches = || {
            let mut find = Command::new("find");
            find.arg(&lab.dir).args(["-path", "*/backup/caches/*"]).output().expect("find runs").stdout
        };
        assert!(!caches().is_empty());
        lab.line("backup target remove vault");
        until_so("the caches are gone", || caches().is_empty());
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn torn_backup_raises_an_alarm_and_no_retention_takes_the_consistent_one_or_a_disk() {
    let test = "backups::records::torn_backup_raises_an_alarm_and_no_retention_takes_the_consistent_one_or_a_disk";
    with_vault(test, 128, |lab| {
        lab.line("disk add data --storage shared --size 64MiB");
        run(lab, "db", "--shared-disk data=/srv");
        lab.await_holder("data", "db");
        let saved = || back_up(lab, "db")["made"]["id"].take();
        let [_, with_disk] = [saved(), saved()];
        lab.line("disk free data");
        let consistent = saved();
        lab.line("backup set db --pause-max 10ms");
        let [_, torn] = [(); 2].map(|()| back_up_torn(lab, "db")["id"].take());
        assert!(alarms(lab).contains("the newest backup of db on vault is not crash-consistent"), "{}", alarms(lab));
        let kept = || json!(backups_of(lab, "db").iter().map(|it| &it["id"]).collect::<Vec<_>>());
        settle(lab);

        follow_manual("Append-only targets");
        assert!([&torn, &consistent, &with_disk].iter().all(|id| kept().to_string().contains(&id.to_string())));
        assert_eq!(restic(&["snapshots", "--json", "--tag", "quorate-draft"]).trim(), "[]");
        lab.line("backup schedule --keep-last 1 --keep-within 0");
        lab.line("backup forget");
        assert_eq!(kept(), json!([torn, consistent, with_disk]));
        assert_eq!(backups_of(lab, "db")[0]["consistentId"], consistent);
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn backup_of_another_program_raises_no_alarm() {
    with_vault("backups::records::backup_of_another_program_raises_no_alarm", 64, |lab| {
        let mut other = Command::new("restic");
        other.args(["--no-cache", "-r", VAULT, "backup", "--stdin"]).env("RESTIC_PASSWORD", PASSWORD);
        let mut other = other.stdin(std::process::Stdio::piped()).spawn().expect("restic runs");
        until_so("it has its lock", || vault_files().contains("/locks/"));
        refused(lab, "backup forget", "another program has locked the repository");
        assert!(!alarms(lab).contains("vault"), "{}", alarms(lab));
        std::io::Write::write_all(&mut other.stdin.take().expect("a pipe"), b"text").expect("written");
        assert!(other.wait().expect("it ends").success());
        lab.line("backup forget");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn unreadable_snapshot_is_named_and_no_older_backup_is_taken_unasked() {
    with_vault("backups::records::unreadable_snapshot_is_named_and_no_older_backup_is_taken_unasked", 64, |lab| {
        run(lab, "web", "");
        let [older, newer] = [(); 2].map(|()| saved_id(lab, "web"));
        settle(lab);
        // A node now has both in its cache.
        lab.line("backup forget");
        let file = format!("{VAULT}/snapshots/{newer}");
        fs::write(&file, [0; 100]).expect("written");
        let named = format!("snapshot {newer:.8} cannot be read");
        refused(lab, "backup forget", &named);
        assert_eq!(status(lab, "web")["good"]["id"], older);

        let lab = &lab.replace();
        add_vault(lab);
        refused(lab, "backup list", &named);
        refused(lab, "backup restore web", &named);
        refused(lab, "backup restore other", &named);
        refused(lab, "backup restore-cluster --old-cluster-is-off", &named);
        lab.line(&format!("backup restore web --backup {older} --as look"));
        fs::remove_file(file).expect("removed");
        lab.line("backup restore-cluster --old-cluster-is-off");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn snapshot_of_a_failed_run_neither_becomes_good_nor_pushes_out_the_good_one() {
    let test = "backups::records::snapshot_of_a_failed_run_neither_becomes_good_nor_pushes_out_the_good_one";
    with_vault(test, 64, |lab| {
        run(lab, "web", "");
        let good = saved_id(lab, "web");
        settle(lab);
        // A node that dies before it has voided its snapshot leaves this.
        let cluster = backups_of(lab, "web")[0]["clusterId"].as_str().expect("an id").to_owned();
        save_by_hand(lab, "web", &cluster);
        lab.line("backup schedule --keep-last 1 --keep-within 0");
        lab.line("backup forget");
        assert_eq!(status(lab, "web")["good"]["id"], good);
        let listed = backups_of(lab, "web");
        assert_eq!(listed[1]["id"], good);
        for at in ["", " --at now"] {
            refused(lab, &format!("backup restore web --as look{at}"), &format!("known to be good is {good:.8}"));
        }

        // `restic tag`, like `copy` and `repair`, gives a voided snapshot another id.
        let failed = listed[0]["id"].as_str().expect("an id");
        restic(&["backup", &format!("--tag=quorate-draft,voids={failed}"), "--stdin-from-command", "--", "echo"]);
        restic(&["tag", "--add", "offsite", failed]);
        assert_eq!(backups_of(lab, "web")[0]["id"], good);
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn restored_container_joins_its_restored_disk_but_no_restored_namesake() {
    with_vault("backups::records::restored_container_joins_its_restored_disk_but_no_restored_namesake", 64, |lab| {
        let [_, second] = ["first", "second"].map(|name| {
            lab.line("disk add data --storage shared --size 64MiB");
            run(lab, name, "--shared-disk data=/srv");
            lab.await_holder("data", name);
            let [older, _] = [(); 2].map(|()| saved_id(lab, name));
            lab.line(&format!("container delete {name} --wait"));
            lab.line("disk remove data");
            older
        });
        let restore = |lab: &Lab| {
            lab.line(&format!("backup restore-disk data --backup {second}"));
            refused(lab, "backup restore first", "did not come back: disk data");
            assert_eq!(lab.line("backup restore second")["spec"]["disks"][0]["name"], "data");
        };
        restore(lab);
        let lab = &lab.replace();
        add_vault(lab);
        restore(lab);
    });
}
