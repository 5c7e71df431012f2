//! Restores files with restic, also those whose paths become too long with the target's path before them. The kernel
//! takes paths of 4,095 bytes, and a container may have used all of them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use rustix::mount::{UnmountFlags, unmount};
use serde_json::Value;

use super::excludes::escaped;
use super::link::Watcher;
use super::restic::{Restic, TOO_LONG};
use super::stage::Stage;
use super::{BackupError, Result};

/// The path of a folder of the stage is shorter than this. So a folder with a longer path in the backup can be restored
/// there.
const STAGE_BYTES: usize = 32;
/// Maximum number of paths in one command.
const LINKS_MAX: usize = 500;

/// Restores `folder` of `backup`, or with `""` all of it, into `target`. Returns restic's summary.
pub fn run(
    (stage, restic): (&Stage, &Restic),
    (backup, folder): (&str, &str),
    target: &Path,
    options: &[String],
    watcher: &mut dyn Watcher,
) -> Result<Value> {
    let what = OsString::from(format!("{backup}:{folder}"));
    let mut command = restic.restore(&what, target);
    command.args(options);
    let mut running = restic.start(command, &[TOO_LONG])?;
    running.wait(watcher)?;
    let items =
        running.too_long.iter().map(Path::new).map(|it| it.strip_prefix(target).or(it.strip_prefix("/")).unwrap_or(it));
    let (deep, links): (Vec<_>, Vec<_>) = items.partition(|it| deep_folder(it).is_some());
    // A short path fails as a hard link to a long one, and comes back as a file of its own.
    for links in links.chunks(LINKS_MAX) {
        let mut command = restic.restore(&what, target);
        for link in links {
            let pattern =
                escaped(&Path::new("/").join(link), b"").to_string_lossy().replace(char::REPLACEMENT_CHARACTER, "?");
            command.arg(format!("--include={pattern}"));
        }
        restic.run(command, watcher)?;
    }
    let folders: BTreeSet<PathBuf> = deep.into_iter().filter_map(deep_folder).collect();
    for deep in folders {
        let found = resolved(target, &deep).ok_or_else(|| BackupError::Path(deep, "has a path that is too long"))?;
        let (mut what, short) = (what.clone(), stage.bind(&target.join(&found))?);
        what.push(Path::new("/").join(&found));
        let mut command = restic.restore(&what, &short);
        command.arg("--overwrite=if-changed");
        let restored = restic.run(command, watcher);
        unmount(&short, UnmountFlags::DETACH)?;
        restored?;
    }
    Ok(running.summary)
}

/// Returns the first folder above `item` whose path is longer than that of a folder of the stage.
fn deep_folder(item: &Path) -> Option<PathBuf> {
    item.ancestors().skip(1).take_while(|it| it.as_os_str().len() >= STAGE_BYTES).last().map(Path::to_owned)
}

/// Returns the real path of a folder below `target`. restic's messages replace the bytes of names that are not UTF-8.
fn resolved(target: &Path, folder: &Path) -> Option<PathBuf> {
    let text = |name: &std::ffi::OsStr| name.to_string_lossy().replace(char::REPLACEMENT_CHARACTER, "");
    folder.iter().try_fold(PathBuf::new(), |above, name| {
        let entries = fs::read_dir(target.join(&above)).ok()?.flatten();
        let names = entries.filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir())).map(|it| it.file_name());
        Some(above.join(names.filter(|it| text(it) == text(name)).min_by_key(|it| it != name)?))
    })
}
