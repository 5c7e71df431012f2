//! Limits on the spec of a container.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::apply::{invalid, not_found};
use crate::command::{Kind, RefusalText, Rejected, about_time, reworded};
use crate::model::container::{
    APART_MAX, ContainerSpec, IO_WEIGHT_MAX, PIDS_MAX_DEFAULT, PIDS_MAX_HIGHEST, PIDS_MAX_LOWEST, SSH_KEYS_MAX,
};
use crate::model::failures::Budget;
use crate::model::health::{HealthPolicy, PROBES_MAX, ProbeKind};
use crate::model::ids::{Name, NodeId};
use crate::model::member;
use crate::model::names::Names;
use crate::model::port::{FORWARDS_MAX, PortForward, Protocol};
use crate::model::privileges::Privileges;
use crate::model::reason::Words as _;
use crate::model::resources::Resources;
use crate::model::template::TemplateKind;
use crate::model::time::Span;
use crate::state::State;

const PRIORITY_MAX: u16 = 1_000;

const STOP_GRACE_MAX: Span = Span::seconds(20 * 60);

const PROBE_TEXT_MAX: usize = 4 * KIB;

const OWNERS_MAX: usize = 10_000;

/// Their paths are mount options, for which the kernel has one page.
const APPLICATION_TEMPLATES_MAX: usize = 16;

pub(in crate::apply) fn spec(state: &State, spec: &ContainerSpec) -> Result<(), Rejected> {
    resources(spec.resources)?;
    command(&spec.command)?;
    environment(&spec.environment)?;
    super::user_and_signal(&spec.user, spec.stop_signal)?;
    let has_command = || spec.templates().filter_map(|it| state.template(it)).any(|it| !it.defaults.command.is_empty());
    if (!spec.user.is_empty() || spec.stop_signal != 0) && spec.command.is_empty() && !has_command() {
        let field = if spec.user.is_empty() { "stop_signal" } else { "user" };
        return Err(invalid(field, "it needs a command; an init runs as root, and gets its own signal"));
    }
    if spec.priority > PRIORITY_MAX {
        return Err(invalid("priority", format!("{} is above {PRIORITY_MAX}", spec.priority)));
    }
    if spec.stop_grace > STOP_GRACE_MAX {
        return Err(invalid(
            "stop_grace",
            RefusalText::worded(|wording| {
                format!("{} is above {}", spec.stop_grace.words(wording), STOP_GRACE_MAX.words(wording))
            }),
        ));
    }
    if spec.io_weight > IO_WEIGHT_MAX {
        return Err(invalid("io_weight", format!("{} is above {IO_WEIGHT_MAX}", spec.io_weight)));
    }
    if spec.pids_max != 0 && !(PIDS_MAX_LOWEST..=PIDS_MAX_HIGHEST).contains(&spec.pids_max) {
        let bounds = format!("{PIDS_MAX_LOWEST} and {PIDS_MAX_HIGHEST}");
        let problem = format!("{} is not between {bounds}; 0 takes {PIDS_MAX_DEFAULT}", spec.pids_max);
        return Err(invalid("pids_max", problem));
    }
    restart(spec.restart.budget)?;
    failover(spec.failover)?;
    health(&spec.health)?;
    ports(state, spec)?;
    apart(spec)?;
    ssh_keys(&spec.ssh_keys)?;
    pause_max(spec.pause_max)?;
    super::backups::backup_spec(&spec.backup)?;
    owners(state, spec)?;
    privileges(state, spec)?;
    application_templates(state, spec)
}

pub(in crate::apply) fn resources(resources: Resources) -> Result<(), Rejected> {
    let Resources { cpu_millis, memory_bytes } = resources;
    if cpu_millis == 0 {
        return Err(invalid("resources.cpu_millis", "a container needs at least 1 mCPU"));
    }
    if cpu_millis > Resources::LIMIT.cpu_millis {
        return Err(invalid("resources.cpu_millis", format!("{cpu_millis} is above {}", Resources::LIMIT.cpu_millis)));
    }
    if memory_bytes < MEMORY_MIN {
        return Err(invalid("resources.memory_bytes", format!("{memory_bytes} is below {MEMORY_MIN} (1 MiB)")));
    }
    if memory_bytes > Resources::LIMIT.memory_bytes {
        let problem = format!("{memory_bytes} is above {} (1 PiB)", Resources::LIMIT.memory_bytes);
        return Err(invalid("resources.memory_bytes", problem));
    }
    Ok(())
}

/// Checks probes. Each is stored in the log and is work for a node.
pub fn health(policy: &HealthPolicy) -> Result<(), Rejected> {
    if policy.probes.len() > PROBES_MAX {
        return Err(invalid("health.probes", format!("{} are more than {PROBES_MAX}", policy.probes.len())));
    }
    for probe in policy.probes.iter() {
        let what = &probe.what;
        let wrong = match what {
            ProbeKind::Exec { command } if command.first().is_none_or(|program| program.is_empty()) => Some(
                reworded!("{what}: the program is missing; write exec:PROGRAM", was "{what}: a program that is run is named"),
            ),
            ProbeKind::Exec { command } if command.iter().map(|word| word.len()).sum::<usize>() > PROBE_TEXT_MAX => {
                Some(format!("{what}: a command has at most 4 KiB; put more into a script of the container").into())
            }
            ProbeKind::Tcp { port: 0 } | ProbeKind::Http { port: 0, .. } => {
                Some(reworded!("{what}: port 0 does not exist; give 1 to 65535", was "{what}: there is no port 0"))
            }
            ProbeKind::Http { path, .. }
                if !path.starts_with('/')
                    || path.len() > PROBE_TEXT_MAX
                    || !path.bytes().all(|it| it.is_ascii_graphic()) =>
            {
                Some(
                    reworded!("{what}: the path must begin with / and must not contain spaces or characters that a URL escapes", was "{what}: a path begins with / and has neither spaces nor what a URL has to escape"),
                )
            }
            _ => None,
        };
        if let Some(wrong) = wrong {
            return Err(invalid("health.probes", wrong));
        }
        pace("health.probes", probe.every)?;
        pace("health.probes", probe.timeout)?;
    }
    let grace = policy.grace.filter(|grace| *grace > GRACE_MAX);
    grace.map_or(Ok(()), |grace| Err(invalid("health.grace", about_time(grace, "is above 1 hour"))))?;
    failures("health.failures", policy.failures)
}

/// Checks published ports. Each leads to a port of the container, which needs an address for that.
fn ports(state: &State, spec: &ContainerSpec) -> Result<(), Rejected> {
    const FIELD: &str = "ports";
    let ports = &spec.ports;
    if ports.is_empty() {
        return Ok(());
    }
    if spec.networks.is_empty() {
        let problem = reworded!("published ports need an address of the container; attach it to a network (`--network`)", was "it has no address that they could lead to; create it with a network (`--network`)");
        return Err(invalid(FIELD, problem));
    }
    if ports.len() > FORWARDS_MAX {
        return Err(invalid(FIELD, format!("{} ports; at most {FORWARDS_MAX} are allowed", ports.len())));
    }
    if ports.iter().any(|it| it.from.port == 0 || it.to == 0) {
        return Err(invalid(FIELD, reworded!("port 0 does not exist; give 1 to 65535", was "there is no port 0")));
    }
    // A container must not publish a member's port: while the member restarts, its traffic would reach the container.
    let addresses = state.members().flat_map(|member| {
        [&member.peer_address, &member.api_address].map(|address| (&member.name, member::addresses(address)))
    });
    let of_members: BTreeMap<u16, &Name> = addresses
        .flat_map(|(name, addresses)| {
            addresses.filter_map(move |address| Some((address.rsplit_once(':')?.1.parse().ok()?, name)))
        })
        .collect();
    let taken = |it: &PortForward| of_members.get(&it.from.port).filter(|_| it.from.protocol == Protocol::Tcp);
    if let Some((at, name)) = ports.iter().find_map(|it| Some((it.from, taken(it)?))) {
        return Err(invalid(
            FIELD,
            reworded!("port {at} is used by member {name}; publish another port", was "port {at} is that of member {name}; publish another one"),
        ));
    }
    let mut seen = BTreeSet::new();
    match ports.iter().find(|it| !seen.insert(it.from)) {
        Some(twice) => Err(invalid(
            FIELD,
            reworded!("port {} of the node is published twice", was "port {} of the node is named twice", twice.from),
        )),
        None => Ok(()),
    }
}

/// Refusals are stored with their text, so the texts about specs must not change.
pub(in crate::apply) fn failover(budget: Budget) -> Result<(), Rejected> {
    if let Some(max) = budget.max.filter(|max| *max > RESTARTS_MAX) {
        return Err(invalid("failover.max", format!("{max} is above {RESTARTS_MAX}")));
    }
    if budget.period.is_some_and(|period| period == Span::ZERO || period > BUDGET_PERIOD_MAX) {
        return Err(invalid(
            "failover.period",
            reworded!("the period must be longer than 0 and at most 30 days", was "failovers are counted in a period of at most 30 days, not of nothing"),
        ));
    }
    Ok(())
}

fn restart(budget: Budget) -> Result<(), Rejected> {
    if let Some(max) = budget.max.filter(|max| *max > RESTARTS_MAX) {
        return Err(invalid("restart.max", format!("{max} is above {RESTARTS_MAX}")));
    }
    if let Some(period) = budget.period.filter(|period| *period > BUDGET_PERIOD_MAX) {
        return Err(invalid("restart.period", about_time(period, "is above 30 days")));
    }
    if budget.max != Some(0) && budget.period == Some(Span::ZERO) {
        return Err(invalid(
            "restart.period",
            reworded!("the period must be longer than 0", was "restarts are counted in a period; it cannot be zero"),
        ));
    }
    Ok(())
}

fn apart(spec: &ContainerSpec) -> Result<(), Rejected> {
    if spec.apart.len() > APART_MAX {
        return Err(invalid("apart", format!("{} groups; at most {APART_MAX} are allowed", spec.apart.len())));
    }
    let mut groups = BTreeSet::new();
    match spec.apart.iter().find(|apart| !groups.insert(&apart.group)) {
        Some(twice) => Err(invalid("apart", format!("{} is named twice", twice.group))),
        None => Ok(()),
    }
}

/// Owners must exist, none may be named twice, and preferred owners must be possible owners.
fn owners(state: &State, spec: &ContainerSpec) -> Result<(), Rejected> {
    let mut possible = BTreeSet::new();
    for owner in spec.possible_owners.iter() {
        owner_exists(state, "possible_owners", *owner)?;
        if !possible.insert(*owner) {
            return Err(invalid("possible_owners", format!("{} is named twice", state.node_name(*owner))));
        }
    }
    let mut preferred = BTreeSet::new();
    for tier in spec.preferred_owners.iter() {
        if tier.is_empty() {
            return Err(invalid("preferred_owners", "a tier is empty"));
        }
        for owner in tier.iter() {
            owner_exists(state, "preferred_owners", *owner)?;
            if !preferred.insert(*owner) {
                return Err(invalid("preferred_owners", format!("{} is named twice", state.node_name(*owner))));
            }
            if !possible.is_empty() && !possible.contains(owner) {
                let owner = state.node_name(*owner);
                return Err(invalid("preferred_owners", format!("{owner} is preferred but not a possible owner")));
            }
        }
    }
    if possible.len().max(preferred.len()) > OWNERS_MAX {
        return Err(invalid("possible_owners", format!("more than {OWNERS_MAX} owners")));
    }
    Ok(())
}

/// Application templates must exist and be of that kind, and none may be named twice. Checked only if there are any, so
/// that older commands give the same result.
fn application_templates(state: &State, spec: &ContainerSpec) -> Result<(), Rejected> {
    const FIELD: &str = "application_templates";
    let names = &spec.application_templates;
    if names.is_empty() {
        return Ok(());
    }
    if names.len() > APPLICATION_TEMPLATES_MAX {
        let problem = format!("{} templates; at most {APPLICATION_TEMPLATES_MAX} are allowed", names.len());
        return Err(invalid(FIELD, problem));
    }
    if state.template(&spec.template).is_some_and(|template| template.kind == TemplateKind::Application) {
        let problem = reworded!("{} is an application template; name an OS template here, and this one under application_templates", was "{} is an application template; they are laid over one of an OS", spec.template);
        return Err(invalid("template", problem));
    }
    let mut seen = BTreeSet::new();
    for name in names.iter() {
        let template = state.template(name).ok_or_else(|| not_found(Kind::Template, name))?;
        if template.kind != TemplateKind::Application {
            return Err(invalid(
                FIELD,
                reworded!("{name} is an OS template; only application templates can be laid over another", was "{name} is the template of an OS; only those of applications are laid over one"),
            ));
        }
        if template.path.is_empty() {
            return Err(invalid(FIELD, format!("{name} has no files: it was registered without a path")));
        }
        if !seen.insert(name) {
            return Err(invalid(FIELD, format!("{name} is named twice")));
        }
    }
    Ok(())
}

fn owner_exists(state: &State, field: &'static str, owner: NodeId) -> Result<(), Rejected> {
    let is_known = state.node(owner).is_some() || state.has_level(crate::level::RULES) && state.was_removed(owner);
    if is_known { Ok(()) } else { Err(invalid(field, format!("there is no node {owner}"))) }
}

/// Checks that each is one line with a key, perhaps after options. The SSH server inside reads the rest.
fn ssh_keys(keys: &[Box<str>]) -> Result<(), Rejected> {
    if keys.len() > SSH_KEYS_MAX {
        return Err(invalid("ssh_keys", format!("{} keys; at most {SSH_KEYS_MAX} are allowed", keys.len())));
    }
    let is_key = |key: &str| {
        let mut words = key.split_whitespace();
        let is_type = |word: &str| ["ssh-", "ecdsa-", "sk-"].iter().any(|kind| word.starts_with(kind));
        !key.contains(char::is_control) && words.any(is_type) && words.next().is_some()
    };
    if let Some(wrong) = keys.iter().find(|key| !is_key(key)) {
        let begin: String = wrong.chars().take(32).collect();
        return Err(invalid("ssh_keys", format!("{begin:?} is no public key, such as \"ssh-ed25519 AAAA… name\"")));
    }
    bounded("ssh_keys", keys.iter().map(|key| key.len() + 1).sum())
}

fn privileges(state: &State, spec: &ContainerSpec) -> Result<(), Rejected> {
    if spec.fuse && spec.privileges != Privileges::System {
        return Err(invalid("fuse", "needs privileges system: a program may mount nothing"));
    }
    disk(state, spec)
}

fn disk(state: &State, spec: &ContainerSpec) -> Result<(), Rejected> {
    const FIELD: &str = "disk_bytes";
    if spec.disk_bytes == 0 {
        return Ok(());
    }
    let storage = state.storage(&spec.storage);
    // A system gets an image on other storages too, where their file system cannot hold its files.
    let storage = storage.filter(|_| spec.privileges == Privileges::Program);
    if let Some(crate::Storage { kind, .. }) =
        storage.filter(|it| !crate::query::late_writes::gives_images(state, it)).map(|it| &**it)
    {
        let problem = reworded!("storage {} is of kind {}, which cannot limit volumes; use loop, mirror, rbd or san", was "storage {} is of kind {}, which gives areas no size; loop, mirror and rbd do",
            spec.storage,
            kind.word()
        );
        return Err(invalid(FIELD, problem));
    }
    area(FIELD, spec.disk_bytes)
}
/// Checks the limit of a container, which has the same bounds as that of the cluster.
fn pause_max(pause: Span) -> Result<(), Rejected> {
    if pause != Span::ZERO && !(Span::millis(100)..=Span::seconds(10 * 60)).contains(&pause) {
        let problem = about_time(pause, "is not between 0.1 s and ten minutes; 0 takes the limit of the cluster");
        return Err(invalid("pause_max", problem));
    }
    Ok(())
}
