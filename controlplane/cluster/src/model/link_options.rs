//! The options of a container for one of its networks, and the interfaces that follow from them.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::network::Address;
use crate::model::digest::StableHash;

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct LinkOptions {
    /// Name of the interface in the container; see [`interface_names`].
    pub interface: Arc<str>,
    pub gateway: Gateway,
    pub client_id: ClientId,
    /// DNS servers of this container, in place of those of all its networks.
    #[serde(default)]
    #[added(4)]
    pub name_servers: Arc<[Address]>,
}

/// The gateway that one network of a container offers for its default route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum Gateway {
    #[default]
    OfNetwork,
    None,
    /// It comes before the gateways of all networks.
    Own(Address),
}

/// Option 61 of DHCP, with its type. Without one, a server knows the container by its MAC address.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct ClientId(pub Arc<[u8]>);

/// Returns the interface of each network of a container. An empty name becomes the lowest `ethN` that no earlier
/// network has. Networks with the same name share an interface.
pub fn interface_names<'a>(chosen: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for name in chosen {
        let mut numbered = (0..=names.len()).map(|number| format!("eth{number}"));
        let name = if name.is_empty() { numbered.find(|it| !names.contains(it)) } else { Some(name.to_owned()) };
        names.extend(name);
    }
    names
}

impl LinkOptions {
    /// Returns the options without what identifies one container.
    pub fn for_copy(&self) -> LinkOptions {
        LinkOptions { client_id: ClientId::default(), ..self.clone() }
    }
}

impl fmt::Display for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Gateway::OfNetwork => Ok(()),
            Gateway::None => f.write_str("none"),
            Gateway::Own(address) => address.fmt(f),
        }
    }
}

impl FromStr for Gateway {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Gateway, &'static str> {
        match text.trim() {
            "" => Ok(Gateway::OfNetwork),
            text if text.eq_ignore_ascii_case("none") => Ok(Gateway::None),
            text => text.parse().map(|it| Gateway::Own(Address(it))).map_err(|_| "is neither an IP address nor `none`"),
        }
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":"))
    }
}

/// Also reads bytes of one digit, which ISC's programs write.
impl FromStr for ClientId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ClientId, &'static str> {
        let bytes = text.trim().split_terminator([':', '-']).map(|byte| u8::from_str_radix(byte, 16).ok());
        let bytes = bytes.collect::<Option<Arc<[u8]>>>().filter(|bytes| matches!(bytes.len(), 0 | 2..=255));
        bytes.map(ClientId).ok_or("is no client id; one has 2 to 255 bytes, as in 01:02:00:5e:10:00:01")
    }
}
