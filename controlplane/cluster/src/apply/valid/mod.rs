//! Limits on every field of a command. A refusal names the field and what is allowed. Rules that depend on the rest of
//! the state are elsewhere, except that owners and application templates must exist.

mod backups;
mod notifications;
mod container;
mod node_report;
mod settings;

pub use backups::{backup_id, repository};
pub(super) use backups::{fault, schedule, stored_fault, work};
pub use container::health;
pub(super) use container::{failover, resources, spec};
pub(super) use node_report::{facts, receiver, report, tidied};
pub(super) use notifications::{channel, ping_every};
pub(super) use settings::settings;

use std::collections::BTreeMap;

use super::{Rejected, invalid};
use crate::command::{RefusalText, reworded};
use crate::model::failures::Budget;
use crate::model::lease::LeaseTerms;
use crate::model::member::{self, ADDRESSES_PER_MEMBER_MAX};
use crate::model::reason::{StoredReason, Words as _};
use crate::model::template::{PLAIN_HTTP, TemplateDefaults};
use crate::model::time::Span;

const KIB: usize = 1 << 10;
/// Maximum size of all arguments, of all environment variables and of all annotations of a container, because they
/// become part of a log entry.
const TEXT_MAX: usize = 64 * KIB;
/// Maximum length of a list of texts.
pub(super) const ITEMS_MAX: usize = 1_024;
/// A smaller value is a wrong unit: nobody means 512 bytes.
const MEMORY_MIN: u64 = 1 << 20;
/// A smaller file system has no room for its journal, and not every share can hold a larger file.
const AREA_MIN: u64 = 64 << 20;
const AREA_MAX: u64 = 8 << 40;
/// Limits the memory for restarts, because the time of each is kept.
const RESTARTS_MAX: u32 = 100;
const BUDGET_PERIOD_MAX: Span = Span::seconds(30 * 24 * 60 * 60);
/// More frequent probes are a load, not a check.
const PACE_MIN: Span = Span::millis(100);
const GRACE_MAX: Span = Span::seconds(60 * 60);
const LABELS_MAX: usize = 64;
const KEY_MAX: usize = 253;
const LABEL_VALUE_MAX: usize = 255;
/// Maximum length of a line of text.
const LINE_MAX: usize = 4 * KIB;

/// Checks the size of a volume that is a file system of its own.
pub(super) fn area(field: &'static str, bytes: u64) -> Result<(), Rejected> {
    match bytes {
        0..AREA_MIN => Err(invalid(field, format!("{bytes} is below {AREA_MIN} (64 MiB)"))),
        AREA_MIN..=AREA_MAX => Ok(()),
        _ => Err(invalid(field, format!("{bytes} is above {AREA_MAX} (8 TiB)"))),
    }
}

fn command(command: &[Box<str>]) -> Result<(), Rejected> {
    if command.len() > ITEMS_MAX {
        return Err(invalid("command", format!("{} arguments; at most {ITEMS_MAX} are allowed", command.len())));
    }
    if command.first().is_some_and(|program| program.is_empty()) {
        return Err(invalid(
            "command",
            reworded!("the first word is empty; it must be the program", was "the program's name is empty"),
        ));
    }
    if command.iter().any(|argument| argument.contains('\0')) {
        return Err(invalid(
            "command",
            reworded!("an argument contains a NUL byte, which programs cannot receive", was "an argument holds a NUL"),
        ));
    }
    bounded("command", command.iter().map(|argument| argument.len() + 1).sum())
}

fn environment(environment: &BTreeMap<String, String>) -> Result<(), Rejected> {
    if environment.len() > ITEMS_MAX {
        return Err(invalid(
            "environment",
            format!("{} variables; at most {ITEMS_MAX} are allowed", environment.len()),
        ));
    }
    for (key, value) in environment {
        if key.is_empty() || key.contains(['=', '\0']) {
            return Err(invalid(
                "environment",
                reworded!("{key:?} is not a variable name; a name is not empty and has no `=`", was "{key:?} cannot name a variable"),
            ));
        }
        if value.contains('\0') {
            return Err(invalid(
                "environment",
                reworded!("the value of {key} contains a NUL byte, which programs cannot receive", was "the value of {key} holds a NUL"),
            ));
        }
    }
    bounded("environment", environment.iter().map(|(key, value)| key.len() + value.len() + 2).sum())
}

/// Checks a program to run inside a container, with the same limits as the container's own.
pub fn program(argv: &[Box<str>], variables: &BTreeMap<String, String>, working_dir: &str) -> Result<(), Rejected> {
    if argv.is_empty() {
        return Err(invalid("command", "there is no program to run"));
    }
    command(argv)?;
    environment(variables)?;
    absolute(working_dir)
}

/// Checks an image reference: one word, and not a path.
pub(super) fn origin(origin: &str) -> Result<(), Rejected> {
    let reference = origin.trim_prefix(PLAIN_HTTP);
    match origin.len() <= LINE_MAX && origin.bytes().all(|it| it.is_ascii_graphic()) && !reference.starts_with('/') {
        true => Ok(()),
        false => Err(invalid(
            "origin",
            reworded!("{origin:?} is not an image reference; write it as host/name@sha256:…", was "{origin:?} names no image of a registry, as host/name@sha256:…"),
        )),
    }
}

/// Checks an architecture: one short word, as kernels name it.
pub(super) fn architecture(name: &str) -> Result<(), Rejected> {
    let fits = name.len() <= 32 && name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_');
    let problem = || {
        invalid(
            "architecture",
            reworded!("{name:?} is not an architecture; give the output of `uname -m`, for example x86_64", was "{name:?} is none, as `uname -m` prints it"),
        )
    };
    if fits { Ok(()) } else { Err(problem()) }
}

/// The same limits as for a container's own command.
pub(super) fn template_defaults(defaults: &TemplateDefaults) -> Result<(), Rejected> {
    command(&defaults.command)?;
    environment(&defaults.environment)?;
    user_and_signal(&defaults.user, defaults.stop_signal)?;
    absolute(&defaults.working_dir)
}

fn user_and_signal(user: &str, stop_signal: u32) -> Result<(), Rejected> {
    const USER_BYTES: usize = 256;
    const SIGRTMAX: u32 = 64;
    let is_name =
        |word: &str| !word.is_empty() && !word.contains(|it: char| it == ':' || it.is_control() || it.is_whitespace());
    if user.len() > USER_BYTES || !user.is_empty() && !user.splitn(2, ':').all(is_name) {
        return Err(invalid("user", "give a user, or a user and a group, by name or number: www-data or 33:33"));
    }
    if stop_signal > SIGRTMAX {
        return Err(invalid("stop_signal", format!("{stop_signal} is above {SIGRTMAX}")));
    }
    Ok(())
}

fn absolute(working_dir: &str) -> Result<(), Rejected> {
    path("working_dir", working_dir)?;
    match working_dir.is_empty() || working_dir.starts_with('/') {
        true => Ok(()),
        false => Err(invalid("working_dir", format!("{working_dir:?} is not absolute"))),
    }
}

fn pace(field: &'static str, span: Option<Span>) -> Result<(), Rejected> {
    match span.filter(|span| *span < PACE_MIN || *span > GRACE_MAX) {
        None => Ok(()),
        Some(span) => Err(invalid(
            field,
            RefusalText::worded(|wording| {
                format!("{} is not between {} and 1 hour", span.words(wording), PACE_MIN.words(wording))
            }),
        )),
    }
}

fn failures(field: &'static str, failures: Option<u32>) -> Result<(), Rejected> {
    match failures.filter(|failures| !(1..=100).contains(failures)) {
        None => Ok(()),
        Some(failures) => Err(invalid(field, format!("{failures} is not between 1 and 100"))),
    }
}

/// Checks budgets in the settings, whose parts may be combined with those of other levels.
fn budget(field: &'static str, budget: Budget) -> Result<(), Rejected> {
    let period = budget.period.unwrap_or(BUDGET_PERIOD_MAX);
    let fits = budget.max.unwrap_or(0) <= RESTARTS_MAX && period > Span::ZERO && period <= BUDGET_PERIOD_MAX;
    let problem = reworded!("at most {RESTARTS_MAX} are allowed, in a period longer than 0 and at most 30 days", was "at most {RESTARTS_MAX}, in a period of at most 30 days and not of nothing");
    if fits { Ok(()) } else { Err(invalid(field, problem)) }
}

pub(super) fn annotations(annotations: &BTreeMap<String, String>) -> Result<(), Rejected> {
    if annotations.len() > ITEMS_MAX {
        return Err(invalid("annotations", format!("{} keys; at most {ITEMS_MAX} are allowed", annotations.len())));
    }
    annotations.keys().try_for_each(|name| key("annotations", name))?;
    bounded("annotations", annotations.iter().map(|(key, value)| key.len() + value.len()).sum())
}

pub(super) fn labels(labels: &BTreeMap<String, String>) -> Result<(), Rejected> {
    if labels.len() > LABELS_MAX {
        return Err(invalid("labels", format!("{} labels; at most {LABELS_MAX} are allowed", labels.len())));
    }
    for (name, value) in labels {
        key("labels", name)?;
        line("labels", value, LABEL_VALUE_MAX)?;
    }
    Ok(())
}

pub(super) fn failure_domain(domain: &str) -> Result<(), Rejected> {
    line("failure_domain", domain, LABEL_VALUE_MAX)
}

pub(super) fn reason(reason: &str) -> Result<(), Rejected> {
    line("reason", reason, LINE_MAX)
}

/// A reason that is no sentence comes from the leader, which has made the words of nodes fit. Its wording must decide nothing.
pub(super) fn stored_reason(stored: &StoredReason) -> Result<(), Rejected> {
    stored.sentence().map_or(Ok(()), reason)
}

pub(super) fn version(version: &str) -> Result<(), Rejected> {
    line("version", version, KEY_MAX)
}

/// Checks `host:port` as far as possible without a lookup.
pub(super) fn address(field: &'static str, address: &str) -> Result<(), Rejected> {
    line(field, address, KEY_MAX + 6)?;
    let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
    match port {
        Some(Ok(port)) if port > 0 => Ok(()),
        _ => Err(invalid(field, format!("{address:?} is not host:port"))),
    }
}

/// Checks the addresses of one machine, separated by commas.
pub(super) fn addresses(field: &'static str, addresses: &str) -> Result<(), Rejected> {
    let all: Vec<&str> = member::addresses(addresses).collect();
    if all.len() > ADDRESSES_PER_MEMBER_MAX {
        return Err(invalid(field, format!("{} addresses; at most {ADDRESSES_PER_MEMBER_MAX} are allowed", all.len())));
    }
    if let Some(twice) = all.iter().enumerate().find_map(|(at, address)| all[..at].contains(address).then_some(address))
    {
        return Err(invalid(field, format!("{twice} is named twice")));
    }
    all.into_iter().try_for_each(|one| address(field, one))
}

/// Checks a digest as registries write it; may be empty.
pub(super) fn digest(digest: &str) -> Result<(), Rejected> {
    let sound = digest.is_empty()
        || digest
            .strip_prefix("sha256:")
            .is_some_and(|hex| hex.len() == 64 && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')));
    if sound { Ok(()) } else { Err(invalid("digest", format!("{digest:?} is not sha256: and 64 hexadecimal digits"))) }
}

/// Checks a path: no `..`, and no characters that a terminal or shell would interpret.
pub(super) fn path(field: &'static str, path: &str) -> Result<(), Rejected> {
    line(field, path, LINE_MAX)?;
    if path.split('/').any(|part| part == "..") {
        return Err(invalid(field, format!("{path:?} leaves its directory")));
    }
    Ok(())
}

pub(super) fn terms(terms: LeaseTerms) -> Result<(), Rejected> {
    let LeaseTerms { lease, heartbeat, kill, margin, drift_ppm } = terms;
    let check = |holds: bool, field, problem: &str| if holds { Ok(()) } else { Err(invalid(field, problem)) };
    check(lease >= Span::millis(200) && lease <= Span::seconds(120), "terms.lease", "must lie within 0.2 s and 120 s")?;
    check(heartbeat >= Span::millis(20), "terms.heartbeat", "must be at least 20 ms")?;
    check(heartbeat * 2 <= lease, "terms.heartbeat", "a lease must outlive two heartbeats")?;
    check(kill <= Span::seconds(120), "terms.kill", "must be at most 120 s")?;
    if kill == Span::ZERO {
        let problem = reworded!(
            "must be longer than 0, because killing all containers takes time",
            was "ending everything takes time"
        );
        return Err(invalid("terms.kill", problem));
    }
    check(margin <= Span::seconds(10), "terms.margin", "must be at most 10 s")?;
    check(drift_ppm <= 100_000, "terms.drift_ppm", "must be at most 100000 (10 %)")
}

fn key(field: &'static str, key: &str) -> Result<(), Rejected> {
    if key.is_empty() {
        return Err(invalid(field, "a key is empty"));
    }
    line(field, key, KEY_MAX)
}

/// Checks a line of text: no control characters, and none that change the writing direction.
fn line(field: &'static str, text: &str, bytes_max: usize) -> Result<(), Rejected> {
    if text.len() > bytes_max {
        return Err(invalid(field, format!("{} bytes; at most {bytes_max} are allowed", text.len())));
    }
    let hidden = |c: char| {
        c.is_control() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    match text.chars().find(|c| hidden(*c)) {
        Some(bad) => Err(invalid(field, format!("{bad:?} is not allowed"))),
        None => Ok(()),
    }
}

fn bounded(field: &'static str, bytes: usize) -> Result<(), Rejected> {
    if bytes > TEXT_MAX {
        return Err(invalid(field, format!("{bytes} bytes in all; at most {TEXT_MAX} are allowed")));
    }
    Ok(())
}
