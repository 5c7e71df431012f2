//! Waits until a new member takes part in the cluster.

use anyhow::Result;
use proto::v1;

use crate::client::Client;
use crate::session::{Awaited, PATIENCE, Session, WaitStatus};

/// A member that was admitted and does not take part yet.
pub struct Joining<'n> {
    pub name: &'n str,
    pub id: u64,
    pub learner: bool,
    /// The revision at which it was admitted.
    pub admitted: u64,
}

impl Joining<'_> {
    /// Describes what it does once it takes part.
    pub fn goal(&self) -> &'static str {
        if self.learner { "follows the log" } else { "votes" }
    }

    /// Waits until the member takes part, and returns it. `itself` is a client that asks this member only.
    pub async fn wait(&self, session: &Session, itself: &Client) -> Result<v1::Member> {
        let awaited = Awaited {
            what: format!("waiting until {} {}", self.name, self.goal()),
            next: "`quoratectl cluster status` shows its progress, and its own log what blocks it".to_owned(),
            patience: PATIENCE,
            from: self.admitted,
            about: v1::EventFilter::default(),
        };
        let asked = || itself.ask(v1::StatusRequest {});
        session.until(awaited, async || Ok(self.progress(&asked().await?))).await
    }

    /// `status` is the new member's own.
    pub(super) fn progress(&self, status: &v1::StatusReply) -> WaitStatus<v1::Member> {
        let not_yet = |is: &str| WaitStatus::NotYet(is.to_owned());
        if !status.trouble.is_empty() {
            return WaitStatus::NotYet(status.trouble.clone());
        }
        let Some(member) = status.members.iter().find(|member| member.id == self.id) else {
            return not_yet("it has not received the state of the cluster");
        };
        if status.leader == 0 {
            return not_yet("it knows no leader");
        }
        let has_it_all = status.revision >= self.admitted;
        if has_it_all && (self.learner || member.role() == v1::MemberRole::Voter && !status.joint) {
            return WaitStatus::Reached(member.clone());
        }
        if !has_it_all {
            return WaitStatus::NotYet(format!("it has {} of {} log entries", status.revision, self.admitted));
        }
        not_yet(if status.joint { "the set of voters is being changed" } else { "it has the state and does not vote" })
    }
}
