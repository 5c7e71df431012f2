//! Parses what people type on the command line: sizes, times, pairs, addresses. Each error says what would be right;
//! clap prints it and ends with code 2.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use proto::units::{bytes, cpu_millis, long_millis, millis, rate};
use proto::v1;
use serde::{Deserialize, Serialize};

use crate::errors::CliError;

/// Lease profile: how soon the loss of a node is acted upon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Profile {
    /// Starts a failover at most 2.0 s after a node lost power; needs a network without delays
    Fast,
    /// Starts a failover at most 3.7 s after a node lost power
    #[default]
    Default,
    /// Starts a failover at most 16 s after a node lost power
    Relaxed,
}

impl Profile {
    pub fn name(self) -> &'static str {
        match self {
            Profile::Fast => "fast",
            Profile::Default => "default",
            Profile::Relaxed => "relaxed",
        }
    }

    pub fn message(self) -> v1::LeaseProfile {
        match self {
            Profile::Fast => v1::LeaseProfile::Fast,
            Profile::Default => v1::LeaseProfile::Default,
            Profile::Relaxed => v1::LeaseProfile::Relaxed,
        }
    }
}

/// Whether a node is used before the others or after them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    /// Takes containers
    Active,
    /// Takes containers only when no active node can
    Standby,
}

impl Role {
    pub fn message(self) -> v1::NodeRole {
        match self {
            Role::Active => v1::NodeRole::Active,
            Role::Standby => v1::NodeRole::Standby,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Switch {
    On,
    Off,
}

/// As [`millis`], for values where 0 has no meaning or stands for the default.
pub fn positive_millis(text: &str) -> Result<u64, String> {
    Some(millis(text)?).filter(|millis| *millis > 0).ok_or_else(|| "must be longer than 0".to_owned())
}

/// As [`positive_millis`], for a time that may well be months long.
pub fn positive_long_millis(text: &str) -> Result<u64, String> {
    long_millis(text).and_then(|_| positive_millis(text))
}

/// Returns the time that [`positive_long_millis`] reads.
pub fn long_span(text: &str) -> Result<Duration, String> {
    positive_long_millis(text).map(Duration::from_millis)
}

/// Returns the time that [`positive_millis`] reads.
pub fn span(text: &str) -> Result<Duration, String> {
    positive_millis(text).map(Duration::from_millis)
}

/// Reads a span such as `2h`, or a time in UTC such as `2026-11-22 03:00`, as milliseconds before now.
pub fn since(text: &str) -> Result<u64, String> {
    const MIDNIGHT: &str = "0000-00-00 00:00:00";
    let text = text.trim();
    if text.get(4..5) != Some("-") {
        return positive_millis(text.trim_end_matches(" ago"));
    }
    let text = text.trim_end_matches("UTC").trim_end_matches([' ', 'Z']);
    let time = humantime::parse_rfc3339_weak(&format!("{text}{}", MIDNIGHT.get(text.len()..).unwrap_or_default()));
    let time = time.map_err(|_| "is neither a time in UTC, such as '2026-11-22 03:00', nor a duration, such as 2h")?;
    Ok(time.elapsed().map_err(|_| "is in the future; times are in UTC")?.as_millis() as u64 + 1)
}

/// Reads `now`, a span before now such as `2h`, or a time such as `2026-11-22 03:00`, which is in UTC unless an offset
/// follows. Returns the last millisecond since 1970 of the day, minute or second that it names.
pub fn moment(text: &str) -> Result<i64, String> {
    const FORMS: [(&str, i64); 3] = [(" 00:00:00", 86_400_000), (":00", 60_000), ("", 1_000)];
    let unix_ms = |time: SystemTime| time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64);
    let wrong = || "is neither a time such as '2026-11-22 03:00' (UTC, or with +01:00), nor a duration such as 2h";
    let (text, now) = (text.trim(), unix_ms(SystemTime::now()));
    if text.eq_ignore_ascii_case("now") {
        return Ok(i64::MAX);
    } else if text.get(4..5) != Some("-") {
        let span = text.trim_end_matches(" ago");
        positive_millis(span).map_err(|_| wrong())?;
        let ago = long_millis(span)?;
        return Ok(now.saturating_sub_unsigned(ago).max(1));
    }
    let text = text.trim_end_matches("UTC").trim_end_matches([' ', 'Z']);
    let (time, offset) =
        text.split_at(text.rfind(['+', '-']).filter(|at| *at >= "2026-11-22".len()).unwrap_or(text.len()));
    let digits: String = offset.chars().skip(1).filter(|it| *it != ':').collect();
    let minutes = match (digits.parse::<i64>(), digits.len()) {
        (_, 0) if offset.is_empty() => 0,
        (Ok(hours @ 0..24), 1 | 2) => hours * 60,
        (Ok(number @ 0..2400), 4) => number / 100 * 60 + number % 100,
        _ => return Err(wrong().to_owned()),
    };
    let read = |(rest, length): &(&str, i64)| {
        Some((unix_ms(humantime::parse_rfc3339_weak(&format!("{}{rest}", time.trim_end())).ok()?), *length))
    };
    let (begin, length) = FORMS.iter().find_map(read).ok_or_else(wrong)?;
    let begin = begin - minutes * if offset.starts_with('-') { -60_000 } else { 60_000 };
    if begin > now {
        return Err("is in the future; times are in UTC unless an offset follows, as in '03:00+01:00'".to_owned());
    }
    Ok((begin + length - 1).max(1))
}

/// Returns the name of this machine without its domain, as clusters take names.
pub fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase();
    let name: String = name
        .split('.')
        .next()
        .unwrap_or_default()
        .chars()
        .map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '-' })
        .take(63)
        .collect();
    Some(name.trim_matches('-').to_owned()).filter(|name| !name.is_empty()).unwrap_or_else(|| "machine".to_owned())
}

/// Returns key and value of `KEY=VALUE`; the value may contain further `=`.
pub fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("is not a pair; give it as KEY=VALUE".to_owned()),
    }
}

/// Collects pairs into a map. Errs if a key is given twice, and names `flag` in the error.
pub fn pairs(flag: &str, given: Vec<(String, String)>) -> Result<BTreeMap<String, String>, CliError> {
    let mut all = BTreeMap::new();
    for (key, value) in given {
        if all.insert(key.clone(), value).is_some() {
            return Err(CliError::usage(format!("{flag} gives {key:?} twice; give it once")));
        }
    }
    Ok(all)
}

/// Checks that `text` is `host:port`.
pub fn address(text: &str) -> Result<String, String> {
    let (host, port) = text.rsplit_once(':').ok_or("is not an address; give it as host:port")?;
    let plain = |it: char| it.is_ascii_alphanumeric() || matches!(it, '.' | '-' | '_' | ':' | '[' | ']' | '%');
    if host.is_empty() || !host.chars().all(plain) {
        return Err("has no valid host; give it as host:port".to_owned());
    }
    match port.parse::<u16>() {
        Ok(port) if port > 0 => Ok(text.to_owned()),
        _ => Err("has no valid port; give one from 1 to 65535".to_owned()),
    }
}

/// Checks the addresses of one machine in several networks, separated by commas.
pub fn addresses(text: &str) -> Result<String, String> {
    text.split(',').try_for_each(|way| address(way).map(drop).map_err(|error| format!("{way:?} {error}")))?;
    Ok(text.to_owned())
}

/// Parses `always`, `on-failure` or `never`, optionally followed by `:MAX` and `/PERIOD`, as in `on-failure:5/10m`.
pub fn restart(text: &str) -> Result<v1::RestartPolicy, String> {
    let (condition, limits) = text.split_once(':').map_or((text, None), |(condition, rest)| (condition, Some(rest)));
    let condition = match condition {
        "always" => v1::RestartCondition::Always,
        "on-failure" => v1::RestartCondition::OnFailure,
        "never" => v1::RestartCondition::Never,
        _ => return Err(
            "is not a restart policy; give always, on-failure or never, optionally with a limit as in on-failure:5/10m"
                .to_owned(),
        ),
    };
    let mut policy = v1::RestartPolicy { condition: condition as i32, ..v1::RestartPolicy::default() };
    if let Some(limits) = limits {
        let (max, period) = limits.split_once('/').map_or((limits, None), |(max, period)| (max, Some(period)));
        policy.max = Some(max.parse().map_err(|_| format!("{max:?} is not a number of restarts"))?);
        policy.period_ms = period.map(positive_millis).transpose().map_err(|error| format!("the period {error}"))?;
    }
    Ok(policy)
}

/// Parses how many failovers are allowed: `MAX`, optionally followed by `/PERIOD`, as in `2/6h`.
pub fn failovers(text: &str) -> Result<v1::FailoverPolicy, String> {
    budget(text).map(|v1::Budget { max, period_ms }| v1::FailoverPolicy { max, period_ms })
}

/// Parses how often something may happen in a period: `MAX`, optionally followed by `/PERIOD`, as in `2/6h`.
pub fn budget(text: &str) -> Result<v1::Budget, String> {
    let (max, period) = text.split_once('/').map_or((text, None), |(max, period)| (max, Some(period)));
    let max = max.parse().map_err(|_| format!("{max:?} is not a number; give a limit as 2 or 2/6h"))?;
    let period_ms = period.map(positive_millis).transpose().map_err(|error| format!("the period {error}"))?;
    Ok(v1::Budget { max: Some(max), period_ms })
}

/// Parses a budget, or `usual` for the built-in default.
pub fn budget_or_usual(text: &str) -> Result<v1::Budget, String> {
    if text == "usual" { Ok(v1::Budget::default()) } else { budget(text) }
}

/// Parses one tier of preferred owners: `node-1,node-2`.
pub fn tier(text: &str) -> Result<v1::OwnerTier, String> {
    let nodes: Vec<String> = text.split(',').map(str::to_owned).collect();
    if nodes.iter().any(String::is_empty) {
        return Err("has an empty name; give the nodes as node-1,node-2".to_owned());
    }
    Ok(v1::OwnerTier { nodes })
}

/// Parses a network, optionally with the address wanted there and with options: `lan`, `lan=10.0.0.5`,
/// `lan,mac=02:00:5e:10:00:01,interface=eth0`. An address alone leaves the network empty.
pub fn attachment(text: &str) -> Result<v1::NetworkAttachment, String> {
    fn canonical<T: std::str::FromStr<Err = &'static str> + ToString>(text: &str) -> Result<String, String> {
        text.parse::<T>().map(|value| value.to_string()).map_err(|problem| format!("{text:?} {problem}"))
    }
    let (mut parts, mut options) = (text.split(',').map(str::trim), v1::NetworkAttachment::default());
    let text = parts.next().unwrap_or_default();
    for option in parts {
        match option.split_once('=') {
            Some(("mac", mac)) => options.mac = canonical::<cluster::HardwareAddress>(mac)?,
            Some(("interface", name)) => name.clone_into(&mut options.interface),
            Some(("gateway", gateway)) => options.gateway = canonical::<cluster::Gateway>(gateway)?,
            Some(("client-id", id)) => options.client_id = canonical::<cluster::ClientId>(id)?,
            Some(("name-server", server)) => options.name_servers.push(server.to_owned()),
            _ => {
                return Err(format!(
                    "has an unknown option {option:?}; there are mac=, interface=, gateway=, name-server= and client-id="
                ));
            }
        }
    }
    if text.parse::<std::net::IpAddr>().is_ok() {
        return Ok(v1::NetworkAttachment { address: text.to_owned(), ..options });
    }
    let (network, address) = text.split_once('=').unwrap_or((text, ""));
    if network.is_empty() || text.ends_with('=') {
        return Err("is not a network; give its name, or a name and an address as lan=10.0.0.5".to_owned());
    }
    Ok(v1::NetworkAttachment { network: network.to_owned(), address: address.to_owned(), ..options })
}

/// Parses a port of the node and the port of the container behind it: `8080:80`, `53:53/udp`.
pub fn forward(text: &str) -> Result<v1::PortForward, String> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = match protocol {
        "tcp" => v1::PortProtocol::Tcp,
        "udp" => v1::PortProtocol::Udp,
        _ => return Err("has an unknown protocol; use /tcp or /udp".to_owned()),
    };
    let (node, container) =
        ports.split_once(':').ok_or("needs two ports; give that of the node and that of the container, as 8080:80")?;
    let port = |text: &str| match text.parse::<u16>() {
        Ok(port) if port > 0 && !text.starts_with('+') => Ok(port.into()),
        _ => Err(format!("{text:?} is not a port from 1 to 65535")),
    };
    Ok(v1::PortForward { node_port: port(node)?, container_port: port(container)?, protocol: protocol.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_takes_spans_and_times() {
        assert_eq!(since("1h30m"), Ok(5_400_000));
        let hours_after = |text| (since("2020-02-03").expect("a day") + 60_000 - since(text).expect(text)) / 3_600_000;
        assert_eq!(
            ["2020-02-03 04:00", "2020-02-03T04:00:00Z", "2020-02-03 04:00:00.123 UTC"].map(hours_after),
            [4; 3]
        );
        assert!(["2999-01-01", "2020-02-03 04:00:00+02:00", "soon"].iter().all(|it| since(it).is_err()));
    }

    #[test]
    fn sizes_are_read_to_the_nearest_byte_or_refused() {
        for (text, expected) in [
            ("512MiB", 512 << 20),
            ("1.5GiB", 3 << 29),
            ("1.2GiB", 1_288_490_189),
            ("2GB", 2_000_000_000),
            ("1048576", 1 << 20),
            ("4096B", 4_096),
            ("0.5KiB", 512),
            ("16777215TiB", 16_777_215 << 40),
            ("512 MiB", 512 << 20),
            ("512mib", 512 << 20),
            ("2Gi", 2 << 30),
            ("3KB", 3_000),
            ("1G", 1 << 30),
            ("1.5g", 3 << 29),
            ("512m", 512 << 20),
        ] {
            assert_eq!(bytes(text), Ok(expected), "{text}");
        }
        for text in
            ["", "4096", "-1", "+1", "G", "MiB", "1.", ".5MiB", "0.3B", "1e9", "99999999999TiB", "1 2MiB", "１MiB"]
        {
            assert!(bytes(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn shares_of_cores_and_times_are_read_exactly_or_refused() {
        assert_eq!((cpu_millis("500m"), cpu_millis("2"), cpu_millis("1.5")), (Ok(500), Ok(2_000), Ok(1_500)));
        for text in ["", "m", "-1", "0.0001", "1.5m", "two"] {
            assert!(cpu_millis(text).is_err(), "{text:?}");
        }
        let seconds = Duration::from_secs;
        assert_eq!((span("30s"), span("1.5m")), (Ok(seconds(30)), Ok(seconds(90))));
        assert_eq!((span("250ms"), span("2h")), (Ok(Duration::from_millis(250)), Ok(seconds(7_200))));
        for (text, expected) in [("1h30m", 5_400), ("30 s", 30), ("5min", 300), ("0s", 0), ("0", 0), ("7d", 604_800)] {
            assert_eq!(millis(text), Ok(expected * 1_000), "{text}");
        }
        for text in ["", "30", "0", "0s", "-1s", "5M", "1us", "1h30", "s"] {
            assert!(span(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn pairs_need_a_key_and_a_key_is_given_once() {
        assert_eq!(pair("A=b=c"), Ok(("A".to_owned(), "b=c".to_owned())));
        assert_eq!(pair("A="), Ok(("A".to_owned(), String::new())));
        assert!(pair("A").is_err() && pair("=b").is_err() && pair("").is_err());
        let twice = ["A=1", "A=2"].iter().filter_map(|it| pair(it).ok()).collect();
        assert!(pairs("--env", twice).expect_err("twice").to_string().contains("--env gives \"A\" twice"));
    }

    #[test]
    fn addresses_have_a_host_and_a_port() {
        for text in ["127.0.0.1:7440", "[::1]:7440", "member-1.example:1"] {
            assert!(address(text).is_ok(), "{text}");
        }
        for text in ["", "host", "host:", ":1", "host:0", "host:65536", "ho st:1", "http://host:1", "host:1/path"] {
            assert!(address(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn restart_policies_are_read_with_their_limits() {
        let failovers = (failovers("2/6h"), failovers("0"), failovers("often").is_err());
        let policy = |max, period_ms| Ok(v1::FailoverPolicy { max: Some(max), period_ms });
        assert_eq!(failovers, (policy(2, Some(6 * 60 * 60 * 1_000)), policy(0, None), true));
        let policy = restart("on-failure:5/10m").expect("a policy");
        assert_eq!((policy.condition(), policy.max), (v1::RestartCondition::OnFailure, Some(5)));
        assert_eq!(policy.period_ms, Some(600_000));
        assert_eq!(restart("never").expect("a policy").max, None);
        for text in ["", "sometimes", "always:", "always:x", "always:3/", "always:3/0"] {
            assert!(restart(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn forwards_name_both_ports() {
        let forward = |text| forward(text).map(|it| (it.node_port, it.container_port, it.protocol()));
        assert_eq!(forward("8080:80"), Ok((8_080, 80, v1::PortProtocol::Tcp)));
        assert_eq!(forward("53:5353/udp"), Ok((53, 5_353, v1::PortProtocol::Udp)));
        for text in ["", "80", "80:", ":80", "0:80", "80:65536", "+1:80", "80:80/sctp", "80:80/", "10.0.0.1:80:80"] {
            assert!(forward(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_tier_names_nodes() {
        assert_eq!(tier("a,b").expect("a tier").nodes, ["a", "b"]);
        assert!(tier("a,").is_err() && tier("").is_err());
    }

    #[test]
    fn moment_ends_with_the_day_minute_or_second_that_it_names() {
        let seconds = |text| moment(text).map(|unix_ms| (unix_ms + 1) / 1_000);
        let times = ["1970-01-02", "1970-01-02 00:01", "1970-01-02T00:01:05Z", " 1970-01-02 00:01:05 UTC\r"];
        assert_eq!(times.map(seconds), [172_800, 86_520, 86_466, 86_466].map(Ok));
        let offsets = ["1970-01-02 01:00+01:00", "1970-01-01 19:00 -0500", "1970-01-02 02:00+2"];
        assert_eq!(offsets.map(seconds), [86_460; 3].map(Ok));
        assert!(moment("1h30m ago") < moment("1h"));
        for wrong in ["", "yesterday", "1970-13-01", "1970-01-02 03:00 CET", "1970-01-02 03:00+", "9999-01-01"] {
            assert!(moment(wrong).is_err(), "{wrong}");
        }
    }
}
