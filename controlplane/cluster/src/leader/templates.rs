//! Copies templates to storages that lack them, so that every node can take over every container. Each node copies one
//! template at a time, and the log records each new result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::task::{Reply, Subject, Task};
use super::turn::{Ended, Loop, Turn, doubling};
use crate::command::{Brought, Command};
use crate::level::TEMPLATE_REPLICATION;
use crate::model::ids::NodeId;
use crate::model::time::{Span, WallTime};
use crate::planner::{MissingTemplate, missing_templates};
use crate::query::updates::one_line;
use crate::state::State;

/// Interval of looks. Nodes check their storages every few seconds themselves.
const EVERY: Span = Span::seconds(2);
/// Maximum number of copies at the same time, over all nodes.
const AT_A_TIME: usize = 8;
/// Number of retries that come at once, because another node may succeed. Then the wait doubles from a minute on.
const AT_ONCE: u32 = 2;
const AGAIN: Span = Span::seconds(60);
const AGAIN_MAX: Span = Span::seconds(64 * 60);

#[derive(Default)]
pub(super) struct Templates(BTreeMap<Subject, Results>);

#[derive(Default)]
struct Results {
    /// The nodes report a copy soon; until this time it is not made again.
    rests_until: WallTime,
    /// The last error of each node, as written to the log.
    logged: BTreeMap<NodeId, Arc<str>>,
}

impl Templates {
    /// Where one node copies for all, another node is chosen after each failure.
    pub(super) fn copy(&mut self, turn: &mut Turn<'_>, missing: Vec<MissingTemplate>) {
        let (mut before, mut busy) = (std::mem::take(&mut self.0), BTreeSet::new());
        for (subject, task) in turn.running().map(|(subject, task)| (subject.clone(), task.clone())).collect::<Vec<_>>()
        {
            turn.keep(&subject);
            if let Task::CopyTemplate { node, .. } = task {
                busy.insert(node);
            }
        }
        for MissingTemplate { template, storage, nodes, per_node } in missing {
            let subject = |node| Subject::Template { template: template.clone(), storage: storage.clone(), node };
            let copies = match per_node {
                true => nodes.into_iter().map(|node| (subject(Some(node)), node)).collect(),
                false => vec![(subject(None), nodes[turn.failures(&subject(None)) as usize % nodes.len()])],
            };
            for (subject, node) in copies {
                let results = before.remove(&subject).unwrap_or_default();
                if turn.keep(&subject)
                    && turn.is_due(results.rests_until)
                    && busy.len() < AT_A_TIME
                    && busy.insert(node)
                {
                    turn.start(
                        subject.clone(),
                        Task::CopyTemplate { template: template.clone(), storage: storage.clone(), node },
                    );
                }
                self.0.insert(subject, results);
            }
        }
    }
}

impl Loop for Templates {
    fn interval(&self, _: &State) -> Span {
        EVERY
    }

    fn retry_after(&self, _: &Subject, failures: u32) -> Span {
        if failures <= AT_ONCE { Span::ZERO } else { doubling(AGAIN, AGAIN_MAX, failures - AT_ONCE) }
    }

    fn step(&mut self, turn: &mut Turn<'_>) {
        // Older members could not read the entry with the result.
        match turn.seen.all_read(turn.state, TEMPLATE_REPLICATION) {
            true => self.copy(turn, missing_templates(turn.state)),
            false => turn.again_in(EVERY),
        }
    }

    fn finish(&mut self, ended: Ended<'_>) -> Option<Command> {
        let Task::CopyTemplate { template, storage, node } = ended.task.clone() else { return None };
        let results = self.0.entry(ended.subject.clone()).or_default();
        let fault = ended.result.as_ref().err().map(|failure| one_line(failure.reason()));
        let is_news = match &fault {
            Some(fault) => results.logged.insert(node, Arc::clone(fault)).as_ref() != Some(fault),
            None => {
                *results = Results { rests_until: ended.now + AGAIN, ..Results::default() };
                matches!(ended.result, Ok(Reply::Copied { was_there: false }))
            }
        };
        is_news.then(|| Command::NoteTemplateBrought(Box::new(Brought { template, storage, node, fault })))
    }
}
