//! Keeps this node's end of the tunnel for encrypted mirrors. Each round compares the kernel with the orders, so that a
//! deleted interface or a flushed firewall is repaired within a second. The tunnel outlives the agent, and needs no file.
//! `interface` sets it up, `guards` keeps its addresses off all other interfaces, and `trial` tries it before it is used.

mod guards;
mod interface;
mod trial;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cluster::agent::Watch;
use cluster::query::volumes::encryption;
use cluster::{
    Address, ClusterId, NodeId, Subnet, TUNNEL_INTERFACE, TUNNEL_PORT, TunnelPeer, TunnelReport, tunnel_subnet,
};
use proto::wire;

use self::interface::Interface;
use self::trial::Trial;
use super::forwards::PortError;
use super::netlink::Netlink;
use crate::host::error::{Step as _, StepError};

const ROUND_EVERY: Duration = Duration::from_secs(1);
/// Interval at which the thread of a node without a tunnel checks whether the agent has ended.
const UNUSED_EVERY: Duration = Duration::from_secs(30);
/// Maximum length of a fault, which becomes part of the log.
const FAULT_BYTES: usize = 400;

#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    #[error("its kernel has no WireGuard")]
    NoWireGuard,
    #[error("its kernel has no IPv6, which the tunnel uses inside; boot it without ipv6.disable=1")]
    NoIpv6,
    #[error("its interface {TUNNEL_INTERFACE} belongs to something else")]
    Foreign,
    #[error("another program has its UDP port {TUNNEL_PORT}")]
    PortTaken,
    #[error("it is leaving the cluster")]
    HasLeft,
    #[error(transparent)]
    Guard(#[from] PortError),
    #[error(transparent)]
    Step(#[from] StepError),
}

type Result<T> = std::result::Result<T, TunnelError>;

pub struct Tunnel {
    /// Apart from `end`, so that new orders never wait for the kernel.
    schedule: Mutex<Schedule>,
    is_due: Condvar,
    end: Mutex<End>,
}

#[derive(Default)]
struct Schedule {
    /// `None` before the first orders.
    orders: Option<Orders>,
    is_due: bool,
    /// The last round has found a tunnel to look after.
    is_active: bool,
}

#[derive(Clone, PartialEq, Eq)]
struct Orders {
    is_needed: bool,
    networks: Vec<Subnet>,
    peers: Vec<TunnelPeer>,
}

struct End {
    cluster: ClusterId,
    node: NodeId,
    interface: Interface,
    own_address: Box<dyn FnMut() -> Option<IpAddr> + Send>,
    trial: Option<Trial>,
    has_left: bool,
    last_fault: Arc<str>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Tunnel {
    /// `own_address` tells the address at which peers reach this node, unless a storage names subnets.
    pub fn new(
        cluster: ClusterId,
        node: NodeId,
        run_dir: &Path,
        own_address: Box<dyn FnMut() -> Option<IpAddr> + Send>,
    ) -> Tunnel {
        let interface = Interface::new(cluster, node, run_dir);
        let end =
            End { cluster, node, interface, own_address, trial: None, has_left: false, last_fault: Arc::default() };
        Tunnel { schedule: Mutex::default(), is_due: Condvar::new(), end: Mutex::new(end) }
    }

    /// Takes the leader's newest orders. Does not block.
    pub fn follow(&self, watch: &Watch) {
        let in_orders = watch.volumes.iter().filter_map(|volume| volume.mirror.as_ref()?.tunnel.as_ref());
        let peers: BTreeMap<Address, &TunnelPeer> = in_orders.map(|peer| (peer.address, peer)).collect();
        let orders = Some(Orders {
            is_needed: !peers.is_empty() || watch.storages.iter().any(|storage| storage.encrypts()),
            networks: encryption::networks(&watch.storages).to_vec(),
            peers: peers.into_values().cloned().collect(),
        });
        let mut schedule = lock(&self.schedule);
        if schedule.orders != orders {
            schedule.orders = orders;
            self.wake(schedule);
        }
    }

    fn wake(&self, mut schedule: MutexGuard<'_, Schedule>) {
        schedule.is_due = true;
        self.is_due.notify_all();
    }

    pub fn await_next_round(&self) {
        let schedule = lock(&self.schedule);
        let pause = if schedule.is_active { ROUND_EVERY } else { UNUSED_EVERY };
        let waited = self.is_due.wait_timeout_while(schedule, pause, |schedule| !schedule.is_due);
        waited.unwrap_or_else(PoisonError::into_inner).0.is_due = false;
    }

    /// Does one round, and returns the report for the leader.
    pub fn keep_up(&self) -> TunnelReport {
        let mut end = lock(&self.end);
        end.trial.take_if(|trial| trial.is_over());
        let orders = lock(&self.schedule).orders.clone();
        let is_active = match &orders {
            _ if end.has_left => false,
            Some(orders) => orders.is_needed || end.trial.is_some(),
            // The tunnel of an earlier agent needs its guards, also while no leader answers.
            None => end.interface.exists(),
        };
        lock(&self.schedule).is_active = is_active;
        if !is_active {
            end.remove();
            return TunnelReport::default();
        }

        let networks = orders.as_ref().map_or(&[][..], |orders| &orders.networks);
        let report = end.set_up(orders.as_ref(), networks).unwrap_or_else(|error| report_of(&error));
        if report.fault != end.last_fault {
            match &*report.fault {
                "" => tracing::info!("the tunnel for mirrors works again"),
                error => tracing::warn!(error, "the tunnel for mirrors cannot be set up"),
            }
            end.last_fault = Arc::clone(&report.fault);
        }
        report
    }

    /// Takes one step of a trial. Blocks for some seconds.
    pub fn try_out(&self, task: wire::TryTunnel) -> wire::TunnelTried {
        let tried = self.take_step(task);
        self.wake(lock(&self.schedule));
        tried.unwrap_or_else(|error| wire::TunnelTried {
            tunnel: Some((&report_of(&error)).into()),
            ..Default::default()
        })
    }

    fn take_step(&self, task: wire::TryTunnel) -> Result<wire::TunnelTried> {
        let peers = |all: Vec<wire::TunnelPeer>| all.into_iter().filter_map(|peer| peer.try_into().ok()).collect();
        let (clients, servers): (Vec<TunnelPeer>, Vec<TunnelPeer>) = (peers(task.clients), peers(task.servers));
        let networks: Vec<Subnet> = task.networks.iter().filter_map(|text| text.parse().ok()).collect();
        let port = task.port as u16;

        let mut end = lock(&self.end);
        if end.has_left {
            return Err(TunnelError::HasLeft);
        }
        if let Some(trial) = &mut end.trial {
            trial.admit(clients);
        }
        let orders = lock(&self.schedule).orders.clone();
        let report = end.set_up(orders.as_ref(), &networks)?;
        // A repeated request goes on with the trial that the first one has begun.
        let trial = match end.trial.take().filter(|trial| trial.port == port) {
            Some(trial) => trial,
            None => Trial::begin(end.cluster, end.node, port)?,
        };
        let client = Arc::clone(&end.trial.insert(trial).client);
        // The rounds must go on while the client waits for answers.
        drop(end);

        let passages = client.try_servers(&servers, port)?.into_iter().map(i32::from).collect();
        Ok(wire::TunnelTried { tunnel: Some((&report).into()), client: Some((&client.as_peer).into()), passages })
    }

    /// Removes the tunnel for good. Call it after the last device of a mirror has gone down.
    pub fn leave(&self) {
        let mut end = lock(&self.end);
        end.has_left = true;
        end.trial = None;
        end.remove();
    }
}

impl End {
    /// Without `orders`, the peers stay as they are.
    fn set_up(&mut self, orders: Option<&Orders>, networks: &[Subnet]) -> Result<TunnelReport> {
        let clients = self.trial.iter().flat_map(Trial::clients);
        let peers: Option<Vec<TunnelPeer>> = orders.map(|it| it.peers.iter().chain(clients).cloned().collect());
        let key = self.interface.set_up(peers.as_deref())?;
        Ok(TunnelReport {
            key: key.into(),
            address: (self.own_address)().map(Address),
            addresses: addresses_in(networks, tunnel_subnet(self.cluster)).step("list its addresses")?.into(),
            fault: Arc::default(),
        })
    }

    fn remove(&mut self) {
        if let Err(error) = self.interface.remove() {
            tracing::warn!(error = crate::chain(&error), "the tunnel for mirrors cannot be removed");
        }
    }
}

/// Returns one address of this node for each of `networks` in which it has any. The tunnel cannot carry itself, so those
/// in `inside` do not count.
fn addresses_in(networks: &[Subnet], inside: Subnet) -> std::io::Result<Vec<Address>> {
    if networks.is_empty() {
        return Ok(Vec::new());
    }
    let mut own = Netlink::open()?.addresses()?;
    own.retain(|(_, ip)| !inside.contains(Address(*ip)));
    let first_in = |subnet: &Subnet| own.iter().map(|(_, ip)| Address(*ip)).find(|address| subnet.contains(*address));
    Ok(networks.iter().filter_map(first_in).collect())
}

fn report_of(error: &TunnelError) -> TunnelReport {
    let text = crate::chain(error).replace(char::is_control, " ");
    TunnelReport { fault: text[..text.floor_char_boundary(FAULT_BYTES)].into(), ..TunnelReport::default() }
}
