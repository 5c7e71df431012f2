//! Simulates clients: they ask, wait, follow hints, and repeat a request with the same id through another member. The
//! operator is one more client; `operator` has the steps that he works through.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::command::{ChangeOfSpec, Done, IntentOrder, SettingsChange};
use cluster::{
    Access, Address, AntiAffinity, Attachment, Command, ContainerId, ContainerSpec, Desired, FenceCause, HealthPolicy,
    MemberId, Name, NetworkPlan, NetworkRole, NodeId, OnQuorumLoss, Pool, Probe, ProbeKind, RequestId, Resources,
    Revision, Span,
};

use super::actions::{Ask, Care};
use super::clock::{MS, SECOND, SimTime};
use super::events::{Answered, Mail, ToClient, Wish, WorldEvent};
use super::histories::About;
use super::members::session_of;
use super::net::Site;
use super::programs::{FRAGILE_PORT, LATE_PORT, USUAL_PORT};
use super::random::Chance;
use super::transcript::{Line, Show};
use super::world::World;
use crate::history::History;

/// Time after which an unanswered question is asked again elsewhere.
const TIMEOUT: u64 = 2 * SECOND;
/// Time after which a question is given up. Its outcome is then unknown.
const GIVE_UP: u64 = 40 * SECOND;
const AGAIN: u64 = 100 * MS;
/// Pause before the next attempt if a member has named the leader.
const HINTED: u64 = 10 * MS;
/// Longest pause between two attempts. Each pause is twice the previous one. Otherwise a cluster without a leader for
/// half an hour would hear little but the same few questions.
const PATIENCE: u64 = SECOND;
/// Maximum number of open questions of one client. It then waits for answers.
const OPEN_MAX: usize = 16;

pub struct Client {
    pub number: u32,
    next_sequence: u64,
    next_question: u64,
    /// The member that it asks first.
    target: MemberId,
    open: BTreeMap<u64, Question>,
    /// Answered questions that may get another answer, and when they were asked.
    closed: BTreeMap<u64, (About, SimTime)>,
    /// Number of answered questions, and of those it gave up.
    pub answered: u64,
    pub given_up: u64,
    chance: Chance,
}

struct Question {
    wish: Wish,
    what: String,
    attempt: u32,
    since: SimTime,
    /// For reads: the revision that clients had been told of at the start.
    floor: Revision,
    /// The meaning of the question to the judge of histories.
    about: Option<About>,
}

/// The operator is the client after the last one.
impl Client {
    pub fn new(number: u32, seed: u64) -> Client {
        let mut chance = Chance::new(seed ^ (u64::from(number) << 32), "client");
        let target = MemberId(chance.within(1..=3));
        Client {
            number,
            next_sequence: 1,
            next_question: 1,
            target,
            open: BTreeMap::new(),
            closed: BTreeMap::new(),
            answered: 0,
            given_up: 0,
            chance,
        }
    }
}

impl Client {
    pub(crate) fn is_busy(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns the name of the container that an open question reads.
    pub(crate) fn looks_at(&self, question: u64) -> Option<Arc<str>> {
        match &self.open.get(&question)?.wish {
            Wish::Look { name, .. } => Some(name.clone()),
            _ => None,
        }
    }
}

impl World {
    // ── Clients ────────────────────────────────────────────────────────────────────────────────────────────────────

    /// Returns whether there was anything to ask, such as a name or a node that exists.
    pub(crate) fn ask(&mut self, client: u32, ask: &Ask) -> bool {
        if self.clients[client as usize].open.len() >= OPEN_MAX {
            return false;
        }
        let wish = match ask {
            Ask::Read => Wish::Read,
            Ask::Look { name, stale } => Wish::Look { name: name.clone(), stale: *stale },
            ask => match self.command_of(ask) {
                Some(command) => Wish::Propose { sequence: 0, command },
                None => return false,
            },
        };
        // The judge of histories knows a container by its first name.
        let about = |wish: &Wish| {
            ask.name().and_then(|name| About::of(client, name.trim_end_matches(super::operations::RENAMED), wish))
        };
        self.begin_question(client, wish, ask.to_string(), about);
        true
    }

    pub(crate) fn begin_wish(&mut self, client: u32, wish: Wish) {
        let what = format!("{wish:?}");
        self.begin_question(client, wish, what, |_| None);
    }

    /// `about` is what the question means to the judge of histories.
    pub(crate) fn begin_question(
        &mut self,
        client: u32,
        wish: Wish,
        what: String,
        about: impl FnOnce(&Wish) -> Option<About>,
    ) -> u64 {
        let (now, floor) = (self.now, self.checks.told());
        let members: Vec<MemberId> =
            self.members.values().filter(|m| m.retired.is_none() && self.is_current(m.id)).map(|m| m.id).collect();
        let asker = &mut self.clients[client as usize];
        let wish = match wish {
            Wish::Propose { command, .. } => {
                asker.next_sequence += 1;
                Wish::Propose { sequence: asker.next_sequence - 1, command }
            }
            wish => wish,
        };
        // Every member answers reads.
        if matches!(wish, Wish::Look { .. }) {
            asker.target = *asker.chance.pick(&members);
        }
        let question = asker.next_question;
        asker.next_question += 1;
        asker.open.insert(question, Question { about: about(&wish), wish, what, attempt: 0, since: now, floor });
        self.send_question(client, question);
        question
    }

    fn send_question(&mut self, client: u32, question: u64) {
        let asker = &mut self.clients[client as usize];
        let Some(open) = asker.open.get_mut(&question) else { return };
        open.attempt += 1;
        let (attempt, member) = (open.attempt, asker.target);
        let wish = Box::new(open.wish.clone());
        let there = self.member_site(member);
        self.toss(Site(0), there, wish, |ask| WorldEvent::Mail {
            member,
            mail: Mail::Question { client, question, attempt, ask },
        });
        self.after(TIMEOUT, WorldEvent::Client { client, what: ToClient::Timeout { question, attempt } });
    }

    pub(crate) fn client_event(&mut self, client: u32, what: ToClient) {
        let now = self.now;
        let members: Vec<MemberId> =
            self.members.values().filter(|m| m.retired.is_none() && self.is_current(m.id)).map(|m| m.id).collect();
        let asker = &mut self.clients[client as usize];
        match what {
            ToClient::Timeout { question, attempt } => {
                if asker.open.get(&question).is_some_and(|open| open.attempt == attempt) {
                    asker.target = *asker.chance.pick(&members);
                    self.ask_again(client, question, 0);
                }
            }
            ToClient::Again { question, attempt } => {
                if asker.open.get(&question).is_some_and(|open| open.attempt == attempt) {
                    self.send_question(client, question);
                }
            }
            ToClient::Answer { question, attempt, answer } => {
                let Some(open) = asker.open.get(&question) else {
                    return self.late_answer(client, question, &answer);
                };
                let outcome = matches!(&*answer, Answered::Applied { .. } | Answered::Seen { .. });
                if let Some(about) = open.about.as_ref().filter(|_| outcome) {
                    self.histories.ended(client, about, open.since, now, Some(&answer));
                    asker.closed.insert(question, (about.clone(), open.since));
                }
                // The answer counts for whichever attempt it came.
                match *answer {
                    Answered::Applied { revision, outcome } => {
                        let Wish::Propose { sequence, .. } = open.wish else { return };
                        let request = RequestId { session: session_of(client), sequence, fingerprint: 0 };
                        let text = match &outcome {
                            Ok(_) => format!("done at {revision}"),
                            Err(rejected) => format!("refused at {revision}: {rejected}"),
                        };
                        self.checks.answered(now, request, revision, &outcome);
                        self.finish(client, question, &text, Some(outcome.ok()));
                    }
                    Answered::State { revision } => {
                        let (floor, member) = (open.floor, asker.target);
                        self.checks.read(now, member, floor, revision);
                        self.finish(client, question, &format!("read at {revision}"), None);
                    }
                    Answered::Seen { revision, .. } => {
                        if let Wish::Look { stale: false, .. } = open.wish {
                            let (floor, member) = (open.floor, asker.target);
                            self.checks.read(now, member, floor, revision);
                        }
                        self.finish(client, question, &format!("seen at {revision}"), None);
                    }
                    Answered::Done => self.finish(client, question, "done", Some(Some(Done::Nothing))),
                    Answered::Refused(why) => self.finish(client, question, &format!("refused: {why}"), Some(None)),
                    _ if open.attempt != attempt => {}
                    Answered::NotLeader { hint } => {
                        asker.target =
                            hint.filter(|hint| members.contains(hint)).unwrap_or_else(|| *asker.chance.pick(&members));
                        self.ask_again(client, question, if hint.is_some() { HINTED } else { AGAIN });
                    }
                    Answered::Again => {
                        asker.target = *asker.chance.pick(&members);
                        self.ask_again(client, question, AGAIN);
                    }
                }
            }
        }
    }

    /// A late answer to a repeated request must agree with the first.
    fn late_answer(&mut self, client: u32, question: u64, answer: &Answered) {
        if let (Some((about, since)), Answered::Applied { .. }) =
            (self.clients[client as usize].closed.get(&question), answer)
        {
            self.histories.ended(client, about, *since, self.now, Some(answer));
        }
        if let Answered::Applied { revision, .. } = answer
            && *revision > self.checks.applied_revision()
        {
            let what = format!("client {client} is told of {revision}, which nobody has applied");
            self.checks.violate(self.now, "AckDurable", what);
        }
    }

    /// `after` is the first pause. Later ones are longer.
    fn ask_again(&mut self, client: u32, question: u64, after: u64) {
        let now = self.now;
        let asker = &mut self.clients[client as usize];
        let Some(open) = asker.open.get(&question) else { return };
        if now - open.since > GIVE_UP {
            if let Some(Question { about: Some(about), since, .. }) = asker.open.remove(&question) {
                self.histories.ended(client, &about, since, now, None);
            }
            asker.given_up += 1;
            return self.operator_heard(client, question, None);
        }
        let attempt = open.attempt;
        let after = (after << (attempt - 1).min(10)).min(PATIENCE);
        self.after(after, WorldEvent::Client { client, what: ToClient::Again { question, attempt } });
    }

    /// `outcome` is that of a change that was carried out.
    fn finish(&mut self, client: u32, question: u64, text: &str, outcome: Option<Option<Done>>) {
        let asker = &mut self.clients[client as usize];
        let Some(open) = asker.open.remove(&question) else { return };
        asker.answered += 1;
        if self.transcript.wants(Show::Clients) {
            let times = if open.attempt > 1 { format!(" (asked {} times)", open.attempt) } else { String::new() };
            self.note(Line { show: Show::Clients, text: format!("client {client}: {}: {text}{times}", open.what) });
        }
        self.operator_heard(client, question, outcome.flatten());
    }

    /// Ends the questions of a generation that is over. They will never be answered, and clients ask the next
    /// generation.
    pub(crate) fn close_books(&mut self) {
        let now = self.now;
        for client in &mut self.clients {
            for Question { about, since, .. } in std::mem::take(&mut client.open).into_values() {
                if let Some(about) = about {
                    self.histories.ended(client.number, &about, since, now, None);
                }
                client.given_up += 1;
            }
            client.closed.clear();
        }
        self.histories.close();
    }

    /// Returns what clients saw. Questions that are still open have no answer.
    pub(crate) fn take_history(&mut self) -> History {
        for client in &self.clients {
            for Question { about, since, .. } in client.open.values() {
                if let Some(about) = about {
                    self.histories.ended(client.number, about, *since, self.now, None);
                }
            }
        }
        std::mem::take(&mut self.histories).into_history()
    }

    /// Describes the questions that still wait for an answer.
    pub fn open_questions(&self) -> Vec<String> {
        let told = |client: &Client, it: &Question| {
            format!("client {} asks for the {}th time: {}", client.number, it.attempt, it.what)
        };
        self.clients.iter().flat_map(|client| client.open.values().map(move |it| told(client, it))).collect()
    }

    fn container(&self, name: &Arc<str>) -> Option<ContainerId> {
        self.newest.container_named(&Name::new(name).ok()?).map(|container| container.id)
    }

    fn node_at(&self, site: Site) -> Option<NodeId> {
        self.machines.get(&site)?.node
    }

    fn command_of(&self, ask: &Ask) -> Option<Command> {
        let intent = |site: &Site, intent| Some(Command::SetNodeIntent { node: self.node_at(*site)?, intent });
        let desired =
            |name: &Arc<str>, desired| Some(Command::SetDesired { container: self.container(name)?, desired });
        Some(match ask {
            Ask::Create { name, memory_mib, policy, preferred } => {
                let preferred = preferred.and_then(|site| self.node_at(site));
                let spec = Arc::new(spec(name, *memory_mib, *policy, preferred)?);
                Command::CreateContainer { spec, annotations: Arc::default(), desired: Desired::Running }
            }
            Ask::Start(name) => desired(name, Desired::Running)?,
            Ask::Stop(name) => desired(name, Desired::Stopped)?,
            Ask::Delete(name) => desired(name, Desired::Deleted)?,
            Ask::Restart(name) => Command::RestartContainer { container: self.container(name)? },
            Ask::Move { name, to } => {
                let target = match to {
                    Some(site) => Some(self.node_at(*site)?),
                    None => None,
                };
                Command::MoveContainer { container: self.container(name)?, target }
            }
            Ask::Annotate { name, key, value } => {
                let changes = BTreeMap::from([(key.to_string(), Some(value.to_string()))]);
                Command::AnnotateContainer { container: self.container(name)?, changes, if_revision: None }
            }
            Ask::SetPolicy { name, policy } => {
                Command::SetOnQuorumLoss { container: self.container(name)?, on_quorum_loss: *policy }
            }
            Ask::Care { name, care } => {
                let container = self.container(name)?;
                match care {
                    Care::Forgive => Command::ResetBudget { container },
                    Care::Hold => Command::Hold { container, reason: "repair".into() },
                    Care::Unhold => Command::Unhold { container },
                    Care::FailOver => Command::FailOver { container, target: None },
                }
            }
            // The judge of histories sees no `Apply`, so none may create a container that it follows.
            Ask::Apply { name, .. } if **name == *super::moves::MOVER && self.container(name).is_none() => return None,
            Ask::Apply { name, memory_mib, restart } => {
                let change = if *restart { ChangeOfSpec::ByRestart } else { ChangeOfSpec::AtNextStart };
                let spec = Arc::new(spec(name, *memory_mib, OnQuorumLoss::Stop, None)?);
                Command::ApplyContainer {
                    spec,
                    annotations: Arc::default(),
                    desired: Desired::Running,
                    change,
                    if_revision: None,
                }
            }
            Ask::Job { name, chore } => chore.command(self.container(name)?, name)?,
            Ask::Cordon(site) => intent(site, IntentOrder::Cordon)?,
            Ask::Uncordon(site) => intent(site, IntentOrder::Uncordon)?,
            Ask::Planned(planned) => self.planned_command(planned)?,
            Ask::Drain(site) => intent(site, IntentOrder::Drain)?,
            Ask::Maintain(site) => intent(site, IntentOrder::Maintenance)?,
            Ask::Return(site) => intent(site, IntentOrder::Return)?,
            Ask::Fence(site) => {
                let node = self.node_at(*site)?;
                let incarnation = self.newest.node(node)?.health.incarnation();
                let cause = FenceCause::Operator { reason: "it is to be replaced".into() };
                Command::BeginFencing { node, incarnation, cause }
            }
            Ask::SetRole(site, role) => Command::SetNodeRole { node: self.node_at(*site)?, role: *role },
            Ask::SetProfile(profile) => {
                let settings = Box::new(SettingsChange { terms: Some(profile.terms()), ..SettingsChange::default() });
                Command::UpdateSettings { settings }
            }
            Ask::PreferLive => {
                let settings = Box::new(SettingsChange { prefer_live: Some(true), ..SettingsChange::default() });
                Command::UpdateSettings { settings }
            }
            Ask::Rebalance => Command::Rebalance(cluster::RebalanceCommand::Begin { live_only: false }),
            Ask::AllowRebalancing => {
                let settings = Box::new(SettingsChange { rebalance_moves: Some(6), ..SettingsChange::default() });
                Command::UpdateSettings { settings }
            }
            Ask::ReleaseBrake => Command::ReleaseBrake,
            Ask::AddNetwork => lan()?,
            Ask::Externals(ask) => self.site_command(ask)?,
            Ask::AddService => super::services::add_service()?,
            Ask::Disk(about) => self.disk_command(about)?,
            Ask::Read | Ask::Look { .. } => return None,
        })
    }
}

/// Returns the probe that the name of a container stands for.
fn health(name: &str) -> HealthPolicy {
    let (port, every, grace, failures) = match name {
        "c-1" | "c-2" => (USUAL_PORT, 1, 0, 2),
        _ if name.starts_with("probed") => (USUAL_PORT, 1, 0, 2),
        _ if name.starts_with("replica") => (LATE_PORT, 5, 6, 100),
        _ if name.starts_with("fragile-restless") => (FRAGILE_PORT, 1, 0, 2),
        _ if name.starts_with("fragile") => (FRAGILE_PORT, 60, 0, 3),
        _ => return HealthPolicy::default(),
    };
    let probe = Probe { what: ProbeKind::Tcp { port }, every: Some(Span::seconds(every)), timeout: None };
    HealthPolicy { probes: [probe].into(), grace: Some(Span::seconds(grace)), failures: Some(failures) }
}

fn lan() -> Option<Command> {
    let address = |text: &str| text.parse().ok().map(Address);
    let pool = Pool { first: address("10.0.0.10")?, last: address("10.0.0.99")? };
    let access = Access {
        bridge: "br0".into(),
        gateway: None,
        pool,
        names: Default::default(),
        strict: false,
        dhcp: false,
        vlan: 0,
    };
    let plan = NetworkPlan { subnet: "10.0.0.0/24".parse().ok()?, mtu: None, role: NetworkRole::Public(access) };
    Some(Command::RegisterNetwork { name: Name::new("lan").ok()?, plan: Arc::new(plan) })
}

pub(crate) fn spec(
    name: &str,
    memory_mib: u64,
    policy: OnQuorumLoss,
    preferred: Option<NodeId>,
) -> Option<ContainerSpec> {
    let attachment =
        Attachment { network: Name::new("lan").ok()?, address: None, hardware: None, options: Default::default() };
    let pair = AntiAffinity { group: Name::new("pair").ok()?, strictly: false };
    let is_apart = name.starts_with("replica") || name.starts_with("c-") && name.ends_with(['2', '3', '5']);
    let media = cluster::FolderUse { folder: Name::new("media").ok()?, path: "/media".into(), read_only: true };
    // It leaves a node at its first failure.
    let budget = cluster::Budget { max: name.contains("restless").then_some(0), period: None };
    let (template, storage) = (Name::new("base").ok()?, Name::new("shared").ok()?);
    let resources = Resources { cpu_millis: 100, memory_bytes: memory_mib << 20 };
    Some(ContainerSpec {
        preferred_owners: preferred.map(|node| Arc::from([node])).into_iter().collect(),
        on_quorum_loss: policy,
        // A system has its files in an image.
        privileges: if policy == OnQuorumLoss::Pause { cluster::Privileges::System } else { Default::default() },
        stop_grace: Span::seconds(2),
        networks: if name.starts_with("lan-") { [attachment].into() } else { Arc::default() },
        services: super::services::parts_of(name),
        disks: super::disks::parts_of(name),
        health: health(name),
        apart: is_apart.then_some(pair).into_iter().collect(),
        possible_owners: preferred.filter(|_| name == "pinned").into_iter().collect(),
        folders: (name == "player").then_some(media).into_iter().collect(),
        restart: cluster::RestartPolicy { budget, ..Default::default() },
        ..ContainerSpec::new(Name::new(name).ok()?, template, storage, resources)
    })
}
