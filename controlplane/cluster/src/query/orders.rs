//! Works out what an agent is told: what it watches, and all that it needs to start a container.

use std::sync::Arc;

use crate::agent::{AreaJob, AreaOperation, Interface, WantedSpec, Watch, WatchedNetwork, WatchedTemplate};
use crate::model::container::{Container, OnQuorumLoss, Order};
use crate::model::health::Probing;
use crate::model::ids::Revision;
use crate::model::job::Job;
use crate::model::live::{LiveOrder, LiveStage, Moves};
use crate::model::network::{Address, Network};
use crate::model::template::Template;
use crate::model::volume::VolumeAccess;
use crate::query::disks::{wanted_disks, watched_devices};
use crate::query::volumes::{self, Owner};
use crate::state::{Claim, State};

impl Watch {
    pub fn of(state: &State) -> Watch {
        let templates = state.templates().filter(|template| !template.path.is_empty());
        let watched = |template: &Arc<Template>| WatchedTemplate {
            name: template.name.clone(),
            digest: Arc::clone(&template.digest),
            path: Arc::clone(&template.path),
            registered: template.registered,
        };
        let network = |network: &Arc<Network>| WatchedNetwork {
            name: network.name.clone(),
            subnet: network.plan.subnet,
            mtu: network.plan.mtu,
            bridge: network.plan.access().map(|access| access.bridge_of_containers()),
            vlan: network.plan.access().map_or(0, |access| access.vlan),
        };
        Watch {
            storages: state.storages().cloned().collect(),
            templates: templates.map(watched).collect(),
            networks: state.networks().map(network).collect(),
            devices: watched_devices(state),
            nodes: Arc::default(),
            takeovers_fence: false,
            volumes: Vec::new(),
            luns: Vec::new(),
            kill_paused_after: Some(state.settings().kill_paused_after)
                .filter(|limit| *limit != crate::Settings::default().kill_paused_after)
                .unwrap_or_default(),
            recheck: Revision(0),
            reports_ready: false,
            folders: Arc::clone(&state.externals().folders),
        }
    }

    /// Whether a storage refuses late writes, and every node that could take an image over shuts out its last holder. An
    /// older agent does not, so until it is upgraded no node may abandon a container.
    pub fn takeovers_fence(state: &State) -> bool {
        let up = || state.nodes().filter(|node| node.up().is_some()).filter_map(|node| state.node_report(node.id));
        let refuses = |finding: &crate::StorageFinding| finding.late_writes == crate::LateWrites::Refused;
        up().any(|kept| kept.report.storages.values().any(refuses))
            && up().all(|kept| kept.report.feature_level >= crate::level::LATE_WRITES)
    }

    /// Returns the addresses for [`Watch::nodes`], those of the oldest nodes first.
    pub fn node_addresses(state: &State) -> Arc<[Address]> {
        /// The filter of an interface has room for little more.
        const MAX: usize = 512;
        let reports = state.nodes().filter_map(|node| state.node_report(node.id));
        reports.flat_map(|kept| kept.report.addresses.iter().copied()).take(MAX).collect()
    }
}

impl AreaJob {
    /// Returns the work to do for `container`; `None` where there is none.
    pub fn of(state: &State, container: &Container) -> Option<AreaJob> {
        let job = container.job.as_deref()?;
        let operation = match job {
            Job::TakeSnapshot { .. } => AreaOperation::Take,
            Job::Restore { snapshot } => {
                AreaOperation::Fill { from: container.id, snapshot: Some(container.snapshot(snapshot)?.epoch) }
            }
            Job::RemoveSnapshot { .. } => AreaOperation::Tidy,
            Job::Clone { source, snapshot } => AreaOperation::Fill { from: *source, snapshot: *snapshot },
            Job::Export { archive } => AreaOperation::Pack { archive: archive.clone() },
            Job::Import { archive } => AreaOperation::Unpack { archive: archive.clone() },
            Job::Retrieve { target, backup, bytes, origin, is_copy, .. } => {
                // The target of a verification may be removed while its copy is still being stopped.
                let repository = state.backups().targets.get(target).map(|it| Arc::clone(&it.repository));
                AreaOperation::Retrieve {
                    repository: repository.unwrap_or_default(),
                    backup: Arc::clone(backup),
                    bytes: *bytes,
                    is_original: !origin.is_empty(),
                    is_copy: *is_copy,
                }
            }
            Job::Adopt { from } => AreaOperation::Adopt { from: *from },
            Job::Rescue | Job::Repair => AreaOperation::Rescue,
            Job::MoveIn { upload, .. } => {
                AreaOperation::MoveIn { upload: upload.clone(), name: container.spec.name.clone() }
            }
        };
        let source = container.copies().and_then(|(source, _)| state.container(source));
        let source = source.and_then(|source| volumes::loan(state, Owner::Container(source)));
        let keep = container.snapshots.iter().map(|snapshot| snapshot.epoch).collect();
        Some(AreaJob { operation, keep, source, keeps_as: container.snapshot_of_job().map(|snapshot| snapshot.epoch) })
    }
}

/// Returns the part that a node with that claim has in a live migration of `container`.
fn live_order(state: &State, container: &Container, claim: Claim) -> Option<LiveOrder> {
    let assignment = container.assignment()?;
    match (assignment.stage(), claim, &assignment.order) {
        (LiveStage::Leaving { attempt, .. }, Claim::Target, _) => Some(LiveOrder::Receive { attempt: *attempt }),
        (LiveStage::Leaving { attempt, receiver, .. }, Claim::Owner, Order::Handoff { .. }) => {
            let (receiver, pause_max) = (receiver.clone()?, crate::query::moves::pause_max(state, container));
            let (pre_copy_max, rehearses) =
                (crate::query::moves::pre_copy_max(state, container), assignment.rehearses());
            Some(LiveOrder::Send { attempt: *attempt, receiver, pause_max, pre_copy_max, rehearses })
        }
        (LiveStage::Arriving { attempt, .. }, Claim::Owner, _) => Some(LiveOrder::Resume { attempt: *attempt }),
        _ => None,
    }
}

fn volume_access(state: &State, container: &Container, claim: Claim) -> VolumeAccess {
    // An epoch starts only once. So the first one keeps its order when it runs, and its spec is not sent a second time.
    let is_first = claim == Claim::Owner && container.assignment().is_some_and(|held| held.epoch == crate::Epoch(1));
    if container.job.as_deref() == Some(&Job::Repair) {
        VolumeAccess::Repair
    } else if !state.has_level(crate::level::V0_7) {
        VolumeAccess::Create
    } else if container.has_used_volume() && !is_first {
        VolumeAccess::Open
    } else {
        VolumeAccess::Seed
    }
}

impl WantedSpec {
    /// Returns what a node with that claim needs to know of `container`; `None` if a template or its storage is no
    /// longer registered.
    pub fn of(state: &State, container: &Container, claim: Claim) -> Option<WantedSpec> {
        let mut spec = claim.spec(container).clone();
        // The policy travels in the item, and an older agent could not read this one.
        if spec.on_quorum_loss == OnQuorumLoss::Pause {
            Arc::make_mut(&mut spec).on_quorum_loss = OnQuorumLoss::Stop;
        }
        // Only members use it, and an older agent could not read this one.
        if spec.moves == Moves::Restart {
            Arc::make_mut(&mut spec).moves = Moves::Any;
        }
        let template = state.template(&spec.template)?.clone();
        let applications = spec.application_templates.iter().map(|name| state.template(name).cloned());
        let applications: Arc<[Arc<Template>]> = applications.collect::<Option<_>>()?;
        let mut wanted = WantedSpec {
            container: container.id,
            spec: spec.clone(),
            template,
            storage: state.storage(&spec.storage)?.clone(),
            applications,
            health: None,
            interfaces: match claim {
                Claim::Owner => Interface::in_force(state, container)?,
                Claim::Target => Interface::all_of(state, container, &spec)?,
            },
            folders: spec.folders.iter().map(|it| state.externals().mounted(it)).collect::<Option<_>>()?,
            job: AreaJob::of(state, container).map(Arc::new),
            live: live_order(state, container, claim).map(Arc::new),
            disks: wanted_disks(state, container, claim)?,
            volume_access: volume_access(state, container, claim),
        };
        if container.is_in_rescue() {
            (wanted.interfaces, wanted.folders) = Default::default();
        } else if !container.is_on_hold() {
            let settings = &state.settings().health;
            let policy = &container.spec.health;
            let runs_init = wanted.command().is_none() && !wanted.template.path.is_empty();
            let probing = if runs_init { policy.with_boot().in_force(settings) } else { policy.in_force(settings) };
            let recheck = container.assignment().filter(|_| claim == Claim::Owner).map_or(Revision(0), |it| it.recheck);
            wanted.health = probing.map(|probing| Arc::new(Probing { recheck, ..probing }));
        }
        Some(wanted)
    }
}
