//! Simulates the operator: a client that works through procedures of several steps to replace members and nodes.

use std::collections::VecDeque;

use cluster::command::Done;
use cluster::{Command, MemberId, Name, NodeId, SecretHash};
use decide::Journal;
use replica::Change;

use super::actions::{Action, Layout, Timed};
use super::agents::PROBE;
use super::clock::{MS, SECOND, SimTime};
use super::events::{Wish, WorldEvent};
use super::host::Node;
use super::net::Site;
use super::operator_schedule::passes;
use super::random::Chance;
use super::world::World;

/// The remaining steps of the operator, in order.
#[derive(Default)]
pub struct Operator {
    steps: VecDeque<Step>,
    /// The question under way.
    asked: Option<u64>,
    tries: u32,
    replaced: Vec<MemberId>,
    /// A wake-up is already scheduled.
    awake: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    /// Removes a member from the configuration.
    Remove(MemberId),
    Forget(MemberId),
    /// Adds a new member on this machine: an id, a process, a learner, a voter.
    Add(Site),
    Learn(MemberId),
    Promote(MemberId),
    RemoveNode(NodeId),
    /// Joins a new node of this name on this machine.
    JoinNode(Site, Name),
}

impl Step {
    fn is_about_a_node(&self) -> bool {
        matches!(self, Step::RemoveNode(_) | Step::JoinNode(..))
    }

    /// Returns how often the step is tried before it is given up.
    fn patience(&self) -> u32 {
        match self {
            // The node may have come back in the meantime.
            Step::RemoveNode(_) => 40,
            _ => 200,
        }
    }
}

impl Operator {
    pub(crate) fn replace(&mut self, member: MemberId) {
        if !self.replaced.contains(&member) {
            self.replaced.push(member);
            self.queue(Step::Remove(member));
            self.queue(Step::Forget(member));
        }
    }

    pub(crate) fn replaces(&self, member: MemberId) -> bool {
        self.replaced.contains(&member)
    }

    /// Queues a step. Members go before nodes, because steps about nodes may wait for long.
    pub(crate) fn queue(&mut self, step: Step) {
        let first = usize::from(self.asked.is_some());
        let nodes = self.steps.iter().skip(first).position(Step::is_about_a_node).map(|place| place + first);
        match nodes.filter(|_| !step.is_about_a_node()) {
            Some(place) => self.steps.insert(place, step),
            None => self.steps.push_back(step),
        }
    }

    /// Returns whether no member is being replaced.
    pub(crate) fn is_idle(&self) -> bool {
        self.steps.iter().all(Step::is_about_a_node)
    }
}

impl World {
    fn operator_client(&self) -> u32 {
        self.layout.clients
    }

    pub(crate) fn begin_operator(&mut self) {
        if !std::mem::replace(&mut self.operator.awake, true) {
            self.after(MS, WorldEvent::Operator);
        }
    }

    /// Begins the next step if none is under way.
    pub(crate) fn operate(&mut self) {
        self.operator.awake = false;
        if self.operator.asked.is_some() {
            return;
        }
        let Some(step) = self.operator.steps.front().cloned() else { return };
        let client = self.operator_client();
        let membership = self.newest.membership();
        let known = |id: &MemberId| membership.votes(*id) || membership.learners.contains(id);
        let wish = match &step {
            Step::Remove(id) if known(id) => Some(Wish::Change(Change::Remove(*id))),
            Step::Forget(id) if self.newest.member(*id).is_some() => {
                Some(Wish::Propose { sequence: 0, command: Command::RemoveMember { member: *id } })
            }
            Step::Add(site) if self.lives_on(*site).is_none() => {
                let number = self.newest.persistent().next_member;
                let command = Command::AddMember {
                    name: Name::new(&format!("m{number}")).expect("letters and digits"),
                    peer_address: format!("m{number}:7441").into(),
                    api_address: format!("m{number}:7440").into(),
                    secret: SecretHash(u128::from(number)),
                };
                Some(Wish::Propose { sequence: 0, command })
            }
            Step::Learn(id) if !known(id) => Some(Wish::Change(Change::AddLearner(*id))),
            Step::Promote(id) if !membership.votes(*id) => Some(Wish::Change(Change::Promote(*id))),
            Step::RemoveNode(id) if self.newest.node(*id).is_some() => {
                Some(Wish::Propose { sequence: 0, command: Command::RemoveNode { node: *id } })
            }
            Step::JoinNode(site, name) if self.newest.node_named(name).is_none() => {
                let command = Command::JoinNode {
                    is_never_paused: false,
                    name: name.clone(),
                    role: self.layout.machines[site.0 as usize - 1].node.unwrap_or_default(),
                    labels: Default::default(),
                    failure_domain: "".into(),
                    secret: SecretHash(2_000 + u128::from(self.newest.revision().0)),
                };
                Some(Wish::Propose { sequence: 0, command })
            }
            _ => None,
        };
        match wish {
            Some(wish) => {
                let question = self.begin_question(client, wish, format!("{step:?}"), |_| None);
                self.operator.asked = Some(question);
            }
            None => self.step_done(None),
        }
    }

    /// Returns the member that lives on a machine and is not retired.
    pub(crate) fn lives_on(&self, site: Site) -> Option<MemberId> {
        self.members.values().find(|member| member.site == site && member.retired.is_none()).map(|member| member.id)
    }

    pub(crate) fn operator_heard(&mut self, client: u32, question: u64, outcome: Option<Done>) {
        if client != self.operator_client() || self.operator.asked != Some(question) {
            return;
        }
        self.operator.asked = None;
        match outcome {
            Some(done) => self.step_done(Some(done)),
            // It is not possible now: a voter lags, another change is under way, or there is no leader.
            None if self.operator.steps.front().is_some_and(|step| self.operator.tries < step.patience()) => {
                self.operator.tries += 1;
                self.operator.awake = true;
                self.after(SECOND / 2, WorldEvent::Operator);
            }
            None => self.step_done(None),
        }
    }

    fn step_done(&mut self, done: Option<Done>) {
        self.operator.tries = 0;
        let Some(step) = self.operator.steps.pop_front() else { return };
        match (step, done) {
            (Step::Add(site), Some(Done::Member(id))) => {
                self.add_member_host(id, site, None);
                if let Some(machine) = self.machines.get_mut(&site) {
                    machine.member = Some(id);
                }
                self.operator.steps.push_front(Step::Promote(id));
                self.operator.steps.push_front(Step::Learn(id));
                self.supervise(id, MS);
            }
            (Step::Remove(id), _) => {
                // The member is out of the configuration. Its process is useless, and its machine gets a new one.
                let site = self.member_site(id);
                if !self.newest.membership().votes(id) {
                    if let Some(member) = self.members.get_mut(&id)
                        && member.retired.is_none()
                    {
                        member.retired = Some("removed".to_owned());
                        self.stop_member(id, false);
                    }
                    self.operator.queue(Step::Add(site));
                }
            }
            // The answer may have been lost, so the state decides who has the name.
            (Step::JoinNode(site, name), _) => {
                if let Some(id) = self.newest.node_named(&name).map(|node| node.id)
                    && !self.nodes.contains_key(&id)
                {
                    self.serves_as(site, id);
                }
            }
            _ => {}
        }
        if !self.operator.steps.is_empty() {
            self.begin_operator();
        }
    }

    /// Removes the node there as soon as possible. What still runs of it goes on, and is refused from then on.
    pub(crate) fn remove_node(&mut self, at: Site) -> bool {
        let known =
            self.machines.get(&at).and_then(|machine| machine.node).filter(|id| self.newest.node(*id).is_some());
        if let Some(id) = known {
            self.operator.queue(Step::RemoveNode(id));
            self.begin_operator();
        }
        known.is_some()
    }

    /// Makes the machine serve as a new node, under the name of its first one, if its own was removed.
    pub(crate) fn join_node(&mut self, at: Site) -> bool {
        let Some(place) = self.layout.nodes().iter().position(|site| *site == at) else { return false };
        self.operator.queue(Step::JoinNode(at, Name::new(&format!("n{}", place + 1)).expect("letters and digits")));
        self.begin_operator();
        true
    }

    /// Makes every machine serve again after the repair. A recovery may have forgotten nodes, which leaves more to sort
    /// out.
    pub(crate) fn every_machine_serves(&mut self) {
        if self.generation().number > 1 {
            return;
        }
        let lost = |site: &Site| self.machines[site].node.is_some_and(|id| self.newest.node(id).is_none());
        let lost: Vec<Site> = self.layout.nodes().into_iter().filter(lost).collect();
        for site in lost {
            self.join_node(site);
        }
    }

    /// Makes the machine serve as this node. A machine with remains of the old node is installed anew.
    fn serves_as(&mut self, site: Site, id: NodeId) {
        let (terms, generation) = (self.newest.settings().terms, self.generation());
        let (powered, boot, old) = {
            let machine = &self.machines[&site];
            (machine.powered, machine.boot, machine.node.expect("only nodes are replaced"))
        };
        let host = &self.nodes[&old];
        // Faults of the machine stay.
        let as_it_is = Node {
            generation,
            storage_lost_until: host.storage_lost_until,
            network_lost_until: host.network_lost_until,
            writes_forgotten_until: host.writes_forgotten_until,
            fail_starts_until: host.fail_starts_until,
            lying_until: host.lying_until,
            slow_stops: host.slow_stops,
            hung_until: host.hung_until,
            ..Node::new(id, site, Journal::fresh(boot, terms))
        };
        let lost_until = host.storage_lost_until.max(host.network_lost_until);
        let empty = host.agent.is_none() && host.works.is_empty();
        if !empty {
            self.power_off(site);
            self.after(SECOND, WorldEvent::Booted { site });
        }
        self.stop_guard(old);
        self.nodes.get_mut(&old).expect("just seen").left = true;
        self.nodes.insert(id, as_it_is);
        self.machines.get_mut(&site).expect("just seen").node = Some(id);
        let kind = if empty { "node replaced" } else { "node replaced, its machine anew" };
        *self.counts.transitions.entry(kind).or_default() += 1;
        if empty && powered {
            self.restart_guard(id, MS);
            self.restart_agent(id, 50 * MS);
        }
        if lost_until > self.now {
            self.looks_around(id, lost_until - self.now + PROBE);
        }
    }
}

/// In some seeds machines are given to new nodes: after the old node has left, is dead, or seems to be. Not where a
/// recovery may forget who was replaced.
pub(super) fn replacements(chance: &mut Chance, layout: &Layout, length: SimTime, schedule: &mut Vec<Timed>) {
    let recovered = schedule.iter().any(|timed| matches!(timed.action, Action::Recover { .. }));
    if !chance.one_in(4) || recovered {
        return;
    }
    let nodes = layout.nodes();
    let mut at = 5 * SECOND;
    while passes(chance, &mut at, 40 * SECOND, length) {
        let node = *chance.pick(&nodes);
        let long = chance.within(SECOND..=25 * SECOND);
        let mut add = |at: SimTime, action: Action| schedule.push(Timed { at, action });
        match chance.below(3) {
            0 => add(at, Action::Leave(node)),
            1 => {
                add(at, Action::PowerOff(node));
                add(at + long, Action::PowerOn(node));
            }
            _ => {
                add(at, Action::Isolate(node));
                add(at + long, Action::Rejoin(node));
            }
        }
        let removed = at + chance.below(10 * SECOND);
        add(removed, Action::RemoveNode(node));
        add(removed + chance.below(30 * SECOND), Action::JoinNode(node));
    }
}
