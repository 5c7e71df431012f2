//! Leases from real DHCP servers.

use std::fs;
use std::process::Child;

use tests::processes::{die_with_test, until};

use super::backups::import_shell;
use super::*;

/// Each script starts an authoritative server with two addresses, which has its leases renewed every five seconds.
const DNSMASQ: &str = "exec dnsmasq --no-daemon --conf-file=/dev/null --port=0 --no-ping --dhcp-authoritative \
    --interface=public --dhcp-sequential-ip --dhcp-range=10.78.0.120,10.78.0.121,1h --dhcp-leasefile=$PWD/leases \
    -O option:T1,5 -O 6,10.78.0.2 -O 26,1400 -O 119,a.example,b.example -O 121,10.9.0.0/16,10.78.0.3";
const ISC: &str = r#"touch leases; echo 'authoritative; ping-check false; default-lease-time 3600; dhcp-cache-threshold 0;
    option routes code 121 = array of unsigned integer 8;
    subnet 10.78.0.0 netmask 255.255.255.0 {
        range 10.78.0.120 10.78.0.121; option dhcp-renewal-time 5; option domain-name-servers 10.78.0.2;
        option interface-mtu 1400; option domain-search "a.example", "b.example"; option routes 16, 10, 9, 10, 78, 0, 3;
    }' >conf; exec dhcpd -d -cf conf -lf leases --no-pid public"#;
const KEA: &str = r#"echo '{"Dhcp4": {"authoritative": true, "valid-lifetime": 3600, "renew-timer": 5,
    "interfaces-config": {"interfaces": ["public/10.78.0.254"]}, "lease-database": {"type": "memfile", "persist": false},
    "subnet4": [{"id": 1, "subnet": "10.78.0.0/24", "pools": [{"pool": "10.78.0.120-10.78.0.121"}], "option-data": [
        {"code": 6, "data": "10.78.0.2"}, {"code": 26, "data": "1400"}, {"code": 119, "data": "a.example,b.example"},
        {"code": 121, "csv-format": false, "data": "100a090a4e0003"}]}]}}' >conf
    KEA_PIDFILE_DIR=$PWD KEA_LOCKFILE_DIR=$PWD exec kea-dhcp4 -c conf"#;
/// Starts another machine on the public bridge, whose server has a range of its own.
const SECOND: &str = "exec unshare -n sh -ec 'ip link add eth0 type veth peer second netns $SWITCH
    nsenter -n -t $SWITCH ip link set second master public up; ip link set eth0 up; ip addr add 10.78.0.253/24 dev eth0
    exec dnsmasq --no-daemon --conf-file=/dev/null --port=0 --no-ping --dhcp-authoritative --interface=eth0 \
        --dhcp-range=10.78.0.140,10.78.0.140,1h --dhcp-leasefile=$PWD/leases'";

/// A server that begins without leases, and ends when it is dropped.
struct Server(Child);

impl Server {
    fn start(lab: &Lab, script: &str) -> Server {
        let folder = lab.dir.join(format!("server-{}", now_ns()));
        fs::create_dir(&folder).expect("a folder");
        let mut command = at_switch(lab, script);
        die_with_test(command.current_dir(folder));
        Server(command.spawn().expect("it starts"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).expect("it ends");
    }
}

fn at_switch(lab: &Lab, script: &str) -> Command {
    let (mut command, switch) = (Command::new("nsenter"), lab.switch.to_string());
    command.args(["-n", "-t", &switch, "sh", "-ec", script]).env("SWITCH", switch);
    command
}

fn with_server(test: &str, program: &str, script: &str, story: impl FnOnce(&Lab, Server)) {
    if ![program, "dnsmasq", "busybox", "nft"].into_iter().all(namespaces::tool) {
        return not_run(test, &format!("it needs {program}, dnsmasq, busybox and nft"));
    }
    tell(test, |lab| {
        let server = Server::start(lab, script);
        import_shell(lab);
        lab.line("network add lan --bridge public --dhcp --subnet 10.78.0.0/24");
        story(lab, server);
    });
}

/// Starts a container, and returns its address.
fn run(lab: &Lab, name: &str, network: &str) -> String {
    let options = "--template shell --memory 64MiB --stop-grace 1s";
    lab.line(&format!("container run {name} {options} --network {network} -- /bin/sleep 9999"));
    lab.addresses_of(name)[0].to_string()
}

fn lease_end_ms(lab: &Lab) -> u64 {
    let end = &lab.line("container show web")["container"]["addresses"][0]["leaseEndsUnixMs"];
    end.to_string().trim_matches('"').parse().expect("it has a lease")
}

fn await_renewal(lab: &Lab) {
    let before = lease_end_ms(lab);
    until_so("the lease is renewed", || lease_end_ms(lab) > before);
}

fn life_of_a_lease(test: &str, program: &str, script: &str) {
    with_server(test, program, script, |lab, server| {
        lab.take_address("10.78.0.120/32");
        assert_eq!(run(lab, "web", "lan,client-id=ff:01:02:03"), "10.78.0.121", "another machine has the first");
        let inside = lab.inside("web", &["/bin/sh", "-c", "ip link; ip route; cat /etc/resolv.conf"]).expect("it runs");
        for option in ["mtu 1400", "10.9.0.0/16 via 10.78.0.3", "nameserver 10.78.0.2", "search a.example b.example"] {
            assert!(inside.contains(option), "{option}: {inside}");
        }
        let epoch = || lab.containers(&["web".to_owned()])[0].epoch;
        let first_epoch = epoch();
        await_renewal(lab);
        let count = "nft 'add table seen; add chain seen requests { type filter hook prerouting priority 0; };
            add rule seen requests ip daddr 255.255.255.255 udp dport 67 counter'";
        assert!(at_switch(lab, count).status().expect("it runs").success());
        await_renewal(lab);
        let broadcasts = at_switch(lab, "nft list table seen").output().expect("it runs").stdout;
        assert!(String::from_utf8_lossy(&broadcasts).contains("packets 0 "), "a renewal goes to its server alone");

        drop(server);
        let _forgetful = Server::start(lab, script);
        (0..2).for_each(|_| await_renewal(lab));
        assert_eq!(epoch(), first_epoch);
        lab.line("container stop web --wait");
        (0..2).for_each(|_| await_renewal(lab));
        assert_eq!(lab.addresses_of("web")[0].to_string(), "10.78.0.121");
        lab.line("container delete web");
        assert_eq!(run(lab, "next", "lan,mac=fe:00:5e:00:00:01"), "10.78.0.121", "the only address was released");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn lease_of_dnsmasq_follows_its_container() {
    life_of_a_lease("dhcp::lease_of_dnsmasq_follows_its_container", "dnsmasq", DNSMASQ);
}

#[test]
#[ignore = "tests/group lab-long"]
fn lease_of_a_dnsmasq_without_authority_follows_its_container() {
    let script = DNSMASQ.replace("--dhcp-authoritative", "");
    life_of_a_lease("dhcp::lease_of_a_dnsmasq_without_authority_follows_its_container", "dnsmasq", &script);
}

#[test]
#[ignore = "tests/group lab-long"]
fn lease_of_kea_follows_its_container() {
    life_of_a_lease("dhcp::lease_of_kea_follows_its_container", "kea-dhcp4", KEA);
}

#[test]
#[ignore = "tests/group lab-long"]
fn lease_of_isc_dhcpd_follows_its_container() {
    life_of_a_lease("dhcp::lease_of_isc_dhcpd_follows_its_container", "dhcpd", ISC);
}

#[test]
#[ignore = "tests/group lab-long"]
fn second_server_takes_over_only_when_the_lease_has_ended() {
    let test = "dhcp::second_server_takes_over_only_when_the_lease_has_ended";
    with_server(test, "kea-dhcp4", &KEA.replace("3600", "30"), |lab, first| {
        let address = run(lab, "web", "lan");
        let _second = Server::start(lab, SECOND);
        await_renewal(lab);
        drop(first);
        let end_ns = lease_end_ms(lab) * 1_000_000;

        until_so("an alarm names the server", || status(lab).contains("10.78.0.254 does not answer"));
        until_so("the lease has ended", || {
            let (present, has_ended) = (lab.addresses_of("web")[0].to_string(), unix_ns() >= end_ns);
            assert!(has_ended || present == address, "it has lost its address early");
            has_ended
        });
        let next = until("it has another address", || {
            Some(lab.addresses_of("web")[0].to_string()).filter(|it| *it != address)
        });
        assert_eq!(next, "10.78.0.140");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn new_reservation_counts_once_the_container_is_stopped() {
    with_server("dhcp::new_reservation_counts_once_the_container_is_stopped", "dnsmasq", DNSMASQ, |lab, server| {
        let address = run(lab, "web", "lan,mac=02:00:00:00:00:07");
        drop(server);
        let _reserving = Server::start(lab, &format!("{DNSMASQ} --dhcp-host=02:00:00:00:00:07,10.78.0.77"));
        until_so("an alarm tells of the refusal", || status(lab).contains("refuses it"));
        assert_eq!(lab.addresses_of("web")[0].to_string(), address);
        lab.line("container stop web --wait");
        until_so("it has the reserved address", || lab.addresses_of("web")[0].to_string() == "10.78.0.77");
    });
}

fn status(lab: &Lab) -> String {
    lab.say(&["cluster", "status"]).unwrap_or_else(|error| error)
}

fn unix_ns() -> u64 {
    std::time::UNIX_EPOCH.elapsed().expect("the clock is set").as_nanos() as u64
}
