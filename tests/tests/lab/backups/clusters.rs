//! A new cluster takes the place of one whose machines are all gone.

use super::*;

const MANUAL: &str = include_str!("../../../../docs/operate/backups.md");
const SQL: &str = "su postgres -c";
/// Prints what tells this machine from all others.
const IDENTITY: &str = "cat /etc/machine-id /etc/ssh/key; stat -c %a /etc/ssh/key; ls /etc/motd 2>&1 || true";

/// Runs the `quoratectl backup` commands of one section of the manual.
fn follow_manual(lab: &Lab, heading: &str) {
    let section = MANUAL.split("\n## ").find(|section| section.starts_with(heading)).expect("the section");
    let commands = section.split("```").nth(1).expect("commands").lines();
    let commands: Vec<&str> = commands.filter_map(|line| line.strip_prefix("quoratectl ")).collect();
    assert!(commands.len() >= 2, "{commands:?}");
    for command in commands {
        println!(
            "{}",
            said(
                lab,
                &command
                    .split(" #")
                    .next()
                    .unwrap_or(command)
                    .replace("password.txt", &lab.dir.join("password.txt").display().to_string())
            )
        );
    }
}

#[test]
#[ignore = "tests/group lab-long"]
fn postgres_comes_back_by_the_manual_after_all_members_and_the_storage_are_destroyed() {
    let test = "backups::clusters::postgres_comes_back_by_the_manual_after_all_members_and_the_storage_are_destroyed";
    if !has_tools(test, &["mmdebstrap"]) {
        return;
    }
    let root = tests::vm_lab::roots::postgres();
    namespaces::tell_with_disk(test, 1 << 30, |lab| {
        let sql =
            |lab: &Lab, query: &str| lab.inside("db", &["sh", "-c", &format!("cd /; {SQL} \"psql -Atc '{query}'\"")]);
        lab.add_networks();
        fs::create_dir(lab.dir.join("images")).expect("a folder");
        lab.line(&format!("storage add images --loop {}/images", lab.dir.display()));
        lab.line(&format!("template import debian --storage images --from {}", root.display()));
        lab.line("service add sql --address lan --port 5432");
        lab.line("container run db --template debian --storage images --network lan --service sql --stop-grace 5s --probe tcp:5432");
        until_so("PostgreSQL answers", || sql(lab, "select 1").is_ok());
        let furnish =
            "mkdir -p /etc/ssh; head -c 32 /dev/urandom | base64 >/etc/ssh/key; chmod 600 /etc/ssh/key; rm /etc/motd";
        script(lab, "db", &format!("{furnish}; cd /; {SQL} 'pgbench -qi' 2>&1"));
        let (saved, address) = (script(lab, "db", IDENTITY), lab.addresses_of("db"));
        let service = lab.line("service show sql")["service"]["directors"][0]["address"].take();
        script(lab, "db", &format!("cd /; setsid {SQL} 'pgbench -R 100 -T 600' </dev/null >/dev/null 2>&1 &"));
        let rows = |lab: &Lab| sql(lab, "select count(*) from pgbench_history").ok()?.trim().parse::<u64>().ok();
        let acknowledged = until("it has committed", || rows(lab).filter(|rows| *rows > 100));

        follow_manual(lab, "Protect a cluster");
        let password = lab.line("backup target password")["password"].take();
        tests::vm_lab::within(std::time::Duration::from_secs(300), "everything is saved", || {
            lab.line("backup status")["coverage"].as_array()?.iter().all(|it| it["good"].is_object()).then_some(())
        });
        println!("{}", said(lab, "backup status"));

        // It has not restarted under this name, and keeps its identity all the same.
        lab.line("container rename db ledger");
        settle(lab);

        let lab = &lab.replace();
        fs::create_dir(lab.dir.join("images")).expect("the new storage is empty");
        fs::write(lab.dir.join("password.txt"), password.as_str().expect("text")).expect("written");
        follow_manual(lab, "Restore a whole cluster");
        lab.line("container rename ledger db");
        assert!(until("PostgreSQL answers again", || rows(lab)) >= acknowledged);
        let balanced = "select (select sum(abalance) from pgbench_accounts) = (select sum(delta) from pgbench_history)";
        assert_eq!(sql(lab, balanced).as_deref(), Ok("t\n"));
        script(
            lab,
            "db",
            &format!("cd /; {SQL} '/usr/lib/postgresql/*/bin/pg_amcheck --install-missing --heapallindexed postgres'"),
        );
        assert_eq!((script(lab, "db", IDENTITY), lab.addresses_of("db")), (saved, address));
        assert_eq!(lab.line("service show sql")["service"]["directors"][0]["address"], service);
        assert_eq!(number(&lab.line("backup target list")["targets"][0]["schedule"]["everyMs"]), 86_400_000);
    });
}

/// Runs containers with a group, a shared disk and an address on the storage `kept`, and one that is stopped.
fn populate(lab: &Lab, kept: &str) -> Vec<std::net::IpAddr> {
    lab.add_networks();
    lab.line(&format!("storage add kept {kept}"));
    import_shell(lab);
    lab.line("template sync shell --storage kept");
    lab.line("group add shop --prefer node-5");
    lab.line("disk add data --storage kept --size 64MiB");
    run(lab, "web", "--storage kept --network lan --group shop --shared-disk data=/srv");
    run(lab, "cache", "--storage kept --group shop --after web");
    run(lab, "idle", "--storage kept");
    lab.await_holder("data", "web");
    ["web", "cache", "idle"]
        .iter()
        .for_each(|name| drop(script(lab, name, &format!("echo {name} >/etc/changed; sync"))));
    script(lab, "web", "echo disk >/srv/file; sync");
    lab.line("container stop idle --wait");
    lab.addresses_of("web")
}

fn assert_populated(lab: &Lab, address: &[std::net::IpAddr]) {
    lab.await_holder("data", "web");
    assert_eq!(script(lab, "web", "cat /etc/changed /srv/file"), "web\ndisk\n");
    until_so("cache runs", || lab.containers(&["cache".into()])[0].running);
    assert_eq!(script(lab, "cache", "cat /etc/changed"), "cache\n");
    assert_eq!(lab.addresses_of("web"), address);
    assert_eq!(lab.line("container show idle")["container"]["state"], "CONTAINER_STATE_STOPPED");
    lab.line("container start idle --wait");
    assert_eq!(script(lab, "idle", "cat /etc/changed"), "idle\n");
    run(lab, "new", "--storage kept");
}

#[test]
#[ignore = "tests/group lab-features"]
fn new_cluster_adopts_what_the_old_one_left() {
    let test = "backups::clusters::new_cluster_adopts_what_the_old_one_left";
    if !has_tools(test, &[]) {
        return;
    }
    namespaces::tell_with_reflinks(test, |lab| {
        let address = populate(lab, "--loop /mnt --size 64MiB");
        until_so("the definitions are written", || {
            let files = fs::read_dir("/mnt/containers").expect("a folder").flatten();
            let texts: Vec<String> = files.flat_map(|file| fs::read_to_string(file.path())).collect();
            let stopped =
                |text: &&String| serde_json::from_str::<Value>(text).is_ok_and(|it| it["stopped"] == json!(["idle"]));
            texts.len() == 3 && texts.iter().filter(stopped).count() == 1
        });

        let lab = &lab.replace();
        lab.line("storage add kept --loop /mnt --size 64MiB");
        refused(lab, "storage adopt kept", "--old-cluster-is-off");
        assert_eq!(lab.line("container list")["containers"], json!([]));
        let adopted = said(lab, "storage adopt kept --old-cluster-is-off");
        assert!(adopted.contains("shop no longer has the owners node-5"), "{adopted}");
        assert_populated(lab, &address);
        assert!(said(lab, "storage adopt kept").contains("no other cluster has left"));
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn groups_disks_and_stopped_containers_come_back_beside_the_old_files() {
    let test = "backups::clusters::groups_disks_and_stopped_containers_come_back_beside_the_old_files";
    if !has_tools(test, &[]) {
        return;
    }
    namespaces::tell_with_reflinks(test, |lab| {
        fs::create_dir("/mnt/kept").expect("a folder");
        let address = populate(lab, "--directory /mnt/kept");
        add_vault(lab);
        lab.line("disk add unused --storage kept --size 64MiB");
        lab.line("backup now");
        // Another cluster has a newer backup of a container with the same name and id.
        save_by_hand(lab, "web", "other");

        let lab = &lab.replace();
        add_vault(lab);
        refused(lab, "backup restore-cluster", "--old-cluster-is-off");
        let restored = said(lab, "backup restore-cluster --old-cluster-is-off");
        assert!(restored.contains("disk unused is empty"), "{restored}");
        assert_populated(lab, &address);
        refused(lab, "backup restore cache --path /etc/changed --replace", "another cluster's cache");
        assert_eq!(said(lab, "backup restore-cluster --old-cluster-is-off").matches("exists already").count(), 3);
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn settings_accounts_and_notifications_come_back_but_not_in_a_rehearsal() {
    with_vault("backups::clusters::settings_accounts_and_notifications_come_back_but_not_in_a_rehearsal", 128, |lab| {
        fs::create_dir("/mnt/media").expect("a folder");
        lab.line("folder add media /mnt/media --mount-point /mnt");
        run(lab, "web", "--folder media=/media");
        run(lab, "cache", "--no-backup");
        lab.line("backup schedule --every 7d --at sun02:00+01:00");
        lab.line("cluster secure");
        lab.line("account create alice --role operator");
        lab.line("notify add ops http://127.0.0.1:9/secret-path --severity critical");
        lab.line("cluster settings --handovers 3 --tolerate 0");
        let settings = lab.line("cluster settings")["settings"].take();
        settle(lab);
        let manifest = backups_of(lab, "manifest")[0]["id"].take();
        refused(
            lab,
            &format!("backup restore-cluster --rehearsal --backup {}", manifest.as_str().expect("an id")),
            "own manifest",
        );
        let shown = lab.line(&format!("backup show {}", manifest.as_str().expect("an id"))).to_string();
        assert!(shown.contains("alice") && !shown.contains("secret-path"), "{shown}");

        let (lab, before) = (&lab.replace(), vault_files());
        add_vault(lab);
        assert!(said(lab, "backup restore-cluster --rehearsal").contains("created empty"));
        refused(lab, "backup now web", "read-only");
        assert_eq!(lab.line("notify list")["targets"], json!([]));
        assert_eq!(lab.line("folder list")["folders"][0]["readOnly"], true);
        lab.line("container rename web shop");
        lab.line("container start cache --wait");
        assert_eq!(said(lab, "backup restore-cluster --rehearsal").matches("exists already").count(), 2);
        settle(lab);
        assert_eq!(vault_files(), before);
        refused(lab, "backup restore-cluster --old-cluster-is-off", "may be those of a rehearsal");

        let lab = &lab.replace();
        add_vault(lab);
        lab.line("cluster secure");
        lab.line("backup restore-cluster --old-cluster-is-off");
        let templates = lab.line("template list")["templates"].take();
        let shell = templates.as_array().into_iter().flatten().find(|it| it["name"] == "shell").expect("it is back");
        assert_eq!(shell["missingOn"], json!([]), "every node can start its containers");
        assert_eq!(lab.line("cluster settings")["settings"], settings);
        let alice = json!([{ "name": "alice", "role": "ACCOUNT_ROLE_OPERATOR", "tokens": [] }]);
        assert_eq!(lab.line("account list")["accounts"], alice);
        assert_eq!(lab.line("notify list")["targets"][0]["severity"], "SEVERITY_CRITICAL");
        assert_eq!(lab.line("folder list")["folders"][0]["readOnly"], false);
        assert_eq!(lab.line("backup target list")["targets"][0]["schedule"]["at"], "Sun 01:00");
    });
}

#[test]
fn repositories_of_released_versions_restore_whole() {
    let test = "backups::clusters::repositories_of_released_versions_restore_whole";
    let Some(data) = std::env::var_os("QUORATE_RELEASED").map(|all| Path::new(&all).join("fffefd6/data.tar.zst"))
    else {
        return not_run(test, tests::processes::releases::NOT_BUILT);
    };
    if !has_tools(test, &[]) {
        return;
    }
    namespaces::tell_with_disk(test, 256 << 20, |lab| {
        let mut unpack = Command::new("tar");
        assert!(
            unpack
                .arg("-xf")
                .arg(&data)
                .args(["-C", "/mnt", "vault", "vault-password"])
                .status()
                .expect("tar runs")
                .success()
        );
        lab.line("backup target add vault /mnt/vault --password-file /mnt/vault-password");
        // No node has the bridge or the folder that some of its containers need.
        lab.line("backup restore-cluster --old-cluster-is-off --stopped --storage shared");
        assert_eq!(lab.line("container list")["containers"].as_array().map(Vec::len), Some(14));
        for name in ["web", "box", "system", "old-name"] {
            let area = lab.dir.join("shared/containers").join(&lab.containers(&[name.into()])[0].id);
            assert_eq!(fs::read_to_string(area.join("mark")).expect("a file").trim(), format!("saved-{name}"));
        }
    });
}
