//! The catalogue, folders, the default network and a shutdown in snapshots.

use cluster::*;
use proto::snapshot;

use crate::samples;

#[test]
fn snapshot_holds_the_catalogue_and_the_folders() {
    let mut persistent = samples::state().persistent().clone();
    persistent.externals = Externals {
        catalogue: "https://example.org".into(),
        folders: [samples::catalogue_and_folders::folder()].into(),
        default_network: None,
    };
    let state = State::restore(persistent);
    let read = snapshot::decode(&snapshot::encode(&state).flatten().collect::<Vec<u8>>()).expect("whole");
    assert_eq!(read.persistent(), state.persistent());
    assert_eq!(level::Level::level(read.persistent()), level::EXTERNALS);
}

#[test]
fn snapshot_holds_the_default_network_and_a_shutdown() {
    let mut persistent = samples::state().persistent().clone();
    let (cause, [begun, stopped, deadline]) = (ShutdownCause::MajorityEnds, [1, 2, 3].map(WallTime));
    persistent.externals.default_network = Name::new("lan").ok();
    persistent.power = Power {
        members: vec![LeavingMember { member: MemberId(1), action: PowerAction::Reboot }],
        nodes: vec![LeavingNode { node: NodeId(2), incarnation: Incarnation(3) }],
        majority_end: Some(PowerAction::PowerOff),
        shutdown: Some(Shutdown {
            cause,
            begun,
            deadline,
            stopped: Some(stopped),
            rebooted: vec![NodeId(4)],
            rebooting: Vec::new(),
        }),
    };
    let state = State::restore(persistent);
    let read = snapshot::decode(&snapshot::encode(&state).flatten().collect::<Vec<u8>>()).expect("whole");
    assert_eq!(read.persistent(), state.persistent());
    assert_eq!(level::Level::level(read.persistent()), level::SHUTDOWN);
}

#[test]
fn snapshot_holds_the_leases() {
    let mut persistent = samples::state().persistent().clone();
    let lease = samples::catalogue_and_folders::stored_lease(cluster::ContainerId(1));
    persistent.leases.insert(lease.grant.address, lease.into());
    let state = State::restore(persistent);
    let read = snapshot::decode(&snapshot::encode(&state).flatten().collect::<Vec<u8>>()).expect("whole");
    assert_eq!(read.persistent(), state.persistent());
    assert_eq!(level::Level::level(read.persistent()), level::MOVING_IN);
}
