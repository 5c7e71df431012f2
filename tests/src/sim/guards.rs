//! Runs the guards of the simulated nodes: delivers their inputs, among them what the agent writes into the slot, and
//! carries out their kills and reboots.

use cluster::{Incarnation, NodeId, OnQuorumLoss, Span};
use decide::{GuardEffect, GuardInput, GuardReport, Guardian, STUCK_AFTER, Watched};
use planted::planted;

use super::agents::{KILL, UNMOUNT};
use super::clock::{MS, SECOND};
use super::events::{Act, ToGuard, ToNode, WorldEvent};
use super::excuses::Excuse;
use super::host::{Node, Work, WorkPhase};
use super::timer::Ring;
use super::transcript::{Line, Show};
use super::world::World;

/// An agent takes a guard for stopped when it has not ticked for this long, and looks this often.
const STOPPED_AFTER: u64 = 200 * MS;
const LOOK_EVERY: u64 = 50 * MS;
/// Time from a guard's start until it reports an end that is overdue.
const SEES_WITHIN: u64 = 200 * MS;
/// Time from a guard's end until its agent starts the next one.
const START_AGAIN: u64 = 300 * MS;

impl World {
    pub(crate) fn guard_event(&mut self, id: NodeId, life: u32, what: ToGuard) {
        let lives = |node: &&mut Node| node.guard.is_some() && node.guard_life == life;
        let Some(node) = self.nodes.get_mut(&id).filter(lives) else {
            return self.counts.void += 1;
        };
        if node.guard_paused.is_some() && !matches!(what, ToGuard::LookedAt) {
            return node.guard_waiting.push(WorldEvent::Guard { node: id, life, what });
        }
        self.counts.handled += 1;
        match what {
            ToGuard::LookedAt => self.look_at_guard(id),
            ToGuard::Resumed => self.guard_input(id, GuardInput::Tick),
            ToGuard::Wake { number } => match node.guard_alarm.rings(number, self.now) {
                Ring::Now => self.guard_input(id, GuardInput::Tick),
                Ring::Later(at) => self.at(at, WorldEvent::Guard { node: id, life, what: ToGuard::Wake { number } }),
                Ring::Void => {}
            },
            ToGuard::Emptied { incarnation } => self.guard_input(id, GuardInput::Emptied { incarnation }),
            ToGuard::Recorded { incarnation } => self.guard_input(id, GuardInput::Recorded { incarnation }),
        }
    }

    pub(crate) fn guard_input(&mut self, id: NodeId, input: GuardInput) {
        let node = self.nodes.get_mut(&id).expect("it has a guard");
        let (site, life) = (node.site, node.guard_life);
        let clock = self.machines[&site].clock;
        // In the real guard, `guard/src/sys.rs` reads the clock.
        let wrong_clock = planted!("guard-reads-the-wrong-clock");
        let now = if wrong_clock { clock.monotonic(self.now) } else { clock.lease(self.now) };
        let Some(guard) = &mut node.guard else {
            // No guard watches the slot. It keeps what the agent writes for the next guard.
            return node.slot = Guardian::unwatched(node.slot, now, input);
        };
        if node.guard_paused.is_some() {
            let before = std::mem::replace(&mut node.slot, guard.written(now, input));
            return self.counts.coverage.slot(&before, &node.slot);
        }
        let was_latched = guard.slot().latched;
        let effects = guard.handle(now, input);
        self.counts.coverage.slot(&node.slot, &guard.slot());
        node.slot = guard.slot();
        if !was_latched && node.slot.latched {
            let incarnation = node.slot.incarnation;
            *self.counts.transitions.entry("guard latched").or_default() += 1;
            if self.transcript.wants(Show::Guards) {
                self.note(Line { show: Show::Guards, text: format!("guard of {id} ends {incarnation}") });
            }
        }
        for effect in effects {
            match effect {
                GuardEffect::Sweep { incarnation } => self.guard_sweeps(id, incarnation),
                GuardEffect::Record { incarnation } => {
                    let took = self.jitter(2 * MS);
                    let what = ToGuard::Recorded { incarnation };
                    self.after(took, WorldEvent::Guard { node: id, life, what });
                }
                // The real guard looks before it judges. The model gets the answer to its sweep a moment later.
                GuardEffect::Overdue { incarnation }
                    if !self.nodes[&id].works.values().any(|work| ends_with(work, incarnation)) =>
                {
                    self.checks.excuses.note(Excuse::NothingLeftToKill);
                }
                GuardEffect::Overdue { .. } => {
                    self.judge_reboot(id);
                    *self.counts.transitions.entry("guard rebooted the machine").or_default() += 1;
                    self.power_off(site);
                    return self.after(3 * SECOND, WorldEvent::Booted { site });
                }
                GuardEffect::Freeze => self.freeze_paused(id),
                GuardEffect::Thaw => self.thaw_paused(id),
                GuardEffect::KillFrozen => self.kill_frozen(id),
                GuardEffect::Show(slot) => self.show_slot(id, slot),
                GuardEffect::Wake { at } => {
                    let Some(node) = self.nodes.get_mut(&id) else { return };
                    let at = if wrong_clock { at + clock.lease(self.now).since(now) } else { at };
                    let due = clock.when(at);
                    if let Some(number) = node.guard_alarm.set(due) {
                        self.at(due, WorldEvent::Guard { node: id, life, what: ToGuard::Wake { number } });
                    }
                }
            }
        }
    }

    pub(crate) fn pause_guard(&mut self, id: NodeId) -> bool {
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        let Some(guard) = node.guard.as_ref().filter(|_| node.guard_paused.is_none()) else { return false };
        let GuardReport { incarnation, latched, ended, .. } = guard.slot();
        node.guard_paused = Some((if latched { incarnation } else { Incarnation(0) }, self.now));
        let life = node.guard_life;
        if latched && !ended {
            self.waits_for_a_guard(id, STUCK_AFTER.0 + LOOK_EVERY + START_AGAIN);
        }
        self.after(STOPPED_AFTER, WorldEvent::Guard { node: id, life, what: ToGuard::LookedAt });
        true
    }

    /// Ends the guard. The next one starts after `down`.
    pub(crate) fn restart_guard(&mut self, id: NodeId, down: u64) {
        self.waits_for_a_guard(id, down);
        let life = self.nodes[&id].guard_life;
        self.after(down, WorldEvent::StartGuard { node: id, life });
    }

    /// Workloads that no kill can end run on until a guard, started after `down`, resets the machine. Class F1 promises
    /// no more.
    fn waits_for_a_guard(&mut self, id: NodeId, down: u64) {
        let node = &self.nodes[&id];
        let back = self.machines[&node.site].clock.lease(self.now + down);
        let is_over = node.slot.latched || node.slot.deadline.is_some_and(|at| at <= back);
        if node.hung_until > self.now && is_over {
            let until = self.now + down + node.slot.kill.0 + SEES_WITHIN;
            let machine = self.machines.get_mut(&node.site).expect("it is there");
            machine.unguarded_until = machine.unguarded_until.max(until);
        }
    }

    pub(crate) fn resume_guard(&mut self, id: NodeId) -> bool {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.guard_paused.is_some()) else { return false };
        node.guard_paused = None;
        let (slot, waiting) = (node.slot, std::mem::take(&mut node.guard_waiting));
        let (life, machine_runs) = (node.guard_life, self.machines[&node.site].lives());
        self.deliver_late(waiting);
        self.show_slot(id, slot);
        if machine_runs {
            self.guard_input(id, GuardInput::Tick);
        } else {
            self.after(0, WorldEvent::Guard { node: id, life, what: ToGuard::Resumed });
        }
        true
    }

    /// The agent's reaction to a guard that does not tick: it sends no heartbeats, and kills the guard once that has
    /// missed a deadline, so that the kernel ends the workloads. Without an agent nothing happens.
    fn look_at_guard(&mut self, id: NodeId) {
        let node = &self.nodes[&id];
        let Some((latched, since)) = node.guard_paused else { return };
        let machine = self.machines.get_mut(&node.site).expect("it is there");
        let now = machine.clock.lease(self.now);
        let GuardReport { incarnation, deadline, kill, ended, .. } = node.slot;
        let watched = Watched { deadline, kill, noted: latched == incarnation, ended, newest: true };
        let outlived = watched.is_left_undone(now, Some(Span(self.now - since)));
        let exposes = latched != incarnation || node.hung_until > self.now;
        let (slot, life) = (GuardReport { alive: false, ..node.slot }, node.guard_life);
        if node.agent.is_none() || node.agent_paused {
            if outlived && exposes {
                machine.unguarded_until = self.now + LOOK_EVERY + machine.after_lease.0 + 100 * MS;
            }
        } else if outlived {
            *self.counts.transitions.entry("agent killed a guard that stood still").or_default() += 1;
            self.stop_guard(id);
            return self.restart_guard(id, START_AGAIN);
        } else {
            self.show_slot(id, slot);
        }
        self.after(LOOK_EVERY, WorldEvent::Guard { node: id, life, what: ToGuard::LookedAt });
    }

    /// Kills everything in the `stop` tree of the incarnation, and reports when nothing is left.
    fn guard_sweeps(&mut self, id: NodeId, incarnation: Incarnation) {
        let node = self.nodes.get_mut(&id).expect("it has a guard");
        let life = node.guard_life;
        let boot = self.machines[&node.site].boot.0;
        let hung = node.hung_until.saturating_sub(self.now);
        let of_it = |work: &Work| ends_with(work, incarnation);
        node.works.retain(|_, work| !(of_it(work) && work.phase == WorkPhase::Starting));
        let left: Vec<_> = node.works.iter().filter(|(_, work)| of_it(work)).map(|(key, _)| *key).collect();
        if left.is_empty() {
            let what = ToGuard::Emptied { incarnation };
            return self.after(MS, WorldEvent::Guard { node: id, life, what });
        }
        for (container, epoch) in left {
            let took = self.runtime_jitter(KILL).max(hung);
            self.after(took, WorldEvent::Hands { node: id, boot, act: Act::End { container, epoch } });
            let unmounted = took + self.runtime_jitter(UNMOUNT);
            self.after(
                unmounted,
                WorldEvent::Hands { node: id, boot, act: Act::Gone { container, epoch, tell: false } },
            );
        }
    }

    pub(crate) fn show_slot(&mut self, id: NodeId, slot: GuardReport) {
        let Some(node) = self.nodes.get(&id).filter(|node| node.agent.is_some()) else { return };
        self.after(MS / 10, WorldEvent::Node { node: id, life: node.life, what: ToNode::Slot(slot) });
    }
}

/// Whether `work` is in the `stop` tree that the end of `incarnation` empties.
fn ends_with(work: &Work, incarnation: Incarnation) -> bool {
    work.policy == OnQuorumLoss::Stop && work.incarnation <= incarnation
}
