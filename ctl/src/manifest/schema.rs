//! The JSON schema of manifests, from the descriptors and comments of the API. Editors use it to complete and check
//! manifests.

use std::collections::BTreeMap;

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use proto::manifest::{lifted, short_key};
use serde_json::{Map, Value, json};

use super::{MANIFEST, is_answered_only, is_bytes, is_millis, words};

/// Returns the schema, in JSON Schema 2020-12.
pub fn schema() -> Value {
    let mut parts = BTreeMap::new();
    let mut schema = of_message(&proto::rest::message(MANIFEST), &mut parts);
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    schema["title"] = "Quorate manifest".into();
    schema["$defs"] = json!(parts);
    schema
}

fn of_message(message: &MessageDescriptor, parts: &mut BTreeMap<String, Value>) -> Value {
    let property = |field: FieldDescriptor| {
        // These appear in answers, and are ignored in a manifest.
        let mut schema = if is_answered_only(&field) { json!({ "readOnly": true }) } else { of_field(&field, parts) };
        schema["description"] = proto::rest::comment_of_field(&field).into();
        (field.json_name().to_owned(), schema)
    };
    let mut properties: Map<String, Value> = message.fields().map(property).collect();
    let lifted: Vec<_> =
        lifted(message).into_iter().flat_map(|(_, inner)| inner.fields().collect::<Vec<_>>()).collect();
    for field in message.fields().chain(lifted).filter(|field| !is_answered_only(field)) {
        let about =
            format!("Short for `{}`, with a value as on the command line: 512MiB, 30s, 1.5 cores.", field.json_name());
        properties
            .extend(short_key(&field).map(|key| (key, json!({ "type": ["string", "number"], "description": about }))));
    }
    json!({
        "type": "object",
        "description": proto::rest::comment_of_message(message),
        "properties": properties,
        "additionalProperties": false,
    })
}

fn of_field(field: &FieldDescriptor, parts: &mut BTreeMap<String, Value>) -> Value {
    if let (true, Kind::Message(entry)) = (field.is_map(), field.kind()) {
        let value = one(&entry.map_entry_value_field(), parts);
        return json!({ "type": ["object", "null"], "additionalProperties": value });
    }
    let one = one(field, parts);
    if field.is_list() { json!({ "type": ["array", "null"], "items": one }) } else { one }
}

fn one(field: &FieldDescriptor, parts: &mut BTreeMap<String, Value>) -> Value {
    match field.kind() {
        Kind::Message(message) => {
            let name = message.name().to_owned();
            if !parts.contains_key(&name) {
                parts.insert(name.clone(), Value::Null);
                let part = of_message(&message, parts);
                parts.insert(name.clone(), part);
            }
            json!({ "$ref": format!("#/$defs/{name}") })
        }
        Kind::Enum(choices) => {
            let (names, words): (Vec<String>, Vec<String>) = words(&choices).unzip();
            let all = [words, names].concat();
            json!({ "enum": all })
        }
        Kind::Bool => json!({ "type": "boolean" }),
        // YAML takes an unquoted number for a number; the manifest takes it for the text that was written.
        Kind::String => json!({ "type": ["string", "number", "boolean"] }),
        _ if is_bytes(field) => {
            let pattern = "^[0-9]+(\\.[0-9]+)? ?([KkMmGgTt][Ii]?)?[Bb]?$";
            json!({ "type": ["integer", "string"], "minimum": 0, "pattern": pattern })
        }
        _ if is_millis(field) => {
            json!({ "type": ["integer", "string"], "minimum": 0, "pattern": "^[0-9]+(\\.[0-9]+)?(ms|s|m|h)?$" })
        }
        // Programs write large numbers as text.
        Kind::Uint32 | Kind::Uint64 => json!({ "type": ["integer", "string"], "minimum": 0, "pattern": "^[0-9]+$" }),
        Kind::Double | Kind::Float => json!({ "type": "number" }),
        _ => json!({ "type": "integer" }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_of_the_api_is_in_the_schema_with_its_words() {
        let schema = schema();
        let spec = &schema["$defs"]["ContainerSpec"]["properties"];
        let fields: Vec<String> =
            proto::rest::message("quorate.v1.ContainerSpec").fields().map(|it| it.json_name().to_owned()).collect();
        assert_eq!(
            spec.as_object().expect("properties").len(),
            fields.len() + ["cpu", "memory", "disk", "stopGrace", "pauseMax"].len()
        );
        for field in fields {
            assert!(
                spec[&field]["description"].as_str().is_some_and(|text| text.len() > 10),
                "{field}: {}",
                spec[&field]
            );
        }
        assert_eq!(
            spec["class"]["enum"],
            json!([
                "guaranteed",
                "best-effort",
                "none",
                "CONTAINER_CLASS_GUARANTEED",
                "CONTAINER_CLASS_BEST_EFFORT",
                "CONTAINER_CLASS_NONE"
            ])
        );
        let template = &schema["$defs"]["Template"]["properties"];
        let is_read_only = |field: &str| template[field]["readOnly"] == json!(true);
        assert!(!is_read_only("digest") && is_read_only("registeredRevision"), "{template}");
        // Every reference resolves.
        let text = schema.to_string();
        for reference in text.split("#/$defs/").skip(1).filter_map(|rest| rest.split('"').next()) {
            assert!(schema["$defs"][reference].is_object(), "{reference}");
        }
    }
}
