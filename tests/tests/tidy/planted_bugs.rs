//! Checks the planted bugs: one table lists all of them, each is in the code, and no released program contains any.

use std::collections::BTreeSet;
use std::process::Command;

use super::*;

/// The compiler option that enables planted bugs. Few files may name it.
const SWITCH: &str = "quorate_mutant\u{73}";

/// Only the builds of `cargo sim --mutants` and tests/group contain planted bugs, each in a folder of its own. Nothing
/// else sets the option, and no feature does.
fn planted_elsewhere(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for (file, text) in tree.files().filter(|(file, _)| !file.ends_with(".md")) {
        let own = file.starts_with("tests/planted/src/") || file == "tests/src/sim/mutants.rs";
        for (at, line) in text.lines().enumerate().filter(|(_, line)| line.contains(SWITCH)) {
            let declared = file == "Cargo.toml" && line.contains("check-cfg");
            let leaves_out = matches!(file, "tests/Cargo.toml" | "tests/src/lib.rs") && line.contains("cfg(not(");
            let is_for_labs = file == "tests/group" && line.contains("--profile lab");
            if !own && !declared && !leaves_out && !is_for_labs {
                found.push(format!("{file}:{}: {}", at + 1, line.trim()));
            }
        }
    }
    let features = toml(tree.get("tests/planted/Cargo.toml")).contains_key("features");
    found.extend(features.then(|| "tests/planted/Cargo.toml: a feature could reach a program".to_owned()));
    found
}

/// The page whose table lists the rules of leases and fencing with their marks.
const RULES: &str = "docs/internals/design/leases.md";

/// Returns the quoted text after each `before` in `text`.
fn quoted<'a>(text: &'a str, before: &str) -> Vec<&'a str> {
    let after = text.split(before).skip(1);
    after.filter_map(|rest| rest.strip_prefix('"')?.split_once('"').map(|(word, _)| word)).collect()
}

/// The table and the code name the same bugs, each once in the table. Every mark of the rules is in the table, and
/// every mark that is used anywhere stands among the rules.
fn table_of_bugs(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    let table = tree.get("tests/planted/src/table.rs");
    let listed = quoted(table, "bug(");
    let rooms = ["proto", "controlplane/cluster", "controlplane/replica", "controlplane/record", "nodeagent/decide"]
        .map(|room| format!("{room}/src/"));
    let mut planted = BTreeSet::new();
    for (file, text) in
        tree.rust().filter(|(file, _)| !file.starts_with("tests/planted/") && !file.starts_with("tests/tests/"))
    {
        let names = quoted(text, "planted!(");
        // The simulator replaces one line of the guard's process, which chooses the clock.
        if !names.is_empty()
            && !rooms.iter().any(|room| file.starts_with(room.as_str()))
            && file != "tests/src/sim/guards.rs"
        {
            found.push(format!("{file} holds a planted bug that no simulated mind runs into"));
        }
        planted.extend(names);
    }
    let once: BTreeSet<&str> = listed.iter().copied().collect();
    if once.len() != listed.len() {
        found.push("a planted bug is in the table twice".to_owned());
    }
    found.extend(once.difference(&planted).map(|name| format!("{name} is in the table and planted nowhere")));
    found.extend(planted.difference(&once).map(|name| format!("{name} is planted and not in the table")));
    let marks = |text: &str| -> BTreeSet<String> {
        let bracketed =
            text.split('(').skip(1).filter_map(|rest| rest.split_once(')')).flat_map(|(inside, _)| inside.split(", "));
        let is_mark = |word: &&str| {
            let digits = word.trim_start_matches(['a', 'b', 'c']);
            word.len() - digits.len() <= 1 && !digits.is_empty() && digits.chars().all(|letter| letter.is_ascii_digit())
        };
        bracketed.filter(is_mark).map(str::to_owned).collect()
    };
    let shown = marks(table);
    let rows: String = tree.get(RULES).lines().filter(|line| line.starts_with("| (")).collect();
    found.extend(marks(&rows).difference(&shown).map(|mark| format!("({mark}) of the rules has no planted bug")));
    let used: BTreeSet<String> = marks(tree.get(RULES)).union(&shown).cloned().collect();
    found.extend(used.difference(&marks(&rows)).map(|mark| format!("({mark}) has no row among the rules")));
    found
}

#[test]
fn planted_bugs_are_in_no_ordinary_build() {
    nothing(planted_elsewhere(Tree::read()));
    // This build has every name switched off.
    const { assert!(!planted::planted!("any name at all")) };
    let text = "[features]\nplanted = []\n".to_owned();
    let flags = format!("[build]\nrustflags = [\"--cfg={SWITCH}\"]\n");
    let code = format!("#[cfg({SWITCH})]\nfn bug() {{}}\n");
    let tree = Tree::forged([
        (".cargo/config.toml", flags.as_str()),
        ("controlplane/cluster/src/state.rs", code.as_str()),
        ("tests/planted/Cargo.toml", text.as_str()),
    ]);
    bites(planted_elsewhere(&tree), &["config.toml:2", "state.rs:1", "a feature could reach"]);
}

/// The built programs contain nothing of the table.
#[test]
fn no_program_holds_a_planted_bug() {
    let folder = std::env::var_os("QUORATE_BIN_DIR").map_or_else(|| root().join("target/debug"), PathBuf::from);
    let sign = quoted(Tree::read().get("tests/planted/src/switch.rs"), "SIGN: &[u8] = b");
    let [sign] = sign[..] else { panic!("the sign of a build with planted bugs is not where it was") };
    let holds = |program: &Path| -> Option<bool> {
        let grep = Command::new("grep").args(["-q", "-a", "-F", sign]).arg(program).status().ok()?;
        grep.code().filter(|code| *code < 2).map(|code| code == 0)
    };
    for program in ["quorated", "quorate-agent", "quorate-guard", "quoratectl"] {
        assert_ne!(holds(&folder.join(program)), Some(true), "{program} was built with planted bugs");
    }
    // The search does find it in the simulator's own build.
    let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("planted/src/switch.rs");
    assert_eq!(holds(&own), Some(true));
}

#[test]
fn every_planted_bug_is_in_the_table() {
    let listed = quoted(Tree::read().get("tests/planted/src/table.rs"), "bug(").len();
    assert!(listed >= 40, "{listed} planted bugs");
    nothing(table_of_bugs(Tree::read()));
    let tree = Tree::forged([
        (RULES, "| mark | rule |\n| (1) | one |\n| (4, b9) | two (see 3) |\nAs (1) says, and (16).\n"),
        ("tests/planted/src/table.rs", "bug(\"a\", \"(1)\", \"\"),\nbug(\"gone\", \"(4); (13)\", \"\"),"),
        ("controlplane/cluster/src/state.rs", "if planted!(\"a\") || planted!(\"b\") {}"),
        ("ctl/src/main.rs", "planted!(\"a\")"),
    ]);
    let what = [
        "ctl/src/main.rs holds",
        "gone is in the table and planted nowhere",
        "b is planted",
        "(b9) of the rules",
        "(13) has no row",
        "(16) has no row",
    ];
    bites(table_of_bugs(&tree), &what);
}
