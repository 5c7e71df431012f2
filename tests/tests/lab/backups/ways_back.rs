//! A restore can be undone, an older backup can be found and chosen, and no copy takes the room of containers.

use super::*;

/// Returns the snapshots of `owner` that hold what restores have replaced.
fn kept(owner: &Value) -> Vec<String> {
    let snapshots = owner["snapshots"].as_array().into_iter().flatten().filter(|it| it["replaced"].is_object());
    snapshots.map(|it| it["name"].as_str().expect("a name").to_owned()).collect()
}

fn kept_of(lab: &Lab, container: &str) -> Vec<String> {
    kept(&lab.line(&format!("container show {container}"))["container"])
}

/// Runs the command that `text` advises for bringing back the old files, with `more` options.
#[track_caller]
fn undo(lab: &Lab, text: &str, more: &str) -> String {
    let advice = text.split_once("` brings back").and_then(|(before, _)| before.rsplit_once("`quoratectl "));
    said(lab, &format!("{} {more}", advice.unwrap_or_else(|| panic!("no way back in {text}")).1))
}

#[test]
#[ignore = "tests/group lab-features"]
fn whole_restore_is_planned_undone_and_kept_within_bounds() {
    with_vault("backups::ways_back::whole_restore_is_planned_undone_and_kept_within_bounds", 64, |lab| {
        add_storages(lab);
        for name in ["shared", "images"] {
            run(lab, name, &format!("--storage {name}"));
            let read = || script(lab, name, "cat /data/file /etc/changed");
            script(lab, name, "echo saved | tee /data/file >/etc/changed");
            back_up(lab, name);
            script(lab, name, "echo today | tee /data/file >/etc/changed");

            refused(lab, &format!("backup restore {name} --plan"), "--restart");
            let plan = said(lab, &format!("backup restore {name} --restart --plan"));
            assert!(plan.contains("would be stopped") && plan.contains("kept as a snapshot for 3 days"), "{plan}");
            assert_eq!(script(lab, name, "echo $QUORATE_EPOCH"), "1\n");

            let restored = said(lab, &format!("backup restore {name} --restart"));
            assert_eq!(read(), "saved\nsaved\n");
            assert_eq!(lab.line(&format!("storage leftovers {name}"))["replaced"][0]["container"], name);
            undo(lab, &restored, "--restart");
            assert_eq!(read(), "today\ntoday\n");
        }

        lab.line("container stop shared --wait");
        let oldest = kept_of(lab, "shared").remove(0);
        (0..4).for_each(|_| drop(lab.line(&format!("container restore shared {oldest}"))));
        let folder = lab.dir.join(format!("shared/containers/{}.snapshots", lab.containers(&["shared".into()])[0].id));
        until_so("the surplus is removed", || fs::read_dir(&folder).expect("a folder").count() == 4);
        assert_eq!((kept_of(lab, "shared").len(), &kept_of(lab, "shared")[0]), (4, &oldest));
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn replaced_path_keeps_its_excluded_files_and_is_undone() {
    with_vault("backups::ways_back::replaced_path_keeps_its_excluded_files_and_is_undone", 64, |lab| {
        add_storages(lab);
        for (name, more) in [("a", "--storage shared"), ("b", "--storage images --privileges system")] {
            run(lab, name, &format!("{more} --backup-exclude /opt/app/uploads --backup-exclude /opt/app/*.log"));
            let read = || script(lab, name, "cd /opt/app; grep -r . * | sort | xargs; stat -c %u:%a index");
            script(lab, name, "mkdir -p /opt/app/uploads; ln -s opt /srv2; echo saved >/opt/app/index");
            back_up(lab, name);
            script(
                lab,
                name,
                "cd /opt/app; echo today | tee index new a.log >uploads/photo; chown 12 index; chmod 600 index",
            );
            let today = read();

            let restore = format!("backup restore {name} --path /srv2/app --replace");
            assert!(said(lab, &format!("{restore} --plan")).contains("excluded files would stay"));
            let restored = said(lab, &restore);
            let saved = "a.log:today index:saved uploads/photo:today\n0:644\n";
            assert_eq!(read(), saved, "{name}");
            let undone = undo(lab, &restored, "");
            assert_eq!(read(), today, "{name}");
            undo(lab, &undone, "--restart");
            assert_eq!(read(), saved, "{name}");

            said(lab, &format!("backup restore {name} --path /opt/app/index --to /opt/other --replace"));
            assert_eq!(kept_of(lab, name).len(), 3, "nothing was at that path");
        }
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn path_restore_is_refused_while_a_program_has_the_files_open() {
    with_vault("backups::ways_back::path_restore_is_refused_while_a_program_has_the_files_open", 64, |lab| {
        add_storages(lab);
        for (name, more) in [("a", "--storage shared"), ("b", "--storage images --privileges system")] {
            run(lab, name, more);
            script(lab, name, "cd /data; mkdir db cwd idle; touch db/log; mkdir -p /opt; touch /opt/log");
            back_up(lab, name);
            let holder = "cd /data/cwd; exec 3>>/data/db/log 4>>/opt/log; touch /data/ready; exec sleep 600";
            let mut holder =
                lab.client(&["container", "exec", name, "--", "/bin/sh", "-c", holder]).spawn().expect("it runs");
            until_so("it has them open", || script(lab, name, "ls /data").contains("ready"));
            for (path, is_open) in [("/data/db", true), ("/data/cwd", true), ("/opt/log", true), ("/data/idle", false)]
            {
                let restore = format!("backup restore {name} --path {path} --replace");
                if is_open { refused(lab, &restore, "open in") } else { drop(lab.line(&restore)) }
            }
            holder.kill().expect("it ends");
            holder.wait().expect("it has ended");
        }
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn path_restore_that_fails_after_its_swap_is_finished_and_loses_no_write() {
    with_vault(
        "backups::ways_back::path_restore_that_fails_after_its_swap_is_finished_and_loses_no_write",
        64,
        |lab| {
            run(lab, "web", "--possible-owner node-1");
            script(lab, "web", "mkdir /data/app; echo saved >/data/app/file");
            back_up(lab, "web");
            let restore = "backup restore web --path /data/app --replace";
            said(lab, restore);
            script(lab, "web", "echo today >/data/app/file");

            // A pipe in place of the archive holds the next restore up after its swap, and then makes it fail once.
            let snapshots =
                lab.dir.join(format!("shared/containers/{}.snapshots", lab.containers(&["web".into()])[0].id));
            let first = fs::read_dir(&snapshots).expect("a folder").flatten().next().expect("a snapshot").file_name();
            let first: u64 = first.to_string_lossy().parse().expect("a number");
            let candidates = [1, 2, 3, 4].map(|later| snapshots.join((first + later).to_string()));
            for folder in &candidates {
                fs::create_dir(folder).expect("a folder");
                rustix::fs::mkfifoat(rustix::fs::CWD, folder.join("files.new"), rustix::fs::Mode::RWXU)
                    .expect("a pipe");
            }
            let words: Vec<&str> = restore.split(' ').collect();
            let client = lab.client(&words).stdout(Stdio::piped()).spawn().expect("it runs");
            until_so("the path is replaced", || script(lab, "web", "cat /data/app/file") == "saved\n");
            script(lab, "web", "echo later >/data/app/later");
            let snapshot =
                candidates.iter().find(|folder| folder.join("excluded.json").exists()).expect("it is in use");
            candidates.iter().filter(|it| *it != snapshot).for_each(|it| fs::remove_dir_all(it).expect("removed"));
            drop(fs::File::open(snapshot.join("files.new")).expect("the pipe opens"));

            let ended = client.wait_with_output().expect("it ends");
            assert!(ended.status.success());
            let events = said(lab, "events --container web");
            assert!(events.contains("begins again: the replaced files are not in a snapshot, but in"), "{events}");
            assert_eq!(script(lab, "web", "cat /data/app/*; find /data -name '.quorate-restore-*'"), "saved\nlater\n");
            undo(lab, &String::from_utf8_lossy(&ended.stdout), "");
            assert_eq!(script(lab, "web", "cat /data/app/*"), "today\n");
        },
    );
}

#[test]
#[ignore = "tests/group lab-features"]
fn interrupted_client_says_that_the_restore_goes_on() {
    with_vault("backups::ways_back::interrupted_client_says_that_the_restore_goes_on", 64, |lab| {
        run(lab, "web", "--possible-owner node-1");
        back_up(lab, "web");
        lab.line("container stop web --wait");
        // The restore waits for its only node.
        lab.line("node cordon node-1");
        let client = lab.client(&["backup", "restore", "web"]).stderr(Stdio::piped()).spawn().expect("it runs");
        until_so("it is ordered", || !kept_of(lab, "web").is_empty());
        lab.signal(client.id() as i32, Signal::INT);
        let ended = client.wait_with_output().expect("it ends");
        let text = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.code() == Some(130) && text.contains("goes on in the cluster"), "{text}");
        lab.line("node uncordon node-1");
        until_so("it is done", || said(lab, "events --kind job-done").contains("web"));
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn disk_restore_is_undone() {
    with_vault("backups::ways_back::disk_restore_is_undone", 64, |lab| {
        lab.line("disk add data --storage shared --size 64MiB");
        run(lab, "a", "--shared-disk data=/srv");
        lab.await_holder("data", "a");
        let used = |line: &str| (lab.line("disk move data"), script(lab, "a", line), lab.line("disk free data")).1;
        script(lab, "a", "echo saved >/srv/file");
        lab.line("disk free data");
        lab.line("disk snapshot data first");
        used("echo today >/srv/file");
        lab.line("disk restore data first --plan");
        assert_eq!(kept(&lab.disk("data")), [""; 0]);
        let restored = said(lab, "disk restore data first");
        assert_eq!(used("cat /srv/file; echo later >/srv/file"), "saved\n");
        undo(lab, &restored, "");
        assert_eq!(used("cat /srv/file"), "today\n");
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn files_of_a_backup_are_listed_as_the_container_saw_them() {
    with_vault("backups::ways_back::files_of_a_backup_are_listed_as_the_container_saw_them", 64, |lab| {
        add_storages(lab);
        lab.line("disk add data --storage shared --size 64MiB");
        let listed = |words: &str| -> String {
            let files = lab.line(&format!("backup ls {words}"))["files"].take();
            files
                .as_array()
                .into_iter()
                .flatten()
                .map(|it| format!("{}\n", it["name"].as_str().expect("a name")))
                .collect()
        };
        for (name, more) in
            [("a", "--storage shared --shared-disk data=/srv"), ("b", "--storage images --privileges system")]
        {
            run(lab, name, more);
            lab.await_holder("data", "a");
            script(lab, name, restores::FURNISH);
            script(lab, name, "mv /usr/sbin /usr/moved; ln -s /etc/own /link; mkdir -p /srv; touch '/srv/a \"b\" \\c'");
            back_up(lab, name);
            for path in ["/etc/folder", "/usr", "/usr/moved", "/link/", "/data/own", "/srv"] {
                assert_eq!(listed(&format!("{name} {path}")), script(lab, name, &format!("ls -A {path}")), "{path}");
            }
            let etc = listed(&format!("{name} /etc"));
            assert!(etc.contains("kept\n") && !etc.contains("deleted"), "{etc}");
            let owned = said(lab, &format!("backup ls {name} /etc/own/owned"));
            assert!(owned.contains("2640") && owned.contains("1234:5678"), "{owned}");
            refused(lab, &format!("backup ls {name} /etc/deleted"), "is not in that backup");
        }
        assert_eq!(listed("data --disk"), listed("a /srv"));
        assert_eq!(listed(backups_of(lab, "a")[0]["id"].as_str().expect("an id")), listed("a /"));
        assert_eq!(lab.line("backup ls a"), lab.line("backup list a"), "scripts use it as a short form");
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn sound_backup_outlives_later_ones_and_is_chosen_by_its_time() {
    with_vault("backups::ways_back::sound_backup_outlives_later_ones_and_is_chosen_by_its_time", 64, |lab| {
        run(lab, "web", "");
        let save = |text: &str| {
            script(lab, "web", &format!("echo {text} >/data/file"));
            lab.line("backup now");
            backups_of(lab, "web")[0]["id"].as_str().expect("an id").to_owned()
        };
        let now = || {
            let date = Command::new("date").args(["-u", "+%FT%TZ"]).output().expect("date runs");
            String::from_utf8_lossy(&date.stdout).trim().to_owned()
        };
        let (sound, then) = (save("sound"), now());
        until_so("that second is over", || now() != then);
        lab.line("container set web --env DAY=2");
        let [damaged, _] = ["damaged", "encrypted"].map(save);

        lab.line("backup schedule --keep-last 1");
        lab.line("backup forget");
        assert_eq!(backups_of(lab, "web").len(), 3, "the last two days stay");
        refused(lab, "backup restore web --at 2001-01-01 --restart", "from that time or before");
        lab.line(&format!("backup restore web --at {then} --path /data/file --to /data/old"));
        assert_eq!(script(lab, "web", "cat /data/old"), "sound\n");

        let manifest = backups_of(lab, "manifest").pop().expect("the first manifest")["id"].take();
        lab.line(&format!("backup pin {}", manifest.as_str().expect("an id")));
        lab.line(&format!("backup pin {} --note audit", &sound[..8]));
        lab.line(&format!("backup pin {}", &sound[..8]));
        lab.line("backup schedule --keep-within 0");
        lab.line("backup forget");
        let list = said(lab, "backup list web");
        assert!(list.contains("pinned: audit") && !list.contains(&damaged[..8]), "{list}");
        settle(lab);

        let lab = &lab.replace();
        add_vault(lab);
        let restore = "backup restore-cluster --old-cluster-is-off";
        refused(lab, &format!("{restore} --backup {}", manifest.as_str().expect("an id")), "--at TIME");
        lab.line(&format!("{restore} --at {then}"));
        lab.line("container wait web");
        assert_eq!(script(lab, "web", "cat /data/file; echo ${DAY-1}"), "sound\n1\n");
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn copy_that_does_not_fit_is_not_begun() {
    with_vault("backups::ways_back::copy_that_does_not_fit_is_not_begun", 256, |lab| {
        for (name, kind) in [("plain", "--directory"), ("images", "--size 256MiB --loop")] {
            fs::create_dir(format!("/mnt/{name}")).expect("a folder");
            lab.line(&format!("storage add {name} {kind} /mnt/{name}"));
            run(lab, name, &format!("--storage {name}"));
            // These storages are in memory, and the container is charged for its files.
            lab.line(&format!("container set {name} --memory 512MiB"));
            script(lab, name, "yes | head -c 140000000 >/data/big; sync");
            back_up(lab, name);
            refused(lab, &format!("backup verify {name}"), "not verified: no space for the copy: it needs 1");
            assert!(!alarms(lab).contains("failed its verification"), "{}", alarms(lab));

            script(lab, name, "echo today >/data/file");
            for line in [
                "container snapshot NAME first",
                "backup restore NAME --path /data/big --replace",
                "backup restore NAME --path /data/big --to /data/second",
                "backup restore NAME --as copy",
                "backup restore NAME --restart",
            ] {
                refused(lab, &line.replace("NAME", name), "no space for the copy");
            }
            assert_eq!((script(lab, name, "cat /data/file"), kept_of(lab, name)), ("today\n".into(), vec![]));
            lab.line(&format!("container delete {name} --wait"));
            lab.line(&format!("storage discard {name} --all"));
            until_so("its space is free", || {
                rustix::fs::statvfs("/mnt").is_ok_and(|it| it.f_bavail > it.f_blocks / 8 * 7)
            });
        }
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn rehearsal_leaves_the_storage_and_the_templates_of_the_real_cluster_alone() {
    let test = "backups::ways_back::rehearsal_leaves_the_storage_and_the_templates_of_the_real_cluster_alone";
    with_vault(test, 64, |lab| {
        fs::create_dir("/mnt/real").expect("a folder");
        lab.line("storage add real --directory /mnt/real");
        lab.line("template sync shell --storage real");
        run(lab, "web", "--storage real");
        lab.line("backup now");
        let templates = || fs::read_dir("/mnt/real/templates").expect("a folder").flatten().map(|it| it.file_name());
        let before: Vec<_> = templates().collect();

        let lab = &lab.replace();
        add_vault(lab);
        let definitions = said(lab, "get");
        refused(lab, "backup restore-cluster --rehearsal", "storage real may hold the containers");
        assert_eq!(said(lab, "get"), definitions);
        assert_ne!(lab.line("backup target list")["targets"][0]["readOnly"], true);

        lab.line("backup restore-cluster --rehearsal --storage shared --stopped");
        lab.line("storage add real --directory /mnt/real");
        for line in ["container delete web --wait", "template remove shell", "container undelete web"] {
            lab.line(line);
        }
        lab.line("container start web --wait");
        for line in ["container delete web --wait", "storage discard shared --all", "template remove shell"] {
            lab.line(line);
        }
        assert_eq!(templates().collect::<Vec<_>>(), before);
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn path_is_not_restored_beside_a_disk_that_another_member_holds() {
    with_vault("backups::ways_back::path_is_not_restored_beside_a_disk_that_another_member_holds", 64, |lab| {
        lab.line("disk add data --storage shared --size 64MiB");
        run(lab, "first", "--shared-disk data=/srv");
        lab.await_holder("data", "first");
        run(lab, "second", "--shared-disk data=/srv");
        script(lab, "first", "echo saved >/srv/file");
        back_up(lab, "first");
        lab.line("disk move data");
        lab.await_holder("data", "second");
        script(lab, "second", "echo today >/srv/file");

        refused(lab, "backup restore first --path /srv/file --replace", "--into");
        refused(lab, "backup restore first --path /srv/file --replace --into second --restart", "leave out --restart");
        let restored = said(lab, "backup restore first --path /srv/file --replace --into second");
        assert_eq!(script(lab, "second", "cat /srv/file"), "saved\n");
        undo(lab, &restored, "");
        assert_eq!(script(lab, "second", "cat /srv/file"), "today\n");

        lab.line("container set first --protected");
        script(lab, "second", "ln -s /srv /absolute; ln -s ../srv /etc/deep");
        for to in ["/srv/file", "/absolute/file", "/etc/deep/file"] {
            refused(
                lab,
                &format!("backup restore first --path /srv/file --replace --into second --to {to}"),
                "protected",
            );
        }
        said(lab, "backup restore first --path /srv/file --replace --into second --to /etc/file");
        assert_eq!(script(lab, "second", "cat /srv/file /etc/file"), "today\nsaved\n");
        refused(lab, "backup restore first --as second --plan", "already");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn undeleted_container_keeps_the_backups_that_it_was_restored_from() {
    with_vault("backups::ways_back::undeleted_container_keeps_the_backups_that_it_was_restored_from", 64, |lab| {
        run(lab, "web", "");
        for line in ["backup create web", "container delete web --wait", "backup restore web"] {
            lab.line(line);
        }
        for line in ["container delete web --wait", "container undelete web", "backup restore web --plan"] {
            lab.line(line);
        }
    });
}
