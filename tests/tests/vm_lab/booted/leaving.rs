//! One machine leaves a cluster that stays.

use std::time::{Duration, Instant};

use tests::vm_lab::booted::CARD;
use tests::vm_lab::booted::clock::between;
use tests::vm_lab::booted::lan::FILES;
use tests::vm_lab::shell;

use super::*;

/// Longest time between two records that counts as no freeze. Writers rest for a second, and DRBD takes longer than
/// the remainder to give up a silent peer.
const GAP_MAX: Duration = Duration::from_secs(3);

/// Slow syncs widen the time between the end of a migration and the agent's report of it.
pub fn reboot_with_a_slow_disk_loses_no_live_migration(lab: &Booted) {
    let (machine, epochs, revision) = (lab.machine_of("one"), starts(lab), lab.revision());
    let source = include_str!("../../../src/lab/slow_disk.c");
    shell(lab.folder(), r#"cc -shared -fPIC -x c -o files/slow.so - <<<"$1""#, &[source.as_ref()]);
    machine.run(&format!(
        r"curl -sf -o /opt/slow.so {FILES}/slow.so
        printf '[Service]\nEnvironment=LD_PRELOAD=/opt/slow.so LAB_SYNC_MS=400\n' |
            systemctl edit --runtime --stdin quorate-agent
        systemctl restart quorate-agent"
    ));
    lab.await_well();
    WRITERS.iter().for_each(|name| await_live_outlook(lab, name));
    machine.reboot();
    assert_eq!(starts(lab), epochs, "a container has lost its memory");
    assert_eq!(lab.events("fencing-begun", revision), NO_FAULTS);
}

pub fn poweroff_of_the_second_copy_freezes_no_write(lab: &Booted) {
    let (runner, peer) = (lab.machine_of("one"), lab.peer_of("one"));
    WRITERS.iter().for_each(|name| await_live_outlook(lab, name));
    runner.run("dmesg --clear");
    let (before, epochs, revision) = (Instant::now(), starts(lab), lab.revision());
    lab.poweroff(&[peer]);
    lab.records.more("one", 8);

    let times: Vec<Instant> = lab.records.acks("one").iter().map(|ack| ack.at).filter(|at| *at > before).collect();
    let gap = times.windows(2).map(|pair| between(pair[0], pair[1])).max().expect("it has written");
    lab.note(&format!("longest time between two records: {gap:.1?}"));
    assert!(gap <= GAP_MAX, "writes froze for {gap:?}");
    assert_eq!(runner.run("dmesg | grep 'PingAck did not arrive' || true"), "");
    assert!(peer.has_clean_root());
    assert_eq!(starts(lab), epochs);
    assert_eq!(lab.events("fencing-begun", revision), NO_FAULTS);
    lab.power_on(&[peer]);
}

/// Its containers are paused by then, and their mirrors frozen.
pub fn machine_whose_agent_was_stopped_goes_off_cleanly(lab: &Booted) {
    let (machine, epoch) = (lab.machine_of("one"), starts(lab)[0]);
    machine.run("systemctl stop quorate-agent");
    lab.records.first("one", |ack| ack.epoch > epoch);
    let span = between(Instant::now(), lab.poweroff(&[machine]));
    lab.note(&format!("off after {span:.1?}"));
    assert!(span <= Duration::from_secs(30) && machine.has_clean_root());
    lab.power_on(&[machine]);
}

/// The cut comes before the kernel writes back the files that a system has got at its first start.
pub fn machine_without_carrier_is_fenced_and_comes_back(lab: &Booted) {
    let created = Instant::now();
    lab.run_writer("fresh", "--ssh-key .ssh/id_ed25519.pub");
    // A new container cannot fail over until its second copy is synced.
    lab.await_well();
    let (machine, epoch, revision) = (lab.machine_of("fresh"), lab.next_record("fresh").epoch, lab.revision());
    assert!(between(created, Instant::now()) < Duration::from_secs(30), "the kernel may have written the files back");
    machine.vm.unplug(Network::Heartbeats);
    machine.await_success(&format!("ip link show {CARD} | grep NO-CARRIER"));
    lab.records.first("fresh", |ack| ack.epoch > epoch);
    machine.vm.plug(Network::Heartbeats);
    lab.await_well();
    assert_says(&lab.events("fencing-begun", revision).concat(), &machine.name);
    assert_says(&lab.ctl("container exec fresh -- busybox cat /root/.ssh/authorized_keys"), "ssh-ed25519");
    lab.ctl("container rm fresh --wait");
}

/// Afterwards the machine joins anew, as one from cloud-init does.
pub fn removed_package_leaves_nothing_in_the_kernel(lab: &Booted) {
    // The node needs a table of nftables for a published port.
    lab.machines.iter().for_each(|machine| drop(machine.run("sysctl -w net.ipv4.ip_forward=1")));
    lab.run_writer("published", "--publish 8080:80");
    let machine = lab.machine_of("published");
    lab.await_well();
    WRITERS.iter().for_each(|name| await_live_outlook(lab, name));
    let (epochs, ours) = (starts(lab), kernel_state(machine));
    for kind in ["drbd", "loop", "mount", "nft", "link", "route", "cgroup", "process"] {
        assert_says(&ours, &format!("{kind}: "));
    }
    machine.run("apt remove quorate");
    assert_eq!(starts(lab), epochs);
    let left = kernel_state(machine);
    lab.note(&format!("left in the kernel: {left:?}"));

    let token = forget(lab, machine);
    machine.run(&format!(
        "apt purge quorate; rm -r /var/lib/quorate
        mkdir -p /etc/quorate; echo {token} >/etc/quorate/join
        apt update; apt install quorate"
    ));
    machine.await_success("[ ! -e /etc/quorate/join ]");
    assert_eq!(items(&lab.json("node list")["nodes"]).len(), 3);
    assert_eq!(left, "");
}

/// Returns a line for each thing in the kernel that a machine without Quorate would not have.
/// The kernel's shared workers keep the name of their last queue, such as the tunnel's, so they do not count.
fn kernel_state(machine: &Machine) -> String {
    machine.run(&format!(
        r#"as() {{ sed "s/^/$1: /"; }}
        drbdsetup show all | grep ^resource | as drbd
        losetup --list --noheadings | as loop
        grep -E 'quorate|drbd|nsfs' /proc/1/mounts | grep -v ^/dev/vdb | as mount
        nft list tables | as nft
        ls /sys/class/net | grep -Evx 'lo|br0|{CARD}' | as link
        {{ ip -6 rule; ip -6 route show table all; }} | grep -w 7443 | as route
        find /sys/fs/cgroup -type d -name '*quorate*' | as cgroup
        pgrep --list-full 'quorate|records|crun|criu|systemd-inhibit' | grep -vF '[kworker/' | as process"#
    ))
}
