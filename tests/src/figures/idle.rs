//! Counts the wake-ups of three idle machines, each with a member, an agent and a guard, with encryption and the default
//! profile. A wake-up is a voluntary context switch of a thread that still lives at the end of the measurement.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::Figure;
use crate::processes::{Machine, Member, run, until_so};

const NAMES: [&str; 3] = ["m1", "m2", "m3"];
/// Time for the first reports of the nodes and the promotion of the members.
const SETTLES_WITHIN: Duration = Duration::from_secs(10);

pub fn measure(dir: &Path, seconds: u64) -> Result<Figure> {
    let site = Site::start(dir)?;
    std::thread::sleep(SETTLES_WITHIN);
    let machines = site.wakeups(Duration::from_secs(seconds));
    let line = |(name, [member, agent, guard]): (&&str, [f64; 3])| {
        format!("{name}: member {member:.0}, agent {agent:.0}, guard and starters {guard:.0}")
    };
    let (mean, lines) = (mean(&machines), NAMES.iter().zip(machines).map(line).collect::<Vec<_>>());
    let text = format!("an idle machine wakes {mean:.0} times a second; {}", lines.join("; "));
    let machines = machines.map(|[member, agent, guard]| json!({ "member": member, "agent": agent, "guard": guard }));
    Ok(Figure::new(text, json!({ "figure": "idle", "wakeups_per_second": mean, "machines": machines })))
}

/// Returns the wake-ups of the average machine.
pub fn mean(machines: &[[f64; 3]]) -> f64 {
    machines.iter().flatten().sum::<f64>() / machines.len() as f64
}

/// The three machines. They run until this is dropped.
pub struct Site {
    dir: PathBuf,
    _machines: Vec<(Machine, Member)>,
}

impl Site {
    pub fn start(dir: &Path) -> Result<Site> {
        let path = |name: &str, file: &str| dir.join(name).join(file).display().to_string();
        let ask = |name: &str, words: &[&str]| {
            run("quoratectl", words, &[("QUORATE_SOCKET", &path(name, "api.sock")), ("HOME", &path(name, ""))])
        };
        let (mut machines, mut token, pid) = (Vec::new(), String::new(), std::process::id());
        for (name, host) in NAMES.into_iter().zip(91..) {
            let (home, identity) = (dir.join(name), path(name, "state/identity.json"));
            fs::create_dir_all(&home)?;
            let [api, peer] =
                [7440, 7441].map(|port| format!("127.{}.{}.{host}:{port}", pid % 200 + 10, pid / 200 % 250));
            let mut member = Member::of_folder(name, home.join("member"), api, peer);
            member.start(&["--secure", "--socket", &path(name, "api.sock")]);
            let verb = if token.is_empty() { vec!["cluster", "init"] } else { vec!["join", &token, "--force"] };
            let ended = ask(name, &[verb, vec!["--as", name, "--identity", &identity, "--no-start"]].concat());
            ensure!(ended.code == Some(0), "{ended:?}");
            if token.is_empty() {
                token = ended.out.split_whitespace().find(|word| word.starts_with("qj1_")).context("a token")?.into();
            }
            let mut machine = Machine::of_folder(name, home.join("state"), home);
            machine.start(&[], &[]);
            machines.push((machine, member));
        }
        until_so("all nodes are up", || {
            ask(NAMES[0], &["node", "list", "-o", "json"]).out.matches("NODE_HEALTH_UP").count() == NAMES.len()
        });
        let added = ask(NAMES[0], &["storage", "add", "share", "--directory", &dir.display().to_string()]);
        ensure!(added.code == Some(0), "{added:?}");
        Ok(Site { dir: dir.to_owned(), _machines: machines })
    }

    /// Returns for each machine the wake-ups a second of its member, its agent, and its guard with the starters.
    pub fn wakeups(&self, time: Duration) -> [[f64; 3]; 3] {
        let (began, before) = (Instant::now(), self.switches());
        std::thread::sleep(time);
        let (seconds, mut rates) = (began.elapsed().as_secs_f64(), [[0.0; 3]; 3]);
        for (key, count) in self.switches() {
            rates[key.0][key.1] += count.saturating_sub(before.get(&key).copied().unwrap_or(0)) as f64 / seconds;
        }
        rates
    }

    /// Returns the voluntary context switches so far, keyed by machine, program and thread.
    fn switches(&self) -> BTreeMap<(usize, usize, PathBuf), u64> {
        let list = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut counts = BTreeMap::new();
        for process in list(Path::new("/proc")) {
            let words = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
            let machine = NAMES.iter().position(|name| words.contains(&*self.dir.join(name).to_string_lossy()));
            let program =
                ["quorated\0", "quorate-agent\0", "quorate-guard\0"].iter().position(|name| words.contains(name));
            let Some((machine, program)) = machine.zip(program) else { continue };
            counts.extend(list(&process.join("task")).filter_map(|thread| {
                let status = fs::read_to_string(thread.join("status")).ok()?;
                let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
                Some(((machine, program, thread), count.trim().parse::<u64>().ok()?))
            }));
        }
        counts
    }
}
