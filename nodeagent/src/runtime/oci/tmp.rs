//! Mounts /tmp for systems whose systemd wants a tmpfs there, as Debian 13 and Fedora do. Inside, the mount would be refused,
//! and the system would report itself as degraded. Podman mounts it beforehand too.

use std::fs;
use std::path::{Path, PathBuf};

use oci_spec::OciSpecError;
use oci_spec::runtime::{Mount, MountBuilder};

use crate::runtime::StartSpec;

/// Folders with the units of systemd, the most important first.
const UNITS: [&str; 2] = ["etc/systemd/system", "usr/lib/systemd/system"];
/// Those of systemd's own tmp.mount.
const OPTIONS: [&str; 6] = ["mode=1777", "strictatime", "nosuid", "nodev", "size=50%", "nr_inodes=1m"];

/// The mount of /tmp for the bundle, if the system would make one.
pub(super) fn mount(spec: &StartSpec) -> Result<Option<Mount>, OciSpecError> {
    // What the container changed lies above its templates. In an image that cannot be seen from here.
    let layers: Vec<PathBuf> = spec.layers.iter().cloned().chain(spec.volume.changes()).collect();
    if !spec.command.is_empty() || !is_wanted(&layers) {
        return Ok(None);
    }
    let options = OPTIONS.map(str::to_owned).to_vec();
    MountBuilder::default().destination("/tmp").typ("tmpfs").source("tmpfs").options(options).build().map(Some)
}

/// Whether `tmp.mount` is enabled in a root file system of these layers, and not masked.
fn is_wanted(layers: &[PathBuf]) -> bool {
    let is_enabled = |layer: &PathBuf| {
        let link = |units: &&str| layer.join(units).join("local-fs.target.wants/tmp.mount");
        UNITS.iter().any(|units| link(units).symlink_metadata().is_ok())
    };
    let is_masked = |layer: &PathBuf| {
        fs::read_link(layer.join(UNITS[0]).join("tmp.mount")).is_ok_and(|to| to == Path::new("/dev/null"))
    };
    layers.iter().any(is_enabled) && !layers.iter().any(is_masked)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn tmp_is_mounted_where_the_system_would_do_it() {
        let directory = tempfile::tempdir().expect("temporary folder");
        let link = |layer: &str, path: &str, target: &str| {
            let path = directory.path().join(layer).join(path);
            fs::create_dir_all(path.parent().expect("a folder")).expect("folder");
            symlink(target, path).expect("link");
        };
        let wanted =
            |names: &[&str]| is_wanted(&names.iter().map(|name| directory.path().join(name)).collect::<Vec<_>>());
        link("debian-13", "usr/lib/systemd/system/local-fs.target.wants/tmp.mount", "../tmp.mount");
        link("enabled", "etc/systemd/system/local-fs.target.wants/tmp.mount", "/usr/share/systemd/tmp.mount");
        link("masked", "etc/systemd/system/tmp.mount", "/dev/null");
        assert!(wanted(&["debian-13"]) && wanted(&["debian-12", "enabled"]));
        assert!(!wanted(&["debian-12"]) && !wanted(&["debian-13", "masked"]));
    }
}
