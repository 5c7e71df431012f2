//! Checks this machine before it joins a cluster. `cluster::query::validation` judges, as for machines of a cluster.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cluster::Span;
use cluster::query::validation;
use proto::convert::validation::checks;
use proto::v1::Check;

use super::clock;

const SUBJECT: &str = "this machine";
/// Number of syncs that are timed, unless that takes longer than `SYNCS_WITHIN`.
const SYNCS: usize = 100;
const SYNCS_WITHIN: Duration = Duration::from_secs(2);
const BLOCK: [u8; 4_096] = [0x51; 4_096];

/// What the machine is to be.
pub struct Local {
    /// Folder for the data of the member or agent. It need not exist yet.
    pub data: PathBuf,
    /// Ports that have to be free.
    pub ports: Vec<u16>,
    /// Ports of the member on this machine, which count as free.
    pub member_ports: Vec<u16>,
    /// It will be a node, not a witness.
    pub runs_containers: bool,
}

impl Default for Local {
    fn default() -> Local {
        Local {
            data: "/var/lib/quorate".into(),
            ports: vec![7440, 7441],
            member_ports: Vec::new(),
            runs_containers: true,
        }
    }
}

/// Checks clock, kernel, runtimes, disk and ports, worst first. Takes up to two seconds.
pub async fn local(machine: Local) -> Vec<Check> {
    let looked = tokio::task::spawn_blocking(move || look(&machine)).await;
    checks(looked.expect("no check panics"))
}

fn look(machine: &Local) -> Vec<validation::Check> {
    let mut found = match clock::steering() {
        Ok((ppm, off)) => Vec::from(validation::local_clock(SUBJECT, ppm, off)),
        Err(error) => vec![validation::unmeasured("clock-rate", SUBJECT, &error.to_string(), "")],
    };
    found.push(match syncs(existing(&machine.data)) {
        Ok(times) => validation::sync(SUBJECT, validation::p99(&times).unwrap_or_default(), times.len()),
        Err(error) => {
            let why = format!("{}: {error}", existing(&machine.data).display());
            validation::unmeasured(
                "disk-sync",
                SUBJECT,
                &why,
                "run this as root, or name another directory with --data",
            )
        }
    });
    for port in &machine.ports {
        if machine.member_ports.contains(port) {
            let measured = format!("{port} is used by `quorated`");
            found.push(validation::Check { measured, ..validation::port(SUBJECT, *port, None) });
            continue;
        }
        let fault = TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).err().map(|error| error.to_string());
        found.push(validation::port(SUBJECT, *port, fault.as_deref()));
    }
    if machine.runs_containers {
        let release = rustix::system::uname().release().to_string_lossy().into_owned();
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        found.push(validation::kernel(SUBJECT, &release, mounts.contains(" - cgroup2 ")));
        let (mut work, mut refused) = (Vec::new(), Vec::new());
        for name in ["crun", "runc"] {
            match version(name) {
                Ok(version) => work.push(version),
                Err(why) => refused.push(format!("{name}: {why}")),
            }
        }
        // The runtime without a program needs only the guard.
        if work.is_empty() {
            work.push("process".to_owned());
        }
        found.push(validation::runtimes(SUBJECT, &work, &refused));
    }
    found
}

/// Returns the folder, or the nearest one above it that exists.
fn existing(folder: &Path) -> &Path {
    folder.ancestors().find(|it| it.is_dir()).unwrap_or(Path::new("/"))
}

/// Writes and syncs a block again and again in a file of its own, and returns how long each took.
fn syncs(folder: &Path) -> io::Result<Vec<Span>> {
    let path = folder.join(format!(".quorate-disk-check-{}", std::process::id()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
    let began = Instant::now();
    let mut timed = || {
        let before = Instant::now();
        file.write_all(&BLOCK)?;
        file.sync_data()?;
        Ok(Span(u64::try_from(before.elapsed().as_nanos()).unwrap_or(u64::MAX)))
    };
    let times = (0..SYNCS).take_while(|_| began.elapsed() < SYNCS_WITHIN).map(|_| timed()).collect();
    fs::remove_file(&path)?;
    times
}

/// Returns the first line that a program prints about its version.
fn version(name: &str) -> Result<String, String> {
    // runc is often in a folder for administrators, which is missing from a user's path.
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/local/sbin".into(), "/usr/sbin".into()]);
    let program = folders.map(|folder| folder.join(name)).find(|program| program.is_file());
    let program = program.ok_or("it is not installed")?;
    let said =
        Command::new(program).arg("--version").stdin(Stdio::null()).output().map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&said.stdout);
    match said.status.success() {
        true => Ok(text.lines().next().unwrap_or(name).to_owned()),
        false => Err(format!("`{name} --version` failed: {}", String::from_utf8_lossy(&said.stderr).trim())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn this_machine_is_checked_without_a_cluster() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let taken = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).expect("a free port");
        let port = taken.local_addr().expect("its address").port();
        let data = folder.path().join("not/there/yet");
        let found = local(Local { data, ports: vec![port], ..Local::default() }).await;
        let of = |id: &str| found.iter().find(|check| check.id == id).unwrap_or_else(|| panic!("no {id}: {found:?}"));
        assert_eq!(of("port").result(), proto::v1::CheckResult::Fail, "{found:?}");
        assert!(of("disk-sync").measured.contains("ms") && !of("kernel").measured.is_empty());
        assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 0);
        let witness =
            local(Local { data: folder.path().into(), ports: Vec::new(), runs_containers: false, ..Local::default() })
                .await;
        assert!(witness.iter().all(|check| !matches!(&*check.id, "kernel" | "runtime" | "port")), "{witness:?}");
    }
}
