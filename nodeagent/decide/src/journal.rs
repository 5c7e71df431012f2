//! The part of an agent's state that must survive a restart: its incarnation, the epochs that it has begun, and the
//! epochs that it must never start again. The state results from applying small records in order. `nodeagent` encodes
//! and stores the records, reports when they are on disk, and gives the resulting state to the next agent.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::{
    BootId, ContainerId, DiskId, End, Epoch, Generation, Incarnation, LeaseTerms, OnQuorumLoss, Proof, Revision, Span,
};
use serde::{Deserialize, Serialize};

/// The state that results from all records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    pub generation: Generation,
    /// The current or last incarnation. 0 before the first registration.
    pub incarnation: Incarnation,
    /// The boot in which `incarnation` was registered.
    pub boot: BootId,
    pub life: Life,
    /// The lease terms that heartbeats announce.
    pub terms: LeaseTerms,
    /// The newest revision that was acted on under `incarnation`. Older desired sets are dropped *(9)*.
    pub revision: Revision,
    /// The highest closed epoch of each container. It and all before it never start again. An entry is removed when no
    /// acceptable desired set can name the epoch any more: see `Agent::forget_closed_epochs`.
    pub closed: BTreeMap<ContainerId, Closed>,
    /// Epochs that were begun and are not closed.
    pub begun: BTreeMap<ContainerId, BTreeMap<Epoch, Begun>>,
    /// The shared disks that begun epochs have used. A closed epoch mounts nothing, so its notes are removed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disks: BTreeMap<ContainerId, BTreeMap<DiskId, (Epoch, DiskNote)>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node has served generation {served} of its cluster and is told to serve {told}, which is not a later one"
)]
pub struct OtherGeneration {
    pub served: Generation,
    pub told: Generation,
}

/// The state of `Journal::incarnation`. It only moves forward.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Life {
    /// It may send heartbeats.
    Current,
    /// It never sends a heartbeat or starts anything again *(4, b9)*.
    Latched,
    /// It has ended. `None` if this node cannot prove that; the members then decide by boot id and by what still runs.
    Over(Option<Proof>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closed {
    pub epoch: Epoch,
    pub end: End,
}

/// Written before anything is done for an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begun {
    pub incarnation: Incarnation,
    /// The policy for the loss of the lease. Fixed for the life of the epoch *(7, a4)*.
    pub policy: OnQuorumLoss,
    pub stop_grace: Span,
    /// The epoch was seen running. If this is false and the epoch is gone after a restart, its start counts as failed.
    pub ran: bool,
    /// The agent has decided to stop the epoch. The next agent finishes that stop, and nothing can revoke it
    /// *(handover)*. Written for `keep` epochs, which outlive the incarnation, and for graceful stops that the leader
    /// has not ordered.
    #[serde(default)]
    pub stopping: bool,
}

/// The use of one shared disk by one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskNote {
    /// The number of the newest reservation. Neither this nor an earlier reservation is ever mounted again.
    pub number: u64,
    pub mount: MountNote,
    /// The number of the newest job, which is never begun again. `job_outcome` has its result once it is over.
    pub job: u64,
    pub job_outcome: Option<Result<(), Arc<str>>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountNote {
    /// It is being mounted or released. The next agent releases it.
    Begun,
    /// It is mounted, and `up` has ended well.
    Held,
    LetGo {
        fault: Option<Arc<str>>,
    },
}

/// One change of the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Record {
    /// The cluster has answered a registration.
    Registered {
        generation: Generation,
        incarnation: Incarnation,
        boot: BootId,
        terms: LeaseTerms,
        revision: Revision,
    },
    /// The cluster has an incarnation of this node that the journal does not know. It counts as ended, without a proof.
    Adopted {
        incarnation: Incarnation,
        boot: BootId,
    },
    Latched {
        incarnation: Incarnation,
    },
    Over {
        incarnation: Incarnation,
        proof: Option<Proof>,
    },
    Terms {
        terms: LeaseTerms,
    },
    Seen {
        revision: Revision,
    },
    Begun {
        container: ContainerId,
        epoch: Epoch,
        begun: Begun,
    },
    Ran {
        container: ContainerId,
        epoch: Epoch,
    },
    Stopping {
        container: ContainerId,
        epoch: Epoch,
    },
    Closed {
        container: ContainerId,
        epoch: Epoch,
        end: End,
    },
    Disk {
        container: ContainerId,
        epoch: Epoch,
        disk: DiskId,
        note: DiskNote,
    },
    /// Removes the closed epochs of these containers.
    Forgotten {
        containers: Vec<ContainerId>,
    },
}

impl Journal {
    /// Returns the journal of a node that has never registered. `terms` are the lease terms to begin with.
    pub fn fresh(boot: BootId, terms: LeaseTerms) -> Journal {
        Journal {
            generation: Generation::default(),
            incarnation: Incarnation(0),
            boot,
            life: Life::Over(None),
            terms,
            revision: Revision(0),
            closed: BTreeMap::new(),
            begun: BTreeMap::new(),
            disks: BTreeMap::new(),
        }
    }

    /// Errs unless `generation` is the journal's own generation or a later one. Any other generation does not know
    /// which containers the journal's generation has assigned to this node.
    pub fn admits(&self, generation: Generation) -> Result<(), OtherGeneration> {
        let is_same = generation == self.generation;
        let is_later = generation.number > self.generation.number;
        if is_same || is_later {
            return Ok(());
        }
        Err(OtherGeneration { served: self.generation, told: generation })
    }

    /// Adds a record. Repeated records, and those for an earlier incarnation, change nothing.
    pub fn apply(&mut self, record: &Record) {
        match record {
            Record::Registered { generation, incarnation, boot, terms, revision } => {
                self.generation = *generation;
                self.incarnation = *incarnation;
                self.boot = *boot;
                self.life = Life::Current;
                self.terms = *terms;
                self.revision = *revision;
            }
            Record::Adopted { incarnation, boot } => {
                self.incarnation = *incarnation;
                self.boot = *boot;
                self.life = Life::Over(None);
            }
            Record::Latched { incarnation } => {
                // A late latch must not take an incarnation back from `Over`, which would lose its proof.
                if *incarnation == self.incarnation && self.life == Life::Current {
                    self.life = Life::Latched;
                }
            }
            Record::Over { incarnation, proof } => {
                if *incarnation == self.incarnation {
                    self.life = Life::Over(proof.clone());
                }
            }
            Record::Terms { terms } => self.terms = *terms,
            Record::Seen { revision } => self.revision = self.revision.max(*revision),
            Record::Begun { container, epoch, begun } => {
                self.begun.entry(*container).or_default().insert(*epoch, *begun);
            }
            Record::Ran { container, epoch } => {
                if let Some(begun) = self.begun_mut(*container, *epoch) {
                    begun.ran = true;
                }
            }
            Record::Stopping { container, epoch } => {
                if let Some(begun) = self.begun_mut(*container, *epoch) {
                    begun.stopping = true;
                }
            }
            Record::Closed { container, epoch, end } => self.close(*container, *epoch, end),
            Record::Disk { container, epoch, disk, note } => {
                self.disks.entry(*container).or_default().insert(*disk, (*epoch, note.clone()));
            }
            Record::Forgotten { containers } => {
                for container in containers {
                    self.closed.remove(container);
                }
            }
        }
    }

    fn close(&mut self, container: ContainerId, epoch: Epoch, end: &End) {
        // The highest closed epoch never goes back, or the epochs above the new value could start again.
        let highest = self.closed_epoch(container);
        if highest.is_none_or(|highest| highest < epoch) {
            self.closed.insert(container, Closed { epoch, end: end.clone() });
        }
        // Remove the container's disk notes, unless one belongs to a later epoch.
        if let Some(notes) = self.disks.get(&container) {
            let has_later_note = notes.values().any(|(note_epoch, _)| *note_epoch > epoch);
            if !has_later_note {
                self.disks.remove(&container);
            }
        }
        if let Some(epochs) = self.begun.get_mut(&container) {
            epochs.remove(&epoch);
            if epochs.is_empty() {
                self.begun.remove(&container);
            }
        }
    }

    /// Returns the highest epoch of `container` that is known to be over.
    pub fn closed_epoch(&self, container: ContainerId) -> Option<Epoch> {
        self.closed.get(&container).map(|closed| closed.epoch)
    }

    pub fn is_closed(&self, container: ContainerId, epoch: Epoch) -> bool {
        self.closed_epoch(container).is_some_and(|highest| epoch <= highest)
    }

    /// Returns the epochs that were begun and are not closed, in ascending order of container and epoch.
    pub fn begun_epochs(&self) -> Vec<((ContainerId, Epoch), Begun)> {
        let mut all = Vec::new();
        for (&container, epochs) in &self.begun {
            for (&epoch, &begun) in epochs {
                all.push(((container, epoch), begun));
            }
        }
        all
    }

    pub fn begun(&self, container: ContainerId, epoch: Epoch) -> Option<&Begun> {
        self.begun.get(&container)?.get(&epoch)
    }

    /// Returns the note of that epoch about `disk`, or a blank note if the epoch has not used the disk.
    pub fn disk(&self, container: ContainerId, epoch: Epoch, disk: DiskId) -> DiskNote {
        if let Some(notes) = self.disks.get(&container)
            && let Some((note_epoch, note)) = notes.get(&disk)
            && *note_epoch == epoch
        {
            return note.clone();
        }
        DiskNote { number: 0, mount: MountNote::LetGo { fault: None }, job: 0, job_outcome: None }
    }

    fn begun_mut(&mut self, container: ContainerId, epoch: Epoch) -> Option<&mut Begun> {
        self.begun.get_mut(&container)?.get_mut(&epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::Profile;

    #[test]
    fn the_highest_closed_epoch_never_goes_back() {
        let mut journal = Journal::fresh(BootId(1), Profile::Default.terms());
        let container = ContainerId(1);
        for (epoch, highest) in [(5, 5), (7, 7), (6, 7), (7, 7), (8, 8)] {
            journal.apply(&Record::Closed { container, epoch: Epoch(epoch), end: End::Stopped });
            assert_eq!(journal.closed_epoch(container), Some(Epoch(highest)));
        }
        assert!(journal.is_closed(container, Epoch(1)) && !journal.is_closed(container, Epoch(9)));
    }

    #[test]
    fn a_late_latch_or_end_of_another_incarnation_changes_nothing() {
        let mut journal = Journal::fresh(BootId(1), Profile::Default.terms());
        journal.apply(&Record::Registered {
            generation: Generation::numbered(1),
            incarnation: Incarnation(9),
            boot: BootId(1),
            terms: Profile::Default.terms(),
            revision: Revision(9),
        });
        let current = journal.clone();
        journal.apply(&Record::Latched { incarnation: Incarnation(5) });
        journal.apply(&Record::Over { incarnation: Incarnation(5), proof: Some(Proof::Guard) });
        assert_eq!(journal, current);
        journal.apply(&Record::Over { incarnation: Incarnation(9), proof: Some(Proof::Guard) });
        journal.apply(&Record::Latched { incarnation: Incarnation(9) });
        assert_eq!(journal.life, Life::Over(Some(Proof::Guard)), "life moves forward only");
    }
}
