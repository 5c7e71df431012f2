//! The changes that put a card into a bridge, as data.

use std::path::PathBuf;

use serde::Serialize;

/// The MTU that a card has unless something sets another.
pub const MTU_DEFAULT: u32 = 1500;

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct File {
    pub path: PathBuf,
    pub text: String,
}

impl File {
    pub fn new(path: impl Into<PathBuf>, text: impl Into<String>) -> File {
        File { path: path.into(), text: text.into() }
    }
}

#[derive(Debug, Default)]
pub struct BridgePlan {
    /// The lasting configuration. Files that do nothing without the others come first.
    pub files: Vec<File>,
    /// Lines for a shell, where files do not suffice.
    pub commands: Vec<String>,
    /// Reasons for which it cannot be applied automatically.
    pub obstacles: Vec<String>,
    pub trial: Trial,
}

/// How to try the configuration without changing what the next boot reads.
#[derive(Debug, Default)]
pub struct Trial {
    /// All are below `/run`.
    pub files: Vec<File>,
    /// Programs with their arguments that bring the bridge up.
    pub start: Vec<Vec<String>>,
    /// Those that take it down, while `files` still exist.
    pub stop: Vec<Vec<String>>,
    /// Those that bring the card up again, after `files` and the bridge are deleted.
    pub restore: Vec<Vec<String>>,
}

/// Whether `text` names the interface outside of comment lines. `eth0.5` names `eth0`; `veth0` does not.
pub fn mentions(text: &str, name: &str) -> bool {
    text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])).any(|line| {
        line.match_indices(name).any(|(at, _)| {
            !line[..at].ends_with(char::is_alphanumeric) && !line[at + name.len()..].starts_with(char::is_alphanumeric)
        })
    })
}
