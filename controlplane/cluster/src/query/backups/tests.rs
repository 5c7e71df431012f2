//! Schedules, runs and alarms, with a leader that takes every step and nodes that answer as told.

use super::*;
use crate::command::{Correction, Creation};
use crate::model::backup::{Backup, Keep, Repository, Run, Schedule};
use crate::model::container::{ContainerSpec, Desired, End, Observed};
use crate::model::job::Job;
use crate::model::report::NodeReport;
use crate::model::time::Span;
use crate::test_cluster::{TestCluster, name, spec};
use crate::{Command, level};

const HOUR: Span = Span::seconds(3_600);

/// Three nodes whose agents know backups, and the target `vault` with backups every `every`.
fn cluster(every: Span) -> TestCluster {
    let mut story = TestCluster::with_nodes(2);
    for node in story.state.nodes().map(|node| node.id).collect::<Vec<_>>() {
        let report = Arc::new(NodeReport { feature_level: level::BACKUPS, ..NodeReport::default() });
        story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
    }
    story.done(target(
        "/mnt/backups",
        Schedule { every, keep: Keep { last: 1, ..Keep::default() }, ..Schedule::default() },
    ));
    story
}

fn target(address: &str, schedule: Schedule) -> Command {
    let repository =
        Arc::new(Repository { address: address.into(), password: "secret".into(), ..Repository::default() });
    Command::Backup(BackupCommand::SetTarget { name: name("vault"), repository, schedule })
}

fn ask(work: Work) -> Command {
    Command::Backup(BackupCommand::Ask { works: vec![work], is_scheduled: false })
}

fn save(container: ContainerId) -> Command {
    ask(Work::Save { target: name("vault"), subject: Subject::Container(container) })
}

fn restore(spec: Arc<ContainerSpec>) -> Command {
    let job = Job::Retrieve {
        target: name("vault"),
        backup: "1a2b3c4d".into(),
        bytes: 0,
        is_new: true,
        origin: "".into(),
        is_copy: false,
    };
    let creation = Creation {
        spec,
        annotations: Arc::default(),
        job,
        home: None,
        run: None,
        note: Default::default(),
        copy: None,
    };
    Command::Backup(BackupCommand::Create(Box::new(creation)))
}

/// Takes the leader's steps until it has none, and returns the runs that are under way.
fn lead(story: &mut TestCluster) -> Vec<Arc<Run>> {
    loop {
        let mut commands: Vec<_> = steps(&story.state, story.now).commands.into_values().collect();
        let works = due(&story.state, story.now);
        if commands.is_empty() && !works.is_empty() {
            commands.push(Command::Backup(BackupCommand::Ask { works, is_scheduled: true }));
        }
        if commands.is_empty() {
            return story.state.backups().runs.values().filter(|run| run.attempt.is_some()).cloned().collect();
        }
        for command in commands {
            story.done(command);
        }
    }
}

fn success(run: &Run) -> Command {
    let made = Some(Backup { id: "1a2b3c4d".into(), ..Backup::default() });
    Command::Backup(BackupCommand::End(Box::new(RunEnd {
        run: run.number,
        losses: run.losses,
        made,
        ..RunEnd::default()
    })))
}

/// Ends every run, with `fault` unless that is empty, until none is due. Returns their work.
fn work_off(story: &mut TestCluster, fault: &str) -> Vec<String> {
    let mut texts = Vec::new();
    while let Some(run) = lead(story).first() {
        story.done(if fault.is_empty() {
            success(run)
        } else {
            run.failing(&story.state, &crate::Reason::reported(fault))
        });
        texts.push(run.text.to_string());
    }
    texts
}

#[test]
fn schedule_saves_new_containers_and_missed_periods_become_one_backup() {
    let mut story = cluster(HOUR);
    story.run(spec("web"));
    story.run(ContainerSpec { backup: crate::BackupSpec { is_off: true, ..Default::default() }, ..spec("cache") });
    let round = ["backup of web to vault", "backup of the cluster's manifest to vault", "maintenance of vault"];
    story.pass(HOUR);
    assert_eq!(work_off(&mut story, ""), round);

    story.pass(Span::seconds(60));
    assert_eq!(work_off(&mut story, ""), [""; 0]);
    story.run(spec("db"));
    assert_eq!(work_off(&mut story, ""), ["backup of db to vault", round[1]]);

    story.pass(HOUR * 5);
    assert_eq!(work_off(&mut story, ""), [round[0], "backup of db to vault", round[1], round[2]]);
    assert_eq!(alarms(&story.state, story.now), []);
}

#[test]
fn failed_backup_is_repeated_ever_later_and_raises_an_alarm() {
    let mut story = cluster(HOUR * 24);
    story.run(spec("web"));
    let mut tries = Vec::new();
    for minute in 0..20 {
        tries.extend(work_off(&mut story, "no room").iter().any(|text| text.contains("web")).then_some(minute));
        story.pass(Span::seconds(60));
    }
    assert_eq!(tries, [0, 1, 3, 7, 15]);
    assert!(alarms(&story.state, story.now).iter().all(|alarm| !alarm.text.to_string().contains("web")));
    story.pass(HOUR * 26);
    assert_eq!(
        alarms(&story.state, story.now)[0],
        crate::AlarmKind::BACKUP_OVERDUE
            .about("vault/web", crate::AlarmText::new("web has had no good backup on vault yet").because("no room"))
    );
    work_off(&mut story, "");
    assert_eq!(alarms(&story.state, story.now), []);
}

#[test]
fn late_result_of_a_lost_attempt_does_not_count() {
    let mut story = cluster(Span::ZERO);
    let web = story.run(spec("web"));
    story.done(save(web));
    let first = lead(&mut story).remove(0);
    story.lose(story.on(web).expect("it runs"));
    assert!(lead(&mut story).is_empty(), "it leaves the files to the failover");
    story.plan();
    assert!(lead(&mut story).is_empty(), "it waits while web starts");
    story.refused(success(&first));
    story.observe(web, Observed::Running);
    let second = lead(&mut story).remove(0);
    assert_eq!((second.losses, second.attempt.map(|it| it.node)), (1, story.on(web)));
    story.refused(success(&first));
    assert_eq!(story.state.coverage(&name("vault"), Subject::Container(web)).and_then(|it| it.good.as_ref()), None);
}

#[test]
fn locks_are_removed_only_while_nothing_else_runs_and_nothing_is_pruned_after_a_loss() {
    let mut story = cluster(Span::ZERO);
    let [web, db] = ["web", "db"].map(|name| story.run(spec(name)));
    story.done(save(web));
    story.done(save(db));
    let [lost, alive] = <[_; 2]>::try_from(lead(&mut story)).expect("both run");
    story.done(Command::Backup(BackupCommand::Cancel { run: lost.number }));
    story.pass(Span::seconds(60));
    assert_eq!(lead(&mut story), [Arc::clone(&alive)]);
    story.done(success(&alive));
    assert_eq!(lead(&mut story)[0].text.to_string(), "backup of the cluster's manifest to vault");
    let manifest = lead(&mut story).remove(0);
    story.done(success(&manifest));
    story.done(Command::Backup(BackupCommand::Ask { works: due(&story.state, story.now), is_scheduled: true }));
    story.done(save(web));
    assert_eq!(lead(&mut story).iter().map(|run| run.text.to_string()).collect::<Vec<_>>(), ["maintenance of vault"]);

    let target = &story.state.backups().targets[&name("vault")];
    assert!(
        !is_prune_due(&story.state, target, true, story.now)
            && is_prune_due(&story.state, target, true, story.now + HOUR)
    );
}

#[test]
fn lock_of_a_lost_prune_stays_until_restic_has_given_up() {
    let mut story = cluster(Span::ZERO);
    story.pass(HOUR);
    story.done(ask(Work::Tidy { target: name("vault"), forget: [].into() }));
    let attempt = lead(&mut story)[0].attempt.expect("it runs");
    story.lose(attempt.node);
    for (minutes, runs) in [(0, 0), (34, 0), (2, 1)] {
        story.pass(Span::seconds(minutes * 60));
        assert_eq!(lead(&mut story).len(), runs);
    }
}

#[test]
fn node_makes_two_backups_at_a_time_and_an_older_agent_none() {
    let mut story = cluster(Span::ZERO);
    let node = story.state.nodes().next().expect("a node").id;
    for called in ["a", "b", "c"] {
        let container = story.run(ContainerSpec { possible_owners: [node].into(), ..spec(called) });
        story.done(save(container));
    }
    let runs = lead(&mut story);
    assert_eq!(runs.len(), 2);
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report: Arc::default() });
    story.done(success(&runs[0]));
    let stuck: Vec<String> = steps(&story.state, story.now).stuck.values().map(ToString::to_string).collect();
    assert_eq!(stuck, ["node-1 runs an agent that is too old for backups; upgrade it"]);
}

#[test]
fn snapshot_of_an_epoch_that_has_ended_is_not_kept() {
    let mut story = cluster(Span::ZERO);
    let web = story.run(spec("web"));
    let snapshot = |called| ask(Work::Snapshot { container: web, name: name(called), pause_max: Span::ZERO });
    story.done(snapshot("kept"));
    work_off(&mut story, "");
    story.done(snapshot("late"));
    let run = lead(&mut story).remove(0);
    story.done(Command::SetDesired { container: web, desired: Desired::Stopped });
    story.plan();
    story.close(web, End::Stopped);
    story.done(Command::BeginJob { container: web, job: Job::TakeSnapshot { name: name("other") } });
    story.done(success(&run));
    assert_eq!(story.container(web).snapshots.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["kept"]);
    assert_eq!(story.state.backups().history[&run.number].fault.to_string(), "web was stopped or moved meanwhile");
}

#[test]
fn files_that_a_job_puts_on_a_local_storage_bind_the_container_to_that_node() {
    let mut story = cluster(Span::ZERO);
    story.done(Command::RaiseLevel { level: level::BACKUPS });
    story.done(Command::RegisterStorage { name: name("own"), kind: crate::StorageKind::Local { path: "/srv".into() } });
    let local = |called| Arc::new(ContainerSpec { storage: name("own"), class: crate::Class::None, ..spec(called) });
    let import =
        Command::ImportContainer { spec: local("imported"), annotations: Arc::default(), archive: name("old") };
    for command in [restore(local("restored")), import] {
        let crate::command::Done::Container(id) = story.done(command) else { panic!("nothing was created") };
        story.plan();
        let node = story.on(id).expect("a node has the job");
        story.close(id, End::Done { bytes: 0 });
        assert_eq!(story.container(id).home, Some(node));
    }
}

#[test]
fn old_agent_gets_no_restore_whose_definition_it_cannot_read() {
    let mut story = cluster(Span::ZERO);
    story.done(Command::RaiseLevel { level: level::BACKUP_RECORDS });
    let mut patient = spec("patient");
    patient.backup.pause_max = Span::seconds(60);
    assert_eq!(level::Level::level(&drill_spec(&patient, 1).backup), level::BACKUP_RECORDS);
    for (spec, is_placed) in [(spec("plain"), true), (patient, false)] {
        let crate::command::Done::Container(id) = story.done(restore(spec.into())) else {
            panic!("nothing was created")
        };
        story.plan();
        assert_eq!(story.on(id).is_some(), is_placed);
    }
}

#[test]
fn cancelled_verification_raises_no_alarm() {
    let mut story = cluster(HOUR);
    let container = story.run(spec("web"));
    work_off(&mut story, "");
    story.done(ask(Work::Verify { target: name("vault"), container }));
    let run = lead(&mut story)[0].number;
    story.done(Command::Backup(BackupCommand::Cancel { run }));
    assert_eq!(alarms(&story.state, story.now), []);
}

fn vault(story: &TestCluster, subject: Subject) -> crate::Coverage {
    story.state.coverage(&name("vault"), subject).cloned().unwrap_or_default()
}

/// A cluster of the newest level with daily backups, whose container `web` is saved.
fn saved_cluster() -> (TestCluster, ContainerId) {
    let mut story = cluster(HOUR * 24);
    story.done(Command::RaiseLevel { level: level::NEWEST });
    let web = story.run(spec("web"));
    story.pass(HOUR * 24);
    work_off(&mut story, "");
    story.pass(Span::seconds(1));
    (story, web)
}

/// Asks for `work`, and ends its run with `end`.
fn end_with(story: &mut TestCluster, work: Work, end: RunEnd) {
    story.done(ask(work));
    let run = lead(story)[0].number;
    story.done(Command::Backup(BackupCommand::End(Box::new(RunEnd { run, ..end }))));
}

fn tidy() -> Work {
    Work::Tidy { target: name("vault"), forget: [].into() }
}

#[test]
fn changed_definition_is_saved_at_once_but_not_without_end() {
    let (mut story, web) = saved_cluster();
    let manifest = ["backup of the cluster's manifest to vault"];
    let rename = |called: &str| Command::RenameContainer { container: web, name: name(called) };
    let settings = Box::new(crate::SettingsChange { handovers: Some(3), ..Default::default() });
    for command in [rename("shop"), Command::UpdateSettings { settings }] {
        story.done(command.clone());
        assert_eq!(work_off(&mut story, ""), manifest);
        story.done(command);
        assert_eq!(work_off(&mut story, ""), [""; 0], "nothing has changed");
    }
    story.done(rename("a"));
    let begun = lead(&mut story).remove(0);
    story.done(rename("b"));
    story.done(success(&begun));
    assert_eq!(work_off(&mut story, ""), manifest, "the run has missed the second change");

    let saves = (0..20).map(|number| {
        story.done(rename(&format!("web-{number}")));
        work_off(&mut story, "").len()
    });
    assert!(saves.sum::<usize>() < 10);
    story.pass(Span::seconds(60));
    assert_eq!(work_off(&mut story, ""), manifest);
}

#[test]
fn backup_that_is_gone_no_longer_counts_and_is_made_again() {
    let (mut story, web) = saved_cluster();
    let subject = Subject::Container(web);
    let corrections = vec![Correction { subject, good: None }];
    end_with(
        &mut story,
        tidy(),
        RunEnd { corrections, fault: crate::StoredReason::old("no room"), ..RunEnd::default() },
    );
    assert_eq!(vault(&story, subject).good, None);
    assert!(story.events.iter().any(|it| it.kind() == "backup-missing"));
    assert_eq!(work_off(&mut story, "")[0], "backup of web to vault");
}

#[test]
fn records_are_compared_daily_without_a_schedule() {
    let (mut story, _) = saved_cluster();
    story.done(target("/mnt/backups", Schedule::default()));
    story.pass(HOUR * 23);
    assert_eq!(work_off(&mut story, ""), [""; 0]);
    story.pass(HOUR * 2);
    assert_eq!(work_off(&mut story, ""), ["maintenance of vault"]);
}

#[test]
fn torn_backup_raises_an_alarm_until_the_next_consistent_one() {
    let (mut story, web) = saved_cluster();
    for (is_smeared, expected) in [(true, vec!["backup-inconsistent/vault/web"]), (false, vec![])] {
        let made = Some(Backup { is_smeared, ..Backup::default() });
        let work = Work::Save { target: name("vault"), subject: Subject::Container(web) };
        end_with(&mut story, work, RunEnd { made, ..RunEnd::default() });
        assert_eq!(alarms(&story.state, story.now).iter().map(|it| &it.id).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn lock_of_another_program_raises_an_alarm_only_when_it_lasts() {
    let (mut story, _) = saved_cluster();
    for (is_busy, count) in [(true, 0), (true, 0), (true, 1), (false, 0), (true, 0)] {
        let fault = crate::StoredReason::old(if is_busy { "locked" } else { "" });
        end_with(&mut story, tidy(), RunEnd { fault, is_busy, ..RunEnd::default() });
        assert_eq!(alarms(&story.state, story.now).len(), count);
        story.pass(if count == 0 && is_busy { HOUR * 3 } else { Span::ZERO });
    }
}

#[test]
fn read_only_target_gets_no_backup_and_no_maintenance() {
    let (mut story, web) = saved_cluster();
    story.done(save(web));
    let repository = Repository::clone(&story.state.backups().targets[&name("vault")].repository);
    let repository = Arc::new(Repository { is_read_only: true, ..repository });
    let set = |every| {
        let (repository, schedule) = (Arc::clone(&repository), Schedule { every, ..Schedule::default() });
        Command::Backup(BackupCommand::SetTarget { name: name("vault"), repository, schedule })
    };
    story.refused(set(HOUR));
    story.done(set(Span::ZERO));
    for command in [save(web), ask(tidy())] {
        assert!(story.refused(command).to_string().contains("read-only"));
    }
    story.run(spec("db"));
    story.pass(HOUR * 100);
    assert_eq!(work_off(&mut story, ""), [""; 0]);
}

#[test]
fn addresses_with_a_login_or_an_option_are_refused() {
    let mut story = TestCluster::bare();
    for address in
        ["backups", "rest:https://me:word@host/", "sftp:-oA=x:/a", "sftp:me@-oA=x:/a", "rclone:remote:", "/a\nb"]
    {
        assert!(!story.refused(target(address, Schedule::default())).to_string().contains("word@"));
    }
    story.done(target("sftp:me@host:/backups", Schedule::default()));
    assert!(story.refused(target("/other", Schedule::default())).to_string().contains("never changes"));
    assert!(!format!("{:?}", story.state.backups()).contains("secret"));
}

#[test]
fn pinned_backup_is_neither_forgotten_nor_left_without_its_target() {
    let (mut story, _) = saved_cluster();
    let id = "1a2b3c4d".repeat(8);
    let pin = |backup: &str, note: Option<&str>| {
        Command::Backup(BackupCommand::Pin { target: name("vault"), backup: backup.into(), note: note.map(Into::into) })
    };
    let forget = || ask(Work::Tidy { target: name("vault"), forget: ["1a2b3c4d".into()].into() });
    for command in [pin(&id[..8], Some("")), pin(&id, Some("two\nlines")), pin(&id, None)] {
        story.refused(command);
    }
    story.done(pin(&id, Some("before the upgrade")));
    story.done(target("/mnt/backups", Schedule::default()));
    for command in [forget(), Command::Backup(BackupCommand::RemoveTarget { name: name("vault") })] {
        assert!(story.refused(command).to_string().contains("backup unpin"));
    }
    story.done(pin(&id[..8], None));
    story.done(forget());
    assert!(story.refused(pin(&id, Some(""))).to_string().contains("may be removing"));
}

#[test]
fn verification_without_a_verdict_raises_an_alarm() {
    let (mut story, container) = saved_cluster();
    let lacking = "not verified: the copy ran without disk data";
    for (note, expected) in [(lacking, vec!["backup-not-verified/vault/web"]), ("", vec![])] {
        let work = Work::Verify { target: name("vault"), container };
        end_with(&mut story, work, RunEnd { note: crate::StoredReason::old(note), ..RunEnd::default() });
        assert_eq!(alarms(&story.state, story.now).iter().map(|it| &it.id).collect::<Vec<_>>(), expected);
    }
}
