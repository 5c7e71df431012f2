//! Mirrors, Ceph and a SAN in the log, in snapshots and in orders.

use std::sync::Arc;

use cluster::agent::{DesiredSet, ToAgent, Watch};
use cluster::*;
use proto::{log, snapshot, wire};

use crate::samples::volumes::{kinds, mirror, watched};
use crate::samples::{self, name};

#[test]
fn new_kinds_of_storage_need_their_level() {
    for kind in kinds() {
        let command = Command::RegisterStorage { name: name("own"), kind };
        let entry = Entry { at: WallTime(1), request: None, actor: None, command };
        assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
        assert_eq!(wire::LogEntry::from(&entry).feature_level, level::VOLUMES);
    }
}

#[test]
fn snapshot_holds_mirrors() {
    let (mut persistent, mirror) = (samples::state().persistent().clone(), mirror());
    persistent.mirrors.insert((mirror.volume, mirror.storage.clone()), Arc::new(mirror));
    let state = State::restore(persistent);
    let read = snapshot::decode(&snapshot::encode(&state).flatten().collect::<Vec<u8>>()).expect("whole");
    assert_eq!(read.persistent(), state.persistent());
    assert_eq!(level::Level::level(read.persistent()), level::VOLUMES);
}

#[test]
fn snapshot_holds_luns() {
    for phase in [LunPhase::Surveying, LunPhase::TakingOver, LunPhase::Ready] {
        let mut persistent = samples::state().persistent().clone();
        persistent.feature_level = level::SAN;
        persistent.luns.insert(name("san"), Arc::new(samples::san::lun(phase)));
        let state = State::restore(persistent);
        let read = snapshot::decode(&snapshot::encode(&state).flatten().collect::<Vec<u8>>()).expect("whole");
        assert_eq!(read.persistent(), state.persistent());
    }
}

#[test]
fn order_holds_the_volumes_of_its_node() {
    let desired = |said| if let ToAgent::Desired(set) = said { Some(set) } else { None };
    let set = samples::to_agent().into_iter().find_map(desired).expect("there is a desired set");
    let watch = Arc::new(Watch { volumes: vec![watched()], luns: vec![samples::san::order()], ..(*set.watch).clone() });
    let order = ToAgent::Desired(Arc::new(DesiredSet { watch, ..(*set).clone() }));
    assert_eq!(ToAgent::try_from(wire::ToAgent::from(&order)).expect("reads"), order);
}

#[test]
fn mirror_keeps_its_work_and_its_damage() {
    let mut mirror = samples::volumes::mirror_at_work();
    (mirror.is_encrypted, mirror.is_switching) = (true, true);
    let copy = &mut mirror.copies[0];
    copy.disk = cluster::CopyDisk { mark: 7, stamp: 8, is_outdated: true };
    (copy.was_stale, copy.adopts) = (true, "ab-own/3-4".into());
    assert_eq!(Mirror::try_from(wire::Mirror::from(&mirror)).expect("reads"), mirror);
}

#[test]
fn snapshot_holds_deleted_containers() {
    let mut persistent = samples::state().persistent().clone();
    let kills = OomKills { epoch: Epoch(2), count: 3, at: WallTime(4), limit_bytes: 5, is_acknowledged: true };
    let (id, alive) = (ContainerId(40), Container::clone(&persistent.containers[&ContainerId(1)]));
    let deleted = DeletedContainer {
        container: Container { id, oom_kills: Some(kills.into()), deleted_by: Some("".into()), ..alive }.into(),
        at: WallTime(6),
        revision: Revision(7),
        digests: ["sha256:0".into()].into(),
        next_id: 41,
        mirror: None,
        discarded_on: [NodeId(1)].into(),
        removed_templates: Vec::new(),
        removed_storage: None,
        origins: Default::default(),
    };
    let removed_templates = persistent.templates.values().cloned().collect();
    let removed_storage = persistent.storages.values().next().cloned();
    let orphaned = DeletedContainer { removed_templates, removed_storage, ..deleted.clone() };
    for (deleted, needed) in [(deleted, level::REPAIRS), (orphaned, level::WAYS_BACK)] {
        // Only a cluster of that level keeps removed templates and storages.
        if needed == level::WAYS_BACK {
            persistent.feature_level = needed;
        }
        persistent.deleted.insert(id, deleted.into());
        let state = State::restore(persistent.clone());
        let read = snapshot::decode(&snapshot::encode(&state).flatten().collect::<Vec<u8>>()).expect("whole");
        assert_eq!(read.persistent(), state.persistent());
        assert_eq!(level::Level::level(read.persistent()), needed);
    }
}
