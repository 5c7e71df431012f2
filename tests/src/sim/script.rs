//! Runs stories: text files with a cluster, timed steps, claims about the result, and the transcript to expect. Returns
//! the transcript of the run, or the claim that does not hold. `VERBS` lists the steps. Targets are `n2`, `m1`,
//! `machine 3`, `clients`, or a role such as `leader`. Only the network and the disks draw random numbers, from the
//! story's seed.

use std::fmt::Write;
use std::sync::Arc;

use cluster::{OnQuorumLoss, Profile, Role};

use super::actions::{Action, Ask, Care, Layout, Machine, RunPlan};
use super::clock::{MS, SECOND, SimTime};
use super::disk::Speed;
use super::disks::AboutDisk;
use super::drains_and_groups::Planned;
use super::externals::ExternalsAsk;
use super::jobs::Chore;
use super::moves::Criu;
use super::net::{Site, Weather};
use super::programs::Trouble;
use super::transcript::{Show, Stamp, Transcript};
use super::world::World;

/// Steps of a story, one on each line. They are also the help for a line that cannot be read.
pub const VERBS: &str = "\
members N | nodes N | standby nK | alone mK | spare N | power-switch | profile NAME | seed N | show KIND… | hide TEXT
at T VERB …   with VERB one of
  create NAME [memory MIB] [keep|pause] [prefer nK] | start, stop, delete, restart NAME | apply NAME memory MIB [restart] | move NAME [to nK]
  snapshot, restore, remove-snapshot, clone, clone-snapshot, export NAME
  annotate NAME KEY=VALUE | policy NAME stop|keep | look NAME [stale] | cordon, uncordon, drain, maintain, return nK | role nK active|standby | profile NAME | read
  group, second-group prefer nK failback WHEN | member NAME MIB [after CONDITION] (…-b is in the second group, optional… is optional)
  start-group, stop-group | move-group [to nK]
  drain nK within T pause|stop | reboot nK within T | shut-down, resume (the cluster) | os-poweroff, os-reboot TARGET
  add-network (`lan`: a container called lan-… has an address there) | add-service (`web`: its members are called lan-web-…)
  add-disk (`data`: its members are called db-…) | move-disk [to NAME] | free-disk, snapshot-disk, restore-disk
  power-off, power-on, freeze, suspend, thaw, isolate, rejoin TARGET | cut, mend TARGET TARGET | slow TARGET TARGET T
  kill-member, pause-member, resume-member mK | kill-agent, pause-agent, resume-agent nK | kill-guard, kill-node nK
  stall-disk mK T | wipe-disk mK | rot-disk mK | slow-stops nK T T | hang-kills nK T | fail-starts nK T | lose-storage, forget-writes, lose-network nK T | exit nK CODE
  update (of all nodes, with reboots) | crashes NAME nK (soon after each start there)
  refuse-late-writes nK | prefer-live | rebalance | allow-rebalancing | rehearse NAME | criu nK works|cannot-receive|refuses|crashes|is-slow|is-unconfirmed|cannot-restore|fails-late
  transfer-leader [mK] | add-member machine K | remove-member mK | leave, remove-node, join-node, confirm-down nK | replay nK | heal
  judge (the cluster is at rest, and unharmed by the steps since the last `judge`)
  expect NAME runs on nK | expect NAME runs nowhere | expect NAME has no place | expect leader mK | expect well
until T
some TEXT | never TEXT   about the lines of the transcript
---           and then the expected transcript";

/// A story as it is written.
pub struct Story {
    layout: Layout,
    seed: u64,
    shown: Vec<Show>,
    hidden: Vec<String>,
    steps: Vec<(SimTime, Vec<String>)>,
    until: SimTime,
    claims: Vec<(bool, String)>,
    /// Everything above the transcript, as written.
    pub head: String,
    pub expected: String,
}

impl Story {
    /// Errs with the line that cannot be read and why.
    pub fn parse(text: &str) -> Result<Story, String> {
        let (head, expected) = text.split_once("\n---\n").unwrap_or((text.trim_end(), ""));
        if !head.starts_with("# ") {
            return Err("a story begins with what it shows and why that matters, in lines with #".to_owned());
        }
        let mut story = Story::blank(head, expected);
        let (mut members, mut nodes, mut spare) = (3, 3, 0);
        let (mut alone, mut standby) = (Vec::new(), Vec::new());
        for line in head.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let words: Vec<&str> = line.split_whitespace().collect();
            let read = match words.as_slice() {
                ["members", count] => number(count).map(|count| members = count as usize),
                ["nodes", count] => number(count).map(|count| nodes = count as usize),
                ["spare", count] => number(count).map(|count| spare = count as usize),
                ["standby", node] => numbered('n', node).map(|node| standby.push(node as usize)),
                ["alone", member] => numbered('m', member).map(|member| alone.push(member as usize)),
                ["power-switch"] => {
                    story.layout.power_switch = true;
                    Ok(())
                }
                ["profile", name] => profile(name).map(|profile| story.layout.profile = profile),
                ["seed", seed] => number(seed).map(|seed| story.seed = seed),
                ["show", kinds @ ..] => kinds
                    .iter()
                    .map(|kind| show(kind))
                    .collect::<Result<Vec<_>, _>>()
                    .map(|kinds| story.shown.extend(kinds)),
                ["hide", ..] => {
                    story.hidden.push(line[5..].to_owned());
                    Ok(())
                }
                ["some", ..] => {
                    story.claims.push((true, line[5..].to_owned()));
                    Ok(())
                }
                ["never", ..] => {
                    story.claims.push((false, line[6..].to_owned()));
                    Ok(())
                }
                ["until", time] => span(time).map(|time| story.until = time),
                ["at", time, verb @ ..] => span(time).map(|time| {
                    story.steps.push((time, verb.iter().map(|word| (*word).to_owned()).collect()));
                }),
                _ => Err("no such line".to_owned()),
            };
            read.map_err(|problem| format!("{line:?}: {problem}; a story may say:\n{VERBS}"))?;
        }
        if story.steps.windows(2).any(|pair| pair[0].0 > pair[1].0) {
            return Err("the steps of a story stand in the order of their times".to_owned());
        }
        story.layout.machines = machines(members, nodes, spare, &alone, &standby);
        Ok(story)
    }

    fn blank(head: &str, expected: &str) -> Story {
        Story {
            layout: Layout {
                machines: Vec::new(),
                profile: Profile::Default,
                weather: Weather::CALM,
                disk: Speed::NVME,
                snapshot_every: 10_000,
                boot_grace_ms: 60_000,
                brake_quiet_ms: 5 * 60_000,
                clients: 1,
                tick_stretch: 1,
                power_switch: false,
            },
            seed: 1,
            shown: vec![Show::Actions, Show::Events, Show::Runs, Show::Guards, Show::Leaders],
            hidden: Vec::new(),
            steps: Vec::new(),
            until: 30 * SECOND,
            claims: Vec::new(),
            head: head.to_owned(),
            expected: expected.to_owned(),
        }
    }

    /// Returns the transcript. Errs with the transcript so far and the claim or invariant that does not hold.
    pub fn run(&self) -> Result<String, String> {
        let plan =
            RunPlan { seed: self.seed, layout: self.layout.clone(), schedule: Vec::new(), faults_until: self.until };
        let mut world = World::new(&plan, Transcript::of(&self.shown));
        let mut wrong = None;
        for (time, words) in &self.steps {
            world.run(*time);
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            if let Err(problem) = step(&mut world, &words) {
                wrong = Some(format!("at {} s, {}: {problem}", Stamp(*time), words.join(" ")));
                break;
            }
        }
        if wrong.is_none() {
            world.run(self.until);
            let now = world.now;
            for violation in cluster::invariants::check(&world.newest) {
                world.checks.violate(now, "State", violation.to_string());
            }
        }
        let text = self.text(&world);
        let wrong = world.checks.first.as_ref().map(ToString::to_string).or(wrong).or_else(|| self.broken_claim(&text));
        match wrong {
            Some(wrong) => Err(format!("{text}\n{wrong}")),
            None => Ok(text),
        }
    }

    fn broken_claim(&self, text: &str) -> Option<String> {
        let broken = |(some, what): &&(bool, String)| text.contains(what.as_str()) != *some;
        let (some, what) = self.claims.iter().find(broken)?;
        Some(if *some { format!("no line says {what:?}") } else { format!("some line says {what:?}") })
    }

    fn text(&self, world: &World) -> String {
        let mut text = String::new();
        let shown = |line: &&String| !self.hidden.iter().any(|hidden| line.contains(hidden.as_str()));
        for line in world.transcript.lines().iter().filter(shown) {
            let _ = writeln!(text, "{line}");
        }
        let _ = writeln!(text, "\nat the end:");
        for container in world.newest.containers() {
            let name = container.spec.name.to_string();
            let runs: Vec<String> = world
                .checks
                .runners(container.id)
                .iter()
                .map(|runner| format!("{} on {}", runner.epoch, runner.node))
                .collect();
            let runs = if runs.is_empty() { "nowhere".to_owned() } else { runs.join(" and ") };
            let _ = writeln!(text, "{name} runs {runs}");
        }
        for node in world.newest.nodes() {
            let _ = writeln!(text, "{} is {} and {}", node.name, node.health, node.intent);
        }
        text
    }

    /// Returns the whole file with this transcript.
    pub fn with(&self, transcript: &str) -> String {
        format!("{}\n---\n{transcript}", self.head)
    }
}

fn machines(members: usize, nodes: usize, spare: usize, alone: &[usize], standby: &[usize]) -> Vec<Machine> {
    let with_nodes = (1..=nodes).map(|place| Machine {
        member: place <= members && !alone.contains(&place),
        node: Some(if standby.contains(&place) { Role::Standby } else { Role::Active }),
        rate_ppm: 0,
    });
    let only_members = (1..=members).filter(|place| *place > nodes || alone.contains(place)).map(|_| Machine {
        member: true,
        node: None,
        rate_ppm: 0,
    });
    let nothing = (0..spare).map(|_| Machine { member: false, node: None, rate_ppm: 0 });
    with_nodes.chain(only_members).chain(nothing).collect()
}

/// Carries out one step at its time: a deed, or a claim about this moment.
fn step(world: &mut World, words: &[&str]) -> Result<(), String> {
    let site = |text: &str| target(world, text);
    let action = match words {
        ["expect", claim @ ..] => return expect(world, claim),
        ["heal"] => {
            world.heal();
            return Ok(());
        }
        ["judge"] => Action::Judge,
        ["power-off", at] => Action::PowerOff(site(at)?),
        ["power-on", at] => Action::PowerOn(site(at)?),
        ["freeze", at] => Action::Freeze(site(at)?),
        ["suspend", at] => Action::Suspend(site(at)?),
        ["hang-kills", at, length] => Action::HangKills { at: site(at)?, length: span(length)? },
        ["thaw", at] => Action::Thaw(site(at)?),
        ["isolate", at] => Action::Isolate(site(at)?),
        ["rejoin", at] => Action::Rejoin(site(at)?),
        ["cut", from, to] => Action::Cut(site(from)?, site(to)?),
        ["mend", from, to] => Action::Mend(site(from)?, site(to)?),
        ["slow", from, to, extra] => Action::Slow(site(from)?, site(to)?, span(extra)?),
        ["kill-member", at] => Action::KillMember { at: site(at)?, down: SECOND / 2 },
        ["pause-member", at] => Action::PauseMember(site(at)?),
        ["resume-member", at] => Action::ResumeMember(site(at)?),
        ["kill-agent", at] => Action::KillAgent { at: site(at)?, down: SECOND / 2 },
        ["pause-agent", at] => Action::PauseAgent(site(at)?),
        ["resume-agent", at] => Action::ResumeAgent(site(at)?),
        ["pause-guard", at] => Action::PauseGuard(site(at)?),
        ["resume-guard", at] => Action::ResumeGuard(site(at)?),
        ["kill-guard", at] => Action::KillGuard { at: site(at)?, down: SECOND / 2 },
        ["kill-node", at] => Action::KillNode { at: site(at)?, down: SECOND / 2 },
        ["stall-disk", at, length] => Action::StallDisk { at: site(at)?, length: span(length)? },
        ["wipe-disk", at] => Action::WipeDisk(site(at)?),
        ["rot-disk", at] => Action::RotDisk { at: site(at)?, place: 40 << 8 | 4 },
        ["slow-stops", at, length, stop] => {
            Action::SlowStops { at: site(at)?, length: span(length)?, stop: span(stop)? }
        }
        ["lose-storage", at, length] => Action::LoseStorage { at: site(at)?, length: span(length)? },
        ["forget-writes", at, length] => Action::ForgetWrites { at: site(at)?, length: span(length)? },
        ["lose-network", at, length] => Action::LoseNetwork { at: site(at)?, length: span(length)? },
        ["fail-starts", at, length] => Action::FailStarts { at: site(at)?, length: span(length)? },
        ["refuse-late-writes", at] => Action::RefuseLateWrites(site(at)?),
        ["criu", at, how] => {
            let known = Criu::NAMES.into_iter().find(|(name, _)| name == how);
            Action::Criu(site(at)?, known.ok_or(format!("criu cannot be {how:?}"))?.1)
        }
        ["exit", at, code] => Action::Exit { at: site(at)?, code: number(code)? as i32 },
        ["crashes", container, at] => Action::Trouble(Trouble::Crashes((*container).into(), site(at)?)),
        ["transfer-leader"] => Action::TransferLeader(None),
        ["transfer-leader", to] => Action::TransferLeader(Some(site(to)?)),
        ["add-member", "machine", at] => Action::AddMember(Site(number(at)? as u32)),
        ["remove-member", at] => Action::RemoveMember(site(at)?),
        ["os-poweroff", at] => Action::OsShutdown(site(at)?, cluster::PowerAction::PowerOff),
        ["os-reboot", at] => Action::OsShutdown(site(at)?, cluster::PowerAction::Reboot),
        ["leave", at] => Action::Leave(site(at)?),
        ["remove-node", at] => Action::RemoveNode(site(at)?),
        ["join-node", at] => Action::JoinNode(site(at)?),
        ["confirm-down", at] => Action::ConfirmDown(site(at)?),
        ["replay", at] => Action::Replay(site(at)?),
        other => Action::Ask { client: 0, ask: ask(world, other)? },
    };
    world.act_now(&action).ok_or_else(|| "this changes nothing here".to_owned())
}

fn ask(world: &World, words: &[&str]) -> Result<Ask, String> {
    let node = |text: &str| target(world, text);
    let name = |text: &str| -> Arc<str> { text.into() };
    Ok(match words {
        ["create", container, options @ ..] => create(world, container, options)?,
        ["start", container] => Ask::Start(name(container)),
        ["stop", container] => Ask::Stop(name(container)),
        ["delete", container] => Ask::Delete(name(container)),
        ["restart", container] => Ask::Restart(name(container)),
        ["move", container] => Ask::Move { name: name(container), to: None },
        ["move", container, "to", to] => Ask::Move { name: name(container), to: Some(node(to)?) },
        ["annotate", container, pair] => {
            let (key, value) = pair.split_once('=').ok_or("annotate takes KEY=VALUE")?;
            Ask::Annotate { name: name(container), key: key.into(), value: value.into() }
        }
        ["reset-budget", container] => Ask::Care { name: name(container), care: Care::Forgive },
        ["hold", container] => Ask::Care { name: name(container), care: Care::Hold },
        ["unhold", container] => Ask::Care { name: name(container), care: Care::Unhold },
        ["failover", container] => Ask::Care { name: name(container), care: Care::FailOver },
        ["policy", container, "stop"] => Ask::SetPolicy { name: name(container), policy: OnQuorumLoss::Stop },
        ["policy", container, "keep"] => Ask::SetPolicy { name: name(container), policy: OnQuorumLoss::Keep },
        ["apply", container, "memory", mib, now @ ..] if matches!(now, [] | ["restart"]) => {
            Ask::Apply { name: name(container), memory_mib: number(mib)?, restart: !now.is_empty() }
        }
        ["snapshot", container] => Ask::Job { name: name(container), chore: Chore::Take },
        ["restore", container] => Ask::Job { name: name(container), chore: Chore::Restore },
        ["remove-snapshot", container] => Ask::Job { name: name(container), chore: Chore::Remove },
        ["export", container] => Ask::Job { name: name(container), chore: Chore::Export },
        ["clone", container] => Ask::Job { name: name(container), chore: Chore::Clone },
        ["clone-snapshot", container] => Ask::Job { name: name(container), chore: Chore::CloneSnapshot },
        ["cordon", at] => Ask::Cordon(node(at)?),
        ["uncordon", at] => Ask::Uncordon(node(at)?),
        ["drain", at] => Ask::Drain(node(at)?),
        ["drain", at, "within", time, then @ ("pause" | "stop")] => {
            Ask::Planned(Planned::Drain { at: node(at)?, within: span(time)?, stops: *then == "stop" })
        }
        ["reboot", at, "within", time] => Ask::Planned(Planned::Reboot { at: node(at)?, within: span(time)? }),
        ["group", "prefer", at, "failback", when] => {
            Ask::Planned(Planned::AddGroup { preferred: node(at)?, failback: name(when) })
        }
        ["second-group", "prefer", at, "failback", when] => {
            Ask::Planned(Planned::AddSecondGroup { preferred: node(at)?, failback: name(when) })
        }
        ["member", member, mib, after @ ..] if matches!(after, [] | ["after", _, ..]) => {
            let after = name(&after.get(1..).unwrap_or_default().join(" "));
            Ask::Planned(Planned::AddMember { name: name(member), after, memory_mib: number(mib)? })
        }
        ["rehearse", container] => Ask::Planned(Planned::Rehearse(name(container))),
        ["shut-down"] => Ask::Planned(Planned::ShutDown),
        ["resume"] => Ask::Planned(Planned::Resume),
        ["start-group"] => Ask::Planned(Planned::StartGroup),
        ["stop-group"] => Ask::Planned(Planned::StopGroup),
        ["move-group"] => Ask::Planned(Planned::MoveGroup(None)),
        ["move-group", "to", to] => Ask::Planned(Planned::MoveGroup(Some(node(to)?))),
        ["maintain", at] => Ask::Maintain(node(at)?),
        ["return", at] => Ask::Return(node(at)?),
        ["role", at, "active"] => Ask::SetRole(node(at)?, Role::Active),
        ["role", at, "standby"] => Ask::SetRole(node(at)?, Role::Standby),
        ["profile", name] => Ask::SetProfile(profile(name)?),
        ["update"] => Ask::Externals(ExternalsAsk::PatientUpdate),
        ["rebalance"] => Ask::Rebalance,
        ["allow-rebalancing"] => Ask::AllowRebalancing,
        ["prefer-live"] => Ask::PreferLive,
        ["read"] => Ask::Read,
        ["add-network"] => Ask::AddNetwork,
        ["add-service"] => Ask::AddService,
        ["add-disk"] => Ask::Disk(AboutDisk::Add),
        ["move-disk"] => Ask::Disk(AboutDisk::Move { to: None, now: false }),
        ["move-disk", "to", to] => Ask::Disk(AboutDisk::Move { to: Some(name(to)), now: false }),
        ["free-disk"] => Ask::Disk(AboutDisk::Free),
        ["snapshot-disk"] => Ask::Disk(AboutDisk::Snapshot),
        ["restore-disk"] => Ask::Disk(AboutDisk::Restore),
        ["look", container] => Ask::Look { name: name(container), stale: false },
        ["look", container, "stale"] => Ask::Look { name: name(container), stale: true },
        other => return Err(format!("{other:?} is no verb; these are:\n{VERBS}")),
    })
}

fn create(world: &World, name: &str, mut options: &[&str]) -> Result<Ask, String> {
    let (mut memory_mib, mut policy, mut preferred) = (512, OnQuorumLoss::Stop, None);
    loop {
        options = match options {
            [] => return Ok(Ask::Create { name: name.into(), memory_mib, policy, preferred }),
            ["memory", mib, rest @ ..] => {
                memory_mib = number(mib)?;
                rest
            }
            ["pause", rest @ ..] => {
                policy = OnQuorumLoss::Pause;
                rest
            }
            ["keep", rest @ ..] => {
                policy = OnQuorumLoss::Keep;
                rest
            }
            ["prefer", node, rest @ ..] => {
                preferred = Some(target(world, node)?);
                rest
            }
            other => return Err(format!("{other:?} is no option of create")),
        };
    }
}

fn expect(world: &World, claim: &[&str]) -> Result<(), String> {
    let runs = |name: &str| -> Result<Vec<String>, String> {
        let name = cluster::Name::new(name).map_err(|error| error.to_string())?;
        let container = world.newest.container_named(&name).ok_or(format!("there is no {name}"))?;
        Ok(world.checks.runners(container.id).iter().map(|runner| runner.node.to_string()).collect())
    };
    match claim {
        [name, "runs", "on", node] => match runs(name)?.as_slice() {
            [one] if one == node => Ok(()),
            other => Err(format!("it runs on {other:?}")),
        },
        [name, "runs", "nowhere"] => match runs(name)?.as_slice() {
            [] => Ok(()),
            other => Err(format!("it runs on {other:?}")),
        },
        [name, "has", "no", "place"] => {
            let name = cluster::Name::new(name).map_err(|error| error.to_string())?;
            let container = world.newest.container_named(&name).ok_or(format!("there is no {name}"))?;
            container.assignment().map_or(Ok(()), |assignment| Err(format!("it has one on {}", assignment.node)))
        }
        ["leader", member] => match world.leader() {
            Some(leader) if leader.to_string() == *member => Ok(()),
            other => Err(format!("{other:?} leads")),
        },
        ["well"] => world.unsettled().map_or(Ok(()), Err),
        other => Err(format!("{other:?} is no claim; these are:\n{VERBS}")),
    }
}

/// Returns the machine that a target names at the moment.
fn target(world: &World, text: &str) -> Result<Site, String> {
    let unknown = || format!("there is no {text} here");
    if text == "clients" {
        return Ok(Site(0));
    }
    if text == "leader" {
        return world.leader().map(|leader| world.members[&leader].site).ok_or("nobody leads".to_owned());
    }
    if let Some(id) = text.strip_prefix('n').and_then(|id| id.parse().ok()) {
        return world.nodes.get(&cluster::NodeId(id)).map(|node| node.site).ok_or_else(unknown);
    }
    if let Some(id) = text.strip_prefix('m').and_then(|id| id.parse().ok()) {
        return world.members.get(&cluster::MemberId(id)).map(|member| member.site).ok_or_else(unknown);
    }
    Err(unknown())
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text:?} is no number"))
}

fn numbered(prefix: char, text: &str) -> Result<u64, String> {
    text.strip_prefix(prefix).ok_or(format!("{text:?} does not begin with {prefix}")).and_then(number)
}

/// Parses `2s`, `1.5s` or `300ms`.
fn span(text: &str) -> Result<u64, String> {
    let (number, unit) = if let Some(number) = text.strip_suffix("ms") {
        (number, MS)
    } else {
        (text.strip_suffix('s').ok_or(format!("{text:?} is no time: 2s, 1.5s, 300ms"))?, SECOND)
    };
    let (whole, part) = number.split_once('.').unwrap_or((number, "0"));
    let digits = part.len() as u32;
    let wrong = |_| format!("{text:?} is no time: 2s, 1.5s, 300ms");
    let (whole, part): (u64, u64) = (whole.parse().map_err(wrong)?, part.parse().map_err(wrong)?);
    Ok(whole * unit + part * unit / 10u64.pow(digits))
}

fn profile(name: &str) -> Result<Profile, String> {
    Profile::ALL.into_iter().find(|profile| profile.name() == name).ok_or(format!("{name:?} is no profile"))
}

fn show(kind: &str) -> Result<Show, String> {
    Ok(match kind {
        "members" => Show::Members,
        "agents" => Show::Agents,
        "clients" => Show::Clients,
        other => return Err(format!("{other:?} cannot be shown: members, agents, clients can")),
    })
}
