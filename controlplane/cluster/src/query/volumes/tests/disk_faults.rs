//! Tests the queue of syncs, verifications, repairs and the count of disk room, with agents that take tasks.

use super::*;
use crate::StorageSettings;
use crate::model::mirror::CopyUsage;
use crate::model::mirror_work::{BlockVersion, CopyStep, CopyTaskResult, SyncStage};

const DAY: Span = Span::seconds(24 * 60 * 60);

fn recent_cluster(nodes: usize) -> TestCluster {
    let mut story = cluster(&vec![""; nodes]);
    N[1..=nodes].iter().for_each(|node| has_disk(&mut story, *node, 50, ""));
    story
}

/// The disk has 100 GiB, of which 2 are its floor.
fn has_disk(story: &mut TestCluster, node: NodeId, free_gib: u64, fault: &str) {
    let (bytes_total, bytes_free) = (100 * GIB, free_gib * GIB);
    let finding = StorageFinding { bytes_total, bytes_free, fault: fault.into(), ..StorageFinding::default() };
    let storages = Arc::new([(name("own"), finding)].into());
    let report = Arc::new(NodeReport { storages, feature_level: level::DISK_FAULTS, ..NodeReport::default() });
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
}

fn about(id: ContainerId, command: MirrorCommand) -> Command {
    Command::Mirror { volume: id.into(), storage: name("own"), command }
}

fn configure(story: &mut TestCluster, settings: StorageSettings) {
    story.done(Command::ConfigureStorage { name: name("own"), kind: None, settings });
}

/// Does what the leader's loop does, and returns the volumes whose turn has come.
fn start_due(story: &mut TestCluster) -> Vec<ContainerId> {
    let due = due_work(&story.state, story.now, &Default::default());
    let due: Vec<_> = due.into_iter().map(|(mirror, command)| (ContainerId(mirror.volume.0), command)).collect();
    due.iter().for_each(|(id, command)| _ = story.done(about(*id, command.clone())));
    due.into_iter().map(|(id, _)| id).collect()
}

/// Answers the tasks of the mirror until none is due. With `differs`, each node has its own version of one block.
fn work_off(story: &mut TestCluster, id: ContainerId, differs: bool) {
    while let Some(task) = mirror(story, id).work.due_task().cloned() {
        let is_found = differs && matches!(task.step, CopyStep::Compare | CopyStep::Save | CopyStep::Confirm);
        let blocks = Vec::from_iter(is_found.then_some(BlockVersion {
            offset: 4096,
            node: task.node,
            digest: Some(task.node.0),
        }));
        let result = CopyTaskResult { number: task.number, end: task.part.end, blocks, ..CopyTaskResult::default() };
        reports(story, id, task.node, |finding| finding.result = Some(Arc::new(result)));
    }
}

fn queue_sync(story: &mut TestCluster, id: ContainerId) {
    work_off(story, id, false);
    says(story, id, current(story, id)[0], CopyState::Ready, Some(MirrorAsk::Open));
    work_off(story, id, false);
}

pub(super) fn catch_up(story: &mut TestCluster, id: ContainerId) {
    queue_sync(story, id);
    start_due(story);
    work_off(story, id, false);
    sync(story, id);
    assert!(mirror(story, id).is_whole());
}

fn run_synced(story: &mut TestCluster, spec: ContainerSpec) -> ContainerId {
    let id = story.run(spec);
    catch_up(story, id);
    id
}

fn nodes_of(story: &TestCluster, id: ContainerId) -> Vec<NodeId> {
    mirror(story, id).copies.iter().map(|copy| copy.node).collect()
}

#[test]
fn two_syncs_run_at_a_time_and_the_lowest_priority_waits() {
    let mut story = recent_cluster(2);
    let all = [("low", 1), ("high", 900), ("middle", 500)];
    let [low, high, middle] = all.map(|(text, priority)| story.run(ContainerSpec { priority, ..mirrored(text) }));
    [low, high, middle].into_iter().for_each(|id| queue_sync(&mut story, id));
    assert_eq!([start_due(&mut story), start_due(&mut story)], [vec![high, middle], vec![]]);
    queue_sync(&mut story, low);
    assert!(!mirror(&story, low).is_open);
    work_off(&mut story, high, false);
    sync(&mut story, high);
    assert_eq!(start_due(&mut story), [low]);
}

#[test]
fn syncs_that_never_connect_give_up_their_places() {
    let mut story = recent_cluster(2);
    let all = [("low", 1), ("high", 900), ("middle", 500)];
    let [low, high, middle] = all.map(|(text, priority)| story.run(ContainerSpec { priority, ..mirrored(text) }));
    [low, high, middle].into_iter().for_each(|id| queue_sync(&mut story, id));
    start_due(&mut story).into_iter().for_each(|id| work_off(&mut story, id, false));
    let mut failing = FailingSyncs::default();
    let due_after_15_s = |_| {
        failing.observe(&story.state, story.now);
        let due = due_work(&story.state, story.now, &failing);
        let due: Vec<ContainerId> = due.iter().map(|(mirror, _)| ContainerId(mirror.volume.0)).collect();
        story.pass(Span::seconds(15));
        due
    };
    assert_eq!([0, 1, 2, 3].map(due_after_15_s), [vec![], vec![], vec![], vec![low]]);
}

#[test]
fn verification_is_monthly_and_takes_one_volume_at_a_time() {
    let mut story = recent_cluster(2);
    let both = ["web", "db"].map(|text| run_synced(&mut story, mirrored(text)));
    (0..29).for_each(|_| story.pass(DAY));
    assert_eq!(start_due(&mut story), []);
    (0..2).for_each(|_| story.pass(DAY));
    for id in both {
        assert_eq!([start_due(&mut story), start_due(&mut story)], [vec![id], vec![]]);
        work_off(&mut story, id, false);
        assert!(mirror(&story, id).work.verification.ended.is_some());
    }
    configure(&mut story, StorageSettings { verify_every: Some(Span::ZERO), ..StorageSettings::default() });
    (0..40).for_each(|_| story.pass(DAY));
    assert_eq!((start_due(&mut story), alarms(&story.state, &|_| false)), (vec![], vec![]));
}

#[test]
fn difference_outlasts_a_sync_until_an_operator_chooses() {
    let mut story = recent_cluster(2);
    let web = run_synced(&mut story, mirrored("web"));
    let keep = |keeps| about(web, MirrorCommand::Repair { keeps, accepts_loss: false });
    assert!(story.refused(keep(N[1])).to_string().contains("no damage of web is known"));
    find_difference(&mut story, web);
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    catch_up(&mut story, web);
    assert_alarm(&story, "the copies of web differ in 1 block (from byte 4096); both versions are saved");

    assert!(story.refused(keep(N[2])).to_string().contains("stop it"));
    story.done(keep(N[1]));
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    catch_up(&mut story, web);
    assert_eq!(alarms(&story.state, &|_| false), []);
}

#[test]
fn move_gives_up_a_copy_only_after_a_clean_verification() {
    for differs in [false, true] {
        let mut story = recent_cluster(3);
        let web = run_synced(&mut story, mirrored("web"));
        story.done(Command::SetNodeIntent { node: N[2], intent: IntentOrder::Cordon });
        story.done(Command::SetNodeIntent { node: N[1], intent: IntentOrder::Drain });
        story.plan();
        start_due(&mut story);
        assert_eq!(mirror(&story, web).work.sync, SyncStage::Queued);
        work_off(&mut story, web, differs);
        start_due(&mut story);
        assert_eq!(mirror(&story, web).work.sync, if differs { SyncStage::Queued } else { SyncStage::Running });
    }
}

#[test]
fn node_in_maintenance_keeps_its_copy() {
    let mut story = recent_cluster(3);
    let web = run_synced(&mut story, mirrored("web"));
    story.done(Command::SetNodeIntent { node: N[2], intent: IntentOrder::Maintenance });
    story.plan();
    story.lose(N[2]);
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    story.pass(DAY);
    story.plan();
    assert_eq!(nodes_of(&story, web), [N[1], N[2]]);
    assert_alarm(&story, "its node keeps the copy during its maintenance");
}

#[test]
fn lost_copy_is_replaced_only_where_its_content_fits() {
    let mut story = recent_cluster(3);
    let web = run_synced(&mut story, ContainerSpec { disk_bytes: 40 * GIB, ..mirrored("web") });
    story.lose(N[2]);
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    reports(&mut story, web, N[1], |finding| finding.usage = CopyUsage { bytes: 30 * GIB, seconds_left: 0 });
    story.pass(DAY);
    for (free_gib, second) in [(31, N[2]), (33, N[3])] {
        has_disk(&mut story, N[3], free_gib, "");
        story.plan();
        assert_eq!(nodes_of(&story, web), [N[1], second]);
    }
}

#[test]
fn overcommit_is_named_and_can_be_refused() {
    let mut story = recent_cluster(2);
    let large = |text| ContainerSpec { disk_bytes: 30 * GIB, ..mirrored(text) };
    let storage = |story: &TestCluster| Arc::clone(story.state.storage(&name("own")).expect("it is there"));
    run_synced(&mut story, large("web"));
    assert_eq!(space::overcommit(&story.state, &storage(&story)), None);
    run_synced(&mut story, large("db"));
    let found = space::overcommit(&story.state, &storage(&story)).expect("60 GiB are more than 48");
    assert!(found.contains("on node-1, where there is space for 48"), "{found}");
    assert_eq!(space::refusal_of_size(&story.state, &storage(&story), None, GIB), None);
    configure(&mut story, StorageSettings { allows_overcommit: Some(false), ..StorageSettings::default() });
    assert!(space::refusal_of_size(&story.state, &storage(&story), None, GIB).is_some());
}

#[test]
fn primary_gives_up_a_peer_whose_disk_hangs() {
    let mut story = recent_cluster(2);
    let web = run_synced(&mut story, mirrored("web"));
    let is_peer_up = |story: &TestCluster| watched(&story.state, N[1])[0].mirror.as_ref().expect("a mirror").is_peer_up;
    assert!(is_peer_up(&story));
    has_disk(&mut story, N[2], 50, "it does not answer");
    assert!(!is_peer_up(&story));
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    assert_alarm(&story, "its disk is lost: it does not answer");
}

fn find_difference(story: &mut TestCluster, id: ContainerId) {
    story.done(about(id, MirrorCommand::Verify));
    start_due(story);
    work_off(story, id, true);
}

#[test]
fn stale_copy_can_replace_a_damaged_one_but_a_renewed_copy_has_no_version() {
    let mut story = recent_cluster(2);
    let web = run_synced(&mut story, mirrored("web"));
    find_difference(&mut story, web);
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    let promote = about(web, MirrorCommand::AcceptLoss { node: N[2] });
    assert!(story.refused(promote.clone()).to_string().contains("stop it"));
    story.done(Command::SetDesired { container: web, desired: Desired::Stopped });
    story.close(web, End::Stopped);
    story.done(promote);
    assert_eq!(current(&story, web), [N[2]]);

    says(&mut story, web, N[1], CopyState::Unknown, Some(MirrorAsk::Renew));
    catch_up(&mut story, web);
    assert_alarm(&story, "a copy was replaced since");
    let refusal = story.refused(about(web, MirrorCommand::Repair { keeps: N[1], accepts_loss: false }));
    assert!(refusal.to_string().contains("no version of its own"));
}

#[test]
fn half_a_verification_allows_no_repair_and_a_request_starts_it_anew() {
    let mut story = recent_cluster(2);
    let web = run_synced(&mut story, mirrored("web"));
    find_difference(&mut story, web);
    story.done(about(web, MirrorCommand::VerifyNextPart));
    while let Some(task) = mirror(&story, web).work.task {
        let result = CopyTaskResult { number: task.number, end: GIB / 2, ..CopyTaskResult::default() };
        reports(&mut story, web, task.node, |finding| finding.result = Some(Arc::new(result)));
    }
    let refusal = story.refused(about(web, MirrorCommand::Repair { keeps: N[1], accepts_loss: false }));
    assert!(refusal.to_string().contains("wait for the end of its verification"));
    assert_eq!(start_due(&mut story), [web]);
    story.done(about(web, MirrorCommand::Verify));
    work_off(&mut story, web, false);
    let verification = mirror(&story, web).work.verification;
    assert_eq!((verification.is_requested, verification.position), (true, 0));
}

#[test]
fn device_of_an_older_mirror_gets_one_block_more() {
    let mut story = recent_cluster(2);
    let web = run_synced(&mut story, mirrored("web"));
    let new = mirror(&story, web);
    story.state.put_mirror(Mirror { bytes: GIB, ..new.clone() });
    story.plan();
    assert_eq!([new.bytes, mirror(&story, web).bytes], [GIB + 4096; 2]);
}

#[test]
fn sync_that_was_cut_off_is_verified() {
    for (loses_link, is_rebooted) in [(false, false), (false, true), (true, true)] {
        let mut story = recent_cluster(2);
        let web = story.run(mirrored("web"));
        says(&mut story, web, N[2], CopyState::Syncing(50), None);
        if loses_link {
            says(&mut story, web, N[2], CopyState::Unknown, None);
        }
        if is_rebooted {
            story.lose(N[2]);
            story.register(N[2], 99, true, crate::test_cluster::facts(8)).expect("it is back");
            has_disk(&mut story, N[2], 50, "");
        }
        catch_up(&mut story, web);
        assert_eq!(start_due(&mut story), Vec::from_iter(is_rebooted.then_some(web)));
    }
}

#[test]
fn pool_raises_an_alarm_above_90_percent() {
    let mut story = TestCluster::with_nodes(1);
    let [path, pool, user, config] = ["/srv", "containers", "quorate", "/etc/ceph/ceph.conf"].map(Arc::from);
    let kind = StorageKind::Rbd { path, bytes: GIB, pool, user, config };
    story.done(Command::RegisterStorage { name: name("own"), kind });
    has_disk(&mut story, N[1], 10, "");
    assert_eq!(alarms(&story.state, &|_| false), []);
    has_disk(&mut story, N[1], 9, "");
    assert_alarm(&story, "is over 90 % full");
}

#[test]
fn group_keeps_all_its_copies_while_one_is_damaged_and_the_drain_says_so() {
    for differs in [false, true] {
        let mut story = recent_cluster(3);
        story.done(Command::Group(GroupCommand::Add { group: name("shop"), spec: Arc::default() }));
        let group = Arc::new(GroupMember { group: name("shop"), after: "".parse().expect("none"), optional: false });
        let [db, web] = ["db", "web"]
            .map(|it| run_synced(&mut story, ContainerSpec { group: Some(group.clone()), ..mirrored(it) }));
        story.done(Command::SetNodeIntent { node: N[2], intent: IntentOrder::Cordon });
        story.done(Command::SetNodeIntent { node: N[1], intent: IntentOrder::Drain });
        story.plan();
        for (id, differs) in [(db, false), (web, differs)] {
            assert_eq!(start_due(&mut story), [id], "only its verification");
            work_off(&mut story, id, differs);
        }
        let (due, blockers) = (start_due(&mut story), planner::drain_blockers(&story.state, N[1]));
        assert_eq!((due.len(), blockers.len()), if differs { (0, 2) } else { (2, 0) });
        assert!(blockers.iter().all(|it| it.remedy.contains("storage repair --container web")), "{blockers:?}");
    }
}

#[test]
fn plan_warns_of_a_move_to_a_copy_that_differs() {
    let mut story = recent_cluster(2);
    let web = run_synced(&mut story, mirrored("web"));
    find_difference(&mut story, web);
    let command = Some(Command::SetNodeIntent { node: N[1], intent: IntentOrder::Drain });
    let question = Question { command, ..Question::default() };
    let plan = planner::foresee(&story.state, &planner::Observed::default(), story.now, &question).expect("a plan");
    assert!(plan.moves[0].note.contains("its copies are damaged"), "{plan:?}");
}

#[test]
fn verification_that_a_shutdown_cuts_off_raises_no_alarm_and_stays_requested() {
    let mut story = recent_cluster(2);
    let web = run_synced(&mut story, mirrored("web"));
    story.done(Command::SetDesired { container: web, desired: Desired::Stopped });
    story.close(web, End::Stopped);
    story.done(about(web, MirrorCommand::Verify));
    start_due(&mut story);
    let task = mirror(&story, web).work.task.expect("it has begun");
    let result = CopyTaskResult { number: task.number, fault: "not connected".into(), ..CopyTaskResult::default() };
    reports(&mut story, web, task.node, |finding| finding.result = Some(Arc::new(result)));
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Seal));
    assert_eq!((start_due(&mut story), alarms(&story.state, &|_| false)), (vec![], vec![]));
    assert!(mirror(&story, web).work.verification.is_requested);
}

#[test]
fn repair_gives_up_no_copy_that_could_not_be_made_anew() {
    let mut story = recent_cluster(2);
    let web = run_synced(&mut story, mirrored("web"));
    N[1..3].iter().for_each(|node| reports(&mut story, web, *node, |finding| finding.usage.bytes = GIB / 2));
    find_difference(&mut story, web);
    let repair = about(web, MirrorCommand::Repair { keeps: N[1], accepts_loss: false });
    has_disk(&mut story, N[2], 0, "");
    assert!(story.refused(repair.clone()).to_string().contains("node-2 would lose its copy"));
    has_disk(&mut story, N[2], 1, "");
    story.done(repair);
}

#[test]
fn replaced_copy_keeps_its_version_of_a_damaged_block() {
    let mut story = recent_cluster(3);
    let web = run_synced(&mut story, mirrored("web"));
    find_difference(&mut story, web);
    let lose_disk = |story: &mut TestCluster, node| {
        has_disk(story, node, 50, "it does not answer");
        says(story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
        story.pass(DAY);
        story.plan();
        assert_eq!(nodes_of(story, web), [N[1], N[3]]);
    };
    lose_disk(&mut story, N[2]);
    catch_up(&mut story, web);
    has_disk(&mut story, N[2], 50, "");
    lose_disk(&mut story, N[3]);
    let refusal = story.refused(about(web, MirrorCommand::Repair { keeps: N[2], accepts_loss: false }));
    assert!(refusal.to_string().contains("storage promote"), "{refusal}");
}
