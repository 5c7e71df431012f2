//! A VLAN with a DHCP server, and the share of a NAS, used by an imported system.

use std::process::Command;

use tests::vm_lab::{nfs, storage};

use super::*;

/// The server's end of the VLAN is the kernel's own, so it hears only frames with the tag.
const SERVER: &str = r#"
    card=$(ip -o -4 addr show to 10.9.1.0/24 | cut -d' ' -f2)
    ip link add link "$card" name tagged up type vlan id 20; ip addr add 10.9.20.1/24 dev tagged
    printf '%s\n' 'interface tagged' 'start 10.9.20.50' 'end 10.9.20.60' 'lease_file /run/leases' \
        'option subnet 255.255.255.0' 'option router 10.9.20.1' >/run/udhcpd.conf
    : >/run/leases; busybox udhcpd /run/udhcpd.conf
"#;
const OLD_SYSTEM: &str = r#"
    mkdir -p old/bin old/sbin old/etc; cp "$(command -v busybox)" old/bin/; ln -s /bin/busybox old/sbin/init
    echo '::respawn:/bin/busybox sleep 1000' >old/etc/inittab; echo mine >old/etc/own; chown 1000:1001 old/etc/own
"#;

/// Imports and starts the system `old`.
pub fn move_in(lab: &VmLab, storage: &str, options: &str) {
    let made = Command::new("sh").args(["-ec", OLD_SYSTEM]).current_dir(lab.folder()).status();
    assert!(made.expect("sh runs").success());
    let (from, spec) = (lab.folder().join("old"), "--memory 64MiB --disk 128MiB --stop-grace 1s");
    lab.ctl(&format!("container import old --from {} --storage {storage} {spec} {options}", from.display()));
    lab.ctl("container start old --wait");
}

pub fn assert_has_its_files(lab: &VmLab) {
    assert_eq!(lab.ctl("container exec old -- /bin/busybox stat -c %u:%g:%s /etc/own"), "1000:1001:5\n");
}

pub fn vlan_dhcp_and_a_share_follow_a_system_that_has_moved_in(lab: &VmLab) {
    lab.server.run(SERVER);
    assert_says(&lab.ctl("network add dmz --bridge br0 --vlan 20 --dhcp"), "10.9.20.0/24");
    lab.server.run("mkdir -m 777 /srv/quorate/3/nas");
    for node in NODES {
        let source = format!("$(findmnt -no SOURCE {})/nas", nfs::mount_point("3"));
        lab.node(node).run(&format!("mkdir -p /mnt/nas; mount -t nfs -o vers=3,nolock {source} /mnt/nas"));
    }
    lab.ctl("folder add nas /mnt/nas");
    move_in(lab, &storage("4.2"), "--network dmz --folder nas=/nas");
    let address = lab.json("container show old")["container"]["addresses"][0]["address"].take();
    let ping = format!("busybox ping -c 1 -W 60 {}", address.as_str().expect("an address"));
    lab.server.run(&ping);
    lab.ctl("container exec old -- /bin/busybox cp /etc/own /nas/copy");

    lab.ctl("container failover old");
    lab.server.run(&ping);
    assert_eq!(lab.ctl("container exec old -- /bin/busybox cat /nas/copy"), "mine\n");
    assert_has_its_files(lab);

    // The same on bridges that filter VLANs.
    lab.ctl("container stop old --wait");
    let filter = |script: &str| NODES.into_iter().for_each(|node| drop(lab.node(node).run(script)));
    filter(
        "ip link set br0 type bridge vlan_filtering 1; bridge vlan add dev $(ls /sys/class/net/br0/brif | grep ^e) vid 20",
    );
    lab.ctl("container start old --wait");
    lab.server.run(&ping);
    assert_says(&lab.node(lab.node_of("old")).run("bridge vlan show"), "20 PVID Egress Untagged");
    filter("ip link set br0 type bridge vlan_filtering 0");
    lab.ctl("container delete old --wait");
    lab.ctl("folder remove nas");
    lab.ctl("network remove dmz");
    NODES.into_iter().for_each(|node| drop(lab.node(node).run("umount /mnt/nas")));
}
