//! Remembers the outcome of each request, so that a repeated request has no second effect.
//! Keeps [`SESSIONS`] sessions with [`WINDOW`] results each. A request that may have been forgotten is refused, never
//! repeated.

use std::sync::Arc;

use imbl::OrdMap;
use planted::planted;

use crate::command::{Applied, Outcome, Rejected};
use crate::level::{RULES, SESSION_USE};
use crate::model::digest::{Header, StableHash, StateHash, Stream, Table};
use crate::model::ids::{RequestId, Revision, SessionId};
use crate::model::time::WallTime;
use crate::state::results::Results;

/// Number of results kept per session. A client must not have more requests under way than this.
pub const WINDOW: usize = 1_024;
/// The same below [`RULES`].
const EARLIER_WINDOW: usize = 128;
/// Number of results kept in all. Beyond it, sessions are dropped.
const RESULTS: usize = SESSIONS * EARLIER_WINDOW + EARLIER_WINDOW;
/// Number of sessions kept. When one is dropped, unknown sessions of its age or older are refused from then on.
pub const SESSIONS: usize = 8_192;

/// A session born this long after the state's clock comes from a clock that is wrong.
const AHEAD_MS: u64 = 60_000;
/// Maximum number of such sessions. If they could fill all the room, the oldest sessions of right clocks would be
/// dropped, and their requests refused, until those clocks had caught up.
const AHEAD_MAX: usize = SESSIONS / 2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    /// Keyed by session, so ordered by birth.
    pub(crate) open: OrdMap<SessionId, Arc<Session>>,
    /// The newest session that was ever dropped.
    pub(crate) horizon: Option<SessionId>,
    /// Number of results in `open`.
    results: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Session {
    /// The highest sequence whose result was dropped. That one and all below are refused.
    pub forgotten: Option<u64>,
    /// At most [`WINDOW`].
    pub results: Results,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remembered {
    pub revision: Revision,
    pub outcome: Outcome,
    /// That of its [`RequestId`]; `None` if it was remembered below [`RULES`].
    pub fingerprint: Option<u64>,
    /// As in [`Applied`].
    pub changed: Option<bool>,
}

/// A refusal counts by its code, so that its text can be corrected. Results of earlier levels keep their hash.
impl StableHash for Remembered {
    fn feed(&self, stream: &mut Stream) {
        let Remembered { revision, outcome, fingerprint, changed } = self;
        match fingerprint {
            Some(fingerprint) => (revision, outcome.as_ref().map_err(Rejected::code), fingerprint).feed(stream),
            None => (revision, outcome).feed(stream),
        }
        crate::model::digest::added(5, changed, stream);
    }
}

impl Remembered {
    /// Returns the answer to `request`, which has the same id: the first one, or a refusal if it asks for something else.
    pub fn repeated(&self, request: RequestId) -> Applied {
        let is_other =
            request.fingerprint != 0 && self.fingerprint.is_some_and(|it| it != 0 && it != request.fingerprint);
        let problem = || "was used for a different request before; give each change an id of its own".into();
        let outcome = if is_other {
            Err(Rejected::Invalid { field: "request_id", problem: problem() })
        } else {
            self.outcome.clone()
        };
        Applied { revision: self.revision, outcome, events: Vec::new(), repeated: true, changed: self.changed }
    }
}

pub(crate) enum Seen {
    Never,
    Before(Remembered),
    /// Too old to be remembered.
    Expired,
    /// There are too many sessions from clocks that are ahead, this one by so many milliseconds.
    Ahead(u64),
}

impl Sessions {
    pub(crate) fn look_up(&self, request: RequestId, clock: WallTime) -> Seen {
        let Some(session) = self.open.get(&request.session) else {
            let ahead = request.session.born().0.saturating_sub(clock.0);
            return match self.horizon {
                Some(horizon) if request.session <= horizon => Seen::Expired,
                _ if ahead > AHEAD_MS && self.is_crowded_ahead(clock) => Seen::Ahead(ahead),
                _ => Seen::Never,
            };
        };
        match session.results.get(&request.sequence) {
            Some(remembered) => Seen::Before(remembered.clone()),
            None if session.forgotten.is_some_and(|forgotten| request.sequence <= forgotten) => Seen::Expired,
            None => Seen::Never,
        }
    }

    /// Returns the outcome of `request`, if it is remembered.
    pub fn remembered(&self, request: RequestId) -> Option<&Remembered> {
        self.open.get(&request.session)?.results.get(&request.sequence)
    }

    fn is_crowded_ahead(&self, clock: WallTime) -> bool {
        let first = SessionId::first_of(WallTime(clock.0.saturating_add(AHEAD_MS + 1)));
        self.open.range(first..).nth(AHEAD_MAX - 1).is_some()
    }

    /// Keeps the outcome of `request`, drops what no longer has room by the rules of `level`, and updates `hash`.
    pub(crate) fn remember(&mut self, request: RequestId, remembered: Remembered, level: u32, hash: &mut StateHash) {
        let window = if level >= RULES { WINDOW } else { EARLIER_WINDOW };
        let id = request.session;
        if !self.open.contains_key(&id) {
            hash.add(Table::Session, &id, &None::<u64>);
        }
        let session = Arc::make_mut(self.open.entry(id).or_default());
        hash.add(Table::Result, &(id, request.sequence), &remembered);
        session.results.insert(request.sequence, remembered);
        self.results += 1;
        if session.results.len() > window
            && let Some((sequence, dropped)) = session.results.pop_first()
        {
            self.results -= 1;
            hash.remove(Table::Result, &(id, sequence), &dropped);
            let forgotten = session.forgotten.max(Some(sequence));
            hash.replace(Table::Session, &id, &session.forgotten, &forgotten);
            session.forgotten = forgotten;
        }
        while (self.open.len() > SESSIONS || self.results > RESULTS)
            && let Some((dropped, session)) = self.next_to_drop(level)
        {
            self.open.remove(&dropped);
            self.results -= session.results.len();
            let mut gone = StateHash::default();
            hash_session(dropped, &session, &mut gone);
            hash.0 = hash.0.wrapping_sub(gone.0);
            let horizon = self.horizon.max(Some(dropped));
            hash.replace(Table::Header, &Header::Horizon, &self.horizon, &horizon);
            self.horizon = horizon;
        }
    }

    /// Returns the least recently used of the oldest eighth of the sessions. A younger one would move the horizon past
    /// sessions that have yet to send their first request.
    fn next_to_drop(&self, level: u32) -> Option<(SessionId, Arc<Session>)> {
        let candidates = if level >= SESSION_USE { self.open.len() / 8 + 1 } else { 1 };
        // A session of one request ends the search. Each request without an id makes one, so that case must be fast.
        let mut is_over = false;
        let oldest = self.open.iter().take(candidates);
        let oldest = oldest.take_while(|(_, session)| !std::mem::replace(&mut is_over, session.results.len() <= 1));
        let (id, session) = oldest.min_by_key(|(_, session)| session.results.last().map(|it| it.revision))?;
        Some((*id, Arc::clone(session)))
    }

    pub(crate) fn hash_into(&self, hash: &mut StateHash) {
        hash.add(Table::Header, &Header::Horizon, &self.horizon);
        for (id, session) in &self.open {
            hash_session(*id, session, hash);
        }
    }

    /// Keyed by session, ordered by birth; for snapshots.
    pub fn iter(&self) -> impl Iterator<Item = (&SessionId, &Arc<Session>)> {
        self.open.iter()
    }

    pub fn horizon(&self) -> Option<SessionId> {
        self.horizon
    }

    pub fn restore(open: impl IntoIterator<Item = (SessionId, Session)>, horizon: Option<SessionId>) -> Sessions {
        if planted!("requests-forgotten-at-snapshot") {
            return Sessions::default();
        }
        let open: OrdMap<_, Arc<Session>> = open.into_iter().map(|(id, session)| (id, Arc::new(session))).collect();
        Sessions { results: open.values().map(|session| session.results.len()).sum(), open, horizon }
    }
}

fn hash_session(id: SessionId, session: &Session, hash: &mut StateHash) {
    hash.add(Table::Session, &id, &session.forgotten);
    for (sequence, remembered) in session.results.iter() {
        hash.add(Table::Result, &(id, *sequence), remembered);
    }
}
