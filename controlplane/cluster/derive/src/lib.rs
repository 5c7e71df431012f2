//! Derive macros for the stored types of the crate `cluster`.

mod hash;
mod level;

use proc_macro::TokenStream;
use syn::{Attribute, parse_macro_input};

/// Hashes the place of a variant among several, then the fields in their order. So that order must stay.
///
/// - `#[added(NUMBER)]`: the field came after a release. It counts only where it differs from its default, so that
///   older states keep their hash. A number is never used again.
/// - `#[hashed_by(FUNCTION)]`: that function hashes the field.
#[proc_macro_derive(StableHash, attributes(added, hashed_by))]
pub fn stable_hash(input: TokenStream) -> TokenStream {
    hash::derive(parse_macro_input!(input))
}

/// Gives a struct the highest feature level that one of its fields needs. A field without a level does not compile.
///
/// - `#[first_level(FIELD, …)]` on the struct: these fields need no level.
/// - `#[level(LEVEL)]`: a value other than the default needs that level.
/// - `#[level(inside)]`, `#[level(LEVEL, inside)]`: the parts of the value have levels of their own.
/// - `#[level(by = FUNCTION)]`: that function of `model/levels/rules.rs` returns the level.
/// - `#[level(…, agent = LEVEL)]`: the level of agents that act on the value, for `agent_level()`. If one `level` of a
///   struct has this, all must.
#[proc_macro_derive(Level, attributes(first_level, level))]
pub fn level(input: TokenStream) -> TokenStream {
    level::derive(&parse_macro_input!(input)).unwrap_or_else(|error| error.into_compile_error().into())
}

fn attribute<'a>(attributes: &'a [Attribute], name: &str) -> Option<&'a Attribute> {
    attributes.iter().find(|attribute| attribute.path().is_ident(name))
}
