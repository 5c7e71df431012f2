//! Reads the text of a manifest, for `quoratectl` and for the web page. The keys come from the descriptors of the API.

pub mod read;
pub mod yaml;

use std::collections::BTreeSet;
use std::sync::LazyLock;

use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};

pub const MANIFEST: &str = "quorate.v1.Manifest";

/// Last words of the comment of a field that appears in answers only.
const OUTPUT_ONLY: &str = "Output only.";

/// Full names of the fields below a manifest that appear in answers only, as their comments say.
static ANSWERED_ONLY: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    let (mut found, mut seen) = (BTreeSet::new(), BTreeSet::new());
    let mut left = vec![crate::rest::message(MANIFEST)];
    while let Some(message) = left.pop() {
        if !seen.insert(message.full_name().to_owned()) {
            continue;
        }
        for field in message.fields() {
            if crate::rest::comment_of_field(&field).ends_with(OUTPUT_ONLY) {
                found.insert(field.full_name().to_owned());
            } else if let Kind::Message(inner) = field.kind() {
                left.push(inner);
            }
        }
    }
    found
});

pub fn is_answered_only(field: &FieldDescriptor) -> bool {
    ANSWERED_ONLY.contains(field.full_name())
}

pub fn is_bytes(field: &FieldDescriptor) -> bool {
    field.name().ends_with("_bytes")
}

pub fn is_millis(field: &FieldDescriptor) -> bool {
    field.name().ends_with("_ms")
}

/// Returns the values of an enum with their short words, as `CONTAINER_CLASS_BEST_EFFORT` and `best-effort`, without
/// the unspecified one.
pub fn words(choices: &EnumDescriptor) -> impl Iterator<Item = (String, String)> {
    let nothing = choices.get_value(0).map(|value| value.name().to_owned()).unwrap_or_default();
    let prefix = nothing.trim_end_matches("UNSPECIFIED").to_owned();
    let named = choices.values().filter(|value| value.number() != 0).map(|value| value.name().to_owned());
    named
        .map(move |name| (name.clone(), name.trim_prefix(&prefix).to_lowercase().replace('_', "-")))
        .collect::<Vec<_>>()
        .into_iter()
}

/// Returns the key of an amount without its unit: `memory` for `memoryBytes`. Its value is written as on the command line.
pub fn short_key(field: &FieldDescriptor) -> Option<String> {
    let key = ["Bytes", "Ms", "Millis"].iter().find_map(|unit| field.json_name().strip_suffix(unit))?;
    field.parent_message().get_field_by_json_name(key).is_none().then(|| key.to_owned())
}

/// Returns the field `resources` of a container. Its short keys also stand directly in the container.
pub fn lifted(message: &MessageDescriptor) -> Option<(FieldDescriptor, MessageDescriptor)> {
    let field = message.get_field_by_name("resources").filter(|_| message.name() == "ContainerSpec")?;
    let inner = field.kind().as_message()?.clone();
    Some((field, inner))
}
