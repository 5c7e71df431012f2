//! The answer to `quorate-agent status`.

use std::time::Duration;

use super::AgentLoop;
use crate::control::{ContainerStatus, GuardStatus, Status};
use crate::host::clock;

/// Silence of all members after which the agent asks for help. Longer than every lease and every election.
const SILENCE_SAID_AFTER: Duration = Duration::from_secs(15);

impl AgentLoop {
    /// A problem that needs a person, with what to do.
    fn trouble(&self) -> Option<String> {
        if self.credentials.hardware.is_copy() {
            return Some(tls::Fingerprint::text_of_a_copy());
        }
        let silence = self.heard.elapsed();
        if self.session.is_some() || silence < SILENCE_SAID_AFTER {
            return None;
        }
        Some(format!(
            "no member has answered for {} at any of {}; if the members have other addresses now, run \
             `quoratectl reconnect ADDRESS…` here (`peer` in `quoratectl cluster status`); this does not affect its \
             containers",
            cluster::Span::seconds(silence.as_secs()),
            self.leader.asked().join(", "),
        ))
    }

    pub(super) fn status(&self) -> Status {
        let slot = self.guarding.link().slot().state();
        let left = |end: cluster::Moment| (end.0 as i64 - clock::now().0 as i64) / 1_000_000;
        let incarnation = self.core.incarnation();
        let begun = self.core.journal().begun.iter();
        let containers = begun.flat_map(|(container, epochs)| {
            epochs.iter().map(|(epoch, begun)| ContainerStatus {
                container: container.0,
                epoch: epoch.0,
                ran: begun.ran,
            })
        });
        Status {
            node: self.identity.node.0,
            name: self.identity.name.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            standing: self.core.phase().to_owned(),
            incarnation: incarnation.0,
            boot: self.core.journal().boot.to_string(),
            lease_left_ms: self.core.lease_end().map(left),
            lease_left_least_ms: self.least_left.map(|left| i64::try_from(left.as_millis()).unwrap_or(i64::MAX)),
            leader: self.session.map(|member| member.0),
            trouble: self.trouble(),
            guard: GuardStatus {
                pid: slot.guard_pid,
                alive: self.guarding.link().is_alive(),
                latched: slot
                    .incarnations
                    .iter()
                    .any(|entry| entry.incarnation == incarnation.0 && entry.latched.is_some()),
                lateness_us: slot.lateness_ns / 1_000,
            },
            class: format!("{:?}", self.facts.class),
            class_reason: self.facts.class_reason.to_string(),
            runtimes: self.facts.runtimes.iter().map(ToString::to_string).collect(),
            runtimes_refused: self.facts.runtimes_refused.iter().map(ToString::to_string).collect(),
            containers: containers.collect(),
            busy: self.work.busy(),
        }
    }
}
