//! The mount points of a workload's volume, and their removal. `bundle` is the workload's folder in the run folder.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use guard::starter::{Action, Client, Label};
use rustix::mount::UnmountFlags;

use crate::host::files::missing_is_fine;

/// Folder for mount points. Runtimes look for mounts as the container's root, who has no access to other folders of
/// ours. It holds nothing but mount points, and only a starter sees what is mounted there.
const OPEN: &str = "/run/quorate-containers";
/// Time for a starter to mount or unmount.
pub(super) const MOUNT_WITHIN: Duration = Duration::from_secs(10);

/// Returns the mount point of the root file system of a container without users of its own.
pub fn root(bundle: &Path) -> PathBuf {
    bundle.join("rootfs")
}

/// Returns the mount point of a block volume.
pub fn image(bundle: &Path) -> PathBuf {
    bundle.join("image")
}

/// Returns the folder with the mount points of a container with users of its own. The name depends on the run folder,
/// because several agents may share a machine.
pub fn shifted(bundle: &Path) -> PathBuf {
    let id = bundle.file_name().unwrap_or_default().to_string_lossy();
    Path::new(OPEN).join(format!("{id}-{:08x}", guard::cgroup::fold(bundle.as_os_str().as_encoded_bytes())))
}

/// Lists the mount points in [`shifted`]. Those for layers exist if the program was killed while it mounted them.
fn all_shifted(bundle: &Path) -> Vec<PathBuf> {
    fs::read_dir(shifted(bundle)).into_iter().flatten().flatten().map(|part| part.path()).collect()
}

/// Asks the starter to unmount `target`. It is no error if nothing is mounted there.
pub fn unmount(client: &mut Client, label: &Label, target: PathBuf) {
    let _ = client.run(label.clone(), Action::Unmount { target }, MOUNT_WITHIN);
}

/// Asks the starter to unmount everything of a workload that is over. A block volume comes last, and its unmount returns
/// when everything is written; [`Storages::release`](crate::storage::Storages::release) checks that.
pub fn unmount_all(client: &mut Client, label: &Label, bundle: &Path) {
    unmount(client, label, root(bundle));
    all_shifted(bundle).into_iter().for_each(|target| unmount(client, label, target));
    remove_shifted(bundle);
    if image(bundle).exists() {
        unmount(client, label, image(bundle));
    }
}

/// Removes the mount points of a workload, and with them everything that any starter still has mounted there. Errs if
/// something is still mounted; then nothing in the bundle may be deleted.
pub fn remove(bundle: &Path) -> io::Result<()> {
    let own = [root(bundle), image(bundle)];
    if image(bundle).exists() {
        // Removing the last mount of an image waits for its storage, beyond any kill. An agent with such a thread could
        // not be restarted.
        let mut rmdir = Command::new("rmdir");
        let _ =
            rmdir.arg("--").args(all_shifted(bundle)).args(&own).stdin(Stdio::null()).stderr(Stdio::null()).status();
    }
    remove_shifted(bundle);
    own.iter().try_for_each(|folder| {
        // If the starter shares the mounts of this process, this unmounts them.
        let _ = rustix::mount::unmount(folder, UnmountFlags::DETACH);
        missing_is_fine(fs::remove_dir(folder))
    })
}

/// Unmounts and removes one mount point in every namespace. Programs do that, as in [`remove`].
pub fn remove_one(point: &Path) -> io::Result<()> {
    for words in [&["umount", "--lazy", "--no-canonicalize", "--internal-only"][..], &["rmdir"]] {
        Command::new(words[0]).args(&words[1..]).arg(point).stdin(Stdio::null()).stderr(Stdio::null()).status()?;
    }
    missing_is_fine(fs::remove_dir(point))
}

fn remove_shifted(bundle: &Path) {
    // Only empty folders are removed.
    for empty in all_shifted(bundle).into_iter().chain([shifted(bundle)]) {
        let _ = fs::remove_dir(empty);
    }
}
