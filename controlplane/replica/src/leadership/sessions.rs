//! The leader's sessions with agents: sends each node its desired set, and turns reports into commands.
//! One desired set is under way per node, and changes meanwhile are combined. A set is complete but leaves out the
//! specs that the agent already holds. Sessions carry no lease: the end of a session says nothing about the node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use cluster::agent::{
    DesiredItem, DesiredSet, SpecDigest, ToAgent, ToLeader, Wanted, WantedService, WantedSpec, Watch,
};
use cluster::command::{Command, Done, Registration, Report, Reported};
use cluster::event::{DiskEvent, ServiceEvent};
use cluster::query::{pauses, readiness, services};
use cluster::{
    Address, Claim, Container, ContainerId, Event, ExternalsEvent, FenceCause, Health, Incarnation, LeaseTerms,
    LiveStage, Moment, NodeId, NodeReport, Observed, OnQuorumLoss, Order, Outcome, Privileges, Proof, ReceiptScope,
    Rejected, Revision, Span, State,
};
use planted::planted;

use super::fencing::awaits_receipt;
use super::{Draft, Leadership, Pending};
use crate::proposals::Origin;
use crate::{Effect, Level, Link};

/// Time after which a desired set that was not acknowledged is sent again, whole.
const REPEAT_AFTER: Span = Span::seconds(2);
/// Minimum time between two reports of one node that become entries. Agents wait longer; one that does not must not
/// fill the log. It repeats what was not taken.
const FINDINGS_APART: Span = Span::seconds(2);
/// Interval at which the addresses of nodes are collected. Their reports have no events.
const ADDRESSES_EVERY: Span = Span::seconds(2);

#[derive(Default)]
pub struct Sessions {
    open: BTreeMap<Link, Session>,
    by_node: BTreeMap<NodeId, Link>,
    /// Sessions that may need an update.
    dirty: BTreeSet<Link>,
    /// Sets under way, oldest first, with the moment at which each is sent again unless it is acknowledged.
    under_way: VecDeque<(Moment, Link, Revision)>,
    /// For [`Watch::nodes`] and [`Watch::takeovers_fence`], and the moment at which they were collected.
    addresses: Arc<[Address]>,
    takeovers_fence: bool,
    addresses_at: Option<Moment>,
    /// The feature level of the last sets, on which [`Watch::reports_ready`] depends.
    level: u32,
}

struct Session {
    node: NodeId,
    /// The incarnation the agent speaks for; `None` until it has said so.
    incarnation: Option<Incarnation>,
    /// A change waits until the agent has answered.
    behind: bool,
    /// The revision of the set that is under way.
    in_flight: Option<Revision>,
    /// The content of the last set in this session. A new session begins with a complete one, even if it is empty.
    told: Option<Told>,
    specs: BTreeSet<SpecDigest>,
    /// When its last report was proposed or refused.
    found_at: Option<Moment>,
}

#[derive(PartialEq)]
struct Told {
    terms: LeaseTerms,
    items: Vec<DesiredItem>,
    watch: Arc<Watch>,
    services: Arc<[WantedService]>,
}

impl Sessions {
    pub fn links(&self) -> Vec<Link> {
        self.open.keys().copied().collect()
    }

    pub fn all_dirty(&mut self) {
        self.dirty.extend(self.open.keys());
    }

    /// Marks the nodes that events concern, owners and targets alike.
    pub fn applied(&mut self, state: &State, events: &[Event], outcome: &Outcome) {
        // A restart is ordered without an event. Its consequences have events.
        if let (Ok(Done::Container(id)), []) = (outcome, events)
            && let Some(assignment) = state.container(*id).and_then(|container| container.placement.assignment())
        {
            self.mark(assignment.node);
        }
        // A node's report has no event, and tells that its agent was replaced by one of another version.
        if let Ok(Done::Node(node)) = outcome
            && let Some(told) = self.by_node.get(node).and_then(|link| self.open.get(link)?.told.as_ref())
            && told.watch.reports_ready != readiness::must_report(state, *node)
        {
            self.mark(*node);
        }
        if let Ok(Done::Service(id)) = outcome
            && let Some(service) = state.services().find(|service| service.id == *id)
        {
            services::nodes_of(state, service).into_iter().for_each(|node| self.mark(node));
        }
        super::mirrors::nodes_concerned(state, events, outcome).into_iter().for_each(|node| self.mark(node));
        // Annotations and health change nothing of what a node is to do.
        let is_idle = |event: &&Event| {
            use Event::{ContainerAnnotated, ContainerReady, ContainerUnready};
            matches!(event, ContainerAnnotated { .. } | ContainerReady { .. } | ContainerUnready { .. })
        };
        for event in events.iter().filter(|event| !is_idle(event)) {
            if let Some(node) = event.node() {
                self.mark(node);
            }
            let container = event.container().and_then(|id| state.container(id));
            if let Some(assignment) = container.and_then(|container| container.placement.assignment()) {
                self.mark(assignment.node);
                if let Some(target) = assignment.target() {
                    self.mark(target);
                }
            }
            match event {
                Event::Disk { what: DiskEvent::Added | DiskEvent::Changed | DiskEvent::Removed, .. } => {
                    self.all_dirty()
                }
                Event::Disk { disk, .. } => {
                    super::disks::nodes_of(state, disk).into_iter().for_each(|it| self.mark(it))
                }
                // The former target is no longer named anywhere. It learns of it from its next set.
                Event::HandoverAborted { .. } => self.all_dirty(),
                // The same holds for the former director of an address.
                Event::Service { what: ServiceEvent::AddressMoved { .. } | ServiceEvent::Removed, .. } => {
                    self.all_dirty()
                }
                // Something changed that every node watches.
                Event::StorageRegistered { .. }
                | Event::StorageMarked { .. }
                | Event::StorageChanged { .. }
                | Event::StorageRemoved { .. }
                | Event::TemplateRegistered { .. }
                | Event::TemplateRemoved { .. }
                | Event::Externals(ExternalsEvent::FolderRegistered { .. } | ExternalsEvent::FolderRemoved { .. })
                | Event::NetworkRegistered { .. }
                | Event::Site(cluster::SiteEvent::NetworkChanged { .. })
                | Event::NetworkRemoved { .. } => self.all_dirty(),
                _ => {}
            }
        }
    }

    fn mark(&mut self, node: NodeId) {
        self.dirty.extend(self.by_node.get(&node));
    }

    fn open(&mut self, link: Link, node: NodeId) {
        self.open.insert(link, Session::new(node, None));
    }

    /// The node uses `link`, so it has finished with the session before, which is returned. An open and silent session
    /// ends no other: an agent that knows its leader by two names opens two and keeps the one that answers first.
    fn spoke(&mut self, link: Link, node: NodeId) -> Option<Link> {
        let before = self.by_node.insert(node, link).filter(|before| *before != link);
        before.inspect(|before| {
            self.open.remove(before);
        })
    }

    fn close(&mut self, link: Link) {
        if let Some(session) = self.open.remove(&link)
            && self.by_node.get(&session.node) == Some(&link)
        {
            self.by_node.remove(&session.node);
        }
    }

    /// Sends again what agents have not acknowledged.
    pub fn repeat(&mut self, draft: &mut Draft<'_>) {
        while let Some((_, link, revision)) = self.under_way.pop_front_if(|(due, ..)| *due <= draft.now) {
            if let Some(session) = self.open.get_mut(&link).filter(|session| session.in_flight == Some(revision)) {
                *session = Session::new(session.node, session.incarnation);
                self.dirty.insert(link);
            }
        }
        self.push(draft);
    }

    /// Sends changes to the agents that have acknowledged their last set.
    pub fn push(&mut self, draft: &mut Draft<'_>) {
        if self.addresses_at.is_none_or(|at| at + ADDRESSES_EVERY <= draft.now) {
            self.addresses_at = Some(draft.now);
            let before = std::mem::replace(&mut self.addresses, Watch::node_addresses(draft.state));
            let fenced = std::mem::replace(&mut self.takeovers_fence, Watch::takeovers_fence(draft.state));
            if before != self.addresses || fenced != self.takeovers_fence {
                self.all_dirty();
            }
        }
        if std::mem::replace(&mut self.level, draft.state.persistent().feature_level) != self.level {
            self.all_dirty();
        }
        for link in std::mem::take(&mut self.dirty) {
            let Some(session) = self.open.get_mut(&link) else { continue };
            if session.in_flight.is_some() || session.incarnation.is_none() {
                // Both conditions end with a message of the agent, which leads back here.
                session.behind = true;
                continue;
            }
            session.behind = false;
            if let Some(revision) = session.push(link, &self.addresses, self.takeovers_fence, draft) {
                self.under_way.push_back((draft.now + REPEAT_AFTER, link, revision));
            }
        }
    }
}

impl Session {
    /// Returns the revision of the set that is under way now, if one is needed.
    fn push(
        &mut self,
        link: Link,
        addresses: &Arc<[Address]>,
        takeovers_fence: bool,
        draft: &mut Draft<'_>,
    ) -> Option<Revision> {
        let (incarnation, node) = (self.incarnation?, draft.state.node(self.node)?);
        // Once applied, an incarnation is over for good, and the sooner the node ends it, the sooner there is a
        // proof. An older incarnation is over as well: a later registration, perhaps by a clone, has ended it, and
        // its agent might wait for a lease for ever.
        let over = match &node.health {
            Health::Fencing { incarnation: over, .. } => incarnation <= *over,
            Health::Fenced { receipt } => incarnation <= receipt.incarnation,
            Health::Up { incarnation: current, .. } => incarnation < *current,
            Health::Joined => false,
        };
        if over {
            draft.effects.push(Effect::ToAgent { link, message: ToAgent::Void { incarnation } });
        }
        if !is_up(&node.health, incarnation) {
            return None;
        }
        let (items, wanted) = desired(draft.state, self.node, incarnation);
        let services = services::wanted_services(draft.state, self.node, incarnation).into();
        let volumes = cluster::query::volumes::watched(draft.state, self.node);
        let recheck = cluster::query::updates::recheck(draft.state, self.node);
        let reports_ready = readiness::must_report(draft.state, self.node);
        let mut watch = Watch { takeovers_fence, volumes, recheck, reports_ready, ..Watch::of(draft.state) };
        if wanted.iter().any(|(_, it)| it.spec.privileges == Privileges::System && !it.interfaces.is_empty()) {
            watch.nodes = Arc::clone(addresses);
        }
        let told = Told { terms: draft.state.settings().terms, items, watch: Arc::new(watch), services };
        if self.told.as_ref() == Some(&told) {
            return None;
        }
        // The node keeps the specs that its newest set names, and no others.
        let named: BTreeSet<SpecDigest> = wanted.iter().map(|(digest, _)| *digest).collect();
        self.specs.retain(|digest| named.contains(digest));
        let specs: Vec<_> = wanted.into_iter().filter(|(digest, _)| self.specs.insert(*digest)).collect();
        let set = DesiredSet {
            generation: draft.state.generation(),
            incarnation,
            revision: draft.state.revision(),
            terms: told.terms,
            items: told.items.clone(),
            specs,
            watch: told.watch.clone(),
            services: told.services.clone(),
        };
        let revision = set.revision;
        self.told = Some(told);
        self.in_flight = Some(revision);
        draft.effects.push(Effect::ToAgent { link, message: ToAgent::Desired(Arc::new(set)) });
        Some(revision)
    }
}

/// Returns everything that `node` should have under `incarnation`, by container, with the specs that are referred to.
fn desired(
    state: &State,
    node: NodeId,
    incarnation: Incarnation,
) -> (Vec<DesiredItem>, Vec<(SpecDigest, Arc<WantedSpec>)>) {
    let mut items = Vec::new();
    let (mut specs, mut shut_out) = (Vec::new(), None);
    for (container, claim) in state.claims(node) {
        let Some(mut item) = wanted(container, claim, incarnation) else { continue };
        // The node hears of a stop only when the connections to the container's services have had their time.
        if item.wanted == Wanted::Stop && services::is_draining(state, container) {
            item.wanted = Wanted::Run;
        }
        if item.on_quorum_loss == OnQuorumLoss::Pause
            && (pauses::obstacle(state, claim.spec(container), node).is_some()
                || !*shut_out.get_or_insert_with(|| pauses::takeovers_shut_out(state)))
        {
            item.on_quorum_loss = OnQuorumLoss::Stop;
        }
        let Some(spec) = WantedSpec::of(state, container, claim) else { continue };
        let digest = SpecDigest::of(&spec);
        items.push(DesiredItem { spec: digest, ..item });
        specs.push((digest, Arc::new(spec)));
    }
    (items, specs)
}

fn wanted(container: &Container, claim: Claim, incarnation: Incarnation) -> Option<DesiredItem> {
    let assignment = container.placement.assignment()?;
    let item = |epoch, wanted| DesiredItem {
        container: container.id,
        epoch,
        on_quorum_loss: assignment.on_quorum_loss,
        wanted,
        spec: SpecDigest(0),
    };
    match (claim, &assignment.order) {
        (Claim::Owner, _) if assignment.incarnation != incarnation => None,
        (Claim::Owner, Order::Run | Order::Prepare { .. }) => Some(item(assignment.epoch, Wanted::Run)),
        // The spec tells the source to send the memory. It kills the container only when the target has that.
        (Claim::Owner, Order::Handoff { .. }) if assignment.leaving().is_some() => {
            Some(item(assignment.epoch, Wanted::Run))
        }
        (Claim::Owner, Order::Job) => Some(item(assignment.epoch, Wanted::Job)),
        (Claim::Owner, Order::Stop { .. } | Order::Handoff { .. } | Order::Blocked { .. }) => {
            Some(item(assignment.epoch, Wanted::Stop))
        }
        (Claim::Owner, Order::AwaitingReceipt { .. }) => None,
        (Claim::Target, Order::Prepare { target_incarnation, .. } | Order::Handoff { target_incarnation, .. }) => {
            (*target_incarnation == incarnation).then(|| item(assignment.epoch, Wanted::Prepare))
        }
        (Claim::Target, _) => None,
    }
}

impl Leadership {
    pub fn agent_opened(&mut self, link: Link, node: NodeId) {
        self.sessions.open(link, node);
    }

    pub fn agent_closed(&mut self, link: Link) {
        self.sessions.close(link);
    }

    /// Handles a message of an agent whose session was opened with its node's secret.
    pub fn agent_said(&mut self, link: Link, message: ToLeader, draft: &mut Draft<'_>) {
        let Some(node) = self.sessions.open.get(&link).map(|session| session.node) else { return };
        if let Some(before) = self.sessions.spoke(link, node) {
            draft.effects.push(Effect::DropAgent { link: before });
        }
        let Some(session) = self.sessions.open.get_mut(&link) else { return };
        let Some(health) = draft.state.node(node).map(|node| node.health.clone()) else {
            draft.effects.push(Effect::DropAgent { link });
            return;
        };
        match message {
            ToLeader::Register(registration) => self.register(link, node, *registration, draft),
            ToLeader::Ended { incarnation, proof } => {
                let key = Pending::Receipt(node, incarnation);
                // A node can prove these two about its own end. Other proofs must come from elsewhere.
                let its_own = matches!(proof, Proof::Left | Proof::Guard);
                if its_own && is_awaited(draft.state, node, &health, incarnation, &proof) {
                    if self.pending_keys.insert(key.clone()) {
                        let command = Command::RecordFenced { node, incarnation, proof };
                        draft.propose.push((Origin::Duty, Some(key), command));
                    }
                } else if is_past(&health, incarnation) {
                    // The agent repeats this until it hears that it is known.
                    draft.effects.push(Effect::ToAgent { link, message: ToAgent::Void { incarnation } });
                }
            }
            ToLeader::Report { incarnation, reports } => {
                session.speaks_for(incarnation);
                let reports: Vec<Report> = reports.into_iter().filter(|it| is_news(draft.state, node, it)).collect();
                if is_up(&health, incarnation) && !reports.is_empty() {
                    draft.propose.push((Origin::Duty, None, Command::ReportStatus { node, incarnation, reports }));
                }
            }
            ToLeader::TermsInForce { incarnation, terms } => {
                session.speaks_for(incarnation);
                let known = draft.state.node(node).and_then(|node| node.facts.as_ref()).map(|facts| facts.terms);
                if is_up(&health, incarnation) && known != Some(terms) {
                    draft.propose.push((Origin::Duty, None, Command::AcknowledgeTerms { node, incarnation, terms }));
                }
            }
            ToLeader::ClassChanged { incarnation, class, reason } => {
                session.speaks_for(incarnation);
                let current = draft.state.node(node).filter(|_| health.incarnation() == incarnation);
                // For a node that is being fenced the state accepts only a lower class.
                let news = current.is_some_and(|node| match node.health {
                    Health::Up { .. } => node.class() != class,
                    Health::Fencing { .. } => class < node.class(),
                    Health::Joined | Health::Fenced { .. } => false,
                });
                if news {
                    let command = Command::NoteNodeClass { node, incarnation, class, reason };
                    draft.propose.push((Origin::Duty, None, command));
                }
            }
            ToLeader::Finds { incarnation, report } => {
                session.speaks_for(incarnation);
                if is_up(&health, incarnation) {
                    session.found(incarnation, report, draft);
                }
            }
            ToLeader::Serves { incarnation, findings } => {
                session.speaks_for(incarnation);
                if is_up(&health, incarnation) {
                    super::services::reported(node, incarnation, &findings, draft);
                }
            }
            ToLeader::Disks { incarnation, findings } => {
                session.speaks_for(incarnation);
                if is_up(&health, incarnation) {
                    super::disks::reported(node, incarnation, findings, draft);
                }
            }
            ToLeader::Mirrors { incarnation, findings } => {
                session.speaks_for(incarnation);
                if is_up(&health, incarnation) {
                    super::mirrors::reported(node, incarnation, findings, draft);
                }
            }
            ToLeader::Holding { incarnation, revision, missing } => {
                session.speaks_for(incarnation);
                if session.in_flight.is_some_and(|sent| sent <= revision) {
                    session.in_flight = None;
                }
                if !missing.is_empty() {
                    session.forget(draft.state, &missing);
                }
            }
        }
        if self.sessions.open.get(&link).is_some_and(|session| session.behind) {
            self.sessions.dirty.insert(link);
        }
        self.sessions.push(draft);
    }

    fn register(&mut self, link: Link, node: NodeId, registration: Registration, draft: &mut Draft<'_>) {
        if registration.node != node {
            draft.effects.push(Effect::DropAgent { link });
            return;
        }
        let Some(health) = draft.state.node(node).map(|node| &node.health) else { return };
        let current = health.incarnation();
        let not_yet =
            |reason: &str| Effect::ToAgent { link, message: ToAgent::NotRegistered { current, reason: reason.into() } };
        match health {
            Health::Up { boot, .. } if *boot != registration.boot && registration.ends == current => {
                let key = Pending::Fencing(node, current);
                if self.pending_keys.insert(key.clone()) {
                    let cause = FenceCause::RebootSeen { boot: registration.boot };
                    let command = Command::BeginFencing { node, incarnation: current, cause };
                    draft.propose.push((Origin::Duty, Some(key), command));
                    self.note_power_cut(draft, node, current);
                }
                draft.effects.push(not_yet("the previous incarnation, from another boot, must be fenced first"));
            }
            Health::Fencing { boot, .. }
                if *boot != registration.boot || !registration.empty && registration.paused.is_empty() =>
            {
                draft.effects.push(not_yet("the previous incarnation is still being fenced"));
            }
            _ => {
                let command = Command::RegisterNode(Box::new(registration));
                draft.propose.push((Origin::Registration(link), None, command));
            }
        }
    }

    /// The entry of a registration was applied, or refused by the state.
    pub fn registered(&mut self, link: Link, outcome: &cluster::Outcome, draft: &mut Draft<'_>) {
        let Some(session) = self.sessions.open.get_mut(&link) else { return };
        let message = match outcome {
            Ok(Done::Registered(incarnation)) => {
                *session = Session::new(session.node, Some(*incarnation));
                self.sessions.dirty.insert(link);
                ToAgent::Registered {
                    generation: draft.state.generation(),
                    incarnation: *incarnation,
                    revision: draft.state.revision(),
                    terms: draft.state.settings().terms,
                }
            }
            Ok(_) => return,
            Err(rejected) => not_registered(draft.state, session.node, rejected),
        };
        draft.effects.push(Effect::ToAgent { link, message });
    }
}

fn not_registered(state: &State, node: NodeId, rejected: &Rejected) -> ToAgent {
    let current = state.node(node).map(|node| node.health.incarnation()).unwrap_or_default();
    ToAgent::NotRegistered { current, reason: rejected.to_string().into() }
}

fn is_up(health: &Health, incarnation: Incarnation) -> bool {
    matches!(health, Health::Up { incarnation: current, .. } if *current == incarnation)
}

/// Whether the node's report that `incarnation` is over is the missing proof, or frees what the proof left.
fn is_awaited(state: &State, node: NodeId, health: &Health, incarnation: Incarnation, proof: &Proof) -> bool {
    match health {
        Health::Fenced { .. } => proof.scope() == ReceiptScope::Node && awaits_receipt(state, node, incarnation),
        _ => health.incarnation() == incarnation,
    }
}

/// The incarnation has its proof, or a later one exists.
fn is_past(health: &Health, incarnation: Incarnation) -> bool {
    match health {
        Health::Fenced { receipt } => incarnation <= receipt.incarnation,
        Health::Joined | Health::Up { .. } | Health::Fencing { .. } => incarnation < health.incarnation(),
    }
}

/// Whether the report would change the state. Agents repeat reports until they see that they were taken.
fn is_news(state: &State, node: NodeId, report: &Report) -> bool {
    let Some(container) = state.container(report.container) else { return false };
    let Some(assignment) = container.placement.assignment() else { return false };
    match &report.what {
        Reported::Unready { .. } => {
            let status = state.status(report.container).filter(|status| status.epoch == report.epoch);
            let is_known = status.is_some_and(|it| it.observed > Observed::Running || it.unready.is_some());
            (assignment.node, assignment.epoch) == (node, report.epoch) && !is_known
        }
        Reported::Ready | Reported::Rechecked { .. } if !readiness::is_fresh_pass(state, assignment, &report.what) => {
            false
        }
        Reported::Ready | Reported::Rechecked { .. } => {
            let status = state.status(report.container).filter(|status| status.epoch == report.epoch);
            let is_known = status
                .is_some_and(|it| it.observed > Observed::Running || it.ready_since.0 != 0 && it.unready.is_none());
            (assignment.node, assignment.epoch) == (node, report.epoch) && !is_known
        }
        Reported::Prepared | Reported::CannotPrepare { .. } => {
            assignment.target() == Some(node) && !matches!(assignment.order, Order::Prepare { ready: true, .. })
        }
        Reported::Receiving { attempt, receiver } => {
            let is_known =
                matches!(assignment.stage(), LiveStage::Leaving { receiver: Some(it), .. } if it == receiver);
            assignment.leaving() == Some(*attempt) && matches!(assignment.order, Order::Prepare { .. }) && !is_known
        }
        Reported::NotLive { attempt, .. } | Reported::Rehearsed { attempt, .. } => {
            assignment.leaving() == Some(*attempt) || planted!("failure-of-an-old-attempt-believed")
        }
        Reported::Observed(observed) => {
            let status = state.status(report.container).filter(|status| status.epoch == report.epoch);
            // A new agent reports that a container runs before it has probed it.
            let needs_probes = || readiness::rechecks(state, node) && readiness::has_probes(state, container);
            let is_ready_again = |status: &cluster::Status| {
                *observed == Observed::Running && status.unready.is_some() && !needs_probes()
            };
            let further = status.is_none_or(|status| status.observed < *observed || is_ready_again(status));
            let current =
                assignment.node == node && (assignment.epoch == report.epoch || planted!("stale-report-believed"));
            // An epoch from the future is proposed as well, because the state refuses it with an event.
            (current && further) || report.epoch > container.epoch
        }
    }
}

impl Session {
    fn speaks_for(&mut self, incarnation: Incarnation) {
        if self.incarnation != Some(incarnation) {
            *self = Session::new(self.node, Some(incarnation));
        }
    }

    fn new(node: NodeId, incarnation: Option<Incarnation>) -> Session {
        Session { node, incarnation, behind: true, in_flight: None, told: None, specs: BTreeSet::new(), found_at: None }
    }

    /// A node's report becomes an entry if it changes something, is valid, and does not come too soon.
    fn found(&mut self, incarnation: Incarnation, report: Arc<NodeReport>, draft: &mut Draft<'_>) {
        let node = self.node;
        let kept = draft.state.node_report(node);
        let known = kept.is_some_and(|kept| kept.incarnation == incarnation && kept.report == report);
        if known || self.found_at.is_some_and(|last| draft.now.since(last) < FINDINGS_APART) {
            return;
        }
        self.found_at = Some(draft.now);
        match cluster::apply::check_report(&report) {
            Ok(()) => draft.propose.push((Origin::Duty, None, Command::ReportNode { node, incarnation, report })),
            Err(refusal) => {
                let text = format!("the report of {node} is invalid and was ignored: {refusal}");
                draft.effects.push(Effect::Say { level: Level::Warn, text });
            }
        }
    }

    /// The agent does not hold these specs after all.
    fn forget(&mut self, state: &State, missing: &[ContainerId]) {
        for container in missing.iter().filter_map(|id| state.container(*id)) {
            let claim = state.claim(self.node, container.id);
            if let Some(spec) = claim.and_then(|claim| WantedSpec::of(state, container, claim)) {
                self.specs.remove(&SpecDigest::of(&spec));
            }
        }
        self.told = None;
        self.behind = true;
    }
}
