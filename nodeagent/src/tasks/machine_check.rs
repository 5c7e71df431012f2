//! Checks this machine for `quoratectl validate`: the disk with the agent's files, the connections to the members,
//! lxcfs, and whether another machine uses an address of this one. The leader judges what is found.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::{IpAddr, ToSocketAddrs, UdpSocket};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster::Span;
use cluster::query::validation;
use futures_util::future::join_all;
use proto::wire::agents_client::AgentsClient;
use proto::wire::{self, ConnectionFault as Fault};
use tls::Connector;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::link::{Credentials, LinkError, connect, endpoint};
use crate::network;
use crate::runtime::oci::privileges::lxcfs;

/// Number of syncs that are timed, unless that takes longer than `SYNCS_WITHIN`.
const SYNCS: usize = 100;
const SYNCS_WITHIN: Duration = Duration::from_secs(2);
const BLOCK: [u8; 4_096] = [0x51; 4_096];
/// Size of the large message. It fills at least one packet, also one of 9,000 bytes.
const PADDING: usize = 32 << 10;
/// Time for a message to come back.
const ECHO_WITHIN: Duration = Duration::from_secs(2);

/// Checks this machine. Cheap to clone.
#[derive(Clone)]
pub struct MachineCheck {
    hello: wire::AgentHello,
    connector: Connector,
    /// Folder of the agent's files.
    folder: PathBuf,
    runs_systems: bool,
    threads: tokio::runtime::Handle,
    is_busy: Arc<AtomicBool>,
}

impl MachineCheck {
    pub fn new(
        credentials: &Credentials,
        folder: PathBuf,
        runs_systems: bool,
        threads: tokio::runtime::Handle,
    ) -> MachineCheck {
        MachineCheck {
            hello: credentials.hello.clone(),
            connector: credentials.connector.apart(),
            folder,
            runs_systems,
            threads,
            is_busy: Arc::default(),
        }
    }

    /// Checks everything and passes on what was found; `None` if an earlier check is still running, as on a disk that
    /// hangs.
    pub fn start(&self, asked: wire::CheckMachine, tell: impl FnOnce(Option<wire::MachineChecked>) + Send + 'static) {
        if self.is_busy.swap(true, Ordering::AcqRel) {
            return tell(None);
        }
        let check = self.clone();
        self.threads.spawn(async move {
            let found = check.run(asked).await;
            check.is_busy.store(false, Ordering::Release);
            tell(Some(found));
        });
    }

    async fn run(&self, asked: wire::CheckMachine) -> wire::MachineChecked {
        let folder = self.folder.clone();
        let disk = on_own_thread(move || syncs(&folder));
        let members = asked.members.clone();
        let conflicts = on_own_thread(move || conflicts(&members));
        let connections = join_all(asked.members.iter().map(|address| self.connection(address)));
        let (disk, conflicts, connections) = tokio::join!(disk, conflicts, connections);
        let mut found =
            wire::MachineChecked { connections, conflicts: conflicts.unwrap_or_default(), ..Default::default() };
        found.has_lxcfs = self.runs_systems.then(|| lxcfs::program().is_some());
        match disk.unwrap_or_else(|| Err(io::Error::other("cannot start a thread for it"))) {
            Ok(times) => {
                found.sync_ns = validation::p99(&times).unwrap_or_default().0;
                found.syncs = times.len() as u32;
            }
            Err(error) => found.sync_fault = error.to_string(),
        }
        found
    }

    async fn connection(&self, address: &str) -> wire::ConnectionChecked {
        let (fault, text, took) = match self.echoes(address).await {
            Ok(took) => (Fault::Unspecified, String::new(), took),
            Err((fault, text)) => (fault, text, Duration::ZERO),
        };
        let round_trip_ns = took.as_nanos() as u64;
        wire::ConnectionChecked { address: address.to_owned(), fault: fault.into(), text, round_trip_ns }
    }

    /// Sends a small message and then a large one. Returns the time until the large one was back.
    async fn echoes(&self, address: &str) -> Result<Duration, (Fault, String)> {
        let closed = |error: LinkError| (Fault::Closed, crate::chain(&error));
        let channel = connect(endpoint(address).map_err(closed)?, address, &self.connector).await.map_err(closed)?;
        let mut client = AgentsClient::new(channel);
        let mut took = Duration::ZERO;
        for size in [0, PADDING] {
            let request = wire::EchoRequest { hello: Some(self.hello.clone()), padding: vec![0; size].into() };
            let began = Instant::now();
            match timeout(ECHO_WITHIN, client.echo(request)).await {
                Ok(Ok(_)) => took = began.elapsed(),
                Ok(Err(status)) if proto::is_unknown_method(&status) => return Err((Fault::Unknown, String::new())),
                Ok(Err(status)) => return Err((Fault::Closed, status.message().to_owned())),
                Err(_) if size > 0 => return Err((Fault::LargeLost, String::new())),
                Err(_) => return Err(closed(LinkError::Silent { address: address.to_owned() })),
            }
        }
        Ok(took)
    }
}

/// Runs `work` on a thread of its own, because a file system may hang. `None` if there is no thread.
async fn on_own_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (done, found) = oneshot::channel();
    let spawned = std::thread::Builder::new().name("check".to_owned()).spawn(move || done.send(work()).is_ok());
    spawned.ok()?;
    found.await.ok()
}

/// Writes and syncs a block again and again in a file of its own, and returns how long each took.
fn syncs(folder: &Path) -> io::Result<Vec<Span>> {
    let path = folder.join(format!("disk-check-{}", std::process::id()));
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    let began = Instant::now();
    let mut timed = || {
        let before = Instant::now();
        file.write_all(&BLOCK)?;
        file.sync_data()?;
        Ok(Span(before.elapsed().as_nanos() as u64))
    };
    let times = (0..SYNCS).take_while(|_| began.elapsed() < SYNCS_WITHIN).map(|_| timed()).collect();
    fs::remove_file(&path)?;
    times
}

/// Finds other machines that use the addresses from which this one speaks to `members`.
fn conflicts(members: &[String]) -> Vec<wire::AddressConflict> {
    let mut own: Vec<IpAddr> = members.iter().filter_map(|member| own_address(member)).collect();
    own.sort_unstable();
    own.dedup();
    let conflict = |address: &IpAddr| match network::conflict(*address) {
        Ok(conflict) => Some(wire::AddressConflict { address: address.to_string(), hardware: conflict?.to_string() }),
        Err(error) => {
            tracing::info!(%address, %error, "cannot find out whether another machine uses this address");
            None
        }
    };
    own.iter().filter_map(conflict).collect()
}

/// Returns the address that the kernel would use towards `member`. Sends nothing.
fn own_address(member: &str) -> Option<IpAddr> {
    let to = member.to_socket_addrs().ok()?.next()?;
    let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|own| !own.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_are_timed_and_nothing_is_left_there() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let times = syncs(folder.path()).expect("it can be written to");
        assert!(!times.is_empty() && times.len() <= SYNCS && times.iter().all(|time| time.0 > 0), "{times:?}");
        assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 0);
        assert!(syncs(&folder.path().join("none")).is_err());
    }

    #[test]
    fn loopback_is_nobody_elses() {
        assert_eq!(own_address("127.0.0.1:1"), None);
        assert!(conflicts(&["127.0.0.1:1".to_owned()]).is_empty());
    }
}
