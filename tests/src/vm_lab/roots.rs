//! Makes root file systems from Debian's packages, and keeps them in `QUORATE_ROOTS` or else in `target/roots`. A root
//! is named after a hash of its recipe, so a changed recipe makes a new one.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::shell;

/// Makes the root of every virtual machine as `disk`, `vmlinuz` and `initrd`, and keeps its static `busybox`.
const MACHINE: &str = include_str!("machine-root.sh");
/// Makes a copy of those files with the kernel of Debian 12.
const DEBIAN_12_KERNEL: &str = include_str!("debian-12-kernel.sh");
/// Makes a Debian 13 with the servers of Ceph in `tree`.
const CEPH: &str = include_str!("ceph-root.sh");
/// Makes a Debian 13 with systemd and PostgreSQL in `tree`.
const POSTGRES: &str = include_str!("postgres-root.sh");

/// Returns the folder with the files that a virtual machine boots from.
pub fn machine() -> PathBuf {
    kept("machine", MACHINE, None)
}

/// Like [`machine`], with Linux 6.1.
pub fn machine_with_debian_12_kernel() -> PathBuf {
    kept("machine-12", DEBIAN_12_KERNEL, Some(&machine()))
}

/// Returns the root folder of a system that runs PostgreSQL.
pub fn postgres() -> PathBuf {
    kept("postgres", POSTGRES, None).join("tree")
}

/// Returns the root folder of the programs of Ceph.
pub fn ceph() -> PathBuf {
    kept("ceph", CEPH, None).join("tree")
}

/// Runs `recipe` in an empty folder, unless an earlier run has. Returns that folder. The recipe gets the root
/// `base` as its argument.
fn kept(name: &str, recipe: &str, base: Option<&Path>) -> PathBuf {
    let usual = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/roots");
    let roots = std::env::var_os("QUORATE_ROOTS").map_or_else(usual, PathBuf::from);
    fs::create_dir_all(&roots).expect("a folder for roots");
    let base_name = base.and_then(Path::file_name).unwrap_or_default();
    let hash = guard::cgroup::fold(&[recipe.as_bytes(), base_name.as_encoded_bytes()].concat());
    let root = roots.canonicalize().expect("it exists").join(format!("{name}-{hash:08x}"));
    let lock = File::create(root.with_extension("lock")).expect("a lock file");
    lock.lock().expect("a lock");
    if !root.exists() {
        let unfinished = root.with_extension("new");
        let _ = fs::remove_dir_all(&unfinished);
        fs::create_dir(&unfinished).expect("a folder");
        shell(&unfinished, recipe, base.map(Path::as_os_str).as_slice());
        fs::rename(unfinished, &root).expect("the root gets its name");
    }
    root
}
