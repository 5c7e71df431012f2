//! Carries out a plan. The bridge is tried from files in `/run`, and `/etc` changes only after the network has answered
//! through it. So a reboot or a power cut ends a trial, and a rollback needs no room on the disk.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddr, SocketAddrV6, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::Deserialize;
use tempfile::NamedTempFile;

use super::card::Card;
use super::machine::{self, output};
use super::plan::{BridgePlan, File, Trial};
use crate::errors::CliError;

const FOLDER: &str = "/run/quorate-bridge";
/// Exists while the running network may differ from the files in `/etc`.
const ON_TRIAL: &str = "/run/quorate-bridge/on-trial";
/// Prefix of temporary files. No network manager reads files whose names begin with a dot.
const TEMPORARY: &str = ".quorate-bridge-";
pub const BACKUPS: &str = "/var/backups/quorate-bridge";
/// Time for the network to answer again. A switch with spanning tree blocks a port for up to 50 s after its link is back.
pub const SETTLE: Duration = Duration::from_secs(60);
/// Time for a neighbour to answer. The kernel waits 5 s before it checks one that it knows.
const ANSWER: Duration = Duration::from_secs(10);
/// Time for one program of the network manager, as `timeout` reads it. DHCP clients give up after 60 s.
const PROGRAM_MAX: &str = "120";

/// Waits for any other run, and keeps others waiting until the result is dropped.
pub fn lock() -> Result<fs::File> {
    let lock = fs::create_dir_all(FOLDER)
        .and_then(|()| fs::set_permissions(FOLDER, Permissions::from_mode(0o700)))
        .and_then(|()| fs::File::open(FOLDER));
    let lock = lock.and_then(|lock| lock.lock().map(|()| lock)).with_context(|| format!("lock {FOLDER}"))?;
    if Path::new(ON_TRIAL).exists() {
        bail!(CliError::refused("an earlier run was killed while it tried the bridge", "reboot, then run this again"));
    }
    Ok(lock)
}

/// Runs this command again as a service, which outlives the terminal, and waits for it.
pub fn detached(card: &str, bridge: &str) -> Result<()> {
    let report = NamedTempFile::new_in(FOLDER).with_context(|| format!("write to {FOLDER}"))?;
    let ended = Command::new("systemd-run")
        .args(["--quiet", "--collect", "--service-type=oneshot", "--property=SyslogIdentifier=quorate-bridge"])
        // The DHCP client that `ifup` starts must run on.
        .arg("--property=KillMode=process")
        .arg(std::env::current_exe()?)
        .args(["node", "bridge", "--apply", "--card", card, "--name", bridge, "--report-to"])
        .arg(report.path())
        .output()
        .context("run `systemd-run`")?;
    let mut error = fs::read_to_string(report.path()).context("read the result")?;
    if !ended.status.success() {
        error = format!("its service has failed: {}", String::from_utf8_lossy(&ended.stderr).trim());
    }
    ensure!(error.is_empty(), "{error}; `journalctl -t quorate-bridge` has the details");
    Ok(())
}

pub fn carry_out(plan: &BridgePlan, card: &Card, bridge: &str) -> Result<()> {
    let unchanged = "the network was not changed";
    let peers = peers(card).context(unchanged)?;
    let staged = Staged::write(&plan.files, Path::new(BACKUPS)).context(unchanged)?;
    copy_leases(&card.name, bridge).context("copy the DHCP lease").context(unchanged)?;
    // bridge-utils turns off the link-local address of a port, and never turns it on again.
    let mode_path = format!("/proc/sys/net/ipv6/conf/{}/addr_gen_mode", card.name);
    let mode = fs::read(&mode_path);
    fs::write(ON_TRIAL, "").context(unchanged)?;

    let outcome = start(&plan.trial)
        .and_then(|()| within(SETTLE, || check(&interface(bridge)?, card, &peers)))
        .and_then(|()| staged.commit());
    if outcome.is_err() {
        plan.trial.stop.iter().for_each(|words| attempt(words));
    }
    for file in &plan.trial.files {
        let _ = fs::remove_file(&file.path);
    }
    let outcome = outcome.map_err(|error| {
        attempt(&["ip", "link", "delete", "dev", bridge]);
        let _ = mode.and_then(|mode| fs::write(&mode_path, mode));
        plan.trial.restore.iter().for_each(|words| attempt(words));
        match within(SETTLE, || restore(card, &peers)) {
            Ok(()) => anyhow!("{error:#}; rolled back, and {} works as before", card.name),
            Err(still) => anyhow!("{error:#}; rolled back, but {still:#}"),
        }
    });
    fs::remove_file(ON_TRIAL).with_context(|| format!("delete {ON_TRIAL}"))?;
    outcome
}

fn start(trial: &Trial) -> Result<()> {
    for File { path, text } in &trial.files {
        // netplan's files may hold passwords, while networkd reads its own without being root.
        let mode = if path.starts_with("/run/systemd") { 0o644 } else { 0o600 };
        beside(path, text.as_bytes(), mode)?.persist(path)?;
    }
    trial.start.iter().try_for_each(|words| run(words))
}

/// Gives the card the addresses and routes that were added by hand, and checks it.
fn restore(before: &Card, peers: &[IpAddr]) -> Result<()> {
    let now = interface(&before.name)?;
    let addresses = before.addresses().filter(|it| !it.dynamic && !now.has_address(it));
    let routes = before.routes.iter().filter(|it| it.is_static() && !now.has_route(it));
    for words in addresses.map(|it| format!("address add {it}")).chain(routes.map(|it| format!("route add {it}"))) {
        attempt(&format!("ip {words} dev {}", before.name).split(' ').collect::<Vec<_>>());
    }
    check(&now, before, peers)
}

pub fn interface(name: &str) -> Result<Card> {
    machine::cards()?.into_iter().find(|it| it.name == name).with_context(|| format!("{name} does not exist"))
}

fn check(now: &Card, before: &Card, peers: &[IpAddr]) -> Result<()> {
    let lacking = now.lacks(before);
    ensure!(lacking.is_empty(), "{} lacks {}", now.name, lacking.join(", "));
    probe(now, peers)
}

/// Returns machines of which one answers now: the gateways, or else the card's other neighbours.
fn peers(card: &Card) -> Result<Vec<IpAddr>> {
    let mut gateways: Vec<IpAddr> = card.routes.iter().filter_map(|route| route.gateway).collect();
    gateways.sort();
    gateways.dedup();
    let others = neighbours(card, "all")?;
    let answers = |peers: &Vec<IpAddr>| !peers.is_empty() && within(ANSWER, || probe(card, peers)).is_ok();
    [gateways, others].into_iter().find(answers).with_context(|| {
        format!("no gateway or neighbour answers on {}, so the bridge cannot be checked; ping one first", card.name)
    })
}

/// Errs unless one of `peers` has answered ARP or neighbour discovery, which a firewall that drops pings lets through.
fn probe(card: &Card, peers: &[IpAddr]) -> Result<()> {
    const DISCARD_PORT: u16 = 9;
    for peer in peers {
        let (any, to): (_, SocketAddr) = match *peer {
            IpAddr::V4(peer) => ("0.0.0.0:0", (peer, DISCARD_PORT).into()),
            IpAddr::V6(peer) => ("[::]:0", SocketAddrV6::new(peer, DISCARD_PORT, 0, card.index).into()),
        };
        let _ = UdpSocket::bind(any).and_then(|socket| socket.send_to(&[], to));
    }
    let has_answered = neighbours(card, "reachable")?.iter().any(|it| peers.contains(it));
    let names: Vec<String> = peers.iter().map(IpAddr::to_string).collect();
    ensure!(has_answered, "{} gets no answer from {}", card.name, names.join(" or "));
    Ok(())
}

fn neighbours(card: &Card, state: &str) -> Result<Vec<IpAddr>> {
    #[derive(Deserialize)]
    struct Neighbour {
        dst: IpAddr,
    }
    let table = output("ip", &["-json", "neighbour", "show", "dev", &card.name, "nud", state])?;
    let table: Vec<Neighbour> = serde_json::from_str(&table).context("read the output of `ip neighbour`")?;
    Ok(table.iter().map(|it| it.dst).filter(|it| !it.is_multicast()).collect())
}

/// Lets the DHCP clients of ifupdown ask for the same address. dhclient also keeps its client id in these files.
fn copy_leases(card: &str, bridge: &str) -> io::Result<()> {
    for pattern in ["dhcp/dhclient.*.leases", "dhcp/dhclient6.*.leases", "dhcpcd/*.lease", "dhcpcd/*.lease6"] {
        let path = |name| Path::new("/var/lib").join(pattern.replace('*', name));
        let Ok(lease) = fs::read(path(card)) else { continue };
        let rename = |text: String| text.replace(&format!("interface \"{card}\""), &format!("interface \"{bridge}\""));
        fs::write(
            path(bridge),
            String::from_utf8(lease).map_or_else(|binary| binary.into_bytes(), |text| rename(text).into()),
        )?;
    }
    Ok(())
}

fn within(limit: Duration, mut condition: impl FnMut() -> Result<()>) -> Result<()> {
    let end = Instant::now() + limit;
    loop {
        match condition() {
            Err(_) if Instant::now() < end => std::thread::sleep(Duration::from_secs(1)),
            outcome => return outcome,
        }
    }
}

fn run(words: &[impl AsRef<str>]) -> Result<()> {
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    let ended = Command::new("timeout").args(["--kill-after=5", PROGRAM_MAX]).args(&words).status()?;
    ensure!(ended.success(), "`{}` has failed ({ended})", words.join(" "));
    Ok(())
}

/// Runs a step of the rollback. It may fail because there is nothing to undo, so only the result is checked.
fn attempt(words: &[impl AsRef<str>]) {
    let _ = run(words);
}

/// Files whose new and old contents are on the disk, so that only renames are left.
pub struct Staged(Vec<Replacement>);

struct Replacement {
    path: PathBuf,
    new: NamedTempFile,
    old: Option<NamedTempFile>,
}

impl Staged {
    /// Also copies the old files into the folder `backups`.
    pub fn write(files: &[File], backups: &Path) -> Result<Staged> {
        let real_path = |file: &File| file.path.canonicalize().unwrap_or_else(|_| file.path.clone());
        // A power cut may have left those of an earlier run.
        for path in files.iter().flat_map(|file| machine::list(&real_path(file).with_file_name(""))) {
            if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(TEMPORARY)) {
                let _ = fs::remove_file(path);
            }
        }
        let stage = |file: &File| {
            let path = real_path(file);
            let mode = path.metadata().map_or(0o644, |it| it.permissions().mode());
            let mut old = None;
            if let Ok(content) = fs::read(&path) {
                let backup = backups.join(file.path.strip_prefix("/")?);
                beside(&backup, &content, mode)?.persist(&backup)?;
                old = Some(beside(&path, &content, mode)?);
            }
            Ok(Replacement { new: beside(&path, file.text.as_bytes(), mode)?, old, path })
        };
        files.iter().map(stage).collect::<Result<_>>().map(Staged)
    }

    /// Replaces all files, or none.
    pub fn commit(self) -> Result<()> {
        let mut done = Vec::new();
        let renamed = self.0.into_iter().try_for_each(|Replacement { path, new, old }| {
            new.persist(&path).map_err(|it| it.error).with_context(|| format!("replace {}", path.display()))?;
            done.push((path, old));
            Ok(())
        });
        let sync = |path: &Path| fs::File::open(path.with_file_name(""))?.sync_all();
        let outcome = renamed.and_then(|()| done.iter().try_for_each(|(path, _)| sync(path)).context("sync the files"));
        for (path, old) in done.into_iter().filter(|_| outcome.is_err()) {
            let undone = old.map_or_else(|| fs::remove_file(&path), |old| fs::rename(old.path(), &path));
            undone.and_then(|()| sync(&path)).with_context(|| format!("restore {}", path.display()))?;
        }
        outcome
    }
}

/// Writes a temporary file in the folder of `path`.
fn beside(path: &Path, content: &[u8], mode: u32) -> Result<NamedTempFile> {
    let write = || -> io::Result<NamedTempFile> {
        let folder = path.with_file_name("");
        fs::create_dir_all(&folder)?;
        let temporary = NamedTempFile::with_prefix_in(TEMPORARY, folder)?;
        let mut file = temporary.as_file();
        file.write_all(content)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.sync_all()?;
        Ok(temporary)
    };
    write().with_context(|| format!("write {}", path.display()))
}
