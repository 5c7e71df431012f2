//! Times backups and restores of a container, beside restic used by hand on the same files. Needs root and restic.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::json;

use super::{Figure, Sample};
use crate::lab::{Lab, namespaces};
use crate::sim::random::Chance;

const STEPS: [&str; 3] = ["first", "unchanged", "restore"];
/// Files in each folder.
const FOLDER: usize = 100;

/// Makes `files` files with `mib` in all, and measures `times` times with new repositories.
pub fn measure(dir: &Path, files: usize, mib: usize, times: usize, is_stopped: bool) -> Result<Figure> {
    if let Some(reason) = namespaces::lacks() {
        return Err(anyhow!(reason));
    }
    let runtime = namespaces::runtime().context("no runtime is installed")?;
    let playground = dir.join("playground");
    fs::create_dir(&playground)?;
    let lab = Lab::up(&playground, runtime, 2, "default", "F1");
    let program = crate::processes::program("quoratectl").canonicalize()?;
    let spec = "--template demo --network lan --stop-grace 1s";
    lab.add_networks();
    lab.line(&format!("container run web {spec} -- {} dev counter --memory-mib 1", program.display()));
    let area = playground.join("shared/containers").join(&lab.containers(&["web".to_owned()])[0].id);
    fill(&area.join("files"), files, mib << 20)?;
    if is_stopped {
        lab.line("container stop web --wait");
    }
    let scratch = dir.join("scratch");
    let by_hand = |words: &str| {
        let mut command = Command::new("sh");
        command.args(["-ec", words]).arg(&area).arg(playground.join("shared/templates/demo")).current_dir(&scratch);
        command.envs([("RESTIC_REPOSITORY", "repository"), ("RESTIC_PASSWORD", "word"), ("RESTIC_CACHE_DIR", "cache")]);
        let out = command.output()?;
        ensure!(out.status.success(), "{words}: {}", String::from_utf8_lossy(&out.stderr));
        Ok(())
    };
    let ours = |words: &str| lab.try_ctl(&words.split(' ').collect::<Vec<_>>()).map(drop).map_err(|said| anyhow!(said));
    let mut samples: [[Sample; 2]; 3] = Default::default();
    for _ in 0..times {
        fs::create_dir(&scratch)?;
        by_hand("restic init")?;
        ours(&format!("backup target add vault {}/vault", scratch.display()))?;
        let save = ("backup now web", r#"restic backup "$0" "$1""#);
        // A restore of Quorate is on disk when it is done.
        let restore = ("backup restore web --as copy", "restic restore latest --sparse --target copy; sync -f copy");
        for ([our_sample, their_sample], (our_words, their_words)) in samples.iter_mut().zip([save, save, restore]) {
            timed(&lab, our_sample, || ours(our_words))?;
            timed(&lab, their_sample, || by_hand(their_words))?;
        }
        ["container delete copy --wait", "storage discard shared --all", "backup target remove vault"]
            .into_iter()
            .try_for_each(ours)?;
        fs::remove_dir_all(&scratch)?;
    }
    let (mut lines, mut rows) = (Vec::new(), Vec::new());
    for (step, pair) in STEPS.iter().zip(samples) {
        let [ours, by_hand] = pair.map(|mut sample| sample.quantile_ms(0.5) / 1_000.0);
        lines.push(format!("{step} {ours:.2} s, by hand {by_hand:.2} s ({:.2} times)", ours / by_hand));
        rows.push(json!({ "step": step, "seconds": ours, "by_hand_seconds": by_hand }));
    }
    let state = if is_stopped { "stopped" } else { "running" };
    let text = format!("backups of {files} files with {mib} MiB, {state}, median of {times}: {}", lines.join("; "));
    Ok(Figure::new(
        text,
        json!({ "figure": "backups", "files": files, "mib": mib, "state": state, "times": times, "steps": rows }),
    ))
}

/// Times `work` when the disk and the cluster have nothing else to do.
fn timed(lab: &Lab, sample: &mut Sample, work: impl FnOnce() -> Result<()>) -> Result<()> {
    rustix::fs::sync();
    // The cluster saves its manifest within a second of a container's first backup.
    std::thread::sleep(std::time::Duration::from_secs(2));
    crate::processes::until_so("no run is left", || lab.line("backup runs")["runs"] == json!([]));
    let began = Instant::now();
    work()?;
    sample.add(began.elapsed());
    Ok(())
}

/// Writes files that compress to about half. One in a hundred is large, and those have half of the bytes.
fn fill(top: &Path, files: usize, bytes: usize) -> Result<()> {
    let mut random = Chance::new(1, "files");
    for number in 0..files {
        let folder = top.join((number / FOLDER).to_string());
        let size = bytes / 2 / files * if number % FOLDER == 0 { FOLDER + 1 } else { 1 };
        let words = (0..size / 8).flat_map(|_| (random.below(u64::MAX) & 0x0f0f_0f0f_0f0f_0f0f).to_le_bytes());
        fs::create_dir_all(&folder)
            .and_then(|()| fs::write(folder.join(number.to_string()), words.collect::<Vec<u8>>()))?;
    }
    Ok(())
}
