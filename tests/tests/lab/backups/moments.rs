//! Snapshots and backups of a container that writes all the time are of one moment, or say that they are not.

use super::*;

/// Counts in two files, at the two ends of what is read. The first is never behind the second, nor two ahead.
const COUNT: &str =
    "n=0; while :; do n=$((n + 1)); for f in /data/a /etc/z; do echo $n >$f.new; mv $f.new $f; done; done";
const BALLAST: &str = "mkdir /data/m; for n in $(seq 600); do head -c 65536 /dev/urandom >/data/m/$n; done";

fn start_counting(lab: &Lab, name: &str, storage: &str) {
    run(lab, name, &format!("--storage {storage}"));
    install(lab, name, "/count", COUNT);
    script(
        lab,
        name,
        &format!("{BALLAST}; setsid /count </dev/null >/dev/null 2>&1 & until [ -e /etc/z ]; do sleep 0.1; done"),
    );
}

/// Starts a copy, in which nothing counts, and checks that its two numbers belong together.
#[track_caller]
fn assert_one_moment(lab: &Lab, copy: &str) {
    lab.line(&format!("container start {copy} --wait"));
    let read = script(lab, copy, "echo $(($(cat /data/a) - $(cat /etc/z))) $(ls /data/m | wc -l)");
    assert!(["0 600\n", "1 600\n"].contains(&read.as_str()), "{copy}: {read}");
    lab.line(&format!("container delete {copy} --wait"));
}

/// Returns the pauses of a snapshot and of a backup, in milliseconds.
fn pauses(lab: &Lab, name: &str) -> [u64; 2] {
    assert!(said(lab, &format!("container snapshot {name} live")).contains("it was paused for"));
    let snapshot =
        lab.line("backup runs --all")["runs"].as_array().and_then(|runs| runs.last().cloned()).expect("a run");
    let backup = back_up(lab, name);
    assert_eq!(backup["made"]["smeared"], false, "{backup}");
    lab.line(&format!("container clone {name} cloned --snapshot live"));
    lab.line(&format!("backup restore {name} --as restored"));
    ["cloned", "restored"].iter().for_each(|copy| assert_one_moment(lab, copy));
    assert_eq!(script(lab, name, "a=$(cat /data/a); sleep 0.5; echo $(($(cat /data/a) > a)) $QUORATE_EPOCH"), "1 1\n");
    [number(&snapshot["pauseMs"]), number(&backup["pauseMs"])]
}

#[test]
#[ignore = "tests/group lab-features"]
fn running_container_is_saved_at_one_moment() {
    with_vault("backups::moments::running_container_is_saved_at_one_moment", 256, |lab| {
        add_storages(lab);
        // A busy machine must not make these pauses too short.
        lab.line("backup schedule --pause-max 40s");
        for storage in ["shared", "images"] {
            start_counting(lab, storage, storage);
            println!("{storage}: snapshot and backup paused for {:?} ms", pauses(lab, storage));
            lab.line(&format!("container remove-snapshot {storage} live"));
            assert_eq!(lab.line(&format!("container show {storage}"))["container"]["snapshots"], json!([]));
            // Its children have its name for a moment, and may end before they get the signal.
            script(lab, storage, "pidof count; killall count || true");
        }
        lab.line("backup schedule --pause-max 10ms");
        assert_eq!(back_up_torn(lab, "images")["smeared"], true);
        let short = lab.line("backup runs --all")["runs"].take();
        let short =
            short.as_array().and_then(|runs| runs.iter().find(|run| run["made"]["smeared"] == true)).expect("its run");
        assert!(number(&short["pauseMs"]) < 2_000, "{short}");
        refused(lab, "backup restore images --as copy", "--backup");
        assert!(said(lab, "backup list images").contains("not crash-consistent"));
        refused(lab, "container snapshot images short --pause-max 10ms", "is kept, but is not crash-consistent");
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn timed_image_on_reflinks_is_paused_for_less_than_a_second() {
    let test = "backups::moments::timed_image_on_reflinks_is_paused_for_less_than_a_second";
    if !has_tools(test, &[]) {
        return;
    }
    namespaces::tell_with_reflinks(test, |lab| {
        import_shell(lab);
        add_vault(lab);
        fs::create_dir("/mnt/images").expect("a folder");
        lab.line("storage add images --loop /mnt/images --size 256MiB");
        start_counting(lab, "web", "images");
        let pauses = pauses(lab, "web");
        println!("reflinks: snapshot and backup paused for {pauses:?} ms");
        assert!(pauses.iter().all(|pause| (1..1_000).contains(pause)), "too slow: {pauses:?}");
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn programs_run_before_and_after() {
    with_vault("backups::moments::programs_run_before_and_after", 64, |lab| {
        run(lab, "db", "--backup-before /before");
        install(lab, "db", "/before", "echo before >>/data/notes; [ ! -e /data/broken ]");
        install(lab, "db", "/after", "echo after >>/data/notes");
        lab.line("backup set db --after /after");
        back_up(lab, "db");
        assert_eq!(restic(&["dump", "--host", "db", "latest", "/data/notes"]), "before\n");
        lab.line("container snapshot db live");
        script(lab, "db", "touch /data/broken");
        refused(lab, "backup now db", "its program `before` has failed");
        assert_eq!(script(lab, "db", "cat /data/notes"), "before\nafter\n".repeat(3));
        let only = backups_of(lab, "db");
        assert_eq!(only.len(), 1);

        script(lab, "db", "rm /data/broken");
        restic(&["forget", "--retry-lock=30s", only[0]["id"].as_str().expect("an id")]);
        assert_eq!(back_up(lab, "db")["made"]["smeared"], false, "a backup needs no earlier one");

        install(lab, "db", "/before", "touch /data/lock; sleep 999");
        install(lab, "db", "/after", "rm /data/lock");
        lab.line("backup now db --no-wait");
        script(lab, "db", "until [ -e /data/lock ]; do sleep 0.1; done");
        lab.line("container stop db --wait");
        let area = lab.dir.join("shared/containers").join(&lab.containers(&["db".into()])[0].id);
        assert!(!area.join("lock").exists(), "the stop has not waited for `after`");
    });
}
