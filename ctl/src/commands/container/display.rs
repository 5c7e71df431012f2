//! Describes containers for people: in a list, in detail, and the reasons for their place.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use proto::v1;

use super::snapshots;
use crate::commands::health;
use crate::commands::storage_facts::grows_at_once;
use crate::manifest;
use crate::output::{self, command_line, cores, dash, facts, is_brief, memory, moment, table, time, word};
use crate::session::Session;

pub(super) fn runs(name: &str, container: &v1::Container, wide: bool) -> String {
    let node = node_of(container).unwrap_or("-");
    let at = addresses(container).map_or(String::new(), |at| format!(", at {at}"));
    let epoch = if wide { format!(", epoch {}", container.epoch) } else { String::new() };
    format!("{name} ({}) runs on {node}{epoch}{at}", container.id)
}

fn addresses(container: &v1::Container) -> Option<String> {
    let all: Vec<&str> = container.addresses.iter().map(known).collect();
    (!all.is_empty()).then(|| all.join(" "))
}

pub(super) fn node_of(container: &v1::Container) -> Option<&str> {
    container.assignment.as_ref().map(|assignment| assignment.node.as_str())
}

pub(super) fn state(container: &v1::Container) -> String {
    let word = word(container.state().as_str_name(), "CONTAINER_STATE_");
    let on = node_of(container).map_or(String::new(), |node| format!(" on {node}"));
    let text = if container.text.is_empty() { String::new() } else { format!(": {}", container.text) };
    format!("{word}{on}{text}")
}

pub(super) fn listed(containers: &[v1::Container], wide: bool) -> String {
    let rows = containers.iter().map(|container| {
        let spec = container.spec.clone().unwrap_or_default();
        let asks = spec.resources.unwrap_or_default();
        let mut row = vec![
            spec.name.clone(),
            word(container.state().as_str_name(), "CONTAINER_STATE_"),
            dash(node_of(container).unwrap_or_default()),
            container.epoch.to_string(),
            container.restarts.to_string(),
            container.id.clone(),
            addresses(container).unwrap_or_else(|| "-".to_owned()),
        ];
        if wide {
            row.extend([
                word(container.desired().as_str_name(), "DESIRED_STATE_"),
                word(spec.class().as_str_name(), "CONTAINER_CLASS_"),
                spec.priority.map_or("-".to_owned(), |it| it.to_string()),
                cores(asks.cpu_millis),
                memory(asks.memory_bytes),
                [std::slice::from_ref(&spec.template), &spec.application_templates].concat().join("+"),
                spec.storage.clone(),
                dash(&container.home),
            ]);
        }
        // The text of a container that is held has the reason already.
        let is_held = container.state() == v1::ContainerState::Held;
        let hold = container.upkeep.as_ref().filter(|it| !it.hold.is_empty() && !is_held);
        let what = [
            container.text.clone(),
            hold.map_or(String::new(), |it| format!("on hold: {}", it.hold)),
            super::hold::of_checks(container),
            container.upkeep.as_ref().map_or(String::new(), |it| it.migration_loss.clone()),
        ];
        row.push(dash(&what.into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join("; ")));
        row
    });
    let mut headings = vec!["name", "state", "node", "epoch|", "restarts", "id", "address"];
    if wide {
        headings.extend(["desired", "class", "priority", "cpu", "memory", "template", "storage", "home"]);
    }
    headings.push("what|note");
    table(&headings, rows)
}

/// Returns the time of a revision; `None` if its events are no longer kept.
async fn time_of(session: &Session, revision: u64) -> Option<String> {
    let page = Some(v1::PageRequest { size: 1, token: String::new() });
    let request = v1::ListEventsRequest { page, from_revision: revision, stale: true, ..Default::default() };
    let event = session.client.ask(request).await.ok()?.events.into_iter().find(|it| it.revision == revision)?;
    Some(format!("{} UTC", moment(event.time_unix_ms)))
}

pub(super) async fn show(session: &Session, name: String, stale: bool) -> Result<()> {
    let request = v1::GetContainerRequest { container: name.clone(), stale, ..Default::default() };
    let reply = session.client.ask(request).await.with_context(|| format!("show {name}"))?;
    let mut container = reply.container.clone().unwrap_or_default();
    let volume = if session.format.is_for_programs() { None } else { super::usage::volume(session, &name).await };
    if !session.format.is_for_programs() {
        count_growth_as_done(session, &mut container).await;
    }
    // The note about the age of this answer must not be replaced by that of a later one.
    let note = session.client.take_stale_note();
    let (since, created) = (container.since_revision, container.created_revision);
    let (since, created) = match is_brief() {
        true => (time_of(session, since).await, time_of(session, created).await),
        false => (None, Some(format!("revision {created}"))),
    };
    output::print(session.format, "GetContainerReply", &reply, || shown(&container, volume, since, created));
    note.iter().for_each(|note| eprintln!("{note}"));
    Ok(())
}

fn shown(
    container: &v1::Container,
    volume: Option<v1::VolumeUsage>,
    since: Option<String>,
    created: Option<String>,
) -> String {
    let spec = container.spec.clone().unwrap_or_default();
    let asks = spec.resources.unwrap_or_default();
    let restart = spec.restart.unwrap_or_default();
    let allowed = container.upkeep.as_ref().and_then(|upkeep| upkeep.allowed).unwrap_or_default();
    // Older members have it in the spec only.
    let named = spec.failover.unwrap_or_default();
    let restarts = v1::Budget { max: restart.max, period_ms: restart.period_ms };
    let restarts = allowed.restarts.unwrap_or(restarts);
    let failovers = allowed.failovers.unwrap_or(v1::Budget { max: named.max, period_ms: named.period_ms });
    let internal = |text: String| if is_brief() { String::new() } else { text };
    let place = container.assignment.as_ref().map(|held| {
        let loss = word(held.on_quorum_loss().as_str_name(), "ON_QUORUM_LOSS_");
        let epoch = internal(format!(", epoch {}, since revision {}", held.epoch, held.revision));
        format!("{}{epoch}; on quorum loss: {loss}", held.node)
    });
    let tiers: Vec<String> = spec.preferred_owners.iter().map(|tier| tier.nodes.join(", ")).collect();
    facts(&[
        ("name", format!("{} ({})", spec.name, container.id)),
        ("state", state(container) + &internal(format!(" since revision {}", container.since_revision))),
        ("since", since.unwrap_or_default()),
        ("desired", word(container.desired().as_str_name(), "DESIRED_STATE_")),
        ("place", place.unwrap_or_else(|| internal(format!("none; its last epoch was {}", container.epoch)))),
        ("home", container.home.clone()),
        ("copies", crate::commands::copies::listed(container.mirror.as_ref())),
        ("last end", container.last_end.clone()),
        (
            "failed by its node",
            match container.displacements {
                0 => String::new(),
                1 => "once".to_owned(),
                many => format!("{many} times"),
            },
        ),
        ("template", spec.template.clone()),
        ("application templates", spec.application_templates.join(", ")),
        ("storage", spec.storage.clone()),
        ("disk", if spec.disk_bytes == 0 { String::new() } else { memory(spec.disk_bytes) }),
        ("volume", volume.map_or(String::new(), super::usage::described)),
        (
            "snapshots",
            if container.snapshots.is_empty() { String::new() } else { snapshots::listed(&container.snapshots) },
        ),
        ("addresses", container.addresses.iter().map(address).collect::<Vec<_>>().join("\n")),
        ("ports", spec.ports.iter().map(port).collect::<Vec<_>>().join("\n")),
        ("command", command_line(&spec.command)),
        ("user", spec.user().to_owned()),
        ("reserves", format!("{} cpu, {} memory", cores(asks.cpu_millis), memory(asks.memory_bytes))),
        ("io weight", if spec.io_weight == 0 { String::new() } else { spec.io_weight.to_string() }),
        ("processes", if spec.pids_max == 0 { String::new() } else { format!("at most {}", spec.pids_max) }),
        (
            "privileges",
            match spec.privileges() {
                v1::Privileges::Unspecified => String::new(),
                v1::Privileges::Program => "program".to_owned(),
                v1::Privileges::System if spec.fuse => "system, with FUSE".to_owned(),
                v1::Privileges::System => "system".to_owned(),
            },
        ),
        (
            "users",
            if spec.user_namespace { "mapped to unprivileged users of the node".to_owned() } else { String::new() },
        ),
        ("class", word(spec.class().as_str_name(), "CONTAINER_CLASS_")),
        ("priority", spec.priority.map_or(String::new(), |it| it.to_string())),
        ("possible owners", spec.possible_owners.join(", ")),
        ("preferred owners", tiers.join("\n")),
        ("group", format!("{}{}", spec.group, if spec.is_optional { ", optional" } else { "" })),
        ("starts after", spec.after.clone()),
        ("services", spec.services.iter().map(crate::commands::service::described).collect::<Vec<_>>().join("\n")),
        ("shared disks", spec.disks.iter().map(crate::commands::spec::disks::described).collect::<Vec<_>>().join("\n")),
        ("folders", spec.folders.iter().map(crate::commands::folder::described).collect::<Vec<_>>().join("\n")),
        ("backups", spec.backup.as_ref().map_or(String::new(), crate::commands::spec::backups::described)),
        ("kept apart from", spec.apart.iter().map(group).collect::<Vec<_>>().join("\n")),
        (
            "restart",
            format!(
                "{}, at most {} times in {}; {} so far",
                word(restart.condition().as_str_name(), "RESTART_CONDITION_"),
                restarts.max.unwrap_or_default(),
                time(restarts.period_ms.unwrap_or_default()),
                container.restarts
            ),
        ),
        ("failover", failover(&failovers, container)),
        ("planned moves", super::moves::outlook(container)),
        ("probes", spec.health.as_ref().map_or(String::new(), health::describe)),
        ("on hold", container.upkeep.as_ref().map_or(String::new(), |it| it.hold.clone())),
        ("checks on hold", super::hold::of_checks(container)),
        ("failed recently on", container.upkeep.as_ref().map_or(String::new(), |it| it.failed_on.join(", "))),
        ("stop grace", time(spec.stop_grace_ms.unwrap_or_default())),
        ("stop signal", spec.stop_signal().to_owned()),
        ("protected", if spec.protected() { "against deletion and restores" } else { "" }.to_owned()),
        ("ssh keys", spec.ssh_keys.join("\n")),
        ("environment", lines(&spec.environment)),
        ("annotations", lines(&spec.annotations)),
        ("changes at next start", awaited(container)),
        ("created", created.unwrap_or_default()),
    ])
}

fn known(of: &v1::ContainerAddress) -> &str {
    if of.address.is_empty() { "pending" } else { &of.address }
}

fn address(of: &v1::ContainerAddress) -> String {
    let mut line = format!("{} in {} ({})", known(of), of.network, of.hardware);
    if !of.interface.is_empty() {
        line += &format!(" on {}", of.interface);
    }
    if !of.lease_server.is_empty() {
        line += &format!(", leased from {} until {}", of.lease_server, moment(of.lease_ends_unix_ms as i64));
    }
    line
}

fn port(forward: &v1::PortForward) -> String {
    let protocol = word(forward.protocol().as_str_name(), "PORT_PROTOCOL_");
    format!("{}/{protocol} of its node forwards to {}", forward.node_port, forward.container_port)
}

fn group(apart: &v1::Apart) -> String {
    format!("{}{}", apart.group, if apart.strictly { ", strictly" } else { "" })
}

fn failover(allowed: &v1::Budget, container: &v1::Container) -> String {
    let max = allowed.max.map_or("once per other node, at most 3,".to_owned(), |max| format!("at most {max}"));
    let now = container.upkeep.as_ref().map_or(0, |upkeep| upkeep.failovers);
    format!("{max} in {}; {now} so far", time(allowed.period_ms.unwrap_or_default()))
}

/// Takes a new size out of the changes that wait for the next start, if the volume grows while the container runs.
pub(super) async fn count_growth_as_done(session: &Session, container: &mut v1::Container) {
    if let (Some(runs_as), Some(spec)) = (&mut container.runs_as, &container.spec)
        && runs_as.disk_bytes != spec.disk_bytes
        && grows_at_once(session, &spec.storage).await
    {
        runs_as.disk_bytes = spec.disk_bytes;
    }
}

/// Returns the changes that take effect at the next start.
pub(super) fn awaited(container: &v1::Container) -> String {
    const SPEC: &str = "quorate.v1.ContainerSpec";
    let (Some(runs_as), Some(spec)) = (&container.runs_as, &container.spec) else { return String::new() };
    let differences = proto::rest::differences(SPEC, runs_as, spec);
    let line = |it: &proto::rest::Difference| manifest::difference(SPEC, &it.field, &it.before, &it.after);
    differences.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn lines(map: &BTreeMap<String, String>) -> String {
    map.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join("\n")
}

/// Returns the reasons, most important first; `wide` adds the whole decision.
pub(super) fn why(why: &v1::WhyReply, wide: bool) -> String {
    let mut text = why.lines.iter().map(|line| crate::output::paragraph(line)).collect::<Vec<_>>().join("\n");
    let Some(decision) = why.decision.as_ref().filter(|_| wide) else { return text };
    text.push_str(&format!(
        "\n\ndecision {} ({}): {}; {} nodes could take it; chosen: {} (state of revision {})\n",
        decision.id,
        decision.trigger,
        if decision.chosen.is_empty() { "no node fitted" } else { "placed" },
        decision.feasible,
        dash(&decision.chosen),
        decision.revision
    ));
    let candidates = decision.candidates.iter().map(|candidate| {
        let score: Vec<String> = candidate.score.iter().map(|it| format!("{} {}", it.name, it.value)).collect();
        vec![candidate.node.clone(), score.join(", ")]
    });
    if !decision.candidates.is_empty() {
        text.push_str(&format!("\n{}\n", table(&["candidate", "score"], candidates)));
    }
    let rejections = decision.rejections.iter().map(|rejection| {
        let examples = decision.examples.iter().filter(|it| it.rule == rejection.rule);
        let examples: Vec<String> = examples.map(|it| format!("{}: {}", it.node, it.text)).collect();
        vec![rejection.rule.clone(), rejection.nodes.to_string(), examples.join("; ")]
    });
    if !decision.rejections.is_empty() {
        text.push_str(&format!("\n{}\n", table(&["refused by", "nodes", "such as"], rejections)));
    }
    text
}

#[cfg(test)]
pub(super) fn example() -> v1::Container {
    let spec = v1::ContainerSpec {
        name: "web".into(),
        template: "nginx".into(),
        storage: "shared".into(),
        command: vec!["serve".into(), "it's".into()],
        resources: Some(v1::Resources { cpu_millis: 250, memory_bytes: 64 << 20 }),
        priority: Some(500),
        preferred_owners: vec![v1::OwnerTier { nodes: vec!["node-1".into(), "node-2".into()] }],
        ports: vec![v1::PortForward { node_port: 8_080, container_port: 80, protocol: v1::PortProtocol::Tcp.into() }],
        environment: [("B".to_owned(), "2".to_owned()), ("A".to_owned(), "1".to_owned())].into(),
        ..v1::ContainerSpec::default()
    };
    v1::Container {
        id: "c12".into(),
        spec: Some(spec),
        desired: v1::DesiredState::Running as i32,
        state: v1::ContainerState::Running as i32,
        assignment: Some(v1::Assignment { node: "node-2".into(), epoch: 3, ..v1::Assignment::default() }),
        epoch: 3,
        restarts: 1,
        ..v1::Container::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_are_listed_with_state_place_and_epoch() {
        let unplaced = v1::Container {
            state: v1::ContainerState::Unplaced as i32,
            assignment: None,
            text: "2 nodes: memory".into(),
            ..example()
        };
        let address = v1::ContainerAddress { address: "10.0.0.2".into(), ..v1::ContainerAddress::default() };
        let running = v1::Container { addresses: vec![address], ..example() };
        let text = listed(&[running, unplaced], false);
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        assert_eq!(
            lines,
            [
                "NAME  STATE     NODE    EPOCH  RESTARTS  ID   ADDRESS   WHAT",
                "web   running   node-2  3      1         c12  10.0.0.2  -",
                "web   unplaced  -       3      1         c12  -         2 nodes: memory",
            ]
        );
        assert!(listed(&[example()], true).contains("250") || listed(&[example()], true).contains("0.25"));
    }

    #[test]
    fn a_result_has_the_epoch_only_if_wide() {
        assert_eq!(runs("web", &example(), false), "web (c12) runs on node-2");
        assert_eq!(runs("web", &example(), true), "web (c12) runs on node-2, epoch 3");
    }

    #[test]
    fn a_container_is_shown_whole() {
        let text = shown(&example(), None, None, None);
        for part in [
            "web (c12)",
            "running on node-2",
            "0.25 cpu, 64 MiB memory",
            r"serve 'it'\''s'",
            "node-1, node-2",
            "8080/tcp of its node forwards to 80",
        ] {
            assert!(text.contains(part), "{part:?} is not in\n{text}");
        }
        let at = |part: &str| text.find(part);
        assert!(at("A=1") < at("B=2"), "the environment is sorted");
    }

    #[tokio::test]
    async fn new_size_waits_for_the_next_start_only_where_the_volume_cannot_grow_in_use() {
        use clap::Parser as _;
        use prost::Message as _;
        use v1::storage::Kind;
        for (kind, waits) in [(Kind::Loop(Default::default()), true), (Kind::Mirror(Default::default()), false)] {
            let storage = Some(v1::Storage { kind: Some(kind), ..Default::default() });
            let reply = v1::GetStorageReply { storage, ..Default::default() }.encode_to_vec();
            let member = crate::mock::member(move |_, _| (vec![reply.clone()], Ok(()))).await;
            let cli = crate::Cli::try_parse_from(["quoratectl", "--server", &member, "status"]).expect("parsed");
            let runs_as = example().spec.map(|spec| v1::ContainerSpec { disk_bytes: 1 << 30, ..spec });
            let spec = example().spec.map(|spec| v1::ContainerSpec { disk_bytes: 2 << 30, ..spec });
            let mut container = v1::Container { runs_as, spec, ..example() };
            count_growth_as_done(&Session::new(cli.global).expect("a session"), &mut container).await;
            assert_eq!(awaited(&container).contains("2GiB"), waits, "{}", awaited(&container));
        }
    }

    #[test]
    fn a_line_break_in_a_reason_forges_no_line() {
        let reply = v1::WhyReply { lines: vec!["held: a\nweb runs".into(), "b".into()], ..Default::default() };
        assert_eq!(why(&reply, false), "held: a\n  web runs\nb");
    }

    #[test]
    fn why_is_read_line_by_line_and_wide_adds_the_decision() {
        let decision = v1::Decision {
            id: 9,
            trigger: "created".into(),
            chosen: "node-2".into(),
            rejections: vec![v1::RejectionCount { rule: "memory".into(), nodes: 1 }],
            examples: vec![v1::RejectionExample { node: "node-1".into(), rule: "memory".into(), text: "full".into() }],
            feasible: 1,
            ..v1::Decision::default()
        };
        let reply = v1::WhyReply {
            decision_lines: Vec::new(),
            lines: vec!["first".into(), "second".into()],
            decision: Some(decision),
            revision: 9,
            no_majority: None,
        };
        assert_eq!(why(&reply, false), "first\nsecond");
        assert!(why(&reply, true).contains("node-1: full"));
    }
}
