//! Rules whose violation a single moment can show, long before anything runs twice. Like `checks`, they ask nobody and
//! record what they need by the true time. A rule allows what a correct cluster may do: clocks within ε, messages under
//! way, plans made a moment ago. `docs/internals/design/leases.md` lists the rules by the marks in parentheses.

mod stalls;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cluster::agent::Heartbeat;
use cluster::{
    ContainerId, End, Epoch, Event, FenceCause, Health, Incarnation, LeaseTerms, MemberId, NodeId, OnQuorumLoss, Order,
    Proof, Revision, Role, Span, State, Trigger,
};
use decide::Life;
use replica::PeerMessage;

use crate::sim::clock::{MS, SECOND, SimTime};
use crate::sim::excuses::Excuse;
use crate::sim::net::Site;
use crate::sim::world::World;

/// Facts that the rules remember.
#[derive(Default)]
pub struct Rules {
    /// When each incarnation was registered, and when its fencing began.
    registered: BTreeMap<(NodeId, Incarnation), SimTime>,
    fencing: BTreeMap<(NodeId, Incarnation), SimTime>,
    /// When the fencing of an incarnation first entered any leader's log.
    proposed: BTreeMap<(NodeId, Incarnation), SimTime>,
    /// The guard under which each incarnation was registered.
    lives: BTreeMap<(NodeId, Incarnation), u32>,
    /// The epochs that ended with a guard, or at its limit for pauses. A registration that was under way may still adopt them.
    pub(crate) ended_with_guard: BTreeSet<(ContainerId, Epoch)>,
    /// When each machine last stood still.
    pub(crate) standstills: BTreeMap<Site, Range<SimTime>>,
    /// Recent fencings for silence.
    silenced: Vec<(SimTime, NodeId)>,
    brake_released: Option<SimTime>,
    membership_changed: Option<SimTime>,
    /// When the role of a node last changed, and at which revision.
    roles_changed: Option<(SimTime, Revision)>,
    /// Every epoch that was ever begun, every one that ran, and every member that ever existed.
    begun: BTreeSet<(ContainerId, Epoch)>,
    ran: BTreeSet<(ContainerId, Epoch)>,
    members: BTreeSet<MemberId>,
    /// Members whose process found a log, and when a member last started while no other one ran.
    cold: BTreeSet<MemberId>,
    all_down: Option<SimTime>,
    /// The highest term in which any member had led by then. Entries proposed in it were decided before the start.
    led_before: u64,
    /// Members that stand still.
    still: BTreeMap<MemberId, Still>,
    /// When each member last stood still, and until when.
    stood_still: BTreeMap<MemberId, (Still, SimTime)>,
    guards: BTreeMap<NodeId, SimTime>,
    /// When each leader last heard each node.
    heard: BTreeMap<(MemberId, NodeId), SimTime>,
    /// Since when that leader has had a majority that can decide anything.
    able: Option<(MemberId, SimTime)>,
    /// The leader, its term, and since when it leads.
    leads: Option<(MemberId, Option<u64>, SimTime)>,
}

/// A member that stands still.
#[derive(Clone)]
struct Still {
    since: SimTime,
    /// Nodes that it could not hear by then, so that their silence is their own.
    unheard: BTreeSet<NodeId>,
}

/// Returns L + K + μ of these terms in true time, less the error of clocks within ε.
fn at_least(sum: Span) -> u64 {
    sum.0 / 1_000 * 985
}

fn whole(terms: LeaseTerms) -> Span {
    Span(terms.lease.0 + terms.kill.0 + terms.margin.0)
}

impl World {
    fn breaks(&mut self, rule: &'static str, what: String) {
        self.checks.violate(self.now, rule, what);
    }

    // ── What is decided ────────────────────────────────────────────────────────────────────────────────────────────

    /// Judges the entry behind these events, proposed in `term` and applied first by `member`.
    pub(crate) fn judge(&mut self, member: MemberId, term: Option<u64>, events: &[Event]) {
        let now = self.now;
        let Some(after) = self.process(member).and_then(|process| process.replica.state()).cloned() else { return };
        for event in events {
            match event {
                Event::NodeRegistered { node, incarnation, .. } => {
                    self.rules.registered.insert((*node, *incarnation), now);
                    if let Some(host) = self.nodes.get(node) {
                        self.rules.lives.insert((*node, *incarnation), host.guard_life);
                    }
                }
                Event::FencingBegun { node, incarnation, cause, .. } => {
                    self.rules.fencing.insert((*node, *incarnation), now);
                    if *cause == FenceCause::Silence {
                        self.judge_silence(*node, *incarnation, term, &after);
                    }
                }
                Event::NodeFenced { node, incarnation, proof, .. } => {
                    self.judge_receipt(*node, *incarnation, proof, events, &after);
                }
                Event::ContainerRunning { container, epoch, .. } => drop(self.rules.ran.insert((*container, *epoch))),
                Event::ContainerClosed { container, node, epoch, end, .. } => {
                    self.judge_closing(*container, *node, *epoch, end);
                }
                Event::ContainerAssigned { container, node, trigger, .. } => {
                    self.judge_choice(*container, *node, trigger, &after);
                    self.judge_policy(*container, &after);
                }
                Event::MemberAdded { member, .. } => {
                    let known = self.members.contains_key(member) || !self.rules.members.insert(*member);
                    if known {
                        self.breaks("BurntId", format!("{member} is given out a second time"));
                    }
                }
                Event::BrakeReleased => self.rules.brake_released = Some(now),
                Event::MembershipChanged { .. } => self.rules.membership_changed = Some(now),
                Event::NodeRoleChanged { .. } => self.rules.roles_changed = Some((now, after.revision())),
                _ => {}
            }
        }
    }

    /// *(13, 14, b12, b13)*: no node is fenced for silence before its lease is over, nor many at once, nor by two
    /// voters, nor by a cluster that has just started.
    fn judge_silence(&mut self, node: NodeId, incarnation: Incarnation, term: Option<u64>, after: &State) {
        let now = self.now;
        let terms = after.settings().terms;
        let shortest = after.settings().terms_fading.iter().map(|it| it.lease).fold(terms.lease, Ord::min);
        if self.rules.registered.get(&(node, incarnation)).is_some_and(|at| now - at < at_least(shortest)) {
            self.breaks("Patience", format!("{node} {incarnation} is fenced for silence right after its registration"));
        }
        let machine = &self.machines[&self.node_site(node)];
        if let Some(held) = self.checks.lease_of(node, incarnation)
            && held.terms.lease == terms.lease
            && machine.powered
            && machine.boot == held.boot
        {
            let (reads, slack) = (machine.clock.lease(now), Span(terms.lease.0 / 50));
            // A heartbeat, or the answer of a voter that led to the order, may arrive while the order is under way. The
            // silence was real, and ended too late.
            let under_way = self.rules.proposed.get(&(node, incarnation)).map_or(0, |at| now - at) + self.net.slowest();
            let renewed_just_now = now - held.renewed_at < 150 * MS + under_way;
            if reads + slack < held.end
                && !self.excuses(Excuse::StoppedClock, machine.host_state(now).blind)
                && !self.excuses(Excuse::LateRenewal, renewed_just_now)
            {
                let left = held.end.since(reads);
                self.breaks(
                    "Patience",
                    format!("{node} {incarnation} is fenced for silence, its lease has {left} left"),
                );
            }
        }
        let few = |state: &State| state.membership().voters.len() < 3;
        if few(after) && few(&self.newest) {
            self.breaks("FewVoters", format!("{node} is fenced for silence by fewer than three voters"));
        }
        self.judge_brake(node, terms);
        self.judge_grace(node, term, after);
    }

    fn judge_brake(&mut self, node: NodeId, terms: LeaseTerms) {
        let now = self.now;
        // A node that has registered since is no longer one of them.
        let registered = &self.rules.registered;
        let is_back = |other, at| registered.iter().any(|((node, _), since)| *node == other && *since > at);
        let together = |at, other| now - at < terms.heartbeat.0 / 6 && other != node && !is_back(other, at);
        self.rules.silenced.retain(|(at, other)| together(*at, *other));
        self.rules.silenced.push((now, node));
        let many = self.newest.settings().brake.nodes_min as usize;
        let released = self.rules.brake_released.is_some_and(|at| now - at < 60 * SECOND);
        if self.rules.silenced.len() >= many && !released && self.newest.settings().brake.enabled {
            self.breaks("Brake", format!("{many} nodes are fenced for silence at once, {node} the last of them"));
        }
    }

    /// An order that an earlier leader wrote into the log is only carried out.
    fn judge_grace(&mut self, node: NodeId, term: Option<u64>, after: &State) {
        let is_earlier = term.is_some_and(|term| term <= self.rules.led_before);
        let grace = after.settings().boot_grace.0;
        let voters = after.membership().all_voters();
        let cold = voters.iter().filter(|it| self.process(**it).is_some() && self.rules.cold.contains(it)).count();
        let is_back = |since| self.rules.heard.iter().any(|((_, heard), at)| *heard == node && *at >= since);
        let young = self.rules.all_down.is_some_and(|at| self.now - at + 200 * MS < grace && !is_back(at));
        if young && cold > voters.len() / 2 && !self.excuses(Excuse::EarlierLeader, is_earlier) {
            self.breaks("BootGrace", format!("{node} is fenced for silence by a cluster that has just started"));
        }
    }

    /// *(a1, a6)*: with a joint or young membership a whole W lies between fencing and receipt. Only the same boot can
    /// show that nothing is left.
    fn judge_receipt(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        proof: &Proof,
        events: &[Event],
        after: &State,
    ) {
        let now = self.now;
        let wait = at_least(whole(after.settings().terms));
        match proof {
            Proof::LeaseOver { .. } => {
                let changed = self.rules.membership_changed.is_some_and(|at| now - at < wait / 2);
                let begun = self.rules.fencing.get(&(node, incarnation)).copied();
                if (changed || after.membership().is_joint() && self.newest.membership().is_joint())
                    && begun.is_some_and(|begun| now - begun < wait)
                {
                    self.breaks("YoungMembership", format!("{node} {incarnation} has a receipt before a whole W"));
                }
            }
            Proof::Empty => {
                let before = self.newest.node(node).map(|it| it.health.clone());
                let registers = events.iter().find_map(|event| match event {
                    Event::NodeRegistered { node: of, boot, .. } if *of == node => Some(*boot),
                    _ => None,
                });
                if let (Some(before), Some(boot)) = (before, registers)
                    && before.incarnation() == incarnation
                    && before.boot() != Some(boot)
                {
                    self.breaks("SameBoot", format!("{node} {incarnation} is called empty by another boot"));
                }
            }
            _ => {}
        }
    }

    /// A closed epoch is gone, and no epoch that should run is closed.
    fn judge_closing(&mut self, container: ContainerId, node: NodeId, epoch: Epoch, end: &End) {
        if self.nodes.get(&node).is_some_and(|host| host.works.contains_key(&(container, epoch))) {
            self.breaks("ClosedIsGone", format!("{container} {epoch} is closed and something of it is left on {node}"));
        }
        let host = self.nodes.get(&node).filter(|host| !host.leaves_lately(self.now));
        // Containers that the kernel ends with the guard count as stopped by their node. An agent that dies while it
        // leaves goes on serving.
        let guarded = |incarnation| {
            let registered = self.rules.lives.get(&(node, incarnation));
            host.is_some_and(|host| host.guard.is_some() && Some(&host.guard_life) == registered)
        };
        let Some(held) = self.newest.container(container).and_then(|it| it.assignment()) else { return };
        let is_to_run = held.epoch == epoch && held.order == Order::Run;
        if is_to_run
            && *end == End::Stopped
            && !self.excuses(Excuse::GuardGone, !guarded(held.incarnation))
            && !self.excuses(Excuse::InterruptedStart, !self.rules.ran.contains(&(container, epoch)))
            && !self.excuses(Excuse::KeptWhileStopping, held.on_quorum_loss == OnQuorumLoss::Keep)
            && !self.excuses(Excuse::EndedWithGuard, self.rules.ended_with_guard.contains(&(container, epoch)))
        {
            self.breaks("StopAsked", format!("{node} stopped {container} {epoch}, which is to run there"));
        }
    }

    /// A standby node is used last.
    fn judge_choice(&mut self, container: ContainerId, node: NodeId, trigger: &Trigger, after: &State) {
        let recently = self.rules.roles_changed.is_some_and(|(at, _)| self.now - at < 5 * SECOND);
        let role = |id: NodeId| self.newest.node(id).map(|node| node.role);
        if matches!(trigger, Trigger::Moved { .. }) || role(node) != Some(Role::Standby) {
            return;
        }
        let decided = after.container(container).and_then(|it| it.decision);
        // A handover is decided at its beginning and may be under way for long.
        let is_older = self.rules.roles_changed.is_some_and(|(_, at)| decided.is_some_and(|decided| decided <= at));
        let decision = decided.and_then(|at| after.decision(at));
        let Some(decision) = decision.filter(|decision| decision.chosen == Some(node)) else { return };
        let better = decision.candidates.iter().find(|(id, score)| role(*id) == Some(Role::Active) && !score.astray);
        if let Some((better, _)) = better
            && !self.excuses(Excuse::ChangedRoles, recently || is_older)
        {
            let better = *better;
            self.breaks("StandbyLast", format!("{container} goes to standby {node} although {better} is active"));
        }
    }

    /// *(7, a4)*: a new epoch has the policy that was wanted when it was assigned, before the entries that were applied
    /// with this one or after them.
    fn judge_policy(&mut self, container: ContainerId, after: &State) {
        let wanted = |state: &State| state.container(container).map(|it| it.spec.on_quorum_loss);
        let Some(given) = after.container(container).and_then(|it| it.assignment()) else { return };
        let policy = given.on_quorum_loss;
        // A job ends with its lease, whatever its container does.
        if given.order == Order::Job && policy == OnQuorumLoss::Stop {
            return;
        }
        if ![wanted(after), wanted(&self.newest)].contains(&Some(policy)) {
            let what = format!("{container} {} is given out as {policy:?}, wanted {:?}", given.epoch, wanted(after));
            self.breaks("PolicyOfTheEpoch", what);
        }
    }

    /// Notes, after a recovery, that every node with an open fencing is known to be fenced from now on, under a new
    /// membership.
    pub(crate) fn rules_recovered(&mut self, state: &State) {
        let now = self.now;
        for node in state.fencing() {
            self.rules.fencing.insert((node.id, node.health.incarnation()), now);
        }
        self.rules.membership_changed = Some(now);
    }

    // ── What is said ───────────────────────────────────────────────────────────────────────────────────────────────

    /// *(b9, a3)*: a latched incarnation sends no heartbeat, and a heartbeat only names terms that the guard already
    /// applies.
    pub(crate) fn judge_heartbeat(&mut self, id: NodeId, heartbeat: &Heartbeat) {
        let host = &self.nodes[&id];
        let Some(process) = &host.agent else { return };
        if process.agent.journal().life != Life::Current {
            let what = format!("{id} {} is latched and sends a heartbeat", heartbeat.incarnation);
            return self.breaks("Terminal", what);
        }
        let (slot, terms) = (host.slot, heartbeat.terms);
        let now = self.machines[&host.site].clock.lease(self.now);
        let beyond = slot.deadline.is_some_and(|at| at > now + terms.lease);
        let kept = slot.kill <= terms.kill && !beyond;
        if slot.incarnation == heartbeat.incarnation && host.guard.is_some() && !kept {
            let what = format!("{id} names leases of {}, its guard holds {slot:?} at {now:?}", terms.lease);
            self.breaks("TermsInForce", what);
        }
    }

    /// Nothing is started without a lease.
    pub(crate) fn judge_order(&mut self, node: NodeId, incarnation: Incarnation) {
        let machine = &self.machines[&self.node_site(node)];
        let now = machine.clock.lease(self.now);
        let held = self.checks.lease_of(node, incarnation).is_some_and(|lease| now < lease.end);
        if !held {
            self.breaks("LeaseCover", format!("{node} {incarnation} starts something and holds no lease"));
        }
    }

    /// *(b11)*: an agent ends its incarnation only for a reason: its lease, its fencing, its guard, or an order.
    pub(crate) fn judge_end(&mut self, node: NodeId, incarnation: Incarnation) {
        let Some(guards) = self.rules.lives.get(&(node, incarnation)).copied() else { return };
        let host = &self.nodes[&node];
        let machine = &self.machines[&host.site];
        let settings = self.newest.settings();
        let held = self.checks.lease_heard(node, incarnation).is_some_and(|lease| {
            lease.terms.lease == settings.terms.lease
                && lease.boot == machine.boot
                && lease.end > machine.clock.lease(self.now) + settings.terms.heartbeat
        });
        let over = self.newest.node(node).is_none_or(|it| it.health.incarnation() != incarnation || it.up().is_none());
        let begun = over || self.rules.fencing.contains_key(&(node, incarnation));
        if held
            && !host.slot.latched
            && !begun
            && host.has_guard(guards)
            && !host.leaves_lately(self.now)
            && !self.excuses(Excuse::FadingTerms, !settings.terms_fading.is_empty())
        {
            self.breaks("EndsForNothing", format!("{node} ends {incarnation} though it holds a lease"));
        }
    }

    /// *(12)*: no fence method runs before its `Fencing` is committed.
    pub(crate) fn judge_fence(&mut self, member: MemberId, node: NodeId, incarnation: Incarnation) {
        let known = self.process(member).and_then(|process| process.replica.state()).and_then(|state| state.node(node));
        let begun = known.is_some_and(|node| {
            node.health.incarnation() > incarnation
                || node.health.incarnation() == incarnation
                    && matches!(node.health, Health::Fencing { .. } | Health::Fenced { .. })
        });
        if !begun {
            self.breaks("FenceAfterFencing", format!("{member} fences {node} {incarnation} before that is committed"));
        }
    }

    /// A leader speaks to agents only after it has applied an entry of its own term.
    pub(crate) fn judge_leader(&mut self, member: MemberId) {
        let Some(replica) = self.process(member).map(|process| &process.replica) else { return };
        let (tail, state) = (replica.tail(), replica.state());
        let term = state.and_then(|state| tail.term(state.revision().0));
        // A leader that was deposed on the way spoke for the term before.
        let leads = replica.leader() == Some(member);
        if leads && term.is_some_and(|term| term < tail.hard_state.term) {
            self.breaks("OwnTerm", format!("{member} orders agents about and has applied nothing of its own term"));
        }
    }

    /// Checks how old a member's stale reads claim to be. Its clock must have run evenly since.
    pub(crate) fn judge_age(&mut self, member: MemberId) {
        let clock = self.machines[&self.member_site(member)].clock;
        let Some(replica) = self.process(member).map(|process| &process.replica) else { return };
        let Some(shown) = replica.state().map(cluster::State::revision) else { return };
        let since = replica.status().knows_until.and_then(|known| clock.read_at(known));
        if let Some(since) = since.filter(|_| self.is_current(member)) {
            self.checks.stale(self.now, member, since, shown);
        }
    }

    /// A voter names the longest possible lease only when it can no longer help to grant a longer one.
    pub(crate) fn judge_answer(&mut self, member: MemberId, message: &PeerMessage) {
        if let PeerMessage::Remaining { node, incarnation, .. } = *message
            && self.refuses(member, node, incarnation).is_none()
        {
            self.breaks(
                "AnswerAfterRefusal",
                format!("{member} speaks of the end of {node} {incarnation}, which it serves"),
            );
        }
    }

    /// *(b8)*: an acknowledgement never names an older membership than the one that its member has applied.
    pub(crate) fn judge_identity(&mut self, member: MemberId, index: u64) {
        let state = self.process(member).and_then(|process| process.replica.state());
        let stands = state.map_or(0, |state| state.membership().index);
        // Entries applied in this very turn came after the acknowledgement.
        let shown = self.process(member).and_then(|process| process.shown).map_or(0, |(revision, _)| revision.0);
        if index < stands && stands <= shown {
            let what = format!("{member} acknowledges under the membership of entry {index}, it stands on {stands}");
            self.breaks("OneMembership", what);
        }
    }

    /// *(a1)*: applied entries count as committed in everything that is written.
    pub(crate) fn judge_write(&mut self, member: MemberId, commit: u64) {
        let applied = self.process(member).and_then(|process| process.replica.state()).map_or(0, |it| it.revision().0);
        // The newest entry may have been applied in the very turn that orders the write.
        let before = self.process(member).and_then(|process| process.shown).map_or(0, |(revision, _)| revision.0);
        if commit < before.min(applied) {
            let what = format!("{member} has applied {before} and writes down that {commit} is committed");
            self.breaks("CommitWithEntries", what);
        }
    }

    // ── What happens ───────────────────────────────────────────────────────────────────────────────────────────────

    /// An epoch runs once, under the policy that it was given.
    pub(crate) fn judge_begin(&mut self, node: NodeId, container: ContainerId, epoch: Epoch, policy: OnQuorumLoss) {
        if !self.rules.begun.insert((container, epoch)) {
            self.breaks("EpochOnce", format!("{container} {epoch} runs a second time, on {node}"));
        }
        let given = self.newest.container(container).and_then(|it| it.assignment()).filter(|it| it.epoch == epoch);
        if given.is_some_and(|given| ![policy, OnQuorumLoss::Pause].contains(&given.on_quorum_loss)) {
            self.breaks("PolicyOfTheEpoch", format!("{container} {epoch} runs on {node} as {policy:?}"));
        }
    }

    pub(crate) fn judge_start(&mut self, member: MemberId, cold: bool) {
        if cold {
            self.rules.cold.insert(member)
        } else {
            self.rules.cold.remove(&member)
        };
        if !self.members.values().any(|other| other.id != member && other.process.is_some()) {
            self.rules.all_down = Some(self.now);
            self.rules.led_before = self.checks.newest_term();
        }
        self.rules.still.remove(&member);
        self.rules.stood_still.remove(&member);
    }

    pub(crate) fn guard_starts(&mut self, node: NodeId) {
        self.rules.guards.insert(node, self.now);
    }

    /// A machine is rebooted only for a kill that does not work.
    pub(crate) fn judge_reboot(&mut self, node: NodeId) {
        let host = &self.nodes[&node];
        let machine = &self.machines[&host.site];
        let young = self.rules.guards.get(&node).is_none_or(|at| self.now - at < 2 * SECOND);
        let standstill = self.rules.standstills.get(&host.site).filter(|it| self.now - it.end < 2 * SECOND);
        let hung = host.hung_until + 2 * SECOND > self.now;
        if !hung
            && !self.excuses(Excuse::YoungGuard, young)
            && !self.excuses(Excuse::StoppedClock, machine.host_state(self.now).blind)
            && !self.excuses(Excuse::KillBeforeStandstill, standstill.is_some_and(|it| host.hung_until > it.start))
        {
            self.breaks("NeedlessReboot", format!("{node} is rebooted although every kill works there"));
        }
    }

    /// *(b16)*: a node that a majority hears and the leader does not is taken care of.
    pub(crate) fn judge_unheard(&mut self) {
        let now = self.now;
        let Some(leader) = self.leader() else {
            (self.rules.able, self.rules.leads) = (None, None);
            return;
        };
        let term = self.process(leader).and_then(|process| process.led);
        let lease = self.newest.settings().terms.lease;
        let long = 2 * lease.0 + 8 * SECOND;
        let able = self.rules.able.filter(|(member, _)| *member == leader).map_or(now, |(_, since)| since);
        self.rules.able = self.has_able_majority(leader).then_some((leader, able));
        // Leadership cannot move where nothing can be decided.
        if self.rules.able.is_none() {
            return;
        }
        let led = self.rules.led_since(leader, term, now).max(able);
        if now - led < long || self.rules.still.contains_key(&leader) {
            return;
        }
        let unheard = self.newest.nodes().find(|node| {
            let Some(incarnation) = node.up() else { return false };
            let heard = self.rules.heard.get(&(leader, node.id)).copied().unwrap_or(0);
            let registered = self.rules.registered.get(&(node.id, incarnation)).copied().unwrap_or(0);
            let machine = &self.machines[&self.node_site(node.id)];
            let held = self.checks.lease_of(node.id, incarnation).is_some_and(|held| {
                let lasts = held.end > machine.clock.lease(now) + Span(lease.0 / 2);
                held.boot == machine.boot && machine.lives() && lasts
            });
            let woke = machine.thawed_at.is_some_and(|at| now - at < long);
            held && now - heard.max(registered).max(led) > long && !self.excuses(Excuse::ThawedNode, woke)
        });
        if let Some(node) = unheard.map(|node| node.id) {
            self.breaks("HeardElsewhere", format!("{leader} leads on, has not heard {node} for long, and others do"));
        }
    }

    /// Returns whether a majority of the voters, `leader` included, runs, has a disk that syncs, and is reached both
    /// ways.
    fn has_able_majority(&self, leader: MemberId) -> bool {
        let here = self.member_site(leader);
        let able = |id: MemberId| {
            let Some(member) = self.members.get(&id) else { return false };
            member.process.is_some()
                && !member.paused
                && self.machines[&member.site].lives()
                && !member.disk.is_stalled(self.now)
                && !self.net.is_cut(here, member.site)
                && !self.net.is_cut(member.site, here)
        };
        self.newest.membership().majority(able)
    }

    pub(crate) fn heard(&mut self, member: MemberId, node: NodeId) {
        self.rules.heard.insert((member, node), self.now);
    }
}

impl Rules {
    pub(crate) fn proposed(&mut self, fencing: (NodeId, Incarnation), at: SimTime) {
        self.proposed.insert(fencing, at);
    }

    /// Returns since when `leader` leads in `term`, as far as this was asked before. It is asked once a second.
    fn led_since(&mut self, leader: MemberId, term: Option<u64>, now: SimTime) -> SimTime {
        let same = self.leads.filter(|(who, its, _)| (*who, *its) == (leader, term));
        let since = same.map_or(now, |(.., since)| since);
        self.leads = Some((leader, term, since));
        since
    }
}
