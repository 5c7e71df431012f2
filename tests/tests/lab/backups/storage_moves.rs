//! A container that moves to another storage arrives whole, or stays whole where it was.

use super::failures::processes_with;
use super::restores::{DESCRIBE, FURNISH};
use super::*;

fn with_storages(test: &str, story: impl FnOnce(&Lab)) {
    if has_tools(test, &[]) {
        namespaces::tell_with_disk(test, 64 << 20, |lab| {
            import_shell(lab);
            add_storages(lab);
            story(lab);
        });
    }
}

fn storage_of(lab: &Lab, name: &str) -> Value {
    lab.line(&format!("container show {name}"))["container"]["spec"]["storage"].take()
}

/// Waits until no run is left, and returns the files of containers in the folder of a storage.
fn left_on(lab: &Lab, folder: &Path) -> Vec<String> {
    until_so("all runs have ended", || lab.line("backup runs")["runs"].as_array().is_none_or(Vec::is_empty));
    let entries = fs::read_dir(folder.join("containers")).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| !name.contains(".gone-") && !name.ends_with(".definition")).collect()
}

#[test]
#[ignore = "tests/group lab-features"]
fn container_arrives_as_it_was_on_every_kind_of_storage() {
    with_storages("backups::storage_moves::container_arrives_as_it_was_on_every_kind_of_storage", |lab| {
        run(lab, "web", "--storage shared --privileges system");
        script(lab, "web", FURNISH);
        let saved = script(lab, "web", DESCRIBE);
        for (storage, more) in [("images", ""), ("local", "--to node-2"), ("shared", "")] {
            lab.line(&format!("container set web -e AWAITS_START={storage}"));
            lab.line(&format!("container move web --storage {storage} {more}"));
            assert_eq!((storage_of(lab, "web"), script(lab, "web", DESCRIBE)), (json!(storage), saved.clone()));
            refused(lab, &format!("container move web --storage {storage}"), "web");
            assert_eq!(left_on(lab, &lab.dir.join(if storage == "images" { "local" } else { "images" })), [""; 0]);
        }
        lab.line("container snapshot web kept");
        refused(lab, "container move web --storage images", "has snapshots such as kept");
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn last_copy_brings_changes_that_keep_size_and_time() {
    with_storages("backups::storage_moves::last_copy_brings_changes_that_keep_size_and_time", |lab| {
        // It changes its files only when it is stopped, which is after the first copy.
        let last = "echo bbbb >/data/file; touch -r /data/time /data/file; rm /data/early; echo late >/data/late; exit";
        let first = "[ -e /data/time ] || { touch /data/time /data/early; echo aaaa >/data/file; touch -r /data/time /data/file; }";
        let program = format!("PATH=/bin; trap '{last}' TERM; {first}; while :; do sleep 0.1; done");
        let words = "container run web --template shell --memory 64MiB --storage images -- /bin/sh -c".split(' ');
        lab.say(&words.chain([program.as_str()]).collect::<Vec<_>>()).expect("it runs");
        until_so("its files are old enough to be skipped", || {
            script(lab, "web", "echo $(($(date +%s) - $(stat -c %Z /data/file || date +%s) > 2))") == "1\n"
        });
        lab.line("container move web --storage shared");
        lab.line("container start web --wait");
        assert_eq!(script(lab, "web", "cat /data/file; ls /data"), "bbbb\nfile\nlate\ntime\n");
    });
}

#[test]
fn failed_move_leaves_the_container_whole() {
    with_storages("backups::storage_moves::failed_move_leaves_the_container_whole", |lab| {
        let small = Path::new(namespaces::DISK).join("small");
        fs::create_dir(&small).expect("a folder");
        lab.line(&format!("storage add small --directory {}", small.display()));
        run(lab, "web", "--storage local --preferred-owner node-1");
        let sum = script(lab, "web", "dd if=/dev/urandom of=/data/file bs=1M count=80 2>/dev/null; md5sum /data/file");
        let assert_whole = |storage: &str| {
            lab.line("container start web --wait");
            assert_eq!(
                (storage_of(lab, "web"), script(lab, "web", "md5sum /data/file")),
                (json!(storage), sum.clone())
            );
        };

        refused(lab, "container move web --storage small", "no space for the copy");
        assert_eq!(left_on(lab, &small), [""; 0]);
        // All nodes of this lab have the same folder for their local storage.
        refused(lab, "container move web --storage local --to node-2", "both storages are the same directory");
        assert_eq!(left_on(lab, &lab.dir.join("local")).len(), 1);
        assert_whole("local");
        assert_eq!(script(lab, "web", "echo $QUORATE_EPOCH"), "1\n", "it was never stopped");

        lab.line("container move web --storage images --to node-2 --no-wait");
        let deadline = now_ns() + 60_000_000_000;
        // The copy lasts a fraction of a second, so this does not sleep.
        while processes_with(b"rsync\0--server\0").is_empty() {
            assert!(now_ns() < deadline, "waited in vain: the receiver runs");
        }
        lab.dev("kill", &["node-2"]);
        assert_eq!(left_on(lab, &lab.dir.join("images")), [""; 0]);
        assert_whole("local");
    });
}
