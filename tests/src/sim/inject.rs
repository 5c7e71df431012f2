//! Carries out the deeds of a schedule: faults, repairs, and requests of people, with their immediate effects on
//! machines, links and processes. A deed that does not fit, such as switching off a machine that is off, does nothing
//! and counts as idle.

use cluster::{Event, Incarnation, NodeId, Proof, Revision};

use super::actions::Action;
use super::agents::PROBE;
use super::clock::{Clock, MS, SECOND};
use super::events::{Wish, WorldEvent};
use super::excuses::Excuse;
use super::host::{Member, Session};
use super::net::Site;
use super::operator::Step;
use super::transcript::{Line, Show};
use super::world::World;

impl World {
    /// Carries out a deed now. Returns false if it changes nothing.
    pub fn act_now(&mut self, action: &Action) -> bool {
        let idle = self.counts.deeds_idle;
        self.act_out(action);
        self.counts.deeds_idle == idle
    }

    pub(crate) fn act_out(&mut self, action: &Action) {
        let show = if matches!(action, Action::Ask { .. }) { Show::Clients } else { Show::Actions };
        if self.transcript.wants(show) {
            self.note(Line { show, text: format!("! {action}") });
        }
        self.note_cause(action);
        let done = self.try_act(action);
        self.counts.actions += 1;
        if !done {
            self.counts.deeds_idle += 1;
            return;
        }
        if !matches!(action, Action::Ask { .. }) {
            *self.counts.faults.entry(action.kind()).or_default() += 1;
        }
    }

    fn try_act(&mut self, action: &Action) -> bool {
        if self.healed && action.breaks() {
            return false;
        }
        match *action {
            Action::PowerOff(site) => self.power_off(site),
            Action::PowerOn(site) => self.power_on(site),
            Action::Freeze(site) => self.freeze(site),
            Action::Suspend(site) => {
                let asleep = self.freeze(site);
                if asleep && let Some(machine) = self.machines.get_mut(&site) {
                    machine.suspended = true;
                }
                asleep
            }
            Action::StopClock(site) => {
                let stopped = self.freeze(site);
                if stopped && let Some(machine) = self.machines.get_mut(&site) {
                    machine.clock_stopped = true;
                    let member = machine.member;
                    self.cannot_notice(member);
                }
                stopped
            }
            Action::Thaw(site) => self.thaw(site),
            Action::Wall { at, ms } => match self.machines.get_mut(&at) {
                Some(machine) => {
                    machine.wall_ms += ms;
                    machine.wall_jumped = true;
                    true
                }
                None => false,
            },
            Action::Cut(from, to) => self.cut(&[(from, to)]),
            Action::Mend(from, to) => {
                self.net.heal_link(from, to);
                true
            }
            Action::Isolate(site) => {
                let pairs: Vec<_> =
                    self.others(site).into_iter().flat_map(|other| [(site, other), (other, site)]).collect();
                self.cut(&pairs)
            }
            Action::Rejoin(site) => {
                for other in self.others(site) {
                    self.net.heal_link(site, other);
                    self.net.heal_link(other, site);
                }
                true
            }
            Action::Slow(from, to, extra) => {
                self.net.slow(from, to, extra);
                from != to
            }
            Action::ResetStreams(site) => {
                let member = self.machines.get(&site).and_then(|machine| machine.member);
                let node = self.machines.get(&site).and_then(|machine| machine.node);
                self.streams.retain(|(from, to), _| Some(*from) != member && Some(*to) != member);
                self.break_sessions(|session| Some(session.member) == member || Some(session.node) == node, MS);
                true
            }
            Action::Weather(weather) => {
                self.net.weather = weather;
                true
            }
            Action::KillMember { at, down } => self.lives_on(at).is_some_and(|id| {
                let killed = self.stop_member(id, false);
                if killed {
                    self.supervise(id, down);
                }
                killed
            }),
            Action::CrashMember { at, point, after, power } => self.lives_on(at).is_some_and(|id| {
                let member = self.members.get_mut(&id).expect("it lives there");
                member.crash = Some((point, after, power));
                member.process.is_some()
            }),
            Action::PauseMember(at) => self.lives_on(at).is_some_and(|id| {
                self.stands_still(Some(id));
                let member = self.members.get_mut(&id).expect("it lives there");
                member.process.is_some() && !std::mem::replace(&mut member.paused, true)
            }),
            Action::ResumeMember(at) => self.lives_on(at).is_some_and(|id| {
                let member = self.members.get_mut(&id).expect("it lives there");
                let waiting = std::mem::take(&mut member.waiting);
                self.deliver_late(waiting);
                let resumed = std::mem::replace(&mut self.members.get_mut(&id).expect("it lives there").paused, false);
                self.goes_on(Some(id));
                resumed
            }),
            Action::KillAgent { at, down } => self.node_at_site(at).is_some_and(|id| {
                let killed = self.stop_agent(id, false);
                self.restart_agent(id, down);
                killed
            }),
            Action::CrashAgent { at, point, after, down } => self.node_at_site(at).is_some_and(|id| {
                let node = self.nodes.get_mut(&id).expect("it is there");
                node.agent_crash = Some((point, after, down));
                node.agent.is_some()
            }),
            Action::PauseAgent(at) => self.node_at_site(at).is_some_and(|id| {
                let node = self.nodes.get_mut(&id).expect("it is there");
                node.agent.is_some() && !std::mem::replace(&mut node.agent_paused, true)
            }),
            Action::ResumeAgent(at) => self.node_at_site(at).is_some_and(|id| {
                let node = self.nodes.get_mut(&id).expect("it is there");
                let waiting = std::mem::take(&mut node.waiting);
                let paused = std::mem::replace(&mut node.agent_paused, false);
                self.deliver_late(waiting);
                paused
            }),
            Action::PauseGuard(at) => self.node_at_site(at).is_some_and(|id| self.pause_guard(id)),
            Action::ResumeGuard(at) => self.node_at_site(at).is_some_and(|id| self.resume_guard(id)),
            Action::KillGuard { at, down } => self.node_at_site(at).is_some_and(|id| {
                let killed = self.stop_guard(id);
                self.restart_guard(id, down);
                killed
            }),
            Action::KillNode { at, down } => self.node_at_site(at).is_some_and(|id| {
                let killed = self.stop_agent(id, false) | self.stop_guard(id);
                self.restart_guard(id, down);
                self.restart_agent(id, down + MS);
                killed
            }),
            Action::StallDisk { at, length } => self.lives_on(at).is_some_and(|id| {
                let until = self.now + length;
                self.members.get_mut(&id).expect("it lives there").disk.stall(until);
                true
            }),
            Action::FailSync(at) => self.lives_on(at).is_some_and(|id| {
                let member = self.members.get_mut(&id).expect("it lives there");
                member.disk.mem.fail_sync();
                member.process.is_some()
            }),
            Action::FullDisk { at, length } => self.lives_on(at).is_some_and(|id| {
                let until = self.now + length;
                self.members.get_mut(&id).expect("it lives there").disk.full(until);
                true
            }),
            Action::BreakSnapshots { at, length } => self.lives_on(at).is_some_and(|id| {
                let until = self.now + length;
                self.members.get_mut(&id).expect("it lives there").snapshots_break_until = until;
                true
            }),
            Action::WipeDisk(at) => self.damage(at, |member, _| member.disk.wipe()),
            Action::RotDisk { at, place } => self.damage(at, |member, _| member.disk.rot(place)),
            Action::Rate { at, ppm } => {
                let now = self.now;
                let Some(machine) = self.machines.get_mut(&at) else { return false };
                machine.clock.set_rate(now, ppm);
                machine.rate_ppm = ppm;
                true
            }
            Action::SlowStops { at, length, stop } => self.node_at_site(at).is_some_and(|id| {
                let until = self.now + length;
                self.nodes.get_mut(&id).expect("it is there").slow_stops = (until, stop);
                true
            }),
            Action::HangKills { at, length } => self.node_at_site(at).is_some_and(|id| {
                let until = self.now + length;
                self.nodes.get_mut(&id).expect("it is there").hung_until = until;
                true
            }),
            Action::FailStarts { at, length } => self.node_at_site(at).is_some_and(|id| {
                let until = self.now + length;
                self.nodes.get_mut(&id).expect("it is there").fail_starts_until = until;
                true
            }),
            Action::LoseStorage { at, length } | Action::LoseNetwork { at, length } => {
                self.node_at_site(at).is_some_and(|id| {
                    let node = self.nodes.get_mut(&id).expect("it is there");
                    let is_storage = matches!(action, Action::LoseStorage { .. });
                    let lost_until =
                        if is_storage { &mut node.storage_lost_until } else { &mut node.network_lost_until };
                    *lost_until = self.now + length;
                    self.looks_around(id, PROBE);
                    self.looks_around(id, length + PROBE);
                    true
                })
            }
            Action::ForgetWrites { at, length } => self.node_at_site(at).is_some_and(|id| {
                let until = self.now + length;
                self.nodes.get_mut(&id).expect("it is there").writes_forgotten_until = until;
                true
            }),
            Action::RefuseLateWrites(at) => self.set_fence(at),
            Action::Criu(at, criu) => self.set_criu(at, criu),
            Action::LyingStarts { at, length } => self.node_at_site(at).is_some_and(|id| {
                let until = self.now + length;
                self.nodes.get_mut(&id).expect("it is there").lying_until = until;
                true
            }),
            Action::Exit { at, code } => self.powered(at) && self.exit_one(at, code),
            Action::TransferLeader(to) => {
                let to = to.and_then(|site| self.lives_on(site));
                self.operator_asks(Wish::Transfer(to));
                true
            }
            Action::AddMember(at) => {
                self.operator.queue(Step::Add(at));
                self.begin_operator();
                true
            }
            Action::RemoveMember(at) => self.lives_on(at).is_some_and(|id| {
                // Two voters that wait for each other are no cluster worth testing. So only one change is under way at
                // a time, and none while another member has lost its data unnoticed.
                let lost = |member: &Member| member.id != id && member.damaged && member.retired.is_none();
                let enough = self.newest.membership().voters.len() > 2 && self.operator.is_idle();
                let enough = enough && !self.members.values().any(lost);
                if enough {
                    self.operator.replace(id);
                    self.begin_operator();
                }
                enough
            }),
            Action::Leave(at) => self.node_at_site(at).is_some_and(|id| {
                let asked = self.powered(at) && self.nodes[&id].agent.is_some() && !self.nodes[&id].agent_paused;
                if asked {
                    self.nodes.get_mut(&id).expect("it is there").asked_to_leave = Some(self.now);
                    self.agent_input(id, decide::Input::Leave);
                }
                asked
            }),
            Action::OsShutdown(at, action) => self.begin_os_shutdown(at, action),
            Action::RemoveNode(at) => self.remove_node(at),
            Action::JoinNode(at) => self.join_node(at),
            Action::ConfirmDown(at) => self.confirm_down(at),
            Action::Replay(at) => self.node_at_site(at).is_some_and(|id| self.replay(id)),
            Action::Clone(at) => self.node_at_site(at).is_some_and(|id| self.clone_speaks(id)),
            Action::Echo(at) => self.node_at_site(at).is_some_and(|id| self.echoes(id)),
            Action::Recover { at, ref with } => self.recover(at, with),
            Action::Cross(at) => self.node_at_site(at).is_some_and(|id| self.cross(id)),
            Action::Trouble(ref trouble) => self.cause_trouble(trouble),
            Action::Judge => {
                self.judge_episode();
                true
            }
            Action::Ask { client, ref ask } => self.ask(client.min(self.layout.clients), ask),
        }
    }

    fn others(&self, site: Site) -> Vec<Site> {
        self.machines.keys().copied().filter(|other| *other != site).chain([Site(0)]).collect()
    }

    fn powered(&self, site: Site) -> bool {
        self.machines.get(&site).is_some_and(|machine| machine.powered)
    }

    fn node_at_site(&self, site: Site) -> Option<NodeId> {
        self.machines.get(&site).filter(|machine| machine.powered).and_then(|machine| machine.node)
    }

    pub(crate) fn restart_agent(&mut self, id: NodeId, down: u64) {
        let life = self.nodes[&id].life;
        self.after(down, WorldEvent::StartAgent { node: id, life });
    }

    /// Delivers everything that waited, in its order.
    pub(crate) fn deliver_late(&mut self, waiting: Vec<WorldEvent>) {
        // These were counted when they were first scheduled.
        self.counts.scheduled -= waiting.len() as u64;
        for what in waiting {
            self.after(0, what);
        }
    }

    pub(crate) fn power_off(&mut self, site: Site) -> bool {
        let Some(machine) = self.machines.get_mut(&site) else { return false };
        if !std::mem::replace(&mut machine.powered, false) {
            return false;
        }
        self.going_off.remove(&site);
        machine.frozen_since = None;
        machine.suspended = false;
        machine.clock_stopped = false;
        (machine.blind_until, machine.unguarded_until) = (0, 0);
        machine.thawed_at = None;
        let (member, node) = (machine.member, machine.node);
        let waiting = std::mem::take(&mut machine.waiting);
        self.counts.void += waiting.len() as u64;
        if let Some(id) = member.filter(|id| self.members.contains_key(id)) {
            self.stop_member(id, true);
        }
        if let Some(id) = node {
            self.node_loses_power(id);
        }
        true
    }

    pub(crate) fn power_on(&mut self, site: Site) -> bool {
        let (now, boot) = (self.now, self.new_boot());
        let reading = self.jitter(4 * SECOND);
        let Some(machine) = self.machines.get_mut(&site) else { return false };
        if std::mem::replace(&mut machine.powered, true) {
            return false;
        }
        machine.boot = boot;
        machine.clock = Clock::new(now, reading, machine.rate_ppm);
        let (member, node) = (machine.member, machine.node);
        if let Some(id) = member {
            let down = self.jitter(400 * MS);
            self.supervise(id, down);
        }
        if let Some(id) = node {
            let down = self.jitter(300 * MS);
            self.restart_guard(id, down);
            self.restart_agent(id, down + 50 * MS);
        }
        true
    }

    fn freeze(&mut self, site: Site) -> bool {
        let now = self.now;
        match self.machines.get_mut(&site) {
            Some(machine) if machine.lives() => {
                machine.frozen_since = Some(now);
                let member = machine.member;
                self.stands_still(member);
                true
            }
            _ => false,
        }
    }

    fn thaw(&mut self, site: Site) -> bool {
        let now = self.now;
        let Some(machine) = self.machines.get_mut(&site) else { return false };
        let Some(since) = machine.frozen_since.take() else { return false };
        machine.thawed_at = Some(now);
        self.rules.standstills.insert(site, since..now);
        let member = machine.member;
        if std::mem::replace(&mut machine.clock_stopped, false) {
            machine.clock.stood_still(now, now - since);
            // Its lease goes on as if nothing had happened. Class F1 does not cover that, as the documents say.
            let terms = self.newest.settings().terms;
            machine.blind_until = now + 2 * (terms.lease.0 + machine.after_lease.0);
        }
        if std::mem::replace(&mut machine.suspended, false) {
            machine.clock.slept(now - since);
        }
        let waiting = std::mem::take(&mut machine.waiting);
        self.goes_on(member);
        // A timer fires once after its process stood still, however often it was due.
        let mut ticked = Vec::new();
        let mut kept = Vec::new();
        for what in waiting {
            match &what {
                WorldEvent::Member { member, what: crate::sim::events::ToMember::Tick, .. }
                    if ticked.contains(member) =>
                {
                    self.counts.void += 1;
                }
                WorldEvent::Member { member, what: crate::sim::events::ToMember::Tick, .. } => {
                    ticked.push(*member);
                    kept.push(what);
                }
                _ => kept.push(what),
            }
        }
        self.deliver_late(kept);
        true
    }

    /// Cuts each pair in one direction. The streams between them will be found broken.
    fn cut(&mut self, pairs: &[(Site, Site)]) -> bool {
        let mut any = false;
        for (from, to) in pairs.iter().copied().filter(|(from, to)| from != to) {
            any |= !self.net.is_cut(from, to);
            self.net.cut(from, to);
        }
        let across = |a: Site, b: Site| pairs.contains(&(a, b)) || pairs.contains(&(b, a));
        let is_hit = |session: &Session| across(self.member_site(session.member), self.node_site(session.node));
        let broken: Vec<_> =
            self.sessions.iter().filter(|(_, session)| is_hit(session)).map(|(link, _)| *link).collect();
        let notice = SECOND + self.chance.below(2 * SECOND);
        self.break_sessions_in(&broken, notice);
        any
    }

    /// Damages a disk only while the others hold enough, because the promise is about a majority.
    fn damage(&mut self, at: Site, harm: impl FnOnce(&mut crate::sim::host::Member, u64)) -> bool {
        let Some(id) = self.lives_on(at) else { return false };
        let voters = self.newest.membership().all_voters();
        let whole =
            |other: &cluster::MemberId| *other != id && self.members.get(other).is_some_and(|m| m.retired.is_none());
        let left = voters.iter().filter(|other| whole(other)).count();
        if !self.is_current(id)
            || left <= voters.len() / 2
            || self.newest.membership().is_joint()
            || !self.operator.is_idle()
        {
            return false;
        }
        // Only one member at a time may be unaware of its loss.
        if self.members.values().any(|member| member.damaged && member.retired.is_none()) {
            return false;
        }
        self.stop_member(id, false);
        let now = self.now;
        let member = self.members.get_mut(&id).expect("it lives there");
        member.damaged = true;
        harm(member, now);
        self.supervise(id, 300 * MS);
        true
    }

    fn operator_asks(&mut self, wish: Wish) {
        let client = self.layout.clients;
        self.begin_wish(client, wish);
    }

    /// Confirms that the machine is down, as an operator who has looked: only if it is off and its `Fencing` is open.
    fn confirm_down(&mut self, at: Site) -> bool {
        let Some(id) = self.machines.get(&at).filter(|machine| !machine.powered).and_then(|machine| machine.node)
        else {
            return false;
        };
        let Some(node) = self.newest.node(id) else { return false };
        if !matches!(node.health, cluster::Health::Fencing { .. } | cluster::Health::Fenced { .. }) {
            return false;
        }
        let incarnation = node.health.incarnation();
        // The operator also makes sure that it does not return to the previous generation.
        if node.may_serve_elsewhere() {
            self.told_to_serve(id, self.generation());
        }
        let proof = Proof::Operator { reason: "seen dark".into() };
        let command = cluster::Command::RecordFenced { node: id, incarnation, proof };
        self.operator_asks(Wish::Propose { sequence: 0, command });
        true
    }

    // ── Effects of decisions ─────────────────────────────────────────────────────────────────────────────────────────

    /// Called once for each entry, when the first member applies it.
    pub(crate) fn first_applied(&mut self, revision: Revision, events: &[Event]) {
        for event in events {
            if self.transcript.wants(Show::Events) {
                self.note(Line { show: Show::Events, text: event.to_string() });
            }
            self.measure(event);
        }
        let _ = revision;
    }

    /// Measures how long after the end of its machine a container runs elsewhere.
    fn measure(&mut self, event: &Event) {
        let Event::ContainerRunning { container, epoch, .. } = event else { return };
        let now = self.now;
        if let Some(since) = self.dark.remove(container).filter(|(before, _)| before < epoch).map(|(_, since)| since) {
            self.counts.failovers.push(now - since);
        }
    }

    // ── Healing ────────────────────────────────────────────────────────────────────────────────────────────────────

    /// Repairs everything that was broken from outside. Nothing breaks from then on.
    pub fn heal(&mut self) {
        self.healed = true;
        let now = self.now;
        self.net.heal();
        self.cause_trouble(&super::programs::Trouble::Over);
        let sites: Vec<Site> = self.machines.keys().copied().collect();
        for site in sites {
            self.thaw(site);
            self.power_on(site);
            for action in [Action::ResumeMember(site), Action::ResumeAgent(site), Action::ResumeGuard(site)] {
                self.try_act(&action);
            }
            if let Some(node) = self.machines[&site].node.and_then(|id| self.nodes.get_mut(&id)) {
                node.fail_starts_until = 0;
                node.slow_stops = (0, 0);
                node.hung_until = node.hung_until.min(now);
                node.lying_until = 0;
                node.writes_forgotten_until = 0;
                node.agent_crash = None;
                let lost_until = [&mut node.storage_lost_until, &mut node.network_lost_until].map(std::mem::take);
                let (id, left) = (node.id, std::mem::take(&mut node.left));
                if lost_until.iter().any(|until| *until > now) {
                    self.looks_around(id, PROBE);
                }
                if left {
                    self.restart_agent(id, MS);
                }
            }
        }
        for member in self.members.values_mut() {
            member.crash = None;
            member.snapshots_break_until = 0;
            member.disk.full(0);
        }
        // Keep-alives give up a stream whose content is stuck for so long.
        let stuck = |session: &Session| session.up.max(session.down) > now + SECOND;
        self.break_sessions(stuck, SECOND);
        self.leave_the_old_behind();
        self.every_machine_serves();
        self.begin_operator();
    }

    /// Lets the operator look at machines that may still run a container, as far as the cluster knows, and confirm
    /// those that do not. The operator also ends an update, and a shutdown that was asked for.
    pub fn operator_looks(&mut self) {
        if self.clients[self.layout.clients as usize].is_busy() {
            return;
        }
        if self.newest.shutdown().is_some_and(|it| it.cause == cluster::ShutdownCause::Operator) {
            let command = cluster::Command::Power(cluster::PowerCommand::Resume);
            return self.operator_asks(Wish::Propose { sequence: 0, command });
        }
        if self.newest.updates().current.as_ref().is_some_and(|update| update.status.is_open()) {
            self.checks.excuses.note(Excuse::OperatorAbortsUpdate);
            let command = cluster::Command::Update(cluster::UpdateCommand::Abort);
            return self.operator_asks(Wish::Propose { sequence: 0, command });
        }
        let runs_on = |container: &cluster::Container, node: NodeId| {
            self.checks.runners(container.id).iter().any(|runner| runner.node == node)
        };
        // A confirmation covers that incarnation and all before it, so there is none while anything of them runs.
        // Adopted containers belong to the incarnation that adopted them.
        let dark = |node: NodeId, incarnation: Incarnation| {
            let covered = |it: &&std::sync::Arc<cluster::Container>| {
                it.assignment().is_some_and(|given| given.node == node && given.incarnation <= incarnation)
            };
            !self.newest.containers().filter(covered).any(|it| runs_on(it, node))
        };
        let awaits = |container: &std::sync::Arc<cluster::Container>| {
            let assignment = container.assignment()?;
            let (node, incarnation) = (assignment.node, assignment.incarnation);
            let waits = matches!(assignment.order, cluster::Order::AwaitingReceipt { .. });
            (waits && dark(node, incarnation)).then_some((node, incarnation))
        };
        let elsewhere = self.may_be_vouched_for().and_then(|id| Some((id, self.newest.node(id)?.health.incarnation())));
        let found = self.newest.containers().find_map(awaits).or(elsewhere);
        if let Some((node, incarnation)) = found {
            self.checks.excuses.note(Excuse::OperatorConfirms);
            let proof = Proof::Operator { reason: "seen dark".into() };
            let command = cluster::Command::RecordFenced { node, incarnation, proof };
            self.operator_asks(Wish::Propose { sequence: 0, command });
        }
    }
}
