//! Health probes: as people set them, as they are stored, and as a node gets them.

use std::sync::Arc;

use cluster::command::{HealthChange, HealthSettingsChange};
use cluster::{HealthPolicy, HealthSettings, PacedProbe, Probe, ProbeKind, Probing, Span};

use super::fields::{nested, same_fields};
use super::request::millis;
use super::{ConvertError, NOTHING, Result, each, required, text};
use crate::v1;
use crate::wire::{self, probe};

fn wire_probe(what: &ProbeKind, every: Option<Span>, timeout: Option<Span>) -> wire::Probe {
    let what = match what {
        ProbeKind::Exec { command } => {
            probe::What::Exec(wire::ProbeCommand { command: command.iter().map(ToString::to_string).collect() })
        }
        ProbeKind::Tcp { port } => probe::What::Tcp(u32::from(*port)),
        ProbeKind::Http { port, path } => {
            probe::What::Http(wire::HttpProbe { port: u32::from(*port), path: text(path) })
        }
        ProbeKind::Ping => probe::What::Ping(NOTHING),
        ProbeKind::Boot => probe::What::Boot(NOTHING),
    };
    wire::Probe { what: Some(what), every_ns: every.map(|it| it.0), timeout_ns: timeout.map(|it| it.0) }
}

fn port(field: &str, port: u32) -> Result<u16> {
    port.try_into().map_err(|_| ConvertError::invalid(field, format!("{port} is not a port number")))
}

fn words(command: Vec<String>) -> Arc<[Box<str>]> {
    command.into_iter().map(String::into_boxed_str).collect()
}

impl TryFrom<wire::Probe> for Probe {
    type Error = ConvertError;

    fn try_from(probe: wire::Probe) -> Result<Probe> {
        let what = match required("what", probe.what)? {
            probe::What::Exec(exec) => ProbeKind::Exec { command: words(exec.command) },
            probe::What::Tcp(of) => ProbeKind::Tcp { port: port("tcp", of)? },
            probe::What::Http(http) => ProbeKind::Http { port: port("http.port", http.port)?, path: http.path.into() },
            probe::What::Ping(_) => ProbeKind::Ping,
            probe::What::Boot(_) => ProbeKind::Boot,
        };
        Ok(Probe { what, every: probe.every_ns.map(Span), timeout: probe.timeout_ns.map(Span) })
    }
}

impl From<&HealthPolicy> for wire::HealthPolicy {
    fn from(policy: &HealthPolicy) -> wire::HealthPolicy {
        let HealthPolicy { probes, grace, failures } = policy;
        wire::HealthPolicy {
            probes: probes.iter().map(|probe| wire_probe(&probe.what, probe.every, probe.timeout)).collect(),
            grace_ns: grace.map(|it| it.0),
            failures: *failures,
            later: Vec::new(),
        }
    }
}

impl TryFrom<wire::HealthPolicy> for HealthPolicy {
    type Error = ConvertError;

    fn try_from(policy: wire::HealthPolicy) -> Result<HealthPolicy> {
        Ok(HealthPolicy {
            probes: each::<_, Probe, _>("probes", policy.probes)?,
            grace: policy.grace_ns.map(Span),
            failures: policy.failures,
        })
    }
}

nested! { HealthPolicy = wire::HealthPolicy, HealthChange = wire::HealthChange }

/// A complete set of probes.
impl From<&Probing> for wire::HealthPolicy {
    fn from(health: &Probing) -> wire::HealthPolicy {
        let Probing { probes, grace, failures, recheck: _ } = health;
        let probe = |probe: &PacedProbe| wire_probe(&probe.what, Some(probe.every), Some(probe.timeout));
        let (later, probes) = probes.iter().map(probe).partition(|it| matches!(it.what, Some(probe::What::Boot(_))));
        wire::HealthPolicy { probes, grace_ns: Some(grace.0), failures: Some(*failures), later }
    }
}

impl TryFrom<wire::HealthPolicy> for Probing {
    type Error = ConvertError;

    fn try_from(health: wire::HealthPolicy) -> Result<Probing> {
        let paced = |probe: Probe| {
            let (every, timeout) = (required("every", probe.every)?, required("timeout", probe.timeout)?);
            Ok(PacedProbe { what: probe.what, every, timeout })
        };
        let probes: Vec<Probe> = each("probes", health.probes)?;
        let later: Vec<Probe> = each("later", health.later)?;
        Ok(Probing {
            probes: probes.into_iter().chain(later).map(paced).collect::<Result<_>>()?,
            grace: Span(required("grace", health.grace_ns)?),
            failures: required("failures", health.failures)?,
            // It travels in the spec.
            recheck: cluster::Revision(0),
        })
    }
}

impl From<&HealthSettings> for wire::HealthSettings {
    fn from(settings: &HealthSettings) -> wire::HealthSettings {
        let HealthSettings { fast, thorough, timeout, grace, failures } = settings;
        wire::HealthSettings {
            fast_ns: Some(fast.0),
            thorough_ns: Some(thorough.0),
            timeout_ns: Some(timeout.0),
            grace_ns: Some(grace.0),
            failures: Some(*failures),
        }
    }
}

impl TryFrom<wire::HealthSettings> for HealthSettings {
    type Error = ConvertError;

    fn try_from(settings: wire::HealthSettings) -> Result<HealthSettings> {
        Ok(HealthSettings {
            fast: Span(required("fast", settings.fast_ns)?),
            thorough: Span(required("thorough", settings.thorough_ns)?),
            timeout: Span(required("timeout", settings.timeout_ns)?),
            grace: Span(required("grace", settings.grace_ns)?),
            failures: required("failures", settings.failures)?,
        })
    }
}

same_fields! {
    HealthSettingsChange = wire::HealthSettings {
        fast: fast_ns, thorough: thorough_ns, timeout: timeout_ns, grace: grace_ns, failures,
    }
}

impl From<&HealthChange> for wire::HealthChange {
    fn from(change: &HealthChange) -> wire::HealthChange {
        let HealthChange { probes, grace, failures } = change;
        let policy = HealthPolicy { probes: probes.clone().unwrap_or_default(), grace: *grace, failures: *failures };
        wire::HealthChange { policy: Some((&policy).into()), sets_probes: probes.is_some() }
    }
}

impl TryFrom<wire::HealthChange> for HealthChange {
    type Error = ConvertError;

    fn try_from(change: wire::HealthChange) -> Result<HealthChange> {
        let HealthPolicy { probes, grace, failures } = super::part("policy", change.policy)?;
        Ok(HealthChange { probes: change.sets_probes.then_some(probes), grace, failures })
    }
}

// ---- Public API

fn span(field: &str, given: Option<u64>) -> Result<Option<Span>> {
    given.map(|given| millis(field, given)).transpose()
}

impl TryFrom<v1::Probe> for Probe {
    type Error = ConvertError;

    fn try_from(asked: v1::Probe) -> Result<Probe> {
        let v1::Probe { what, every_ms, timeout_ms } = asked;
        let none =
            || ConvertError::missing("exec").hint("give the kind of health check: exec, tcp, http, ping or boot");
        let what = match what.ok_or_else(none)? {
            v1::probe::What::Exec(exec) => ProbeKind::Exec { command: words(exec.command) },
            v1::probe::What::Tcp(tcp) => ProbeKind::Tcp { port: port("tcp.port", tcp.port)? },
            v1::probe::What::Http(http) => {
                let path = if http.path.is_empty() { "/".to_owned() } else { http.path };
                ProbeKind::Http { port: port("http.port", http.port)?, path: path.into() }
            }
            v1::probe::What::Ping(_) => ProbeKind::Ping,
            v1::probe::What::Boot(_) => ProbeKind::Boot,
        };
        Ok(Probe { what, every: span("every_ms", every_ms)?, timeout: span("timeout_ms", timeout_ms)? })
    }
}

pub(super) fn policy(asked: v1::HealthPolicy) -> Result<HealthPolicy> {
    let v1::HealthPolicy { probes, grace_ms, failures } = asked;
    Ok(HealthPolicy { probes: each::<_, Probe, _>("probes", probes)?, grace: span("grace_ms", grace_ms)?, failures })
}

pub(super) fn change(
    probes: Option<v1::ProbeList>,
    grace_ms: Option<u64>,
    failures: Option<u32>,
) -> Result<HealthChange> {
    let probes = probes.map(|list| each::<_, Probe, _>("probes.probes", list.probes)).transpose()?;
    let change = HealthChange { probes, grace: span("grace_ms", grace_ms)?, failures };
    if change == HealthChange::default() {
        return Err(ConvertError::invalid("", "there is nothing to change").hint("give probes, grace_ms or failures"));
    }
    Ok(change)
}

pub(super) fn settings_change(asked: v1::HealthSettings) -> Result<HealthSettingsChange> {
    let v1::HealthSettings { fast_ms, thorough_ms, timeout_ms, grace_ms, failures } = asked;
    Ok(HealthSettingsChange {
        fast: span("fast_ms", fast_ms)?,
        thorough: span("thorough_ms", thorough_ms)?,
        timeout: span("timeout_ms", timeout_ms)?,
        grace: span("grace_ms", grace_ms)?,
        failures,
    })
}

pub(super) fn shown(policy: &HealthPolicy) -> v1::HealthPolicy {
    let probe = |probe: &Probe| {
        let what = match &probe.what {
            ProbeKind::Exec { command } => {
                v1::probe::What::Exec(v1::ExecProbe { command: command.iter().map(ToString::to_string).collect() })
            }
            ProbeKind::Tcp { port } => v1::probe::What::Tcp(v1::TcpProbe { port: u32::from(*port) }),
            ProbeKind::Http { port, path } => {
                v1::probe::What::Http(v1::HttpProbe { port: u32::from(*port), path: path.to_string() })
            }
            ProbeKind::Ping => v1::probe::What::Ping(v1::PingProbe {}),
            ProbeKind::Boot => v1::probe::What::Boot(v1::BootProbe {}),
        };
        let millis = |span: Option<Span>| span.map(Span::as_millis);
        v1::Probe { what: Some(what), every_ms: millis(probe.every), timeout_ms: millis(probe.timeout) }
    };
    v1::HealthPolicy {
        probes: policy.probes.iter().map(probe).collect(),
        grace_ms: policy.grace.map(Span::as_millis),
        failures: policy.failures,
    }
}

pub(super) fn settings(settings: &HealthSettings) -> v1::HealthSettings {
    let HealthSettings { fast, thorough, timeout, grace, failures } = settings;
    v1::HealthSettings {
        fast_ms: Some(fast.as_millis()),
        thorough_ms: Some(thorough.as_millis()),
        timeout_ms: Some(timeout.as_millis()),
        grace_ms: Some(grace.as_millis()),
        failures: Some(*failures),
    }
}
