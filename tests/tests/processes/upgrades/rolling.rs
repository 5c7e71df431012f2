//! Replaces the programs of a running cluster machine by machine, as `docs/operate/maintenance.md` describes it.

use std::time::Duration;

use serde_json::{Value, json};
use tests::history::{Rule, judge};
use tests::nemesis::checker::{missing, single_writer};
use tests::nemesis::clients::{Clients, SHARED, held, keys, object};
use tests::processes::{Cluster, Machine, Programs, not_run, number, run, until, until_so};

use super::clients::{Interface, answers_hold, changes_are_taken, told};
use super::{Release, last, systems};
use crate::epoch;

const TEST: &str = "upgrades::rolling::cluster_is_replaced_program_by_program";
/// Each on the node of the same place.
const CONTAINERS: [&str; 3] = ["web", "shop", "mail"];
/// Length of one history of the clients. Short ones can be judged at once.
const HISTORY: Duration = Duration::from_secs(5);

#[test]
fn cluster_is_replaced_program_by_program() {
    last(TEST, |release| {
        let Some(mut cluster) = released_cluster(release) else { return };
        let level = |cluster: &Cluster| number(&cluster.read("/v1/cluster")["featureLevel"]);
        let before = level(&cluster);
        assert!(before <= proto::FEATURE_LEVEL.into(), "{} is newer than this build", release.name);
        answers_hold(&release.programs, &cluster.members[0]);
        changes_are_taken(&Programs::default(), &cluster.members[0], "-new-at-old");
        let interface = Interface::of(&cluster.members[cluster.leader()]);

        systems::create_old(&release.programs, &cluster);
        let running = Running::of(&cluster);
        let addresses = cluster.members.iter().map(|member| member.api.parse().expect("an address"));
        let mut clients = Clients::new(addresses.collect());
        // The machine that leads comes last: leadership moves once.
        let leader = cluster.leader();
        for machine in (0..3).filter(|at| *at != leader).chain([leader]) {
            assert!(level(&cluster) <= before, "nothing new is written while {} is there", release.name);
            clients.start(machine as u64, HISTORY);
            replace_member(&mut cluster, machine);
            if machine == leader {
                systems::new_ones_avoid_the_old_agent(&cluster, machine);
            }
            replace_agent(&mut cluster, machine);
            running.go_on(&cluster);
            clients.stop();
            answers_hold(&release.programs, &cluster.members[machine]);
        }
        until_so("every member reads what is new", || level(&cluster) == u64::from(proto::FEATURE_LEVEL));
        // The changelog asks for this step if the nodes are virtual machines.
        told(&Programs::default(), &cluster.members[0], "node confirm-never-paused --all");
        assert_eq!(cluster.read("/v1/cluster")["version"], env!("CARGO_PKG_VERSION"));
        until_so("every agent shows its new version, under its old registration", || {
            let is_new = |node: &serde_json::Value| {
                node["agentVersion"] == env!("CARGO_PKG_VERSION") && node["versionSkew"] == ""
            };
            cluster.read("/v1/nodes")["nodes"].as_array().is_some_and(|nodes| nodes.iter().all(is_new))
        });
        nothing_is_missing(&clients, &cluster);

        changes_are_taken(&release.programs, &cluster.members[0], "-old-at-new");
        systems::old_one_keeps_its_privileges(&release.programs, &cluster);
        running.go_on(&cluster);
        interface.is_kept_by(&Interface::of(&cluster.members[cluster.leader()]));
        guard_is_replaced_with_a_restart_of_its_machine(&mut cluster);
    });
}

/// Starts three members and three nodes with a container each. Leases are long, so that a busy machine has time to replace
/// an agent. Returns `None`, and reports that, where nodes have no namespaces.
fn released_cluster(release: &Release) -> Option<Cluster> {
    let mut cluster = Cluster::start_released("upgrade", 3, "relaxed", &release.programs);
    cluster.furnish();
    cluster.members[0].order("PUT", "/v1/templates/demo", json!({ "template": {} }));
    for name in ["node-1", "node-2", "node-3"] {
        let machine = cluster.join(name);
        machine.programs = release.programs.clone();
        machine.start(&["--runtime", "auto"], &[]);
    }
    for (at, container) in CONTAINERS.iter().enumerate() {
        let node = format!("node-{}", at + 1);
        let seen = cluster.until_up(&node);
        if seen["fencingClass"] == "FENCING_CLASS_F0" {
            not_run(TEST, &format!("{node} is of class F0: {}", seen["fencingClassReason"]));
            return None;
        }
        cluster.create(container, json!({ "possibleOwners": [node] }));
        cluster.until_runs(container);
    }
    Some(cluster)
}

/// On each machine the member comes first, then the agent. What runs on it goes on.
fn replace_member(cluster: &mut Cluster, at: usize) {
    let member = &mut cluster.members[at];
    assert_eq!(member.stop(), Some(0), "{}", member.log());
    member.programs = Programs::default();
    member.start(&[]);
    until_so("the member is ready", || member.get("/readyz").status == 200);
    until_so("the loss of a member would be survived", || {
        let told = run("quoratectl", &["--server", &cluster.members[at].api, "-o", "json", "cluster", "quorum"], &[]);
        serde_json::from_str::<Value>(&told.out).is_ok_and(|told| told["survives"] == 1)
    });
}

fn replace_agent(cluster: &mut Cluster, at: usize) {
    let machine = &mut cluster.machines[at];
    machine.stop_agent();
    machine.programs = Programs::default();
    machine.start(&["--runtime", "auto"], &[]);
    let name = cluster.machines[at].name.clone();
    cluster.until_up(&name);
    let inside = ["--server", &cluster.members[at].api, "container", "exec", CONTAINERS[at], "--", "/bin/echo", "here"];
    until_so("the new agent is in charge", || run("quoratectl", &inside, &[]).out == "here\n");
}

/// Everything that runs: epochs, restarts and processes of containers, and incarnations of nodes.
#[derive(Debug, PartialEq)]
struct Running {
    containers: Vec<(u64, u64, Vec<i32>)>,
    nodes: Vec<Value>,
}

impl Running {
    fn of(cluster: &Cluster) -> Running {
        let seen = |name: &&str| {
            let container = cluster.until_runs(name);
            (epoch(&container), number(&container["restarts"]), cluster.living(name))
        };
        let nodes = cluster.machines.iter().map(|machine| cluster.node(&machine.name)["incarnation"].clone());
        Running { containers: CONTAINERS.iter().map(seen).collect(), nodes: nodes.collect() }
    }

    #[track_caller]
    fn go_on(&self, cluster: &Cluster) {
        assert_eq!(*self, Running::of(cluster), "a container or a node was started again");
    }
}

/// Checks that everything acknowledged is there, at every member, and that no read showed a wrong value.
fn nothing_is_missing(clients: &Clients, cluster: &Cluster) {
    let histories = clients.ledger().histories.len();
    assert!(histories > 2, "clients wrote during each replacement: {histories} histories");
    for number in 1..=histories {
        let ends = clients.read_ends(number).expect("every member answers");
        assert!(ends.iter().all(|end| *end == ends[0]), "members differ: {ends:?}");
        let ends = keys().map(|key| (key.clone(), held(&ends[0], &key))).collect();
        let ledger = clients.ledger();
        let told = &ledger.histories[number - 1];
        let own: Vec<_> = told.ops.iter().filter(|op| op.key != SHARED).cloned().collect();
        let mut broken: Vec<String> = single_writer(&own, &ends).iter().map(ToString::to_string).collect();
        let anomalies = judge(&told.history).into_iter().filter(|anomaly| anomaly.rule != Rule::Undecided);
        broken.extend(anomalies.map(|anomaly| anomaly.to_string()));
        assert!(broken.is_empty(), "{}: {broken:?}", object(number));
    }
    let created = clients.ledger().created.clone();
    let there = |name: &&String| cluster.members[0].get(&format!("/v1/containers/{name}")).status == 200;
    let present = created.iter().filter(there).cloned().collect();
    assert!(missing(&created, &present).is_empty(), "containers are missing");
}

/// The guard of the release watched on while the agent was replaced. It is replaced when nothing runs on its node.
fn guard_is_replaced_with_a_restart_of_its_machine(cluster: &mut Cluster) {
    let program = |machine: &Machine| {
        let guard = machine.guard().expect("a guard watches").as_raw_nonzero();
        std::fs::read_link(format!("/proc/{guard}/exe")).expect("a program")
    };
    let today = Programs::default().path("quorate-guard").canonicalize().expect("a program");
    assert_ne!(program(&cluster.machines[0]), today);
    let state_dir = cluster.machines[0].state_dir().display().to_string();
    let left = run("quorate-agent", &["leave", "--state-dir", &state_dir, "--within", "50s"], &[]);
    assert_eq!(left.code, Some(0), "{left:?}");
    assert_eq!(cluster.machines[0].wait_agent(), Some(0), "{}", cluster.machines[0].log());
    cluster.machines[0].start(&["--runtime", "auto"], &[]);
    until("the container runs again", || {
        (cluster.container(CONTAINERS[0])["state"] == "CONTAINER_STATE_RUNNING").then_some(())
    });
    assert_eq!(program(&cluster.machines[0]), today);
}
