//! Interfaces as rented servers have them: a /32 and IPv6 on one interface, with gateways outside their subnets.

use super::backups::import_shell;
use super::*;

#[test]
#[ignore = "tests/group lab-long"]
fn addresses_of_a_rented_server_work_before_and_after_a_live_migration() {
    tests::lab::moves::tell("interfaces::addresses_of_a_rented_server_work_before_and_after_a_live_migration", |lab| {
        import_shell(lab);
        ["198.51.100.1/32", "fe80::1/64", "192.0.2.9/32", "2001:db8:9::9/128"]
            .iter()
            .for_each(|it| lab.take_address(it));
        ["203.0.113.7/32", "2001:db8::/64"].iter().for_each(|to| lab.outside(&["route", "add", to, "dev", "public"]));
        lab.line("network add four --bridge public --subnet 203.0.113.7/32 --gateway 198.51.100.1 --strict");
        lab.line(
            "network add more --bridge public --subnet 2001:db8::/64 --gateway fe80::1 --pool 2001:db8::7-2001:db8::9",
        );
        lab.line("network set four --name-server 192.0.2.9");
        let networks = "--network lan,gateway=none,mac=02:00:5e:00:00:01 --network four,interface=wan \
                        --network more,interface=wan,mac=fe:00:5e:00:00:01";
        for privileges in ["program", "system"] {
            let options = format!("--template shell --memory 64MiB --stop-grace 1s --privileges {privileges}");
            lab.line(&format!("container run web {options} {networks} -- /bin/sleep 9999"));
            for _ in 0..3 {
                let script = "ip addr show wan; ip route; ip -6 route; cat /etc/resolv.conf";
                let inside = lab.inside("web", &["/bin/sh", "-c", script]).expect("it runs");
                let routes =
                    ["default via 198.51.100.1 dev wan", "default via fe80::1 dev wan", "nameserver 192.0.2.9"];
                for part in ["fe:00:5e:00:00:01", "203.0.113.7/32", "2001:db8::"].into_iter().chain(routes) {
                    assert!(inside.contains(part), "{part}: {inside}");
                }
                for (from, to) in ["192.0.2.9", "2001:db8:9::9"].into_iter().zip(&lab.addresses_of("web")[1..]) {
                    let mut ping = Command::new("nsenter");
                    ping.args([
                        "-n",
                        "-t",
                        &lab.switch.to_string(),
                        "ping",
                        "-qc1",
                        "-w10",
                        "-I",
                        from,
                        &to.to_string(),
                    ]);
                    assert!(ping.status().expect("it runs").success(), "a {privileges} answers at {to}");
                }
                lab.line("container move web --live");
            }
            if privileges == "program" {
                lab.line("container delete web --wait");
            }
        }
        let status = || lab.say(&["cluster", "status"]).unwrap_or_else(|error| error);
        lab.inside("web", &["/bin/ip", "link", "set", "wan", "down"]).expect("a system may do that");
        until_so("an alarm names the interface", || status().contains("web runs, but its interface wan is down"));
        lab.inside("web", &["/bin/ip", "link", "set", "wan", "up"]).expect("a system may do that");
        until_so("the alarm ends", || !status().contains("is down"));
    });
}
