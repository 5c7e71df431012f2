//! Tells whether the volume of a container that has run is still there. Nothing is created for one that is not, so
//! that it can be put back.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cluster::ContainerId;

use super::layout::{self, refresh};
use super::{Folder, Images, SHIFTING};
use crate::host::error::Step as _;
use crate::host::files::missing_is_fine;
use crate::storage::error::{Result, StorageError};
use crate::storage::volume::Volume;
use crate::storage::{OWN, VolumeSpec};

/// File in the agent's folder of a volume that only holds the claim of a restore, which may fail. It stays in every copy,
/// such as the snapshot that undoes the restore.
pub(super) const PLACEHOLDER: &str = "placeholder";

impl Folder {
    pub fn path(&self) -> &Path {
        self.layout.path()
    }

    pub(super) fn require_volume(&self, container: ContainerId, spec: &VolumeSpec) -> Result<()> {
        match self.missing_part(container, spec)? {
            Some(path) => Err(StorageError::VolumeMissing(path.display().to_string())),
            None => Ok(()),
        }
    }

    /// Returns the folder or image that a used volume lacks.
    pub(super) fn missing_part(&self, container: ContainerId, spec: &VolumeSpec) -> Result<Option<PathBuf>> {
        if spec.access.may_create() {
            return Ok(None);
        }
        self.check_mark()?;
        self.layout.check()?;
        let area = self.layout.area(container);
        let own = area.join(OWN);
        [area.parent(), Some(&area), Some(&own)].into_iter().flatten().for_each(refresh);
        let look = || {
            // A restore was cut off between its two renames, and the next claim completes it.
            if !area.try_exists()? && self.layout.outgoing(container).try_exists()? {
                return Ok(None);
            }
            let has_data = names(&area)?.iter().any(|name| name != OWN);
            if own.join(PLACEHOLDER).try_exists()? || !has_data && names(&own)?.is_empty() {
                return Ok(Some(area.clone()));
            }
            let image = layout::image_of(&area);
            let lacks_image = !spec.is_unmounted && !image.try_exists()? && self.had_image(&area)?;
            io::Result::Ok(lacks_image.then_some(image))
        };
        Ok(look().step(format_args!("check {}", area.display()))?)
    }

    /// Whether the files of the used volume `area` must have been in an image.
    fn had_image(&self, area: &Path) -> io::Result<bool> {
        if matches!(self.images, Images::Always { .. }) {
            return Ok(true);
        }
        let may_need_image = !SHIFTING.contains(&(rustix::fs::statfs(area)?.f_type as u32));
        Ok(may_need_image && !has_files(area)?)
    }
}

/// Whether a container has files in `area` outside an image.
pub(super) fn has_files(area: &Path) -> io::Result<bool> {
    let has_data = names(area)?.iter().any(|name| name != OWN);
    Ok(has_data || Volume::of_folder(area).changes().iter().any(|changes| changes.exists()))
}

/// Keeps `area` from passing for the volume whose place it holds.
pub(super) fn mark_placeholder(area: &Path) -> io::Result<()> {
    fs::File::create(area.join(OWN).join(PLACEHOLDER))?.sync_all()?;
    fs::File::open(area.join(OWN))?.sync_all()
}

/// Makes a placeholder the volume, for a container that starts afresh.
pub(super) fn accept_placeholder(area: &Path) -> io::Result<()> {
    missing_is_fine(fs::remove_file(area.join(OWN).join(PLACEHOLDER)))
}

/// Returns two names in `folder`, which is enough to tell whether it has any but the agent's.
fn names(folder: &Path) -> io::Result<Vec<std::ffi::OsString>> {
    match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.take(2).map(|entry| Ok(entry?.file_name())).collect(),
    }
}
