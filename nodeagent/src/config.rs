//! Settings of the agent. Options come before the environment, that before the file, and that before the defaults.
//! In: options of `quorate-agent run`, `QUORATE_AGENT_*`, a TOML file with the same names. Out: a complete `Config`.
//! An unknown key is an error that suggests the nearest known one.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use cluster::{BootId, Resources};
use serde::Deserialize;

use crate::host::clock;
use crate::identity;
use crate::runtime::check::RuntimeChoice;

pub const STATE_DIR: &str = "/var/lib/quorate/agent";
const RUN_DIR: &str = "/run/quorate/agent";

/// All settings that can be given as option, variable or key of the file.
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Options {
    /// Directory for journal, identity and records, which must survive a reboot [default: /var/lib/quorate/agent]
    #[arg(long, env = "QUORATE_AGENT_STATE_DIR", value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Directory for sockets, locks and logs [default: /run/quorate/agent, or `run` below --state-dir if that is given]
    #[arg(long, env = "QUORATE_AGENT_RUN_DIR", value_name = "DIR")]
    pub run_dir: Option<PathBuf>,
    /// Identity file written by `quoratectl node join` [default: identity.json in the state directory]
    #[arg(long, env = "QUORATE_AGENT_IDENTITY", value_name = "FILE")]
    pub identity: Option<PathBuf>,
    /// Agent address of a member to ask first, besides those in the identity file; can be repeated
    #[arg(long = "member", env = "QUORATE_AGENT_MEMBERS", value_name = "ADDRESS", value_delimiter = ',')]
    #[serde(default)]
    pub members: Vec<String>,
    /// Container runtime; `auto` takes the best one that works on this machine
    #[arg(long, env = "QUORATE_AGENT_RUNTIME", value_enum)]
    pub runtime: Option<RuntimeChoice>,
    /// Action for the containers when the agent is stopped [default: keep]
    #[arg(long, env = "QUORATE_AGENT_ON_SHUTDOWN", value_enum)]
    pub on_shutdown: Option<OnShutdown>,
    /// Longest time that leaving the cluster may take before the agent exits anyway [default: 90]
    #[arg(long, env = "QUORATE_AGENT_LEAVE_SECONDS", value_name = "SECONDS")]
    pub leave_seconds: Option<u64>,
    /// Number of containers that may be started at the same time [default: 4 per core]
    #[arg(long, env = "QUORATE_AGENT_WORKERS", value_name = "N")]
    pub workers: Option<usize>,
    /// Directory on a local disk for the memory of containers during live migrations [default: `moves` in the state
    /// directory]
    #[arg(long, env = "QUORATE_AGENT_MOVES_DIR", value_name = "DIR")]
    pub moves_dir: Option<PathBuf>,
    /// Port on which this node receives the memory of containers in live migrations [default: 7442]
    #[arg(long, env = "QUORATE_AGENT_MOVES_PORT", value_name = "PORT")]
    pub moves_port: Option<u16>,
    /// Address for the traffic of mirrors [default: the one that reaches the members]
    #[arg(long, env = "QUORATE_AGENT_MIRROR_ADDRESS", value_name = "IP")]
    pub mirror_address: Option<std::net::IpAddr>,
    /// CPU for containers, in thousandths of a core [default: all cores minus the reserve]
    #[arg(long, env = "QUORATE_AGENT_CPU_MILLIS", value_name = "N")]
    pub cpu_millis: Option<u64>,
    /// Memory for containers, in bytes [default: all memory minus the reserve]
    #[arg(long, env = "QUORATE_AGENT_MEMORY_BYTES", value_name = "N")]
    pub memory_bytes: Option<u64>,
    /// CPU reserved for the host, in thousandths of a core; ignored with --cpu-millis [default: 0]
    #[arg(long, env = "QUORATE_AGENT_RESERVE_CPU_MILLIS", value_name = "N")]
    pub reserve_cpu_millis: Option<u64>,
    /// Memory reserved for the host, in bytes; ignored with --memory-bytes [default: a sixteenth, at most 2 GiB]
    #[arg(long, env = "QUORATE_AGENT_RESERVE_MEMORY_BYTES", value_name = "N")]
    pub reserve_memory_bytes: Option<u64>,
    /// Program that starts the guard [default: agent]
    #[arg(long, env = "QUORATE_AGENT_GUARD", value_enum)]
    pub guard: Option<GuardStart>,
    /// Path of the guard program [default: quorate-guard in the directory of this program]
    #[arg(long, env = "QUORATE_AGENT_GUARD_PROGRAM", value_name = "FILE")]
    pub guard_program: Option<PathBuf>,
    /// File shared with the guard [default: a file in memory, named after the run directory]
    #[arg(long, env = "QUORATE_AGENT_SLOT", value_name = "FILE")]
    pub slot: Option<PathBuf>,
    /// Directory in the cgroup2 hierarchy for the cgroups of this node, or `none` to use no cgroups [default: a
    /// directory of its own]
    #[arg(long, env = "QUORATE_AGENT_CGROUP_ROOT", value_name = "DIR")]
    pub cgroup_root: Option<PathBuf>,
    /// Use no pid namespaces; the node then has fencing class F0
    #[arg(long, env = "QUORATE_AGENT_NO_NAMESPACES", num_args = 0..=1, default_missing_value = "true")]
    pub no_namespaces: Option<bool>,
    /// Let the guard reboot this machine if containers cannot be killed in time, and allow `quoratectl node reboot`
    #[arg(long, env = "QUORATE_AGENT_ALLOW_REBOOT", num_args = 0..=1, default_missing_value = "true")]
    pub allow_reboot: Option<bool>,
    /// Program that `quoratectl cluster update` runs here, as the agent's user. The machine is rebooted if it exits with 102
    /// or leaves /run/reboot-required.
    #[arg(long, env = "QUORATE_AGENT_UPDATE_PROGRAM", value_name = "PATH")]
    pub update_program: Option<PathBuf>,
    /// Require a fence method or an operator to confirm that this machine is off; an expired lease is not enough. For
    /// virtual machines that may be paused.
    #[arg(long, env = "QUORATE_AGENT_FENCE_BY_POWER", num_args = 0..=1, default_missing_value = "true")]
    pub fence_by_power: Option<bool>,
    /// Hardware watchdog, such as /dev/watchdog, that resets this machine if containers cannot be killed in time or
    /// the guard stops working
    #[arg(long, env = "QUORATE_AGENT_WATCHDOG", value_name = "DEVICE")]
    pub watchdog: Option<PathBuf>,
    /// UUID in place of the kernel's boot id, for tests that simulate several machines on one
    #[arg(long, env = "QUORATE_AGENT_BOOT_ID", value_name = "UUID")]
    pub boot_id: Option<String>,
    /// Log level or tracing filter; a bare `debug` leaves libraries at `info` [default: info]
    #[arg(long, env = "QUORATE_AGENT_LOG", value_name = "FILTER")]
    pub log: Option<String>,
    /// Format of the log [default: text]
    #[arg(long, env = "QUORATE_AGENT_LOG_FORMAT", value_enum)]
    pub log_format: Option<LogFormat>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnShutdown {
    /// Containers keep running, and the next agent adopts them.
    #[default]
    Keep,
    /// Stop all containers and leave the cluster, so that other nodes take over at once.
    Leave,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuardStart {
    /// The agent starts the guard if none runs, and again if it dies.
    #[default]
    Agent,
    /// Something else starts the guard, such as a separate service.
    External,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

/// Complete and checked settings.
#[derive(Clone, Debug)]
pub struct Config {
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    pub identity: PathBuf,
    pub members: Vec<String>,
    pub runtime: RuntimeChoice,
    pub on_shutdown: OnShutdown,
    pub leave_within: std::time::Duration,
    pub workers: usize,
    pub moves_dir: PathBuf,
    pub moves_port: u16,
    pub mirror_address: Option<std::net::IpAddr>,
    pub update_program: Option<PathBuf>,
    pub capacity: Resources,
    pub guard: GuardConfig,
    pub boot: BootId,
    /// True if `boot` is not the kernel's.
    pub boot_is_played: bool,
    pub log: String,
    pub log_format: LogFormat,
}

/// Settings of the guard.
#[derive(Clone, Debug)]
pub struct GuardConfig {
    pub start: GuardStart,
    pub program: PathBuf,
    /// `None`: a file in memory, named after the run directory.
    pub slot: Option<PathBuf>,
    pub cgroup_root: Option<PathBuf>,
    pub no_namespaces: bool,
    pub allow_reboot: bool,
    /// The clock may stand still with the whole machine, so the end of a lease proves nothing.
    pub fence_by_power: bool,
    pub watchdog: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("read configuration {path}")]
    Io { path: PathBuf, source: io::Error },
    #[error("configuration {path}: {reason}")]
    File { path: PathBuf, reason: String },
    #[error("{key}: {reason}")]
    Value { key: &'static str, reason: String },
    #[error("{what} of this machine")]
    Machine { what: &'static str, source: io::Error },
}

impl Options {
    /// Reads a TOML file. Fails with the unknown key and the nearest known one, or with the parser's message.
    pub fn read(path: &Path) -> Result<Options, ConfigError> {
        let text = fs::read_to_string(path).map_err(|source| ConfigError::Io { path: path.to_owned(), source })?;
        Options::parse(&text).map_err(|reason| ConfigError::File { path: path.to_owned(), reason })
    }

    fn parse(text: &str) -> Result<Options, String> {
        let table: toml::Table = text.parse().map_err(|error: toml::de::Error| error.to_string())?;
        for key in table.keys() {
            if !KEYS.contains(&key.as_str()) {
                return Err(format!("there is no key `{key}`{}", Suggestion(proto::nearest(key, KEYS))));
            }
        }
        table.try_into().map_err(|error: toml::de::Error| error.to_string())
    }

    /// Takes what is missing here from `beneath`.
    pub fn over(self, beneath: Options) -> Options {
        Options {
            state_dir: self.state_dir.or(beneath.state_dir),
            run_dir: self.run_dir.or(beneath.run_dir),
            identity: self.identity.or(beneath.identity),
            members: if self.members.is_empty() { beneath.members } else { self.members },
            runtime: self.runtime.or(beneath.runtime),
            on_shutdown: self.on_shutdown.or(beneath.on_shutdown),
            leave_seconds: self.leave_seconds.or(beneath.leave_seconds),
            workers: self.workers.or(beneath.workers),
            moves_dir: self.moves_dir.or(beneath.moves_dir),
            moves_port: self.moves_port.or(beneath.moves_port),
            mirror_address: self.mirror_address.or(beneath.mirror_address),
            update_program: self.update_program.or(beneath.update_program),
            cpu_millis: self.cpu_millis.or(beneath.cpu_millis),
            memory_bytes: self.memory_bytes.or(beneath.memory_bytes),
            reserve_cpu_millis: self.reserve_cpu_millis.or(beneath.reserve_cpu_millis),
            reserve_memory_bytes: self.reserve_memory_bytes.or(beneath.reserve_memory_bytes),
            guard: self.guard.or(beneath.guard),
            guard_program: self.guard_program.or(beneath.guard_program),
            slot: self.slot.or(beneath.slot),
            cgroup_root: self.cgroup_root.or(beneath.cgroup_root),
            no_namespaces: self.no_namespaces.or(beneath.no_namespaces),
            allow_reboot: self.allow_reboot.or(beneath.allow_reboot),
            fence_by_power: self.fence_by_power.or(beneath.fence_by_power),
            watchdog: self.watchdog.or(beneath.watchdog),
            boot_id: self.boot_id.or(beneath.boot_id),
            log: self.log.or(beneath.log),
            log_format: self.log_format.or(beneath.log_format),
        }
    }

    /// Checks everything and fills in the defaults. Options and environment come before the file.
    pub fn resolve(self, file: Option<&Path>) -> Result<Config, ConfigError> {
        let said = match file {
            Some(path) => self.over(Options::read(path)?),
            None => self,
        };
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let machine = Resources {
            cpu_millis: cores as u64 * 1_000,
            memory_bytes: machine_memory().map_err(|source| ConfigError::Machine { what: "memory", source })?,
        };
        let capacity = capacity(&said, machine)?;
        let run_dir = match (&said.run_dir, &said.state_dir) {
            (Some(run_dir), _) => run_dir.clone(),
            (None, Some(state_dir)) => state_dir.join("run"),
            (None, None) => PathBuf::from(RUN_DIR),
        };
        let state_dir = absolute("state-dir", said.state_dir.unwrap_or_else(|| STATE_DIR.into()))?;
        let run_dir = absolute("run-dir", run_dir)?;
        for member in &said.members {
            identity::check_address(member).map_err(|reason| ConfigError::Value { key: "member", reason })?;
        }
        let workers = said.workers.unwrap_or(4 * cores);
        if !(1..=1_024).contains(&workers) {
            let reason = format!("{workers} is not a number from 1 to 1024");
            return Err(ConfigError::Value { key: "workers", reason });
        }
        let boot = match &said.boot_id {
            Some(text) => clock::parse_boot_id(text)
                .ok_or_else(|| ConfigError::Value { key: "boot-id", reason: format!("{text:?} is not a UUID") })?,
            None => clock::boot_id().map_err(|source| ConfigError::Machine { what: "boot id", source })?,
        };
        Ok(Config {
            identity: said.identity.unwrap_or_else(|| state_dir.join("identity.json")),
            members: said.members,
            runtime: said.runtime.unwrap_or_default(),
            on_shutdown: said.on_shutdown.unwrap_or_default(),
            leave_within: std::time::Duration::from_secs(said.leave_seconds.unwrap_or(90)),
            workers,
            moves_dir: absolute("moves-dir", said.moves_dir.unwrap_or_else(|| state_dir.join("moves")))?,
            moves_port: said.moves_port.unwrap_or(crate::migration::transfer::PORT),
            mirror_address: said.mirror_address,
            update_program: said.update_program.map(|path| absolute("update-program", path)).transpose()?,
            capacity,
            guard: GuardConfig {
                start: said.guard.unwrap_or_default(),
                program: match said.guard_program {
                    Some(program) => absolute("guard-program", program)?,
                    None => beside_this_program("quorate-guard")?,
                },
                slot: said.slot.map(|slot| absolute("slot", slot)).transpose()?,
                cgroup_root: said.cgroup_root,
                no_namespaces: said.no_namespaces.unwrap_or(false),
                allow_reboot: said.allow_reboot.unwrap_or(false),
                fence_by_power: said.fence_by_power.unwrap_or(false),
                watchdog: said.watchdog,
            },
            boot,
            boot_is_played: said.boot_id.is_some(),
            log: said.log.unwrap_or_else(|| "info".to_owned()),
            log_format: said.log_format.unwrap_or_default(),
            state_dir,
            run_dir,
        })
    }
}

/// The run directory of these options, for commands that talk to a running agent.
pub fn run_dir(options: &Options) -> PathBuf {
    match (&options.run_dir, &options.state_dir) {
        (Some(run_dir), _) => run_dir.clone(),
        (None, Some(state_dir)) => state_dir.join("run"),
        (None, None) => PathBuf::from(RUN_DIR),
    }
}

/// The identity file of these options, for commands that change it.
pub fn identity_path(options: &Options) -> PathBuf {
    let state_dir = || options.state_dir.clone().unwrap_or_else(|| PathBuf::from(STATE_DIR));
    options.identity.clone().unwrap_or_else(|| state_dir().join("identity.json"))
}

fn absolute(key: &'static str, path: PathBuf) -> Result<PathBuf, ConfigError> {
    std::path::absolute(&path).map_err(|error| ConfigError::Value { key, reason: format!("{path:?}: {error}") })
}

fn beside_this_program(name: &str) -> Result<PathBuf, ConfigError> {
    let own = std::env::current_exe().map_err(|source| ConfigError::Machine { what: "own program", source })?;
    Ok(own.with_file_name(name))
}

/// Largest default for the memory that is kept for the host.
const RESERVE_MEMORY_MAX: u64 = 2 << 30;

/// Works out what containers may use of `machine`.
fn capacity(said: &Options, machine: Resources) -> Result<Resources, ConfigError> {
    let reserve = Resources {
        cpu_millis: said.reserve_cpu_millis.unwrap_or(0),
        memory_bytes: said.reserve_memory_bytes.unwrap_or((machine.memory_bytes / 16).min(RESERVE_MEMORY_MAX)),
    };
    let left = machine.minus(reserve);
    let capacity = Resources {
        cpu_millis: said.cpu_millis.unwrap_or(left.cpu_millis),
        memory_bytes: said.memory_bytes.unwrap_or(left.memory_bytes),
    };
    if capacity.cpu_millis == 0 || capacity.memory_bytes == 0 {
        let reason = format!("{reserve} reserved for the host, out of {machine}, leave nothing for containers");
        return Err(ConfigError::Value { key: "reserve-cpu-millis or reserve-memory-bytes", reason });
    }
    if !capacity.within(Resources::LIMIT) {
        let reason = format!("{capacity} is more than any machine has ({})", Resources::LIMIT);
        return Err(ConfigError::Value { key: "cpu-millis or memory-bytes", reason });
    }
    Ok(capacity)
}

/// Memory that all processes together can have.
pub(crate) fn machine_memory() -> io::Result<u64> {
    let text = fs::read_to_string("/proc/meminfo")?;
    let kib =
        text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix("kB")?.trim().parse().ok());
    kib.map(|kib: u64| kib << 10).ok_or_else(|| io::Error::other("/proc/meminfo has no MemTotal"))
}

/// In the order of the fields of `Options`.
const KEYS: [&str; 23] = [
    "state-dir",
    "run-dir",
    "identity",
    "members",
    "runtime",
    "on-shutdown",
    "leave-seconds",
    "workers",
    "cpu-millis",
    "memory-bytes",
    "reserve-cpu-millis",
    "reserve-memory-bytes",
    "guard",
    "guard-program",
    "slot",
    "cgroup-root",
    "no-namespaces",
    "allow-reboot",
    "fence-by-power",
    "watchdog",
    "boot-id",
    "log",
    "log-format",
];

struct Suggestion(Option<&'static str>);

impl fmt::Display for Suggestion {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(key) => write!(out, "; did you mean `{key}`?"),
            None => write!(out, "; valid keys are {}", KEYS.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::check::RuntimeChoice;

    #[test]
    fn typing_error_names_the_right_key() {
        for (text, says) in [
            ("stat-dir = '/x'", "no key `stat-dir`; did you mean `state-dir`?"),
            ("memory_bytes = 1", "did you mean `memory-bytes`?"),
            ("runtme = 'auto'", "did you mean `runtime`?"),
            ("zebra = 1", "valid keys are state-dir, run-dir"),
            ("runtime = 'docker'", "docker"),
            ("workers = 'many'", "workers"),
        ] {
            let error = Options::parse(text).expect_err("refused");
            assert!(error.contains(says), "{text}: {error}");
        }
    }

    #[test]
    fn files_are_read_as_editors_save_them() {
        let options = Options::parse("\u{feff}workers = 3\r\nruntime = 'process'\r\n").expect("read");
        assert_eq!((options.workers, options.runtime), (Some(3), Some(RuntimeChoice::Process)));
    }

    #[test]
    fn every_key_of_the_table_is_an_option() {
        for key in KEYS {
            let error = Options::parse(&format!("{key} = {{}}")).err();
            assert!(error.as_ref().is_none_or(|error| !error.contains("unknown field")), "{key}: {error:?}");
        }
    }

    #[test]
    fn flags_win_over_the_file_and_everything_lies_below_one_state_folder() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let file = folder.path().join("agent.toml");
        fs::write(&file, "workers = 3\nruntime = 'process'\nstate-dir = '/from/file'\nmembers = ['h:1']\n")
            .expect("write");
        let flags = Options { state_dir: Some("/from/flag".into()), workers: Some(5), ..Options::default() };
        let config = flags.resolve(Some(&file)).expect("whole");
        assert_eq!((config.workers, config.runtime), (5, RuntimeChoice::Process));
        assert_eq!(config.members, ["h:1"]);
        assert_eq!(config.state_dir, Path::new("/from/flag"));
        assert_eq!(config.run_dir, Path::new("/from/flag/run"));
        assert_eq!(config.identity, Path::new("/from/flag/identity.json"));
        assert!(config.capacity.memory_bytes > 0 && config.capacity.cpu_millis >= 1_000);
    }

    #[test]
    fn the_host_keeps_its_part_of_what_nobody_spoke_for() {
        let machine = |gib: u64| Resources { cpu_millis: 8_000, memory_bytes: gib << 30 };
        let of = |said: Options, gib| capacity(&said, machine(gib)).expect("room").memory_bytes;
        assert_eq!((of(Options::default(), 16), of(Options::default(), 256)), (15 << 30, 254 << 30));
        assert_eq!(of(Options { reserve_memory_bytes: Some(4 << 30), ..Options::default() }, 16), 12 << 30);
        assert_eq!(of(Options { memory_bytes: Some(16 << 30), ..Options::default() }, 16), 16 << 30);
        let cores = Options { reserve_cpu_millis: Some(500), ..Options::default() };
        assert_eq!(capacity(&cores, machine(1)).expect("room").cpu_millis, 7_500);
    }

    #[test]
    fn absurd_values_are_refused() {
        let refused = |options: Options| options.resolve(None).expect_err("refused").to_string();
        assert!(refused(Options { workers: Some(0), ..Options::default() }).contains("workers"));
        assert!(refused(Options { cpu_millis: Some(u64::MAX), ..Options::default() }).contains("cpu-millis"));
        let all = Options { reserve_memory_bytes: Some(1 << 50), ..Options::default() };
        assert!(refused(all).contains("leave nothing for containers"));
        assert!(refused(Options { boot_id: Some("x".into()), ..Options::default() }).contains("boot-id"));
        assert!(refused(Options { members: vec!["nowhere".into()], ..Options::default() }).contains("host:port"));
        assert!(refused(Options { members: vec!["-x y:1".into()], ..Options::default() }).contains("host"));
    }
}
