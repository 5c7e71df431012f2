//! Checks dependencies between crates: they go in one direction, and deciding crates use no I/O.

use super::crates::{cargo, words_of};
use super::*;

/// A crate uses only those before it in `members`. Members and agents never use each other's crates.
fn direction(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    let workspace = toml(tree.get("Cargo.toml"));
    let members = words_of(workspace["workspace"].get("members"));
    let mut before: Vec<String> = Vec::new();
    let mut folders = BTreeMap::new();
    for (name, how) in workspace["workspace"]["dependencies"].as_table().into_iter().flatten() {
        if let Some(path) = how.get("path").and_then(toml::Value::as_str) {
            folders.insert(name.clone(), path.to_owned());
        }
    }
    for member in members {
        let manifest = toml(tree.get(&format!("{member}/Cargo.toml")));
        for (section, needed) in manifest.iter().filter(|(section, _)| section.ends_with("dependencies")) {
            for name in needed.as_table().into_iter().flat_map(toml::Table::keys) {
                let Some(folder) = folders.get(name) else { continue };
                if !before.contains(folder) {
                    found.push(format!("{member} uses {folder} ({section}), which stands below it"));
                }
                let sides = [member, folder.as_str()].map(|folder| folder.split('/').next().unwrap_or_default());
                if sides == ["nodeagent", "controlplane"] && !folder.ends_with("/cluster") {
                    found.push(format!("{member} uses {folder}: the two sides never see each other"));
                }
            }
        }
        before.push(member.to_owned());
    }
    found
}

#[test]
fn dependencies_have_one_direction() {
    nothing(direction(Tree::read()));
    let workspace = r#"
        [workspace]
        members = ["controlplane/cluster", "controlplane", "nodeagent"]
        [workspace.dependencies]
        cluster = { path = "controlplane/cluster" }
        controlplane = { path = "controlplane" }
        nodeagent = { path = "nodeagent" }"#;
    let tree = Tree::forged([
        ("Cargo.toml", workspace),
        ("controlplane/cluster/Cargo.toml", "[dev-dependencies]\nnodeagent.workspace = true"),
        ("controlplane/Cargo.toml", "[dependencies]\ncluster.workspace = true"),
        ("nodeagent/Cargo.toml", "[dependencies]\ncluster.workspace = true\ncontrolplane.workspace = true"),
    ]);
    let what = ["controlplane/cluster uses nodeagent (dev-dependencies)", "the two sides never see each other"];
    bites(direction(&tree), &what);
}

/// Returns the crates that a deciding crate must not even link. `used` is the output of `cargo tree`.
fn loud(used: &str) -> Vec<String> {
    let loud = ["tokio", "tonic", "hyper", "axum", "sled", "rustix", "reqwest", "rand", "getrandom"];
    let lines = used.lines().filter(|line| loud.iter().any(|name| line.split(' ').next() == Some(name)));
    lines.map(|line| format!("a quiet crate links {line}")).collect()
}

#[test]
fn quiet_crates_link_nothing_that_acts() {
    // raft chooses its election timeouts with `rand`, the only allowed use. raft/ draws them from the given seed
    // instead.
    let quiet = ["cluster", "record", "decide", "proto"].map(|name| format!("--package={name}"));
    let mut words = vec!["tree", "--locked", "--edges=normal", "--prefix=none"];
    words.extend(quiet.iter().map(String::as_str));
    let used = cargo(&words);
    assert!(used.contains("prost "), "{used}");
    nothing(loud(&used));
    // The simulator runs the real deciding code without the programs around it.
    let mut used = cargo(&["tree", "--locked", "--edges=normal", "--prefix=none", "--package=tests"]);
    assert!(used.contains("raft "), "{used}");
    used = used
        .lines()
        .filter(|line| !["rustix ", "rand ", "getrandom "].iter().any(|it| line.starts_with(it)))
        .map(|line| format!("{line}\n"))
        .collect();
    nothing(loud(&used));
    bites(loud("prost v0.14.1\ntokio v1.48.0\ntokio-stream v0.1.1\n"), &["tokio v1.48.0"]);
}

const QUIET: [&str; 4] = ["controlplane/cluster", "controlplane/record", "controlplane/replica", "nodeagent/decide"];

/// Deciding crates name no module that acts. Their clippy.toml forbids single types and functions.
fn acting_modules(tree: &Tree) -> Vec<String> {
    let modules = ["std::fs", "std::net", "std::process", "std::thread", "std::env", "tokio", "rand::"];
    let is_quiet = |file: &str| QUIET.iter().any(|folder| file.starts_with(&format!("{folder}/src/")));
    let mut found = Vec::new();
    for (file, text) in tree.rust().filter(|(file, _)| is_quiet(file) && !is_test(file)) {
        let lines = shipped(text).filter(|(_, line)| modules.iter().any(|module| names(line, module)));
        found.extend(lines.map(|(number, line)| format!("{file}:{number}: {} in a quiet crate", line.trim())));
    }
    found
}

#[test]
fn quiet_crates_name_nothing_that_acts() {
    nothing(acting_modules(Tree::read()));
    for folder in QUIET {
        assert!(Tree::read().get(&format!("{folder}/clippy.toml")).contains("HashMap"), "{folder} lacks its rules");
    }
    let tree = Tree::forged([("nodeagent/decide/src/b.rs", "std::fs::write(a, b)"), ("ctl/src/c.rs", "use std::fs;")]);
    bites(acting_modules(&tree), &["b.rs:1"]);
}
