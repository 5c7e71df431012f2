//! Corrected dates, and new addresses of members.

use cluster::{Site, SiteCommand};

use super::fields::same_fields;
use super::oneof::same_oneof;
use crate::wire::{self, site_command};

same_fields! {
    Site = wire::Site { clock_ahead_ms, readdressed }
}

same_oneof! {
    SiteCommand = site_command::What in wire::SiteCommand.what {
        SetClockAhead { millis },
        SetMemberAddress { member, peer_address, api_address } in site_command::SetMemberAddress,
    }
}
