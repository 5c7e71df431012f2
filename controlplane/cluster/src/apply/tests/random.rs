//! Random commands, valid and stale, in any order. `TestCluster` checks every step by the invariants.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;

use super::networks;
use crate::command::{ChangeOfSpec, Command, Entry, IntentOrder, Registration, Report, Reported, SettingsChange};
use crate::model::container::*;
use crate::model::failures::{Budget, HELD_RETRY};
use crate::model::fence::{FenceCause, FencingClass, Proof};
use crate::model::ids::*;
use crate::model::job::Job;
use crate::model::lease::Profile;
use crate::model::node::{NodeFacts, Role};
use crate::model::port::Protocol;
use crate::state::Claim;
use crate::test_cluster::*;

/// Four small numbers: the action, its object, its variant, and whether it is valid or stale.
type Throw = (u8, u8, u8, u8);

const ACTIVE: u64 = 3;
const NODES: u64 = ACTIVE + 1;

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_sequence_of_commands_breaks_an_invariant(throws in prop::collection::vec(any::<Throw>(), 1..160)) {
        let mut story = TestCluster::with_nodes(ACTIVE);
        // Fewer addresses than containers, so that addresses are assigned, kept, refused and reused.
        story.done(networks::network("lan", "10.0.0.0/24", ("10.0.0.2", "10.0.0.4")));
        for node in story.state.nodes().map(|node| node.id).collect::<Vec<_>>() {
            story.lose(node);
            story.register(node, 9, false, NodeFacts { runtimes: [Arc::from("crun")].into(), ..facts(8) }).expect("it was lost");
            let (incarnation, report) = (story.incarnation(node), Arc::default());
            story.done(Command::ReportNode { node, incarnation, report });
        }
        for (step, throw) in throws.into_iter().enumerate() {
            story.now.0 += u64::from(throw.3) * 10_000;
            match command(&story, throw) {
                Some(command) => {
                    let session = SessionId(u128::from(throw.1 % 2));
                    let request = (throw.2.is_multiple_of(4)).then_some(RequestId { session, sequence: step as u64 / 3, fingerprint: 0 });
                    story.apply(Entry { at: story.now, request, actor: None, command });
                }
                None => { story.plan(); }
            }
        }
        // Everything works again after proof that every machine is off and a fresh start, whatever happened before.
        for node in story.state.nodes().map(|node| node.id).collect::<Vec<_>>() {
            let _ = story.begin_fencing(node, FenceCause::OutsideFact { evidence: "off".into() });
            let _ = story.record_fenced(node, Proof::Operator { reason: "off".into() });
            prop_assert_eq!(story.state.claims(node).filter(|(_, claim)| *claim == Claim::Owner).count(), 0);
            story.register(node, 1_000, false, facts(8)).expect("a fenced node may register");
        }
        // The longest delay after a failure.
        story.pass(HELD_RETRY);
        story.plan();
        for container in story.state.unplaced().cloned().collect::<Vec<_>>() {
            prop_assert!(story.life(container.id).contains(&"container-unplaceable"), "{:?}", container.placement);
        }
    }
}

fn command(story: &TestCluster, (kind, who, how, wrong): Throw) -> Option<Command> {
    let node = NodeId(1 + u64::from(who) % NODES);
    let stale = u64::from(wrong.is_multiple_of(8));
    let incarnation =
        Incarnation(story.state.node(node).map_or(0, |node| node.health.incarnation().0).saturating_sub(stale));
    let count = story.state.persistent().next_container - 1;
    // Handovers are rare and complex, so now and then one in progress is chosen on purpose.
    let under_way = story.state.handovers().next().filter(|_| who.is_multiple_of(3)).map(|container| container.id);
    let container = under_way.unwrap_or(ContainerId(1 + u64::from(who) % count.max(1)));
    let found = story.state.container(container);
    let epoch = Epoch(found.map_or(0, |container| container.epoch.0).saturating_sub(stale));
    Some(match kind % 22 {
        0..=1 => return None,
        2..=3 => Command::CreateContainer {
            spec: Arc::new(any_spec(who, how)),
            annotations: Arc::default(),
            desired: desired(how / 4 % 2),
        },
        4 if how % 4 == 3 => Command::ApplyContainer {
            spec: Arc::new(any_spec(who, how / 4)),
            annotations: Arc::default(),
            desired: Desired::Running,
            change: if how.is_multiple_of(3) { ChangeOfSpec::ByRestart } else { ChangeOfSpec::AtNextStart },
            if_revision: None,
        },
        4 => Command::SetDesired { container, desired: desired(how % 3) },
        5 if how % 16 == 1 => Command::ResetBudget { container },
        5 if how % 16 == 9 => Command::TryAgain { container },
        5 if how % 16 == 10 => Command::Excuse { container, node },
        5 if how % 8 == 2 => Command::Hold { container, reason: "random".into() },
        5 if how % 8 == 3 => Command::Unhold { container },
        5 if how % 8 == 4 => Command::FailOver { container, target: None },
        5 if how % 8 >= 5 => chore(container, how / 8),
        5 => Command::RestartContainer { container },
        6 => Command::MoveContainer {
            container,
            target: (how.is_multiple_of(2)).then_some(NodeId(1 + u64::from(how) % NODES)),
        },
        7 if how % 4 == 1 => Command::SetOnQuorumLoss {
            container,
            on_quorum_loss: if how % 8 == 1 { OnQuorumLoss::Keep } else { OnQuorumLoss::Stop },
        },
        7 => Command::AnnotateContainer {
            container,
            changes: BTreeMap::from([("k".into(), (how.is_multiple_of(2)).then(|| "v".into()))]),
            if_revision: None,
        },
        8 => Command::Assign { container, after: epoch, node, incarnation, decision: chosen(container, node) },
        9 => Command::BeginHandover { container, epoch, target: node, decision: chosen(container, node) },
        10 => Command::BeginHandoff { container, epoch },
        11 if how.is_multiple_of(2) => {
            Command::AbortHandover { container, epoch, reason: crate::StoredReason::old("random") }
        }
        11 => Command::BlockHandover { container, epoch },
        12..=14 => report(story, container, epoch, node, incarnation, how),
        15 => Command::BeginFencing { node, incarnation, cause: cause(how) },
        16..=17 => Command::RecordFenced { node, incarnation, proof: proof(how) },
        18 => registration(story, node, Incarnation(incarnation.0), how),
        19 => Command::SetNodeIntent { node, intent: intent(how) },
        20 if how.is_multiple_of(3) => Command::HoldContainer { container, after: epoch, reason: "random".into() },
        20 if how % 3 == 1 => Command::TripBrake { silent: 3, of: 4 },
        20 => Command::ReleaseBrake,
        _ if how.is_multiple_of(4) => Command::RemoveNode { node },
        _ if how % 4 == 1 => {
            Command::SetNodeRole { node, role: if who.is_multiple_of(2) { Role::Active } else { Role::Standby } }
        }
        _ => {
            let terms = Some(Profile::ALL[usize::from(how) % 3].terms());
            Command::UpdateSettings { settings: Box::new(SettingsChange { terms, ..SettingsChange::default() }) }
        }
    })
}

/// Returns work on a volume. All containers use the same two snapshot names.
fn chore(container: ContainerId, how: u8) -> Command {
    let snapshot = || name(if how.is_multiple_of(5) { "a" } else { "b" });
    let job = match how % 6 {
        0 | 1 => Job::TakeSnapshot { name: snapshot() },
        2 => Job::Restore { snapshot: snapshot() },
        3 => Job::RemoveSnapshot { name: snapshot() },
        kind => {
            let snapshot = (kind == 4).then(snapshot);
            return Command::CloneContainer { source: container, snapshot, name: name(&format!("copy-{}", how % 7)) };
        }
    };
    Command::BeginJob { container, job }
}

fn any_spec(who: u8, how: u8) -> ContainerSpec {
    let memory = 1 + u64::from(how % 5);
    let base = spec(&format!("c{}", who % 12));
    ContainerSpec {
        resources: crate::model::resources::Resources { memory_bytes: memory * GIB, ..base.resources },
        class: if how.is_multiple_of(7) { Class::None } else { Class::Guaranteed },
        priority: if how.is_multiple_of(6) { 0 } else { 500 },
        on_quorum_loss: if how.is_multiple_of(3) { OnQuorumLoss::Keep } else { OnQuorumLoss::Stop },
        restart: RestartPolicy {
            budget: Budget { max: Some(u32::from(how % 3)), period: None },
            ..RestartPolicy::default()
        },
        networks: if who % 3 == 2 { networks::at("c", &[("lan", None)]).networks } else { Arc::default() },
        // Fewer ports than containers, so that they are in use when others ask for them.
        ports: if who % 3 == 2 {
            [networks::forward(80 + u16::from(how % 2), Protocol::Tcp)].into()
        } else {
            Arc::default()
        },
        ..base
    }
}

/// Mostly a report of the owner or the target, and now and then of another node.
fn report(
    story: &TestCluster,
    container: ContainerId,
    epoch: Epoch,
    node: NodeId,
    incarnation: Incarnation,
    how: u8,
) -> Command {
    let assignment = story.state.container(container).and_then(|container| container.assignment());
    let speaker = match assignment {
        Some(Assignment { order: Order::Prepare { target, target_incarnation, .. }, .. }) if how.is_multiple_of(2) => {
            (*target, *target_incarnation)
        }
        Some(assignment) if !how.is_multiple_of(16) => (assignment.node, assignment.incarnation),
        _ => (node, incarnation),
    };
    let what = match how % 8 {
        0 => Reported::Prepared,
        1 => Reported::Observed(Observed::Starting),
        2 => Reported::CannotPrepare { reason: "random".into() },
        3 => Reported::Observed(Observed::Running),
        4 => Reported::Observed(Observed::Stopping),
        5 if how / 8 % 3 == 1 => Reported::Observed(Observed::Closed { end: End::Done { bytes: 1 } }),
        5 if how / 8 % 3 == 2 => Reported::Observed(Observed::Closed { end: End::Failed { reason: "random".into() } }),
        5 => Reported::Observed(Observed::Closed { end: End::Stopped }),
        6 if how / 8 % 4 == 2 => Reported::Observed(Observed::Closed { end: End::Exited(Exit::Rebooted) }),
        6 if how / 8 % 4 == 3 => Reported::Observed(Observed::Closed { end: End::Exited(Exit::PoweredOff) }),
        6 => Reported::Observed(Observed::Closed { end: End::Exited(Exit::Code(i32::from(how / 8 % 2))) }),
        _ => Reported::Observed(Observed::Closed { end: End::StartFailed { reason: "random".into() } }),
    };
    Command::ReportStatus { node: speaker.0, incarnation: speaker.1, reports: vec![Report { container, epoch, what }] }
}

fn registration(story: &TestCluster, node: NodeId, ends: Incarnation, how: u8) -> Command {
    let boot = story.state.node(node).and_then(|node| node.health.boot()).unwrap_or_default();
    let boot = if how.is_multiple_of(3) { BootId(u128::from(how)) } else { boot };
    let class = if how.is_multiple_of(5) { FencingClass::F0 } else { FencingClass::F1 };
    let facts = NodeFacts { class, runtimes: [Arc::from("crun")].into(), ..facts(4 + u64::from(how % 8)) };
    let run = AgentRun(u64::from(how / 64));
    Command::RegisterNode(Box::new(Registration {
        node,
        ends,
        boot,
        empty: how.is_multiple_of(2),
        facts,
        run,
        paused: Default::default(),
        paused_for: Default::default(),
    }))
}

fn desired(how: u8) -> Desired {
    [Desired::Running, Desired::Stopped, Desired::Deleted][usize::from(how)]
}

fn intent(how: u8) -> IntentOrder {
    use IntentOrder::*;
    [Cordon, Uncordon, Drain, Maintenance, Return][usize::from(how) % 5]
}

fn cause(how: u8) -> FenceCause {
    match how % 3 {
        0 => FenceCause::Silence,
        1 => FenceCause::StopOverdue,
        _ => FenceCause::Operator { reason: "random".into() },
    }
}

fn proof(how: u8) -> Proof {
    match how % 6 {
        0 | 1 => lease_over(),
        2 => Proof::Operator { reason: "random".into() },
        3 => Proof::Guard,
        4 => Proof::Left,
        _ => Proof::Confirmed { method: "random".into(), evidence: "off".into() },
    }
}
