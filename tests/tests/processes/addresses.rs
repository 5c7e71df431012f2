//! Members find their own addresses, also without a default route and before the network is up. Each test has a network
//! namespace of its own, which begins with loopback alone.

use std::process::Command;

use tests::lab::namespaces::enclose;
use tests::processes::{Folder, http, until_so};

use crate::encrypted::{Host, good, refused};

#[track_caller]
fn ip(line: &str) {
    let ended = Command::new("ip").args(line.split(' ')).output().expect("ip runs");
    assert!(ended.status.success(), "ip {line}: {ended:?}");
}

/// Starts a member that listens on all addresses, at `port` and the next one.
fn on_all_addresses(folder: &Folder, number: u8, port: u16) -> Host {
    let mut host = Host::switched_off(folder.path(), number);
    (host.member.api, host.member.peer) = (format!("0.0.0.0:{port}"), format!("0.0.0.0:{}", port + 1));
    host.start_member(&[]);
    host
}

fn registered(host: &Host) -> Vec<String> {
    let status = good(&host.root(&["cluster", "status", "-o", "json"]));
    let members = status["members"].as_array().expect("members").iter();
    members.map(|member| member["address"]["peer"].as_str().expect("an address").to_owned()).collect()
}

#[test]
fn a_cluster_forms_without_a_default_route() {
    enclose("addresses::a_cluster_forms_without_a_default_route", || {
        let folder = Folder::new("no-route");
        let (first, second) = (on_all_addresses(&folder, 1, 7440), on_all_addresses(&folder, 2, 7450));
        let init = ["cluster", "init", "--profile", "relaxed", "--identity", &first.identity(), "--no-start"];
        refused(&first.root(&init), 5, "--address");
        ip("address add 10.9.0.1/32 dev lo");
        ip("address add 10.9.0.2/32 dev lo");
        refused(&first.root(&init), 5, "--address");
        ip("address del 10.9.0.2/32 dev lo");
        let token = first.begins();

        refused(&second.joins(&token, &["--address", "127.0.0.1"]), 5, "loopback-address");
        good(&second.joins(&token, &[]));
        assert_eq!(registered(&first), ["10.9.0.1:7441", "10.9.0.1:7451"]);

        let ports = |host: &Host| {
            let checked =
                host.root(&["validate", "--local", "--witness", "--data", &host.folder.display().to_string()]);
            let lines = checked.out.lines().filter(|line| line.contains(" port ") && line.contains(" 744"));
            lines.filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(ports(&first), "ok ok", "its own member has the usual ports");
        assert_eq!(ports(&second), "fail fail", "another program has them");
    });
}

#[test]
fn a_member_waits_for_an_address_that_comes_late() {
    enclose("addresses::a_member_waits_for_an_address_that_comes_late", || {
        let folder = Folder::new("late-address");
        let mut host = Host::switched_off(folder.path(), 1);
        host.member.peer = "10.9.0.1:7441".to_owned();
        host.start_member(&[]);
        assert!(host.member.log().contains("does not have this address"), "{}", host.member.log());
        ip("address add 10.9.0.1/32 dev lo");
        std::net::TcpStream::connect(&host.member.peer).expect("the port is open");
        assert!(http::get(&host.member.api, "/healthz").is_ok());
    });
}

#[test]
fn a_member_is_not_registered_at_a_temporary_address() {
    enclose("addresses::a_member_is_not_registered_at_a_temporary_address", || {
        ip("link add lan type veth peer name switch");
        for (setting, value) in [("use_tempaddr", "2"), ("accept_dad", "0")] {
            std::fs::write(format!("/proc/sys/net/ipv6/conf/lan/{setting}"), value).expect("the kernel has IPv6");
        }
        ["link set lan up", "link set switch up", "address add fd00:9::1/64 dev lan mngtmpaddr nodad"]
            .into_iter()
            .for_each(ip);
        ip("-6 route add default dev lan");
        until_so("the kernel prefers a temporary address", || {
            let socket = std::net::UdpSocket::bind("[::]:0").expect("a socket");
            let own = socket.connect("[2001:db8::1]:9").and_then(|()| socket.local_addr());
            own.map(|own| own.ip().to_string()).is_ok_and(|own| own.starts_with("fd00:9:") && own != "fd00:9::1")
        });
        let folder = Folder::new("temporary-address");
        let host = on_all_addresses(&folder, 1, 7440);
        host.begins();
        assert_eq!(registered(&host), ["[fd00:9::1]:7441"]);
    });
}
