//! Defaults for new containers: filled in when a request arrives, and kept in the settings.

use crate::samples;

use std::sync::Arc;

use cluster::{
    Command, Container, ContainerId, ContainerSpec, Entry, Resources, Revision, Settings, SettingsChange, State,
    Storage, StorageKind, WallTime,
};
use prost::Message;
use proto::convert::request::proposal;
use proto::{log, snapshot, v1, wire};

const ID: &str = "0199c3a0-7a51-7e0c-b4a2-5f0f6f1c9b1e/1";

fn bare(name: &str) -> v1::ContainerSpec {
    v1::ContainerSpec { name: name.into(), template: "template-0".into(), ..v1::ContainerSpec::default() }
}

fn created(state: &State, spec: v1::ContainerSpec) -> Result<ContainerSpec, String> {
    let request = v1::CreateContainerRequest { request_id: ID.into(), spec: Some(spec), desired: 0 };
    match proposal(request, state) {
        Ok((_, Command::CreateContainer { spec, .. })) => Ok((*spec).clone()),
        Ok((_, other)) => panic!("{other:?}"),
        Err(error) => Err(error.to_string()),
    }
}

fn with_storages(storages: &[(&str, bool)]) -> State {
    let mut persistent = samples::state().persistent().clone();
    persistent.storages = Default::default();
    for (name, is_local) in storages {
        let path = format!("/srv/{name}").into();
        let kind = if *is_local { StorageKind::Local { path } } else { StorageKind::Directory { path } };
        let storage = Storage::new(samples::name(name), kind, Revision(4));
        persistent.storages.insert(storage.name.clone(), Arc::new(storage));
    }
    State::restore(persistent)
}

#[test]
fn new_container_gets_what_its_request_leaves_out() {
    let mut persistent = samples::state().persistent().clone();
    let spec = created(&State::restore(persistent.clone()), bare("web")).expect("a template is enough");
    assert_eq!(spec.storage, samples::name("shared"));
    assert_eq!(spec.resources, Resources { cpu_millis: 1_000, memory_bytes: 512 << 20 });
    persistent.settings = Arc::new(Settings { container_memory_bytes: 2 << 30, ..(*persistent.settings).clone() });
    let half = v1::Resources { cpu_millis: 500, memory_bytes: 0 };
    let spec = created(&State::restore(persistent), v1::ContainerSpec { resources: Some(half), ..bare("web") });
    assert_eq!(spec.expect("good").resources, Resources { cpu_millis: 500, memory_bytes: 2 << 30 });
}

#[test]
fn storage_is_left_out_only_where_there_is_one_shared_storage() {
    let chosen = |storages: &[(&str, bool)]| created(&with_storages(storages), bare("web")).map(|spec| spec.storage);
    assert_eq!(chosen(&[("disks", true), ("nfs", false)]), Ok(samples::name("nfs")));
    let several = chosen(&[("nfs", false), ("nas", false)]).expect_err("there are two");
    assert!(several.starts_with("spec.storage: is required") && several.contains("nas, nfs"), "{several}");
    let local = chosen(&[("disks", true)]).expect_err("it would bind the container to a node");
    assert!(local.contains("only local ones: disks"), "{local}");
    let none = chosen(&[]).expect_err("there is none");
    assert!(none.contains("no storage is registered"), "{none}");
}

#[test]
fn existing_container_keeps_what_a_request_leaves_out() {
    let state = samples::state();
    let mut persistent = state.persistent().clone();
    let there = Container::clone(state.container(ContainerId(1)).expect("one"));
    persistent.settings = Arc::new(Settings { container_memory_bytes: 2 << 30, ..(*persistent.settings).clone() });
    let name = there.spec.name.to_string();
    let (spec, update_mask) = (Some(bare(&name)), vec!["*".to_owned()]);
    let request = v1::ApplyContainerRequest {
        request_id: ID.into(),
        spec,
        update_mask,
        change_template: true,
        ..Default::default()
    };
    let (_, command) = proposal(request, &State::restore(persistent)).expect("a good request");
    let Command::ApplyContainer { spec, .. } = command else { panic!("{command:?}") };
    assert_eq!((spec.resources, &spec.storage), (there.spec.resources, &there.spec.storage));
}

#[test]
#[cfg(feature = "services")]
fn fields_outside_a_mask_are_kept_only_at_the_revision_that_they_were_read_at() {
    let state = samples::state();
    let there = state.container(ContainerId(1)).expect("one");
    let condition = |name: &str, if_revision| {
        let (spec, mut update_mask) =
            (Some(bare(name)), proto::convert::mask::known_fields("quorate.v1.ContainerSpec"));
        update_mask.retain(|path| path != "priority");
        let request = v1::ApplyContainerRequest {
            request_id: ID.into(),
            spec,
            update_mask,
            if_revision,
            change_template: true,
            ..Default::default()
        };
        match proposal(request, &state).expect("a good request").1 {
            Command::ApplyContainer { if_revision, .. } => if_revision,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(condition(there.spec.name.as_str(), None), Some(there.created.max(there.revised)));
    assert_eq!(condition(there.spec.name.as_str(), Some(0)), Some(Revision(0)));
    assert_eq!(condition("new", None), Some(Revision(0)));
}

#[test]
#[cfg(feature = "services")]
fn oidc_mask_keeps_the_other_fields_unless_the_issuer_changes() {
    let request = |issuer: &str, ca: &str, mask: &[&str]| v1::SetOidcRequest {
        request_id: ID.into(),
        provider: Some(v1::OidcProvider { issuer: issuer.into(), ca: ca.into(), ..Default::default() }),
        update_mask: mask.iter().map(ToString::to_string).collect(),
    };
    let mut persistent = samples::state().persistent().clone();
    let provider = proto::convert::request::oidc_provider(&request("https://one.test", "kept", &[])).expect("good");
    persistent.oidc = Some(Arc::new(cluster::Oidc { provider, mappings: Default::default() }));
    let state = State::restore(persistent);
    let after = |request| proto::convert::request::oidc_provider_after(request, &state).map(|it| it.ca.to_string());
    assert_eq!(after(request("", "outdated", &["scopes"])), Ok("kept".to_owned()));
    assert_eq!(after(request("https://one.test", "", &["issuer"])), Ok("kept".to_owned()));
    assert_eq!(after(request("https://two.test", "", &["issuer"])), Ok(String::new()));
    after(request("https://one.test", "", &[])).expect_err("an empty mask");
}

/// Older members would ignore the setting and get another state.
#[test]
fn changed_defaults_survive_the_round_trip_and_need_their_level() {
    let change = SettingsChange { container_cpu_millis: Some(250), ..SettingsChange::default() };
    let entry = Entry {
        at: WallTime(1),
        request: None,
        actor: None,
        command: Command::UpdateSettings { settings: Box::new(change) },
    };
    assert_eq!(wire::LogEntry::from(&entry).feature_level, proto::level::DEFAULTS);
    assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
    let mut persistent = samples::state().persistent().clone();
    persistent.settings = Arc::new(Settings { container_memory_bytes: 1 << 30, ..(*persistent.settings).clone() });
    let state = State::restore(persistent);
    let bytes: Vec<u8> = snapshot::encode(&state).flatten().collect();
    let record = wire::SnapshotRecord::decode_length_delimited(&bytes[..]).expect("a record").record;
    let Some(wire::snapshot_record::Record::Header(header)) = record else { panic!("{record:?}") };
    assert_eq!(header.feature_level, proto::level::DEFAULTS);
    assert_eq!(snapshot::decode(&bytes).expect("sound").persistent(), state.persistent());
}

#[test]
fn usual_budgets_stand_for_those_that_are_left_out() {
    use cluster::{Budget, Command, ContainerSpec, Limit, RestartPolicy};
    let (_, entry) =
        crate::samples::entries().into_iter().find(|(name, _)| name == "create_container.0").expect("there");
    let Command::CreateContainer { spec, annotations, desired } = entry.command else { panic!("{:?}", entry.command) };
    let with = |restarts: Budget, failover: Budget| {
        let restart = RestartPolicy { budget: restarts, ..spec.restart };
        let spec = ContainerSpec { restart, failover, ..(*spec).clone() };
        let command = Command::CreateContainer { spec: spec.into(), annotations: annotations.clone(), desired };
        cluster::Entry { at: entry.at, request: None, actor: None, command }
    };
    let usual = |limit: Limit| Budget { max: limit.max, period: Some(limit.period) };
    let left_out = with(Budget::default(), Budget::default());
    let insists = with(usual(Limit::RESTARTS), usual(Limit::FAILOVERS));
    for (entry, level) in [(&left_out, 1), (&insists, proto::level::BUDGETS)] {
        assert_eq!(proto::wire::LogEntry::from(entry).feature_level, level);
        assert_eq!(&proto::log::decode(&proto::log::encode(entry)).expect("reads"), entry);
    }
    assert_eq!(proto::level::made_plain(insists.command), left_out.command);
}
