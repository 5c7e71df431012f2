//! Live migrations in the lab: nodes whose CRIU can be made to fail, and a client that holds one connection to a container and
//! checks every byte that comes back.
#![expect(clippy::disallowed_methods, reason = "the client sleeps to keep its pace")]

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{Lab, namespaces};
use crate::processes::{PATIENCE, not_run, program, until, until_so};

/// Names a folder with a `criu` that works here, as `tests/criu` prints it.
const CRIU_DIR: &str = "QUORATE_CRIU_DIR";
/// In the mounts of the test alone. CRIU keeps what it knows about the kernel in /run, if that is a tmpfs.
const ROOM: &str = "/run";
/// Port and size of a message of `quoratectl dev counter`.
const PORT: u16 = 7;
const MESSAGE_BYTES: usize = 1_024;

/// Runs `story` on a lab of two nodes that can move containers live. `test` is the name of the calling test.
#[track_caller]
pub fn tell(test: &str, story: impl FnOnce(&Lab)) {
    let Some(criu) = std::env::var_os(CRIU_DIR).map(|folder| Path::new(&folder).join("criu")) else {
        return not_run(test, &format!("{CRIU_DIR} names no folder with a criu; `tests/criu` makes one"));
    };
    let path = format!("{ROOM}/bin:{}", std::env::var("PATH").unwrap_or_default());
    let environment = [("PATH", path), ("QUORATE_AGENT_MOVES_DIR", format!("{ROOM}/moves"))];
    namespaces::tell_of(test, namespaces::End::Told, &environment, |dir, runtime| {
        for folder in [ROOM, namespaces::DISK] {
            assert!(
                Command::new("mount").args(["-t", "tmpfs", "room", folder]).status().expect("mount runs").success()
            );
        }
        // A restore runs in the container's bundle.
        let script = format!(
            "#!/bin/sh\ncase $PWD in */bundles/*) step=restore ;; *) step=dump ;; esac\n\
             [ ! -e {ROOM}/$step ] || . {ROOM}/$step\nexec '{}' \"$@\"\n",
            criu.display()
        );
        let wrapper = PathBuf::from(ROOM).join("bin/criu");
        fs::create_dir(Path::new(ROOM).join("bin")).and_then(|()| fs::write(&wrapper, script)).expect("a script");
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).expect("a program");
        story(&Lab::up_for_moves(dir, runtime, namespaces::profile(test)));
    });
}

/// Has the next `step` of CRIU, `dump` or `restore`, begin with these commands of a shell.
pub fn before_next(step: &str, commands: &str) {
    fs::write(Path::new(ROOM).join(step), format!("rm {ROOM}/{step}\n{commands}\n")).expect("a file");
}

/// Waits until CRIU has begun the step that [`before_next`] has changed.
#[track_caller]
pub fn await_step(step: &str) {
    until_so(&format!("criu begins a {step}"), || !Path::new(ROOM).join(step).exists());
}

impl Lab {
    /// Starts two nodes with the network `lan`, and waits until both have proven their CRIU.
    #[track_caller]
    pub fn up_for_moves(dir: &Path, runtime: &'static str, profile: &str) -> Lab {
        let lab = Lab::up(dir, runtime, 2, profile, "F1");
        lab.ctl(&["cluster", "settings", "--prefer-live", "on", "--tolerate", "0"]);
        lab.add_networks();
        lab.await_criu("node-1");
        lab.await_criu("node-2");
        lab
    }

    #[track_caller]
    pub fn await_criu(&self, node: &str) {
        until_so(&format!("{node} has proven its criu"), || {
            let shown = &self.ctl(&["node", "show", node])["node"];
            let (report, machine) = (&shown["report"], &shown["report"]["machine"]);
            assert_eq!(machine["checkpointFault"].as_str().unwrap_or_default(), "", "{node}");
            report["incarnation"] == shown["incarnation"]
                && machine["checkpoint"].as_str().is_some_and(|it| !it.is_empty())
        });
    }

    /// Runs a counter on `node-1` that fills `memory_mib`, and returns its address. `more` are further options.
    #[track_caller]
    pub fn run_counter(&self, name: &str, memory_mib: u64, more: &str) -> IpAddr {
        let program = program("quoratectl").canonicalize().expect("a program").display().to_string();
        let limit = memory_mib + 128;
        let template = if more.contains("--template") { "" } else { "--template demo" };
        let spec = format!("container run {name} {template} --network lan --memory {limit}MiB --stop-grace 1s {more}");
        let (memory, place) = (memory_mib.to_string(), ["--preferred-owner", "node-1", "--"]);
        let command = [&program, "dev", "counter", "--memory-mib", &memory];
        self.ctl(&[&spec.split_whitespace().collect::<Vec<_>>(), &place[..], &command].concat());
        self.addresses_of(name)[0]
    }
}

/// One connection to a counter, under load.
pub struct Connection {
    shared: Arc<Shared>,
    asks: JoinHandle<Result<(), String>>,
}

#[derive(Default)]
struct Shared {
    enough: AtomicBool,
    count: AtomicU64,
    longest_pause_us: AtomicU64,
}

impl Connection {
    /// Connects to a counter that nobody has asked yet. Each round has `messages` under way at once.
    #[track_caller]
    pub fn open(lab: &Lab, address: IpAddr, messages: usize) -> Connection {
        let network = File::open(format!("/proc/{}/ns/net", lab.switch)).expect("the bridges' namespace");
        let shared = Arc::new(Shared::default());
        let told = shared.clone();
        let asks = std::thread::spawn(move || {
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network)).expect("this thread moves");
            let stream = until("the counter listens", || TcpStream::connect((address, PORT)).ok());
            ask(stream, messages, &told).map_err(|error| error.to_string())
        });
        let connection = Connection { shared, asks };
        connection.counts_on();
        connection
    }

    /// Waits for new answers, and returns the longest pause since the last call. Panics if the connection has ended.
    #[track_caller]
    pub fn counts_on(&self) -> Duration {
        let count = || self.shared.count.load(Ordering::Relaxed);
        let before = count();
        until_so("the connection counts on", || count() > before + 20 || self.asks.is_finished());
        assert!(!self.asks.is_finished(), "the connection has ended after {} answers", count());
        Duration::from_micros(self.shared.longest_pause_us.swap(0, Ordering::Relaxed))
    }

    /// Returns the number of answers, or what ended the connection before.
    pub fn close(self) -> Result<u64, String> {
        self.shared.enough.store(true, Ordering::Relaxed);
        self.asks.join().expect("the client does not panic").map(|()| self.shared.count.load(Ordering::Relaxed))
    }
}

fn ask(mut stream: TcpStream, messages: usize, shared: &Shared) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let (mut count, mut last) = (0_u64, Instant::now());
    let mut answers = vec![0; messages * MESSAGE_BYTES];
    while !shared.enough.load(Ordering::Relaxed) {
        let mut sent = vec![count as u8; answers.len()];
        stream.write_all(&sent)?;
        stream.read_exact(&mut answers)?;
        for message in sent.chunks_mut(MESSAGE_BYTES) {
            count += 1;
            message[..8].copy_from_slice(&count.to_be_bytes());
        }
        if answers != sent {
            return Err(std::io::Error::other(format!("the answers up to {count} are wrong")));
        }
        let pause = std::mem::replace(&mut last, Instant::now()).elapsed();
        shared.longest_pause_us.fetch_max(pause.as_micros() as u64, Ordering::Relaxed);
        shared.count.store(count, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}
