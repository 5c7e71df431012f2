//! The removal of a template or a storage knows of snapshots and deleted containers.

use super::replaced::{newest, with_snapshot};
use crate::query::volumes;
use crate::test_cluster::*;
use crate::*;

fn undelete(container: ContainerId) -> Command {
    Command::Repair(RepairCommand::Undelete { container, name: name("web") })
}

fn remove_template() -> Command {
    Command::RemoveTemplate { name: name("mine") }
}

/// Returns a cluster with the stopped container `web`, which has a snapshot and the template `mine`.
fn stopped() -> (TestCluster, ContainerId) {
    let mut story = newest();
    story.template("mine", TemplateKind::Os, "templates/old");
    let web = with_snapshot(&mut story, ContainerSpec { template: name("mine"), ..spec("web") });
    (story, web)
}

fn deleted() -> (TestCluster, ContainerId) {
    let (mut story, container) = stopped();
    story.done(Command::SetDesired { container, desired: Desired::Deleted });
    (story, container)
}

#[test]
fn template_beneath_a_snapshot_is_in_use() {
    let (mut story, _) = stopped();
    let (spec, annotations, change) = (spec("web").into(), Default::default(), ChangeOfSpec::AtNextStart);
    story.done(Command::ApplyContainer { spec, annotations, desired: Desired::Stopped, change, if_revision: None });
    assert!(story.refused(remove_template()).to_string().contains("snapshot first of web"));
}

#[test]
fn removed_template_comes_back_with_its_container_under_a_free_name() {
    for (successor, expected) in [(None, "mine"), (Some("templates/old"), "mine"), (Some("templates/new"), "mine-2")] {
        let (mut story, web) = deleted();
        story.done(remove_template());
        successor.iter().for_each(|path| story.template("mine", TemplateKind::Os, path));
        story.done(undelete(web));
        let container = story.container(web);
        assert_eq!(container.all_templates().map(Name::as_str).collect::<Vec<_>>(), [expected; 2]);
        assert_eq!(story.state.template(&name(expected)).map(|it| &*it.path), Some("templates/old"));
    }
}

#[test]
fn container_comes_back_only_on_a_storage_at_the_same_place() {
    for (path, comes_back) in [("/srv/shared", true), ("/srv/other", false)] {
        let (mut story, web) = deleted();
        story.done(remove_template());
        story.done(Command::RemoveStorage { name: name("shared") });
        assert!(story.refused(undelete(web)).to_string().contains("add shared again"));
        assert_eq!(story.state.template(&name("mine")), None, "a refusal registers nothing");
        let kind = StorageKind::Directory { path: path.into() };
        story.done(Command::RegisterStorage { name: name("shared"), kind });
        assert_eq!(story.outcome(undelete(web)).is_ok(), comes_back, "{path}");
    }
}

#[test]
fn template_is_missing_only_where_a_container_needs_it() {
    let mut story = newest();
    story.template("mine", TemplateKind::Os, "templates/old");
    let web = story.run(ContainerSpec { template: name("mine"), ..spec("web") });
    let missing = |story: &TestCluster| volumes::templates::missing(&story.state).map(|it| it.0).collect::<Vec<_>>();
    let own = story.on(web).expect("it runs");
    for node in [1, 2, 3].map(NodeId).into_iter().filter(|node| *node != own) {
        story.reports_templates(node, &[("shared", &[], &[])]);
    }
    assert_eq!(missing(&story), [""; 0], "its own node has not looked yet");
    story.reports_templates(own, &[("shared", &["mine"], &[])]);
    assert_eq!(missing(&story), [""; 0]);
    for damaged in [&[][..], &["mine"]] {
        story.reports_templates(own, &[("shared", &[], damaged)]);
        assert_eq!(missing(&story), ["mine"]);
    }
    story.done(Command::SetDesired { container: web, desired: Desired::Stopped });
    story.close(web, End::Stopped);
    assert_eq!(missing(&story), ["mine"], "no node could start it");
}
