//! Checks that no field of any proto changes its number or type.

use std::collections::{BTreeMap, BTreeSet};

use crate::lines;

macro_rules! protos {
    ($folder:literal: $($name:literal)*) => {
        &[$(($name, include_str!(concat!("../../../proto/quorate/", $folder, "/", $name, ".proto")))),*]
    };
}

const PUBLIC: &[(&str, &str)] = protos!("v1": "common" "dashboard" "access" "cluster" "nodes" "containers" "templates" "storages" "networks"
    "services" "disks" "events" "manifests" "validation" "plans" "groups" "backups" "backup_targets" "notifications" "folders"
    "upkeep" "shutdown" "operations" "oidc");
const INNER: &[(&str, &str)] = protos!("wire/v1": "model" "services" "disks" "backups" "volumes" "notifications" "log" "snapshot" "agent" "peer" "transfer"
    "rebalancing_and_updates" "shutdown" "repairs" "site" "san" "oidc");

pub fn source(file: &str) -> &'static str {
    INNER.iter().find(|(name, _)| *name == file).expect("a proto").1
}

/// Returns the messages that the rpcs of a file take and return.
pub fn rpcs(text: &str) -> BTreeSet<&str> {
    let lines = text.lines().map(str::trim).filter(|line| line.starts_with("rpc "));
    lines
        .flat_map(|line| line.split('(').skip(1).filter_map(|part| part.split(')').next()))
        .map(|message| message.trim_start_matches("stream ").trim().trim_start_matches(".quorate.wire.v1."))
        .collect()
}

/// Returns number and type of every field and enum value by its full name, such as `3 repeated RaftEntry`.
pub fn fields() -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for (_, text) in PUBLIC.iter().chain(INNER) {
        parse(text, &mut all);
    }
    all
}

/// Reads a proto as this project writes them, with one declaration on each line. Fields of a `oneof` belong to the
/// message around it.
fn parse(text: &str, all: &mut BTreeMap<String, String>) {
    let mut scopes: Vec<String> = Vec::new();
    let mut service = 0;
    for line in text.lines().map(|line| line.split("//").next().unwrap_or_default().trim()) {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let ["package", name] = words[..] {
            scopes.push(name.trim_end_matches(';').to_owned());
        } else if service > 0 || line.starts_with("service ") {
            service += line.matches('{').count();
            service -= line.matches('}').count();
        } else if let ["message" | "enum" | "extend", name, ..] = words[..] {
            if !line.ends_with('}') {
                scopes.push(name.to_owned());
            }
        } else if line.starts_with("oneof ") {
            scopes.push(String::new());
        } else if line == "}" {
            scopes.pop();
        } else if let Some((left, number)) = line.strip_suffix(';').and_then(|line| line.split_once(" = "))
            && let Ok(number) = number.split(' ').next().unwrap_or_default().parse::<i32>()
        {
            let (kind, name) = left.rsplit_once(' ').unwrap_or(("value", left));
            let scope: Vec<&str> = scopes.iter().map(String::as_str).filter(|scope| !scope.is_empty()).collect();
            all.insert(format!("{}.{name}", scope.join(".")), format!("{number} {kind}"));
        }
    }
    assert_eq!(scopes.len(), 1, "a bracket is not closed: {scopes:?}");
}

#[test]
fn no_field_changes_its_number_or_type() {
    let now = fields();
    let frozen = lines(include_str!("../frozen/fields.txt"));
    for (name, before) in &frozen {
        match now.get(*name) {
            Some(now) => assert_eq!(now, before, "{name}: what is stored or said would be read differently"),
            // A field may be removed when nothing writes it any more, but its number must never return.
            None => assert!(retired(name, before), "{name} is gone: write `reserved` for its number and its name"),
        }
    }
    let missing: Vec<String> = now
        .iter()
        .filter(|(name, _)| !frozen.contains_key(name.as_str()))
        .map(|(name, what)| format!("{name} {what}"))
        .collect();
    let missing = missing.join("\n");
    assert!(missing.is_empty(), "add to tests/tests/frozen/fields.txt, and never change a line of it:\n{missing}");
}

/// Returns whether the message of a removed field reserves its number.
fn retired(name: &str, before: &str) -> bool {
    let (message, _) = name.rsplit_once('.').expect("a message and a field");
    let message = message.rsplit('.').next().expect("a name");
    let number = before.split(' ').next().expect("a number");
    PUBLIC.iter().chain(INNER).any(|(_, text)| {
        let inside = text.lines().skip_while(|line| !line.trim().starts_with(&format!("message {message} ")));
        let mut inside = inside.take_while(|line| *line != "}");
        inside.any(|line| {
            let numbers = line.trim().strip_prefix("reserved ").map(|rest| rest.trim_end_matches(';'));
            numbers.is_some_and(|numbers| numbers.split(',').any(|it| it.trim() == number))
        })
    })
}

#[test]
fn the_reader_of_protos_sees_what_is_there() {
    let mut all = BTreeMap::new();
    let text = "package a.v1;\n\nservice S {\n  rpc Go(X) returns (X) {\n    option (http) = {get: \"/x\"};\n  }\n}\n\
                message X {\n  message Y {}\n  // not = 9;\n  repeated uint64 one = 1;\n  oneof two {\n    string three = 3; // a word\n  }\n\
                  map<string, string> labels = 4;\n}\nenum E {\n  E_ZERO = 0;\n}\n";
    parse(text, &mut all);
    let all: Vec<String> = all.into_iter().map(|(name, what)| format!("{name} {what}")).collect();
    let expected = [
        "a.v1.E.E_ZERO 0 value",
        "a.v1.X.labels 4 map<string, string>",
        "a.v1.X.one 1 repeated uint64",
        "a.v1.X.three 3 string",
    ];
    assert_eq!(all, expected);
    assert_eq!(Vec::from_iter(rpcs("  rpc Go(stream X) returns (stream Y);")), ["X", "Y"]);
}
