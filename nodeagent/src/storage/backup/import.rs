//! Makes a volume from the archive of a container that another product has run. Its whole root file system becomes
//! the changes to a template without files, so that snapshots, backups and moves treat it like any other container.

use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use proto::manifest::yaml;
use serde::{Deserialize, Serialize};
use template::system::{self, NODE_LIMITS, Selection};

use super::sources::fill_image;
use super::stage::Stage;
use super::{BackupError, Result};
use crate::host::files::make_folder;
use crate::storage::OWN;
use crate::storage::block::image::Image;
use crate::storage::folder::layout::image_of;
use crate::storage::room::Reserve;
use crate::storage::volume::last_start::{self, Started};
use crate::storage::volume::shifted::{STORED, STORES};
use crate::storage::volume::{DATA, UPPER};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportPlan {
    pub upload: String,
    /// Name of the container.
    pub name: String,
    /// `None` if the volume is a folder.
    pub image: Option<Image>,
    pub is_system: bool,
}

/// Makes the volume `to` from an upload on `storage`. `scratch` is a folder beside it.
pub fn area(
    plan: &ImportPlan,
    [storage, scratch, to]: [&Path; 3],
    reserve: &Reserve,
    tell: &mut dyn FnMut(u64, u64),
) -> Result<()> {
    let (own, archive) = (to.join(OWN), template::upload::path(storage, &plan.upload));
    let init = match &plan.image {
        Some(image) => {
            let stage = Stage::enter()?;
            make_folder(&own, 0o700)?;
            fill_image(&stage, &Image { file: image_of(to), ..image.clone() }, |top| {
                fill(plan, &archive, (top, &reserve.through_image(&image_of(to), top)), tell)
            })?
        }
        None => {
            let init = fill(plan, &archive, (scratch, reserve), tell)?;
            fs::rename(scratch.join(DATA), to)?;
            make_folder(&own, 0o700)?;
            [UPPER, STORED].iter().try_for_each(|name| fs::rename(scratch.join(name), own.join(name)))?;
            fs::remove_dir(scratch).map(|()| init)?
        }
    };
    // With these notes its first start keeps host name, machine id and host keys.
    let notes = own.join(last_start::FOLDER);
    let started = Started { name: plan.name.clone(), machine_id: last_start::MOVED_IN, ssh_keys: Vec::new() };
    make_folder(&notes, 0o755)?;
    fs::write(notes.join(last_start::NOTE), serde_json::to_vec(&started).map_err(io::Error::from)?)?;
    fs::write(notes.join(last_start::INIT), init)?;
    Ok(fs::write(notes.join(last_start::MARK), "")?)
}

/// Fills `top` as the top of an image is laid out. Returns the name of the container's init.
fn fill(
    plan: &ImportPlan,
    archive: &Path,
    (top, reserve): (&Path, &Reserve),
    tell: &mut dyn FnMut(u64, u64),
) -> Result<String> {
    let failed = |error: template::ImportError| BackupError::from(io::Error::other(error.with_remedy()));
    let (root, settings) = (top.join(UPPER), system::incus_settings(archive, &NODE_LIMITS).map_err(failed)?);
    let selection = settings.as_deref().map(incus_selection).unwrap_or_default();
    [&root, &top.join(STORED)].iter().try_for_each(|folder| make_folder(folder, 0o755))?;
    fs::set_permissions(&root, fs::Permissions::from_mode(0o755))?;
    let mut room = Ok(());
    let unpacked = system::unpack(archive, selection, &root, &mut |progress| {
        tell(progress.bytes, progress.bytes_total);
        room = reserve.check();
        if room.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    room?;
    unpacked.map_err(|error| match error {
        error if error.is_out_of_space() && plan.image.is_some() => {
            io::Error::other("its files do not fit; give it a larger --disk").into()
        }
        error if error.is_out_of_space() => {
            io::Error::other(format!("{}; free some space, or choose another --storage", error.line())).into()
        }
        error => failed(error),
    })?;

    // Mounts will cover these folders, so their files go to what is mounted.
    match folder_in(&root, DATA) {
        Some(data) if data.join(OWN).symlink_metadata().is_ok() => {
            return Err(
                io::Error::other(format!("it has /{DATA}/{OWN}, a name that Quorate needs; rename that")).into()
            );
        }
        Some(data) => fs::rename(data, top.join(DATA))?,
        None if root.join(DATA).symlink_metadata().is_ok() => {
            return Err(io::Error::other(format!(
                "its /{DATA} is not a directory, and Quorate mounts one there; rename it"
            ))
            .into());
        }
        None => make_folder(&top.join(DATA), 0o755)?,
    }
    for store in STORES.iter().filter(|_| plan.is_system) {
        match folder_in(&root, &format!("var/lib/{store}")) {
            Some(folder) => fs::rename(folder, top.join(STORED).join(store))?,
            None if folder_in(&root, "var/lib").is_some_and(|it| it.join(store).is_symlink()) => {
                return Err(io::Error::other(format!(
                    "its /var/lib/{store} is a link, and Quorate mounts a directory there; replace the link"
                ))
                .into());
            }
            None => {}
        }
    }
    let init = ["sbin", "usr/sbin"].iter().find_map(|it| fs::read_link(folder_in(&root, it)?.join("init")).ok());
    Ok(init.as_deref().and_then(Path::file_name).unwrap_or_default().to_string_lossy().into_owned())
}

/// Returns the folder `path` of `root`, unless a link is on the way, which could lead out of it.
fn folder_in(root: &Path, path: &str) -> Option<PathBuf> {
    let step =
        |folder: PathBuf, name| Some(folder.join(name)).filter(|it| it.symlink_metadata().is_ok_and(|it| it.is_dir()));
    path.split('/').try_fold(root.to_owned(), step)
}

/// An export has the owners as Incus had shifted them on its disk.
fn incus_selection(settings: &str) -> Selection {
    let documents = yaml::documents(settings).unwrap_or_default();
    let instance = documents.iter().find_map(|it| {
        let config = it.get("config").unwrap_or(it);
        config.get("container").or(config.get("instance"))
    });
    let json = instance.and_then(|it| it.get("config")?.get("volatile.last_state.idmap")?.text());
    Selection::of_incus(json.unwrap_or_default())
}
