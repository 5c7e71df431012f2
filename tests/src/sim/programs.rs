//! Plays the programs in containers and the update programs of nodes, and judges planned work by what those really do.
//! The port of a container's probe says how it behaves, so that a rename changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::leader::update_steps::ProgramEnd;
use cluster::{Container, ContainerId, Epoch, NodeId, ProbeKind, UpdateStep};
use serde::{Deserialize, Serialize};

use super::actions::Action;
use super::clock::SECOND;
use super::events::WorldEvent;
use super::net::Site;
use super::specs::name;
use super::world::World;

pub(crate) const USUAL_PORT: u16 = 80;
/// Opens [`LATE_BY`] after the start.
pub(crate) const LATE_PORT: u16 = 81;
pub(crate) const NEVER_PORT: u16 = 82;
/// Is closed on nodes that an update has broken.
pub(crate) const FRAGILE_PORT: u16 = 83;
const LATE_BY: u64 = 4 * SECOND;
/// Time for which a container runs on a node where it crashes.
const CRASHES_AFTER: u64 = 2 * SECOND;
const FOR_GOOD: u64 = 3_600 * SECOND;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trouble {
    /// The probes of this container fail on every node.
    Sick(Arc<str>),
    /// This container crashes on this machine, soon after each start.
    Crashes(Arc<str>, Site),
    /// No node finds its folders.
    FoldersGone,
    /// Update programs have this effect from now on.
    Update(UpdateEffect),
    /// All of these end.
    Over,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateEffect {
    #[default]
    None,
    BreaksProbes,
    BreaksStorage,
    BreaksNetwork,
    /// The next node that is drained loses its power meanwhile.
    CrashInDrain,
}

#[derive(Default)]
pub struct Programs {
    sick: BTreeSet<ContainerId>,
    crashing: BTreeSet<(ContainerId, Site)>,
    pub are_folders_gone: bool,
    pub update: UpdateEffect,
    /// The nodes that an update has broken, and whether a check could show that.
    broken: BTreeMap<NodeId, bool>,
}

impl Programs {
    pub(crate) fn has_sick(&self) -> bool {
        !self.sick.is_empty()
    }
}

impl World {
    pub(crate) fn cause_trouble(&mut self, trouble: &Trouble) -> bool {
        let id = |text: &str| self.newest.container_named(&name(text)).map(|container| container.id);
        let were_folders_gone = self.programs.are_folders_gone;
        match trouble {
            Trouble::Sick(container) => self.programs.sick.extend(id(container)),
            Trouble::Crashes(container, at) => self.programs.crashing.extend(id(container).map(|id| (id, *at))),
            Trouble::FoldersGone => self.programs.are_folders_gone = true,
            Trouble::Update(effect) => self.programs.update = *effect,
            Trouble::Over => {
                for id in std::mem::take(&mut self.programs).broken.into_keys() {
                    let node = self.nodes.get_mut(&id).expect("it was updated");
                    (node.storage_lost_until, node.network_lost_until) = (0, 0);
                    self.looks_around(id, SECOND);
                }
            }
        }
        if were_folders_gone != self.programs.are_folders_gone {
            self.all_look_around();
        }
        true
    }

    /// Whether a probe of this epoch passes now.
    pub(crate) fn answers(&self, node: NodeId, (container, epoch): (ContainerId, Epoch), probe: &ProbeKind) -> bool {
        !self.programs.sick.contains(&container)
            && match probe {
                ProbeKind::Tcp { port: LATE_PORT } => {
                    self.checks.runners(container).iter().any(|it| it.epoch == epoch && it.since + LATE_BY <= self.now)
                }
                ProbeKind::Tcp { port: NEVER_PORT } => false,
                ProbeKind::Tcp { port: FRAGILE_PORT } => {
                    self.programs.update != UpdateEffect::BreaksProbes || !self.programs.broken.contains_key(&node)
                }
                _ => true,
            }
    }

    /// Lets the containers crash whose time has come.
    pub(crate) fn crash_programs(&mut self) {
        for (container, site) in self.programs.crashing.clone() {
            let mut runners = self.checks.runners(container).iter().copied();
            if let Some(runner) = runners
                .find(|it| it.site == site && it.since + CRASHES_AFTER <= self.now && self.machines[&site].lives())
            {
                self.exit(runner.node, (container, runner.epoch), 1);
            }
        }
    }

    pub(crate) fn crash_drained_node(&mut self) {
        if self.programs.update == UpdateEffect::CrashInDrain
            && let Some(part) = self.newest.node_update().filter(|part| part.step == UpdateStep::Draining)
        {
            let site = self.node_site(part.node);
            self.programs.update = UpdateEffect::None;
            self.power_off(site);
            self.after(8 * SECOND, WorldEvent::Booted { site });
        }
    }

    /// Checks UpdateStops: in a quiet cluster no program runs while another node is visibly broken.
    pub(crate) fn run_update_program(&mut self, node: NodeId) -> ProgramEnd {
        let earlier =
            self.programs.broken.iter().find(|(other, shows)| **other != node && **shows && self.episode.is_some());
        if let Some((earlier, _)) = earlier {
            self.checks.violate(
                self.now,
                "UpdateStops",
                format!("{node} is updated although the update has broken {earlier}"),
            );
        }
        let (at, length) = (self.node_site(node), FOR_GOOD);
        let shows = match self.programs.update {
            UpdateEffect::None | UpdateEffect::CrashInDrain => None,
            UpdateEffect::BreaksProbes => {
                Some(self.newest.claims(node).any(|(it, _)| has_port(it, FRAGILE_PORT) && self.is_well(it)))
            }
            UpdateEffect::BreaksStorage => Some(self.act_now(&Action::LoseStorage { at, length })),
            UpdateEffect::BreaksNetwork => {
                Some(self.act_now(&Action::LoseNetwork { at, length }) && self.newest.networks().next().is_some())
            }
        };
        if let Some(shows) = shows {
            self.programs.broken.entry(node).or_insert(shows);
        }
        ProgramEnd { fault: String::new(), output: String::new(), is_reboot_due: false }
    }

    /// Checks OneReplica when a container is told to stop: without a fault, a replica that is well stops only while another
    /// is well, and none is on its way.
    pub(crate) fn judge_stop_of_replica(&mut self, id: ContainerId) {
        let is_replica = |it: &&Arc<Container>| has_port(it, LATE_PORT) && !it.spec.apart.is_empty();
        let is_planned = self.episode.as_ref().is_some_and(|episode| !episode.has_fault);
        let Some(own) = self.newest.container(id).filter(|it| is_planned && is_replica(it) && self.is_well(it)) else {
            return;
        };
        let others = self.newest.containers().filter(is_replica).filter(|it| it.id != id);
        let (well, unwell): (Vec<_>, Vec<_>) = others.partition(|it| self.is_well(it));
        if let Some(other) = unwell.iter().find(|it| well.is_empty() || !self.programs.sick.contains(&it.id)) {
            let what = format!(
                "{} is stopped while {} does not answer, and {} others do",
                own.spec.name,
                other.spec.name,
                well.len()
            );
            self.checks.violate(self.now, "OneReplica", what);
        }
    }

    fn is_well(&self, container: &Container) -> bool {
        self.checks.runners(container.id).iter().any(|runner| {
            container
                .spec
                .health
                .probes
                .iter()
                .all(|probe| self.answers(runner.node, (container.id, runner.epoch), &probe.what))
        })
    }
}

pub(crate) fn has_port(container: &Container, port: u16) -> bool {
    container.spec.health.probes.iter().any(|probe| probe.what == ProbeKind::Tcp { port })
}
