//! Takes along the cgroups that a container has made for its services, in cgroup2. CRIU 4.1 would switch their
//! controllers on only after processes have opened their files, and saves neither their limits nor the owners of their
//! files. It leaves groups alone that exist already.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, ensure};
use rustix::fs::XattrFlags;
use serde::{Deserialize, Serialize};

const CONTROLLERS: &str = "cgroup.subtree_control";
const KIND: &str = "cgroup.type";
const THREADED: &str = "threaded";
/// Last words in the names of limits. `io.max` is left out: it names devices of the node.
const LIMITS: [&str; 11] =
    ["max", "high", "low", "min", "weight", "idle", "group", "cpus", "mems", "depth", "descendants"];
/// XATTR_LIST_MAX and XATTR_SIZE_MAX of linux/limits.h.
const ATTRIBUTE_BYTES: usize = 1 << 16;
/// Limit for the attributes of all groups. The container chooses their size, and the node holds them outside its limit.
const ATTRIBUTES_MIB_MAX: usize = 1;

/// The container's own group and all below it, each after its parent.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Tree(Vec<Group>);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Group {
    /// Path below the container's own group; empty for that group.
    path: OsString,
    /// Controllers that it passes on to the groups below.
    controllers: String,
    is_threaded: bool,
    /// Files with their user and group, unless these are the node's root.
    owners: Vec<(String, u32, u32)>,
    limits: Vec<(String, String)>,
    /// Extended attributes, in which systemd notes for example that a group is delegated.
    attributes: Vec<(OsString, Vec<u8>)>,
}

impl Tree {
    /// Reads the groups of a frozen container. Errs if they keep it from being saved.
    pub fn of(top: &Path) -> anyhow::Result<Tree> {
        let mut noted = 0;
        let (mut groups, mut waiting, mut room) = (Vec::new(), vec![PathBuf::new()], vec![0; ATTRIBUTE_BYTES]);
        while let Some(path) = waiting.pop() {
            let folder = top.join(&path);
            // CRIU would wait for its processes for ever.
            let is_frozen =
                folder != top && fs::read(folder.join("cgroup.freeze")).is_ok_and(|it| it.starts_with(b"1"));
            ensure!(!is_frozen, "it has frozen its cgroup {path:?}; thaw that first");
            let mut group = Group { controllers: fs::read_to_string(folder.join(CONTROLLERS))?, ..Group::default() };
            for entry in fs::read_dir(&folder)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    waiting.push(path.join(entry.file_name()));
                } else if folder != top {
                    group.note(&entry)?;
                }
            }
            let attributes = attributes(&folder, &mut room);
            noted += attributes.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
            ensure!(
                noted <= ATTRIBUTES_MIB_MAX << 20,
                "its cgroups have more than {ATTRIBUTES_MIB_MAX} MiB of extended attributes"
            );
            groups.push(Group { path: path.into(), attributes, ..group });
        }
        Ok(Tree(groups))
    }

    /// Makes the folders below `top`. CRIU gives them to their owners.
    pub fn make(&self, top: &Path) -> anyhow::Result<()> {
        Ok(self.below(top)?.iter().try_for_each(|(folder, _)| fs::create_dir_all(folder))?)
    }

    /// Switches the controllers on and gives the files to their owners. Afterwards no process can enter `top` itself, which
    /// CRIU's first one must do to make the namespace.
    pub fn open(&self, top: &Path) -> anyhow::Result<()> {
        for (folder, group) in self.below(top)? {
            if group.is_threaded {
                fs::write(folder.join(KIND), THREADED)?;
            }
            for name in group.controllers.split_whitespace() {
                let switched = fs::write(folder.join(CONTROLLERS), format!("+{name}"));
                switched.with_context(|| format!("give it the controller {name}"))?;
            }
            // This kernel may lack a file, or the room for an attribute.
            for (name, user, team) in &group.owners {
                let _ = chown(folder.join(name), Some(*user), Some(*team));
            }
            for (name, value) in &group.attributes {
                let _ = rustix::fs::setxattr(&folder, name, value, XattrFlags::empty());
            }
        }
        Ok(())
    }

    /// Sets the limits. They would slow down or fail the restore, so they come after it.
    pub fn limit(&self, top: &Path) -> anyhow::Result<()> {
        for (folder, group) in self.below(top)? {
            for (file, value) in group.limits.iter().map(|(name, value)| (folder.join(name), value)) {
                // This node may lack a core that the limit names.
                if fs::read_to_string(&file).is_ok_and(|now| now != *value) {
                    let _ = fs::write(file, value);
                }
            }
        }
        Ok(())
    }

    /// Returns each group with its folder. The limits of `top` itself are the node's to set, so an image may not name them.
    fn below(&self, top: &Path) -> anyhow::Result<Vec<(PathBuf, &Group)>> {
        // The starter hides cgroup2 beside groups of version 1, and the container has no groups of its own there.
        if !top.join(CONTROLLERS).exists() {
            return Ok(Vec::new());
        }
        for Group { path, owners, limits, .. } in &self.0 {
            let mut files = owners.iter().map(|(name, ..)| name).chain(limits.iter().map(|(name, _)| name));
            let is_inside = Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
            let is_own = |name: &String| !path.is_empty() && !name.contains('/') && !name.starts_with('.');
            ensure!(is_inside && files.all(is_own), "its image names a file outside its cgroups");
        }
        Ok(self.0.iter().map(|group| (top.join(&group.path), group)).collect())
    }
}

impl Group {
    fn note(&mut self, file: &fs::DirEntry) -> io::Result<()> {
        let (name, found) = (file.file_name().to_string_lossy().into_owned(), file.metadata()?);
        if name != "io.max" && name.rsplit_once('.').is_some_and(|(_, word)| LIMITS.contains(&word)) {
            self.limits.push((name.clone(), fs::read_to_string(file.path())?));
        }
        self.is_threaded |= name == KIND && fs::read_to_string(file.path())?.trim() == THREADED;
        if (found.uid(), found.gid()) != (0, 0) {
            self.owners.push((name, found.uid(), found.gid()));
        }
        Ok(())
    }
}

fn attributes(folder: &Path, room: &mut [u8]) -> Vec<(OsString, Vec<u8>)> {
    let length = rustix::fs::listxattr(folder, &mut *room).unwrap_or(0);
    let names = room[..length].split(|byte| *byte == 0).filter(|name| name.starts_with(b"user."));
    let names: Vec<OsString> = names.map(|name| std::ffi::OsStr::from_bytes(name).into()).collect();
    let with_value = |name: OsString| {
        let length = rustix::fs::getxattr(folder, &name, &mut *room).ok()?;
        Some((name, room[..length].to_vec()))
    };
    names.into_iter().filter_map(with_value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Files stand in for those of the kernel.
    fn groups(controllers: &str, limit: &str) -> tempfile::TempDir {
        let top = tempfile::tempdir().expect("temporary folder");
        for folder in ["", "a", "a/b"].map(|below| top.path().join(below)) {
            fs::create_dir_all(&folder).expect("folder");
            let files = [(CONTROLLERS, controllers), ("pids.max", limit), ("io.max", limit), ("cgroup.procs", limit)];
            files.iter().for_each(|(name, value)| fs::write(folder.join(name), value).expect("file"));
        }
        top
    }

    #[test]
    fn groups_below_the_top_get_their_limits_back() {
        let (source, target) = (groups("pids\n", "7\n"), groups("", "max\n"));
        let tree = Tree::of(source.path()).expect("read");
        tree.open(target.path()).and_then(|()| tree.limit(target.path())).expect("written");
        let text = |file: &str| fs::read_to_string(target.path().join(file)).expect("read");
        assert_eq!([CONTROLLERS, "a/b/cgroup.subtree_control", "a/b/pids.max"].map(text), ["+pids", "+pids", "7\n"]);
        assert_eq!(["pids.max", "a/io.max", "a/cgroup.procs"].map(text), ["max\n"; 3]);
    }

    #[test]
    fn a_frozen_service_is_refused() {
        let source = groups("", "max\n");
        fs::write(source.path().join("cgroup.freeze"), "1\n").expect("file");
        Tree::of(source.path()).expect("the move itself freezes the top");
        fs::write(source.path().join("a/b/cgroup.freeze"), "1\n").expect("file");
        assert!(Tree::of(source.path()).is_err_and(|error| error.to_string().contains("group \"a/b\"")));
    }

    #[test]
    fn an_image_reaches_nothing_else() {
        let target = groups("", "max\n");
        for (path, file) in [("", "pids.max"), (".", "pids.max"), ("a/..", "pids.max"), ("a", "../pids.max")] {
            let group = Group { path: path.into(), limits: vec![(file.into(), "1".into())], ..Group::default() };
            assert!(Tree(vec![group]).limit(target.path()).is_err(), "{path} {file}");
        }
    }
}
