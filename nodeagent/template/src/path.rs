//! Checks the paths in archives: they must be relative, without `..`, and of bounded length. They are bytes, as file names
//! are. Whether a symbolic link on the way leads out of the tree is checked in `beneath`.

use std::fmt;

use crate::error::EntryError;

/// Limits of Linux for one name and a whole path, and a depth that no ordinary tree reaches.
const NAME_MAX: usize = 255;
const PATH_MAX: usize = 4_095;
const DEPTH_MAX: usize = 256;

/// A path below the root of a tree, ordered by its bytes. Empty for the root itself.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TreePath(Box<[u8]>);

impl TreePath {
    pub fn root() -> TreePath {
        TreePath(Box::default())
    }

    /// Checks a path from an archive. Removes `.` and double slashes.
    pub fn new(written: &[u8]) -> Result<TreePath, EntryError> {
        // `umoci insert` names the root `/`, which leads nowhere else than `./`.
        if matches!(written, [b'/', _, ..]) {
            return Err(EntryError::Absolute);
        }
        if written.contains(&0) {
            return Err(EntryError::Nul);
        }
        let mut path = Vec::with_capacity(written.len());
        let parts = written.split(|byte| *byte == b'/').filter(|part| !part.is_empty() && *part != b".");
        for (depth, part) in parts.enumerate() {
            if part == b".." {
                return Err(EntryError::Climbs);
            }
            if part.len() > NAME_MAX {
                return Err(EntryError::NameTooLong { max: NAME_MAX });
            }
            if depth >= DEPTH_MAX {
                return Err(EntryError::TooDeep { max: DEPTH_MAX });
            }
            if !path.is_empty() {
                path.push(b'/');
            }
            path.extend_from_slice(part);
        }
        if path.len() > PATH_MAX {
            return Err(EntryError::PathTooLong { max: PATH_MAX });
        }
        Ok(TreePath(path.into()))
    }

    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the parent folder and the name in it, or `None` for the root.
    pub fn split(&self) -> Option<(TreePath, &[u8])> {
        if self.is_root() {
            return None;
        }
        match self.0.iter().rposition(|byte| *byte == b'/') {
            Some(at) => Some((TreePath(self.0[..at].into()), &self.0[at + 1..])),
            None => Some((TreePath::root(), &self.0)),
        }
    }

    /// Returns the path of the entry `name` in this folder, with the same checks as for a whole path.
    pub fn join(&self, name: &[u8]) -> Result<TreePath, EntryError> {
        TreePath::new(&[&self.0, b"/".as_slice(), name].concat()[usize::from(self.is_root())..])
    }

    pub fn is_below(&self, folder: &TreePath) -> bool {
        folder.is_root() || (self.0.starts_with(&folder.0) && self.0.get(folder.0.len()) == Some(&b'/'))
    }
}

impl fmt::Display for TreePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escaped(&self.0))
    }
}

impl fmt::Debug for TreePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Writes bytes as printable ASCII without blanks: other bytes and backslashes become `\xHH`.
pub fn escaped(bytes: &[u8]) -> String {
    use fmt::Write;
    bytes.iter().fold(String::with_capacity(bytes.len()), |mut text, byte| {
        match byte {
            b'!'..=b'~' if *byte != b'\\' => text.push(char::from(*byte)),
            _ => write!(text, "\\x{byte:02x}").expect("text takes what it is given"),
        }
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_lose_dots_and_double_slashes() {
        for (written, taken) in [
            ("./usr//bin/", "usr/bin"),
            ("a/./b", "a/b"),
            ("./", ""),
            (".", ""),
            ("..a/b..", "..a/b.."),
            (" ", "\\x20"),
        ] {
            assert_eq!(
                TreePath::new(written.as_bytes()).map(|path| path.to_string()),
                Ok(taken.to_owned()),
                "{written}"
            );
        }
    }

    #[test]
    fn paths_that_lead_out_are_refused() {
        assert_eq!(TreePath::new(b"/etc/passwd"), Err(EntryError::Absolute));
        assert_eq!([&b"/"[..], b"/.."].map(TreePath::new), [Ok(TreePath::root()), Err(EntryError::Absolute)]);
        for climbs in ["..", "a/../../b", "a/.."] {
            assert_eq!(TreePath::new(climbs.as_bytes()), Err(EntryError::Climbs), "{climbs}");
        }
        assert_eq!(TreePath::new(b"a\0b"), Err(EntryError::Nul));
        assert!(matches!(TreePath::new(&[b'a'; 256]), Err(EntryError::NameTooLong { .. })));
        assert!(matches!(TreePath::new(&b"a/".repeat(257)), Err(EntryError::TooDeep { .. })));
        assert!(matches!(
            TreePath::new(&[&[b'a'; 254][..], b"/"].concat().repeat(17)),
            Err(EntryError::PathTooLong { .. })
        ));
    }

    #[test]
    fn a_path_is_taken_apart_and_put_together() {
        let path = TreePath::new(b"usr/bin/env").expect("a path");
        let (folder, name) = path.split().expect("not the root");
        assert_eq!((folder.to_string().as_str(), name), ("usr/bin", b"env".as_slice()));
        assert_eq!(folder.join(name), Ok(path.clone()));
        assert_eq!(TreePath::root().join(b"usr").map(|path| path.to_string()), Ok("usr".to_owned()));
        assert!(path.is_below(&folder) && path.is_below(&TreePath::root()) && !folder.is_below(&folder));
        assert!(!TreePath::new(b"usr/bin2").expect("a path").is_below(&folder));
        assert!(TreePath::root().split().is_none());
    }
}
