//! Finds, measures and removes files that deleted containers left on a storage.
//! Shape: `disks/8` for a removed shared disk; `containers/7` and beside it `7.snapshots`, `7.new`, `7.old`.
//! A directory that is being removed is called `7.gone-…`.
//! In: a storage and the containers. Out: what is there of each.
//! Absent: whether a container still exists. The leader knows that and asks only for deleted ones. The claim in a
//! volume says whose it is: another cluster may share the folder and have containers with the same numbers.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

use cluster::{ContainerId, DiskId};
use proto::wire::AreaFound;

use super::{Folder, marks};
use crate::chain;
use crate::host::error::Step as _;
use crate::storage::error::{Result, StorageError};
use crate::storage::volume::usage::size_of;
use crate::storage::{OWN, Storages, claims};

/// Longest time to add up the sizes of all volumes in one call. It is below the time that a client waits at its first
/// try.
const ADD_WITHIN: Duration = Duration::from_secs(1);
/// Extension of the folder in which a move gathers files, before the number of the move.
pub(super) const MOVING: &str = "moving-";

/// Files and folders by the id of their container or disk.
type Places = BTreeMap<u64, Vec<PathBuf>>;

/// Lists what each container of `containers` has on a storage. An empty list means all, without sizes. A fault says
/// that a volume is not ours.
pub(super) fn survey(folder: &Folder, found: Places, containers: &[u64]) -> Vec<AreaFound> {
    if containers.is_empty() {
        return found.into_keys().map(|container| AreaFound { container, ..AreaFound::default() }).collect();
    }
    let until = Instant::now() + ADD_WITHIN;
    let look = |container: &u64| {
        let places = found.get(container).map(Vec::as_slice).unwrap_or_default();
        let changed = places.iter().filter_map(|place| place.symlink_metadata().ok()?.modified().ok()).max();
        let changed = changed.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        AreaFound {
            container: *container,
            bytes: places.iter().map(|place| size_of(place, until)).sum::<io::Result<u64>>().unwrap_or_default(),
            changed_unix_ms: i64::try_from(changed.as_millis()).unwrap_or(i64::MAX),
            fault: is_ours(places, *container, folder).err().map(|error| chain(&error)).unwrap_or_default(),
            is_disk: false,
        }
    };
    containers.iter().map(look).collect()
}

/// Renames the files so that they are out of sight, then removes them. The result names what could not be renamed.
/// Missing files are no error.
pub(super) fn discard(folder: &Folder, found: &Places, containers: &[u64]) -> Vec<AreaFound> {
    let mut gone = Vec::new();
    let discarded = containers.iter().map(|container| {
        let places = found.get(container).map(Vec::as_slice).unwrap_or_default();
        let taken = is_ours(places, *container, folder).and_then(|()| take_away(places, &mut gone));
        AreaFound {
            container: *container,
            fault: taken.err().map(|error| chain(&error)).unwrap_or_default(),
            ..AreaFound::default()
        }
    });
    let discarded = discarded.collect();
    remove(gone);
    discarded
}

/// Removes the files whose removal was cut off. Those of a container that still exists are in no list of leftovers.
pub(super) fn finish_removals(found: &Places) {
    remove(found.values().flatten().filter(|place| is_leaving(place)).cloned().collect());
}

/// Returns the file which says that the move `run` has written `area`.
pub(super) fn mark_of_move(area: &Path, run: u64) -> PathBuf {
    area.join(OWN).join(format!("{MOVING}{run}"))
}

/// Removes what moves have gathered for a container, except `kept`, and its volume if the move `run` has written that.
pub(super) fn undo_move(folder: &Folder, container: ContainerId, run: u64, kept: Option<&Path>) -> Result<()> {
    let is_gathered = |place: &Path| place.extension().is_some_and(|end| end.to_string_lossy().starts_with(MOVING));
    let is_ours = |place: &PathBuf| is_ours(std::slice::from_ref(place), container.0, folder);
    let mut places = entries(folder)?.remove(&container.0).unwrap_or_default();
    places.retain(|place| {
        Some(place.as_path()) != kept && (is_gathered(place) || is_leaving(place) || mark_of_move(place, run).exists())
    });
    places.retain(|place| !matches!(is_ours(place), Err(StorageError::OtherCluster { .. })));
    let mut gone = Vec::new();
    take_away(&places, &mut gone).map(|()| remove(gone))
}

/// Lists all files by container. Fails if something else is mounted than the storage that the cluster knows.
pub(super) fn entries(folder: &Folder) -> Result<Places> {
    entries_beside(folder, &folder.layout.area(ContainerId(0)))
}

/// As [`entries`], for shared disks.
pub(super) fn disks(folder: &Folder) -> Result<Places> {
    entries_beside(folder, folder.layout.disk(DiskId(0)).parent().expect("it is beneath the storage"))
}

fn entries_beside(folder: &Folder, place: &Path) -> Result<Places> {
    marks::check(folder.layout.path(), &folder.mark)?;
    folder.layout.check()?;
    let listed = match fs::read_dir(place.parent().expect("it is beneath the storage")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        listed => listed.step("list the volumes")?,
    };
    let mut found = Places::new();
    for entry in listed {
        let path = entry.step("list the volumes")?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if let Some(container) = name.split('.').next().and_then(|number| number.parse().ok()) {
            found.entry(container).or_default().push(path);
        }
    }
    // The volume itself comes first, because its claim speaks for the rest.
    found.values_mut().for_each(|places| places.sort());
    Ok(found)
}

fn is_leaving(place: &Path) -> bool {
    place.extension().is_some_and(|end| end.to_string_lossy().starts_with("gone-"))
}

/// Fails with the owner of a volume that is not ours, and if there is no claim that tells.
fn is_ours(places: &[PathBuf], container: u64, folder: &Folder) -> Result<()> {
    let Some(area) = places.iter().find(|place| !is_leaving(place)) else { return Ok(()) };
    let claim = claims::newest(area)?.ok_or_else(|| StorageError::Unclaimed(area.clone()))?;
    let Storages { cluster, generation, .. } = folder.storages;
    let older = claim.generation == generation || claim.generation.number < generation.number;
    match claim.cluster == cluster && claim.container.0 == container && older {
        true => Ok(()),
        false => Err(StorageError::OtherCluster { volume: area.clone(), cluster: claim.cluster }),
    }
}

/// Renames files to names that no container has. The volume itself comes last, because its claim speaks for the others
/// until then.
fn take_away(places: &[PathBuf], gone: &mut Vec<PathBuf>) -> Result<()> {
    for place in places.iter().rev() {
        if is_leaving(place) {
            gone.push(place.clone());
            continue;
        }
        let stem = place.with_extension("");
        let aside = stem.with_extension(format!("gone-{}", uuid::Uuid::new_v4()));
        match fs::rename(place, &aside) {
            // The leader has the definition of a deleted container removed at about this time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            renamed => renamed.step(format_args!("rename {}", place.display()))?,
        }
        gone.push(aside);
    }
    Ok(())
}

/// Removes files with `rm`: what a container made may be nested deeper than any stack allows, and may take long. The
/// next survey finds what is left.
fn remove(gone: Vec<PathBuf>) {
    if gone.is_empty() {
        return;
    }
    let removing = move || {
        let mut command = Command::new("rm");
        command.args(["--recursive", "--force", "--one-file-system", "--"]).args(&gone);
        match command.stdin(Stdio::null()).stdout(Stdio::null()).output() {
            Ok(ended) if ended.status.success() => {}
            Ok(ended) => {
                tracing::warn!(said = %String::from_utf8_lossy(&ended.stderr).trim(), "not all files of deleted containers were removed")
            }
            Err(error) => tracing::warn!(%error, "cannot run rm to remove files of deleted containers"),
        }
    };
    if let Err(error) = std::thread::Builder::new().name("removal".to_owned()).spawn(removing) {
        tracing::warn!(%error, "cannot start a thread to remove files of deleted containers");
    }
}

#[cfg(test)]
mod tests {
    use cluster::{BootId, ClusterId, Epoch, Generation, Incarnation, Name, NodeId, Revision, Storage, StorageKind};
    use decide::claims::Claim;

    use super::*;
    use crate::storage::contract::{GENERATION, storages};

    const SERVED: (ClusterId, Generation) = (ClusterId(1), GENERATION);

    fn claimed(share: &Path, container: u64, (cluster, generation): (ClusterId, Generation)) {
        let area = share.join("containers").join(container.to_string());
        fs::create_dir_all(area.join(".quorate")).expect("a folder");
        let claim = Claim {
            cluster,
            generation,
            container: ContainerId(container),
            epoch: Epoch(1),
            node: NodeId(1),
            incarnation: Incarnation(1),
            boot: BootId(1),
        };
        claims::claim(&area, &claim).expect("claimed");
    }

    #[test]
    fn file_that_goes_meanwhile_does_not_keep_the_others() {
        let folder = tempfile::tempdir().expect("a folder");
        let (places, mut gone) = (["7", "7.definition"].map(|name| folder.path().join(name)), Vec::new());
        fs::create_dir(&places[0]).expect("a folder");
        take_away(&places, &mut gone).expect("nothing is left");
        assert!(gone.len() == 1 && !places[0].exists());
    }

    #[test]
    fn what_is_ours_is_found_and_removed_whole_and_nothing_else() {
        let share = tempfile::tempdir().expect("a folder");
        let kind = StorageKind::Directory { path: share.path().to_str().expect("text").into() };
        let storage = Storage::new(Name::new("shared").expect("a good name"), kind, Revision(1));
        assert_eq!(storages().driver(&storage).list(&[]).expect("it can be looked at"), [], "nothing has run yet");
        let before = Generation { number: 1, id: 0 };
        for (container, by) in [(7, SERVED), (8, (ClusterId(2), GENERATION)), (9, (ClusterId(1), before)), (11, SERVED)]
        {
            claimed(share.path(), container, by);
        }
        for folder in ["7.snapshots/3", "10", "lost+found"] {
            fs::create_dir_all(share.path().join("containers").join(folder)).expect("a folder");
        }
        fs::write(share.path().join("containers/7.snapshots/3/file"), vec![1; 100_000]).expect("written");
        let there = || {
            let found = storages().driver(&storage).list(&[]).expect("it can be looked at");
            found.into_iter().map(|it| it.container).collect::<Vec<_>>()
        };
        assert_eq!(there(), [7, 8, 9, 10, 11]);
        let found = storages().driver(&storage).list(&[7, 8, 12]).expect("it can be looked at");
        assert!(found[0].bytes >= 100_000 && found[0].changed_unix_ms > 0 && found[0].fault.is_empty(), "{found:?}");
        assert!(found[1].fault.contains("another cluster"), "{found:?}");
        assert_eq!((found[2].bytes, found[2].changed_unix_ms), (0, 0));
        for _ in 0..2 {
            let gone = storages().driver(&storage).remove(&[7, 8, 9, 10]).expect("it can be written to");
            let faults: Vec<bool> = gone.iter().map(|it| !it.fault.is_empty()).collect();
            assert_eq!(faults, [false, true, false, true], "another cluster's, and nobody's: {gone:?}");
            assert!(!share.path().join("containers/7").exists());
        }
        while there() != [8, 10, 11] {
            std::thread::yield_now();
        }
        let other = Storage { mark: "another".into(), ..storage.clone() };
        assert!(
            storages().driver(&other).remove(&[11]).is_err_and(|why| matches!(why, StorageError::NotMounted)),
            "something else is mounted there"
        );
        assert!(share.path().join("containers/11").exists());
    }
}
