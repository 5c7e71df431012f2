//! The feature levels of stored types that cannot derive theirs.

pub(crate) mod rules;
mod variants;
mod jobs;
pub(crate) mod backups;
