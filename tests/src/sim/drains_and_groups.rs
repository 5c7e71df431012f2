//! Simulates planned work: resource groups, drains with a deadline, and reboots. Holds the requests for them, their words
//! in stories, the seeds that make them, and the check that no member of a group waits in vain.

use std::fmt;
use std::sync::Arc;

use cluster::command::{GroupCommand, WorkCommand};
use cluster::query::groups::Members;
use cluster::query::readiness::is_ready;
use cluster::{
    AtDeadline, Command, ContainerSpec, Desired, DrainOptions, GroupMember, GroupSpec, MoveMethod, Name, OnQuorumLoss,
    Span, State,
};
use serde::{Deserialize, Serialize};

use super::actions::{Action, Ask, Layout, Timed};
use super::clients::spec;
use super::clock::{MS, SECOND, SimTime};
use super::net::Site;
use super::random::Chance;
use super::world::World;

/// Time for which the home of a simulated group must be well before a failback.
const FAILBACK_AFTER: Span = Span::seconds(3);
const SHOP: &str = "shop";
/// Name of the group of the members whose names end with `-b`.
const SECOND_GROUP: &str = "shop-b";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Planned {
    AddGroup { preferred: Site, failback: Arc<str> },
    AddSecondGroup { preferred: Site, failback: Arc<str> },
    AddMember { name: Arc<str>, after: Arc<str>, memory_mib: u64 },
    StartGroup,
    StopGroup,
    MoveGroup(Option<Site>),
    Drain { at: Site, within: SimTime, stops: bool },
    Reboot { at: Site, within: SimTime },
    Rehearse(Arc<str>),
    ShutDown,
    Resume,
}

impl Planned {
    fn group(&self) -> &'static str {
        match self {
            Planned::AddSecondGroup { .. } => SECOND_GROUP,
            Planned::AddMember { name, .. } if name.ends_with("-b") => SECOND_GROUP,
            _ => SHOP,
        }
    }
}

impl World {
    pub(crate) fn planned_command(&self, planned: &Planned) -> Option<Command> {
        let (group, node) = (Name::new(planned.group()).ok()?, |site: &Site| self.machines.get(site)?.node);
        let span = |time: &SimTime| Span::millis(time / MS);
        Some(match planned {
            Planned::AddGroup { preferred, failback } | Planned::AddSecondGroup { preferred, failback } => {
                let spec = GroupSpec {
                    preferred_owners: node(preferred).map(|node| Arc::from([node])).into_iter().collect(),
                    failback: failback.parse().ok()?,
                    failback_by_restart: true,
                    failback_after: Some(FAILBACK_AFTER),
                    ..GroupSpec::default()
                };
                Command::Group(GroupCommand::Apply { group, spec: Arc::new(spec) })
            }
            Planned::AddMember { name, after, memory_mib } => {
                let group = Some(Arc::new(GroupMember {
                    group,
                    after: after.parse().ok()?,
                    optional: name.starts_with("optional"),
                }));
                let spec = Arc::new(ContainerSpec { group, ..spec(name, *memory_mib, OnQuorumLoss::Stop, None)? });
                Command::CreateContainer { spec, annotations: Arc::default(), desired: Desired::Running }
            }
            Planned::ShutDown => Command::Power(cluster::PowerCommand::ShutDown { within: None }),
            Planned::Resume => Command::Power(cluster::PowerCommand::Resume),
            Planned::StartGroup => Command::Group(GroupCommand::Start { group }),
            Planned::StopGroup => Command::Group(GroupCommand::Stop { group }),
            Planned::MoveGroup(to) => Command::Group(GroupCommand::Move { group, target: to.as_ref().and_then(node) }),
            Planned::Drain { at, within, stops } => {
                let at_deadline = if *stops { AtDeadline::Stop } else { AtDeadline::Pause };
                let options = DrainOptions { live_only: false, within: Some(span(within)), at_deadline };
                Command::Work(WorkCommand::Drain { node: node(at)?, options })
            }
            Planned::Reboot { at, within } => {
                Command::Work(WorkCommand::ExpectReboot { node: node(at)?, within: span(within) })
            }
            Planned::Rehearse(name) => {
                let container = self.newest.container_named(&Name::new(name).ok()?)?.id;
                Command::MoveBy { container, target: None, method: MoveMethod::Rehearsal }
            }
        })
    }
}

/// Returns a member that does not run although those that it needs are ready, and no decision says why.
pub(crate) fn waits_in_vain(state: &State) -> Option<String> {
    state.groups().find_map(|group| idle_member(state, &Members::of(state, group, state.clock())))
}

fn idle_member(state: &State, members: &Members) -> Option<String> {
    let is_ready = |name: &Name| members.wanted.iter().any(|it| it.spec.name == *name && is_ready(state, it));
    let idle = members.wanted.iter().find(|it| {
        let is_explained = it.decision.and_then(|at| state.decision(at)).is_some_and(|it| it.chosen.is_none());
        let may_start = it.spec.group.as_ref().is_some_and(|member| member.after.holds(&is_ready));
        it.assignment().is_none() && it.is_due(state.clock()) && may_start && !is_explained
    })?;
    Some(format!("{} does not start although the members that it needs are ready", idle.spec.name))
}

/// In some seeds operators run a group, and drain and reboot nodes with time limits, while faults happen.
pub(crate) fn planned_work(chance: &mut Chance, layout: &Layout, length: u64, schedule: &mut Vec<Timed>) {
    if !chance.one_in(4) {
        return;
    }
    let client = chance.below(u64::from(layout.clients)) as u32;
    let sites: Vec<Site> =
        (1..).zip(&layout.machines).filter(|(_, it)| it.node.is_some()).map(|(at, _)| Site(at)).collect();
    let mut add = |at: SimTime, ask: Ask| schedule.push(Timed { at, action: Action::Ask { client, ask } });
    let failback = (*chance.pick(&["prevent", "immediate"])).into();
    add(2 * SECOND, Ask::Planned(Planned::AddGroup { preferred: *chance.pick(&sites), failback }));
    let members = [("probed-db", ""), ("cache", ""), ("front", "probed-db | cache"), ("worker", "probed-db & front")];
    for (name, after) in members {
        add(3 * SECOND, Ask::Planned(Planned::AddMember { name: name.into(), after: after.into(), memory_mib: 64 }));
    }
    let mut at = 5 * SECOND;
    loop {
        at += chance.below(12 * SECOND) + MS;
        if at >= length {
            return;
        }
        let (site, within, member) =
            (*chance.pick(&sites), SECOND + chance.below(10 * SECOND), chance.pick(&members).0.into());
        let ask = match chance.below(10) {
            0 => Ask::Stop(member),
            1 => Ask::Restart(member),
            2 => Ask::Return(site),
            3 => Ask::Planned(Planned::StopGroup),
            4 | 5 => Ask::Planned(Planned::StartGroup),
            6 => Ask::Planned(Planned::MoveGroup(None)),
            7 => Ask::Planned(Planned::Drain { at: site, within, stops: chance.one_in(2) }),
            _ => Ask::Planned(Planned::Reboot { at: site, within }),
        };
        add(at, ask);
    }
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Planned::AddGroup { failback, .. } | Planned::AddSecondGroup { failback, .. } => {
                write!(f, "add group {} with failback {failback}", self.group())
            }
            Planned::AddMember { name, .. } => write!(f, "create {name} in group {}", self.group()),
            Planned::Rehearse(name) => write!(f, "rehearse a move of {name}"),
            Planned::ShutDown => f.write_str("shut the cluster down"),
            Planned::Resume => f.write_str("resume the cluster"),
            Planned::StartGroup => write!(f, "start group {SHOP}"),
            Planned::StopGroup => write!(f, "stop group {SHOP}"),
            Planned::MoveGroup(_) => write!(f, "move group {SHOP}"),
            Planned::Drain { at, within, .. } => write!(f, "drain n{} within {} ms", at.0, within / MS),
            Planned::Reboot { at, within } => write!(f, "expect n{} back within {} ms", at.0, within / MS),
        }
    }
}
