//! Stands for the machine of a node: a state folder, an agent that may be stopped and started, and the guard and
//! containers that outlive it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal};
use serde_json::{Value, json};

use super::cluster::die_with_test;
use super::{Programs, until, until_so};

pub struct Machine {
    pub name: String,
    /// The version that the agent's next start runs. A guard that watches already stays.
    pub programs: Programs,
    home: PathBuf,
    state_dir: PathBuf,
    run_dir: PathBuf,
    agent: Option<Child>,
}

impl Machine {
    /// `reply` is the answer to the join.
    pub(super) fn new(name: &str, folder: &Path, reply: &Value) -> Machine {
        let home = folder.join(name);
        fs::create_dir_all(home.join("state")).expect("a state folder");
        let node: u64 = reply["node"].as_str().and_then(|id| id[1..].parse().ok()).expect("an id as n3");
        let identity = json!({
            "cluster": reply["clusterId"],
            "generation": super::cluster::number(&reply["generation"]),
            "node": node,
            "name": name,
            "secret": reply["secret"],
            "members": reply["members"],
        });
        fs::write(home.join("state/identity.json"), identity.to_string()).expect("an identity");
        let state_dir = home.join("state");
        let run_dir = state_dir.join("run");
        Machine { name: name.to_owned(), programs: Programs::default(), home, state_dir, run_dir, agent: None }
    }

    /// A machine whose agent has a state folder that came from elsewhere. Logs and sockets are kept in `home`, which must
    /// be there.
    pub fn of_folder(name: &str, state_dir: PathBuf, home: PathBuf) -> Machine {
        let run_dir = home.join("run");
        Machine { name: name.to_owned(), programs: Programs::default(), home, state_dir, run_dir, agent: None }
    }

    pub fn state_dir(&self) -> PathBuf {
        self.state_dir.clone()
    }

    fn run_dir(&self) -> PathBuf {
        self.run_dir.clone()
    }

    /// Starts the agent, with the process runtime unless `more` names another. A later option overrides an earlier one.
    #[track_caller]
    pub fn start(&mut self, more: &[&str], environment: &[(&str, &str)]) {
        assert!(self.agent.is_none(), "the agent of {} runs already", self.name);
        let log = File::options().create(true).append(true).open(self.home.join("agent.log")).expect("a log");
        let mut command = Command::new(self.programs.path("quorate-agent"));
        command.arg("run").arg("--state-dir").arg(&self.state_dir).arg("--run-dir").arg(&self.run_dir);
        command.args(["--cpu-millis", "2000", "--memory-bytes", "1073741824"]);
        if !more.contains(&"--runtime") {
            command.args(["--runtime", "process"]);
        }
        // Each agent runs in its own folder, so that `/proc/self/cwd` leads to another place on each machine.
        command.args(more).envs(environment.iter().copied()).current_dir(&self.home).stdin(Stdio::null());
        command.stdout(log.try_clone().expect("a log")).stderr(log);
        die_with_test(&mut command);
        self.agent = Some(command.spawn().expect("the agent starts"));
    }

    pub fn log(&self) -> String {
        super::read_log(&self.home.join("agent.log"))
    }

    pub fn signal_agent(&self, signal: Signal) {
        let agent = self.agent.as_ref().expect("the agent runs");
        rustix::process::kill_process(Pid::from_child(agent), signal).expect("a child");
    }

    /// Kills the agent alone, without a goodbye (SIGKILL).
    pub fn kill_agent(&mut self) {
        let mut agent = self.agent.take().expect("the agent runs");
        agent.kill().expect("a child");
        agent.wait().expect("a child");
    }

    /// Ends the agent as a service manager does; its containers go on.
    #[track_caller]
    pub fn stop_agent(&mut self) {
        self.signal_agent(Signal::TERM);
        assert_eq!(self.wait_agent(), Some(0), "{}", self.log());
    }

    /// Returns the exit code of an agent that ends by itself.
    #[track_caller]
    pub fn wait_agent(&mut self) -> Option<i32> {
        let mut agent = self.agent.take().expect("the agent runs");
        until(&format!("the agent of {} ends", self.name), || agent.try_wait().expect("a child")).code()
    }

    pub fn guard(&self) -> Option<Pid> {
        let text = fs::read_to_string(self.run_dir().join("guard.pid")).ok()?;
        let pid: i32 = text.trim().parse().ok()?;
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
        (name.trim() == "quorate-guard").then(|| Pid::from_raw(pid)).flatten()
    }

    /// Kills agent and guard together, so that only the kernel can end the containers.
    pub fn kill_agent_and_guard(&mut self) {
        let guard = self.guard().expect("a guard watches");
        // The agent is stopped first, so that neither sees the other die.
        self.signal_agent(Signal::STOP);
        rustix::process::kill_process(guard, Signal::KILL).expect("the guard is there");
        self.kill_agent();
    }

    /// Kills everything on the machine at once. The arguments of the guard's processes name this machine, and their
    /// namespaces end everything inside.
    pub fn cut_power(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            let _ = agent.kill();
            let _ = agent.wait();
        }
        let folder = self.run_dir().into_os_string().into_encoded_bytes();
        let ours = |words: &[&[u8]]| words.contains(&folder.as_slice());
        until_so(&format!("nothing of {} lives", self.name), || kill_all(processes(ours)));
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.cut_power();
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<&str> = log.lines().rev().take(15).collect();
            eprintln!("{}, its last words:\n{}", self.name, tail.into_iter().rev().collect::<Vec<_>>().join("\n"));
            eprintln!("{}", fs::read_to_string(self.run_dir().join("guard.log")).unwrap_or_default());
        }
        // The slot lies in shared memory and is removed with the machine.
        let _ = fs::read_link(self.run_dir().join("slot")).map(fs::remove_file);
        guard::cgroup::remove_default_root(&self.run_dir());
    }
}

/// Kills the processes. Returns whether there were none.
pub(super) fn kill_all(pids: Vec<i32>) -> bool {
    for pid in pids.iter().filter_map(|pid| Pid::from_raw(*pid)) {
        let _ = rustix::process::kill_process(pid, Signal::KILL);
    }
    pids.is_empty()
}

/// Returns the pids of the processes whose arguments are `wanted`. Zombies have no arguments.
pub(super) fn processes(wanted: impl Fn(&[&[u8]]) -> bool) -> Vec<i32> {
    let entries = fs::read_dir("/proc").expect("/proc").flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let fits = |pid: &i32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let words: Vec<&[u8]> = line.split(|byte| *byte == 0).filter(|word| !word.is_empty()).collect();
        !words.is_empty() && wanted(&words)
    };
    pids.filter(fits).collect()
}
