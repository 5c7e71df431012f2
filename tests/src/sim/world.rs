//! Runs a whole cluster on one thread, with all happenings in one heap by time. The same plan gives the same run. Each
//! happening is delivered to its process if that runs, and what a process orders becomes new happenings.
//!
//! The world decides nothing about the cluster: that is done by the real `Replica`, `Agent` and record format, and by
//! `Guardian`, which stands for the guard's process and passes the same stories. Reading order: this file, then
//! `members`, `agents`, `clients`, `inject`.

use std::collections::{BTreeMap, BTreeSet};

use cluster::{ClusterId, ContainerId, Epoch, MemberId, NodeId, Revision, State, WallTime};
use decide::claims::Ring;
use replica::Link;

use super::actions::Layout;
use super::checks::Checks;
use super::claims::Slots;
use super::clients::Client;
use super::clock::{MS, SECOND, SimTime};
use super::coverage::Coverage;
use super::events::WorldEvent;
use super::excuses::Excuse;
use super::histories::Histories;
use super::host::{Machine, Member, Node, Session};
use super::net::{Fate, Net, Site};
use super::operator::Operator;
use super::queue::Agenda;
use super::random::Chance;
use super::rules::Rules;
use super::swarm::LONG;
use super::table::Table;
use super::transcript::{Line, Transcript};

/// A cluster and everything around it.
pub struct World {
    pub now: SimTime,
    pub layout: Layout,
    pub(crate) plan: Vec<crate::sim::actions::Timed>,
    pub(crate) agenda: Agenda,
    pub(crate) net: Net,
    pub machines: Table<Site, Machine>,
    pub members: Table<MemberId, Member>,
    pub nodes: Table<NodeId, Node>,
    pub(crate) sessions: BTreeMap<Link, Session>,
    pub(crate) next_link: u64,
    /// The streams between two members, by direction: the number of each, and the processes that it joins.
    pub(crate) streams: BTreeMap<(MemberId, MemberId), (u64, u32, u32)>,
    pub(crate) next_stream: u64,
    pub clients: Vec<Client>,
    pub(crate) operator: Operator,
    /// Claims in volumes on the shared storage.
    pub(crate) claims: BTreeMap<ContainerId, Ring<Slots>>,
    pub(crate) moves: crate::sim::moves::Moves,
    pub(crate) images: crate::sim::images::Images,
    /// Containers whose machine died under them: the epoch that ran, and since when.
    pub(crate) dark: BTreeMap<ContainerId, (Epoch, SimTime)>,
    /// The newest state that any member has applied.
    pub newest: State,
    /// The revision of the last state that was checked as a whole.
    pub(crate) looked_at: Revision,
    pub(crate) looks: cluster::invariants::Checker,
    pub checks: Checks,
    pub(crate) histories: Histories,
    pub(crate) rules: Rules,
    pub(crate) programs: crate::sim::programs::Programs,
    pub(crate) site: crate::sim::externals::Servers,
    pub(crate) episode: Option<crate::sim::harm::Episode>,
    pub(crate) going_off: BTreeMap<Site, crate::sim::os_shutdown::GoingOff>,
    pub transcript: Transcript,
    pub counts: Counts,
    pub(crate) cluster: ClusterId,
    pub(crate) seed: u64,
    pub(crate) boots: u64,
    /// Random numbers of everything that has no stream of its own.
    pub(crate) chance: Chance,
    pub(crate) runtime_chance: Chance,
    pub(crate) parsed: crate::sim::log_mirror::Known,
    pub(crate) bodies: crate::sim::snapshot_bodies::Bodies,
    pub(crate) healed: bool,
    /// Gives a member a turn after each input instead of collecting inputs for a moment. That halves the number of
    /// happenings.
    pub(crate) turns_at_once: bool,
    pub(crate) in_a_turn: bool,
    /// Happenings since time last moved.
    pub(crate) standstill: u32,
}

/// Counts of what a run consisted of.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    pub scheduled: u64,
    pub handled: u64,
    /// Happenings for a process that was gone, a closed session, or a replaced wake-up.
    pub void: u64,
    /// Messages that were lost and never scheduled.
    pub lost: u64,
    pub actions: u64,
    pub deeds_idle: u64,
    /// Actions by kind.
    pub faults: BTreeMap<&'static str, u64>,
    pub trace: u64,
    /// Nanoseconds from silence to the first start elsewhere, for each container that failed over.
    pub failovers: Vec<u64>,
    pub transitions: BTreeMap<&'static str, u64>,
    pub coverage: Coverage,
}

impl Counts {
    pub(crate) fn mix(&mut self, word: u64) {
        self.trace = (self.trace ^ word).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(17);
    }
}

/// More happenings than any moment has, unless two processes keep each other busy without end.
const STANDSTILL: u32 = 50_000;
/// Seconds between two checks of the whole state. In between only its changes are checked. Runs longer than `LONG`
/// check it less often, because what the check finds stays.
const WHOLE_LOOK_S: u64 = 5;
const WHOLE_LOOK_LATER_S: u64 = 30;
/// Start of the wall clocks. Nothing important depends on them.
pub(crate) const EPOCH_MS: u64 = 1_800_000_000_000;

impl World {
    /// Notes the excuse if it `applies`, and returns that.
    pub(crate) fn excuses(&self, excuse: Excuse, applies: bool) -> bool {
        self.checks.excuses.grant(excuse, applies)
    }

    // ── Time ───────────────────────────────────────────────────────────────────────────────────────────────────────

    pub(crate) fn at(&mut self, at: SimTime, what: WorldEvent) {
        self.counts.scheduled += 1;
        self.agenda.push(at.max(self.now), what);
    }

    pub(crate) fn after(&mut self, delay: u64, what: WorldEvent) {
        self.at(self.now + delay, what);
    }

    /// Only the next deed of the schedule waits in the agenda, because the schedule is sorted by time.
    pub(crate) fn deed_is_due(&mut self, place: usize) {
        if let Some(timed) = self.plan.get(place) {
            self.at(timed.at, WorldEvent::Action(place));
        }
    }

    /// Returns a short time, as operations take it.
    pub(crate) fn jitter(&mut self, about: u64) -> u64 {
        about / 2 + self.chance.below(about + 1)
    }

    /// Runs until `until`, or until a promise is broken. Deciding code that panics has broken one.
    pub fn run(&mut self, until: SimTime) {
        let whole = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            while self.checks.first.is_none() {
                let Some((at, what)) = self.agenda.pop_by(until) else { break };
                self.standstill = if at > self.now { 0 } else { self.standstill + 1 };
                self.now = at;
                self.dispatch(what);
                if self.standstill > STANDSTILL {
                    self.checks.violate(at, "Livelock", format!("{STANDSTILL} happenings at one moment"));
                }
            }
        }));
        if let Err(panic) = whole {
            let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            self.checks.violate(self.now, "Panic", text.unwrap_or("without a word").to_owned());
        } else if self.checks.first.is_none() {
            self.now = self.now.max(until);
        }
    }

    /// Returns the number of happenings that were scheduled and forgotten, which must be zero.
    pub fn unaccounted(&self) -> i64 {
        let waiting: usize = self.machines.values().map(|machine| machine.waiting.len()).sum::<usize>()
            + self.members.values().map(|member| member.waiting.len()).sum::<usize>()
            + self.nodes.values().map(|node| node.waiting.len()).sum::<usize>();
        let known = self.counts.handled + self.counts.void + self.agenda.len() as u64 + waiting as u64;
        self.counts.scheduled as i64 - known as i64
    }

    fn dispatch(&mut self, what: WorldEvent) {
        if let Some(site) = self.site_of(&what)
            && let Some(machine) = self.machines.get_mut(&site)
        {
            if !machine.powered {
                return self.void(what);
            }
            if machine.frozen_since.is_some() {
                return machine.waiting.push(what);
            }
        }
        let code = what.code();
        let now = self.now;
        self.counts.mix(now ^ (code << 56));
        match what {
            WorldEvent::Action(place) => {
                self.counts.handled += 1;
                self.deed_is_due(place + 1);
                let action = self.plan[place].action.clone();
                self.act_out(&action);
            }
            WorldEvent::Sweep => {
                self.counts.handled += 1;
                self.sweep();
                self.after(SECOND, WorldEvent::Sweep);
            }
            WorldEvent::Member { member, life, what } => self.member_event(member, life, what),
            WorldEvent::Mail { member, mail } => self.mail(member, mail),
            WorldEvent::Node { node, life, what } => self.node_event(node, life, what),
            WorldEvent::Guard { node, life, what } => self.guard_event(node, life, what),
            WorldEvent::Hands { node, boot, act } => self.hands(node, boot, act),
            WorldEvent::Client { client, what } => {
                self.counts.handled += 1;
                self.client_event(client, what);
            }
            WorldEvent::StartMember { member, life } => self.start_member(member, life),
            WorldEvent::StartAgent { node, life } => self.start_agent(node, life),
            WorldEvent::StartGuard { node, life } => self.start_guard(node, life),
            WorldEvent::SessionEnds { link, end } => self.session_ends(link, end),
            WorldEvent::Switch { member, life, node, incarnation } => self.switch_off(member, life, node, incarnation),
            WorldEvent::SwitchOn { node } => self.switch_on(node),
            WorldEvent::GoesOff { site } => self.continue_os_shutdown(site),
            WorldEvent::Booted { site } => {
                self.counts.handled += 1;
                self.power_on(site);
            }
            WorldEvent::Operator => {
                self.counts.handled += 1;
                self.operate();
            }
        }
    }

    /// Counts a happening for a process that is gone.
    pub(crate) fn void(&mut self, what: WorldEvent) {
        drop(what);
        self.counts.void += 1;
    }

    fn site_of(&self, what: &WorldEvent) -> Option<Site> {
        match what {
            WorldEvent::Member { member, .. }
            | WorldEvent::Mail { member, .. }
            | WorldEvent::StartMember { member, .. } => self.members.get(member).map(|member| member.site),
            WorldEvent::Node { node, .. }
            | WorldEvent::Guard { node, .. }
            | WorldEvent::Hands { node, .. }
            | WorldEvent::StartAgent { node, .. }
            | WorldEvent::StartGuard { node, .. } => self.nodes.get(node).map(|node| node.site),
            WorldEvent::Action(_)
            | WorldEvent::Sweep
            | WorldEvent::Client { .. }
            | WorldEvent::SessionEnds { .. }
            | WorldEvent::Switch { .. }
            | WorldEvent::SwitchOn { .. }
            | WorldEvent::GoesOff { .. }
            | WorldEvent::Booted { .. }
            | WorldEvent::Operator => None,
        }
    }

    // ── The network ────────────────────────────────────────────────────────────────────────────────────────────────

    /// Sends a single message, which becomes a happening where it arrives. Returns false if it was lost.
    pub(crate) fn toss<M: Clone>(&mut self, from: Site, to: Site, mail: M, comes: impl Fn(M) -> WorldEvent) -> bool {
        match self.net.toss(from, to) {
            Fate::Lost => {
                self.counts.lost += 1;
                return false;
            }
            Fate::Once(delay) => self.after(delay, comes(mail)),
            Fate::Twice(one, two) => {
                self.after(one, comes(mail.clone()));
                self.after(two, comes(mail));
            }
        }
        true
    }

    pub(crate) fn member_site(&self, member: MemberId) -> Site {
        self.members.get(&member).map_or(Site(0), |member| member.site)
    }

    pub(crate) fn node_site(&self, node: NodeId) -> Site {
        self.nodes.get(&node).map_or(Site(0), |node| node.site)
    }

    // ── Oracles over everything ────────────────────────────────────────────────────────────────────────────────────

    fn sweep(&mut self) {
        let (machines, now) = (&self.machines, self.now);
        self.checks.sweep(now, |site| machines[&site].host_state(now));
        let every = if now < LONG { WHOLE_LOOK_S } else { WHOLE_LOOK_LATER_S };
        if (now / SECOND).is_multiple_of(every) {
            self.look_at_everything();
        }
        self.judge_unheard();
        self.judge_availability();
        self.crash_programs();
    }

    /// Checks the whole state at the cost of a look at every object. Each change was checked when it was made.
    pub fn look_at_everything(&mut self) {
        if self.looked_at == self.newest.revision() {
            return;
        }
        self.looked_at = self.newest.revision();
        for violation in self.looks.check(&self.newest) {
            self.checks.violate(self.now, "State", violation.to_string());
        }
    }

    pub(crate) fn note(&mut self, line: Line) {
        let now = self.now;
        self.transcript.note(now, line);
    }

    pub fn wall(&self) -> WallTime {
        WallTime(EPOCH_MS + self.now / MS)
    }

    /// Returns the wall clock of that machine.
    pub(crate) fn wall_at(&self, site: Site) -> WallTime {
        let off = self.machines.get(&site).map_or(0, |machine| machine.wall_ms);
        WallTime(self.wall().0.saturating_add_signed(off))
    }

    /// Returns the member that leads and may act, if there is one: the one with the highest term.
    pub fn leader(&self) -> Option<MemberId> {
        let leads = |member: &&Member| {
            member.process.as_ref().is_some_and(|process| process.replica.is_leader())
                && self.machines[&member.site].lives()
                && !member.paused
                && member.generation == self.generation()
        };
        let term = |member: &&Member| member.process.as_ref().and_then(|process| process.led);
        self.members.values().filter(leads).max_by_key(term).map(|member| member.id)
    }

    /// Returns the voters of the newest applied membership.
    pub fn voters(&self) -> BTreeSet<MemberId> {
        self.newest.membership().all_voters().into_iter().collect()
    }
}
