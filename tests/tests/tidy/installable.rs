//! Checks that `cargo install quorate` builds what `cargo build --release` does.

use std::collections::BTreeSet;

use super::crates::cargo;
use super::*;

pub const MANIFEST: &str = "deploy/cargo/Cargo.toml";

#[test]
fn package_has_the_version_and_profile_of_the_workspace() {
    let workspace = toml(Tree::read().get("Cargo.toml"));
    let package = toml(Tree::read().get(MANIFEST));
    for (key, value) in workspace["workspace"]["package"].as_table().expect("a table") {
        assert_eq!(package["package"].get(key), Some(value), "copy `{key}` to {MANIFEST}");
    }
    assert_eq!(package["profile"]["release"], workspace["profile"]["release"], "copy the profile to {MANIFEST}");
}

#[test]
fn package_has_the_crates_and_features_of_the_workspace() {
    println!("to renew its lock file: cp Cargo.lock deploy/cargo/ && cargo update -w --manifest-path {MANIFEST}");
    let crates = |manifest: &str| -> BTreeSet<String> {
        let tree = cargo(&[
            "tree",
            "--locked",
            "--edges=no-dev",
            "--prefix=none",
            "--format={p} {f}",
            "--manifest-path",
            manifest,
        ]);
        let lines = tree.lines().filter(|line| !line.is_empty() && !line.starts_with("quorate "));
        lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    };
    nothing(crates("Cargo.toml").symmetric_difference(&crates(MANIFEST)).cloned().collect());
}
