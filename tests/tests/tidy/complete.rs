//! Checks that every placement rule is used, every story says what it shows, and every file begins with a description.

use super::*;

/// A placement rule that is missing from the table is never applied.
fn rules_of_placement(tree: &Tree) -> Vec<String> {
    let room = "controlplane/cluster/src/query/placement/rules/";
    let table = tree.get(&format!("{room}mod.rs"));
    let rules = tree.rust().filter_map(|(file, _)| file.strip_circumfix(room, ".rs"));
    let missing = rules.filter(|rule| *rule != "mod" && !table.contains(&format!("    {rule}::rule,")));
    missing.map(|rule| format!("{room}{rule}.rs is not in the table")).collect()
}

#[test]
fn every_rule_of_placement_is_asked() {
    nothing(rules_of_placement(Tree::read()));
    let room = "controlplane/cluster/src/query/placement/rules/";
    let (table, asked, idle) = (format!("{room}mod.rs"), format!("{room}up.rs"), format!("{room}idle.rs"));
    let tree = Tree::forged([
        (table.as_str(), "const TABLE: [Rule; 1] = [\n    up::rule,\n];"),
        (asked.as_str(), ""),
        (idle.as_str(), ""),
    ]);
    bites(rules_of_placement(&tree), &["idle.rs is not in the table"]);
}

/// A story begins with what it shows and why that matters.
fn stories(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for (file, text) in tree.files().filter(|(file, _)| file.starts_with("tests/scenarios/") && file.ends_with(".txt"))
    {
        let head: Vec<&str> = text.lines().take_while(|line| line.starts_with('#')).collect();
        let words = head.iter().map(|line| line.trim_start_matches('#').split_whitespace().count()).sum::<usize>();
        if words < 8 {
            found.push(format!("{file} does not begin with what it shows and why"));
        }
    }
    found
}

#[test]
fn every_story_says_what_it_shows() {
    nothing(stories(Tree::read()));
    let tree = Tree::forged([
        (
            "tests/scenarios/good.txt",
            "# A node loses its power: its containers run elsewhere, once,\n# and never before the receipt.\nstart\n",
        ),
        ("tests/scenarios/bad.txt", "# demo\nstart\n"),
    ]);
    bites(stories(&tree), &["bad.txt"]);
}

/// A source file begins with a description. Tests beside the code need none.
fn headers(tree: &Tree) -> Vec<String> {
    let files = tree.rust().filter(|(file, text)| !file.contains("/src/") || !is_test(file) || text.is_empty());
    let bare = files.filter(|(_, text)| !text.starts_with("//!"));
    // A test program of several files describes itself in its main.rs.
    let bare = bare.filter(|(file, _)| file.ends_with("/main.rs") || !is_test(file));
    bare.map(|(file, _)| format!("{file} has no header")).collect()
}

#[test]
fn every_module_says_what_it_is() {
    nothing(headers(Tree::read()));
    let tree = Tree::forged([
        ("ctl/src/a.rs", "//! Prints.\n"),
        ("ctl/src/b.rs", "use std::fs;\n"),
        ("controlplane/cluster/src/apply/tests/containers.rs", "use super::*;\n"),
    ]);
    bites(headers(&tree), &["ctl/src/b.rs"]);
}
