//! Messages of the public API, between members and agents, of the log and of snapshots.
//!
//! `v1` is the public API, generated from `quorate/v1/*.proto`, whose comments are its reference. `wire` is what
//! members and agents send each other and store, generated from `quorate/wire/v1/*.proto`. `convert` is the only place
//! that converts between messages and `cluster` types.

mod chain;
pub mod convert;
pub mod level;
pub mod log;
mod log_filter;
mod nearest;
#[cfg(feature = "services")]
pub mod own_disk;
pub mod program_output;
pub mod snapshot;
pub mod ssh_keys;

#[cfg(feature = "services")]
pub mod manifest;
#[cfg(feature = "services")]
pub mod units;

pub use chain::chain;
pub use level::FEATURE_LEVEL;
pub use log_filter::LogFilter;
pub use nearest::nearest;

/// Errs for messages of a newer version. Applying only the part that is understood would make members differ.
fn readable(feature_level: u32) -> Result<(), convert::ConvertError> {
    if (1..=FEATURE_LEVEL).contains(&feature_level) {
        return Ok(());
    }
    let problem = format!("is {feature_level}; this version reads up to {FEATURE_LEVEL}");
    Err(convert::ConvertError::invalid("feature_level", problem).hint("upgrade this member"))
}

/// The public API.
#[allow(clippy::all, clippy::pedantic, missing_docs)]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/quorate.v1.rs"));
}

/// Messages between members and agents, and stored data.
#[allow(clippy::all, clippy::pedantic, missing_docs)]
pub mod wire {
    include!(concat!(env!("OUT_DIR"), "/quorate.wire.v1.rs"));
}

/// The standard error details of gRPC.
#[cfg(feature = "services")]
#[allow(clippy::all, clippy::pedantic, missing_docs)]
mod google {
    pub mod rpc {
        include!(concat!(env!("OUT_DIR"), "/google.rpc.rs"));
    }
}

#[cfg(feature = "services")]
mod codec;
#[cfg(feature = "services")]
mod entries;
#[cfg(feature = "services")]
pub mod methods;
#[cfg(feature = "services")]
mod needs;
#[cfg(feature = "services")]
mod problem;
#[cfg(feature = "services")]
pub mod rest;
#[cfg(feature = "services")]
mod unary;

#[cfg(feature = "services")]
pub use codec::Verbatim;
#[cfg(feature = "services")]
pub use entries::check_entries;
#[cfg(feature = "services")]
pub use needs::{Needs, WITHOUT_LOGIN_BYTES, all_needs, needs};
#[cfg(feature = "services")]
pub use problem::{Problem, excerpt, is_unknown_method, was_never_sent};

/// Every file of the API with imports and comments, for reflection, JSON and OpenAPI.
#[cfg(feature = "services")]
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
