//! Tells whether another cluster uses the same folder. Its templates lie where ours do, and nothing there says whose a
//! template is.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use cluster::{ClusterId, ContainerId};
use rustix::fs::OFlags;

use super::layout::{Layout, refresh};
use crate::host::files::make_folder;
use crate::storage::{OWN, claims};

/// The folder in which each cluster keeps an empty file with its id.
const CLUSTERS: &str = "clusters";
const RENEWED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);
/// Time after which a cluster that has no volume there counts as gone.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(30 * 24 * 60 * 60);

fn is_older(file: &Path, age: Duration) -> bool {
    let Ok(changed) = file.metadata().and_then(|found| found.modified()) else { return true };
    changed.elapsed().is_ok_and(|elapsed| elapsed > age)
}

/// Notes that `cluster` uses the storage.
pub(super) fn announce(storage: &Path, cluster: ClusterId) -> io::Result<()> {
    let folder = storage.join(OWN).join(CLUSTERS);
    let file = folder.join(cluster.to_string());
    if is_older(&file, RENEWED_AFTER) {
        make_folder(&folder, 0o700)?;
        guard::nfs::open(&file, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC, 0o600)?;
    }
    Ok(())
}

/// Returns the id of another cluster that uses the storage. Those of 0.5.0 are known only by their volumes.
pub fn other_cluster(storage: &Path, own: ClusterId) -> io::Result<Option<String>> {
    let names = |folder: &Path| {
        refresh(folder);
        match fs::read_dir(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => {
                entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect::<io::Result<_>>()
            }
        }
    };
    let (folder, layout) = (storage.join(OWN).join(CLUSTERS), Layout::new(storage));
    let is_other = |id: &String| *id != own.to_string() && !is_older(&folder.join(id), FORGOTTEN_AFTER);
    if let Some(announced) = names(&folder)?.into_iter().find(is_other) {
        return Ok(Some(announced));
    }
    let volumes = names(&storage.join("containers"))?.into_iter().filter_map(|name| name.parse().ok());
    let mut claims = volumes.filter_map(|id| claims::newest(&layout.area(ContainerId(id))).ok().flatten());
    Ok(claims.find(|claim| claim.cluster != own).map(|claim| claim.cluster.to_string()))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn cluster_counts_until_it_has_been_away_for_a_month() {
        let (share, own, other) = (tempfile::tempdir().expect("temporary folder"), ClusterId(1), ClusterId(2));
        let found = || other_cluster(share.path(), own).expect("readable");
        announce(share.path(), own).expect("announced");
        assert_eq!(found(), None);
        announce(share.path(), other).expect("announced");
        assert_eq!(found(), Some(other.to_string()));
        let file = fs::File::open(share.path().join(OWN).join(CLUSTERS).join(other.to_string())).expect("there");
        let changed: SystemTime = file.metadata().and_then(|it| it.modified()).expect("a time");
        file.set_modified(changed - 2 * FORGOTTEN_AFTER).expect("set");
        assert_eq!(found(), None);
        announce(share.path(), other).expect("announced");
        assert_eq!(found(), Some(other.to_string()));
    }
}
