//! Keeps the addresses of the tunnel off all other interfaces. Without that, Linux would answer for them on the LAN, and
//! would send DRBD's packets there in plain text once the interface is gone. There are two guards, and either suffices
//! while the other is missing: routing rules, and a table of nftables.

use cluster::{Subnet, TUNNEL_INTERFACE, TUNNEL_PORT};
use serde_json::{Value, json};

use super::Result;
use crate::host::error::Step as _;
use crate::network::forwards::nft;
use crate::network::netlink::Netlink;
use crate::network::tables::{self, Family};

/// The routing table for all packets from or to the tunnel's addresses. Router advertisements cannot add to it.
pub const ROUTING_TABLE: u32 = TUNNEL_PORT as u32;
/// Priority of the chains: ahead of connection tracking and of NAT.
const PRIORITY: i32 = -300;

pub struct Guards {
    subnet: Subnet,
    /// The handles of the table and its rules, as they were when it was loaded.
    loaded: Vec<u64>,
}

impl Guards {
    pub fn new(subnet: Subnet) -> Guards {
        Guards { subnet, loaded: Vec::new() }
    }

    /// Restores what is missing or was changed.
    pub fn keep(&mut self, netlink: &mut Netlink) -> Result<()> {
        netlink.confine(self.subnet, ROUTING_TABLE).step("add its routing rules")?;

        let handles = || tables::handles(Family::Ip6, TUNNEL_INTERFACE).step("read the tables of nftables");
        if self.loaded.is_empty() || handles()? != self.loaded {
            self.loaded.clear();
            nft(&self.orders())?;
            self.loaded = handles()?;
        }
        Ok(())
    }

    pub fn remove(self, netlink: &mut Netlink) -> Result<()> {
        netlink.release(self.subnet, ROUTING_TABLE);
        if tables::exists(Family::Ip6, TUNNEL_INTERFACE).unwrap_or(false) {
            nft(&[json!({"delete": table()})])?;
        }
        Ok(())
    }

    /// Returns the orders that replace the table in one step.
    fn orders(&self) -> Vec<Value> {
        let mut orders = vec![json!({"add": table()}), json!({"delete": table()}), json!({"add": table()})];
        let subnet = json!({"prefix": {"addr": self.subnet.base().to_string(), "len": self.subnet.prefix()}});
        let to_tunnel =
            json!({"match": {"op": "==", "left": {"payload": {"protocol": "ip6", "field": "daddr"}}, "right": subnet}});
        for (hook, interface) in [("prerouting", "iifname"), ("postrouting", "oifname")] {
            let not_on =
                |name: &str| json!({"match": {"op": "!=", "left": {"meta": {"key": interface}}, "right": name}});
            let chain = json!({"family": "ip6", "table": TUNNEL_INTERFACE, "name": hook, "type": "filter", "hook": hook,
                "prio": PRIORITY, "policy": "accept"});
            let rule = json!({"family": "ip6", "table": TUNNEL_INTERFACE, "chain": hook,
                "expr": [to_tunnel, not_on(TUNNEL_INTERFACE), not_on("lo"), {"drop": null}]});
            orders.extend([json!({"add": {"chain": chain}}), json!({"add": {"rule": rule}})]);
        }
        orders
    }
}

fn table() -> Value {
    json!({"table": {"family": "ip6", "name": TUNNEL_INTERFACE}})
}
