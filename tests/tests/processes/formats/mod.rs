//! Runs every command of `quoratectl` in every format against a real cluster: exit code, output with the API's field
//! names, and errors in the same format. Each command needs a row in `rows`. What a command does is tested elsewhere.

mod fixture;
mod playground;
mod parse;
mod rows;

use std::collections::BTreeSet;
use std::process::{Child, Command, Stdio};

use serde_json::Value;
use tests::processes::{Ended, not_run, program, run};

use fixture::Fixture;
use parse::Reader;
use rows::{ROWS, Row, Says};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Table,
    Wide,
    Json,
    Yaml,
}

impl Format {
    pub const ALL: [Format; 4] = [Format::Table, Format::Wide, Format::Json, Format::Yaml];

    pub fn name(self) -> &'static str {
        match self {
            Format::Table => "table",
            Format::Wide => "wide",
            Format::Json => "json",
            Format::Yaml => "yaml",
        }
    }

    pub fn is_for_programs(self) -> bool {
        matches!(self, Format::Json | Format::Yaml)
    }

    /// Parses one document; panics with the text if it is invalid.
    #[track_caller]
    pub fn read(self, what: &str, text: &str) -> Value {
        let read = match self {
            Format::Yaml => parse::yaml(text),
            _ => serde_json::from_str(text).map_err(|error| error.to_string()),
        };
        read.unwrap_or_else(|error| panic!("{what}: {error}:\n{text}"))
    }
}

#[test]
fn every_command_has_a_row() {
    let told = run("quoratectl", &["verbs", "-o", "json"], &[]);
    let told = Format::Json.read("verbs", &told.out);
    let verbs: BTreeSet<&str> = told["verbs"].as_array().expect("a list").iter().filter_map(Value::as_str).collect();
    assert!(verbs.len() > 50 && verbs.contains("node drain"), "{verbs:?}");
    let rows: Vec<&str> = ROWS.iter().map(|row| row.line).chain(playground::lines()).collect();
    for verb in verbs {
        let there = rows.iter().any(|line| *line == verb || line.starts_with(&format!("{verb} ")));
        assert!(
            there || playground::INNER.contains(&verb) || crate::encrypted::COMMANDS.contains(&verb),
            "`{verb}` has no row here"
        );
    }
}

#[test]
#[ignore = "tests/group processes-long"]
fn every_command_prints_tables() {
    walk(Format::Table);
}

#[test]
#[ignore = "tests/group processes-long"]
fn every_command_prints_wider_tables() {
    walk(Format::Wide);
}

#[test]
fn every_command_prints_json() {
    walk(Format::Json);
}

#[test]
#[ignore = "tests/group processes-long"]
fn every_command_prints_yaml() {
    walk(Format::Yaml);
}

/// Runs all rows in their order against one cluster, and then each where nobody answers.
fn walk(format: Format) {
    let mut fixture = Fixture::new(format);
    let reader = Reader::of(&fixture.schemas());
    for row in ROWS {
        let words = fixture.words(row.line);
        if let Says::Refused(reason) = row.says {
            let ended = fixture.run(&words);
            match format.is_for_programs() {
                true => is_refused(format, row.line, &ended, 5, reason),
                // Errors of the cluster contain the next step.
                false => assert!(ended.code == Some(5) && ended.err.starts_with("quoratectl: "), "{ended:?}"),
            }
            continue;
        }
        if let Says::Rejected(code, reason) = row.says {
            let ended = fixture.run(&words);
            assert_eq!((ended.code, &*ended.out), (Some(code), ""), "{}: {ended:?}", row.line);
            match format.is_for_programs() {
                true => assert_eq!(format.read(row.line, &ended.err)["reason"], reason),
                false => assert!(ended.err.starts_with("quoratectl: "), "{ended:?}"),
            }
            continue;
        }
        let ended = match row.says {
            Says::Stream(_) | Says::Spoken(_) => fixture.listen(&words),
            _ => fixture.run(&words),
        };
        is_good(&fixture, &reader, row, &ended);
    }
    for row in rows_that_ask() {
        let ended = fixture.run_in_vain(row.line);
        is_refused(format, row.line, &ended, 3, "unavailable");
    }
    if format == Format::Table {
        waits_in_sight(&mut fixture);
    }
}

/// Returns the commands that need a cluster.
fn rows_that_ask() -> impl Iterator<Item = &'static Row> {
    ROWS.iter().filter(|row| !matches!(row.says, Says::Own(_)) && !row.line.starts_with("node bridge"))
}

/// A command that takes longer than a second says so on a terminal. All are run at once, because each waits.
fn waits_in_sight(fixture: &mut Fixture) {
    if Command::new("script").arg("--version").output().is_err() {
        return not_run("progress on a terminal", "there is no script (util-linux)");
    }
    // Each line writes its files anew, so no command may read them before the last line has.
    let commands: Vec<_> = rows_that_ask().map(|row| (row.line, fixture.in_vain(row.line, "4s"))).collect();
    let waiting: Vec<_> = commands.iter().map(|(line, words)| (line, on_a_terminal(words))).collect();
    for (line, child) in waiting {
        let shown = child.wait_with_output().expect("it ends").stdout;
        let shown = String::from_utf8_lossy(&shown);
        // Batches and `operation wait` say what they do instead. `container wait` has two spinners, and either may be first.
        let said =
            ["asking 127.0.0.1:1", "creating 1 container", "annotating 1 container", "waiting for 1", "waiting for d"]
                .iter()
                .any(|words| shown.contains(words));
        assert!(said, "`{line}` waits and shows nothing: {shown:?}");
    }
}

fn on_a_terminal(words: &[String]) -> Child {
    // `script` passes the line to a shell, so the words are quoted.
    let words: Vec<String> = words.iter().map(|word| format!("'{word}'")).collect();
    let line = format!("{} {}", program("quoratectl").display(), words.join(" "));
    let mut command = Command::new("script");
    let command =
        command.args(["-q", "-c", &line, "/dev/null"]).env("TERM", "xterm").stdin(Stdio::null()).stdout(Stdio::piped());
    command.spawn().expect("script starts")
}

#[track_caller]
fn is_good(fixture: &Fixture, reader: &Reader, row: &Row, ended: &Ended) {
    let (format, what) = (fixture.format, format!("`{}` -o {}", row.line, fixture.format.name()));
    if !matches!(row.says, Says::Stream(_) | Says::Spoken(_)) {
        let may_report = matches!(row.says, Says::Report(_)) && ended.code == Some(1);
        assert!(ended.code == Some(0) || may_report, "{what}: {ended:?}");
    }
    is_plain(&what, &ended.err);
    assert!(!format.is_for_programs() || ended.err.is_empty(), "{what} says more than its answer: {}", ended.err);
    is_plain(&what, &ended.out);
    assert!(ended.out.ends_with('\n') && !ended.out.trim().is_empty(), "{what}: {ended:?}");
    match (format.is_for_programs(), row.says) {
        (_, Says::Always(message)) => reader.reads(&what, message, &Format::Json.read(&what, &ended.out)),
        (true, Says::Message(message) | Says::Report(message)) => {
            reader.reads(&what, message, &format.read(&what, &ended.out))
        }
        (true, Says::Own(keys)) => {
            let told = format.read(&what, &ended.out);
            let told: Vec<&str> = told.as_object().expect("an object").keys().map(String::as_str).collect();
            assert_eq!(told, keys, "{what}");
        }
        (true, Says::Stream(message)) => {
            for document in documents(format, &ended.out) {
                reader.reads(&what, message, &format.read(&what, document));
            }
        }
        (true, Says::Spoken(keys)) => {
            for document in documents(format, &ended.out) {
                let said = format.read(&what, document);
                let said = said.as_object().expect("an object");
                assert!(said.len() == 1 && said.keys().all(|key| keys.contains(&key.as_str())), "{what}: {document}");
            }
        }
        (false, Says::Own(_)) | (_, Says::Refused(_) | Says::Rejected(..)) => {}
        (false, Says::Message(_) | Says::Report(_) | Says::Stream(_) | Says::Spoken(_)) => {
            is_for_people(fixture, &what, row, &ended.out);
        }
    }
}

/// JSON has a document per line; YAML has each behind a line of dashes.
fn documents(format: Format, text: &str) -> Vec<&str> {
    let all: Vec<&str> = match format {
        Format::Yaml => text.split("---\n").skip(1).collect(),
        _ => text.lines().collect(),
    };
    assert!(all.len() > 1, "a stream of one: {text}");
    all
}

/// Text for people has no names of the API or of Rust types, and a wide table has all columns of a narrow one.
#[track_caller]
fn is_for_people(fixture: &Fixture, what: &str, row: &Row, out: &str) {
    assert!(serde_json::from_str::<Value>(out).is_err(), "{what} is JSON: {out}");
    for inside in ["Some(", "None", "_UNSPECIFIED", "NODE_", "CONTAINER_", "LEASE_PROFILE_", "{ ", "\"\""] {
        assert!(!out.contains(inside), "{what} shows {inside:?}: {out}");
    }
    if fixture.format == Format::Wide && row.line.ends_with(" list") {
        let narrow = fixture.run_as(Format::Table, &fixture.server, row.line.split(' ').map(str::to_owned)).out;
        let headings =
            |text: &str| text.lines().next().unwrap_or_default().split("  ").map(|it| it.trim().to_owned()).collect();
        let (narrow, wide): (BTreeSet<String>, BTreeSet<String>) = (headings(&narrow), headings(out));
        assert!(wide.is_superset(&narrow), "{what} loses {:?}", narrow.difference(&wide));
    }
}

/// The text has no control characters but line breaks and tabs.
#[track_caller]
fn is_plain(what: &str, text: &str) {
    let odd = |c: char| c.is_control() && c != '\n' && c != '\t';
    assert!(!text.contains(odd), "{what} is no plain text: {text:?}");
}

/// The command fails with this exit code and, for programs, with one problem of this reason; people get the next step.
#[track_caller]
pub fn is_refused(format: Format, line: &str, ended: &Ended, code: i32, reason: &str) {
    let what = format!("`{line}` -o {}", format.name());
    assert_eq!((ended.code, &*ended.out), (Some(code), ""), "{what}: {ended:?}");
    is_plain(&what, &ended.err);
    if !format.is_for_programs() {
        let mut lines = ended.err.lines().filter(|line| !line.starts_with("  "));
        assert!(lines.any(|line| line.starts_with("quoratectl: ")), "{what}: {}", ended.err);
        assert!(ended.err.contains("\nnext: "), "{what} does not say what to do next: {}", ended.err);
        return;
    }
    let problem = format.read(&what, &ended.err);
    assert_eq!(problem["reason"], reason, "{what}: {problem}");
    for key in ["type", "title", "detail", "code", "hint"] {
        assert!(problem[key].as_str().is_some_and(|text| !text.is_empty()), "{what}: no {key}: {problem}");
    }
    assert!(problem["status"].as_u64().is_some_and(|status| status >= 400), "{what}: {problem}");
}
