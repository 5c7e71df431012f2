//! Converts between messages and the types of `cluster`. No other place does.
//!
//! To a message nothing can fail: `From<&cluster::T> for wire::T`. From a message everything is checked once:
//! `TryFrom<wire::T> for cluster::T` errs with the path of the wrong field, and behind it nothing required is optional.
//! Plain structs are a list of fields in `same_fields!`, enums with data a list of variants in `same_oneof!`, and other
//! types are taken apart by hand. In every case, a new field does not compile until it is converted.
//! `request` and `view` do the same for the public API: what people ask, and what they are shown.

mod fields;
mod oneof;
mod access;
mod agent;
mod command;
mod container;
mod privileges;
mod spec;
mod failures;
mod health;
mod job;
mod live;
mod decision;
mod fence;
mod network;
mod service;
mod disk;
mod backup;
mod volume;
mod san;
pub mod notification;
pub mod oidc;
mod node;
mod object;
mod outcome;
mod drains_and_groups;
pub mod groups;
pub mod shutdown;
mod site;
pub mod repairs;
pub mod signals;
pub mod rebalancing_and_updates;
pub mod catalogue_and_folders;
pub mod hidden;
#[cfg(feature = "services")]
pub mod redaction;
#[cfg(feature = "services")]
pub mod mask;
mod node_report;
mod container_report;
pub mod settings;
pub mod capacity;
pub mod import;
pub mod exec;
pub mod plans;
pub mod request;
pub mod validation;
pub mod view;

use std::fmt;
use std::sync::Arc;

pub use access::admission;
pub use agent::{generation, generation_id};
pub(crate) use outcome::outcome;

use cluster::Name;
use prost::bytes::Bytes;

use crate::wire;

/// A message with a wrong or missing field: which field, what is wrong, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConvertError {
    pub fault: Fault,
    /// Path of the field, as `spec.resources.memory_bytes`; empty for the message itself.
    pub field: String,
    pub problem: String,
    pub hint: Option<String>,
}

/// The kind of error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The message is wrong, whatever the state.
    Invalid,
    /// It names something that does not exist.
    NotFound,
}

type Result<T, E = ConvertError> = std::result::Result<T, E>;

impl ConvertError {
    pub fn invalid(field: impl Into<String>, problem: impl Into<String>) -> ConvertError {
        ConvertError { fault: Fault::Invalid, field: field.into(), problem: problem.into(), hint: None }
    }

    pub fn not_found(field: impl Into<String>, problem: impl Into<String>) -> ConvertError {
        ConvertError { fault: Fault::NotFound, ..ConvertError::invalid(field, problem) }
    }

    pub fn missing(field: impl Into<String>) -> ConvertError {
        ConvertError::invalid(field, "is required")
    }

    pub fn hint(mut self, hint: impl Into<String>) -> ConvertError {
        self.hint = Some(hint.into());
        self
    }

    /// Returns the same error, seen from the message that holds this one as `field`.
    fn under(mut self, field: &str) -> ConvertError {
        self.field = match self.field.as_str() {
            "" => field.to_owned(),
            inner if inner.starts_with('[') => format!("{field}{inner}"),
            inner => format!("{field}.{inner}"),
        };
        self
    }
}

impl fmt::Display for ConvertError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.field.is_empty() {
            write!(f, "{}: ", self.field)?;
        }
        f.write_str(&self.problem)?;
        self.hint.as_ref().map_or(Ok(()), |hint| write!(f, "; {hint}"))
    }
}

#[cfg(feature = "services")]
impl From<ConvertError> for crate::Problem {
    fn from(error: ConvertError) -> crate::Problem {
        let (code, reason) = match error.fault {
            Fault::Invalid => (tonic::Code::InvalidArgument, "invalid-field"),
            Fault::NotFound => (tonic::Code::NotFound, "not-found"),
        };
        crate::Problem::new(code, reason, error.problem).at(error.field).hint(error.hint.unwrap_or_default())
    }
}

/// Returns a required field.
fn required<T>(field: &str, value: Option<T>) -> Result<T> {
    value.ok_or_else(|| ConvertError::missing(field))
}

/// Converts a required field.
pub(crate) fn part<T, U: TryFrom<T, Error = ConvertError>>(field: &str, value: Option<T>) -> Result<U> {
    U::try_from(required(field, value)?).map_err(|error| error.under(field))
}

/// Converts an optional field.
fn maybe<T, U: TryFrom<T, Error = ConvertError>>(field: &str, value: Option<T>) -> Result<Option<U>> {
    value.map(U::try_from).transpose().map_err(|error| error.under(field))
}

/// Converts every item. An error names its place.
fn each<T, U: TryFrom<T, Error = ConvertError>, C: FromIterator<U>>(field: &str, values: Vec<T>) -> Result<C> {
    let convert = |(place, value)| U::try_from(value).map_err(|error| error.under(&format!("{field}[{place}]")));
    values.into_iter().enumerate().map(convert).collect()
}

/// Converts the number of an enum value.
fn choice<T, U>(field: &str, value: i32) -> Result<U>
where
    T: TryFrom<i32>,
    U: TryFrom<T, Error = ConvertError>,
{
    let known = T::try_from(value).map_err(|_| {
        ConvertError::invalid(field, format!("value {value} is not known here"))
            .hint("it may come from a newer version")
    })?;
    U::try_from(known).map_err(|error| error.under(field))
}

pub(crate) fn name(field: &str, text: &str) -> Result<Name> {
    Name::new(text).map_err(|error| ConvertError::invalid(field, error.to_string()))
}

/// Reads 128 bits, big-endian.
pub(crate) fn wide(field: &str, bytes: &[u8]) -> Result<u128> {
    let bytes = bytes.try_into().map_err(|_| {
        let problem =
            if bytes.is_empty() { "is required".to_owned() } else { format!("has {} bytes, not 16", bytes.len()) };
        ConvertError::invalid(field, problem)
    })?;
    Ok(u128::from_be_bytes(bytes))
}

pub(crate) fn wide_bytes(value: u128) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

fn text(value: &Arc<str>) -> String {
    value.as_ref().to_owned()
}

const NOTHING: wire::Nothing = wire::Nothing {};

/// Converts enums without data that have the same variants on both sides. `UNSPECIFIED` is refused. Those of `wire` can
/// be fields in `same_fields!`.
macro_rules! same_variants {
    ($($model:path = $package:ident::$wire:ident { $($variant:ident),+ $(,)? })+) => {$(
        impl From<$model> for $package::$wire {
            fn from(value: $model) -> $package::$wire {
                use $model as Model;
                match value { $(Model::$variant => Self::$variant),+ }
            }
        }

        impl TryFrom<$package::$wire> for $model {
            type Error = crate::convert::ConvertError;

            fn try_from(value: $package::$wire) -> crate::convert::Result<$model> {
                match value {
                    $package::$wire::Unspecified => Err(crate::convert::ConvertError::missing("")),
                    $($package::$wire::$variant => Ok(Self::$variant)),+
                }
            }
        }

        crate::convert::same_variants!(@field $package $wire $model);
    )+};
    (@field v1 $wire:ident $model:path) => {};
    (@field wire $wire:ident $model:path) => {
        crate::convert::fields::field_types! {
            $model as i32:
                |value| crate::wire::$wire::from(*value).into(),
                |sent| crate::convert::choice::<crate::wire::$wire, _>("", sent);
        }
    };
}
use same_variants;
