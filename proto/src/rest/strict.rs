//! Reads JSON and refuses duplicate fields. Most parsers silently keep the last value, so a proxy or a person could
//! have checked a different value than the one used. Stops as soon as a request has too many entries.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;

use prost_reflect::{Kind, MessageDescriptor};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::json_errors;
use crate::entries::{ENTRIES_MAX, Excess, OBJECTS_MAX};

/// Why a text is refused.
pub(super) enum Unfit {
    /// The text is not JSON; says where.
    NotJson(String),
    /// Path of the duplicate field, in the names of the proto files where they are known.
    Twice(String),
    /// Path of the list or map at which the limit was reached.
    TooMany(Excess, String),
}

/// The source of a text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Request,
    /// A file of the user, which may have any number of entries.
    File,
}

/// Parses `text`. A field given under both of its names counts as a duplicate.
pub(super) fn value(message: &MessageDescriptor, text: &[u8], origin: Origin) -> Result<Value, Unfit> {
    let reading = Reading { origin, entries: Cell::new(0), excess: Cell::new(None), path: RefCell::new(None) };
    let mut reader = serde_json::Deserializer::from_slice(text);
    let read = Strict { shape: Shape::Message(message.clone()), reading: &reading }.deserialize(&mut reader);
    let read = read.and_then(|value| reader.end().map(|()| value));
    read.map_err(|error| match (reading.path.take(), reading.excess.get()) {
        (Some(path), Some(excess)) => Unfit::TooMany(excess, path),
        (Some(path), None) => Unfit::Twice(path),
        (None, _) => Unfit::NotJson(json_errors::no_json(&error)),
    })
}

/// The expected content at a place, as far as the descriptor says.
#[derive(Clone)]
enum Shape {
    Message(MessageDescriptor),
    /// A map: keys chosen by the user, with values of one type.
    Map(Box<Shape>),
    Unknown,
}

impl Shape {
    /// Returns the name of `key` in the proto file, and the expected content below it.
    fn below(&self, key: &str) -> (String, Shape) {
        match self {
            Shape::Message(message) => {
                let field = message.get_field_by_name(key).or_else(|| message.get_field_by_json_name(key));
                field.map_or((key.to_owned(), Shape::Unknown), |field| {
                    (field.name().to_owned(), of(&field.kind(), &field))
                })
            }
            Shape::Map(inner) => (key.to_owned(), (**inner).clone()),
            Shape::Unknown => (key.to_owned(), Shape::Unknown),
        }
    }
}

fn of(kind: &Kind, field: &prost_reflect::FieldDescriptor) -> Shape {
    match kind {
        Kind::Message(entry) if field.is_map() => {
            let value = entry.map_entry_value_field();
            Shape::Map(Box::new(of(&value.kind(), &value)))
        }
        Kind::Message(inner) => Shape::Message(inner.clone()),
        _ => Shape::Unknown,
    }
}

/// The counters that all levels of one text share.
struct Reading {
    origin: Origin,
    entries: Cell<usize>,
    excess: Cell<Option<Excess>>,
    /// Path of the first duplicate or excess, extended on the way out.
    path: RefCell<Option<String>>,
}

struct Strict<'t> {
    shape: Shape,
    reading: &'t Reading,
}

impl Strict<'_> {
    /// Adds `step` to the front of the path of a fault found below it.
    fn within(&self, step: &str) {
        if let Some(path) = &mut *self.reading.path.borrow_mut() {
            let between = if path.is_empty() || path.starts_with('[') { "" } else { "." };
            *path = format!("{step}{between}{path}");
        }
    }

    /// Counts an entry of a list or map that has `objects` objects so far.
    fn count<E: Error>(&self, objects: usize) -> Result<(), E> {
        self.reading.entries.update(|entries| entries + 1);
        let excess = match self.reading.origin {
            Origin::Request if objects > OBJECTS_MAX => Excess::Objects,
            Origin::Request if self.reading.entries.get() > ENTRIES_MAX => Excess::Entries,
            _ => return Ok(()),
        };
        self.reading.excess.set(Some(excess));
        self.reading.path.replace(Some(String::new()));
        Err(E::custom("too many entries"))
    }
}

impl<'de> DeserializeSeed<'de> for Strict<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<Value, D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Strict<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let (mut all, mut objects) = (Vec::new(), 0);
        loop {
            let item = Strict { shape: self.shape.clone(), reading: self.reading };
            match items.next_element_seed(item) {
                Ok(Some(item)) => {
                    if item.is_object() || item.is_array() {
                        objects += 1;
                        self.count(objects)?;
                    }
                    all.push(item);
                }
                Ok(None) => return Ok(all.into()),
                Err(error) => {
                    self.within(&format!("[{}]", all.len()));
                    return Err(error);
                }
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let (mut all, mut seen) = (Map::new(), BTreeSet::new());
        while let Some(key) = fields.next_key::<String>()? {
            if !matches!(self.shape, Shape::Message(_)) {
                self.count(0)?;
            }
            let (name, shape) = self.shape.below(&key);
            if !seen.insert(name.clone()) {
                *self.reading.path.borrow_mut() = Some(name);
                return Err(A::Error::custom("given twice"));
            }
            let value = fields.next_value_seed(Strict { shape, reading: self.reading });
            all.insert(key, value.inspect_err(|_| self.within(&name))?);
        }
        Ok(all.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Value, String> {
        let message = super::super::POOL.get_message_by_name("quorate.v1.CreateContainerRequest").expect("a message");
        value(&message, text.as_bytes(), Origin::Request).map_err(|unfit| match unfit {
            Unfit::NotJson(error) => format!("not JSON: {error}"),
            Unfit::Twice(path) | Unfit::TooMany(_, path) => path,
        })
    }

    #[test]
    fn what_is_given_twice_is_named_by_its_path() {
        for (text, path) in [
            (r#"{"requestId": "a", "requestId": "a"}"#, "request_id"),
            (r#"{"requestId": "a", "request_id": "b"}"#, "request_id"),
            (
                r#"{"spec": {"resources": {"cpuMillis": 1, "memoryBytes": 2, "cpu_millis": 3}}}"#,
                "spec.resources.cpu_millis",
            ),
            (r#"{"spec": {"annotations": {"a": "1", "b": "2", "a": "3"}}}"#, "spec.annotations.a"),
            (r#"{"spec": {"preferredOwners": [{}, {"nodes": [], "nodes": []}]}}"#, "spec.preferred_owners[1].nodes"),
            (r#"{"colour": {"red": 1, "red": 2}}"#, "colour.red"),
        ] {
            assert_eq!(read(text), Err(path.to_owned()), "{text}");
        }
    }

    #[test]
    fn everything_else_is_read_as_any_parser_reads_it() {
        for text in [
            r#"{"a": [1, -2, 3.5, "x\u00e9", true, null, {"b": {}}], "c": {"a": 18446744073709551615}}"#,
            r#"{"spec": {"annotations": {"a": "1", "b": "1"}, "command": ["a", "a"]}}"#,
            "[]",
            "null",
        ] {
            assert_eq!(read(text), Ok(serde_json::from_str::<Value>(text).expect("JSON")), "{text}");
        }
        for text in ["{", "{} {}", "", &"[".repeat(100_000)] {
            assert!(read(text).is_err_and(|error| error.starts_with("not JSON")), "{text:.20}");
        }
    }
}
