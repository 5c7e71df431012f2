//! Updates, rebalancing and paused containers in the log and in snapshots.

use std::sync::Arc;

use cluster::command::Registration;
use cluster::*;
use proto::{log, snapshot, wire};

use crate::samples::{self, updates::OPTIONS};

#[test]
fn snapshot_holds_an_update_and_a_pass() {
    let (mut persistent, node, container) = (samples::state().persistent().clone(), NodeId(3), ContainerId(12));
    persistent.updates.current = Some(Arc::new(Update {
        begun: Revision(5),
        begun_at: WallTime(6),
        options: OPTIONS,
        status: UpdateStatus::Paused,
        since: WallTime(7),
        fault: cluster::StoredReason::old("code 1"),
        unwell: [container].into(),
    }));
    let (step, entered, output, had) = (UpdateStep::Rebooting, Revision(8), "new kernel".into(), [container].into());
    let part = NodeUpdate {
        node,
        step,
        entered,
        output,
        boot: Some(BootId(9)),
        intent: Some(Intent::Cordoned),
        had,
        usable: ["storage nas".into()].into(),
    };
    persistent.updates.nodes.insert(node, Arc::new(part));
    persistent.rebalancing = Rebalancing {
        pass: Some(Pass { begun: Revision(10), live_only: true, moves: 2 }),
        last_move: Some(RebalanceMove { container, to: node, begun: WallTime(11) }),
        outcome: cluster::StoredReason::old("1 move"),
    };
    let state = State::restore(persistent);
    let read = snapshot::decode(&snapshot::encode(&state).flatten().collect::<Vec<u8>>()).expect("whole");
    assert_eq!(read.persistent(), state.persistent());
    assert_eq!(level::Level::level(read.persistent()), level::REBALANCE);
}

#[test]
fn registration_names_what_is_paused() {
    let (_, mut entry) = samples::entries().into_iter().find(|(name, _)| name == "register_node").expect("a sample");
    let Command::RegisterNode(registration) = &mut entry.command else { panic!("{entry:?}") };
    let (paused, paused_for) = ([(ContainerId(12), Epoch(7))].into(), Span::seconds(42));
    **registration = Registration { paused, paused_for, ..Registration::clone(registration) };
    assert_eq!(log::decode(&log::encode(&entry)).expect("it reads"), entry);
    assert_eq!(wire::LogEntry::from(&entry).feature_level, level::PAUSES);
}
