//! The saved memory of one attempt: a folder on a local disk that only root can read. It is never synced, because no
//! image outlives the boot of its node.
//! An image is resumed at most once. Its seal is a file, and only the one who removes that may let processes run.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::{ContainerId, Revision};
use serde::{Deserialize, Serialize};

use super::cgroup_tree::Tree;
use super::criu;
use super::user_namespace::OwnUsers;
use crate::host::files::make_folder;

const SEAL: &str = ".sealed";
const EXTERNALS: &str = "externals.json";
const GROUPS: &str = "groups.json";
/// Segments that have arrived for the container during the dump.
const BACKLOG: &str = "backlog";
/// Beginning of the names of the folders with the rounds of a pre-copy, and CRIU's link to the round before.
const ROUND: &str = "round-";
const PARENT: &str = "parent";
/// Log of the last dump or restore that failed.
const LAST_FAILURE: &str = "last-failure.log";

/// The folder that holds all images of a node.
#[derive(Clone, Debug)]
pub struct Images(pub PathBuf);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image(pub PathBuf);

/// Names that an image has for things outside the container. The target puts its own in their place.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Externals {
    /// Each mount with its destination in the bundle; `None` for a file that is masked by /dev/null.
    pub mounts: Vec<(String, Option<PathBuf>)>,
    /// The options of each of these mounts, such as `rw,nosuid`, by its name.
    #[serde(default)]
    pub mount_options: BTreeMap<String, String>,
    /// The pipe or file that takes the container's output.
    pub output: Option<String>,
    #[serde(default)]
    pub users: Option<OwnUsers>,
    /// Content of [`BOOT_ID`]. A move is no new boot for the journal of a system.
    #[serde(default)]
    pub boot_id: Option<String>,
    /// Number of rounds of a pre-copy that hold pages of this image.
    #[serde(default)]
    pub rounds: u8,
}

/// Destination of the mount with the boot id of a system.
pub(super) const BOOT_ID: &str = "/dev/.quorate/boot_id";

/// Name of the network namespace, if that is not part of the image.
pub(super) const NETWORK: &str = "network";

/// Bytes of the two magic numbers before the first entry in a file of CRIU.
pub(super) const HEADER: usize = 8;

impl Images {
    pub fn of(&self, container: ContainerId, attempt: Revision) -> Image {
        Image(self.0.join(format!("{container}-{}", attempt.0)))
    }

    /// Makes the folder of an attempt, and removes those of the container's earlier ones.
    pub fn begin(&self, container: ContainerId, attempt: Revision) -> io::Result<Image> {
        let image = self.of(container, attempt);
        let all = self.all().into_iter().map(|(_, other)| other);
        all.filter(|other| *other != image && other.is_of(container)).for_each(|other| other.discard());
        make_folder(&self.0, 0o700)?;
        make_folder(&image.0, 0o700)?;
        Ok(image)
    }

    /// Returns all images with the time since their last change, oldest first.
    pub fn all(&self) -> Vec<(Duration, Image)> {
        let aged = |entry: fs::DirEntry| {
            let found = entry.metadata().ok().filter(fs::Metadata::is_dir)?;
            Some((found.modified().ok()?.elapsed().unwrap_or_default(), Image(entry.path())))
        };
        let mut all: Vec<_> = fs::read_dir(&self.0).into_iter().flatten().flatten().filter_map(aged).collect();
        all.sort_by_key(|(age, _)| std::cmp::Reverse(*age));
        all
    }

    pub fn free_bytes(&self) -> u64 {
        rustix::fs::statvfs(&self.0).map_or(0, |room| room.f_bavail.saturating_mul(room.f_frsize))
    }
}

impl Image {
    pub fn is_of(&self, container: ContainerId) -> bool {
        self.0.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&format!("{container}-")))
    }

    /// Marks it as complete and unused.
    pub fn seal(&self) -> io::Result<()> {
        fs::write(self.0.join(SEAL), "")
    }

    pub fn is_sealed(&self) -> bool {
        self.0.join(SEAL).exists()
    }

    /// Removes the seal. True for one caller only.
    pub fn unseal(&self) -> bool {
        fs::remove_file(self.0.join(SEAL)).is_ok()
    }

    pub fn discard(&self) {
        self.unseal();
        let _ = fs::remove_dir_all(&self.0);
    }

    /// Keeps CRIU's log for people, with `reason` as its last line: a move can fail before CRIU has begun. Returns its path.
    pub fn keep_log(&self, reason: &str) -> PathBuf {
        // The folder of the node's images lies in `--moves-dir`.
        let kept = self.0.parent().unwrap_or(&self.0).with_file_name(LAST_FAILURE);
        let log = fs::read(self.0.join(criu::LOG)).unwrap_or_default();
        let file = fs::File::options().create(true).write(true).truncate(true).mode(0o600).open(&kept);
        let _ = file.and_then(|mut file| file.write_all(&[&log, reason.as_bytes(), b"\n"].concat()));
        kept
    }

    /// Returns the names of the files that the target needs. Those of a round begin with its name and a dot.
    pub fn files(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if name.starts_with(ROUND) {
                names.extend(Image(self.0.join(&name)).files()?.iter().map(|file| format!("{name}.{file}")));
            } else if name != criu::LOG && name != PARENT && is_file_name(&name) {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    /// Returns the path of the file of that name, and makes the folder of its round if that is missing.
    pub fn path_of(&self, name: &str) -> io::Result<PathBuf> {
        let Some((round, file)) = in_round(name) else { return Ok(self.0.join(name)) };
        make_folder(&self.round(round).0, 0o700).map(|()| self.round(round).0.join(file))
    }

    /// Returns the image of a round of its pre-copy, from 1.
    pub fn round(&self, round: u8) -> Image {
        Image(self.0.join(round_name(round)))
    }

    /// Returns the size of the pages in this folder itself.
    pub fn page_bytes(&self) -> u64 {
        let pages = fs::read_dir(&self.0)
            .into_iter()
            .flatten()
            .flatten()
            .filter(|it| is_pages(&it.file_name().to_string_lossy()));
        pages.filter_map(|it| it.metadata().ok()).map(|it| it.len()).sum()
    }

    /// Makes the links by which CRIU finds the pages of earlier rounds.
    pub(super) fn link_rounds(&self, rounds: u8) -> io::Result<()> {
        let link = |from: &Image, to: String| match std::os::unix::fs::symlink(to, from.0.join(PARENT)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            made => made,
        };
        (2..=rounds).try_for_each(|round| link(&self.round(round), format!("../{}", round_name(round - 1))))?;
        if rounds > 0 { link(self, round_name(rounds)) } else { Ok(()) }
    }

    /// Returns the messages in a file of CRIU, which leaves out files that would have none.
    pub(super) fn messages<M: prost::Message + Default>(&self, name: &str) -> io::Result<Vec<M>> {
        let bytes = match fs::read(self.0.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        entries(&bytes).into_iter().map(|entry| M::decode(&bytes[entry]).map_err(io::Error::other)).collect()
    }

    /// Lets every user read it who is given the open folder: CRIU reads as the container's root. The folder above
    /// stays closed.
    pub(super) fn open_to_all(&self) -> io::Result<()> {
        let allow = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
        for name in self.files()? {
            allow(&self.path_of(&name)?, 0o644)?;
            in_round(&name).into_iter().try_for_each(|(round, _)| allow(&self.round(round).0, 0o755))?;
        }
        allow(&self.0, 0o755)
    }

    pub(super) fn write_backlog(&self, frames: &[u8]) -> io::Result<()> {
        fs::write(self.0.join(BACKLOG), frames)
    }

    /// Empty if the source has kept none.
    pub(super) fn backlog(&self) -> Vec<u8> {
        fs::read(self.0.join(BACKLOG)).unwrap_or_default()
    }

    pub(super) fn write_groups(&self, groups: &Tree) -> io::Result<()> {
        fs::write(self.0.join(GROUPS), serde_json::to_vec(groups)?)
    }

    /// Empty if an older agent has saved the container.
    pub(super) fn groups(&self) -> io::Result<Tree> {
        match fs::read(self.0.join(GROUPS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Tree::default()),
            read => Ok(serde_json::from_slice(&read?)?),
        }
    }

    pub(super) fn write_externals(&self, externals: &Externals) -> io::Result<()> {
        fs::write(self.0.join(EXTERNALS), serde_json::to_vec(externals)?)
    }

    /// Returns the node's id of the saved container's root, if it has users of its own.
    pub fn first_user(&self) -> Option<u32> {
        Some(self.externals().ok()?.users?.first)
    }

    pub(super) fn externals(&self) -> io::Result<Externals> {
        Ok(serde_json::from_slice(&fs::read(self.0.join(EXTERNALS))?)?)
    }
}

/// Whether a file of an image may have this name: it leads nowhere else, and is not the seal.
pub fn is_file_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let name = in_round(name).map_or(name, |(_, file)| file);
    !name.is_empty() && !name.starts_with('.') && !name.starts_with(ROUND) && name.bytes().all(allowed)
}

pub(super) fn round_name(round: u8) -> String {
    format!("{ROUND}{round}")
}

/// Splits the name of a file of a round.
fn in_round(name: &str) -> Option<(u8, &str)> {
    let (round, file) = name.strip_prefix(ROUND)?.split_once('.')?;
    Some((round.parse().ok()?, file))
}

/// Whether CRIU only ever appends to this file, so that it can be sent while it is written.
pub fn is_pages(name: &str) -> bool {
    in_round(name).map_or(name, |(_, file)| file).starts_with("pages-")
        && Path::new(name).extension().is_some_and(|it| it == "img")
}

/// Returns the places of the messages in a file of CRIU. Each stands behind its length.
pub(super) fn entries(bytes: &[u8]) -> Vec<Range<usize>> {
    let (mut found, mut at) = (Vec::new(), HEADER);
    while let Some(length) = bytes.get(at..).and_then(<[u8]>::first_chunk) {
        let entry = at + 4..at + 4 + u32::from_ne_bytes(*length) as usize;
        at = entry.end;
        found.extend(Some(entry).filter(|entry| entry.end <= bytes.len()));
    }
    found
}

/// Returns the content of a file of CRIU with one message.
pub(super) fn file_with(header: &[u8], message: &[u8]) -> Vec<u8> {
    [header, &(message.len() as u32).to_ne_bytes(), message].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_rounds_travel_under_flat_names() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let (image, names) =
            (Image(folder.path().to_owned()), ["core-1.img", "round-1.pages-1.img", "round-2.pages-1.img"]);
        names.iter().for_each(|name| fs::write(image.path_of(name).expect("a path"), name).expect("written"));
        image.link_rounds(2).and_then(|()| image.link_rounds(2)).expect("linked");
        assert_eq!(image.files().expect("listed"), names);
        assert_eq!(fs::read_to_string(image.0.join("parent/parent/pages-1.img")).expect("read"), names[1]);
        assert_eq!((names.map(is_pages), image.round(2).page_bytes()), ([false, true, true], 19));
        assert_eq!(["round-1...", "round-1..sealed", "round-1", "round-1.a/b"].map(is_file_name), [false; 4]);
    }

    #[test]
    fn an_image_is_unsealed_once_and_replaced_by_the_next_attempt() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let images = Images(folder.path().join("moves"));
        let begin = |container, attempt| images.begin(ContainerId(container), Revision(attempt)).expect("a folder");
        let (first, other) = (begin(1, 7), begin(11, 7));
        first.seal().expect("sealed");
        assert!(begin(1, 7).is_sealed(), "an agent that prepares again keeps what has arrived");
        assert_eq!(first.files().expect("listed"), [] as [String; 0]);
        assert!(first.unseal() && !first.unseal());
        begin(1, 9);
        assert!(!first.0.exists() && other.0.exists());
    }
}
