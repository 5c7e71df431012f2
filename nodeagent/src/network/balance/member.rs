//! Makes a container answer at the addresses of a service, checks whether it listens there, and finds the buckets in
//! which it has connections. Everything here happens in the container's network namespace, where programs may undo it:
//! each call of [`Member::follow`] puts back what is missing.
//! The ARP settings come before the address, or the container would answer questions for it.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cluster::agent::{WantedMember, WantedService};
use cluster::{PortRule, Protocol, RuleMode, ServiceId};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::nft;
use super::rules::{self, LOOPBACK};
use super::sockets::{self, Socket};
use crate::network::netlink::Netlink;
use crate::network::tables::{self, Family};

/// Time for a connection inside the container. Its kernel answers at once unless the queue of the listener is full.
const CONNECT_WITHIN: Duration = Duration::from_millis(500);
/// Settings that keep the container from answering ARP for an address on `lo`, and from asking with it.
const ARP: [(&str, &str); 2] = [("arp_ignore", "1"), ("arp_announce", "2")];
/// Number of the first routing table; far above those that people choose.
const ROUTING_TABLES: u32 = 0x7100_0000;

/// Must stay on the thread that made it, and that thread is of no other use afterwards.
pub struct Member {
    own: Netlink,
    /// The table that was loaded for each address, and the handles that the kernel gave it; `None` before the first.
    loaded: Vec<Option<(String, Vec<u64>)>>,
}

fn routing_table(service: ServiceId, place: usize) -> u32 {
    ROUTING_TABLES | ((service.0 as u32) << 2 | place as u32) & 0x00ff_ffff
}

impl Member {
    /// Moves this thread into the container's namespace `netns`.
    pub fn enter(netns: &OwnedFd) -> Result<Member> {
        let of_node = fs::metadata("/proc/self/ns/net").context("find the node's network namespace")?;
        if rustix::fs::fstat(netns).context("check its network namespace")?.st_ino == of_node.ino() {
            bail!("it has no network of its own");
        }
        move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network)).context("enter its network")?;
        Ok(Member { own: Netlink::open().context("open netlink")?, loaded: Vec::new() })
    }

    /// Gives the container the addresses, rules and routes for `service`.
    pub fn follow(&mut self, service: &WantedService, member: &WantedMember) -> Result<()> {
        let present = self.own.addresses().context("list its addresses")?;
        self.loaded.resize(service.addresses.len(), None);
        for (place, (wanted, endpoint)) in service.addresses.iter().zip(&member.endpoints).enumerate() {
            let address = wanted.address.0;
            let Some((device, _)) = present.iter().find(|(_, own)| *own == endpoint.address.0) else {
                bail!("it has lost its address {}", endpoint.address);
            };
            for (setting, value) in ARP.iter().filter(|_| address.is_ipv4()) {
                let path = format!("/proc/sys/net/ipv4/conf/all/{setting}");
                if fs::read_to_string(&path).is_ok_and(|now| now.trim() != *value) {
                    fs::write(&path, value).with_context(|| format!("set {setting}"))?;
                }
            }
            if !present.contains(&(LOOPBACK, address)) {
                self.own.add_host_address(LOOPBACK, address).with_context(|| format!("give it {address}"))?;
            }
            let table = rules::member(service, member, place, *device);
            let name = rules::member_table(service.id, place);
            let handles = || tables::handles(Family::of(address), &name).context("look for its rules");
            // A firewall that was saved and is loaded again brings old rules back, under new handles.
            let found = (table, handles()?);
            let is_as_wanted =
                self.loaded[place].as_ref() == Some(&found) || (found.0.is_empty() && found.1.is_empty());
            if !is_as_wanted {
                self.loaded[place] = None;
                nft(&(rules::no_member(service.id, place, address) + &found.0))?;
                self.loaded[place] = Some((found.0, handles()?));
            }
            // With a second network, its default route may lead through the wrong one.
            let is_other = |(index, other): &(u32, IpAddr)| {
                let is_local = matches!(other, IpAddr::V6(other) if other.is_unicast_link_local());
                ![LOOPBACK, *device].contains(index) && other.is_ipv4() == address.is_ipv4() && !is_local
            };
            if present.iter().any(is_other) {
                let (gateway, table) = (wanted.gateway.map(|it| it.0), routing_table(service.id, place));
                let routed = self.own.route_source(address, wanted.prefix, gateway, *device, table);
                routed.with_context(|| format!("route its answers from {address}"))?;
            }
        }
        Ok(())
    }

    /// Takes away everything of a service with these addresses. Parts that are missing are no error.
    pub fn leave(&mut self, service: ServiceId, addresses: &[IpAddr]) {
        for (place, address) in addresses.iter().copied().enumerate() {
            if tables::exists(Family::of(address), &rules::member_table(service, place)).unwrap_or(false) {
                let _ = nft(&rules::no_member(service, place, address));
            }
            let _ = self.own.unroute_source(address, routing_table(service, place));
            let _ = self.own.remove_host_address(LOOPBACK, address);
        }
    }

    /// Errs unless the container listens at the first port of each rule. `is_new` adds a check that needs passing once.
    pub fn check(&self, service: &WantedService, member: &WantedMember, is_new: bool) -> Result<()> {
        let rules = || service.rules.iter().filter(|rule| rule.mode != RuleMode::Drop);
        let has_udp = rules().any(|rule| rule.protocol == Protocol::Udp);
        let bound = if has_udp { sockets::list(Protocol::Udp).context("list its sockets")? } else { Vec::new() };
        for (wanted, endpoint) in service.addresses.iter().zip(&member.endpoints) {
            let (address, own) = (wanted.address.0, endpoint.address.0);
            for PortRule { protocol, first: port, .. } in rules() {
                let connect = |address| TcpStream::connect_timeout(&SocketAddr::new(address, *port), CONNECT_WITHIN);
                let receives = |it: &Socket| {
                    let is_any = it.local.ip().is_unspecified() && (it.local.is_ipv6() || own.is_ipv4());
                    it.local.port() == *port && (is_any || it.local.ip() == own)
                };
                if *protocol == Protocol::Udp {
                    if !bound.iter().any(receives) {
                        bail!("nothing listens on port {port}/udp of all addresses");
                    }
                } else if let Err(error) = connect(address) {
                    bail!(
                        "no connection to {}: {}; it must listen on all addresses",
                        SocketAddr::new(address, *port),
                        error.kind()
                    );
                } else if is_new && connect(own).is_err() {
                    // Such a listener looks like a connection, so the connections of other members would be reset.
                    bail!("it listens on port {port} of {address} only; it must listen on all addresses");
                }
            }
        }
        Ok(())
    }

    /// Returns the bucket of each TCP connection that clients have to `service` in this container.
    pub fn connections(&self, service: &WantedService) -> Result<Vec<usize>> {
        let bucket = |Socket { local, remote }: Socket| {
            // A container that calls the address reaches itself.
            let is_served = local.ip() != remote.ip() && service.addresses.iter().any(|it| it.address.0 == local.ip());
            let rule = service.rules.iter().find(|rule| is_served && rule.covers(Protocol::Tcp, local.port()))?;
            rules::bucket_of(rule, remote)
        };
        Ok(sockets::list(Protocol::Tcp).context("list its connections")?.into_iter().filter_map(bucket).collect())
    }

    /// Returns the buckets of which `member` is the earlier owner and in which it has connections; `None` if it is the
    /// earlier owner of none.
    pub fn held(&self, service: &WantedService, member: &WantedMember) -> Result<Option<Vec<u16>>> {
        let Some(routing) = &service.passing else { return Ok(None) };
        let own = rules::backend_of(routing, member);
        if own.is_none() || routing.buckets.iter().all(|bucket| bucket.earlier != own) {
            return Ok(None);
        }
        let held = self.connections(service)?.into_iter().filter(|bucket| routing.buckets[*bucket].earlier == own);
        Ok(Some(held.map(|bucket| bucket as u16).collect::<BTreeSet<_>>().into_iter().collect()))
    }
}
