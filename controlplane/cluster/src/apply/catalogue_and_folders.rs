//! The catalogue of templates, the default network, and folders of the nodes. A folder is removed only if no container mounts it.

use std::path::Path;

use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, valid};
use crate::command::reworded;
use crate::event::{Event, ExternalsEvent};
use crate::model::catalogue_and_folders::{Externals, ExternalsCommand, FOLDER_USES_MAX, FOLDERS_MAX, Folder};
use crate::model::container::{Container, ContainerSpec};
use crate::state::State;

/// Folders of the kernel, which are neither given to a container nor covered in one.
const KERNEL: [&str; 3] = ["/proc", "/sys", "/dev"];
/// Maximum length of the catalogue's URL.
const URL_MAX: usize = 2_048;

impl Step<'_> {
    pub(super) fn change_externals(&mut self, command: &ExternalsCommand) -> Outcome {
        let Externals { mut catalogue, folders, mut default_network } = self.state.externals().clone();
        let mut folders = folders.to_vec();
        let event = match command {
            ExternalsCommand::SetCatalogue { url } if *url == catalogue => return Ok(Done::Nothing),
            ExternalsCommand::SetCatalogue { url } => {
                check_url(url)?;
                catalogue = url.clone();
                ExternalsEvent::CatalogueSet { url: url.clone() }
            }
            ExternalsCommand::SetDefaultNetwork { name } if *name == default_network => return Ok(Done::Nothing),
            ExternalsCommand::SetDefaultNetwork { name } => {
                if let Some(name) = name {
                    let network = self.state.network(name).ok_or_else(|| not_found(Kind::Network, name))?;
                    let private = || invalid("network", format!("{name} is private, so containers cannot use it"));
                    network.plan.access().ok_or_else(private)?;
                }
                default_network = name.clone();
                ExternalsEvent::DefaultNetworkSet { name: name.clone() }
            }
            ExternalsCommand::RegisterFolder(folder) => {
                check_folder(self.state.externals(), folder)?;
                folders.push(folder.clone());
                folders.sort_by(|one, other| one.name.cmp(&other.name));
                ExternalsEvent::FolderRegistered { name: folder.name.clone() }
            }
            ExternalsCommand::ConfigureFolder { name, accepts_late_writes } => {
                let folder = folders.iter_mut().find(|it| it.name == *name);
                let folder = folder.ok_or_else(|| not_found(Kind::Folder, name))?;
                if folder.accepts_late_writes == *accepts_late_writes {
                    return Ok(Done::Nothing);
                }
                folder.accepts_late_writes = *accepts_late_writes;
                ExternalsEvent::FolderChanged { name: name.clone(), accepts_late_writes: *accepts_late_writes }
            }
            ExternalsCommand::RemoveFolder { name } => {
                self.state.externals().folder(name).ok_or_else(|| not_found(Kind::Folder, name))?;
                let mounts = |spec: &ContainerSpec| spec.folders.iter().any(|it| it.folder == *name);
                let uses = |it: &Container| mounts(&it.spec) || mounts(it.spec_in_force());
                if let Some(user) = self.state.containers().find(|it| uses(it)) {
                    let by = format!("container {}", user.spec.name).into();
                    return Err(Rejected::InUse { kind: Kind::Folder, what: name.as_str().into(), by });
                }
                folders.retain(|folder| folder.name != *name);
                ExternalsEvent::FolderRemoved { name: name.clone() }
            }
        };
        self.state.set_externals(Externals { catalogue, folders: folders.into(), default_network });
        self.events.push(Event::Externals(event));
        if matches!(command, ExternalsCommand::ConfigureFolder { .. }) {
            self.release_unexposed();
        }
        Ok(Done::Nothing)
    }
}

/// Every viewer can read the URL, so it must hold no password.
fn check_url(url: &str) -> Result<(), Rejected> {
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"));
    let host = rest.and_then(|rest| rest.split('/').next()).unwrap_or_default();
    let is_plain = url.len() <= URL_MAX && url.bytes().all(|it| it.is_ascii_graphic() && !b"?#".contains(&it));
    match url.is_empty() || is_plain && !host.is_empty() && !host.contains('@') {
        true => Ok(()),
        false => Err(invalid("url", "must look like https://images.linuxcontainers.org, without a login or a query")),
    }
}

fn check_folder(externals: &Externals, folder: &Folder) -> Result<(), Rejected> {
    let Folder { name, path, mount_point, read_only, accepts_late_writes: _ } = folder;
    check_path("path", path)?;
    valid::path("mount_point", mount_point)?;
    if !mount_point.starts_with('/') || !Path::new(&**path).starts_with(&**mount_point) {
        return Err(invalid(
            "mount_point",
            reworded!("{mount_point:?} is neither {path} nor a directory above it", was "{mount_point:?} is neither {path} nor a folder above it"),
        ));
    }
    if let Some(there) = externals.folder(name) {
        return Err(Rejected::NameTaken { kind: Kind::Folder, name: name.as_str().into(), holder: there.path.clone() });
    }
    // A container that writes to the outer one could put a link in place of the inner one.
    let is_below =
        |inner: &str, outer: &str| Path::new(inner) != Path::new(outer) && Path::new(inner).starts_with(outer);
    let clashes = |it: &&Folder| !it.read_only && is_below(path, &it.path) || !read_only && is_below(&it.path, path);
    if let Some(other) = externals.folders.iter().find(clashes) {
        return Err(invalid(
            "path",
            format!("it overlaps folder {}; a folder may lie only within one that is read-only", other.name),
        ));
    }
    if externals.folders.len() >= FOLDERS_MAX {
        return Err(invalid("name", format!("there are {FOLDERS_MAX} folders already; remove one that is not used")));
    }
    Ok(())
}

/// Checks the folders that a container mounts.
pub(super) fn uses(state: &State, spec: &ContainerSpec) -> Result<(), Rejected> {
    const FIELD: &str = "folders";
    if spec.folders.len() > FOLDER_USES_MAX {
        return Err(invalid(FIELD, format!("{} folders; at most {FOLDER_USES_MAX} are allowed", spec.folders.len())));
    }
    for (place, mount) in spec.folders.iter().enumerate() {
        state.externals().folder(&mount.folder).ok_or_else(|| not_found(Kind::Folder, &mount.folder))?;
        check_path(FIELD, &mount.path)?;
        let path = Path::new(&*mount.path);
        let others = spec.folders[..place].iter().map(|it| &*it.path).chain(spec.disks.iter().map(|it| &*it.path));
        if let Some(other) = others.map(Path::new).find(|other| other.starts_with(path) || path.starts_with(other)) {
            return Err(invalid(FIELD, format!("the mounts at {} and {} overlap", other.display(), mount.path)));
        }
    }
    Ok(())
}

fn check_path(field: &'static str, path: &str) -> Result<(), Rejected> {
    valid::path(field, path)?;
    let path = Path::new(path);
    if !path.is_absolute() || path.parent().is_none() || KERNEL.iter().any(|folder| path.starts_with(folder)) {
        return Err(invalid(field, format!("{path:?} must be an absolute path below /, outside /proc, /sys and /dev")));
    }
    Ok(())
}
