//! `figures WHAT` measures figures of `docs/reference/performance.md`, and exits with 1 if it could not. It uses the programs
//! beside itself, or those in `QUORATE_BIN_DIR`. `tests/figures` builds and runs it.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand};
use tests::figures::{
    Figure, crowd, failover, heartbeats, mirror_loads, moves, pacemaker, page, readme, services, volumes, writes,
};
use tests::vm_lab::Storages;

#[derive(Parser)]
#[command(about = "Measures the figures of the README", version)]
struct Cli {
    /// Prints one JSON object instead of text
    #[arg(long, global = true)]
    json: bool,
    /// Folder for data and logs [default: a temporary one]
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Measures every figure of the README, and prints the rows of its table (needs root, and `tests/setup --long`)
    Readme {
        /// Samples of each figure on emulated machines; the others get more
        #[arg(long, default_value = "3", value_parser = at_least_one)]
        times: usize,
    },
    /// Measures the time from a power cut to the first line that a container writes elsewhere
    Failover {
        /// Cuts of each kind: of a node alone, and of the machine with the leader
        #[arg(long, default_value = "30", value_parser = at_least_one)]
        cuts: usize,
        /// Lease profile
        #[arg(long, default_value = "default", value_parser = ["fast", "default", "relaxed"])]
        profile: String,
        /// Measure on NFS 4.2 between virtual machines, until the first synced record; only nodes are cut (needs root)
        #[arg(long)]
        nfs: bool,
    },
    /// Measures failovers and synced writes between virtual machines, beside DRBD, RBD or a LUN used by hand (needs root)
    Volumes {
        #[arg(value_parser = ["mirror", "rbd", "san"])]
        kind: String,
        /// Power cuts with one container, each after a sample of writes, and as many with all containers
        #[arg(long, default_value = "5", value_parser = at_least_one)]
        times: usize,
        /// Containers that fail over at once in the end
        #[arg(long, default_value = "20", value_parser = at_least_one)]
        containers: usize,
    },
    /// Measures write loads on a mirror and their flushes, on disks that take 5 ms for each (needs root)
    MirrorLoads {
        #[arg(long, default_value = "3", value_parser = at_least_one)]
        times: usize,
    },
    /// Compares failovers on a mirror with those of Pacemaker and DRBD, on the same booted machines (needs root)
    Pacemaker {
        /// Power cuts for each system, profile and number of containers
        #[arg(long, default_value = "3", value_parser = at_least_one)]
        times: usize,
        /// Containers that fail over at once, beside the cuts under one
        #[arg(long, default_value = "20", value_parser = at_least_one)]
        containers: usize,
    },
    /// Measures the pause of a live migration, beside runc and criu used by hand (needs root and criu)
    Moves {
        /// Memory that the container uses, in MiB
        #[arg(long, default_value = "10,100,1000", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..=3_000))]
        sizes: Vec<u64>,
        /// Moves of each size
        #[arg(long, default_value = "5", value_parser = at_least_one)]
        times: usize,
    },
    /// Compares a balanced service with the direct path, and with HAProxy behind keepalived (needs root)
    Services {
        /// Power cuts of the machine that receives the traffic
        #[arg(long, default_value = "10", value_parser = at_least_one)]
        cuts: usize,
        /// Lease profile
        #[arg(long, default_value = "default", value_parser = ["fast", "default", "relaxed"])]
        profile: String,
    },
    /// Measures committed writes a second over the API of three members, and of three of etcd if that is on the PATH
    Writes {
        /// Clients, each with one write under way, or --window of them
        #[arg(long, default_value = "64", value_parser = at_least_one)]
        clients: usize,
        /// Sends writes over streams (Submit) instead of one call for each
        #[arg(long)]
        stream: bool,
        /// Writes that each client of a stream has under way
        #[arg(long, default_value_t = 1, requires = "stream", value_parser = clap::value_parser!(u8).range(1..=128))]
        window: u8,
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
        seconds: u64,
        /// Runs, each with new members
        #[arg(long, default_value = "5", value_parser = at_least_one)]
        times: usize,
        /// Storage engine of the members
        #[arg(long, default_value = "sled", value_parser = ["sled", "file"])]
        store: String,
    },
    /// Counts how often member, agent and guard of an idle machine wake
    Idle {
        #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
        seconds: u64,
    },
    /// Measures what a member needs to answer the heartbeats of many nodes
    Heartbeats {
        #[arg(long, default_value = "1000", value_parser = at_least_one)]
        nodes: usize,
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
        seconds: u64,
        /// Number of the three members that each node sends heartbeats to
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=3))]
        members: u8,
        /// Nodes that then open a session with the leader; 0 skips that part [default: all, at most 1000]
        #[arg(long)]
        sessions: Option<usize>,
        /// Encrypt the connections of the nodes
        #[arg(long)]
        encrypted: bool,
        /// End with all nodes reconnecting at once
        #[arg(long)]
        reconnect: bool,
    },
    /// Measures the web UI of a large cluster in Chromium; run `tests/page/run` once before
    Page {
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
        members: u8,
        #[arg(long, default_value = "1000", value_parser = at_least_one)]
        nodes: usize,
        #[arg(long, default_value = "10000", value_parser = at_least_one)]
        containers: usize,
    },
    /// Simulates the nodes that send heartbeats to one member
    #[command(hide = true)]
    Crowd { member: String, authority: String },
}

/// Parses a count. Nothing can be measured of zero.
fn at_least_one(text: &str) -> Result<usize, String> {
    text.parse().ok().filter(|count| *count > 0).ok_or_else(|| "must be a whole number, 1 at least".to_owned())
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    tests::processes::Programs::never_build();
    match said(&cli) {
        Ok(line) => println!("{line}"),
        Err(error) => {
            eprintln!("figures: {error:#}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn said(cli: &Cli) -> Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start a runtime")?;
    if let What::Crowd { member, authority } = &cli.what {
        return Ok(serde_json::to_string(&runtime.block_on(crowd::beat(member, authority))?)?);
    }
    let Figure { text, json } = measured(cli, &runtime)?;
    Ok(if cli.json { json.to_string() } else { text })
}

fn measured(cli: &Cli, runtime: &tokio::runtime::Runtime) -> Result<Figure> {
    let kept;
    let dir = match &cli.dir {
        Some(dir) => {
            std::fs::create_dir_all(dir).with_context(|| format!("make {}", dir.display()))?;
            dir.canonicalize()?
        }
        None => {
            kept = tempfile::Builder::new().prefix("quorate-figures-").tempdir().context("make a temporary folder")?;
            kept.path().to_owned()
        }
    };
    match &cli.what {
        What::Failover { cuts, profile, nfs: true } => failover::measure_on_nfs(*cuts, profile),
        What::Failover { cuts, profile, nfs: false } => failover::measure(&dir, *cuts, profile),
        What::Readme { times } => readme::measure(&dir, *times),
        What::Volumes { kind, times, containers } => {
            let storages = match kind.as_str() {
                "rbd" => Storages::Rbd,
                "san" => Storages::San,
                _ => Storages::Mirror,
            };
            volumes::measure(storages, *times, *containers)
        }
        What::MirrorLoads { times } => mirror_loads::measure(*times),
        What::Pacemaker { times, containers } => pacemaker::measure(&dir, *times, *containers),
        What::Idle { seconds } => tests::figures::idle::measure(&dir, *seconds),
        What::Moves { sizes, times } => moves::measure(&dir, sizes, *times),
        What::Services { cuts, profile } => services::measure(&dir, *cuts, profile),
        What::Writes { clients, stream, window, seconds, times, store } => {
            let options = writes::Options {
                clients: *clients,
                streaming: *stream,
                window: usize::from(*window),
                seconds: *seconds,
                times: *times,
                store: store.clone(),
            };
            runtime.block_on(writes::measure(&dir, &options))
        }
        &What::Heartbeats { nodes, seconds, members, sessions, encrypted, reconnect } => {
            let sessions = sessions.unwrap_or(nodes.min(1_000));
            ensure!(sessions <= nodes, "{nodes} nodes cannot open {sessions} sessions: each has one at most");
            let options =
                heartbeats::Options { nodes, seconds, hear: usize::from(members), sessions, encrypted, reconnect };
            runtime.block_on(heartbeats::measure(&dir, &options))
        }
        What::Page { members, nodes, containers } => {
            runtime.block_on(page::measure(&dir, *members, *nodes, *containers))
        }
        What::Crowd { .. } => anyhow::bail!("this is no figure"),
    }
}

#[cfg(test)]
mod refusals {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn what_cannot_be_measured_is_refused_and_said() {
        Cli::command().debug_assert();
        let says = |line: &str| {
            let refused = Cli::try_parse_from(line.split(' ')).err().expect(line);
            assert_eq!(refused.exit_code(), 2, "{line}");
            refused.to_string()
        };
        for option in ["failover --cuts", "readme --times", "writes --clients", "heartbeats --nodes"] {
            for amount in ["0", "-1", "1.5", "", "many", "99999999999999999999"] {
                let said = says(&format!("figures {option}={amount}"));
                assert!(said.contains("1 at least") && said.contains(option.split(' ').next_back().unwrap()), "{said}");
            }
        }
        for line in [
            "writes --seconds 0",
            "heartbeats --seconds 0",
            "heartbeats --members 1",
            "heartbeats --sessions -1",
            "writes --stream --window 0",
            "writes --window 2",
            "writes --store tape",
            "failover --profile hasty",
        ] {
            says(&format!("figures {line}"));
        }
    }

    #[test]
    fn a_node_has_one_session_at_most() {
        let cli = Cli::try_parse_from("figures heartbeats --nodes 3 --sessions 4".split(' ')).expect("a command line");
        let refused = said(&cli).expect_err("four of three").to_string();
        assert_eq!(refused, "3 nodes cannot open 4 sessions: each has one at most");
    }
}
