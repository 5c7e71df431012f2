//! Works as people and programs do that have the client of one version and meet members of another.

use std::collections::BTreeSet;

use serde_json::Value;
use tests::processes::{Member, Programs};

use super::compare::differences;
use crate::formats::Format;

/// Commands of the first released version, which scripts rely on, in an order in which each finds what it needs. `%` makes
/// names differ between two rounds.
const CHANGES: [&str; 24] = [
    "cluster settings --handovers 5",
    "node cordon node-3",
    "node uncordon node-3",
    "template register t% --path templates/t --kind application",
    "template remove t%",
    "storage register s% --directory /srv",
    "storage remove s%",
    "network add w% --subnet 10.99.0.0/24 --bridge none --pool 10.99.0.9-10.99.0.9",
    "network remove w%",
    "container create c% --template plain --storage shared --memory 1MiB --cpu 10m -- /bin/sleep 300",
    "container annotate c% colour=blue",
    "container set-health c% --probe exec:/none --probe-every 1h",
    "container start c% --wait",
    "container exec c% -- /bin/echo inside",
    "container logs c%",
    "container hold c% --reason repair",
    "container unhold c%",
    "container reset-budget c%",
    "container stop c% --wait",
    "container snapshot c% before",
    "container restore c% before",
    "container clone c% d%",
    "container delete c% --wait",
    "container delete d% --wait",
];
/// Questions whose answers stay the same from one moment to the next.
const QUESTIONS: [&str; 9] = [
    "cluster settings",
    "cluster quorum",
    "node show node-1",
    "storage list",
    "template list",
    "network list",
    "container show web",
    "container snapshots web",
    "events --container web",
];
/// The same, over REST.
const PATHS: [&str; 5] =
    ["/v1/cluster/settings", "/v1/nodes/node-1", "/v1/templates", "/v1/containers/web", "/v1/containers/web:why"];

/// Carries out every change by the `quoratectl` of `programs` at `member`.
#[track_caller]
pub fn changes_are_taken(programs: &Programs, member: &Member, round: &str) {
    for line in CHANGES {
        told(programs, member, &line.replace('%', round));
    }
}

/// The `quoratectl` of today tells all that the one of the release tells, whatever the version of `member`.
#[track_caller]
pub fn answers_hold(released: &Programs, member: &Member) {
    for line in QUESTIONS {
        let pair = || {
            let (before, now) = (told(released, member, line), told(&Programs::default(), member, line));
            differences(&Format::Json.read(line, &before), &Format::Json.read(line, &now))
        };
        // Something may change between the two questions, but not each time.
        let found = (0..5).map(|_| pair()).find(Vec::is_empty).unwrap_or_else(pair);
        assert_eq!(found, [""; 0], "`{line}` at {}", member.name);
    }
}

#[track_caller]
pub fn told(programs: &Programs, member: &Member, line: &str) -> String {
    let words = ["--server", &member.api, "--timeout", "50s", "-o", "json"];
    let words: Vec<&str> = words.into_iter().chain(line.split(' ')).collect();
    let ended = programs.run("quoratectl", &words, &[]);
    assert_eq!(ended.code, Some(0), "`{line}` at {}: {ended:?}", member.name);
    ended.out
}

/// The interface of a leading member for programs: answers of paths, the description of the API, names of metrics.
pub struct Interface {
    answers: Vec<Value>,
    api: Value,
    metrics: BTreeSet<String>,
}

impl Interface {
    #[track_caller]
    pub fn of(leader: &Member) -> Interface {
        let answers = PATHS.iter().map(|path| leader.get(path).good()).collect();
        let metrics = leader.get("/metrics").body;
        let names = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(str::to_owned).collect();
        Interface { answers, api: without_names(leader.get("/openapi.json").good()), metrics: names }
    }

    /// Panics if `now` lacks anything that programs may rely on.
    #[track_caller]
    pub fn is_kept_by(&self, now: &Interface) {
        for ((path, before), now) in PATHS.iter().zip(&self.answers).zip(&now.answers) {
            assert_eq!(differences(before, now), [""; 0], "GET {path}");
        }
        let mut lost = Vec::new();
        described("", &self.api, &now.api, &mut lost);
        assert_eq!(lost, [""; 0], "the API has lost something");
        let lost: Vec<&String> = self.metrics.difference(&now.metrics).collect();
        assert!(!self.metrics.is_empty() && lost.is_empty(), "metrics were lost: {lost:?}");
    }
}

/// Takes the names of path parameters out of the description of the API. No request carries them.
fn without_names(mut api: Value) -> Value {
    let paths = std::mem::take(api["paths"].as_object_mut().expect("an object"));
    for (path, mut methods) in paths {
        let pieces = path.split(['{', '}']).enumerate();
        let path: String = pieces.map(|(at, piece)| if at % 2 == 0 { piece } else { "{}" }).collect();
        for (method, operation) in methods.as_object_mut().expect("an object") {
            let parameters = operation["parameters"].as_array_mut().into_iter().flatten();
            parameters.filter(|it| it["in"] == "path").for_each(|it| it["name"] = "".into());
            api["paths"][&path][method] = operation.take();
        }
    }
    api
}

/// Finds what one description of the API has and a later one has not. Lists are sets: of parameters, of names of a kind.
fn described(place: &str, before: &Value, now: &Value, lost: &mut Vec<String>) {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => {
            for (key, value) in before.iter().filter(|(key, it)| !(it.is_string() && is_prose(key))) {
                described(&format!("{place}/{key}"), value, now.get(key).unwrap_or(&Value::Null), lost);
            }
        }
        (Value::Array(before), Value::Array(now)) => {
            let holds = |item: &Value, other: &Value| {
                let mut lost = Vec::new();
                described("", item, other, &mut lost);
                lost.is_empty()
            };
            let gone = before.iter().filter(|item| !now.iter().any(|other| holds(item, other)));
            lost.extend(gone.map(|item| format!("{place}: {item}")));
        }
        _ if before == now => {}
        _ => lost.push(format!("{place}: was {before}, is {now}")),
    }
}

fn is_prose(key: &str) -> bool {
    ["description", "summary", "title", "version"].contains(&key)
}
