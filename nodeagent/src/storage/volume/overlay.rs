//! Builds the root file system of a container in the starter's mount namespace.
//! In: the layers of its templates and the volume. Out: the path where it is mounted, or of its copy. Files of
//! a later layer replace those of earlier ones at the same path. A layer removes nothing, because importing refuses
//! marks that would.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use guard::starter::{Action, StarterError};

use super::mount_points::{self, MOUNT_WITHIN};
use super::{COPY, Starter, UPPER, WORK};
use crate::host::error::DriverError;
use crate::host::files::make_folder;
use crate::host::starters::{exec, stderr_tail};
use crate::storage::error::{Result, StorageError};

/// Bytes of mount options that the kernel accepts: one page with the zero at its end.
const OPTIONS_MAX: usize = 4095;
/// Gives all files one device number, also where the layers lie on several file systems. CRIU finds the files that inotify
/// watches by that number.
const XINO: &str = "xino=on";
/// Lets a container rename folders of its template. The overlay notes the old path, which holds in every copy of the
/// volume.
const RENAMES: &str = "redirect_dir=on";
/// A mount needs three inodes at once.
const SPARE_INODES: u32 = 8;
const COPY_WITHIN: Duration = Duration::from_secs(300);

/// Builds the root file system and returns its path. First choice is an overlay with the changes in `notes`. Where the
/// storage cannot carry one, the layers are copied there once. The `top` of a block volume always carries an overlay.
pub(super) fn mount_root(
    starter: &mut Starter<'_>,
    notes: &Path,
    top: Option<&Path>,
    layers: &[PathBuf],
) -> Result<PathBuf> {
    let node_root = [PathBuf::from("/")];
    let layers = if layers.is_empty() { &node_root } else { layers };
    let (root, copy) = (mount_points::root(starter.bundle), notes.join(COPY));
    let failed =
        |reason: String| DriverError::io("create root file system", &root)(std::io::Error::other(reason)).into();
    if top.is_none() && copy.exists() {
        return Ok(copy);
    }
    let changes = top.unwrap_or(notes);
    // The agent cannot see into a block volume, which has got these folders with its mount.
    for folder in [UPPER, WORK].map(|name| changes.join(name)).iter().filter(|_| top.is_none()) {
        make_folder(folder, 0o755).map_err(DriverError::io("create directory", folder))?;
    }
    let Some(refused) = overlay(starter, layers, Some(changes))? else {
        // A program in the starter is slower, but sees the starter's mounts and has the rights of its user namespace.
        if top.is_some() || spare_inodes(changes).try_for_each(fs::create_dir).is_err() {
            let mkdir = ["mkdir".into()].into_iter().chain(spare_inodes(changes).map(Into::into)).collect();
            let _ = starter.client.run(starter.label.clone(), exec(mkdir, Path::new("/dev/null")), MOUNT_WITHIN);
        }
        return Ok(root);
    };
    // A fresh copy of the templates would hide the changes that the container has made.
    if top.is_some() || fs::read_dir(changes.join(UPPER)).is_ok_and(|mut names| names.next().is_some()) {
        return Err(failed(refused));
    }
    if layers[0] == node_root[0] {
        return Err(failed(format!("{refused}; {}", StorageError::NothingToCopy)));
    }
    tracing::info!(
        layers = ?layers, reason = refused,
        "this storage does not support overlay mounts; templates are copied"
    );
    let source = match layers {
        [only] => only.clone(),
        // The kernel merges several layers. Without an upper layer that works on any file system.
        several => match overlay(starter, several, None)? {
            None => root.clone(),
            Some(reason) => return Err(failed(format!("{refused}; read-only: {reason}"))),
        },
    };
    let fresh = copy.with_extension("new");
    let _ = fs::remove_dir_all(&fresh);
    let argv =
        ["cp", "-a", "--reflink=auto", "--"].map(Into::into).into_iter().chain([source.into(), fresh.clone().into()]);
    let copied = starter.client.run(starter.label.clone(), exec(argv.collect(), starter.log), COPY_WITHIN);
    if layers.len() > 1 {
        mount_points::unmount(starter.client, starter.label, root.clone());
    }
    match copied {
        Ok(0) => fs::rename(&fresh, &copy).map_err(DriverError::io("finish copy of template", &copy))?,
        Ok(code) => return Err(failed(stderr_tail(starter.log).unwrap_or(format!("copy ended with code {code}")))),
        Err(error) => return Err(failed(crate::chain(&error))),
    }
    Ok(copy)
}

/// Returns the empty folders that keep inodes and blocks back for the next mount, which needs some for its checks. They are made after
/// each mount, and the kernel removes them at the beginning of the next (`ovl_workdir_cleanup`). Files would not do: the block of a
/// work folder that had entries is freed only after the mount, which then silently turns read-only on a full volume.
pub(super) fn spare_inodes(changes: &Path) -> impl Iterator<Item = PathBuf> {
    (0..SPARE_INODES).map(|number| changes.join(WORK).join(format!("work/spare-{number}")))
}

/// Mounts an overlay of `layers` as the root, with its upper and work folder in `changes`, or read-only. `Some` is the
/// reason why that is impossible here.
fn overlay(starter: &mut Starter<'_>, layers: &[PathBuf], changes: Option<&Path>) -> Result<Option<String>> {
    let unreachable = |source| DriverError::Unreachable { operation: "mount root file system", source };
    let options = match options(layers, changes, !starter.client.greeting().map_err(unreachable)?.user_namespace) {
        Ok(options) => options,
        Err(reason) => return Ok(Some(reason.to_string())),
    };
    let (kind, source, target) = ("overlay".into(), "overlay".into(), mount_points::root(starter.bundle));
    let mount = Action::Mount { kind, source, target, options, bind: false };
    match starter.client.run(starter.label.clone(), mount, MOUNT_WITHIN) {
        Ok(_) => Ok(None),
        Err(StarterError::Refused { reason, .. }) => Ok(Some(reason)),
        Err(source) => Err(unreachable(source).into()),
    }
}

/// Errs if a path contains a character that overlay options cannot express, or if the options get too long. Only the
/// node's root may ask for [`RENAMES`].
pub(super) fn options(layers: &[PathBuf], changes: Option<&Path>, is_root: bool) -> Result<String> {
    let plain = |path: &Path| match path.to_str() {
        Some(text) if !text.contains([',', ':', '\\', '"']) => Ok(text.to_owned()),
        _ => Err(StorageError::OverlayPath(path.to_owned())),
    };
    // The kernel wants the top layer first.
    let lower = layers.iter().rev().map(|layer| plain(layer)).collect::<Result<Vec<_>>>()?;
    let mut options = format!("lowerdir={}", lower.join(":"));
    if let Some(changes) = changes {
        options.push_str(&format!(
            ",upperdir={},workdir={},{XINO}",
            plain(&changes.join(UPPER))?,
            plain(&changes.join(WORK))?
        ));
    }
    if is_root {
        options.push_str(&format!(",{RENAMES}"));
    }
    match options.len() {
        0..=OPTIONS_MAX => Ok(options),
        bytes => Err(StorageError::OverlayOptions { layers: layers.len(), bytes, limit: OPTIONS_MAX }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(layers: &[&str], changes: Option<&str>) -> Result<String> {
        options(&layers.iter().map(PathBuf::from).collect::<Vec<_>>(), changes.map(Path::new), false)
    }

    #[test]
    fn the_last_layer_lies_uppermost() {
        assert_eq!(check(&["/os", "/a", "/b"], None).expect("plain paths"), "lowerdir=/b:/a:/os");
        let changed = check(&["/os"], Some("/c")).expect("plain paths");
        assert_eq!(changed, "lowerdir=/os,upperdir=/c/upper,workdir=/c/work,xino=on");
    }

    #[test]
    fn what_options_cannot_say_is_refused() {
        assert!(check(&["/os", "/a:b"], None).is_err());
        assert!(check(&["/os"], Some("/c,ro")).is_err());
        let long = format!("/{}", "x".repeat(1_000));
        assert!(check(&[long.as_str(); 3], Some("/c")).is_ok());
        assert!(matches!(check(&[long.as_str(); 5], Some("/c")), Err(StorageError::OverlayOptions { layers: 5, .. })));
    }
}
