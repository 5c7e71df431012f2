//! Converts structs whose fields are copied one by one: `same_fields!` takes the list of fields, and [`Field`] says how
//! each type is written and read. Structs with old formats or rules across fields are converted by hand.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::SpecDigest;
use cluster::command::RefusalText;
use cluster::{
    AgentRun, BootId, ContainerId, DiskId, Epoch, Incarnation, MemberId, Name, NodeId, Revision, SecretHash, ServiceId,
    SessionId, Span, StoredReason, VolumeId, WallTime,
};
use prost::bytes::Bytes;

use super::{ConvertError, Result, name, wide, wide_bytes};

/// Implements `From<&Model> for Message` and `TryFrom<Message> for Model` from one list. A field that either side has
/// and the list lacks does not compile. Fields are read in the order of the list, and the first error is returned.
///
/// - `epoch`: both sides have this name.
/// - `taken: taken_unix_ms`: the name in the model, then the name in the message.
/// - `gateway with empty_is_none`: `read` and `write` of that module are used instead of [`Field`].
/// - `operation as "deed"`: errors give this name instead of the one in the message.
macro_rules! same_fields {
    ($($model:ident = $($wire:ident)::+ { $($fields:tt)+ })+) => {$(
        crate::convert::fields::same_fields!(@impl $model, $($wire)::+, $($fields)+);
        crate::convert::fields::nested! { $model = $($wire)::+ }
    )+};
    (@impl $model:ident, $wire:path,
        $($field:ident $(: $sent:ident)? $(with $with:ident)? $(as $label:literal)?),+ $(,)?
    ) => {
        impl From<&$model> for $wire {
            fn from(value: &$model) -> $wire {
                $(let $field = crate::convert::fields::same_fields!(@call write $($with)?)(&value.$field);)+
                Self { $($($sent:)? $field),+ }
            }
        }

        impl TryFrom<$wire> for $model {
            type Error = crate::convert::ConvertError;

            fn try_from(message: $wire) -> crate::convert::Result<$model> {
                type Message = $wire;
                let Message { $($($sent:)? $field),+ } = message;
                Ok($model {$(
                    $field: crate::convert::fields::under(
                        [$($label,)? $(stringify!($sent),)? stringify!($field)][0],
                        crate::convert::fields::same_fields!(@call read $($with)?)($field),
                    )?,
                )+})
            }
        }
    };
    (@call $function:ident) => { crate::convert::fields::Field::$function };
    (@call $function:ident $with:ident) => { $with::$function };
}
pub(super) use same_fields;

/// Lets types that are converted by hand be fields in `same_fields!`. They are required, unless the model has them in
/// an `Option`.
macro_rules! nested {
    ($($model:ty = $wire:ty),+ $(,)?) => {$(
        impl crate::convert::fields::Field<$wire> for $model {
            fn write(&self) -> $wire {
                self.into()
            }

            fn read(message: $wire) -> crate::convert::Result<$model> {
                message.try_into()
            }
        }

        impl crate::convert::fields::Field<Option<$wire>> for $model {
            fn write(&self) -> Option<$wire> {
                Some(self.into())
            }

            fn read(message: Option<$wire>) -> crate::convert::Result<$model> {
                crate::convert::required("", message)?.try_into()
            }
        }
    )+};
}
pub(super) use nested;

/// A type of the model that messages hold as a `W`.
pub(super) trait Field<W>: Sized {
    fn write(&self) -> W;

    /// The path in an error begins below this field; the caller adds the field's name.
    fn read(sent: W) -> Result<Self>;
}

/// Adds the name of a field to the path of an error.
pub(super) fn under<T>(field: &str, read: Result<T>) -> Result<T> {
    read.map_err(|error| error.under(field))
}

/// Implements [`Field`]: `Model as Sent: how it is written, how it is read;`
macro_rules! field_types {
    ($($model:ty as $wire:ty: |$value:pat_param| $write:expr, |$sent:pat_param| $read:expr;)+) => {$(
        impl crate::convert::fields::Field<$wire> for $model {
            fn write(&self) -> $wire {
                let $value = self;
                $write
            }

            fn read($sent: $wire) -> crate::convert::Result<$model> {
                $read
            }
        }
    )+};
}
pub(super) use field_types;

field_types! {
    bool as bool: |value| *value, |sent| Ok(sent);
    u32 as u32: |value| *value, |sent| Ok(sent);
    u64 as u64: |value| *value, |sent| Ok(sent);
    u8 as u32: |value| number::write(value), |sent| number::read(sent);
    u128 as Bytes: |value| wide_bytes(*value), |sent| wide("", &sent);
    Arc<[u8]> as Bytes: |value| Bytes::copy_from_slice(value), |sent| Ok(sent[..].into());
    Arc<str> as String: |value| (**value).to_owned(), |sent| Ok(sent.into());
    Box<str> as String: |value| (**value).to_owned(), |sent| Ok(sent.into());
    StoredReason as String: |value| value.encoded(), |sent| Ok(StoredReason::decoded(&sent));
    RefusalText as String: |value| value.to_string(), |sent| Ok(sent.into());
    Name as String: |value| value.to_string(), |sent| name("", &sent);
    BTreeMap<String, String> as BTreeMap<String, String>: |value| value.clone(), |sent| Ok(sent);
    Reverse<u32> as u32: |value| value.0, |sent| Ok(Reverse(sent));
}

macro_rules! newtypes {
    ($wire:ty: $($model:ident),+) => {
        field_types! { $($model as $wire: |value| value.0.write(), |sent| Field::read(sent).map($model);)+ }
    };
}

newtypes!(u64: AgentRun, ContainerId, DiskId, Epoch, Incarnation, MemberId, NodeId, Revision, ServiceId, Span, VolumeId, WallTime);
newtypes!(Bytes: BootId, SecretHash, SessionId, SpecDigest);

impl<W, T: Field<W>> Field<W> for Arc<T> {
    fn write(&self) -> W {
        T::write(self)
    }

    fn read(sent: W) -> Result<Self> {
        T::read(sent).map(Arc::new)
    }
}

impl<W, T: Field<W>> Field<W> for Box<T> {
    fn write(&self) -> W {
        T::write(self)
    }

    fn read(sent: W) -> Result<Self> {
        T::read(sent).map(Box::new)
    }
}

impl<W, T: Field<W>> Field<Option<W>> for Option<T> {
    fn write(&self) -> Option<W> {
        self.as_ref().map(T::write)
    }

    fn read(sent: Option<W>) -> Result<Self> {
        sent.map(T::read).transpose()
    }
}

/// An error names the index of its item.
impl<W, T: Field<W>> Field<Vec<W>> for Vec<T> {
    fn write(&self) -> Vec<W> {
        unindexed::write(self)
    }

    fn read(sent: Vec<W>) -> Result<Self> {
        let read = |(index, item)| T::read(item).map_err(|error| error.under(&format!("[{index}]")));
        sent.into_iter().enumerate().map(read).collect()
    }
}

impl<W, T: Field<W>> Field<Vec<W>> for Arc<[T]> {
    fn write(&self) -> Vec<W> {
        unindexed::write(self)
    }

    fn read(sent: Vec<W>) -> Result<Self> {
        Vec::read(sent).map(Arc::from)
    }
}

/// A list whose errors do not name the index of the item.
pub(super) mod unindexed {
    use super::{Field, Result};

    pub fn write<W, T: Field<W>>(items: &[T]) -> Vec<W> {
        items.iter().map(T::write).collect()
    }

    pub fn read<W, T: Field<W>, C: FromIterator<T>>(sent: Vec<W>) -> Result<C> {
        sent.into_iter().map(T::read).collect()
    }
}

/// An `Option` that is sent as 0 or as the empty text if it is `None`.
pub(super) mod empty_is_none {
    use super::{Field, Result};

    pub fn write<W: Default, T: Field<W>>(value: &Option<T>) -> W {
        value.as_ref().map(T::write).unwrap_or_default()
    }

    pub fn read<W: Default + PartialEq, T: Field<W>>(sent: W) -> Result<Option<T>> {
        (sent != W::default()).then(|| T::read(sent)).transpose()
    }
}

/// A message that is left out while the value is the default.
pub(super) mod omit_default {
    use super::{Field, Result};

    pub fn write<W, T: Field<W> + Default + PartialEq>(value: &T) -> Option<W> {
        (*value != T::default()).then(|| value.write())
    }

    pub fn read<W, T: Field<W> + Default>(sent: Option<W>) -> Result<T> {
        sent.map_or_else(|| Ok(T::default()), T::read)
    }
}

/// A number of fewer than 32 bits. `apply` checks its limits.
pub(super) mod number {
    use super::{ConvertError, Result};

    pub fn write<T: Copy + Into<u32>>(value: &T) -> u32 {
        (*value).into()
    }

    pub fn read<T: TryFrom<u32>>(sent: u32) -> Result<T> {
        T::try_from(sent).map_err(|_| ConvertError::invalid("", format!("{sent} is too high")))
    }
}
