//! Starts a container from saved memory, once everything is prepared as for any start. `checkpoint::restore` does the work,
//! in the starter.

use std::time::Duration;

use cluster::Resources;
use guard::cgroup::{Hierarchy, START};
use guard::starter::{Client, Greeting, Mode, Start, StarterError};

use super::bundle::Bundle;
use super::privileges::two_step_start;
use super::{BEGIN, BundleDir, OciRuntime, limits, system};
use crate::host::error::DriverError;
use crate::host::starters::{exec_in, label_of, stderr_tail};
use crate::migration::checkpoint::restore::{Memory, RestorePlan};
use crate::migration::checkpoint::systemd;
use crate::network::{self, filter};
use crate::runtime::{Runtime, StartSpec};

/// Slowest rate at which memory is expected to be read from the image.
const BYTES_PER_SECOND: u64 = 50 << 20;

pub(super) struct Saved<'a> {
    pub memory: &'a Memory,
    /// The program that holds its console.
    pub console: Option<std::path::PathBuf>,
}

impl OciRuntime {
    /// Returns the id of the container's task in the starter.
    pub(super) fn resume(
        &self,
        client: &mut Client,
        (greeting, place): (&Greeting, &BundleDir),
        spec: &StartSpec,
        bundle: Bundle<'_>,
        Saved { memory, console }: Saved<'_>,
    ) -> Result<u64, DriverError> {
        let StartSpec { workload, cpu_millis, memory_bytes, .. } = *spec;
        let (label, netns, run_dir) =
            (label_of(&workload, self.name, &spec.name), place.netns(), self.starters.run_dir());
        let network = network::plan(&network::Order {
            workload: &workload,
            interfaces: &spec.interfaces,
            ports: &spec.ports,
            agent: &self.agent,
            run_dir,
            netns: &netns,
            log: &place.log,
            label: &label,
            is_paused: true,
        });
        let group = limits::cgroups_path(greeting, &place.id);
        let below = group.as_ref().and_then(|name| name.strip_prefix("/").ok());
        let plan = RestorePlan {
            memory: memory.clone(),
            runtime: self.argv(greeting, place),
            state: place.state.join(&place.id),
            bundle: place.bundle.clone(),
            root: bundle.prepared.root.clone(),
            pid_file: place.pid_file.clone(),
            output: spec.volume.prepare_log()?,
            console,
            run_dir: run_dir.to_owned(),
            leaf: place.id.clone(),
            group: Hierarchy::find().zip(below).map(|(found, below)| found.mount.join(below)).unwrap_or_default(),
            network: network.clone(),
            is_created: spec.is_system(),
        };
        let described = |error: serde_json::Error| DriverError::io("describe", &place.bundle)(error.into());
        let plan = serde_json::to_string(&plan).map_err(described)?;
        let mut argv = vec![self.agent.clone().into(), "resume".into(), plan.into()];
        if let Some(system) = bundle.prepared.system() {
            let filter = filter::FilterPlan { guarded: spec.guarded.clone(), served: Vec::new() };
            let network = (!spec.interfaces.is_empty()).then_some((network, filter));
            let birth = Some(two_step_start::TwoStepPlan::new(system, place, argv, group, network));
            let (root, config) = (bundle.prepared.root.clone(), place.config());
            let mut create = self.argv(greeting, place);
            create.extend(["create".into(), "--pid-file".into(), place.pid_file.clone().into()]);
            create.extend(["--bundle".into(), place.bundle.clone().into(), place.id.clone().into()]);
            let plan = system::BootPlan { console: None, identity: None, root, config, birth, getty: None };
            argv = system::around(&self.agent, &plan, create).map_err(described)?;
        }
        // The processes read their own memory, so a limit on CPU would lengthen the pause. The console is in the image.
        let resources = limits::resources(greeting, 0, memory_bytes, spec.pids_max);
        place.write(Bundle { resources, console: false, ..bundle })?;
        let start = Start {
            label,
            mode: Mode::Through { pid_file: place.pid_file.clone() },
            action: exec_in(place.bundle.clone(), argv, &place.log),
            // As for any start.
            leaf: Some(place.id.clone() + if greeting.unified_hidden { "" } else { START }),
        };
        let within = BEGIN + Duration::from_secs(memory_bytes / BYTES_PER_SECOND) + systemd::BACK_WITHIN;
        let id = client.start(start, within).map_err(|error| match (error, stderr_tail(&place.log)) {
            (StarterError::Refused { no_lease: false, .. }, Some(reason)) => {
                DriverError::Runtime { operation: "resume", workload, reason }
            }
            (error, _) => DriverError::starter("resume", workload)(error),
        })?;
        self.finish_limits(greeting, place, spec);
        if let Err(error) = self.resize(&workload, Resources { cpu_millis, memory_bytes }) {
            tracing::warn!(workload = place.id, %error, "the limit on CPU of this container could not be set");
        }
        Ok(id)
    }
}
