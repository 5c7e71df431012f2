//! Describes the change of a field for people, with the short keys and the units of a manifest.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use proto::manifest::{lifted, short_key, words};
use serde_json::Value;

use super::write::amount;
use crate::output::{cores, shell_word};

/// Stands for a value that is not set.
const NONE: &str = "(none)";

/// Returns one line, such as `memory: 512MiB -> 1GiB`, from the path of a field in the API and both values as JSON.
pub fn difference(message: &str, path: &str, before: &str, after: &str) -> String {
    let Some((key, field)) = resolve(&proto::rest::message(message), path) else {
        // A newer member may name a field that this program does not know.
        let [before, after] = [before, after].map(|json| if json.is_empty() { NONE } else { json.trim_matches('"') });
        return format!("{path}: {before} -> {after}");
    };
    let [before, after] = [before, after].map(|json| {
        describe(&field, &serde_json::from_str(json).unwrap_or_default()).unwrap_or_else(|| NONE.to_owned())
    });
    format!("{key}: {before} -> {after}")
}

/// Returns the short form of `path`, and the field that it ends in.
fn resolve(message: &MessageDescriptor, path: &str) -> Option<(String, FieldDescriptor)> {
    let Some((name, rest)) = path.split_once('.') else {
        return message.get_field_by_name(path).map(|field| (key(&field), field));
    };
    let field = message.get_field_by_name(name)?;
    if field.is_map() {
        return Some((format!("{}.{rest}", key(&field)), field));
    }
    let (rest, leaf) = resolve(field.kind().as_message()?, rest)?;
    let is_lifted = lifted(message).is_some_and(|(lifted, _)| lifted == field);
    Some((if is_lifted { rest } else { format!("{}.{rest}", key(&field)) }, leaf))
}

fn key(field: &FieldDescriptor) -> String {
    short_key(field).unwrap_or_else(|| field.json_name().to_owned())
}

/// Returns `None` for an empty value.
fn describe(field: &FieldDescriptor, value: &Value) -> Option<String> {
    let text = match (field.kind(), value) {
        (_, Value::Null) => return None,
        (Kind::String, Value::Array(items)) => {
            items.iter().filter_map(Value::as_str).map(shell_word).collect::<Vec<_>>().join(" ")
        }
        (_, Value::Array(items)) => {
            items.iter().filter_map(|item| describe(field, item)).collect::<Vec<_>>().join("; ")
        }
        (Kind::Message(inner), Value::Object(_)) if !field.is_map() => describe_object(&inner, value),
        (Kind::Enum(choices), Value::String(name)) => words(&choices).find(|(known, _)| known == name)?.1,
        _ => match amount(field.name(), value).unwrap_or_else(|| value.clone()) {
            Value::String(text) => text,
            Value::Number(millis) if field.name().ends_with("_millis") => cores(millis.as_u64()?),
            other => other.to_string(),
        },
    };
    Some(text).filter(|text| !text.is_empty())
}

/// Returns the fields that are set, as in `lan, address 10.0.0.5`. A text in the first field names the object.
fn describe_object(message: &MessageDescriptor, object: &Value) -> String {
    let mut parts = Vec::new();
    for field in message.fields() {
        let value = &object[field.json_name()];
        let is_text = field.kind() == Kind::String;
        match describe(&field, value) {
            Some(text) if is_text && field.number() == 1 => parts.push(text),
            Some(text) if !is_text && !field.supports_presence() && matches!(&*text, "0" | "false") => {}
            Some(text) => parts.push(format!("{} {text}", key(&field))),
            // A choice without settings, such as the health check `ping`.
            None if value.is_object() && field.containing_oneof().is_some() => parts.push(key(&field)),
            None => {}
        }
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_have_short_keys_and_no_json() {
        let networks = r#"[{"network":"lan","address":""},{"network":"dmz","address":"10.0.0.5"}]"#;
        let ports = r#"[{"nodePort":8080,"containerPort":80,"protocol":"PORT_PROTOCOL_TCP"}]"#;
        for (path, before, after, line) in [
            ("resources.memory_bytes", r#""1048576""#, r#""1073741824""#, "memory: 1MiB -> 1GiB"),
            ("resources.cpu_millis", r#""500""#, r#""2000""#, "cpu: 0.5 -> 2"),
            ("networks", "", networks, "networks: (none) -> lan; dmz, address 10.0.0.5"),
            ("ports", ports, "", "ports: nodePort 8080, containerPort 80, protocol tcp -> (none)"),
            ("command", r#"["a"]"#, r#"["sh","-c","a b"]"#, "command: a -> sh -c 'a b'"),
            ("environment.a.wait_ms", "", r#""1000""#, "environment.a.wait_ms: (none) -> 1000"),
            ("health.probes", "", r#"[{"ping":{}}]"#, "health.probes: (none) -> ping"),
            ("unknown", "", "1", "unknown: (none) -> 1"),
        ] {
            assert_eq!(difference("quorate.v1.ContainerSpec", path, before, after), line);
        }
    }
}
