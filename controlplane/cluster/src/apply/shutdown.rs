//! Notes the machines that go off, and begins and ends the shutdown of the cluster.
//! Rule: a shutdown only orders stops. It frees no container, and changes nothing about leases and fencing.

use std::collections::BTreeSet;

use super::planned_work::time_limit;
use super::{Done, Outcome, Rejected, Step, wrong_state};
use crate::command::{BackupCommand, Command, GroupCommand};
use crate::event::{Event, ShutdownEvent};
use crate::level::{AVAILABILITY, SHUTDOWN};
use crate::model::container::{Container, Order, Placement, Unplaced};
use crate::model::ids::{ContainerId, Epoch, Incarnation, NodeId};
use crate::model::planned_work::REPORT_AWAITED;
use crate::model::rebalancing::RebalanceCommand;
use crate::model::shutdown::{LeavingNode, Power, PowerCommand, Shutdown, ShutdownCause};
use crate::model::time::Span;
use crate::model::update::{Update, UpdateCommand};
use crate::query::shutdown;

const REASON: &str = "the cluster shuts down";

impl Step<'_> {
    pub(super) fn change_power(&mut self, command: &PowerCommand) -> Outcome {
        if !self.state.has_level(SHUTDOWN) {
            return Err(wrong_state("a member runs an older version; upgrade it first"));
        }
        match *command {
            PowerCommand::ShutDown { within } => self.shut_down_on_request(within)?,
            PowerCommand::Resume => self.resume_on_request()?,
            PowerCommand::NotePowerCut { node } => self.clear_blame(node),
            PowerCommand::NoteMember { member, action, ref absent, is_certain } => {
                self.state.set_power(shutdown::with_member(self.state, member, action, absent));
                if is_certain && shutdown::is_pending(self.state) {
                    self.shut_down_unasked(ShutdownCause::MajorityEnds);
                }
            }
            PowerCommand::NoteNode { node, incarnation, waits } => self.note_leaving_node(node, incarnation, waits)?,
            PowerCommand::StopContainer { container, epoch } => return self.stop_for_shutdown(container, epoch),
            PowerCommand::Advance { ref silent } => self.advance_shutdown(silent)?,
        }
        Ok(Done::Nothing)
    }

    /// Errs if the cluster is going off, and `command` would start, move or back up a container.
    pub(super) fn refuse_new_work(&self, command: &Command) -> Result<(), Rejected> {
        use Command::*;
        let begins_work = matches!(
            command,
            Assign { .. }
                | BeginHandover { .. }
                | BeginHandoff { .. }
                | MoveContainer { .. }
                | MoveBy { .. }
                | BeginJob { job: crate::Job::Rescue | crate::Job::Repair, .. }
                | FailOver { .. }
                | Group(GroupCommand::Move { .. } | GroupCommand::Place { .. })
                | Rebalance(RebalanceCommand::Begin { .. })
                | Update(UpdateCommand::Begin { .. })
                | Backup(BackupCommand::Ask { .. } | BackupCommand::Begin { .. })
        );
        if !begins_work || !self.state.is_going_off() {
            return Ok(());
        }
        let reboots = || "the majority of the members is about to reboot; try again afterwards".to_owned();
        Err(wrong_state(shutdown::alarm(self.state).map_or_else(reboots, |alarm| alarm.text.to_string())))
    }

    /// Asking again changes only the time limit, if one is given or the last one has passed in vain.
    fn shut_down_on_request(&mut self, within: Option<Span>) -> Result<(), Rejected> {
        within.map(|within| time_limit("within_ms", within)).transpose()?;
        let limit = within.unwrap_or_else(|| shutdown::usual_limit(self.state, ShutdownCause::Operator));
        let now = self.state.clock();
        let is_idle = shutdown::work_under_way(self.state).is_none();
        match self.state.shutdown().filter(|it| it.cause == ShutdownCause::Operator).cloned() {
            Some(shutdown) if shutdown.stopped.is_some() && is_idle || within.is_none() && now < shutdown.deadline => {}
            Some(shutdown) => self.put_shutdown(Some(Shutdown { deadline: now.after(limit), ..shutdown })),
            None => self.begin_shutdown(ShutdownCause::Operator, limit),
        }
        Ok(())
    }

    fn shut_down_unasked(&mut self, cause: ShutdownCause) {
        if self.state.shutdown().is_none() {
            self.begin_shutdown(cause, shutdown::usual_limit(self.state, cause));
        }
    }

    fn begin_shutdown(&mut self, cause: ShutdownCause, limit: Span) {
        let (begun, rebooted) = (self.state.clock(), Vec::new());
        let awaits_reboots = cause == ShutdownCause::Operator && self.state.has_level(AVAILABILITY);
        let rebooting = self.state.nodes().filter(|node| awaits_reboots && node.work.reboot_until.is_some());
        let (deadline, rebooting) = (begun.after(limit), rebooting.map(|node| node.id).collect());
        self.put_shutdown(Some(Shutdown { cause, begun, deadline, stopped: None, rebooted, rebooting }));
        self.events.push(Event::Shutdown(ShutdownEvent::Begun { cause }));
    }

    fn note_leaving_node(&mut self, node: NodeId, given: Incarnation, waits: bool) -> Result<(), Rejected> {
        let up = self.node(node)?.up();
        if up != Some(given) {
            return Err(Rejected::StaleIncarnation { node, given, current: up.unwrap_or_default() });
        }
        let mut power = self.state.power().clone();
        power
            .nodes
            .retain(|it| it.node != node && self.state.node(it.node).is_some_and(|it| self.state.is_leaving(it)));
        power.nodes.push(LeavingNode { node, incarnation: given });
        power.nodes.sort_by_key(|it| it.node);
        self.state.set_power(power);
        if waits && !self.state.has_staying_node() {
            self.shut_down_unasked(ShutdownCause::AllNodesLeave);
        }
        Ok(())
    }

    fn stop_for_shutdown(&mut self, id: ContainerId, epoch: Epoch) -> Outcome {
        let (container, held) = self.assigned(id, epoch)?;
        let must_stop = self.state.shutdown().is_some_and(|it| shutdown::must_stop(self.state, &container, it.cause));
        // A container that is stopped before it has resumed would not get to shut down.
        if !must_stop || held.order != Order::Run || held.stage().is_arriving() {
            return Err(wrong_state(format!("no shutdown stops {} now", container.spec.name)));
        }
        self.order_stop(container, REASON.into());
        Ok(Done::Container(id))
    }

    fn advance_shutdown(&mut self, silent: &[NodeId]) -> Result<(), Rejected> {
        match self.state.shutdown().cloned() {
            Some(it) if shutdown::is_over(self.state, &it) => {
                self.end_shutdown(ShutdownEvent::Resumed { by_request: false }, silent)
            }
            Some(it) if it.stopped.is_none() && shutdown::remaining(self.state, it.cause).next().is_none() => {
                self.put_shutdown(Some(Shutdown { stopped: Some(self.state.clock()), ..it }));
                self.events.push(Event::Shutdown(ShutdownEvent::Stopped));
            }
            _ => return Err(wrong_state("no shutdown has come further")),
        }
        Ok(())
    }

    /// Whether a boot of `node` is the reboot that the shutdown waits for. After the boot of another node, the power
    /// has been off.
    pub(super) fn is_reboot_awaited(&self, node: NodeId) -> bool {
        shutdown::awaited_reboots(self.state).any(|awaited| awaited == node)
            && self.state.shutdown().is_some_and(|it| it.rebooted.is_empty())
    }

    /// The reboot of `node` is over, or no longer expected.
    pub(super) fn forget_reboot(&mut self, node: NodeId) {
        if let Some(mut shutdown) = self.state.shutdown().filter(|it| it.rebooting.contains(&node)).cloned() {
            shutdown.rebooting.retain(|it| *it != node);
            self.put_shutdown(Some(shutdown));
        }
    }

    /// A node has registered with a new boot id. Once the containers have stopped, that stands for all nodes.
    pub(super) fn note_boot(&mut self, node: NodeId) {
        let Some(shutdown) = self.state.shutdown().cloned() else { return };
        let has_stopped = shutdown.stopped.is_some() || shutdown.deadline <= self.state.clock();
        let counts = |it: &NodeId| has_stopped || *it == node || shutdown.rebooted.contains(it);
        let rebooted = self.state.nodes().map(|it| it.id).filter(counts).collect();
        self.put_shutdown(Some(Shutdown { rebooted, ..shutdown }));
    }

    fn resume_on_request(&mut self) -> Result<(), Rejected> {
        if self.state.power().majority_end.is_some() {
            return Err(wrong_state("the majority of the members is going off; the cluster resumes when it is back"));
        }
        self.forget_leaving(|_| true);
        if self.state.shutdown().is_some() {
            self.end_shutdown(ShutdownEvent::Resumed { by_request: true }, &[]);
        }
        Ok(())
    }

    /// An operator wants these nodes to work. An agent that was restarted while it left has forgotten that it did.
    pub(super) fn forget_leaving(&mut self, is_meant: impl Fn(NodeId) -> bool) {
        let mut power = self.state.power().clone();
        power
            .nodes
            .retain(|it| !is_meant(it.node) || !self.state.node(it.node).is_some_and(|it| self.state.is_leaving(it)));
        self.state.set_power(power);
    }

    /// Lets each container wait for its last node, as after a cold start.
    fn end_shutdown(&mut self, event: ShutdownEvent, silent: &[NodeId]) {
        self.put_shutdown(None);
        self.events.push(Event::Shutdown(event));
        let (now, grace) = (self.state.clock(), self.state.settings().boot_grace.max(REPORT_AWAITED));
        // The time limits of an update and of reboots may have passed while everything was off.
        if let Some(update) = self.state.updates().current.as_ref().filter(|it| it.status.is_active()) {
            self.state.set_update(Update { since: now, ..Update::clone(update) });
        }
        let rebooting = self.state.nodes().filter(|node| node.work.reboot_until.is_some());
        let mut away: BTreeSet<NodeId> = rebooting.map(|node| node.id).collect();
        for container in self.state.unplaced().cloned().collect::<Vec<_>>() {
            let Placement::Unplaced { reason: Unplaced::Moving { from }, .. } = container.placement else { continue };
            let Some(node) = self.state.node(from).filter(|node| node.keeps_containers()) else { continue };
            if !self.group_has_left(&container, from) {
                away.extend((node.up().is_none() || silent.contains(&from)).then_some(from));
                self.await_return(Container::clone(&container), from);
            }
        }
        for node in away.into_iter().filter_map(|node| self.node(node).ok()).collect::<Vec<_>>() {
            let within = node.work.reboot_until.map_or(grace, |until| until.since(now).max(grace));
            self.await_node(node, within);
        }
    }

    fn put_shutdown(&mut self, shutdown: Option<Shutdown>) {
        self.state.set_power(Power { shutdown, ..self.state.power().clone() });
    }
}
