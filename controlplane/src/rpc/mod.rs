//! The path of every call: authentication, limits, forwarding to the leader, and the table of errors.

pub mod error;
pub mod auth;
pub mod cookies;
pub mod limits;
pub mod gateway;
pub mod forwarding;
mod reads;
pub(crate) mod mutations;
mod redaction;
pub(crate) mod pagination;
pub(crate) mod audit;
