//! Checks that nothing is unfinished, and that no test sleeps.

use super::*;

/// No file contains unfinished code, and no test sleeps instead of waiting.
fn unfinished(tree: &Tree) -> Vec<String> {
    /// Files that may sleep, with the reason.
    const MAY_SLEEP: [(&str, &str); 7] = [
        ("tests/src/processes/", "asks a real process again until a deadline; nothing tells it when to look"),
        ("controlplane/tests/it/support.rs", "asks a member again until a deadline; nothing tells it when to look"),
        ("tests/src/figures/", "measures: real time is what it is about"),
        ("tests/src/lab/", "asks real machines again until a deadline; nothing tells it when to look"),
        ("tests/src/vm_lab/", "holds a fault for as long as it shall last; asks real machines again until a deadline"),
        ("tests/src/nemesis/", "holds a fault for as long as it shall last; asks real machines again until a deadline"),
        ("nodeagent/tests/", "asks real processes again until a deadline; nothing tells it when to look"),
    ];
    let words = ["TODO", "FIXME", "XXX"];
    let macros = ["todo!", "unimplemented!", "dbg!"];
    let mut found = Vec::new();
    let is_ours =
        |file: &str| !["Cargo.lock", file!()].contains(&file) && !file.starts_with("controlplane/page/vendor/");
    for (file, text) in tree.files().filter(|(file, _)| is_ours(file)) {
        for (at, line) in text.lines().enumerate() {
            let mut say = |what: &str| found.push(format!("{file}:{}: {what}", at + 1));
            words.iter().filter(|word| names(line, word)).for_each(|word| say(word));
            if !file.ends_with(".rs") {
                continue;
            }
            macros.iter().filter(|word| names(line, word)).for_each(|word| say(word));
        }
        let Some(file) = file.ends_with(".rs").then_some(file) else { continue };
        let tests = text.lines().position(|line| line.trim() == "#[cfg(test)]");
        let tests = if is_test(file) { Some(0) } else { tests };
        for (line, text) in code(text).filter(|(line, _)| tests.is_some_and(|from| *line > from)) {
            let sleeps = text.contains("thread::sleep") || text.contains("time::sleep");
            if sleeps && !MAY_SLEEP.iter().any(|(may, _)| file.starts_with(may)) {
                found.push(format!("{file}:{line}: a test sleeps: wait on a condition, or move the clock"));
            }
        }
    }
    found
}

#[test]
fn nothing_is_unfinished_and_no_test_sleeps() {
    nothing(unfinished(Tree::read()));
    let bad = "// TODO: later\nfn a() { todo!() }\n#[cfg(test)]\nmod tests { fn b() { std::thread::sleep(c) } }\n";
    let tree = Tree::forged([
        ("ctl/src/a.rs", bad),
        ("ctl/src/b.rs", "fn pause() { std::thread::sleep(AGAIN) }\n"),
        ("tests/tests/c.rs", "tokio::time::sleep(second).await"),
        ("README.md", "AUTODOOR FIXME"),
    ]);
    let what = ["README.md:1", "a.rs:1", "a.rs:2", "a.rs:4: a test sleeps", "c.rs:1: a test sleeps"];
    bites(unfinished(&tree), &what);
}
