//! Draws the plan of a seed: a layout, and a schedule of faults and requests. Each kind of fault consists of a few
//! deeds that make sense together. Each seed leaves out whole kinds of faults (Groce et al., "Swarm testing", 2012),
//! because a world in which everything always breaks never gets anywhere.

use std::sync::Arc;

use cluster::{OnQuorumLoss, Profile, Role};

use super::actions::{Action, AgentPoint, Ask, CrashPoint, Layout, Machine, RunPlan, Timed};
use super::clock::{MS, SECOND, SimTime};
use super::disk::Speed;
use super::drains_and_groups::planned_work;
use super::images::late_writes;
use super::jobs::chores;
use super::moves::live_moves;
use super::net::{Site, Weather};
use super::operator::replacements;
use super::operator_schedule::{cares, changes, guards, policies, storages, writes};
use super::random::Chance;
use super::recovery::recoveries;

/// Every seed that is a multiple of this looks for harm in a quiet cluster instead.
const EPISODES_EVERY: u64 = 7;
/// Seeds with this remainder do so for ordinary operation. Their plans have a length of their own.
const OPERATIONS_AT: u64 = 6;

/// Kinds of faults that a seed has switched on.
#[derive(Clone, Copy, Debug, Default)]
struct Swarm {
    power: bool,
    freeze: bool,
    cuts: bool,
    slow: bool,
    weather: bool,
    members: bool,
    crash_points: bool,
    agents: bool,
    disks: bool,
    damage: bool,
    clocks: bool,
    runtime: bool,
    leadership: bool,
    membership: bool,
    operators: bool,
    terms: bool,
    graceful: bool,
    switch: bool,
    clones: bool,
}

impl RunPlan {
    /// Returns the plan of `seed`, with `length` of faults and requests.
    pub fn random(seed: u64, length: u64) -> RunPlan {
        if seed.is_multiple_of(EPISODES_EVERY) {
            return super::episodes::plan(seed, length);
        }
        if seed % EPISODES_EVERY == OPERATIONS_AT && length < LONG {
            return super::operations::plan(seed);
        }
        let mut chance = Chance::new(seed, "swarm");
        let swarm = Swarm::draw(&mut chance);
        let layout = Layout::draw(&mut chance, &swarm, length);
        let mut schedule = Vec::new();
        faults(&mut Chance::new(seed, "faults"), &swarm, &layout, length, &mut schedule);
        work(&mut Chance::new(seed, "work"), &swarm, &layout, length, &mut schedule);
        recoveries(&mut Chance::new(seed, "recovery"), &layout, length, &mut schedule);
        policies(&mut Chance::new(seed, "policies"), &layout, length, &mut schedule);
        cares(&mut Chance::new(seed, "cares"), &layout, length, &mut schedule);
        changes(&mut Chance::new(seed, "changes"), &layout, length, &mut schedule);
        chores(&mut Chance::new(seed, "chores"), &layout, length, &mut schedule);
        planned_work(&mut Chance::new(seed, "planned"), &layout, length, &mut schedule);
        storages(&mut Chance::new(seed, "storages"), &layout, length, &mut schedule);
        writes(&mut Chance::new(seed, "writes"), &layout, length, &mut schedule);
        guards(&mut Chance::new(seed, "guards"), &layout, length, &mut schedule);
        live_moves(&mut Chance::new(seed, "live moves"), &layout, length, &mut schedule);
        late_writes(&mut Chance::new(seed, "late writes"), &layout, length, &mut schedule);
        replacements(&mut Chance::new(seed, "replacements"), &layout, length, &mut schedule);
        super::services::services(&mut Chance::new(seed, "services"), &layout, length, &mut schedule);
        super::disks::disks(&mut Chance::new(seed, "disks"), &layout, length, &mut schedule);
        super::os_shutdown::shutdowns(&mut Chance::new(seed, "shutdowns"), &layout, length, &mut schedule);
        super::externals::site_work(&mut Chance::new(seed, "site"), &layout, length, &mut schedule);
        schedule.sort_by_key(|timed| timed.at);
        RunPlan { seed, layout, schedule, faults_until: length }
    }
}

impl Swarm {
    fn draw(chance: &mut Chance) -> Swarm {
        // One seed in 16 has no faults, and then nothing may go wrong.
        if chance.one_in(16) {
            return Swarm { operators: chance.one_in(2), ..Swarm::default() };
        }
        let mut on = |of: u64| chance.below(of) == 0;
        Swarm {
            power: on(2),
            freeze: on(4),
            cuts: on(2),
            slow: on(4),
            weather: on(3),
            members: on(2),
            crash_points: on(3),
            agents: on(2),
            disks: on(4),
            damage: on(6),
            clocks: on(3),
            runtime: on(4),
            leadership: on(3),
            membership: on(5),
            operators: on(2),
            terms: on(4),
            graceful: on(5),
            switch: on(6),
            clones: on(8),
        }
    }
}

impl Layout {
    fn draw(chance: &mut Chance, swarm: &Swarm, length: u64) -> Layout {
        let members = *chance.pick(&[3, 3, 3, 3, 5]);
        let nodes = chance.within(3..=5) as usize;
        // Members run on the machines of the first nodes. Often one has a machine of its own.
        let alone = usize::from(chance.one_in(2));
        let machines = nodes.max(members) + alone;
        let epsilon = 4_900i64;
        let machines = (0..machines)
            .map(|place| Machine {
                member: place < members - alone || place == machines - 1 && alone == 1,
                node: (place < nodes)
                    .then(|| if place == nodes - 1 && chance.one_in(2) { Role::Standby } else { Role::Active }),
                rate_ppm: if !swarm.clocks {
                    0
                } else if chance.one_in(2) {
                    *chance.pick(&[-epsilon, epsilon])
                } else {
                    chance.below(2 * epsilon as u64 + 1) as i64 - epsilon
                },
            })
            .collect();
        let weather = if swarm.weather {
            Weather {
                delay_min: MS / 5,
                delay_max: *chance.pick(&[MS, 5 * MS, 20 * MS]),
                loss_ppm: *chance.pick(&[0, 1_000, 20_000]),
                duplicate_ppm: *chance.pick(&[0, 1_000, 20_000]),
                straggle_ppm: *chance.pick(&[0, 500, 5_000]),
                straggle_max: *chance.pick(&[SECOND, 4 * SECOND, 60 * SECOND]),
            }
        } else {
            Weather::CALM
        };
        Layout {
            machines,
            // Long leases show best what differing clocks can cause.
            profile: match swarm.clocks && chance.one_in(4) {
                true => Profile::Relaxed,
                false if length < LONG => *chance.pick(&[Profile::Fast, Profile::Default, Profile::Default]),
                // Faults that show only after a long time show with slower profiles as well, in fewer steps.
                false => *chance.pick(&[
                    Profile::Fast,
                    Profile::Default,
                    Profile::Default,
                    Profile::Default,
                    Profile::Relaxed,
                    Profile::Relaxed,
                ]),
            },
            weather,
            disk: *chance.pick(&[Speed::NVME, Speed::SATA]),
            // The last value takes no snapshot in two minutes, and few in an hour, when there is much to write.
            snapshot_every: *chance.pick(if length < LONG { &[20, 60, 2_000] } else { &[100, 300, 2_000] }),
            boot_grace_ms: *chance.pick(&[0, 5_000]),
            brake_quiet_ms: 8_000,
            clients: chance.within(2..=4) as u32,
            // Hours with fine ticks show nothing that minutes do not.
            tick_stretch: *chance.pick(if length < LONG { &[1, 2, 4, 4] } else { &[2, 4, 4, 4] }),
            power_switch: swarm.switch,
        }
    }
}

/// Length from which a run counts as long. Its state then remembers thousands of decisions.
pub(crate) const LONG: u64 = 600 * SECOND;
/// Faults and requests are this many times rarer in long runs. Minutes already show their combinations.
const QUIET: u64 = 8;
/// Average time between two faults.
const FAULT_EVERY: u64 = 4 * SECOND;

fn faults(chance: &mut Chance, swarm: &Swarm, layout: &Layout, length: u64, schedule: &mut Vec<Timed>) {
    let kinds: Vec<Kind> = Kind::ALL.iter().copied().filter(|kind| kind.is_on(swarm)).collect();
    if kinds.is_empty() {
        return;
    }
    // Long runs have quiet times in between, because some effects show only then.
    let rest = if length < LONG { 1 } else { QUIET };
    let every = rest * *chance.pick(&[FAULT_EVERY / 2, FAULT_EVERY, 3 * FAULT_EVERY]);
    let (members, nodes) = (layout.members(), layout.nodes());
    let sites: Vec<Site> = layout.sites().collect();
    let mut at = 3 * SECOND;
    loop {
        at += chance.below(2 * every) + MS;
        if at >= length {
            if swarm.leadership {
                refused_at_last(chance, length, &nodes, &members, schedule);
            }
            return;
        }
        let (site, other) = (*chance.pick(&sites), *chance.pick(&sites));
        let (member, node) = (*chance.pick(&members), *chance.pick(&nodes));
        let short = chance.within(50 * MS..=2 * SECOND);
        let long = chance.within(SECOND..=15 * SECOND);
        let mut add = |at: SimTime, action: Action| schedule.push(Timed { at, action });
        match chance.pick(&kinds) {
            Kind::Power if chance.one_in(8) => {
                // Everything loses its power at once. Members return first, and some nodes only much later.
                for site in &sites {
                    let members_first = if members.contains(site) { chance.below(SECOND) } else { long };
                    add(at, Action::PowerOff(*site));
                    add(at + short + members_first, Action::PowerOn(*site));
                }
            }
            Kind::Power => {
                add(at, Action::PowerOff(site));
                if chance.one_in(4) {
                    add(at + chance.within(SECOND..=3 * SECOND), Action::ConfirmDown(site));
                }
                add(at + long, Action::PowerOn(site));
            }
            Kind::Freeze => {
                add(at, if chance.one_in(4) { Action::Suspend(site) } else { Action::Freeze(site) });
                add(at + if chance.one_in(3) { long } else { short }, Action::Thaw(site));
            }
            Kind::Cut => {
                // Now and then longer than a leader may go without hearing a node that others hear.
                let long = if chance.one_in(3) { 2 * long } else { long };
                add(at, Action::Cut(site, other));
                add(at + long, Action::Mend(site, other));
            }
            Kind::Isolate => {
                add(at, Action::Isolate(site));
                add(at + long, Action::Rejoin(site));
            }
            Kind::Flap => {
                for beat in 0..chance.within(2..=6) {
                    add(at + beat * short, Action::Isolate(site));
                    add(at + beat * short + short / 2, Action::Rejoin(site));
                }
            }
            Kind::Split => {
                let half: Vec<Site> = sites.iter().copied().filter(|_| chance.one_in(2)).collect();
                for one in &half {
                    for two in sites.iter().filter(|two| !half.contains(two)) {
                        add(at, Action::Cut(*one, *two));
                        add(at, Action::Cut(*two, *one));
                        add(at + long, Action::Mend(*one, *two));
                        add(at + long, Action::Mend(*two, *one));
                    }
                }
            }
            Kind::Slow => {
                add(at, Action::Slow(site, other, short));
                add(at + long, Action::Mend(site, other));
            }
            Kind::Reset => add(at, Action::ResetStreams(site)),
            Kind::StopClock => {
                add(at, Action::StopClock(site));
                add(at + if chance.one_in(3) { long } else { short }, Action::Thaw(site));
            }
            Kind::Wall => add(at, Action::Wall { at: site, ms: chance.below(7_200_001) as i64 - 3_600_000 }),
            Kind::FullDisk => add(at, Action::FullDisk { at: member, length: long }),
            Kind::Snapshots => {
                // A member falls behind, and the snapshot that should help it is slow, breaks off, or is wrong.
                let from = *chance.pick(&members);
                add(at, Action::KillMember { at: member, down: long });
                add(at, Action::BreakSnapshots { at: from, length: 2 * long });
                add(at + long, Action::Slow(from, member, short));
                add(at + 2 * long, Action::Mend(from, member));
            }
            Kind::LyingStarts => add(at, Action::LyingStarts { at: node, length: long }),
            Kind::Clone => {
                for beat in 0..chance.within(1..=12) {
                    add(at + beat * short / 2, Action::Clone(node));
                }
            }
            Kind::Echo => {
                add(at, Action::Echo(node));
                add(at + short, Action::Echo(node));
            }
            Kind::Divided => {
                // The membership changes and loses a member at the same time.
                add(at, Action::RemoveMember(member));
                for other in sites.iter().filter(|other| **other != site) {
                    let after = chance.below(SECOND);
                    if chance.one_in(2) {
                        add(at + after, Action::Cut(site, *other));
                        add(at + after, Action::Cut(*other, site));
                    }
                }
                add(at + long, Action::Rejoin(site));
            }
            Kind::KillMember => add(at, Action::KillMember { at: member, down: short }),
            Kind::Amnesia => {
                // Most members forget their acknowledgements just when a node falls silent.
                add(at, Action::Isolate(node));
                for member in &members {
                    let (later, down) = (chance.below(SECOND), chance.below(200 * MS));
                    if !chance.one_in(4) {
                        add(at + later, Action::KillMember { at: *member, down });
                    }
                }
                add(at + long, Action::Rejoin(node));
            }
            Kind::PauseMember => {
                add(at, Action::PauseMember(member));
                add(at + if chance.one_in(3) { long } else { short }, Action::ResumeMember(member));
            }
            Kind::CrashPoint => {
                use CrashPoint::*;
                let point = *chance.pick(&[BeforePersist, AfterPersist, BeforeSend, BeforeApplied, BeforeAnswer]);
                let (after, power) = (chance.below(40) as u32, chance.one_in(3));
                add(at, Action::CrashMember { at: member, point, after, power });
                add(at + long, Action::PowerOn(member));
            }
            Kind::KillAgent => {
                let down = if chance.one_in(4) { long } else { short };
                // Half of the agents die in the middle of something. The point depends on the time, so that no random
                // number is drawn and everything else stays as it was.
                let (point, after) = (AgentPoint::ALL[(at / 2 % 5) as usize], (at / 10 % 30) as u32);
                add(
                    at,
                    match at % 2 {
                        0 => Action::CrashAgent { at: node, point, after, down },
                        _ => Action::KillAgent { at: node, down },
                    },
                );
            }
            Kind::PauseAgent => {
                add(at, Action::PauseAgent(node));
                add(at + if chance.one_in(2) { long } else { short }, Action::ResumeAgent(node));
            }
            Kind::KillGuard => add(at, Action::KillGuard { at: node, down: short }),
            Kind::KillNode => add(at, Action::KillNode { at: node, down: short }),
            Kind::StallDisk => add(at, Action::StallDisk { at: member, length: *chance.pick(&[short, short, long]) }),
            Kind::FailSync => add(at, Action::FailSync(member)),
            Kind::Wipe => add(at, Action::WipeDisk(member)),
            Kind::Rot => add(at, Action::RotDisk { at: member, place: chance.draw() }),
            Kind::Replay => add(at, Action::Replay(node)),
            Kind::Rate => add(at, Action::Rate { at: site, ppm: chance.below(9_001) as i64 - 4_500 }),
            Kind::SlowStops => add(at, Action::SlowStops { at: node, length: long, stop: long }),
            Kind::HangKills => {
                // An operator moves a container that cannot be ended.
                add(at, Action::HangKills { at: node, length: 2 * long });
                for number in 1..=4 {
                    let ask = Ask::Move { name: format!("c-{number}").into(), to: None };
                    add(at + short, Action::Ask { client: 0, ask });
                }
            }
            Kind::FailStarts => add(at, Action::FailStarts { at: node, length: short }),
            Kind::Exit if chance.one_in(4) => {
                // The incarnation ends while no member leads, and its agent ends before it could tell anybody.
                for member in &members {
                    add(at, Action::KillMember { at: *member, down: 2 * SECOND });
                }
                add(at + 200 * MS, Action::Exit { at: node, code: 1 });
                add(at + 600 * MS, Action::KillAgent { at: node, down: 100 * MS });
            }
            Kind::Exit => {
                // Once, or so often that it is not started any more.
                let times = if chance.one_in(2) { 1 } else { chance.within(8..=24) };
                for time in 0..times {
                    add(at + time * 500 * MS, Action::Exit { at: node, code: chance.below(3) as i32 });
                }
            }
            Kind::Transfer if chance.one_in(3) => {
                let gone = if chance.one_in(2) { Gone::Paused(short) } else { Gone::Dead(short) };
                refused_transfer(at, node, member, gone, schedule);
            }
            Kind::Transfer => add(at, Action::TransferLeader(chance.one_in(2).then_some(member))),
            Kind::Membership => {
                add(at, Action::RemoveMember(member));
                add(at + short, Action::AddMember(member));
            }
            Kind::Leave => {
                add(at, Action::Leave(node));
                add(at + long, Action::PowerOff(node));
                add(at + long + short, Action::PowerOn(node));
            }
        }
    }
}

/// A node falls silent, and whenever something should be decided about it, leadership is about to move to a dead
/// member. The next leader would repair what is forgotten by that, so this comes last and the leader stays.
fn refused_at_last(chance: &mut Chance, length: u64, nodes: &[Site], members: &[Site], schedule: &mut Vec<Timed>) {
    let (node, to) = (*chance.pick(nodes), *chance.pick(members));
    let begins = length.saturating_sub(8 * SECOND);
    schedule.push(Timed { at: begins, action: Action::PowerOff(node) });
    let mut at = begins + SECOND + chance.below(SECOND);
    while at + SECOND < length {
        refused_transfer(at, node, to, Gone::Dead(SECOND / 2), schedule);
        at += SECOND + chance.below(SECOND);
    }
}

/// Leadership is about to move to a member that is `gone` for a while, and there is something to decide.
fn refused_transfer(at: SimTime, node: Site, to: Site, gone: Gone, schedule: &mut Vec<Timed>) {
    let mut add = |after: u64, action: Action| schedule.push(Timed { at: at + after, action });
    add(0, Action::Exit { at: node, code: 1 });
    match gone {
        Gone::Paused(length) => {
            add(60 * MS, Action::PauseMember(to));
            add(61 * MS + length, Action::ResumeMember(to));
        }
        Gone::Dead(down) => add(60 * MS, Action::KillMember { at: to, down }),
    }
    add(61 * MS, Action::TransferLeader(Some(to)));
}

/// How a member is gone, and for how long. A paused member hears afterwards that it should lead; a dead one never does.
enum Gone {
    Paused(u64),
    Dead(u64),
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Power,
    Freeze,
    Cut,
    Isolate,
    Flap,
    Split,
    Slow,
    Reset,
    KillMember,
    Amnesia,
    PauseMember,
    CrashPoint,
    KillAgent,
    PauseAgent,
    KillGuard,
    KillNode,
    StallDisk,
    FailSync,
    Wipe,
    Rot,
    Replay,
    Rate,
    SlowStops,
    HangKills,
    FailStarts,
    Exit,
    Transfer,
    Membership,
    Leave,
    StopClock,
    Wall,
    FullDisk,
    Snapshots,
    LyingStarts,
    Clone,
    Echo,
    Divided,
}

impl Kind {
    const ALL: [Kind; 37] = [
        Kind::Power,
        Kind::Freeze,
        Kind::Cut,
        Kind::Isolate,
        Kind::Flap,
        Kind::Split,
        Kind::Slow,
        Kind::Reset,
        Kind::KillMember,
        Kind::Amnesia,
        Kind::PauseMember,
        Kind::CrashPoint,
        Kind::KillAgent,
        Kind::PauseAgent,
        Kind::KillGuard,
        Kind::KillNode,
        Kind::StallDisk,
        Kind::FailSync,
        Kind::Wipe,
        Kind::Rot,
        Kind::Replay,
        Kind::Rate,
        Kind::SlowStops,
        Kind::HangKills,
        Kind::FailStarts,
        Kind::Exit,
        Kind::Transfer,
        Kind::Membership,
        Kind::Leave,
        Kind::StopClock,
        Kind::Wall,
        Kind::FullDisk,
        Kind::Snapshots,
        Kind::LyingStarts,
        Kind::Clone,
        Kind::Echo,
        Kind::Divided,
    ];

    fn is_on(self, swarm: &Swarm) -> bool {
        match self {
            Kind::Power => swarm.power,
            Kind::Freeze | Kind::StopClock => swarm.freeze,
            Kind::Cut | Kind::Isolate | Kind::Flap | Kind::Split => swarm.cuts,
            Kind::Slow | Kind::Reset | Kind::Replay | Kind::Echo => swarm.slow,
            Kind::Clone => swarm.clones,
            Kind::KillMember | Kind::Amnesia | Kind::PauseMember => swarm.members,
            Kind::CrashPoint => swarm.crash_points,
            Kind::KillAgent | Kind::PauseAgent | Kind::KillGuard | Kind::KillNode => swarm.agents,
            Kind::StallDisk | Kind::FailSync | Kind::FullDisk | Kind::Snapshots => swarm.disks,
            Kind::Wipe | Kind::Rot => swarm.damage,
            Kind::Rate | Kind::Wall => swarm.clocks,
            Kind::SlowStops | Kind::HangKills | Kind::FailStarts | Kind::LyingStarts | Kind::Exit => swarm.runtime,
            Kind::Transfer => swarm.leadership,
            Kind::Membership | Kind::Divided => swarm.membership,
            Kind::Leave => swarm.graceful,
        }
    }
}

fn work(chance: &mut Chance, swarm: &Swarm, layout: &Layout, length: u64, schedule: &mut Vec<Timed>) {
    let nodes = layout.nodes();
    let names: Vec<Arc<str>> = (1..=chance.within(4..=9)).map(|number| Arc::from(format!("c-{number}"))).collect();
    let mut add = |at: SimTime, client: u32, ask: Ask| schedule.push(Timed { at, action: Action::Ask { client, ask } });
    for (place, name) in names.iter().enumerate() {
        let policy = if chance.one_in(8) { OnQuorumLoss::Keep } else { OnQuorumLoss::Stop };
        let preferred = chance.one_in(3).then(|| *chance.pick(&nodes));
        let memory_mib = chance.within(1..=4) * 256;
        let at = SECOND + place as u64 * 20 * MS;
        add(at, 0, Ask::Create { name: name.clone(), memory_mib, policy, preferred });
    }
    let rest = if length < LONG { 1 } else { QUIET };
    let every = rest * *chance.pick(&[200 * MS, SECOND, 3 * SECOND]);
    let mut at = 2 * SECOND;
    let mut count = 0u64;
    loop {
        at += chance.below(2 * every) + MS;
        if at >= length {
            return;
        }
        count += 1;
        let client = chance.below(u64::from(layout.clients)) as u32;
        let (name, node) = (chance.pick(&names).clone(), *chance.pick(&nodes));
        // Now and then all clients read while one writes.
        if chance.one_in(8) {
            for client in 0..layout.clients {
                add(at + chance.below(5 * MS), client, Ask::Look { name: name.clone(), stale: false });
            }
        }
        let ask = match chance.below(if swarm.operators { 31 } else { 18 }) {
            14..=16 => Ask::Look { name, stale: false },
            17 => Ask::Look { name, stale: true },
            0..=7 => Ask::Annotate { name, key: format!("k{}", count % 5).into(), value: count.to_string().into() },
            8..=9 => Ask::Read,
            10 => Ask::Stop(name),
            11..=12 => Ask::Start(name),
            13 => Ask::Restart(name),
            18..=19 => Ask::Move { name, to: chance.one_in(2).then_some(node) },
            20 => Ask::Cordon(node),
            21..=22 => Ask::Uncordon(node),
            23 if chance.one_in(3) => Ask::Maintain(node),
            23 => Ask::Drain(node),
            24..=25 => Ask::Return(node),
            26 => Ask::SetRole(node, if chance.one_in(3) { Role::Standby } else { Role::Active }),
            27 => Ask::Delete(name),
            28 => Ask::Create { name, memory_mib: 256, policy: OnQuorumLoss::Stop, preferred: None },
            29 => Ask::Fence(node),
            _ if swarm.terms => Ask::SetProfile(*chance.pick(&[Profile::Fast, Profile::Default])),
            _ => Ask::ReleaseBrake,
        };
        add(at, client, ask);
    }
}
