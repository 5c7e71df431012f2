//! Options for the health probes of a container, and their description for people.

use clap::Args;
use proto::v1;

use crate::args;
use crate::output::time;

#[derive(Args, Debug, Clone, Default)]
pub struct Probes {
    /// Health check that must pass while the container runs: `http:PORT/PATH`, `tcp:PORT`, `ping`, `exec:PROGRAM
    /// ARGUMENTS` (exit code 0 passes) or `boot` (systemd did not end in rescue or emergency mode; always on). May be
    /// repeated [default: none; a container that ends is noticed without a health check]
    #[arg(long = "probe", value_name = "PROBE", value_parser = probe)]
    probes: Vec<v1::Probe>,
    /// Interval of the health checks [default: from the cluster's settings]
    #[arg(long, value_name = "TIME", value_parser = args::millis, requires = "probes")]
    probe_every: Option<u64>,
    /// Time limit of a health check [default: from the cluster's settings]
    #[arg(long, value_name = "TIME", value_parser = args::millis, requires = "probes")]
    probe_timeout: Option<u64>,
    /// Time after a start in which failed health checks do not count [default: from the cluster's settings]
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    probe_grace: Option<u64>,
    /// Number of failures in a row that make the container unhealthy [default: from the cluster's settings]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=100))]
    probe_failures: Option<u32>,
}

impl Probes {
    fn paced(&self) -> Vec<v1::Probe> {
        let (every_ms, timeout_ms) = (self.probe_every, self.probe_timeout);
        self.probes.iter().map(|probe| v1::Probe { what: probe.what.clone(), every_ms, timeout_ms }).collect()
    }

    /// Returns the policy of a new container; `None` if no option is given.
    pub fn policy(&self) -> Option<v1::HealthPolicy> {
        let policy =
            v1::HealthPolicy { probes: self.paced(), grace_ms: self.probe_grace, failures: self.probe_failures };
        (policy != v1::HealthPolicy::default()).then_some(policy)
    }

    /// Returns the request that changes an existing container. Omitted options keep their values; `none` removes all
    /// probes.
    pub fn change(&self, container: String, none: bool) -> v1::SetHealthRequest {
        v1::SetHealthRequest {
            request_id: String::new(),
            container,
            probes: (none || !self.probes.is_empty()).then(|| v1::ProbeList { probes: self.paced() }),
            grace_ms: self.probe_grace,
            failures: self.probe_failures,
        }
    }
}

fn probe(text: &str) -> Result<v1::Probe, String> {
    use v1::probe::What;
    let port = |port: &str| match port.parse::<u16>() {
        Ok(port) if port > 0 => Ok(u32::from(port)),
        _ => Err(format!("{port:?} is not a port from 1 to 65535")),
    };
    let what = match text.split_once(':') {
        Some(("tcp", rest)) => What::Tcp(v1::TcpProbe { port: port(rest)? }),
        Some(("http", rest)) => {
            let (of, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            What::Http(v1::HttpProbe { port: port(of)?, path: path.to_owned() })
        }
        Some(("exec", rest)) if !rest.trim().is_empty() => {
            What::Exec(v1::ExecProbe { command: rest.split_whitespace().map(str::to_owned).collect() })
        }
        None if text == "ping" => What::Ping(v1::PingProbe {}),
        None if text == "boot" => What::Boot(v1::BootProbe {}),
        _ => {
            return Err(
                "is not a health check; use http:PORT/PATH, tcp:PORT, ping, boot or exec:PROGRAM ARGUMENTS".to_owned()
            );
        }
    };
    Ok(v1::Probe { what: Some(what), ..v1::Probe::default() })
}

/// Describes each probe in a line, then what counts as a failure.
pub fn describe(health: &v1::HealthPolicy) -> String {
    use v1::probe::What;
    let mut lines: Vec<String> = Vec::new();
    for probe in &health.probes {
        let what = match &probe.what {
            Some(What::Exec(exec)) => format!("exec:{}", exec.command.join(" ")),
            Some(What::Tcp(tcp)) => format!("tcp:{}", tcp.port),
            Some(What::Http(http)) => format!("http:{}{}", http.port, http.path),
            Some(What::Ping(_)) => "ping".to_owned(),
            Some(What::Boot(_)) => "boot".to_owned(),
            None => "a health check that this version does not know".to_owned(),
        };
        let every = probe.every_ms.map_or(String::new(), |it| format!(" every {}", time(it)));
        let within = probe.timeout_ms.map_or(String::new(), |it| format!(" within {}", time(it)));
        lines.push(format!("{what}{every}{within}"));
    }
    lines.extend(health.grace_ms.map(|grace| format!("failures count from {} after a start", time(grace))));
    lines.extend(health.failures.map(|failures| format!("{failures} failures in a row make it unhealthy")));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_read_as_they_are_told() {
        for text in ["http:80/healthz", "http:8080", "tcp:5432", "ping", "boot", "exec:/bin/check --fast"] {
            let health = v1::HealthPolicy { probes: vec![probe(text).expect(text)], ..v1::HealthPolicy::default() };
            assert_eq!(describe(&health), text);
        }
        for text in ["", "http", "http:/", "tcp:0", "tcp:70000", "exec:", "exec: ", "ping:1", "rdp:3389"] {
            assert!(probe(text).is_err(), "{text:?}");
        }
    }
}
