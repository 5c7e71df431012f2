//! `container set`: lays options over the definition of a container.

use anyhow::{Context, Result, bail, ensure};
use clap::{Arg, Args};
use prost::Message as _;
use prost_reflect::{DynamicMessage, MapKey, ReflectMessage as _, Value};
use proto::manifest::short_key;
use proto::v1;

use super::{display, get, running, usage};

use crate::args;
use crate::commands::network::name_by_address;
use crate::commands::spec::Options;
use crate::commands::storage_facts::grows_at_once;
use crate::commands::template;
use crate::errors::CliError;
use crate::output::memory;
use crate::session::Session;

const SPEC: &str = "quorate.v1.ContainerSpec";
/// Keys that the cluster keeps when they are left out.
const ALWAYS_SET: [&str; 6] = ["name", "template", "storage", "resources", "privileges", "onQuorumLoss"];

/// Keys that the cluster keeps too, unless they are given with an empty value.
const KEPT_UNLESS_EMPTY: [&str; 3] = ["protected", "user", "stopSignal"];

#[derive(Args)]
#[command(
    mut_args(without_default),
    after_help = "An option that may be repeated replaces its whole list, but --env and --annotation add. Memory, CPU and the \
                  rules of placement change at once; the answer names what waits for the next start.\n\n\
                  Example: quoratectl container set web --memory 2G --add-network dmz"
)]
pub struct Set {
    /// Name of the container, or @ID
    container: String,
    /// Network to attach it to in addition, as for --network; may be repeated
    #[arg(long, value_name = "NAME[=ADDRESS]", value_parser = args::attachment, conflicts_with = "networks")]
    add_network: Vec<v1::NetworkAttachment>,
    /// Network to detach it from; may be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "networks")]
    remove_network: Vec<String>,
    /// Key of a manifest that gets its default again, for example ports or environment.DEBUG; may be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Allow other templates after it has run; it loses every file that it has never changed
    #[arg(long)]
    change_template: bool,
    /// Restart it if a change needs that
    #[arg(long)]
    now: bool,
    /// With --now: wait until it runs with the change
    #[arg(long, requires = "now")]
    wait: bool,
    /// Show what would change, and change nothing
    #[arg(long, alias = "dry-run", conflicts_with = "wait")]
    plan: bool,
    #[command(flatten)]
    options: Options,
}

/// Defaults are for new containers only.
fn without_default(arg: Arg) -> Arg {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    arg.help(help.split(" [default:").next().unwrap_or_default().to_owned())
}

pub async fn run(session: &Session, asked: Set) -> Result<()> {
    let Set { container, mut add_network, remove_network, unset, change_template, now, wait, plan, options } = asked;
    let mut given = options.message()?;
    let v1::Resources { cpu_millis, memory_bytes } = given.resources.take().unwrap_or_default();
    let [cpu_millis, memory_bytes] = [cpu_millis, memory_bytes].map(|it| Some(it).filter(|it| *it > 0));
    let limits = cpu_millis.or(memory_bytes).map(|_| v1::SetResourcesRequest {
        request_id: String::new(),
        container: container.clone(),
        cpu_millis,
        memory_bytes,
    });
    let doing = format!("set the memory and CPU of {container}");
    if given == v1::ContainerSpec::default()
        && add_network.is_empty()
        && remove_network.is_empty()
        && unset.is_empty()
        && !plan
    {
        let limits = limits.ok_or_else(|| CliError::usage("nothing is to be changed; --help lists the options"))?;
        return session.change(limits, &doing, &format!("{container} has its new limits")).await;
    }
    given.template = template::resolve(session, &given.template, &[]).await?;
    name_by_address(session, &mut given.networks).await?;
    name_by_address(session, &mut add_network).await?;
    let there = get(session, &container).await?;
    let before = there.spec.clone().unwrap_or_default();
    if given.disk_bytes > 0
        && let size = size_in_force(session, &there).await?
        && given.disk_bytes < size
    {
        let text = format!("the disk of {container} has {}, and cannot shrink", memory(size));
        bail!(CliError::refused(
            text,
            "`quoratectl container move --storage NAME --disk SIZE` copies it to a smaller one"
        ));
    }
    let kept = without(&before, &unset)?;
    super::attachments::keep_options(&mut given.networks, &kept.networks);
    let mut spec = overlaid(&kept, &given);
    for network in &remove_network {
        let is_attached = spec.networks.iter().any(|it| it.network == *network);
        ensure!(
            is_attached,
            CliError::missing(
                format!("{container} is not attached to {network}"),
                format!("`quoratectl container show {container}` shows its networks")
            )
        );
    }
    spec.networks = super::attachments::changed(spec.networks, &remove_network, add_network);
    let is_program = !spec.command.is_empty() && spec.privileges() != v1::Privileges::System;
    if !is_program && before.ssh_keys.iter().any(|key| !spec.ssh_keys.contains(key)) {
        eprintln!("note: earlier SSH keys work until you remove them from /root/.ssh/authorized_keys inside");
    }
    if plan {
        let resources =
            Some(v1::Resources { cpu_millis: cpu_millis.unwrap_or(0), memory_bytes: memory_bytes.unwrap_or(0) });
        let how = v1::PlanManifestRequest { restart: now, change_template, ..Default::default() };
        return show_plan(session, overlaid(&spec, &v1::ContainerSpec { resources, ..Default::default() }), how).await;
    }
    let request = v1::ApplyContainerRequest {
        spec: Some(spec),
        restart: now,
        change_template,
        if_revision: Some(there.revision),
        ..Default::default()
    };
    let reply = session.client.ask(request).await.with_context(|| format!("change {container}"))?;
    let mut change = v1::Change { revision: reply.revision, changed: reply.changed, ..Default::default() };
    if let Some(limits) = limits {
        let limited = session.order(limits, &format!("the rest is changed, but {doing}")).await?;
        change = v1::Change { changed: limited.changed.max(change.changed), ..limited };
    }
    if wait
        && let after = get(session, &container).await?
        && after.desired() == v1::DesiredState::Running
    {
        running(session, &container, &container, (reply.revision, after.epoch + u64::from(after.runs_as.is_some())))
            .await?;
    }
    let mut after = if now { v1::Container::default() } else { get(session, &container).await? };
    display::count_growth_as_done(session, &mut after).await;
    let awaited = display::awaited(&after);
    session.print("Change", &change, || {
        let is = if change.changed == Some(false) { "already has these settings" } else { "is changed" };
        let later: String = awaited.lines().map(|line| format!("\nat its next start: {line}")).collect();
        format!("{container} {is}{}{later}", session.revision_note(change.revision))
    });
    Ok(())
}

/// Returns the size that its volume has, which a definition that waits for the next start does not tell.
async fn size_in_force(session: &Session, container: &v1::Container) -> Result<u64> {
    use v1::storage::Kind;
    let spec = container.runs_as.clone().or(container.spec.clone()).unwrap_or_default();
    let measured = usage::volume(session, &spec.name).await.filter(|it| !it.is_shared).map(|it| it.bytes);
    let defined = match (&container.mirror, measured) {
        (Some(mirror), _) => mirror.size_bytes,
        _ if container.epoch == 0 => 0,
        // A file system is smaller than its volume, but never by half.
        (_, Some(bytes)) if spec.disk_bytes > 2 * bytes => bytes,
        _ if spec.disk_bytes > 0 => spec.disk_bytes,
        _ => {
            let request = v1::GetStorageRequest { storage: spec.storage, ..Default::default() };
            match session.client.ask(request).await.context("read its storage")?.storage.and_then(|it| it.kind) {
                Some(Kind::Loop(it)) => it.size_bytes,
                Some(Kind::Rbd(it)) => it.size_bytes,
                Some(Kind::San(it)) => it.size_bytes,
                _ => 0,
            }
        }
    };
    Ok(defined.max(measured.unwrap_or(0)))
}

async fn show_plan(session: &Session, spec: v1::ContainerSpec, how: v1::PlanManifestRequest) -> Result<()> {
    let (doing, storage, restart) = (format!("plan to change {}", spec.name), spec.storage.clone(), how.restart);
    let manifest = Some(v1::Manifest { containers: vec![spec], ..Default::default() });
    let reply = session.client.ask(v1::PlanManifestRequest { manifest, ..how }).await.context(doing)?;
    let change = reply.changes.first().cloned().unwrap_or_default();
    if let Some(problem) = change.problem {
        bail!(CliError::refused(problem.message, problem.hint));
    }
    let is_size = |it: &v1::FieldChange| it.field == "disk_bytes";
    let grows = change.fields.iter().any(is_size) && grows_at_once(session, &storage).await;
    let line = |it: &v1::FieldChange| {
        let is_immediate = it.field.starts_with("resources") || (grows && is_size(it));
        let when = match it.awaits_start && !is_immediate {
            true if restart => "by a restart",
            true => "at its next start",
            false => "at once",
        };
        format!("{when}: {}\n", crate::manifest::difference(SPEC, &it.field, &it.before, &it.after))
    };
    session.print("PlanManifestReply", &reply, || {
        change.fields.iter().map(line).collect::<String>() + "nothing was changed"
    });
    Ok(())
}

fn dynamic(spec: &v1::ContainerSpec) -> DynamicMessage {
    DynamicMessage::decode(proto::rest::message(SPEC), &*spec.encode_to_vec()).expect("it is that message")
}

/// Returns `base` with every value that `given` has. Lists are replaced, and maps are joined.
pub fn overlaid(base: &v1::ContainerSpec, given: &v1::ContainerSpec) -> v1::ContainerSpec {
    fn lay(base: &mut DynamicMessage, given: &DynamicMessage) {
        for (field, value) in given.fields() {
            match (base.get_field_mut(&field), value) {
                (Value::Message(base), Value::Message(given)) => lay(base, given),
                (Value::Map(base), Value::Map(given)) => base.extend(given.clone()),
                (base, given) => *base = given.clone(),
            }
        }
    }
    let mut spec = dynamic(base);
    lay(&mut spec, &dynamic(given));
    spec.transcode_to().expect("it is that message")
}

/// Returns `spec` without the values under these keys of a manifest.
fn without(spec: &v1::ContainerSpec, keys: &[String]) -> Result<v1::ContainerSpec, CliError> {
    let mut spec = dynamic(spec);
    for key in keys {
        let (name, entry) = key.split_once('.').map_or((key.as_str(), None), |(name, entry)| (name, Some(entry)));
        let fields: Vec<_> = spec.descriptor().fields().filter(|it| !ALWAYS_SET.contains(&it.json_name())).collect();
        let named = fields
            .iter()
            .find(|it| it.json_name() == name || it.name() == name || short_key(it).as_deref() == Some(name));
        let Some(field) = named.filter(|field| entry.is_none() || field.is_map()) else {
            let known: Vec<&str> = fields.iter().map(|it| it.json_name()).collect();
            return Err(CliError::usage(format!("--unset {key}: the keys that can be unset are {}", known.join(", "))));
        };
        match (entry, spec.get_field_mut(field)) {
            (Some(entry), Value::Map(map)) => drop(map.remove(&MapKey::String(entry.to_owned()))),
            // Only an empty message removes the wishes for backups.
            (_, Value::Message(inner)) => inner.clear(),
            _ if KEPT_UNLESS_EMPTY.contains(&field.json_name()) => spec.set_field(field, field.default_value()),
            _ => spec.clear_field(field),
        }
    }
    Ok(spec.transcode_to().expect("it is that message"))
}
