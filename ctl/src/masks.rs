//! Field masks of the `set` commands. Each names only the options that were given, so that it undoes no other change.

use anyhow::Result;

use crate::errors::CliError;

/// Returns the paths whose option was given. Errs if none was.
pub fn given<const N: usize>(paths: [(&str, bool); N]) -> Result<Vec<String>> {
    let mask = proto::convert::mask::of(paths);
    anyhow::ensure!(!mask.is_empty(), CliError::usage("nothing is to be changed; --help lists the options"));
    Ok(mask)
}
