//! Accounts, tokens and authorities in snapshots, and the account that an entry names.

use std::sync::Arc;

use cluster::{State, WallTime};
use prost::Message;
use proto::{level, log, snapshot, wire};

use crate::samples;

#[test]
fn accounts_and_tokens_survive_a_snapshot_and_ask_for_their_level() {
    let mut persistent = samples::state().persistent().clone();
    let before = State::restore(persistent.clone());
    persistent.accounts = samples::accounts().into_iter().map(|it| (it.name.clone(), Arc::new(it))).collect();
    persistent.join_tokens = samples::join_tokens().into_iter().map(|it| (it.secret, Arc::new(it))).collect();
    persistent.authorities = Arc::new(samples::authorities());
    let state = State::restore(persistent);
    assert_ne!(state.hash(), before.hash());
    let bytes: Vec<u8> = snapshot::encode(&state).flatten().collect();
    let read = snapshot::decode(&bytes).expect("reads");
    assert_eq!((read.persistent(), read.hash()), (state.persistent(), state.hash()));
    let header = wire::SnapshotRecord::decode_length_delimited(&bytes[..]).expect("a header").record;
    let Some(wire::snapshot_record::Record::Header(header)) = header else { panic!("{header:?}") };
    assert_eq!(header.feature_level, level::ACCESS);
}

#[test]
fn oidc_and_its_people_survive_a_snapshot_and_stay_out_of_backups() {
    let mut persistent = samples::state().persistent().clone();
    let accounts = samples::accounts().into_iter().chain([samples::oidc::account()]);
    persistent.accounts = accounts.map(|it| (it.name.clone(), Arc::new(it))).collect();
    persistent.oidc = Some(Arc::new(samples::oidc::oidc()));
    assert_eq!(cluster::level::Level::level(&persistent), cluster::level::OIDC);
    persistent.feature_level = cluster::level::OIDC;
    let state = State::restore(persistent);
    let bytes: Vec<u8> = snapshot::encode(&state).flatten().collect();
    let read = snapshot::decode(&bytes).expect("reads");
    assert_eq!((read.persistent(), read.hash()), (state.persistent(), state.hash()));

    let saved = proto::convert::view::definitions::of_cluster(&state);
    assert!(!format!("{saved:?}").contains("id.example.org"));
    let names: Vec<String> = saved.cluster.expect("saved").accounts.into_iter().map(|it| it.name).collect();
    assert_eq!(names, ["admin", "metrics", "operator", "viewer"]);
}

#[test]
fn an_entry_names_who_asked_and_asks_for_the_level_that_reads_it() {
    let (_, mut entry) = samples::entries().into_iter().find(|(name, _)| name == "settle").expect("there");
    assert!(wire::LogEntry::from(&entry).feature_level < level::ACCESS);
    entry.actor = Some("alice".into());
    entry.at = WallTime(7);
    assert_eq!(wire::LogEntry::from(&entry).feature_level, level::ACCESS);
    assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
}
