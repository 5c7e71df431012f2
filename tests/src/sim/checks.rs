//! The oracles: what must hold whatever happens, judged from outside with the true time. They receive facts (a
//! container really runs, a member really acknowledges, an entry is applied, a client is answered) and return the first
//! violation.
//!
//! They ask no agent or leader what it believes. Leases are computed anew from the acknowledgements that left the
//! members. `docs/reference/guarantees.md` explains the promises.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use cluster::agent::{Heartbeat, MembershipIdentity};
use cluster::{
    BootId, ContainerId, Epoch, Event, FenceCause, Generation, Incarnation, MemberId, Moment, NodeId, OnQuorumLoss,
    Outcome, Proof, ReceiptScope, RequestId, Revision, State, StateHash,
};

use crate::sim::clock::{Clock, SimTime};
use crate::sim::excuses::{Excuse, Excuses};
use crate::sim::granted_lease::{Granted, Lease};
use crate::sim::net::Site;

/// A broken promise, by its name in `docs/reference/guarantees.md`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub at: SimTime,
    pub oracle: &'static str,
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = self.at / 1_000_000;
        write!(f, "{} broken at {}.{:03} s: {}", self.oracle, millis / 1_000, millis % 1_000, self.what)
    }
}

/// One epoch of one container that really runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Runner {
    pub site: Site,
    pub node: NodeId,
    pub boot: BootId,
    pub incarnation: Incarnation,
    pub epoch: Epoch,
    pub policy: OnQuorumLoss,
    pub since: SimTime,
}

/// The true state of a runner's machine at the moment of a check.
#[derive(Clone, Copy, Debug)]
pub struct HostState {
    pub clock: Clock,
    /// The whole node stands still, or agent and guard both do, or did until a moment ago. Class F1 does not cover
    /// that, as the documents say.
    pub exposed: bool,
    /// The reason, if it is exposed.
    pub cause: Excuse,
    /// Its clocks stand still, or did recently, so the node cannot know the time.
    pub blind: bool,
}

/// An entry as the first member applied it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Committed {
    term: u64,
    digest: u64,
    by: MemberId,
}

#[derive(Default)]
pub struct Checks {
    pub first: Option<Violation>,
    pub excuses: Excuses,
    pub events: BTreeMap<&'static str, u64>,
    running: BTreeMap<ContainerId, Vec<Runner>>,
    log: BTreeMap<u64, Committed>,
    hashes: BTreeMap<Revision, (StateHash, MemberId)>,
    /// Leaders of the newest generation, by term.
    leaders: BTreeMap<(Generation, u64), MemberId>,
    generation: Generation,
    assigned: BTreeMap<(ContainerId, Epoch), NodeId>,
    newest_epoch: BTreeMap<(Generation, ContainerId), Epoch>,
    /// The lease that the members may have helped to grant, whatever has reached the agent, and the part that has.
    granted: BTreeMap<(NodeId, Incarnation), Granted>,
    reached: BTreeMap<(NodeId, Incarnation), Granted>,
    /// The last deadline that each guard was given, and the incarnations that gave up a part of a lease before shorter
    /// terms were named *(a3)*.
    deadlines: BTreeMap<(NodeId, Incarnation), Moment>,
    /// Incarnations with a receipt for the node or for its `stop` containers.
    fenced: BTreeMap<(NodeId, Incarnation), ReceiptScope>,
    answered: BTreeMap<RequestId, (Revision, Outcome)>,
    /// Requests that changed something, with the entry that did.
    carried_out: BTreeMap<RequestId, u64>,
    /// The newest revision that any client was told of.
    told: Revision,
    /// When that revision rose, and to what. Both are ascending.
    told_at: Vec<(SimTime, Revision)>,
    /// How far each member has told its watchers.
    watched: BTreeMap<MemberId, Revision>,
    /// How far each generation has applied the log.
    applied: BTreeMap<Generation, Revision>,
    /// From this time on no node may be fenced for silence.
    calm_since: Option<SimTime>,
}

impl Checks {
    pub fn of(generation: Generation) -> Checks {
        Checks { generation, ..Checks::default() }
    }

    pub fn violate(&mut self, at: SimTime, oracle: &'static str, what: String) {
        if self.first.is_none() {
            self.first = Some(Violation { at, oracle, what });
        }
    }

    // ── What really runs ───────────────────────────────────────────────────────────────────────────────────────────

    /// Checks SingleRunner and EpochOwner when a container begins to run.
    pub fn begins(
        &mut self,
        time: SimTime,
        container: ContainerId,
        runner: Runner,
        host_state: impl Fn(Site) -> HostState,
    ) {
        let Runner { node, epoch, incarnation, .. } = runner;
        match self.assigned.get(&(container, epoch)) {
            Some(owner) if *owner == node => {}
            owner => {
                self.violate(time, "EpochOwner", format!("{container} {epoch} runs on {node}, assigned to {owner:?}"))
            }
        }
        let fenced = self.fenced.get(&(node, incarnation)).filter(|scope| covers(**scope, runner.policy));
        if let Some(scope) = fenced.filter(|_| !self.excuses.grant(Excuse::Overlap, host_state(runner.site).exposed)) {
            self.violate(
                time,
                "FenceAfterLease",
                format!("{container} {epoch} starts on {node} {incarnation}, receipt {scope:?}"),
            );
        }
        let others = self.running.entry(container).or_default();
        let doubled = others.to_vec();
        others.push(runner);
        for other in doubled {
            if host_state(other.site).exposed || host_state(runner.site).exposed {
                self.excuses.note(Excuse::Overlap);
            } else {
                self.violate(
                    time,
                    "SingleRunner",
                    format!("{container} runs as {} on {} and as {epoch} on {node}", other.epoch, other.node),
                );
            }
        }
    }

    /// Checks LeaseCover when a container ends.
    pub fn ends(
        &mut self,
        time: SimTime,
        container: ContainerId,
        epoch: Epoch,
        node: NodeId,
        host_state: Option<HostState>,
    ) {
        let Some(runners) = self.running.get_mut(&container) else { return };
        let Some(place) = runners.iter().position(|runner| runner.epoch == epoch && runner.node == node) else {
            return;
        };
        let runner = runners.remove(place);
        if runners.is_empty() {
            self.running.remove(&container);
        }
        if let Some(host_state) = host_state {
            self.covered(time, container, runner, host_state);
        }
    }

    /// Checks LeaseCover for everything that runs now.
    pub fn sweep(&mut self, time: SimTime, host_state: impl Fn(Site) -> HostState) {
        let all: Vec<(ContainerId, Runner)> =
            self.running.iter().flat_map(|(id, runners)| runners.iter().map(|runner| (*id, *runner))).collect();
        for (container, runner) in all {
            self.covered(time, container, runner, host_state(runner.site));
        }
    }

    fn covered(&mut self, time: SimTime, container: ContainerId, runner: Runner, host_state: HostState) {
        if runner.policy == OnQuorumLoss::Keep {
            return;
        }
        let Runner { node, incarnation, epoch, .. } = runner;
        let granted = self.granted.get(&(node, incarnation)).and_then(|granted| granted.end);
        let Some((end, terms)) = granted else {
            if self.excuses.grant(host_state.cause, host_state.exposed) {
                return;
            }
            return self.violate(
                time,
                "LeaseCover",
                format!("{container} {epoch} runs on {node} {incarnation} without any lease"),
            );
        };
        let limit = end + terms.kill + terms.margin;
        let now = host_state.clock.lease(time);
        if now > limit && !self.excuses.grant(host_state.cause, host_state.exposed) {
            let over = now.since(limit);
            self.violate(
                time,
                "LeaseCover",
                format!("{container} {epoch} runs on {node} {incarnation} {over} after lease, K and margin"),
            );
        }
    }

    pub fn runners(&self, container: ContainerId) -> &[Runner] {
        self.running.get(&container).map_or(&[], Vec::as_slice)
    }

    pub fn running(&self) -> impl Iterator<Item = (ContainerId, &Runner)> {
        self.running.iter().flat_map(|(id, runners)| runners.iter().map(|runner| (*id, runner)))
    }

    // ── Leases ─────────────────────────────────────────────────────────────────────────────────────────────────────

    /// Checks an acknowledgement that leaves a member (NoAckAfterFencing). `refuses` is true if its durable log, or the
    /// state beneath it, holds a `Fencing` of this incarnation.
    pub fn acknowledged(
        &mut self,
        time: SimTime,
        member: MemberId,
        heartbeat: &Heartbeat,
        identity: &Arc<MembershipIdentity>,
        refuses: Option<String>,
    ) {
        let Heartbeat { node, incarnation, .. } = *heartbeat;
        if let Some(why) = refuses {
            self.violate(
                time,
                "NoAckAfterFencing",
                format!("{member} acknowledges {node} {incarnation} although {why}"),
            );
        }
        self.granted.entry((node, incarnation)).or_default().acknowledged(time, member, heartbeat, identity);
    }

    /// Notes that an acknowledgement has reached the agent, at `now` by its clock. None revives a lease that is over *(a2)*.
    /// Returns whether it came in time.
    pub fn heard(
        &mut self,
        time: SimTime,
        now: Moment,
        member: MemberId,
        heartbeat: &Heartbeat,
        identity: &Arc<MembershipIdentity>,
    ) -> bool {
        let key = (heartbeat.node, heartbeat.incarnation);
        let reached = self.reached.entry(key).or_default();
        if reached.lease().is_some_and(|lease| lease.end <= now) && self.deadlines.contains_key(&key) {
            return false;
        }
        reached.acknowledged(time, member, heartbeat, identity);
        true
    }

    /// The next agent knows the end of the lease, but not the single acknowledgements.
    pub fn agent_ends(&mut self, node: NodeId) {
        self.reached.iter_mut().filter(|((of, _), _)| *of == node).for_each(|(_, reached)| reached.forget_sends());
    }

    /// Checks LeaseCover at its root: no guard gets a deadline that no majority has granted.
    pub fn deadline(&mut self, time: SimTime, node: NodeId, incarnation: Incarnation, at: Moment) {
        self.deadlines.insert((node, incarnation), at);
        let granted = self.granted.get(&(node, incarnation)).and_then(|granted| granted.end);
        if granted.is_none_or(|(end, _)| at > end) {
            self.violate(
                time,
                "LeaseCover",
                format!("{node} {incarnation} takes a lease to {at:?}, granted {granted:?}"),
            );
        }
    }

    /// Returns the latest end of a lease that the members may have helped to grant, with its terms and the boot whose
    /// clock it is by.
    pub fn lease_of(&self, node: NodeId, incarnation: Incarnation) -> Option<Lease> {
        self.granted.get(&(node, incarnation))?.lease()
    }

    /// Does the same for the acknowledgements that have reached the agent.
    pub fn lease_heard(&self, node: NodeId, incarnation: Incarnation) -> Option<Lease> {
        self.reached.get(&(node, incarnation))?.lease()
    }

    // ── The log ────────────────────────────────────────────────────────────────────────────────────────────────────

    /// Checks TermUnique: `member` leads in `term`.
    pub fn leads(&mut self, time: SimTime, member: MemberId, generation: Generation, term: u64) {
        let holder = *self.leaders.entry((generation, term)).or_insert(member);
        if holder != member {
            self.violate(time, "TermUnique", format!("{holder} and {member} both lead in term {term}"));
        }
    }

    /// Returns the highest term in which any member of the newest generation has led.
    pub fn newest_term(&self) -> u64 {
        let newest = self.leaders.last_key_value().filter(|((generation, _), _)| *generation == self.generation);
        newest.map_or(0, |((_, term), _)| *term)
    }

    /// Notes that a new generation begins with `state`. It need not know what clients were told before.
    pub fn recovered(&mut self, generation: Generation, state: &State) {
        self.generation = generation;
        self.answered.clear();
        self.carried_out.clear();
        self.told = Revision(0);
        self.told_at.clear();
        self.applied.insert(generation, state.revision());
        // Epochs must lie above all that were given out, whether the survivor knows them or not.
        let before: Vec<(ContainerId, Epoch)> = self.assigned.keys().copied().collect();
        for (container, epoch) in before {
            let newest = self.newest_epoch.entry((generation, container)).or_default();
            *newest = epoch.max(*newest);
        }
    }

    /// Returns the number of terms in which a member led.
    pub fn terms_led(&self) -> usize {
        self.leaders.len()
    }

    /// Checks that a committed prefix never changes, that watches have no gap, that epochs rise, and that receipts come
    /// after the real end. `entry` holds term, checksum and request as they stand in the member's log.
    pub fn applied(
        &mut self,
        time: SimTime,
        (member, generation): (MemberId, Generation),
        revision: Revision,
        entry: Option<(u64, u64, Option<RequestId>)>,
        events: &[Event],
        host_state: impl Fn(NodeId) -> Option<(BootId, HostState)>,
    ) -> First {
        if let Some(before) = self.watched.insert(member, revision)
            && revision.0 != before.0 + 1
        {
            self.violate(time, "WatchWithoutGap", format!("{member} tells of {revision} right after {before}"));
        }
        if let Some((term, digest, request)) = entry {
            let committed = self.log.entry(revision.0).or_insert(Committed { term, digest, by: member }).clone();
            if (committed.term, committed.digest) != (term, digest) {
                let by = committed.by;
                self.violate(time, "AckDurable", format!("{member} applies another entry at {revision} than {by} did"));
            }
            if let Some(request) = request.filter(|_| !events.is_empty() && generation == self.generation) {
                let before = *self.carried_out.entry(request).or_insert(revision.0);
                if before != revision.0 {
                    self.violate(
                        time,
                        "OnceOnly",
                        format!("request {request} took effect at r{before} and at {revision}"),
                    );
                }
            }
        }
        let newest = self.applied.entry(generation).or_default();
        if revision <= *newest {
            return First::No;
        }
        *newest = revision;
        for event in events {
            *self.events.entry(event.kind()).or_default() += 1;
            self.event(time, generation, event, &host_state);
        }
        First::Yes
    }

    fn event(
        &mut self,
        time: SimTime,
        generation: Generation,
        event: &Event,
        host_state: &impl Fn(NodeId) -> Option<(BootId, HostState)>,
    ) {
        match event {
            Event::ContainerAssigned { container, node, epoch, .. } => {
                let newest = self.newest_epoch.entry((generation, *container)).or_default();
                let before = *newest;
                *newest = before.max(*epoch);
                if *epoch <= before {
                    self.violate(time, "EpochMonotone", format!("{container} is assigned {epoch} after {before}"));
                }
                self.assigned.insert((*container, *epoch), *node);
            }
            Event::FencingBegun { node, name, incarnation, cause: FenceCause::Silence }
                if self.calm_since.is_some() =>
            {
                // An earlier boot stays silent, even if the leader that heard of the next one is gone.
                let granted = self.granted.get(&(*node, *incarnation)).map(|granted| granted.boot);
                let boot = host_state(*node).map(|(boot, _)| boot);
                if !self.excuses.grant(Excuse::EarlierBoot, granted.is_some() && granted != boot) {
                    self.violate(time, "NoFlap", format!("{name} is fenced for silence although every link is well"));
                }
            }
            Event::NodeFenced { node, incarnation, proof, .. } => {
                self.receipt(time, *node, *incarnation, proof, host_state(*node));
            }
            _ => {}
        }
    }

    /// Checks FenceAfterLease.
    fn receipt(
        &mut self,
        time: SimTime,
        node: NodeId,
        incarnation: Incarnation,
        proof: &Proof,
        host_state: Option<(BootId, HostState)>,
    ) {
        let scope = proof.scope();
        self.fenced.insert((node, incarnation), scope);
        let exposed = host_state.as_ref().is_some_and(|(_, host_state)| host_state.exposed);
        let left: Vec<String> = self
            .running()
            .filter(|(_, runner)| {
                runner.node == node && runner.incarnation == incarnation && covers(scope, runner.policy)
            })
            .map(|(container, runner)| format!("{container} {}", runner.epoch))
            .collect();
        if !left.is_empty() && exposed {
            self.excuses.note(Excuse::Overlap);
        } else if !left.is_empty() {
            self.violate(
                time,
                "FenceAfterLease",
                format!("{node} {incarnation} fenced ({proof}) and {} still runs", left.join(", ")),
            );
        }
        let granted = self.granted.get(&(node, incarnation));
        let named = granted.and_then(|granted| granted.named);
        // Another boot has another clock, and proves by itself that everything before it has ended.
        let same_boot = host_state.filter(|(boot, _)| granted.is_some_and(|granted| granted.boot == *boot));
        if let (Proof::LeaseOver { .. }, Some((_, terms, earned)), Some((_, host_state))) = (proof, named, same_boot) {
            // The deadline that the guard was given, or one that is on its way to it.
            let end = earned.max(self.deadlines.get(&(node, incarnation)).copied());
            let now = host_state.clock.lease(time);
            let over = end.map_or(now, |end| end + terms.kill + terms.margin);
            if now < over && !self.excuses.grant(Excuse::StoppedClock, host_state.blind) {
                let early = over.since(now);
                self.violate(
                    time,
                    "FenceAfterLease",
                    format!("the receipt of {node} {incarnation} comes {early} before lease, K and margin are over"),
                );
            }
        }
    }

    /// Notes that the member starts anew or its state jumped. Its watchers are told to begin again after `revision`.
    pub fn rewound(&mut self, member: MemberId, revision: Option<Revision>) {
        match revision {
            Some(revision) => self.watched.insert(member, revision),
            None => self.watched.remove(&member),
        };
    }

    /// Checks ReplicaEqual.
    pub fn state(&mut self, time: SimTime, member: MemberId, revision: Revision, hash: StateHash) {
        let (first, by) = *self.hashes.entry(revision).or_insert((hash, member));
        if first != hash {
            self.violate(time, "ReplicaEqual", format!("the states of {by} and {member} differ at {revision}"));
        }
    }

    pub fn applied_revision(&self) -> Revision {
        self.applied.values().copied().max().unwrap_or_default()
    }

    // ── Clients ────────────────────────────────────────────────────────────────────────────────────────────────────

    /// Checks OnceOnly: a repeated request gets the same answer.
    pub fn answered(&mut self, time: SimTime, request: RequestId, revision: Revision, outcome: &Outcome) {
        self.tell(time, revision);
        let answer = (revision, outcome.clone());
        let first = self.answered.entry(request).or_insert_with(|| answer.clone());
        if *first != answer {
            let first = first.clone();
            self.violate(time, "OnceOnly", format!("request {request} was answered {first:?}, then {answer:?}"));
        }
    }

    pub fn answers(&self) -> usize {
        self.answered.len()
    }

    /// Returns the newest revision that any client was told of. A read that begins now must show it.
    pub fn told(&self) -> Revision {
        self.told
    }

    fn tell(&mut self, time: SimTime, revision: Revision) {
        if revision > self.told {
            self.told = revision;
            self.told_at.push((time, revision));
        }
    }

    /// Checks StaleAge: a member whose state is at `shown` claims to have everything that was decided before `since`.
    pub fn stale(&mut self, time: SimTime, member: MemberId, since: SimTime, shown: Revision) {
        let before = self.told_at.partition_point(|(at, _)| *at < since);
        let Some((at, floor)) = before.checked_sub(1).and_then(|place| self.told_at.get(place)).copied() else {
            return;
        };
        if shown < floor {
            self.violate(
                time,
                "StaleAge",
                format!("{member} shows {shown} and says that it is of {since}; somebody was told of {floor} at {at}"),
            );
        }
    }

    /// Checks Linearizable: a read that began when clients had been told of `floor` shows no less.
    pub fn read(&mut self, time: SimTime, member: MemberId, floor: Revision, shown: Revision) {
        self.tell(time, shown);
        if shown < floor {
            self.violate(
                time,
                "Linearizable",
                format!("a read at {member} shows {shown} after somebody was told of {floor}"),
            );
        }
    }

    /// Checks AckDurable: a new leader, or the state at the end, remembers what clients were told. `state` stands at or
    /// above every answered revision if the promise holds.
    pub fn remembers(&mut self, time: SimTime, who: &str, state: &State) {
        let remembered: BTreeMap<_, _> = state.sessions().iter().collect();
        let mut lost = Vec::new();
        let mut next = self.answered.keys().next().copied();
        // Goes through each session from the first answer that it has not forgotten by rule.
        while let Some(RequestId { session: id, .. }) = next {
            let session = remembered.get(&id);
            let forgotten = session.and_then(|session| session.forgotten);
            let from = forgotten.map_or(0, |upto| upto.saturating_add(1));
            let last = RequestId { session: id, sequence: u64::MAX, fingerprint: 0 };
            for (request, (revision, outcome)) in
                self.answered.range(RequestId { session: id, sequence: from, fingerprint: 0 }..=last)
            {
                let kept = session.and_then(|session| session.results.get(&request.sequence));
                if kept.is_none_or(|kept| kept.revision != *revision || kept.outcome != *outcome) {
                    lost.push(format!("{request} at {revision}"));
                }
            }
            next = self.answered.range((Bound::Excluded(last), Bound::Unbounded)).next().map(|(request, _)| *request);
        }
        if !lost.is_empty() {
            self.violate(
                time,
                "AckDurable",
                format!("{who} does not know what clients were told: {}", lost.join(", ")),
            );
        }
    }

    /// Notes that no link is disturbed from now on.
    pub fn calm(&mut self, time: SimTime) {
        self.calm_since = Some(time);
    }

    /// Returns the number of epochs that ever ran, as a measure of coverage.
    pub fn epochs(&self) -> usize {
        self.assigned.len()
    }

    pub fn fenced_incarnations(&self) -> BTreeSet<(NodeId, Incarnation)> {
        self.fenced.keys().copied().collect()
    }
}

/// Whether this member was the first to apply the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum First {
    Yes,
    No,
}

fn covers(scope: ReceiptScope, policy: OnQuorumLoss) -> bool {
    scope == ReceiptScope::Node || policy != OnQuorumLoss::Keep
}
