//! A `set` command changes only what it names. Beside another change both hold, and beside a deletion it creates nothing.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tests::processes::{Cluster, Ended, not_run, run};

/// One `set` command. `%` stands for the number of the round, and `$` for a folder.
struct Case {
    command: &'static str,
    create: &'static str,
    /// The command, then another change of the same object, each with what `show` prints afterwards.
    changes: [(&'static str, &'static str); 2],
    show: &'static str,
    delete: &'static str,
}

const CONTAINER: Case = Case {
    command: "",
    create: "container create c% --template plain --storage shared --memory 8MiB --cpu 10m -- /bin/true",
    changes: [("", ""), ("container annotate c% owner=ann", r#""owner":"ann""#)],
    show: "container show c%",
    delete: "container delete c% --wait",
};
const TARGET: Case = Case {
    command: "",
    create: "backup target add b% $/vault",
    changes: [("", ""), ("backup schedule --target b% --keep-yearly 7", r#""keepYearly":7"#)],
    show: "backup target list",
    delete: "backup target remove b%",
};

const fn like(base: Case, command: &'static str, change: &'static str, shown: &'static str) -> Case {
    Case { command, changes: [(change, shown), base.changes[1]], ..base }
}

const CASES: [Case; 17] = [
    like(CONTAINER, "container set", "container set c% --priority 777", r#""priority":777"#),
    Case {
        changes: [
            ("container set c% --cpu 70m", r#""cpuMillis":"70""#),
            ("container set c% --memory 16MiB", r#""memoryBytes":"16777216""#),
        ],
        command: "container set",
        ..CONTAINER
    },
    like(CONTAINER, "container set-health", "container set-health c% --probe exec:/checks", "/checks"),
    like(CONTAINER, "container set-on-quorum-loss", "container set-on-quorum-loss c% stop", "ON_QUORUM_LOSS_STOP"),
    like(CONTAINER, "backup set", "backup set c% --exclude /var/cache", "/var/cache"),
    like(TARGET, "backup schedule", "backup schedule --target b% --keep-monthly 5", r#""keepMonthly":5"#),
    like(TARGET, "backup target set", "backup target set b% --read-only", r#""readOnly":true"#),
    Case {
        command: "group set",
        create: "group add g%",
        changes: [
            ("group set g% --failback idle", r#""failback":"idle""#),
            ("group set g% --failback-after 77s", r#""failbackAfterMs":"77000""#),
        ],
        show: "group show g%",
        delete: "group remove g%",
    },
    Case {
        command: "network set",
        create: "network add n% --subnet 10.90.0.0/24 --bridge none --pool 10.90.0.9-10.90.0.19",
        changes: [
            ("network set n% --name-server 10.90.0.2", "10.90.0.2"),
            ("network set n% --search-domain lab.test", "lab.test"),
        ],
        show: "network show n%",
        delete: "network remove n%",
    },
    Case {
        command: "service set",
        create: "service add s% --address lan --port 80 --no-wait",
        changes: [
            ("service set s% --port 8181", r#""port":8181"#),
            ("service set s% --drain 77s", r#""drainMs":"77000""#),
        ],
        show: "service show s%",
        delete: "service remove s%",
    },
    Case {
        command: "disk set",
        create: "disk add d% --storage shared --size 64MiB",
        changes: [
            ("disk set d% --size 128MiB", r#""sizeBytes":"134217728""#),
            ("disk set d% --together", r#""together":true"#),
        ],
        show: "disk show d%",
        delete: "disk remove d%",
    },
    Case {
        command: "storage set",
        create: "storage register m% --mirror $/mirror",
        changes: [
            ("storage set m% --sync-rate 7MiB/s", r#""syncRateBytes":"7340032""#),
            ("storage set m% --replace-after 77s", r#""replaceAfterMs":"77000""#),
        ],
        show: "storage list",
        delete: "storage remove m%",
    },
    Case {
        command: "notify set",
        create: "notify add t% program:first",
        changes: [
            ("notify set t% program:second", "second"),
            ("notify set t% --severity critical", "SEVERITY_CRITICAL"),
        ],
        show: "notify list",
        delete: "notify remove t%",
    },
    Case {
        command: "folder set",
        create: "folder add f% /srv/f% --mount-point /",
        changes: [
            ("folder set f% --accept-late-writes on", r#""acceptLateWrites":true"#),
            ("folder add other% /srv/other% --mount-point /", "/srv/other"),
        ],
        show: "folder list",
        delete: "folder remove f%",
    },
    Case {
        command: "node set-role",
        create: "node uncordon node-1",
        changes: [
            ("node set-role node-1 standby", "NODE_ROLE_STANDBY"),
            ("node cordon node-1", "NODE_INTENT_CORDONED"),
        ],
        show: "node show node-1",
        delete: "",
    },
    Case {
        command: "cluster settings",
        create: "cluster settings --handovers 9 --container-memory 1GiB",
        changes: [
            ("cluster settings --handovers 7", r#""handovers":7"#),
            ("cluster settings --container-memory 7MiB", r#""7340032""#),
        ],
        show: "cluster settings",
        delete: "",
    },
    // A provider needs a cluster with accounts, so `oidc_mask_…` in the crate `proto` has the other half.
    Case {
        command: "oidc set",
        create: "",
        changes: [("oidc set --scopes email", ""), ("", "")],
        show: "",
        delete: "",
    },
];
const ROUNDS: usize = 3;

fn ctl(cluster: &Cluster, line: &str, round: usize) -> Ended {
    let line = line.replace('%', &round.to_string()).replace('$', &cluster.path().display().to_string());
    let words = ["--server", &cluster.members[0].api, "-o", "json"].into_iter().chain(line.split(' '));
    run("quoratectl", &words.collect::<Vec<_>>(), &[])
}

#[track_caller]
fn done(cluster: &Cluster, line: &str, round: usize) -> String {
    let ended = ctl(cluster, line, round);
    assert_eq!(ended.code, Some(0), "{line}: {ended:?}");
    serde_json::from_str::<Value>(&ended.out).expect("JSON").to_string()
}

fn at_once(cluster: &Cluster, lines: [&str; 2], round: usize) -> [Ended; 2] {
    std::thread::scope(|scope| {
        lines.map(|line| scope.spawn(move || ctl(cluster, line, round))).map(|it| it.join().expect("no panic"))
    })
}

fn check(cluster: &Cluster, case: &Case, round: usize) {
    let [(set, _), (other, _)] = case.changes;
    done(cluster, case.create, round);
    let ended = at_once(cluster, [set, other], round);
    let shown = done(cluster, case.show, round);
    for ((line, result), ended) in case.changes.iter().zip(ended) {
        let is_conflict = (ended.out.clone() + &ended.err).contains(r#""conflict""#);
        assert!(ended.code == Some(0) && shown.contains(result) || is_conflict, "{line}: {ended:?}\n{shown}");
    }
    if case.delete.is_empty() {
        return;
    }
    let [_, deleted] = at_once(cluster, [set, case.delete], round);
    assert_eq!(deleted.code, Some(0), "{}: {deleted:?}", case.delete);
    assert_eq!(ctl(cluster, set, round).code, Some(4), "`{set}` has created or found something");
}

#[test]
fn every_set_holds_beside_another_change_and_creates_nothing_beside_a_deletion() {
    let mut cluster = Cluster::start("sets", 1, "relaxed");
    cluster.furnish();
    cluster.join("node-1").start(&[], &[]);
    cluster.until_up("node-1");
    done(&cluster, "network add lan --subnet 10.78.0.0/24 --bridge none --pool 10.78.0.9-10.78.0.19", 0);
    let has_restic = std::process::Command::new("restic").arg("version").output().is_ok();
    for (place, case) in CASES.iter().enumerate() {
        if case.create.is_empty() {
            assert_eq!(ctl(&cluster, case.changes[0].0, 0).code, Some(4), "{}", case.command);
        } else if case.create == TARGET.create && !has_restic {
            not_run("concurrent_sets", "restic is missing");
        } else {
            for round in place * ROUNDS..(place + 1) * ROUNDS {
                check(&cluster, case, round);
                // Each repository has one target, and one password.
                let _ = std::fs::remove_dir_all(cluster.path().join("vault"));
            }
        }
    }
}

#[test]
fn every_set_command_has_a_case() {
    let verbs: Value = serde_json::from_str(&run("quoratectl", &["verbs", "-o", "json"], &[]).out).expect("JSON");
    let commands = verbs["verbs"].as_array().expect("a list").iter().filter_map(Value::as_str);
    let is_set =
        |command: &&str| command.rsplit(' ').next().is_some_and(|it| it.starts_with("set") || it == "schedule");
    let commands: BTreeSet<&str> = commands.filter(is_set).collect();
    assert_eq!(commands, CASES.iter().map(|case| case.command).collect());
}

#[test]
fn empty_mask_is_refused_and_only_a_mask_with_the_name_creates() {
    let cluster = Cluster::start("masks", 1, "relaxed");
    cluster.furnish();
    cluster.create("web", json!({ "priority": 7 }));
    let put = |name: &str, mask: Value| {
        let spec = json!({ "template": "plain", "storage": "shared", "command": ["/bin/true"] });
        cluster.members[0]
            .call("PUT", &format!("/v1/containers/{name}"), &json!({ "spec": spec, "updateMask": mask }))
            .status
    };
    assert_eq!(put("web", json!([])), 400);
    assert_eq!(cluster.container("web")["spec"]["priority"], 7);
    assert_eq!(put("web", json!(["*"])), 200);
    assert_ne!(cluster.container("web")["spec"]["priority"], 7);
    assert_eq!(put("new", json!(["command"])), 404);
    assert_eq!(put("new", json!(["name", "command"])), 200);
}
