//! Checks that nothing is marked as unfinished, and that no test of the product's crates sleeps.

use super::*;

fn unfinished(tree: &Tree) -> Vec<String> {
    let is_ours =
        |file: &str| !["Cargo.lock", file!()].contains(&file) && !file.starts_with("controlplane/page/vendor/");
    let mut found = Vec::new();
    for (file, text) in tree.files().filter(|(file, _)| is_ours(file)) {
        for word in ["TODO", "FIXME", "XXX"].into_iter().filter(|word| text.contains(word)) {
            let lines = (1..).zip(text.lines()).filter(|(_, line)| names(line, word));
            found.extend(lines.map(|(number, _)| format!("{file}:{number}: {word}")));
        }
    }
    found
}

#[test]
fn nothing_is_unfinished() {
    nothing(unfinished(Tree::read()));
    let tree = Tree::forged([("ctl/src/a.rs", "fn a() {}\n// TODO: later"), ("README.md", "AUTODOOR FIXME")]);
    bites(unfinished(&tree), &["README.md:1: FIXME", "a.rs:2"]);
}

/// Clippy holds this rule in `tests/`. Elsewhere it cannot tell the tests from the product, which may sleep.
fn sleeps(tree: &Tree) -> Vec<String> {
    const ASYNC_POLLING: &str = "controlplane/tests/it/support.rs";
    let mut found = Vec::new();
    for (file, text) in tree.rust().filter(|(file, _)| !file.starts_with("tests/") && *file != ASYNC_POLLING) {
        let tests = code(text).skip_while(|(_, line)| !is_test(file) && line.trim() != "#[cfg(test)]");
        let lines = tests.filter(|(_, line)| line.contains("thread::sleep") || line.contains("time::sleep"));
        found.extend(lines.map(|(line, _)| format!("{file}:{line}: wait on a condition, or move the clock")));
    }
    found
}

#[test]
fn no_test_sleeps() {
    nothing(sleeps(Tree::read()));
    let tree = Tree::forged([
        ("ctl/src/a.rs", "fn a() { thread::sleep(b) }\n#[cfg(test)]\nmod tests { fn b() { thread::sleep(c) } }"),
        ("nodeagent/tests/c.rs", "tokio::time::sleep(second).await"),
    ]);
    bites(sleeps(&tree), &["a.rs:3", "c.rs:1"]);
}
