//! Simulates `poweroff` and `reboot` as the systemd units do them: the member gives notice, the node leaves when the leader
//! lets it, and the member ends last. Also draws them, and shutdowns of the cluster, beside the faults of a seed.

use cluster::planner::{self, Leave};
use cluster::{NodeId, PowerAction, Span};
use replica::{Input, Link, Ticket};

use super::actions::{Action, Ask, Layout, Timed};
use super::clock::{MS, SECOND, SimTime};
use super::drains_and_groups::Planned;
use super::events::WorldEvent;
use super::net::Site;
use super::random::Chance;
use super::world::World;

const LOOK: u64 = 200 * MS;
const DRAIN_MAX: Span = Span::seconds(60);
/// Time without a leader after which a node leaves undrained.
const LEADERLESS_MAX: u64 = 5 * SECOND;
const BOOTS_IN: u64 = 3 * SECOND;

/// A machine that is going off.
#[derive(Clone, Copy)]
pub struct GoingOff {
    action: PowerAction,
    /// The session on which the leader was told, and when.
    told: Option<(Link, SimTime)>,
    had_leader: SimTime,
}

impl World {
    pub(crate) fn begin_os_shutdown(&mut self, site: Site, action: PowerAction) -> bool {
        let begins = self.machines.get(&site).is_some_and(|it| it.lives()) && !self.going_off.contains_key(&site);
        if begins {
            self.going_off.insert(site, GoingOff { action, told: None, had_leader: self.now });
            self.after(0, WorldEvent::GoesOff { site });
        }
        begins
    }

    pub(crate) fn continue_os_shutdown(&mut self, site: Site) {
        self.counts.handled += 1;
        let (Some(mut going), machine) = (self.going_off.get(&site).copied(), &self.machines[&site]) else { return };
        let member = machine.member.filter(|id| self.process(*id).is_some());
        let node = machine.node.filter(|id| self.nodes.get(id).is_some_and(|node| node.agent.is_some()));
        if machine.lives() {
            if let Some(id) = member.filter(|id| !self.members[id].paused) {
                self.input(id, Input::Leave { action: going.action });
            }
            match node {
                Some(id) if self.nodes[&id].agent_paused => {}
                Some(id) => self.continue_leaving(id, &mut going),
                None if member.and_then(|id| self.process(id)).is_some_and(|it| !it.replica.may_end()) => {}
                None => {
                    self.power_off(site);
                    self.judge_power_off();
                    if going.action == PowerAction::Reboot || self.healed {
                        self.after(BOOTS_IN, WorldEvent::Booted { site });
                    }
                    return;
                }
            }
        }
        self.going_off.entry(site).and_modify(|it| *it = going);
        self.after(LOOK, WorldEvent::GoesOff { site });
    }

    /// Does what `control::announce` of the agent and `shutting_down` of the leader do.
    fn continue_leaving(&mut self, id: NodeId, going: &mut GoingOff) {
        let link = self.nodes[&id].agent.as_ref().and_then(|process| process.session);
        let leader = link.and_then(|link| {
            let member = self.sessions.get(&link).filter(|session| !session.broken)?.member;
            let runs = !self.members[&member].paused && self.machines[&self.member_site(member)].lives();
            let state = self.process(member).filter(|it| runs && it.replica.is_leader())?.replica.state()?;
            Some((link, member, state.clone()))
        });
        let mut leaves = self.healed || self.now >= going.had_leader + LEADERLESS_MAX;
        if let Some((link, member, state)) = leader {
            going.had_leader = self.now;
            if let Some((_, since)) = going.told.filter(|(told, _)| *told == link) {
                let now = self.wall_at(self.member_site(member)).max(state.clock());
                leaves |= planner::may_leave(&state, id, (Span(self.now - since), DRAIN_MAX), now);
            } else {
                going.told = Some((link, self.now));
                for command in planner::begin_leaving(&state, id, Leave::Drain).into_iter().map(Box::new) {
                    self.input(
                        member,
                        Input::Propose { ticket: Ticket(u64::MAX), request: None, actor: None, command },
                    );
                }
            }
        }
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| leaves && node.agent.is_some()) {
            node.asked_to_leave = Some(self.now);
            self.agent_input(id, decide::Input::Leave);
        }
    }
}

/// In some seeds machines are rebooted and powered off, and the cluster is shut down, while faults happen.
pub(crate) fn shutdowns(chance: &mut Chance, layout: &Layout, length: u64, schedule: &mut Vec<Timed>) {
    if !chance.one_in(8) {
        return;
    }
    let mut add = |at: SimTime, action: Action| schedule.extend((at < length).then_some(Timed { at, action }));
    let ask = |planned| Action::Ask { client: 0, ask: Ask::Planned(planned) };
    let mut at = 5 * SECOND + chance.below(20 * SECOND);
    while at < length {
        if chance.one_in(3) {
            add(at, ask(Planned::ShutDown));
            add(at + chance.below(15 * SECOND), ask(Planned::Resume));
        }
        let one_in = chance.within(1..=3);
        for site in layout.sites() {
            if chance.one_in(one_in) {
                let action = *chance.pick(&[PowerAction::Reboot, PowerAction::PowerOff]);
                add(at + chance.below(4 * SECOND), Action::OsShutdown(site, action));
                add(at + 15 * SECOND + chance.below(4 * SECOND), Action::PowerOn(site));
            }
        }
        at += 20 * SECOND + chance.below(30 * SECOND);
    }
}
