//! Single cases of retention and choice. `tests/tests/backup_histories.rs` plays whole histories.

use std::sync::Arc;

use cluster::{Bootstrap, ClusterId, Keep, Name, Settings};

use super::choice::Living;
use super::*;
use proto::v1;

const HOUR_MS: i64 = 3_600_000;

fn state() -> State {
    State::bootstrap(Bootstrap { cluster: ClusterId(7), settings: Settings::default(), members: Vec::new() })
}

fn backup(id: &str, subject_id: &str, name: &str) -> Backup {
    let kind = if subject_id == "cluster" { BackupKind::Cluster } else { BackupKind::Container };
    let (id, subject_id, name, cluster_id) = (id.into(), subject_id.into(), name.into(), ClusterId(7).to_string());
    Backup { id, subject_id, name, cluster_id, kind: kind.into(), ..Backup::default() }
}

fn choose(listed: &[Backup], kind: BackupKind, name: &str) -> Result<String, String> {
    let (repository, schedule, maintenance) = (Arc::default(), Default::default(), Default::default());
    let (state, target) = (
        state(),
        BackupTarget {
            name: Name::new("vault").expect("a name"),
            repository,
            schedule,
            maintenance,
            pins: Arc::default(),
        },
    );
    let chosen = Living::of(&state, &target).choose(listed, kind, name);
    chosen.map(|it| it.backup.id.clone()).map_err(|problem| problem.message.into())
}

#[test]
fn rules_count_calendar_periods_and_keep_the_oldest_while_there_are_too_few() {
    // 2027-01-04 is a Monday.
    let monday = 20_822 * 24;
    let at =
        |hours: i64| Backup { taken_unix_ms: (monday + hours) * HOUR_MS, ..backup(&hours.to_string(), "c1", "web") };
    let listed = [1, 0, -1, -2, -72, -73, -74, -900].map(at);
    let kept = |keep| {
        let expired = retention::expired(&listed, &listed[0].cluster_id, keep, u64::MAX);
        listed.iter().map(|it| &*it.id).filter(|id| !expired.contains(id)).collect::<Vec<_>>().join(" ")
    };
    let none = Keep::default();
    assert_eq!(kept(none), "1 0 -1 -2 -72 -73 -74 -900");
    assert_eq!(kept(Keep { last: 1, hourly: 2, ..none }), "1 0");
    assert_eq!(kept(Keep { daily: 4, ..none }), "1 -1 -72 -73");
    assert_eq!(kept(Keep { weekly: 2, ..none }), "1 -1");
    assert_eq!(kept(Keep { monthly: 2, ..none }), "1 -73");
    assert_eq!(kept(Keep { yearly: 3, ..none }), "1 -73 -900");
    let since = listed[3].taken_unix_ms.unsigned_abs();
    let expired = retention::expired(&listed, &listed[0].cluster_id, Keep { last: 1, ..none }, since);
    assert_eq!(expired, ["-72", "-73", "-74", "-900"], "the last days stay whole");
    assert_eq!(retention::expired(&listed, "other", Keep { last: 1, ..none }, u64::MAX), [""; 0]);
}

#[test]
fn torn_and_repaired_backups_do_not_push_out_the_last_consistent_one() {
    let mut listed = ["torn", "repaired", "whole", "old"].map(|id| backup(id, "c1", "web"));
    (listed[0].smeared, listed[1].repaired) = (true, true);
    let keep = Keep { last: 1, ..Keep::default() };
    assert_eq!(retention::expired(&listed, &listed[0].cluster_id, keep, u64::MAX), ["repaired", "old"]);
    assert_eq!(Histories::of(&listed).consistent_ids()["torn"], "whole");
    listed.iter_mut().for_each(|it| it.repaired = true);
    assert_eq!(retention::expired(&listed, &listed[0].cluster_id, keep, u64::MAX), ["whole", "old"], "after a copy");
}

#[test]
fn name_of_several_deleted_containers_is_refused_with_the_candidates() {
    let listed = [backup("3", "c2", "web"), backup("2", "c1", "shop"), backup("1", "c1", "web")];
    assert_eq!(choose(&listed[1..], BackupKind::Container, "web").as_deref(), Ok("2"), "it follows the rename");
    let refusal = choose(&listed, BackupKind::Container, "web").expect_err("two had that name");
    assert!(refusal.contains("backup 3 of") && refusal.contains("(c1, deleted)"), "{refusal}");
}

#[test]
fn manifest_is_chosen_only_among_one_other_cluster() {
    let of = |cluster: &str| Backup {
        cluster_id: cluster.into(),
        cluster_name: "prod".into(),
        ..backup(cluster, "cluster", "manifest")
    };
    let listed = [backup("own", "cluster", "manifest"), of("rehearsal"), of("real")];
    assert_eq!(choose(&listed[..2], BackupKind::Cluster, "").as_deref(), Ok("rehearsal"));
    let refusal = choose(&listed, BackupKind::Cluster, "").expect_err("two clusters");
    assert!(refusal.contains("(cluster prod real)") && refusal.contains("(cluster prod rehearsa)"), "{refusal}");
}

#[test]
fn restored_container_and_disk_without_a_backup_of_their_own_come_back_from_their_origins() {
    let old = Backup { cluster_id: "old".into(), disks: vec!["data".into()], ..backup("1a2b3c4d", "c3", "web") };
    let listed = [Backup { taken_unix_ms: 9, ..backup("manifest", "cluster", "manifest") }, old];
    let (web, data) = (
        v1::ContainerSpec { name: "web".into(), ..Default::default() },
        v1::Disk { name: "data".into(), ..Default::default() },
    );
    let origins = [("c9".into(), "old/c3".into()), ("d8".into(), "1a2b3c4d".into())].into();
    let saved = v1::SavedDefinition {
        cluster_id: listed[0].cluster_id.clone(),
        manifest: Some(v1::Manifest { containers: vec![web], disks: vec![data], ..Default::default() }),
        container_ids: [("web".into(), "c9".into())].into(),
        disk_ids: [("data".into(), 8)].into(),
        cluster: Some(v1::SavedCluster { origins, ..Default::default() }),
        stopped: Vec::new(),
    };
    let plan = cluster_plan::plan(&saved, &listed[0], &listed);
    assert_eq!([plan.containers[0].backup, plan.disks[0].backup], [Some(&listed[1]); 2]);
}
