//! The planner with nodes that load their tables late and in any order, and clients with open connections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::agent::{Routing, WantedService};
use crate::command::ServiceCommand;
use crate::query::services::{is_draining, wanted_services};
use crate::test_cluster::{TestCluster, facts, name, spec};
use crate::*;

/// A cluster of three nodes with the service `web`.
struct Fixture {
    story: TestCluster,
    /// The orders that each node has carried out.
    loaded: BTreeMap<NodeId, WantedService>,
    held: BTreeMap<ContainerId, HeldBuckets>,
    /// Open connections: bucket and member.
    open: Vec<(usize, ContainerId)>,
    /// Members that do not listen.
    deaf: BTreeSet<ContainerId>,
}

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn lan(address: Option<&str>) -> Attachment {
    Attachment {
        network: name("lan"),
        address: address.map(|text| Address(text.parse().expect("an address"))),
        hardware: None,
        options: Default::default(),
    }
}

fn rule(first: u16, last: u16, mode: RuleMode) -> PortRule {
    PortRule { protocol: Protocol::Tcp, first, last, mode, affinity: Affinity::Connection }
}

fn service_spec(rules: &[PortRule]) -> Arc<ServiceSpec> {
    Arc::new(ServiceSpec { addresses: vec![lan(None)], rules: rules.to_vec(), drain: ServiceSpec::DRAIN })
}

fn web(command: ServiceCommand) -> Command {
    Command::Service { service: name("web"), command }
}

fn member_spec(called: &str, node: NodeId) -> ContainerSpec {
    let (networks, services) = ([lan(None)].into(), [MemberOf::new(name("web"))].into());
    let resources = Resources { cpu_millis: 10, memory_bytes: 64 << 20 };
    ContainerSpec { networks, services, resources, preferred_owners: [[node].into()].into(), ..spec(called) }
}

impl Fixture {
    fn new(mode: RuleMode) -> Fixture {
        let mut story = TestCluster::bare();
        let subnet: Subnet = "10.0.0.0/24".parse().expect("a subnet");
        let access = Access {
            bridge: "br0".into(),
            gateway: None,
            pool: subnet.hosts().expect("room"),
            names: NameService::default(),
            strict: false,
            dhcp: false,
            vlan: 0,
        };
        let plan = Arc::new(NetworkPlan { subnet, mtu: None, role: NetworkRole::Public(access) });
        story.done(Command::RegisterNetwork { name: name("lan"), plan });
        for _ in NODES {
            let node = story.node(Role::Active, 8);
            let facts = NodeFacts { runtimes: ["crun".into()].into(), ..facts(8) };
            story.register(node, u128::from(node.0), true, facts).expect("it runs nothing");
            let networks = Arc::new([(name("lan"), "".into())].into());
            let report = Arc::new(NodeReport { networks, feature_level: level::BALANCE, ..NodeReport::default() });
            story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
        }
        story.done(web(ServiceCommand::Create(service_spec(&[rule(80, 80, mode)]))));
        Fixture { story, loaded: BTreeMap::new(), held: BTreeMap::new(), open: Vec::new(), deaf: BTreeSet::new() }
    }

    /// Starts one member on each node.
    fn with_members(mode: RuleMode) -> (Fixture, [ContainerId; 3]) {
        let mut fixture = Fixture::new(mode);
        let members = NODES.map(|node| fixture.story.run(member_spec(&format!("web-{}", node.0), node)));
        fixture.settle();
        (fixture, members)
    }

    fn service(&self) -> &Service {
        self.story.state.service(&name("web")).expect("it was created")
    }

    fn director(&self) -> Option<NodeId> {
        self.service().addresses[0].director.map(|director| director.node)
    }

    fn owned(&self, member: ContainerId) -> usize {
        let table = &self.service().table;
        table.backend(member, self.story.container(member).epoch).map_or(0, |(place, _)| table.owned(place))
    }

    fn set(&mut self, container: ContainerId, weight: Option<u8>, rank: Option<u8>, out: Option<bool>) {
        self.story.done(web(ServiceCommand::SetMember { container, weight, rank, out, may_join: false }));
    }

    /// `node` carries out its newest orders, and reports as an agent does.
    fn load(&mut self, node: NodeId) {
        let incarnation = self.story.incarnation(node);
        let mut finding = ServiceFinding { incarnation, ..ServiceFinding::default() };
        self.loaded.remove(&node);
        if let Some(wanted) = wanted_services(&self.story.state, node, incarnation).pop() {
            let directing = wanted.addresses[0].term.zip(wanted.directing.as_ref());
            finding.directors.extend(directing.map(|(term, it)| DirectorFinding {
                place: 0,
                term,
                version: it.version,
                fault: None,
            }));
            for member in &wanted.members {
                let (container, routing) = (member.container, wanted.passing.as_ref().expect("members have a table"));
                if wanted.settled {
                    let is_old = |bucket: &usize| at(routing, routing.buckets[*bucket].earlier) == Some(container);
                    let own = self.open.iter().filter(|(_, to)| *to == container).map(|(bucket, _)| *bucket);
                    let buckets = own.filter(is_old).map(|bucket| bucket as u16).collect::<BTreeSet<_>>();
                    self.held.insert(
                        container,
                        HeldBuckets { version: routing.version, buckets: buckets.into_iter().collect() },
                    );
                }
                let (fault, held) =
                    (self.deaf.contains(&container).then(|| "refused".into()), self.held.get(&container).cloned());
                finding.members.push(MemberFinding {
                    container,
                    epoch: member.epoch,
                    version: routing.version,
                    fault,
                    held,
                });
            }
            self.loaded.insert(node, wanted);
        }
        self.story.done(web(ServiceCommand::Report { node, finding: Arc::new(finding) }));
    }

    /// Plans, and lets the nodes that are heard follow, until nothing changes.
    fn settle(&mut self) {
        for _ in 0..8 {
            self.story.plan();
            for node in NODES {
                if !self.story.suspects.contains(&node) {
                    self.load(node);
                }
            }
            self.assert_connections_go_on();
        }
        assert_eq!(self.story.plan(), 0, "it has come to rest");
    }

    /// Returns the member to which the director passes the packets of `bucket`, and whether it takes new connections.
    fn first_hop(&self, bucket: usize) -> Option<(ContainerId, bool)> {
        let routing = self.loaded.get(&self.director()?)?.directing.as_ref()?;
        let Bucket { owner, earlier } = routing.buckets[bucket];
        Some((at(routing, owner.or(earlier))?, owner.is_some()))
    }

    fn connect(&mut self, bucket: usize) {
        self.open.extend(self.first_hop(bucket).filter(|(_, is_open)| *is_open).map(|(member, _)| (bucket, member)));
    }

    /// Each connection reaches its member at once, or by way of one other.
    fn assert_connections_go_on(&self) {
        for (bucket, member) in &self.open {
            let Some((first, _)) = self.first_hop(*bucket) else { continue };
            let routing = self.story.on(first).and_then(|node| self.loaded.get(&node)?.passing.as_ref());
            let pair = routing
                .map(|it| [it.buckets[*bucket].owner, it.buckets[*bucket].earlier].map(|backend| at(it, backend)));
            let is_passed_on = pair.is_some_and(|pair| pair.contains(&Some(first)) && pair.contains(&Some(*member)));
            assert!(first == *member || is_passed_on, "{first} resets a connection of {member} in bucket {bucket}");
            let home = self.story.on(*member).and_then(|node| self.loaded.get(&node));
            assert!(
                home.is_some_and(|it| it.members.iter().any(|it| it.container == *member)),
                "{member} has lost the address"
            );
        }
    }

    fn is_draining(&self, member: ContainerId) -> bool {
        is_draining(&self.story.state, self.story.container(member))
    }
}

fn at(routing: &Routing, backend: Option<u8>) -> Option<ContainerId> {
    Some(routing.backends[usize::from(backend?)].container)
}

#[test]
fn no_connection_is_reset_in_whatever_order_nodes_load_their_tables() {
    for seed in 1..=6_u64 {
        let (mut fixture, members) = Fixture::with_members(RuleMode::Spread);
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut below = |limit: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % limit
        };
        for _ in 0..150 {
            let member = members[below(3)];
            match below(10) {
                0 => fixture.set(member, Some(1 + below(100) as u8), None, None),
                // One member at a time is out.
                1 => members.into_iter().for_each(|it| fixture.set(it, None, None, Some(it == member))),
                2 => fixture.open.retain(|_| below(4) == 0),
                3..=5 => drop(fixture.story.plan()),
                _ => fixture.load(NODES[below(3)]),
            }
            (0..20).for_each(|_| fixture.connect(below(BUCKETS)));
            fixture.assert_connections_go_on();
        }
        fixture.open.clear();
        members.into_iter().for_each(|member| fixture.set(member, Some(50), None, Some(false)));
        fixture.settle();
        assert!(members.iter().all(|member| fixture.owned(*member) >= 341), "seed {seed}");
        assert!(fixture.service().table.buckets.iter().all(|bucket| bucket.earlier.is_none()), "seed {seed}");
    }
}

#[test]
fn a_stop_waits_for_connections_until_they_end_or_the_drain_time_is_over() {
    let (mut fixture, members) = Fixture::with_members(RuleMode::Spread);
    (0..BUCKETS).for_each(|bucket| fixture.connect(bucket));
    fixture.story.done(Command::RestartContainer { container: members[0] });
    fixture.settle();
    assert!(fixture.is_draining(members[0]) && fixture.owned(members[0]) == 0);
    fixture.open.retain(|(_, member)| *member != members[0]);
    fixture.settle();
    assert!(!fixture.is_draining(members[0]));

    fixture.story.done(Command::RestartContainer { container: members[1] });
    fixture.settle();
    fixture.story.pass(Span::seconds(59));
    fixture.settle();
    assert!(fixture.is_draining(members[1]));
    fixture.story.pass(Span::seconds(1));
    fixture.settle();
    assert!(!fixture.is_draining(members[1]));

    fixture.open.retain(|(_, member)| *member == members[2]);
    fixture.story.done(Command::RestartContainer { container: members[2] });
    fixture.settle();
    assert!(!fixture.is_draining(members[2]), "the last member has nobody to wait for");
}

#[test]
fn a_machine_that_shuts_down_waits_five_seconds_for_connections() {
    let (mut fixture, [member, ..]) = Fixture::with_members(RuleMode::Spread);
    (0..BUCKETS).for_each(|bucket| fixture.connect(bucket));
    let node = fixture.story.on(member).expect("it runs");
    fixture.story.done(Command::RestartContainer { container: member });
    fixture.story.done(Command::Work(crate::command::WorkCommand::DrainForShutdown { node }));
    for (seconds, waits) in [(0, true), (4, true), (1, false)] {
        fixture.story.pass(Span::seconds(seconds));
        fixture.settle();
        assert_eq!(fixture.is_draining(member), waits);
    }
}

#[test]
fn a_member_that_has_left_keeps_the_address_until_an_operator_ends_its_drain() {
    let (mut fixture, [container, ..]) = Fixture::with_members(RuleMode::Spread);
    (0..BUCKETS).for_each(|bucket| fixture.connect(bucket));
    assert_eq!(fixture.story.refused(web(ServiceCommand::EndDrain { container })).code(), "wrong-state");
    fixture.story.done(web(ServiceCommand::RemoveMember { container }));
    fixture.settle();
    assert_eq!(fixture.service().table.backends.len(), 3);
    fixture.story.done(web(ServiceCommand::EndDrain { container }));
    fixture.open.clear();
    fixture.story.plan();
    assert_eq!(fixture.service().table.backends.len(), 2);
}

#[test]
fn the_address_moves_when_a_majority_suspects_its_node_and_members_there_keep_their_connections() {
    let (mut fixture, members) = Fixture::with_members(RuleMode::Spread);
    (0..BUCKETS).for_each(|bucket| fixture.connect(bucket));
    assert_eq!(fixture.director(), Some(NODES[0]));
    fixture.story.suspects.insert(NODES[0]);
    fixture.settle();
    assert_eq!(
        (fixture.director(), fixture.owned(members[0])),
        (Some(NODES[0]), 342),
        "the leader alone moves nothing"
    );
    fixture.story.unheard.insert(NODES[0]);
    fixture.settle();
    assert_eq!((fixture.director(), fixture.owned(members[0])), (Some(NODES[1]), 0));
    fixture.story.suspects.clear();
    fixture.settle();
    assert_eq!(fixture.owned(members[0]), 0, "it must be heard for a while first");
    fixture.story.unheard.clear();
    fixture.settle();
    assert_eq!((fixture.director(), fixture.owned(members[0]) / 10), (Some(NODES[1]), 34));
}

#[test]
fn a_node_that_confirms_no_table_delays_it_for_three_seconds() {
    let (mut fixture, members) = Fixture::with_members(RuleMode::Spread);
    fixture.set(members[0], None, None, Some(true));
    let others_follow = |fixture: &mut Fixture| {
        for _ in 0..3 {
            fixture.story.plan();
            NODES[..2].iter().for_each(|node| fixture.load(*node));
        }
    };
    others_follow(&mut fixture);
    assert_ne!(fixture.owned(members[0]), 0);
    fixture.story.pass(Span::seconds(3));
    others_follow(&mut fixture);
    assert_eq!(members.map(|member| fixture.owned(member)), [0, BUCKETS, 0]);
}

#[test]
fn the_ready_member_of_lowest_rank_is_first_and_stays_if_every_check_fails() {
    let (mut fixture, members) = Fixture::with_members(RuleMode::First);
    let first = |fixture: &mut Fixture| {
        fixture.settle();
        fixture.first_hop(FIRST_BUCKET).map(|(member, _)| member)
    };
    fixture.set(members[2], None, Some(1), None);
    fixture.set(members[1], None, Some(2), None);
    assert_eq!(first(&mut fixture), Some(members[2]));
    fixture.connect(FIRST_BUCKET);
    fixture.deaf.insert(members[2]);
    assert_eq!(first(&mut fixture), Some(members[1]));
    fixture.deaf.extend(members);
    assert_eq!(first(&mut fixture), Some(members[1]));
}

#[test]
fn refusals_say_what_is_wrong() {
    let (mut fixture, _) = Fixture::with_members(RuleMode::Spread);
    let create = |spec| Command::CreateContainer {
        spec: Arc::new(spec),
        annotations: Arc::default(),
        desired: Desired::Stopped,
    };
    let rules = |rules: &[(u16, u16)]| {
        let rules: Vec<_> = rules.iter().map(|(first, last)| rule(*first, *last, RuleMode::Spread)).collect();
        web(ServiceCommand::Apply(service_spec(&rules)))
    };
    let taken = ServiceSpec { addresses: vec![lan(Some("10.0.0.2"))], ..ServiceSpec::clone(&fixture.service().spec) };
    let other = member_spec("other", NODES[0]);
    for (command, says) in [
        (rules(&[(400, 500), (443, 443)]), "rules: 443/tcp is in two rules"),
        (rules(&[(90, 80)]), "rules: the range 90-80 must begin with its lower port"),
        (rules(&[]), "rules: a service has 1 to 16 rules, not 0"),
        (web(ServiceCommand::Apply(Arc::new(taken.clone()))), "never change"),
        (
            Command::Service { service: name("db"), command: ServiceCommand::Create(Arc::new(taken)) },
            "in use by container web-1",
        ),
        (web(ServiceCommand::Remove), "service web is in use by container web-1"),
        (create(ContainerSpec { networks: [].into(), ..other.clone() }), "create it with --network lan"),
        (create(ContainerSpec { networks: [lan(Some("10.0.0.1"))].into(), ..other.clone() }), "in use by service web"),
    ] {
        let said = fixture.story.refused(command).to_string();
        assert!(said.contains(says), "{said}");
    }
    for number in 3..SERVICE_MEMBERS_MAX {
        fixture.story.done(create(member_spec(&format!("more-{number}"), NODES[0])));
    }
    assert!(fixture.story.refused(create(other)).to_string().contains("web has 64 members"));
}

#[test]
fn clone_of_a_member_is_no_member() {
    let mut story = Fixture::new(RuleMode::Spread).story;
    let source = story.run(member_spec("web-1", NODES[0]));
    story.done(Command::SetDesired { container: source, desired: Desired::Stopped });
    story.close(source, End::Stopped);
    story.done(Command::CloneContainer { source, snapshot: None, name: name("trial") });
    assert_eq!(story.state.service_members(&name("web")).map(|it| it.id).collect::<Vec<_>>(), [source]);
}

#[test]
fn node_that_drops_the_test_frame_is_the_last_resort_of_an_address() {
    let (mut fixture, _) = Fixture::with_members(RuleMode::Spread);
    let firewall = |fixture: &mut Fixture, node, passes: bool| {
        let fault = if passes { "" } else { "its firewall drops a test frame" };
        let report = Arc::new(NodeReport {
            networks: Arc::new([(name("lan"), fault.into())].into()),
            test_frames: Arc::new([(name("lan"), passes)].into()),
            feature_level: level::SITE,
            ..NodeReport::default()
        });
        fixture.story.done(Command::ReportNode { node, incarnation: fixture.story.incarnation(node), report });
    };
    let first = fixture.director().expect("it has one");
    NODES.into_iter().for_each(|node| firewall(&mut fixture, node, false));
    fixture.settle();
    assert_eq!(fixture.director(), Some(first));

    fixture.story.lose(first);
    fixture.story.plan();
    let second = fixture.director().expect("another node takes it");
    let third = NODES.into_iter().find(|node| ![first, second].contains(node)).expect("there are three");
    firewall(&mut fixture, third, true);
    fixture.story.plan();
    assert_eq!(fixture.director(), Some(third));
}
