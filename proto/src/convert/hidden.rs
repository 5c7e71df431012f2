//! Refuses to store the word that viewers get in place of a secret.

use std::collections::BTreeMap;

use super::{ConvertError, Result};
use crate::program_output::HIDDEN;

/// Refuses variables that were printed for a viewer: storing them would destroy the real values.
pub fn not_hidden(environment: &BTreeMap<String, String>) -> Result<()> {
    let Some((name, _)) = environment.iter().find(|(_, value)| *value == HIDDEN) else { return Ok(()) };
    Err(ConvertError::invalid("environment", format!("{name} is {HIDDEN}, which a viewer gets in place of its value"))
        .hint("write the real value there, or print the manifest as an operator"))
}
