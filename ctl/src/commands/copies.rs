//! `storage verify` and `storage repair`: compare the two copies of mirrored volumes, and choose between them.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use proto::v1;

use crate::errors::CliError;
use crate::output::utc;
use crate::session::{Awaited, Session, WaitStatus};

/// Time for which a verification is waited for, unless `--timeout` is given.
const VERIFIED_WITHIN: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Args)]
#[command(group = clap::ArgGroup::new("volumes").required(true))]
pub struct Verify {
    /// Verify every volume of this storage
    #[arg(group = "volumes")]
    storage: Option<String>,
    /// Verify the volume of this container
    #[arg(long, value_name = "NAME", group = "volumes")]
    container: Option<String>,
    /// Verify this shared disk
    #[arg(long, value_name = "NAME", group = "volumes")]
    disk: Option<String>,
    /// Return at once; `quoratectl storage show` has the result later
    #[arg(long)]
    no_wait: bool,
}

#[derive(Args)]
#[command(group = clap::ArgGroup::new("volume").required(true))]
pub struct Repair {
    /// Repair the volume of this container
    #[arg(long, value_name = "NAME", group = "volume")]
    container: Option<String>,
    /// Repair this shared disk
    #[arg(long, value_name = "NAME", group = "volume")]
    disk: Option<String>,
    /// Keep the version of this node
    #[arg(long, value_name = "NODE")]
    keep: String,
    /// Keep that copy even if it has lost data; blocks that it cannot read become zeros
    #[arg(long)]
    accept_data_loss: bool,
}

pub fn name_of(mirror: &v1::Mirror) -> String {
    if mirror.disk.is_empty() { mirror.container.clone() } else { format!("disk {}", mirror.disk) }
}

/// Describes the last verification of a mirror, and one that is under way.
pub fn verified(mirror: &v1::Mirror) -> String {
    let last = match (mirror.verified_unix_ms, mirror.damage.as_str()) {
        (0, "") => "not yet".to_owned(),
        (0, damage) => damage.to_owned(),
        (at, "") => format!("{}, no damage is known", utc(at)),
        (at, damage) => format!("{}, {damage}", utc(at)),
    };
    let next = if mirror.verifying.is_empty() { String::new() } else { format!("; next: {}", mirror.verifying) };
    format!("{}: {last}{next}", name_of(mirror))
}

pub(super) async fn storage(session: &Session, name: &str) -> Result<v1::Storage> {
    let request = v1::GetStorageRequest { storage: name.to_owned(), ..Default::default() };
    Ok(session.client.ask(request).await.with_context(|| format!("show storage {name}"))?.storage.unwrap_or_default())
}

/// Returns the mirrors that the command names.
async fn chosen(session: &Session, asked: &Verify) -> Result<Vec<v1::Mirror>> {
    let (name, mirrors) = match (&asked.storage, &asked.container) {
        (Some(name), _) => (format!("storage {name}"), storage(session, name).await?.mirrors),
        (_, Some(name)) => {
            let request = v1::GetContainerRequest { container: name.clone(), ..Default::default() };
            let reply = session.client.ask(request).await.with_context(|| format!("show {name}"))?;
            (name.clone(), reply.container.and_then(|it| it.mirror).into_iter().collect())
        }
        _ => {
            let name = asked.disk.clone().unwrap_or_default();
            let request = v1::GetDiskRequest { disk: name.clone(), ..Default::default() };
            let reply = session.client.ask(request).await.with_context(|| format!("show disk {name}"))?;
            (format!("disk {name}"), reply.disk.and_then(|it| it.mirror).into_iter().collect())
        }
    };
    if mirrors.is_empty() {
        bail!(CliError::usage(format!("{name} has no mirrored copies to verify")));
    }
    Ok(mirrors)
}

/// Errs if a volume is damaged or could not be verified. That holds up none of the others.
pub async fn verify(session: &Session, asked: Verify) -> Result<()> {
    let request = async |container: String, disk: String| {
        let doing = format!("verify {container}{disk}");
        session.client.ask(v1::VerifyCopiesRequest { request_id: String::new(), container, disk }).await.context(doing)
    };
    let (mut refusal, mut from) = (None, 0);
    if asked.storage.is_none() {
        from = request(asked.container.clone().unwrap_or_default(), asked.disk.clone().unwrap_or_default())
            .await?
            .revision;
    }
    let all = chosen(session, &asked).await?;
    // A port stays with its volume through a rename.
    let (name, mut ports) = (&all[0].storage, all.iter().map(|mirror| mirror.port).collect::<Vec<_>>());
    for mirror in all.iter().filter(|_| asked.storage.is_some()) {
        match request(mirror.container.clone(), mirror.disk.clone()).await {
            Ok(change) => from = change.revision,
            Err(error) => {
                ports.retain(|port| *port != mirror.port);
                refusal = refusal.or(Some(error));
            }
        }
    }
    let awaited = Awaited {
        what: "waiting for the verification".to_owned(),
        next: format!("it goes on; `quoratectl storage show {name}` shows the result"),
        patience: VERIFIED_WITHIN,
        from,
        about: v1::EventFilter::default(),
    };
    let look = async || {
        let mut storage = storage(session, name).await?;
        storage.mirrors.retain(|mirror| ports.contains(&mirror.port));
        anyhow::Ok(storage)
    };
    let ended = session.until(awaited, async || {
        let storage = look().await?;
        Ok(match storage.mirrors.iter().find(|mirror| !mirror.verifying.is_empty()) {
            Some(open) => WaitStatus::NotYet(format!("{}: {}", name_of(open), open.verifying)),
            None => WaitStatus::Reached(storage),
        })
    });
    let storage = if asked.no_wait { look().await? } else { ended.await? };
    if !ports.is_empty() {
        session.print("Storage", &storage, || storage.mirrors.iter().map(verified).collect::<Vec<_>>().join("\n"));
    }
    let damaged: Vec<String> = storage.mirrors.iter().filter(|it| !it.damage.is_empty()).map(name_of).collect();
    if damaged.is_empty() || asked.no_wait {
        return refusal.map_or(Ok(()), Err);
    }
    let refused = refusal.map(|refusal| format!("; {refusal:#}")).unwrap_or_default();
    bail!("damage was found in {}{refused}", damaged.join(", "))
}

pub async fn repair(session: &Session, Repair { container, disk, keep, accept_data_loss }: Repair) -> Result<()> {
    let (container, disk) = (container.unwrap_or_default(), disk.unwrap_or_default());
    let doing = format!("repair {container}{disk}");
    let done = format!("{container}{disk} keeps its copy on {keep}; the other copy is being rebuilt");
    let request = v1::RepairCopiesRequest { request_id: String::new(), container, disk, keep, accept_data_loss };
    session.change(request, &doing, &done).await
}

/// Describes the copies of a mirror, a line each.
pub fn listed(mirror: Option<&v1::Mirror>) -> String {
    let copies = mirror.iter().flat_map(|mirror| &mirror.copies);
    copies.map(|copy| format!("{}: {}", copy.node, copy.text)).collect::<Vec<_>>().join("\n")
}
