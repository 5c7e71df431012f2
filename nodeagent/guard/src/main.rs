//! The program `quorate-guard`: reads its arguments and runs the guard.

use std::ffi::OsString;
use std::process::ExitCode;

use guard::{CgroupChoice, Config, NamespaceChoice, run_guard, selftest};

const HELP: &str = "\
quorate-guard - stops or pauses the containers of this node when its lease expires

The agent starts the guard. Start it yourself only for an agent with `--guard external`.
Stopping the guard kills every container that must not outlive the lease (`--on-quorum-loss stop` and `pause`).

Usage: quorate-guard --slot PATH --run-dir DIR --state-dir DIR [OPTIONS]
       quorate-guard --self-test [--slot PATH]

Options:
  --slot PATH          File shared with the agent; created if missing. Put it in memory, below /dev/shm or /run.
  --run-dir DIR        Directory for sockets, lock and logs; created if missing
  --state-dir DIR      Directory for records that must survive a reboot; created if missing
  --k-ms N             Milliseconds allowed for killing all containers after a deadline; the agent overrides this
                       [default: 300]
  --allow-reboot       Reboot this machine if containers cannot be killed in time
  --watchdog DEV       Hardware watchdog, such as /dev/watchdog, that resets this machine if containers cannot be
                       killed in time or the guard stops working
  --cgroup-root PATH   Directory in the cgroup2 hierarchy for the cgroups of this node, or `none` to use no cgroups
                       [default: a directory of its own]
  --no-namespaces      Use no pid namespaces; the node then has fencing class F0
  --self-test          Check and print what works on this machine; exit with 1 if the guard cannot work
  --with-pause         Like --self-test; versions that cannot pause containers refuse this option
  --help               Print help
  --version            Print version
";

enum Order {
    Guard(Config),
    SelfTest { slot: Option<OsString> },
    Print(&'static str),
}

fn main() -> ExitCode {
    let order = match parse(std::env::args_os().skip(1)) {
        Ok(order) => order,
        Err(problem) => {
            guard::say!("quorate-guard: {problem}\nTry `quorate-guard --help`.");
            return ExitCode::from(2);
        }
    };
    match order {
        Order::Print(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Order::SelfTest { slot } => match selftest::run(slot.as_deref().map(AsRef::as_ref)) {
            Ok(()) => ExitCode::SUCCESS,
            Err(problem) => {
                guard::say!("quorate-guard: self-test: {problem}");
                ExitCode::FAILURE
            }
        },
        Order::Guard(config) => {
            let Err(error) = run_guard(config);
            let mut text = error.to_string();
            let mut cause = std::error::Error::source(&error);
            while let Some(deeper) = cause {
                text.push_str(&format!(": {deeper}"));
                cause = deeper.source();
            }
            guard::say!("quorate-guard: {text}");
            ExitCode::FAILURE
        }
    }
}

fn parse(mut arguments: impl Iterator<Item = OsString>) -> Result<Order, String> {
    let (mut slot, mut run_dir, mut state_dir) = (None, None, None);
    let (mut kill_ms, mut allow_reboot, mut watchdog) = (300, false, None);
    let (mut cgroup_root, mut namespaces, mut self_test) = (CgroupChoice::Auto, NamespaceChoice::Auto, false);
    while let Some(argument) = arguments.next() {
        let name = argument.to_string_lossy().into_owned();
        let mut value = || arguments.next().ok_or(format!("{name} needs a value after it"));
        match name.as_str() {
            "--slot" => slot = Some(value()?),
            "--run-dir" => run_dir = Some(value()?),
            "--state-dir" => state_dir = Some(value()?),
            "--k-ms" => {
                let text = value()?;
                let number = text.to_str().and_then(|text| text.parse().ok()).filter(|number| *number > 0);
                kill_ms = number.ok_or(format!("--k-ms needs a number of milliseconds above 0, not {text:?}"))?;
            }
            "--allow-reboot" => allow_reboot = true,
            "--watchdog" => watchdog = Some(value()?),
            "--cgroup-root" => {
                let path = value()?;
                cgroup_root = if path == "none" { CgroupChoice::None } else { CgroupChoice::At(path.into()) };
            }
            "--no-namespaces" => namespaces = NamespaceChoice::None,
            "--self-test" | "--with-pause" => self_test = true,
            "--help" | "-h" => return Ok(Order::Print(HELP)),
            "--version" | "-V" => {
                return Ok(Order::Print(concat!("quorate-guard ", env!("CARGO_PKG_VERSION"), "\n")));
            }
            _ => return Err(format!("unknown argument {name:?}")),
        }
    }
    if self_test {
        return Ok(Order::SelfTest { slot });
    }
    let needed = |value: Option<OsString>, name: &str| value.ok_or(format!("{name} is required"));
    Ok(Order::Guard(Config {
        slot: needed(slot, "--slot")?.into(),
        run_dir: needed(run_dir, "--run-dir")?.into(),
        state_dir: needed(state_dir, "--state-dir")?.into(),
        kill_ms,
        allow_reboot,
        watchdog: watchdog.map(Into::into),
        cgroup_root,
        namespaces,
    }))
}
