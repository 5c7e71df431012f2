//! A restore keeps what it replaces, for a time, and protection refuses it.

use std::sync::Arc;

use crate::agent::AreaJob;
use crate::command::{BackupCommand, DiskCommand, RunEnd};
use crate::query::backups;
use crate::test_cluster::*;
use crate::*;

const DONE: End = End::Done { bytes: 5 };

/// Returns a cluster of the newest level with the target `vault`.
pub(super) fn newest() -> TestCluster {
    let mut story = TestCluster::with_nodes(2);
    agents_have(&mut story, level::NEWEST);
    let repository = Arc::new(Repository { address: "/vault".into(), password: "word".into(), ..Default::default() });
    let schedule = Schedule::default();
    story.done(Command::Backup(BackupCommand::SetTarget { name: name("vault"), repository, schedule }));
    story
}

pub(super) fn agents_have(story: &mut TestCluster, feature_level: u32) {
    for node in [1, 2, 3].map(NodeId) {
        let report = NodeReport { feature_level, ..NodeReport::default() }.into();
        story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
    }
}

/// Returns a stopped container with the snapshot `first`.
pub(super) fn with_snapshot(story: &mut TestCluster, spec: ContainerSpec) -> ContainerId {
    let container = story.run(spec);
    story.done(Command::SetDesired { container, desired: Desired::Stopped });
    story.close(container, End::Stopped);
    work(story, container, Job::TakeSnapshot { name: name("first") }, DONE);
    container
}

fn begin(story: &mut TestCluster, container: ContainerId, job: Job) {
    story.done(Command::BeginJob { container, job });
    story.plan();
}

fn work(story: &mut TestCluster, container: ContainerId, job: Job, end: End) {
    begin(story, container, job);
    story.close(container, end);
}

fn restores() -> [Job; 2] {
    let (target, backup, origin) = (name("vault"), "1a2b3c4d".into(), "".into());
    let retrieve = Job::Retrieve { target, backup, bytes: 0, is_new: false, origin, is_copy: false };
    [Job::Restore { snapshot: name("first") }, retrieve]
}

fn kept(story: &TestCluster, container: ContainerId) -> Vec<Snapshot> {
    story.container(container).snapshots.iter().filter(|it| it.replaced.is_some()).cloned().collect()
}

/// Returns for each snapshot with replaced files whether it is confirmed.
fn confirmed(story: &TestCluster, container: ContainerId) -> Vec<bool> {
    kept(story, container).iter().flat_map(|it| &it.replaced).map(|it| it.is_confirmed).collect()
}

fn failed() -> End {
    End::Failed { reason: "no such backup".into() }
}

#[test]
fn every_attempt_keeps_the_files_under_the_same_snapshot() {
    for job in restores() {
        let mut story = newest();
        let web = with_snapshot(&mut story, spec("web"));
        begin(&mut story, web, job);
        let order = |story: &TestCluster| AreaJob::of(&story.state, story.container(web)).expect("there is work");
        let first = order(&story);
        assert!(first.keeps_as.is_some_and(|epoch| first.keep.contains(&epoch)), "{first:?}");
        story.lose(story.on(web).expect("a node"));
        story.plan();
        assert_eq!((order(&story), confirmed(&story, web)), (first, vec![false]));
        story.close(web, DONE);
        assert_eq!((confirmed(&story, web), kept(&story, web)[0].bytes), (vec![true], 5));

        let snapshot = kept(&story, web).remove(0).name;
        work(&mut story, web, Job::Restore { snapshot }, DONE);
        assert_eq!(confirmed(&story, web), [true, true], "the undoing can be undone");
    }
}

#[test]
fn record_is_dropped_only_if_no_attempt_can_have_replaced_anything() {
    type Ending = fn(&mut TestCluster, ContainerId);
    fn cancel(story: &mut TestCluster, container: ContainerId) {
        story.done(Command::Repair(RepairCommand::CancelJob { container }));
    }
    let endings: [(&str, Ending, &[bool]); 6] = [
        ("cancelled before a node has it", cancel, &[]),
        ("failed", |story, web| (story.plan(), story.close(web, failed())).1, &[]),
        ("no room", |story, web| (story.plan(), story.close(web, End::Refused { reason: "full".into() })).1, &[]),
        ("cancelled on its node", |story, web| (story.plan(), cancel(story, web), story.close(web, DONE)).2, &[false]),
        ("killed", |story, web| (story.plan(), story.close(web, End::Exited(Exit::Signal(9)))).1, &[false]),
        (
            "failed after a lost attempt",
            |story, web| {
                story.plan();
                story.lose(story.on(web).expect("a node"));
                story.plan();
                story.close(web, failed());
            },
            &[false],
        ),
    ];
    for (what, ending, expected) in endings {
        for job in restores() {
            let mut story = newest();
            let web = with_snapshot(&mut story, spec("web"));
            story.done(Command::BeginJob { container: web, job: job.clone() });
            ending(&mut story, web);
            assert_eq!(confirmed(&story, web), expected, "{what}");
            work(&mut story, web, job, DONE);
            assert_eq!(confirmed(&story, web), [expected, &[true]].concat(), "{what}: the next one has its own");
        }
    }
}

#[test]
fn oldest_and_newest_versions_stay_until_their_time_is_over() {
    let mut story = newest();
    let web = with_snapshot(&mut story, spec("web"));
    let expire = |story: &mut TestCluster| {
        while let Some(command) = backups::expire(&story.state, story.now) {
            story.done(command);
        }
        kept(story, web).into_iter().map(|it| it.name).collect::<Vec<_>>()
    };
    let mut all = Vec::new();
    for _ in 0..REPLACED_MAX + 2 {
        story.pass(Span::seconds(60));
        work(&mut story, web, restores()[0].clone(), DONE);
        all.extend(kept(&story, web).pop().map(|it| it.name));
    }
    all.drain(1..3);
    assert_eq!(expire(&mut story), all);

    story.now = backups::next_expiry(&story.state).expect("they expire");
    assert_eq!(expire(&mut story), all[1..]);
    story.pass(REPLACED_KEPT_FOR);
    assert_eq!(expire(&mut story), []);
    assert!(story.container(web).snapshot(&name("first")).is_some(), "a user's snapshot never expires");
}

#[test]
fn expired_snapshot_stays_while_it_is_restored() {
    let mut story = newest();
    let web = with_snapshot(&mut story, spec("web"));
    work(&mut story, web, restores()[0].clone(), DONE);
    let snapshot = kept(&story, web).remove(0).name;
    begin(&mut story, web, Job::Restore { snapshot });
    story.pass(REPLACED_KEPT_FOR * 2);
    assert_eq!(backups::expire(&story.state, story.now), None);
}

#[test]
fn older_agent_gets_no_restore_that_it_would_not_keep() {
    let mut story = newest();
    let web = with_snapshot(&mut story, spec("web"));
    agents_have(&mut story, level::WAYS_BACK - 1);
    begin(&mut story, web, restores()[0].clone());
    assert_eq!(story.on(web), None);
}

#[test]
fn restore_in_the_log_of_an_older_level_does_what_it_did() {
    let mut story = newest();
    story.state.set_feature_level(level::WAYS_BACK - 1);
    let db = with_snapshot(&mut story, ContainerSpec { is_protected: true, ..spec("db") });
    restores().into_iter().for_each(|job| work(&mut story, db, job, DONE));
    assert_eq!(kept(&story, db), []);
}

fn restore_path(container: ContainerId, replaces: bool) -> Command {
    let (target, backup, path) = (Some(name("vault")), "1a2b3c4d".into(), Arc::<str>::from("/srv/app"));
    let files = FileRestore { target, backup, container, path: path.clone(), to: path, replaces, snapshot: None };
    Command::Backup(BackupCommand::Ask { works: vec![Work::RestoreFiles(files.into())], is_scheduled: false })
}

/// Lets the only run begin, and returns it.
fn dispatch(story: &mut TestCluster) -> Arc<Run> {
    for command in backups::steps(&story.state, story.now).commands.into_values() {
        story.done(command);
    }
    story.state.backups().runs.values().next().cloned().expect("a run")
}

#[test]
fn record_of_a_path_stays_unless_its_node_says_that_nothing_was_replaced() {
    fn ended(run: &Run, made: Option<Backup>) -> Command {
        let end = RunEnd { run: run.number, losses: run.losses, made, ..RunEnd::default() };
        Command::Backup(BackupCommand::End(end.into()))
    }
    type Ending = fn(&Run) -> Command;
    let endings: [(bool, Ending, &[bool]); 5] = [
        (false, |run| ended(run, Some(Backup::default())), &[true]),
        (false, |run| ended(run, None), &[]),
        (false, |run| run.ending(crate::StoredReason::old("no such file")), &[]),
        (true, |run| run.ending(crate::StoredReason::old("no such file")), &[false]),
        (false, |run| Command::Backup(BackupCommand::Cancel { run: run.number }), &[false]),
    ];
    for (row, (is_lost_once, ending, expected)) in endings.into_iter().enumerate() {
        let mut story = newest();
        let web = story.run(spec("web"));
        story.done(restore_path(web, true));
        let mut run = dispatch(&mut story);
        let snapshot = kept(&story, web).remove(0).name;
        let works = vec![Work::RemoveSnapshot { container: web, name: snapshot.clone() }];
        story.refused(Command::Backup(BackupCommand::Ask { works, is_scheduled: false }));
        story.refused(Command::CloneContainer { source: web, snapshot: Some(snapshot), name: name("copy") });
        if is_lost_once {
            story.done(Command::Backup(BackupCommand::Lose {
                run: run.number,
                losses: 0,
                reason: crate::StoredReason::old("lost"),
            }));
            run = dispatch(&mut story);
        }
        story.done(ending(&run));
        assert_eq!(confirmed(&story, web), expected, "row {row}");
        let told = story
            .state
            .backups()
            .history
            .values()
            .any(|run| run.fault.to_string().contains(&Replaced::folder(run.number)));
        assert_eq!(told, expected == [false], "row {row}");
    }
}

#[test]
fn protection_refuses_every_overwrite_but_no_new_file() {
    let mut story = newest();
    let db = with_snapshot(&mut story, ContainerSpec { is_protected: true, ..spec("db") });
    let whole = restores().map(|job| Command::BeginJob { container: db, job });
    for command in whole.into_iter().chain([restore_path(db, true)]) {
        assert!(story.refused(command).to_string().contains("db is protected"));
    }
    story.done(restore_path(db, false));
    assert_eq!(kept(&story, db), []);
}

fn of_disk(command: DiskCommand) -> Command {
    Command::Disk { disk: name("pg"), command }
}

fn disk_job(operation: DiskOperation) -> Command {
    of_disk(DiskCommand::BeginJob { operation, snapshot: name("first") })
}

fn disk(story: &TestCluster) -> &Disk {
    story.state.disk(&name("pg")).expect("the disk")
}

/// Reports as the member's node would. Its job, if it has one, ends with `fault`.
fn reports(story: &mut TestCluster, container: ContainerId, mount: Option<MountState>, fault: Option<&str>) {
    let held = story.container(container).assignment().expect("it has a node");
    let job = disk(story).job.as_ref().map(|job| (job.number, fault.map(Into::into)));
    let mount = mount.map(|state| (1, state));
    let finding = Box::new(DiskFinding { container, epoch: held.epoch, is_ready: true, ask: None, mount, job });
    story.done(of_disk(DiskCommand::Report { node: held.node, incarnation: held.incarnation, finding }));
    story.plan();
}

#[test]
fn disk_keeps_its_replaced_image_and_is_protected_by_any_member() {
    let mut story = newest();
    let backing = Backing::Image { storage: name("shared"), bytes: GIB };
    story.done(of_disk(DiskCommand::Apply(DiskSpec { backing, mode: DiskMode::OneWriter, together: false }.into())));
    let member = |called| ContainerSpec { disks: [DiskUse::new(name("pg"), "/srv".into())].into(), ..spec(called) };
    let a = story.run(member("a"));
    reports(&mut story, a, None, None);
    reports(&mut story, a, Some(MountState::Held), None);
    story.done(of_disk(DiskCommand::Free { now: true }));
    reports(&mut story, a, Some(MountState::LetGo { fault: None }), None);
    for (operation, fault) in
        [(DiskOperation::Snapshot, None), (DiskOperation::Restore, None), (DiskOperation::Restore, Some("I/O error"))]
    {
        story.done(disk_job(operation));
        reports(&mut story, a, None, fault);
    }
    let states = |story: &TestCluster| {
        disk(story).snapshots.iter().map(|it| it.replaced.as_ref().map(|it| it.is_confirmed)).collect::<Vec<_>>()
    };
    assert_eq!(states(&story), [None, Some(true), Some(false)], "a failure may have come after the rename");

    story.create(ContainerSpec { is_protected: true, ..member("b") });
    for command in [disk_job(DiskOperation::Restore), restore_path(a, true)] {
        assert!(story.refused(command).to_string().contains("b is protected"));
    }

    story.pass(REPLACED_KEPT_FOR);
    for fault in [Some("I/O error"), None] {
        story.done(backups::expire(&story.state, story.now).expect("one has expired"));
        reports(&mut story, a, None, fault);
    }
    assert_eq!(states(&story), [None]);
}
