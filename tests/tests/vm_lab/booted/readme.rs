//! The README's steps for real machines, as they stand there. Only the catalogue is the lab's own.

use tests::vm_lab::at_once;
use tests::vm_lab::booted::lan::FILES;

use super::*;

#[test]
#[ignore = "tests/group machines-readme"]
fn readme_leads_to_a_debian_that_survives_a_power_cut() {
    with_machines(3, Installed::Debian, |lab| {
        let login = follow_readme(lab);
        let reaches_network = "ping -c 1 files.lab.test";
        // As on any machine, a power cut would lose the host keys that are not synced yet.
        lab.machines[0].run(&format!("{login} '{reaches_network} && hostname >note && sync'"));
        lab.note("logged in");
        for machine in &lab.machines {
            assert_eq!(machine.run("systemctl --failed --no-legend"), "");
            assert_eq!(machine.run("systemctl is-active quorate-leave quorate-awake"), "active\nactive\n");
        }
        let stranger = "curl -sk -o /dev/null -w '%{http_code}' https://10.9.1.1:7440/v1/nodes";
        assert_eq!(lab.machines[1].run(stranger), "401\n");

        // A repetition must not take the bridge from under a container.
        lab.machine_of("first")
            .run("before=$(ip link); quoratectl node bridge --apply; [ \"$(ip link)\" = \"$before\" ]");

        // Without a terminal, nobody was asked.
        confirm_as_status_says(lab, "confirm-never-paused m");
        lab.await_well();
        assert_eq!(lab.container("first")["mirror"]["encrypted"], true);
        lab.await_template("debian-13", lab.peer_of("first"));
        let lost = lab.machine_of("first");
        lost.vm.power_off();
        lab.note(&format!("power of {} is cut", lost.name));
        let rest = lab.all_but(lost);
        rest[0].await_success(&format!("{login} true"));
        assert_says(&rest[0].run(&format!("{login} '{reaches_network} && cat note'")), "\nfirst\n");
        lab.note("logged in again");

        lab.poweroff(&rest);
        rest.iter().for_each(|machine| assert!(machine.has_clean_root(), "{}", machine.name));
    });
}

/// Runs each line on the machines that its comment names, and returns the last one, which logs in.
fn follow_readme(lab: &Booted) -> String {
    let steps = code_blocks("README.md", "Three real machines").concat();
    let (steps, login) = steps.trim_end().rsplit_once('\n').expect("several lines");
    let mut output = String::new();
    for line in steps.lines() {
        lab.note(line);
        let line = line.replace("https://images.linuxcontainers.org", FILES);
        if line.contains("# on each of the three") {
            at_once(&lab.machines, |machine| drop(machine.run(&line)));
        } else if line.contains("# on the two others") {
            let line = line.replace("qj1_…", &join_token(&output));
            at_once(&lab.machines[1..], |machine| drop(machine.run(&line)));
            let agent = || lab.machines[1].run("systemctl show -p MainPID quorate-agent");
            let before = agent();
            lab.machines[1].run(&line);
            assert_eq!(agent(), before, "a second join has restarted the agent");
        } else {
            output = lab.machines[0].run(&line);
        }
    }
    let address = output.split_whitespace().find(|word| word.starts_with("10.9.1."));
    login.replace("ADDRESS", address.unwrap_or_else(|| panic!("there is no address in:\n{output}")))
}
