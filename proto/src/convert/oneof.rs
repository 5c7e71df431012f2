//! Converts enums with data: `same_oneof!` takes one list of variants for both directions.

use super::Result;

/// Implements `From<&Model> for Oneof` and `TryFrom<Oneof> for Model`. A variant or field that either side has and the
/// list lacks does not compile.
///
/// The head is `End = end::End`. With `in wire::End.end` after it, the message that holds only this oneof is converted
/// too. A row begins with a variant of the model:
///
/// - `Stopped`: the oneof has a case of this name, which holds `Nothing`.
/// - `Exited(exit)` or `Failed { reason }`: the case holds this one value.
/// - `Moving { from } = MovingFrom`: the case has another name.
/// - `Ended { on, exit } in unplaced::Ended`: the case holds this message. Its fields are listed as in `same_fields!`.
/// - `Exited(exit) as "exited"`: the path of an error begins with this name.
///
/// Variants that fit no row follow the list as plain match arms, in `write { … } read { … }`.
macro_rules! same_oneof {
    (
        $model:ident = $($oneof:ident)::+ $(in $($holder:ident)::+ . $slot:ident)? {$(
            $variant:ident
            $(($value:ident))?
            $({ $($field:ident $(: $sent:ident)? $(with $with:ident)? $(as $label:literal)?),+ $(,)? })?
            $(= $case:ident)?
            $(in $($message:ident)::+)?
            $(as $path:literal)?,
        )+}
        $(write { $($write:tt)+ } read { $($read:tt)+ })?
    ) => {
        impl From<&$model> for $($oneof)::+ {
            fn from(value: &$model) -> Self {
                match value {
                    $($model::$variant $(($value))? $({ $($field),+ })? => {
                        $(let $value = crate::convert::fields::Field::write($value);)?
                        $($(let $field = crate::convert::fields::same_fields!(@call write $($with)?)($field);)+)?
                        same_oneof!(@case Self [$($case)? $variant] [$($($message)::+)?]
                            $($value)? $($($($sent:)? $field),+)?)
                    })+
                    $($($write)+)?
                }
            }
        }

        impl TryFrom<$($oneof)::+> for $model {
            type Error = crate::convert::ConvertError;

            fn try_from(oneof: $($oneof)::+) -> crate::convert::Result<$model> {
                type Oneof = $($oneof)::+;
                Ok(match oneof {
                    $(same_oneof!(@case Oneof [$($case)? $variant] [$($($message)::+)?]
                        $($value)? $($($($sent:)? $field),+)?) => {
                        let _case = crate::convert::oneof::Case {
                            path: concat!($($path)?),
                            message: stringify!($($($message)::+)?),
                        };
                        $model::$variant
                        $((_case.locate("", crate::convert::fields::Field::read($value))?))?
                        $({$(
                            $field: _case.locate(
                                [$($label,)? $(stringify!($sent),)? stringify!($field)][0],
                                crate::convert::fields::same_fields!(@call read $($with)?)($field),
                            )?,
                        )+})?
                    })+
                    $($($read)+)?
                })
            }
        }

        $(same_oneof!(@holder $model, $($holder)::+, $slot);)?
    };

    // One case of the oneof with its content, as an expression or as a pattern. The first name in brackets is used.
    (@case $oneof:ident [$case:ident $($unused:ident)?] []) => { $oneof::$case(crate::wire::Nothing {}) };
    (@case $oneof:ident [$case:ident $($unused:ident)?] [] $value:ident) => { $oneof::$case($value) };
    (@case $oneof:ident [$case:ident $($unused:ident)?] [$($message:tt)+] $($fields:tt)+) => {
        $oneof::$case($($message)+ { $($fields)+ })
    };

    (@holder $model:ident, $holder:path, $slot:ident) => {
        impl From<&$model> for $holder {
            fn from(value: &$model) -> Self {
                Self { $slot: Some(value.into()) }
            }
        }

        impl TryFrom<$holder> for $model {
            type Error = crate::convert::ConvertError;

            fn try_from(holder: $holder) -> crate::convert::Result<$model> {
                crate::convert::required(stringify!($slot), holder.$slot)?.try_into()
            }
        }

        crate::convert::fields::nested! { $model = $holder }
    };
}
pub(super) use same_oneof;

/// What a row has after `as` and after `in`; empty if it has nothing there.
pub(super) struct Case {
    pub path: &'static str,
    pub message: &'static str,
}

impl Case {
    /// Completes the path of an error. It names `field` only if that is the field of a message.
    pub fn locate<T>(&self, field: &str, read: Result<T>) -> Result<T> {
        read.map_err(|error| {
            let error = if self.message.is_empty() { error } else { error.under(field) };
            if self.path.is_empty() { error } else { error.under(self.path) }
        })
    }
}
