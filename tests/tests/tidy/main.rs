//! Checks the structure of the repository: dependencies between crates, code that belongs in one place only, and
//! allowed dependencies. Prints each violation with file and line. Every rule is also tested on a forged example.

mod complete;
mod crates;
mod installable;
mod unfinished;
mod tiers;
mod single_place;
mod planted_bugs;
mod references;
mod layers;
mod modules;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Returns the root of the checkout.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests is a folder of the root").to_owned()
}

/// The text of every file, by its path from the root. Pictures and other binary files are empty.
struct Tree(BTreeMap<String, String>);

impl Tree {
    fn read() -> &'static Tree {
        static TREE: OnceLock<Tree> = OnceLock::new();
        TREE.get_or_init(|| {
            let tree = Tree::of(&root());
            assert!(tree.0.len() > 100, "the checkout holds {} files only", tree.0.len());
            tree
        })
    }

    /// Reads the files that git tracks, so that private notes break no rule. Without git it reads all sources.
    fn of(root: &Path) -> Tree {
        let list = |line: &str| {
            let mut words = line.split(' ');
            let output = Command::new(words.next()?).args(words).current_dir(root).output().ok()?;
            String::from_utf8(output.stdout).ok().filter(|names| !names.is_empty())
        };
        let all = "find . ( -name target -o -name .git -o -name node_modules ) -prune -o -print0";
        let names = list("git ls-files -z").or_else(|| list(all)).expect("git or find lists the checkout");
        let files =
            names.split('\0').map(|name| name.trim_start_matches("./")).filter(|name| root.join(name).is_file());
        Tree(
            files.map(|name| (name.to_owned(), std::fs::read_to_string(root.join(name)).unwrap_or_default())).collect(),
        )
    }

    fn forged<const N: usize>(files: [(&str, &str); N]) -> Tree {
        Tree(files.map(|(name, text)| (name.to_owned(), text.to_owned())).into())
    }

    fn files(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, text)| (name.as_str(), text.as_str()))
    }

    fn rust(&self) -> impl Iterator<Item = (&str, &str)> {
        self.files().filter(|(name, _)| name.ends_with(".rs"))
    }

    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

#[test]
fn untracked_files_are_not_read() {
    let folder = tempfile::tempdir().expect("a folder");
    let files = || Vec::from_iter(Tree::of(folder.path()).0.into_keys());
    for name in ["note", "tracked"] {
        std::fs::write(folder.path().join(name), "").expect("a file");
    }
    assert_eq!(files(), ["note", "tracked"]);
    for words in [["init", "--quiet"], ["add", "tracked"]] {
        if Command::new("git").args(words).current_dir(&folder).status().is_err() {
            return tests::processes::not_run("", "git is not installed");
        }
    }
    assert_eq!(files(), ["tracked"]);
}

/// Returns the lines of Rust code without comments, numbered from 1.
fn code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let bare = |line| str::split_once(line, "// ").map_or(line, |(code, _)| code);
    let lines = text.lines().enumerate().map(move |(at, line)| (at + 1, bare(line)));
    lines.filter(|(_, line)| !line.trim_start().starts_with("//"))
}

/// Returns the same lines up to the tests.
fn shipped(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let end = text.lines().position(|line| line.trim() == "#[cfg(test)]").unwrap_or(usize::MAX);
    code(text).take_while(move |(line, _)| *line <= end)
}

/// Returns the places where `word` stands in `line` as a whole word.
fn names(line: &str, word: &str) -> bool {
    let part = |letter: char| letter.is_alphanumeric() || letter == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back().is_some_and(part) && word.starts_with(part);
        let after = line[at + word.len()..].chars().next().is_some_and(part) && word.ends_with(part);
        !before && !after
    })
}

fn is_test(file: &str) -> bool {
    file.contains("/tests/") || file.starts_with("tests/") || file.ends_with("/tests.rs")
}

fn toml(text: &str) -> toml::Table {
    text.parse().expect("TOML")
}

#[track_caller]
fn nothing(found: Vec<String>) {
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}

#[track_caller]
fn bites(found: Vec<String>, what: &[&str]) {
    assert_eq!(found.len(), what.len(), "{found:#?}");
    for (found, what) in found.iter().zip(what) {
        assert!(found.contains(what), "{found:?} does not say {what:?}");
    }
}
