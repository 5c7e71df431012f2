//! A schedule saves everything, removes old backups, verifies, and tells when it cannot.

use super::*;

fn coverage(lab: &Lab, name: &str) -> Value {
    lab.line(&format!("backup status {name}"))["coverage"][0].take()
}

#[test]
#[ignore = "tests/group lab-long"]
fn schedule_covers_new_containers_and_raises_an_alarm_when_it_cannot() {
    with_vault("backups::schedules::schedule_covers_new_containers_and_raises_an_alarm_when_it_cannot", 128, |lab| {
        lab.line("backup schedule --every 20s --keep-last 1 --keep-within 0 --alarm-after 45s");
        run(lab, "web", "");
        run(lab, "cache", "--no-backup");
        let first = until("web is saved", || coverage(lab, "web")["good"]["id"].as_str().map(str::to_owned));
        until_so("its first backup is removed", || backups_of(lab, "web").iter().all(|it| it["id"] != first));
        assert!(backups_of(lab, "cache").is_empty() && !backups_of(lab, "web").is_empty());
        assert!(backups_of(lab, "").iter().any(|it| it["kind"] == "BACKUP_KIND_CLUSTER"));

        fs::rename(VAULT, "/mnt/away").expect("renamed");
        until_so("an alarm names web and the cause", || {
            alarms(lab).contains("web has had no good backup on vault")
                && alarms(lab).contains("there is no repository")
        });
        assert!(!alarms(lab).contains("cache"));
        let leader = format!("10.77.0.{}:7440", lab.leader().trim_start_matches("member-"));
        let metrics = tests::lab::outside::outside(lab, move || tests::processes::http::get(&leader, "/metrics"));
        let overdue = r#"backup_overdue{target="vault",kind="container",name="web"} 1"#;
        assert!(metrics.expect("an answer").body.contains(overdue));
        fs::rename("/mnt/away", VAULT).expect("renamed");
        until_so("the alarm ends", || !alarms(lab).contains("no good backup"));
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn verification_starts_a_copy_without_networks_and_judges_it_by_its_probes() {
    let test = "backups::schedules::verification_starts_a_copy_without_networks_and_judges_it_by_its_probes";
    with_vault(test, 128, |lab| {
        lab.add_networks();
        let serve = "[ ! -e /data/broken ] || exit 1; exec httpd -f -p 80 -h /etc";
        let words = format!("container run web {USUAL} --network lan --probe tcp:80 -- sh -c");
        lab.ctl(&words.split(' ').chain([serve]).collect::<Vec<_>>());
        refused(lab, "backup verify web", "has no backup");
        back_up(lab, "web");
        lab.line("backup verify");
        assert!(number(&coverage(lab, "web")["verifiedUnixMs"]) > 0);

        script(lab, "web", "touch /data/broken");
        back_up(lab, "web");
        lab.line("backup schedule --verify-every 10s");
        until_so("an alarm tells of it", || alarms(lab).contains("web on vault failed its verification"));
        lab.line("backup schedule --off");
        until_so("the copies and their files are gone", || {
            let areas = fs::read_dir(lab.dir.join("shared/containers")).expect("a folder").flatten();
            areas.filter(|entry| entry.path().is_dir()).count() == 1
        });
        assert_eq!(script(lab, "web", "echo $QUORATE_EPOCH"), "1\n");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn verification_reads_shared_disks_and_says_that_the_copy_lacks_them() {
    with_vault("backups::schedules::verification_reads_shared_disks_and_says_that_the_copy_lacks_them", 128, |lab| {
        lab.line("disk add data --storage shared --size 64MiB");
        let words = format!("container run db {USUAL} --shared-disk data=/srv -- sh -c");
        lab.ctl(&words.split(' ').chain(["[ ! -e /data/needs-disk ] || exit 1; exec sleep 9999"]).collect::<Vec<_>>());
        lab.await_holder("data", "db");
        script(lab, "db", "touch /data/needs-disk; head -c 20000000 /dev/urandom >/srv/rows");
        back_up(lab, "db");
        refused(lab, "backup verify db", "not verified: the copy ran without disk data (its backup was read");
        assert_eq!(number(&coverage(lab, "db")["verifiedUnixMs"]), 0);
        assert!(alarms(lab).contains("proved nothing"), "{}", alarms(lab));

        let size = |pack: &&str| fs::metadata(pack).map_or(0, |found| found.len());
        let pack = vault_files().lines().max_by_key(size).expect("a pack").to_owned();
        let mut bytes = fs::read(&pack).expect("a file");
        bytes[4 << 20] ^= 1;
        fs::write(pack, bytes).expect("written");
        refused(lab, "backup verify db", "disk data cannot be read");
        assert!(alarms(lab).contains("db on vault failed its verification"), "{}", alarms(lab));
    });
}
