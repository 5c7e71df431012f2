//! A restored container, file or disk is the one that was saved.

use super::*;

/// Makes every kind of thing that a copy could lose.
pub(super) const FURNISH: &str =
    "echo mine >/etc/changed; rm /etc/deleted; rm -r /etc/folder; mkdir /etc/folder; echo new >/etc/folder/new
    for top in /etc/own /data/own; do mkdir $top; cd $top
        echo secret >owned; chown 1234:5678 owned; chmod 2640 owned; setfacl -m u:42:r owned; ln owned linked
        mkdir shared; setfacl -d -m g:7:rwx shared; ln -s /etc/kept link; mkfifo fifo; echo x >'odd [*] name'
        cp /bin/busybox able; setcap cap_net_raw+ep able
        dd if=/dev/urandom of=holes bs=4096 seek=25000 count=1 2>/dev/null
    done; sync";
/// Prints all of that. A file of 100 MB with holes takes less than 10 MB.
pub(super) const DESCRIBE: &str = "cat /etc/kept /etc/changed; ls /etc/folder; ls /etc/deleted 2>&1 || true
    for top in /etc/own /data/own; do cd $top
        stat -c '%n %F %u:%g %a %Y' *; stat -c %h owned; getfacl -n owned shared; getcap able; md5sum holes owned
        echo holes: $(($(stat -c %b holes) < 20000))
    done";

#[test]
fn container_comes_back_as_it_was_on_every_kind_of_storage() {
    with_vault("backups::restores::container_comes_back_as_it_was_on_every_kind_of_storage", 256, |lab| {
        add_storages(lab);
        for (name, from, to) in [("a", "shared", "images"), ("b", "images", "local"), ("c", "local", "shared")] {
            run(lab, name, &format!("--storage {from} --privileges system"));
            script(lab, name, FURNISH);
            let saved = script(lab, name, DESCRIBE);
            for words in
                ["1234:5678 2640", "user:42:r--", "default:group:7:rwx", "cap_net_raw", "holes: 1", "No such file"]
            {
                assert!(saved.contains(words), "{words} is not in {saved}");
            }
            assert_eq!(back_up(lab, name)["made"]["smeared"], false);
            script(lab, name, "rm -r /etc/own /data/own; echo later >/etc/changed; touch /etc/deleted /data/later");

            refused(lab, &format!("backup restore {name}"), "stop");
            lab.line(&format!("container stop {name} --wait"));
            lab.line(&format!("backup restore {name}"));
            lab.line(&format!("backup restore {name} --as copy-{name} --storage {to}"));
            for name in [name.to_owned(), format!("copy-{name}")] {
                lab.line(&format!("container start {name} --wait"));
                assert_eq!(script(lab, &name, DESCRIBE), saved, "{name}");
                assert_eq!(script(lab, &name, "ls /data"), "own\n", "{name}");
            }
        }
        assert_eq!(restic(&["dump", "--host", "b", "latest", "/upper/etc/changed"]), "mine\n", "restic alone reads it");
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn files_come_back_into_a_running_container() {
    with_vault("backups::restores::files_come_back_into_a_running_container", 256, |lab| {
        add_storages(lab);
        for (name, more) in [("a", "--storage shared"), ("b", "--storage images --privileges system")] {
            run(lab, name, more);
            script(
                lab,
                name,
                if name == "a" { "mkdir /etc/own /data/own; echo 1 >/data/own/a; rm /etc/deleted" } else { FURNISH },
            );
            let describe = if name == "a" { "cat /data/own/a /etc/kept" } else { DESCRIBE };
            let saved = script(lab, name, describe);
            back_up(lab, name);
            script(lab, name, "rm -r /data/own; echo later >/etc/kept; touch /etc/own/later");

            let restore = |words: &str| format!("backup restore {name} --path {words}");
            lab.line(&restore("/data/own/"));
            refused(lab, &restore("/etc/kept"), "--replace");
            refused(lab, &restore("/etc/deleted"), "is not in that backup");
            refused(lab, &restore("/etc/kept --to /etc/own --replace"), "is a directory");
            lab.line(&restore("/etc/kept --to /data/"));
            assert_eq!(script(lab, name, "cat /etc/kept /data/kept"), "later\nof the template\n");
            lab.line(&restore("/etc/kept --replace"));
            lab.line(&restore("/etc/own --replace"));
            assert_eq!(script(lab, name, describe), saved, "{name}");
            assert_eq!(script(lab, name, "ls -a /etc /data | grep -c quorate-restore || true"), "0\n");
        }
    });
}

/// Flips a bit in each large blob that restic could not compress, and returns their size. The template stays whole.
/// restic packs blobs in a random order, so only its index tells where they are.
fn damage_random_blobs() -> usize {
    let mut damaged = 0;
    for id in restic(&["list", "index", "--no-lock"]).lines() {
        let index: Value = serde_json::from_str(&restic(&["cat", "index", id, "--no-lock"])).expect("JSON");
        for pack in index["packs"].as_array().expect("a list") {
            let id = pack["id"].as_str().expect("an id");
            let path = format!("{VAULT}/data/{}/{id}", &id[..2]);
            let mut bytes = fs::read(&path).expect("a pack");
            for blob in pack["blobs"].as_array().expect("a list") {
                let field = |name: &str| blob[name].as_u64().unwrap_or(0) as usize;
                if field("length") >= field("uncompressed_length").max(256 << 10) {
                    bytes[field("offset") + field("length") / 2] ^= 1;
                    damaged += field("length");
                }
            }
            fs::write(&path, bytes).expect("written");
        }
    }
    damaged
}

#[test]
fn failed_restore_leaves_what_was_there() {
    with_vault("backups::restores::failed_restore_leaves_what_was_there", 256, |lab| {
        add_storages(lab);
        for storage in ["shared", "images"] {
            run(lab, storage, &format!("--storage {storage}"));
            script(lab, storage, "dd if=/dev/urandom of=/data/file bs=1M count=8 2>/dev/null");
            back_up(lab, storage);
            script(lab, storage, "echo later >/data/file");
        }
        assert!(damage_random_blobs() > 15 << 20, "both files are damaged");
        for name in ["shared", "images"] {
            refused(lab, &format!("backup restore {name} --path /data/file --replace"), "restic");
            lab.line(&format!("container stop {name} --wait"));
            refused(lab, &format!("backup restore {name}"), "restic");
            lab.line(&format!("container start {name} --wait"));
            assert_eq!(script(lab, name, "cat /data/file"), "later\n");
        }
        refused(lab, "backup restore images --as copy", "so copy was deleted: restic");
        refused(lab, "backup verify images", "could not be restored");
        assert!(alarms(lab).contains("the backup of images on vault failed its verification"), "{}", alarms(lab));
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn shared_disk_is_saved_with_its_holder_and_comes_back_as_a_snapshot() {
    with_vault("backups::restores::shared_disk_is_saved_with_its_holder_and_comes_back_as_a_snapshot", 256, |lab| {
        lab.line("disk add data --storage shared --size 64MiB");
        run(lab, "a", "--shared-disk data=/srv --privileges system");
        lab.await_holder("data", "a");
        script(lab, "a", "echo first >/srv/file; chown 12:34 /srv /srv/file");
        back_up(lab, "a");
        assert_eq!(backups_of(lab, "a")[0]["disks"], json!(["data"]));
        script(lab, "a", "echo second >/srv/file");
        lab.line("backup restore a --path /srv/file --to /srv/old");
        assert_eq!(script(lab, "a", "cat /srv/old"), "first\n");

        run(lab, "plain", "");
        script(lab, "plain", "mkdir /srv; echo own >/srv/file");
        lab.line("backup restore a --path /srv --into plain --replace");
        assert_eq!(script(lab, "plain", "cat /srv/file"), "first\n", "the backup says where its disks were");

        let restored = lab.line("backup restore-disk data")["runs"][0].take();
        assert_eq!(script(lab, "a", "cat /srv/file"), "second\n", "a disk in use keeps its files");
        lab.line("disk free data");
        lab.line("backup now --disk data");
        lab.line(&format!("disk restore data backup-{}", number(&restored["number"])));
        lab.line("disk move data --to a");
        assert_eq!(script(lab, "a", "cat /srv/file; stat -c %u:%g /srv /srv/file"), "first\n12:34\n12:34\n");

        lab.line("backup restore-disk data --as other");
        run(lab, "b", "--shared-disk other=/srv");
        lab.await_holder("other", "b");
        assert_eq!(script(lab, "b", "cat /srv/file"), "second\n", "the newest backup is that of the free disk");
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn group_on_a_local_storage_comes_back_on_one_node() {
    with_vault("backups::restores::group_on_a_local_storage_comes_back_on_one_node", 64, |lab| {
        add_storages(lab);
        lab.line("group add shop");
        let names = ["a", "b", "c"].map(str::to_owned);
        names.iter().for_each(|name| run(lab, name, "--storage local --group shop"));
        lab.line("backup now");
        names.iter().for_each(|name| drop(lab.line(&format!("container delete {name} --wait"))));
        names.iter().for_each(|name| drop(lab.line(&format!("backup restore {name} --no-wait"))));
        until_so("all are restored", || {
            let failures = said(lab, "events --kind job-failed");
            assert!(!failures.contains("failed"), "{failures}");
            let list = said(lab, "container list");
            list.matches("stopped").count() >= 3 && !list.contains("busy")
        });
        lab.line("group start shop");
        until_so("all run", || lab.containers(&names).iter().all(|it| it.running));
        let node = lab.containers(&names).remove(0).node;
        let jobs = said(lab, "events --kind container-assigned");
        assert_eq!(jobs.matches(&format!("{node} works on the files of")).count(), 3, "{jobs}");
    });
}
