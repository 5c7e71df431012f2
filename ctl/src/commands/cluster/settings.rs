//! `cluster settings`: shows and changes the settings of the cluster.

use anyhow::{Context, Result, bail};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use proto::convert::settings::{PLAIN_SETTINGS, PlainSetting, Unit};
use proto::v1;

use crate::args::{self, Profile, Switch};
use crate::commands::plan::Planning;
use crate::commands::spec::Class;
use crate::errors::CliError;
use crate::output::{facts, time, word};
use crate::session::Session;

#[derive(Args, Default)]
pub struct Settings {
    /// Read the local state of one member, which may be outdated; works without a majority
    #[arg(long, conflicts_with_all = ["profile", "brake", "brake_nodes_min", "brake_percent", "brake_quiet", "brake_longest",
        "probe_fast", "probe_thorough", "probe_timeout", "probe_grace", "probe_failures",
        "restarts", "failovers"])]
    stale: bool,
    /// Lease profile: how soon the loss of a node is acted upon; nodes adopt a change one by one
    #[arg(long, value_enum)]
    profile: Option<Profile>,
    /// Whether fencing is held back when many nodes fall silent at once
    #[arg(long, value_enum)]
    brake: Option<Switch>,
    /// Silent nodes that hold fencing back: at least this number …
    #[arg(long, value_name = "NODES")]
    brake_nodes_min: Option<u32>,
    /// … and at least this percentage of all nodes
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=100))]
    brake_percent: Option<u32>,
    /// Resume fencing when no further node has fallen silent for this time …
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    brake_quiet: Option<u64>,
    /// … and after this time in any case
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    brake_longest: Option<u64>,
    #[command(flatten)]
    plain: Plain,
    /// Default interval of TCP and ping health checks
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    probe_fast: Option<u64>,
    /// Default interval of HTTP and exec health checks
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    probe_thorough: Option<u64>,
    /// Default time limit of a health check
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    probe_timeout: Option<u64>,
    /// Default time after a start in which failed health checks do not count
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    probe_grace: Option<u64>,
    /// Default number of failures in a row that make a container unhealthy
    #[arg(long, value_name = "NUMBER")]
    probe_failures: Option<u32>,
    /// Default limit of restarts on the same node, for example 3/15m; `usual` restores the built-in limit
    #[arg(long, value_name = "MAX/PERIOD", value_parser = args::budget_or_usual)]
    restarts: Option<v1::Budget>,
    /// Default limit of moves to another node because a node cannot keep a container running, for example 2/6h; `usual`
    /// restores the built-in limit
    #[arg(long, value_name = "MAX/PERIOD", value_parser = args::budget_or_usual)]
    failovers: Option<v1::Budget>,
    /// Set --restarts and --failovers for containers of this class only
    #[arg(long, value_enum)]
    class: Option<Class>,
    #[command(flatten)]
    planning: Planning,
}

/// Returns the limits that `settings` have for a class, or for all containers.
fn budgets_of(settings: &v1::Settings, class: v1::ContainerClass) -> v1::Budgets {
    let none = v1::Budgets { class: class.into(), ..v1::Budgets::default() };
    settings.budgets.iter().find(|budgets| budgets.class() == class).copied().unwrap_or(none)
}

fn budgets(of: &v1::Budgets) -> String {
    let left_out =
        if of.class() == v1::ContainerClass::Unspecified { "the built-in limit" } else { "the cluster's limit" };
    let told = |what: &str, budget: &Option<v1::Budget>| {
        let v1::Budget { max, period_ms } = (*budget)?;
        let max = max.map_or(format!("up to {left_out}"), |max| format!("at most {max}"));
        Some(format!("{what} {max}, in {}", period_ms.map_or(left_out.to_owned(), time)))
    };
    let whose = match of.class() {
        v1::ContainerClass::Unspecified => "all".to_owned(),
        class => word(class.as_str_name(), "CONTAINER_CLASS_"),
    };
    let all: Vec<String> =
        [told("restarts", &of.restarts), told("failovers", &of.failovers)].into_iter().flatten().collect();
    format!("{whose}: {}", all.join(", "))
}

fn probes(health: &v1::HealthSettings) -> String {
    let span = |given: Option<u64>| time(given.unwrap_or_default());
    format!(
        "TCP and ping every {}, HTTP and exec every {}, each within {}; {} failures in a row make a container unhealthy, none counts within {} of a start",
        span(health.fast_ms),
        span(health.thorough_ms),
        span(health.timeout_ms),
        health.failures.unwrap_or_default(),
        span(health.grace_ms),
    )
}

pub async fn settings(session: &Session, wanted: Settings) -> Result<()> {
    let request = v1::GetSettingsRequest { stale: wanted.stale, ..Default::default() };
    let now = session.client.ask(request).await.context("ask for the settings")?;
    if wanted.class.is_some() && wanted.restarts.is_none() && wanted.failovers.is_none() {
        bail!(CliError::usage("--class needs --restarts or --failovers, which it sets for one class".to_owned()));
    }
    let Some(request) = wanted.request(now.settings.as_ref().unwrap_or(&v1::Settings::default())) else {
        if wanted.planning.is_asked_for() {
            bail!(CliError::usage("there is no change to plan; give the settings to change".to_owned()));
        }
        session.print("GetSettingsReply", &now, || shown_settings(&now.settings.clone().unwrap_or_default()));
        return Ok(());
    };
    if wanted.planning.is_asked_for() {
        if let Some(change) = wanted.planning.act(session, request.into(), "change the settings").await? {
            session.print_change(&change, "the settings are changed");
        }
        return Ok(());
    }
    let reply = session.client.ask(request).await.context("change the settings")?;
    session.print("UpdateSettingsReply", &reply, || shown_settings(&reply.settings.clone().unwrap_or_default()));
    Ok(())
}

impl Settings {
    /// Returns the request for the options that were given; `None` without any. `now` is needed because the brake and
    /// the limits of a class are replaced as a whole.
    fn request(&self, now: &v1::Settings) -> Option<v1::UpdateSettingsRequest> {
        let before = now.brake.unwrap_or_default();
        let brake = v1::BrakeSettings {
            enabled: self.brake.map_or(before.enabled, |it| it == Switch::On),
            nodes_min: self.brake_nodes_min.unwrap_or(before.nodes_min),
            percent: self.brake_percent.unwrap_or(before.percent),
            quiet_ms: self.brake_quiet.unwrap_or(before.quiet_ms),
            longest_ms: self.brake_longest.unwrap_or(before.longest_ms),
        };
        let brake_is_given = self.brake.is_some()
            || self.brake_nodes_min.is_some()
            || self.brake_percent.is_some()
            || self.brake_quiet.is_some()
            || self.brake_longest.is_some();
        let health = v1::HealthSettings {
            fast_ms: self.probe_fast,
            thorough_ms: self.probe_thorough,
            timeout_ms: self.probe_timeout,
            grace_ms: self.probe_grace,
            failures: self.probe_failures,
        };
        let of = budgets_of(now, self.class.map_or(v1::ContainerClass::Unspecified, Class::message));
        let budgets =
            v1::Budgets { restarts: self.restarts.or(of.restarts), failovers: self.failovers.or(of.failovers), ..of };
        let request = v1::UpdateSettingsRequest {
            request_id: String::new(),
            lease_profile: self.profile.map(|it| it.message() as i32),
            brake: brake_is_given.then_some(brake),
            health: (health != v1::HealthSettings::default()).then_some(health),
            budgets: (self.restarts.is_some() || self.failovers.is_some()).then_some(budgets),
            ..self.plain.0.clone()
        };
        (request != v1::UpdateSettingsRequest::default()).then_some(request)
    }
}

fn shown_settings(settings: &v1::Settings) -> String {
    let profile = match settings.lease_profile() {
        v1::LeaseProfile::Unspecified => "custom".to_owned(),
        named => word(named.as_str_name(), "LEASE_PROFILE_"),
    };
    let terms = |terms: &v1::LeaseTerms| {
        format!(
            "lease {}, heartbeat {}, kill {}, margin {}, drift {} ppm; nothing runs {} after the last acknowledgement",
            time(terms.lease_ms),
            time(terms.heartbeat_ms),
            time(terms.kill_ms),
            time(terms.margin_ms),
            terms.drift_ppm,
            time(terms.wait_ms)
        )
    };
    let fading: Vec<String> = settings.lease_terms_fading.iter().map(terms).collect();
    let brake = settings.brake.unwrap_or_default();
    let brake = match brake.enabled {
        true => format!(
            "stops fencing when at least {} nodes and {} % of all are silent; resumes {} after the last one, at the latest after {}",
            brake.nodes_min,
            brake.percent,
            time(brake.quiet_ms),
            time(brake.longest_ms)
        ),
        false => "off".to_owned(),
    };
    let plain = PLAIN_SETTINGS.iter().map(|setting| (setting.label, shown_value(setting, settings)));
    let rows = [
        ("lease profile", profile),
        ("lease terms", settings.lease_terms.as_ref().map(terms).unwrap_or_default()),
        ("older terms still in use", fading.join("\n")),
        (
            "slower failover",
            match &settings.multi_mount_protected_storages[..] {
                [] => String::new(),
                names => {
                    format!("containers on {}: about 45 s more, because of multi-mount protection", names.join(", "))
                }
            },
        ),
        ("brake", brake),
        ("probes", probes(&settings.health.unwrap_or_default())),
        ("budgets", settings.budgets.iter().map(budgets).collect::<Vec<_>>().join("\n")),
    ];
    facts(&rows.into_iter().chain(plain).collect::<Vec<_>>())
}

/// The flags of the plain settings, one for each row of [`PLAIN_SETTINGS`]. Holds the request that they make.
#[derive(Default)]
struct Plain(v1::UpdateSettingsRequest);

impl Args for Plain {
    fn augment_args(command: Command) -> Command {
        command.args(PLAIN_SETTINGS.iter().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Plain::augment_args(command)
    }
}

impl FromArgMatches for Plain {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Plain, clap::Error> {
        let mut plain = Plain::default();
        plain.update_from_arg_matches(matches)?;
        Ok(plain)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for setting in PLAIN_SETTINGS {
            let value = match setting.unit {
                Unit::Switch(..) => matches.get_one::<Switch>(setting.flag).map(|it| u64::from(*it == Switch::On)),
                _ => matches.get_one::<u64>(setting.flag).copied(),
            };
            if let Some(value) = value {
                (setting.set)(&mut self.0, value);
            }
        }
        Ok(())
    }
}

fn flag(setting: &'static PlainSetting) -> Arg {
    let flag = Arg::new(setting.flag).long(setting.flag).help(setting.help).conflicts_with("stale");
    match setting.unit {
        Unit::Time => flag.value_name("TIME").value_parser(args::millis),
        Unit::Count { name, from, to, .. } => {
            flag.value_name(name).value_parser(clap::value_parser!(u64).range(u64::from(from)..=u64::from(to)))
        }
        Unit::Switch(..) => flag.value_parser(clap::value_parser!(Switch)),
        Unit::Bytes => flag.value_name("SIZE").value_parser(args::bytes),
        Unit::Cores => flag.value_name("CORES").value_parser(args::cpu_millis),
    }
}

fn shown_value(setting: &PlainSetting, settings: &v1::Settings) -> String {
    let value = (setting.get)(settings);
    if setting.unit == Unit::Time { time(value) } else { setting.unit.told(value) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_are_not_given_stay() {
        let brake = v1::BrakeSettings { enabled: true, nodes_min: 3, percent: 30, quiet_ms: 7, longest_ms: 9 };
        let now = v1::Settings { brake: Some(brake), ..v1::Settings::default() };
        assert_eq!(Settings::default().request(&now), None);
        let request = Settings { brake_percent: Some(50), ..Settings::default() }.request(&now).expect("a change");
        assert_eq!(request.brake, Some(v1::BrakeSettings { percent: 50, ..brake }));
        assert_eq!((request.lease_profile, request.handovers), (None, None));
    }
}
