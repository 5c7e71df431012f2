//! The keys, grants and extents of a LUN. `cargo sim --san` has their races.

use std::sync::Arc;

use crate::command::SanCommand;
use crate::query::volumes::san;
use crate::test_cluster::{TestCluster, name, spec};
use crate::*;

const GIB: u64 = 1 << 30;
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

/// Two nodes and a LUN of eight extents.
struct Site(TestCluster);

impl Site {
    /// Both nodes have their keys, and the labels are not read yet.
    fn new() -> Site {
        let mut site = Site(TestCluster::with_nodes(2));
        let kind = StorageKind::San { path: "/srv/san".into(), bytes: 2 * GIB, device: "/dev/lun".into() };
        site.0.done(Command::RegisterStorage { name: name("san"), kind });
        for node in [ONE, TWO] {
            let report = Arc::new(NodeReport { feature_level: level::NEWEST, ..NodeReport::default() });
            site.0.done(Command::ReportNode { node, incarnation: site.0.incarnation(node), report });
            (0..2).for_each(|_| site.report(node, |_| {}));
        }
        site
    }

    fn with_labels(volumes: Vec<LabelledVolume>) -> Site {
        let mut site = Site::new();
        let survey = Survey { number: site.lun().survey, volumes };
        site.report(ONE, |report| report.survey = Some(Arc::new(survey)));
        assert_eq!(site.lun().phase, LunPhase::Ready);
        site
    }

    fn lun(&self) -> &Lun {
        self.0.state.lun(&name("san")).unwrap()
    }

    fn report(&mut self, node: NodeId, change: impl FnOnce(&mut LunReport)) {
        let mut report = LunReport {
            storage: name("san"),
            mark: "lun".into(),
            view: LunNode { extents: 8, paths: 2, paths_up: 2, ..LunNode::default() },
            key: self.lun().key_of(node).map(|it| it.key),
            given_up: None,
            has_lost_reservation: false,
            keys_seen: Vec::new(),
            removals: Vec::new(),
            uses: Vec::new(),
            survey: None,
        };
        change(&mut report);
        let (incarnation, report) = (self.0.incarnation(node), Arc::new(report));
        self.0.done(Command::San(SanCommand::Report { node, incarnation, report }));
    }

    /// Asks for the volume, and returns its extents if it is granted. The ticket is the number of the node.
    fn ask(&mut self, node: NodeId, container: ContainerId) -> Option<Vec<u32>> {
        self.report(node, |report| report.uses = vec![use_of(node, container, UseStage::Asked)]);
        let order = san::orders(&self.0.state, node).remove(0);
        order.grants.iter().find(|grant| grant.volume == container.into()).map(|grant| grant.extents.to_vec())
    }

    fn try_create(&mut self, spec: ContainerSpec) -> Result<(), String> {
        let spec = Arc::new(ContainerSpec { storage: name("san"), ..spec });
        let command = Command::CreateContainer { spec, annotations: Arc::default(), desired: Desired::Stopped };
        self.0.outcome(command).map(drop).map_err(|refusal| refusal.to_string())
    }

    /// Creates a container that has no node, so that either may ask for its volume.
    fn create(&mut self, text: &str) -> ContainerId {
        self.try_create(spec(text)).unwrap();
        self.0.state.container_named(&name(text)).unwrap().id
    }
}

fn use_of(node: NodeId, container: ContainerId, stage: UseStage) -> VolumeUse {
    let (volume, purpose, bytes) = (container.into(), UsePurpose::Mount, 2 * GIB - Lun::DEFINITION_BYTES);
    VolumeUse { volume, ticket: node.0, purpose, stage, bytes, labelled: 0, used: 0 }
}

#[test]
fn nothing_is_granted_before_the_labels_are_read_and_no_labelled_extent_after_it() {
    let mut site = Site::new();
    let web = site.create("web");
    assert_eq!(site.ask(ONE, web), None);

    let foreign = LabelledVolume { serial: 9, volume: VolumeId(1), is_own: false, extents: [3, 1].into() };
    let mut site = Site::with_labels(vec![foreign]);
    let web = site.create("web");
    assert_eq!(site.ask(ONE, web), Some(vec![2, 4]));
    assert_eq!(san::orphans(&site.0.state, site.lun()).map(|it| it.former).collect::<Vec<_>>(), [Some(VolumeId(1))]);
}

#[test]
fn a_release_counts_only_from_a_node_with_a_path() {
    let mut site = Site::with_labels(Vec::new());
    let web = site.create("web");
    let extents = site.ask(ONE, web);
    for (paths_up, expected) in [(0, None), (1, extents)] {
        site.report(ONE, |report| {
            (report.view.paths_up, report.uses) = (paths_up, vec![use_of(ONE, web, UseStage::Released)]);
        });
        assert_eq!(site.ask(TWO, web), expected);
    }
}

#[test]
fn the_volume_of_a_lost_node_waits_until_its_key_is_gone_and_says_so() {
    let mut site = Site::with_labels(Vec::new());
    let (web, key) = (site.create("web"), site.lun().live_key_of(ONE).unwrap());
    site.ask(ONE, web).unwrap();
    site.0.lose(ONE);
    assert_eq!(site.ask(TWO, web), None);
    assert_eq!(san::orders(&site.0.state, TWO)[0].preempts, [key]);

    site.report(TWO, |report| report.removals = vec![KeyRemoval { key, proof: RemovalProof::Absent }]);
    assert_eq!(site.ask(TWO, web), None);
    assert!(san::orders(&site.0.state, TWO)[0].delays[0].waits_for.starts_with("60 s to pass"));
    site.report(TWO, |report| report.removals = vec![KeyRemoval { key, proof: RemovalProof::Waited }]);
    assert_eq!(site.ask(TWO, web), Some(vec![1, 2]));
}

#[test]
fn a_preempter_that_never_ends_its_wait_is_replaced() {
    let mut site = Site::with_labels(Vec::new());
    let stray = Lun::key_from(Lun::KEY_PREFIX, 1 << 20);
    site.report(ONE, |report| report.keys_seen = vec![stray]);
    site.report(ONE, |report| report.removals = vec![KeyRemoval { key: stray, proof: RemovalProof::Absent }]);
    for (seconds, preempter) in [(70, ONE), (20, TWO)] {
        site.0.pass(Span::seconds(seconds));
        site.report(TWO, |_| {});
        assert_eq!(site.lun().key(stray).unwrap().preempter, Some(preempter));
    }
}

#[test]
fn a_replacement_counts_only_if_no_other_node_was_to_preempt_the_key() {
    for (is_contested, stage) in [(false, KeyStage::Gone), (true, KeyStage::Revoked)] {
        let mut site = Site::with_labels(Vec::new());
        let key = site.lun().live_key_of(ONE).unwrap();
        site.report(ONE, |report| report.given_up = report.key.take());
        if is_contested {
            site.0.pass(Span::seconds(10));
            site.report(TWO, |_| {});
        }
        site.report(ONE, |report| report.removals = vec![KeyRemoval { key, proof: RemovalProof::Replaced }]);
        assert_eq!(site.lun().key(key).unwrap().stage, stage);
    }
}

#[test]
fn a_deleted_container_comes_back_on_a_full_lun() {
    let mut site = Site::with_labels(Vec::new());
    let container = site.create("web");
    site.ask(ONE, container).unwrap();
    site.try_create(ContainerSpec { disk_bytes: 6 * GIB, ..spec("big") }).unwrap();
    site.0.done(Command::SetDesired { container, desired: Desired::Running });
    site.0.plan();
    site.0.done(Command::SetDesired { container, desired: Desired::Deleted });
    site.0.close(container, End::Stopped);
    site.0.done(Command::Repair(RepairCommand::Undelete { container, name: name("web") }));
}

#[test]
fn keys_that_never_become_live_do_not_pile_up() {
    let mut site = Site::with_labels(Vec::new());
    for _ in 0..50 {
        let key = site.lun().key_of(ONE).unwrap().key;
        site.report(ONE, |report| report.given_up = report.key.take());
        site.report(ONE, |report| {
            (report.key, report.removals) = (None, vec![KeyRemoval { key, proof: RemovalProof::Replaced }]);
        });
        site.0.pass(Span::seconds(10));
    }
    assert!(site.lun().keys.len() < 8, "{:?}", site.lun().keys);
}

#[test]
fn a_lun_is_not_removed_while_a_preempted_node_is_away() {
    let mut site = Site::with_labels(Vec::new());
    let key = site.lun().live_key_of(ONE);
    site.report(TWO, |report| (report.given_up, report.has_lost_reservation) = (report.key.take(), true));
    assert_eq!(site.lun().key(key.unwrap()).unwrap().stage, KeyStage::Revoked);
    site.0.lose(ONE);
    let refusal = site.0.refused(Command::RemoveStorage { name: name("san") }).to_string();
    assert!(refusal.contains("may still have writes queued"), "{refusal}");
}

#[test]
fn extents_are_promised_at_the_creation_and_keep_needs_a_lun_of_its_own() {
    let mut site = Site::with_labels(Vec::new());
    site.try_create(ContainerSpec { disk_bytes: 5 * GIB, ..spec("big") }).unwrap();
    let refusal = site.try_create(ContainerSpec { disk_bytes: 4 * GIB, ..spec("more") }).unwrap_err();
    assert!(refusal.contains("needs 4 GiB more on storage san, which has 3 GiB left"), "{refusal}");
    let refusal = site.try_create(ContainerSpec { on_quorum_loss: OnQuorumLoss::Keep, ..spec("kept") }).unwrap_err();
    assert!(refusal.contains("a LUN of their own"), "{refusal}");
}

#[test]
fn a_second_node_with_the_same_initiator_name_gets_no_key() {
    let mut site = Site::with_labels(Vec::new());
    site.report(ONE, |report| report.view.initiator = "iqn.a".into());
    site.report(TWO, |report| (report.view.initiator, report.given_up) = ("iqn.a".into(), report.key.take()));
    let order = san::orders(&site.0.state, TWO).remove(0);
    assert!(order.key.is_none() && order.preempts.is_empty() && order.obstacle.contains("iqn.a"), "{order:?}");
}

#[test]
fn only_an_operator_replaces_a_lost_volume_and_its_remains_are_kept() {
    for remains in [0, 1] {
        let mut site = Site::with_labels(Vec::new());
        let container = site.create("web");
        let extents = site.ask(ONE, container).unwrap();
        let released = VolumeUse { labelled: 2, ..use_of(ONE, container, UseStage::Released) };
        site.report(ONE, |report| report.uses = vec![released]);
        let mut lun = site.lun().clone();
        let volume = lun.volume_entry(container.into());
        (volume.extents, volume.labelled, volume.serial) = (extents[..remains].into(), 1, u64::MAX - 1);
        site.0.state.put_lun(lun);

        site.0.done(Command::SetDesired { container, desired: Desired::Running });
        for _ in 0..2 {
            site.0.pass(Span::seconds(160));
            site.0.plan();
            let node = site.0.on(container).unwrap();
            site.ask(node, container).unwrap();
            site.0.close(container, End::VolumeMissing { reason: "no labels".into() });
            let afresh = Command::Repair(RepairCommand::StartAfresh { container });
            site.0.refused(afresh);
            site.report(node, |report| report.uses = vec![use_of(node, container, UseStage::Released)]);
        }
        site.0.done(Command::Repair(RepairCommand::StartAfresh { container }));
        let new = site.ask(ONE, container).unwrap();
        assert!(new.len() == 2 && extents[..remains].iter().all(|old| !new.contains(old)), "{new:?}");
        let serial = site.lun().volume(container.into()).unwrap().serial;
        assert_eq!(san::orphans(&site.0.state, site.lun()).filter(|it| it.serial < serial).count(), remains);
    }
}
