//! Writes objects of the API as a manifest that creates the same: without empty fields, with units and short words.

use cluster::ContainerSpec;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use proto::manifest::{lifted, short_key};
use proto::v1;
use serde_json::Value;

use super::{MANIFEST, is_answered_only, is_bytes, is_millis, words};
use crate::output;

/// Indentation of each level.
const STEP: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// With the keys of the API.
    Long,
    /// With keys that have no unit, and without values that mean the default.
    Short,
}

/// Returns the text of a manifest, its keys in the order of the API.
pub fn write(manifest: &v1::Manifest) -> String {
    whole(manifest, Form::Long)
}

/// As [`write`], with short keys and without defaults.
pub fn write_short(manifest: &v1::Manifest) -> String {
    let mut manifest = manifest.clone();
    manifest.containers.iter_mut().for_each(forget_defaults);
    manifest.networks.iter_mut().filter(|it| it.role() == v1::NetworkRole::Public).for_each(|it| it.role = 0);
    whole(&manifest, Form::Short)
}

/// Defaults that depend on the cluster stay, because they may differ where the manifest is applied.
fn forget_defaults(spec: &mut v1::ContainerSpec) {
    let unless = |value: &mut i32, default: i32| *value = if *value == default { 0 } else { *value };
    unless(&mut spec.class, v1::ContainerClass::Guaranteed.into());
    unless(&mut spec.moves, v1::Moves::Any.into());
    spec.restart.iter_mut().for_each(|it| unless(&mut it.condition, v1::RestartCondition::Always.into()));
    spec.ports.iter_mut().for_each(|it| unless(&mut it.protocol, v1::PortProtocol::Tcp.into()));
    spec.priority.take_if(|it| *it == u32::from(ContainerSpec::PRIORITY));
    spec.stop_grace_ms.take_if(|it| *it == ContainerSpec::STOP_GRACE.as_millis());
}

fn whole(manifest: &v1::Manifest, form: Form) -> String {
    let mut text = String::new();
    message(&proto::rest::message(MANIFEST), &proto::rest::to_json(MANIFEST, manifest), form, 0, &mut text);
    if text.is_empty() { "{}\n".to_owned() } else { text }
}

/// Writes every field that is set, at `depth` and deeper.
fn message(descriptor: &MessageDescriptor, value: &Value, form: Form, depth: usize, out: &mut String) {
    let lifted = lifted(descriptor).filter(|_| form == Form::Short).map(|(field, _)| field);
    for field in descriptor.fields().filter(|field| !is_answered_only(field)) {
        let (key, value) = (field.json_name(), &value[field.json_name()]);
        let mut below = String::new();
        match value {
            Value::Array(items) => items.iter().for_each(|item| of_list(&field, item, form, depth + STEP, &mut below)),
            Value::Object(entries) if field.is_map() => {
                for (key, value) in entries {
                    let value = scalar(&field, value).unwrap_or_else(|| "\"\"".to_owned());
                    below.push_str(&format!("{:1$}{2}: {value}\n", "", depth + STEP, plain(key)));
                }
            }
            value => match field.kind() {
                Kind::Message(inner) if lifted.as_ref() == Some(&field) => message(&inner, value, form, depth, out),
                Kind::Message(inner) if value.is_object() => {
                    message(&inner, value, form, depth + STEP, &mut below);
                    // One of several choices, such as the probe `ping`.
                    if below.is_empty() && field.containing_oneof().is_some() {
                        out.push_str(&format!("{:depth$}{key}: {{}}\n", ""));
                    }
                }
                _ => {
                    let written = match form {
                        Form::Long => scalar(&field, value).map(|value| (key.to_owned(), value)),
                        Form::Short => short(&field, value),
                    };
                    out.extend(written.map(|(key, value)| format!("{:depth$}{key}: {value}\n", "")));
                }
            },
        }
        if !below.is_empty() {
            out.push_str(&format!("{:depth$}{key}:\n{below}", ""));
        }
    }
}

/// Returns the short key and the value of a field; `None` if leaving it out means the same.
fn short(field: &FieldDescriptor, value: &Value) -> Option<(String, String)> {
    let text = scalar(field, value)?;
    let is_zero = field.kind() != Kind::String && ["0", "\"0\"", "false"].contains(&text.as_str());
    Some(match short_key(field) {
        _ if is_zero && !field.supports_presence() => return None,
        Some(key) if is_zero && is_millis(field) => (key, "0s".to_owned()),
        Some(key) if is_millis(field) || is_bytes(field) => (key, text),
        Some(key) => (key, output::cores(text.parse().ok()?)),
        None => (field.json_name().to_owned(), text),
    })
}

/// Writes one item behind a dash; the rest of an object is aligned with its first line.
fn of_list(field: &FieldDescriptor, item: &Value, form: Form, depth: usize, out: &mut String) {
    let mut text = String::new();
    match field.kind() {
        Kind::Message(inner) => message(&inner, item, form, depth + STEP, &mut text),
        _ => text = format!("{:1$}{2}\n", "", depth + STEP, scalar(field, item).unwrap_or_else(|| "\"\"".to_owned())),
    }
    if text.is_empty() {
        text = format!("{:1$}{{}}\n", "", depth + STEP);
    }
    out.push_str(&format!("{:depth$}- {}", "", &text[depth + STEP..]));
}

/// Returns `None` for an empty value.
fn scalar(field: &FieldDescriptor, value: &Value) -> Option<String> {
    let value = match (field.kind(), value) {
        (Kind::Enum(choices), Value::String(name)) => words(&choices).find(|(known, _)| known == name)?.1.into(),
        (_, value) => amount(field.name(), value).unwrap_or_else(|| value.clone()),
    };
    match value {
        Value::Null => None,
        Value::String(text) if text.is_empty() => None,
        Value::String(text) => Some(plain(&text)),
        value => Some(value.to_string()),
    }
}

/// Writes text without quotes only where every YAML parser reads it as text.
fn plain(text: &str) -> String {
    let word = !matches!(&*text.to_lowercase(), "y" | "n" | "yes" | "no" | "on" | "off" | "true" | "false" | "null");
    let begins = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/');
    let inner = |c: char| c.is_ascii_alphanumeric() || "_./-".contains(c);
    // A number with a unit is text to every parser.
    let digits = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let unit =
        digits.len() < text.len() && ["KiB", "MiB", "GiB", "TiB", "B", "ms", "s", "m", "min", "h"].contains(&digits);
    if unit || begins && word && text.chars().all(inner) { text.to_owned() } else { output::quoted(text) }
}

/// Returns a number with the largest unit that divides it, in the unit that the name of the field implies. Large
/// numbers are text in JSON.
pub fn amount(name: &str, value: &Value) -> Option<Value> {
    const BYTES: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    const MILLIS: [(&str, u64); 3] = [("h", 3_600_000), ("min", 60_000), ("s", 1_000)];
    let (units, least): (&[_], _) = match name {
        name if name.ends_with("_bytes") => (&BYTES, "B"),
        name if name.ends_with("_ms") => (&MILLIS, "ms"),
        name if name.ends_with("_millis") => (&[], ""),
        _ => return None,
    };
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok())?;
    let unit = units.iter().find(|(_, size)| number > 0 && number.is_multiple_of(*size));
    Some(match unit {
        Some((unit, size)) => format!("{}{unit}", number / size).into(),
        None if number == 0 || least.is_empty() => number.into(),
        None => format!("{number}{least}").into(),
    })
}

#[cfg(test)]
mod tests {
    use super::super::Reading;
    use super::*;

    #[test]
    fn short_form_leaves_out_defaults_and_reads_back() {
        let read = |text: &str| {
            let mut reading = Reading::default();
            reading.take("web.yaml", text).expect("it is YAML");
            super::super::message(&reading.finish().expect("it is sound"))
        };
        let short = "containers:\n  - name: web\n    cpu: 1.5\n    memory: 512MiB\n    stopGrace: 0s\n    health:\n      probes:\n        - ping: {}\n";
        let mut manifest = read(short);
        assert_eq!(read(&write(&manifest)), manifest);
        assert_eq!(
            manifest.containers[0].resources,
            Some(v1::Resources { cpu_millis: 1_500, memory_bytes: 512 << 20 })
        );
        (manifest.containers[0].priority, manifest.containers[0].class) =
            (Some(500), v1::ContainerClass::Guaranteed.into());
        assert_eq!(write_short(&manifest), short);
    }

    #[test]
    fn what_is_written_reads_back_as_the_same() {
        let spec = v1::ContainerSpec {
            name: "web".into(),
            template: "debian-12".into(),
            storage: "shared".into(),
            command: vec!["sh".into(), "-c".into(), "echo \"a: b\" # c\n".into()],
            environment: [
                ("VERSION".to_owned(), "1.10".to_owned()),
                ("no".to_owned(), "~".to_owned()),
                ("E".to_owned(), String::new()),
            ]
            .into(),
            resources: Some(v1::Resources { cpu_millis: 2_000, memory_bytes: 512 << 20 }),
            class: v1::ContainerClass::BestEffort as i32,
            priority: Some(0),
            preferred_owners: vec![v1::OwnerTier { nodes: vec!["n1".into()] }],
            restart: Some(v1::RestartPolicy { condition: 3, max: Some(0), period_ms: Some(900_000) }),
            stop_grace_ms: Some(1_500),
            ..v1::ContainerSpec::default()
        };
        let manifest = v1::Manifest { containers: vec![spec], ..v1::Manifest::default() };
        let text = write(&manifest);
        assert!(
            text.starts_with("containers:\n  - name: web\n    template: debian-12\n    command:\n      - sh\n"),
            "{text}"
        );
        for line in ["memoryBytes: 512MiB", "stopGraceMs: 1500ms", "class: best-effort", "priority: 0", "\"no\": \"~\""]
        {
            assert!(text.contains(line), "{line} is not in {text}");
        }
        assert!(!text.contains("possibleOwners"), "{text}");
        let mut reading = Reading::default();
        reading.take("web.yaml", &text).expect("it is YAML");
        let read = reading.finish().expect("it is sound");
        assert_eq!((super::super::message(&read), read[0].place.as_str()), (manifest, "web.yaml:2"));
    }
}
