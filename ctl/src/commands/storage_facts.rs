//! Facts about storages that other commands need too: the default one, its place, and how a node finds it.

use anyhow::{Context, Result};
use proto::v1;
use proto::v1::storage::Kind;

use crate::errors::CliError;
use crate::output::{memory, time, word};
use crate::session::Session;

/// A storage with less than this part (1/20) free is shown as nearly full.
const NEARLY_FULL: u64 = 20;

/// Returns the storage to use if none is named: the only shared one, or the only one. Errs with the names of all if
/// there are several.
pub async fn only(session: &Session) -> Result<String> {
    let reply = session.client.ask_all(v1::ListStoragesRequest::default()).await.context("list the storages")?;
    Ok(the_only(&reply.storages)?.to_owned())
}

pub(super) fn the_only(storages: &[v1::Storage]) -> Result<&str, CliError> {
    let is_shared = |storage: &&v1::Storage| !matches!(storage.kind, Some(Kind::Local(_)));
    let shared: Vec<&str> = storages.iter().filter(is_shared).map(|storage| storage.name.as_str()).collect();
    let names: Vec<&str> = storages.iter().map(|storage| storage.name.as_str()).collect();
    match (&shared[..], &names[..]) {
        ([only], _) | ([], [only]) => Ok(only),
        ([], []) => Err(CliError::missing("there is no storage", "`quoratectl storage add` registers one")),
        _ => Err(CliError::usage(format!("there are several storages; name one with --storage: {}", names.join(", ")))),
    }
}

/// Whether volumes on this storage grow while their containers run; `false` if it cannot be read.
pub async fn grows_at_once(session: &Session, storage: &str) -> bool {
    let reply = session.client.ask(v1::GetStorageRequest { storage: storage.to_owned(), ..Default::default() }).await;
    matches!(reply.ok().and_then(|it| it.storage?.kind), Some(Kind::Mirror(_) | Kind::Rbd(_) | Kind::San(_)))
}

/// Returns the free space of a storage: the least that a node reports, and the most if each node has its own disk.
pub fn free(storage: &v1::Storage) -> String {
    let measured = storage.findings.iter().filter(|found| found.bytes_total > 0);
    let Some(least) = measured.clone().min_by_key(|found| found.bytes_free) else { return "-".to_owned() };
    let most = measured.map(|found| found.bytes_free).max().unwrap_or_default();
    match (&storage.kind, memory(least.bytes_free), memory(most)) {
        (Some(Kind::Local(_) | Kind::Mirror(_)), least, most) if least == most => format!("{least} per node"),
        (Some(Kind::Local(_) | Kind::Mirror(_)), least, most) => format!("{least} to {most} per node"),
        (_, free, _) => format!("{free} of {}", memory(least.bytes_total)),
    }
}

/// Describes in a line what a node reports about a storage.
pub fn seen(found: &v1::StorageFinding) -> String {
    if found.fault == cluster::StorageFinding::POOL_FULL {
        return "full: writes wait for space in the pool".to_owned();
    } else if !found.usable {
        return format!("lost: {}", found.fault);
    }
    let mut words = vec!["usable".to_owned()];
    if found.bytes_total > 0 {
        let room = format!("{} free of {}", memory(found.bytes_free), memory(found.bytes_total));
        words.push(match found.bytes_total / found.bytes_free.max(1) {
            _ if found.bytes_free == 0 => format!("full: {room}"),
            parts if parts >= NEARLY_FULL => format!("nearly full: {room}"),
            _ => room,
        });
    }
    if found.latency_ms > 0 {
        words.push(format!("a write takes {}", time(found.latency_ms)));
    }
    if !matches!(found.areas(), v1::AreaMethod::Unspecified | v1::AreaMethod::Unknown) {
        words.push(format!("volumes by {}", word(found.areas().as_str_name(), "AREA_METHOD_")));
    }
    words.join(", ")
}

pub fn place(storage: &v1::Storage) -> (&str, &str) {
    match &storage.kind {
        Some(Kind::Directory(directory)) => ("directory", &directory.path),
        Some(Kind::Local(local)) => ("local", &local.path),
        Some(Kind::Loop(images)) => ("loop", &images.path),
        Some(Kind::Mirror(mirror)) => ("mirror", &mirror.path),
        Some(Kind::Rbd(rbd)) => ("rbd", &rbd.pool),
        Some(Kind::San(san)) => ("san", &san.device),
        None => ("-", "-"),
    }
}
