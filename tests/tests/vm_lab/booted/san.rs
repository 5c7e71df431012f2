//! Two nodes and a witness keep their containers on a SAN, with the units of the package and those of Debian.

use tests::vm_lab::at_once;
use tests::vm_lab::booted::ARRAY;
use tests::vm_lab::booted::clock::hold;
use tests::vm_lab::san::{LUN, await_paths_script};

use super::reinstalling::{bring_nodes_back, nodes, recover_on_the_witness};
use super::*;

const PAGE: &str = "docs/guides/storage/san.md";
const ADOPT: &str = "quoratectl storage adopt san --old-cluster-is-off";

pub fn add_array(lab: &mut Booted) {
    lab.add_array();
    log_in(lab);
}

/// Follows the manual on both nodes. Their packages are installed already, with their units off.
fn log_in(lab: &Booted) {
    let steps = code_blocks(PAGE, "From the login to the first failover")[0].replace("10.9.2.1", ARRAY);
    let (_, steps) = steps.split_once('\n').expect("the first line installs the packages");
    at_once(&nodes(lab), |machine| {
        machine.run(&format!(
            "echo InitiatorName=iqn.2000-01.test:{} >/etc/iscsi/initiatorname.iscsi
            systemctl --quiet unmask modprobe@.service
            systemctl --quiet enable --now multipathd.service iscsid.socket open-iscsi.service
            {steps}{}",
            machine.vm.number,
            await_paths_script(2)
        ));
    });
}

fn reinstall(lab: &Booted, machines: &[&Machine]) {
    machines.iter().for_each(|machine| machine.vm.power_off());
    machines.iter().for_each(|machine| lab.reinstall(machine));
    lab.power_on(machines);
    log_in(lab);
}

/// An array often boots more slowly than its servers.
pub fn cold_start_with_the_array_last(lab: &Booted) {
    lab.machines.iter().map(|machine| &machine.vm).chain(&lab.array).for_each(|vm| vm.power_off());
    lab.machines.iter().for_each(|machine| machine.vm.power_on());
    hold(45);
    lab.power_array_on();
    lab.machines.iter().for_each(Machine::await_boot);
}

pub fn recovery_from_an_older_state_overwrites_nothing(lab: &Booted) {
    let witness = lab.machine("m3");
    witness.run("systemctl stop quorated; cp -a /var/lib/quorate/member older; systemctl start quorated");
    lab.run_writer("forgotten", "");
    await_definition(lab, "forgotten");
    reinstall(lab, &nodes(lab));
    witness.run("systemctl stop quorated; rm -r /var/lib/quorate/member; mv older /var/lib/quorate/member");
    recover_on_the_witness(lab);
    bring_nodes_back(lab);
    lab.ctl(&format!("template sync records --storage san {}", from_archive()));
    starts(lab);

    // The recovered log would give it the extent of the forgotten one.
    lab.ctl("container run newcomer --template records --network lan=10.9.1.150 --cpu 0.1 --memory 64MiB");
    lab.next_record("newcomer");
    assert_says(&lab.ctl("storage show san"), "not adopted");
    assert_says(&witness.run(ADOPT), "forgotten");
    lab.next_record("forgotten");
    assert_eq!(lab.records.disorder("forgotten"), None);
    lab.ctl("container delete newcomer --wait");
}

pub fn new_cluster_adopts_the_containers(lab: &Booted) {
    WRITERS.iter().for_each(|name| await_definition(lab, name));
    reinstall(lab, &lab.all());
    let [first, second] = nodes(lab);
    let token = join_token(&first.run("quoratectl cluster init --never-paused"));
    second.run(&format!("quoratectl join {token} --never-paused"));
    lab.machine("m3").run(&format!("quoratectl join {token} --only member"));
    assert_says(&lab.ctl(&format!("storage add san --device {LUN} --size 128MiB")), "storage adopt san");
    lab.ctl(&format!("template import records {}", from_archive()));
    lab.note(&first.run(ADOPT));
    lab.await_well();
    starts(lab);
    lab.ctl("container restart one --wait");
}

/// Templates lie on the root disks.
fn from_archive() -> String {
    format!("--plain-http --from {}/records.tar", tests::vm_lab::booted::lan::FILES)
}

/// The first MiB of each extent may hold a definition.
fn await_definition(lab: &Booted, container: &str) {
    nodes(lab)[0].await_success(&format!(
        "for extent in 1 2 3 4; do dd if={LUN} bs=1M skip=$((extent * 1024)) count=1 iflag=direct status=none; done |
            grep -ac '\"{container}\"'"
    ));
}
