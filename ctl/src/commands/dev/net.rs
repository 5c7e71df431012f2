//! The network of a playground: every machine has a network namespace, connected by a private and a public bridge; the
//! host's network is not touched. Needs root and iproute2. Each machine has its end of the public bridge as a bridge
//! `public`, for networks of containers.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use serde::{Deserialize, Serialize};

use super::machine;

/// Network of members and agents; .254 is the host's end.
const PRIVATE: &str = "10.77.0";
/// Network in which services can be reached.
const PUBLIC: &str = "10.78.0";
/// A MAC address that nobody has: what is sent there is lost.
const NOWHERE: &str = "02:00:00:00:00:fe";

/// The network, identified by the process that keeps its namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Net {
    pub switch: i32,
}

/// The connection of one machine to the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plug {
    pub net: Net,
    /// Number of the machine, from 1 to 253.
    pub number: u8,
}

/// Moves this process into a new network namespace with both bridges. Must be called before any thread is started.
pub fn enter_own() -> Result<()> {
    ensure!(rustix::process::getuid().is_root(), "--net needs root: it creates network namespaces and bridges");
    // Safety: this process has one thread.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }.context("create a network namespace")?;
    ip(
        None,
        &format!(
            "link set lo up\n\
             link add name private address 02:00:00:00:00:fd type bridge\n\
             link set private up\naddr add {PRIVATE}.254/24 dev private\n\
             link add name public address 02:00:00:00:02:fd type bridge\n\
             link set public up\naddr add {PUBLIC}.254/24 dev public\n"
        ),
    )
}

/// Returns the public bridge as a network for containers.
pub fn for_containers() -> proto::v1::Network {
    proto::v1::Network {
        name: "demo".into(),
        subnet: format!("{PUBLIC}.0/24"),
        bridge: "public".into(),
        pool: format!("{PUBLIC}.240-{PUBLIC}.249"),
        role: proto::v1::NetworkRole::Public.into(),
        ..Default::default()
    }
}

/// `quoratectl dev switch`: keeps its network namespace alive until it is killed.
pub fn keep() -> Result<()> {
    loop {
        std::thread::park();
    }
}

pub fn private_address(number: u8) -> String {
    format!("{PRIVATE}.{number}")
}

impl Net {
    /// Starts the process that keeps the present namespace.
    pub fn start() -> Result<Net> {
        let mut keeper = Command::new(std::env::current_exe()?);
        keeper.args(["dev", "switch"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // Safety: setsid is async-signal-safe and touches nothing of ours.
        unsafe { keeper.pre_exec(|| rustix::process::setsid().map(drop).map_err(Into::into)) };
        let keeper = keeper.spawn().context("start the keeper of the network")?;
        Ok(Net { switch: keeper.id() as i32 })
    }

    /// Returns the path of the bridges' namespace, for `nsenter --net=`.
    pub fn path(self) -> String {
        format!("/proc/{}/ns/net", self.switch)
    }

    fn is_ours(self) -> bool {
        let line = fs::read(format!("/proc/{}/cmdline", self.switch)).unwrap_or_default();
        line.ends_with(b"\0dev\0switch\0")
    }

    /// Removes the network, unless it is gone already.
    pub fn stop(self) {
        if self.is_ours() {
            machine::send(self.switch, Signal::KILL);
        }
    }

    /// Disconnects machine `number` from both bridges.
    pub fn cut(self, number: u8) -> Result<()> {
        ip(Some(&self.open()?), &format!("link set private{number} down\nlink set public{number} down\n"))
    }

    /// Disconnects machine `number` from the bridge of the services.
    pub fn cut_public(self, number: u8) -> Result<()> {
        ip(Some(&self.open()?), &format!("link set public{number} down\n"))
    }

    pub fn heal(self, number: u8) -> Result<()> {
        ip(Some(&self.open()?), &format!("link set private{number} up\nlink set public{number} up\n"))
    }

    fn open(self) -> Result<File> {
        ensure!(self.is_ours(), "the practice cluster's network is gone; `quoratectl dev down` and start again");
        File::open(self.path()).context("open the practice cluster's network")
    }
}

impl Plug {
    /// Moves this process into a new network namespace that is connected to both bridges. Must be called before any
    /// thread is started, and before this process makes a pid namespace, because `ip` finds it by its pid.
    pub fn connect(self) -> Result<()> {
        let switch = self.net.open()?;
        // Safety: this process has one thread.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }.context("create a network namespace")?;
        let (number, own) = (self.number, std::process::id());
        // The kernel removes the interfaces of a machine without power some time after its namespace.
        for (kind, (bridge, end)) in [("private", "private"), ("public", "uplink")].into_iter().enumerate() {
            let _ = ip(Some(&switch), &format!("link del {bridge}{number}\n"));
            // A machine keeps its MAC address: with a new one, its neighbours would use the old one for up to half a
            // minute.
            let address = format!("02:00:00:00:{kind:02x}:{number:02x}");
            ip(
                Some(&switch),
                &format!(
                    "link add name {bridge}{number} type veth peer name {end} address {address} netns {own}\n\
                     link set {bridge}{number} master {bridge} up\n"
                ),
            )?;
        }
        ip(
            None,
            &format!(
                "link set lo up\n\
                 addr add {PRIVATE}.{number}/24 dev private\nlink set private up\n\
                 link add name public address 02:00:00:00:02:{number:02x} type bridge\n\
                 link set uplink master public up\n\
                 addr add {PUBLIC}.{number}/24 dev public\nlink set public up\n"
            ),
        )?;
        // Published ports need forwarding. A kernel without IPv6 does not have the second file.
        fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("let the machine forward packets")?;
        let _ = fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1");
        Ok(())
    }
}

/// Drops what the machine with the first process `pid` sends to machine `to`. The other direction stays open.
pub fn cut_one_way(pid: i32, to: u8) -> Result<()> {
    ip(Some(&of_process(pid)?), &format!("neigh replace {PRIVATE}.{to} lladdr {NOWHERE} dev private nud permanent\n"))
}

pub fn heal_one_ways(pid: i32) -> Result<()> {
    ip(Some(&of_process(pid)?), "neigh flush dev private nud permanent\n")
}

fn of_process(pid: i32) -> Result<File> {
    File::open(format!("/proc/{pid}/ns/net")).context("open the machine's network")
}

/// Runs `ip -batch` with these lines, in the given namespace or in that of this process.
fn ip(within: Option<&File>, lines: &str) -> Result<()> {
    const PLACES: [&str; 3] = ["/usr/sbin/ip", "/sbin/ip", "/usr/bin/ip"];
    let Some(program) = PLACES.iter().find(|place| Path::new(place).exists()) else {
        bail!("there is no `ip` on this machine (package iproute2), which --net needs");
    };
    let mut command = Command::new(program);
    command.args(["-batch", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    if let Some(within) = within {
        let within = within.try_clone()?;
        // Safety: setns is one system call and touches nothing of ours.
        unsafe {
            command.pre_exec(move || Ok(move_into_link_name_space(within.as_fd(), Some(LinkNameSpaceType::Network))?))
        };
    }
    let mut child = command.spawn().with_context(|| format!("start {program}"))?;
    child.stdin.take().context("ip reads from a pipe")?.write_all(lines.as_bytes())?;
    let ended = child.wait_with_output()?;
    ensure!(ended.status.success(), "ip: {}", String::from_utf8_lossy(&ended.stderr).trim());
    Ok(())
}
