//! Simulates messages that should not exist: those of a cloned machine, and registrations and farewells that arrive
//! again. Something that is not the node's agent opens a session in its name. Answers go nowhere, and a clone never
//! runs anything.

use cluster::agent::{Heartbeat, ToLeader};
use cluster::command::Registration;
use cluster::{AgentRun, BootId, Health, Incarnation, Moment, NodeId};

use super::agents::heartbeat_link;
use super::clock::{MS, SECOND};
use super::events::{End, Mail, WorldEvent};
use super::host::Session;
use super::world::World;
use replica::Link;

/// A life that no agent has.
const NOBODY: u32 = u32::MAX;

impl World {
    /// Lets a machine made from a copy of this node's disk act as an agent: it registers and sends heartbeats.
    pub(crate) fn clone_speaks(&mut self, id: NodeId) -> bool {
        let boot = BootId(u128::from(id.0) << 64 | 0xc10e);
        let Some(health) = self.newest.node(id).map(|node| node.health.clone()) else { return false };
        let node = &self.nodes[&id];
        let (site, terms) = (node.site, node.journal.terms);
        if health.incarnation() == Incarnation(0) {
            return false;
        }
        let heartbeat = Heartbeat {
            generation: node.generation,
            node: id,
            incarnation: health.incarnation(),
            boot,
            terms,
            sequence: self.now,
            sent_at: Moment(self.now),
        };
        for member in self.members.keys().copied().collect::<Vec<_>>() {
            let there = self.member_site(member);
            self.toss(site, there, Box::new(heartbeat), |heartbeat| WorldEvent::Mail {
                member,
                mail: Mail::Heartbeat { link: heartbeat_link(id, NOBODY), node: id, heartbeat },
            });
        }
        if matches!(health, Health::Up { boot: current, .. } if current == boot) {
            return true;
        }
        let facts = self.nodes[&id].facts(self.layout.power_switch);
        let (ends, run) = (health.incarnation(), AgentRun(0));
        let registration = Registration {
            node: id,
            ends,
            boot,
            empty: true,
            facts,
            run,
            paused: Default::default(),
            paused_for: Default::default(),
        };
        self.stray_session(id, vec![ToLeader::Register(Box::new(registration))])
    }

    /// Delivers the node's last registration and last farewell to the leader once more.
    pub(crate) fn echoes(&mut self, id: NodeId) -> bool {
        let said: Vec<ToLeader> = self.nodes[&id].said.values().cloned().collect();
        !said.is_empty() && self.stray_session(id, said)
    }

    /// Opens a session with the leader in the name of a node, sends these messages, and closes it a little later.
    fn stray_session(&mut self, node: NodeId, words: Vec<ToLeader>) -> bool {
        let Some(member) = self.leader() else { return false };
        let link = Link(self.next_link);
        self.next_link += 1;
        let member_life = self.members[&member].life;
        let (broken, ended) = (false, (false, false));
        let generation = self.nodes[&node].generation;
        let session =
            Session { node, generation, agent_life: NOBODY, member, member_life, broken, ended, up: 0, down: 0 };
        self.sessions.insert(link, session);
        self.after(MS, WorldEvent::Mail { member, mail: Mail::Open { link } });
        for (place, message) in (2..).zip(words) {
            let mail = Mail::Message { link, message: Box::new(message) };
            self.after(place * MS, WorldEvent::Mail { member, mail });
        }
        for end in [End::Agent, End::Member] {
            self.after(SECOND, WorldEvent::SessionEnds { link, end });
        }
        true
    }
}
