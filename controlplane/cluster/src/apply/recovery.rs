//! Builds the state that a new generation begins with after the loss of a majority of members. Objects stay, every
//! incarnation becomes void, and all numbers continue far above anything the lost members may have used.
//! `replica::recovery` chooses the log. See docs/operate/disaster-recovery.md *(8, a5)*.

use std::sync::Arc;

use imbl::OrdMap;
use planted::planted;

use crate::apply::containers::order_for;
use crate::model::container::{Container, Placement};
use crate::model::fence::{FenceCause, LogsRead};
use crate::model::ids::{BootId, ContainerId, Epoch, Generation, Incarnation, NodeId, Revision};
use crate::model::member::{Member, Membership};
use crate::model::mirror::{Mirror, MirrorCopy};
use crate::model::node::{Health, Node};
use crate::model::san::{Lun, LunPhase};
use crate::state::{Brake, PersistentState, State};

/// Added to every epoch and to the next id of everything, once for each generation. No generation uses more by itself,
/// neither that of the lost members nor one that was begun from the same log.
pub const JUMP: u64 = 1 << 20;
/// Bits for the revisions of one generation, and with them its incarnations: more than a year of eight thousand entries
/// a second.
const REVISIONS: u32 = 38;
/// The highest possible number of a generation.
pub const LAST: u64 = (1 << (63 - REVISIONS)) - 1;

/// What the new generation is made from.
#[derive(Clone, Debug)]
pub struct Recovery {
    pub generation: Generation,
    /// The only member from here on. Its log begins in `term`.
    pub survivor: Arc<Member>,
    pub term: u64,
    pub logs: LogsRead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CannotRecover {
    #[error("generation {new} does not come after {old}")]
    NotNewer { old: Generation, new: Generation },
    #[error("generation {0} cannot be: the last one is {LAST}")]
    OutOfGenerations(Generation),
    #[error("a new generation needs an id")]
    NoId,
    #[error("{0} lies above what its generation may hold")]
    OutOfRevisions(Revision),
}

/// Returns the first revision of `generation`.
pub fn first_revision(generation: Generation) -> Revision {
    Revision((generation.number - 1) << REVISIONS)
}

/// Returns the state beneath the first entry of the new generation. What may still run stays assigned to an incarnation
/// that is void, and only a receipt frees it. Errs if the generation is not later than that of the state.
pub fn recover(state: &State, recovery: &Recovery) -> Result<State, CannotRecover> {
    let Recovery { generation, survivor, term, logs } = recovery;
    let persistent = state.persistent();
    if generation.id == 0 {
        return Err(CannotRecover::NoId);
    }
    if generation.number > LAST {
        return Err(CannotRecover::OutOfGenerations(*generation));
    }
    if generation.number <= persistent.generation.number {
        return Err(CannotRecover::NotNewer { old: persistent.generation, new: *generation });
    }
    let jump = JUMP * (generation.number - persistent.generation.number);
    let revision = first_revision(*generation);
    if persistent.revision >= revision {
        return Err(CannotRecover::OutOfRevisions(persistent.revision));
    }
    let voters = [survivor.id].into();
    let membership = Membership { term: *term, index: revision.0, voters, ..Membership::default() };
    let voided = |(id, node): (&NodeId, &Arc<Node>)| (*id, Arc::new(void(node, *logs, revision)));
    let nodes: OrdMap<NodeId, Arc<Node>> = persistent.nodes.iter().map(voided).collect();
    let knows_volumes = state.has_level(crate::level::V0_7);
    let carried = |(id, container): (&ContainerId, &Arc<Container>)| {
        let node = container.assignment().and_then(|assignment| nodes.get(&assignment.node));
        (*id, Arc::new(carried_over(container, node.and_then(|node| fenced_as(node)), jump, knows_volumes)))
    };
    let keeps_hint = persistent.feature_level >= crate::level::WAYS_BACK;
    let containers = persistent.containers.iter().map(carried).collect();
    Ok(State::restore(PersistentState {
        cluster: persistent.cluster,
        generation: *generation,
        revision,
        clock: persistent.clock,
        feature_level: persistent.feature_level,
        next_member: persistent.next_member + jump,
        next_node: persistent.next_node + jump,
        next_container: persistent.next_container + jump,
        membership,
        members: [(survivor.id, survivor.clone())].into_iter().collect(),
        nodes,
        containers,
        statuses: persistent.statuses.clone(),
        leases: persistent.leases.clone(),
        deleted: persistent
            .deleted
            .iter()
            .map(|(id, it)| {
                let container = Arc::new(carried_over(&it.container, None, jump, knows_volumes));
                let mirror = it.mirror.as_ref().map(|mirror| Arc::new(in_doubt(mirror, *logs, revision, keeps_hint)));
                (*id, Arc::new(crate::DeletedContainer { container, mirror, ..(**it).clone() }))
            })
            .collect(),
        node_reports: persistent.node_reports.clone(),
        templates: persistent.templates.clone(),
        storages: persistent.storages.clone(),
        networks: persistent.networks.clone(),
        groups: persistent.groups.clone(),
        services: persistent.services.clone(),
        disks: persistent.disks.iter().map(|(name, disk)| (name.clone(), Arc::new(raised(disk, jump)))).collect(),
        notifications: persistent.notifications.clone(),
        externals: persistent.externals.clone(),
        // These were planned for machines as they were then.
        rebalancing: Default::default(),
        power: Default::default(),
        site: persistent.site,
        updates: Default::default(),
        // Snapshots are named by the numbers of runs.
        backups: match persistent.backups.last_run {
            0 => persistent.backups.clone(),
            last => crate::Backups { last_run: last + jump, ..persistent.backups.clone() },
        },
        mirrors: persistent
            .mirrors
            .iter()
            .map(|(key, it)| (key.clone(), Arc::new(in_doubt(it, *logs, revision, keeps_hint))))
            .collect(),
        luns: persistent
            .luns
            .iter()
            .map(|(name, lun)| (name.clone(), Arc::new(unread(lun, *logs, revision))))
            .collect(),
        accounts: persistent.accounts.clone(),
        // An old log may bring back tokens that were used or removed.
        join_tokens: OrdMap::new(),
        authorities: persistent.authorities.clone(),
        oidc: persistent.oidc.clone(),
        settings: persistent.settings.clone(),
        brake: Brake::Off,
        decisions: persistent.decisions.clone(),
        sessions: persistent.sessions.clone(),
    }))
}

/// Returns the node with its leases void. With the logs of a majority, nodes that are known to be idle stay so. Without
/// them, any node may have registered since and run anything.
fn void(node: &Node, logs: LogsRead, begun: Revision) -> Node {
    let settled = logs == LogsRead::Majority && matches!(node.health, Health::Joined | Health::Fenced { .. });
    if settled {
        return node.clone();
    }
    let (incarnation, boot) = (node.health.incarnation(), node.health.boot().unwrap_or(BootId(0)));
    Node { health: Health::Fencing { incarnation, boot, begun, cause: FenceCause::Recovered { logs } }, ..node.clone() }
}

fn fenced_as(node: &Node) -> Option<Incarnation> {
    matches!(node.health, Health::Fencing { .. }).then(|| node.health.incarnation())
}

/// Returns the container without its handover. What the handover had not finished, a receipt will finish.
fn carried_over(container: &Container, fencing: Option<Incarnation>, jump: u64, knows_volumes: bool) -> Container {
    let mut container = container.clone();
    if planted!("epochs-not-raised") {
        return container;
    }
    // Its epoch will no longer show that it has never run. If the lost part of the log has started it, its volume is used.
    if container.epoch == Epoch(0) && knows_volumes {
        container.volume = crate::VolumeState::Blank;
    }
    container.epoch = Epoch(container.epoch.0 + jump);
    let order = order_for(&container);
    if let Placement::Assigned(assignment) = &mut container.placement {
        assignment.epoch = container.epoch;
        // Saved memory belongs to an epoch of the old generation.
        assignment.live = None;
        if fencing == Some(assignment.incarnation) {
            assignment.order = order;
        }
    }
    container
}

/// The lost part of the log may have changed which copy is current. So none is trusted or discarded until DRBD has compared them.
fn in_doubt(mirror: &Mirror, logs: LogsRead, revision: Revision, keeps_hint: bool) -> Mirror {
    if logs == LogsRead::Majority {
        return mirror.clone();
    }
    let doubted = |copy: &MirrorCopy| MirrorCopy {
        is_current: true,
        is_blank: false,
        is_sealed: false,
        was_stale: keeps_hint && (copy.was_stale || !copy.is_current),
        disk: copy.disk.outdated(),
        ..copy.clone()
    };
    let (copies, version) = (mirror.copies.iter().map(doubted).collect(), revision.0);
    Mirror {
        version,
        term: version,
        is_open: true,
        copies,
        is_new: false,
        swap: None,
        dropped: Vec::new(),
        work: crate::MirrorWork { damage: mirror.work.damage.clone(), ..Default::default() },
        ..mirror.clone()
    }
}

/// The lost part of the log may have given out extents and keys. So all keys are revoked, and the labels are read before
/// anything is granted.
fn unread(lun: &Lun, logs: LogsRead, revision: Revision) -> Lun {
    let mut lun = lun.clone();
    if logs == LogsRead::Majority || planted!("recovered-log-outranks-the-labels") {
        return lun;
    }
    (lun.phase, lun.survey) = (LunPhase::Surveying, revision.0);
    // The keys that are still registered are found again, as those of any other log.
    lun.keys.clear();
    for volume in &mut lun.volumes {
        (volume.hold, volume.wait) = (None, None);
    }
    lun
}

/// Returns the disk with its numbers above all that the lost part of the log may have given. Its holders keep it until
/// their receipts come.
fn raised(disk: &crate::Disk, jump: u64) -> crate::Disk {
    let mut disk =
        crate::Disk { number: disk.number + jump, member_states: Default::default(), next: None, ..disk.clone() };
    disk.reservations.values_mut().for_each(|held| held.epoch.0 += jump);
    disk.job.iter_mut().for_each(|job| job.epoch.0 += jump);
    disk
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::container::{OnQuorumLoss, Order};
    use crate::model::fence::Proof;
    use crate::model::ids::{MemberId, NodeId};
    use crate::test_cluster::{TestCluster, facts, lease_over, member, spec};
    use crate::{invariants, planner};

    const GENERATION: Generation = Generation { number: 2, id: 0xfeed };

    fn begun(story: &TestCluster, logs: LogsRead) -> Result<State, CannotRecover> {
        let survivor = Arc::new(member(2));
        recover(&story.state, &Recovery { generation: GENERATION, survivor, term: 9, logs })
    }

    /// Continues the test in the new generation, whose invariants are those of any state.
    fn recovered(mut story: TestCluster, logs: LogsRead) -> TestCluster {
        story.state = begun(&story, logs).expect("a later generation");
        assert_eq!(invariants::check(&story.state), []);
        story
    }

    fn operator() -> Proof {
        Proof::Operator { reason: "seen dark".into() }
    }

    #[test]
    fn only_a_container_that_has_run_needs_its_volume_afterwards() {
        let mut story = TestCluster::with_nodes(2);
        let (used, new) = (story.run(spec("web")), story.create(spec("db")));
        let story = recovered(story, LogsRead::Majority);
        assert_eq!([used, new].map(|id| story.container(id).has_used_volume()), [true, false]);
    }

    #[test]
    fn everything_is_kept_and_nothing_that_was_granted_counts() {
        let mut story = TestCluster::with_nodes(2);
        let web = story.run(spec("web"));
        let before = story.container(web).clone();
        let story = recovered(story, LogsRead::Majority);
        let state = &story.state;
        assert_eq!((state.generation(), state.revision()), (GENERATION, Revision(1 << REVISIONS)));
        assert_eq!(state.membership().voters[..], [MemberId(2)]);
        assert_eq!(state.members().count(), 1);
        assert_eq!(story.on(web), before.assignment().map(|it| it.node), "it may still run there");
        assert_eq!(story.container(web).epoch, Epoch(before.epoch.0 + JUMP));
        assert!(state.nodes().all(|node| matches!(node.health, Health::Fencing { .. })), "every incarnation is void");
    }

    /// With the logs of a majority, waiting proves the end of a lease again, and the container moves under a higher
    /// epoch *(8)*.
    #[test]
    fn with_a_majority_time_is_a_receipt() {
        let mut story = TestCluster::with_nodes(2);
        let web = story.run(spec("web"));
        let (owner, epoch) = (story.on(web).expect("a place"), story.container(web).epoch);
        let other = NodeId(3 - owner.0);
        let mut story = recovered(story, LogsRead::Majority);
        story.register(other, u128::from(other.0), true, facts(8)).expect("the same boot, shown empty");
        assert_eq!(story.plan(), 0, "nothing says yet that its owner has ended it");
        story.record_fenced(owner, lease_over()).expect("its lease is over");
        story.plan();
        assert_eq!(story.on(web), Some(other));
        assert!(story.container(web).epoch.0 > epoch.0 + JUMP);
    }

    /// Without a majority the other members may still grant leases. Only a node's own registration or an operator
    /// counts, and nothing is placed before every node is accounted for *(a5)*.
    #[test]
    fn without_a_majority_nothing_moves_before_every_node_is_accounted_for() {
        let mut story = TestCluster::with_nodes(3);
        let web = story.run(spec("web"));
        let owner = story.on(web).expect("a place");
        let others: Vec<NodeId> = (1..=4).map(NodeId).filter(|id| *id != owner).collect();
        let mut story = recovered(story, LogsRead::Fewer);
        for proof in [lease_over(), Proof::Guard, Proof::Left] {
            story.record_fenced(owner, proof.clone()).expect_err("it proves nothing of what came later");
        }
        story.register(owner, u128::from(owner.0), true, facts(8)).expect("the same boot, shown empty");
        for id in &others[1..] {
            story.register(*id, u128::from(id.0), true, facts(8)).expect("the same boot, shown empty");
            assert_eq!(story.plan(), 0, "the last one may run it");
            story.refused(crate::Command::MoveContainer { container: web, target: None });
            story.refused(crate::Command::MoveContainer { container: web, target: Some(*id) });
        }
        story.register(others[0], 77, true, facts(8)).expect_err("another boot shows nothing");
        assert!(story.state.awaits_operator(story.state.node(others[0]).expect("it is there")));
        story.record_fenced(others[0], operator()).expect("an operator's word");
        story.plan();
        assert!(story.on(web).is_some());
    }

    /// A node that never registered, or was fenced, as far as the survivor knows, may have registered since.
    #[test]
    fn without_a_majority_no_node_is_known_to_be_idle() {
        let mut story = TestCluster::with_nodes(2);
        story.lose(NodeId(1));
        let joined = crate::Command::JoinNode {
            is_never_paused: false,
            name: crate::test_cluster::name("late"),
            role: crate::Role::Active,
            labels: Default::default(),
            failure_domain: "".into(),
            secret: crate::SecretHash(9),
        };
        story.done(joined);
        let waits = |story: &TestCluster| story.state.nodes().filter(|node| node.may_serve_elsewhere()).count();
        assert_eq!(
            waits(&recovered(TestCluster { state: story.state.clone(), ..TestCluster::bare() }, LogsRead::Majority)),
            0
        );
        let mut story = recovered(story, LogsRead::Fewer);
        assert_eq!(waits(&story), 4);
        for id in 1..=4 {
            story.record_fenced(NodeId(id), operator()).expect("an operator's word");
        }
        assert_eq!(story.state.awaited_from_before(), None);
    }

    #[test]
    fn a_handover_and_what_was_kept_wait_for_their_receipt() {
        let mut story = TestCluster::with_nodes(2);
        let kept = story.run(crate::ContainerSpec { on_quorum_loss: OnQuorumLoss::Keep, ..spec("kept") });
        let owner = story.on(kept).expect("a place");
        story.lose(owner);
        assert!(matches!(story.order(kept), Order::AwaitingReceipt { .. }));
        let moved = story.run(spec("moved"));
        story.done(crate::Command::MoveContainer { container: moved, target: None });
        for logs in [LogsRead::Majority, LogsRead::Fewer] {
            let mut story = recovered(TestCluster { state: story.state.clone(), ..TestCluster::bare() }, logs);
            for id in 1..=3 {
                // A fenced node that keeps nothing needs no further proof.
                let _ = story.record_fenced(NodeId(id), operator());
                let node = story.state.node(NodeId(id)).expect("it is there").clone();
                assert!(matches!(node.health, Health::Fenced { .. }), "{}", node.health);
            }
            assert!([kept, moved].iter().all(|id| story.on(*id).is_none()));
            assert!(
                !planner::plan(&story.state, &Default::default(), story.now)
                    .commands
                    .iter()
                    .any(|command| { matches!(command, crate::Command::Assign { .. }) }),
                "no node serves yet"
            );
        }
    }

    #[test]
    fn a_generation_that_is_not_later_or_has_no_id_is_refused() {
        let story = recovered(TestCluster::with_nodes(1), LogsRead::Fewer);
        assert!(matches!(begun(&story, LogsRead::Fewer), Err(CannotRecover::NotNewer { .. })));
        let survivor = Arc::new(member(1));
        let recovery = Recovery { generation: Generation::numbered(3), survivor, term: 1, logs: LogsRead::Fewer };
        assert_eq!(recover(&story.state, &recovery).err(), Some(CannotRecover::NoId));
        let numbered = |number| Recovery { generation: Generation { number, id: 1 }, ..recovery.clone() };
        let next = recover(&story.state, &numbered(3));
        assert_eq!(next.expect("a later one").revision(), Revision(2 << REVISIONS));
        assert!(recover(&story.state, &numbered(LAST)).is_ok());
        assert!(matches!(recover(&story.state, &numbered(LAST + 1)), Err(CannotRecover::OutOfGenerations(_))));
    }

    /// If another generation was begun from the same log, the epochs of this one lie above everything that the other
    /// may have used.
    #[test]
    fn epochs_and_ids_rise_with_every_generation_on_the_way() {
        let mut story = TestCluster::with_nodes(1);
        let web = story.run(spec("web"));
        let before = story.container(web).epoch.0;
        let recovery = |number| Recovery {
            generation: Generation { number, id: 1 },
            survivor: Arc::new(member(1)),
            term: 2,
            logs: LogsRead::Fewer,
        };
        for (number, jumps) in [(2, 1), (3, 2), (9, 8)] {
            let next = recover(&story.state, &recovery(number)).expect("a later one");
            assert_eq!(next.container(web).expect("it is kept").epoch.0, before + jumps * JUMP);
            assert_eq!(next.persistent().next_container, story.state.persistent().next_container + jumps * JUMP);
        }
    }
}
