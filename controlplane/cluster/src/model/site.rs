//! Changes of the site that the cluster has recorded: the true date, and new addresses of members.

use std::sync::Arc;

use super::ids::{MemberId, Revision};
use crate::model::digest::StableHash;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash)]
pub struct Site {
    /// How far the cluster's time, which never goes back, is ahead of the date.
    pub clock_ahead_ms: u64,
    /// The revision at which a member last got another address.
    pub readdressed: Revision,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SiteCommand {
    /// Corrects the dates. Durations, such as the life of a token, stay as they are.
    SetClockAhead { millis: u64 },
    /// The leader has found the member at the address that it reports.
    SetMemberAddress { member: MemberId, peer_address: Arc<str>, api_address: Arc<str> },
}
