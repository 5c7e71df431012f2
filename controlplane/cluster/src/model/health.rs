//! Health probes: what a container is asked, how often, and how many failures in a row count. The spec and the
//! cluster's settings together give [`Probing`], which the node carries out at once, for the current epoch too.
//! The end of a container's first process needs no probe; every node notices it. See docs/guides/health-checks.md.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::container::Container;
use super::ids::Revision;
use super::time::{Span, WallTime};
use crate::level::Level;
use crate::model::digest::StableHash;

/// Maximum number of probes of a container. Each costs the node a connection or a process every few seconds.
pub const PROBES_MAX: usize = 8;

/// Probes of a container's spec. Whatever is left out is as in the cluster's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(grace, failures)]
pub struct HealthPolicy {
    /// All must pass.
    #[level(inside)]
    pub probes: Arc<[Probe]>,
    /// Failures within this time after a start do not count.
    pub grace: Option<Span>,
    /// Number of failures in a row that make it unhealthy.
    pub failures: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(every, timeout)]
pub struct Probe {
    #[level(inside)]
    pub what: ProbeKind,
    /// `None` for the cluster's interval for this kind of probe.
    pub every: Option<Span>,
    /// A probe that has not answered by then has failed and is ended. `None` for the cluster's timeout.
    pub timeout: Option<Span>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum ProbeKind {
    /// Runs inside the container; exit code 0 says that it is well.
    Exec { command: Arc<[Box<str>]> },
    /// Its port takes a connection.
    Tcp { port: u16 },
    /// Answers `GET` with a status from 200 to 399.
    Http { port: u16, path: Arc<str> },
    /// Its address answers an echo request.
    Ping,
    /// Asks systemd whether it came up in rescue or emergency mode. Passes for good once the system has booted, and
    /// always for another init or none.
    Boot,
}

/// An operator's suspension of a container's probes. Restarts after an exit and failovers go on.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct ChecksHold {
    pub until: WallTime,
    pub reason: Arc<str>,
}

impl ChecksHold {
    /// Longest suspension, so that a slip of the unit does not switch the probes off for good.
    pub const SPAN_MAX: Span = Span::seconds(24 * 60 * 60);
}

impl Container {
    /// Whether an operator holds it or its probes. It is then not probed, and planned work does not restart it.
    pub fn is_on_hold(&self) -> bool {
        self.failure_history().hold.is_some() || self.checks_hold.is_some()
    }
}

/// Probe settings of containers that do not set their own.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct HealthSettings {
    /// Interval of cheap probes: connections, pings, and boot probes, which end soon.
    pub fast: Span,
    /// Interval of probes that make the container work: programs and HTTP requests.
    pub thorough: Span,
    pub timeout: Span,
    pub grace: Span,
    pub failures: u32,
}

impl Default for HealthSettings {
    fn default() -> HealthSettings {
        HealthSettings {
            fast: Span::seconds(5),
            thorough: Span::seconds(60),
            timeout: Span::seconds(5),
            grace: Span::seconds(120),
            failures: 3,
        }
    }
}

/// A change of [`HealthSettings`]; what is `None` stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthSettingsChange {
    pub fast: Option<Span>,
    pub thorough: Option<Span>,
    pub timeout: Option<Span>,
    pub grace: Option<Span>,
    pub failures: Option<u32>,
}

impl HealthSettingsChange {
    pub fn apply_to(&self, settings: &mut HealthSettings) {
        let HealthSettingsChange { fast, thorough, timeout, grace, failures } = *self;
        *settings = HealthSettings {
            fast: fast.unwrap_or(settings.fast),
            thorough: thorough.unwrap_or(settings.thorough),
            timeout: timeout.unwrap_or(settings.timeout),
            grace: grace.unwrap_or(settings.grace),
            failures: failures.unwrap_or(settings.failures),
        };
    }
}

/// The complete probes of one container, for its node.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Probing {
    pub probes: Arc<[PacedProbe]>,
    pub grace: Span,
    pub failures: u32,
    /// See [`Assignment::recheck`](crate::Assignment::recheck).
    #[added(4)]
    pub recheck: Revision,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct PacedProbe {
    pub what: ProbeKind,
    pub every: Span,
    pub timeout: Span,
}

impl HealthPolicy {
    /// Returns the policy with a boot probe added, for a container that runs an init.
    pub fn with_boot(&self) -> HealthPolicy {
        let boot = Probe { what: ProbeKind::Boot, every: None, timeout: None };
        let is_missing = self.probes.iter().all(|probe| probe.what != ProbeKind::Boot);
        let probes = self.probes.iter().cloned().chain(is_missing.then_some(boot)).collect();
        HealthPolicy { probes, ..self.clone() }
    }

    /// Returns the complete probes, or `None` if there are none.
    pub fn in_force(&self, settings: &HealthSettings) -> Option<Probing> {
        let paced = |probe: &Probe| PacedProbe {
            what: probe.what.clone(),
            every: probe.every.unwrap_or(if probe.what.is_thorough() { settings.thorough } else { settings.fast }),
            timeout: probe.timeout.unwrap_or(settings.timeout),
        };
        let probes: Arc<[PacedProbe]> = self.probes.iter().map(paced).collect();
        (!probes.is_empty()).then(|| Probing {
            probes,
            grace: self.grace.unwrap_or(settings.grace),
            failures: self.failures.unwrap_or(settings.failures),
            recheck: Revision(0),
        })
    }
}

impl ProbeKind {
    fn is_thorough(&self) -> bool {
        matches!(self, ProbeKind::Exec { .. } | ProbeKind::Http { .. })
    }
}

/// In the form that `quoratectl --probe` accepts.
impl fmt::Display for ProbeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ProbeKind::Exec { command } => write!(f, "exec:{}", command.join(" ")),
            ProbeKind::Tcp { port } => write!(f, "tcp:{port}"),
            ProbeKind::Http { port, path } => write!(f, "http:{port}{path}"),
            ProbeKind::Ping => f.write_str("ping"),
            ProbeKind::Boot => f.write_str("boot"),
        }
    }
}
