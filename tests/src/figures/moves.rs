//! Measures the pause that a client sees in a live migration, beside runc and criu used by hand on the same bundle: pause,
//! checkpoint, copy over TCP, restore. Needs root, runc, and a criu on the PATH that works here.

use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::json;

use super::bare::{self, Bare};
use super::{Figure, Sample};
use crate::lab::moves::Connection;
use crate::lab::{Lab, namespaces};

/// Moves a container of each size `times` times, both ways.
pub fn measure(dir: &Path, sizes_mib: &[u64], times: usize) -> Result<Figure> {
    if let Some(reason) = namespaces::lacks() {
        return Err(anyhow!(reason));
    }
    ensure!(namespaces::tool("runc"), "the comparison needs runc");
    let runtime = namespaces::runtime().context("no runtime is installed")?;
    let playground = dir.join("playground");
    std::fs::create_dir(&playground)?;
    let lab = Lab::up_for_moves(&playground, runtime, "default");
    lab.ctl(&["cluster", "settings", "--pause-max", "60s"]);
    let (mut lines, mut rows) = (Vec::new(), Vec::new());
    for &size in sizes_mib {
        let name = format!("counter-{size}");
        let connection = Connection::open(&lab, lab.run_counter(&name, size, ""), 1);
        let mut ours = Sample::default();
        for _ in 0..times {
            connection.counts_on();
            lab.try_ctl(&["container", "move", &name, "--live"]).map_err(|said| anyhow!(said))?;
            ours.add(connection.counts_on());
        }
        connection.close().map_err(|said| anyhow!(said))?;
        let bundle = bare::bundle_beneath(&playground)?.context("the container has no bundle")?;
        lab.ctl(&["container", "delete", &name, "--wait"]);
        let mut by_hand = Bare::new(dir.join(format!("bare-{size}")), &bundle)?.moved(times)?;
        let [ours, by_hand] = [&mut ours, &mut by_hand].map(|sample| sample.quantile_ms(0.5));
        lines.push(format!("{size} MiB {ours:.0} ms, by hand {by_hand:.0} ms ({:.2} times)", ours / by_hand));
        rows.push(json!({ "memory_mib": size, "pause_ms": ours, "by_hand_ms": by_hand }));
    }
    let text = format!("pause of a live migration, median of {times}, runtime {runtime}: {}", lines.join("; "));
    Ok(Figure::new(text, json!({ "figure": "moves", "times": times, "runtime": runtime, "sizes": rows })))
}
