//! Logs each start, stop and freeze of a container, by its name. It watches what goes into the core and what comes out,
//! so that no driver can forget a line.

use cluster::agent::{DesiredSet, ToAgent};
use cluster::{ContainerId, Epoch, OnQuorumLoss};
use decide::{Effect, Happened, Input, Journal, PauseState, Record};
use proto::program_output::loggable;

use crate::host::names;

#[derive(Default)]
pub(super) struct ContainerLog {
    /// The guard has frozen the containers of policy `pause`.
    is_frozen: bool,
}

impl ContainerLog {
    pub fn note_input(&mut self, input: &Input, journal: &Journal) {
        match input {
            Input::FromLeader(ToAgent::Desired(set)) => learn_names(set),
            Input::Happened { container, epoch, what } => log_result((*container, *epoch), what),
            Input::Guard(report) => self.note_pause(report.pause, journal),
            _ => {}
        }
    }

    pub fn note_effect(effect: &Effect, is_after_reboot: bool) {
        match effect {
            Effect::Start { container, epoch, spec, .. } if spec.job.is_some() => {
                info((*container, *epoch), "starting a job on its volume");
            }
            Effect::Start { container, epoch, .. } => info((*container, *epoch), "starting"),
            Effect::Stop { container, epoch, grace } if grace.0 == 0 => info((*container, *epoch), "stopping at once"),
            Effect::Stop { container, epoch, grace } => {
                info((*container, *epoch), &format!("stopping, with a grace of {grace}"));
            }
            Effect::Depart { container, epoch, .. } => info((*container, *epoch), "sending its memory to another node"),
            Effect::Resume { container, epoch } => info((*container, *epoch), "frozen -> running, it does not migrate"),
            // After a reboot the agent only tidies its journal, and the core has logged that the reboot ended everything.
            Effect::Journal { record: Record::Closed { container, epoch, end }, .. } if !is_after_reboot => {
                info((*container, *epoch), &format!("closed: {end}"));
            }
            Effect::SayAbout { container, epoch, text } => info((*container, *epoch), text),
            _ => {}
        }
    }

    fn note_pause(&mut self, pause: PauseState, journal: &Journal) {
        let was_frozen = std::mem::replace(&mut self.is_frozen, matches!(pause, PauseState::Frozen { .. }));
        let change = match pause {
            PauseState::Frozen { .. } if !was_frozen => "running -> frozen, because this node has no lease",
            PauseState::Runs(_) if was_frozen => "frozen -> running",
            _ => return,
        };
        for (container, epochs) in &journal.begun {
            for (epoch, _) in epochs.iter().filter(|(_, begun)| begun.policy == OnQuorumLoss::Pause) {
                info((*container, *epoch), change);
            }
        }
    }
}

fn learn_names(set: &DesiredSet) {
    for (_, wanted) in &set.specs {
        names::learn(wanted.container, wanted.spec.name.as_str());
    }
    // Older members send no name.
    for watched in set.watch.volumes.iter().filter(|watched| !watched.owner.is_empty()) {
        names::learn(watched.volume, &watched.owner);
    }
}

/// A failure that closes the epoch gets its line when it is closed.
fn log_result(key: (ContainerId, Epoch), what: &Happened) {
    match what {
        Happened::Started => info(key, "starting -> running"),
        Happened::Sent { .. } => info(key, "running -> frozen, and the target has its memory"),
        Happened::Abandoned => info(key, "killed, and abandoned because its storage hangs"),
        Happened::CannotPrepare { reason } => info(key, &format!("cannot move here: {reason}")),
        _ => {}
    }
}

fn info((container, epoch): (ContainerId, Epoch), change: &str) {
    let name = names::name_of(container);
    tracing::info!(container = name, epoch = epoch.0, "{name}: {}", loggable(change));
}
