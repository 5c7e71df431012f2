//! Measures failovers by `quoratectl dev demo --rounds`, which cuts the power of the playground's machines. Each sample
//! is the time from a cut to the first line that one container wrote elsewhere. The same program judges that nothing
//! ran twice and nothing was lost. Also measures them on NFS, in the lab of separate kernels.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{Figure, Sample};
use crate::processes::program;
use crate::vm_lab::{self, Options, VmLab};

/// Cuts the power of a node alone `cuts` times, and as often that of a node together with the leader, each time on a
/// cluster that has healed.
pub fn measure(dir: &Path, cuts: usize, profile: &str) -> Result<Figure> {
    let mut command = Command::new(program("quoratectl"));
    command.args(["dev", "demo", "--json", "--profile", profile, "--rounds", &cuts.to_string()]);
    command.arg("--dir").arg(dir.join("playground")).stdin(Stdio::null()).stderr(Stdio::inherit());
    let output = command.output().context("start quoratectl")?;
    ensure!(output.status.success(), "the power cuts ended badly ({}); see above", output.status);
    let report: Value = serde_json::from_slice(&output.stdout).context("read the report")?;
    let rounds = report["rounds"].as_array().context("the report has rounds")?;
    let (mut alone, mut with_leader) = (Sample::default(), Sample::default());
    let (mut alone_cuts, mut leader_cuts) = (0, 0);
    for round in rounds {
        let leader_lost = round["leader_lost"].as_bool().context("a round says who was lost")?;
        let (sample, count) =
            if leader_lost { (&mut with_leader, &mut leader_cuts) } else { (&mut alone, &mut alone_cuts) };
        *count += 1;
        for took in round["failover_ms"].as_object().context("a round says how long it took")?.values() {
            sample.add(Duration::from_millis(took.as_u64().context("in milliseconds")?));
        }
    }
    ensure!(alone_cuts == cuts && leader_cuts == cuts, "{alone_cuts} and {leader_cuts} cuts were made, not {cuts}");
    let (runtime, class) = (report["runtime"].clone(), report["fencing_class"].clone());
    let overlaps = report["overlaps"].as_u64().context("the report says whether anything ran twice")?;
    let text = format!(
        "failover, {profile} profile, {cuts} cuts each, runtime {}: node alone {}; node with leader {}; {overlaps} overlaps",
        runtime.as_str().unwrap_or("?"),
        in_words(&mut alone),
        in_words(&mut with_leader),
    );
    let json = json!({
        "figure": "failover", "profile": profile, "cuts": cuts, "runtime": runtime, "fencing_class": class,
        "overlaps": overlaps, "lost": report["lost"],
        "node_alone": in_numbers(&mut alone), "node_with_leader": in_numbers(&mut with_leader),
    });
    Ok(Figure::new(text, json))
}

/// Cuts the power of a node `cuts` times in the lab of separate kernels.
pub fn measure_on_nfs(cuts: usize, profile: &str) -> Result<Figure> {
    vm_lab::lacks().map_or(Ok(()), |reason| Err(anyhow::Error::msg(reason)))?;
    let lab = VmLab::up(&Options { profile: Some(profile.to_owned()), ..Options::default() });
    lab.run_writer("writer", &vm_lab::storage("4.2"), "");
    let mut sample = Sample::default();
    (0..cuts).for_each(|_| sample.add(vm_lab::failover::time(&lab, "writer")));
    let faults = lab.faults("writer", "4.2");
    ensure!(faults.is_empty(), "{}", faults.join("; "));
    let records = lab.records.acks("writer").len();
    let text = format!(
        "failover on NFS 4.2, {profile} profile, {cuts} cuts: {}; {records} records acknowledged, none lost",
        in_words(&mut sample)
    );
    let json = json!({
        "figure": "failover", "storage": "nfs", "profile": profile, "cuts": cuts, "records": records, "lost": 0,
        "node_alone": in_numbers(&mut sample),
    });
    Ok(Figure::new(text, json))
}

fn in_words(sample: &mut Sample) -> String {
    let [p50, p99, max] = [0.5, 0.99, 1.0].map(|share| sample.quantile_ms(share) / 1_000.0);
    format!("p50 {p50:.2} s, p99 {p99:.2} s, max {max:.2} s ({} containers)", sample.len())
}

fn in_numbers(sample: &mut Sample) -> Value {
    let [p50, p99, max] = [0.5, 0.99, 1.0].map(|share| sample.quantile_ms(share));
    json!({ "containers": sample.len(), "p50_ms": p50, "p99_ms": p99, "max_ms": max })
}
