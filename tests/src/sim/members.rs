//! Runs the members of the simulated cluster: starts them from their disks, stops them, and delivers inputs to
//! `Replica`. A turn follows shortly after the first input, so that inputs at about the same time form one batch, as in
//! the product. `replica_effects` carries out its orders.

use cluster::{MemberId, RequestId, SessionId, State};
use proto::chain;
use record::{RaftDisk, StoreError};
use replica::recovery::Reading;
use replica::{Config, Input, PeerMessage, Replica, Start, Ticket};

use super::clock::{MS, SECOND};
use super::events::{Answered, Built, Mail, Shipment, ToClient, ToMember, ToNode, Wish, WorldEvent};
use super::host::{Asker, Member, MemberProcess};
use super::log_mirror::{Mirror, mirror_entry};
use super::snapshot_bodies::Bodies;
use super::world::World;

/// Time from an input to the turn that answers it, as in a busy event loop.
const TURN_AFTER: u64 = MS / 10;

/// Whether a member's process takes a happening.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Takes {
    Now,
    /// The process stands still and takes it later.
    Later,
    /// The process is gone.
    Never,
}

impl World {
    pub(crate) fn start_member(&mut self, id: MemberId, life: u32) {
        let now = self.now;
        let Some(member) = self.members.get_mut(&id) else { return self.counts.void += 1 };
        if member.life != life || member.process.is_some() || member.retired.is_some() {
            return self.counts.void += 1;
        }
        self.counts.handled += 1;
        let clock = self.machines[&member.site].clock;
        let started = clock.lease(now);
        let first = life == 0 && now < SECOND;
        member.life += 1;
        member.mirror = Mirror::default();
        let (durable, emptied) = (member.disk.mem.durable_group(), member.disk.is_empty());
        let start = match load(member, &mut self.bodies) {
            Ok(start) => {
                let loaded = member.disk.mem.durable_group();
                if loaded < durable && !emptied {
                    let what = format!("{id} starts from group {loaded}, and {durable} was durable");
                    self.checks.violate(now, "DamageNoticed", what);
                }
                start
            }
            Err(error) => {
                if !member.damaged {
                    let what = format!("{id} does not start, and its disk is honest: {error}");
                    self.checks.violate(now, "AckDurable", what);
                }
                member.retired = Some(error.clone());
                self.say_member(id, || format!("does not start: {error}"));
                return self.retire(id);
            }
        };
        let cold = !first && (start.snapshot.is_some() || !start.entries.is_empty());
        for entry in &start.entries {
            mirror_entry(&mut self.parsed, &mut self.members.get_mut(&id).expect("just seen").mirror, entry, 0);
        }
        let applied = start.state.as_ref().map(State::revision);
        let config = Config { id, cluster: self.cluster, started, cold, snapshot_every: self.layout.snapshot_every };
        let replica = match Replica::new(config, start, started) {
            Ok(replica) => replica,
            Err(error) => return self.checks.violate(now, "Start", format!("{id}: {error}")),
        };
        self.checks.rewound(id, applied);
        self.histories.watches_from(id, applied.unwrap_or_default());
        let every = clock.length(replica.tick_every());
        let member = self.members.get_mut(&id).expect("just seen");
        member.process = Some(MemberProcess {
            replica,
            turn_due: false,
            shown: None,
            led: None,
            tickets: Default::default(),
            next_ticket: 1,
            leading: None,
            streams: Default::default(),
            building: None,
            must_refuse: Vec::new(),
        });
        let life = member.life;
        self.judge_start(id, cold);
        self.say_member(id, || "starts".to_owned());
        self.after(every, WorldEvent::Member { member: id, life, what: ToMember::Tick });
    }

    /// Ends the process, together with the machine's power if `power`. The disk keeps what it can.
    pub(crate) fn stop_member(&mut self, id: MemberId, power: bool) -> bool {
        let Some(member) = self.members.get_mut(&id) else { return false };
        let ran = member.process.take().is_some();
        if ran {
            member.life += 1;
        }
        member.paused = false;
        member.crash = None;
        let waiting = std::mem::take(&mut member.waiting);
        if power {
            member.disk.power_lost();
        } else if ran {
            member.disk.process_died();
        }
        self.counts.void += waiting.len() as u64;
        if ran {
            self.checks.rewound(id, None);
            let notice = if power { SECOND + self.chance.below(2 * SECOND) } else { MS };
            self.break_sessions(|session| session.member == id, notice);
        }
        ran
    }

    /// The member may never run again under this id. The operator replaces it.
    pub(crate) fn retire(&mut self, id: MemberId) {
        self.stop_member(id, false);
        self.operator.replace(id);
        self.after(SECOND, WorldEvent::Operator);
    }

    // ── What reaches it ────────────────────────────────────────────────────────────────────────────────────────────

    /// Returns whether the process of that life takes happenings now.
    fn takes(&mut self, id: MemberId, life: Option<u32>) -> Takes {
        let Some(member) = self.members.get(&id) else { return Takes::Never };
        if member.process.is_none() || life.is_some_and(|life| life != member.life) {
            Takes::Never
        } else if member.paused {
            Takes::Later
        } else {
            Takes::Now
        }
    }

    /// Keeps a happening for a process that stands still.
    fn keep(&mut self, id: MemberId, kept: WorldEvent) {
        let member = self.members.get_mut(&id).expect("it stands still");
        // A timer fires once after its process stood still, however often it was due.
        let is_tick = |kept: &WorldEvent| matches!(kept, WorldEvent::Member { what: ToMember::Tick, .. });
        if is_tick(&kept) && member.waiting.iter().any(is_tick) {
            self.counts.void += 1;
        } else {
            member.waiting.push(kept);
        }
    }

    pub(crate) fn member_event(&mut self, id: MemberId, life: u32, what: ToMember) {
        match self.takes(id, Some(life)) {
            Takes::Now => self.counts.handled += 1,
            Takes::Later => return self.keep(id, WorldEvent::Member { member: id, life, what }),
            Takes::Never => return self.counts.void += 1,
        }
        match what {
            ToMember::Tick => {
                let clock = self.machines[&self.member_site(id)].clock;
                let (monotonic, wall) = (clock.monotonic(self.now), self.wall_at(self.member_site(id)));
                let idle = self.process(id).is_some_and(|process| !process.turn_due);
                self.hand(id, Input::Tick { monotonic, wall });
                let every = self.process(id).map(|process| process.replica.tick_every()).unwrap_or_default();
                let every = clock.length(every) * self.layout.tick_stretch;
                self.after(every, WorldEvent::Member { member: id, life, what: ToMember::Tick });
                // There were no other inputs, so the turn follows at once.
                if idle && self.process(id).is_some_and(|process| process.replica.is_stirred()) {
                    self.turn(id);
                } else {
                    self.judge_suspects(id);
                }
                self.step_loops(id);
                self.crash_drained_node();
            }
            ToMember::Turn => self.turn(id),
            ToMember::TaskEnds { term, ticket } => self.end_task(id, term, *ticket),
            ToMember::Synced { group, number, planned } => self.synced(id, life, group, number, planned),
            ToMember::SnapshotBuilt(built) => {
                let Built { meta, body } = *built;
                let member = self.members.get_mut(&id).expect("it takes happenings");
                let saved = member.disk.save_snapshot(&meta, &body);
                if let Some(process) = &mut member.process {
                    process.building = None;
                }
                match saved {
                    Ok(()) => self.input(id, Input::SnapshotSaved { meta }),
                    Err(StoreError::Refused(_)) => self.input(id, Input::SnapshotFailed),
                    Err(error) => self.store_failed(id, &error),
                }
            }
            ToMember::SnapshotSent { peer, taken } => self.input(id, Input::SnapshotSent { peer, taken }),
            ToMember::Planned { plan } => self.input(id, Input::Planned { plan }),
            ToMember::Unreachable { peer } => self.input(id, Input::PeerUnreachable { peer }),
        }
    }

    pub(crate) fn mail(&mut self, id: MemberId, mail: Mail) {
        // Nobody listens there. The caller is told at once if that is possible.
        if self.members.get(&id).is_none_or(|member| member.process.is_none()) {
            self.counts.handled += 1;
            return self.nobody_home(id, mail);
        }
        if self.takes(id, None) == Takes::Later {
            return self.keep(id, WorldEvent::Mail { member: id, mail });
        }
        self.counts.handled += 1;
        match mail {
            Mail::Peer { from, generation, .. } if generation != self.members[&id].generation => {
                self.unreachable(from, id, MS);
            }
            Mail::Snapshot(shipment) if shipment.generation != self.members[&id].generation => {
                let what = ToMember::SnapshotSent { peer: id, taken: false };
                self.after(MS, WorldEvent::Member { member: shipment.from, life: shipment.from_life, what });
            }
            Mail::Peer { from, stream, words, .. } => {
                let (hello, message) = *words;
                let newest = self.process(id).and_then(|process| process.streams.get(&from).copied()).unwrap_or(0);
                if stream < newest {
                    return;
                }
                if stream > newest {
                    if let Some(process) = self.process_mut(id) {
                        process.streams.insert(from, stream);
                    }
                    let wall = self.wall_at(self.member_site(from));
                    self.input(id, Input::Peer { from, message: PeerMessage::Hello { durable: hello, wall } });
                }
                self.input(id, Input::Peer { from, message });
            }
            Mail::Snapshot(shipment) => {
                let Shipment { from, from_life, message, meta, body, .. } = *shipment;
                let decoded = self.bodies.read(&body).ok().filter(|_| meta.describes(&body));
                let taken = decoded.is_some();
                if let Some(state) = decoded {
                    self.members.get_mut(&id).expect("it takes mail").disk.keep_arrived(meta, body);
                    self.input(id, Input::SnapshotArrived { from, message, state: Box::new(state) });
                }
                if let Some(delay) = self.net.stream(self.member_site(id), self.member_site(from)) {
                    let what = ToMember::SnapshotSent { peer: id, taken };
                    self.after(delay, WorldEvent::Member { member: from, life: from_life, what });
                }
            }
            Mail::Heartbeat { link, node, heartbeat } => {
                self.note_refusal(id, &heartbeat);
                self.input(id, Input::Heartbeat { link, from: node, heartbeat });
            }
            Mail::Open { link } => self.session_opens(id, link),
            Mail::Message { link, message } => self.input(id, Input::AgentMessage { link, message: *message }),
            Mail::Question { client, question, attempt, ask } => {
                let Some(process) = self.process_mut(id) else { return };
                let ticket = Ticket(process.next_ticket);
                process.next_ticket += 1;
                process.tickets.insert(ticket, Asker { client, question, attempt });
                let input = match *ask {
                    Wish::Propose { sequence, command } => {
                        let request = Some(RequestId { session: session_of(client), sequence, fingerprint: 0 });
                        Input::Propose { ticket, request, actor: None, command: Box::new(command) }
                    }
                    Wish::Look { name, stale: true } => {
                        process.tickets.remove(&ticket);
                        return self.tell_stale(id, Asker { client, question, attempt }, &name);
                    }
                    Wish::Read | Wish::Look { .. } => Input::Read { ticket },
                    Wish::Change(change) => Input::ChangeMembership { ticket, change },
                    Wish::Transfer(to) => Input::TransferLeader { ticket, to },
                };
                self.input(id, input);
            }
        }
    }

    fn nobody_home(&mut self, id: MemberId, mail: Mail) {
        match mail {
            Mail::Peer { from, .. } => self.unreachable(from, id, MS),
            Mail::Snapshot(shipment) => {
                let what = ToMember::SnapshotSent { peer: id, taken: false };
                self.after(MS, WorldEvent::Member { member: shipment.from, life: shipment.from_life, what });
            }
            Mail::Open { link } => {
                if let Some(session) = self.sessions.remove(&link) {
                    let what = ToNode::Refused { link, hint: None };
                    self.after(MS, WorldEvent::Node { node: session.node, life: session.agent_life, what });
                }
            }
            Mail::Question { client, question, attempt, .. } => {
                let answer = Box::new(Answered::NotLeader { hint: None });
                self.after(MS, WorldEvent::Client { client, what: ToClient::Answer { question, attempt, answer } });
            }
            Mail::Heartbeat { .. } | Mail::Message { .. } => {}
        }
    }

    pub(crate) fn unreachable(&mut self, from: MemberId, peer: MemberId, after: u64) {
        let Some(life) = self.members.get(&from).map(|member| member.life) else { return };
        self.after(after, WorldEvent::Member { member: from, life, what: ToMember::Unreachable { peer } });
    }

    fn synced(&mut self, id: MemberId, life: u32, group: u64, number: u64, planned: u64) {
        let now = self.now;
        let member = self.members.get_mut(&id).expect("it takes happenings");
        let due = member.disk.durable_at(planned);
        if due > now {
            let what = ToMember::Synced { group, number, planned: due };
            return self.at(due, WorldEvent::Member { member: id, life, what });
        }
        match member.disk.sync(group) {
            Ok(()) => self.input(id, Input::Persisted { number }),
            Err(error) => self.store_failed(id, &error),
        }
    }

    /// Stops the member after its first storage error. Its supervisor starts it on what the disk has kept.
    pub(crate) fn store_failed(&mut self, id: MemberId, error: &StoreError) {
        self.say_member(id, || format!("stops: {error}"));
        self.stop_member(id, false);
        self.supervise(id, SECOND);
    }

    /// Makes the supervisor start it again after `down`.
    pub(crate) fn supervise(&mut self, id: MemberId, down: u64) {
        let Some(member) = self.members.get(&id) else { return };
        let (life, powered) = (member.life, self.machines[&member.site].powered);
        if powered {
            self.after(down, WorldEvent::StartMember { member: id, life });
        }
    }

    pub(crate) fn process(&self, id: MemberId) -> Option<&MemberProcess> {
        self.members.get(&id)?.process.as_ref()
    }

    pub(crate) fn process_mut(&mut self, id: MemberId) -> Option<&mut MemberProcess> {
        self.members.get_mut(&id)?.process.as_mut()
    }

    pub(crate) fn input(&mut self, id: MemberId, input: Input) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let now = self.machines[&member.site].clock.lease(self.now);
        let life = member.life;
        let Some(process) = &mut member.process else { return };
        process.replica.handle(now, input);
        // The product gives it a turn every time. A turn without effect is skipped here.
        if process.turn_due || !process.replica.is_stirred() {
            return;
        }
        if self.turns_at_once && !self.in_a_turn {
            return self.turn(id);
        }
        process.turn_due = true;
        self.after(TURN_AFTER, WorldEvent::Member { member: id, life, what: ToMember::Turn });
    }

    /// Delivers an input without scheduling a turn, which the caller does.
    fn hand(&mut self, id: MemberId, input: Input) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let now = self.machines[&member.site].clock.lease(self.now);
        if let Some(process) = &mut member.process {
            process.replica.handle(now, input);
        }
    }
}

impl World {
    /// Returns the content of the disk with the longest log.
    pub fn longest_log(&mut self) -> Option<Reading> {
        let bodies = &mut self.bodies;
        let read = |member: &mut Member| Some(Reading { member: member.id, start: load(member, bodies).ok()? });
        self.members.values_mut().filter_map(read).max_by_key(|reading| reading.start.entries.len())
    }
}

/// Returns what a member's disk says that it is.
pub(crate) fn load(member: &mut Member, bodies: &mut Bodies) -> Result<Start, String> {
    let loaded = match member.disk.load() {
        Ok(Some(loaded)) => loaded,
        // The disk is empty under a known id. The member starts as if it were new, and the cluster must notice.
        Ok(None) => {
            member.disk.mem = record::MemDisk::create(member.identity);
            member.disk.mem.load().map_err(|error| error.to_string())?.ok_or("a store just made is not there")?
        }
        Err(error) => return Err(chain(&error)),
    };
    let state = match member.disk.snapshot().map_err(|error| chain(&error))? {
        Some((_, body)) => Some(bodies.read(&body)?),
        None => None,
    };
    Ok(Start { state, snapshot: loaded.snapshot, hard_state: loaded.hard_state, entries: loaded.entries })
}

/// Each client is one session for the whole run.
pub(crate) fn session_of(client: u32) -> SessionId {
    SessionId(u128::from(client) + 1)
}
