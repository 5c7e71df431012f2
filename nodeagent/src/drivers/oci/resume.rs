//! Starts a container from saved memory, once everything is prepared as for any start. `checkpoint::restore` does the work,
//! in the starter.

use std::time::Duration;

use cluster::Resources;
use guard::cgroup::START;
use guard::starter::{Client, Greeting, Mode, Start, StarterError};

use super::bundle::Bundle;
use super::{BEGIN, OciRuntime, Place, exec_in, limits};
use crate::drivers::checkpoint::restore::{Memory, Plan};
use crate::drivers::runtime::{DriverError, Runtime, StartSpec};
use crate::drivers::starters::{label_of, last_words};
use crate::drivers::storage::output_log;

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
        (greeting, place): (&Greeting, &Place),
        spec: &StartSpec,
        bundle: Bundle<'_>,
        Saved { memory, console }: Saved<'_>,
    ) -> Result<u64, DriverError> {
        let StartSpec { workload, cpu_millis, memory_bytes, .. } = *spec;
        let plan = Plan {
            memory: memory.clone(),
            runtime: self.argv(greeting, place),
            state: place.state.join(&place.id),
            bundle: place.bundle.clone(),
            root: bundle.prepared.root.clone(),
            pid_file: place.pid_file.clone(),
            output: output_log(&spec.private_area)?,
            console,
            run_dir: self.starters.run_dir().to_owned(),
            leaf: place.id.clone(),
        };
        // The processes read their own memory, so a limit on CPU would lengthen the pause. The console is in the image.
        let resources = limits::resources(greeting, 0, memory_bytes, spec.pids_max);
        place.write(Bundle { resources, console: false, ..bundle })?;
        let plan =
            serde_json::to_string(&plan).map_err(|error| DriverError::io("describe", &place.bundle)(error.into()))?;
        let argv = vec![self.agent.clone().into(), "resume".into(), plan.into()];
        let start = Start {
            label: label_of(&workload, self.name, &spec.name),
            mode: Mode::Through { pid_file: place.pid_file.clone() },
            action: exec_in(place.bundle.clone(), argv, &place.log),
            // As for any start.
            leaf: Some(place.id.clone() + if greeting.unified_hidden { "" } else { START }),
        };
        let within = BEGIN + Duration::from_secs(memory_bytes / BYTES_PER_SECOND);
        let id = client.start(start, within).map_err(|error| match (error, last_words(&place.log)) {
            (StarterError::Refused { no_lease: false, .. }, Some(reason)) => {
                DriverError::Runtime { operation: "resume", workload, reason }
            }
            (error, _) => DriverError::starter("resume", workload)(error),
        })?;
        if let Err(error) = self.resize(&workload, Resources { cpu_millis, memory_bytes }) {
            tracing::warn!(workload = place.id, %error, "the limit on CPU of this container could not be set");
        }
        self.finish_limits(greeting, place, spec);
        Ok(id)
    }
}
