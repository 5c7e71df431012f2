//! Root disks are lost while the disks of a mirror survive, and the manual's steps lose no record.

use tests::vm_lab::booted::MIRROR;

use super::*;

const PAGE: &str = "docs/operate/disaster-recovery.md";

pub fn add_disks(lab: &Booted) {
    nodes(lab).into_iter().for_each(add_empty_disk);
}

pub fn add_empty_disk(machine: &Machine) {
    machine.run("mkfs.ext4 -qF /dev/vdb");
    mount_disk(machine);
}

/// Gives a node that is off a new root disk, and brings it back with the copies on its other disk.
pub fn replace_root_disk(lab: &Booted, machine: &Machine) {
    lab.reinstall(machine);
    lab.power_on(&[machine]);
    mount_disk(machine);
    update::set_up_program(machine);
    await_down(lab, machine);
    follow(lab, "Reinstall a machine", machine, |_| true);
}

pub fn machine_with_the_only_current_copies_is_reinstalled(lab: &Booted) {
    let (machine, stale) = leave_stale_copies(lab);
    lab.reinstall(machine);
    lab.power_on(&[machine, stale]);
    mount_disk(machine);
    let witness = lab.machine("m3");
    await_down(lab, machine);
    assert_says(&refusal(witness, &format!("quoratectl node remove {}", machine.name)), "only current copy");
    let token = join_token(&witness.run("quoratectl cluster join-token"));
    assert_says(&refusal(machine, &format!("quoratectl join {token}")), "join-token --for");
    follow(lab, "Reinstall a machine", machine, |_| true);
}

pub fn both_nodes_are_reinstalled(lab: &Booted) {
    let witness = lab.machine("m3");
    nodes(lab).iter().for_each(|machine| machine.vm.power_off());
    nodes(lab).iter().for_each(|machine| lab.reinstall(machine));
    lab.power_on(&nodes(lab));
    nodes(lab).into_iter().for_each(mount_disk);
    assert_mounts_by_hand(lab, lab.machine("m1"));

    recover_on_the_witness(lab);
    assert_says(&witness.run("quoratectl node remove m1 --plan"), "join-token --for m1");
    bring_nodes_back(lab);
}

/// Makes the witness the only member, and confirms that both nodes are down.
pub fn recover_on_the_witness(lab: &Booted) {
    let witness = lab.machine("m3");
    let plan = witness
        .run("systemctl stop quorated; quorated recover plan --data-dir /var/lib/quorate/member --out plan.json");
    let digest = plan.split_whitespace().skip_while(|word| *word != "--digest").nth(1).expect("it prints a digest");
    witness.run(&format!("quorated recover apply --plan plan.json --digest {digest}; systemctl start quorated"));
    for machine in nodes(lab) {
        witness.await_success(&format!("quoratectl node confirm-down {} --i-verified --reason test", machine.name));
    }
}

pub fn bring_nodes_back(lab: &Booted) {
    for machine in nodes(lab) {
        follow(lab, "Reinstall a machine", machine, |line| !line.contains("remove-member"));
    }
}

/// A machine that has another name and a new root disk is another machine.
pub fn disk_moves_into_a_spare_machine(lab: &Booted) {
    let (machine, stale) = leave_stale_copies(lab);
    lab.reinstall(machine);
    lab.power_on(&[machine, stale]);
    mount_disk(machine);
    await_down(lab, machine);
    let witness = lab.machine("m3");
    witness.run(&format!("quoratectl cluster remove-member {}", machine.name));
    let token = join_token(&witness.run("quoratectl cluster join-token"));
    machine.run(&format!("quoratectl join {token} --as spare --never-paused"));
    witness.await_success("quoratectl storage show mirrored | grep 'storage adopt mirrored --node spare'");
    follow(lab, "Move a disk into another machine", machine, |_| true);
}

pub fn new_cluster_adopts_the_current_copies(lab: &Booted) {
    let [current, stale] = nodes(lab);
    lab.ctl("disk add data --storage mirrored --size 64MiB");
    lab.run_writer("three", "--shared-disk data=/shared");
    let in_three = |script: &str| format!("quoratectl container exec three -- /bin/sh -c '{script}'");
    current.await_success(&in_three("/bin/busybox grep -q /shared /proc/mounts"));
    current.run(&in_three("echo kept >/shared/file; /bin/busybox sync"));
    lab.await_well();
    let old = current.run(&format!("ls -d {MIRROR}/copies/*/"));
    switch_off_and_await_records(lab, stale);
    lab.machines.iter().for_each(|machine| lab.reinstall(machine));
    lab.power_on(&lab.all());
    nodes(lab).into_iter().for_each(mount_disk);

    let token = join_token(&stale.run("quoratectl cluster init --never-paused"));
    lab.machine("m3").run(&format!("quoratectl join {token} --only member"));
    stale.run(&format!("quoratectl storage add mirrored --mirror {MIRROR} --size 128MiB"));
    let adopt = "quoratectl storage adopt mirrored --old-cluster-is-off";
    let await_usable = |count: usize| {
        until("the nodes can use the mirror", || {
            let storage = lab.json("storage show mirrored");
            let usable = items(&storage["storage"]["findings"]).iter().filter(|it| it["usable"] == true);
            (usable.count() == count).then_some(())
        });
    };
    await_usable(1);
    assert_says(&refusal(stale, adopt), "--accept-data-loss");
    assert!(items(&lab.json("container list")["containers"]).is_empty());

    current.run(&format!("quoratectl join {token} --never-paused"));
    await_usable(2);
    lab.note(&stale.run(adopt));
    lab.await_well();
    starts(lab);
    assert_eq!(current.await_success(&in_three("/bin/busybox cat /shared/file")), "kept\n");
    assert_says(&refusal(stale, adopt), "has a container of that name");
    nodes(lab).iter().for_each(|machine| _ = machine.run(&format!("rm -r {old}")));
    lab.ctl("container restart one --wait");
}

pub fn nodes(lab: &Booted) -> [&Machine; 2] {
    ["m1", "m2"].map(|name| lab.machine(name))
}

fn mount_disk(machine: &Machine) {
    let options = code_blocks("docs/operate/shutdown.md", "Mounts and tunnels")[0].trim().to_owned();
    machine.run(&format!("mkdir -p {MIRROR}; echo '/dev/vdb {MIRROR} ext4 {options}' >>/etc/fstab; mount {MIRROR}"));
}

/// Returns the machine with the only current copies, and the other node, which is off.
fn leave_stale_copies(lab: &Booted) -> (&Machine, &Machine) {
    let (current, stale) = (lab.machine_of("one"), lab.peer_of("one"));
    switch_off_and_await_records(lab, stale);
    (current, stale)
}

fn switch_off_and_await_records(lab: &Booted, machine: &Machine) {
    machine.vm.power_off();
    // A record that was on its way does not count.
    (0..3).for_each(|_| _ = starts(lab));
}

fn await_down(lab: &Booted, machine: &Machine) {
    until("its node is down", || {
        (lab.json(&format!("node show {}", machine.name))["node"]["health"] == "NODE_HEALTH_FENCED").then_some(())
    });
}

#[track_caller]
fn refusal(machine: &Machine, command: &str) -> String {
    machine.try_run(command).expect_err("it is refused")
}

/// Runs the wanted lines of a section, with `machine` for node-2. Only `join` runs there, and the rest on the witness.
fn follow(lab: &Booted, heading: &str, machine: &Machine, is_wanted: fn(&&str) -> bool) {
    let mut output = String::new();
    for line in code_blocks(PAGE, heading)[0].replace("node-2", &machine.name).lines().filter(is_wanted) {
        output = match line.contains("qj1_…") {
            true => machine.run(&line.replace("qj1_…", &join_token(&output))),
            false => lab.machine("m3").run(line),
        };
    }
}

/// Each copy must have the last record that its writer has acknowledged.
fn assert_mounts_by_hand(lab: &Booted, machine: &Machine) {
    let steps = &code_blocks(PAGE, "Mount a copy by hand")[0];
    let mut counts = Vec::new();
    for copy in machine.run(&format!("ls -d {MIRROR}/copies/*/*/")).lines() {
        machine.run(&steps.replace("COPY/", copy));
        let files = machine.run("ls /mnt/containers/*/file-*; umount /mnt; rm /var/tmp/copy");
        counts.extend(files.lines().filter_map(|file| file.rsplit('-').next()?.parse::<u64>().ok()).max());
    }
    let last = WRITERS.map(|name| lab.records.acks(name).last().expect("it has written").number);
    assert!(counts.len() == 2 && counts.iter().zip(last).all(|(has, last)| *has >= last), "{counts:?}, {last:?}");
}
