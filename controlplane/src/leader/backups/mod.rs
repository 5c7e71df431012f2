//! Carries out runs on nodes, and reads repositories through them. `cluster::leader` says when.

pub(crate) mod attempts;
mod orders;
pub(crate) mod repository;

pub(crate) use self::orders::text_of;
