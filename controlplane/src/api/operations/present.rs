//! Shows the work that the state and the leader know of as operations, each with the way to cancel it.

use cluster::command::BackupCommand;
use cluster::{
    Command, Container, Desired, Intent, IntentOrder, Names as _, NodeId, Order, PowerCommand, Reason,
    RebalanceCommand, RepairCommand, Revision, State, Tell as _, UpdateCommand, UpdateStatus, UpdateStep,
};
use proto::convert::view;
use proto::v1::{self, OperationState};

use crate::events::operations::{Past, begun, id_of_run, id_of_update};
use crate::member::ActiveMember;

pub enum Cancel {
    Impossible,
    By(Command),
    Task(NodeId, u64),
}

pub type Known = (v1::Operation, Cancel);

pub fn all(active: &ActiveMember, state: &State, past: &Past) -> Vec<Known> {
    let source = Source { active, state, past };
    let mut all: Vec<Known> =
        state.containers().filter_map(|it| source.job(it).or_else(|| source.handover(it))).collect();
    all.extend(state.disks().filter_map(|disk| source.disk_job(disk)));
    all.extend(state.backups().history.values().chain(state.backups().runs.values()).map(|run| source.run(run)));
    all.extend(state.nodes().filter_map(|node| source.drain(node)));
    all.extend([source.rebalance(), source.update(), source.shutdown()].into_iter().flatten());
    all.extend(active.sessions.long_tasks().0.into_iter().map(|(number, (node, task))| {
        (v1::Operation { node: state.node_name(node), ..task }, Cancel::Task(node, number))
    }));
    all
}

fn cancelled_by(operation: v1::Operation, command: Command, effect: &str) -> Known {
    let on_cancel = if super::is_over(&operation) { String::new() } else { effect.to_owned() };
    (v1::Operation { on_cancel, ..operation }, Cancel::By(command))
}

fn waiting_if(waits: bool) -> i32 {
    if waits { OperationState::Waiting } else { OperationState::Running }.into()
}

fn percent(done: u64, total: u64) -> Option<u32> {
    done.saturating_mul(100).checked_div(total).map(|it| it.min(100) as u32)
}

struct Source<'a> {
    active: &'a ActiveMember,
    state: &'a State,
    past: &'a Past<'a>,
}

impl Source<'_> {
    fn begun(&self, kind: &'static str, object: impl ToString, work: String) -> v1::Operation {
        let key = (kind, object.to_string());
        v1::Operation { work, ..begun(self.state, &key, self.past.open.get(&key).copied()) }
    }

    fn actor_of(&self, revision: Revision) -> String {
        let batch = self.active.handle.events.kept_from(revision, 1).batches.pop().filter(|it| it.revision == revision);
        batch.and_then(|it| it.actor.as_deref().map(str::to_owned)).unwrap_or_default()
    }

    fn job(&self, it: &Container) -> Option<Known> {
        let work = format!("{}: {}", it.spec.name, it.job.as_ref()?.told(self.state));
        let node = it.assignment().map(|held| self.state.node_name(held.node));
        let operation = v1::Operation {
            state: waiting_if(node.is_none()),
            text: if node.is_none() { "no node has taken it yet".to_owned() } else { String::new() },
            container: it.spec.name.to_string(),
            node: node.unwrap_or_default(),
            ..self.begun("job", it.id, work)
        };
        let effect = if it.is_unborn() { "the new container is deleted" } else { "the container stays stopped" };
        Some(cancelled_by(operation, Command::Repair(RepairCommand::CancelJob { container: it.id }), effect))
    }

    /// A move lasts until the container runs again.
    fn handover(&self, it: &Container) -> Option<Known> {
        let is_open = it.assignment().is_some_and(|held| held.is_handover())
            || self.past.open.contains_key(&("move", it.id.to_string()));
        let shown = (is_open && it.desired == Desired::Running).then(|| view::container(self.state, it, |_| false))?;
        let state = match shown.state() {
            v1::ContainerState::Running => return None,
            state => waiting_if(matches!(state, v1::ContainerState::Blocked | v1::ContainerState::Unplaced)),
        };
        let (container, work) = (it.spec.name.to_string(), format!("move of {}", it.spec.name));
        let operation = v1::Operation { state, text: shown.text, container, ..self.begun("move", it.id, work) };
        let abort =
            Command::AbortHandover { container: it.id, epoch: it.epoch, reason: self.state.storable(&Reason::Aborted) };
        Some(match it.assignment().map(|held| &held.order) {
            Some(Order::Prepare { .. }) => cancelled_by(operation, abort, "the container keeps running where it is"),
            _ => (operation, Cancel::Impossible),
        })
    }

    fn disk_job(&self, disk: &cluster::Disk) -> Option<Known> {
        let job = disk.job.as_ref()?;
        let work = format!("disk {}: {} {}", disk.name, job.operation.doing(), job.snapshot);
        Some((self.begun("disk-job", &disk.name, work), Cancel::Impossible))
    }

    fn run(&self, run: &cluster::Run) -> Known {
        let shown = self.active.runs.complete(&self.active.hindrances, view::backups::run(self.state, run));
        let (state, percent) = match shown.state() {
            v1::RunState::Waiting | v1::RunState::Unspecified => (OperationState::Waiting, None),
            v1::RunState::Running => (OperationState::Running, percent(shown.bytes, shown.bytes_total)),
            v1::RunState::Done => (OperationState::Done, None),
            v1::RunState::Failed => (OperationState::Failed, None),
        };
        let v1::Run { work, text, container, node, begun_unix_ms, ended_unix_ms, .. } = shown;
        let operation = v1::Operation {
            id: id_of_run(run),
            kind: "run".to_owned(),
            work,
            state: state.into(),
            text,
            container,
            node,
            actor: self.actor_of(run.asked),
            begun_unix_ms,
            ended_unix_ms,
            percent,
            on_cancel: String::new(),
        };
        let outcome = match &run.work {
            cluster::Work::RestoreFiles(files) if files.replaces => "it ends, and may have replaced the path already",
            _ => "it ends without a result",
        };
        cancelled_by(operation, Command::Backup(BackupCommand::Cancel { run: run.number }), outcome)
    }

    fn drain(&self, node: &cluster::Node) -> Option<Known> {
        let drains = matches!(node.intent, Intent::Draining { .. }) && self.state.claim_count(node.id) > 0;
        let drain = drains.then(|| view::node(self.state, node, Default::default()))?.drain?;
        let blocker = drain.blockers.first().map(|it| format!("; {} stays: {}", it.container, it.text));
        let operation = v1::Operation {
            state: waiting_if(drain.blocked >= drain.left),
            text: format!("{} left{}", drain.left, blocker.unwrap_or_default()),
            node: node.name.to_string(),
            percent: percent((drain.total - drain.left).into(), drain.total.into()),
            ..self.begun("drain", node.id, format!("drain of {}", node.name))
        };
        let end = Command::SetNodeIntent { node: node.id, intent: IntentOrder::Return };
        Some(cancelled_by(operation, end, "the node keeps what it has, and takes containers again"))
    }

    fn rebalance(&self) -> Option<Known> {
        let text = format!("{} moved so far", self.state.rebalancing().pass?.moves);
        let operation = v1::Operation { text, ..self.begun("rebalance", "", "rebalancing".to_owned()) };
        let end = Command::Rebalance(RebalanceCommand::End { outcome: self.state.storable(&Reason::Aborted) });
        Some(cancelled_by(operation, end, "no further container moves"))
    }

    /// One that has failed can be resumed, and must be aborted before the next.
    fn update(&self) -> Option<Known> {
        let (update, nodes, present) =
            (self.state.updates().current.as_ref()?, &self.state.updates().nodes, self.state.node_update());
        let node = present.map(|it| self.state.node_name(it.node)).unwrap_or_default();
        let (state, text) = match update.status {
            UpdateStatus::Running => {
                (OperationState::Running, present.map(|it| format!("{node} {}", it.step)).unwrap_or_default())
            }
            UpdateStatus::Paused => (OperationState::Waiting, "it is paused".to_owned()),
            UpdateStatus::Failed => (OperationState::Failed, update.fault.to_string()),
            UpdateStatus::Aborted => (OperationState::Failed, Reason::Aborted.to_string()),
            UpdateStatus::Done => (OperationState::Done, String::new()),
        };
        let done = nodes.values().filter(|it| it.step == UpdateStep::Done).count();
        let operation = v1::Operation {
            id: id_of_update(update),
            kind: "update".to_owned(),
            work: "update of the nodes".to_owned(),
            state: state.into(),
            text,
            container: String::new(),
            node,
            actor: self.actor_of(update.begun),
            begun_unix_ms: self.state.unix_ms(update.begun_at),
            ended_unix_ms: if update.status.is_active() { 0 } else { self.state.unix_ms(update.since) },
            percent: percent(done as u64, nodes.len() as u64),
            on_cancel: if update.status.is_open() { "no further node is updated" } else { "" }.to_owned(),
        };
        Some((operation, Cancel::By(Command::Update(UpdateCommand::Abort))))
    }

    fn shutdown(&self) -> Option<Known> {
        self.state.shutdown().filter(|it| it.stopped.is_none())?;
        let operation = self.begun("shutdown", "", "shutdown of the cluster".to_owned());
        Some(cancelled_by(operation, Command::Power(PowerCommand::Resume), "the cluster resumes"))
    }
}
