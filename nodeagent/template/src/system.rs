//! Reads the archive of a whole container that another product has written, and unpacks its root file system with the
//! owners that the files had inside. Settings are not interpreted here.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::ops::ControlFlow;
use std::path::Path;

use serde::Deserialize;

use crate::archive::{self, Listed};
use crate::attributes::Attributes;
use crate::build::Build;
use crate::compression;
use crate::error::ImportError;
use crate::folder;
use crate::incus;
use crate::layout::Metered;
use crate::path::TreePath;
use crate::policy::{Edition, Layer, Limits, Policy, Treatment};
use crate::progress::{Meter, Phase, Progress};

/// Maximum size of a file with settings. That of Incus lists every snapshot.
const SETTINGS_MAX: u64 = 16 << 20;
/// Folders in which container engines keep the whiteouts of their overlays.
const STORES: [&str; 3] = ["var/lib/containerd/", "var/lib/containers/", "var/lib/docker/"];
/// Lowest owner of a root folder from which the owners count as shifted.
const SHIFT_MIN: u32 = 1 << 16;

/// vzdump adds files with these beginnings to the root file system.
const OF_VZDUMP: [&str; 2] = ["etc/vzdump/pct.", "etc/vzdump/vps."];
pub(crate) const NO_ROOT: &str =
    "has no root file system at its top; pack the content of the root directory, as `tar -C ROOT -c .` does";
const VIRTUAL_MACHINE: &str = "is a virtual machine; Quorate runs only containers";

/// Ids that the archive has in place of those inside the container, as Incus writes them.
#[derive(Clone, Copy, Debug, Deserialize)]
struct IdRange {
    #[serde(rename = "Isuid")]
    is_users: bool,
    #[serde(rename = "Isgid")]
    is_groups: bool,
    #[serde(rename = "Hostid")]
    outside: u32,
    #[serde(rename = "Nsid")]
    inside: u32,
    #[serde(rename = "Maprange")]
    count: u32,
}

/// The part of an archive that is a root file system. By default that is the whole archive.
#[derive(Default)]
pub struct Selection {
    is_of_incus: bool,
    /// If there are none, the owner of the root folder tells by how much all are shifted.
    ids: Vec<IdRange>,
}

/// Returns `index.yaml` and `backup.yaml` as two YAML documents, or `None` if the archive is no export of Incus or LXD.
/// Reads as little as possible.
pub fn incus_settings(path: &Path, limits: &Limits) -> Result<Option<String>, ImportError> {
    let (mut index, mut backup) = (None, String::new());
    archive::look(decompressed(path, limits)?, limits, &mut |Listed { path, content, .. }| {
        match path.bytes() {
            b"backup/index.yaml" => index = Some(text(content)?),
            b"backup/container/backup.yaml" => backup = text(content)?,
            b"" | b"backup" => {}
            name => return Ok(name.starts_with(b"backup/")),
        }
        // Older exports have their settings only in backup.yaml, and either file may lie behind the root file system.
        Ok(index
            .as_deref()
            .is_none_or(|index| refusal(index).is_none() && !index.contains("expanded_config:") && backup.is_empty()))
    })?;
    match index.as_deref().and_then(refusal) {
        Some(why) => Err(ImportError::Unusable { found: path.to_owned(), why }),
        None => Ok(index.map(|index| format!("{index}\n---\n{backup}"))),
    }
}

fn refusal(index: &str) -> Option<&'static str> {
    index.lines().find_map(|line| match line.trim_end() {
        "type: virtual-machine" => Some(VIRTUAL_MACHINE),
        "type: custom" => Some("is a custom volume; unpack it, and use `quoratectl container cp`"),
        "optimized: true" => Some("is in the format of a storage driver; export it again without --optimized-storage"),
        _ => None,
    })
}

/// Reads a file with settings, without its byte order mark and carriage returns.
pub(crate) fn text(content: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    content.take(SETTINGS_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').replace("\r\n", "\n"))
}

/// Unpacks the root file system of an archive into the empty folder `root`. Device nodes are left out. Errs if the
/// storage cannot keep an attribute.
pub fn unpack(
    path: &Path,
    selection: Selection,
    root: &Path,
    tell: &mut dyn FnMut(&Progress) -> ControlFlow<()>,
) -> Result<(), ImportError> {
    let (meter, file) = (Meter::new(tell), File::open(path).map_err(ImportError::io("open", path))?);
    meter.phase(Phase::Reading, file.metadata().map_or(0, |found| found.len()))?;
    let policy = Policy { devices: Treatment::LeaveOut, fifos: Treatment::Keep, ..Policy::default() };
    let mut build = Build::new(folder::open_at(root)?, Layer::Base, Edition::Current, policy, NODE_LIMITS, &meter);
    build.selection = Some(selection);
    archive::unpack(
        open(path, Metered { inner: file, meter: &meter }, &NODE_LIMITS)?,
        archive::EndMark::Required,
        &mut build,
    )?;
    let (mut tree, left_out) = build.finish()?;
    if let Some(file) = left_out.incapable.iter().chain(&left_out.without_xattrs).next() {
        return Err(ImportError::AttributeLost { file: file.to_string() });
    }
    if left_out.counts.contains_key("security.NTACL") {
        let why = "has Windows ACLs of Samba in security.NTACL, which an unprivileged container cannot use; let Samba keep them in user.NTACL (acl_xattr:security_acl_name) first";
        return Err(ImportError::Unusable { found: "the archive".into(), why });
    }
    let has = |name: &str| TreePath::new(name.as_bytes()).and_then(|it| tree.look(&it)).is_ok_and(|it| it.is_some());
    if is_root(has) { Ok(()) } else { Err(ImportError::Unusable { found: "the archive".into(), why: NO_ROOT }) }
}

/// Tells a root file system by the names at its top.
pub(crate) fn is_root(mut has: impl FnMut(&str) -> bool) -> bool {
    has("etc") && (has("bin") || has("sbin") || has("usr"))
}

/// Only the storage limits a container. Preallocated files of databases compress beyond any ratio.
pub const NODE_LIMITS: Limits = Limits {
    entries: 100_000_000,
    bytes: u64::MAX,
    ratio: u64::MAX,
    ratio_from: u64::MAX,
    spare_percent: 1,
    spare_max: 1 << 30,
    window_mib: 128,
};
/// The memory of a node is promised to containers, but a client may take what `zstd --long=31` needs.
pub const CLIENT_LIMITS: Limits = Limits { window_mib: 2048, ..NODE_LIMITS };

/// Returns the tar archive in the file at `path`.
pub fn decompressed(path: &Path, limits: &Limits) -> Result<Box<dyn Read>, ImportError> {
    open(path, File::open(path).map_err(ImportError::io("open", path))?, limits)
}

fn open<'a>(path: &Path, file: impl Read + 'a, limits: &Limits) -> Result<Box<dyn Read + 'a>, ImportError> {
    let unreadable = |error: io::Error| compression::read_error(error, "", limits);
    let mut file = BufReader::new(file);
    if let Some(what) = compression::unsupported(file.fill_buf().map_err(ImportError::io("read", path))?) {
        return Err(ImportError::Format { path: path.to_owned(), what });
    }
    let mut content = BufReader::new(compression::open(file, None, limits).map_err(unreadable)?);
    if content.fill_buf().map_err(unreadable)?.starts_with(b"VMA\0") {
        return Err(ImportError::Unusable { found: path.to_owned(), why: VIRTUAL_MACHINE });
    }
    Ok(Box::new(content))
}

impl Selection {
    /// Selects the container in an export. `idmap` is its setting `volatile.last_state.idmap`.
    pub fn of_incus(idmap: &str) -> Selection {
        Selection { is_of_incus: true, ids: serde_json::from_str(idmap).unwrap_or_default() }
    }

    /// Whether an entry is one of the files in which vzdump keeps the settings.
    pub(crate) fn is_of_vzdump(&self, path: &TreePath) -> bool {
        !self.is_of_incus && OF_VZDUMP.iter().any(|start| path.bytes().starts_with(start.as_bytes()))
    }

    /// Returns the place of an entry in the root file system; `None` if it is no part of that.
    pub(crate) fn place(&self, path: &TreePath) -> Option<TreePath> {
        let within = |folder: &str| match path.bytes().strip_prefix(folder.as_bytes())? {
            [] => Some(TreePath::root()),
            [b'/', rest @ ..] => TreePath::new(rest).ok(),
            _ => None,
        };
        if self.is_of_incus { within(incus::ROOTS[1]) } else { (!self.is_of_vzdump(path)).then(|| path.clone()) }
    }

    /// Gives the entry at `place` the ids that it had inside.
    pub(crate) fn shift(&mut self, place: &TreePath, attributes: &mut Attributes) {
        if place.is_root() && self.ids.is_empty() && attributes.uid >= SHIFT_MIN {
            let range = |is_users: bool, outside| IdRange {
                is_users,
                is_groups: !is_users,
                outside,
                inside: 0,
                count: u32::MAX,
            };
            self.ids = vec![range(true, attributes.uid), range(false, attributes.gid)];
        }
        let inside = |is_user: bool, id: u32| {
            let ranges = self.ids.iter().filter(|it| if is_user { it.is_users } else { it.is_groups });
            let mut shifted =
                ranges.filter_map(|it| id.checked_sub(it.outside).filter(|at| *at < it.count)?.checked_add(it.inside));
            shifted.next().unwrap_or(id)
        };
        (attributes.uid, attributes.gid) = (inside(true, attributes.uid), inside(false, attributes.gid));
        attributes.xattrs.shift(&inside);
        if STORES.iter().any(|store| place.bytes().starts_with(store.as_bytes())) {
            attributes.xattrs.keep_marks();
        }
        // Revision 3 of a capability ends with the root for which it holds. Revision 2 holds for every root.
        if let Some(capability) = attributes.capability.as_mut().filter(|it| it.len() == 24 && it[3] == 3) {
            let root = u32::from_le_bytes([capability[20], capability[21], capability[22], capability[23]]);
            capability.splice(20.., inside(true, root).to_le_bytes());
            if inside(true, root) == 0 {
                capability.truncate(20);
                capability[3] = 2;
            }
        }
    }

    /// Whether a character device is a whiteout of a container engine, which gives access to nothing.
    pub(crate) fn is_whiteout(place: &TreePath, device: u64) -> bool {
        device == 0 && STORES.iter().any(|store| place.bytes().starts_with(store.as_bytes()))
    }
}
