//! Finds out whether this node can move containers live, and which of them cannot.
//! Out: the part of the report about live migrations, and the two lines of `Machine` about CRIU.

use std::fs;
use std::io::Read;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use cluster::LiveReport;

use super::Findings;
use crate::containers::Containers;
use crate::migration::checkpoint::{pre_copy, proof};
use crate::workers::Throttle;

/// Interval of looks at the containers, and for a CRIU that was installed or replaced.
const EVERY: Duration = Duration::from_secs(10);
/// Interval while the runtimes are still being tried.
const AT_FIRST: Duration = Duration::from_millis(100);
/// Time until a proof that has failed is made again. The machine may have been too busy.
const PROVE_AGAIN: Duration = Duration::from_secs(600);
/// Time for the proof. After that CRIU counts as hanging.
const PROVES_WITHIN: Duration = Duration::from_secs(60);
const PROOF_LOOK: Duration = Duration::from_millis(20);

/// Looks again and again until the agent ends. Needs a thread of its own.
pub fn monitor(findings: &Findings, containers: &Containers, mut throttle: Throttle) {
    let (mut proven, cpu_flags) = (None, cpu_flags(&fs::read_to_string("/proc/cpuinfo").unwrap_or_default()));
    let pre_copies = pre_copy::are_tracked();
    while !containers.has_chosen() && !findings.inputs.is_closed() {
        std::thread::sleep(AT_FIRST);
    }
    while !findings.inputs.is_closed() {
        let verdict = match (proof::program(), containers.live_fault()) {
            (None, _) => Err("criu is not installed".to_owned().into()),
            (_, Some(fault)) => Err(fault.into()),
            (Some(criu), None) => Proven::renewed(&mut proven, criu),
        };
        let live = match &verdict {
            Ok(_) => LiveReport {
                works: true,
                cpu_flags: cpu_flags.clone(),
                findings: containers.live_findings(),
                own_users: true,
                pre_copies,
                is_broken: false,
            },
            Err(fault) => LiveReport { is_broken: fault.is_broken, ..LiveReport::default() },
        };
        findings.note(|report| {
            let machine = Arc::make_mut(&mut report.machine);
            machine.checkpoint = verdict.clone().unwrap_or_default().into();
            machine.checkpoint_fault = verdict.err().map(|fault| fault.text).unwrap_or_default().into();
            report.live = Arc::new(live);
            // A guard of another version may have taken over.
            report.can_pause = containers.can_pause();
        });
        while !containers.await_live_news(EVERY) && throttle.skips_round() {}
    }
}

/// Returns the features of the first processor, as x86 and ARM list them.
fn cpu_flags(processors: &str) -> Arc<str> {
    let lists = processors.lines().filter_map(|line| line.split_once(':'));
    let list = lists.into_iter().find(|(name, _)| matches!(name.trim(), "flags" | "Features"));
    let mut flags: Vec<&str> = list.map(|(_, flags)| flags.split_whitespace().collect()).unwrap_or_default();
    flags.sort_unstable();
    flags.join(" ").into()
}

/// The reason why this node has no live migration.
#[derive(Clone)]
struct Fault {
    text: String,
    /// It has all that is needed, and yet the proof fails.
    is_broken: bool,
}

impl From<String> for Fault {
    fn from(text: String) -> Fault {
        Fault { text, is_broken: false }
    }
}

/// The result of a proof, and the program that it is about.
struct Proven {
    program: (PathBuf, Option<SystemTime>),
    at: Instant,
    /// Name and version, or the fault.
    verdict: Result<String, Fault>,
}

impl Proven {
    fn renewed(known: &mut Option<Proven>, criu: PathBuf) -> Result<String, Fault> {
        let changed = fs::metadata(&criu).and_then(|found| found.modified()).ok();
        let program = (criu, changed);
        let holds =
            |known: &Proven| known.program == program && (known.verdict.is_ok() || known.at.elapsed() < PROVE_AGAIN);
        let proven = known.take().filter(holds).unwrap_or_else(|| {
            let verdict = prove(Command::new(&program.0).arg("--version"));
            if let Err(fault) = &verdict {
                tracing::warn!(fault = fault.text, "containers of this node move by restart only");
            }
            Proven { program: program.clone(), at: Instant::now(), verdict }
        });
        known.insert(proven).verdict.clone()
    }
}

fn prove(version: &mut Command) -> Result<String, Fault> {
    let said = ask(version)?;
    let version = proof::version_in(&said);
    proof::admits(version).map_err(|fault| fault.to_string())?;
    ask(&mut proof::command("outside")).map_err(|fault| {
        let remedy = if proof::is_older_than_kernel(version) { "; this kernel needs criu 4.2 or later" } else { "" };
        Fault { text: format!("criu {version} does not work here: {fault}{remedy}"), is_broken: true }
    })?;
    Ok(format!("criu {version}"))
}

/// Runs the program and returns its output. Fails with its last line, or if it does not end in time.
fn ask(command: &mut Command) -> Result<String, String> {
    let command = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("start criu: {error}"))?;
    let began = Instant::now();
    let ended = loop {
        match child.try_wait() {
            Ok(Some(ended)) => break ended,
            Ok(None) if began.elapsed() < PROVES_WITHIN => std::thread::sleep(PROOF_LOOK),
            _ => {
                // These fail only if the program has just ended.
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("no result within {} s", PROVES_WITHIN.as_secs()));
            }
        }
    };
    let read = |from: Option<&mut dyn Read>| {
        let mut text = String::new();
        // Output that is no text is ignored.
        let _ = from.map(|from| from.take(64 << 10).read_to_string(&mut text));
        text
    };
    if ended.success() {
        return Ok(read(child.stdout.as_mut().map(|it| it as &mut dyn Read)));
    }
    let complaint = read(child.stderr.as_mut().map(|it| it as &mut dyn Read));
    let last = crate::host::command::last_line(&complaint).unwrap_or("no reason given");
    Err(last.chars().filter(|c| c.is_ascii_graphic() || *c == ' ').take(300).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_or_broken_criu_is_named() {
        let fault = |script: &str| prove(Command::new("sh").args(["-c", script])).expect_err("it does not work").text;
        assert_eq!(fault("echo Version: 3.17.1"), "criu 3.17.1 is too old; install version 3.19 or later");
        assert_eq!(fault("echo 'no libnl' >&2; exit 1"), "no libnl");
    }

    #[test]
    fn features_are_those_of_the_first_processor_in_order() {
        assert_eq!(&*cpu_flags("model\t: 1\nflags\t\t: sse2 avx\nvmx flags\t: ept\nflags\t\t: fpu\n"), "avx sse2");
    }
}
