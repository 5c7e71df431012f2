//! Stored data reads back as it was, in this version and every later one: round trips, and frozen bytes.

use crate::samples;

use std::collections::BTreeMap;

use cluster::agent::{Heartbeat, HeartbeatReply, ToAgent, ToLeader};
use cluster::{RequestId, SessionId};
use proptest::prelude::*;
use prost::Message;
use proto::convert::{ConvertError, Fault, request};
use proto::{log, snapshot, wire};

/// Returns name and bytes of each frozen line.
fn frozen() -> BTreeMap<&'static str, &'static str> {
    let lines = include_str!("frozen/log.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_once(' ').expect("name and bytes")).collect()
}

/// Returns the fields of `oneof command` in log.proto.
fn command_fields() -> Vec<&'static str> {
    let text = include_str!("../../quorate/wire/v1/log.proto");
    let (_, oneof) = text.split_once("oneof command {").expect("the commands");
    let (oneof, _) = oneof.split_once('}').expect("their end");
    oneof.lines().filter_map(|line| line.split_whitespace().nth(1)).collect()
}

#[test]
fn every_command_has_the_bytes_it_always_had() {
    let frozen = frozen();
    let mut missing = String::new();
    for (name, entry) in samples::entries() {
        let bytes = hex::encode(log::encode(&entry));
        match frozen.get(name.as_str()) {
            Some(before) => assert_eq!(&bytes, before, "{name}: logs of older versions would be read differently"),
            None => missing.push_str(&format!("{name} {bytes}\n")),
        }
    }
    assert!(missing.is_empty(), "add to tests/border/frozen/log.txt, and never change a line of it:\n{missing}");
}

#[test]
fn every_frozen_entry_still_reads_as_what_it_meant() {
    let samples: BTreeMap<String, _> = samples::entries().into_iter().collect();
    for (name, bytes) in frozen() {
        let entry =
            log::decode(&hex::decode(bytes).expect("hexadecimal")).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(Some(&entry), samples.get(name), "{name}");
    }
}

#[test]
fn no_command_is_without_frozen_bytes() {
    let fields = command_fields();
    assert!(fields.len() >= 30, "{fields:?}");
    for field in fields {
        // The bytes of a sample depend on its name, so that stays when a field is renamed.
        let field = match field {
            "externals" => "site",
            "site" => "site_change",
            field => field,
        };
        let found = frozen().keys().any(|name| name.split('.').next() == Some(field));
        assert!(found, "{field} has no line in tests/border/frozen/log.txt");
    }
}

#[test]
fn what_a_newer_version_wrote_is_refused_not_guessed() {
    let (_, entry) = samples::entries().remove(0);
    let mut message = wire::LogEntry::from(&entry);
    message.feature_level = proto::FEATURE_LEVEL + 1;
    let error = log::decode(&message.encode_to_vec()).expect_err("too new");
    assert!(error.to_string().starts_with(&format!("feature_level: is {}", proto::FEATURE_LEVEL + 1)), "{error}");
    message.feature_level = 0;
    assert!(log::decode(&message.encode_to_vec()).is_err());
    // A command that this version does not know decodes as none.
    let unknown = [&[0x08, 0x01][..], &[0xfa, 0x3f, 0x00]].concat();
    let error = log::decode(&unknown).expect_err("an unknown command");
    assert!(error.to_string().starts_with("command: is required"), "{error}");
}

#[test]
fn errors_name_the_field() {
    let (_, entry) = samples::entries().into_iter().find(|(name, _)| name == "assign.0").expect("there is one");
    let mut message = wire::LogEntry::from(&entry);
    if let Some(wire::log_entry::Command::Assign(assign)) = &mut message.command
        && let Some(decision) = &mut assign.decision
    {
        decision.candidates[1].score.as_mut().expect("a score").role = 77;
    }
    let error = log::decode(&message.encode_to_vec()).expect_err("no such role");
    assert!(error.to_string().starts_with("command.decision.candidates[1].score.role: value 77"), "{error}");
}

#[test]
fn a_snapshot_holds_everything_and_is_written_the_same_twice() {
    let state = samples::state();
    let bytes: Vec<u8> = snapshot::encode(&state).flatten().collect();
    for piece in [1, 7, 4_096, bytes.len()] {
        let mut reader = snapshot::Reader::new();
        bytes.chunks(piece).for_each(|piece| reader.push(piece).expect("sound"));
        let read = reader.finish().expect("whole");
        assert_eq!(read.persistent(), state.persistent());
        assert_eq!(read.hash(), state.hash());
        assert_eq!(snapshot::encode(&read).flatten().collect::<Vec<u8>>(), bytes);
    }
}

#[test]
fn a_snapshot_cut_short_anywhere_is_refused() {
    let bytes: Vec<u8> = snapshot::encode(&samples::state()).flatten().collect();
    // Every length near both ends, where header and end record are, and one in seventeen between.
    let ends = (0..bytes.len()).filter(|end| end % 17 == 0 || *end < 300 || bytes.len() - end < 100);
    for end in ends {
        assert!(snapshot::decode(&bytes[..end]).is_err(), "{end} of {} bytes were taken for all", bytes.len());
    }
    let more = [&bytes[..], &[0]].concat();
    assert!(snapshot::decode(&more).is_err(), "bytes after the end were ignored");
}

#[test]
fn the_snapshot_reads_as_it_always_did() {
    let frozen = include_str!("frozen/snapshot.txt").trim();
    let written = hex::encode(snapshot::encode(&samples::state()).flatten().collect::<Vec<u8>>());
    assert_eq!(written, frozen, "snapshots of older versions would be read differently");
    let read =
        snapshot::decode(&hex::decode(frozen).expect("hexadecimal")).expect("snapshots of older versions can be read");
    assert_eq!(read.persistent(), samples::state().persistent());
}

#[test]
fn what_agents_and_members_say_survives_the_way() {
    let beat = samples::heartbeat();
    assert_eq!(Heartbeat::try_from(wire::Heartbeat::from(&beat)), Ok(beat));
    for reply in samples::heartbeat_replies() {
        assert_eq!(HeartbeatReply::try_from(wire::HeartbeatReply::from(&reply)), Ok(reply));
    }
    for said in samples::to_leader() {
        assert_eq!(ToLeader::try_from(wire::FromAgent::from(&said)), Ok(said));
    }
    for said in samples::to_agent().into_iter().chain(samples::area_jobs()) {
        assert_eq!(ToAgent::try_from(wire::ToAgent::from(&said)), Ok(said));
    }
}

#[test]
fn voters_out_of_order_are_refused() {
    let reply = samples::heartbeat_replies().remove(0);
    let mut message = wire::HeartbeatReply::from(&reply);
    if let Some(wire::heartbeat_reply::Answer::Acknowledged(identity)) = &mut message.answer {
        identity.voters.reverse();
    }
    let error = HeartbeatReply::try_from(message).expect_err("majorities are counted over them");
    assert_eq!((error.fault, error.field.as_str()), (Fault::Invalid, "acknowledged.voters"));
}

#[test]
fn request_ids_name_a_session_and_a_number() {
    let uuid = 0x0199_c3a0_7a51_7e0c_b4a2_5f0f_6f1c_9b1e_u128;
    let of = |sequence| Ok::<_, ConvertError>(RequestId { session: SessionId(uuid), sequence, fingerprint: 0 });
    assert_eq!(request::request_id("0199c3a0-7a51-7e0c-b4a2-5f0f6f1c9b1e/17"), of(17));
    assert_eq!(request::request_id("0199C3A07A517E0CB4A25F0F6F1C9B1E"), of(0));
    assert_eq!(request::request_id(&format!("{}", of(17).expect("an id"))), of(17), "the id as shown is an id");
    let bad = [
        "",
        "x",
        "0199c3a0-7a51-4e0c-b4a2-5f0f6f1c9b1e",
        "0199c3a0-7a51-7e0c-b4a2-5f0f6f1c9b1e/",
        "0199c3a0-7a51-7e0c-b4a2-5f0f6f1c9b1e/-1",
        "0199c3a0-7a51-7e0c-b4a2-5f0f6f1c9b1e/+1",
        "0199c3a0-7a51-7e0c-b4a2-5f0f6f1c9b1e/18446744073709551616",
        "0199c3a0-7a517-e0c-b4a2-5f0f6f1c9b1e",
        "0199c3a0-7a51-7e0c-b4a2-5f0f6f1c9b1e-",
    ];
    for bad in bad {
        assert_eq!(request::request_id(bad).expect_err(bad).field, "request_id");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    /// Damaged bytes give an error or a value, never a panic, and a value is what its bytes say.
    #[test]
    fn damaged_entries_never_panic(pick in any::<prop::sample::Index>(), at in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let entries = samples::entries();
        let mut bytes = log::encode(&pick.get(&entries).1);
        let at = at.index(bytes.len());
        bytes[at] = byte;
        if let Ok(entry) = log::decode(&bytes) {
            // An entry that raises the level is written at that level, which this version may not read.
            let is_too_new = matches!(entry.command, cluster::Command::RaiseLevel { level } if level > proto::FEATURE_LEVEL);
            prop_assert_eq!(log::decode(&log::encode(&entry)).ok(), (!is_too_new).then_some(entry));
        }
    }

    #[test]
    fn a_changed_byte_in_a_snapshot_never_makes_another_state(at in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let state = samples::state();
        let mut bytes: Vec<u8> = snapshot::encode(&state).flatten().collect();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        if let Ok(read) = snapshot::decode(&bytes) {
            prop_assert_eq!(read.persistent(), state.persistent());
        }
    }

    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = log::decode(&bytes);
        let _ = snapshot::decode(&bytes);
    }
}

/// A cluster that was never recovered writes the same bytes as before. The state of a recovered one needs a version
/// that knows about recovery.
#[test]
fn a_recovered_state_is_read_whole_and_says_what_it_takes_to_read_it() {
    use cluster::apply::recovery::{Recovery, recover};
    use cluster::{FenceCause, Generation, LogsRead};

    let state = samples::state();
    let survivor = state.members().next().expect("a member").clone();
    let level = |state: &cluster::State| {
        let first = proto::snapshot::encode(state).next().expect("a header");
        let record = wire::SnapshotRecord::decode_length_delimited(first).expect("a record").record;
        match record {
            Some(wire::snapshot_record::Record::Header(header)) => header.feature_level,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(level(&state), 1);
    for logs in [LogsRead::Majority, LogsRead::Fewer] {
        let generation = Generation { number: state.generation().number + 1, id: 0x9e };
        let recovery = Recovery { generation, survivor: survivor.clone(), term: 9, logs };
        let recovered = recover(&state, &recovery).expect("a later generation");
        assert_eq!(level(&recovered), proto::level::RECOVERY);
        let bytes = proto::snapshot::encode(&recovered).fold(Vec::new(), |all, piece| [all, piece.to_vec()].concat());
        let read = proto::snapshot::decode(&bytes).expect("read");
        assert_eq!((read.hash(), read.generation()), (recovered.hash(), generation));
    }
    let bytes = |logs| wire::FenceCause::from(&FenceCause::Recovered { logs }).encode_to_vec();
    assert_eq!((bytes(LogsRead::Majority), bytes(LogsRead::Fewer)), (vec![0x30, 1], vec![0x30, 2]));
}

/// These fields came after the first logs. Left out, they have their default; set, they come back.
#[test]
fn how_a_template_is_run_comes_back_from_the_log() {
    let (_, mut entry) = samples::entries().into_iter().find(|(name, _)| name == "register_template.0").expect("there");
    let cluster::Command::RegisterTemplate { bytes, defaults, .. } = &mut entry.command else { panic!("{entry:?}") };
    *bytes = 412 << 20;
    *defaults = std::sync::Arc::new(cluster::TemplateDefaults {
        command: ["/init".into(), "--loud".into()].into(),
        environment: std::sync::Arc::new([("LANG".to_owned(), "C".to_owned())].into()),
        working_dir: "/srv".into(),
        ..Default::default()
    });
    assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
    let cluster::Command::RegisterTemplate { origin, .. } = &mut entry.command else { panic!("it was one") };
    *origin = "http://registry.example/debian:12".into();
    assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
    assert_eq!(wire::LogEntry::from(&entry).feature_level, proto::level::TEMPLATE_REPLICATION);
    let cluster::Command::RegisterTemplate { architecture, .. } = &mut entry.command else { panic!("it was one") };
    *architecture = "aarch64".into();
    assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
    assert_eq!(wire::LogEntry::from(&entry).feature_level, proto::level::CAPACITY);
}

/// Older members read that the container runs.
#[test]
fn who_is_not_well_runs_to_those_who_know_no_more() {
    use cluster::command::{Report, Reported};
    let what = Reported::Unready { fault: "ping: no answer".into(), ready_for: cluster::Span::seconds(9) };
    let report = Report { container: cluster::ContainerId(3), epoch: cluster::Epoch(4), what };
    let said = wire::Report::from(&report);
    assert_eq!(Report::try_from(said.clone()).expect("reads"), report);
    let runs = Reported::Observed(cluster::Observed::Running);
    let older = wire::Report { unready: String::new(), ready_for_ns: 0, ..said };
    assert_eq!(Report::try_from(older).expect("reads").what, runs);
    assert_eq!(proto::level::plain(report.clone(), proto::level::BUDGETS).what, runs);
    assert_eq!(proto::level::plain(report.clone(), proto::level::CAPACITY), report);
}

/// An agent that cannot read a probe ignores the probe, not the whole order.
#[test]
fn what_a_system_is_asked_comes_back_and_older_agents_see_the_rest() {
    use cluster::{PacedProbe, ProbeKind, Span};
    let paced = |what| PacedProbe { what, every: Span::seconds(1), timeout: Span::seconds(1) };
    let probes = [paced(ProbeKind::Ping), paced(ProbeKind::Boot)].into();
    let health = cluster::Probing { probes, grace: Span::seconds(9), failures: 2, recheck: Default::default() };
    let said = wire::HealthPolicy::from(&health);
    assert_eq!((said.probes.len(), said.later.len()), (1, 1));
    assert_eq!(cluster::Probing::try_from(said).expect("reads"), health);
}

#[test]
fn the_layers_of_a_container_come_back_and_ask_for_their_level() {
    let (_, mut entry) = samples::entries().into_iter().find(|(name, _)| name == "create_container.0").expect("there");
    let cluster::Command::CreateContainer { spec, .. } = &mut entry.command else { panic!("{entry:?}") };
    std::sync::Arc::make_mut(spec).application_templates = [samples::name("web"), samples::name("shop")].into();
    let written = log::encode(&entry);
    assert_eq!(log::decode(&written).expect("reads"), entry);
    assert_eq!(wire::LogEntry::from(&entry).feature_level, proto::level::SYSTEM);
    let layered = |said: &ToAgent| match said {
        ToAgent::Desired(set) => {
            let mut set = (**set).clone();
            let wanted = std::sync::Arc::make_mut(&mut set.specs[0].1);
            wanted.applications = [wanted.template.clone(), wanted.template.clone()].into();
            Some(ToAgent::Desired(std::sync::Arc::new(set)))
        }
        _ => None,
    };
    let order = samples::to_agent().iter().find_map(layered).expect("there is a desired set");
    assert_eq!(ToAgent::try_from(wire::ToAgent::from(&order)).expect("reads"), order);
}

#[test]
fn what_a_container_is_given_of_its_node_comes_back_and_asks_for_its_level() {
    let (_, mut entry) = samples::entries().into_iter().find(|(name, _)| name == "create_container.0").expect("there");
    let cluster::Command::CreateContainer { spec, .. } = &mut entry.command else { panic!("{entry:?}") };
    let plain = std::sync::Arc::clone(spec);
    type Change = fn(&mut cluster::ContainerSpec);
    let changes: [(Change, u32); 7] = [
        (|spec| spec.io_weight = cluster::IO_WEIGHT_MAX, proto::level::PORTS_AND_USERS),
        (|spec| spec.user_namespace = true, proto::level::PORTS_AND_USERS),
        (|spec| spec.privileges = cluster::Privileges::System, proto::level::PRIVILEGES),
        (|spec| spec.fuse = true, proto::level::PRIVILEGES),
        (|spec| spec.pids_max = cluster::PIDS_MAX_HIGHEST, proto::level::TEMPLATE_REPLICATION),
        (|spec| spec.ssh_keys = ["ssh-ed25519 AAAA me".into()].into(), proto::level::ACCESS),
        (|spec| spec.pause_max = cluster::Span::seconds(2), cluster::level::REHEARSALS),
    ];
    for (change, level) in changes {
        let mut changed = cluster::ContainerSpec::clone(&plain);
        change(&mut changed);
        let cluster::Command::CreateContainer { spec, .. } = &mut entry.command else { panic!("it was one") };
        *spec = std::sync::Arc::new(changed.clone());
        assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
        assert_eq!(wire::LogEntry::from(&entry).feature_level, level);
    }
}

#[test]
fn where_templates_are_comes_back_and_so_does_who_is_refused_for_it() {
    use cluster::Rejection;
    use std::sync::Arc;
    let names = |names: &[&str]| names.iter().map(|text| samples::name(text)).collect();
    let templates =
        cluster::StorageTemplates { seen: cluster::Revision(9), present: names(&["a", "b"]), damaged: names(&["c"]) };
    let by_storage =
        [(samples::name("fast"), cluster::StorageTemplates::default()), (samples::name("shared"), templates)].into();
    let templates = cluster::Inventory { by_storage: Arc::new(by_storage) };
    let report = Arc::new(cluster::NodeReport { templates, ..samples::report() });
    let said = ToLeader::Finds { incarnation: cluster::Incarnation(20), report };
    assert_eq!(ToLeader::try_from(wire::FromAgent::from(&said)).expect("reads"), said);

    let hex = "ab".repeat(32);
    let watched = |name: &str, digest: String, path: String| cluster::agent::WatchedTemplate {
        name: samples::name(name),
        digest: digest.into(),
        path: path.into(),
        registered: cluster::Revision(7),
    };
    let templates = vec![
        watched("by-hand", String::new(), "templates/by-hand".into()),
        watched("elsewhere", format!("sha256:{hex}"), "somewhere/else".into()),
        watched("imported", format!("sha256:{hex}"), cluster::Template::imported_path(&hex)),
    ];
    let watching = |said: &ToAgent| match said {
        ToAgent::Desired(set) => {
            let watch = cluster::agent::Watch { templates: templates.clone(), ..(*set.watch).clone() };
            Some(ToAgent::Desired(Arc::new(cluster::agent::DesiredSet { watch: Arc::new(watch), ..(**set).clone() })))
        }
        _ => None,
    };
    let order = samples::to_agent().iter().find_map(watching).expect("there is a desired set");
    assert_eq!(ToAgent::try_from(wire::ToAgent::from(&order)).expect("reads"), order);

    let (template, storage) = (samples::name("a"), samples::name("shared"));
    for reason in [
        Rejection::TemplateMissing { template: template.clone(), storage: storage.clone() },
        Rejection::TemplateDamaged { template, storage },
        Rejection::AgentTooOld,
    ] {
        let (_, mut entry) = samples::entries().into_iter().find(|(name, _)| name == "assign.0").expect("there");
        let cluster::Command::Assign { decision, .. } = &mut entry.command else { panic!("{entry:?}") };
        decision.rejections = [cluster::RejectionCount { reason, nodes: 1, examples: [].into() }].into();
        assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
        assert_eq!(wire::LogEntry::from(&entry).feature_level, proto::level::SYSTEM);
    }
}

/// Members of two versions work together until something new is used.
#[test]
fn entries_and_snapshots_ask_for_no_higher_level_than_they_need() {
    let level_of = |entry: &cluster::Entry| wire::LogEntry::from(entry).feature_level;
    for (name, mut entry) in samples::entries() {
        let since = match entry.command {
            _ if name.starts_with("set_never_paused") => cluster::level::V0_7,
            _ if name.starts_with("mirror_encryption") => cluster::level::TUNNELS,
            _ if name.starts_with("san") => cluster::level::SAN,
            _ if name.starts_with("mirror_disk") => cluster::level::WAYS_BACK,
            _ if name.starts_with("site_change") || (5..=8).any(|number| name == format!("network.{number}")) => {
                cluster::level::SITE
            }
            _ if name.starts_with("network.") => cluster::level::MOVING_IN,
            _ if (8..=11).any(|number| name == format!("repair.{number}")) => cluster::level::SAFE_ACTIONS,
            _ if (12..=15).any(|number| name == format!("repair.{number}")) => cluster::level::V0_7,
            _ if name.starts_with("repair") => cluster::level::REPAIRS,
            _ if name.starts_with("oidc") => cluster::level::OIDC,
            _ if name.starts_with("power") => cluster::level::SHUTDOWN,
            cluster::Command::ReportNode { .. }
            | cluster::Command::RegisterNetwork { .. }
            | cluster::Command::RemoveNetwork { .. } => proto::level::SYSTEM,
            cluster::Command::ResetBudget { .. } | cluster::Command::Hold { .. } => proto::level::SYSTEM,
            cluster::Command::Unhold { .. } | cluster::Command::FailOver { .. } => proto::level::SYSTEM,
            cluster::Command::SetHealth { .. } => proto::level::SYSTEM,
            cluster::Command::ApplyContainer { .. } => proto::level::SYSTEM,
            cluster::Command::BeginJob { .. } | cluster::Command::CloneContainer { .. } => proto::level::SYSTEM,
            cluster::Command::ImportContainer { .. } => proto::level::SYSTEM,
            cluster::Command::NoteTemplateBrought(_) | cluster::Command::TryAgain { .. } => {
                proto::level::TEMPLATE_REPLICATION
            }
            cluster::Command::Work(_) | cluster::Command::Group(_) => cluster::level::GROUPS,
            cluster::Command::Service { .. } => proto::level::BALANCE,
            cluster::Command::Disk { .. } => cluster::level::DISKS,
            _ if (9..=14).any(|number| name == format!("mirror.{number}")) => cluster::level::DISK_FAULTS,
            cluster::Command::ConfigureStorage { .. } => cluster::level::DISK_FAULTS,
            cluster::Command::Mirror { .. } => cluster::level::VOLUMES,
            cluster::Command::Notification(_) => cluster::level::NOTIFICATIONS,
            cluster::Command::Rebalance(_) | cluster::Command::Update(_) => cluster::level::REBALANCE,
            _ if ["site", "rename", "lease", "move_in"].iter().any(|it| name.starts_with(it)) => {
                cluster::level::EXTERNALS
            }
            _ if name == "typed_reason" => cluster::level::REASONS,
            _ if ["backup.10", "backup.11", "backup.12"].contains(&&*name) => cluster::level::BACKUP_RECORDS,
            _ if (13..=16).any(|number| name == format!("backup.{number}")) => cluster::level::WAYS_BACK,
            cluster::Command::Backup(_) => cluster::level::BACKUPS,
            cluster::Command::RaiseLevel { level } => level,
            cluster::Command::Excuse { .. } => proto::level::BUDGETS,
            cluster::Command::MoveBy { .. } => cluster::level::MIGRATION,
            cluster::Command::RetryStart { .. } => proto::level::DEFAULTS,
            cluster::Command::SetAccount { .. }
            | cluster::Command::RemoveAccount { .. }
            | cluster::Command::AddToken { .. }
            | cluster::Command::RemoveToken { .. }
            | cluster::Command::AddJoinToken(_)
            | cluster::Command::RemoveJoinToken { .. }
            | cluster::Command::SetAuthorities(_)
            | cluster::Command::Join(_)
            | cluster::Command::SetResources { .. } => proto::level::ACCESS,
            _ => 1,
        };
        assert_eq!(level_of(&entry), since, "{name} has been there since then");
        if let cluster::Command::RegisterTemplate { bytes, .. } = &mut entry.command {
            *bytes = 1;
            assert_eq!(level_of(&entry), proto::level::TEMPLATES, "{name} says what the first level does not know");
        }
    }
    let header_of = |state: &cluster::State| {
        let bytes: Vec<u8> = snapshot::encode(state).flatten().collect();
        let record = wire::SnapshotRecord::decode_length_delimited(&bytes[..]).expect("a record").record;
        let Some(wire::snapshot_record::Record::Header(header)) = record else { panic!("{record:?}") };
        assert_eq!(snapshot::decode(&bytes).expect("sound").hash(), state.hash());
        header.feature_level
    };
    let state = samples::state();
    assert_eq!(header_of(&state), 1);
    let mut persistent = state.persistent().clone();
    let (name, template) =
        persistent.templates.iter().next().map(|(name, it)| (name.clone(), it.clone())).expect("one");
    persistent.templates.insert(name, std::sync::Arc::new(cluster::Template { bytes: 1, ..(*template).clone() }));
    assert_eq!(header_of(&cluster::State::restore(persistent)), proto::level::TEMPLATES);
    let mut persistent = state.persistent().clone();
    persistent.node_reports.extend([samples::kept_report()]);
    assert_eq!(header_of(&cluster::State::restore(persistent)), proto::level::SYSTEM);
    // The spec of the current epoch, after the spec has changed.
    let mut persistent = state.persistent().clone();
    let (id, container) = persistent.containers.iter().next().map(|(id, it)| (*id, it.clone())).expect("one");
    let begun_as = Some(std::sync::Arc::new(samples::spec()));
    persistent.containers.insert(id, std::sync::Arc::new(cluster::Container { begun_as, ..(*container).clone() }));
    let changed = cluster::State::restore(persistent);
    assert_eq!(header_of(&changed), proto::level::SYSTEM);
    assert!(changed.hash() != state.hash(), "members that differ in it differ");
}

/// Jobs and snapshots came later: they survive the round trip, change the hash and need their level.
#[test]
fn snapshots_and_jobs_come_back_and_ask_for_their_level() {
    use cluster::{Container, Epoch, Order, Placement, Snapshot, State, WallTime};
    use std::sync::Arc;
    let state = samples::state();
    let templates = ["debian", "shop"].map(samples::name).into();
    let kept = Snapshot {
        name: samples::name("before"),
        epoch: Epoch(3),
        taken: WallTime(4),
        templates,
        bytes: 5,
        is_smeared: false,
        replaced: None,
    };
    let changes = samples::jobs().map(|job| (Some(Arc::new(job)), Vec::new()));
    for (job, snapshots) in changes.into_iter().chain([(None, vec![kept])]) {
        let mut persistent = state.persistent().clone();
        let mut container = Container::clone(persistent.containers.values().next().expect("one"));
        (container.job, container.snapshots) = (job, snapshots.into());
        persistent.containers.insert(container.id, Arc::new(container));
        let changed = State::restore(persistent);
        assert_ne!(changed.hash(), state.hash());
        let bytes: Vec<u8> = snapshot::encode(&changed).flatten().collect();
        let record = wire::SnapshotRecord::decode_length_delimited(&bytes[..]).expect("a record").record;
        let Some(wire::snapshot_record::Record::Header(header)) = record else { panic!("{record:?}") };
        assert_eq!(header.feature_level, proto::level::SYSTEM);
        assert_eq!(snapshot::decode(&bytes).expect("sound").persistent(), changed.persistent());
    }
    let assigned = state.containers().find_map(|container| container.assignment()).expect("one is assigned");
    let placement = Placement::Assigned(cluster::Assignment { order: Order::Job, ..assigned.clone() });
    let wired = wire::Placement::from(&placement);
    assert_eq!(Placement::try_from(wired).expect("reads"), placement);
}

/// These came with reports of nodes. No entry of the first level has any of them.
#[test]
fn what_came_after_the_first_level_comes_back_and_asks_for_its_own() {
    use cluster::{Command, Entry, NodeId, Rejection, RejectionCount, StorageKind, Trigger};
    let (disks, fault) = (samples::name("disks"), "it hangs".into());
    let triggers = [
        Trigger::StorageLost { from: NodeId(4), storage: disks.clone() },
        Trigger::GivenUp { on: NodeId(6) },
        Trigger::FailoverAsked,
        Trigger::Failed { on: NodeId(7), what: cluster::StoredReason::old("exit code 1") },
    ];
    let reasons = [
        Rejection::StorageLost { storage: disks.clone(), fault },
        Rejection::AreaElsewhere { storage: disks.clone(), home: NodeId(5) },
    ];
    let recorded = samples::entries().into_iter().find_map(|(_, entry)| match entry.command {
        Command::RecordUnplaceable { container, decision } => Some((container, decision, entry.at)),
        _ => None,
    });
    let (container, decision, at) = recorded.expect("there is one");
    let none = cluster::Decision { rejections: [].into(), trigger: Trigger::Created, ..(*decision).clone() };
    let with = |decision| Command::RecordUnplaceable { container, decision: Box::new(decision) };
    let count = |reason: Rejection| RejectionCount { reason, nodes: 1, examples: [NodeId(2)].into() };
    let local = StorageKind::Local { path: "/srv/disks".into() };
    let mut commands = vec![Command::RegisterStorage { name: disks.clone(), kind: local }];
    commands.extend(triggers.map(|trigger| with(cluster::Decision { trigger, ..none.clone() })));
    commands
        .extend(reasons.map(|reason| with(cluster::Decision { rejections: [count(reason)].into(), ..none.clone() })));
    for command in commands {
        let entry = Entry { at, request: None, actor: None, command };
        assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
        assert_eq!(wire::LogEntry::from(&entry).feature_level, proto::level::SYSTEM, "{entry:?}");
    }
}

/// Older versions always stored a budget, the usual one if none was set. So the usual budget is read as not set. To
/// insist on it takes members that know the difference.
/// Budgets and holds came after the first snapshots: a state with any of them survives the round trip and needs its
/// level.
#[test]
fn failure_history_comes_back_and_asks_for_its_level() {
    use cluster::{Budget, Container, Failover, FailureHistory, NodeId, Placement, State, Status, Unplaced, WallTime};
    use std::sync::Arc;
    let state = samples::state();
    let failure_history = FailureHistory {
        failovers: vec![Failover { from: NodeId(3), at: WallTime(4) }],
        failures: 5,
        not_before: WallTime(6),
        on_trial: true,
        lost_nodes: vec![NodeId(7), NodeId(8)],
        hold: Some("repair".into()),
        start_retries: 0,
    };
    let given_up = Unplaced::GivenUp { on: NodeId(9), reason: cluster::StoredReason::old("3 restarts") };
    let changes: [&dyn Fn(&mut Container); 3] = [
        &|it| it.failure_history = Some(Arc::new(failure_history.clone())),
        &|it| it.placement = Placement::Unplaced { since: cluster::Revision(10), reason: given_up.clone() },
        &|it| Arc::make_mut(&mut it.spec).failover = Budget { max: Some(0), period: Some(cluster::Span(11)) },
    ];
    let mut changed: Vec<cluster::PersistentState> = changes
        .iter()
        .map(|change| {
            let mut persistent = state.persistent().clone();
            let mut container = Container::clone(persistent.containers.values().next().expect("one"));
            change(&mut container);
            persistent.containers.insert(container.id, Arc::new(container));
            persistent
        })
        .collect();
    let mut persistent = state.persistent().clone();
    let (id, status) = persistent.statuses.iter().next().map(|(id, it)| (*id, Status::clone(it))).expect("one");
    persistent.statuses.insert(id, Arc::new(Status { started: WallTime(12), ..status }));
    changed.push(persistent);
    let mut persistent = state.persistent().clone();
    persistent.settings = Arc::new(cluster::Settings { carrier_guard: false, ..(*persistent.settings).clone() });
    changed.push(persistent);
    for persistent in changed {
        let changed = State::restore(persistent);
        assert_ne!(changed.hash(), state.hash());
        let bytes: Vec<u8> = snapshot::encode(&changed).flatten().collect();
        let record = wire::SnapshotRecord::decode_length_delimited(&bytes[..]).expect("a record").record;
        let Some(wire::snapshot_record::Record::Header(header)) = record else { panic!("{record:?}") };
        assert_eq!(header.feature_level, proto::level::SYSTEM);
        let read = snapshot::decode(&bytes).expect("sound");
        assert_eq!((read.persistent(), read.hash()), (changed.persistent(), changed.hash()));
    }
}
