//! Remembers the long tasks that this member has given to agents, for the view of operations. They end with its leadership.
#![expect(clippy::disallowed_methods, reason = "these wall times are not stored")]

use std::collections::BTreeMap;

use cluster::NodeId;
use proto::v1::{self, OperationState};
use proto::wire::agent_task::What;
use proto::wire::task_report::Report;

use crate::{acting, clock};

/// Number of tasks above which those that have ended are forgotten.
const KEPT: usize = 100;

/// By the number of the task.
#[derive(Clone, Default)]
pub struct LongTasks(pub BTreeMap<u64, (NodeId, v1::Operation)>);

/// Returns `None` for a task that is short, or is a step of a run or an update. Sources may hold passwords.
pub fn work_of(what: &What) -> Option<String> {
    let work = match what {
        What::ImportTemplate(it) => &format!("import of a template into {}", it.storage_path),
        What::VerifyTemplates(_) => "verification of templates",
        What::DiscardTemplates(_) => "removal of the files of a template",
        What::DiscardAreas(_) => "removal of leftovers",
        What::CheckMachine(_) => "check of the machine",
        _ => return None,
    };
    Some(work.to_owned())
}

impl LongTasks {
    /// Returns the id of the operation.
    pub fn begin(&mut self, number: u64, node: NodeId, work: String) -> String {
        let begun_unix_ms = clock::wall().0 as i64;
        let operation = v1::Operation {
            // Every leader counts from 1.
            id: format!("task-{number}-{}", begun_unix_ms % 10_000),
            kind: "task".to_owned(),
            work,
            state: OperationState::Running.into(),
            actor: acting::actor().map(|it| it.name.to_string()).unwrap_or_default(),
            begun_unix_ms,
            on_cancel: "the command that waits for it fails".to_owned(),
            ..Default::default()
        };
        let id = operation.id.clone();
        self.0.insert(number, (node, operation));
        let surplus = self.0.len().saturating_sub(KEPT);
        self.0.extract_if(.., |_, (_, it)| it.ended_unix_ms != 0).take(surplus).for_each(drop);
        id
    }

    /// Takes a message of the agent; `None` says that nobody waits for the task any more.
    pub fn note(&mut self, number: u64, report: Option<&Report>) {
        let Some((_, task)) = self.0.get_mut(&number).filter(|(_, it)| it.ended_unix_ms == 0) else { return };
        let fault = match report {
            Some(Report::Progress(it)) => {
                task.text = format!("{} MiB so far", it.bytes >> 20);
                return task.percent =
                    it.bytes.saturating_mul(100).checked_div(it.bytes_total).map(|it| it.min(100) as u32);
            }
            Some(Report::Failed(failed)) => Some(format!("it failed with the error {}", failed.reason)),
            Some(_) => None,
            None => Some("its caller or its node disconnected".to_owned()),
        };
        task.set_state(if fault.is_some() { OperationState::Failed } else { OperationState::Done });
        (task.text, task.percent, task.ended_unix_ms) = (fault.unwrap_or_default(), None, clock::wall().0 as i64);
        task.on_cancel.clear();
    }
}
