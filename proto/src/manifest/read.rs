//! Turns a tree of YAML into the JSON of an API message, by the message's descriptor, and collects everything that is
//! wrong with line and remedy. Also takes `512MiB` for bytes, `30s` for milliseconds, and `best-effort` for a value of
//! an enum, and short keys such as `memory`.

use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value};

use super::yaml::{Node, What};
use super::{is_answered_only, is_bytes, is_millis, lifted, short_key, words};
use crate::units;

/// An error at one place of a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub line: usize,
    /// Path in the keys of the manifest, as `containers[3].resources`; empty for the whole document.
    pub path: String,
    pub problem: String,
}

/// Returns the JSON of `message`, without the fields that are wrong. Fields that appear in answers only are ignored, so
/// that an answer can be applied.
pub fn read(message: &MessageDescriptor, node: &Node, path: &str, faults: &mut Vec<Fault>) -> Value {
    let What::Map(entries) = &node.what else {
        faults.push(Fault::at(node, path, format!("must be {}, not {}", an_object(message), said(node))));
        return Value::Null;
    };
    let mut fields = Map::new();
    let mut lines = std::collections::BTreeMap::new();
    let mut later = Vec::new();
    for (key, value) in entries {
        let path = join(path, &key.text);
        let mut fault = |problem| faults.push(Fault { line: key.line, path: path.clone(), problem });
        let named = message.get_field_by_json_name(&key.text).or_else(|| message.get_field_by_name(&key.text));
        let short = |message: &MessageDescriptor| message.fields().find(|it| short_key(it).as_ref() == Some(&key.text));
        if named.is_none()
            && let Some((outer, field)) = lifted(message).and_then(|(outer, inner)| Some((outer, short(&inner)?)))
        {
            later.extend((!value.is_null()).then_some((outer, field, value, path)));
            continue;
        }
        let is_short = named.is_none();
        let Some(field) = named.or_else(|| short(message)) else {
            fault(unknown(message, &key.text));
            continue;
        };
        if let Some(first) = lines.insert(field.number(), key.line) {
            fault(format!("is given twice, first in line {first}"));
        } else if !value.is_null() && !is_answered_only(&field) {
            let read =
                if is_short { with_unit(&field, value, &path, faults) } else { whole(&field, value, &path, faults) };
            fields.insert(field.json_name().to_owned(), read);
        }
    }
    for (outer, field, node, path) in later {
        let read = with_unit(&field, node, &path, faults);
        let inner = fields.entry(outer.json_name()).or_insert_with(|| Map::new().into()).as_object_mut();
        if inner.is_some_and(|inner| inner.insert(field.json_name().to_owned(), read).is_some()) {
            faults.push(Fault::at(node, &path, format!("is given twice; see also {}", outer.json_name())));
        }
    }
    fields.into()
}

/// Returns the value behind a short key.
fn with_unit(field: &FieldDescriptor, node: &Node, path: &str, faults: &mut Vec<Fault>) -> Value {
    let (parse, expected) = parser_of(field);
    let What::Scalar { text, .. } = &node.what else { return fault(node, path, expected, faults) };
    parse(text).map_or_else(
        |problem| {
            faults.push(Fault::at(node, path, format!("must be {expected}: {} {problem}", said(node))));
            Value::Null
        },
        Value::from,
    )
}

type Parser = fn(&str) -> Result<u64, String>;

/// Returns how a value with a unit is read for `field`, and an example.
fn parser_of(field: &FieldDescriptor) -> (Parser, &'static str) {
    match field.name() {
        "sync_rate_bytes" => (units::rate, "a rate such as 50MiB/s"),
        "keep_within_ms" | "verify_every_ms" | "alarm_after_ms" => (units::long_millis, "a time such as 7d"),
        "every_ms" if field.parent_message().name() == "BackupSchedule" => (units::long_millis, "a time such as 1d"),
        _ if is_bytes(field) => (units::bytes, "a size such as 512MiB"),
        _ if is_millis(field) => (units::millis, "a time such as 30s"),
        _ => (units::cpu_millis, "a number of cores such as 1.5 or 500m"),
    }
}

/// Returns the value of a field: a single value, a list or a map.
fn whole(field: &FieldDescriptor, node: &Node, path: &str, faults: &mut Vec<Fault>) -> Value {
    match (&node.what, field.kind()) {
        (What::Map(entries), Kind::Message(entry)) if field.is_map() => {
            let value = entry.map_entry_value_field();
            let mut all = Map::new();
            for (key, node) in entries {
                let path = join(path, &key.text);
                let read = one(&value, node, &path, faults);
                if all.insert(key.text.clone(), read).is_some() {
                    faults.push(Fault { line: key.line, path, problem: "is given twice".to_owned() });
                }
            }
            all.into()
        }
        (What::List(items), _) if field.is_list() => {
            let item = |(place, node): (usize, &Node)| {
                let path = format!("{path}[{place}]");
                match &node.what {
                    // As `~` in a command, where a home folder may be meant.
                    What::Scalar { text, .. } if node.is_null() => {
                        let problem = format!("is null in YAML; put it in quotes if it is text: {text:?}");
                        faults.push(Fault::at(node, &path, problem));
                        Value::Null
                    }
                    _ => one(field, node, &path, faults),
                }
            };
            items.iter().enumerate().filter(|(_, item)| !item.is_empty()).map(item).collect::<Vec<Value>>().into()
        }
        _ if field.is_map() => fault(node, path, "a map of keys and text", faults),
        _ if field.is_list() => fault(node, path, "a list", faults),
        _ => one(field, node, path, faults),
    }
}

fn one(field: &FieldDescriptor, node: &Node, path: &str, faults: &mut Vec<Fault>) -> Value {
    let kind = field.kind();
    if let Kind::Message(message) = &kind {
        return read(message, node, path, faults);
    }
    let What::Scalar { text, .. } = &node.what else { return fault(node, path, &expected(field), faults) };
    let read = match &kind {
        Kind::String if node.is_null() => Some("".into()),
        Kind::String => Some(text.as_str().into()),
        Kind::Bool => truth(text).map(Value::from),
        Kind::Enum(choices) => choice(choices, text).map(Value::from),
        Kind::Uint64 | Kind::Uint32 => amount(field, text).map(Value::from),
        Kind::Int64 | Kind::Int32 | Kind::Sint64 | Kind::Sint32 => text.parse::<i64>().ok().map(Value::from),
        Kind::Double | Kind::Float => text.parse::<f64>().ok().map(Value::from),
        _ => None,
    };
    read.unwrap_or_else(|| fault(node, path, &expected(field), faults))
}

/// Parses a boolean of YAML's core schema, also in quotes, as generated manifests have it.
fn truth(text: &str) -> Option<bool> {
    match text {
        "true" | "True" | "TRUE" => Some(true),
        "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Parses a whole number, also one that a program wrote as `3.0` or `1e9`.
fn whole_number(text: &str) -> Option<u64> {
    /// 2^53: up to here every whole number has a float of its own.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    let float = || text.parse::<f64>().ok().filter(|it| it.fract() == 0.0 && (0.0..=EXACT_MAX).contains(it));
    text.parse().ok().or_else(|| float().map(|it| it as u64))
}

/// Parses a whole number, with a unit where the name of the field has one.
fn amount(field: &FieldDescriptor, text: &str) -> Option<u64> {
    let bare = whole_number(text);
    let most = if matches!(field.kind(), Kind::Uint32) { u64::from(u32::MAX) } else { u64::MAX };
    let with_unit = || match text {
        text if is_bytes(field) || is_millis(field) => parser_of(field).0(text).ok(),
        // `500m` of a core.
        text if field.name().ends_with("_millis") => text.strip_suffix('m').and_then(whole_number),
        _ => None,
    };
    bare.or_else(with_unit).filter(|amount| *amount <= most)
}

/// Returns the value of an enum that `text` names, by its short word or in full; the case does not matter.
fn choice(choices: &EnumDescriptor, text: &str) -> Option<String> {
    let named = words(choices)
        .find(|(name, word)| name.eq_ignore_ascii_case(text) || word.eq_ignore_ascii_case(&text.replace('_', "-")));
    named.map(|(name, _)| name)
}

fn fault(node: &Node, path: &str, expected: &str, faults: &mut Vec<Fault>) -> Value {
    faults.push(Fault::at(node, path, format!("must be {expected}, not {}", said(node))));
    Value::Null
}

impl Fault {
    fn at(node: &Node, path: &str, problem: String) -> Fault {
        Fault { line: node.line, path: path.to_owned(), problem }
    }
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

fn expected(field: &FieldDescriptor) -> String {
    match field.kind() {
        Kind::Bool => "true or false".to_owned(),
        Kind::String => "text".to_owned(),
        Kind::Enum(choices) => {
            let words: Vec<String> = words(&choices).map(|(_, word)| word).collect();
            format!("one of {}", words.join(", "))
        }
        _ if is_bytes(field) => "a size such as 512MiB".to_owned(),
        _ if is_millis(field) => "a time such as 30s".to_owned(),
        _ => "a whole number".to_owned(),
    }
}

fn an_object(message: &MessageDescriptor) -> String {
    format!("an object with the keys {}", fields(message).collect::<Vec<_>>().join(", "))
}

/// Returns the keys that a manifest may have here.
fn fields(message: &MessageDescriptor) -> impl Iterator<Item = String> {
    message.fields().filter(|field| !is_answered_only(field)).map(|field| field.json_name().to_owned())
}

fn said(node: &Node) -> String {
    match &node.what {
        What::Scalar { text, .. } if text.chars().count() > 40 => {
            format!("{:?}…", text.chars().take(40).collect::<String>())
        }
        What::Scalar { text, .. } => format!("{text:?}"),
        What::List(_) => "a list".to_owned(),
        What::Map(_) => "an object".to_owned(),
    }
}

/// Returns the error for an unknown key: with a similar key if there is one, otherwise with all keys.
fn unknown(message: &MessageDescriptor, key: &str) -> String {
    let known: Vec<String> = fields(message).collect();
    let with_units =
        message.fields().chain(lifted(message).into_iter().flat_map(|(_, inner)| inner.fields().collect::<Vec<_>>()));
    let short: Vec<String> =
        with_units.filter(|field| !is_answered_only(field)).filter_map(|field| short_key(&field)).collect();
    match crate::nearest(key, known.iter().chain(&short).map(String::as_str)) {
        Some(meant) => format!("there is no such key; did you mean {meant}?"),
        None => format!("there is no such key; the keys here are {}", known.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MANIFEST, yaml};
    use super::*;

    fn of(yaml: &str) -> (Value, Vec<String>) {
        let message = crate::rest::message(MANIFEST);
        let documents = yaml::documents(yaml).expect("it is YAML");
        let mut faults = Vec::new();
        let value = read(&message, &documents[0], "", &mut faults);
        let told = |fault: Fault| format!("{}: {}: {}", fault.line, fault.path, fault.problem);
        (value, faults.into_iter().map(told).collect())
    }

    #[test]
    fn people_write_units_words_and_bare_text() {
        let (read, faults) = of("
containers:
  - name: no
    environment: {VERSION: 1.10, ON: yes}
    resources: {memoryBytes: 1.5GiB, cpu_millis: 500}
    class: best-effort
    onQuorumLoss: ON_QUORUM_LOSS_KEEP
    stopGraceMs: 30s
    restart: {max: 3, periodMs: 900}
    annotations:
");
        assert_eq!(faults, [""; 0]);
        let expected = serde_json::json!({ "containers": [{
            "name": "no",
            "environment": { "VERSION": "1.10", "ON": "yes" },
            "resources": { "memoryBytes": 3_u64 << 29, "cpuMillis": 500 },
            "class": "CONTAINER_CLASS_BEST_EFFORT",
            "onQuorumLoss": "ON_QUORUM_LOSS_KEEP",
            "stopGraceMs": 30_000,
            "restart": { "max": 3, "periodMs": 900 },
        }]});
        assert_eq!(read, expected);
    }

    #[test]
    fn what_editors_and_programs_write_is_read_as_what_it_means() {
        let (read, faults) = of("
containers:
  - name: web
    userNamespace: True
    environment: {A: null, B: ~, C: , D: Null, E: 'null'}
    resources: {memoryBytes: 1e9, cpuMillis: 500m}
    class: Best_Effort
    priority: 700.0
    possibleOwners:
      - node-1
      -
  -
");
        assert_eq!(faults, [""; 0]);
        let expected = serde_json::json!({ "containers": [{
            "name": "web",
            "userNamespace": true,
            "environment": { "A": "", "B": "", "C": "", "D": "", "E": "null" },
            "resources": { "memoryBytes": 1_000_000_000, "cpuMillis": 500 },
            "class": "CONTAINER_CLASS_BEST_EFFORT",
            "priority": 700,
            "possibleOwners": ["node-1"],
        }]});
        assert_eq!(read, expected);
        let (_, faults) = of("containers: [{userNamespace: yes, priority: 1.5, resources: {memoryBytes: -1}}]");
        assert_eq!(faults.len(), 3, "{faults:?}");
        let (_, faults) = of("containers: [{command: [ls, ~]}]");
        assert_eq!(faults, ["1: containers[0].command[1]: is null in YAML; put it in quotes if it is text: \"~\""]);
    }

    #[test]
    fn everything_wrong_is_named_at_once_with_what_was_meant() {
        let (_, faults) = of("
containers:
  - name: web
    tempalte: debian
    resources: {memoryByte: 1GiB, memoryBytes: much, cores: 4}
    class: best
    command: run
    name: db
    environment: [A]
contaners: []
");
        let expected = [
            "4: containers[0].tempalte: there is no such key; did you mean template?",
            "5: containers[0].resources.memoryByte: there is no such key; did you mean memoryBytes?",
            "5: containers[0].resources.memoryBytes: must be a size such as 512MiB, not \"much\"",
            "5: containers[0].resources.cores: there is no such key; the keys here are cpuMillis, memoryBytes",
            "6: containers[0].class: must be one of guaranteed, best-effort, none, not \"best\"",
            "7: containers[0].command: must be a list, not \"run\"",
            "8: containers[0].name: is given twice, first in line 3",
            "9: containers[0].environment: must be a map of keys and text, not a list",
            "10: contaners: there is no such key; did you mean containers?",
        ];
        assert_eq!(faults, expected);
    }
}
