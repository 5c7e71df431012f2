//! The command line of `quorated`: runs a member, or works on the data of a stopped one.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::builder::BoolishValueParser;
use clap::{Args, CommandFactory, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

use crate::config::{Config, Layer, LogFormat, OneOrMore};
use crate::identity_file::Admission;
use crate::recovery::{self, RecoveryPlan};
use crate::server::{Server, leaving};
use crate::store::Backend;
use crate::telemetry;

/// Log filters of sites select these lines by the name of the program.
const LOG_TARGET: &str = "quorated";

/// Runs a member of a Quorate control plane.
#[derive(Parser)]
#[command(name = "quorated", version, about)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs this member until it is stopped.
    #[command(after_help = CONFIG_HELP)]
    Run(Box<Run>),
    /// Moves the damaged data of a quarantined member aside, so that a new member can use its directory. The
    /// member must be stopped. `quoratectl member rejoin` does this and also brings the member back.
    Retire {
        /// Data directory of the member.
        #[arg(long, env = "QUORATE_DATA_DIR")]
        data_dir: PathBuf,
    },
    /// Restores a cluster that lost a majority of its members for good, from stopped members' data directories.
    #[command(subcommand, after_help = RECOVER_HELP)]
    Recover(Recover),
    /// Writes a manual page for each command.
    #[command(hide = true)]
    Manual {
        /// Directory for the pages, which must exist.
        folder: PathBuf,
    },
}

#[derive(Subcommand)]
enum Recover {
    /// Reads stopped members, shows what is there and what may be lost, and writes a plan. Marks damaged stores, as a
    /// start of the member would, and changes nothing else.
    Plan {
        /// Data directory of a stopped member; repeat it for every member whose disk can be read. Do not use a
        /// copy of a directory whose member may start again.
        #[arg(long, required = true, value_name = "DIR")]
        data_dir: Vec<PathBuf>,
        /// File for the plan.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// Highest generation that was seen elsewhere, for example by a node; the new generation gets a higher number.
        #[arg(long, default_value_t = 0, value_name = "NUMBER")]
        above: u64,
    },
    /// Carries out a plan. If it is interrupted, run the same command again.
    Apply {
        /// File with the plan.
        #[arg(long, value_name = "FILE")]
        plan: PathBuf,
        /// Digest from the end of the plan, typed by the person who has read it.
        #[arg(long)]
        digest: String,
    },
}

const RECOVER_HELP: &str = "\
Run these commands in order:
  quorated recover plan --data-dir /var/lib/quorate/member --out plan.json
  quorated recover apply --plan plan.json --digest 0123-4567-89ab
  quorated run …                                  # start the survivor as before
  quorate-agent cross-over --generation 2-…       # on every node; restart its agent
  quoratectl node confirm-down NODE --i-verified --reason …  # for each node that is off or was rebooted
  quoratectl cluster add-member …                 # members with empty data directories

The plan names one survivor. The other stores that were read can never be started again.
Members whose directories were not read may still run. The survivor refuses them, and so does
every node after `cross-over`.";

const CONFIG_HELP: &str = "\
The configuration file has the same options as keys (data_dir, peer_listen, …), and also:

  [[fence]]                             # a way to power off a machine; several are tried in order
  name = \"ipmi\"
  command = [\"/usr/local/bin/power-off\"]  # gets QUORATE_NODE, QUORATE_INCARNATION, QUORATE_BOOT; exit status 0: it is verified to be off
  nodes = [\"n1\", \"n2\"]                # nodes that it can power off; all if left out
  timeout_ms = 20000

  [limits]
  calls = 8192                          # calls at the same time
  calls_per_second = 100000             # from all clients; each item of a batch or submit counts
  calls_per_second_per_client = 50000   # from one address (IPv6: one /64)
  streams = 4096                        # watches, submits and other streams at the same time

A burst may use one second's worth at once. Calls above a limit are refused (HTTP 429, RESOURCE_EXHAUSTED) with the
time to wait; streams are read more slowly instead.";

#[derive(Args)]
struct Run {
    /// Configuration file (TOML). Options on the command line override it.
    #[arg(long, env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,
    /// Data directory; created if it is missing.
    #[arg(long, env = "QUORATE_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// Name of this member if it creates a cluster.
    #[arg(long, env = "QUORATE_NAME")]
    name: Option<String>,
    /// Address of the public API, gRPC and REST [default: 127.0.0.1:7440]
    #[arg(long, env = "QUORATE_LISTEN", value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Address for other members and for agents [default: 127.0.0.1:7441]
    #[arg(long, env = "QUORATE_PEER_LISTEN", value_name = "HOST:PORT")]
    peer_listen: Option<String>,
    /// Address at which clients reach the public API, if it differs from --listen.
    #[arg(long, env = "QUORATE_ADVERTISE_API", value_name = "HOST:PORT")]
    advertise_api: Option<String>,
    /// Addresses at which members and agents reach this member, if they differ from --peer-listen. Several addresses,
    /// in networks that fail independently, are all used
    #[arg(long, env = "QUORATE_ADVERTISE_PEER", value_name = "HOST:PORT,…")]
    advertise_peer: Option<String>,
    /// Storage engine, chosen when the data directory is created: sled or file [default: sled]
    #[arg(long, env = "QUORATE_STORE")]
    store: Option<Backend>,
    /// Log level or tracing filter; a bare `debug` leaves libraries at `info` [default: info]
    #[arg(long, env = "QUORATE_LOG")]
    log: Option<String>,
    /// Format of the log.
    #[arg(long, env = "QUORATE_LOG_FORMAT")]
    log_format: Option<LogFormat>,
    /// Allows addresses other than loopback without encryption, for a network that is yours alone.
    #[arg(long, env = "QUORATE_INSECURE", value_parser = BoolishValueParser::new())]
    insecure: bool,
    /// Encrypts a new cluster from the start, listens on all addresses, and lets only root on this machine create or join
    /// a cluster.
    #[arg(long, env = "QUORATE_SECURE", value_parser = BoolishValueParser::new())]
    secure: bool,
    /// Socket through which root on this machine may do everything [default with --secure: /run/quorate/member/api.sock]
    #[arg(long, env = "QUORATE_SOCKET", value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Further host names and addresses in the certificate for browsers, separated by commas.
    #[arg(long, env = "QUORATE_TLS_NAME", value_name = "NAME,…")]
    tls_name: Option<String>,
    /// Your own certificate for browsers, with its chain, in PEM. It is read again on SIGHUP and once a day.
    #[arg(long, env = "QUORATE_TLS_CERT", value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of that certificate.
    #[arg(long, env = "QUORATE_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Creates a cluster of this name if the data directory is empty.
    #[arg(long, env = "QUORATE_BOOTSTRAP", value_name = "NAME", conflicts_with = "join")]
    bootstrap: Option<String>,
    /// Lease profile of the new cluster: fast, default or relaxed.
    #[arg(long, env = "QUORATE_PROFILE", requires = "bootstrap")]
    profile: Option<String>,
    /// Joins a cluster with the admission in this file, if the data directory is empty. The file has the JSON output of
    /// `quoratectl cluster add-member`.
    #[arg(long, env = "QUORATE_JOIN", value_name = "FILE")]
    join: Option<PathBuf>,
    /// Directory of the programs that notification targets may name [default: /etc/quorate/notify].
    #[arg(long, env = "QUORATE_NOTIFY_PROGRAMS", value_name = "DIR")]
    notify_programs: Option<PathBuf>,
    /// Number of log entries between two snapshots.
    #[arg(long, env = "QUORATE_SNAPSHOT_EVERY", hide = true)]
    snapshot_every: Option<u64>,
}

impl Run {
    fn layer(self) -> Layer {
        Layer {
            data_dir: self.data_dir,
            name: self.name,
            listen: self.listen,
            peer_listen: self.peer_listen,
            advertise_api: self.advertise_api,
            advertise_peer: self.advertise_peer,
            store: self.store,
            log: self.log,
            log_format: self.log_format,
            insecure: self.insecure.then_some(true),
            secure: self.secure.then_some(true),
            socket: self.socket,
            tls_name: self.tls_name.map(OneOrMore::One),
            tls_cert: self.tls_cert,
            tls_key: self.tls_key,
            notify_programs: self.notify_programs,
            snapshot_every: self.snapshot_every,
            bootstrap: self.bootstrap,
            profile: self.profile,
            join: self.join,
            limits: None,
            fence: Vec::new(),
        }
    }
}

/// Wait of a service before it ends on a full disk. systemd gives up after five starts in a minute, and room may come later.
const FULL_DISK_PAUSE: std::time::Duration = std::time::Duration::from_secs(15);
/// Interval of looks at the free room.
const RESERVE_EVERY: std::time::Duration = std::time::Duration::from_secs(1);

pub fn main() -> ExitCode {
    let outcome = match Cli::parse().command {
        Command::Run(run) => configured(*run).and_then(serve),
        Command::Retire { data_dir } => retire(&data_dir),
        Command::Recover(recover) => recovered(recover),
        Command::Manual { folder } => {
            clap_mangen::generate_to(Cli::command(), folder).context("cannot write the pages")
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // `eprintln!` panics if the log is on the full disk, which would skip the pause.
            let _ = writeln!(std::io::stderr(), "quorated: {error:#}");
            let is_full =
                ["No space left on device", "Disk quota exceeded"].iter().any(|it| format!("{error:#}").contains(it));
            if is_full && std::env::var("SYSTEMD_EXEC_PID") == Ok(std::process::id().to_string()) {
                std::thread::sleep(FULL_DISK_PAUSE);
            }
            ExitCode::FAILURE
        }
    }
}

fn configured(run: Run) -> anyhow::Result<Config> {
    let file = run.config.as_deref().map(Layer::read).transpose()?.unwrap_or_default();
    let layer = run.layer().over(file);
    telemetry::start(layer.log.as_deref(), layer.log_format.unwrap_or_default())?;
    Ok(layer.checked()?)
}

/// Keeps the reserve from now on. The member works without one too, so a failure is only tried again.
fn keep_reserve(data_dir: PathBuf) {
    let _ = crate::store::reserve::adjust(&data_dir);
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(RESERVE_EVERY);
            let _ = crate::store::reserve::adjust(&data_dir);
        }
    });
}

fn serve(config: Config) -> anyhow::Result<()> {
    keep_reserve(config.data_dir.clone());
    // Two runtimes, so that a flood of client calls does not delay heartbeats.
    let streams = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("streams")
        .enable_all()
        .build()
        .context("cannot start threads")?;
    let api = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(std::thread::available_parallelism().map_or(2, |cores| cores.get().clamp(2, 8)))
        .thread_name("doors")
        .enable_all()
        .build()
        .context("cannot start threads")?;
    let handle = streams.handle().clone();
    let outcome = api.block_on(async {
        let mut hangup = signal(SignalKind::hangup())?;
        let server = Server::start(config, handle).await?;
        let encryption = server.encryption();
        tokio::spawn(async move {
            while hangup.recv().await.is_some() {
                tokio::task::block_in_place(|| encryption.renew());
                tracing::info!(target: LOG_TARGET, "SIGHUP: the certificates were read again");
            }
        });
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        // The unit quorate-leave sends this before the node leaves. Older versions ignore it.
        let (mut notice, role) = (signal(SignalKind::window_change())?, server.role());
        tokio::spawn(async move {
            while notice.recv().await.is_some() {
                leaving::announce(&role).await;
            }
        });
        let role = server.role();
        let terminated = async {
            terminate.recv().await;
            leaving::stay_while_needed(&role).await;
        };
        let shutdown = async {
            tokio::select! {
                () = terminated => {}
                _ = interrupt.recv() => {}
            }
        };
        anyhow::Ok(server.serve(shutdown).await?)
    });
    api.shutdown_background();
    streams.shutdown_background();
    outcome
}

fn recovered(order: Recover) -> anyhow::Result<()> {
    match order {
        Recover::Plan { data_dir, out, above } => {
            let plan = recovery::plan(&data_dir, above)?;
            plan.write(&out)?;
            print!("{}", plan.told());
            println!("\nquorated recover apply --plan {} --digest {}", out.display(), plan.digest);
        }
        Recover::Apply { plan, digest } => {
            let plan = RecoveryPlan::read_from(&plan)?;
            let aside = recovery::apply(&plan, &digest)?;
            println!(
                "m{} begins generation {}; its previous store is in {}",
                plan.survivor,
                plan.next,
                aside.display()
            );
            println!(
                "accounts and tokens are those of the old log, including any removed later: `quoratectl account \
                 list` shows them once the member runs"
            );
            println!("on every node: quorate-agent cross-over --generation {}, then restart its agent", plan.next);
        }
    }
    Ok(())
}

fn retire(data_dir: &std::path::Path) -> anyhow::Result<()> {
    let retired = crate::store::retire(data_dir)?;
    Admission::put_aside(data_dir, &retired.with_extension("toml"))?;
    println!("{}", retired.display());
    Ok(())
}

#[cfg(test)]
#[path = "../../tests/src/processes/reference.rs"]
mod reference;

#[test]
fn reference_page_is_up_to_date() {
    reference::check(Cli::command());
}
