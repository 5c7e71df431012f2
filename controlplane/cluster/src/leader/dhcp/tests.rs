//! Tests of the life of a lease, and of the interfaces that have one.

use std::sync::Arc;

use crate::leader::tests::Seen;

use crate::leader::{Failure, LeasePurpose, LeaseRequest, Loops, Order, Reply, Task};
use crate::test_cluster::*;
use crate::*;

const LENGTH: Span = Span::seconds(800);

fn host(last: u8) -> Address {
    Address([10, 0, 0, last].into())
}

fn network(called: &str, subnet: &str, bridge: &str, gateway: &str) -> Command {
    let (subnet, names): (Subnet, _) = (subnet.parse().expect("a subnet"), NameService::default());
    let (gateway, dhcp) = (gateway.parse().ok().map(Address), called == "lan");
    let access = Access { bridge: bridge.into(), gateway, pool: subnet.usable(), names, strict: false, vlan: 0, dhcp };
    let plan = Arc::new(NetworkPlan { subnet, mtu: None, role: NetworkRole::Public(access) });
    Command::RegisterNetwork { name: name(called), plan }
}

/// Returns the spec of `web` in these networks, each with the name of its interface.
fn attached(networks: &[(&str, &str)]) -> ContainerSpec {
    let attachment = |(network, interface): &(&str, &str)| {
        let options = LinkOptions { interface: (*interface).into(), ..LinkOptions::default() };
        Attachment { network: name(network), address: None, hardware: None, options }
    };
    ContainerSpec { networks: networks.iter().map(attachment).collect(), ..spec("web") }
}

/// A cluster in which `web` runs with a lease.
struct Office {
    story: TestCluster,
    loops: Loops,
    web: ContainerId,
}

impl Office {
    fn new() -> Office {
        let mut story = TestCluster::bare();

        let node = story.node(Role::Active, 8);
        story.lose(node);
        story
            .register(node, 101, false, NodeFacts { runtimes: ["crun".into()].into(), ..facts(8) })
            .expect("it registers");
        story.done(network("lan", "10.0.0.0/24", "br0", "10.0.0.1"));
        story.done(network("six", "fd00::/64", "br0", "fe80::1"));
        story.done(network("rented", "203.0.113.7/32", "br1", "198.51.100.1"));
        let networks = Arc::new([(name("lan"), "".into())].into());
        let report = Arc::new(NodeReport { networks, feature_level: level::NEWEST, ..NodeReport::default() });
        story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
        let web = story.create(attached(&[("lan", "")]));
        let mut office = Office { story, loops: Loops::default(), web };
        assert_eq!(office.purposes(5, Some(8)), [LeasePurpose::Acquire]);
        office.story.plan();
        office.story.observe(web, Observed::Running);
        assert_eq!(office.purposes(5, Some(8)), [LeasePurpose::Keep], "a start renews the lease");
        office
    }

    /// Lets time pass, in which the server grants that host or is silent. Returns the requests.
    fn requests(&mut self, seconds: u32, granted: Option<u8>) -> Vec<LeaseRequest> {
        let (Office { story, loops, .. }, mut requests) = (self, Vec::new());
        for _ in 0..seconds {
            let mut orders = loops.step(&story.state, &Seen::default(), story.now);
            while let Some(order) = orders.pop() {
                let Order::Start(ticket, task) = order else { continue };
                let result = match task {
                    Task::Lease(request) => {
                        let granted = granted.filter(|last| {
                            request.purpose != LeasePurpose::Keep || host(*last) == request.link.address
                        });
                        requests.push(*request);
                        let grant = granted.map(|last| DhcpGrant::new(host(last), Some(host(1)), LENGTH));
                        grant.map(Reply::Lease).ok_or(Failure::Refused("silence".to_owned()))
                    }
                    Task::Propose(command @ Command::Network(_)) => {
                        story.done(command);
                        Ok(Reply::Applied(story.state.revision()))
                    }
                    _ => continue,
                };
                orders.extend(loops.finish(ticket, &result, &story.state, story.now));
            }
            story.pass(Span::seconds(1));
        }
        requests
    }

    fn purposes(&mut self, seconds: u32, granted: Option<u8>) -> Vec<LeasePurpose> {
        self.requests(seconds, granted).iter().map(|request| request.purpose).collect()
    }

    fn attach(&mut self, networks: &[(&str, &str)]) -> Result<Vec<AddressedLink>, Rejected> {
        let (spec, annotations, change) = (Arc::new(attached(networks)), Arc::default(), ChangeOfSpec::AtNextStart);
        self.story.outcome(Command::ApplyContainer {
            spec,
            annotations,
            desired: Desired::Running,
            change,
            if_revision: None,
        })?;
        let web = self.story.container(self.web);
        Ok(web.links(self.story.state.cluster(), &web.spec))
    }
}

#[test]
fn running_container_takes_another_address_only_after_its_lease_has_ended() {
    let mut office = Office::new();
    office.loops = Loops::default();
    assert_eq!(office.purposes(390, None), [], "a new leader waits for T1");
    for (seconds, rebinds) in [(305, false), (100, true)] {
        let requests = office.requests(seconds, None);
        let mut kinds: Vec<_> = requests.iter().map(|it| (it.purpose, it.server, it.rebinds, it.is_bound)).collect();
        kinds.dedup();
        assert_eq!(kinds, [(LeasePurpose::Keep, Some(host(1)), rebinds, true)]);
    }
    assert_eq!(office.purposes(65, Some(9))[0], LeasePurpose::Acquire);
    assert_eq!(*office.story.container(office.web).addresses, [host(9)]);
}

#[test]
fn lease_is_released_after_the_container_has_ended_also_by_a_new_leader() {
    for (server, attempts) in [(Some(8), 1), (None, 3)] {
        let mut office = Office::new();
        office.story.done(Command::SetDesired { container: office.web, desired: Desired::Deleted });
        assert_eq!(office.purposes(5, server), []);
        office.story.close(office.web, End::Stopped);
        office.loops = Loops::default();
        assert_eq!(office.purposes(100, server), vec![LeasePurpose::Release; attempts]);
        assert!(office.story.state.leases().is_empty());
    }
}

#[test]
fn mac_address_stays_with_the_lease_when_interfaces_are_joined_and_split() {
    let mut office = Office::new();
    let leased = office.story.state.leases()[&host(8)].hardware;
    let joined = office.attach(&[("six", ""), ("lan", "eth0")]).expect("they have one bridge");
    assert_eq!((joined[0].hardware, joined[1].hardware, joined[1].address), (leased, leased, host(8)));
    let split = office.attach(&[("six", ""), ("lan", "")]).expect("they are split");
    assert!(split[0].hardware != leased && split[1].hardware == leased, "{split:?}");
    assert_eq!(office.purposes(5, None), []);
    for (second, problem) in
        [(("rented", "eth0"), "bridges"), (("lan", "eth0"), "both ask"), (("six", "../x"), "cannot name")]
    {
        let refusal = office.attach(&[("lan", ""), second]).expect_err("it is refused").to_string();
        assert!(refusal.contains(problem), "{refusal}");
    }
}

#[test]
fn gateway_is_a_machine_of_the_same_family() {
    for gateway in ["fe80::1", "10.1.0.255", "0.0.0.0", "224.0.0.1"] {
        let refusal = Office::new().story.refused(network("wan", "10.1.0.0/24", "br0", gateway)).to_string();
        assert!(refusal.contains("gateway"), "{refusal}");
    }
}

#[test]
fn client_id_belongs_to_one_container_and_changes_with_the_next_start() {
    let (mut office, mut spec) = (Office::new(), attached(&[("lan", "")]));
    let link = &mut Arc::make_mut(&mut spec.networks)[0];
    link.options.client_id = "1:a".parse().expect("a client id");
    let twin = Arc::new(ContainerSpec { name: name("twin"), ..spec.clone() });
    Arc::make_mut(&mut spec.networks)[0].hardware = Some(office.story.state.leases()[&host(8)].hardware);
    let apply = |spec| Command::ApplyContainer {
        spec,
        annotations: Arc::default(),
        desired: Desired::Running,
        change: ChangeOfSpec::AtNextStart,
        if_revision: None,
    };
    office.story.done(apply(Arc::new(spec)));
    assert_eq!(office.purposes(5, None), []);
    assert!(office.story.refused(apply(twin)).to_string().contains("web has the client id 01:0a"));
}

#[test]
fn log_of_an_earlier_level_still_refuses_rented_addresses() {
    let mut story = TestCluster::bare();
    story.state =
        State::restore(PersistentState { feature_level: level::EXTERNALS, ..story.state.persistent().clone() });
    for (subnet, gateway, field) in [("10.1.0.0/31", "", "subnet"), ("fd00::/64", "fe80::1", "gateway")] {
        assert!(story.refused(network("wan", subnet, "br0", gateway)).to_string().contains(field));
    }
}
