//! The networks of a lab: one bridge each, in a network namespace of the calling thread. Everything that this thread
//! starts afterwards is in that namespace, and it goes with the last of them.

use std::net::Ipv4Addr;
use std::path::Path;

use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::shell;

/// Last part of the lab's own address in each network.
pub const OUTSIDE: u8 = 254;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// Carries the lab's commands to the machines, and is never cut.
    Control = 0,
    /// Connects members, agents and containers.
    Heartbeats = 1,
    Storage = 2,
    /// The second path to a disk array.
    SecondPath = 3,
}

impl Network {
    pub const ALL: [Network; 4] = [Network::Control, Network::Heartbeats, Network::Storage, Network::SecondPath];

    pub fn address(self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 9, self as u8, host)
    }

    /// Returns the name of the interface that leads to a machine.
    pub(super) fn tap(self, machine: u8) -> String {
        format!("vm{machine}-{}", self as u8)
    }

    pub(super) fn add_address(self, host: u8) {
        ip(&format!("address add {}/24 dev br{}", self.address(host), self as u8));
    }

    /// Drops every packet from and to the machine. Its link stays up, as behind a broken switch.
    pub(super) fn cut(self, machine: u8) {
        ip(&format!("link set {} nomaster", self.tap(machine)));
    }

    pub(super) fn heal(self, machine: u8) {
        ip(&format!("link set {} master br{}", self.tap(machine), self as u8));
    }
}

/// Moves this thread into a new namespace with all networks. The machine's own networks are out of reach from then on.
pub fn enter() {
    // SAFETY: a new network namespace changes no descriptor and no memory.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.expect("a network namespace");
    ip("link set lo up");
    for network in Network::ALL {
        ip(&format!("link add br{0} address 02:00:00:00:0{0}:fe up type bridge", network as u8));
        network.add_address(OUTSIDE);
    }
}

/// Connects a machine to all networks.
pub(super) fn connect(machine: u8) {
    for network in Network::ALL {
        ip(&format!("tuntap add {0} mode tap\nlink set {0} up", network.tap(machine)));
        network.heal(machine);
    }
}

fn ip(commands: &str) {
    shell(Path::new("/"), r#"ip -batch - <<<"$1""#, &[commands.as_ref()]);
}
