//! Starts one epoch of a container or its job, always in the order: volume with its claim, then runtime.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cluster::agent::{AreaOperation, WantedSpec};
use cluster::{ContainerSpec, DiskMode, OnQuorumLoss, Privileges, Repository};
use guard::containment::Writes;

use super::{Containers, Known, Started, workload_of};
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::host::names::name_of;
use crate::host::progress::{self, Progress};
use crate::host::starters::{PATH, leaf};
use crate::host::workload;
use crate::migration::checkpoint::restore::Memory;
use crate::runtime::{StartSpec, check};
use crate::storage::volume::Volume;
use crate::storage::{VolumeSpec, jobs};
use crate::work::{NotStarted, StartOrder, WorkError};

impl Containers {
    fn start_spec(&self, order: &StartOrder, volume: Volume, layers: Vec<PathBuf>) -> StartSpec {
        let spec = &order.spec.spec;
        let name = spec.name.to_string();
        let defaults = || order.spec.layers().rev().map(|template| &template.defaults);
        StartSpec {
            workload: workload_of(order),
            command: order.spec.command().unwrap_or_default().iter().map(ToString::to_string).collect(),
            working_dir: defaults()
                .map(|defaults| &defaults.working_dir)
                .find(|folder| !folder.is_empty())
                .map(ToString::to_string),
            env: self.environment(order, spec, volume.folder()),
            volume,
            layers,
            cpu_millis: spec.resources.cpu_millis,
            memory_bytes: spec.resources.memory_bytes,
            io_weight: spec.io_weight,
            pids_max: spec.pids_max,
            machine_id: self.cluster.0 ^ u128::from(order.key.0.0),
            user_namespace: spec.has_own_users(),
            privileges: spec.privileges,
            fuse: spec.fuse,
            guarded: self.filters.guarded(self.members()),
            private: self.private_directories(&order.spec.storage),
            hostname: name.clone(),
            name,
            interfaces: order.spec.interfaces.clone(),
            ports: spec.ports.clone(),
            ssh_keys: spec.ssh_keys.iter().map(ToString::to_string).collect(),
            disks: order.spec.disks.clone(),
            folders: order
                .spec
                .folders
                .iter()
                .cloned()
                .zip(spec.folders.iter().map(|it| PathBuf::from(&*it.path)))
                .collect(),
            memory: None,
            user: spec.user.to_string(),
            stop_signal: spec.stop_signal,
            rescue: None,
        }
    }

    /// Merges the variables of the templates and of the container; later ones win. Ours are added last, so that
    /// nobody can fake them.
    fn environment(&self, order: &StartOrder, spec: &ContainerSpec, area: &Path) -> Vec<(String, String)> {
        let mut environment: BTreeMap<String, String> = BTreeMap::from([("PATH".to_owned(), PATH.to_owned())]);
        let templates = order.spec.layers().flat_map(|template| template.defaults.environment.iter());
        environment.extend(templates.map(|(name, value)| (name.clone(), value.clone())));
        environment.extend(spec.environment.iter().map(|(name, value)| (name.clone(), value.clone())));
        let ours = [
            ("QUORATE_BOOT", self.boot.to_string()),
            ("QUORATE_CONTAINER", spec.name.to_string()),
            ("QUORATE_CONTAINER_ID", order.key.0.0.to_string()),
            ("QUORATE_EPOCH", order.key.1.0.to_string()),
            ("QUORATE_INCARNATION", order.incarnation.0.to_string()),
            ("QUORATE_NODE", self.node_name.clone()),
            ("QUORATE_NODE_ID", self.node.0.to_string()),
            ("QUORATE_PRIVATE_AREA", area.to_string_lossy().into_owned()),
        ];
        environment.extend(ours.map(|(name, value)| (name.to_owned(), value)));
        environment.into_iter().collect()
    }

    fn note_started(&self, order: &StartOrder, runtime: &Known) -> workload::Workload {
        let (runtime, workload) = (runtime.clone(), workload_of(order));
        self.started().insert(order.key, Started { runtime, workload });
        workload
    }

    /// Starts a copy job on the volume. It is a workload like any other, so it ends with the lease.
    fn start_job(&self, order: &StartOrder, (plan, writes): (jobs::JobPlan, Writes)) -> Result<(), WorkError> {
        self.note_writes(order.key, writes, None)?;
        let room = self.room_of_job(order.key);
        make_folder(&room, 0o700).step(format_args!("create {}", room.display()))?;
        let plan = serde_json::to_string(&plan).step("describe its job")?;
        let secrets = repository(order).map(serde_json::to_string).transpose().step("describe its job")?;
        let secrets = secrets.map(|json| (jobs::REPOSITORY.to_owned(), json));
        let name = order.spec.spec.name.to_string();
        let spec = StartSpec {
            command: vec![self.program.to_string_lossy().into_owned(), "work-on-area".to_owned(), plan],
            env: [("PATH".to_owned(), PATH.to_owned())].into_iter().chain(secrets).collect(),
            volume: Volume::of_folder(room),
            ..StartSpec::new(self.note_started(order, &self.programs), name)
        };
        Ok(self.programs.start(&spec)?)
    }

    pub(super) fn start_epoch(&self, order: &StartOrder, memory: Option<Memory>) -> Result<(), NotStarted> {
        let progress = Progress::of_area(self.run_dir(), &leaf(order.key.0, order.key.1));
        let started = self.take_steps(order, memory, &progress);
        progress.end();
        Ok(started?)
    }

    /// Returns `order` with policy `stop` if it says `pause` and the container's late writes could do harm.
    fn contained(&self, order: &StartOrder, writes: Writes) -> Result<StartOrder, WorkError> {
        if order.policy != OnQuorumLoss::Pause || writes != Writes::Unfenced {
            return Ok(order.clone());
        }
        tracing::warn!(
            container = name_of(order.key.0),
            "its files are not fenced, so it is stopped instead of paused without a majority"
        );
        let order = StartOrder { policy: OnQuorumLoss::Stop, ..order.clone() };
        self.await_namespace(order.incarnation, order.policy)?;
        self.begin_note(&order).map(|()| order)
    }

    pub fn volume_spec(&self, spec: &WantedSpec) -> Result<VolumeSpec, WorkError> {
        Ok(VolumeSpec {
            bytes: spec.spec.disk_bytes,
            access: spec.volume_access,
            is_system: spec.spec.privileges == Privileges::System,
            is_unmounted: self.chosen()?.name() == self.programs.name(),
            restore: None,
        })
    }

    fn take_steps(&self, order: &StartOrder, memory: Option<Memory>, progress: &Progress) -> Result<(), WorkError> {
        let (runtime, spec) = (self.chosen()?, &order.spec);
        let job = spec.job.as_ref().filter(|_| !spec.is_rescue());
        if job.is_none() {
            check::suits(runtime.as_ref(), spec)?;
        }
        self.await_namespace(order.incarnation, order.policy)?;
        self.begin_note(order)?;
        progress.waits_for("the tasks of its last epoch there, which were waiting for a storage");
        self.await_cleared(order.key.0)?;
        progress.waits_for(progress::SERVER);
        let (storage, claim) = (self.storages.driver(&spec.storage), self.claim(order.key, order.incarnation));
        let restore = repository(order).map(|_| self.tools().map(|tools| (tools, self.templates_of(spec))));
        let wanted = VolumeSpec { restore: restore.transpose()?, ..self.volume_spec(spec)? };
        if let Some(job) = job {
            return self.start_job(order, storage.take_for_job(&claim, &wanted, job)?);
        }
        for folder in spec.folders.iter() {
            progress.waits_for(&format!("folder {}", folder.name));
            crate::host::folders::check(folder).step(format_args!("folder {}", folder.name))?;
        }
        for interface in spec.interfaces.iter() {
            crate::network::vlans::ensure(&interface.bridge, interface.vlan)
                .step(format_args!("network {}", interface.network))?;
        }
        progress.waits_for(progress::SERVER);
        // A storage that is not mounted also lacks the templates, and that is the cause to report.
        let layers = self.inventory.layers(spec).map_err(|error| storage.check().err().unwrap_or(error))?;
        let volume = storage.take(&claim, &wanted)?;
        let has_device = spec.disks.iter().any(|disk| disk.mode == DiskMode::PassThrough);
        let writes = if has_device || spec.folders.iter().any(|folder| !folder.read_only) {
            Writes::Unfenced
        } else {
            volume.writes
        };
        let order = &self.contained(order, writes)?;
        self.note_writes(order.key, writes, None)?;
        self.storages.note_places(&leaf(order.key.0, order.key.1), spec, &volume).step("record what it writes to")?;
        progress.waits_for("its root file system and its runtime");
        self.note_started(order, runtime);
        self.storages.note_volume(&leaf(order.key.0, order.key.1), &volume);
        let start = StartSpec { memory, ..self.start_spec(order, volume, layers) };
        if spec.is_rescue() { self.start_rescue(order.key, start, &spec.spec) } else { Ok(runtime.start(&start)?) }
    }
}

/// Returns the repository from which the job restores a backup.
fn repository(order: &StartOrder) -> Option<&Repository> {
    match &order.spec.job.as_ref()?.operation {
        AreaOperation::Retrieve { repository, .. } => Some(repository),
        _ => None,
    }
}
