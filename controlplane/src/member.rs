//! The role of this process in a cluster: none yet, member, quarantined or removed. Also the orders that change it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cluster::{AlarmText, ClusterId, MemberId, Name, Profile};
use proto::{Problem, v1};
use tokio::sync::oneshot;
use tonic::Code;

use crate::agent_sessions::Sessions;
use crate::encryption::hosts_of;
use crate::identity_file::Admission;
use crate::run_progress::RunProgress;
use crate::runtime::{Arrivals, Credentials, Handle, StoreMeter};
use crate::secret::Secrets;
use crate::usage_history::UsageHistory;

#[derive(Clone)]
pub enum MemberRole {
    /// The process is opening its data folder.
    Starting,
    /// The process has no cluster yet. `Init` or `Enrol` gives it one.
    Empty,
    Member(Arc<ActiveMember>),
    /// The member lost data that it had acknowledged. Its id must never be used again.
    Quarantined(Arc<Damaged>),
    /// The member was removed from the cluster.
    Removed,
}

/// A running member.
pub struct ActiveMember {
    pub handle: Handle,
    pub admission: Admission,
    pub credentials: Credentials,
    pub arrivals: Arrivals,
    pub meter: StoreMeter,
    pub secrets: Secrets,
    pub sessions: Sessions,
    pub usage: UsageHistory,
    pub runs: RunProgress,
    pub hindrances: crate::hindrances::Hindrances,
    /// Folder of the programs that notification targets may name.
    pub notify_programs: std::path::PathBuf,
    /// Imports hold a read lock while they run, so that no template is discarded that is about to be registered.
    pub imports: Arc<tokio::sync::RwLock<()>>,
    /// Members that said in their hello that they do not want to vote.
    pub stays_learner: Mutex<BTreeSet<MemberId>>,
    /// Members that are being removed, and the one that is being added.
    pub pending_changes: PendingChanges,
}

cluster::shareable!(ActiveMember {
    handle,
    admission,
    credentials,
    arrivals,
    meter,
    secrets,
    sessions,
    usage,
    runs,
    hindrances,
    notify_programs,
    imports,
    stays_learner,
    pending_changes
});

/// Changes of membership between the member list and the Raft configuration. A member that is being removed is not
/// added again, and a removal sees a member that is just being added.
#[derive(Clone, Default)]
pub struct PendingChanges(Arc<Mutex<Pending>>);

#[derive(Default)]
struct Pending {
    out: BTreeSet<MemberId>,
    into: Option<MemberId>,
}

impl PendingChanges {
    /// Marks `member` as being removed until the returned value is dropped.
    pub fn leave(&self, member: MemberId) -> PendingChange {
        self.pending().out.insert(member);
        PendingChange { pending_changes: self.clone(), member, out: true }
    }

    /// Marks `member` as being added until the returned value is dropped. Returns `None` if it is being removed. One
    /// member is added at a time.
    pub fn come(&self, member: MemberId) -> Option<PendingChange> {
        let mut pending = self.pending();
        if pending.out.contains(&member) {
            return None;
        }
        pending.into = Some(member);
        drop(pending);
        Some(PendingChange { pending_changes: self.clone(), member, out: false })
    }

    pub fn is_leaving(&self, member: MemberId) -> bool {
        self.pending().out.contains(&member)
    }

    pub fn is_coming(&self, member: MemberId) -> bool {
        self.pending().into == Some(member)
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A pending change of one member. It ends when this value is dropped.
pub struct PendingChange {
    pending_changes: PendingChanges,
    member: MemberId,
    out: bool,
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        let mut pending = self.pending_changes.pending();
        if self.out {
            pending.out.remove(&self.member);
        } else {
            pending.into = None;
        }
    }
}

/// Why a member is quarantined, and how it comes back.
#[derive(Clone, Debug)]
pub struct Damaged {
    pub why: String,
    pub member: Option<MemberId>,
    pub cluster: Option<ClusterId>,
    /// The command that brings the member back.
    pub remedy: String,
}

/// Orders to the process itself, answered when they are carried out.
pub enum Order {
    Init {
        name: String,
        profile: Profile,
        host: String,
        member: Option<Name>,
        reply: oneshot::Sender<Result<v1::InitReply, Problem>>,
    },
    Enrol {
        admission: Box<Admission>,
        /// Certificates of the cluster's authorities in DER, newest first.
        authorities: Vec<Arc<[u8]>>,
        reply: oneshot::Sender<Result<MemberId, Problem>>,
    },
    Reconnect {
        asked: v1::ReconnectRequest,
        reply: oneshot::Sender<Result<v1::ReconnectReply, Problem>>,
    },
    Rejoin {
        via: String,
        reply: oneshot::Sender<Result<v1::RejoinReply, Problem>>,
    },
}

impl ActiveMember {
    /// Says so if this member has no majority, and its machine lacks the address at which the others look for it. With a
    /// majority that is no fault: the address may be forwarded. Also says so if the machine seems to be a clone.
    pub fn lost_address(&self) -> Option<AlarmText> {
        if self.credentials.is_copy.load(std::sync::atomic::Ordering::Relaxed) {
            return Some(AlarmText::new(tls::Fingerprint::MAY_BE_A_COPY).then(tls::Fingerprint::REMEDY));
        }
        let view = self.handle.view();
        let own = view.state.as_ref().filter(|_| view.has_lost_majority)?.member(self.handle.id)?;
        let present: Vec<IpAddr> = if_addrs::get_if_addrs().ok()?.iter().map(if_addrs::Interface::ip).collect();
        lacks_all(&own.peer_address, &present).then(|| {
            AlarmText::new(format!("the machine of member {} lacks its registered address {}", own.name, own.peer_address)).because("if the site has new addresses, run `quoratectl reconnect ADDRESS…` with those of the members, as root on each machine")
        })
    }
}

/// Whether none of the `registered` addresses is among `present`. A host name may lead anywhere, so it counts as present.
pub(crate) fn lacks_all(registered: &str, present: &[IpAddr]) -> bool {
    hosts_of(registered).all(|host| host.parse().is_ok_and(|ip: IpAddr| !ip.is_loopback() && !present.contains(&ip)))
}

impl MemberRole {
    /// Returns the error for a call that needs a running member.
    pub fn problem(&self) -> Problem {
        match self {
            MemberRole::Starting => Problem::new(Code::Unavailable, "no-state", "this member is starting")
                .hint("try again in a moment, or ask another member"),
            MemberRole::Empty => Problem::new(Code::Unavailable, "no-cluster", "this member has no cluster yet").hint(
                "create one with `quoratectl cluster init`, or add it to one with `quoratectl cluster add-member`",
            ),
            MemberRole::Quarantined(quarantined) => {
                let text = format!("this member is quarantined, its data is damaged: {}", quarantined.why);
                Problem::new(Code::Unavailable, "quarantined", text).hint(quarantined.remedy.clone())
            }
            MemberRole::Removed => {
                Problem::new(Code::Unavailable, "removed", "this member was removed from its cluster")
                    .hint("stop it; to use the machine again, start with an empty data directory")
            }
            MemberRole::Member(_) => Problem::new(Code::Internal, "internal", "this member runs"),
        }
    }

    pub fn active(&self) -> Option<&Arc<ActiveMember>> {
        match self {
            MemberRole::Member(active) => Some(active),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_lost_only_if_no_registered_one_can_be_here() {
        let present = ["10.0.0.9", "fd00::9"].map(|it| it.parse().expect("an address"));
        for lost in ["10.0.0.2:7441", "[fd00::2]:7441,10.1.0.2:7441"] {
            assert!(lacks_all(lost, &present), "{lost}");
        }
        for kept in ["10.0.0.9:7441", "10.0.0.2:7441,[fd00::9]:7441", "pine.example:7441", "127.0.0.2:7441"] {
            assert!(!lacks_all(kept, &present), "{kept}");
        }
    }
}
