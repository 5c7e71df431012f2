//! Tests that copies stay with their disks when nodes are removed, reinstalled or replaced.

use super::*;
use crate::apply::recovery::{self, Recovery};
use crate::model::repairs::RepairCommand;
use crate::{Generation, LogsRead, MirrorDisk};

fn has_disk(story: &mut TestCluster, node: NodeId, disk: &MirrorDisk) {
    let finding =
        StorageFinding { bytes_total: 100 * GIB, bytes_free: 50 * GIB, disk: disk.clone(), ..Default::default() };
    let storages = Arc::new([(name("own"), finding)].into());
    let report = Arc::new(NodeReport { storages, feature_level: level::WAYS_BACK, ..NodeReport::default() });
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
}

/// Returns a container with its only current copy on node-1, the disk of that copy, and an older image of the disk.
fn on_one_copy() -> (TestCluster, ContainerId, [MirrorDisk; 2]) {
    let mut story = cluster(&["", "", ""]);
    let web = run_whole(&mut story, "web");
    let image = MirrorDisk { mark: 7, ..MirrorDisk::default() }.stamped(1);
    let disk = image.stamped(2);
    has_disk(&mut story, N[1], &image);
    has_disk(&mut story, N[1], &disk);
    says(&mut story, web, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    (story, web, [disk, image])
}

fn take_copies(node: NodeId) -> Command {
    Command::Repair(RepairCommand::TakeCopies { storage: name("own"), node })
}

#[test]
fn moved_disk_brings_its_copy_and_a_clone_or_an_image_does_not() {
    let (mut story, web, [disk, image]) = on_one_copy();
    has_disk(&mut story, N[3], &disk);
    assert!(story.refused(take_copies(N[3])).to_string().contains("is a clone"));
    story.begin_fencing(N[1], crate::FenceCause::Silence).expect("it is silent");
    assert!(story.refused(take_copies(N[3])).to_string().contains("may still write"));
    story.record_fenced(N[1], crate::test_cluster::lease_over()).expect("its lease is over");

    has_disk(&mut story, N[3], &image.stamped(3));
    assert!(story.refused(take_copies(N[3])).to_string().contains("older image"));
    has_disk(&mut story, N[3], &disk.stamped(4));
    story.plan();
    assert_eq!(story.on(web), None);
    assert_alarm(&story, "storage adopt own --node node-3");

    for _ in 0..2 {
        story.done(take_copies(N[3]));
    }
    story.done(Command::RemoveNode { node: N[1] });
    story.plan();
    assert_eq!((story.on(web), current(&story, web)), (Some(N[3]), vec![N[3]]));
}

#[test]
fn disk_that_moves_into_the_node_of_the_stale_copy_is_not_overwritten() {
    let (mut story, web, [disk, _]) = on_one_copy();
    story.lose(N[1]);
    let disk = disk.stamped(3);
    says(&mut story, web, N[2], CopyState::Failed("its files are missing".into()), None);
    has_disk(&mut story, N[2], &disk);
    let order = watched(&story.state, N[2]).pop().and_then(|volume| volume.mirror).expect("it has a copy");
    assert!(order.is_peers_disk(&disk));
    story.done(take_copies(N[2]));
    story.plan();
    assert_eq!((story.on(web), current(&story, web)), (Some(N[2]), vec![N[2]]));
}

#[test]
fn node_that_returns_with_an_image_of_its_disk_starts_nothing_until_that_is_promoted() {
    let (mut story, web, [disk, image]) = on_one_copy();
    let returns_with = |story: &mut TestCluster, boot, disk: &MirrorDisk| {
        story.lose(N[1]);
        story.register(N[1], boot, true, crate::test_cluster::facts(8)).expect("it registers");
        let order = watched(&story.state, N[1]).pop().and_then(|volume| volume.mirror).expect("it has a copy");
        assert!(order.awaits_seed, "nothing is attached before the log has a new stamp");
        has_disk(story, N[1], disk);
        story.plan();
        story.on(web)
    };
    assert_eq!(returns_with(&mut story, 20, &disk.stamped(3)), Some(N[1]));
    assert_eq!(returns_with(&mut story, 21, &image.stamped(4)), None);

    let command = MirrorCommand::AcceptLoss { node: N[1] };
    story.done(Command::Mirror { volume: web.into(), storage: name("own"), command });
    says(&mut story, web, N[1], CopyState::Ready, None);
    story.plan();
    assert_eq!(story.on(web), Some(N[1]));
}

#[test]
fn copy_of_a_deleted_container_follows_its_disk() {
    let (mut story, web, [disk, _]) = on_one_copy();
    story.done(Command::SetDesired { container: web, desired: Desired::Deleted });
    story.close(web, End::Stopped);
    let later = disk.stamped(3);
    has_disk(&mut story, N[1], &later);
    story.lose(N[1]);
    let home = |story: &TestCluster| story.state.deleted()[&web].mirror.as_ref().expect("it has one").copies[0].node;
    for (disk, expected) in [(disk.stamped(4), N[1]), (later.stamped(5), N[3])] {
        has_disk(&mut story, N[3], &disk);
        story.done(take_copies(N[3]));
        assert_eq!(home(&story), expected);
    }
}

#[test]
fn of_two_nodes_that_went_down_together_only_one_can_be_removed() {
    let mut story = cluster(&["", ""]);
    run_whole(&mut story, "web");
    story.lose(N[1]);
    story.lose(N[2]);
    story.done(Command::RemoveNode { node: N[1] });
    assert!(story.refused(Command::RemoveNode { node: N[2] }).to_string().contains("join-token --for node-2"));
}

#[test]
fn node_is_not_removed_while_the_other_current_copy_has_lost_its_disk() {
    for has_other_disk in [true, false] {
        let mut story = cluster(&["", ""]);
        let web = run_whole(&mut story, "web");
        has_disk(&mut story, N[1], &MirrorDisk { mark: 7, ..MirrorDisk::default() }.stamped(1));
        story.lose(N[1]);
        story.lose(N[2]);
        story.register(N[1], 20, true, crate::test_cluster::facts(8)).expect("it registers");
        match has_other_disk {
            true => has_disk(&mut story, N[1], &MirrorDisk { mark: 8, ..MirrorDisk::default() }.stamped(1)),
            false => says(&mut story, web, N[1], CopyState::Failed("its files are missing".into()), None),
        }
        assert!(story.refused(Command::RemoveNode { node: N[2] }).to_string().contains("only current copy"));
    }
}

#[test]
fn moved_disk_gets_no_new_copy_before_it_is_adopted() {
    let (mut story, _, [disk, _]) = on_one_copy();
    story.lose(N[1]);
    has_disk(&mut story, N[3], &disk.stamped(3));
    let lack = |story: &TestCluster| {
        let storage = story.state.storage(&name("own")).expect("it is there");
        space::lack_of_room(&story.state, N[3], storage, VolumeId(999), GIB)
    };
    assert!(lack(&story).is_some_and(|why| why.to_string().contains("copies of another node")));
    story.done(take_copies(N[3]));
    assert_eq!(lack(&story), None);
}

/// Returns a container with its only current copy on node-1, and the disk of the stale copy on node-2 with an older image.
fn with_stale_disk() -> (TestCluster, ContainerId, [MirrorDisk; 2]) {
    let (mut story, web, _) = on_one_copy();
    let image = MirrorDisk { mark: 8, ..MirrorDisk::default() }.stamped(1);
    let disk = image.stamped(2);
    has_disk(&mut story, N[2], &image);
    has_disk(&mut story, N[2], &disk);
    (story, web, [disk, image])
}

#[test]
fn moved_disk_keeps_its_stale_copy_for_the_adoption() {
    let (mut story, web, [disk, _]) = with_stale_disk();
    let born = mirror(&story, web).copy_on(N[2]).expect("it has a copy").born;
    story.lose(N[2]);
    has_disk(&mut story, N[3], &disk.stamped(3));
    story.done(Command::RemoveNode { node: N[2] });
    story.plan();
    assert!(mirror(&story, web).copy_on(N[3]).is_none());
    assert_alarm(&story, "storage adopt own --node node-3");
    story.done(take_copies(N[3]));
    assert_eq!(mirror(&story, web).copy_on(N[3]).map(|copy| copy.born), Some(born));
}

#[test]
fn clone_of_a_disk_that_is_still_in_its_node_takes_new_copies() {
    let (mut story, _, [disk, _]) = with_stale_disk();
    for disk in [disk, disk_of(&story.state, N[1], &name("own")).expect("it has one").clone()] {
        has_disk(&mut story, N[3], &disk.stamped(3));
        let storage = story.state.storage(&name("own")).expect("it is there");
        assert_eq!(space::lack_of_room(&story.state, N[3], storage, VolumeId(999), GIB), None);
    }
}

#[test]
fn image_of_a_stale_copy_is_rebuilt_only_while_there_is_a_source() {
    for has_source in [true, false] {
        let (mut story, web, [_, image]) = with_stale_disk();
        let born = |story: &TestCluster| mirror(story, web).copy_on(N[2]).expect("it has a copy").born;
        let before = born(&story);
        story.lose(N[2]);
        if !has_source {
            story.lose(N[1]);
        }
        story.register(N[2], 20, true, crate::test_cluster::facts(8)).expect("it registers");
        has_disk(&mut story, N[2], &image.stamped(3));
        says(&mut story, web, N[2], CopyState::Failed("it is another disk".into()), Some(MirrorAsk::Renew));
        assert_eq!(born(&story) != before, has_source);
        if !has_source {
            let command = MirrorCommand::AcceptLoss { node: N[2] };
            story.done(Command::Mirror { volume: web.into(), storage: name("own"), command });
            assert_eq!((current(&story, web), born(&story)), (vec![N[2]], before));
        }
    }
}

#[test]
fn only_the_source_of_a_sync_is_needed_for_it() {
    let mut story = cluster(&["", ""]);
    let web = run_whole(&mut story, "web");
    for (state, needed) in [(CopyState::Syncing(50), [Some("web".to_owned()), None]), (CopyState::Ready, [None, None])]
    {
        says(&mut story, web, N[2], state, None);
        let synced = |node| crate::query::volumes::synced_from(&story.state, story.state.node(node).unwrap());
        assert_eq!([N[1], N[2]].map(synced), needed);
    }
}

#[test]
fn source_of_an_unfinished_sync_is_not_removed() {
    for state in [CopyState::Syncing(50), CopyState::Unknown] {
        let mut story = cluster(&["", ""]);
        let web = run_whole(&mut story, "web");
        says(&mut story, web, N[2], state, None);
        story.lose(N[1]);
        assert!(story.refused(Command::RemoveNode { node: N[1] }).to_string().contains("only current copy"));
        says(&mut story, web, N[2], CopyState::Ready, None);
        story.done(Command::RemoveNode { node: N[1] });
    }
}

#[test]
fn attached_copy_outlives_the_loss_of_its_stamps() {
    let (mut story, web, _) = on_one_copy();
    let afresh = MirrorDisk { mark: 7, ..MirrorDisk::default() }.stamped(9);
    has_disk(&mut story, N[1], &afresh);
    story.lose(N[1]);
    story.register(N[1], 20, true, crate::test_cluster::facts(8)).expect("it registers");
    has_disk(&mut story, N[1], &afresh.stamped(10));
    story.plan();
    assert_eq!(story.on(web), Some(N[1]));
}

#[test]
fn recovery_remembers_which_copy_was_stale() {
    let (mut story, web, _) = on_one_copy();
    story.lose(N[1]);
    let survivor = Arc::clone(story.state.members().next().expect("it has a member"));
    let generation = Generation { number: 2, id: 9 };
    let recovered = recovery::recover(&story.state, &Recovery { generation, survivor, term: 9, logs: LogsRead::Fewer });
    let recovered = recovered.expect("it is recovered");
    let mirror = recovered.mirror(web.into(), &name("own")).expect("it has one");
    assert_eq!(mirror.copies.iter().map(|copy| copy.was_stale).collect::<Vec<_>>(), [false, true]);
    assert!(copy_condition(&recovered, mirror, &mirror.copies[1]).to_string().contains("was stale"));
}
