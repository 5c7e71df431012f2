//! Writes plans as files for `tests/regressions`, and reads them: runs that once failed, short enough for people to
//! read. Lines with `#` say what the run shows. Then follow the layout and the deeds, one JSON object on each line.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::sim::actions::{Layout, RunPlan, Timed};
use crate::sim::clock::SimTime;

/// The first line after the comments.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Head {
    seed: u64,
    faults_until: SimTime,
    layout: Layout,
}

/// `why` tells readers of the file what the run shows.
pub fn write(plan: &RunPlan, why: &str) -> String {
    let RunPlan { seed, layout, schedule, faults_until } = plan.clone();
    let json = |line: Result<String, serde_json::Error>| line.expect("a plan is numbers and names");
    let comments = why.lines().map(|line| format!("# {line}"));
    let head = json(serde_json::to_string(&Head { seed, faults_until, layout }));
    let actions = schedule.iter().map(|timed| json(serde_json::to_string(timed)));
    comments.chain([head]).chain(actions).map(|line| line + "\n").collect()
}

/// Errs with the line that cannot be read and why.
pub fn read(text: &str) -> Result<RunPlan, String> {
    let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.starts_with('#') && !line.trim().is_empty());
    let wrong = |number: usize| move |error: serde_json::Error| format!("line {number}: {error}");
    let (number, head) = lines.next().ok_or("there is no layout")?;
    let Head { seed, faults_until, layout } = serde_json::from_str(head).map_err(wrong(number))?;
    let schedule = lines
        .map(|(number, line)| serde_json::from_str::<Timed>(line).map_err(wrong(number)))
        .collect::<Result<Vec<_>, _>>()?;
    if schedule.windows(2).any(|pair| pair[0].at > pair[1].at) {
        return Err("the deeds stand in the order of their times".to_owned());
    }
    Ok(RunPlan { seed, layout, schedule, faults_until })
}

/// Returns the folder of runs that once failed.
pub fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("regressions")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::clock::SECOND;

    #[test]
    fn a_plan_is_its_file() {
        for seed in 1..=200 {
            let plan = RunPlan::random(seed, 60 * SECOND);
            assert_eq!(read(&write(&plan, "two\nlines")), Ok(plan));
        }
        let text = write(&RunPlan::random(1, 10 * SECOND), "why");
        assert!(read(&text.replace("\"seed\"", "\"sead\"")).is_err_and(|problem| problem.starts_with("line 2")));
        assert!(read("# nothing else").is_err());
    }
}
