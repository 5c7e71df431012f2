//! Shared disks. The stories in tests/scenarios show whole failures; these show refusals and single rules.

use std::sync::Arc;

use crate::apply::recovery;
use crate::command::DiskCommand;
use crate::model::rejection::Rejection;
use crate::query::placement;
use crate::test_cluster::{TestCluster, name, spec};
use crate::*;

const LUN: &str = "/dev/disk/by-id/wwn-1";

fn about(command: DiskCommand) -> Command {
    Command::Disk { disk: name("pg"), command }
}

fn defined(backing: Backing, mode: DiskMode) -> Command {
    about(DiskCommand::Apply(Arc::new(DiskSpec { backing, mode, together: false })))
}

fn image(storage: &str, bytes: u64) -> Backing {
    Backing::Image { storage: name(storage), bytes }
}

fn member(called: &str, path: &str, rank: u8) -> ContainerSpec {
    ContainerSpec { disks: [DiskUse { rank, ..DiskUse::new(name("pg"), path.into()) }].into(), ..spec(called) }
}

fn created(spec: ContainerSpec) -> Command {
    Command::CreateContainer { spec: Arc::new(spec), annotations: Arc::default(), desired: Desired::Running }
}

fn finds(story: &mut TestCluster, node: NodeId, device: Option<&str>) {
    let devices = Arc::new(device.map(|fault| (name("pg"), fault.into())).into_iter().collect());
    let report = Arc::new(NodeReport { feature_level: level::DISKS, devices, ..NodeReport::default() });
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
}

/// Returns a cluster of four nodes with the disk `pg`.
fn with_disk(backing: Backing) -> TestCluster {
    let mut story = TestCluster::with_nodes(3);
    (1..=4).for_each(|node| finds(&mut story, NodeId(node), None));
    story.done(defined(backing, DiskMode::OneWriter));
    story
}

/// Reports as the member's node would, and returns the command.
fn says(
    story: &mut TestCluster,
    container: ContainerId,
    mount: Option<(u64, MountState)>,
    ask: Option<(u64, DiskAsk)>,
) -> Command {
    let held = story.container(container).assignment().expect("it has a node");
    let finding = Box::new(DiskFinding { container, epoch: held.epoch, is_ready: true, ask, mount, job: None });
    let command = about(DiskCommand::Report { node: held.node, incarnation: held.incarnation, finding });
    story.done(command.clone());
    command
}

fn holder(story: &mut TestCluster) -> Option<(ContainerId, u64)> {
    story.plan();
    story.state.disk(&name("pg"))?.writer().map(|(holder, held)| (holder, held.number))
}

/// Returns a cluster in which the second of two members holds the disk, because its rank is lower.
fn pair() -> (TestCluster, [ContainerId; 2]) {
    let mut story = with_disk(image("shared", 1 << 30));
    let members = [("a", 50), ("b", 1)].map(|(called, rank)| story.run(member(called, "/srv", rank)));
    members.iter().for_each(|member| drop(says(&mut story, *member, None, None)));
    assert_eq!(holder(&mut story), Some((members[1], 1)));
    says(&mut story, members[1], Some((1, MountState::Held)), None);
    (story, members)
}

#[test]
fn only_the_end_of_its_own_number_frees_a_reservation() {
    let (mut story, [a, b]) = pair();
    assert_ne!(story.on(a), story.on(b));
    story.done(about(DiskCommand::Move { to: None, now: false }));
    says(&mut story, a, Some((1, MountState::LetGo { fault: None })), None);
    assert_eq!(holder(&mut story), Some((b, 1)), "another member cannot speak for it");
    let late = says(&mut story, b, Some((1, MountState::LetGo { fault: None })), None);
    assert_eq!(holder(&mut story), Some((a, 2)));
    story.close(a, End::Stopped);
    assert_eq!(holder(&mut story), Some((b, 3)));
    story.done(late);
    assert_eq!(holder(&mut story), Some((b, 3)), "a repeated report is about an old number");
}

#[test]
fn a_request_counts_once_and_a_holder_that_is_being_killed_cannot_strike_back() {
    let (mut story, [a, b]) = pair();
    let take = says(&mut story, a, None, Some((1, DiskAsk::Take)));
    says(&mut story, b, None, Some((1, DiskAsk::Take)));
    story.close(b, End::Stopped);
    assert_eq!(holder(&mut story), Some((a, 2)));
    says(&mut story, b, None, None);
    story.done(about(DiskCommand::Move { to: Some(b), now: true }));
    says(&mut story, a, Some((2, MountState::LetGo { fault: None })), None);
    assert_eq!(holder(&mut story), Some((b, 3)));
    story.done(take);
    assert!(
        story.state.disk(&name("pg")).and_then(|disk| disk.writer()).is_some_and(|(_, held)| held.release.is_none())
    );
}

#[test]
fn a_member_that_could_not_have_the_disk_kills_nobody_for_it() {
    let (mut story, [a, b]) = pair();
    let Command::Disk { command: DiskCommand::Report { node, incarnation, mut finding }, .. } =
        says(&mut story, a, None, None)
    else {
        unreachable!()
    };
    (finding.is_ready, finding.ask) = (false, Some((1, DiskAsk::Take)));
    story.done(about(DiskCommand::Report { node, incarnation, finding }));
    assert_eq!(story.state.disk(&name("pg")).unwrap().reservations[&b].release, None);
}

#[test]
fn a_device_leaves_its_holder_for_a_reported_fault_and_not_for_a_restart_of_the_agent() {
    let mut story = with_disk(Backing::Device { path: LUN.into() });
    (1..=4).for_each(|node| finds(&mut story, NodeId(node), Some("")));
    let [a, b] = ["a", "b"].map(|called| story.run(member(called, "/srv", 50)));
    [a, b].iter().for_each(|member| drop(says(&mut story, *member, None, None)));
    assert_eq!(holder(&mut story), Some((a, 1)));
    let node = story.container(a).assignment().unwrap().node;
    for (found, leaves) in [(None, false), (Some("it is offline"), true)] {
        finds(&mut story, node, found);
        story.plan();
        assert_eq!(story.state.disk(&name("pg")).unwrap().reservations[&a].release.is_some(), leaves);
    }
}

#[test]
fn a_drain_tries_a_member_that_fails_only_once() {
    let (mut story, [a, b]) = pair();
    let node = story.on(b).unwrap();
    for spare in (1..=4).map(NodeId).filter(|it| ![story.on(a), Some(node)].contains(&Some(*it))).collect::<Vec<_>>() {
        story.lose(spare);
    }
    story.done(Command::Work(crate::command::WorkCommand::DrainForShutdown { node }));
    story.plan();
    says(&mut story, b, Some((1, MountState::LetGo { fault: None })), None);
    assert_eq!(holder(&mut story), Some((a, 2)));
    says(&mut story, a, Some((2, MountState::LetGo { fault: Some("up: exit code 1".into()) })), None);
    assert_eq!(holder(&mut story), Some((b, 3)));
    says(&mut story, b, Some((3, MountState::Held)), None);
    story.plan();
    assert_eq!(story.state.disk(&name("pg")).unwrap().reservations[&b].release, None);
}

#[test]
fn an_order_to_format_ends_when_members_get_the_device_itself() {
    let mut story = TestCluster::with_nodes(3);
    let device = || Backing::Device { path: LUN.into() };
    let spec = Arc::new(DiskSpec { backing: device(), mode: DiskMode::OneWriter, together: false });
    story.done(about(DiskCommand::Create { spec, format: true }));
    story.done(defined(device(), DiskMode::PassThrough));
    assert!(!story.state.disk(&name("pg")).unwrap().is_blank);
}

#[test]
fn a_move_gives_a_free_disk_to_a_member_that_has_not_asked() {
    let mut story = with_disk(image("shared", 1 << 30));
    let part = DiskUse { claim: DiskClaim::Asked, ..DiskUse::new(name("pg"), "/srv".into()) };
    let a = story.run(ContainerSpec { disks: [part].into(), ..spec("a") });
    says(&mut story, a, None, None);
    assert_eq!(holder(&mut story), None);
    story.done(about(DiskCommand::Move { to: None, now: false }));
    assert_eq!(holder(&mut story), Some((a, 1)));
}

#[test]
fn members_run_only_where_the_device_is_seen_and_no_other_member_is() {
    let mut story = with_disk(Backing::Device { path: LUN.into() });
    let [a, b] = ["a", "b"].map(|called| story.create(member(called, "/srv", 50)));
    finds(&mut story, NodeId(1), Some("there is no such device"));
    finds(&mut story, NodeId(2), Some(""));
    story.plan();
    assert_eq!((story.on(a), story.on(b)), (Some(NodeId(2)), None));
    let verdict = |node| placement::feasible(&story.state, story.container(b), NodeId(node));
    assert_eq!(verdict(2), Err(Rejection::DiskMemberThere { disk: name("pg") }));
    assert!([1, 3].map(verdict).iter().all(|it| matches!(it, Err(Rejection::DiskUnseen { .. }))));
}

#[test]
fn a_member_without_a_node_is_told_what_the_nodes_have_found() {
    let mut story = with_disk(Backing::Device { path: LUN.into() });
    let a = story.create(member("a", "/srv", 50));
    story.plan();
    (1..=4).for_each(|node| finds(&mut story, NodeId(node), Some("it is offline")));
    story.plan();
    let decision = story.state.decision(story.container(a).decision.unwrap()).unwrap();
    assert_eq!(
        decision.rejections[0].reason,
        Rejection::DiskUnseen { disk: name("pg"), fault: "it is offline".into() }
    );
}

#[test]
fn a_recovery_leaves_the_disk_with_its_holder_and_skips_numbers() {
    let (mut story, [_, b]) = pair();
    let (generation, survivor) = (Generation { number: 2, id: 1 }, Arc::new(crate::test_cluster::member(2)));
    let recovery = recovery::Recovery { generation, survivor, term: 9, logs: LogsRead::Majority };
    story.state = recovery::recover(&story.state, &recovery).expect("a later generation");
    assert_eq!(invariants::check(&story.state), []);
    assert_eq!(holder(&mut story), Some((b, 1)));
    assert!(story.state.disk(&name("pg")).is_some_and(|disk| disk.number > 1_000));
}

#[test]
fn refusals_say_what_is_wrong() {
    let (mut story, _) = pair();
    story.done(Command::RegisterStorage { name: name("fast"), kind: StorageKind::Local { path: "/fast".into() } });
    let device = |path: &str| Backing::Device { path: path.into() };
    let restore = DiskCommand::BeginJob { operation: DiskOperation::Restore, snapshot: name("none") };
    for (command, says) in [
        (defined(image("fast", 1 << 30), DiskMode::OneWriter), "storage fast is local"),
        (defined(image("shared", 1 << 30), DiskMode::PassThrough), "pass-through needs a device"),
        (defined(image("shared", 1 << 30), DiskMode::Readers), "b holds disk pg; free it first"),
        (defined(image("shared", 1 << 29), DiskMode::OneWriter), "never shrinks"),
        (defined(image("shared", 1), DiskMode::OneWriter), "between 64 MiB and 8 TiB"),
        (defined(device("/dev/sdb"), DiskMode::OneWriter), "not a name in /dev/disk/by-id/"),
        (defined(device("/dev/disk/by-id/../../sda"), DiskMode::OneWriter), "not a name in"),
        (defined(device(LUN), DiskMode::OneWriter), "never change"),
        (about(DiskCommand::Remove), "disk pg is in use by container a"),
        (about(restore), "there is no snapshot none"),
        (created(member("c", "srv", 50)), "not an absolute path"),
        (created(member("c", "/run", 50)), "needs its /run/quorate"),
        (created(member("c", "/srv", 0)), "rank 0"),
        (created(member("held", "/srv", 50)), "choose another name"),
    ] {
        let refusal = story.refused(command).to_string();
        assert!(refusal.contains(says), "{refusal}");
    }
}

#[test]
fn drain_says_that_it_waits_for_the_up_of_a_disk_and_does_not_wait_for_ever() {
    let mut story = with_disk(image("shared", 1 << 30));
    let members = [("a", 50), ("b", 1)].map(|(called, rank)| story.run(member(called, "/srv", rank)));
    members.iter().for_each(|member| drop(says(&mut story, *member, None, None)));
    assert_eq!(holder(&mut story), Some((members[1], 1)));
    let node = story.on(members[0]).expect("it runs");
    story.done(Command::Work(command::WorkCommand::Drain { node, options: DrainOptions::default() }));
    story.plan();
    let blockers = planner::drain_blockers(&story.state, node);
    assert!(blockers[0].text.contains("until disk pg is up in b"), "{blockers:?}");
    story.pass(Span::seconds(120));
    story.plan();
    assert!(matches!(story.order(members[0]), Order::Prepare { .. }));
}
