//! A real Debian in trouble: its figures, a kill for memory, a lost C library, a deletion, and the history of all that.

use tests::processes::number;
use tests::vm_lab::booted::lan::FILES;

use super::*;

#[test]
#[ignore = "tests/group machines-trouble"]
fn trouble_in_a_debian_is_seen_and_mended() {
    with_machines(3, Installed::Today, |lab| {
        lab.form_cluster(Third::Witness);
        lab.ctl(&format!("template catalogue {FILES}"));
        lab.ctl("container run web --template debian/13 --network lan --memory 256MiB --disk 256MiB --env PASSWORD=hunter-two");
        lab.ctl("container wait web");
        figures_are_those_inside(lab);

        inside(lab, "systemd-run --unit db tail /dev/zero");
        let first = &lab.machines[0];
        first.await_success("quoratectl alarms | grep out-of-memory && quoratectl container why web | grep killed");
        first.await_success("quoratectl container stats web --since 7d | grep MiB");
        inside(lab, "mv /usr/lib/*/libc.so.6 /root/");
        lab.ctl("container stop web --force --wait");
        lab.ctl("container delete web --wait");

        lab.poweroff(&lab.all());
        lab.power_on(&lab.all());
        first.await_success("quoratectl --consistent events --container web | grep 'container-deleted.*root@'");
        lab.ctl("container undelete web");
        assert!(number(&lab.json("container stats web --since 7d")["series"][0]["points"][0]["samples"]) > 0);
        lab.ctl("container rescue web -- mv /root/libc.so.6 /usr/lib/x86_64-linux-gnu/");
        lab.ctl("container start web");
        lab.ctl("container wait web");

        let report = first.run("quoratectl report /tmp/report.tgz && tar -xOf /tmp/report.tgz");
        ["container-out-of-memory", "quorated[", "Linux version"]
            .iter()
            .for_each(|part| assert!(report.contains(part), "{part}"));
        ["hunter-two", "qj1_", "missing: "].iter().for_each(|part| assert!(!report.contains(part), "{part}"));
    });
}

fn inside(lab: &Booted, script: &str) -> String {
    lab.ctl(&format!("container exec web -- sh -c '{script}' </dev/null"))
}

/// Each figure lies between what the system says before and after, give or take the programs that ask.
fn figures_are_those_inside(lab: &Booted) {
    inside(lab, "head -c 50M /dev/urandom >/root/cached; head -c 30M /dev/zero >/dev/shm/held; sync");
    inside(lab, "ping -f -c 300 -s 1400 10.9.1.254");
    let script = "set -- $(free -b | grep Mem); echo $2 $3; set -- $(grep eth0 /proc/net/dev); echo $2 ${10}; \
                  df -B1 --output=size,used,itotal,iused / | tail -n 1";
    let own = || inside(lab, script).split_whitespace().map(|it| it.parse().expect("a number")).collect::<Vec<u64>>();
    let (before, stats, after) = (own(), lab.json("container stats web"), own());
    let figures = [
        ("memoryLimitBytes", 0),
        ("memoryHeldBytes", 4 << 20),
        ("receivedBytes", 0),
        ("sentBytes", 0),
        ("volume/bytes", 0),
        ("volume/usedBytes", 64 << 10),
        ("volume/inodes", 0),
        ("volume/usedInodes", 4),
    ];
    lab.note(&format!("inside: {before:?} and {after:?}; outside: {}", stats["containers"][0]));
    assert!((50 << 20..75 << 20).contains(&number(&stats["containers"][0]["writtenBytes"])), "each byte counts once");
    for (place, (key, margin)) in figures.into_iter().enumerate() {
        let (told, before, after) =
            (number(stats["containers"][0].pointer(&format!("/{key}")).expect(key)), before[place], after[place]);
        assert!((before.min(after) - margin..=before.max(after) + margin).contains(&told), "{key}: {told}");
    }
}
