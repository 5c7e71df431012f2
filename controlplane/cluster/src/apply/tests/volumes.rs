//! A used volume is never replaced by an empty one, and keeps the templates that it may need.

use std::sync::Arc;

use crate::agent::WantedSpec;
use crate::command::GroupCommand;
use crate::query::placement::without_standby;
use crate::query::volumes::missing;
use crate::state::Claim;
use crate::test_cluster::*;
use crate::*;

fn access(story: &TestCluster, id: ContainerId) -> VolumeAccess {
    WantedSpec::of(&story.state, story.container(id), Claim::Owner).expect("an order").volume_access
}

fn misses_volume(story: &mut TestCluster, id: ContainerId) {
    story.close(id, End::VolumeMissing { reason: "there is no area.img".into() });
}

#[test]
fn volume_may_be_created_until_the_container_has_run() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.create(spec("web"));
    story.plan();
    assert_eq!(access(&story, web), VolumeAccess::Seed);
    story.close(web, End::StartFailed { reason: "no bridge".into() });
    story.plan();
    assert_eq!(access(&story, web), VolumeAccess::Seed);
    // The report that it runs was lost.
    story.close(web, End::Exited(Exit::Code(1)));
    assert_eq!(access(&story, web), VolumeAccess::Open);
}

#[test]
fn container_waits_for_its_missing_volume_at_no_cost_and_starts_when_that_returns() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    story.lose(story.on(web).expect("it runs"));
    for _ in 0..20 {
        story.plan();
        assert_eq!(access(&story, web), VolumeAccess::Open);
        misses_volume(&mut story, web);
        story.plan();
        assert_eq!(story.on(web), None, "it waits before the next look");
        assert_eq!(missing::alarms(&story.state).count(), 1);
        story.pass(Span::seconds(160));
    }
    story.plan();
    story.observe(web, Observed::Running);
    assert_eq!(missing::alarms(&story.state).count(), 0);
}

#[test]
fn only_an_operator_starts_it_afresh_and_only_if_its_volume_is_missing() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    let afresh = Command::Repair(RepairCommand::StartAfresh { container: web });
    story.refused(afresh.clone());
    story.lose(story.on(web).expect("it runs"));
    story.plan();
    misses_volume(&mut story, web);
    story.done(Command::SetDesired { container: web, desired: Desired::Running });
    story.plan();
    assert_eq!(access(&story, web), VolumeAccess::Open);
    misses_volume(&mut story, web);
    story.done(afresh);
    story.plan();
    assert_eq!(access(&story, web), VolumeAccess::Seed);
    story.observe(web, Observed::Running);
    assert_eq!(access(&story, web), VolumeAccess::Open);
}

#[test]
fn alarm_returns_if_no_new_volume_can_be_made() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    story.lose(story.on(web).expect("it runs"));
    story.plan();
    misses_volume(&mut story, web);
    story.done(Command::Repair(RepairCommand::StartAfresh { container: web }));
    for alarms in [0, 1] {
        story.pass(Span::seconds(160));
        story.plan();
        misses_volume(&mut story, web);
        assert_eq!(missing::alarms(&story.state).count(), alarms);
    }
    story.done(Command::SetDesired { container: web, desired: Desired::Stopped });
    let clone = Command::CloneContainer { source: web, snapshot: None, name: name("copy") };
    assert!(story.refused(clone).to_string().contains("was missing"));
}

#[test]
fn storage_with_the_last_copy_of_a_template_stays() {
    let mut story = TestCluster::with_nodes(1);
    for storage in ["one", "two"] {
        let kind = StorageKind::Directory { path: format!("/srv/{storage}").into() };
        story.done(Command::RegisterStorage { name: name(storage), kind });
    }
    story.template("gold", TemplateKind::Os, "templates/gold");
    story.reports_templates(NodeId(1), &[("one", &["gold"], &[]), ("two", &[], &["gold"])]);
    let refusal = story.refused(Command::RemoveStorage { name: name("one") });
    assert!(refusal.to_string().contains("last copy of template gold"), "{refusal}");
    story.reports_templates(NodeId(1), &[("one", &["gold"], &[]), ("two", &["gold"], &[])]);
    story.done(Command::RemoveStorage { name: name("one") });
    story.refused(Command::RemoveStorage { name: name("two") });
}

#[test]
fn every_reason_against_a_failover_by_itself_is_named() {
    let guaranteed = || ContainerSpec { class: Class::Guaranteed, ..spec("web") };
    let after = After::Member(name("bd"));
    let typo = Some(Arc::new(GroupMember { group: name("shop"), after, optional: false }));
    for (members, spec, has_power_switch, words) in [
        (3, guaranteed(), false, None),
        (2, guaranteed(), false, Some("fewer than three voters")),
        (3, ContainerSpec { on_quorum_loss: OnQuorumLoss::Keep, ..guaranteed() }, false, Some("keeps running")),
        (3, ContainerSpec { on_quorum_loss: OnQuorumLoss::Keep, ..guaranteed() }, true, None),
        (3, ContainerSpec { priority: 0, ..guaranteed() }, true, Some("priority is 0")),
        (3, ContainerSpec { group: typo, ..spec("web") }, true, Some("no member of group shop")),
    ] {
        let mut story = TestCluster::of(members);
        story.node(Role::Active, 8);
        story.node(Role::Active, 8);
        story.done(Command::Group(GroupCommand::Add { group: name("shop"), spec: Arc::default() }));
        story.run(ContainerSpec { group: None, ..spec.clone() });
        story.done(Command::ApplyContainer {
            spec: Arc::new(spec),
            annotations: Arc::default(),
            desired: Desired::Running,
            change: ChangeOfSpec::AtNextStart,
            if_revision: None,
        });
        let found = without_standby(&story.state, Revision(0), |_| has_power_switch);
        assert_eq!(found.len(), usize::from(words.is_some()), "{found:?}");
        assert!(words.is_none_or(|words| found[0].reason.contains(words)), "{found:?}");
    }
}
