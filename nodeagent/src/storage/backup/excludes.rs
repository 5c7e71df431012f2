//! Decides which files a backup leaves out: the paths that the container excludes. Paths here are relative to the top
//! of the backup.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::DISKS;
use crate::storage::volume::shifted::{STORED, STORES};
use crate::storage::volume::{COPY, DATA, UPPER};

/// A container's excluded paths, and the mount point of each of its shared disks.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Excludes {
    pub paths: Vec<PathBuf>,
    pub disks: Vec<(String, PathBuf)>,
}

impl Excludes {
    /// Returns the parts of a backup, each with its mount point in the container. Shared disks come first.
    fn parts(&self) -> impl Iterator<Item = (PathBuf, PathBuf)> {
        let disks = self.disks.iter().map(|(name, point)| (Path::new(DISKS).join(name), point.clone()));
        let stores = STORES.iter().map(|it| (Path::new(STORED).join(it), Path::new("/var/lib").join(it)));
        let own = [(DATA, Path::new("/").join(DATA)), (UPPER, "/".into()), (COPY, "/".into())];
        disks.chain(stores).chain(own.map(|(part, point)| (part.into(), point)))
    }

    /// Returns what is excluded in the backup. `*` stands for any part of a name. A part stays, even if it becomes
    /// empty.
    pub fn patterns(&self) -> Vec<PathBuf> {
        let mut patterns = Vec::new();
        for (part, point) in self.parts() {
            for path in self.paths.iter().filter(|path| agree(path, &point)) {
                if !part.starts_with(DISKS) || applies_to_disk(path, &point) {
                    let rest: PathBuf = path.iter().skip(point.iter().count()).collect();
                    patterns.push(part.join(if rest.is_empty() { Path::new("*") } else { &rest }));
                }
            }
        }
        patterns
    }

    /// Returns a path of the backup as the container sees it.
    pub fn inside(&self, path: &Path) -> PathBuf {
        self.parts().find_map(|(part, point)| Some(point.join(path.strip_prefix(part).ok()?))).unwrap_or(path.into())
    }
}

/// Whether `pattern` spells out the mount point of a disk, and names a part of it. An empty backup of a disk would push
/// out those of its other members.
pub fn applies_to_disk(pattern: &Path, point: &Path) -> bool {
    pattern.strip_prefix(point).is_ok_and(|rest| !rest.to_string_lossy().trim_matches(['*', '/']).is_empty())
}

/// Whether `path` is `pattern`, or lies below it.
pub fn covers(pattern: &Path, path: &Path) -> bool {
    pattern.iter().count() <= path.iter().count() && agree(pattern, path)
}

/// Whether the names of `path` fit those of `pattern`, as far as both go.
pub fn agree(pattern: &Path, path: &Path) -> bool {
    pattern.iter().zip(path).all(|(pattern, name)| fits(&pattern.to_string_lossy(), &name.to_string_lossy()))
}

fn fits(pattern: &str, name: &str) -> bool {
    let mut pieces = pattern.split('*');
    let (rest, last) = (name.strip_prefix(pieces.next().unwrap_or_default()), pieces.next_back());
    let rest = rest.and_then(|rest| pieces.try_fold(rest, |rest, piece| Some(rest.split_once(piece)?.1)));
    rest.is_some_and(|rest| last.map_or(rest.is_empty(), |last| rest.ends_with(last)))
}

/// Returns `path` as a pattern of restic in which no character is special but those in `special`.
pub fn escaped(path: &Path, special: &[u8]) -> std::ffi::OsString {
    use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
    let mut bytes = Vec::new();
    for &byte in path.as_os_str().as_bytes() {
        // For restic two stars stand for any number of folders.
        if byte == b'*' && special.contains(&byte) && bytes.last() == Some(&byte) {
            continue;
        }
        bytes.extend((b"\\*?[".contains(&byte) && !special.contains(&byte)).then_some(b'\\'));
        bytes.push(byte);
    }
    std::ffi::OsString::from_vec(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patterns(path: &str) -> String {
        let excludes = Excludes { paths: vec![path.into()], disks: vec![("pg".into(), "/var/lib/pg".into())] };
        let patterns = excludes.patterns().into_iter().filter(|it| !it.starts_with(COPY));
        patterns.map(|it| it.display().to_string()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn path_is_excluded_in_the_part_that_holds_it() {
        assert_eq!(patterns("/tmp"), "upper/tmp");
        assert_eq!(patterns("/data/cache/*"), "data/cache/* upper/data/cache/*");
        assert_eq!(patterns("/var/lib/dock*"), "stores/docker/* upper/var/lib/dock*");
        assert_eq!(patterns("/var/lib/pg/wal"), "disks/pg/wal upper/var/lib/pg/wal");
        assert!(patterns("/var").contains("stores/docker/*"));
    }

    #[test]
    fn no_path_leaves_out_a_whole_disk() {
        for path in ["/var", "/var/lib/*", "/var/lib/pg", "/var/lib/pg/*", "/var/lib/pg/**", "/var/*/*/*"] {
            assert!(!patterns(path).contains("disks"), "{path}");
            assert!(!patterns(&format!("{path}/*")).contains("disks"), "{path}/*");
        }
    }

    #[test]
    fn star_stands_for_a_part_of_one_name() {
        let covered = |path| covers(Path::new("a/b*c*.log"), Path::new(path));
        assert_eq!(["a/bc.log", "a/b-c-c.log/x"].map(covered), [true; 2]);
        assert_eq!(["a", "a/b.log", "a/b/c.log", "ab/bc.log", "a/bc.logs"].map(covered), [false; 5]);
        assert_eq!(escaped(Path::new("/a[1]?/**\\"), b"*"), "/a\\[1]\\?/*\\\\");
        assert_eq!(escaped(Path::new("/**"), b""), "/\\*\\*");
    }
}
