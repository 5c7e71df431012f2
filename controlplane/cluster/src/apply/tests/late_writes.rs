//! A container whose late writes nothing refuses fails over only after a proof that none can follow.

use std::sync::Arc;

use crate::query::placement::without_standby;
use crate::test_cluster::*;
use crate::*;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

fn cluster() -> TestCluster {
    TestCluster::with_nodes(2)
}

fn run_on_first(story: &mut TestCluster, spec: ContainerSpec) -> ContainerId {
    story.run(ContainerSpec { preferred_owners: [[N1].into()].into(), ..spec })
}

fn report(
    story: &mut TestCluster,
    node: NodeId,
    late_writes: LateWrites,
    is_nfs: bool,
    images: &[(ContainerId, Epoch)],
) {
    let nfs = is_nfs.then(NfsMount::default);
    let storages = Arc::new([(name("shared"), StorageFinding { late_writes, nfs, ..Default::default() })].into());
    let (images, folders) = (Arc::new(images.iter().copied().collect()), Arc::new([(name("nas"), "".into())].into()));
    let report = Arc::new(NodeReport { storages, images, folders, feature_level: level::V0_7, ..Default::default() });
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
}

/// Returns a cluster in which `web` waits for its lost node.
fn waiting() -> (TestCluster, ContainerId) {
    let mut story = cluster();
    let web = run_on_first(&mut story, spec("web"));
    report(&mut story, N1, LateWrites::NotNfs, false, &[]);
    assert!(waits(&mut story, web));
    (story, web)
}

/// Loses the first node. Also checks that the status has said beforehand what follows.
fn waits(story: &mut TestCluster, container: ContainerId) -> bool {
    let warnings = without_standby(&story.state, Revision(0), |_| false);
    let was_told = warnings.iter().any(|it| it.reason.contains("--accept-late-writes"));
    story.lose(N1);
    story.plan();
    let waits = story.on(container) == Some(N1);
    assert_eq!(was_told, waits, "{warnings:?}");
    waits
}

#[test]
fn only_files_that_take_late_writes_hold_a_container_back() {
    for (late_writes, is_nfs, epoch_with_image, is_held_back) in [
        (LateWrites::Refused, true, Some(1), false),
        (LateWrites::Refused, true, Some(0), true),
        (LateWrites::Refused, true, None, true),
        (LateWrites::Unchecked, true, Some(1), true),
        (LateWrites::NotNfs, false, None, true),
        (LateWrites::OwnDisk, false, None, false),
    ] {
        let mut story = cluster();
        let web = run_on_first(&mut story, spec("web"));
        let images = Vec::from_iter(epoch_with_image.map(|epoch| (web, Epoch(epoch))));
        report(&mut story, N1, late_writes, is_nfs, &images);
        let checks =
            query::validation::shared_storage(&story.state, story.state.storage(&name("shared")).expect("it has"));
        let names_plain_files = checks.iter().any(|check| check.id == "plain-files");
        assert_eq!(names_plain_files, late_writes == LateWrites::Refused && is_held_back);
        assert_eq!(waits(&mut story, web), is_held_back, "{late_writes:?} {epoch_with_image:?}");
    }
}

#[test]
fn test_of_another_node_stands_in() {
    let mut story = cluster();
    let web = run_on_first(&mut story, spec("web"));
    report(&mut story, N2, LateWrites::NotNfs, false, &[]);
    assert!(waits(&mut story, web));
}

#[test]
fn storage_that_no_node_could_test_holds_a_container_back_until_one_can() {
    let mut story = cluster();
    let web = run_on_first(&mut story, spec("web"));
    report(&mut story, N1, LateWrites::Unknown, false, &[(web, Epoch(1))]);
    assert!(waits(&mut story, web));

    report(&mut story, N2, LateWrites::Refused, true, &[]);
    story.plan();
    assert_eq!(story.on(web), Some(N2));
}

#[test]
fn writable_folder_holds_a_container_back_until_the_risk_is_accepted() {
    for is_read_only in [false, true] {
        let mut story = cluster();
        let (path, mount_point) = ("/nas".into(), "/".into());
        let folder = Folder { name: name("nas"), path, mount_point, read_only: false, accepts_late_writes: false };
        story.done(Command::Externals(ExternalsCommand::RegisterFolder(folder)));
        [N1, N2].into_iter().for_each(|node| report(&mut story, node, LateWrites::OwnDisk, false, &[]));
        let folders = [FolderUse { folder: name("nas"), path: "/nas".into(), read_only: is_read_only }].into();
        let web = run_on_first(&mut story, ContainerSpec { folders, ..spec("web") });
        assert_eq!(waits(&mut story, web), !is_read_only);

        story.done(Command::Externals(ExternalsCommand::ConfigureFolder {
            name: name("nas"),
            accepts_late_writes: true,
        }));
        story.plan();
        assert_eq!(story.on(web), Some(N2));
    }
}

#[test]
fn waiting_container_is_freed_by_each_proof_and_by_the_accepted_risk() {
    let ways: [fn(&mut TestCluster); 6] = [
        |story| drop(story.record_fenced(N1, Proof::Operator { reason: "it is off".into() })),
        |story| drop(story.record_fenced(N1, Proof::Confirmed { method: "ipmi".into(), evidence: "off".into() })),
        |story| drop(story.register(N1, 1, true, facts(8))),
        |story| drop(story.register(N1, 1, false, facts(8))),
        |story| drop(story.register(N1, 77, false, facts(8))),
        |story| {
            let settings = StorageSettings { accepts_late_writes: Some(true), ..Default::default() };
            story.done(Command::ConfigureStorage { name: name("shared"), kind: None, settings });
        },
    ];
    for (place, free) in ways.into_iter().enumerate() {
        let (mut story, web) = waiting();
        free(&mut story);
        story.plan();
        assert_eq!((story.container(web).epoch, story.order(web)), (Epoch(2), Order::Run), "way {place}");
    }
}

#[test]
fn node_that_has_rebooted_or_proves_its_own_end_holds_nothing_back() {
    for (cause, proof) in
        [(FenceCause::RebootSeen { boot: BootId(77) }, lease_over()), (FenceCause::Silence, Proof::Guard)]
    {
        let mut story = cluster();
        let web = run_on_first(&mut story, spec("web"));
        report(&mut story, N1, LateWrites::NotNfs, false, &[]);
        story.begin_fencing(N1, cause).expect("it is up");
        story.record_fenced(N1, proof).expect("it is proof");
        assert_eq!(story.on(web), None);
    }
}

#[test]
fn stop_and_start_do_not_free_a_waiting_container() {
    let (mut story, web) = waiting();
    for desired in [Desired::Stopped, Desired::Running] {
        story.done(Command::SetDesired { container: web, desired });
        story.plan();
        assert!(matches!(story.order(web), Order::AwaitingReceipt { .. }));
    }
    story.done(Command::SetDesired { container: web, desired: Desired::Stopped });
    story.register(N1, 77, false, facts(8)).expect("it is fenced");
    story.plan();
    assert_eq!(story.on(web), None);
}
