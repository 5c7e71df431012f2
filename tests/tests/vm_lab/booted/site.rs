//! The site changes: machines get other names and addresses, a clock goes wrong, a firewall is loaded, a disk stalls.

use tests::processes::number;
use tests::vm_lab::at_once;
use tests::vm_lab::booted::clock::hold;
use tests::vm_lab::booted::{CARD, MIRROR};

use super::*;

/// Longer than the outages that the outside judge passes over.
const FAULT_SECONDS: u64 = 70;

pub fn machine_with_another_address_is_found_again(lab: &Booted) {
    let (machine, epochs) = (lab.peer_of("one"), starts(lab));
    let address = change_address(machine, 2);
    await_registered(lab, &address);
    lab.await_well();
    machine.run(&format!("sed -i 's,address {address}/,address {}/,' /etc/network/interfaces", address_of(machine, 3)));
    machine.reboot();
    await_registered(lab, &address_of(machine, 3));
    lab.await_well();
    // A member that is killed starts without the newest entries, and so with its address before last.
    machine.run("systemctl kill --signal KILL quorated; systemctl stop quorated");
    let address = change_address(machine, 1);
    machine.run("systemctl start quorated");
    await_registered(lab, &address);
    lab.await_well();
    assert_eq!(starts(lab)[0], epochs[0]);
}

/// The machine itself plays its clone: it gets another card and another address while its services are stopped.
pub fn clone_stays_out_until_it_is_called_new_hardware(lab: &Booted) {
    let machine = lab.peer_of("one");
    machine.run(&format!(
        "systemctl stop quorate-leave quorate-agent quorated; ip link set {CARD} address 52:54:00:c1:0e:01"
    ));
    let address = change_address(machine, 4);
    machine.run("systemctl start quorated quorate-agent quorate-leave");
    machine.await_success("quorate-agent status | grep clone && quoratectl status | grep clone");
    assert_says(&machine.try_run("quoratectl reconnect").expect_err("it is refused"), "--new-hardware");
    hold(15);
    assert_eq!(lab.json(&format!("node show {}", machine.name))["node"]["health"], "NODE_HEALTH_FENCED");
    assert!(!lab.json("cluster status")["members"].to_string().contains(&address));
    machine.run("quoratectl reconnect --new-hardware");
    await_registered(lab, &address);
}

/// Gives all machines the addresses of `block` at once, while they run, and does what the manual says.
pub fn renumber(lab: &Booted, block: u8) {
    at_once(&lab.machines, |machine| _ = change_address(machine, block));
    let addresses: Vec<String> = lab.machines.iter().map(|machine| address_of(machine, block)).collect();
    hold(20);
    let command = &code_blocks("docs/operate/site-changes.md", "All machines have new addresses")[0];
    for machine in &lab.machines {
        lab.note(&machine.run(&command.replace("10.5.0.1 10.5.0.2 10.5.0.3", &addresses.join(" "))));
    }
    addresses.iter().for_each(|address| await_registered(lab, address));
}

/// The short loss of their ports makes its copies sync under the new name.
pub fn rename_host(machine: &Machine, name: &str) {
    machine.run(&format!("hostname {name}; echo {name} >/etc/hostname; echo 127.0.1.1 {name} >>/etc/hosts"));
    let chain = "add table inet own; add chain inet own input { type filter hook input priority 0; }";
    let drop = |side| format!("add rule inet own input tcp {side} 20000-20099 drop");
    machine.run(&format!("nft '{chain}; {}; {}'", drop("sport"), drop("dport")));
    hold(10);
    machine.run("nft delete table inet own");
    hold(10);
}

/// The machine leads for a while with a clock that is over a year ahead.
pub fn set_wrong_clock(lab: &Booted, machine: &Machine) {
    let other = lab.all_but(machine)[0];
    let date = || other.run("date +%s").trim().parse::<u64>().expect("a time");
    machine.run("date -s '400 days'");
    other.await_success(&format!("quoratectl cluster transfer-leader {}", machine.name));
    other.await_success(&format!("quoratectl alarms | grep 'clock of {} is'", machine.name));
    lab.ctl("account create passing --role viewer; quoratectl account remove passing");
    let newest = items(&lab.json("events")["events"]).iter().map(|it| number(&it["timeUnixMs"]) / 1_000).max();
    assert!(newest.is_some_and(|newest| newest.abs_diff(date()) < 120), "an event is dated {newest:?}");
    machine.run("date -s '400 days ago'");
}

/// The firewalls of `nodes` drop all that their bridges forward, as after a start of Docker and nftables.
pub fn load_firewall(lab: &Booted, nodes: &[&Machine], meanwhile: impl FnOnce()) {
    let rules = "add table inet own; add chain inet own forward { type filter hook forward priority 0; policy drop; }";
    at_once(nodes, |node| _ = node.run(&format!("modprobe br_netfilter; nft '{rules}'")));
    lab.machines[0].await_success("quoratectl alarms | grep 'firewall drops'");
    hold(FAULT_SECONDS);
    meanwhile();
    at_once(nodes, |node| _ = node.run("nft delete table inet own"));
}

pub fn stall_disk(node: &Machine) {
    node.run(&format!("fsfreeze --freeze {MIRROR}"));
    hold(FAULT_SECONDS);
    node.run(&format!("fsfreeze --unfreeze {MIRROR}"));
}

/// Blocks 0 to 4 lie below the addresses of containers.
fn address_of(machine: &Machine, block: u8) -> String {
    format!("10.9.1.{}", 10 * block + machine.vm.number)
}

fn change_address(machine: &Machine, block: u8) -> String {
    let address = address_of(machine, block);
    machine.run(&format!(
        "sed -i 's,address 10.9.1.*/,address {address}/,' /etc/network/interfaces; sync
        ip -4 address flush dev br0; ip address add {address}/24 dev br0; ip route add default via 10.9.1.254"
    ));
    address
}

fn await_registered(lab: &Booted, address: &str) {
    until(&format!("a member is registered at {address}"), || {
        lab.json("cluster status")["members"].to_string().contains(&format!("{address}:7441")).then_some(())
    });
}
