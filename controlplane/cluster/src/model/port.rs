//! Published ports: a port on the node that runs a container leads to a port of the container.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;

/// Maximum number of published ports of a container. Each is a firewall rule on its node.
pub const FORWARDS_MAX: usize = 64;

/// Leads from a port of the node to a port of the container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub struct PortForward {
    pub from: NodePort,
    /// Port of the container.
    pub to: u16,
}

/// A port of a node, which can lead to one container only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub struct NodePort {
    pub port: u16,
    pub protocol: Protocol,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
}

impl Protocol {
    pub fn as_str(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        }
    }
}

impl fmt::Display for NodePort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.port, self.protocol.as_str())
    }
}
