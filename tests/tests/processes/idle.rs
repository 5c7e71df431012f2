//! Member, agent and guard of an idle machine sleep.

use std::time::Duration;

use tests::figures::idle::{Site, mean};
use tests::processes::{Folder, until_so};

#[test]
#[ignore = "tests/group processes-long"]
fn timed_an_idle_machine_wakes_at_most_ninety_times_a_second() {
    let folder = Folder::new("idle");
    let site = Site::start(folder.path()).expect("three machines");
    until_so("the machines are idle", || {
        let machines = site.wakeups(Duration::from_secs(4));
        println!("member, agent and guard of each machine: {machines:.0?}");
        assert!(machines.iter().flatten().all(|rate| *rate > 1.0), "a program was not counted");
        mean(&machines) <= 90.0
    });
}
