//! Simulates the streams between agents and the member that each takes for the leader. They are opened, broken and
//! closed, deliver messages in order, and each end notices their end in its own time.

use cluster::agent::ToLeader;
use cluster::{MemberId, NodeId, Span};
use decide::Input;
use replica::Link;

use super::agents::{configured, reached};
use super::clock::{MS, SECOND};
use super::events::{End, Mail, ToNode, WorldEvent};
use super::host::Session;
use super::world::World;
/// Time limit for an attempt to reach the leader.
const SEEK_TIMEOUT: u64 = SECOND;

impl World {
    pub(crate) fn seek_leader(&mut self, id: NodeId) {
        let now = self.now;
        let node = self.nodes.get_mut(&id).expect("it seeks");
        let (life, site, generation) = (node.life, node.site, node.generation);
        let Some(process) = &mut node.agent else { return };
        if process.session.is_some() || process.seeking.is_some_and(|(_, since)| now - since < SEEK_TIMEOUT) {
            return;
        }
        if now < process.rests_until {
            let at = process.rests_until;
            return self.at(at, WorldEvent::Node { node: id, life, what: ToNode::Rested });
        }
        let known: Vec<MemberId> = match &process.membership {
            Some(identity) => reached(&self.members, identity),
            None => configured(&self.members),
        };
        process.tried += 1;
        let next = known[process.tried % known.len()];
        let member = process.hint.take().unwrap_or(next);
        let link = Link(self.next_link);
        self.next_link += 1;
        process.seeking = Some((link, now));
        let member_life = self.members.get(&member).map_or(0, |member| member.life);
        let session = Session {
            node: id,
            generation,
            agent_life: life,
            member,
            member_life,
            broken: false,
            ended: (false, false),
            up: 0,
            down: 0,
        };
        self.sessions.insert(link, session);
        if let Some(delay) = self.net.stream(site, self.member_site(member)) {
            self.after(delay, WorldEvent::Mail { member, mail: Mail::Open { link } });
        }
    }

    pub(crate) fn session_opens(&mut self, member: MemberId, link: Link) {
        let Some(session) = self.sessions.get_mut(&link) else { return };
        let (node, generation) = (session.node, session.generation);
        session.member_life = self.members[&member].life;
        let process = self.process(member);
        let leads = process.is_some_and(|process| process.replica.is_leader());
        let hint = process.and_then(|process| process.replica.leader()).filter(|leader| *leader != member);
        if leads {
            self.input(member, replica::Input::AgentOpened { link, node, generation });
            self.down_the_session(member, link, |link| ToNode::Accepted { link });
        } else {
            self.down_the_session(member, link, |link| ToNode::Refused { link, hint });
            self.sessions.remove(&link);
        }
    }

    pub(crate) fn up_the_session(&mut self, id: NodeId, message: ToLeader) {
        let kind = match &message {
            ToLeader::Register(_) => Some(0),
            ToLeader::Ended { .. } => Some(1),
            _ => None,
        };
        if let (Some(kind), Some(node)) = (kind, self.nodes.get_mut(&id)) {
            node.said.insert(kind, message.clone());
        }
        let node = &self.nodes[&id];
        let Some(link) = node.agent.as_ref().and_then(|process| process.session) else { return };
        let Some(session) = self.sessions.get(&link).filter(|session| !session.broken) else { return };
        let (member, before) = (session.member, session.up);
        match self.net.stream(node.site, self.member_site(member)) {
            Some(delay) => {
                let at = (self.now + delay).max(before + 1);
                self.sessions.get_mut(&link).expect("just seen").up = at;
                let mail = Mail::Message { link, message: Box::new(message) };
                self.at(at, WorldEvent::Mail { member, mail });
            }
            None => self.break_session(link),
        }
    }

    pub(crate) fn down_the_session(&mut self, member: MemberId, link: Link, what: impl FnOnce(Link) -> ToNode) {
        let Some(session) = self.sessions.get(&link).filter(|session| !session.broken) else { return };
        let (node, life, before) = (session.node, session.agent_life, session.down);
        match self.net.stream(self.member_site(member), self.node_site(node)) {
            Some(delay) => {
                let at = (self.now + delay).max(before + 1);
                self.sessions.get_mut(&link).expect("just seen").down = at;
                self.at(at, WorldEvent::Node { node, life, what: what(link) });
            }
            None => self.break_session(link),
        }
    }

    /// Breaks a stream that has lost something for good. Both ends notice by unanswered keep-alives.
    fn break_session(&mut self, link: Link) {
        if let Some(session) = self.sessions.get_mut(&link) {
            session.broken = true;
            for end in [End::Agent, End::Member] {
                let notice = SECOND + self.chance.below(2 * SECOND);
                self.after(notice, WorldEvent::SessionEnds { link, end });
            }
        }
    }

    /// Ends the sessions for which `which` holds. Ends that still exist notice after `notice`.
    pub(crate) fn break_sessions(&mut self, which: impl Fn(&Session) -> bool, notice: u64) {
        let links: Vec<Link> =
            self.sessions.iter().filter(|(_, session)| which(session)).map(|(link, _)| *link).collect();
        self.break_sessions_in(&links, notice);
    }

    pub(crate) fn break_sessions_in(&mut self, links: &[Link], notice: u64) {
        for link in links {
            if let Some(session) = self.sessions.get_mut(link) {
                session.broken = true;
                for end in [End::Agent, End::Member] {
                    self.after(notice, WorldEvent::SessionEnds { link: *link, end });
                }
            }
        }
    }

    pub(crate) fn break_sessions_of(&mut self, link: Link) {
        if let Some(session) = self.sessions.get_mut(&link) {
            session.broken = true;
            self.after(0, WorldEvent::SessionEnds { link, end: End::Agent });
            self.after(MS, WorldEvent::SessionEnds { link, end: End::Member });
        }
    }

    /// Lets one end of a session notice that it is over.
    pub(crate) fn session_ends(&mut self, link: Link, end: End) {
        let Some(session) = self.sessions.get_mut(&link) else { return self.counts.void += 1 };
        session.broken = true;
        let (id, life, member, member_life) = (session.node, session.agent_life, session.member, session.member_life);
        // A process that stands still notices this when it goes on.
        if end == End::Agent
            && let Some(node) = self.nodes.get_mut(&id).filter(|node| node.life == life && node.agent_paused)
        {
            return node.waiting.push(WorldEvent::SessionEnds { link, end });
        }
        if end == End::Agent
            && let Some(machine) = self.machines.get_mut(&self.nodes[&id].site).filter(|it| it.frozen_since.is_some())
        {
            return machine.waiting.push(WorldEvent::SessionEnds { link, end });
        }
        let held = self.members.get_mut(&member).filter(|it| it.life == member_life);
        if end == End::Member
            && let Some(held) = held
        {
            if held.paused {
                return held.waiting.push(WorldEvent::SessionEnds { link, end });
            }
            if let Some(machine) = self.machines.get_mut(&held.site).filter(|it| it.frozen_since.is_some()) {
                return machine.waiting.push(WorldEvent::SessionEnds { link, end });
            }
        }
        self.counts.handled += 1;
        match end {
            End::Agent => session.ended.0 = true,
            End::Member => session.ended.1 = true,
        }
        if session.ended == (true, true) {
            self.sessions.remove(&link);
        }
        if end == End::Member {
            if self.members.get(&member).is_some_and(|member| member.life == member_life) {
                self.input(member, replica::Input::AgentClosed { link });
            }
            return;
        }
        let Some(process) =
            self.nodes.get_mut(&id).filter(|node| node.life == life).and_then(|node| node.agent.as_mut())
        else {
            return;
        };
        process.seeking.take_if(|(sought, _)| *sought == link);
        if process.session.take_if(|open| *open == link).is_some() {
            let lasted = Span(self.now - process.welcomed);
            process.rests_until = self.now + process.pause.after_session(lasted).0;
            self.agent_input(id, Input::LeaderLost);
        }
    }

    /// Delivers an old desired set late, over any session there is.
    pub(crate) fn replay(&mut self, id: NodeId) -> bool {
        let Some(node) = self.nodes.get(&id) else { return false };
        let earlier = self.chance.one_in(2);
        let set = if earlier { node.older_set.as_ref().or(node.old_set.as_ref()) } else { node.old_set.as_ref() };
        let (Some(set), Some(link)) = (set, node.agent.as_ref().and_then(|process| process.session)) else {
            return false;
        };
        let message = Box::new(cluster::agent::ToAgent::Desired(set.clone()));
        self.after(0, WorldEvent::Node { node: id, life: node.life, what: ToNode::Message { link, message } });
        true
    }
}
