//! Gives the /data of a blank volume the files that its templates have there, which that mount would hide otherwise.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{DATA, Starter};
use crate::host::error::{DriverError, Step as _};
use crate::host::starters::{exec, stderr_tail};
use crate::storage::OWN;
use crate::storage::error::Result;

/// File in the agent's folder of a volume while the copy is incomplete.
const SEEDING: &str = "seeding";
/// Maximum number of files in one command line.
const NAMES_MAX: usize = 200;
const COPY_WITHIN: Duration = Duration::from_secs(30 * 60);

/// Copies the files to `data`, a path in the starter, unless that has others. The container may have run although the
/// cluster has not heard of it, or a volume that was given up may have returned.
pub(super) fn seed(starter: &mut Starter<'_>, layers: &[PathBuf], data: &Path, notes: &Path) -> Result<()> {
    let folders = layers.iter().filter(|layer| *layer != Path::new("/")).map(|layer| layer.join(DATA));
    let folders: Vec<PathBuf> = folders.filter(|folder| !folder.is_symlink() && folder.is_dir()).collect();
    let entries = folders.iter().filter_map(|folder| fs::read_dir(folder).ok()).flatten();
    let owner = folders.last().and_then(|folder| folder.metadata().ok()).map(|it| (it.uid(), it.gid()));
    let owner = owner.filter(|owner| *owner != (0, 0));
    let entries = entries.collect::<std::io::Result<Vec<_>>>().step("list /data of its templates")?;
    let sources: Vec<PathBuf> = entries.iter().filter(|it| it.file_name() != OWN).map(fs::DirEntry::path).collect();
    let mark = notes.join(SEEDING);
    if sources.is_empty() && owner.is_none() || !mark.try_exists()? && !is_empty(starter, data)? {
        return Ok(());
    }
    fs::File::create(&mark)?.sync_all()?;
    fs::File::open(notes)?.sync_all()?;
    // One by one, because a later layer replaces the files of an earlier one, and cp refuses that in one call.
    let by_layer = sources.chunk_by(|one, other| one.parent() == other.parent());
    for chunk in by_layer.flat_map(|files| files.chunks(NAMES_MAX)) {
        let options = ["cp", "-a", "--reflink=auto", "--remove-destination", "--"].map(OsString::from);
        run(starter, options.into_iter().chain(chunk.iter().map(Into::into)).chain([data.into()]).collect())?;
    }
    if let Some((user, group)) = owner {
        run(starter, vec!["chown".into(), format!("+{user}:+{group}").into(), data.into()])?;
    }
    run(starter, vec!["sync".into(), "--file-system".into(), data.into()])?;
    fs::remove_file(&mark)?;
    Ok(fs::File::open(notes)?.sync_all()?)
}

/// Whether `data` has nothing but the agent's folder. Only the starter has it mounted.
fn is_empty(starter: &mut Starter<'_>, data: &Path) -> std::result::Result<bool, DriverError> {
    let test = ["-mindepth", "1", "-maxdepth", "1", "!", "-name", OWN, "-exec", "false", "{}", "+"].map(OsString::from);
    succeeds(starter, ["find".into(), data.into()].into_iter().chain(test).collect())
}

fn succeeds(starter: &mut Starter<'_>, argv: Vec<OsString>) -> std::result::Result<bool, DriverError> {
    let code = starter.client.run(starter.label.clone(), exec(argv, starter.log), COPY_WITHIN);
    Ok(code.map_err(DriverError::starter("start", starter.workload))? == 0)
}

fn run(starter: &mut Starter<'_>, argv: Vec<OsString>) -> std::result::Result<(), DriverError> {
    let workload = starter.workload;
    if succeeds(starter, argv)? {
        return Ok(());
    }
    let reason = stderr_tail(starter.log).unwrap_or_default();
    Err(DriverError::Runtime { operation: "copy /data of its templates for", workload, reason })
}
