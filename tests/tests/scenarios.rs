//! Runs every story of `scenarios/` and compares its transcript; `UPDATE=1` writes the new one. File names are claims,
//! and the first lines of each file say what it shows and why that matters.

#[path = "scenarios/live_moves.rs"]
mod live_moves;

use std::collections::BTreeSet;
use std::path::PathBuf;

use tests::sim::script::Story;

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

#[track_caller]
fn tell(file: &str) {
    let path = folder().join(file);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("cannot read {file}: {error}"));
    let story = Story::parse(&text).unwrap_or_else(|problem| panic!("{file}: {problem}"));
    let transcript = story.run().unwrap_or_else(|wrong| panic!("{file}:\n{wrong}"));
    if std::env::var_os("UPDATE").is_some() {
        return std::fs::write(&path, story.with(&transcript)).expect("the story can be written");
    }
    if transcript != story.expected {
        let at = transcript.lines().zip(story.expected.lines()).take_while(|(now, then)| now == then).count();
        panic!("{file} reads otherwise from line {at} of its transcript on (UPDATE=1 takes this over):\n{transcript}");
    }
}

macro_rules! stories {
    ($($name:ident $file:literal)*) => {
        $(#[test]
        fn $name() {
            tell($file);
        })*

        const TOLD: &[&str] = &[$($file),*];
    };
}

stories! {
    reboot_of_an_update_does_not_end_a_shutdown "reboot-of-an-update-does-not-end-a-shutdown.txt"
    paused_container_is_thawed_before_its_stop "paused-container-is-thawed-before-its-stop.txt"
    held_container_starts_when_a_node_is_free "held-container-starts-when-a-node-is-free.txt"
    update_gives_its_node_back_for_a_lost_network "update-gives-its-node-back-for-a-lost-network.txt"
    update_gives_its_node_back_for_a_failover "update-gives-its-node-back-for-a-failover.txt"
    member_that_stalls_during_a_poweroff_stops_nothing "member-that-stalls-during-a-poweroff-stops-nothing.txt"
    shutdown_finishes_a_live_migration "shutdown-finishes-a-live-migration.txt"
    node_that_leaves_finishes_a_live_migration "node-that-leaves-finishes-a-live-migration.txt"
    poweroff_that_costs_the_majority_stops_containers_elsewhere "poweroff-that-costs-the-majority-stops-containers-elsewhere.txt"
    poweroff_of_all_stops_containers_in_order "poweroff-of-all-stops-containers-in-order.txt"
    node_loses_power "node-loses-power.txt"
    node_and_leader_lose_power_together "node-and-leader-lose-power-together.txt"
    node_is_cut_off_and_comes_back "node-is-cut-off-and-comes-back.txt"
    killed_agent_adopts_its_containers "killed-agent-adopts-its-containers.txt"
    frozen_agent_is_stopped_by_its_guard "frozen-agent-is-stopped-by-its-guard.txt"
    slow_link_to_the_leader_fences_nobody "slow-link-to-the-leader-fences-nobody.txt"
    leader_stalls_and_nobody_is_fenced "leader-stalls-and-nobody-is-fenced.txt"
    fenced_storage_lost_on_one_node_costs_no_node "fenced-storage-lost-on-one-node-costs-no-node.txt"
    storage_that_all_nodes_lose_is_waited_for "storage-that-all-nodes-lose-is-waited-for.txt"
    storage_is_waited_for_after_an_outage "storage-is-waited-for-after-an-outage.txt"
    drain_goes_on_when_the_other_node_is_back "drain-goes-on-when-the-other-node-is-back.txt"
    cold_start_brings_containers_back_to_their_nodes "cold-start-brings-containers-back-to-their-nodes.txt"
    time_without_a_majority_swaps_no_containers "time-without-a-majority-swaps-no-containers.txt"
    outage_kills_no_container_that_pauses "outage-kills-no-container-that-pauses.txt"
    frozen_copy_of_a_cut_off_node_is_killed "frozen-copy-of-a-cut-off-node-is-killed.txt"
    rebalancing_frees_the_standby_and_comes_to_rest "rebalancing-frees-the-standby-and-comes-to-rest.txt"
    cluster_rebalances_by_itself_within_its_budget "cluster-rebalances-by-itself-within-its-budget.txt"
    node_that_was_heard_gets_no_boot_grace "node-that-was-heard-gets-no-boot-grace.txt"
    brake_is_released_when_most_nodes_are_back "brake-is-released-when-most-nodes-are-back.txt"
    drain_takes_groups_of_one_service_in_turn "drain-takes-groups-of-one-service-in-turn.txt"
    failback_that_fails_is_not_repeated "failback-that-fails-is-not-repeated.txt"
    group_that_hangs_with_its_storage_costs_its_node "group-that-hangs-with-its-storage-costs-its-node.txt"
    drain_leaves_a_held_container_alone "drain-leaves-a-held-container-alone.txt"
    lost_majority_decides_nothing "lost-majority-decides-nothing.txt"
    member_is_added_while_a_node_is_silent "member-is-added-while-a-node-is-silent.txt"
    stale_command_is_refused "stale-command-is-refused.txt"
    disk_waits_for_the_receipt_of_its_holder "disk-waits-for-the-receipt-of-its-holder.txt"
    disk_of_a_kept_holder_waits_for_the_operator "disk-of-a-kept-holder-waits-for-the-operator.txt"
    disk_stays_mounted_when_its_agent_restarts "disk-stays-mounted-when-its-agent-restarts.txt"
    disk_is_released_before_its_holder_stops "disk-is-released-before-its-holder-stops.txt"
    disk_goes_on_when_the_leader_changes "disk-goes-on-when-the-leader-changes.txt"
    disk_whose_storage_hangs_ends_its_node "disk-whose-storage-hangs-ends-its-node.txt"
    disk_stays_free_when_every_member_has_failed "disk-stays-free-when-every-member-has-failed.txt"
    disk_is_taken_from_inside "disk-is-taken-from-inside.txt"
    disk_is_restored_only_while_it_is_free "disk-is-restored-only-while-it-is-free.txt"
    service_address_moves_at_suspicion "service-address-moves-at-suspicion.txt"
    service_member_is_drained_before_it_stops "service-member-is-drained-before-it-stops.txt"
    standby_is_used_last "standby-is-used-last.txt"
    storage_lost_on_one_node_moves_only_what_needs_it "storage-lost-on-one-node-moves-only-what-needs-it.txt"
    network_lost_on_one_node_moves_only_what_needs_it "network-lost-on-one-node-moves-only-what-needs-it.txt"
    hung_storage_that_cannot_be_let_go_of_costs_its_node "hung-storage-that-cannot-be-let-go-of-costs-its-node.txt"
    no_room_anywhere_is_said "no-room-anywhere-is-said.txt"
    drain_moves_everything_off "drain-moves-everything-off.txt"
    drain_moves_live_what_it_can "drain-moves-live-what-it-can.txt"
    memory_goes_back "memory-that-cannot-be-resumed-goes-back.txt"
    group_fails_over_and_back "group-fails-over-and-back.txt"
    group_starts_in_order_and_moves_as_one "group-starts-in-order-and-moves-as-one.txt"
    rebooted_node_gets_its_containers_back "rebooted-node-gets-its-containers-back.txt"
    drain_pauses_resumes_and_keeps_its_deadline "drain-pauses-resumes-and-keeps-its-deadline.txt"
    repeated_request_has_one_effect "repeated-request-has-one-effect.txt"
    damaged_store_is_noticed_and_replaced "damaged-store-is-noticed-and-replaced.txt"
    kept_container_waits_for_the_operator "kept-container-waits-for-the-operator.txt"
    changed_policy_waits_for_the_next_epoch "changed-policy-waits-for-the-next-epoch.txt"
    changed_spec_waits_for_the_next_start "changed-spec-waits-for-the-next-start.txt"
    container_that_fails_its_probes_is_started_again "container-that-fails-its-probes-is-started-again.txt"
    graceful_leave_needs_no_fence "graceful-leave-needs-no-fence.txt"
    leaving_frees_what_was_kept "leaving-frees-what-was-kept.txt"
    crashed_container_is_started_again "crashed-container-is-started-again.txt"
    power_switch_fences_sooner "power-switch-fences-sooner.txt"
    hanging_container_blocks_its_handover "container-that-cannot-be-killed-blocks-its-handover.txt"
    snapshot_survives_the_node_that_took_it "snapshot-survives-the-node-that-took-it.txt"
    shorter_lease_terms_come_into_force "shorter-lease-terms-come-into-force.txt"
}

#[test]
fn every_story_is_told() {
    let files = std::fs::read_dir(folder()).expect("the stories are there");
    let names: BTreeSet<String> =
        files.map(|file| file.expect("a story has a name").file_name().to_string_lossy().into_owned()).collect();
    assert_eq!(names, TOLD.iter().map(|name| (*name).to_owned()).collect());
}
