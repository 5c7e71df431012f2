//! `node bridge --apply` on the only card of a machine.

use tests::vm_lab::booted::CARD;

use super::*;

const APPLY: &str = "quoratectl node bridge --apply";

#[test]
#[ignore = "tests/group machines-bridge"]
fn bridge_under_ifupdown_rolls_back_or_lasts() {
    with_machines(1, Installed::Debian, |lab| rolls_back_or_lasts(&lab.machines[0]));
}

#[test]
#[ignore = "tests/group machines-bridge"]
fn bridge_under_netplan_with_dhcp_rolls_back_or_lasts() {
    with_machines(1, Installed::Debian, |lab| {
        lab.machines[0].run(&format!(
            "ifdown {CARD}; dpkg --purge ifupdown; rm -f /etc/network/interfaces
            echo 'network: {{version: 2, ethernets: {{{CARD}: {{dhcp4: true}}}}}}' |
                install -m 600 /dev/stdin /etc/netplan/50-installer.yaml
            netplan apply"
        ));
        rolls_back_or_lasts(&lab.machines[0]);
    });
}

fn rolls_back_or_lasts(machine: &Machine) {
    machine.run("apt install ./quorate_*.deb");
    let files = || machine.run("find /etc/network /etc/netplan -type f | sort | xargs cksum");
    let (before, files_before) = (addresses(machine, CARD), files());

    // This cuts the machine off just while its card is in a bridge.
    machine.run(
        "nft 'add table bridge lab; add chain bridge lab cut { type filter hook input priority 0; policy drop; }'",
    );
    let refusal = machine.try_run(APPLY).expect_err("the gateway does not answer");
    println!("{refusal}");
    machine.run("dmesg | grep 'br0: port 1'; nft delete table bridge lab; [ ! -e /sys/class/net/br0 ]");
    assert_eq!(addresses(machine, CARD), before);
    assert_eq!(files(), files_before);

    println!("{}", machine.run(APPLY));
    assert_eq!(addresses(machine, "br0"), before);
    machine.reboot();
    assert_eq!(addresses(machine, "br0"), before);
    let files_after = files();
    machine.run(APPLY);
    assert_eq!(files(), files_after);
}

/// Waits until the machine reaches its network through `interface`. Returns its MAC address, and all IPv4 addresses.
fn addresses(machine: &Machine, interface: &str) -> String {
    machine.await_success(&format!("ip route show default | grep 'dev {interface}'; ping -c 1 files.lab.test"));
    machine.run(&format!("cat /sys/class/net/{interface}/address; ip -4 address | grep -o 'inet [^ ]*'"))
}
