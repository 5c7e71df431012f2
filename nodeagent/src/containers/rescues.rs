//! Ends a rescue when its last visitor has left, so that a client that dies does not keep a container from starting.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use proto::wire;

use super::{Containers, NotRun};
use crate::chain;
use crate::host::error::Step as _;
use crate::host::exec::Inside;
use crate::host::files::make_folder;
use crate::host::starters::{PATH, Starters};
use crate::host::workload::Workload;
use crate::runtime::{StartSpec, copy, rescue};
use crate::work::{Key, WorkError};

/// Time for the first visitor to come.
const AWAITED: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(50);

/// Keeps a rescue open. Its value says whether anybody has come.
pub type Visit = Arc<AtomicBool>;
pub(super) type Rescues = Mutex<BTreeMap<Key, Weak<AtomicBool>>>;

impl Containers {
    /// Starts a rescue on the files of `spec`.
    pub(super) fn start_rescue(
        &self,
        key: Key,
        mut spec: StartSpec,
        defined: &cluster::ContainerSpec,
    ) -> Result<(), WorkError> {
        let runtime = self.chosen()?;
        if runtime.name() == self.programs.name() {
            spec.command = ["/bin/sleep", "86400"].map(str::to_owned).into();
        } else {
            spec.rescue = Some(rescue::Rescue {
                busybox: rescue::busybox().step("start a rescue")?,
                covered: defined.mount_points().map(PathBuf::from).collect(),
            });
        }
        // Its own variables may be what keeps it from starting.
        spec.env.retain(|(name, _)| name.starts_with("QUORATE_"));
        spec.env.extend([
            ("PATH".to_owned(), format!("{}:{PATH}", crate::host::programs::RESCUE_FOLDER)),
            ("HOME".to_owned(), "/".to_owned()),
        ]);
        (spec.working_dir, spec.user, spec.stop_signal) = (Some("/".to_owned()), String::new(), 0);
        make_folder(&self.room_of_job(key), 0o700)
            .and_then(|()| fs::write(self.mark_of_rescue(key), ""))
            .step("record its rescue")?;
        runtime.start(&spec)?;

        let (visit, starters, began) = (Visit::default(), Arc::clone(&self.starters), Instant::now());
        let mut rescues = self.rescues.lock().unwrap_or_else(PoisonError::into_inner);
        rescues.retain(|_, visit| visit.strong_count() > 0);
        rescues.insert(key, Arc::downgrade(&visit));
        std::thread::spawn(move || {
            while !visit.load(Ordering::Relaxed) && began.elapsed() < AWAITED || Arc::strong_count(&visit) > 1 {
                std::thread::sleep(LOOK);
            }
            end(&starters, &spec.workload);
        });
        Ok(())
    }

    /// Returns `None` unless this epoch is a rescue.
    pub fn visit(&self, key: Key) -> Option<Visit> {
        let visit = self.rescues.lock().unwrap_or_else(PoisonError::into_inner).get(&key)?.upgrade()?;
        visit.store(true, Ordering::Relaxed);
        Some(visit)
    }

    pub(super) fn is_rescue(&self, key: Key) -> bool {
        self.mark_of_rescue(key).exists()
    }

    /// The visitors of an earlier agent's rescue went with that agent.
    pub(super) fn end_if_rescue(&self, workload: &Workload) {
        if self.is_rescue((workload.container, workload.epoch)) {
            end(&self.starters, workload);
        }
    }

    /// Starts the container's end of a copy.
    pub fn copy_files(&self, key: Key, order: wire::CopyFiles) -> Result<Inside, NotRun> {
        let (runtime, workload) = self.known(key).map_err(|error| NotRun::Unable(chain(&error)))?;
        let order = (order, self.is_rescue(key) && runtime.name() != self.programs.name());
        copy::start(&self.starters, &self.program, &workload, order).map_err(|error| NotRun::Unable(chain(&error)))
    }

    fn mark_of_rescue(&self, key: Key) -> PathBuf {
        self.room_of_job(key).join("rescue")
    }
}

/// Kills the first process, whose exit then ends the job. One that is gone needs nothing.
fn end(starters: &Starters, workload: &Workload) {
    if let (Ok(Some(task)), Ok(mut client)) = (starters.task_of(workload), starters.client(workload)) {
        let _ = client.signal(task.id, libc::SIGKILL, true);
    }
}
