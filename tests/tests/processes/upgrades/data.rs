//! Opens the data folders of a released version with today's programs, in namespaces of their own: the data names its
//! addresses and the folder that it was made in.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tests::lab::namespaces;
use tests::processes::{Cluster, Machine, Member, run, until_so};

use super::compare::{differences, shared_events};
use super::{Release, each, unpack};
use crate::formats::Format;

/// Where the data was made, and the paths of its storages lead.
const PLACE: &str = "/srv/quorate";

#[test]
fn released_data_opens_whole() {
    let test = "upgrades::data::released_data_opens_whole";
    namespaces::enclose(test, || {
        each(test, |release| {
            let cluster = opened(release);
            answers_are_the_same(release, &cluster);
            what_ran_runs_again(release, cluster);
        });
    });
}

/// The members of the data, running, and the machines of its nodes, which are off.
fn opened(release: &Release) -> Cluster {
    let done = Command::new("mount").args(["-t", "tmpfs", "tmpfs", "/srv"]).status().expect("mount runs");
    assert!(done.success(), "a file system of its own for {PLACE}");
    std::fs::create_dir(PLACE).expect("a folder");
    unpack(&release.folder.join("data.tar.zst"), Path::new(PLACE));
    let machines = folders(&Path::new(PLACE).join("play"));
    let members = machines.iter().filter_map(|machine| member(&machine.join("member"))).collect();
    let nodes = machines.iter().filter_map(|machine| node(&machine.join("agent"))).collect();
    let mut cluster = Cluster::of_folders("released-data", members, nodes);
    cluster.members.iter_mut().for_each(|member| member.start(&[]));
    cluster.leader();
    let reaches_all = |member: &Member| {
        let status = member.status().unwrap_or_default();
        status["members"].as_array().is_some_and(|all| all.iter().all(|other| other["reachable"] == true))
    };
    until_so("the members reach each other", || cluster.members.iter().all(reaches_all));
    // The changelog asks for this step, because the nodes were virtual machines.
    let confirm = ["node", "confirm-never-paused", "--all", "--server", &cluster.members[0].api];
    until_so("the feature level is raised", || run("quoratectl", &confirm, &[]).code == Some(0));
    // The first member is asked for its status. As the leader it would soon suspect the nodes, which are off.
    until_so("another member leads", || {
        let follows = cluster.leader() != 0;
        if !follows {
            run("quoratectl", &["cluster", "transfer-leader", "--server", &cluster.members[0].api], &[]);
        }
        follows
    });
    cluster
}

fn folders(of: &Path) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = std::fs::read_dir(of).expect("a folder").flatten().map(|it| it.path()).collect();
    found.sort();
    found
}

/// A member at the addresses that the others know.
fn member(data_dir: &Path) -> Option<Member> {
    let identity: toml::Table = std::fs::read_to_string(data_dir.join("member.toml")).ok()?.parse().expect("TOML");
    let known = identity["seeds"].as_array().expect("a list").iter().find(|it| it["member"] == identity["member"]);
    let text = |key: &str| known.expect("it knows itself")[key].as_str().expect("text").to_owned();
    Some(Member::of_folder(&text("name"), data_dir.to_owned(), text("api"), text("peer")))
}

fn node(state_dir: &Path) -> Option<Machine> {
    let identity: Value = serde_json::from_slice(&std::fs::read(state_dir.join("identity.json")).ok()?).expect("JSON");
    let name = identity["name"].as_str().expect("a name");
    // Cgroups are named by this folder, and are those of the whole machine.
    let home = PathBuf::from(format!("/srv/{name}-{}", uuid()));
    std::fs::create_dir(&home).expect("a folder");
    Some(Machine::of_folder(name, state_dir.to_owned(), home))
}

fn uuid() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/uuid").expect("the kernel draws one").trim().to_owned()
}

/// Every stored answer, by the words that its file is named after: `node-list.json` is `quoratectl node list`.
fn answers_are_the_same(release: &Release, cluster: &Cluster) {
    let servers: Vec<&str> = cluster.members.iter().map(|member| member.api.as_str()).collect();
    let servers = servers.join(",");
    let mut found = Vec::new();
    let files = folders(&release.folder.join("answers"));
    assert!(files.len() > 5, "{} has answers", release.name);
    for file in files {
        // Other faults are stored, and must stay as they were. This one is a sentence of the member that answers.
        let before = std::fs::read_to_string(&file).expect("an answer").replace(
            "no node is up, has network lan, and has an agent that knows services",
            "it waits for a node that is up, has network lan, and supports services",
        );
        let name = file.file_stem().expect("a name").to_string_lossy().into_owned();
        let (format, words) = match file.extension().and_then(|it| it.to_str()) {
            Some("yaml") => (Format::Yaml, vec!["get"]),
            _ => (Format::Json, name.split('-').collect()),
        };
        let told = run("quoratectl", &[&["--server", &servers, "-o", format.name()], &words[..]].concat(), &[]);
        assert_eq!(told.code, Some(0), "{words:?}: {told:?}");
        let (mut before, mut now) = (format.read(&name, &before), format.read(&name, &told.out));
        if before.get("events").is_some() {
            let (events, theirs) = (shared_events(&now, &before), shared_events(&before, &now));
            assert!(events.len() > 20, "{name}: {events:?}");
            (now["events"], before["events"]) = (events.into(), theirs.into());
        }
        found.extend(differences(&before, &now).into_iter().map(|it| format!("{name}{it}")));
    }
    assert!(found.is_empty(), "today's programs show the data of {} otherwise:\n{}", release.name, found.join("\n"));
}

/// The nodes come back as after a power cut, and so does what ran on them, with its volume.
fn what_ran_runs_again(release: &Release, mut cluster: Cluster) {
    cluster.machines.iter_mut().for_each(|machine| machine.start(&["--runtime", "crun"], &[]));
    let nodes: Vec<String> = cluster.machines.iter().map(|machine| machine.name.clone()).collect();
    nodes.iter().for_each(|node| drop(cluster.until_up(node)));
    let stored = std::fs::read(release.folder.join("answers/container-list.json")).expect("an answer");
    let stored: Value = serde_json::from_slice(&stored).expect("JSON");
    // Those on hold wait for a person, and so do those that were to go on without a majority: they may still run.
    let comes_back = |container: &&Value| {
        container["state"] == "CONTAINER_STATE_RUNNING"
            && container["upkeep"]["hold"] == ""
            && container["spec"]["onQuorumLoss"] == "ON_QUORUM_LOSS_STOP"
    };
    let ran: Vec<&Value> = stored["containers"].as_array().expect("a list").iter().filter(comes_back).collect();
    assert!(!ran.is_empty(), "something ran in {}", release.name);
    for container in ran {
        let name = container["spec"]["name"].as_str().expect("a name");
        until_so(&format!("{name} runs again"), || cluster.container(name)["state"] == "CONTAINER_STATE_RUNNING");
        for snapshot in container["snapshots"].as_array().into_iter().flatten() {
            cluster.members[0].order("POST", &format!("/v1/containers/{name}:stop"), json!({}));
            let words = ["--server", &cluster.members[0].api, "container", "restore", name];
            let snapshot = snapshot["name"].as_str().expect("a name");
            until_so(&format!("{name} has stopped"), || cluster.container(name)["state"] == "CONTAINER_STATE_STOPPED");
            let restored = run("quoratectl", &[&words, &[snapshot][..]].concat(), &[]);
            assert_eq!(restored.code, Some(0), "{restored:?}");
        }
    }
}
