//! Measures a storage of kind mirror, rbd or san in the lab of separate kernels, beside DRBD, RBD or a LUN used by hand on
//! the same machines: failovers, synced writes, and the failover of many containers at once.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::{Figure, Sample};
use crate::vm_lab::ceph::POOL;
use crate::vm_lab::san::SPARE_LUN;
use crate::vm_lab::volumes::OWN;
use crate::vm_lab::{self, NODES, Network, Options, PATIENCE, Storages, VmLab, hold, within};

/// Synced writes of 4 KiB in one sample.
const WRITES: u32 = 200;
/// Seconds of rest before a sample. An agent that has just started tries out its machine, which takes all of an emulated
/// processor.
const SETTLE: u64 = 30;
const MOUNT: &str =
    "mkdir -p /mnt/hand; mount $device /mnt/hand; dd if=/dev/zero of=/mnt/hand/first count=1 conv=fsync";

/// A volume that is kept with the programs of its engine alone. Each step is a script that sets `$device`.
struct ByHand<'l>(&'l VmLab, Storages);

fn other(node: &str) -> &'static str {
    NODES[usize::from(node == NODES[0])]
}

/// Returns the time that a script takes, by the clock of its machine.
fn timed(lab: &VmLab, node: &str, script: &str) -> Result<Duration> {
    let said = lab
        .node(node)
        .run(&format!("began=$(date +%s%N); {{ {script}; }} >/dev/null 2>&1; echo $(($(date +%s%N) - began))"));
    Ok(Duration::from_nanos(said.trim().parse().with_context(|| format!("{script} said {said}"))?))
}

impl ByHand<'_> {
    fn ends(&self, node: &str) -> String {
        [node, other(node)]
            .map(|it| format!("ipv4:{}:7790", Network::Storage.address(self.0.node(it).number)))
            .join(" ")
    }

    /// Makes a new volume, and mounts it on `node`.
    fn make(&self, node: &str, round: usize) {
        let format = "mkfs.ext4 -q -b 4096 -E nodiscard $device";
        if self.1 == Storages::San {
            self.0.node(node).run(&format!("device={SPARE_LUN}; {format} -F 32768 2>&1; {MOUNT} 2>&1"));
            return;
        }
        if self.1 == Storages::Rbd {
            let create = format!("rbd --id quorate -p {POOL} create --image-feature layering --size 128M hand-{round}");
            self.0.node(node).run(&format!("{create}; {}; {format}; {MOUNT} 2>&1", self.take(round)));
            return;
        }
        for side in NODES {
            self.0.node(side).run(&format!(
                "cd /srv; rm -f hand.*; truncate -s 128M hand.data; truncate -s 8M hand.meta
                data=$(losetup -f --show --direct-io=on hand.data) meta=$(losetup -f --show --direct-io=on hand.meta)
                drbdmeta --force 1 v08 $meta flex-external create-md 2>&1
                drbdsetup new-resource hand; drbdsetup new-minor hand 1 0; drbdsetup attach 1 $data $meta flexible
                losetup -d $data $meta; drbdsetup connect hand {} --protocol=C",
                self.ends(side)
            ));
        }
        let meet = "drbdsetup wait-connect 1; drbdsetup new-current-uuid 1 --clear-bitmap; drbdsetup primary 1";
        self.0.node(node).run(&format!("{meet}; device=/dev/drbd1; {format}; {MOUNT} 2>&1"));
    }

    /// The steps of docs/internals/design/volumes.md for RBD.
    fn take(&self, round: usize) -> String {
        let (rados, holders) = (format!("rados --id quorate -p {POOL}"), format!("hand-{round}.holders"));
        format!(
            "{rados} setomapval {holders} turn 1
            for old in $({rados} listomapkeys {holders} | grep /); do ceph --id quorate osd blocklist add $old 157784760; done
            device=$(rbd --id quorate -p {POOL} device map -o noshare,noudev hand-{round})
            {rados} setomapval {holders} $(cat /sys/bus/rbd/devices/${{device#/dev/rbd}}/client_addr) 1
            {rados} listomapkeys {holders}"
        )
    }

    /// Returns the time until `node` has written to the volume, whose holder is dead.
    fn take_over(&self, node: &str, round: usize) -> Result<Duration> {
        let promote =
            format!("drbdsetup disconnect {} --force; drbdsetup primary 1 --force; device=/dev/drbd1", self.ends(node));
        let (take, end) = match self.1 {
            Storages::Rbd => (self.take(round), "rbd device unmap -o noudev $device"),
            Storages::San => (format!("device={SPARE_LUN}"), ""),
            _ => (promote, "drbdsetup down hand"),
        };
        let took = timed(self.0, node, &format!("{take}; {MOUNT}"))?;
        self.0.node(node).run(&format!("device=$(findmnt -no source /mnt/hand); umount /mnt/hand; {end}"));
        Ok(took)
    }
}

/// Cuts the power of a node. Returns the time until its receipt, and until each of `writers` has written elsewhere.
fn cut(lab: &VmLab, node: &str, writers: &[String]) -> Result<(Duration, Vec<Duration>)> {
    let last_epoch =
        |writer: &String| lab.records.acks(writer).pop().unwrap_or_else(|| lab.records.more(writer, 1)).epoch;
    let epochs: Vec<u64> = writers.iter().map(last_epoch).collect();
    let (cut, wall) = (Instant::now(), SystemTime::now());
    lab.node(node).power_off();
    let back = |(writer, epoch): (&String, &u64)| {
        lab.records.acks(writer).iter().find(|ack| ack.epoch > *epoch).map(|ack| ack.at - cut)
    };
    let mut times: Vec<Duration> = Vec::new();
    while times.len() < writers.len() {
        let now = || writers.iter().zip(&epochs).filter_map(back).collect::<Vec<_>>();
        times = within(PATIENCE, "another writer is back", || Some(now()).filter(|now| now.len() > times.len()));
    }
    let events = lab.json("events --kind node-fenced")["events"].take();
    let fenced = events.as_array().and_then(|all| all.last()?["timeUnixMs"].as_str()?.parse().ok());
    Ok(((UNIX_EPOCH + Duration::from_millis(fenced.context("the node was fenced")?)).duration_since(wall)?, times))
}

/// Waits until a mirror can take over again. Its copies catch up two at a time, so each gets the full patience.
fn await_two_copies(lab: &VmLab, writers: &[String]) {
    for name in writers.iter().filter(|_| lab.storages == Storages::Mirror) {
        within(PATIENCE, "it has two copies", || (lab.usable_copies(name).len() == 2).then_some(()));
    }
    lab.await_whole();
}

/// Stops `writers`, and fails if their volumes lack an acknowledged record.
fn check_records(lab: &VmLab, writers: &[String]) -> Result<()> {
    await_two_copies(lab, writers);
    let faults: Vec<String> = writers.iter().flat_map(|writer| lab.faults_of_volume(writer)).collect();
    ensure!(faults.is_empty(), "{}", faults.join("; "));
    Ok(())
}

pub fn measure(storages: Storages, times: usize, crowd: usize) -> Result<Figure> {
    vm_lab::lacks().map_or(Ok(()), |reason| Err(anyhow::Error::msg(reason)))?;
    let lab = VmLab::up(&Options { storages, ..Options::default() });
    let (by_hand, writers) = (ByHand(&lab, storages), ["writer".to_owned()]);
    lab.run_writer("writer", OWN, "");
    let [mut failover, mut receipt, mut steps, mut writes, mut bare_writes, mut last]: [Sample; 6] = Default::default();
    for round in 0..times {
        let node = lab.node_of("writer");
        lab.await_whole();
        hold(SETTLE);
        by_hand.make(node, round);
        // Its syncs would share the journal of only one of the two file systems.
        lab.node(node).run("pkill -STOP -x records");
        for (sample, folder) in [(&mut writes, "/proc/$(pgrep -x records)/root/data"), (&mut bare_writes, "/mnt/hand")]
        {
            let write = format!("dd if=/dev/zero of={folder}/synced bs=4k count={WRITES} oflag=dsync");
            let took = timed(&lab, node, &write)?;
            sample.add(took);
            eprintln!("{WRITES} synced writes to {folder}: {took:.2?}");
        }
        lab.node(node).run("pkill -CONT -x records");
        lab.records.more("writer", 5);
        let (fenced, back) = cut(&lab, node, &writers)?;
        receipt.add(fenced);
        failover.add(back[0]);
        let taken = by_hand.take_over(other(node), round)?;
        steps.add(taken);
        eprintln!("cut {}: receipt after {fenced:.2?}, written after {:.2?}; by hand {taken:.2?}", round + 1, back[0]);
        lab.boot(node);
    }
    check_records(&lab, &writers)?;
    lab.ctl("container delete writer --wait");

    let writers: Vec<String> = (1..=crowd).map(|number| format!("writer-{number}")).collect();
    for name in &writers {
        // Twenty writers at the usual rate would be more than one emulated processor can do.
        let rest = format!("--preferred-owner {} --cpu 500m -- /bin/records {name} /data 60", NODES[0]);
        lab.run_records(name, OWN, &rest);
    }
    for round in 1..=times {
        let node = lab.node_of(writers.first().context("give at least one container")?);
        await_two_copies(&lab, &writers);
        hold(SETTLE);
        let back = cut(&lab, node, &writers)?.1.into_iter().max().context("there is a writer")?;
        eprintln!("cut {round} of {crowd} containers: the last has written after {back:.2?}");
        last.add(back);
        lab.boot(node);
    }
    check_records(&lab, &writers)?;

    let [failover, receipt, steps, writes, bare_writes, last] =
        [failover, receipt, steps, writes, bare_writes, last].map(|mut sample| sample.quantile_ms(0.5) / 1_000.0);
    let [rate, bare_rate] = [writes, bare_writes].map(|seconds| f64::from(WRITES) / seconds);
    let (kind, more, share) = (format!("{storages:?}").to_lowercase(), failover - receipt - steps, rate / bare_rate);
    let text = format!(
        "{kind}, medians of {times}: failover {failover:.2} s, which is {more:.2} s more than the receipt ({receipt:.2} s) and the \
         steps by hand ({steps:.2} s); {rate:.0} synced writes a second, {share:.2} of {bare_rate:.0} by hand; the last of {crowd} \
         containers at once {last:.1} s; no record lost"
    );
    let json = json!({
        "figure": "volumes", "kind": kind, "times": times, "failover_s": failover, "receipt_s": receipt, "by_hand_s": steps,
        "writes_per_s": rate, "by_hand_writes_per_s": bare_rate, "containers": crowd, "last_s": last,
    });
    Ok(Figure::new(text, json))
}
