//! Tests the cost of writes and deletions on a mirror. The tests count flushes, because emulation changes those less
//! than times.

use tests::vm_lab::hold;

use super::*;

/// The storage on the faulty disks.
const COSTLY: &str = "ext4";

fn run_idle(lab: &VmLab, name: &str) -> String {
    lab.run_records(name, COSTLY, "--preferred-owner node-1 --disk 256MiB -- /bin/busybox sleep 1d");
    lab.await_whole();
    NODES.iter().for_each(|node| lab.disk(node, COSTLY).charge_for_flushes(Duration::from_millis(5)));
    lab.data_of(name)
}

/// Returns the MiB that the larger copy takes.
fn allocated_mib(lab: &VmLab, container: &str) -> u32 {
    let script = format!("du -m {}/data | cut -f1", lab.copy_of(container));
    NODES.iter().map(|node| lab.node(node).run(&script).trim().parse().expect("a number")).max().expect("two")
}

#[track_caller]
fn await_at_most(lab: &VmLab, container: &str, mib: u32) {
    within(PATIENCE, &format!("both copies take at most {mib} MiB"), || {
        (allocated_mib(lab, container) <= mib).then_some(())
    });
}

fn synced_overwrite_costs_one_flush_on_each_disk(lab: &VmLab) {
    let data = run_idle(lab, "database");
    lab.run_load(COSTLY, &data, "sequential", 4);
    let cost = lab.run_load(COSTLY, &data, "overwrite", 500);
    println!("500 synced overwrites: {cost:?}");
    // The rest are the journal's commits and the agent's checks of the storage.
    assert!(cost.flushes.iter().all(|flushes| (500..600).contains(flushes)), "{cost:?}");
    assert_eq!(lab.stop_and_compare("database"), Ok(()));
}

/// Writes into new space take longer than overwrites, so later writes complete first on the secondary.
fn writes_that_overtake_each_other_break_no_link(lab: &VmLab) {
    let data = run_idle(lab, "mixed");
    let breaks_before = lab.events("mirror-degraded").len();
    lab.node("node-1").run(&format!(
        "cd {data}; loads=/srv/{OWN}/templates/records/bin/loads
        for one in 1 2 3; do
            mkdir $one; $loads sequential $one 4
            $loads overwrite $one 500 & $loads append $one 100 & $loads files $one 500 &
        done; wait"
    ));
    assert_eq!(lab.events("mirror-degraded").len(), breaks_before);
    assert_eq!(lab.stop_and_compare("mixed"), Ok(()));
}

fn deleted_files_cost_few_flushes_and_their_space_comes_back(lab: &VmLab) {
    let data = run_idle(lab, "mail");
    lab.run_load(COSTLY, &data, "files", 4_000);
    let (with_files, flushes_before) = (allocated_mib(lab, "mail"), lab.disk("node-2", COSTLY).flushes());
    // Writes that arrive during a flush share the next one. An emulated processor decrypts too few in 5 ms, and their number
    // varies with its speed. A flush for each hole would still show as 500 in this time.
    lab.disk("node-2", COSTLY).charge_for_flushes(Duration::from_millis(20));
    lab.run_load(COSTLY, &data, "remove", 4_000);
    hold(10);
    let flushes = lab.disk("node-2", COSTLY).flushes() - flushes_before;
    lab.disk("node-2", COSTLY).charge_for_flushes(Duration::from_millis(5));
    println!("2,000 deletions: {flushes} flushes");
    assert!(flushes < 200);

    lab.run_load(COSTLY, &data, "sequential", 60);
    lab.node("node-1").run(&format!("rm {data}/table"));
    await_at_most(lab, "mail", with_files + 10);

    // The deleted mails took about 20 MiB.
    let with_holes = allocated_mib(lab, "mail");
    lab.fill_disk("node-2", COSTLY, 400);
    await_at_most(lab, "mail", with_holes - 12);
    lab.node("node-2").run(&format!("rm /srv/{COSTLY}/ballast"));
    assert_eq!(lab.stop_and_compare("mail"), Ok(()));
}

fn snapshot_of_a_stopped_container_gives_its_space_back(lab: &VmLab) {
    run_idle(lab, "stopped");
    write_mib(lab, "stopped", "content", 40);
    lab.ctl("container stop stopped --wait");
    let before = allocated_mib(lab, "stopped");
    lab.ctl("container snapshot stopped copy");
    assert!(allocated_mib(lab, "stopped") >= before + 40);
    lab.ctl("container remove-snapshot stopped copy");
    await_at_most(lab, "stopped", before + 15);
}

#[test]
#[ignore = "tests/group mirror-costs"]
fn mirror_spares_its_disks() {
    let stories = stories![
        synced_overwrite_costs_one_flush_on_each_disk,
        writes_that_overtake_each_other_break_no_link,
        deleted_files_cost_few_flushes_and_their_space_comes_back,
        snapshot_of_a_stopped_container_gives_its_space_back,
    ];
    tell(&Options { storages: Storages::Mirror, faulty_disks: &[COSTLY], ..Options::relaxed() }, stories);
}
