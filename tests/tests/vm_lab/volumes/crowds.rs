//! Times the failover of 20 containers, beside that of one alone and beside the agent of the last release, in one run. node-1
//! has today's agent and node-2 the released one, so this also shows that the two work together.

use std::time::{Duration, Instant};

use tests::processes::releases::{self, Release};
use tests::vm_lab::hold;

use super::*;

const CROWD: usize = 20;

/// Cuts the power of `node`, and returns the time until each writer has written on the other one.
fn fail_over(lab: &VmLab, node: &str, writers: &[String]) -> Vec<Duration> {
    // The copies catch up two at a time, so each gets the full patience.
    for name in writers.iter().filter(|_| lab.storages == Storages::Mirror) {
        within(PATIENCE, "it has two copies", || (lab.usable_copies(name).len() == 2).then_some(()));
    }
    lab.await_whole();
    // An agent that has just started is still trying out its machine, which takes all of an emulated processor.
    hold(30);
    assert!(writers.iter().all(|name| lab.node_of(name) == node));
    let epochs: Vec<u64> = writers.iter().map(|name| tests::processes::number(&lab.container(name)["epoch"])).collect();
    let cut = Instant::now();
    lab.node(node).power_off();
    let back =
        |(name, epoch): (&String, &u64)| Some(lab.records.acks(name).iter().find(|it| it.epoch > *epoch)?.at - cut);
    let mut times = Vec::new();
    while times.len() < writers.len() {
        let now = || writers.iter().zip(&epochs).filter_map(back).collect::<Vec<_>>();
        times = within(PATIENCE, "another writer is back", || Some(now()).filter(|now| now.len() > times.len()));
    }
    println!("{} from {node}: {times:.1?}", writers.len());
    times
}

fn crowd_fails_over(storages: Storages, release: &Release) {
    let released = release.programs.clone();
    with_lab(&Options { storages, released: Some(released), ..Options::default() }, |lab| {
        lab.upgrade("node-1");
        let writers: Vec<String> = (0..CROWD).map(|number| format!("writer-{number}")).collect();
        // Twenty writers at the usual rate would be more than one emulated processor can do.
        let run =
            |name: &String, more: &str| lab.run_records(name, OWN, &format!("{more} -- /bin/records {name} /data 60"));
        run(&writers[0], "--cpu 500m --preferred-owner node-2");
        let alone = fail_over(lab, "node-2", &writers[..1])[0];
        lab.boot("node-2");
        for (place, name) in writers.iter().enumerate().skip(1) {
            run(
                name,
                &format!(
                    "--cpu 500m --preferred-owner node-1 {}",
                    if place == CROWD - 1 { "--priority 1000" } else { "" }
                ),
            );
        }
        let released = fail_over(lab, "node-1", &writers).into_iter().max().expect("twenty");
        lab.upgrade("node-2");
        lab.await_node("node-2");
        writers.iter().for_each(|name| drop(lab.ctl(&format!("container start {name} --wait"))));
        lab.boot("node-1");
        let times = fail_over(lab, "node-2", &writers);
        let (highest, last) = (times[CROWD - 1], *times.iter().max().expect("twenty"));
        println!(
            "{storages:?}: the highest priority after {highest:.1?}, {:.2} times one alone; the last after {last:.1?}, {:.2} times the last release",
            highest.div_duration_f64(alone),
            last.div_duration_f64(released)
        );
        assert_eq!(times.iter().min(), Some(&highest));
        // Both do the same work, and single runs on emulated machines differ by less than this.
        assert!(last < released * 3 / 2);
        assert_eq!(writers.iter().find_map(|name| lab.records.disorder(name)), None);
    });
}

#[test]
#[ignore = "tests/group crowds"]
fn crowd_on_a_mirror_fails_over_by_priority() {
    releases::last("a crowd on a mirror", |release| crowd_fails_over(Storages::Mirror, release));
}

#[test]
#[ignore = "tests/group crowds"]
fn crowd_on_ceph_fails_over_by_priority() {
    releases::last("a crowd on Ceph", |release| crowd_fails_over(Storages::Rbd, release));
}
