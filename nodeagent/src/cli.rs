//! The command line of `quorate-agent`: runs the agent of a node, or speaks to the running one.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::{CommandFactory, Parser, Subcommand};
use cluster::{Generation, Span};
use template::copy::NoDirectory;
use tracing_subscriber::EnvFilter;

use crate::agent::{self, Ended};
use crate::config::{self, LogFormat, Options};
use crate::control::{self, Status};
use crate::host::shutdown::OnOsShutdown;
use crate::identity::Identity;
use crate::migration::checkpoint::{dump, post_restore, pre_copy, proof, restore};
use crate::network::{announce, plug};
use crate::runtime::oci::privileges::lxcfs;
use crate::runtime::oci::{system, tmpfs, user_namespace, users};
use crate::storage::jobs::JobPlan;
use crate::storage::volume::attach;

/// Log filters of sites select these lines by the name of the program.
const LOG_TARGET: &str = "quorate_agent";

/// Run the containers of this node, as the leader of the cluster orders and only while the node holds a lease
#[derive(Parser)]
#[command(name = "quorate-agent", version, propagate_version = true)]
struct Arguments {
    #[command(subcommand)]
    order: Order,
}

#[derive(Subcommand)]
enum Order {
    /// Run the agent of this node
    Run {
        /// TOML file with settings; each key is named like its option, such as `state-dir`
        #[arg(long, env = "QUORATE_AGENT_CONFIG", value_name = "FILE")]
        config: Option<PathBuf>,
        #[command(flatten)]
        options: Box<Options>,
    },
    /// Show node, lease, guard and containers as the running agent sees them
    Status {
        #[command(flatten)]
        place: AgentOptions,
        /// Print one line of JSON
        #[arg(long)]
        json: bool,
    },
    /// Make this node serve a new generation of its cluster, after a recovery. Restart the agent afterwards: it stops
    /// the containers of the old generation and registers again.
    CrossOver {
        /// State directory of the agent, as given to `run`
        #[arg(long, env = "QUORATE_AGENT_STATE_DIR", value_name = "DIR")]
        state_dir: Option<PathBuf>,
        /// Identity file of the agent, as given to `run` [default: identity.json in the state directory]
        #[arg(long, env = "QUORATE_AGENT_IDENTITY", value_name = "FILE")]
        identity: Option<PathBuf>,
        /// New generation, as printed by `quorated recover apply` and `quoratectl cluster status`
        #[arg(long)]
        generation: Generation,
        /// Agent address of a member of the new generation, if the addresses have changed; can be repeated
        #[arg(long, value_name = "HOST:PORT")]
        member: Vec<String>,
    },
    /// Accept the disk that is now at the path of a mirror, after the old one was replaced. The copies that it lacks are
    /// created again from the other nodes.
    NewDisk {
        /// Name of the storage
        #[arg(value_parser = |name: &str| cluster::Name::new(name))]
        storage: cluster::Name,
        /// State directory of the agent, as given to `run`
        #[arg(long, env = "QUORATE_AGENT_STATE_DIR", value_name = "DIR", default_value = config::STATE_DIR)]
        state_dir: PathBuf,
    },
    /// Mount the volume of a container (used by the agent itself)
    #[command(hide = true)]
    Attach { plan: String },
    /// Mount, unmount or copy a shared disk (used by the agent itself)
    #[command(hide = true)]
    Disk { plan: String },
    /// Connect a container to its networks (used by the agent itself)
    #[command(hide = true)]
    Plug { plan: String },
    /// Announce the addresses of a container (used by the agent itself)
    #[command(hide = true)]
    Announce { plan: String },
    /// Copy files into a container or out of it (used by the agent itself)
    #[command(hide = true)]
    CopyFiles { plan: String },
    /// Look up a user of a container by name (used by the agent itself)
    #[command(hide = true)]
    LookUpUser { pid: i32, user: String },
    /// Mount the files of a container with a user namespace (used by the agent itself)
    #[command(hide = true)]
    ShiftUsers { plan: String },
    /// Keep the lxcfs of a system running (used by the agent itself)
    #[command(hide = true)]
    ServeNumbers { plan: String },
    /// Change the sizes of a container's file systems in memory (used by the agent itself)
    #[command(hide = true)]
    ResizeTmpfs { plan: String },
    /// Mount a folder of the node together with the mounts within it (used by the agent itself)
    #[command(hide = true)]
    MountFolder { plan: String },
    /// Prepare the files that an init needs, then run the container runtime (used by the agent itself)
    #[command(hide = true)]
    BeginSystem {
        plan: String,
        #[arg(last = true)]
        runtime: Vec<OsString>,
    },
    /// Freeze a container and save its memory (used by the agent itself)
    #[command(hide = true)]
    Freeze { plan: String },
    /// Save the memory of a running container (used by the agent itself)
    #[command(hide = true)]
    PreCopy { plan: String },
    /// Start a container from saved memory (used by the agent itself)
    #[command(hide = true)]
    Resume {
        plan: String,
        /// Arguments for the runtime's `start`
        _start: Vec<String>,
    },
    /// Run a program with the clocks of a resumed container (used by the agent itself)
    #[command(hide = true)]
    JoinClocks {
        pid: i32,
        state: PathBuf,
        #[arg(last = true)]
        command: Vec<std::ffi::OsString>,
    },
    /// Save and resume a test process (used by the agent itself)
    #[command(hide = true)]
    ProveCriu { part: proof::Part },
    /// Copy or replace a volume (used by the agent itself)
    #[command(hide = true)]
    WorkOnArea { plan: String },
    /// Create, list or restore a backup (used by the agent itself)
    #[command(hide = true)]
    Backup { socket: PathBuf },
    /// Connect rsync to another node (used by the agent itself)
    #[command(hide = true)]
    Pipe {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
    /// Serve a backup repository to restic (used by the agent itself)
    #[command(hide = true)]
    Relay { folder: PathBuf },
    /// Pause a container for a backup (used by the agent itself)
    #[command(hide = true)]
    Pause { plan: String },
    /// Keep a connection to Ceph (used by the agent itself)
    #[command(hide = true)]
    Ceph { config: String, user: String, pool: String },
    /// Write a manual page for each command
    #[command(hide = true)]
    Manual {
        /// Directory for the pages, which must exist
        folder: PathBuf,
    },
    /// Stop every container and leave the cluster cleanly, before a shutdown or reboot. Other nodes take over at
    /// once.
    Leave {
        #[command(flatten)]
        place: AgentOptions,
        /// Longest time that stopping may take
        #[arg(long, default_value = "90s", value_name = "TIME", value_parser = span)]
        within: Duration,
        /// Longest time that moving the containers to other nodes may take [default: two thirds of --within]
        #[arg(long, value_name = "TIME", value_parser = span)]
        drain_within: Option<Duration>,
        /// The same in seconds, unless --drain-within is given
        #[arg(long, env = "QUORATE_DRAIN_WITHIN_SECONDS", value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=604_800))]
        drain_within_seconds: Option<u64>,
        /// Action for the containers; the unit quorate-leave sets this to drain
        #[arg(long, value_enum, env = "QUORATE_ON_OS_SHUTDOWN", default_value = "leave", value_name = "HOW")]
        containers: OnOsShutdown,
        /// How long containers wait for this node to return, with `stay`
        #[arg(long, value_name = "TIME", value_parser = span)]
        back_within: Option<Duration>,
        /// The same in seconds, unless --back-within is given
        #[arg(long, env = "QUORATE_BACK_WITHIN_SECONDS", default_value_t = 600, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=604_800))]
        back_within_seconds: u64,
        /// Start an agent for this if the last one was stopped or has crashed; its settings come from --config and the
        /// environment
        #[arg(long)]
        start_agent: bool,
    },
}

/// Finds the running agent.
#[derive(clap::Args)]
struct AgentOptions {
    /// TOML file with the settings of the agent, as given to `run`
    #[arg(long, env = "QUORATE_AGENT_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// State directory of the agent, as given to `run`
    #[arg(long, env = "QUORATE_AGENT_STATE_DIR", value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Run directory of the agent, as given to `run`
    #[arg(long, env = "QUORATE_AGENT_RUN_DIR", value_name = "DIR")]
    run_dir: Option<PathBuf>,
}

impl AgentOptions {
    /// Returns the command that runs an agent in this place.
    fn run_command(&self) -> io::Result<std::process::Command> {
        let mut command = std::process::Command::new(std::env::current_exe()?);
        command.arg("run");
        for (option, path) in
            [("--config", &self.config), ("--state-dir", &self.state_dir), ("--run-dir", &self.run_dir)]
        {
            if let Some(path) = path {
                command.arg(option).arg(path);
            }
        }
        Ok(command)
    }

    fn run_dir(&self) -> PathBuf {
        // The agent may still run with an earlier version of a file that is broken now.
        let file =
            self.config.as_deref().map(Options::read).transpose().inspect_err(|error| guard::say!("warning: {error}"));
        let given = Options { state_dir: self.state_dir.clone(), run_dir: self.run_dir.clone(), ..Options::default() };
        config::run_dir(&given.over(file.ok().flatten().unwrap_or_default()))
    }
}

pub fn main() -> ExitCode {
    match carry_out(Arguments::parse().order) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            guard::say!("quorate-agent: {error:#}");
            let cause = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
            let lacks_directory = cause.is_some_and(|cause| cause.is::<NoDirectory>());
            if lacks_directory { NoDirectory::EXIT_CODE.into() } else { ExitCode::FAILURE }
        }
    }
}

fn carry_out(order: Order) -> anyhow::Result<()> {
    match order {
        Order::Run { config, options } => {
            let config = options.resolve(config.as_deref())?;
            start_log(&config.log, config.log_format)?;
            end_on_panic();
            tracing::info!(target: LOG_TARGET, version = env!("CARGO_PKG_VERSION"), state = %config.state_dir.display(), "the agent starts");
            match agent::run(config)? {
                Ended::Kept => {
                    tracing::info!(target: LOG_TARGET, "the agent has ended; containers keep running under the guard")
                }
                Ended::Left => tracing::info!(target: LOG_TARGET, "the agent has ended; nothing runs here any more"),
            }
            Ok(())
        }
        Order::Status { place, json } => {
            let run_dir = place.run_dir();
            let status = control::status(&run_dir).map_err(|error| nobody(error, &run_dir))?;
            match json {
                true => println!("{}", serde_json::to_string(&status)?),
                false => print!("{}", table(&status)),
            }
            Ok(())
        }
        Order::CrossOver { state_dir, identity, generation, member } => {
            let path = config::identity_path(&Options { state_dir, identity, ..Options::default() });
            let before = Identity::read(&path)?;
            let told = before.told_to_serve(generation, member)?;
            told.write(&path)?;
            println!("{}: generation {} -> {generation}; restart the agent", told.name, before.generation);
            Ok(())
        }
        Order::NewDisk { storage, state_dir } => {
            let is_known = crate::storage::forget_disk(&state_dir, &storage).context("forget the old disk")?;
            anyhow::ensure!(is_known, "the agent of {} has used no mirror named {storage}", state_dir.display());
            println!("this node accepts the new disk; `quoratectl storage show {storage}` shows its copies");
            Ok(())
        }
        Order::Attach { plan } => Ok(attach::run(&serde_json::from_str(&plan)?)?),
        Order::Disk { plan } => Ok(crate::storage::disks::program::run(&serde_json::from_str(&plan)?)?),
        Order::Plug { plan } => plug::run(&serde_json::from_str(&plan)?),
        Order::LookUpUser { pid, user } => {
            println!("{}", serde_json::to_string(&users::look_up(pid, &user)?)?);
            Ok(())
        }
        Order::CopyFiles { plan } => crate::runtime::copy::run(&serde_json::from_str(&plan)?),
        Order::ShiftUsers { plan } => user_namespace::run(&serde_json::from_str(&plan)?),
        Order::ServeNumbers { plan } => lxcfs::serve(&serde_json::from_str(&plan)?),
        Order::ResizeTmpfs { plan } => tmpfs::resize(&serde_json::from_str(&plan)?),
        Order::MountFolder { plan } => {
            let (folder, points, target): (_, _, PathBuf) = serde_json::from_str(&plan)?;
            Ok(crate::host::folders::mount(&folder, &points, &target, None)?)
        }
        Order::BeginSystem { plan, runtime } => match system::begin(&serde_json::from_str(&plan)?, &runtime)? {},
        Order::Freeze { plan } => dump::run(&serde_json::from_str(&plan)?),
        Order::PreCopy { plan } => pre_copy::run(&serde_json::from_str(&plan)?),
        Order::Resume { plan, .. } => restore::run(&serde_json::from_str(&plan)?),
        Order::JoinClocks { pid, state, command } => match post_restore::join_clocks(pid, &state, &command)? {},
        Order::ProveCriu { part } => proof::run(part),
        Order::WorkOnArea { plan } => {
            let plan: JobPlan = serde_json::from_str(&plan)?;
            println!("{}", plan.carry_out().line());
            Ok(())
        }
        Order::Backup { socket } => Ok(crate::storage::backup::run(&socket)?),
        Order::Pipe { words } => Ok(crate::storage::backup::transfer::connect(&words)?),
        Order::Relay { folder } => Ok(crate::storage::backup::relay::run(&folder)?),
        Order::Ceph { config, user, pool } => Ok(crate::storage::serve_ceph(&config, &user, &pool)?),
        Order::Pause { plan } => Ok(crate::containers::pause::run(&serde_json::from_str(&plan)?)?),
        Order::Announce { plan } => Ok(announce::run(&serde_json::from_str(&plan)?)?),
        Order::Manual { folder } => {
            clap_mangen::generate_to(Arguments::command(), folder).context("write the manual pages")
        }
        Order::Leave {
            place,
            within,
            drain_within,
            drain_within_seconds,
            containers,
            back_within,
            back_within_seconds,
            start_agent,
        } => {
            let run_dir = place.run_dir();
            let drain_within = drain_within.or(drain_within_seconds.map(Duration::from_secs));
            let back_within = back_within.unwrap_or(Duration::from_secs(back_within_seconds));
            let leave = || match containers {
                OnOsShutdown::Drain => control::shut_down(&run_dir, within, drain_within, None),
                OnOsShutdown::Stay => control::shut_down(&run_dir, within, drain_within, Some(back_within)),
                OnOsShutdown::Leave => control::leave(&run_dir, within),
            };
            let left = if start_agent { control::with_agent(&run_dir, place.run_command()?, leave) } else { leave() };
            left.map_err(|error| nobody(error, &run_dir))
        }
    }
}

/// Reads a time between a second and a week.
fn span(text: &str) -> Result<Duration, String> {
    let millis = Some(proto::units::millis(text)?).filter(|millis| (1_000..=604_800_000).contains(millis));
    millis.map(Duration::from_millis).ok_or_else(|| "is not between 1s and 7d".to_owned())
}

fn nobody(error: io::Error, run_dir: &std::path::Path) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => anyhow!(
            "no agent is running with the run directory {}; if yours has another one, give --state-dir or --run-dir",
            run_dir.display()
        ),
        _ => anyhow!(error).context("ask the agent"),
    }
}

fn table(status: &Status) -> String {
    let span = |millis: i64| Span::millis(millis.unsigned_abs());
    let lease = match status.lease_left_ms {
        None => "none yet".to_owned(),
        Some(left) if left < 0 => format!("expired {} ago", span(left)),
        Some(left) => {
            let least =
                status.lease_left_least_ms.map_or(String::new(), |least| format!(", never less than {}", span(least)));
            format!("{} left{least}", span(left))
        }
    };
    let leader = status.leader.map_or("none".to_owned(), |member| format!("m{member}"));
    let guard = match (status.guard.alive, status.guard.latched) {
        (false, _) => "gone".to_owned(),
        (true, true) => format!("pid {}, latched", status.guard.pid),
        (true, false) => format!("pid {}, wakes at most {} µs late", status.guard.pid, status.guard.lateness_us),
    };
    let running = status.containers.iter().filter(|container| container.ran).count();
    let mut text = String::new();
    for (name, value) in [
        ("node", format!("n{} {}", status.node, status.name)),
        ("standing", format!("{}, incarnation i{}", status.standing, status.incarnation)),
        ("lease", lease),
        ("leader", leader),
        ("guard", guard),
        ("class", format!("{}: {}", status.class, status.class_reason)),
        ("runtimes", status.runtimes.join(", ")),
        ("refused", status.runtimes_refused.join("\n           ")),
        ("containers", format!("{running} run, {} begun, {} busy", status.containers.len(), status.busy)),
    ] {
        text.push_str(&format!("{name:<10} {value}\n"));
    }
    if let Some(trouble) = &status.trouble {
        text.push_str(&format!("{:<10} {trouble}\n", "trouble"));
    }
    text
}

fn start_log(filter: &str, format: LogFormat) -> anyhow::Result<()> {
    let proto::LogFilter { directives, warning } = proto::LogFilter::new(filter);
    let filter = EnvFilter::try_new(directives)
        .with_context(|| format!("--log: {filter:?} is not a filter; use a level such as info, or nodeagent=debug"))?;
    // The library would report a failed write on the same stream, and panic when that fails too.
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr).log_internal_errors(false);
    match format {
        LogFormat::Text => log.with_ansi(false).with_target(false).init(),
        LogFormat::Json => log.json().init(),
    }
    if let Some(warning) = warning {
        tracing::warn!(target: LOG_TARGET, "{warning}");
    }
    Ok(())
}

/// Ends the agent on a panic. One with a broken thread is worse than none, and the next agent adopts what runs.
fn end_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        std::process::abort();
    }));
}

#[cfg(test)]
#[path = "../../tests/src/processes/reference.rs"]
mod reference;

#[test]
fn reference_page_is_up_to_date() {
    reference::check(Arguments::command());
}
