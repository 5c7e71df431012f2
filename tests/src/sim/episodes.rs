//! Draws the plans in which `harm` looks for damage that breaks no promise of safety. A cluster with groups, a service, a
//! disk and anti-affinity is otherwise quiet, and one thing happens to it at a time, so that every effect has a known cause.

use cluster::{OnQuorumLoss, PowerAction, Profile, Role};

use super::actions::{Action, Ask, Care, Layout, Machine, RunPlan, Timed};
use super::clock::{MS, SECOND, SimTime};
use super::disk::Speed;
use super::disks::AboutDisk;
use super::drains_and_groups::Planned;
use super::net::{Site, Weather};
use super::random::Chance;

/// Time in which the cluster must come to rest after the last deed of an episode.
const REST: u64 = 20 * SECOND;
/// Fewest episodes of a plan, however short a run was asked for.
const EPISODES_MIN: usize = 3;

/// A schedule in the making.
pub(super) struct Script {
    pub chance: Chance,
    pub layout: Layout,
    pub now: SimTime,
    schedule: Vec<Timed>,
}

pub(crate) fn plan(seed: u64, length: u64) -> RunPlan {
    let mut script = Script::new(seed);
    script.workload();
    let mut episodes = 0;
    while episodes < EPISODES_MIN || script.now < length {
        script.episode();
        episodes += 1;
    }
    script.switch_off();
    script.into_plan(seed)
}

fn layout(chance: &mut Chance) -> Layout {
    let nodes = chance.within(2..=4);
    let standby = (nodes > 2 && chance.one_in(3)).then_some(nodes - 1);
    let role = |place| if Some(place) == standby { Role::Standby } else { Role::Active };
    let machine = |place| Machine { member: place < 3, node: (place < nodes).then(|| role(place)), rate_ppm: 0 };
    Layout {
        machines: (0..nodes.max(3)).map(machine).collect(),
        profile: Profile::Default,
        weather: Weather::CALM,
        disk: Speed::NVME,
        snapshot_every: *chance.pick(&[50, 10_000]),
        boot_grace_ms: 60_000,
        brake_quiet_ms: 5 * 60_000,
        clients: 1,
        tick_stretch: 1,
        power_switch: false,
    }
}

impl Script {
    pub fn new(seed: u64) -> Script {
        let mut chance = Chance::new(seed, "episodes");
        let layout = layout(&mut chance);
        Script { chance, layout, now: SECOND, schedule: Vec::new() }
    }

    pub fn into_plan(self, seed: u64) -> RunPlan {
        RunPlan { seed, layout: self.layout, schedule: self.schedule, faults_until: self.now }
    }

    pub fn action(&mut self, action: Action) {
        self.schedule.push(Timed { at: self.now, action });
    }

    pub fn ask(&mut self, ask: Ask) {
        self.action(Action::Ask { client: 0, ask });
        self.now += 100 * MS;
    }

    pub fn rest(&mut self) {
        self.now += REST;
        self.action(Action::Judge);
    }

    /// Most containers prefer the first node, so that its loss or drain hits several at once.
    fn node(&mut self) -> Site {
        if self.chance.one_in(3) { *self.chance.pick(&self.layout.nodes()) } else { Site(1) }
    }

    fn create(&mut self, name: &str) {
        let (memory_mib, preferred) = (self.chance.within(1..=4) * 64, Some(self.node()));
        self.ask(Ask::Create { name: name.into(), memory_mib, policy: OnQuorumLoss::Stop, preferred });
    }

    fn workload(&mut self) {
        let has_service = !self.chance.one_in(3);
        self.ask(Ask::AddNetwork);
        if has_service {
            self.ask(Ask::AddService);
        }
        if self.chance.one_in(4) {
            self.ask(Ask::Disk(AboutDisk::Add));
            ["db-1", "db-2"].into_iter().for_each(|name| self.create(name));
        }
        if self.chance.one_in(4) {
            ["lan-web-1", "lan-web-2"].into_iter().filter(|_| has_service).for_each(|name| self.create(name));
        } else {
            self.groups(if has_service { "lan-web" } else { "front" });
        }
        ["c-2", "c-3", "c-4", "c-6"].into_iter().for_each(|name| self.create(name));
        self.rest();
    }

    fn groups(&mut self, front: &str) {
        let (preferred, failback) = (self.node(), *self.chance.pick(&["prevent", "immediate"]));
        self.ask(Ask::Planned(Planned::AddGroup { preferred, failback: failback.into() }));
        self.ask(Ask::Planned(Planned::AddSecondGroup { preferred, failback: failback.into() }));
        for group in ["a", "b"] {
            let (store, front) = (format!("probed-store-{group}"), format!("{front}-{group}"));
            let optional = self.chance.one_in(2).then(|| (format!("optional-{group}"), &*front));
            for (name, after) in [(store.clone(), ""), (front.clone(), &*store)].into_iter().chain(optional) {
                self.ask(Ask::Planned(Planned::AddMember { name: name.into(), after: after.into(), memory_mib: 64 }));
            }
        }
    }

    fn episode(&mut self) {
        let node = self.node();
        let others: Vec<Site> = self.layout.nodes().into_iter().filter(|it| *it != node).collect();
        match self.chance.below(10) {
            0 => self.all_away(Action::PowerOff, Action::PowerOn),
            1 => self.all_away(Action::Isolate, Action::Rejoin),
            2 | 3 => self.drain(node),
            4 => {
                self.ask(Ask::Care { name: "c-4".into(), care: Care::Hold });
                self.rest();
                self.drain(node);
                self.ask(Ask::Care { name: "c-4".into(), care: Care::Unhold });
            }
            5 | 8 => self.drain_to_returning(node, &others),
            6 => self.drain_to_nowhere(node, &others),
            7 => {
                // The node cannot start the groups that return to it.
                self.ask(Ask::Drain(node));
                self.rest();
                self.action(Action::FailStarts { at: node, length: REST });
                self.ask(Ask::Return(node));
                self.now += REST / 2;
            }
            _ => self.lose(node),
        }
        self.rest();
    }

    /// All machines go away together and come back within seconds, in any order.
    pub fn all_away(&mut self, away: fn(Site) -> Action, back: fn(Site) -> Action) {
        self.layout.sites().collect::<Vec<_>>().into_iter().for_each(|site| self.action(away(site)));
        self.now += self.chance.within(5 * SECOND..=8 * SECOND);
        self.in_any_order(back, 1_500 * MS);
    }

    /// All machines are switched off in order, together or one after another, and on again.
    fn switch_off(&mut self) {
        for at in self.layout.nodes() {
            self.action(Action::SlowStops { at, length: 3 * REST, stop: 1_800 * MS });
        }
        if self.chance.one_in(3) {
            self.ask(Ask::Planned(Planned::ShutDown));
            self.now += self.chance.below(REST / 2);
        }
        let apart = *self.chance.pick(&[10 * MS, SECOND, 10 * SECOND]);
        self.in_any_order(|site| Action::OsShutdown(site, PowerAction::PowerOff), apart);
        self.now += REST;
        self.in_any_order(Action::PowerOn, 4 * SECOND);
        self.now += REST;
        self.rest();
    }

    /// Does `action` to each machine, with pauses below `apart`.
    fn in_any_order(&mut self, action: fn(Site) -> Action, apart: u64) {
        let mut sites: Vec<Site> = self.layout.sites().collect();
        while !sites.is_empty() {
            let site = sites.swap_remove(self.chance.below(sites.len() as u64) as usize);
            self.action(action(site));
            self.now += self.chance.below(apart);
        }
    }

    fn drain(&mut self, node: Site) {
        self.ask(Ask::Drain(node));
        self.rest();
        self.ask(Ask::Return(node));
    }

    /// The only node that can take anything is off when the drain begins.
    fn drain_to_returning(&mut self, node: Site, others: &[Site]) {
        others[1..].iter().for_each(|other| self.ask(Ask::Cordon(*other)));
        self.action(Action::PowerOff(others[0]));
        self.now += 8 * SECOND;
        self.ask(Ask::Drain(node));
        self.now += 2 * SECOND;
        self.action(Action::PowerOn(others[0]));
        self.rest();
        others[1..].iter().for_each(|other| self.ask(Ask::Uncordon(*other)));
        self.ask(Ask::Return(node));
    }

    /// No node can take anything, so the deadline stops it all.
    fn drain_to_nowhere(&mut self, node: Site, others: &[Site]) {
        others.iter().for_each(|other| self.ask(Ask::Cordon(*other)));
        self.action(Action::SlowStops { at: node, length: 5 * SECOND, stop: SECOND });
        self.ask(Ask::Planned(Planned::Drain { at: node, within: SECOND, stops: true }));
        self.rest();
        others.iter().for_each(|other| self.ask(Ask::Uncordon(*other)));
        self.ask(Ask::Return(node));
    }

    /// A machine is off for a while. Now and then its node is removed, and it joins as a new one.
    fn lose(&mut self, node: Site) {
        let is_replaced = self.chance.one_in(2);
        self.action(Action::PowerOff(node));
        self.now += 10 * SECOND;
        if is_replaced {
            self.action(Action::RemoveNode(node));
            self.now += REST;
        }
        self.action(Action::PowerOn(node));
        if is_replaced {
            self.now += SECOND;
            self.action(Action::JoinNode(node));
        }
    }
}
