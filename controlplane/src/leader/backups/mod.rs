//! Proposes the steps that `cluster::backups` finds, and follows each attempt on its node. The task runs on every member and
//! acts only on the leader. A new leader asks the nodes about the attempts that are under way, so those go on.

mod attempts;
mod orders;
pub(crate) mod repository;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::backups::{self, BackupCommand};
use cluster::{Command, NodeId, State};
use proto::wire::{self, backup_task, errand};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};

pub(crate) use self::orders::text_of;
use crate::clock;
use crate::member::ActiveMember;

/// Interval of looks at the schedules. It grows with the cluster, because each look covers every container.
const DUE_EVERY: Duration = Duration::from_secs(1);
const CONTAINERS_A_SECOND: u32 = 2_000;
/// Shortest and longest time between two looks at the runs.
const STEP_MIN: Duration = Duration::from_millis(10);
const STEP_MAX: Duration = Duration::from_millis(500);
/// Time after which a run that no node can carry out has failed.
const STUCK_MAX: Duration = Duration::from_secs(120);

/// An attempt, by its run and the number of losses before it.
type Key = (u64, u32);

#[derive(Default)]
struct Leading {
    tasks: JoinSet<()>,
    followed: BTreeMap<Key, (NodeId, AbortHandle)>,
    stuck_since: BTreeMap<u64, Instant>,
    due: Option<Instant>,
}

/// Runs until the task is dropped together with the member.
pub async fn run(active: Arc<ActiveMember>) {
    let (mut views, mut leading) = (active.handle.views(), Leading::default());
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let is_used = |state: &&State| !state.backups().targets.is_empty() || !state.backups().runs.is_empty();
        let began = Instant::now();
        match view.state.as_ref().filter(|_| view.leads) {
            Some(state) if is_used(&state) || !leading.followed.is_empty() => leading.step(&active, state).await,
            _ => leading = Leading::default(),
        }
        // A busy log must not keep this task busy too.
        tokio::time::sleep(STEP_MIN.max(began.elapsed().min(STEP_MAX))).await;
        let has_timers = view.leads && view.state.as_ref().is_some_and(|state| is_used(&state));
        let _ = timeout(if has_timers { STEP_MAX } else { Duration::MAX }, views.changed()).await;
    }
}

impl Leading {
    async fn step(&mut self, active: &Arc<ActiveMember>, state: &State) {
        self.follow(active, state, None);
        let (now, runs) = (clock::wall(), &state.backups().runs);
        let backups::Steps { mut commands, queued, stuck } = backups::steps(state, now);
        self.stuck_since.retain(|run, _| stuck.contains_key(run));
        for (run, reason) in &stuck {
            if self.stuck_since.entry(*run).or_insert_with(Instant::now).elapsed() > STUCK_MAX {
                commands.extend(runs.get(run).map(|run| run.ending(reason.as_str())));
            }
        }
        active.runs.set_waits(queued.into_iter().chain(stuck).collect());
        if commands.is_empty() && self.due.is_none_or(|due| due <= Instant::now()) {
            self.due = Some(Instant::now() + DUE_EVERY * (1 + state.container_count() as u32 / CONTAINERS_A_SECOND));
            let works = backups::due(state, now);
            commands.extend(
                (!works.is_empty()).then_some(Command::Backup(BackupCommand::Ask { works, is_scheduled: true })),
            );
        }
        for command in commands {
            let begun = match command {
                Command::Backup(BackupCommand::Begin { run, losses, .. }) => Some((run, losses)),
                _ => None,
            };
            // The next step finds a refused or lost command again.
            let Ok(applied) = active.handle.propose(None, command).await else { return };
            if let (Ok(_), Some(state)) = (applied.outcome, &active.handle.view().state) {
                self.follow(active, state, begun);
            }
        }
    }

    /// Keeps one task for each attempt. `new` has just begun, so no node knows of it yet.
    fn follow(&mut self, active: &Arc<ActiveMember>, state: &State, new: Option<Key>) {
        let runs = state.backups().runs.values().filter(|run| run.copy.is_none());
        let open: BTreeMap<Key, NodeId> =
            runs.filter_map(|run| Some(((run.number, run.losses), run.attempt?.node))).collect();
        while self.tasks.try_join_next().is_some() {}
        for ((run, losses), (node, task)) in self.followed.extract_if(.., |key, _| !open.contains_key(key)) {
            task.abort();
            active.runs.forget(run);
            // Without this order the node ends the attempt after 20 s.
            let what = Some(backup_task::What::End(wire::Nothing {}));
            let _ = active
                .sessions
                .send_task(node, errand::What::Backup(wire::BackupTask { run, losses, what, ..Default::default() }));
        }
        for (key, node) in open {
            let follow = || attempts::follow(Arc::clone(active), key, new != Some(key));
            self.followed.entry(key).or_insert_with(|| (node, self.tasks.spawn(follow())));
        }
    }
}
