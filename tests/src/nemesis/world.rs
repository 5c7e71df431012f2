//! Runs this program once more, as the first process of a pid namespace with its own mounts. When it ends, or this
//! process does, the kernel ends everything in it. Nothing is left behind except the evidence of a broken promise.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use super::evidence;
use crate::lab::namespaces::{self, living};
use crate::processes::{not_run, wait};

/// Time for killed processes to disappear.
const DYING: Duration = Duration::from_secs(10);
const PREFIX: &str = "quorate-nemesis-";
pub const INSIDE: &str = "QUORATE_NEMESIS_INSIDE";
/// Exit code if the test itself failed or an earlier run cannot be cleaned up.
const FAILED: u8 = 2;
/// Exit code if this machine lacks something.
const NOT_RUN: u8 = 3;

/// Runs this program with the same arguments in namespaces of its own. Exits with 0 if everything was as promised, 1 if
/// not, naming the evidence, 2 if the test itself failed, and 3 if it cannot run here.
pub fn enclose(keep_all: bool) -> ExitCode {
    if let Some(reason) = lacks() {
        not_run("nemesis", &reason);
        return ExitCode::from(NOT_RUN);
    }
    let _lock = namespaces::alone();
    sweep();
    let interfaces = namespaces::interfaces();
    let dir = std::env::temp_dir().join(format!("{PREFIX}{}", std::process::id()));
    let mut inside = namespaces::this_program(&[]);
    inside.args(std::env::args_os().skip(1)).env(INSIDE, &dir);
    let ended = fs::create_dir(&dir).and_then(|()| inside.status());
    let remains = namespaces::remains(&dir.join("lab"), &interfaces);
    let groups = groups(&dir);
    let code = match &ended {
        Ok(status) => status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(FAILED),
        Err(error) => {
            eprintln!("nemesis: {error}");
            FAILED
        }
    };
    if code != 0 || keep_all {
        let kept = evidence(&dir);
        match keep(&dir, &kept) {
            Ok(()) => eprintln!("the evidence is in {}", kept.display()),
            Err(error) => eprintln!("the evidence could not be kept: {error}"),
        }
    }
    clean(&dir);
    let processes: Vec<&String> = remains.iter().filter(|it| !it.starts_with("control group")).collect();
    let left: Vec<&PathBuf> = groups.iter().filter(|group| group.exists()).collect();
    if !processes.is_empty() || !left.is_empty() {
        eprintln!("left behind: {processes:?} {left:?}");
        return ExitCode::from(code.max(FAILED));
    }
    ExitCode::from(code)
}

fn lacks() -> Option<String> {
    let missing: Vec<&str> = ["nft", "cc"].into_iter().filter(|name| !namespaces::tool(name)).collect();
    namespaces::lacks().or_else(|| {
        (!missing.is_empty()).then(|| format!("not installed: {} (packages nftables, gcc)", missing.join(", ")))
    })
}

/// Removes what earlier runs have left behind.
pub fn sweep() {
    for left in namespaces::folders(PREFIX) {
        let pid = left.to_str().and_then(|path| path.rsplit('-').next()).unwrap_or_default();
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        if !crate::lab::contains(&line, b"nemesis") {
            // The kernel may still be ending what a killed run had started.
            wait::poll(DYING, wait::PAUSES, || living(&left).is_empty().then_some(()));
            clean(&left);
        }
    }
}

/// Returns what is left of the run with that pid, in words.
pub fn left_of(pid: u32) -> Vec<String> {
    let dir = std::env::temp_dir().join(format!("{PREFIX}{pid}"));
    let mut found = living(&dir);
    found.extend(groups(&dir).iter().map(|group| format!("control group {}", group.display())));
    found.extend(dir.exists().then(|| format!("folder {}", dir.display())));
    found
}

/// Returns the cgroups of the run itself, in any hierarchy.
fn groups(dir: &Path) -> Vec<PathBuf> {
    let name = dir.file_name().unwrap_or_default();
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mounts = table.lines().filter(|line| line.contains(" - cgroup")).filter_map(|line| line.split(' ').nth(4));
    mounts.map(|mount| Path::new(mount).join(name)).filter(|group| group.exists()).collect()
}

fn clean(dir: &Path) {
    groups(dir).iter().for_each(|group| drop(fs::remove_dir(group)));
    namespaces::clean(&dir.join("lab"));
    let _ = fs::remove_dir_all(dir);
}

/// Keeps reports, logs and records, but no programs or disks.
fn keep(dir: &Path, kept: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)?.flatten() {
        let (path, name) = (entry.path(), entry.file_name());
        if entry.file_type()?.is_dir() {
            if name != "templates" && name != "member" && name != "disk-3" {
                keep(&path, &kept.join(&name))?;
            }
        } else if ["json", "jsonl", "log"].iter().any(|kind| path.extension().is_some_and(|it| it == *kind)) {
            fs::create_dir_all(kept)?;
            fs::copy(&path, kept.join(&name))?;
        }
    }
    Ok(())
}

/// Makes a root file system with `program` at the same path as here, and with the libraries that it loads.
pub fn lay_out(root: &Path, program: &Path) -> io::Result<()> {
    for folder in ["bin", "proc", "sys", "dev", "tmp", "etc", "data", "run"] {
        fs::create_dir_all(root.join(folder))?;
    }
    let mut files = vec![program.to_owned()];
    if let Some(loader) =
        ["/lib64/ld-linux-x86-64.so.2", "/lib/ld-linux-aarch64.so.1"].iter().find(|it| Path::new(it).exists())
    {
        let listed = Command::new(loader).arg("--list").arg(program).output()?;
        let text = String::from_utf8_lossy(&listed.stdout).into_owned();
        let path = |line: &str| line.split("=>").last()?.split_whitespace().next().map(PathBuf::from);
        files.extend(text.lines().filter_map(path).filter(|path| path.is_absolute()));
        files.push(PathBuf::from(loader));
    }
    for file in files {
        let to = root.join(file.trim_prefix("/"));
        fs::create_dir_all(to.parent().unwrap_or(root))?;
        fs::copy(&file, &to)?;
    }
    Ok(())
}
