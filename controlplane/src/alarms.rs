//! Collects the active alarms from the state, the recent events, and what this member knows of the others. Only the
//! leader knows all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cluster::query::placement::NoStandby;
use cluster::{
    Alarm, AlarmKind, AlarmText, Brake, ContainerId, Event, FenceCause, Health, Intent, Node, NodeId, Order, Proof,
    Span, State, Trigger, WallTime,
};
use proto::convert::view;
use proto::convert::view::briefs::{Glance, faults};

use crate::clock;
use crate::events::Batch;
use crate::member::ActiveMember;
use crate::rpc::gateway::sight;

/// Maximum number of alarms of one kind that name their subject.
const NAMED_MAX: usize = 100;
/// Time for which the alarm of a lost node tells of its failover. A node that is back keeps it for as long, so that a
/// short loss is notified too.
const FAILOVER_TOLD: Span = Span::seconds(20);
/// Largest error of a machine's wall clock that raises no alarm.
const CLOCK_ERROR_MAX: Span = Span::seconds(60);

/// Returns every alarm, worst first.
pub fn all(active: &ActiveMember, state: &State) -> Vec<Alarm> {
    let mut alarms = of_status(active, state);
    let failovers = failovers(&active.handle.events.since(clock::date(state), FAILOVER_TOLD));
    let expected = || state.nodes().filter(|node| !matches!(node.intent, Intent::Maintenance { .. }));
    alarms.extend(named(AlarmKind::NODE_DOWN, expected().filter_map(|it| lost(state, it, failovers.get(&it.id)))));
    let off = expected().filter(|node| has_left(node));
    alarms.extend(named(
        AlarmKind::NODE_OFF,
        off.map(|it| (it.name.to_string(), AlarmText::new(format!("{} was shut down", it.name)))),
    ));
    let faulty = expected().filter(|node| node.up().is_some()).filter_map(|node| {
        let mut faults = faults(state, node).into_iter();
        Some((node.name.to_string(), faults.next()?.said_of(&node.name).then_all(faults)))
    });
    alarms.extend(named(AlarmKind::NODE_FAULT, faulty));
    let sight = sight(&active.handle);
    let glances = state.containers().map(|container| Glance::of(state, container, |node| sight(node).suspect));
    let troubled = glances.filter(|glance| glance.troubled).enumerate().map(|(place, Glance { container, .. })| {
        // The whole view also says what it waits for. Only those that are named need it.
        let shown = (place < NAMED_MAX).then(|| view::container(state, container, |node| sight(node).suspect));
        let name = &container.spec.name;
        (
            name.to_string(),
            AlarmText::new(format!("container {name} is in trouble")).because(shown.unwrap_or_default().text),
        )
    });
    alarms.extend(named(AlarmKind::CONTAINER_DOWN, troubled));
    let away = state.members().filter(|member| !active.handle.reaches(member.id));
    let away = away.map(|it| (it.name.to_string(), AlarmText::new(format!("member {} cannot be reached", it.name))));
    alarms.extend(named(AlarmKind::MEMBER_UNREACHABLE, away));
    alarms.retain(|alarm| !cluster::query::shutdown::explains(state, alarm.kind));
    alarms.sort_by_key(|alarm| alarm.kind.rank());
    alarms
}

/// Returns the alarms for the status of the cluster, whose other fields show nodes, members and containers.
pub fn of_status(active: &ActiveMember, state: &State) -> Vec<Alarm> {
    let (status, mut alarms) = (active.handle.status(), Vec::new());
    if let Brake::On { silent, of, .. } = state.brake() {
        alarms.push(
            AlarmKind::BRAKE.in_general(
                AlarmText::new("the brake holds back time-based fencing")
                    .because(format!("{silent} of {of} nodes fell silent together"))
                    .then("check the network, then `quoratectl cluster release-brake`"),
            ),
        );
    }
    for (node, seen) in &status.nodes {
        if let (Some(why), Some(node)) = (&seen.held_back, state.node(*node)) {
            let (name, silence) = (&node.name, seen.silent_for);
            let text =
                AlarmText::new(format!("{name} has been silent for {silence}, and its containers are not failed over"))
                    .because(why);
            alarms.push(AlarmKind::FAILOVER_HELD_BACK.about(name, text));
        }
    }
    alarms.extend(waiting_for_you(state));
    alarms.extend(view::storage_outages(state));
    alarms.extend(cluster::query::volumes::alarms(state, &|node| status.nodes.get(&node).is_some_and(|it| it.suspect)));
    alarms.extend(named(AlarmKind::VOLUME_STALLED, cluster::query::volumes::stalls::alarms(state)));
    alarms.extend(named(AlarmKind::VOLUME_MISSING, cluster::query::volumes::missing::alarms(state)));
    alarms.extend(named(AlarmKind::TEMPLATE_MISSING, cluster::query::volumes::templates::missing(state)));
    alarms.extend(of_migrations(state));
    alarms.extend(cluster::query::backups::alarms(state, clock::cluster_time(state)));
    alarms.extend(cluster::query::notifications::alarms(state));
    alarms.extend(inside_containers(active, state));
    alarms.extend(cluster::query::updates::alarm(state));
    alarms.extend(cluster::planner::misplaced(state));
    alarms.extend(cluster::leader::alarms(state, &active.hindrances.all()));
    let dhcp = active.hindrances.of_leases();
    let dhcp = dhcp
        .into_iter()
        .filter_map(|(id, fault)| Some((state.container(id)?.spec.name.to_string(), AlarmText::new(fault))));
    alarms.extend(named(AlarmKind::DHCP_FAILED, dhcp));
    alarms.extend(named(AlarmKind::INTERFACE_DOWN, interfaces_down(state)));
    alarms.extend(named(AlarmKind::ADDRESS_MISSING, cluster::query::evidence::addresses_missing(state)));
    alarms.extend(named(AlarmKind::NETWORK_OUTDATED, cluster::query::evidence::outdated_networks(state)));
    alarms.extend(named(AlarmKind::WRONG_CLOCK, wrong_clocks(active, state).into_iter()));
    let low = state.members().filter(|member| active.handle.low_disks.has(member.id)).map(|member| {
        let text = AlarmText::new(format!("member {} has a nearly full disk", member.name));
        (member.name.to_string(), text.then("free up space or inodes where it has its data directory, or it will stop"))
    });
    alarms.extend(named(AlarmKind::MEMBER_DISK_FULL, low));
    let standby = active.handle.without_standby();
    let unprotected = standby.iter().filter(|it| it.is_fault).map(|NoStandby { container, reason, .. }| {
        (container.to_string(), AlarmText::new(format!("{container} cannot fail over")).because(reason))
    });
    alarms.extend(named(AlarmKind::NO_STANDBY, unprotected));
    let blocked =
        state.handovers().filter(|it| it.assignment().is_some_and(|held| matches!(held.order, Order::Blocked { .. })));
    let stuck = blocked.map(|it| &it.spec.name);
    let stuck = stuck.map(|it| {
        (
            it.to_string(),
            AlarmText::new(format!("the move of {it} is stuck")).because("the node it leaves does not stop it"),
        )
    });
    alarms.extend(named(AlarmKind::MOVE_STUCK, stuck));
    let overdue = status.overdue_stops.iter().filter_map(|id| state.container(*id)).filter_map(|container| {
        let (name, node) = (&container.spec.name, state.node(container.assignment()?.node)?);
        Some((
            name.to_string(),
            AlarmText::new(format!("{} has not stopped {name} in time", node.name))
                .then(cluster::query::volumes::stalls::remedy_for_hang(state, node)),
        ))
    });
    alarms.extend(named(AlarmKind::STOP_OVERDUE, overdue));
    if status.leader == Some(status.id) && active.handle.planner_has_failed.load(Ordering::Relaxed) {
        let text = AlarmText::new("the planner fails, so nothing is placed or failed over")
            .because("see the log of the leader, and report the bug");
        alarms.push(AlarmKind::PLANNER_FAILED.in_general(text));
    }
    alarms.extend(active.handle.levels().below(state, proto::FEATURE_LEVEL).map(|older| {
        let text = AlarmText::new(format!("member {} runs an older version", older.name))
            .because("new features are refused until it is upgraded or removed");
        AlarmKind::MEMBER_OUTDATED.in_general(text)
    }));
    let no_room = |gap| AlarmText::new("there is not enough failover capacity for the loss of a node").because(gap);
    alarms.extend(active.handle.gap().map(|gap| AlarmKind::NO_RESERVE.in_general(no_room(gap))));
    alarms.extend(cluster::query::shutdown::alarm(state));
    alarms.retain(|alarm| !cluster::query::shutdown::explains(state, alarm.kind));
    alarms
}

/// Returns the text of an alarm for each machine whose wall clock is far from the majority's, by its name.
fn wrong_clocks(active: &ActiveMember, state: &State) -> BTreeMap<String, AlarmText> {
    let (status, now) = (active.handle.status(), clock::lease_clock());
    let Some(date) = status.agreed_date.map(|reading| reading.at(now)) else { return BTreeMap::new() };
    let members = status.clocks.iter().filter_map(|(id, reading)| Some((&state.member(*id)?.name, *reading)));
    let nodes = active.sessions.clocks().into_iter().filter_map(|(id, reading)| Some((&state.node(id)?.name, reading)));
    let wrong = members.chain(nodes).filter_map(|(name, reading)| {
        let time = reading.at(now);
        let (error, side) = if time > date { (time.since(date), "ahead of") } else { (date.since(time), "behind") };
        let text = || {
            let error = cluster::model::reason::Estimate(error.as_millis() / 1_000);
            AlarmText::new(format!("the clock of {name} is {error} {side} the cluster's date"))
                .then("run `timedatectl set-ntp true` there")
        };
        (error > CLOCK_ERROR_MAX).then(|| (name.to_string(), text()))
    });
    wrong.collect()
}

/// Returns the alarms about full file systems and about OOM kills.
fn inside_containers(active: &ActiveMember, state: &State) -> Vec<Alarm> {
    let mut alarms = cluster::query::volumes::fill::alarms(state, &active.usage.low_on_room(&active.handle.events));
    // A disk that is only read cannot run out of space.
    alarms.extend(state.disks().filter(|disk| disk.writer().is_some()).filter_map(|disk| {
        let (usage, is_low) = active.usage.of_disk(disk)?;
        is_low.then(|| cluster::query::volumes::fill::of_disk(disk, &(&usage).into()))
    }));
    alarms.sort_by_key(|alarm| alarm.kind.rank());
    if let Some(kind) = alarms.get(NAMED_MAX).map(|alarm| alarm.kind) {
        let more = alarms.split_off(NAMED_MAX).len();
        alarms.push(
            kind.in_general(
                AlarmText::new(format!("{more} more file systems are low on space"))
                    .because("see `quoratectl container stats`"),
            ),
        );
    }
    let now = clock::cluster_time(state);
    let killed = state.containers().filter_map(|container| {
        let (name, kills) = (&container.spec.name, container.open_oom_kills(now)?.text());
        let remedy =
            format!("check its services, and raise its memory or run `quoratectl container reset-budget {name}`");
        Some((name.to_string(), AlarmText::new(format!("{name} ran out of memory")).because(kills).then(remedy)))
    });
    alarms.extend(named(AlarmKind::OUT_OF_MEMORY, killed));
    alarms
}

/// Returns the alarms about what live migrations have lost, and about nodes on which CRIU does not work.
fn of_migrations(state: &State) -> Vec<Alarm> {
    let losses = state.containers().filter_map(|container| {
        let (name, text) = (&container.spec.name, cluster::query::moves::loss_text(container)?);
        Some((name.to_string(), AlarmText::new(format!("{name} has not migrated unharmed")).because(text)))
    });
    let broken = state.nodes().filter(|node| node.up().is_some()).filter_map(|node| {
        let report = state.node_report(node.id).map(|kept| &kept.report).filter(|report| report.live.is_broken)?;
        let (name, fault) = (&node.name, &report.machine.checkpoint_fault);
        Some((
            name.to_string(),
            AlarmText::new(format!("containers move to and from {name} by restart only")).because(fault),
        ))
    });
    [named(AlarmKind::MIGRATION_LOSS, losses), named(AlarmKind::MIGRATION_BROKEN, broken)].concat()
}

/// Returns the fencings and containers that wait until a person confirms that their node is off.
pub fn waiting_for_you(state: &State) -> impl Iterator<Item = Alarm> {
    let fencing = |node: &Node| {
        let fault = match node.health {
            Health::Fencing { cause: FenceCause::RebootSeen { .. }, .. } => "has rebooted, and cannot return",
            _ => "is silent and cannot be fenced",
        };
        let text =
            AlarmText::new(format!("{} {fault} without you", node.name)).because(view::awaits_operator(state, node)?);
        Some(AlarmKind::AWAITS_OPERATOR.about(&node.name, text))
    };
    let kept = |node: &Node| {
        Some(AlarmKind::AWAITS_OPERATOR.about(format_args!("{}/keep", node.name), view::kept_containers(state, node)?))
    };
    state.fencing().filter_map(move |node| fencing(node)).chain(state.nodes().filter_map(move |node| kept(node)))
}

/// Returns the name of each system that has left an interface down, with the text of its alarm.
fn interfaces_down(state: &State) -> impl Iterator<Item = (String, AlarmText)> {
    let reports = state.nodes().filter_map(|node| Some((node.id, &state.node_report(node.id)?.report)));
    reports.flat_map(move |(node, report)| {
        report.interfaces_down.iter().filter_map(move |(id, interface)| {
            let container = state.container(*id)?;
            container.assignment().filter(|held| held.node == node && held.order == Order::Run)?;
            let name = &container.spec.name;
            let next = format!("check its network settings with `quoratectl container exec {name}`, or restart it");
            Some((
                name.to_string(),
                AlarmText::new(format!("{name} runs, but its interface {interface} is down")).then(next),
            ))
        })
    })
}

/// Returns an alarm for each of the first subjects with their texts, and one for the others.
fn named(kind: AlarmKind, mut all: impl Iterator<Item = (String, AlarmText)>) -> Vec<Alarm> {
    let mut alarms: Vec<Alarm> =
        all.by_ref().take(NAMED_MAX).map(|(subject, text)| kind.about(subject, text)).collect();
    let more = all.count();
    alarms.extend(
        (more > 0).then(|| kind.in_general(AlarmText::new(format!("{more} more alarms of kind {}", kind.name)))),
    );
    alarms
}

fn has_left(node: &Node) -> bool {
    matches!(&node.health, Health::Fenced { receipt } if receipt.proof == Proof::Left)
}

/// The outcome for the containers of a lost node.
#[derive(Default)]
struct Failover {
    /// When its fencing began, if that was for its silence.
    lease_ended: Option<WallTime>,
    running: BTreeSet<ContainerId>,
    last_start: WallTime,
}

fn failovers(batches: &[Arc<Batch>]) -> BTreeMap<NodeId, Failover> {
    let (mut failovers, mut starting) = (BTreeMap::<NodeId, Failover>::new(), BTreeMap::new());
    for (at, event) in batches.iter().flat_map(|batch| batch.events.iter().map(|event| (batch.at, event))) {
        match event {
            Event::FencingBegun { node, cause, .. } => {
                let lease_ended = (*cause == FenceCause::Silence).then_some(at);
                failovers.insert(*node, Failover { lease_ended, ..Failover::default() });
            }
            Event::ContainerAssigned { container, trigger: Trigger::Failover { from }, .. } => {
                starting.insert(*container, *from);
            }
            Event::ContainerRunning { container, .. } => {
                if let Some(failover) = starting.remove(container).and_then(|from| failovers.get_mut(&from)) {
                    failover.running.insert(*container);
                    failover.last_start = at;
                }
            }
            _ => {}
        }
    }
    failovers
}

/// Returns the subject and the text of the alarm for a node that is lost, or was a moment ago.
fn lost(state: &State, node: &Node, failover: Option<&Failover>) -> Option<(String, AlarmText)> {
    let fate = match node.health {
        Health::Up { .. } if failover.is_some() => "was lost and is back",
        Health::Fencing { .. } | Health::Fenced { .. } if !has_left(node) => "is down",
        _ => return None,
    };
    let lease = node.facts.as_ref().map_or(state.settings().terms, |facts| facts.terms).lease;
    let outcome = failover.filter(|it| !it.running.is_empty()).map(|it| {
        let after = it.lease_ended.map(|ended| format!(" after about {}", lease + it.last_start.since(ended)));
        let (count, after) = (it.running.len(), after.unwrap_or_default());
        format!("{count} {} again{after}", if count == 1 { "container runs" } else { "containers run" })
    });
    Some((node.name.to_string(), AlarmText::new(fate).said_of(&node.name).then_all(outcome)))
}
