//! Upgrades to today's package as the manual describes them: from the last release, by `cluster update` and by hand.

use tests::processes::{number, releases};
use tests::vm_lab::at_once;
use tests::vm_lab::booted::lan::VERSION;

use super::*;

#[test]
#[ignore = "tests/group machines-update"]
fn update_takes_a_released_cluster_through_packages_and_reboots() {
    releases::last("an update from the last release", |release| {
        // A lab keeps its thread in its network namespace.
        at_once(&[release], |release| with_machines(3, Installed::Released(release), |lab| update_all(lab)));
    });
}

#[test]
#[ignore = "tests/group machines-upgrade"]
fn site_with_a_mirror_is_upgraded_while_its_containers_run() {
    releases::last("an upgrade from the last release", |release| {
        at_once(&[release], |release| with_machines(3, Installed::Released(release), |lab| upgrade_by_hand(lab)));
    });
}

fn upgrade_by_hand(lab: &Booted) {
    lab.form_cluster(Third::Witness);
    run_writers(lab);
    let assignments = || WRITERS.map(|name| lab.container(name)["epoch"].take());
    let (epochs, assigned, revision) = (starts(lab), assignments(), lab.revision());

    let status = lab.json("cluster status");
    let leader = items(&status["members"]).iter().find(|member| member["id"] == status["leader"]).expect("a leader");
    let mut machines = lab.all();
    machines.sort_by_key(|machine| leader["name"] == *machine.name);
    for machine in machines {
        machine.run("apt-get update && apt-get install quorate && systemctl restart quorated");
        assert_eq!(machine.run("dpkg-query --show quorate"), format!("quorate\t{VERSION}\n"));
        until("the loss of a member is survived", || (lab.json("cluster quorum")["survives"] == 1).then_some(()));
        lab.note(&format!("{} is upgraded", machine.name));
        assert_eq!(starts(lab), epochs, "a container was restarted");
    }
    await_newest_level(lab);
    confirm_as_status_says(lab, "confirm-never-paused m1 m2");
    lab.await_well();
    let versions: Vec<_> =
        items(&lab.json("node list")["nodes"]).iter().map(|node| node["agentVersion"].clone()).collect();
    assert_eq!(versions, [env!("CARGO_PKG_VERSION"); 2]);
    for kind in ["fencing-begun", "mirror-degraded"] {
        assert_eq!(lab.events(kind, revision), NO_FAULTS);
    }

    lab.ctl("storage set mirrored --encrypt on");
    lab.await_well();
    lab.machines[0].run("ip link show quorate-mirror");
    assert_eq!((starts(lab), assignments()), (epochs, assigned), "a container was restarted or moved");

    // The guards and devices are still those of the release.
    let lost = lab.machine_of(WRITERS[0]);
    lost.vm.power_off();
    until("it writes on the other node", || (lab.records.acks(WRITERS[0]).last()?.epoch > epochs[0]).then_some(()));
    lab.power_on(&[lost]);
    lab.await_well();
    starts(lab);
}

fn await_newest_level(lab: &Booted) {
    until("the cluster has today's feature level", || {
        (number(&lab.json("cluster status")["featureLevel"]) == u64::from(cluster::level::NEWEST)).then_some(())
    });
}

fn update_all(lab: &Booted) {
    at_once(&lab.machines, set_up_program);
    lab.form_cluster(Third::Node);
    run_writers(lab);
    WRITERS.iter().for_each(|name| await_live_outlook(lab, name));
    let boots: Vec<String> = lab.machines.iter().map(Machine::boot_id).collect();
    let (epochs, revision) = (starts(lab), lab.revision());

    update_with_new_kernel(lab);
    confirm_as_status_says(lab, "confirm-never-paused m1 m2 m3");
    lab.await_well();
    for (machine, boot) in lab.machines.iter().zip(boots) {
        assert_eq!(machine.run("dpkg-query --show quorate"), format!("quorate\t{VERSION}\n"));
        assert_ne!(machine.boot_id(), boot, "{} has not rebooted", machine.name);
    }
    assert_eq!(starts(lab), epochs, "a container was restarted");
    assert_eq!(lab.events("fencing-begun", revision), NO_FAULTS);
    await_newest_level(lab);

    assert_volumes_are_like_new_ones(lab);

    switching_off::poweroff_of_all_together(lab);
    lab.await_well();
    starts(lab);
}

/// They get the block that keeps DRBD's bitmap whole, and the layer for block snapshots, and can be verified.
fn assert_volumes_are_like_new_ones(lab: &Booted) {
    for name in WRITERS {
        let device = format!("/sys/block/drbd{}", lab.container(name)["mirror"]["port"]);
        let sectors = ((128 << 20) + 4096) / 512;
        lab.machine_of(name).await_success(&format!("grep -x {sectors} {device}/holders/dm-*/size"));
        assert_says(&lab.ctl(&format!("storage verify --container {name}")), "no damage is known");
    }
}

/// Gives a machine the manual's update program. Its agent must not run yet.
pub fn set_up_program(machine: &Machine) {
    let [setting, program] = &code_blocks("docs/operate/maintenance.md", "Set it up")[..] else {
        panic!("a setting and a program")
    };
    machine.run(&format!(
        "cat >>/etc/default/quorate-agent <<'END'\n{setting}END
        install /dev/stdin /usr/local/sbin/update-node <<'END'\n{program}END
        sync"
    ));
}

/// Updates all nodes. Each has a fresh file in /boot, for which the program must ask for a reboot.
pub fn update_with_new_kernel(lab: &Booted) {
    at_once(&lab.machines, |machine| drop(machine.run("touch /boot/vmlinuz-*")));
    lab.ctl("cluster update --no-wait");
    let mut last = String::new();
    while !last.starts_with("UPDATE_STATUS_DONE") {
        last = until("the update takes a step", || {
            let update = lab.json("cluster update --status");
            assert_ne!(update["status"], "UPDATE_STATUS_FAILED", "{update:#}");
            let steps = items(&update["nodes"]).iter().map(|node| &node["step"]);
            let words: Vec<&str> = [&update["status"]].into_iter().chain(steps).filter_map(|it| it.as_str()).collect();
            Some(words.join(" ")).filter(|now| *now != last)
        });
        lab.note(&last);
    }
}
