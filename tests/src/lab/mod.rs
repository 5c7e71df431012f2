//! The lab: a cluster whose members and nodes are separate hosts of one machine (network, pid and mount namespaces),
//! with real OCI containers, driven by `quoratectl` alone. Each test gets its own namespaces (see `namespaces`), which end
//! with it.
//!
//! The hosts share one kernel, so the lab cannot show torn writes, differing clocks or separate page caches.

pub mod history;
pub mod moves;
pub mod outside;
pub mod balanced;
mod disks;
pub mod power;
pub mod small;
pub mod namespaces;

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use crate::processes::{program, until, until_so};
use history::{History, Life};

pub const NODES: u8 = 5;
/// Longest time from a power loss to the decision in the default profile, as the table in `docs/reference/guarantees.md` has it.
pub const DECISION: Duration = Duration::from_millis(3_700);
/// Lease plus time to the kill in the default profile. No container of a silent node lives longer.
pub const LEASE_AND_KILL: Duration = Duration::from_millis(3_300);
/// W of the default profile.
pub const WAIT: Duration = Duration::from_millis(3_540);
/// Limit from a power loss to a container that runs elsewhere: the decision, and a second for the start.
pub const FAILOVER: Duration = DECISION.saturating_add(Duration::from_secs(1));

/// A running cluster with three member hosts and several node hosts.
pub struct Lab {
    pub dir: PathBuf,
    /// The process that keeps the network namespace of the bridges.
    pub switch: i64,
    runtime: &'static str,
    nodes: u8,
    /// Number of machines without a node, which come first.
    without_node: u8,
}

/// A container, as the cluster sees it.
#[derive(Clone, Debug)]
pub struct Container {
    pub name: String,
    /// Digits alone, as volumes are named.
    pub id: String,
    /// Empty if no node runs it.
    pub node: String,
    pub epoch: u64,
    pub running: bool,
}

/// A node, as the cluster sees it.
#[derive(Clone, Debug)]
pub struct Node {
    pub health: String,
    pub incarnation: u64,
    pub class: String,
}

/// A process of a container. The start time tells it from a later process with the same number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    pub pid: i32,
    pub started: u64,
}

fn numbered(name: &str, count: usize) -> Vec<String> {
    (1..=count).map(|at| format!("{name}-{at}")).collect()
}

/// Returns the boot-time clock, which the containers' lines carry.
pub fn now_ns() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

impl Lab {
    /// Starts a cluster in the empty folder `dir`. Fails unless all nodes have the fencing class `class`.
    pub fn up(dir: &Path, runtime: &'static str, nodes: u8, profile: &str, class: &str) -> Lab {
        let lab = Lab { dir: dir.to_owned(), switch: 0, runtime, nodes, without_node: 3 };
        lab.start(&["--nodes", &nodes.to_string(), "--profile", profile], class)
    }

    /// Starts two nodes that are also members, `node-1` beside `member-1` and `node-2` beside `member-2`, and a witness,
    /// `member-3`.
    pub fn up_with_witness(dir: &Path, runtime: &'static str, profile: &str) -> Lab {
        let lab = Lab { dir: dir.to_owned(), switch: 0, runtime, nodes: 2, without_node: 0 };
        lab.start(&["--witness", "--profile", profile], "F1")
    }

    /// Starts three members and three nodes, with encryption and accounts.
    pub fn up_encrypted(dir: &Path, runtime: &'static str) -> Lab {
        let lab = Lab { dir: dir.to_owned(), switch: 0, runtime, nodes: 3, without_node: 3 };
        lab.start(&["--secure", "--nodes", "3", "--profile", "relaxed"], "F1")
    }

    fn start(mut self, layout: &[&str], class: &str) -> Lab {
        let lab = &mut self;
        lab.dev("up", &[&["--net", "--runtime", lab.runtime], layout].concat());
        let text = fs::read(lab.dir.join("dev.json")).expect("a playground");
        let known: Value = serde_json::from_slice(&text).expect("JSON");
        lab.switch = known["net"]["switch"].as_i64().expect("a network of its own");
        for node in lab.nodes() {
            assert_eq!(node.class, format!("FENCING_CLASS_{class}"), "the story is about what that class promises");
        }
        // A recorder that moved live would go on writing its old epoch.
        if namespaces::tool("criu") {
            lab.ctl(&["cluster", "settings", "--prefer-live", "off"]);
        }
        self
    }

    /// Destroys every machine with its disks, and the storage `shared`. Returns a new cluster of three nodes in their place.
    pub fn replace(&self) -> Lab {
        self.dev("down", &[]);
        let _ = fs::remove_dir_all(&self.dir);
        fs::create_dir(&self.dir).expect("nothing is left of the old cluster");
        Lab::up(&self.dir, self.runtime, 3, "relaxed", "F1")
    }

    /// Runs `quoratectl dev VERB …` on this playground.
    #[track_caller]
    pub fn dev(&self, verb: &str, words: &[&str]) {
        self.dev_with(verb, words, &[]);
    }

    /// Does the same with more variables in the environment, which the started processes inherit.
    #[track_caller]
    pub fn dev_with(&self, verb: &str, words: &[&str], environment: &[(&str, &str)]) {
        let mut command = Command::new(program("quoratectl"));
        command.args(["dev", verb, "--dir"]).arg(&self.dir).args(words).envs(environment.iter().copied());
        let out = command.stdin(Stdio::null()).output().expect("quoratectl runs");
        let said = String::from_utf8_lossy(&out.stderr);
        assert!(out.status.success(), "dev {verb} {words:?}: {said}");
    }

    /// Runs `quoratectl …` inside the playground's network and returns its answer.
    pub fn try_ctl(&self, words: &[&str]) -> Result<Value, String> {
        let said = self.say(&[&["-o", "json"], words].concat())?;
        Ok(serde_json::from_str(&said).unwrap_or(Value::Null))
    }

    /// Runs a program in `container` and returns its output.
    pub fn inside(&self, container: &str, command: &[&str]) -> Result<String, String> {
        self.say(&[&["container", "exec", container, "--"], command].concat())
    }

    /// Runs `quoratectl …` and returns its text for people.
    pub fn say(&self, words: &[&str]) -> Result<String, String> {
        let out = self.client(words).stdin(Stdio::null()).output().expect("nsenter runs");
        match out.status.success() {
            true => Ok(String::from_utf8_lossy(&out.stdout).into_owned()),
            false => Err(format!("quoratectl {words:?}: {}", String::from_utf8_lossy(&out.stderr))),
        }
    }

    /// Returns the command `quoratectl …`, to be run inside the playground's network.
    pub fn client(&self, words: &[&str]) -> Command {
        let servers = (1..=3).map(|member| format!("10.77.0.{member}:7440")).collect::<Vec<_>>().join(",");
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.switch)).arg(program("quoratectl"));
        command.args(["--server", &servers]).args(words);
        let known: Option<Value> =
            fs::read(self.dir.join("dev.json")).ok().and_then(|it| serde_json::from_slice(&it).ok());
        command.envs(
            known.unwrap_or_default()["token"].as_str().filter(|it| !it.is_empty()).map(|it| ("QUORATE_TOKEN", it)),
        );
        command
    }

    #[track_caller]
    pub fn ctl(&self, words: &[&str]) -> Value {
        self.try_ctl(words).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Creates `count` containers that prefer `node`, named `name` and a number, and waits until all of them run and
    /// write.
    #[track_caller]
    pub fn run_on(&self, node: &str, name: &str, count: usize) -> Vec<String> {
        self.run_from("demo", node, name, count)
    }

    /// Does the same with another template that holds the recorder.
    #[track_caller]
    pub fn run_from(&self, template: &str, node: &str, name: &str, count: usize) -> Vec<String> {
        self.run_layered(template, &[], node, name, count)
    }

    /// Does the same with application templates on top.
    #[track_caller]
    pub fn run_layered(&self, template: &str, apps: &[&str], node: &str, name: &str, count: usize) -> Vec<String> {
        let names = numbered(name, count);
        self.create_layered(template, apps, "shared", node, &names);
        self.await_running_on(node, &names);
        names
    }

    /// Does the same for many containers, which ask for little and write less often.
    #[track_caller]
    pub fn run_small(&self, node: &str, name: &str, count: usize) -> Vec<String> {
        let names = numbered(name, count);
        let small = json!({"resources": {"cpuMillis": "10", "memoryBytes": (32u64 << 20).to_string()},
            "environment": {"WITNESS_EVERY_MS": "200"}});
        self.create("demo", "shared", node, &names, &small);
        self.await_running_on(node, &names);
        names
    }

    /// Creates containers that are never started.
    #[track_caller]
    pub fn create_idle(&self, names: &[String]) {
        let item = |name: &String| {
            let resources = json!({"cpuMillis": "10", "memoryBytes": (1u64 << 20).to_string()});
            let command = ["/bin/recorder", "--with", "some", "arguments", "as", "containers", "have", "them"];
            json!({"desired": "DESIRED_STATE_STOPPED", "spec": {"name": name, "template": "demo", "storage": "shared",
                "command": command, "resources": resources}})
        };
        self.create_all(&names[0], names.iter().map(item).collect());
    }

    #[track_caller]
    fn create_all(&self, file: &str, items: Vec<Value>) {
        let file = self.dir.join(format!("{file}.json"));
        fs::write(&file, json!({ "items": items }).to_string()).expect("a file");
        self.ctl(&["container", "batch-create", &file.display().to_string()]);
    }

    #[track_caller]
    fn await_running_on(&self, node: &str, names: &[String]) {
        let count = names.len();
        until_so(&format!("{count} containers run on {node}"), || {
            let all = self.containers(names);
            all.iter().all(|it| it.running && it.node == node && self.writes_since(it, 0))
        });
    }

    /// Creates containers of these names that run the recorder and prefer `node`.
    #[track_caller]
    pub fn create_on(&self, template: &str, storage: &str, node: &str, names: &[String]) {
        self.create_layered(template, &[], storage, node, names);
    }

    #[track_caller]
    fn create_layered(&self, template: &str, apps: &[&str], storage: &str, node: &str, names: &[String]) {
        self.create(template, storage, node, names, &json!({"applicationTemplates": apps}));
    }

    /// Does the same; `more` overrides fields of their specs.
    #[track_caller]
    fn create(&self, template: &str, storage: &str, node: &str, names: &[String], more: &Value) {
        let item = |name: &String| {
            let mut spec = json!({
                "name": name, "template": template, "storage": storage,
                "command": [program("quoratectl").canonicalize().expect("a program"), "dev", "recorder"],
                "resources": {"cpuMillis": "100", "memoryBytes": (64u64 << 20).to_string()},
                "preferredOwners": [{"nodes": [node]}],
                "stopGraceMs": "2000",
            });
            let more = more.as_object().into_iter().flatten().map(|(key, value)| (key.clone(), value.clone()));
            spec.as_object_mut().expect("an object").extend(more);
            json!({"desired": "DESIRED_STATE_RUNNING", "spec": spec})
        };
        self.create_all(&names[0], names.iter().map(item).collect());
    }

    /// Makes the machines' public bridge a network for containers, `lan`, and one for IPv6, `six`.
    #[track_caller]
    pub fn add_networks(&self) {
        let lan = "network add lan --subnet 10.78.0.0/24 --bridge public --pool 10.78.0.100-10.78.0.199 --gateway 10.78.0.254";
        let six = "network add six --subnet fd00:78::/64 --bridge public --pool fd00:78::1:0-fd00:78::1:ffff";
        [lan, six].iter().for_each(|line| drop(self.ctl(&line.split(' ').collect::<Vec<_>>())));
    }

    /// Runs a recorder that answers HTTP. Returns its addresses, in the order of its networks.
    #[track_caller]
    pub fn run_web(&self, name: &str, node: &str, more: &[&str]) -> Vec<IpAddr> {
        self.web("run", name, node, more);
        self.addresses_of(name)
    }

    /// Creates another one without waiting for it, because it may never run.
    #[track_caller]
    pub fn want_web(&self, name: &str, node: &str, more: &[&str]) {
        self.web("create", name, node, more);
        self.ctl(&["container", "start", name]);
    }

    #[track_caller]
    fn web(&self, verb: &str, name: &str, node: &str, more: &[&str]) {
        let program = program("quoratectl").canonicalize().expect("a program").display().to_string();
        let spec = "--template demo --storage shared --memory 64MiB --cpu 100m --stop-grace 2s --env WITNESS_PORT=80";
        let spec: Vec<&str> = spec.split(' ').chain(["--preferred-owner", node]).collect();
        self.ctl(&[&["container", verb, name][..], &spec, more, &["--", &program, "dev", "recorder"]].concat());
    }

    /// Gives `address`, with its prefix, to a machine outside of the cluster.
    #[track_caller]
    pub fn take_address(&self, address: &str) {
        // While the kernel checks an IPv6 address for duplicates, sockets get the link-local one.
        let at_once = address.contains(':').then_some("nodad");
        self.outside(&[&["addr", "add", address, "dev", "public"], at_once.as_slice()].concat());
    }

    /// Takes `address` away from the outside. Nothing that is sent there is answered any more.
    #[track_caller]
    pub fn leave_address(&self, address: &str) {
        self.outside(&["addr", "del", address, "dev", "public"]);
    }

    /// Runs `ip` in the network namespace that the machines are plugged into.
    #[track_caller]
    pub fn outside(&self, words: &[&str]) {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.switch)).arg("ip").args(words);
        assert!(command.status().expect("nsenter runs").success(), "ip {}", words.join(" "));
    }

    /// Returns the address of `node` that outsiders reach.
    pub fn public_address(&self, node: &str) -> IpAddr {
        let machine = self.machine_of(node);
        let number = machine.rsplit('-').next().unwrap_or_default();
        format!("10.78.0.{number}").parse().expect("machines are numbered")
    }

    #[track_caller]
    pub fn addresses_of(&self, name: &str) -> Vec<IpAddr> {
        let reply = self.ctl(&["container", "show", name]);
        let addresses = reply["container"]["addresses"].as_array().unwrap_or_else(|| panic!("no addresses in {reply}"));
        let address = |it: &Value| it["address"].as_str()?.parse().ok();
        addresses.iter().map(|it| address(it).unwrap_or_else(|| panic!("no address in {it}"))).collect()
    }

    /// Returns the containers of these names, as the cluster sees them now.
    #[track_caller]
    pub fn containers(&self, names: &[String]) -> Vec<Container> {
        let reply = until("the cluster lists its containers", || self.try_ctl(&["container", "list"]).ok());
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let all = reply["containers"].as_array().cloned().unwrap_or_default();
        let all = all.iter().map(|it| Container {
            name: text(&it["spec"]["name"]),
            id: text(&it["id"]).trim_start_matches('c').to_owned(),
            node: text(&it["assignment"]["node"]),
            epoch: text(&it["assignment"]["epoch"]).parse().unwrap_or_default(),
            running: it["state"] == "CONTAINER_STATE_RUNNING",
        });
        let found: Vec<Container> = all.filter(|it| names.contains(&it.name)).collect();
        assert_eq!(found.len(), names.len(), "containers vanished");
        found
    }

    pub fn nodes(&self) -> Vec<Node> {
        (1..=self.nodes).map(|at| self.node(&format!("node-{at}"))).collect()
    }

    #[track_caller]
    pub fn node(&self, name: &str) -> Node {
        let reply = until("the cluster lists its nodes", || self.try_ctl(&["node", "list"]).ok());
        let nodes = reply["nodes"].as_array().cloned().unwrap_or_default();
        let node = nodes.iter().find(|it| it["name"] == name).unwrap_or_else(|| panic!("no {name} in {reply}"));
        let word = |key: &str| node[key].as_str().unwrap_or_default().to_owned();
        Node {
            health: word("health"),
            incarnation: word("incarnation").parse().unwrap_or_default(),
            class: word("fencingClass"),
        }
    }

    /// Returns the name of the member that leads.
    pub fn leader(&self) -> String {
        until("a member leads", || {
            let status = self.try_ctl(&["cluster", "status"]).ok()?;
            let members = status["members"].as_array()?;
            let leader = members.iter().find(|it| it["id"] == status["leader"])?;
            leader["name"].as_str().map(str::to_owned)
        })
    }

    /// Returns how often `node` has ever registered.
    #[track_caller]
    pub fn registrations(&self, node: &str) -> usize {
        let reply = self.ctl(&["events", "--node", node, "--kind", "node-registered"]);
        reply["events"].as_array().unwrap_or_else(|| panic!("no events in {reply}")).len()
    }

    /// Returns all events about nodes being fenced.
    #[track_caller]
    pub fn fencings(&self) -> Vec<String> {
        let reply = self.ctl(&["events", "--kind", "fencing-begun,node-fenced"]);
        let events = reply["events"].as_array().cloned().unwrap_or_else(|| panic!("no events in {reply}"));
        events.iter().map(|event| event["text"].as_str().unwrap_or_default().to_owned()).collect()
    }

    /// Returns what the container wrote about itself.
    pub fn history(&self, container: &Container) -> History {
        let file = self.dir.join("shared/containers").join(&container.id).join("witness.log");
        History::parse(&fs::read_to_string(file).unwrap_or_default())
    }

    /// Returns whether the container's newest line is younger than `since_ns` and comes from the epoch and node that
    /// the cluster names.
    pub fn writes_since(&self, container: &Container, since_ns: u64) -> bool {
        let history = self.history(container);
        history.latest().is_some_and(|life| {
            life.last_ns > since_ns && life.runner.epoch == container.epoch && life.runner.node == container.node
        })
    }

    /// Waits until all of them run on another node than `lost` and have written there after `since_ns`.
    #[track_caller]
    pub fn await_elsewhere(&self, names: &[String], lost: &str, since_ns: u64) -> Vec<Container> {
        let what = format!("{} containers of {lost} run elsewhere", names.len());
        until(&what, || {
            let all = self.containers(names);
            let back = |it: &Container| it.running && it.node != lost && self.writes_since(it, since_ns);
            all.iter().all(back).then_some(all)
        })
    }

    /// Waits until all of them have written at or after `at_ns`, on whatever node.
    #[track_caller]
    pub fn await_writing_at(&self, names: &[String], at_ns: u64) {
        until_so("containers go on writing", || {
            now_ns() > at_ns && self.containers(names).iter().all(|it| self.writes_since(it, at_ns))
        });
    }

    #[track_caller]
    pub fn await_health(&self, node: &str, health: &str) {
        let wanted = format!("NODE_HEALTH_{health}");
        until_so(&format!("{node} is {health}"), || self.node(node).health == wanted);
    }

    /// Checks the promise: none of these containers ever ran twice, and each runs now, once, where the cluster says.
    #[track_caller]
    pub fn assert_single_runner(&self, names: &[String]) {
        self.await_writing_at(names, now_ns());
        for container in self.containers(names) {
            let faults: Vec<String> = self.history(&container).faults.iter().map(ToString::to_string).collect();
            assert!(faults.is_empty(), "{}: {}", container.name, faults.join("; "));
        }
    }

    /// Returns, for each container, the life that ended and the one after it.
    #[track_caller]
    pub fn last_two_lives(&self, containers: &[Container]) -> Vec<(Life, Life)> {
        let two = |container: &Container| match self.history(container).lives.as_slice() {
            [.., before, after] => (before.clone(), after.clone()),
            lives => panic!("{} has not two lives: {lives:?}", container.name),
        };
        containers.iter().map(two).collect()
    }

    /// Returns the playground's name of the machine that hosts `name`.
    pub fn machine_of(&self, name: &str) -> String {
        let number = |prefix: &str| name.strip_prefix(prefix).and_then(|rest| rest.parse::<u32>().ok());
        let at = number("member-")
            .or(number("node-").map(|at| at + u32::from(self.without_node)))
            .expect("a member or a node");
        format!("machine-{at}")
    }

    /// Returns the container processes that run on `node` now, whatever the cluster knows.
    pub fn recorders_on(&self, node: &str) -> Vec<Process> {
        let says = format!("QUORATE_NODE={node}\0");
        let is_one = |pid: &i32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            line.ends_with(b"\0recorder\0") && contains(&environment, says.as_bytes())
        };
        let known = |pid: i32| Some(Process { pid, started: started(pid)? });
        pids().into_iter().filter(is_one).filter_map(known).collect()
    }

    /// Returns the pid of the guard of `node`, as seen from here.
    #[track_caller]
    pub fn guard_of(&self, node: &str) -> i32 {
        // The inits that the guard started have its command line. The oldest process is the guard itself.
        *self.services(node, "quorate-guard").first().unwrap_or_else(|| panic!("{node} has no guard"))
    }

    /// Returns the processes of that program on the machine that hosts `name`, as seen from here, oldest first.
    pub fn services(&self, name: &str, program: &str) -> Vec<i32> {
        let home = format!("{}/{}/", self.dir.display(), self.machine_of(name));
        let own = format!("/{program}");
        let is_one = |pid: &i32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let first = line.split(|byte| *byte == 0).next().unwrap_or_default();
            first.ends_with(own.as_bytes()) && contains(&line, home.as_bytes())
        };
        let mut found: Vec<i32> = pids().into_iter().filter(is_one).collect();
        found.sort_by_key(|pid| started(*pid));
        found
    }

    /// Sends a signal. A process that has ended in the meantime is no error.
    pub fn signal(&self, pid: i32, signal: Signal) {
        let _ = kill_process(Pid::from_raw(pid).expect("a process"), signal);
    }

    /// Returns the cgroups of that incarnation of `node` that still exist, in any hierarchy.
    pub fn cgroups_of(&self, node: &str, incarnation: u64) -> Vec<PathBuf> {
        let homes = namespaces::cgroups(&self.dir.join(self.machine_of(node)));
        homes.into_iter().map(|home| home.join(format!("i{incarnation}"))).filter(|tree| tree.exists()).collect()
    }

    /// Returns what is still mounted at or below the agent's folder of `node`, for any process.
    pub fn mounts_of(&self, node: &str) -> Vec<String> {
        let home = format!(" {}/{}/", self.dir.display(), self.machine_of(node));
        let lines = |pid: i32| fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
        let mut found: Vec<String> = pids()
            .into_iter()
            .flat_map(|pid| {
                let table = lines(pid);
                table.lines().filter(|line| line.contains(&home)).map(str::to_owned).collect::<Vec<_>>()
            })
            .collect();
        found.dedup();
        found
    }

    pub fn runtime(&self) -> &str {
        self.runtime
    }

    /// Returns the ends of the logs, for the message of a failed test.
    fn log_tails(&self) -> String {
        let mut text = String::new();
        for machine in 1..=u32::from(self.without_node + self.nodes).max(3) {
            for log in ["member.log", "agent.log", "machine.log"] {
                let path = self.dir.join(format!("machine-{machine}")).join(log);
                let lines = fs::read_to_string(&path).unwrap_or_default();
                let tail: Vec<&str> = lines.lines().rev().take(6).collect();
                for line in tail.iter().rev() {
                    text += &format!("\n  machine-{machine} {log}: {line}");
                }
            }
        }
        text
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the last words of every machine:{}", self.log_tails());
        }
        let mut command = Command::new(program("quoratectl"));
        command.args(["dev", "down", "--dir"]).arg(&self.dir).stdin(Stdio::null()).stdout(Stdio::null());
        // The end of the namespaces removes whatever is left after this, and the test that made them checks that.
        let _ = command.status();
    }
}

/// Formats the median and the largest, in milliseconds.
pub fn figures(mut spans_ns: Vec<u64>) -> String {
    spans_ns.sort_unstable();
    let at = |index: usize| spans_ns.get(index).copied().unwrap_or_default() / 1_000_000;
    format!("p50 {} ms, max {} ms of {}", at(spans_ns.len() / 2), at(spans_ns.len().saturating_sub(1)), spans_ns.len())
}

pub fn longest(spans_ns: &[u64]) -> Duration {
    Duration::from_nanos(spans_ns.iter().copied().max().unwrap_or_default())
}

pub fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

pub fn pids() -> Vec<i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Returns the clock ticks from boot to the start of the process; `None` when it is gone or a zombie.
fn started(pid: i32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    (fields.first() != Some(&"Z")).then(|| fields.get(19)?.parse().ok())?
}
