//! Files of one container in the run directory: bundle, state of the runtime, logs.
//! Absent: the content of the bundle, and when any of it is removed.

use std::fs;
use std::path::{Path, PathBuf};

use super::bundle::Bundle;
use crate::host::error::DriverError;
use crate::host::files::make_folder;
use crate::host::starters::stderr_tail;
use crate::storage::volume::mount_points;

/// The files of one container in the run directory.
pub(super) struct BundleDir {
    pub id: String,
    pub bundle: PathBuf,
    /// State folder of the runtime, for all its containers.
    pub state: PathBuf,
    pub pid_file: PathBuf,
    pub log: PathBuf,
    pub runtime_log: PathBuf,
}

impl BundleDir {
    pub fn new(run_dir: &Path, runtime: &str, id: String) -> BundleDir {
        let bundle = run_dir.join("bundles").join(&id);
        BundleDir {
            state: run_dir.join("state").join(runtime),
            pid_file: bundle.join("pid"),
            log: bundle.join("output.log"),
            runtime_log: bundle.join("runtime.log"),
            id,
            bundle,
        }
    }

    pub fn root(&self) -> PathBuf {
        mount_points::root(&self.bundle)
    }

    /// Mount point of its network namespace, in the starter's mounts.
    pub fn netns(&self) -> PathBuf {
        self.bundle.join("netns")
    }

    /// Mount point of its user namespace, if it has one.
    pub fn users(&self) -> PathBuf {
        self.bundle.join("users")
    }

    /// File that exists until its systemd has reported that it booted.
    pub fn booting(&self) -> PathBuf {
        self.bundle.join("booting")
    }

    /// File with the bytes of memory for which its file systems in memory were last sized.
    pub fn sized_for(&self) -> PathBuf {
        self.bundle.join("sized-for")
    }

    pub fn config(&self) -> PathBuf {
        self.bundle.join("config.json")
    }

    pub fn make(&self) -> Result<(), DriverError> {
        for folder in [&self.state, &self.root()] {
            make_folder(folder, 0o700).map_err(DriverError::io("create directory", folder))?;
        }
        Ok(())
    }

    pub fn write(&self, bundle: Bundle<'_>) -> Result<(), DriverError> {
        let path = self.config();
        let failed = DriverError::io("write bundle", &path);
        let text = bundle.spec().map_err(std::io::Error::other).and_then(|spec| Ok(serde_json::to_vec_pretty(&spec)?));
        text.and_then(|text| fs::write(&path, text)).map_err(failed)
    }

    /// The last line that the runtime wrote about this container.
    pub fn words(&self) -> Option<String> {
        [&self.runtime_log, &self.log].into_iter().find_map(|log| stderr_tail(log))
    }
}
