//! The sessions of agents with this member. They carry requests to leave and tasks to the agents, and bring the answers
//! back. When a session ends, everybody who waits on it is told.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cluster::{ClockReading, NodeId};
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task, to_agent};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_stream::Stream;
use tonic::Status;

use crate::long_tasks::{self, LongTasks};

/// Maximum number of requests that wait for one agent.
const ASKS_MAX: usize = 32;
/// Maximum number of messages that wait for a slow caller. Further progress messages are dropped.
const WORDS_MAX: usize = 16;

/// The open sessions.
#[derive(Clone, Default)]
pub struct Sessions(Arc<Inner>);

#[derive(Default)]
struct Inner {
    table: Mutex<Table>,
    /// Notified of every session that opens.
    opened: Notify,
}

#[derive(Default)]
struct Table {
    next_task: u64,
    next_session: u64,
    open: HashMap<NodeId, Open>,
    long_tasks: LongTasks,
}

struct Open {
    /// Number that tells the sessions of one node apart.
    number: u64,
    /// Feature level that the agent announced.
    level: u32,
    /// Name under which the agent reached this member; `None` without encryption.
    server_name: Option<Arc<str>>,
    clock: Option<ClockReading>,
    asks: mpsc::Sender<to_agent::Message>,
    agent_tasks: BTreeMap<u64, mpsc::Sender<Report>>,
    /// Tasks for which the agent has yet to open a separate stream.
    talks: BTreeMap<u64, oneshot::Sender<ExecStream>>,
}

/// The data stream of a program, console or log in a container. It outlives the session on which it was requested.
pub struct ExecStream {
    pub heard: Pin<Box<dyn Stream<Item = Result<wire::FromInside, Status>> + Send>>,
    /// Dropping this tells the node that nobody listens any more.
    pub say: mpsc::Sender<Result<wire::ToInside, Status>>,
}

/// Reasons why an agent could not be asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DispatchError {
    NoSession,
    Busy,
    /// The agent is too old to know this task.
    TooOld,
}

impl Sessions {
    pub fn has(&self, node: NodeId) -> bool {
        self.table().open.contains_key(&node)
    }

    /// Returns the wall clock of each node that has sent it.
    pub fn clocks(&self) -> BTreeMap<NodeId, ClockReading> {
        self.table().open.iter().filter_map(|(node, open)| Some((*node, open.clock?))).collect()
    }

    /// Returns when one of `nodes` has a session here.
    pub async fn one_of(&self, nodes: &[NodeId]) {
        loop {
            // Register before checking, so that no new session is missed.
            let opened = self.0.opened.notified();
            if nodes.iter().any(|node| self.has(*node)) {
                return;
            }
            opened.await;
        }
    }

    /// Returns whether a node has no session here under the name `server_name`.
    pub fn not_reached_as(&self, server_name: &str) -> impl Fn(NodeId) -> bool + use<> {
        let table = self.table();
        let reached = table.open.iter().filter(|(_, open)| open.server_name.as_deref() == Some(server_name));
        let reached: BTreeSet<NodeId> = reached.map(|(node, _)| *node).collect();
        move |node| !reached.contains(&node)
    }

    /// Asks the agent of `node` to leave the cluster. Returns false if it has no session.
    pub fn ask_to_leave(&self, node: NodeId) -> bool {
        let leave = to_agent::Message::PleaseLeave(wire::Nothing {});
        self.table().open.get(&node).is_some_and(|open| open.asks.try_send(leave).is_ok())
    }

    /// Gives a task to the agent of `node`. Dropping the returned value cancels it.
    pub fn send_task(&self, node: NodeId, what: agent_task::What) -> Result<Awaited, DispatchError> {
        self.ask(node, what, None)
    }

    /// Gives a task that is answered on a separate stream.
    pub fn exec_stream(
        &self,
        node: NodeId,
        what: agent_task::What,
    ) -> Result<(Awaited, oneshot::Receiver<ExecStream>), DispatchError> {
        let (opened, exec_stream) = oneshot::channel();
        Ok((self.ask(node, what, Some(opened))?, exec_stream))
    }

    /// Sends the task and registers the caller under one lock, because the agent may open its stream before this
    /// returns.
    fn ask(
        &self,
        node: NodeId,
        what: agent_task::What,
        exec_stream: Option<oneshot::Sender<ExecStream>>,
    ) -> Result<Awaited, DispatchError> {
        let mut table = self.table();
        table.next_task += 1;
        let id = table.next_task;
        let open = table.open.get_mut(&node).ok_or(DispatchError::NoSession)?;
        if open.level < level_of(&what) {
            return Err(DispatchError::TooOld);
        }
        let work = long_tasks::work_of(&what);
        let order = to_agent::Message::Task(wire::AgentTask { id, what: Some(what) });
        open.asks.try_send(order).map_err(|_| DispatchError::Busy)?;
        let (words, heard) = mpsc::channel(WORDS_MAX);
        open.agent_tasks.insert(id, words);
        open.talks.extend(exec_stream.map(|exec_stream| (id, exec_stream)));
        let operation = work.map(|work| table.long_tasks.begin(id, node, work)).unwrap_or_default();
        Ok(Awaited { sessions: self.clone(), node, id, operation, heard })
    }

    pub(crate) fn long_tasks(&self) -> LongTasks {
        self.table().long_tasks.clone()
    }

    /// Tells the agent to end a task, and its caller that it has failed.
    pub(crate) fn cancel(&self, node: NodeId, number: u64) {
        let report = Report::Failed(wire::TaskFailed {
            reason: "called-off".to_owned(),
            text: "it was cancelled".to_owned(),
            field: String::new(),
        });
        let mut table = self.table();
        table.long_tasks.note(number, Some(&report));
        if let Some(open) = table.open.get_mut(&node)
            && let Some(words) = open.agent_tasks.remove(&number)
        {
            let _ = open.asks.try_send(to_agent::Message::CancelTask(number));
            tokio::spawn(async move { words.send(report).await });
        }
    }

    /// Hands the stream of an agent to the caller of `send_task`. Returns false if nobody waits for it.
    pub fn opened(&self, node: NodeId, task: u64, exec_stream: ExecStream) -> bool {
        let mut table = self.table();
        let Some(open) = table.open.get_mut(&node) else { return false };
        let taken = open.talks.remove(&task).is_some_and(|waiting| waiting.send(exec_stream).is_ok());
        // Everything else arrives on the separate stream, so the end of the session no longer matters. The caller also
        // sees the end of the task and must have the stream by then.
        open.agent_tasks.remove(&task);
        taken
    }

    /// Registers a new session of `node`. It gets no tasks before the agent has sent a message.
    pub fn enter(&self, node: NodeId, level: u32, server_name: Option<Arc<str>>) -> Entered {
        let (asks, receiver) = mpsc::channel(ASKS_MAX);
        let (agent_tasks, talks) = Default::default();
        let open = Open { number: 0, level, server_name, clock: None, asks, agent_tasks, talks };
        Entered { sessions: self.clone(), node, number: 0, asks: receiver, silent: Some(open) }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The agent's side of a session, which ends when this is dropped.
pub struct Entered {
    sessions: Sessions,
    node: NodeId,
    /// 0 until the agent has sent a message.
    number: u64,
    pub asks: mpsc::Receiver<to_agent::Message>,
    silent: Option<Open>,
}

impl Entered {
    /// Notes a message of the agent. An agent may open several sessions, over different addresses, and continues with
    /// one. Its first message there ends the previous session of the node.
    pub fn spoke(&mut self) {
        let Some(open) = self.silent.take() else { return };
        let mut table = self.sessions.table();
        table.next_session += 1;
        let number = table.next_session;
        table.open.insert(self.node, Open { number, ..open });
        drop(table);
        self.sessions.0.opened.notify_waiters();
        self.number = number;
    }

    pub fn note_clock(&self, reading: ClockReading) {
        if let Some(open) = self.sessions.table().open.get_mut(&self.node).filter(|open| open.number == self.number) {
            open.clock = Some(reading);
        }
    }

    /// Passes on a message about a task. Nobody may be waiting for it.
    pub fn deliver(&self, said: wire::TaskReport) {
        let Some(report) = said.report else { return };
        let table = &mut *self.sessions.table();
        let Some(open) = table.open.get_mut(&self.node).filter(|open| open.number == self.number) else { return };
        table.long_tasks.note(said.task, Some(&report));
        if matches!(report, Report::Progress(_)) {
            // A dropped progress message is replaced by the next one.
            if let Some(words) = open.agent_tasks.get(&said.task) {
                let _ = words.try_send(report);
            }
        } else if let Some(words) = open.agent_tasks.remove(&said.task) {
            // The last message must arrive even if the caller is slow, and no lock may be held meanwhile.
            tokio::spawn(async move { words.send(report).await });
        }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        let mut table = self.sessions.table();
        if table.open.get(&self.node).is_some_and(|open| open.number == self.number) {
            table.open.remove(&self.node);
        }
    }
}

/// A task whose result is awaited.
pub struct Awaited {
    sessions: Sessions,
    node: NodeId,
    id: u64,
    /// Id of its operation; empty for a short task.
    pub operation: String,
    heard: mpsc::Receiver<Report>,
}

impl Awaited {
    /// Returns the next message, or `None` when the session has ended.
    pub async fn next(&mut self) -> Option<Report> {
        self.heard.recv().await
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        let mut table = self.sessions.table();
        table.long_tasks.note(self.id, None);
        let Some(open) = table.open.get_mut(&self.node) else { return };
        open.talks.remove(&self.id);
        if open.agent_tasks.remove(&self.id).is_some() {
            // If the agent cannot be reached, it loses its session and every task with it.
            let _ = open.asks.try_send(to_agent::Message::CancelTask(self.id));
        }
    }
}

/// Returns the lowest feature level at which agents know this task.
fn level_of(what: &agent_task::What) -> u32 {
    match what {
        // Older agents answer that they do not know it, and nobody depends on the answer.
        agent_task::What::TryStorage(_) | agent_task::What::ReadClocks(_) | agent_task::What::CheckMachine(_) => {
            proto::level::TEMPLATES
        }
        agent_task::What::AttachConsole(_) => proto::level::TEMPLATE_REPLICATION,
        agent_task::What::Backup(_) | agent_task::What::WriteDefinitions(_) | agent_task::What::FindOrphans(_) => {
            proto::level::BACKUPS
        }
        agent_task::What::RunUpdate(_) | agent_task::What::RebootForUpdate(_) => proto::level::UPDATES,
        agent_task::What::ReadCatalogue(_) | agent_task::What::WriteUpload(_) | agent_task::What::AskDhcp(_) => {
            proto::level::EXTERNALS
        }
        agent_task::What::ImportTemplate(it) if it.attributes() != proto::wire::TemplateTreatment::Unspecified => {
            cluster::level::V0_7
        }
        agent_task::What::ImportTemplate(it)
            if it.empty
                || it.source.contains("://")
                || [&it.catalogue, &it.upload, &it.username].iter().any(|it| !it.is_empty()) =>
        {
            proto::level::EXTERNALS
        }
        agent_task::What::RunInside(wire::RunInside { copy: Some(_), .. })
        | agent_task::What::ReadLog(wire::ReadLog { since_ms: 1.., .. }) => cluster::level::REPAIRS,
        agent_task::What::Reboot(_) => proto::level::DRAINS,
        agent_task::What::TryTunnel(_) => cluster::level::TUNNELS,
        agent_task::What::TryLun(_) => cluster::level::SAN,
        agent_task::What::CountServices(_) => proto::level::BALANCE,
        agent_task::What::SurveyAreas(_) | agent_task::What::DiscardAreas(_) => proto::level::CAPACITY,
        agent_task::What::RunInside(_) | agent_task::What::ReadLog(_) | agent_task::What::Measure(_) => {
            proto::level::SYSTEM
        }
        agent_task::What::ImportTemplate(_)
        | agent_task::What::SurveyTemplates(_)
        | agent_task::What::VerifyTemplates(_)
        | agent_task::What::DiscardTemplates(_) => proto::level::TEMPLATES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens a session whose agent has sent a message.
    fn spoken(sessions: &Sessions, node: NodeId, level: u32) -> Entered {
        let mut entered = sessions.enter(node, level, None);
        entered.spoke();
        entered
    }

    const NODE: NodeId = NodeId(1);
    use proto::FEATURE_LEVEL;

    fn import() -> agent_task::What {
        agent_task::What::ImportTemplate(wire::ImportTemplate::default())
    }

    fn progress(task: u64, bytes: u64) -> wire::TaskReport {
        let progress = wire::TaskProgress { bytes, ..wire::TaskProgress::default() };
        wire::TaskReport { task, report: Some(Report::Progress(progress)) }
    }

    fn failed(task: u64) -> wire::TaskReport {
        wire::TaskReport { task, report: Some(Report::Failed(wire::TaskFailed::default())) }
    }

    #[tokio::test]
    async fn words_reach_whoever_waits_and_the_last_one_always_does() {
        let sessions = Sessions::default();
        assert_eq!(sessions.send_task(NODE, import()).map(drop), Err(DispatchError::NoSession));
        let mut entered = spoken(&sessions, NODE, FEATURE_LEVEL);
        let mut awaited = sessions.send_task(NODE, import()).expect("is open");
        let Some(to_agent::Message::Task(order)) = entered.asks.recv().await else { panic!("no task") };
        for bytes in 0..100 {
            entered.deliver(progress(order.id, bytes));
        }
        entered.deliver(failed(order.id));
        let mut heard = Vec::new();
        while let Some(report) = awaited.next().await {
            heard.push(report);
        }
        assert!(heard.len() <= WORDS_MAX + 1, "{} words", heard.len());
        assert!(matches!(heard.last(), Some(Report::Failed(_))));
    }

    #[tokio::test]
    async fn agents_that_do_not_know_tasks_are_sent_none() {
        let sessions = Sessions::default();
        let mut entered = spoken(&sessions, NODE, proto::level::TEMPLATES - 1);
        assert_eq!(sessions.send_task(NODE, import()).map(drop), Err(DispatchError::TooOld));
        assert!(entered.asks.try_recv().is_err());
        let older = spoken(&sessions, NODE, proto::level::SYSTEM - 1);
        let log = agent_task::What::ReadLog(wire::ReadLog::default());
        assert_eq!(sessions.exec_stream(NODE, log).map(drop), Err(DispatchError::TooOld));
        drop(older);
        let _entered = spoken(&sessions, NODE, proto::level::TEMPLATES - 1);
        assert!(sessions.ask_to_leave(NODE), "that they have known for longer");
    }

    #[tokio::test]
    async fn a_talk_goes_on_without_the_session_it_was_asked_on() {
        let sessions = Sessions::default();
        let mut entered = spoken(&sessions, NODE, FEATURE_LEVEL);
        let log = || agent_task::What::ReadLog(wire::ReadLog::default());
        let exec_stream = || {
            let (say, said) = mpsc::channel(1);
            (ExecStream { heard: Box::pin(tokio_stream::empty()), say }, said)
        };
        let (awaited, opened) = sessions.exec_stream(NODE, log()).expect("is open");
        let Some(to_agent::Message::Task(order)) = entered.asks.recv().await else { panic!("no task") };
        assert!(sessions.opened(NODE, order.id, exec_stream().0));
        assert!(!sessions.opened(NODE, order.id, exec_stream().0), "it is opened once");
        drop((awaited, entered));
        assert!(opened.await.is_ok());

        let mut entered = spoken(&sessions, NODE, FEATURE_LEVEL);
        let given_up = sessions.exec_stream(NODE, log()).expect("is open");
        let Some(to_agent::Message::Task(order)) = entered.asks.recv().await else { panic!("no task") };
        drop(given_up);
        assert!(!sessions.opened(NODE, order.id, exec_stream().0), "nobody waits");
    }

    #[tokio::test]
    async fn a_task_nobody_waits_for_is_called_off_once() {
        let sessions = Sessions::default();
        let mut entered = spoken(&sessions, NODE, FEATURE_LEVEL);
        let awaited = sessions.send_task(NODE, import()).expect("is open");
        let id = awaited.id;
        drop(awaited);
        assert!(matches!(entered.asks.recv().await, Some(to_agent::Message::Task(order)) if order.id == id));
        assert!(matches!(entered.asks.recv().await, Some(to_agent::Message::CancelTask(gone)) if gone == id));
        let mut done = sessions.send_task(NODE, import()).expect("is open");
        entered.deliver(failed(done.id));
        assert!(done.next().await.is_some());
        drop(done);
        assert!(matches!(entered.asks.try_recv(), Ok(to_agent::Message::Task(_))));
        assert!(entered.asks.try_recv().is_err(), "what is done is not called off");
    }

    #[tokio::test]
    async fn a_session_that_ends_ends_its_tasks_and_not_those_of_the_next() {
        let sessions = Sessions::default();
        let first = spoken(&sessions, NODE, FEATURE_LEVEL);
        let mut of_first = sessions.send_task(NODE, import()).expect("is open");
        let second = spoken(&sessions, NODE, FEATURE_LEVEL);
        assert_eq!(of_first.next().await, None);
        let mut of_second = sessions.send_task(NODE, import()).expect("is open");
        first.deliver(failed(of_second.id));
        drop(first);
        assert!(sessions.has(NODE), "the later session keeps its place");
        second.deliver(failed(of_second.id));
        assert!(of_second.next().await.is_some());
        drop(second);
        assert!(!sessions.has(NODE));
    }
}
