//! Ordinary events that must harm nothing: a switch that reboots, and an update that brings a kernel without DRBD, until
//! its program is corrected.

use tests::vm_lab::booted::clock::hold;
use tests::vm_lab::{Network, at_once};

use super::*;

#[test]
#[ignore = "tests/group machines-update"]
fn switch_reboots_and_a_kernel_without_drbd_restart_nothing() {
    with_machines(3, Installed::Today, |lab| {
        at_once(&lab.machines, |machine| {
            update::set_up_program(machine);
            set_program(machine, "echo install drbd /bin/false >/etc/modprobe.d/broken.conf; exit 102");
        });
        lab.form_cluster(Third::Witness);
        run_writers(lab);
        let before = starts(lab);
        for _ in 0..2 {
            reboot_switch(lab);
            lab.await_well();
            assert_eq!(starts(lab), before, "the switch has cost a restart");
        }

        WRITERS.iter().for_each(|name| await_live_outlook(lab, name));
        let shows = |awaited: &str| {
            until(&format!("the update shows {awaited}"), || {
                lab.json("cluster update --status").to_string().contains(awaited).then_some(())
            })
        };
        lab.ctl("cluster update --no-wait --step-max 90s");
        ["UPDATE_STEP_REBOOTING", "UPDATE_STEP_SETTLING", "drbd", "UPDATE_STATUS_FAILED"].into_iter().for_each(shows);
        lab.note(&lab.ctl("cluster update --status"));
        let broken = lab.machines.iter().filter(|machine| machine.run("ls /etc/modprobe.d").contains("broken"));
        assert_eq!((broken.count(), &starts(lab)), (1, &before));

        at_once(&lab.machines, |machine| set_program(machine, "rm /etc/modprobe.d/broken.conf || exit 0; exit 102"));
        lab.ctl("cluster update --resume --no-wait");
        shows("UPDATE_STATUS_DONE");
        lab.await_well();
        assert_eq!(starts(lab), before, "the repair has cost a restart");
    });
}

fn set_program(machine: &Machine, commands: &str) {
    machine.run(&format!("printf '#!/bin/sh\\n%s\\n' '{commands}' >/usr/local/sbin/update-node; sync"));
}

/// All links lose their carrier for longer than a node takes to report its network as lost, and return 3 s apart.
pub fn reboot_switch(lab: &Booted) {
    lab.machines.iter().for_each(|machine| machine.vm.unplug(Network::Heartbeats));
    hold(18);
    for machine in &lab.machines {
        machine.vm.plug(Network::Heartbeats);
        hold(3);
    }
}
