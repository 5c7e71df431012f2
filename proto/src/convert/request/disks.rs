//! Requests about shared disks, and the disks in a container's spec. `apply` checks limits and paths.

use std::sync::Arc;

use cluster::command::DiskCommand;
use cluster::{Backing, Command, Disk, DiskClaim, DiskMode, DiskOperation, DiskSpec, DiskUse, State};

use super::{container, storage, unset_or};
use crate::convert::disk::argv;
use crate::convert::{ConvertError, Result, name, required, same_variants};
use crate::v1;

same_variants! {
    DiskMode = v1::DiskMode { OneWriter, Readers, PassThrough }
    DiskClaim = v1::DiskClaim { Auto, Asked }
}

/// Returns the disk of that name.
pub fn disk<'s>(state: &'s State, field: &str, text: &str) -> Result<&'s Arc<Disk>> {
    state.disk(&name(field, text)?).ok_or_else(|| {
        ConvertError::not_found(field, format!("there is no shared disk {text}"))
            .hint("`quoratectl disk list` shows them")
    })
}

/// Returns the command that `make` makes of a definition.
pub(super) fn define(
    state: &State,
    said: Option<v1::Disk>,
    make: impl FnOnce(Arc<DiskSpec>) -> DiskCommand,
) -> Result<Command> {
    let said = required("disk", said)?;
    let command =
        || Ok(Command::Disk { disk: name("name", &said.name)?, command: make(Arc::new(spec(state, &said)?)) });
    command().map_err(|error: ConvertError| error.under("disk"))
}

fn spec(state: &State, said: &v1::Disk) -> Result<DiskSpec> {
    let backing = match (said.device.as_str(), said.storage.as_str(), said.size_bytes) {
        ("", "", _) => return Err(ConvertError::missing("storage").hint("give a storage and a size, or a device")),
        ("", _, 0) => return Err(ConvertError::missing("size_bytes")),
        ("", of, bytes) => Backing::Image { storage: storage(state, "storage", of)?.name.clone(), bytes },
        (path, "", 0) => Backing::Device { path: path.into() },
        _ => return Err(ConvertError::invalid("device", "a disk has a storage and a size, or a device, not both")),
    };
    let mode = unset_or::<v1::DiskMode, _>("mode", said.mode, DiskMode::default())?;
    Ok(DiskSpec { backing, mode, together: said.together })
}

/// `format` lies beside the disk in its request, and all other fields within it.
pub(super) fn create_path(field: &str) -> String {
    if field == "format" { field.to_owned() } else { format!("disk.{field}") }
}

pub(super) fn about(state: &State, of: &str, command: DiskCommand) -> Result<Command> {
    Ok(Command::Disk { disk: disk(state, "disk", of)?.name.clone(), command })
}

pub(super) fn moved(state: &State, said: &v1::MoveDiskRequest) -> Result<Command> {
    let to = (!said.to.is_empty()).then(|| container(state, "to", &said.to).map(|it| it.id)).transpose()?;
    about(state, &said.disk, DiskCommand::Move { to, now: said.now })
}

pub(super) fn job(state: &State, of: &str, operation: DiskOperation, snapshot: &str) -> Result<Command> {
    about(state, of, DiskCommand::BeginJob { operation, snapshot: name("snapshot", snapshot)? })
}

/// Reads the disks in a container's spec.
pub(in crate::convert) fn parts(state: &State, said: Vec<v1::DiskUse>) -> Result<Arc<[DiskUse]>> {
    let part = |it: v1::DiskUse| {
        let wrong = |rank| ConvertError::invalid("rank", format!("{rank} is not between 1 and 100"));
        Ok(DiskUse {
            disk: disk(state, "name", &it.name)?.name.clone(),
            // People end folders with a slash.
            path: if it.path.len() > 1 { it.path.trim_end_matches('/') } else { &it.path }.into(),
            rank: it.rank.map_or(Ok(DiskUse::RANK), |rank| u8::try_from(rank).map_err(|_| wrong(rank)))?,
            claim: unset_or::<v1::DiskClaim, _>("claim", it.claim, DiskClaim::default())?,
            up: argv(it.up),
            down: argv(it.down),
        })
    };
    let placed = |(place, it)| part(it).map_err(|error: ConvertError| error.under(&format!("disks[{place}]")));
    said.into_iter().enumerate().map(placed).collect()
}
