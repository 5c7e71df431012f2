//! The leader's sessions with agents. Sends each node its *desired set*, the list of everything that it should run,
//! whenever that set has changed.
//!
//! At most one set per node is unacknowledged, and later changes are combined into the next set. A set lists all
//! containers, but leaves out the specs that the agent already holds. Sessions carry no lease: the end of a session
//! says nothing about the node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use cluster::agent::{DesiredSet, SpecDigest, ToAgent, WantedSpec, Watch};
use cluster::command::{Command, Done};
use cluster::event::{DiskEvent, ServiceEvent};
use cluster::query::{readiness, services};
use cluster::{
    Address, Assignment, ContainerId, Event, ExternalsEvent, Health, Incarnation, Moment, NodeId, NodeReport, Outcome,
    Revision, Span, State,
};

use super::Draft;
use super::desired::{Orders, Specs, orders_for};
use crate::{Effect, Level, Link};

/// Time after which a desired set that was not acknowledged is sent again, whole.
const REPEAT_AFTER: Span = Span::seconds(2);
/// Minimum time between two proposed reports of one node, so that a faulty agent cannot fill the log. A correct agent
/// waits longer than this anyway, and repeats a report that was dropped.
const FINDINGS_APART: Span = Span::seconds(2);
/// Interval at which the addresses of nodes are collected. They are polled, because the reports that change them have
/// no events.
const ADDRESSES_EVERY: Span = Span::seconds(2);

#[derive(Default)]
pub struct Sessions {
    open: BTreeMap<Link, Session>,
    /// The session in which each node spoke last.
    by_node: BTreeMap<NodeId, Link>,
    /// Sessions that may need an update.
    dirty: BTreeSet<Link>,
    /// The sets that were sent lately, oldest first.
    sent: VecDeque<SentSet>,
    /// The cached values of [`Watch::nodes`] and [`Watch::takeovers_fence`], and the moment at which they were
    /// collected.
    addresses: Arc<[Address]>,
    takeovers_fence: bool,
    collected_at: Option<Moment>,
    /// The feature level of the last sets, on which [`Watch::reports_ready`] depends.
    level: u32,
}

struct SentSet {
    link: Link,
    revision: Revision,
    /// When the set is sent again, unless it is acknowledged by then.
    resend_at: Moment,
}

pub struct Session {
    node: NodeId,
    /// The incarnation the agent speaks for; `None` until it has said so.
    incarnation: Option<Incarnation>,
    /// Whether the desired set must be checked again when the agent's next message arrives.
    is_behind: bool,
    /// The revision of the set that is under way.
    in_flight: Option<Revision>,
    /// The content of the last set that was sent in this session. `None` forces the next set to be sent, even if it is
    /// empty.
    last_orders: Option<Orders>,
    /// The specs that the agent holds, as far as the leader knows.
    held_specs: BTreeSet<SpecDigest>,
    /// When its last report was proposed or refused.
    reported_at: Option<Moment>,
}

impl Sessions {
    pub fn links(&self) -> Vec<Link> {
        self.open.keys().copied().collect()
    }

    pub fn node_of(&self, link: Link) -> Option<NodeId> {
        self.open.get(&link).map(|session| session.node)
    }

    pub fn session_mut(&mut self, link: Link) -> Option<&mut Session> {
        self.open.get_mut(&link)
    }

    pub fn open(&mut self, link: Link, node: NodeId) {
        self.open.insert(link, Session::new(node, None));
    }

    /// Makes `link` the current session of `node`, which has just sent a message on it. Closes and returns the node's
    /// previous session.
    ///
    /// This happens at a message, not when a session opens. An agent that knows its leader by two names opens two
    /// sessions, and keeps the one that answers first.
    pub fn make_current(&mut self, link: Link, node: NodeId) -> Option<Link> {
        let previous = self.by_node.insert(node, link)?;
        if previous == link {
            return None;
        }
        self.open.remove(&previous);
        Some(previous)
    }

    /// Begins the session anew for an incarnation that has just registered, so that it gets a complete set.
    pub fn restart(&mut self, link: Link, incarnation: Incarnation) {
        let Some(session) = self.open.get_mut(&link) else { return };
        *session = Session::new(session.node, Some(incarnation));
        self.dirty.insert(link);
    }

    pub fn close(&mut self, link: Link) {
        let Some(session) = self.open.remove(&link) else { return };
        let was_current = self.by_node.get(&session.node) == Some(&link);
        if was_current {
            self.by_node.remove(&session.node);
        }
    }

    /// Marks the nodes whose desired sets an applied entry may have changed.
    pub fn applied(&mut self, state: &State, events: &[Event], outcome: &Outcome) {
        self.mark_for_outcome(state, events, outcome);
        self.mark_each(super::mirrors::nodes_concerned(state, events, outcome));
        self.mark_each(super::san::nodes_concerned(state, events, outcome));
        for event in events {
            self.mark_for_event(state, event);
        }
    }

    /// Marks the nodes that are affected by a change without an event.
    fn mark_for_outcome(&mut self, state: &State, events: &[Event], outcome: &Outcome) {
        match outcome {
            // The order to restart a container has no event. Only the stop and the start that follow have events.
            Ok(Done::Container(id)) if events.is_empty() => {
                if let Some(assignment) = assignment_of(state, *id) {
                    self.mark(assignment.node);
                }
            }
            // A node's report has no event. It may show that the agent now has another version, which can change
            // `reports_ready`.
            Ok(Done::Node(node)) => {
                if let Some(orders) = self.last_orders(*node)
                    && orders.watch.reports_ready != readiness::must_report(state, *node)
                {
                    self.mark(*node);
                }
            }
            Ok(Done::Service(id)) => {
                if let Some(service) = state.services().find(|service| service.id == *id) {
                    self.mark_each(services::nodes_of(state, service));
                }
            }
            _ => {}
        }
    }

    fn last_orders(&self, node: NodeId) -> Option<&Orders> {
        let link = self.by_node.get(&node)?;
        let session = self.open.get(link)?;
        session.last_orders.as_ref()
    }

    fn mark_for_event(&mut self, state: &State, event: &Event) {
        // Annotations and readiness change nothing of what a node is to do.
        if matches!(
            event,
            Event::ContainerAnnotated { .. } | Event::ContainerReady { .. } | Event::ContainerUnready { .. }
        ) {
            return;
        }
        if let Some(node) = event.node() {
            self.mark(node);
        }
        if let Some(container) = event.container()
            && let Some(assignment) = assignment_of(state, container)
        {
            self.mark(assignment.node);
            if let Some(target) = assignment.target() {
                self.mark(target);
            }
        }
        if concerns_all_nodes(event) {
            self.mark_all();
        } else if let Event::Disk { disk, .. } = event {
            self.mark_each(super::disks::nodes_of(state, disk));
        }
    }

    /// Marks the session of `node`, so that the next push checks whether its desired set has changed.
    fn mark(&mut self, node: NodeId) {
        if let Some(link) = self.by_node.get(&node) {
            self.dirty.insert(*link);
        }
    }

    fn mark_each(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        for node in nodes {
            self.mark(node);
        }
    }

    pub fn mark_all(&mut self) {
        self.dirty.extend(self.open.keys());
    }

    /// Marks the session if an update has waited for a message of its agent.
    pub fn mark_if_behind(&mut self, link: Link) {
        if self.open.get(&link).is_some_and(|session| session.is_behind) {
            self.dirty.insert(link);
        }
    }

    /// Sends a complete set to each agent that has not acknowledged its last one in time, and pushes all other changes.
    pub fn resend_unacknowledged(&mut self, draft: &mut Draft<'_>) {
        while let Some(sent) = self.sent.pop_front_if(|sent| sent.resend_at <= draft.now) {
            let Some(session) = self.open.get_mut(&sent.link) else { continue };
            let is_unacknowledged = session.in_flight == Some(sent.revision);
            if is_unacknowledged {
                // The leader no longer knows which specs the agent holds, so the session begins anew.
                *session = Session::new(session.node, session.incarnation);
                self.dirty.insert(sent.link);
            }
        }
        self.push(draft);
    }

    /// Sends changes to the agents that have acknowledged their last set.
    pub fn push(&mut self, draft: &mut Draft<'_>) {
        self.refresh_shared_parts(draft);
        for link in std::mem::take(&mut self.dirty) {
            let Some(session) = self.open.get_mut(&link) else { continue };
            if session.in_flight.is_some() || session.incarnation.is_none() {
                // Wait for the agent to acknowledge its last set, or to name its incarnation. Its next message marks
                // the session again, through `mark_if_behind`.
                session.is_behind = true;
                continue;
            }
            session.is_behind = false;
            let sent_revision = session.send_if_changed(link, &self.addresses, self.takeovers_fence, draft);
            if let Some(revision) = sent_revision {
                self.sent.push_back(SentSet { link, revision, resend_at: draft.now + REPEAT_AFTER });
            }
        }
    }

    /// Collects the parts that all desired sets share, and marks all sessions if one of them has changed.
    fn refresh_shared_parts(&mut self, draft: &Draft<'_>) {
        let is_due = self.collected_at.is_none_or(|collected_at| collected_at + ADDRESSES_EVERY <= draft.now);
        if is_due {
            let addresses = Watch::node_addresses(draft.state);
            let takeovers_fence = Watch::takeovers_fence(draft.state);
            if addresses != self.addresses || takeovers_fence != self.takeovers_fence {
                self.mark_all();
            }
            self.addresses = addresses;
            self.takeovers_fence = takeovers_fence;
            self.collected_at = Some(draft.now);
        }

        let level = draft.state.persistent().feature_level;
        if level != self.level {
            self.level = level;
            self.mark_all();
        }
    }
}

fn assignment_of(state: &State, container: ContainerId) -> Option<&Assignment> {
    state.container(container)?.assignment()
}

fn concerns_all_nodes(event: &Event) -> bool {
    match event {
        // The state no longer names the former target, which must still learn of the abort.
        Event::HandoverAborted { .. } => true,
        // The state no longer names the node that hosted the service's address, which must still learn of the change.
        Event::Service { what: ServiceEvent::AddressMoved { .. } | ServiceEvent::Removed, .. } => true,
        // Something changed that every node watches.
        Event::Disk { what: DiskEvent::Added | DiskEvent::Changed | DiskEvent::Removed, .. }
        | Event::StorageRegistered { .. }
        | Event::StorageMarked { .. }
        | Event::StorageChanged { .. }
        | Event::StorageRemoved { .. }
        | Event::TemplateRegistered { .. }
        | Event::TemplateRemoved { .. }
        | Event::Externals(
            ExternalsEvent::FolderRegistered { .. }
            | ExternalsEvent::FolderChanged { .. }
            | ExternalsEvent::FolderRemoved { .. },
        )
        | Event::NetworkRegistered { .. }
        | Event::Site(cluster::SiteEvent::NetworkChanged { .. })
        | Event::NetworkRemoved { .. } => true,
        _ => false,
    }
}

impl Session {
    fn new(node: NodeId, incarnation: Option<Incarnation>) -> Session {
        Session {
            node,
            incarnation,
            is_behind: true,
            in_flight: None,
            last_orders: None,
            held_specs: BTreeSet::new(),
            reported_at: None,
        }
    }

    /// Records the incarnation that the agent speaks for. If that is a different incarnation, the session begins anew,
    /// because the sets that were sent so far were not meant for it.
    pub fn set_incarnation(&mut self, incarnation: Incarnation) {
        if self.incarnation != Some(incarnation) {
            *self = Session::new(self.node, Some(incarnation));
        }
    }

    /// Sends the node's desired set if it differs from the last one, and then returns its revision.
    fn send_if_changed(
        &mut self,
        link: Link,
        addresses: &Arc<[Address]>,
        takeovers_fence: bool,
        draft: &mut Draft<'_>,
    ) -> Option<Revision> {
        let incarnation = self.incarnation?;
        let node = draft.state.node(self.node)?;
        // Tell the agent as soon as its incarnation is being fenced. The sooner the node ends the incarnation, the
        // sooner there is a proof.
        if is_void(&node.health, incarnation) {
            draft.tell_agent(link, ToAgent::Void { incarnation });
        }
        if node.up() != Some(incarnation) {
            return None;
        }

        let (orders, specs) = orders_for(draft.state, self.node, incarnation, addresses, takeovers_fence);
        if self.last_orders.as_ref() == Some(&orders) {
            return None;
        }
        let revision = draft.state.revision();
        let missing_specs = self.update_held_specs(specs);
        let set = DesiredSet {
            generation: draft.state.generation(),
            incarnation,
            revision,
            terms: orders.terms,
            items: orders.items.clone(),
            specs: missing_specs,
            watch: orders.watch.clone(),
            services: orders.services.clone(),
        };
        self.last_orders = Some(orders);
        self.in_flight = Some(revision);
        draft.tell_agent(link, ToAgent::Desired(Arc::new(set)));
        Some(revision)
    }

    /// Records that the agent will hold exactly the specs of its next set. Returns those that it still lacks.
    fn update_held_specs(&mut self, specs: Specs) -> Specs {
        // The agent keeps the specs that its newest set names, and no others.
        let named: BTreeSet<SpecDigest> = specs.iter().map(|(digest, _)| *digest).collect();
        self.held_specs.retain(|digest| named.contains(digest));

        let mut missing = Vec::new();
        for (digest, spec) in specs {
            let is_new = self.held_specs.insert(digest);
            if is_new {
                missing.push((digest, spec));
            }
        }
        missing
    }

    /// Records that the agent has acted on the set of `revision`. `missing` lists the containers whose specs it lacks.
    pub fn acknowledged(&mut self, state: &State, revision: Revision, missing: &[ContainerId]) {
        if self.in_flight.is_some_and(|sent| sent <= revision) {
            self.in_flight = None;
        }
        if missing.is_empty() {
            return;
        }
        for id in missing {
            let Some(container) = state.container(*id) else { continue };
            let Some(claim) = state.claim(self.node, container.id) else { continue };
            let Some(spec) = WantedSpec::of(state, container, claim) else { continue };
            self.held_specs.remove(&SpecDigest::of(&spec));
        }
        // The set is sent again although it has not changed, this time with the missing specs.
        self.last_orders = None;
        self.is_behind = true;
    }

    /// Proposes the node's report about itself if it changes something, does not come too soon, and is valid.
    pub fn propose_node_report(&mut self, incarnation: Incarnation, report: Arc<NodeReport>, draft: &mut Draft<'_>) {
        let node = self.node;
        let stored = draft.state.node_report(node);
        let is_known = stored.is_some_and(|stored| stored.incarnation == incarnation && stored.report == report);
        let is_too_soon = self.reported_at.is_some_and(|last| draft.now.since(last) < FINDINGS_APART);
        if is_known || is_too_soon {
            return;
        }
        self.reported_at = Some(draft.now);
        match cluster::apply::check_report(&report) {
            Ok(()) => draft.propose(Command::ReportNode { node, incarnation, report }),
            Err(refusal) => {
                let text = format!("the report of {node} is invalid and was ignored: {refusal}");
                draft.effects.push(Effect::Say { level: Level::Warn, text });
            }
        }
    }
}

/// Whether `incarnation` can never get a lease again.
fn is_void(health: &Health, incarnation: Incarnation) -> bool {
    match health {
        Health::Fencing { incarnation: being_fenced, .. } => incarnation <= *being_fenced,
        Health::Fenced { receipt } => incarnation <= receipt.incarnation,
        // A later registration, perhaps by a clone of the machine, has ended this incarnation. The old agent must be
        // told, or it might wait for a lease for ever.
        Health::Up { incarnation: current, .. } => incarnation < *current,
        Health::Joined => false,
    }
}
