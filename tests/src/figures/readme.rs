//! Measures every figure of the README with the default settings, and returns the rows of its table. The details of each
//! measurement go to the standard error as it ends.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::{Value, json};

use super::{Figure, etcd, failover, moves, pacemaker, volumes, writes};
use crate::lab::namespaces::tool;
use crate::vm_lab::{self, Storages};

const CROWD: usize = 20;
const MEMORY_MIB: [u64; 2] = [100, 1_000];
const CLIENTS: [usize; 3] = [1, 64, 1_000];

/// Takes `times` samples on emulated machines, and more of the figures that are quick.
pub fn measure(dir: &Path, times: usize) -> Result<Figure> {
    vm_lab::lacks().map_or(Ok(()), |reason| Err(anyhow!(reason)))?;
    ensure!(etcd::version().is_some() && tool("criu"), "etcd and criu must be on the PATH; run tests/setup --long");
    let is_setting = |name: &str| name.starts_with("QUORATE_AGENT_") || name == "QUORATE_SLOWDOWN";
    let changed = std::env::vars_os().find(|(name, _)| is_setting(&name.to_string_lossy()));
    changed.map_or(Ok(()), |(name, _)| Err(anyhow!("{} changes a default; unset it", name.display())))?;

    let more = 2 * times - 1;
    let writes = CLIENTS.map(|clients| {
        let options =
            writes::Options { clients, streaming: false, window: 1, seconds: 5, times: more, store: "sled".to_owned() };
        apart(dir, |dir| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(writes::measure(dir, &options))
        })
    });
    let moves = apart(dir, |dir| moves::measure(dir, &MEMORY_MIB, more));
    let local = apart(dir, |dir| failover::measure(dir, more, "default"));
    let nfs = apart(dir, |_| failover::measure_on_nfs(times, "default"));
    let volumes = [Storages::Mirror, Storages::San, Storages::Rbd]
        .map(|storages| apart(dir, |_| volumes::measure(storages, times, CROWD)));
    let peer = apart(dir, |_| pacemaker::measure(dir, times, CROWD));

    let json = json!({
        "figure": "readme", "local": local, "nfs": nfs, "volumes": volumes, "pacemaker": peer, "moves": moves,
        "writes": writes,
    });
    let rows = rows(&json).with_context(|| format!("these results are incomplete: {json}"))?;
    Ok(Figure::new(format!("{rows}\nmedians"), json))
}

/// Runs one measurement on a thread of its own, because a lab replaces its thread's network namespace. A failure gives
/// `null`, so that the later measurements still take place.
fn apart(dir: &Path, measure: impl FnOnce(&Path) -> Result<Figure> + Send) -> Value {
    let work = || measure(tempfile::tempdir_in(dir)?.path());
    let ended = std::thread::scope(|scope| scope.spawn(work).join());
    match ended.unwrap_or_else(|_| Err(anyhow!("the lab has failed"))) {
        Ok(Figure { text, json }) => {
            eprintln!("{text}");
            json
        }
        Err(error) => {
            eprintln!("figures: {error:#}");
            Value::Null
        }
    }
}

fn rows(all: &Value) -> Result<String> {
    let number =
        |path: &str| all.pointer(path).and_then(Value::as_f64).with_context(|| format!("{path} was not measured"));
    let seconds = |path: &str| {
        let value = number(path)? / if path.ends_with("_ms") { 1_000.0 } else { 1.0 };
        anyhow::Ok(format!("{value:.*} s", if value < 1.0 { 2 } else { 1 }))
    };
    let rate = |path: &str| anyhow::Ok(format!("{:.0}", (number(path)? / 10.0).round() * 10.0));
    let each = |path: &str, count: usize, show: &dyn Fn(&str) -> Result<String>| {
        let cells = (0..count).map(|place| show(&path.replace('*', &place.to_string())));
        anyhow::Ok(cells.collect::<Result<Vec<_>>>()?.join(", "))
    };
    let peers = |count: usize| {
        let median = |system: &str, profile: &str| {
            let setup = json!({ "system": system, "profile": profile });
            let mut results = all["pacemaker"]["results"].as_array().into_iter().flatten();
            let place = results.position(|it| it["setup"] == setup && it["containers"] == count);
            seconds(&format!("/pacemaker/results/{}/median_s", place.context("Pacemaker was not measured")?))
        };
        let [ours, default, tuned] =
            [median("quorate", "default")?, median("pacemaker", "default")?, median("pacemaker", "tuned")?];
        anyhow::Ok(format!("{ours}; Pacemaker: {default}, tuned {tuned}"))
    };
    let rows = [
        (
            "failover after a power cut: local directory, NFS, mirror, SAN, Ceph",
            [
                seconds("/local/node_alone/p50_ms")?,
                seconds("/nfs/node_alone/p50_ms")?,
                each("/volumes/*/failover_s", 3, &seconds)?,
            ]
            .join(", "),
        ),
        (
            "the last of 20 containers that fail over at once: mirror, SAN, Ceph",
            each("/volumes/*/last_s", 3, &seconds)?,
        ),
        ("failover on a mirror beside Pacemaker with DRBD, by a slowed clock", peers(1)?),
        ("the same, for the last of 20 containers", peers(CROWD)?),
        (
            "pause of a live migration with 100 MiB and 1,000 MiB of memory",
            each("/moves/sizes/*/pause_ms", 2, &seconds)?,
        ),
        (
            "writes a second to the control plane, with 1, 64 and 1,000 clients",
            format!(
                "{}; etcd: {}",
                each("/writes/*/per_second", 3, &rate)?,
                each("/writes/*/etcd/per_second", 3, &rate)?
            ),
        ),
    ];
    Ok(rows.map(|(what, result)| format!("| {what} | {result} |")).join("\n"))
}
