//! A good backup has every file that is not excluded.

use super::*;

/// Goes 19 folders of 200 letters down, and there defines `$n` as that name.
const DEEP: &str = "n=$(printf %0200d 0); for i in $(seq 19); do mkdir -p $n; cd $n; done";

#[test]
#[ignore = "tests/group lab-long"]
fn long_paths_and_huge_holes_are_saved_or_fail_the_backup() {
    with_vault("backups::odd_files::long_paths_and_huge_holes_are_saved_or_fail_the_backup", 128, |lab| {
        add_storages(lab);
        run(lab, "web", "--storage shared");
        let tops = "for top in /data/v \"/data/$(printf 'v\\377')\"; do mkdir -p $top; cd $top";
        script(lab, "web", &format!("echo orders >/data/file; {tops}; {DEEP}; echo long >$(printf %0235d 0); done"));
        script(lab, "web", &format!("mkdir /data/w; cd /data/w; {DEEP}; mkdir -p $n/$n; echo lost >$n/$n/file"));
        script(lab, "web", &format!("cd /data/v; {DEEP}; ln 0* /data/zlink"));
        script(lab, "web", "dd if=/dev/zero of='/etc/last[log]' bs=1 count=1 seek=2000G 2>/dev/null");
        script(lab, "web", "echo young >/data/store.mdb; truncate -s 8G /data/store.mdb");
        refused(lab, "backup create web", "--exclude`: \"/etc/last[log]\"");
        lab.line("backup set web --exclude /etc/last[log] --exclude /data/store.mdb");
        refused(lab, "backup create web", "--exclude`: \"/data/w/000");
        assert_eq!(backups_of(lab, "web").len(), 0);
        lab.line("backup set web --exclude /etc/last[log] --exclude /data/w");
        back_up(lab, "web");

        let read = format!("cat /data/file /data/zlink; {tops}; {DEEP}; cat 0*; done");
        for storage in ["shared", "images"] {
            lab.line(&format!("backup restore web --as {storage} --storage {storage}"));
            lab.line(&format!("container start {storage} --wait"));
            assert_eq!(script(lab, storage, &read), "orders\nlong\nlong\nlong\n", "{storage}");
            let sparse = script(lab, storage, "head -c 6 /data/store.mdb; stat -c %s /data/store.mdb");
            assert_eq!(sparse, "young\n8589934592\n", "{storage}");
        }
        lab.line("backup restore web --path /data/v --to /v");
        assert_eq!(script(lab, "web", &format!("cd /v; {DEEP}; cat 0*")), "long\n");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn excluded_paths_stay_out_and_stores_come_with_their_parent() {
    with_vault("backups::odd_files::excluded_paths_stay_out_and_stores_come_with_their_parent", 128, |lab| {
        lab.line("disk add data --storage shared --size 64MiB");
        run(lab, "web", "--privileges system --shared-disk data=/srv --backup-exclude /tmp/");
        lab.await_holder("data", "web");
        let files = "/data/a.log /data/a.txt /etc/[x]/file /etc/x/file /srv/wal/1 /srv/rows /var/lib/docker/image";
        script(lab, "web", &format!("set -f; for file in {files}; do mkdir -p ${{file%/*}}; echo mine >$file; done"));
        refused(lab, "backup set web --exclude etc", "not an absolute path");
        lab.line("backup set web --exclude /data/*.log --exclude /etc/[x]/ --exclude /srv/wal --pause-max 40s");
        back_up(lab, "web");
        let saved = restic(&["ls", "--host", "web", "latest"]);
        let has = |path: &str| saved.lines().any(|line| line == path);
        assert_eq!(["/data/a.txt", "/upper/etc/x/file", "/disks/data/rows"].map(has), [true; 3], "{saved}");
        assert_eq!(["/data/a.log", "/upper/etc/[x]", "/disks/data/wal"].map(has), [false; 3], "{saved}");

        refused(lab, "backup restore web --path /data/a.log --to /", "was excluded");
        assert!(said(lab, "backup restore web --path /etc --to /old").contains("does not hold \"/etc/[x]\""));
        lab.line("backup restore web --path /var/lib --to /old/");
        assert_eq!(script(lab, "web", "cat /old/lib/docker/image"), "mine\n");

        lab.line("backup now --disk data");
        assert!(restic(&["ls", "--host", "data", "latest"]).contains("/disks/data/wal/1"));
    });
}
