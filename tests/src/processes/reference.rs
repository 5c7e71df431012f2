//! Writes the section of docs/reference/cli.md for one program from its argument tree. Each program includes this file in its
//! tests. `UPDATE=1` rewrites the section.

use std::fmt::Write as _;
use std::fs::{self, File};

use clap::{Arg, Command};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md");

/// Panics unless the page describes `program` as it is.
pub fn check(mut program: Command) {
    program = program.disable_help_subcommand(true);
    program.build();
    let mut section = String::new();
    describe(&program, program.get_name(), &mut section);
    // The default folder of a playground depends on who asks.
    let playground = std::env::temp_dir().join(format!("quorate-dev-{}", rustix::process::getuid().as_raw()));
    let section = section.replace(&*playground.to_string_lossy(), "/tmp/quorate-dev-UID");
    // The tests of the programs run side by side.
    let turn = File::open(PAGE).expect("the page");
    turn.lock().expect("a lock");
    let page = fs::read_to_string(PAGE).expect("the page");
    let start = page.find(&format!("\n## {}\n", program.get_name())).expect("the page has a heading for the program");
    let end = page[start + 1..].find("\n## ").map_or(page.len(), |length| start + 1 + length);
    if std::env::var_os("UPDATE").is_some() {
        return fs::write(PAGE, [&page[..start], &section, &page[end..]].concat()).expect("written");
    }
    assert!(page[start..end] == section, "docs/reference/cli.md is out of date; run this test with UPDATE=1");
}

fn describe(command: &Command, name: &str, page: &mut String) {
    let (is_top, about) = (!name.contains(' '), command.get_about().map(text).unwrap_or_default());
    let is_listed = |arg: &&Arg| {
        !arg.is_hide_set() && (is_top || !arg.is_global_set()) && !["help", "version"].contains(&arg.get_id().as_str())
    };
    let rows: Vec<String> = command.get_arguments().filter(is_listed).map(row).collect();
    if is_top || !command.has_subcommands() || !rows.is_empty() {
        let _ = write!(page, "\n{} {name}\n\n{}.\n", if is_top { "##" } else { "###" }, about.trim_end_matches('.'));
    }
    if !rows.is_empty() {
        let _ = write!(page, "\n| argument | meaning |\n|---|---|\n{}", rows.concat());
    }
    for part in command.get_subcommands().filter(|part| !part.is_hide_set()) {
        describe(part, &format!("{name} {}", part.get_name()), page);
    }
}

fn row(arg: &Arg) -> String {
    let mut parts = vec![arg.get_help().map(text).unwrap_or_default().trim_end_matches('.').to_owned()];
    let code = |words: Vec<String>| words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ");
    if arg.get_action().takes_values() {
        let values = arg
            .get_possible_values()
            .into_iter()
            .filter(|value| !value.is_hide_set() && !arg.is_hide_possible_values_set());
        let values = code(values.map(|value| value.get_name().to_owned()).collect());
        let defaults = code(
            arg.get_default_values()
                .iter()
                .map(|it| it.to_string_lossy().into_owned())
                .filter(|it| !it.is_empty())
                .collect(),
        );
        parts.extend(
            [("One of", values), ("Default:", defaults)]
                .iter()
                .filter(|(_, all)| !all.is_empty())
                .map(|(word, all)| format!("{word} {all}")),
        );
    }
    parts.extend(arg.get_env().map(|name| format!("Variable `{}`", name.to_string_lossy())));
    parts.retain(|part| !part.is_empty());
    format!("| `{}` | {}. |\n", arg.to_string().replace('|', "\\|"), parts.join(". "))
}

/// Returns a help text as one line of Markdown.
fn text(help: &clap::builder::StyledStr) -> String {
    let line = help.to_string().split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|");
    let escaped = |(at, part): (usize, &str)| {
        if at % 2 == 0 { part.replace('<', "\\<").replace('*', "\\*") } else { part.to_owned() }
    };
    line.split('`').enumerate().map(escaped).collect::<Vec<_>>().join("`")
}
