//! The ordinary life of a small site, on booted machines with the package. Stories that share a cluster begin and end with
//! all machines on and [`WRITERS`] running. All times are those of the machines' clocks.

mod bridge;
mod leaving;
mod mirrors;
mod readme;
mod reinstalling;
mod trouble;
mod repairs;
mod san;
mod switching_off;
mod site;
mod update;
mod planned;
mod year;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use tests::vm_lab::booted::clock::until;
use tests::vm_lab::booted::{Booted, Installed, Machine, Third, items, join_token};

use super::*;

const WRITERS: [&str; 2] = ["one", "two"];

#[test]
#[ignore = "tests/group machines-poweroff"]
fn three_nodes_are_switched_off() {
    let stories = stories![
        switching_off::poweroff_of_all_together,
        switching_off::poweroff_of_one_after_another,
        switching_off::machine_that_stays_dead_after_a_poweroff_blocks_nothing,
    ];
    tell(Third::Node, stories);
}

#[test]
#[ignore = "tests/group machines-shutdown"]
fn two_nodes_and_a_witness_are_shut_down() {
    let stories = stories![
        switching_off::cluster_shutdown_lasts_until_resume,
        switching_off::ups_with_a_low_battery_shuts_the_cluster_down,
        switching_off::poweroff_of_all_together,
        switching_off::machine_that_stays_dead_after_a_shutdown_blocks_nothing,
    ];
    tell(Third::Witness, stories);
}

#[test]
#[ignore = "tests/group machines-leave"]
fn nodes_leave_and_are_repaired() {
    let stories = stories![
        leaving::reboot_with_a_slow_disk_loses_no_live_migration,
        leaving::poweroff_of_the_second_copy_freezes_no_write,
        leaving::machine_whose_agent_was_stopped_goes_off_cleanly,
        leaving::machine_without_carrier_is_fenced_and_comes_back,
        repairs::mirror_disk_that_is_not_mounted_is_not_replaced_by_the_root_disk,
        repairs::member_on_a_full_disk_starts_and_is_whole_once_there_is_room,
        site::machine_with_another_address_is_found_again,
        site::clone_stays_out_until_it_is_called_new_hardware,
        leaving::removed_package_leaves_nothing_in_the_kernel,
    ];
    tell(Third::Node, stories);
}

#[test]
#[ignore = "tests/group machines-reinstall"]
fn disks_of_a_mirror_outlive_their_machines() {
    let stories = stories![
        reinstalling::machine_with_the_only_current_copies_is_reinstalled,
        reinstalling::both_nodes_are_reinstalled,
        reinstalling::disk_moves_into_a_spare_machine,
        reinstalling::new_cluster_adopts_the_current_copies,
    ];
    tell_after(|lab| reinstalling::add_disks(lab), Third::Witness, stories);
}

#[test]
#[ignore = "tests/group machines-san"]
fn san_outlives_its_machines() {
    let stories = stories![
        switching_off::poweroff_of_all_together,
        san::cold_start_with_the_array_last,
        san::recovery_from_an_older_state_overwrites_nothing,
        san::new_cluster_adopts_the_containers,
    ];
    tell_after(san::add_array, Third::Witness, stories);
}

fn with_machines(count: u8, installed: Installed<'_>, story: impl FnOnce(&mut Booted)) {
    match vm_lab::lacks() {
        Some(reason) => not_run("", &reason),
        None => story(&mut Booted::up(count, installed)),
    }
}

/// Tells the wanted stories one after another, in one cluster. After one that fails it goes on if the cluster recovers.
fn tell(third: Third, stories: &[Story<Booted>]) {
    tell_after(|_| {}, third, stories);
}

/// Like [`tell`], with a step before the cluster is formed.
fn tell_after(prepare: fn(&mut Booted), third: Third, stories: &[Story<Booted>]) {
    let stories = wanted(stories);
    if stories.is_empty() {
        return;
    }
    with_machines(3, Installed::Today, |lab| {
        prepare(lab);
        lab.form_cluster(third);
        run_writers(lab);
        let mut failed = Vec::new();
        for (name, story) in stories {
            lab.note(&format!("story {name}"));
            let has_passed = catch_unwind(AssertUnwindSafe(|| story(lab))).is_ok();
            if !has_passed {
                failed.push(*name);
                lab.power_on(&lab.machines.iter().filter(|machine| !machine.vm.is_on()).collect::<Vec<_>>());
            }
            lab.await_well();
            starts(lab);
            lab.note(&format!("story {name}: {}", if has_passed { "passed" } else { "FAILED" }));
        }
        assert_eq!(failed, NO_FAULTS);
    });
}

fn run_writers(lab: &Booted) {
    WRITERS.iter().for_each(|name| lab.run_writer(name, ""));
    lab.await_well();
}

/// Waits until each writer writes, checks that it has lost no record, and returns the epoch in which it was started. A live
/// migration does not change that.
#[track_caller]
fn starts(lab: &Booted) -> [u64; 2] {
    vm_lab::at_once(&WRITERS, |name| _ = lab.next_record(name));
    WRITERS.map(|name| {
        assert_eq!(lab.records.disorder(name), None);
        lab.records.acks(name).last().expect("it has written").epoch
    })
}

fn await_live_outlook(lab: &Booted, container: &str) {
    until("it can migrate live", || {
        (lab.container(container)["moveOutlook"]["method"] == "MOVE_METHOD_LIVE").then_some(())
    });
}

/// Does what the manual says for a lost machine, and returns the token for a new one.
fn forget(lab: &Booted, lost: &Machine) -> String {
    let (name, other) = (&lost.name, lab.all_but(lost)[0]);
    other.run(&format!("quoratectl cluster remove-member {name}"));
    if items(&lab.json("node list")["nodes"]).iter().any(|node| node["name"] == **name) {
        other.run(&format!("quoratectl node remove {name}"));
    }
    join_token(&other.run("quoratectl cluster join-token --members 1"))
}

/// Returns the code blocks of a document between `heading` and the next one.
#[track_caller]
fn code_blocks(page: &str, heading: &str) -> Vec<String> {
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page)).expect("a page");
    let (_, rest) = text.split_once(&format!("# {heading}\n")).expect("the page has that heading");
    let section = rest.split_once("\n##").map_or(rest, |(section, _)| section);
    section.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').expect("lines").1.to_owned()).collect()
}

/// Runs the command that `status` names for virtual nodes, once that begins with these words.
fn confirm_as_status_says(lab: &Booted, words: &str) {
    let command = until("status names the command", || {
        let status = lab.ctl("status").split_whitespace().collect::<Vec<_>>().join(" ");
        status.split('`').find(|part| part.contains(words)).map(str::to_owned)
    });
    lab.machines[0].run(&command);
}
