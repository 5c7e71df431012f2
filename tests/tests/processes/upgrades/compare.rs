//! Compares what a released version answered with what today's programs answer. Fields may be added; none may go or change.

use serde_json::Value;
use tests::processes::number;

/// Values that another moment, another member or an upgrade changes.
const OF_THE_MOMENT: [&str; 20] = [
    "agentVersion",
    "alarmKinds",
    "alarms",
    "bytesFree",
    "committedIndex",
    "featureLevel",
    "health",
    "latencyMs",
    "leader",
    "matchedIndex",
    "member",
    "oldestRevision",
    "revision",
    "silentMs",
    "sinceRevision",
    "standing",
    "state",
    "stateHash",
    "term",
    "versionSkew",
];
/// Sentences for people, whose wording may improve.
const PROSE: [&str; 10] = [
    "checkpointFault",
    "fencingCaution",
    "fencingClassReason",
    "forwardingFaults",
    "lastEnd",
    "lines",
    "rule",
    "runtimesRefused",
    "text",
    "trigger",
];

/// Returns each place where `now` lacks something that `before` has, or shows another value.
pub fn differences(before: &Value, now: &Value) -> Vec<String> {
    let mut found = Vec::new();
    compare("", before, now, &mut found);
    found
}

/// The events of `answer` that both have: each member remembers those since its own snapshot.
pub fn shared_events(answer: &Value, other: &Value) -> Vec<Value> {
    let oldest = number(&answer["oldestRevision"]).max(number(&other["oldestRevision"]));
    let newest = number(&answer["revision"]).min(number(&other["revision"]));
    let events = answer["events"].as_array().expect("a list").iter();
    events.filter(|event| (oldest..=newest).contains(&number(&event["revision"]))).cloned().collect()
}

fn compare(place: &str, before: &Value, now: &Value, found: &mut Vec<String>) {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => {
            // Templates have versions too, which stay.
            let is_own_version = |key: &str| place.is_empty() && key == "version";
            // Other reasons are codes for programs.
            let is_prose = |key: &str| PROSE.contains(&key) || place.ends_with(".moveOutlook") && key == "reason";
            let may_differ = |key: &str| OF_THE_MOMENT.contains(&key) || is_prose(key) || is_own_version(key);
            // The health policy of a container is called as the health of a node is.
            for (key, value) in before.iter().filter(|(key, value)| value.is_object() || !may_differ(key)) {
                compare(&format!("{place}.{key}"), value, now.get(key).unwrap_or(&Value::Null), found);
            }
        }
        (Value::Array(before), Value::Array(now)) if before.len() == now.len() => {
            let pairs = before.iter().zip(now).enumerate();
            pairs.for_each(|(at, (before, now))| compare(&format!("{place}[{at}]"), before, now, found));
        }
        _ if before == now => {}
        _ => found.push(format!("{place}: was {before}, is {now}")),
    }
}

#[test]
fn only_what_is_missing_or_changed_is_a_difference() {
    let before = serde_json::json!({"a": [{"b": "1", "text": "x"}], "c": {}, "revision": "7"});
    let more = serde_json::json!({"a": [{"b": "1", "text": "y", "new": 1}], "c": {"new": 2}, "revision": "9"});
    assert_eq!(differences(&before, &more), [""; 0]);
    let less = serde_json::json!({"a": [{"b": 1}], "revision": "7"});
    assert_eq!(differences(&before, &less), [".a[0].b: was \"1\", is 1", ".c: was {}, is null"]);
    let other = serde_json::json!({"a": [], "c": {}});
    assert_eq!(differences(&before, &other).len(), 1);
}
