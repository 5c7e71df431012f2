//! Measures members and nodes for `quoratectl validate`. The leader asks all of them at the same time, for ten seconds.
//! `cluster::query::validation` judges what they answer.
#![expect(clippy::disallowed_methods, reason = "it compares the wall clocks of machines")]

use std::sync::Arc;
use std::time::Duration;

use cluster::planner::capacity;
use cluster::query::validation::{self, Check, ClockSample, Link};
use cluster::{Member, MemberId, Moment, Names as _, Node, Span, State, Storage, WallTime, addresses};
use futures_util::future::join_all;
use proto::convert::validation::checks;
use proto::v1::validation_service_server::ValidationService;
use proto::wire::agent_task::What;
use proto::wire::peers_client::PeersClient;
use proto::wire::task_report::Report;
use proto::wire::{self, ConnectionFault};
use proto::{Problem, is_unknown_method, methods, v1};
use tokio::sync::Semaphore;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout, timeout_at};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::peer::measured;
use super::storages;
use crate::agents::tasks;
use crate::clock;
use crate::member::ActiveMember;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Repeat};

/// Time for which clocks are watched.
const WATCHED: Duration = Duration::from_secs(10);
/// Time that is kept of a caller's deadline.
const MARGIN: Duration = Duration::from_secs(1);
/// Shortest interval between two questions to one machine.
const PACE: Duration = Duration::from_millis(100);
/// Interval between questions to all machines together. Answers pass the threads that also carry heartbeats.
const PACE_OF_ALL: Duration = Duration::from_millis(1);
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// Number of nodes that check their disks, connections and storages at the same time.
const NODES_AT_ONCE: usize = 64;
/// Size of the message that needs packets of full size.
const PADDING: usize = 32 << 10;

const TOO_LATE: &str = "there was no time left for it";
const MORE_TIME: &str = "repeat with a longer --timeout";

#[derive(Clone)]
pub struct ValidationApi(pub Gateway);

#[tonic::async_trait]
impl ValidationService for ValidationApi {
    async fn validate(&self, call: Request<v1::ValidateRequest>) -> Result<Response<v1::ValidateReply>, Status> {
        let context = CallContext::of(&call);
        let examined = |active: Arc<ActiveMember>, _| {
            let (gateway, context) = (self.0.clone(), context.clone());
            async move {
                let state = active.handle.read().await?;
                let until = (Instant::now() + WATCHED).min(context.deadline - MARGIN);
                let asked = state.members().count() + state.nodes().count();
                let pace = PACE.max(PACE_OF_ALL * asked as u32).min(WATCHED / 3);
                let us = state.member_name(active.handle.id);
                let places = Semaphore::new(NODES_AT_ONCE);
                let examination = Examination { gateway, active, context, state, us, until, pace, places };
                examination.run().await
            }
        };
        let path = methods::validation::VALIDATE;
        self.0.on_leader(context.clone(), path, Repeat::Reads, call.into_inner(), examined).await
    }
}

struct Examination {
    gateway: Gateway,
    active: Arc<ActiveMember>,
    context: CallContext,
    state: State,
    /// Name of this member.
    us: String,
    until: Instant,
    pace: Duration,
    places: Semaphore,
}

/// A machine whose clocks are read.
enum Machine<'a> {
    Node(&'a Node),
    Member(MemberId, PeersClient<Channel>),
}

/// Reason why nothing was measured, and what to do.
type Why = (String, &'static str);

impl Examination {
    async fn run(&self) -> Result<v1::ValidateReply, Failure> {
        let state = &self.state;
        let (mut members, mut nodes) = (Vec::new(), Vec::new());
        for member in state.members() {
            members.push(self.member(member));
        }
        for node in state.nodes() {
            nodes.push(self.node(node));
        }
        let copy = state.clone();
        let rehearsed = tokio::task::spawn_blocking(move || capacity(&copy));
        let (members, nodes, rehearsed) = tokio::join!(join_all(members), join_all(nodes), rehearsed);
        let mut found = vec![validation::voters(state.membership())];
        found.extend(rehearsed.iter().map(cluster::planner::spare_room));
        let mut versions = Vec::new();
        for (member, (version, checks)) in state.members().zip(members) {
            versions.extend(version.map(|version| (member.name.as_str(), version)));
            found.extend(checks);
        }
        versions
            .extend(state.nodes().filter_map(|node| Some((node.name.as_str(), state.agent_version(node)?.to_owned()))));
        found.push(validation::versions(versions.iter().map(|(name, version)| (*name, version.as_str()))));
        found.extend(validation::platforms(state));
        found.extend(validation::templates(state));
        found.extend(validation::services(state));
        found.extend(validation::disks(state));
        found.extend(state.storages().flat_map(|storage| validation::shared_storage(state, storage)));
        found.extend(nodes.into_iter().flatten());
        // A member that no longer leads has lost its connections to agents, so that half of the answers are missing.
        if !self.active.handle.view().leads {
            return Err(Failure::Moved);
        }
        Ok(v1::ValidateReply { checks: checks(found), revision: state.revision().0 })
    }

    /// Returns the version of a member and what was found there.
    async fn member(&self, member: &Member) -> (Option<String>, Vec<Check>) {
        let name = member.name.as_str();
        let disk = |found: &wire::MemberMeasured| validation::sync(name, Span(found.sync_ns), found.syncs as usize);
        if member.id == self.active.handle.id {
            return (Some(env!("CARGO_PKG_VERSION").to_owned()), vec![disk(&measured(&self.active))]);
        }
        let between = format!("{} to {name}", self.us);
        let (version, api) = self.public_port(member).await;
        let mut checks = vec![validation::connection(&between, &member.api_address, &api)];
        let mut working = None;
        for address in addresses(&member.peer_address) {
            let (link, found) = self.peer_port(member.id, address).await;
            checks.push(validation::connection(&between, address, &link));
            working = working.or(found.map(|found| (address, found)));
        }
        let Some((address, found)) = working else { return (version, checks) };
        checks.push(disk(&found));
        let Ok(channel) = self.gateway.connection(address) else { return (version, checks) };
        checks.extend(self.clocks(name, &Machine::Member(member.id, PeersClient::new(channel))).await);
        (version, checks)
    }

    fn question(&self, to: MemberId, padding: usize) -> wire::MeasureMember {
        let hello = self.active.credentials.hello(Default::default(), Some(&self.state), Some(to));
        wire::MeasureMember { hello: Some(hello), padding: vec![0; padding].into() }
    }

    async fn public_port(&self, member: &Member) -> (Option<String>, Link) {
        let asked = async {
            let channel = self.gateway.channel(&member.api_address).map_err(|problem| problem.message.to_string())?;
            let path = methods::cluster::STATUS;
            let answer = self.context.unary::<_, v1::StatusReply>(channel, path, &v1::StatusRequest {}).await;
            answer.map(|answer| answer.into_inner().version).map_err(|status| status.message().to_owned())
        };
        let began = clock::lease_clock();
        match timeout(ANSWERS_WITHIN, asked).await {
            Ok(Ok(version)) => (Some(version), Link::Works(clock::lease_clock().since(began))),
            Ok(Err(why)) => (None, Link::Closed(why)),
            Err(_) => (None, Link::Closed("no answer in time".to_owned())),
        }
    }

    /// Sends a small message to the port for members and agents, then a large one.
    async fn peer_port(&self, to: MemberId, address: &str) -> (Link, Option<wire::MemberMeasured>) {
        let mut client = match self.gateway.connection(address) {
            Ok(channel) => PeersClient::new(channel),
            Err(problem) => return (Link::Closed(problem.message.to_string()), None),
        };
        let (mut took, mut found) = (Span::ZERO, None);
        for size in [0, PADDING] {
            let began = clock::lease_clock();
            match timeout(ANSWERS_WITHIN, client.measure(self.question(to, size))).await {
                Ok(Ok(answer)) => {
                    took = clock::lease_clock().since(began);
                    found = Some(answer.into_inner());
                }
                Ok(Err(status)) if is_unknown_method(&status) => return (Link::TooOld, None),
                Ok(Err(status)) => return (Link::Closed(status.message().to_owned()), None),
                Err(_) if size > 0 => return (Link::LargeLost, found),
                Err(_) => return (Link::Closed("no answer in time".to_owned()), None),
            }
        }
        (Link::Works(took), found)
    }

    async fn node(&self, node: &Node) -> Vec<Check> {
        let name = node.name.as_str();
        if node.up().is_none() {
            return vec![validation::absent_node(name, &node.health.to_string())];
        }
        let mut checks = Vec::new();
        if let Some(facts) = &node.facts {
            checks.push(validation::node_class(&self.state, node, |node| self.active.handle.has_power_switch(node)));
            checks.push(validation::runtimes(name, &facts.runtimes, &facts.runtimes_refused));
        }
        let asked = Machine::Node(node);
        let (clocks, machine) = tokio::join!(self.clocks(name, &asked), timeout_at(self.until, self.machine(node)));
        checks.extend(clocks);
        checks.extend(machine.unwrap_or_else(|_| vec![validation::unmeasured("machine", name, TOO_LATE, MORE_TIME)]));
        checks
    }

    /// Checks disk, address, connections and storages of a node.
    async fn machine(&self, node: &Node) -> Vec<Check> {
        let _place = self.places.acquire().await;
        let name = node.name.as_str();
        let addresses: Vec<(&str, &str)> = self
            .state
            .members()
            .flat_map(|it| addresses(&it.peer_address).map(|address| (it.name.as_str(), address)))
            .collect();
        let asked =
            wire::CheckMachine { members: addresses.iter().map(|(_, address)| (*address).to_owned()).collect() };
        let mut checks = match self.ask(node, What::CheckMachine(asked)).await {
            Ok(Report::Machine(found)) => judged(name, &addresses, found),
            Ok(_) => Vec::new(),
            Err((why, remedy)) => vec![validation::unmeasured("machine", name, &why, remedy)],
        };
        for storage in self.state.storages() {
            checks.push(self.storage(node, storage).await);
        }
        checks
    }

    async fn storage(&self, node: &Node, storage: &Storage) -> Check {
        let subject = format!("{} on {}", storage.name, node.name);
        let known = self.state.node_report(node.id).and_then(|kept| kept.report.storages.get(&storage.name));
        match storages::fault_on(&self.active, node, storage).await {
            None => {
                validation::unmeasured("storage", &subject, "no answer in time", "check whether it hangs on that node")
            }
            // Nodes differ in the storages of their own.
            Some(fault) if !fault.is_empty() && storage.kind.is_local() => {
                validation::unmeasured("storage", &subject, &fault, "repair it if containers of this node need it")
            }
            Some(fault) if !fault.is_empty() => validation::storage(&subject, Err(&fault)),
            Some(_) => validation::storage(&subject, Ok(known.map_or(Span::ZERO, |known| known.latency))),
        }
    }

    /// Gives a task to a node and waits for its result.
    async fn ask(&self, node: &Node, what: What) -> Result<Report, Why> {
        let too_old = || ("its agent does not know this check".to_owned(), "upgrade the agent");
        let refused = |problem: Problem| match &*problem.reason {
            "agent-too-old" => too_old(),
            _ => (problem.message.to_string(), "restart its agent, and read its log"),
        };
        let mut awaited = tasks::ask_one(&self.active, node, what).await.map_err(refused)?;
        match awaited.next().await {
            Some(Report::Failed(failed)) if failed.reason == "unknown-errand" => Err(too_old()),
            Some(Report::Failed(failed)) => Err((failed.text, "")),
            Some(report) => Ok(report),
            None => Err(silent()),
        }
    }

    /// Reads the clocks of a machine again and again until the time is up, and judges them.
    async fn clocks(&self, name: &str, machine: &Machine<'_>) -> Vec<Check> {
        let mut samples = Vec::new();
        let mut ticks = interval_at(Instant::now(), self.pace);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while Instant::now() < self.until {
            ticks.tick().await;
            let asked = clock::lease_clock();
            match timeout(ANSWERS_WITHIN, self.read_clocks(machine)).await.unwrap_or_else(|_| Err(silent())) {
                Ok(read) => samples.push(sample(asked, &read)),
                Err((why, remedy)) if samples.is_empty() => {
                    return vec![validation::unmeasured("clock-rate", name, &why, remedy)];
                }
                Err(_) => break,
            }
        }
        validation::clocks(name, &self.us, &samples)
    }

    async fn read_clocks(&self, machine: &Machine<'_>) -> Result<wire::ClocksRead, Why> {
        match machine {
            Machine::Node(node) => match self.ask(node, What::ReadClocks(wire::Nothing {})).await? {
                Report::Clocks(read) => Ok(read),
                _ => Err(silent()),
            },
            Machine::Member(member, client) => {
                let answer = client.clone().measure(self.question(*member, 0)).await;
                answer.map_err(|status| (status.message().to_owned(), ""))?.into_inner().clocks.ok_or_else(silent)
            }
        }
    }
}

fn silent() -> Why {
    ("no answer in time".to_owned(), "")
}

fn sample(asked: Moment, read: &wire::ClocksRead) -> ClockSample {
    ClockSample {
        asked,
        answered: clock::lease_clock(),
        wall: clock::wall(),
        their_clock: Moment(read.lease_clock_ns),
        their_wall: WallTime(read.wall_unix_ms.unsigned_abs()),
    }
}

/// Judges what a node found on its own machine. `addresses` are the members and addresses that it was asked to try.
fn judged(name: &str, addresses: &[(&str, &str)], found: wire::MachineChecked) -> Vec<Check> {
    let mut checks = vec![match &*found.sync_fault {
        "" => validation::sync(name, Span(found.sync_ns), found.syncs as usize),
        fault => validation::unwritable(name, fault),
    }];
    for ((member, address), found) in addresses.iter().zip(&found.connections) {
        let link = match found.fault() {
            ConnectionFault::Unspecified => Link::Works(Span(found.round_trip_ns)),
            ConnectionFault::Closed => Link::Closed(found.text.clone()),
            ConnectionFault::LargeLost => Link::LargeLost,
            ConnectionFault::Unknown => Link::TooOld,
        };
        checks.push(validation::connection(&format!("{name} to {member}"), address, &link));
    }
    let conflicts: Vec<_> = found.conflicts.into_iter().map(|it| (it.address, it.hardware)).collect();
    checks.push(validation::address_conflict(name, &conflicts));
    checks.extend(found.has_lxcfs.map(|is_installed| validation::lxcfs(name, is_installed)));
    checks
}
