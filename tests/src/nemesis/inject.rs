//! Carries out one fault on a cluster that is well, holds it, and undoes it. Returns when it happened, how long it
//! lasted, and what class F1 does not protect from it. Every fault is undone before the function returns, whatever
//! happened in between.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use super::faults::{Act, Action, Cell, Host, MEMBERS, Victim, name};
use super::hosts::Hosts;
use super::net::{self, Relay};
use super::recorder::now_ns;

/// Pause between two kills of leaders.
const NEXT_LEADER: Duration = Duration::from_secs(5);
const LEADER_KILLS: usize = 3;

/// How one fault went.
#[derive(Debug, Default)]
pub struct Went {
    /// Packets that the network rules matched.
    pub packets: u64,
    /// Nodes that nobody could stop. Class F1 promises nothing about them.
    pub exposed: Vec<Host>,
    /// When the cluster was left to itself again.
    pub undone_ns: u64,
    /// Why this machine cannot cause the fault.
    pub not_run: Option<String>,
    /// The cluster's message if it refused an order.
    pub refused: Option<String>,
}

/// Everything that a fault needs besides machines.
pub struct Stage<'a> {
    pub hosts: &'a mut Hosts,
    pub seed: u64,
    /// How long a cut or a stop is held: longer than a lease and a failover last.
    pub hold: Duration,
    /// Returns whether everything runs and writes on nodes where it did not run before `since_ns`.
    pub moved: &'a dyn Fn(&Hosts, Host, u64) -> bool,
    /// Returns the names of the containers that run on the node now.
    pub on: &'a dyn Fn(Host) -> Vec<String>,
    pub ended: &'a dyn Fn() -> bool,
}

impl Stage<'_> {
    /// Holds the fault for `time`, or less if the run is to end.
    fn hold(&self, time: Duration) {
        let until = Instant::now() + time;
        while Instant::now() < until && !(self.ended)() {
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until everything that ran on `host` runs elsewhere, or `time` is over. Holds as usual where nothing ran.
    fn until_moved(&self, host: Host, since_ns: u64, time: Duration) {
        if (self.on)(host).is_empty() {
            return self.hold(self.hold);
        }
        let until = Instant::now() + time;
        while Instant::now() < until && !(self.moved)(self.hosts, host, since_ns) {
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub fn act(&mut self, action: &Action) -> std::io::Result<Went> {
        let mut went = Went::default();
        match action {
            Action::Split(cell) => self.net(|| net::split(*cell, cell.others()))?,
            Action::OneWay { from, to } => self.net(|| net::cut(*from, *to))?,
            Action::HalfOpen { one, other } => self.net(|| net::half_open(*one, *other))?,
            Action::Loss(percent) => self.net(|| net::lose(*percent))?,
            Action::Duplicate(percent) => self.net(|| net::duplicate(*percent))?,
            Action::Delay { host, ms } => {
                let relay = Relay::start(*host, *ms, self.seed)?;
                // The first packet may pass before the relay is in its way.
                let felt = net::way_there_and_back(*host).max(net::way_there_and_back(*host));
                self.hold(self.hold);
                relay.stop()?;
                if felt < Duration::from_millis(2 * ms) {
                    return Err(std::io::Error::other(format!("{} is delayed by {felt:?} only", name(*host))));
                }
            }
            Action::Signals { node, agent, guard, member, to_member } => {
                self.signals(*node, [("quorate-agent", *agent), ("quorate-guard", *guard)], *member, *to_member);
            }
            Action::Freeze { node, whole } => {
                self.freeze(*node, *whole);
                self.hold(self.hold);
                self.hosts.thaw(*node);
                went.exposed = vec![*node];
            }
            Action::FreezeFenced { node, whole } => went.refused = self.freeze_and_fence(*node, *whole),
            Action::Power { host } => {
                self.power_off(*host);
                self.until_moved(*host, now_ns(), self.hold * 3);
                self.hosts.power_on(*host);
            }
            Action::PowerWithLeader { node } => {
                let leader = self.hosts.leader();
                self.power_off(*node);
                leader.inspect(|leader| self.hosts.power_off(*leader));
                self.until_moved(*node, now_ns(), self.hold * 3);
                leader.inspect(|leader| self.hosts.power_on(*leader));
                self.hosts.power_on(*node);
            }
            Action::WallClock { host } => self.wall_clock(*host)?,
            Action::FullDisk => {
                self.hosts.give_disk()?;
                self.hold(self.hold);
                self.hosts.fill_disk()?;
                self.hold(self.hold);
                self.hosts.free_disk()?;
            }
            Action::Starve { host } => match self.hosts.starve(*host) {
                Ok(_) => {
                    self.hold(self.hold);
                    self.hosts.feed();
                }
                Err(error) => {
                    crate::processes::not_run("nemesis, a starved machine", &error.to_string());
                    went.not_run = Some(error.to_string());
                }
            },
            Action::LeaderKills => {
                for _ in 0..LEADER_KILLS {
                    if let Some(leader) = self.hosts.leader() {
                        self.hosts.signal(leader, "quorated", Signal::KILL);
                    }
                    self.hold(NEXT_LEADER);
                }
            }
            Action::Membership { first, apart } => {
                for member in MEMBERS.iter().cycle().skip_while(|member| *member != first).take(MEMBERS.len()) {
                    let refused = self.replace_apart(*member, *apart, &mut went.packets)?;
                    if refused.is_some() || (self.ended)() {
                        went.refused = refused;
                        break;
                    }
                }
            }
            Action::KillApply { pauses_ms } => {
                for pause in pauses_ms {
                    self.hold(Duration::from_millis(*pause));
                    let victim = MEMBERS[(*pause % 3) as usize];
                    self.hosts.signal(victim, "quorated", Signal::KILL);
                }
            }
            Action::KillStart { node, what, after_ms } => self.kill_start(*node, *what, *after_ms),
        }
        went.packets += net::heal()?;
        went.undone_ns = now_ns();
        Ok(went)
    }

    fn net(&self, fault: impl FnOnce() -> std::io::Result<()>) -> std::io::Result<()> {
        fault()?;
        self.hold(self.hold);
        Ok(())
    }

    /// Replaces a member while two members do not reach each other. Returns what the cluster said if it refused.
    fn replace_apart(
        &mut self,
        member: Host,
        (one, other): (Host, Host),
        packets: &mut u64,
    ) -> std::io::Result<Option<String>> {
        net::split(Cell::of(&[one]), Cell::of(&[other]))?;
        // The cut is mended half-way: a change that waits for it must then go on by itself.
        let (began, mut is_cut) = (Instant::now(), true);
        let (hold, limit) = (self.hold, self.hold * 8);
        let replaced = self.hosts.replace_member(member, || {
            if is_cut && began.elapsed() > hold {
                is_cut = false;
                *packets += net::heal().unwrap_or(0);
            }
            std::thread::sleep(Duration::from_millis(100));
            began.elapsed() < limit
        });
        *packets += net::heal()?;
        Ok(replaced.err())
    }

    fn signals(&self, node: Host, services: [(&str, Act); 2], member: Host, to_member: Act) {
        let all = services.map(|(program, act)| (node, program, act)).into_iter();
        let all: Vec<(Host, &str, Act)> = all.chain([(member, "quorated", to_member)]).collect();
        // Processes are stopped before others are killed, so that none can see another one die and react.
        let mut stopped = Vec::new();
        for (host, program, act) in &all {
            let found = self.hosts.lab.services(&name(*host), program);
            let Some(pid) = found.first().copied() else { continue };
            if *act == Act::Stop {
                self.hosts.lab.signal(pid, Signal::STOP);
                stopped.push(pid);
            }
        }
        for (host, program, act) in &all {
            if *act == Act::Kill {
                self.hosts.signal(*host, program, Signal::KILL);
            }
        }
        self.hold(self.hold);
        stopped.into_iter().for_each(|pid| self.hosts.lab.signal(pid, Signal::CONT));
    }

    fn freeze(&self, node: Host, whole: bool) {
        match whole {
            true => self.hosts.lab.dev("pause", &[&name(node)]),
            false => ["quorate-agent", "quorate-guard"].into_iter().for_each(|program| {
                self.hosts.signal(node, program, Signal::STOP);
            }),
        }
    }

    /// Cuts the power. Where time alone proves nothing (class F0), it then confirms that the machine is off, as an
    /// operator would.
    fn power_off(&self, host: Host) {
        let node = if MEMBERS.contains(&host) { None } else { self.hosts.node(host) };
        self.hosts.power_off(host);
        if let Some(node) = node.filter(|node| node["fencingClass"] == "FENCING_CLASS_F0") {
            self.confirm_down(host, &node["incarnation"]);
        }
    }

    fn confirm_down(&self, node: Host, incarnation: &serde_json::Value) -> Option<String> {
        let path = format!("/v1/nodes/{}:confirmDown", name(node));
        self.hosts.order("POST", &path, json!({"incarnation": incarnation, "reason": "its power was cut"})).err()
    }

    /// Acts as an operator with a power switch: cuts the power of the frozen machine, and only then confirms that it is
    /// down.
    fn freeze_and_fence(&self, node: Host, whole: bool) -> Option<String> {
        let since = now_ns();
        let incarnation = self.hosts.node(node).map(|it| it["incarnation"].clone()).unwrap_or_default();
        self.freeze(node, whole);
        self.hosts.power_off(node);
        let refused = self.confirm_down(node, &incarnation);
        self.until_moved(node, since, self.hold * 3);
        self.hosts.power_on(node);
        refused
    }

    fn wall_clock(&mut self, host: Host) -> std::io::Result<()> {
        self.power_off(host);
        let clock = self.hosts.power_on_with_clock(host)?;
        let program = if MEMBERS.contains(&host) { "quorated" } else { "quorate-agent" };
        crate::processes::until_so("the clock is seen", || clock.is_seen_by(self.hosts, host, program));
        for hours in [1, -1, 0] {
            self.hold(self.hold / 2);
            clock.jump(hours)?;
        }
        Ok(())
    }

    fn kill_start(&self, node: Host, what: Victim, after_ms: u64) {
        let since = now_ns();
        for container in (self.on)(node) {
            let _ = self.hosts.order("POST", &format!("/v1/containers/{container}:restart"), json!({}));
        }
        self.hold(Duration::from_millis(after_ms));
        match what {
            Victim::Agent => {
                self.hosts.signal(node, "quorate-agent", Signal::KILL);
            }
            Victim::Guard => {
                self.hosts.signal(node, "quorate-guard", Signal::KILL);
            }
            Victim::Machine => {
                self.power_off(node);
                self.until_moved(node, since, self.hold * 3);
                self.hosts.power_on(node);
            }
        }
    }
}
