//! Balanced services.

use std::sync::Arc;

use cluster::command::ServiceCommand;
use cluster::*;

pub fn web() -> Name {
    Name::new("web").expect("a name")
}

pub fn address() -> Address {
    Address([10, 0, 0, 80].into())
}

pub fn spec() -> Arc<ServiceSpec> {
    let rule = |first, protocol, mode, affinity| PortRule { protocol, first, last: first + 1, mode, affinity };
    let rules = vec![
        rule(53, Protocol::Udp, RuleMode::Spread, Affinity::Network),
        rule(80, Protocol::Tcp, RuleMode::First, Affinity::Client),
        rule(90, Protocol::Tcp, RuleMode::Drop, Affinity::Connection),
    ];
    let addresses = [None, Some(address())]
        .map(|address| Attachment {
            network: web(),
            address,
            hardware: Default::default(),
            options: Default::default(),
        })
        .into();
    Arc::new(ServiceSpec { addresses, rules, drain: Span::seconds(5) })
}

pub fn table() -> BucketTable {
    let backend = Backend { container: ContainerId(1), epoch: Epoch(2), out: None, leaving: None, released: false };
    let other = Backend {
        epoch: Epoch(3),
        out: Some(cluster::StoredReason::old("it is to stop")),
        leaving: Some(WallTime(9)),
        released: true,
        ..backend
    };
    let mut buckets = BucketTable::empty().buckets.to_vec();
    buckets[FIRST_BUCKET] = Bucket { owner: Some(0), earlier: Some(1) };
    BucketTable { version: 7, made: WallTime(8), backends: vec![backend, other], buckets: buckets.into() }
}

pub fn finding() -> Arc<ServiceFinding> {
    let (container, fault) = (ContainerId(1), Some(Arc::from("refused")));
    let held = Some(HeldBuckets { version: 6, buckets: vec![0, 1_024] });
    Arc::new(ServiceFinding {
        incarnation: Incarnation(20),
        directors: vec![DirectorFinding { place: 1, term: 2, version: 7, fault: fault.clone() }],
        members: vec![MemberFinding { container, epoch: Epoch(2), version: 7, fault, held }],
    })
}

/// Returns a command of every shape.
pub fn commands() -> Vec<Command> {
    let (container, node, BucketTable { backends, buckets, .. }) = (ContainerId(1), NodeId(2), table());
    let commands = [
        ServiceCommand::Create(spec()),
        ServiceCommand::Apply(spec()),
        ServiceCommand::Remove,
        ServiceCommand::SetMember { container, weight: Some(0), rank: Some(1), out: Some(false), may_join: true },
        ServiceCommand::SetMember { container, weight: None, rank: None, out: None, may_join: false },
        ServiceCommand::RemoveMember { container },
        ServiceCommand::EndDrain { container },
        ServiceCommand::Direct { place: 1, after: 3, node: Some(node), reason: "it had no node".into() },
        ServiceCommand::Direct { place: 0, after: 0, node: None, reason: "".into() },
        ServiceCommand::StageTable { after: 4, backends, buckets },
        ServiceCommand::ReleaseTable { version: 7 },
        ServiceCommand::Report { node, finding: finding() },
        ServiceCommand::Forget { node },
    ];
    commands.map(|command| Command::Service { service: web(), command }).into()
}
