//! Processes in an incarnation's cgroups that are no live workloads, and their effect on its end.

use guard::Policy;
use guard::starter::{Action, Label, Mode, Start};

use crate::rig::*;

/// *(c17)*: the zombie's parent is outside and does not reap it, like a parent that was stopped.
#[test]
fn a_zombie_holds_up_no_end() {
    let rig = Rig::new("zombie");
    rig.incarnation(1);
    let Some(group) = rig.group(1, "stop") else { return skip("no cgroup2") };
    let stray = rig.stray(&group);
    rig.slot.latch(1).expect("latch");
    until("ended", || rig.slot.incarnation(1).expect("known").ended);
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", stray.0.id())).expect("nobody has reaped it");
    assert!(stat.contains(") Z "), "{stat}");
}

/// *(c19)*: the group `starters` may be emptied at any time, and is whenever an agent starts. No container may lose a
/// process by that.
#[test]
fn what_lives_as_long_as_a_container_is_in_its_group_and_not_among_the_starters() {
    let rig = Rig::new("helper");
    rig.incarnation(1);
    let Some(starters) = rig.group(1, "starters") else { return skip("no cgroup2") };
    let mut client = rig.client(Policy::Stop, 1);
    let workload = rig.start(&mut client, 1, STILL);
    let helper = Start {
        label: Label { container: 1, runtime: "inside".into(), ..Label::default() },
        mode: Mode::Beside { pid_file: rig.folder.join("pid") },
        action: Action::Join {
            argv: ["/bin/sh", "-c", STILL, &rig.marker].map(Into::into).to_vec(),
            env: vec![("PATH".into(), "/usr/bin:/bin".into())],
            cwd: "/".into(),
            streams: ["/dev/null"; 3].map(Into::into),
            task: Some(workload),
        },
        leaf: Some("c1".into()),
    };
    client.start(helper, PATIENCE).expect("start");
    let run = || processes_with(&rig.marker);
    until("both run", || run().len() == 2);
    for pid in run() {
        let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).expect("it lives");
        assert!(groups.lines().any(|line| line.ends_with("/i1/stop/c1")), "{groups}");
    }
    std::fs::write(starters.join("cgroup.kill"), "1").expect("emptied");
    client.settle(PATIENCE).expect("settle");
    assert_eq!(run().len(), 2, "neither was among what is short");
    client.signal(workload, 9, true).expect("signal");
    until("the helper ends with its container", || run().is_empty());
}
