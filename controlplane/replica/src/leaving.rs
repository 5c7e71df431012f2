//! Tells the log that the machine of this member goes off, and says when the member may end. A member repeats its notice
//! until the log agrees with it, so one that has started again also takes back the notice of its last run.

use std::collections::BTreeMap;

use cluster::level::SHUTDOWN;
use cluster::query::shutdown;
use cluster::{Command, MemberId, Moment, PowerAction, PowerCommand, Span};

use crate::message::PeerMessage;
use crate::proposals::{Origin, Proposal};
use crate::{Effect, Replica};

/// Silence after which the leader no longer counts on a voter. Below [`shutdown::TOGETHER_WITHIN`], so that a member which
/// leaves learns of one that has crashed just before.
const ABSENT_AFTER: Span = Span::seconds(2);
/// Containers are stopped only for a voter that has been absent this many times as long. A restart takes less.
const GONE_AFTER: u64 = 4;
const REPEAT_EVERY: Span = Span::millis(200);
/// Longest time that a member stays. `TimeoutStopSec` of its unit lies above it.
const STAYS_MAX: Span = Span::seconds(400);

#[derive(Default)]
pub(crate) struct Leaving {
    /// The action of its machine, and the time at which this member learned of it.
    own: Option<(PowerAction, Moment)>,
    repeat_at: Moment,
    /// When each peer last sent anything.
    pub heard: BTreeMap<MemberId, Moment>,
    /// When this member began to lead, or last stood still. Silence from before says nothing.
    pub listens_since: Moment,
}

impl Replica {
    pub(crate) fn leave(&mut self, action: PowerAction) {
        self.leaving.own = Some((action, self.leaving.own.map_or(self.now, |(_, since)| since)));
    }

    /// Whether this member has been told that its machine goes off, and nobody needs it any longer.
    pub fn may_end(&self) -> bool {
        let Some(waited) = self.leaving.own.map(|(_, since)| self.now.since(since)) else { return false };
        let counts = self.state().filter(|it| it.has_level(SHUTDOWN) && it.membership().voters.contains(&self.id));
        self.has_lost_majority()
            || waited >= STAYS_MAX
            || counts.is_none_or(|state| shutdown::may_member_end(state, self.id, waited, self.wall))
    }

    pub(crate) fn tell_leaving(&mut self) {
        let Some(state) = self.state().filter(|it| it.has_level(SHUTDOWN) && self.leaving.repeat_at <= self.now) else {
            return;
        };
        let (action, power) = (self.leaving.own.map(|(action, _)| action), state.power());
        let is_news = power.action_of(self.id) != action;
        match self.leader() {
            // The leader also notes voters that come and go meanwhile.
            Some(leader) if leader == self.id && (is_news || !power.members.is_empty()) => {
                self.note_member(leader, action)
            }
            Some(to) if is_news => self.effects.push(Effect::Send { to, message: PeerMessage::Leaves { action } }),
            _ => return,
        }
        self.leaving.repeat_at = self.now + REPEAT_EVERY;
    }

    pub(crate) fn note_member(&mut self, member: MemberId, action: Option<PowerAction>) {
        let Some(state) = self.state().filter(|it| it.has_level(SHUTDOWN) && self.is_leader()) else { return };
        let limit = ABSENT_AFTER.max(state.settings().terms.heartbeat);
        let (heard, listened) = (&self.leaving.heard, self.now.since(self.leaving.listens_since));
        let silent_for = |time: Span| {
            let is_silent =
                |it: &MemberId| *it != self.id && heard.get(it).is_none_or(|at| self.now.since(*at) >= time);
            state.membership().voters.iter().copied().filter(is_silent).collect::<Vec<_>>()
        };
        let absent = silent_for(limit);
        let gone = if listened >= limit * GONE_AFTER { silent_for(limit * GONE_AFTER) } else { Vec::new() };
        let is_certain = shutdown::with_member(state, member, action, &gone).majority_end.is_some();
        let is_news = shutdown::with_member(state, member, action, &absent) != *state.power()
            || is_certain && shutdown::is_pending(state);
        if is_news && (absent.is_empty() || listened >= limit) {
            let command = Command::Power(PowerCommand::NoteMember { member, action, absent, is_certain });
            self.proposals.push(Proposal { origin: Origin::Duty, key: None, request: None, actor: None, command });
        }
    }
}
