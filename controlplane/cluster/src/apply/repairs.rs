//! Forces stops, cancels jobs, records OOM kills, and gives an event to requests that have none.

use std::sync::Arc;

use super::{Done, Outcome, Step, valid, wrong_state};
use crate::command::{BackupCommand, Command, MirrorCommand};
use crate::event::{Event, RepairEvent, RepairNews};
use crate::model::container::{AfterStop, Container, ContainerSpec, Desired, Order, Placement};
use crate::model::ids::ContainerId;
use crate::model::names::Names as _;
use crate::model::repairs::{OomKills, RepairCommand};
use crate::model::time::Span;

impl Step<'_> {
    pub(super) fn carry_out_repair(&mut self, command: &RepairCommand) -> Outcome {
        match command {
            RepairCommand::Undelete { container, name } => self.undelete(*container, name),
            RepairCommand::Discard { storage, node, containers } => self.discard_deleted(storage, *node, containers),
            RepairCommand::TakeCopies { storage, node } => self.take_copies(storage, *node),
            RepairCommand::StartAfresh { container } => self.start_afresh(*container),
            RepairCommand::Kill { container } => self.kill(*container),
            RepairCommand::CancelJob { container } => match self.container(*container)? {
                it if it.job.is_none() => Err(wrong_state(format!("the job of {} has ended", it.spec.name))),
                it => self.set_desired(it.id, if it.is_unborn() { Desired::Deleted } else { Desired::Stopped }),
            },
            RepairCommand::NoteOomKills { container, epoch, count } => {
                let container = self.container(*container)?;
                if container.epoch == *epoch && *count > container.oom_kills_of_epoch() {
                    let container = self.with_oom_kills(container, *count);
                    self.put(container);
                }
                Ok(Done::Nothing)
            }
            RepairCommand::HoldChecks { container, span, reason } => self.hold_checks(*container, *span, reason),
            RepairCommand::ResumeChecks { container } => self.expire_checks_hold(*container),
            RepairCommand::NoteCall { container, text } => {
                self.tell_of_repair(RepairNews::Called, *container, &valid::fault(text));
                Ok(Done::Nothing)
            }
        }
    }

    /// A member of a group does not wait for its turn.
    fn kill(&mut self, id: ContainerId) -> Outcome {
        if self.container(id)?.desired != Desired::Deleted {
            self.set_desired(id, Desired::Stopped)?;
        }
        let mut container = self.container(id)?;
        let without_grace = ContainerSpec { stop_grace: Span::ZERO, ..(**container.spec_in_force()).clone() };
        if let Placement::Assigned(held) = &mut container.placement
            && container.job.is_none()
        {
            if held.order == Order::Run {
                held.order = Order::Stop { then: AfterStop::Rest };
            }
            container.begun_as = Some(Arc::new(without_grace)).filter(|it| !it.runs_like(&container.spec));
            self.tell_of_repair(RepairNews::Requested, Some(id), &format!("forced stop of {}", container.spec.name));
            self.put(container);
        }
        Ok(Done::Container(id))
    }

    pub(super) fn with_oom_kills(&mut self, container: Container, count: u64) -> Container {
        let (epoch, limit_bytes) = (container.epoch, container.spec_in_force().resources.memory_bytes);
        let kills = OomKills { epoch, count, at: self.state.clock(), limit_bytes, is_acknowledged: false };
        let text = format!("{} ran out of memory: {}", container.spec.name, kills.text());
        self.tell_of_repair(RepairNews::OutOfMemory, Some(container.id), &text);
        Container { oom_kills: Some(Arc::new(kills)), ..container }
    }

    /// Gives an event to a change that an account has asked for and that has none, so that no command can forget it.
    pub(super) fn tell_of_request(&mut self, command: &Command) {
        let state = &*self.state;
        let about =
            |what: &str, id: &ContainerId| vec![(Some(*id), format!("{what} of {}", state.container_name(*id)))];
        let requests = match command {
            Command::RestartContainer { container } => about("restart", container),
            Command::SetDesired { container, desired: Desired::Running } => about("start", container),
            Command::SetDesired { container, .. } => about("stop", container),
            Command::ApplyContainer { spec, .. } if let Some(it) = state.container_named(&spec.name) => {
                about("restart", &it.id)
            }
            Command::Backup(BackupCommand::Ask { works, .. }) => {
                works.iter().map(|work| (work.container(), state.describe_work(work).to_string())).collect()
            }
            Command::Backup(BackupCommand::SkipIds { .. }) => vec![(None, "preparation of an adoption".to_owned())],
            Command::Mirror { volume, command: MirrorCommand::Verify, .. } => {
                let container = state.container(ContainerId(volume.0)).map(|it| it.id);
                vec![(container, format!("verification of the copies of {}", state.volume_name(*volume)))]
            }
            Command::Disk { disk, command } => vec![(None, format!("{} of disk {disk}", variant_of(command)))],
            Command::Service { service, command } => {
                vec![(None, format!("{} of service {service}", variant_of(command)))]
            }
            command => vec![(None, variant_of(command))],
        };
        for (container, text) in requests {
            self.tell_of_repair(RepairNews::Requested, container, &text);
        }
    }

    pub(super) fn tell_of_repair(&mut self, what: RepairNews, container: Option<ContainerId>, text: &str) {
        self.events.push(Event::Repair(RepairEvent { what, container, text: text.into() }));
    }
}

/// Returns the name of a command in words, as `group start`. Its fields may be secret.
fn variant_of(command: &impl std::fmt::Debug) -> String {
    let text = format!("{command:?}");
    let name = text.chars().filter(|it| *it != '(').take_while(char::is_ascii_alphabetic);
    let words: String = name.flat_map(|it| it.is_ascii_uppercase().then_some(' ').into_iter().chain([it])).collect();
    words.trim_start().to_lowercase()
}
