//! Records what clients and watchers saw, for the judge in `history`, which knows nothing of the product. Apart from
//! one clock that all clients share, it records nothing that they could not know.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::command::{Done, Kind, Rejected};
use cluster::{Command, Container, Desired, Event as Told, MemberId, Outcome, Revision};

use super::clock::SimTime;
use super::events::{Answered, Wish};
use crate::history::{Call, End, Event, History, Operation, Refusal, Reply, View, Watch};

#[derive(Default)]
pub struct Histories {
    history: History,
    /// The current watch of each member's watchers.
    open: BTreeMap<MemberId, usize>,
    /// The generation of these clients is over.
    closed: bool,
    /// The first report of each revision, and its texts.
    words: BTreeMap<Revision, (Vec<Told>, Vec<Arc<str>>)>,
}

/// The meaning of a question to the judge: its object and its kind.
#[derive(Clone, Debug)]
pub(crate) struct About {
    object: String,
    call: Call,
    request: Option<String>,
}

impl About {
    /// `name` is the container that the question is about.
    pub fn of(client: u32, name: &str, wish: &Wish) -> Option<About> {
        let (call, sequence) = match wish {
            Wish::Look { stale: true, .. } => (Call::LookStale, None),
            Wish::Look { stale: false, .. } => (Call::Look, None),
            Wish::Propose { sequence, command } => (call_of(command)?, Some(sequence)),
            Wish::Read | Wish::Change(_) | Wish::Transfer(_) => return None,
        };
        let request = sequence.map(|sequence| format!("client {client}, {sequence}"));
        Some(About { object: name.to_owned(), call, request })
    }
}

fn call_of(command: &Command) -> Option<Call> {
    Some(match command {
        Command::CreateContainer { .. } => Call::Create,
        Command::SetDesired { container, desired: Desired::Deleted } => Call::Delete { of: Some(container.0) },
        Command::SetDesired { container, .. }
        | Command::RestartContainer { container }
        | Command::SetOnQuorumLoss { container, .. }
        | Command::MoveContainer { container, .. }
        | Command::MoveBy { container, .. }
        | Command::ResetBudget { container }
        | Command::Hold { container, .. }
        | Command::Unhold { container }
        | Command::FailOver { container, .. } => Call::Change { of: Some(container.0) },
        Command::AnnotateContainer { container, changes, .. } => {
            let (key, value) = changes.iter().next()?;
            Call::Annotate { of: Some(container.0), key: key.clone(), value: value.clone() }
        }
        _ => return None,
    })
}

/// Returns what a read shows of a container.
pub(crate) fn view(container: &Container) -> View {
    let annotations = container.annotations.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    View { id: container.id.0, annotations }
}

impl Histories {
    /// `answer` is `None` if the outcome is unknown.
    pub fn ended(&mut self, client: u32, about: &About, begun: SimTime, now: SimTime, answer: Option<&Answered>) {
        if self.closed {
            return;
        }
        let end = match answer {
            Some(Answered::Applied { revision, outcome }) => match reply(outcome) {
                Some(reply) => End::Answered { at: now, revision: Some(revision.0), reply },
                None => End::Unknown,
            },
            Some(Answered::Seen { revision, view }) => {
                End::Answered { at: now, revision: Some(revision.0), reply: Reply::Saw(view.clone()) }
            }
            _ => End::Unknown,
        };
        let About { object, call, request } = about.clone();
        self.history.operations.push(Operation { client: client.into(), request, object, call, begun, end });
    }

    /// The watchers of `member` begin anew after `after`.
    pub fn watches_from(&mut self, member: MemberId, after: Revision) {
        if self.closed {
            return;
        }
        self.open.insert(member, self.history.watches.len());
        self.history.watches.push(Watch { client: member.0, after: after.0, seen: Vec::new() });
    }

    pub fn told(&mut self, member: MemberId, revision: Revision, events: &[Told]) {
        let Some(watch) = self.open.get(&member).filter(|_| !self.closed && !events.is_empty()) else { return };
        let in_words = || events.iter().map(|event| event.to_string().into()).collect();
        // All members report the same events, and restarted ones report them again, so each text is made once.
        let (first, words) = self.words.entry(revision).or_insert_with(|| (events.to_vec(), in_words()));
        let others: Vec<Arc<str>>;
        let words = if first == events {
            &*words
        } else {
            others = in_words();
            &others
        };
        let seen = &mut self.history.watches[*watch].seen;
        seen.extend((0..).zip(words).map(|(place, text)| Event {
            revision: revision.0,
            place,
            text: text.clone(),
            request: None,
        }));
    }

    /// Ends the history. Promises to clients hold within one generation.
    pub fn close(&mut self) {
        self.closed = true;
    }

    pub fn into_history(self) -> History {
        self.history
    }
}

/// Returns what an outcome tells a client; `None` if it does not say whether the request took effect.
fn reply(outcome: &Outcome) -> Option<Reply> {
    Some(match outcome {
        Ok(Done::Container(id)) => Reply::Done { id: Some(id.0) },
        Ok(_) => Reply::Done { id: None },
        Err(Rejected::RequestExpired) => return None,
        Err(Rejected::NotFound { kind: Kind::Container, .. }) => Reply::Refused(Refusal::Unknown),
        Err(Rejected::NameTaken { kind: Kind::Container, .. }) => Reply::Refused(Refusal::Taken),
        Err(_) => Reply::Refused(Refusal::Other),
    })
}
