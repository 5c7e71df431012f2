//! Derive macros for the stored types of the crate `cluster`.

mod hash;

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

fn attribute<'a>(attributes: &'a [Attribute], name: &str) -> Option<&'a Attribute> {
    attributes.iter().find(|attribute| attribute.path().is_ident(name))
}
