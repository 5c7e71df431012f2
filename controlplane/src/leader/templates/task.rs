//! Gives a node a task on templates, passes its progress on, and checks that the answer fits the task.

use std::sync::Arc;

use cluster::{Node, State};
use proto::Problem;
use proto::wire::agent_task::What;
use proto::wire::task_report::Report;
use proto::wire::{self, TemplateFound};
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use super::places::CopyLocation;
use crate::agent_sessions::Awaited;
use crate::agents::tasks;
use crate::member::ActiveMember;

/// A task that a node has been given, with a result of type `T`. Dropping it cancels the task.
pub struct Task<T> {
    pub node: Arc<Node>,
    awaited: Awaited,
    read_answer: Box<dyn FnOnce(Report) -> Option<T> + Send>,
}

impl<T> Task<T> {
    /// Returns the id of its operation.
    pub fn operation(&self) -> String {
        self.awaited.operation.clone()
    }

    /// Waits for the result. The first progress report is empty: the task may wait behind others on its node.
    pub async fn finish(self, on_progress: impl Fn(wire::TaskProgress)) -> Result<T, Problem> {
        on_progress(wire::TaskProgress::default());
        let report = tasks::last_report(&self.node.name, self.awaited, on_progress).await?;
        (self.read_answer)(report).ok_or_else(|| tasks::off_topic(&self.node.name))
    }
}

/// Orders `node`, or any node, to import a template. A copy is an import whose digest is known.
pub async fn import(
    active: &ActiveMember,
    state: &State,
    node: Option<&Arc<Node>>,
    order: &wire::ImportTemplate,
) -> Result<Task<wire::TemplateImported>, Problem> {
    let (node, awaited) = tasks::ask(active, state, node, || What::ImportTemplate(order.clone())).await?;
    let read_answer = Box::new(|report| if let Report::Imported(imported) = report { Some(imported) } else { None });
    Ok(Task { node, awaited, read_answer })
}

/// Orders `node`, or any node, to survey, verify or discard copies. The result has one entry for each place, in order.
pub async fn on_copies(
    active: &ActiveMember,
    state: &State,
    node: Option<&Arc<Node>>,
    what: fn(wire::TemplatePlaces) -> What,
    places: &[CopyLocation],
) -> Result<Task<Vec<TemplateFound>>, Problem> {
    let order = wire::TemplatePlaces { places: places.iter().map(|(_, place)| place.clone()).collect() };
    let (node, awaited) = tasks::ask(active, state, node, || what(order.clone())).await?;
    let count = places.len();
    let read_answer = Box::new(move |report| match report {
        Report::Templates(answer) if answer.found.len() == count => Some(answer.found),
        _ => None,
    });
    Ok(Task { node, awaited, read_answer })
}

/// Returns what `node` finds at each place. It has a deadline, because a storage may hang.
pub async fn survey(
    active: &ActiveMember,
    state: &State,
    node: &Arc<Node>,
    places: &[CopyLocation],
    deadline: Instant,
) -> Result<Vec<TemplateFound>, Problem> {
    let survey =
        async { on_copies(active, state, Some(node), What::SurveyTemplates, places).await?.finish(drop).await };
    let silent = |_| Problem::new(Code::DeadlineExceeded, "silent", format!("{} did not answer in time", node.name));
    timeout_at(deadline, survey).await.map_err(silent)?
}
