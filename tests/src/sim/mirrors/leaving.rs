//! Nodes that leave and shutdowns of the cluster, in the world of one mirror. They happen among the faults, and once more
//! after the repair. Then a node that leaves must not freeze its peer's writes (NoFreeze), and after a shutdown either
//! copy must start alone (EitherCopyStarts).

use cluster::query::shutdown;
use cluster::{Command, PowerCommand, Proof};
use decide::mirror::{Stage, is_released};

use super::log::id_of;
use super::{FAULTS, NODES, World};
use crate::sim::excuses::Excuse;
use crate::sim::random::Chance;

/// Ticks after which a node takes its device down whatever the log says. The slowest world needs that many.
const RELEASED_WITHIN: u64 = 600;
/// Ticks that one step of the orderly end may take.
const STEP_MAX: u64 = 2_000;

type Broken = (&'static str, String);

impl World {
    pub(super) fn switch_off_at_times(&mut self, chance: &mut Chance) {
        let node = chance.below(NODES as u64) as usize;
        match chance.below(400) {
            _ if self.tick > FAULTS => {}
            _ if self.tick == FAULTS => self.power(PowerCommand::Resume),
            0 | 1 => self.power(PowerCommand::ShutDown { within: None }),
            2..=6 => self.power(PowerCommand::Resume),
            7 | 8 if self.agents[node].has_power => self.agents[node].leaves_since = Some(self.tick),
            _ => {}
        }
    }

    /// Does what the core of the agent does.
    pub(super) fn continue_leaving(&mut self, node: usize) {
        let agent = &mut self.agents[node];
        let Some(since) = agent.leaves_since else { return };
        let (is_empty, is_alone) = (agent.epoch.is_none(), agent.silent_since.is_some());
        if agent.keeper.stage == Stage::TakingDown {
            if self.drbd.device(node).is_none() && agent.step.is_none() {
                self.power_off(node);
                self.note(node, |_| "is off".to_owned());
            }
        } else if is_alone || self.tick >= since + RELEASED_WITHIN || is_empty && agent.order.iter().all(is_released) {
            agent.keeper.stage = Stage::TakingDown;
            agent.silent_since.get_or_insert(self.tick);
            if let Some(incarnation) = self.log.incarnation(node).filter(|_| is_empty && !is_alone) {
                let _ = self.log.commit(Command::RecordFenced { node: id_of(node), incarnation, proof: Proof::Left });
            }
        } else if is_empty {
            agent.keeper.stage = Stage::Leaving;
        }
    }

    pub(super) fn end_in_order(&mut self, chance: &mut Chance) -> Option<Broken> {
        // Orders, reports and moves from the time of the faults have their effect first.
        for _ in 0..2 * RELEASED_WITHIN {
            (0..NODES).for_each(|node| self.repair(node));
            self.advance();
        }
        if self.excuses.grant(Excuse::NoOrderlyEnd, !self.has_recovered()) {
            return None;
        }
        let (primary, mirror) = self.runs_on().zip(self.log.mirror())?;
        let secondary = mirror.peer_of(id_of(primary))?.node.0 as usize - 1;
        if chance.one_in(2) {
            self.agents[secondary].leaves_since = Some(self.tick);
            let is_frozen = |it: &World| it.drbd.device(primary).is_some_and(|device| device.is_frozen);
            let late = self.until("NoFreeze", "the node is off", |it| is_frozen(it) || !it.agents[secondary].has_power);
            return late.or_else(|| is_frozen(self).then(|| ("NoFreeze", "the writes are frozen".to_owned())));
        }
        self.power(PowerCommand::ShutDown { within: None });
        let is_sealed =
            |it: &World| it.log.web().assignment().is_none() && shutdown::unsealed(&it.log.state).count() == 0;
        self.until("EitherCopyStarts", "the copies are sealed", is_sealed).or_else(|| {
            (0..NODES).for_each(|node| self.power_off(node));
            (0..NODES).for_each(|node| self.log.fence(node));
            self.repair(*chance.pick(&[primary, secondary]));
            self.power(PowerCommand::Resume);
            self.until("EitherCopyStarts", "it runs on the remaining copy", |it| it.runs_on().is_some())
        })
    }

    fn until(&mut self, oracle: &'static str, what: &str, holds: impl Fn(&World) -> bool) -> Option<Broken> {
        let has_held = (0..STEP_MAX).any(|_| {
            self.advance();
            holds(self)
        });
        self.broken().or_else(|| (!has_held).then(|| (oracle, format!("it takes too long until {what}"))))
    }

    fn power(&mut self, command: PowerCommand) {
        self.note(0, |_| format!("sees {command:?}"));
        let _ = self.log.commit(Command::Power(command));
    }
}
