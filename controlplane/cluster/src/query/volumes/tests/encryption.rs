//! Tests the switch of mirrors to encryption, its refusals, and the advice for copies that do not connect.

use super::*;
use crate::query::validation;
use crate::{Address, Authorities, StorageSettings, Subnet, TunnelReport};

fn address(text: &str) -> Address {
    Address(text.parse().expect("an address"))
}

/// Gives `node` a new agent with a tunnel, and changes its report.
fn reports_node(story: &mut TestCluster, node: NodeId, change: impl FnOnce(&mut NodeReport)) {
    let own = address(&format!("10.0.0.{}", node.0));
    let tunnel = TunnelReport { key: [node.0 as u8; 32].into(), address: Some(own), ..TunnelReport::default() };
    let before = &story.state.node_report(node).expect("it has reported").report;
    let mut report = NodeReport { feature_level: level::TUNNELS, tunnel: tunnel.into(), ..NodeReport::clone(before) };
    change(&mut report);
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report: report.into() });
}

/// Returns an encrypted cluster with two whole mirrors that are not.
fn with_two_volumes() -> (TestCluster, [ContainerId; 2]) {
    let mut story = cluster(&["a", "b"]);
    let volumes = ["web", "db"].map(|text| run_whole(&mut story, text));
    story.done(Command::SetAuthorities(Authorities { certificates: [Arc::from([1])].into(), accepts_plain: false }));
    N[1..=2].iter().for_each(|node| reports_node(&mut story, *node, |_| ()));
    (story, volumes)
}

fn configure(encrypts: Option<bool>, networks: Option<&[&str]>) -> Command {
    let networks = networks.map(|all| all.iter().map(|text| text.parse::<Subnet>().expect("a subnet")).collect());
    let settings = StorageSettings { encrypts, networks, ..StorageSettings::default() };
    Command::ConfigureStorage { name: name("own"), kind: None, settings }
}

/// Takes the steps that are due, and returns their number.
fn switch(story: &mut TestCluster) -> usize {
    let due: Vec<VolumeId> = volumes_due(story);
    for volume in &due {
        story.done(Command::Mirror { volume: *volume, storage: name("own"), command: MirrorCommand::SwitchEncryption });
    }
    due.len()
}

fn volumes_due(story: &TestCluster) -> Vec<VolumeId> {
    super::super::encryption::due_switches(&story.state).iter().map(|mirror| mirror.volume).collect()
}

fn order_of(story: &TestCluster, id: ContainerId, node: NodeId) -> crate::agent::MirrorOrder {
    let watched = watched(&story.state, node).into_iter().find(|it| it.volume == id.into());
    watched.and_then(|it| it.mirror).expect("it has a copy")
}

fn holder_and_peer(story: &TestCluster, id: ContainerId) -> (NodeId, NodeId) {
    let mirror = mirror(story, id);
    let holder = holder(&story.state, &mirror).expect("it runs");
    (holder, mirror.peer_of(holder).expect("it has two copies").node)
}

fn check_of(story: &TestCluster, id: &str) -> String {
    let checks = validation::shared_storage(&story.state, story.state.storage(&name("own")).expect("it exists"));
    let found = checks.iter().filter(|check| check.id == id);
    found.map(|check| format!("{:?}: {}; {}", check.verdict, check.measured, check.remedy)).collect()
}

#[test]
fn volumes_in_use_switch_one_at_a_time_and_never_open_in_plain_text_again() {
    let (mut story, [web, db]) = with_two_volumes();
    let (holder, peer) = holder_and_peer(&story, web);
    assert!(check_of(&story, "mirror-encryption").starts_with("Warn: its traffic is unencrypted"));
    story.done(configure(Some(true), None));
    assert_eq!([switch(&mut story), switch(&mut story)], [1, 0]);
    assert_eq!([holder, peer].map(|node| order_of(&story, web, node).steps_aside), [false, true]);

    says(&mut story, web, peer, CopyState::Leaving, None);
    says(&mut story, web, holder, CopyState::Ready, Some(MirrorAsk::Alone));
    says(&mut story, web, holder, CopyState::Ready, Some(MirrorAsk::Open));
    assert!(!mirror(&story, web).is_open && !mirror(&story, web).is_encrypted);
    assert_eq!([switch(&mut story), switch(&mut story)], [1, 0], "db waits until web is whole");
    assert!(check_of(&story, "mirror-encryption").ends_with("wait until web has two current copies"));

    let order = order_of(&story, web, holder);
    assert!(order.peer.as_ref().is_some_and(|peer| peer.address.is_empty()), "an older agent could connect");
    assert_eq!(order.peer_address(), Some(crate::tunnel_address(story.state.persistent().cluster, peer).0));
    assert_eq!(order.tunnel.and_then(|it| it.endpoint), Some(address(&format!("10.0.0.{}", peer.0))));
    disk_faults::catch_up(&mut story, web);
    assert_eq!(volumes_due(&story), [db.into()]);
}

#[test]
fn switch_that_is_taken_back_leaves_the_pair_as_it_is() {
    let (mut story, [web, _]) = with_two_volumes();
    let before = mirror(&story, web);
    for is_on in [true, false] {
        story.done(configure(Some(is_on), None));
        assert_eq!(switch(&mut story), 1);
    }
    assert_eq!((switch(&mut story), mirror(&story, web)), (0, before));
}

#[test]
fn whole_volumes_wait_for_a_node_that_cannot_encrypt_and_it_gets_no_new_copies() {
    let (mut story, _) = with_two_volumes();
    story.done(configure(Some(true), None));
    let storage = Arc::clone(story.state.storage(&name("own")).expect("it exists"));
    let has_fault: fn(&mut NodeReport) = |report| Arc::make_mut(&mut report.tunnel).fault = "no WireGuard".into();
    let is_old: fn(&mut NodeReport) =
        |report| (report.feature_level, report.tunnel) = (level::SHUTDOWN, Arc::default());
    for (change, words) in [(has_fault, "no WireGuard"), (is_old, "too old")] {
        reports_node(&mut story, N[2], change);
        assert_eq!(switch(&mut story), 0);
        assert!(check_of(&story, "mirror-encryption").contains(words));
        let refusal = space::lack_of_room(&story.state, N[2], &storage, VolumeId(99), GIB);
        assert!(refusal.is_some_and(|reason| reason.to_string().contains(words)));
    }
}

#[test]
fn node_that_shares_no_subnet_with_the_holder_gets_no_copy() {
    let mut story = cluster(&["a", "b", "c"]);
    let web = run_whole(&mut story, "web");
    story.done(Command::SetAuthorities(Authorities { certificates: [Arc::from([1])].into(), accepts_plain: false }));
    story.done(configure(Some(true), Some(&["10.1.0.0/24", "10.2.0.0/24"])));
    let storage = Arc::clone(story.state.storage(&name("own")).expect("it exists"));
    let (holder, peer) = holder_and_peer(&story, web);
    let third = *N[1..=3].iter().find(|node| ![holder, peer].contains(node)).expect("there are three");
    let mut refusal_with = |own: &[&str]| {
        for (node, texts) in [(holder, &["10.1.0.1"][..]), (third, own)] {
            let addresses = texts.iter().map(|text| address(text)).collect();
            reports_node(&mut story, node, |report| Arc::make_mut(&mut report.tunnel).addresses = addresses);
        }
        space::lack_of_room(&story.state, third, &storage, web.into(), GIB).map(|reason| reason.to_string())
    };
    assert!(refusal_with(&[]).is_some_and(|it| it.ends_with("it has no address in 10.1.0.0/24, 10.2.0.0/24")));
    assert!(refusal_with(&["10.2.0.3"]).is_some_and(|it| it.contains("no addresses in a common subnet")));
    assert_eq!(refusal_with(&["10.1.0.3"]), None);
}

#[test]
fn copies_that_await_their_comparison_switch_at_once() {
    let (mut story, [web, _]) = with_two_volumes();
    N[1..=2].iter().for_each(|node| says(&mut story, web, *node, CopyState::Unproven, None));
    story.done(configure(Some(true), None));
    switch(&mut story);
    assert!(mirror(&story, web).is_encrypted && mirror(&story, web).is_whole());
    let alarm = trouble(&story.state, &mirror(&story, web)).expect("neither is proven").to_string();
    assert!(alarm.contains("open UDP port 7443") && !alarm.contains("accept-data-loss"), "{alarm}");
}

#[test]
fn settings_that_cannot_work_are_refused() {
    let refusal = |story: &mut TestCluster, command| story.refused(command).to_string();
    assert!(refusal(&mut cluster(&["a"]), configure(Some(true), None)).contains("cluster secure"));

    let (mut story, _) = with_two_volumes();
    assert!(refusal(&mut story, configure(None, Some(&["10.1.0.0/24"]))).contains("--encrypt on"));
    assert!(refusal(&mut story, configure(Some(true), Some(&["10.1.0.0/24"; 17]))).contains("at most 16"));
    story.done(configure(Some(true), Some(&["10.1.0.0/24"])));

    let kind = Some(story.state.storage(&name("own")).expect("it exists").kind.clone());
    let Command::ConfigureStorage { settings, .. } = configure(Some(true), Some(&["10.2.0.0/24"])) else {
        unreachable!()
    };
    assert!(
        refusal(&mut story, Command::ConfigureStorage { name: name("more"), kind, settings }).contains("storage own")
    );
    story.done(configure(Some(false), None));
}

#[test]
fn addresses_of_two_families_are_named_in_place_of_the_port() {
    let mut story = cluster(&["a", "b"]);
    let web = run_whole(&mut story, "web");
    reports(&mut story, web, N[1], |finding| finding.address = "10.0.0.1".into());
    reports(&mut story, web, N[2], |finding| {
        (finding.address, finding.state) = ("fd00::2".into(), CopyState::Unproven)
    });
    assert_alarm(&story, "node-1 has the address 10.0.0.1 and node-2 has fd00::2; set the `mirror-address`");
}

#[test]
fn kernel_without_drbd_is_named_by_validate_and_by_the_plan_of_an_update() {
    let (mut story, _) = with_two_volumes();
    assert_eq!(check_of(&story, "next-kernel"), "");
    reports_node(&mut story, N[2], |report| {
        report.has_update_program = true;
        Arc::make_mut(&mut report.storages).values_mut().for_each(|it| it.kernel_without_drbd = "7.9.1".into());
    });
    let warning = "Linux 7.9.1, the newest kernel on node-2, has no DRBD 8.4";
    assert!(check_of(&story, "next-kernel").starts_with(&format!("Warn: {warning}")));

    let options = crate::UpdateOptions { step_max: Span::seconds(600), always_reboot: false, stop_blocked: true };
    let begin = crate::UpdateCommand::Begin { nodes: [N[2]].into(), options };
    let question = Question { command: Some(Command::Update(begin)), ..Question::default() };
    let forecast = planner::foresee(&story.state, &planner::Observed::default(), story.state.clock(), &question);
    assert!(format!("{forecast:?}").contains(warning), "{forecast:?}");
}
