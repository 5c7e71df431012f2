//! Tests the placement of copies and the moves between storages, with nodes that carry out every order at once.

mod disk_faults;
mod encryption;
mod moved_disks;
mod stalled;

use super::*;
use crate::command::{BackupCommand, DiskCommand, GroupCommand, RunEnd};
use crate::leader::update_steps;
use crate::model::container::{Desired, End, Observed, Order};
use crate::model::disk::{DiskMode, DiskSpec, DiskUse};
use crate::model::group::GroupMember;
use crate::model::mirror::{CopyState, MirrorAsk, MirrorFinding};
use crate::model::node::Role;
use crate::model::report::{NodeReport, StorageFinding};
use crate::model::storage::StorageKind;
use crate::model::time::Span;
use crate::planner::{self, Question};
use crate::query::backups::steps;
use crate::test_cluster::{GIB, TestCluster, name, spec};
use crate::{Command, IntentOrder, Reported, level};

const N: [NodeId; 4] = [NodeId(0), NodeId(1), NodeId(2), NodeId(3)];
const REPLACE_AFTER: Span = Span::seconds(600);

/// Nodes in these failure domains, with the storage `own`.
fn cluster(domains: &[&str]) -> TestCluster {
    let mut story = TestCluster::bare();
    let kind =
        StorageKind::Mirror { path: "/srv".into(), bytes: GIB, first_port: 20_000, replace_after: REPLACE_AFTER };
    story.done(Command::RegisterStorage { name: name("own"), kind });
    for domain in domains {
        let node = story.node(Role::Active, 8);
        let placed = Node { failure_domain: (*domain).into(), ..Node::clone(story.state.node(node).unwrap()) };
        story.state.put_node(placed);
        has_free(&mut story, node, 50);
    }
    story
}

fn has_free(story: &mut TestCluster, node: NodeId, percent: u64) {
    let finding = StorageFinding { bytes_total: 100 * GIB, bytes_free: percent * GIB, ..StorageFinding::default() };
    let storages = Arc::new([(name("own"), finding)].into());
    let report = Arc::new(NodeReport { storages, feature_level: level::VOLUMES, ..NodeReport::default() });
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
}

fn mirrored(text: &str) -> ContainerSpec {
    ContainerSpec { storage: name("own"), ..spec(text) }
}

fn mirror(story: &TestCluster, id: ContainerId) -> Mirror {
    Mirror::clone(story.state.mirror(id.into(), &name("own")).expect("it has one"))
}

fn current(story: &TestCluster, id: ContainerId) -> Vec<NodeId> {
    mirror(story, id).current().map(|copy| copy.node).collect()
}

fn says(story: &mut TestCluster, id: ContainerId, node: NodeId, state: CopyState, ask: Option<MirrorAsk>) {
    reports(story, id, node, |finding| (finding.state, finding.ask) = (state, ask));
}

/// Repeats the node's last report of its copy, with a change.
fn reports(story: &mut TestCluster, id: ContainerId, node: NodeId, change: impl FnOnce(&mut MirrorFinding)) {
    let (volume, storage, version) = (id.into(), name("own"), mirror(story, id).version);
    let (state, usage) = mirror(story, id).copy_on(node).map(|it| (it.state.clone(), it.usage)).unwrap_or_default();
    let (address, has_removed, ask, result) = Default::default();
    let mut finding = Box::new(MirrorFinding {
        volume,
        storage: storage.clone(),
        version,
        state,
        address,
        ask,
        has_removed,
        usage,
        result,
    });
    change(&mut finding);
    let command = MirrorCommand::Report { node, incarnation: story.incarnation(node), finding };
    story.done(Command::Mirror { volume, storage, command });
}

/// Brings the second copy up to date from the first.
fn sync(story: &mut TestCluster, id: ContainerId) {
    let source = current(story, id)[0];
    let target = mirror(story, id).peer_of(source).expect("it has two copies").node;
    says(story, id, source, CopyState::Ready, Some(MirrorAsk::Open));
    says(story, id, target, CopyState::Ready, None);
    says(story, id, source, CopyState::Ready, Some(MirrorAsk::Rejoined));
    story.plan();
}

fn run_whole(story: &mut TestCluster, text: &str) -> ContainerId {
    let id = story.run(mirrored(text));
    sync(story, id);
    id
}

#[track_caller]
fn assert_alarm(story: &TestCluster, words: &str) {
    let all = alarms(&story.state, &|_| false);
    assert!(matches!(&all[..], [only] if only.text.to_string().contains(words)), "{all:?}");
}

#[test]
fn volume_needs_flushes_while_a_copy_has_an_older_agent_or_a_hazard() {
    let mut story = cluster(&["a", "b"]);
    run_whole(&mut story, "web");
    for (node, feature_level, hazard, expected) in [
        (N[1], level::DISK_FAULTS, "", false),
        (N[2], level::DISK_FAULTS, "", true),
        (N[2], level::DISK_FAULTS, "it is on ZFS", false),
        (N[2], level::VOLUMES, "", false),
    ] {
        let storages = Arc::new([(name("own"), StorageFinding { hazard: hazard.into(), ..Default::default() })].into());
        let report = Arc::new(NodeReport { storages, feature_level, ..NodeReport::default() });
        story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
        let order = watched(&story.state, N[1]).pop().and_then(|volume| volume.mirror).expect("it has a copy");
        assert_eq!(order.copies_write_through, expected, "{node} at level {feature_level} with {hazard:?}");
    }
}

#[test]
fn copy_on_a_silent_node_is_not_called_current_and_no_port_is_blamed() {
    let mut story = cluster(&["a", "b"]);
    let web = run_whole(&mut story, "web");
    says(&mut story, web, N[2], CopyState::Unproven, None);
    assert_alarm(&story, "open TCP port 20000");
    let told = |silent| alarms(&story.state, &|node| node == silent)[0].text.to_string();
    assert_eq!(
        told(N[1]),
        "web has no copy that is known to be up to date (on node-1: was current when its node fell silent; \
         on node-2: waits to be compared with the other copy); check the silent machine"
    );
    assert_eq!(
        told(N[2]),
        "web has only one current copy, on node-1 (on node-2: was current when its node fell silent)"
    );
}

#[test]
fn update_may_repair_the_node_of_a_stale_copy_and_touches_no_other() {
    use crate::leader::update_steps::{LeaderView, Next};
    use crate::model::update::{UpdateCommand, UpdateOptions, UpdateStep};

    let mut story = cluster(&["a", "b"]);
    let web = run_whole(&mut story, "web");
    for node in [N[1], N[2]] {
        let known = NodeReport::clone(&story.state.node_report(node).unwrap().report);
        let report = Arc::new(NodeReport { has_update_program: true, ..known });
        story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
    }
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    let next = |story: &TestCluster| update_steps::next(&story.state, &LeaderView::default(), story.now).unwrap();
    let entered = |story: &TestCluster, node| story.state.updates().nodes[&node].entered;
    let advance = |story: &TestCluster, node, to| UpdateCommand::Advance {
        node,
        entered: entered(story, node),
        to,
        output: None,
    };
    let waits = Next::Wait("the copies on storage own".to_owned());
    let retry = |story: &mut TestCluster, node| {
        let options = UpdateOptions { step_max: Span::seconds(60), always_reboot: false, stop_blocked: false };
        story.done(Command::Update(UpdateCommand::Begin { nodes: [node].into(), options }));
        assert_eq!(next(story), waits);
        let fail = UpdateCommand::Fail {
            node,
            entered: entered(story, node),
            fault: crate::StoredReason::old("no DRBD"),
            output: None,
        };
        story.done(Command::Update(fail));
        story.done(Command::Update(UpdateCommand::Resume));
    };

    retry(&mut story, N[1]);
    assert_eq!(next(&story), waits, "that node has the only current copy");
    story.done(Command::Update(UpdateCommand::Abort));

    retry(&mut story, N[2]);
    assert_eq!(next(&story), Next::Propose(advance(&story, N[2], UpdateStep::Program)));
    for step in [UpdateStep::Program, UpdateStep::Draining] {
        story.done(Command::Update(advance(&story, N[2], step)));
    }
    assert_eq!(next(&story), Next::Propose(advance(&story, N[2], UpdateStep::Rebooting)));
    for step in [UpdateStep::Rebooting, UpdateStep::Settling] {
        story.done(Command::Update(advance(&story, N[2], step)));
    }
    story.pass(Span::seconds(5));
    assert_eq!(next(&story), waits);
}

#[test]
fn second_copy_goes_to_another_failure_domain_and_takes_over() {
    let mut story = cluster(&["a", "a", "b"]);
    let web = story.run(mirrored("web"));
    says(&mut story, web, N[3], CopyState::Syncing(40), None);
    assert_alarm(&story, "web has only one current copy, on node-1 (on node-3: catching up, 40 % done)");
    sync(&mut story, web);
    assert_eq!((current(&story, web), alarms(&story.state, &|_| false)), (vec![N[1], N[3]], vec![]));

    let question = Question { lose: [N[1]].into(), ..Question::default() };
    let forecast = planner::foresee(&story.state, &planner::Observed::default(), story.now, &question).unwrap();
    assert_eq!(forecast.moves.iter().map(|it| it.to).collect::<Vec<_>>(), [Some(N[3])]);
    story.lose(N[1]);
    story.plan();
    assert_eq!(story.on(web), Some(N[3]));
}

#[test]
fn shared_disk_keeps_its_copies_through_changes_until_it_is_removed() {
    let mut story = cluster(&["a", "b"]);
    let about = |command| Command::Disk { disk: name("pg"), command };
    let defined = |bytes| {
        let backing = Backing::Image { storage: name("own"), bytes };
        about(DiskCommand::Apply(Arc::new(DiskSpec { backing, mode: DiskMode::OneWriter, together: false })))
    };
    story.done(defined(GIB));
    let member = story.run(ContainerSpec { disks: [DiskUse::new(name("pg"), "/pg".into())].into(), ..mirrored("db") });
    let disk = ContainerId(story.state.disk(&name("pg")).unwrap().id.0);
    sync(&mut story, disk);
    let copies = mirror(&story, disk).copies;
    story.done(defined(2 * GIB));
    assert_eq!((copies.len(), mirror(&story, disk).copies), (2, copies.clone()));

    story.done(Command::SetDesired { container: member, desired: Desired::Deleted });
    story.close(member, End::Stopped);
    story.done(about(DiskCommand::Remove));
    assert_eq!(story.state.mirrors().count(), 0);
}

#[test]
fn stale_copy_counts_neither_for_the_reserve_nor_for_a_failover() {
    let mut story = cluster(&["", "", ""]);
    let web = run_whole(&mut story, "web");
    let bound = |story: &TestCluster| planner::capacity(&story.state).losses.iter().map(|loss| loss.bound).sum::<u32>();
    assert_eq!(bound(&story), 0);
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    assert_eq!(bound(&story), 1);

    let accept =
        Command::Mirror { volume: web.into(), storage: name("own"), command: MirrorCommand::AcceptLoss { node: N[2] } };
    assert!(story.refused(accept.clone()).to_string().contains("nothing needs to be lost"));
    story.lose(N[1]);
    says(&mut story, web, N[2], CopyState::Unproven, Some(MirrorAsk::Alone));
    story.plan();
    assert_eq!(story.on(web), None);
    assert_alarm(&story, "storage promote --container web --node node-2 --accept-data-loss");
    assert!(story.refused(Command::RemoveNode { node: N[1] }).to_string().contains("only current copy of web"));

    story.done(accept);
    story.plan();
    assert_eq!((story.on(web), current(&story, web)), (Some(N[2]), vec![N[2]]));
}

#[test]
fn move_to_a_third_node_waits_for_its_copy() {
    let mut story = cluster(&["", "", ""]);
    let web = run_whole(&mut story, "web");
    story.done(Command::SetNodeIntent { node: N[2], intent: IntentOrder::Cordon });
    story.done(Command::SetNodeIntent { node: N[1], intent: IntentOrder::Drain });
    story.plan();
    story.target_says(web, Reported::Prepared);
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    story.plan();
    assert!(matches!(story.order(web), Order::Prepare { target, .. } if target == N[3]));
    assert!(
        !watched(&story.state, N[2])[0].mirror.as_ref().unwrap().removes,
        "the old copy stays until the new one is whole"
    );

    sync(&mut story, web);
    story.close(web, End::Stopped);
    story.plan();
    assert_eq!((story.on(web), current(&story, web)), (Some(N[3]), vec![N[1], N[3]]));
    assert!(watched(&story.state, N[2])[0].mirror.as_ref().unwrap().removes);
}

/// Returns a group whose drain from node-1 waits for copies on node-3, while node-2 is cordoned.
fn group_on_its_way() -> (TestCluster, [ContainerId; 2]) {
    let mut story = cluster(&["", "", ""]);
    story.done(Command::Group(GroupCommand::Add { group: name("shop"), spec: Arc::default() }));
    let group = GroupMember { group: name("shop"), after: "".parse().unwrap(), optional: false };
    let members =
        ["db", "web"].map(|it| story.run(ContainerSpec { group: Some(group.clone().into()), ..mirrored(it) }));
    members.iter().for_each(|member| sync(&mut story, *member));
    assert_eq!(members.map(|member| current(&story, member)), [[N[1], N[2]]; 2]);
    story.done(Command::SetNodeIntent { node: N[2], intent: IntentOrder::Cordon });
    let drain = Command::SetNodeIntent { node: N[1], intent: IntentOrder::Drain };
    let question = Question { command: Some(drain.clone()), ..Question::default() };
    let forecast = planner::foresee(&story.state, &planner::Observed::default(), story.now, &question).unwrap();
    assert!(forecast.moves[0].note.contains("until then it has one copy"), "{forecast:?}");
    story.done(drain);
    story.plan();
    members.iter().for_each(|member| says(&mut story, *member, N[1], CopyState::Ready, Some(MirrorAsk::Alone)));
    story.plan();
    assert_eq!(target_of_group(&story), Some(N[3]));
    (story, members)
}

fn target_of_group(story: &TestCluster) -> Option<NodeId> {
    story.state.group(&name("shop")).unwrap().node
}

#[test]
fn group_whose_target_fails_during_the_sync_runs_on_and_gets_another() {
    let failures: [fn(&mut TestCluster, ContainerId); 3] = [
        |story, _| story.lose(N[3]),
        |story, member| says(story, member, N[3], CopyState::Failed("no disk".into()), None),
        |story, _| {
            story.lose(N[3]);
            story.done(Command::RemoveNode { node: N[3] });
        },
    ];
    for fail in failures {
        let (mut story, members) = group_on_its_way();
        fail(&mut story, members[0]);
        story.plan();
        assert_eq!(members.map(|member| story.order(member)), [Order::Run, Order::Run]);
        let blockers = planner::drain_blockers(&story.state, N[1]);
        assert!(blockers[0].text.contains("no node can take all of group shop"), "{blockers:?}");

        story.done(Command::SetNodeIntent { node: N[2], intent: IntentOrder::Uncordon });
        story.plan();
        assert_eq!(target_of_group(&story), Some(N[2]));
        for member in members {
            assert_eq!(story.order(member), Order::Run);
            says(&mut story, member, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
            sync(&mut story, member);
            assert_eq!(current(&story, member), [N[1], N[2]]);
        }
        assert!(matches!(story.order(members[0]), Order::Stop { .. }));
    }
}

#[test]
fn group_whose_target_is_lost_stays_where_it_runs_or_at_least_gets_second_copies() {
    let (mut story, members) = group_on_its_way();
    story.lose(N[3]);
    story.pass(REPLACE_AFTER);
    story.plan();
    assert_eq!(members.map(|member| mirror(&story, member).peer_of(N[1]).unwrap().node), [N[2]; 2]);
    story.done(Command::SetNodeIntent { node: N[1], intent: IntentOrder::Return });
    story.plan();
    assert_eq!((target_of_group(&story), story.order(members[0])), (Some(N[1]), Order::Run));
    let outlook = crate::query::moves::outlook(&story.state, story.container(members[0]));
    assert!(matches!(outlook, crate::query::moves::Method::Restart { reason } if reason.to_string().contains("group")));
}

#[test]
fn copy_of_a_node_that_stays_away_is_made_anew_where_there_is_room() {
    let mut story = cluster(&["", "", ""]);
    let web = run_whole(&mut story, "web");
    story.lose(N[2]);
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    let nodes_after = |story: &mut TestCluster, span| {
        story.pass(span);
        story.plan();
        mirror(story, web).copies.iter().map(|copy| copy.node).collect::<Vec<_>>()
    };
    assert_eq!(nodes_after(&mut story, Span::seconds(599)), [N[1], N[2]]);
    has_free(&mut story, N[3], 4);
    assert_eq!(nodes_after(&mut story, REPLACE_AFTER), [N[1], N[2]]);
    assert!(
        alarms(&story.state, &|_| false)[1]
            .text
            .to_string()
            .contains("the disk of node-3 for storage own is nearly full")
    );
    has_free(&mut story, N[3], 6);
    assert_eq!(nodes_after(&mut story, Span::ZERO), [N[1], N[3]]);
}

#[test]
fn lost_files_are_made_anew_only_under_a_new_name() {
    let mut story = cluster(&["", ""]);
    let web = run_whole(&mut story, "web");
    let order = |story: &TestCluster| watched(&story.state, N[2]).remove(0).mirror.unwrap();
    let (before, missing) = (order(&story), || CopyState::Failed("its files are missing".into()));
    says(&mut story, web, N[2], missing(), Some(MirrorAsk::Renew));
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    assert!(!order(&story).is_fresh && order(&story).secret != before.secret);
    says(&mut story, web, N[2], missing(), Some(MirrorAsk::Renew));
    assert!(order(&story).is_fresh && order(&story).own.unwrap().born > before.own.unwrap().born);
}

fn lead(story: &mut TestCluster) {
    for command in steps(&story.state, story.now).commands.into_values() {
        story.done(command);
    }
}

/// Takes the leader's steps, and ends the run that is under way with `fault`.
fn end_run(story: &mut TestCluster, fault: &str) {
    lead(story);
    let run = story.state.backups().runs.values().find(|run| run.attempt.is_some()).expect("a run is under way");
    let end =
        RunEnd { run: run.number, losses: run.losses, fault: crate::StoredReason::old(fault), ..RunEnd::default() };
    story.done(Command::Backup(BackupCommand::End(Box::new(end))));
}

/// Returns a running container whose first copy has been made, and which has stopped for the last.
fn stopped_for_its_move(story: &mut TestCluster) -> ContainerId {
    let container = story.run(spec("web"));
    let order =
        StorageMove { container, storage: name("own"), node: N[2], disk_bytes: 0, is_final: false, restarts: false };
    story.done(Command::Backup(BackupCommand::Ask { works: vec![Work::Move(Arc::new(order))], is_scheduled: false }));
    end_run(story, "");
    assert_eq!(story.container(container).desired, Desired::Stopped);
    story.close(container, End::Stopped);
    container
}

fn discards(story: &TestCluster) -> Vec<(String, u64)> {
    let of = |work: &Work| match work {
        Work::Discard { storage, failed_move, .. } => Some((storage.to_string(), *failed_move)),
        _ => None,
    };
    story.state.backups().runs.values().filter_map(|run| of(&run.work)).collect()
}

#[test]
fn old_files_of_a_move_stay_until_the_new_volume_has_two_copies() {
    let mut story = cluster(&["", ""]);
    let web = stopped_for_its_move(&mut story);
    end_run(&mut story, "");
    story.plan();
    story.observe(web, Observed::Running);
    assert_eq!((story.on(web), story.container(web).spec.storage.as_str()), (Some(N[2]), "own"));
    assert_eq!((discards(&story), steps(&story.state, story.now).commands.len()), (vec![("shared".to_owned(), 0)], 0));
    sync(&mut story, web);
    assert_eq!(steps(&story.state, story.now).commands.len(), 1);
}

#[test]
fn move_that_fails_or_is_overtaken_by_a_start_leaves_the_container_where_it_was() {
    for is_started in [false, true] {
        let mut story = cluster(&["", ""]);
        let web = stopped_for_its_move(&mut story);
        if is_started {
            lead(&mut story);
            story.done(Command::SetDesired { container: web, desired: Desired::Running });
        }
        end_run(&mut story, if is_started { "" } else { "no room" });
        let container = story.container(web);
        assert_eq!((container.spec.storage.as_str(), container.desired), ("shared", Desired::Running));
        assert_eq!((discards(&story), story.state.mirrors().count()), (vec![("own".to_owned(), 1)], 0));
    }
}

#[test]
fn move_between_ceph_storages_is_refused_until_they_are_known_to_be_two_pools() {
    let cases =
        [(["a", ""], Some("yet")), (["", "a"], Some("yet")), (["a", "a"], Some("the same")), (["a", "b"], None)];
    for (marks, refusal) in cases {
        let mut story = TestCluster::with_nodes(1);
        for (storage, mark) in ["own", "other"].map(name).into_iter().zip(marks) {
            let [path, pool, user, config] = ["/srv", "containers", "quorate", "/etc/ceph/ceph.conf"].map(Arc::from);
            let kind = StorageKind::Rbd { path, bytes: GIB, pool, user, config };
            story.done(Command::RegisterStorage { name: storage.clone(), kind });
            let registered = crate::Storage::clone(story.state.storage(&storage).unwrap());
            story.state.put_storage(crate::Storage { mark: mark.into(), ..registered });
        }
        has_free(&mut story, N[1], 50);
        let (container, storage) = (story.run(mirrored("web")), name("other"));
        let order = StorageMove { container, storage, node: N[1], disk_bytes: 0, is_final: false, restarts: false };
        let ask = Command::Backup(BackupCommand::Ask { works: vec![Work::Move(Arc::new(order))], is_scheduled: false });
        if refusal == Some("yet") {
            let (state, feature_level) = (story.state.clone(), level::KNOWN_POOLS - 1);
            story.state = State::restore(crate::PersistentState { feature_level, ..state.persistent().clone() });
            story.done(ask.clone());
            story.state = state;
        }
        match refusal {
            Some(words) => assert!(story.refused(ask).to_string().contains(words), "{marks:?}"),
            None => drop(story.done(ask)),
        }
    }
}

#[test]
fn fault_of_a_move_is_stored_in_the_words_of_the_releases() {
    let mut story = cluster(&["", ""]);
    let feature_level = level::REASONS - 1;
    story.state = State::restore(crate::PersistentState { feature_level, ..story.state.persistent().clone() });
    let web = stopped_for_its_move(&mut story);
    story.done(Command::CloneContainer { source: web, snapshot: None, name: name("copy") });
    end_run(&mut story, "");
    let stored = format!("{:?}", story.state.backups());
    assert!(stored.contains("web is being copied for copy; wait until that is done, or call it off: "), "{stored}");
}
