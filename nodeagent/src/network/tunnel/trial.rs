//! Tries the tunnel between two nodes as DRBD will use it: by UDP to the other's port, and inside by TCP with packets of
//! full size. The client is a second WireGuard interface with its own key, in a network namespace of its own. So a link
//! that fails its trial has never carried a mirror, and nothing is left behind if the agent ends.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use cluster::{Address, ClusterId, NodeId, Subnet, TunnelPeer, tunnel_address};
use proto::wire::TunnelPassage;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use super::Result;
use super::interface::mtu_towards;
use crate::host::error::Step as _;
use crate::network::netlink::{Netlink, TunnelRoute, WireGuard};

const INTERFACE: &str = "trial";
/// A trial ends this long after its last step.
const LASTS: Duration = Duration::from_secs(20);
/// Time for the handshake and the connection, and again for the data.
const ANSWERS_WITHIN: Duration = Duration::from_secs(3);
const ACCEPTS_EVERY: Duration = Duration::from_millis(20);
/// It fills several packets, also with jumbo frames.
const DATA: &[u8] = &[0x51; 32 << 10];
/// The bit of a node's id that marks the address of its client.
const CLIENT: u64 = 1 << 63;
const MAIN_TABLE: u32 = libc::RT_TABLE_MAIN as u32;
/// The MTU of the client's interface. The route to each server has the real one.
const MTU_MAX: u32 = 65_000;

/// Returns the addresses of all clients.
pub fn clients_subnet(cluster: ClusterId) -> Subnet {
    Subnet::around(tunnel_address(cluster, NodeId(CLIENT)), 65)
}

/// This node's part in a trial. It listens until this is dropped.
pub struct Trial {
    pub port: u16,
    pub client: Arc<Client>,
    /// The clients of other nodes that may connect, by their address.
    admitted: BTreeMap<Address, TunnelPeer>,
    last_step: Instant,
    _listener: Arc<TcpListener>,
}

pub struct Client {
    pub as_peer: TunnelPeer,
    netns: File,
}

impl Trial {
    /// Needs the tunnel's interface with its address.
    pub fn begin(cluster: ClusterId, node: NodeId, port: u16) -> Result<Trial> {
        let client = Client::make(tunnel_address(cluster, NodeId(node.0 | CLIENT))).step("make a client for it")?;
        let listener = listen((tunnel_address(cluster, node).0, port).into());
        let listener = listener.step(format_args!("listen at TCP port {port} inside it"))?;
        Ok(Trial {
            port,
            client: client.into(),
            admitted: BTreeMap::new(),
            last_step: Instant::now(),
            _listener: listener,
        })
    }

    /// Lets these clients in too, and makes the trial last longer.
    pub fn admit(&mut self, clients: Vec<TunnelPeer>) {
        self.admitted.extend(clients.into_iter().map(|client| (client.address, client)));
        self.last_step = Instant::now();
    }

    pub fn clients(&self) -> impl Iterator<Item = &TunnelPeer> {
        self.admitted.values()
    }

    pub fn is_over(&self) -> bool {
        self.last_step.elapsed() >= LASTS
    }
}

fn listen(address: SocketAddr) -> io::Result<Arc<TcpListener>> {
    let listener = Arc::new(TcpListener::bind(address)?);
    listener.set_nonblocking(true)?;
    let while_it_lasts = Arc::downgrade(&listener);
    std::thread::Builder::new().name("trial".to_owned()).spawn(move || serve(&while_it_lasts))?;
    Ok(listener)
}

/// Answers each client with one byte once all its data has arrived.
fn serve(listener: &Weak<TcpListener>) {
    while let Some(accepted) = listener.upgrade().map(|listener| listener.accept()) {
        let Ok((mut stream, _)) = accepted else {
            std::thread::sleep(ACCEPTS_EVERY);
            continue;
        };
        let answer = move || {
            stream.set_read_timeout(Some(ANSWERS_WITHIN))?;
            stream.read_exact(&mut vec![0; DATA.len()])?;
            stream.write_all(&[0])
        };
        // The client reports what fails here.
        let _ = std::thread::Builder::new().name("trial".to_owned()).spawn(answer);
    }
}

/// Runs `work` on a thread of its own, so that it may change its network namespace.
fn apart<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|_| Err(io::Error::other("it has panicked")))
}

impl Client {
    fn make(address: Address) -> io::Result<Client> {
        let mut outside = Netlink::open()?;
        apart(move || {
            // SAFETY: a new network namespace changes no descriptor and no memory.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
            let netns = File::open("/proc/thread-self/ns/net")?;
            outside.make_wireguard(INTERFACE, Some(netns.as_fd()))?;
            // The new namespace may have inherited a default that turns IPv6 off.
            let _ = std::fs::write(format!("/proc/sys/net/ipv6/conf/{INTERFACE}/disable_ipv6"), "0");

            let (mut netlink, mut wireguard) = (Netlink::open()?, WireGuard::open(INTERFACE)?);
            wireguard.draw_key()?;
            let index = netlink.index(INTERFACE)?;
            netlink.set_mtu(index, MTU_MAX)?;
            netlink.switch_on(index)?;
            netlink.add_host_address(index, address.0)?;
            let as_peer = TunnelPeer { address, key: wireguard.read()?.key.into(), endpoint: None };
            Ok(Client { as_peer, netns })
        })
    }

    /// Tries all servers at once, and returns how far each attempt has come.
    pub fn try_servers(&self, servers: &[TunnelPeer], port: u16) -> Result<Vec<TunnelPassage>> {
        let mtus: Vec<Option<u32>> = servers.iter().map(mtu_towards).collect();
        let tried = apart(|| {
            move_into_link_name_space(self.netns.as_fd(), Some(LinkNameSpaceType::Network))?;
            let (mut netlink, mut wireguard) = (Netlink::open()?, WireGuard::open(INTERFACE)?);
            let index = netlink.index(INTERFACE)?;
            for (server, mtu) in servers.iter().zip(mtus) {
                let route = TunnelRoute::new(MAIN_TABLE, Subnet::around(server.address, 128), index);
                netlink.replace_route(TunnelRoute { mtu, ..route })?;
                // An earlier attempt may have left a session, or a pause before the next handshake.
                wireguard.remove_peer(&server.key)?;
                wireguard.set_peer(server)?;
            }

            let mut passages = send_to_all(servers, port);
            let peers = wireguard.read()?.peers;
            for (server, passage) in servers.iter().zip(&mut passages) {
                if !peers.iter().any(|peer| *peer.key == *server.key && peer.has_shaken_hands) {
                    *passage = TunnelPassage::NoHandshake;
                }
            }
            Ok(passages)
        });
        Ok(tried.step("connect to the other nodes")?)
    }
}

fn send_to_all(servers: &[TunnelPeer], port: u16) -> Vec<TunnelPassage> {
    std::thread::scope(|scope| {
        let send_to = |server: &TunnelPeer| {
            let address = SocketAddr::new(server.address.0, port);
            scope.spawn(move || send(address))
        };
        let attempts: Vec<_> = servers.iter().map(send_to).collect();
        attempts.into_iter().map(|attempt| attempt.join().unwrap_or(TunnelPassage::NoConnection)).collect()
    })
}

fn send(server: SocketAddr) -> TunnelPassage {
    let Ok(mut stream) = TcpStream::connect_timeout(&server, ANSWERS_WITHIN) else {
        return TunnelPassage::NoConnection;
    };
    let mut exchange = || {
        stream.set_write_timeout(Some(ANSWERS_WITHIN))?;
        stream.set_read_timeout(Some(ANSWERS_WITHIN))?;
        stream.write_all(DATA)?;
        stream.read_exact(&mut [0])
    };
    if exchange().is_ok() { TunnelPassage::Works } else { TunnelPassage::NoFullPackets }
}
