//! Fields that came with cover for lost nodes: they survive the round trip, and older members do not get what they
//! would ignore.

use prost::Message;
use proto::{log, snapshot, wire};

use super::samples;

/// Anti-affinity groups and their effects on nodes need the level that brought them.
#[test]
fn groups_that_are_kept_apart_come_back_and_ask_for_their_level() {
    use cluster::{AntiAffinity, Command, Rejection, RejectionCount};
    let group = samples::name("db");
    let mut changed = 0;
    for (_, entry) in samples::entries() {
        let apart = AntiAffinity { group: group.clone(), strictly: true };
        let command = match entry.command {
            Command::CreateContainer { spec, annotations, desired }
                if !spec.is_protected && spec.moves != cluster::Moves::Restart =>
            {
                let spec = cluster::ContainerSpec { apart: [apart].into(), ..(*spec).clone() };
                Command::CreateContainer { spec: spec.into(), annotations, desired }
            }
            Command::RecordUnplaceable { container, mut decision } => {
                let reason = Rejection::TooClose { group: group.clone() };
                decision.rejections = [RejectionCount { reason, nodes: 1, examples: [].into() }].into();
                Command::RecordUnplaceable { container, decision }
            }
            Command::Assign { container, after, node, incarnation, mut decision }
                if !decision.candidates.is_empty() =>
            {
                let mut candidates = decision.candidates.to_vec();
                (candidates[0].1.same_node, candidates[0].1.same_domain) = (1, 2);
                decision.candidates = candidates.into();
                Command::Assign { container, after, node, incarnation, decision }
            }
            _ => continue,
        };
        let entry = cluster::Entry { command, ..entry };
        assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
        assert_eq!(wire::LogEntry::from(&entry).feature_level, proto::level::CAPACITY, "{entry:?}");
        changed += 1;
    }
    assert!(changed >= 3, "{changed}");
}

/// Older members would ignore the setting and get another state.
#[test]
fn losses_that_are_tolerated_ask_for_their_level() {
    use cluster::{Command, Settings, SettingsChange, State, WallTime};
    let change = SettingsChange { tolerated_losses: Some(0), ..SettingsChange::default() };
    let command = Command::UpdateSettings { settings: Box::new(change) };
    let entry = cluster::Entry { at: WallTime(1), request: None, actor: None, command };
    assert_eq!(wire::LogEntry::from(&entry).feature_level, proto::level::CAPACITY);
    assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
    let mut persistent = samples::state().persistent().clone();
    persistent.settings = Settings { tolerated_losses: 2, ..(*persistent.settings).clone() }.into();
    let state = State::restore(persistent);
    let bytes: Vec<u8> = snapshot::encode(&state).flatten().collect();
    let record = wire::SnapshotRecord::decode_length_delimited(&bytes[..]).expect("a record").record;
    let Some(wire::snapshot_record::Record::Header(header)) = record else { panic!("{record:?}") };
    assert_eq!(header.feature_level, proto::level::CAPACITY);
    assert_eq!(snapshot::decode(&bytes).expect("sound").persistent(), state.persistent());
}

/// On a storage without overlay, a container that was started once keeps its copy of the templates. A change of
/// templates is refused there, not ignored.
#[test]
fn templates_of_a_copied_system_cannot_change() {
    use cluster::{AreaMethod, Epoch, KeptReport, NodeReport, Revision, State, StorageFinding};
    use proto::convert::{request::Mutation, view};
    let mut persistent = samples::state().persistent().clone();
    let state = State::restore(persistent.clone());
    let is_plain = |it: &&std::sync::Arc<cluster::Container>| it.epoch > Epoch(0) && it.snapshots.is_empty();
    let there = state.containers().find(is_plain).expect("one was started").clone();
    let other = state.templates().find(|it| it.name != there.spec.template).expect("there are several").name.clone();
    let sample = state.templates().next().expect("there are some");
    for name in there.spec.templates() {
        persistent
            .templates
            .insert(name.clone(), cluster::Template { name: name.clone(), ..(**sample).clone() }.into());
    }
    let with = |areas: AreaMethod, template: &cluster::Name| {
        let found = StorageFinding { areas, ..StorageFinding::default() };
        let storages = std::sync::Arc::new([(there.spec.storage.clone(), found)].into());
        let report = NodeReport { storages, ..NodeReport::default() }.into();
        let incarnation = cluster::Incarnation(1);
        let mut persistent = persistent.clone();
        let node = *persistent.nodes.keys().next().expect("there are nodes");
        persistent.node_reports.insert(node, KeptReport { incarnation, since: Revision(1), report }.into());
        let state = State::restore(persistent);
        let mut spec = view::container(&state, &there, |_| false).spec.expect("it has one");
        spec.template = template.to_string();
        // These fields name objects that the sample state does not have.
        (spec.possible_owners, spec.preferred_owners, spec.networks) = Default::default();
        let request = proto::v1::ApplyContainerRequest {
            spec: Some(spec),
            update_mask: vec!["*".into()],
            change_template: true,
            ..Default::default()
        };
        request.command(&state).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(with(AreaMethod::Copy, &there.spec.template), Ok(()));
    assert_eq!(with(AreaMethod::Overlay, &other), Ok(()));
    let refused = with(AreaMethod::Copy, &other).expect_err("it would change nothing");
    assert!(refused.contains("does not support overlays"), "{refused}");
}
