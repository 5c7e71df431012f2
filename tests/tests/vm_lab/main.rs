//! The promises on real NFS, DRBD, Ceph and iSCSI, between separate kernels. Each test boots a lab of its own, and they run
//! one at a time. A boot takes longer than most stories, so those on NFS share three labs. CI runs only
//! `all_storages` and one story of `volumes::san_fence`; each other test names its long group.

mod all_storages;
mod backups;
mod booted;
mod failover;
mod hypervisor;
mod late_writes;
mod outages;
mod pauses;
mod postgres;
mod pre_copy;
mod setup;
mod imports;
mod volumes;
mod ways_back;

use std::time::Instant;

use tests::processes::not_run;
use tests::vm_lab::{self, NODES, Network, Options, VmLab};

/// The heartbeats and the storage, with both its paths.
const BOTH: [Network; 3] = [Network::Heartbeats, Network::Storage, Network::SecondPath];
const NO_FAULTS: [&str; 0] = [];

fn with_lab(options: &Options, story: impl FnOnce(&VmLab)) {
    match vm_lab::lacks() {
        Some(reason) => not_run("", &reason),
        None => story(&VmLab::up(options)),
    }
}

/// A name, and the function that tells the story. Containers of stories that share a lab need different names.
type Story<Lab = VmLab> = (&'static str, fn(&Lab));

macro_rules! stories {
    ($($story:path),* $(,)?) => { &[$((stringify!($story), $story as fn(&_))),*] };
}
use stories;

/// Returns the stories whose name contains one of the words in `QUORATE_STORY`, which commas separate.
fn wanted<Lab>(stories: &[Story<Lab>]) -> Vec<&Story<Lab>> {
    let words = std::env::var("QUORATE_STORY").unwrap_or_default();
    stories.iter().filter(|(name, _)| words.split(',').any(|word| name.contains(word))).collect()
}

/// Returns the number in an environment variable.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}

/// Tells stories one after another in one lab. Only the last may leave a machine off, or a storage unusable.
fn tell(options: &Options, stories: &[Story]) {
    let wanted = wanted(stories);
    if wanted.is_empty() {
        return;
    }
    with_lab(options, |lab| {
        for (name, story) in wanted {
            lab.begin_story();
            let began = Instant::now();
            println!("story {name}");
            story(lab);
            println!("story {name}: passed in {:.0?}", began.elapsed());
        }
    });
}

#[test]
#[ignore = "tests/group nfs-outages"]
fn outages_and_setup_of_nfs() {
    let stories = stories![
        outages::stall_and_restart_of_the_server_restart_nothing,
        outages::live_move_does_not_hang_with_the_storage_of_either_node,
        outages::node_that_loses_the_storage_alone_gives_up_its_containers,
        setup::exports_and_mounts_are_judged_with_their_remedy,
    ];
    tell(&Options::default(), stories);
}

#[test]
#[ignore = "tests/group nfs-systems"]
fn systems_and_late_writes_on_nfs() {
    let stories = stories![
        postgres::debian_with_postgres_moves_live,
        pre_copy::memory_that_was_copied_ahead_arrives_whole,
        imports::vlan_dhcp_and_a_share_follow_a_system_that_has_moved_in,
        late_writes::failed_file_system_ends_its_epoch_and_its_repair_is_reported,
        late_writes::cut_that_heals_loses_no_record_on_any_version_of_nfs,
    ];
    tell(&Options { postgres: true, ..Options::default() }, stories);
}

#[test]
#[ignore = "tests/group nfs-outages"]
fn backups_and_failovers_on_nfs() {
    let stories = stories![
        backups::backups_neither_slow_a_failover_nor_cost_a_lease,
        pauses::network_outage_kills_nothing,
        pauses::node_that_is_cut_off_alone_never_thaws,
        failover::delegations_of_the_server_do_not_slow_a_failover,
        failover::start_that_waits_for_a_delegation_says_so,
    ];
    tell(&Options::default(), stories);
}

#[test]
#[ignore = "tests/group nfs-late-writes"]
fn failover_waits_where_time_proves_nothing() {
    let stories = stories![
        hypervisor::paused_node_is_not_fenced_by_time,
        hypervisor::guard_ends_old_copies_right_after_a_pause,
        late_writes::new_volume_on_a_directory_is_an_image_and_plain_files_wait,
        late_writes::writable_folder_waits_until_the_risk_is_accepted,
    ];
    tell(&Options::relaxed(), stories);
}

/// Waits until the output of `quoratectl` has these words, wherever its lines are broken.
#[track_caller]
fn await_words(lab: &VmLab, command: &str, words: &str) {
    vm_lab::within(vm_lab::PATIENCE, &format!("`{command}` says {words:?}"), || {
        let output = lab.try_ctl(command).unwrap_or_else(|output| output);
        output.split_whitespace().collect::<Vec<_>>().join(" ").contains(words).then_some(())
    });
}

fn other(node: &str) -> &'static str {
    NODES[usize::from(node == NODES[0])]
}

/// Waits until the alarm for a stalled volume is raised, or has ended.
#[track_caller]
fn await_stall_alarm(lab: &VmLab, is_raised: bool) {
    vm_lab::within(vm_lab::PATIENCE, &format!("the alarm volume-stalled is raised: {is_raised}"), || {
        (lab.ctl("-o json alarms").contains("volume-stalled") == is_raised).then_some(())
    });
}

#[track_caller]
fn assert_says(text: &str, words: &str) {
    assert!(text.contains(words), "{words:?} is not in:\n{text}");
}
