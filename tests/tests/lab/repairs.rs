//! Trouble inside a container: it is seen, and can be mended.

use std::fs;

use super::backups::{add_storages, run, script, with_vault};
use super::*;

fn say(lab: &Lab, line: &str) -> Result<String, String> {
    lab.say(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn says(lab: &Lab, line: &str, part: &str) {
    let text = say(lab, line).unwrap_or_else(|error| error);
    assert!(text.contains(part), "{line}: {text}");
}

fn await_alarm(lab: &Lab, id: &str, is_raised: bool) {
    until_so(id, || say(lab, "alarms").is_ok_and(|alarms| alarms.contains(id) == is_raised));
}

fn code_of_status(lab: &Lab) -> Option<i32> {
    lab.client(&["status", "--exit-code"]).output().expect("it runs").status.code()
}

#[test]
fn a_broken_or_deleted_container_comes_back_on_every_folder_storage() {
    with_vault("repairs::a_broken_or_deleted_container_comes_back_on_every_folder_storage", 256, |lab| {
        add_storages(lab);
        lab.line("template sync shell --storage images");
        lab.line("template sync shell --storage local");
        fs::create_dir(lab.dir.join("media")).and_then(|()| fs::write(lab.dir.join("media/song"), "")).expect("a file");
        lab.line(&format!("folder add media {}/media --mount-point /", lab.dir.display()));
        let file = lab.dir.join("copy").display().to_string();
        for (name, more) in [("shared", ""), ("images", "--privileges system"), ("local", "--user-namespace")] {
            run(lab, name, &format!("--storage {name} --protected --folder media=/srv/media {more}"));
            script(lab, name, &format!("echo saved >/etc/note; chown 33:33 /etc/note; ln -s {file}.outside /etc/link"));
            lab.line(&format!("backup now {name}"));
            script(lab, name, "echo today >/data/note; mv /bin/busybox /busybox");
            says(lab, &format!("container rescue {name} -- cat /data/note"), "today");
            lab.line(&format!("backup restore {name} --path /bin/busybox"));
            lab.line(&format!("container cp {name}:/data/note {file}"));
            lab.line(&format!("container cp {file} {name}:/etc/note"));
            for (line, refusal) in [
                (format!("container cp {name}:/srv {file}.srv"), "would lack its files"),
                (format!("container cp {file} {name}:/srv/media/song"), "/srv/media"),
                (format!("container rescue {name} -- echo{}", " x".repeat(2_000)), "1024"),
            ] {
                let said = say(lab, &line).expect_err("a member refuses it");
                assert!(said.rsplit_once("]: ").is_some_and(|(_, error)| error.contains(refusal)), "{said}");
                let state = lab.line(&format!("container show {name}"))["container"]["state"].take();
                assert_eq!(state, "CONTAINER_STATE_STOPPED", "the rescue is left open after: {refusal}");
            }
            says(lab, &format!("container cp {}/media {name}:/srv", lab.dir.display()), "Read-only");
            let _ = say(lab, &format!("container cp {file} {name}:/etc/link"));
            assert!(fs::metadata(format!("{file}.outside")).is_err(), "a link has led out of the container");

            says(lab, &format!("container delete {name}"), "is protected");
            lab.line(&format!("container set {name} --unset protected"));
            lab.line(&format!("container delete {name} --wait"));
            says(lab, &format!("events --container {name} --since 1h"), "container-deleted");
            lab.line(&format!("container undelete {name} --as {name}-back"));
            lab.line(&format!("container start {name}-back --wait"));
            assert_eq!(script(lab, &format!("{name}-back"), "cat /etc/note; stat -c %u /etc/note").trim(), "today\n33");
        }
        says(lab, "container set images-back --disk 100MiB", "has 256 MiB, and cannot shrink");
        lab.line("container set images-back --disk 2TiB");
        lab.line("container set images-back --disk 2GiB");
        for name in ["shared-back", "images-back", "local-back"] {
            lab.line(&format!("container delete {name} --wait"));
        }
        lab.line("folder remove media");
        says(lab, "container undelete images-back", "had folder media");
        says(lab, "container undelete images-back --force", "back, without folder media");
        says(lab, "storage leftovers shared", "shared-back");
        lab.line("storage discard shared --all");
        says(lab, "container undelete shared-back", "there is no deleted container");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_full_container_raises_an_alarm_and_still_fails_over() {
    with_vault("repairs::a_full_container_raises_an_alarm_and_still_fails_over", 64, |lab| {
        add_storages(lab);
        lab.line("template sync shell --storage images");
        let names = ["program", "system"];
        let fill =
            "mkdir -p /mail; i=0; while true >/mail/$$-$i; do i=$((i+1)); done; cat /dev/zero >>/data/big || sync";
        for name in names {
            run(lab, name, &format!("--storage images --disk 64MiB --privileges {name} --preferred-owner node-1"));
            script(lab, name, &format!("touch /data/big; {fill}"));
        }
        await_alarm(lab, "volume-full", true);
        assert_eq!(code_of_status(lab), Some(2));
        lab.dev("kill", &["node-1"]);
        lab.await_health("node-1", "FENCED");
        for name in names {
            lab.line(&format!("container wait {name}"));
            for _ in 0..3 {
                script(lab, name, fill);
                lab.line(&format!("container restart {name} --wait"));
                script(lab, name, "rm /mail/*-0");
            }
            say(lab, &format!("container rescue {name} -- rm -r /mail /data/big")).expect("it makes room");
            lab.line(&format!("container start {name} --wait"));
        }
        await_alarm(lab, "volume-full", false);
        // A node that is down would make the status critical.
        lab.dev("power-on", &["node-1"]);
        await_alarm(lab, "node-down", false);

        script(lab, "program", "tail /dev/zero || true");
        await_alarm(lab, "out-of-memory", true);
        says(lab, "container why program", "the kernel has killed a process");
        assert_eq!(code_of_status(lab), Some(1));
        lab.line("container set program --memory 256MiB");
        await_alarm(lab, "out-of-memory", false);
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_program_has_its_user_and_its_signal_and_a_stop_can_be_forced() {
    with_vault("repairs::a_program_has_its_user_and_its_signal_and_a_stop_can_be_forced", 64, |lab| {
        let line = "container run app --template shell --user 33:34 --stop-signal usr1 --stop-grace 10m -- sh -c";
        let program = "trap 'echo signalled' USR1; httpd -p 80 && id >/data/id; while :; do sleep 0.1; done";
        lab.ctl(&line.split(' ').chain([program]).collect::<Vec<_>>());
        until_so("it writes", || say(lab, "container cp app:/data/id -").is_ok_and(|it| it.contains("uid=33 gid=34")));
        lab.line("container stop app");
        until_so("it gets the signal", || {
            say(lab, "container logs app --since 1m").is_ok_and(|it| it.contains("signalled"))
        });
        lab.line("container stop app --force --wait --timeout 20s");
    });
}

#[test]
fn output_stays_when_a_program_opens_it_again() {
    with_vault("repairs::output_stays_when_a_program_opens_it_again", 64, |lab| {
        let program = "echo 1; echo 2 >/dev/stderr; echo 3 >/proc/1/fd/1; until [ -e /data/go ]; do sleep 0.1; done; \
                       echo 4 >/dev/stdout; exec sleep 9999";
        for (name, rights) in
            [("plain", "--user 33"), ("mapped", "--user-namespace --user 33"), ("mighty", "--privileges system")]
        {
            let line = format!(
                "container run {name} --template shell --memory 32MiB --cpu 100m --preferred-owner node-1 {rights} -- sh -c"
            );
            lab.ctl(&line.split(' ').chain([program]).collect::<Vec<_>>());
            let logs = || say(lab, &format!("container logs {name}")).unwrap_or_default();
            until_so("it writes", || logs().contains('3'));
            lab.dev("kill", &["node-1", "--service", "agent"]);
            until_so("the agent is back", || lab.inside(name, &["sh", "-c", ": >/data/go"]).is_ok());
            until_so("it writes on", || logs().contains('4'));
            assert_eq!(logs(), "1\n2\n3\n4\n", "{name}");
        }
    });
}
