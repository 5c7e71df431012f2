//! Checks that every test is in a tier. `./tests/run` or CI runs each Rust test that is not ignored. An ignored one names
//! the long group that runs it, and a script must be called by `tests/group`.

use super::*;

/// Its ignored test is the process that the store loops start and kill.
const NO_TEST: &str = "controlplane/src/store/tests/writer.rs";
/// The features that `tests/group` builds with.
const FEATURES: [&str; 3] = ["lab", "live", "services"];
/// Scripts that run tests, prepare for them or measure, and are none.
const TOOLS: [&str; 5] = ["tests/run", "tests/group", "tests/setup", "tests/criu", "tests/figures"];

/// Returns the words of an array in `tests/group`.
fn groups<'a>(tree: &'a Tree, array: &str) -> Vec<&'a str> {
    let (_, rest) = tree.get("tests/group").split_once(&format!("\n{array}=(")).expect("a list of groups");
    rest.split(')').next().unwrap_or_default().split_whitespace().collect()
}

/// Whether `tests/group` looks for ignored tests of that group: its arm of the `case` says so, or it has none.
fn runs_ignored_tests(tree: &Tree, group: &str) -> bool {
    let family = format!("{}-*", group.rsplit_once('-').map_or(group, |(family, _)| family));
    let arm = [group, &family].into_iter().find_map(|it| tree.get("tests/group").split_once(&format!("    {it})")));
    let commands = arm.and_then(|(_, rest)| rest.split(";;").next());
    groups(tree, "long").contains(&group) && commands.is_none_or(|commands| commands.contains("long_tests"))
}

/// Whether `script` has `word` outside of its comments.
fn calls(tree: &Tree, script: &str, word: &str) -> bool {
    tree.get(script).lines().any(|line| !line.trim_start().starts_with('#') && names(line, word))
}

fn in_no_tier(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for (file, text) in tree.rust().filter(|(file, _)| *file != NO_TEST) {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let ignores =
            |line: &str| line.starts_with("#[ignore") || line.starts_with("#[cfg_attr") && names(line, "ignore");
        for (at, pair) in lines.windows(2).enumerate().filter(|(_, pair)| ignores(pair[0])) {
            let group = pair[0].strip_circumfix("#[ignore = \"tests/group ", "\"]");
            if !group.is_some_and(|group| runs_ignored_tests(tree, group)) || !names(pair[1], "fn") {
                let remedy = "write `#[ignore = \"tests/group NAME\"]` on the line above its `fn`";
                found.push(format!("{file}:{}: no long group runs this test; {remedy}", at + 1));
            }
        }
    }
    for (file, text) in tree.files().filter(|(file, _)| file.ends_with("/Cargo.toml")) {
        let manifest = toml(text);
        let features = manifest.get("features").and_then(|it| it.as_table()).into_iter().flat_map(|it| it.keys());
        let unknown = features.filter(|feature| !FEATURES.contains(&feature.as_str()));
        found.extend(unknown.map(|feature| format!("{file}: no tier builds the feature {feature}")));
    }
    for (file, _) in tree.files().filter(|(file, text)| file.starts_with("tests/") && text.starts_with("#!/")) {
        let is_entry = file.matches('/').count() == 1 || file.ends_with("/run");
        if is_entry && !TOOLS.contains(&file) && !calls(tree, "tests/group", file) {
            found.push(format!("{file}: no group runs this script"));
        }
    }
    let forgotten = groups(tree, "ci").into_iter().filter(|group| !calls(tree, ".ci/run", group));
    found.extend(forgotten.map(|group| format!(".ci/run does not run the group {group}")));
    let undocumented = |group: &&str| !tree.get("docs/internals/testing.md").contains(&format!("`{group}`"));
    let all = [groups(tree, "ci"), groups(tree, "long")].concat();
    found.extend(
        all.into_iter().filter(undocumented).map(|group| format!("docs/internals/testing.md lacks the group {group}")),
    );
    found
}

#[test]
fn every_test_is_in_a_tier() {
    nothing(in_no_tier(Tree::read()));
    let ignored = |reason: &str| format!("#[ignore = \"{reason}\"]\nfn test() {{}}\n");
    let tests = ["tests/group nfs", "long", "tests/group gone", "tests/group lab", "tests/group seeds-1"].map(ignored);
    let tree = Tree::forged([
        ("tests/group", "\nci=(lab)\nlong=(nfs\n seeds-1)\n    seeds-*) tests/called ;;\n    *) long_tests ;;"),
        (".ci/run", "# tests/group lab"),
        ("docs/internals/testing.md", "`lab`, `seeds-1`"),
        ("ctl/a.rs", &tests.concat()),
        ("ctl/b.rs", "#[ignore]\nfn test() {}\n#[ignore = \"tests/group nfs\"]\n#[test]\nfn test() {}"),
        ("ctl/Cargo.toml", "[features]\nslow = []"),
        ("tests/called", "#!/bin/sh"),
        ("tests/forgotten", "#!/bin/sh"),
    ]);
    let what =
        ["a.rs:3", "a.rs:5", "a.rs:7", "a.rs:9", "b.rs:1", "b.rs:3", "feature slow", "forgotten", "lab", "group nfs"];
    bites(in_no_tier(&tree), &what);
}
