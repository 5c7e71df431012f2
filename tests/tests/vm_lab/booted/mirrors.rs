//! The README's layout on slow disks, and behind the firewall that an earlier release has asked for.

use std::time::Duration;

use tests::vm_lab::at_once;
use tests::vm_lab::booted::clock::{between, when_busy};
use tests::vm_lab::booted::{CARD, MIRROR};

use super::*;

const FLUSH_TIME: Duration = Duration::from_millis(5);

#[test]
#[ignore = "tests/group machines-mirror"]
fn mirror_shares_a_slow_disk_with_the_member_and_passes_an_old_firewall() {
    if let Some(reason) = vm_lab::lacks() {
        return not_run("", &reason);
    }
    let lab = &Booted::with_faulty_disks(3, Installed::Today, &["ext4"]);
    at_once(&lab.machines, |machine| {
        machine.run(
            "systemctl stop quorated; mount /dev/vdc /mnt; cp -aT /var/lib/quorate /mnt; umount /mnt
            mount /dev/vdc /var/lib/quorate; systemctl start quorated",
        );
    });
    lab.form_cluster(Third::Node);
    lab.run_writer("one", "--disk 256MiB");
    lab.run_writer("two", "");
    lab.await_well();
    load_on_the_members_disk_costs_no_lease_and_no_leader(lab);
    released_command_works_with_only_the_released_ports(lab);
}

fn load_on_the_members_disk_costs_no_lease_and_no_leader(lab: &Booted) {
    let machine = lab.machine_of("one");
    machine.await_success(&format!("quoratectl cluster transfer-leader {}", machine.name));
    let term = || lab.json("cluster status")["term"].take();
    let (term_before, epochs, revision, began) = (term(), starts(lab), lab.revision(), Instant::now());
    assert!(!term_before.is_null());
    let flushes_before = machine.faulty_disk().flushes();
    lab.machines.iter().for_each(|machine| machine.faulty_disk().charge_for_flushes(when_busy(FLUSH_TIME)));

    // The log is written all the time too.
    let seconds = machine.run(&format!(
        r#"(while [ ! -e /run/enough ]; do quoratectl container annotate two count=$((++count)); sleep 0.2; done; echo $count changes) | tail -n 1 &
        loads=$(find {MIRROR}/templates -name loads | head -n 1) data=$(echo /run/quorate/agent/volumes/mirrored.1/mount)
        while read -r kind count; do echo "$kind $($loads "$kind" "$data" "$count")"; done <<<"$(printf '%s\n' \
            'files 2000' 'remove 2000' 'sequential 100' 'random 2000' 'append 50' 'overwrite 200')"
        rm -r $data/d[0-9]* $data/table $data/log; touch /run/enough; wait"#
    ));
    lab.machines.iter().for_each(|machine| machine.faulty_disk().charge_for_flushes(Duration::ZERO));
    let flushes = machine.faulty_disk().flushes() - flushes_before;
    lab.note(&format!("{flushes} flushes in {:.0?}:\n{seconds}", between(began, Instant::now())));
    assert!(flushes > 1_000, "the load has missed the disk");
    assert_eq!((term(), starts(lab)), (term_before, epochs));
    for kind in ["fencing-begun", "mirror-degraded"] {
        assert_eq!(lab.events(kind, revision), NO_FAULTS);
    }
}

fn released_command_works_with_only_the_released_ports(lab: &Booted) {
    WRITERS.iter().for_each(|name| _ = lab.ctl(&format!("container delete {name} --wait")));
    lab.ctl("storage remove mirrored");
    let rules = format!(
        "type filter hook input priority 0; policy drop; ct state established,related accept; iifname lo accept
        tcp dport {{ 7440-7442, 20000-23999 }} accept; iifname {CARD} udp dport 9 accept"
    );
    at_once(&lab.machines, |machine| _ = machine.run(&format!("nft 'table inet site {{ chain in {{ {rules}; }}; }}'")));

    let added = lab.ctl(&format!("storage add mirrored --mirror {MIRROR} --size 128MiB"));
    assert_says(&added, "NOT encrypted");
    assert_says(&added, "UDP port 7443");
    lab.run_writer("behind", "");
    lab.await_well();
    let checks = lab.machines[0].try_run("quoratectl validate").unwrap_or_else(|output| output);
    assert_says(&checks, "its traffic is unencrypted");

    // These are the rules of the manual.
    for rule in ["udp dport 7443 accept", "iifname quorate-mirror accept"] {
        at_once(&lab.machines, |machine| _ = machine.run(&format!("nft add rule inet site in {rule}")));
    }
    lab.ctl("storage set mirrored --encrypt on");
    assert_eq!(lab.container("behind")["mirror"]["encrypted"], true);
    assert_eq!(lab.next_record("behind").epoch, 1);
}
