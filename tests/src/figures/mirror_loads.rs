//! Measures write loads on a mirror whose disks take time for each flush, beside DRBD on such a disk without a file
//! system beneath. The mirror runs them in plain text and encrypted. Also measures pings through a saturated tunnel.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::Figure;
use crate::vm_lab::disk::RAW;
use crate::vm_lab::volumes::Cost;
use crate::vm_lab::{self, NODES, Network, Options, Storages, VmLab};

/// The storage on the faulty disks.
const STORAGE: &str = "ext4";
const FLUSH_TIME: Duration = Duration::from_millis(5);
/// The kinds of `loads.c` with their counts. The later ones use the files of the earlier ones.
const LOADS: [(&str, u32); 6] =
    [("files", 2_000), ("remove", 2_000), ("sequential", 100), ("random", 2_000), ("append", 50), ("overwrite", 500)];
const BY_HAND: &str = "/mnt/hand";
const PINGS: usize = 100;

pub fn measure(times: usize) -> Result<Figure> {
    vm_lab::lacks().map_or(Ok(()), |reason| Err(anyhow::Error::msg(reason)))?;
    let faulty_disks = &[STORAGE, RAW];
    let lab =
        VmLab::up(&Options { storages: Storages::Mirror, faulty_disks, has_plain_mirrors: true, ..Options::relaxed() });
    lab.run_records("idle", STORAGE, "--preferred-owner node-1 --disk 512MiB -- /bin/busybox sleep 1d");
    lab.await_whole();
    set_up_by_hand(&lab);
    for node in NODES {
        faulty_disks.iter().for_each(|disk| lab.disk(node, disk).charge_for_flushes(FLUSH_TIME));
    }

    // The three take turns, because the speed of the machine drifts.
    let (data, mut rounds) = (lab.data_of("idle"), Vec::new());
    for _ in 0..times {
        lab.ctl(&format!("storage set {STORAGE} --encrypt off"));
        let [raw, plain] = [run_loads(&lab, RAW, BY_HAND), run_loads(&lab, STORAGE, &data)];
        lab.ctl(&format!("storage set {STORAGE} --encrypt on"));
        rounds.push([raw, plain, run_loads(&lab, STORAGE, &data)]);
    }
    let mut text = format!(
        "medians of {times}, with {FLUSH_TIME:?} a flush: seconds (flushes on the primary/secondary) of DRBD on a raw \
         disk, of a mirror, and of an encrypted one"
    );
    let mut loads = Vec::new();
    for (place, (kind, count)) in LOADS.into_iter().enumerate() {
        let [raw, plain, encrypted] = [0, 1, 2].map(|setup| median(rounds.iter().map(|round| round[setup][place])));
        let [share, encrypted_share] = [plain, encrypted].map(|cost| raw.time.div_duration_f64(cost.time));
        let cells = [raw, plain, encrypted]
            .map(|it| format!("{:.2} ({}/{})", it.time.as_secs_f64(), it.flushes[0], it.flushes[1]));
        text += &format!("\n{kind} {count}: {}; {share:.2} and {encrypted_share:.2} of the raw rate", cells.join(", "));
        let [raw, plain, encrypted] =
            [raw, plain, encrypted].map(|it| json!({"s": it.time.as_secs_f64(), "flushes": it.flushes}));
        loads.push(json!({"load": kind, "count": count, "raw": raw, "plain": plain, "encrypted": encrypted}));
    }

    let breaks = lab.events("mirror-degraded").len();
    let pings = ping_under_load(&lab, &data)?;
    ensure!(lab.events("mirror-degraded").len() == breaks, "DRBD has given up its peer behind the saturated tunnel");
    let (middle, longest) = (pings[pings.len() / 2], pings[pings.len() - 1]);
    text += &format!(
        "\n{} of {PINGS} pings through the saturated tunnel: median {middle:.0} ms, longest {longest:.0} ms",
        pings.len()
    );
    let json = json!({"figure": "mirror-loads", "times": times, "loads": loads, "ping_ms": middle, "longest_ping_ms": longest});
    Ok(Figure::new(text, json))
}

/// Mounts an ext4 on DRBD with its default settings. The raw disk holds the metadata too.
fn set_up_by_hand(lab: &VmLab) {
    let ends = NODES.map(|node| format!("ipv4:{}:7790", Network::Storage.address(lab.node(node).number)));
    for (place, node) in NODES.into_iter().enumerate() {
        let (own, peer) = (&ends[place], &ends[1 - place]);
        lab.node(node).run(&format!(
            "drbdmeta --force 1 v08 /dev/vde internal create-md 2>&1
            drbdsetup new-resource hand; drbdsetup new-minor hand 1 0; drbdsetup attach 1 /dev/vde /dev/vde internal
            drbdsetup connect hand {own} {peer} --protocol=C"
        ));
    }
    lab.node(NODES[0]).run(&format!(
        "drbdsetup wait-connect 1; drbdsetup new-current-uuid 1 --clear-bitmap; drbdsetup primary 1
        mkfs.ext4 -q -b 4096 -E nodiscard,lazy_itable_init=0 /dev/drbd1; mkdir -p {BY_HAND}; mount /dev/drbd1 {BY_HAND}"
    ));
}

fn run_loads(lab: &VmLab, disk: &str, parent: &str) -> [Cost; LOADS.len()] {
    let folder = format!("{parent}/loads");
    lab.node(NODES[0]).run(&format!("rm -rf {folder}; mkdir {folder}; sync"));
    LOADS.map(|(kind, count)| lab.run_load(disk, &folder, kind, count))
}

/// Returns the median of the times, and that of each count of flushes.
fn median(costs: impl Iterator<Item = Cost> + Clone) -> Cost {
    fn middle<T: Ord>(values: impl Iterator<Item = T>) -> T {
        let mut sorted: Vec<T> = values.collect();
        sorted.sort();
        sorted.swap_remove(sorted.len() / 2)
    }
    let flushes = [0, 1].map(|node| middle(costs.clone().map(|cost| cost.flushes[node])));
    Cost { time: middle(costs.map(|cost| cost.time)), flushes }
}

/// Returns the milliseconds of pings through the tunnel, ascending, while the volume is written as fast as it can be.
fn ping_under_load(lab: &VmLab, data: &str) -> Result<Vec<f64>> {
    let peer = lab.tunnel_address(NODES[1]);
    let output = lab.node(NODES[0]).run(&format!(
        "while [ ! -e /run/enough ]; do /srv/own/templates/records/bin/loads sequential {data}/loads 100; done >/dev/null &
        busybox ping -c {PINGS} -i 0.3 {peer}; touch /run/enough; wait"
    ));
    let times = output.split_whitespace().filter_map(|word| word.strip_prefix("time=")?.parse().ok());
    let mut times: Vec<f64> = times.collect();
    times.sort_by(f64::total_cmp);
    times.first().context("no ping was answered")?;
    Ok(times)
}
