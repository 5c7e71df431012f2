//! Checks that each dependency has a reason. `cargo deny` checks licences, bans and sources.

use std::process::Command;

use super::*;

pub fn words_of(value: Option<&toml::Value>) -> Vec<&str> {
    value.and_then(toml::Value::as_array).into_iter().flatten().filter_map(toml::Value::as_str).collect()
}

/// Returns the output of cargo. It works offline if it can, because everything needed for the build is there.
pub fn cargo(words: &[&str]) -> String {
    let run = |offline: &[&str]| {
        let mut command = Command::new(env!("CARGO"));
        command.args(words).args(offline).current_dir(root()).output().expect("cargo runs")
    };
    let mut out = run(&["--offline"]);
    if !out.status.success() {
        out = run(&[]);
    }
    assert!(out.status.success(), "cargo {words:?}: {}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8(out.stdout).expect("UTF-8")
}

/// Every dependency is declared in the workspace, with its reason.
fn reasons(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    let mut inside = false;
    for line in tree.get("Cargo.toml").lines() {
        if line.starts_with('[') {
            inside = line == "[workspace.dependencies]";
        } else if inside && !line.is_empty() && !line.starts_with('#') && !line.contains("path = ") {
            let reason = line.rsplit_once("# ").map_or("", |(_, reason)| reason);
            if reason.trim().len() < 4 {
                found.push(format!("Cargo.toml: {line}: no reason"));
            }
        }
    }
    for (file, text) in tree.files().filter(|(file, _)| file.ends_with("/Cargo.toml") && *file != installable::MANIFEST)
    {
        for (section, needed) in toml(text).iter().filter(|(section, _)| section.ends_with("dependencies")) {
            for (name, how) in needed.as_table().into_iter().flatten() {
                if how.get("workspace").and_then(toml::Value::as_bool) != Some(true) {
                    found.push(format!("{file}: {section}.{name} is not the workspace's choice"));
                }
            }
        }
    }
    found
}

#[test]
fn every_dependency_has_a_reason() {
    nothing(reasons(Tree::read()));
    let tree = Tree::forged([
        (
            "Cargo.toml",
            "[workspace.dependencies]\nown = { path = \"own\" }\nserde = \"1\" # JSON and configuration\nrand = \"1\"\n",
        ),
        ("own/Cargo.toml", "[dependencies]\nserde.workspace = true\nrand = \"0.8\"\n"),
    ]);
    bites(reasons(&tree), &["rand = \"1\": no reason", "dependencies.rand is not the workspace's choice"]);
}
