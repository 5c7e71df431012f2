//! Corrects the cluster's dates, and gives members their new addresses.

use std::sync::Arc;

use super::{Done, Kind, Outcome, Step, not_found, valid};
use crate::event::{Event, SiteEvent};
use crate::model::ids::MemberId;
use crate::model::member::Member;
use crate::model::site::{Site, SiteCommand};
use crate::model::time::Span;

impl Step<'_> {
    pub(super) fn change_site(&mut self, command: &SiteCommand) -> Outcome {
        match command {
            SiteCommand::SetClockAhead { millis } => self.set_clock_ahead(*millis),
            SiteCommand::SetMemberAddress { member, peer_address, api_address } => {
                self.set_member_address(*member, peer_address, api_address)
            }
        }
    }

    fn set_clock_ahead(&mut self, millis: u64) -> Outcome {
        let site = self.state.site();
        if millis != site.clock_ahead_ms {
            let (by, were_ahead) = (Span::millis(millis.abs_diff(site.clock_ahead_ms)), millis > site.clock_ahead_ms);
            self.state.set_site(Site { clock_ahead_ms: millis, ..site });
            self.events.push(Event::Site(SiteEvent::DatesCorrected { by, were_ahead }));
        }
        Ok(Done::Nothing)
    }

    /// Another member may still be registered at the address, because machines can swap theirs.
    fn set_member_address(&mut self, id: MemberId, peer_address: &Arc<str>, api_address: &Arc<str>) -> Outcome {
        let before = self.state.member(id).cloned().ok_or_else(|| not_found(Kind::Member, id))?;
        valid::addresses("peer_address", peer_address)?;
        valid::address("api_address", api_address)?;
        let (peer_address, api_address) = (Arc::clone(peer_address), Arc::clone(api_address));
        let member = Member { peer_address, api_address, ..Member::clone(&before) };
        if member != *before {
            let (name, address) = (member.name.clone(), Arc::clone(&member.peer_address));
            let former = Arc::clone(&before.peer_address);
            self.state.put_member(member);
            self.state.set_site(Site { readdressed: self.index, ..self.state.site() });
            self.events.push(Event::Site(SiteEvent::MemberReaddressed { name, address, former }));
        }
        Ok(Done::Member(id))
    }
}
