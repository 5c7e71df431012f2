//! Which nodes have which templates, as they report it, and which nodes are refused because a template is missing.

use std::sync::Arc;

use crate::command::{Command, Entry, Rejected};
use crate::level;
use crate::model::container::*;
use crate::model::ids::*;
use crate::model::inventory::{Inventory, StorageTemplates, TemplateSight};
use crate::model::rejection::Rejection;
use crate::model::report::{NodeReport, StorageFinding};
use crate::model::storage::StorageKind;
use crate::model::template::TemplateKind;
use crate::query::placement;
use crate::test_cluster::*;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

/// Two nodes and a standby, an imported template `os`, and a storage `fast` beside `shared`.
fn story() -> TestCluster {
    let mut story = TestCluster::with_nodes(2);
    imported(&mut story, "os", TemplateKind::Os, 'a');
    imported(&mut story, "app", TemplateKind::Application, 'b');
    story.done(Command::RegisterStorage {
        name: name("fast"),
        kind: StorageKind::Directory { path: "/srv/fast".into() },
    });
    story
}

fn imported(story: &mut TestCluster, called: &str, kind: TemplateKind, digit: char) {
    imported_from(story, called, kind, digit, "");
}

fn imported_from(story: &mut TestCluster, called: &str, kind: TemplateKind, digit: char, origin: &str) {
    let hex = digit.to_string().repeat(64);
    story.done(Command::RegisterTemplate {
        name: name(called),
        version: "".into(),
        digest: format!("sha256:{hex}").into(),
        kind,
        path: crate::model::template::Template::imported_path(&hex).into(),
        bytes: 0,
        defaults: Default::default(),
        origin: origin.into(),
        architecture: "".into(),
    });
}

fn of(template: &str, storage: &str) -> ContainerSpec {
    ContainerSpec { template: name(template), storage: name(storage), ..spec("web") }
}

/// Returns why `node` may not take the container.
fn verdict(story: &TestCluster, id: ContainerId, node: NodeId) -> Option<Rejection> {
    placement::feasible(&story.state, story.container(id), node).err()
}

fn missing(template: &str, storage: &str) -> Option<Rejection> {
    Some(Rejection::TemplateMissing { template: name(template), storage: name(storage) })
}

#[test]
fn only_who_says_that_it_is_missing_is_refused() {
    let mut story = story();
    let web = story.create(of("os", "shared"));
    assert_eq!(verdict(&story, web, N1), None, "nobody has looked yet");
    story.reports_templates(N1, &[("shared", &[], &[])]);
    story.reports_templates(N2, &[("fast", &[], &[])]);
    assert_eq!(verdict(&story, web, N1), missing("os", "shared"));
    assert_eq!(verdict(&story, web, N2), None, "it could not look at shared");
    story.plan();
    assert_eq!(story.container(web).assignment().map(|it| it.node), Some(N2));
    story.reports_templates(N1, &[("shared", &["os"], &[])]);
    assert_eq!(verdict(&story, web, N1), None);
}

#[test]
fn with_every_node_refused_it_waits_and_says_what_to_do_and_starts_when_it_is_brought() {
    let mut story = story();
    for node in [N1, N2, NodeId(3)] {
        story.reports_templates(node, &[("shared", &[], &["os"])]);
    }
    story.reports_templates(N2, &[("shared", &[], &[])]);
    let web = story.create(of("os", "shared"));
    story.plan();
    let decision =
        story.container(web).decision.and_then(|at| story.state.decision(at)).expect("it is said why").clone();
    assert_eq!(decision.chosen, None);
    let said: Vec<String> =
        decision.rejections.iter().map(|it| format!("{} {}: {}", it.nodes, it.reason.code(), it.reason)).collect();
    let damaged = "2 template-damaged: template os is damaged on storage shared; \
                   `quoratectl template verify` says how to repair it";
    let lacking = "1 template-missing: template os is on no storage the node sees; \
                   `quoratectl template sync os --storage shared` copies it, or says why it cannot";
    assert_eq!(said, [damaged, lacking]);
    let incarnation = story.incarnation(N1);
    let decision = Box::new(crate::model::decision::Decision { chosen: Some(N1), ..(*decision).clone() });
    let refused = story.refused(Command::Assign { container: web, after: Epoch(0), node: N1, incarnation, decision });
    assert!(matches!(refused, Rejected::Infeasible { .. }), "{refused}");
    story.reports_templates(N2, &[("shared", &["os"], &[])]);
    story.plan();
    assert_eq!(story.container(web).assignment().map(|it| it.node), Some(N2));
}

#[test]
fn a_copy_on_another_storage_will_do_where_a_digest_says_that_it_is_the_same() {
    let mut story = story();
    story.template("by-hand", TemplateKind::Os, "templates/by-hand");
    story.reports_templates(N1, &[("fast", &["by-hand", "os"], &[]), ("shared", &[], &["os"])]);
    let web = story.create(of("os", "shared"));
    assert_eq!(verdict(&story, web, N1), None);
    let other = story.create(ContainerSpec { name: name("other"), ..of("by-hand", "shared") });
    assert_eq!(verdict(&story, other, N1), missing("by-hand", "shared"));
}

#[test]
fn what_was_said_before_the_template_or_by_the_incarnation_before_counts_no_more() {
    let mut story = story();
    story.reports_templates(N1, &[("shared", &[], &[])]);
    imported(&mut story, "new", TemplateKind::Os, 'c');
    let web = story.create(of("new", "shared"));
    assert_eq!(verdict(&story, web, N1), None, "it was looked for before it was there");
    story.reports_templates(N1, &[("shared", &["os"], &[])]);
    assert_eq!(verdict(&story, web, N1), missing("new", "shared"));
    let template = story.state.template(&name("new")).expect("there").clone();
    let sight = |story: &TestCluster| story.state.sight(story.state.node(N1).expect("there"), &template);
    assert_eq!(sight(&story), TemplateSight::Unknown, "nobody has looked on fast");
    story.reports_templates(N1, &[("fast", &[], &[]), ("shared", &["os"], &[])]);
    assert_eq!(sight(&story), TemplateSight::Absent);
    // It comes back after a power loss. What it reported before may have been repaired meanwhile.
    story.lose(N1);
    story.register(N1, 77, false, facts(8)).expect("it is a new incarnation");
    assert_eq!(verdict(&story, web, N1), None);
    assert_eq!(sight(&story), TemplateSight::Unknown);
}

/// Returns which template must be copied to which storage, and by which nodes.
fn missing_templates(story: &TestCluster) -> Vec<(String, Vec<u64>)> {
    let of = |it: crate::planner::MissingTemplate| {
        (format!("{} to {}", it.template, it.storage), it.nodes.iter().map(|node| node.0).collect())
    };
    crate::planner::missing_templates(&story.state).into_iter().map(of).collect()
}

#[test]
fn a_template_is_brought_before_a_node_that_lacks_it_would_have_to_take_over() {
    let mut story = story();
    let web = story.create(of("os", "shared"));
    assert_eq!(missing_templates(&story), [], "nobody has looked yet");
    // The first node finds it on a storage of its own, which is enough for that node.
    story.reports_templates(N1, &[("fast", &["os"], &[]), ("shared", &[], &[])]);
    story.plan();
    assert_eq!((story.on(web), missing_templates(&story)), (Some(N1), vec![]), "whom it is not missing to");
    story.reports_templates(N2, &[("shared", &[], &[])]);
    assert_eq!(missing_templates(&story), [("os to shared".to_owned(), vec![1])]);
    story.reports_templates(N2, &[("shared", &["os"], &[])]);
    assert_eq!(missing_templates(&story), [], "it is there");
    // A folder where the share is not mounted says nothing, and a node that may not own the container need not have the
    // template.
    story.reports_templates(N2, &[("shared", &[], &[])]);
    assert_eq!(missing_templates(&story), [("os to shared".to_owned(), vec![1])]);
    let lost = StorageFinding { fault: "its mark is missing".into(), ..StorageFinding::default() };
    let storages = Arc::new([(name("shared"), lost)].into());
    let seen = story.state.node_report(N2).expect("it has said so").report.clone();
    let report = Arc::new(NodeReport { storages, ..(*seen).clone() });
    let incarnation = story.incarnation(N2);
    story.done(Command::ReportNode { node: N2, incarnation, report });
    assert_eq!(missing_templates(&story), []);
    // A template that no node has and that has no known origin cannot be copied.
    for node in [N1, N2] {
        story.reports_templates(node, &[("shared", &[], &[])]);
    }
    assert_eq!(missing_templates(&story), []);
    imported_from(&mut story, "known", TemplateKind::Os, 'c', "registry.example/known:1");
    story.create(ContainerSpec { name: name("of-known"), ..of("known", "shared") });
    for node in [N1, N2] {
        story.reports_templates(node, &[("shared", &[], &[])]);
    }
    assert_eq!(missing_templates(&story), [("known to shared".to_owned(), vec![1, 2])]);
}

#[test]
fn on_storages_of_their_own_only_nodes_that_would_take_a_container_fetch_for_it() {
    let mut story = story();
    let kind = StorageKind::Local { path: "/srv/own".into() };
    story.done(Command::RegisterStorage { name: name("own"), kind });
    imported_from(&mut story, "known", TemplateKind::Os, 'c', "registry.example/known:1");
    for node in [N1, N2, NodeId(3)] {
        story.reports_templates(node, &[("own", &[], &[])]);
    }
    let web = story.create(ContainerSpec { possible_owners: [N2].into(), ..of("known", "own") });
    story.create(ContainerSpec { name: name("by-hand"), ..of("os", "own") });
    // Two waiting containers each get their template, and no other node copies anything.
    story.create(ContainerSpec { possible_owners: [NodeId(3)].into(), name: name("other"), ..of("known", "own") });
    assert_eq!(missing_templates(&story), [("known to own".to_owned(), vec![2, 3])]);
    story.reports_templates(N2, &[("own", &["known"], &[])]);
    story.plan();
    assert_eq!((story.on(web), missing_templates(&story)), (Some(N2), vec![("known to own".to_owned(), vec![3])]));
    // A template that only a lost node has cannot be copied.
    story.lose(N2);
    assert_eq!(missing_templates(&story), [("known to own".to_owned(), vec![3])]);
}

#[test]
fn what_came_of_bringing_a_template_is_told() {
    let mut story = story();
    let brought = |fault: Option<&str>| {
        let (template, storage) = (name("os"), name("fast"));
        Command::NoteTemplateBrought(Box::new(crate::command::Brought {
            template,
            storage,
            node: N1,
            fault: fault.map(Into::into),
        }))
    };
    let mut told = |command| {
        let entry = Entry { at: story.state.clock(), request: None, actor: None, command };
        story.apply(entry).events.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(told(brought(None)), ["node-1 copied template os to storage fast, where it was missing"]);
    assert_eq!(told(brought(Some("no room"))), ["node-1 could not copy template os to storage fast: no room"]);
    story.done(Command::RemoveTemplate { name: name("os") });
    assert!(matches!(story.refused(brought(None)), Rejected::NotFound { .. }));
}

#[test]
fn every_layer_counts_and_agents_that_report_nothing_get_none() {
    let mut story = story();
    let web = story.create(ContainerSpec { application_templates: Arc::new([name("app")]), ..of("os", "shared") });
    assert_eq!(verdict(&story, web, N1), Some(Rejection::AgentTooOld));
    story.reports_templates(N1, &[("shared", &["os"], &[])]);
    assert_eq!(verdict(&story, web, N1), missing("app", "shared"));
    story.reports_templates(N1, &[("shared", &["app", "os"], &[])]);
    assert_eq!(verdict(&story, web, N1), None);
}

/// An older agent ignores what it does not know: the container would run as the node's root, or without its port.
#[test]
fn nobody_runs_what_its_agent_would_only_half_understand() {
    let mut story = story();
    let web = story.create(ContainerSpec { user_namespace: true, ..of("os", "shared") });
    let plain = story.create(ContainerSpec { name: name("plain"), ..of("os", "shared") });
    let says = |story: &mut TestCluster, feature_level| {
        let report = Arc::new(NodeReport { feature_level, ..NodeReport::default() });
        let incarnation = story.incarnation(N1);
        story.done(Command::ReportNode { node: N1, incarnation, report });
    };
    says(&mut story, 0);
    assert_eq!((verdict(&story, web, N1), verdict(&story, plain, N1)), (Some(Rejection::AgentTooOld), None));
    says(&mut story, level::PORTS_AND_USERS);
    assert_eq!(verdict(&story, web, N1), None);
    // The next incarnation may have any version.
    story.lose(N1);
    story.register(N1, 77, false, facts(8)).expect("it is a new incarnation");
    assert_eq!((verdict(&story, web, N1), verdict(&story, plain, N1)), (Some(Rejection::AgentTooOld), None));
}

#[test]
fn systems_go_only_to_nodes_that_can_run_them() {
    let mut story = story();
    let system = ContainerSpec { privileges: crate::Privileges::System, ..of("os", "shared") };
    let web = story.create(system);
    let mut verdict_after = |feature_level, runs_systems| {
        let report = Arc::new(NodeReport { feature_level, runs_systems, ..NodeReport::default() });
        let incarnation = story.incarnation(N1);
        story.done(Command::ReportNode { node: N1, incarnation, report });
        verdict(&story, web, N1)
    };
    assert_eq!(verdict_after(level::PRIVILEGES - 1, false), Some(Rejection::AgentTooOld));
    assert_eq!(verdict_after(level::PRIVILEGES, false), Some(Rejection::RunsNoSystems));
    assert_eq!(verdict_after(level::PRIVILEGES, true), None);
}

#[test]
fn systems_in_a_strict_network_go_only_to_agents_that_enforce_it() {
    let mut story = story();
    story.lose(N1);
    let facts = crate::NodeFacts { runtimes: Arc::new(["crun".into()]), ..facts(8) };
    story.register(N1, 77, false, facts).expect("it is a new incarnation");
    let subnet: crate::Subnet = "10.0.0.0/24".parse().expect("a subnet");
    let (pool, names) = (subnet.hosts().expect("room"), Default::default());
    let access = crate::Access { bridge: "br0".into(), gateway: None, pool, names, strict: true, dhcp: false, vlan: 0 };
    let plan = Arc::new(crate::NetworkPlan { subnet, mtu: None, role: crate::NetworkRole::Public(access) });
    story.done(Command::RegisterNetwork { name: name("lan"), plan });
    let networks =
        [crate::Attachment { network: name("lan"), address: None, hardware: None, options: Default::default() }].into();
    let web = story.create(ContainerSpec { privileges: crate::Privileges::System, networks, ..of("os", "shared") });
    let mut verdict_at = |feature_level| {
        let networks = Arc::new([(name("lan"), "".into())].into());
        let report = Arc::new(NodeReport { feature_level, runs_systems: true, networks, ..NodeReport::default() });
        let incarnation = story.incarnation(N1);
        story.done(Command::ReportNode { node: N1, incarnation, report });
        verdict(&story, web, N1)
    };
    assert_eq!([level::FILTERS - 1, level::FILTERS].map(&mut verdict_at), [Some(Rejection::AgentTooOld), None]);
}

#[test]
fn programs_go_where_processors_run_them() {
    let mut story = story();
    let digest = || format!("sha256:{}", "d".repeat(64)).into();
    let registered = |architecture: &str| Command::RegisterTemplate {
        name: name("arm"),
        version: "".into(),
        digest: digest(),
        kind: TemplateKind::Os,
        path: "".into(),
        bytes: 0,
        defaults: Default::default(),
        origin: "".into(),
        architecture: architecture.into(),
    };
    assert_eq!(story.refused(registered("x86-64 or so")).field(), Some("architecture"));
    story.done(registered("aarch64"));
    let web = story.create(of("arm", "shared"));
    assert_eq!(verdict(&story, web, N1), None, "it has not said what it is");
    let says = |story: &mut TestCluster, kernel: &str| {
        let machine = Arc::new(crate::model::machine::Machine { kernel: kernel.into(), ..Default::default() });
        let report = Arc::new(NodeReport { machine, ..NodeReport::default() });
        let incarnation = story.incarnation(N1);
        story.done(Command::ReportNode { node: N1, incarnation, report });
    };
    says(&mut story, "6.12.9 x86_64");
    let wrong = Rejection::WrongArchitecture { template: name("arm"), architecture: "aarch64".into() };
    assert_eq!(verdict(&story, web, N1), Some(wrong));
    says(&mut story, "6.12.9 aarch64");
    assert_eq!(verdict(&story, web, N1), None);
}

#[test]
fn an_inventory_that_would_fill_the_log_is_refused() {
    let mut story = story();
    let incarnation = story.incarnation(N1);
    let mut refused = |present: Vec<Name>| {
        let templates = StorageTemplates { seen: Revision(1), present: present.into(), damaged: Arc::default() };
        let templates = Inventory { by_storage: Arc::new([(name("shared"), templates)].into()) };
        let report = Arc::new(NodeReport { templates, ..NodeReport::default() });
        story.refused(Command::ReportNode { node: N1, incarnation, report }).field()
    };
    assert_eq!(refused((0..10_001).map(|it| name(&format!("t{it:05}"))).collect()), Some("report.templates"));
    assert_eq!(refused(vec![name("b"), name("a")]), Some("report.templates"));
    assert_eq!(refused(vec![name("a"), name("a")]), Some("report.templates"));
}
