//! All machines are switched off in order, and on again. Each writer needs four leases for its shutdown.

use std::time::{Duration, Instant};

use tests::vm_lab::at_once;
use tests::vm_lab::booted::clock::{between, hold};

use super::*;

/// Longest time from the last container's end until the last machine is off.
const OFF_WITHIN: Duration = Duration::from_secs(15);

pub fn poweroff_of_all_together(lab: &Booted) {
    poweroff_together(lab);
    lab.power_on(&lab.all());
}

/// The worst order: each drain gathers the containers on the machines that are left.
pub fn poweroff_of_one_after_another(lab: &Booted) {
    let (before, first, last) = (Instant::now(), lab.machine_of("one"), lab.peer_of("one"));
    let second = lab.all_but(first).into_iter().find(|machine| machine.name != last.name).expect("a third machine");
    let times = [first, second, last].map(|machine| (Instant::now(), lab.poweroff(&[machine])));
    let ended = last_shutdown(lab, before);
    times.into_iter().for_each(|(asked, off)| assert_off_in_time(lab, ended.max(asked), off));
    lab.power_on(&lab.all());
}

pub fn machine_that_stays_dead_after_a_poweroff_blocks_nothing(lab: &Booted) {
    let dead = lab.peer_of("one");
    poweroff_together(lab);
    power_on_without(lab, dead);
}

pub fn machine_that_stays_dead_after_a_shutdown_blocks_nothing(lab: &Booted) {
    let (before, dead) = (Instant::now(), lab.machine_of("one"));
    lab.ctl("cluster shutdown --within 2m");
    last_shutdown(lab, before);
    // The command has said that the machines may be switched off.
    lab.machines.iter().for_each(|machine| machine.vm.power_off());
    power_on_without(lab, dead);
}

pub fn cluster_shutdown_lasts_until_resume(lab: &Booted) {
    let (before, epochs) = (Instant::now(), starts(lab));
    let plan = lab.ctl("cluster shutdown --plan");
    WRITERS.iter().for_each(|name| assert_says(&plan, name));
    assert_eq!(starts(lab), epochs, "the plan has changed something");

    lab.ctl("cluster shutdown");
    let ended = last_shutdown(lab, before);
    assert_says(&lab.ctl("status"), "The cluster is shut down");
    assert_says(&lab.ctl("container start one"), "nothing starts for now");
    hold(10);
    assert_eq!(last_shutdown(lab, before), ended);
    assert_eq!(lab.json("cluster status")["containers"]["running"], 0);
    lab.ctl("cluster resume");
}

/// NUT's driver `dummy-ups` plays the UPS, at the first machine.
pub fn ups_with_a_low_battery_shuts_the_cluster_down(lab: &Booted) {
    let (lines, server) = (code_blocks("docs/operate/shutdown.md", "With a UPS").concat(), &lab.machines[0]);
    server.run(
        r"cd /etc/nut
        echo MODE=netserver >nut.conf
        echo 'ups.status: OL' >ups.dev
        printf '[ups]\ndriver = dummy-ups\nport = ups.dev\n' >ups.conf
        echo 'LISTEN 10.9.1.1' >upsd.conf
        printf '[monitor]\npassword = secret\nupsmon primary\n' >upsd.users
        upsdrvctl start &>/dev/null
        systemctl start nut-server",
    );
    server.await_success("upsc ups@10.9.1.1 ups.status | grep OL");
    at_once(&lab.machines, |machine| {
        let role = if machine.name == server.name { "primary" } else { "secondary" };
        machine.run(&format!(
            "cd /etc/nut; sed -i s/^MODE=none/MODE=netclient/ nut.conf
            echo 'MONITOR ups@10.9.1.1 1 monitor secret {role}' >>upsmon.conf
            cat >>upsmon.conf <<'END'\n{lines}END
            systemctl start nut-monitor"
        ));
    });
    server.await_success("[ $(upsc -c ups@10.9.1.1 | wc -l) = 3 ]");

    let before = Instant::now();
    lab.note("the battery is low");
    server.run("echo 'ups.status: OB LB' >/etc/nut/ups.dev");
    let off = lab.await_off(&lab.all());
    assert_off_in_time(lab, last_shutdown(lab, before), off);
    lab.power_on(&lab.all());
}

fn poweroff_together(lab: &Booted) {
    let (before, off) = (Instant::now(), lab.poweroff(&lab.all()));
    assert_off_in_time(lab, last_shutdown(lab, before), off);
}

/// Switches `dead` on only after all writers have run without it, and without a command.
fn power_on_without(lab: &Booted, dead: &Machine) {
    lab.power_on(&lab.all_but(dead));
    starts(lab);
    lab.note(&format!("all runs without {}", dead.name));
    lab.power_on(&[dead]);
}

/// Checks that each start of a writer that has run since `before` ended with a whole shutdown. Returns the time of the last.
#[track_caller]
fn last_shutdown(lab: &Booted, before: Instant) -> Instant {
    let ends = WRITERS.map(|name| {
        let (acks, ends) = (lab.records.acks(name), lab.records.acks(&format!("{name}-end")));
        for ack in acks.iter().filter(|ack| ack.at > before).chain(acks.last()) {
            assert!(ends.iter().any(|end| end.epoch == ack.epoch), "{name} got no shutdown in epoch {}", ack.epoch);
        }
        ends.last().expect("it has run").at
    });
    ends.into_iter().max().expect("there are writers")
}

#[track_caller]
fn assert_off_in_time(lab: &Booted, ended: Instant, off: Instant) {
    let span = between(ended, off);
    lab.note(&format!("off {span:.1?} after the last container's end"));
    assert!(span <= OFF_WITHIN, "a machine was on for {span:?} with nothing to wait for");
    lab.machines.iter().for_each(|machine| assert!(machine.has_clean_root(), "the root of {}", machine.name));
}
