//! Splits the settings of an interface by address family, and decides which of a system's own settings they replace.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::network::layout::{Card, Route};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Family {
    V4,
    V6,
}

impl Family {
    pub const BOTH: [Family; 2] = [Family::V4, Family::V6];

    pub fn of(address: IpAddr) -> Family {
        if address.is_ipv4() { Family::V4 } else { Family::V6 }
    }

    /// Returns the families in which the interface gets an address.
    pub fn given(card: &Card) -> impl Iterator<Item = Family> {
        Family::BOTH.into_iter().filter(|family| family.is_given(card))
    }

    pub fn is_given(self, card: &Card) -> bool {
        self.addresses(card).next().is_some()
    }

    pub fn choose<T>(self, for_v4: T, for_v6: T) -> T {
        if self == Family::V4 { for_v4 } else { for_v6 }
    }

    pub fn unspecified(self) -> IpAddr {
        self.choose(Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into())
    }

    pub fn addresses(self, card: &Card) -> impl Iterator<Item = (IpAddr, u8)> {
        card.addresses.iter().copied().filter(move |(address, _)| Family::of(*address) == self)
    }

    pub fn routes(self, card: &Card) -> impl Iterator<Item = &Route> {
        card.routes.iter().filter(move |route| Family::of(route.to) == self)
    }

    pub fn gateway(self, card: &Card) -> Option<IpAddr> {
        self.routes(card).find(|route| route.prefix == 0)?.via
    }
}

/// Parses an address with or without a prefix.
pub(super) fn parse(text: &str) -> Option<(IpAddr, u8)> {
    let (address, prefix) = text.split_once('/').unwrap_or((text, ""));
    let address = address.parse().ok()?;
    Some((address, prefix.parse().unwrap_or(Family::of(address).choose(32, 128))))
}

/// Whether `text` is an address of a family that the interface is given, or any address in a copy.
pub(super) fn replaces_address(card: &Card, text: &str) -> bool {
    parse(text).is_some_and(|(address, _)| card.drops_other_addresses || Family::of(address).is_given(card))
}

/// Whether a route of the main table must go: the default route of a given family, or one that is given too.
/// `family` tells what the word `default` means.
pub(super) fn replaces_route(card: &Card, destination: &str, family: Family) -> bool {
    let destination = if destination == "default" { Some((family.unspecified(), 0)) } else { parse(destination) };
    destination.is_some_and(|(to, prefix)| {
        (prefix == 0 && Family::of(to).is_given(card))
            || card.routes.iter().any(|route| (route.to, route.prefix) == (to, prefix))
    })
}

/// Returns the family of a route with this gateway.
pub(super) fn of_gateway(gateway: &str) -> Family {
    if gateway.contains(':') || gateway == "_ipv6ra" { Family::V6 } else { Family::V4 }
}

/// Returns a route as arguments of `ip route add`, without the device.
pub(super) fn route_arguments(Route { to, prefix, via }: &Route) -> String {
    let destination = if *prefix == 0 { "default".to_owned() } else { format!("{to}/{prefix}") };
    destination + &via.map(|via| format!(" via {via}")).unwrap_or_default()
}
