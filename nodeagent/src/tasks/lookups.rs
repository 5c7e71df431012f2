//! Short tasks that wait for something outside the cluster: a catalogue, a DHCP server, or the storage of an upload. Each has
//! a thread of its own, so that none waits for an import.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};
use template::ImportError;

use super::failed;
use crate::network::{dhcp, vlans};

/// Maximum number of tasks of each kind that may wait at the same time.
const WAITING_MAX: usize = 32;

pub(super) fn start(what: agent_task::What, answer: impl FnOnce(Report) + Send + 'static) {
    static WAITING: [AtomicUsize; 3] = [const { AtomicUsize::new(0) }; 3];
    let kind = match &what {
        agent_task::What::ReadCatalogue(_) => &WAITING[0],
        agent_task::What::WriteUpload(_) => &WAITING[1],
        _ => &WAITING[2],
    };
    tokio::task::spawn_blocking(move || {
        let is_free = kind.fetch_add(1, Ordering::Relaxed) < WAITING_MAX;
        let report =
            if is_free { run(what) } else { failed("busy", "earlier tasks of this kind still wait".to_owned()) };
        kind.fetch_sub(1, Ordering::Relaxed);
        answer(report);
    });
}

fn run(what: agent_task::What) -> Report {
    let told = |error: ImportError| failed(error.reason(), error.line());
    match what {
        agent_task::What::ReadCatalogue(url) => read_catalogue(&url).unwrap_or_else(told),
        agent_task::What::WriteUpload(part) => {
            write_upload(&part).map_or_else(told, |()| Report::Uploaded(wire::Nothing {}))
        }
        agent_task::What::AskDhcp(asked) => {
            ask_dhcp(&asked).unwrap_or_else(|error| failed("dhcp-failed", error.to_string()))
        }
        _ => unreachable!("`take` passes only these"),
    }
}

fn read_catalogue(url: &str) -> Result<Report, ImportError> {
    let entry = |template::CatalogueEntry { aliases, description, version, bytes, .. }| wire::catalogue_read::Entry {
        aliases,
        description,
        version,
        bytes,
    };
    Ok(Report::Catalogue(wire::CatalogueRead { entries: template::catalogue(url)?.into_iter().map(entry).collect() }))
}

fn write_upload(part: &wire::WriteUpload) -> Result<(), ImportError> {
    let storage = Path::new(&part.storage_path);
    if part.discard {
        template::upload::discard(storage, &part.upload);
        return Ok(());
    }
    template::upload::write(storage, &part.upload, part.offset, &part.data)
}

fn ask_dhcp(asked: &wire::AskDhcp) -> io::Result<Report> {
    let vlan = u16::try_from(asked.vlan).map_err(io::Error::other)?;
    let answer = match asked.hardware.is_empty() {
        true => vlans::briefly(&asked.bridge, vlan, || dhcp::exchange(asked)),
        false => vlans::ensure(&asked.bridge, vlan).and_then(|()| dhcp::exchange(asked)),
    };
    answer.map(Report::Dhcp)
}
