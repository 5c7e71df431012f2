//! The text of events, one line each. Nodes, members and containers appear by name where the names are known.

use std::fmt;

use super::Event;
use crate::model::container::{End, OnQuorumLoss};
use crate::model::decision::Trigger;
use crate::model::fence::Proof;
use crate::model::ids::{Incarnation, MemberId, Name};
use crate::model::names::{Ids, Names, Tell};
use crate::model::resources::rounded_size;

/// Returns what an operator must do to end the wait.
pub fn confirm_down(node: &Name) -> String {
    format!(
        "when the machine is certainly off, or has been rebooted since, run `quoratectl node confirm-down {node} \
         --i-verified --reason \"…\"`"
    )
}

fn list(ids: &[MemberId], names: &impl Names) -> String {
    ids.iter().map(|id| names.member_name(*id)).collect::<Vec<_>>().join(" ")
}

fn closed(container: &str, node: &str, end: &End) -> String {
    match end {
        End::Stopped => format!("{container} stopped on {node}"),
        End::Exited(exit) => format!("{container} ended on {node}: {exit}"),
        End::StartFailed { reason } | End::VolumeMissing { reason } => {
            format!("{container} could not start on {node}: {reason}")
        }
        End::Refused { reason } => format!("{node} refused to run {container}: {reason}"),
        End::Unhealthy { reason } => format!("{container} was stopped on {node} as unhealthy: {reason}"),
        End::Done { .. } => format!("{node} has finished its work on the files of {container}"),
        End::Failed { reason } => format!("{node} has failed in its work on the files of {container}: {reason}"),
        End::HandedOver { .. } => format!("{container} left {node} with its memory"),
        End::NotResumed { reason } => format!("{container} could not be resumed on {node}: {reason}"),
    }
}

impl Tell for Event {
    fn tell(&self, names: &impl Names, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use Event::*;
        let epoch = self.epoch().filter(|_| names.shows_epochs()).map(|epoch| format!(" {epoch}")).unwrap_or_default();
        let with_incarnation = |name: &Name, incarnation: &Incarnation| match names.shows_epochs() {
            true => format!("{name} (incarnation {})", incarnation.0),
            false => name.to_string(),
        };
        match self {
            MemberAdded { member, name } => write!(f, "member {name} (@{member}) added"),
            MemberRemoved { member, name } => write!(f, "member {name} (@{member}) removed"),
            MembershipChanged { voters, outgoing, learners } => {
                write!(f, "membership: voters {}", list(voters, names))?;
                if !outgoing.is_empty() {
                    write!(f, ", outgoing {}", list(outgoing, names))?;
                }
                if !learners.is_empty() {
                    write!(f, ", learners {}", list(learners, names))?;
                }
                Ok(())
            }
            SettingsChanged { what } => write!(f, "settings: {what}"),
            AccountChanged { account, role, is_new: true } => write!(f, "account {account} created as {role}"),
            AccountChanged { account, role, is_new: false } => write!(f, "account {account} is now {role}"),
            AccountRemoved { account } => write!(f, "account {account} removed"),
            OidcChanged { what } => f.write_str(what),
            LoggedIn { account, role, person, token } => {
                let crate::Person { name, subject, .. } = &**person;
                write!(f, "{name} (subject {subject}) logged in as {account}, {role}, with session {token}")
            }
            TokenAdded { account, token, replaces: None } => write!(f, "{account} has a new token {token}"),
            TokenAdded { account, token, replaces: Some(old) } => {
                write!(f, "{account} has token {token} in place of {old}")
            }
            TokenRemoved { account, token } => write!(f, "token {token} of {account} removed"),
            JoinTokenAdded { token, members: 0, nodes: 0 } => write!(f, "join token {token} created for a known node"),
            JoinTokenAdded { token, members, nodes } => {
                write!(f, "join token {token} created for {members} members and {nodes} nodes")
            }
            JoinTokenRemoved { token } => write!(f, "join token {token} removed"),
            EncryptionChanged { authorities: 0, .. } => f.write_str("connections are not encrypted"),
            EncryptionChanged { accepts_plain: true, .. } => {
                f.write_str("connections are encrypted where both sides can; plain ones are still accepted")
            }
            EncryptionChanged { accepts_plain: false, .. } => f.write_str("only encrypted connections are accepted"),
            NodeSecretRenewed { name, .. } => write!(f, "{name} has a new secret; the old one has ended"),
            BrakeTripped { silent, of } => write!(f, "brake tripped: {silent} of {of} nodes silent together"),
            BrakeReleased => f.write_str("brake released"),
            LevelRaised { level } => write!(f, "all members are upgraded: the cluster follows feature level {level}"),
            Planned(event) => event.tell(names, f),
            Externals(event) => write!(f, "{event}"),
            Shutdown(event) => write!(f, "{event}"),
            Site(event) => write!(f, "{event}"),
            NodeJoined { node, name, role } => write!(f, "{name} (@{node}) joined as {role}"),
            NodeRegistered { name, .. } if !names.shows_epochs() => write!(f, "{name} is up"),
            NodeRegistered { name, incarnation, .. } => write!(f, "{name} is up, as incarnation {}", incarnation.0),
            NodeRoleChanged { name, role, .. } => write!(f, "{name} is now {role}"),
            NodeIntentChanged { name, intent, .. } => write!(f, "{name} is now {intent}"),
            NodeDrained { name, .. } => write!(f, "{name} is drained"),
            FencingBegun { name, incarnation, cause, .. } => {
                write!(f, "{} is being fenced: {cause}", with_incarnation(name, incarnation))
            }
            NodeClassChanged { name, class, reason, .. } if class.lease_proves_end() => {
                write!(f, "{name} is fencing class {class}: {reason}")
            }
            NodeClassChanged { name, class, reason, .. } => {
                write!(f, "{name} is fencing class {class}: if it is lost, an operator must confirm that; {reason}")
            }
            FencingAwaitsOperator { name, reason, .. } => {
                write!(f, "fencing of {name} needs an operator ({reason}): {}", confirm_down(name))
            }
            NodeFenced { name, incarnation, proof: Proof::LeaseOver { voters, .. }, .. } => {
                let (name, voters) = (with_incarnation(name, incarnation), voters.len());
                write!(f, "{name} is fenced: {voters} voters confirm that its lease has expired")
            }
            NodeFenced { name, incarnation, proof, .. } => {
                write!(f, "{} is fenced: {proof}", with_incarnation(name, incarnation))
            }
            NodeRemoved { name, .. } => write!(f, "{name} removed"),
            StorageLost { name, storage, fault, .. } => {
                write!(f, "{name} has lost storage {storage}: {fault}; containers that need it cannot run there")
            }
            StorageBack { name, storage, .. } => write!(f, "{name} has storage {storage} again"),
            FileSystemRepaired { name, what, .. } => {
                write!(f, "e2fsck repaired {what} for {name}; check its files, and lost+found in /data or on the disk")
            }
            StorageMarked { name, storage, .. } => {
                write!(f, "storage {storage} was marked by {name}, the first node to use it")
            }
            ContainerCreated { container, name } => write!(f, "{name} ({container}) created"),
            ContainerDesired { name, desired, .. } => write!(f, "{name} should now be {desired}"),
            ContainerAnnotated { name, .. } => write!(f, "{name} annotated"),
            ContainerChanged { name, waits, fields, .. } => {
                let colon = if fields.is_empty() { "" } else { ": " };
                let later = if *waits { "; part of it takes effect at the next start" } else { "" };
                write!(f, "{name} has a new spec{colon}{fields}{later}")
            }
            Repair(event) => f.write_str(&event.text),
            ContainerPolicyChanged { name, on_quorum_loss, .. } => {
                let does = match on_quorum_loss {
                    OnQuorumLoss::Stop => "is stopped",
                    OnQuorumLoss::Keep => "keeps running",
                    OnQuorumLoss::Pause => "is paused",
                };
                write!(f, "{name} {does} when its node loses contact with the majority, from its next start on")
            }
            ContainerAssigned { name, node, trigger: Trigger::Job, .. } => {
                write!(f, "{} works on the files of {name}{epoch}", names.node_name(*node))
            }
            ContainerAssigned { name, node, trigger, .. } => {
                write!(f, "{name}{epoch} assigned to {}: {}", names.node_name(*node), trigger.told(names))
            }
            ContainerUnplaceable { name, reason, .. } => write!(f, "no node can take {name}: {reason}"),
            ContainerDisplaced { name, from, .. } => {
                write!(f, "{name}{epoch} displaced from {}", names.node_name(*from))
            }
            ContainerAwaitsReceipt { name, on, .. } => {
                let on = names.node_name(*on);
                write!(f, "{name}{epoch} may still run or write on {on}; waiting for proof that the machine is off")
            }
            ContainerStarting { name, node, .. } => {
                write!(f, "{name}{epoch} starting on {}", names.node_name(*node))
            }
            ContainerRunning { name, node, .. } => {
                write!(f, "{name}{epoch} running on {}", names.node_name(*node))
            }
            ContainerStopping { name, node, .. } => {
                write!(f, "{name}{epoch} stopping on {}", names.node_name(*node))
            }
            ContainerClosed { name, node, end, .. } => {
                f.write_str(&closed(&format!("{name}{epoch}"), &names.node_name(*node), end))
            }
            ContainerHeld { name, reason, .. } => write!(f, "{name} held: {reason}"),
            ContainerDeleted { name, container, .. } => write!(f, "{name} ({container}) deleted"),
            HandoverBegun { name, from, to, .. } => {
                write!(f, "{name}{epoch} begins to move from {} to {}", names.node_name(*from), names.node_name(*to))
            }
            HandoverReady { name, to, .. } => {
                write!(f, "{name}{epoch} can move: {} is ready for it", names.node_name(*to))
            }
            HandoffBegun { name, from, .. } => {
                write!(f, "{name}{epoch} is leaving {} now", names.node_name(*from))
            }
            HandoverAborted { name, reason, .. } => write!(f, "the move of {name}{epoch} is aborted: {reason}"),
            LiveMoveBegun { name, to, pause, .. } => {
                write!(f, "{name}{epoch} migrates live to {}, with a pause of about {pause}", names.node_name(*to))
            }
            MovesByRestart { name, reason, .. } => write!(f, "{name}{epoch} moves by restart: {reason}"),
            MemoryResumed { name, node, .. } => {
                write!(f, "{name}{epoch} goes on with its memory on {}", names.node_name(*node))
            }
            MemoryLost { name, reason, .. } => {
                write!(f, "{name}{epoch} has lost its memory in a live migration and restarts: {reason}")
            }
            HandoverBlocked { name, on, .. } => {
                write!(f, "the move of {name}{epoch} is stuck: {} does not stop it", names.node_name(*on))
            }
            TemplateRegistered { name, version } if version.is_empty() => write!(f, "template {name} registered"),
            TemplateRegistered { name, version } => write!(f, "template {name} {version} registered"),
            TemplateRemoved { name } => write!(f, "template {name} removed"),
            StorageRegistered { name } => write!(f, "storage {name} registered"),
            StorageChanged { name, aborts_writes, accepts_late_writes } => {
                write!(f, "the settings of storage {name} were changed")?;
                let risks = [("array-aborts-writes", aborts_writes), ("accept-late-writes", accepts_late_writes)];
                let mut given = risks.into_iter().filter_map(|(option, is_on)| Some((option, (*is_on)?)));
                given.try_for_each(|(option, is_on)| write!(f, ": --{option} {}", if is_on { "on" } else { "off" }))
            }
            StorageRemoved { name } => write!(f, "storage {name} removed"),
            NetworkRegistered { name } => write!(f, "network {name} registered"),
            NetworkRemoved { name } => write!(f, "network {name} removed"),
            Service { service, what } => write!(f, "service {service} {}", what.told(names)),
            Disk { disk, what } => crate::event::disks::OfDisk(disk, what).tell(names, f),
            Backup(event) => event.tell(names, f),
            Notification(event) => f.write_str(&event.text),
            ContainerThawed { name, node, took, .. } => {
                write!(f, "{name} runs on at {}; it was paused for {took}: no majority", names.node_name(*node))
            }
            Mirror(event) => f.write_str(&event.text),
            San(event) => f.write_str(&event.text),
            ContainerBacksOff { name, on, delay, restart, of, .. } => {
                write!(f, "{name} failed on {}: restart {restart} of {of} in {delay}", names.node_name(*on))
            }
            ContainerGivenUp { name, on, reason, .. } => {
                write!(
                    f,
                    "{name} moves to another node, because {} could not keep it running: {reason}",
                    names.node_name(*on)
                )
            }
            ContainerBudgetReset { name, .. } => {
                write!(f, "failures of {name} are forgiven; its budgets are full again")
            }
            ContainerExcused { name, on, .. } => {
                let on = names.node_name(*on);
                write!(
                    f,
                    "failures of {name} on {on} are not counted: {on} lost a storage or network that {name} needs"
                )
            }
            ContainerUnready { name, node, fault, .. } => {
                write!(f, "health checks of {name} on {} fail: {fault}", names.node_name(*node))
            }
            ContainerReady { name, node, .. } => {
                write!(f, "health checks of {name} on {} pass", names.node_name(*node))
            }
            ContainerOnHold { name, reason, .. } => {
                write!(f, "{name} is on hold and is not started again after a failure: {reason}")
            }
            ContainerUnheld { name, .. } => write!(f, "{name} is no longer held"),
            ContainerHealthChanged { name, probes, .. } if probes.is_empty() => {
                write!(f, "{name} has no health checks")
            }
            ContainerHealthChanged { name, probes, .. } => write!(f, "{name} has new health checks: {probes}"),
            // A rescue only opens the files, so its end does not say that anything was rescued.
            JobBegun { name, job, .. } if job.is_rescue() => write!(f, "{name}: a rescue session begins"),
            JobDone { name, job, .. } if job.is_rescue() => write!(f, "{name}: the rescue session has ended"),
            JobBegun { name, job, .. } => write!(f, "{name}: started {}", job.told(names)),
            // The size may be that of the files that it has replaced.
            JobDone { name, job, bytes, .. } if *bytes == 0 || job.replaces_files() => {
                write!(f, "{name}: finished {}", job.told(names))
            }
            JobDone { name, job, bytes, .. } => {
                write!(f, "{name}: finished {} ({})", job.told(names), rounded_size(*bytes))
            }
            JobFailed { name, job, reason, .. } => write!(f, "{name}: {} failed: {reason}", job.told(names)),
            PathLost { name, member, address, .. } => {
                write!(f, "{name} cannot reach {member} at {address} and uses another address")
            }
            PathBack { name, member, address, .. } => write!(f, "{name} reaches {member} at {address} again"),
            // Either report may be the first about this network.
            NetworkLost { name, network, fault, .. } => {
                write!(f, "{name} has no network {network}: {fault}; containers that need it cannot run there")
            }
            NetworkBack { name, network, .. } => write!(f, "{name} has network {network} now"),
            TemplateBrought { name, template, storage, .. } => {
                write!(f, "{name} copied template {template} to storage {storage}, where it was missing")
            }
            TemplateNotBrought { name, template, storage, fault, .. } => {
                write!(f, "{name} could not copy template {template} to storage {storage}: {fault}")
            }
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tell(&Ids, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ids::{ContainerId, Epoch, NodeId};
    use crate::model::job::Job;

    #[test]
    fn work_on_files_is_told_in_plain_words() {
        let (container, name) = (ContainerId(1), Name::new("web").expect("a name"));
        let done =
            |job: Job, bytes| Event::JobDone { container, name: name.clone(), job: job.into(), bytes }.to_string();
        let snapshot = || Job::TakeSnapshot { name: Name::new("a").expect("a name") };
        assert_eq!(done(snapshot(), 10 << 10), "web: finished taking snapshot a (10 KiB)");
        assert_eq!(done(snapshot(), (1 << 20) - 1), "web: finished taking snapshot a (1 MiB)");
        assert_eq!(done(snapshot(), 0), "web: finished taking snapshot a");
        assert_eq!(done(Job::Rescue, 0), "web: the rescue session has ended");
        let end = End::Done { bytes: 0 };
        let closed = Event::ContainerClosed { container, name, node: NodeId(1), epoch: Epoch(2), end };
        assert_eq!(closed.to_string(), "n1 has finished its work on the files of web e2");
    }
}
