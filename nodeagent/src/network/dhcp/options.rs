//! Reads the options of a DHCP server's message, and leaves out values that a container cannot use.
//! Sources: RFC 2132, RFC 3397, RFC 3442.

use std::net::Ipv4Addr;

use cluster::{
    Address, DhcpGrant, LEASED_DOMAINS_MAX, LEASED_ROUTES_MAX, LeasedRoute, NAME_SERVERS_MAX, Span, Subnet, is_domain,
};
use dhcproto::v4::{DhcpOption, Message, OptionCode};
use proto::wire::DhcpAnswer;

/// RFC 3442 wants the routes before the router.
pub(super) const WANTED: [OptionCode; 7] = [
    OptionCode::SubnetMask,
    OptionCode::ClasslessStaticRoute,
    OptionCode::Router,
    OptionCode::DomainNameServer,
    OptionCode::DomainName,
    OptionCode::DomainSearch,
    OptionCode::InterfaceMtu,
];
/// A lower MTU would take IPv6 from the interface.
const MTU_MIN: u32 = 1_280;

/// Returns the value of an option, if the message has it.
macro_rules! option {
    ($message:expr, $name:ident) => {
        match $message.opts().get(OptionCode::$name) {
            Some(DhcpOption::$name(value)) => Some(value.to_owned()),
            _ => None,
        }
    };
}

pub(super) fn server(reply: &Message) -> Option<Ipv4Addr> {
    option!(reply, ServerIdentifier)
}

pub(super) fn answer(reply: &Message, sender: [u8; 6], bridge_mtu: u32) -> DhcpAnswer {
    let address = |address: Ipv4Addr| Address(address.into());
    let span = |seconds: u32| Span::seconds(seconds.into());
    let lease_seconds = option!(reply, AddressLeaseTime).unwrap_or(u32::MAX);
    let mut grant = DhcpGrant::new(address(reply.yiaddr()), server(reply).map(address), span(lease_seconds));
    grant.next_hop = Some(cluster::HardwareAddress(sender));
    grant.rebind_after =
        option!(reply, Rebinding).map(span).filter(|it| *it < grant.length).unwrap_or(grant.rebind_after);
    grant.renew_after = option!(reply, Renewal).map_or(grant.renew_after, span).min(grant.rebind_after);

    let servers = option!(reply, DomainNameServer).into_iter().flatten().map(address).filter(|it| it.is_unicast());
    grant.names.servers = distinct(servers, NAME_SERVERS_MAX).into();
    // Some servers end the domain with a zero, or name several.
    let list = option!(reply, DomainSearch).into_iter().flatten().map(|name| name.to_ascii());
    let texts: Vec<String> = option!(reply, DomainName).into_iter().chain(list).collect();
    let domains = texts.iter().flat_map(|text| text.split(['\0', ' '])).map(|it| it.trim_end_matches('.'));
    let domains = distinct(domains.filter(|it| is_domain(it)), LEASED_DOMAINS_MAX);
    grant.names.search = domains.join(" ").into();

    let routes = option!(reply, ClasslessStaticRoute).into_iter().flatten().map(|(to, via)| LeasedRoute {
        to: Subnet::around(address(to.addr()), to.prefix_len()),
        via: Some(via).filter(|via| !via.is_unspecified()).map(address),
    });
    let (defaults, routes): (Vec<_>, Vec<_>) = routes.partition(|route| route.to.prefix() == 0);
    grant.routing.routes = routes.into_iter().take(LEASED_ROUTES_MAX).collect();
    grant.routing.mtu = option!(reply, InterfaceMtu).map(u32::from).filter(|mtu| (MTU_MIN..bridge_mtu).contains(mtu));
    let routers = option!(reply, Router).into_iter().flatten().map(address);
    let gateway = defaults.iter().filter_map(|route| route.via).chain(routers).find(|it| it.is_unicast());
    DhcpAnswer {
        address: grant.address.to_string(),
        lease_seconds,
        prefix: option!(reply, SubnetMask).map_or(24, |mask| mask.to_bits().leading_ones()),
        gateway: gateway.map(|it| it.to_string()).unwrap_or_default(),
        name_servers: grant.names.servers.iter().map(ToString::to_string).collect(),
        domain: domains.first().copied().unwrap_or_default().to_owned(),
        grant: Some((&grant).into()),
    }
}

fn distinct<T: PartialEq>(values: impl Iterator<Item = T>, limit: usize) -> Vec<T> {
    let mut kept = Vec::new();
    for value in values {
        if kept.len() < limit && !kept.contains(&value) {
            kept.push(value);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_a_container_cannot_use_are_left_out() {
        let mut reply = Message::default();
        let options = [
            DhcpOption::AddressLeaseTime(800),
            DhcpOption::Rebinding(900),
            DhcpOption::SubnetMask([255, 255, 240, 0].into()),
            DhcpOption::DomainName("lan. a\nnameserver lan example.org\0".to_owned()),
            DhcpOption::DomainNameServer([[0; 4], [10, 0, 0, 2], [10, 0, 0, 2]].map(Into::into).to_vec()),
            DhcpOption::InterfaceMtu(576),
        ];
        reply.set_opts(options.into_iter().collect());
        let answer = answer(&reply, [2; 6], 1_500);
        assert_eq!((answer.prefix, &*answer.gateway, &*answer.domain), (20, "", "lan"));
        assert_eq!(answer.name_servers, ["10.0.0.2"]);
        let grant = DhcpGrant::try_from(answer.grant.expect("it has one")).expect("it is sound");
        assert_eq!([grant.renew_after, grant.rebind_after], [400, 700].map(Span::seconds));
        assert_eq!((&*grant.names.search, grant.routing.mtu), ("lan example.org", None));
    }
}
