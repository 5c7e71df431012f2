//! Measures how often a healthy node is fenced by mistake while nothing really breaks and machines only stall as busy
//! ones do: a disk that syncs nothing for half a second, a processor that is taken away nine tenths of the time, a
//! process or machine that stands still for a second. Counts the stalls, the fenced nodes, and the guards that acted.

use std::sync::Arc;

use cluster::{OnQuorumLoss, Profile, Role};

use super::actions::{Action, Ask, Layout, Machine, RunPlan, Timed};
use super::clock::{MS, SECOND};
use super::disk::Speed;
use super::net::Weather;
use super::random::Chance;
use super::run::run;
use super::transcript::Transcript;

pub const HOUR: u64 = 3_600 * SECOND;
/// Average time between two stalls.
const STALL_EVERY: u64 = 6 * SECOND;
const PAUSE: u64 = SECOND;
const DISK_STALL: u64 = SECOND / 2;

/// The result of some hours of stalls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FalseFencing {
    pub simulated: u64,
    pub stalls: u64,
    /// How often `Fencing` was begun against a healthy node.
    pub fenced: u64,
    /// Guards that ended containers.
    pub latched: u64,
    pub brakes: u64,
    /// Changes of leader, which should harm nobody.
    pub leaders: u64,
    pub broken: Vec<String>,
}

impl FalseFencing {
    pub fn add(&mut self, other: FalseFencing) {
        self.simulated += other.simulated;
        self.stalls += other.stalls;
        self.fenced += other.fenced;
        self.latched += other.latched;
        self.brakes += other.brakes;
        self.leaders += other.leaders;
        self.broken.extend(other.broken);
    }
}

/// Simulates one hour with five nodes, and three members on the machines of the first nodes.
pub fn hour(seed: u64, profile: Profile) -> FalseFencing {
    let plan = plan(seed, profile, HOUR);
    let outcome = run(&plan, Transcript::default());
    let event = |kind: &str| outcome.events.get(kind).copied().unwrap_or(0);
    let stalls = plan.schedule.iter().filter(|timed| stalls(&timed.action)).count() as u64;
    FalseFencing {
        simulated: outcome.simulated,
        stalls,
        fenced: event("fencing-begun"),
        latched: outcome.counts.transitions.get("guard latched").copied().unwrap_or(0),
        brakes: event("brake-tripped"),
        leaders: outcome.leaders.saturating_sub(1),
        broken: outcome.violation.iter().map(|violation| format!("seed {seed}: {violation}")).collect(),
    }
}

fn stalls(action: &Action) -> bool {
    matches!(action, Action::StallDisk { .. } | Action::Freeze(_) | Action::PauseMember(_) | Action::PauseAgent(_))
}

/// Returns the hour as a plan, so that one that fences a node can be replayed.
pub fn plan(seed: u64, profile: Profile, length: u64) -> RunPlan {
    let machine = |member| Machine { member, node: Some(Role::Active), rate_ppm: 0 };
    let layout = Layout {
        machines: [true, true, true, false, false].map(machine).to_vec(),
        profile,
        weather: Weather { delay_max: 5 * MS, loss_ppm: 100, ..Weather::CALM },
        disk: Speed::SATA,
        snapshot_every: 1_000,
        boot_grace_ms: 0,
        brake_quiet_ms: 60_000,
        clients: 2,
        tick_stretch: 1,
        power_switch: false,
    };
    let mut chance = Chance::new(seed, "doubt");
    let mut schedule = Vec::new();
    let mut add = |at: u64, action: Action| schedule.push(Timed { at, action });
    for number in 1..=6 {
        let name: Arc<str> = format!("c-{number}").into();
        let ask = Ask::Create { name, memory_mib: 256, policy: OnQuorumLoss::Stop, preferred: None };
        add(3 * SECOND, Action::Ask { client: 0, ask });
    }
    let mut at = 10 * SECOND;
    while at < length - 20 * SECOND {
        let name: Arc<str> = format!("c-{}", chance.within(1..=6)).into();
        let ask = Ask::Annotate { name, key: "k".into(), value: at.to_string().into() };
        add(at, Action::Ask { client: 1, ask });
        at += chance.below(2 * STALL_EVERY);
        let (site, member) = (*chance.pick(&layout.nodes()), *chance.pick(&layout.members()));
        match chance.below(5) {
            0 => add(at, Action::StallDisk { at: member, length: DISK_STALL }),
            1 => {
                add(at, Action::Freeze(site));
                add(at + PAUSE, Action::Thaw(site));
            }
            2 => {
                add(at, Action::PauseMember(member));
                add(at + PAUSE, Action::ResumeMember(member));
            }
            3 => {
                add(at, Action::PauseAgent(site));
                add(at + PAUSE, Action::ResumeAgent(site));
            }
            // Starved for some seconds: other machines take 90 ms of every 100.
            _ => {
                for turn in 0..chance.within(10..=50) {
                    add(at + turn * 100 * MS, Action::Freeze(site));
                    add(at + turn * 100 * MS + 90 * MS, Action::Thaw(site));
                }
            }
        }
    }
    schedule.sort_by_key(|timed| timed.at);
    RunPlan { seed, layout, schedule, faults_until: length }
}
