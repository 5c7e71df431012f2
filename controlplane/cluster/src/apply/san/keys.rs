//! The life of a key: issued, live, revoked, gone. A key is never issued twice, and only a revoked one is preempted, so
//! an order that comes late does no harm.

use planted::planted;

use super::Step;
use crate::event::SanNews;
use crate::model::digest;
use crate::model::ids::NodeId;
use crate::model::names::Names as _;
use crate::model::san::{KeyRemoval, KeyStage, Lun, LunKey, LunPhase, LunReport, RemovalProof};
use crate::model::time::Span;
use crate::query::volumes::san;

/// Time after which another node takes the task of a preempter that has no result, for example because it has no path.
const PREEMPTED_WITHIN: Span = Span::seconds(10);
/// The same once it has found the key absent. It has to wait 60 s then, and may lose its paths meanwhile.
const WAITED_WITHIN: Span = Span::seconds(90);
/// Time for which a key that is gone may still be in the reports of nodes, which read the keys every second.
const SEEN_FOR: Span = Span::seconds(30);

impl Step<'_> {
    pub(super) fn note_own_key(&mut self, lun: &mut Lun, node: NodeId, report: &LunReport) {
        let Some(own) = lun.key_of(node).map(|it| it.key) else { return };
        if report.given_up != Some(own) {
            if report.key == Some(own) && lun.live_key_of(node).is_none() {
                self.set_stage(lun, own, KeyStage::Live);
            }
        } else if report.has_lost_reservation {
            let (name, storage) = (self.state.node_name(node), &lun.storage);
            let text = format!("{name} finds storage {storage} without a reservation, so all its keys are replaced");
            self.tell_of_lun(lun, SanNews::ReservationLost, Some(node), text);
            lun.reservation_lost = Some(self.state.clock());
            for key in lun.keys.clone() {
                self.revoke(lun, key.key, "the array has lost the reservation");
            }
        } else {
            self.revoke(lun, own, "its node has rebooted, or has lost it");
        }
    }

    /// Does nothing to a key that is revoked or gone already.
    pub(super) fn revoke(&mut self, lun: &mut Lun, key: u64, why: &str) {
        let Some(known) = lun.key(key).filter(|it| matches!(it.stage, KeyStage::Issued | KeyStage::Live)) else {
            return;
        };
        let text = format!("{} is revoked: {why}", self.key_name(lun, known));
        self.tell_of_lun(lun, SanNews::KeyRevoked, known.node, text);
        self.set_stage(lun, key, KeyStage::Revoked);
        lun.survey = self.index.0;
    }

    fn key_name(&self, lun: &Lun, key: &LunKey) -> String {
        match key.node {
            Some(node) => format!("the key of {} for storage {}", self.state.node_name(node), lun.storage),
            None => format!("key {:#x} of storage {}", key.key, lun.storage),
        }
    }

    fn set_stage(&self, lun: &mut Lun, key: u64, stage: KeyStage) {
        for known in lun.keys.iter_mut().filter(|it| it.key == key) {
            (known.stage, known.since, known.preempter, known.is_absent) = (stage, self.state.clock(), None, false);
        }
    }

    fn add_key(&self, lun: &mut Lun, key: u64, node: Option<NodeId>) {
        let (stage, since) = (KeyStage::Issued, self.state.clock());
        lun.keys.push(LunKey { key, node, stage, since, preempter: None, is_contested: false, is_absent: false });
    }

    pub(super) fn note_removals(&mut self, lun: &mut Lun, node: NodeId, removals: &[KeyRemoval]) {
        for removal in removals {
            let Some(key) = lun.revoked_keys().find(|it| it.key == removal.key).cloned() else { continue };
            let name = self.state.node_name(node);
            let how = match removal.proof {
                RemovalProof::Preempted => format!("{name} has preempted it"),
                RemovalProof::Waited => "it has been absent for 60 s".to_owned(),
                // Another node's preempt may have removed it from a path that is down here, without aborting its writes.
                RemovalProof::Replaced if !key.is_contested => format!("{name} has replaced it"),
                _ if planted!("absent-key-counts-as-gone") => String::new(),
                RemovalProof::Replaced | RemovalProof::Absent => {
                    let is_named = |it: &&mut LunKey| it.key == key.key && it.preempter == Some(node);
                    lun.keys.iter_mut().filter(is_named).for_each(|it| it.is_absent = true);
                    continue;
                }
            };
            self.tell_of_lun(lun, SanNews::KeyGone, key.node, format!("{} is gone: {how}", self.key_name(lun, &key)));
            self.set_stage(lun, key.key, KeyStage::Gone);
            for volume in &mut lun.volumes {
                volume.hold.take_if(|hold| hold.key == key.key);
            }
        }
    }

    /// Revokes the registered keys that no node should have: those of another cluster or of a lost part of the log, and
    /// those whose registration has arrived late. Once the LUN is in use, the keys of other programs are left alone.
    pub(super) fn revoke_strays(&mut self, lun: &mut Lun, keys_seen: &[u64]) {
        for &key in keys_seen {
            match lun.key(key) {
                None if lun.phase != LunPhase::Ready || Lun::prefix_of(key) == Lun::KEY_PREFIX => {
                    self.add_key(lun, key, None);
                    self.revoke(lun, key, "this cluster does not know it");
                }
                Some(known) if known.stage == KeyStage::Gone && self.has_lasted(known, SEEN_FOR) => {
                    self.set_stage(lun, key, KeyStage::Revoked);
                }
                _ => {}
            }
        }
        for key in lun.keys.clone() {
            if key.node.is_some_and(|node| self.state.node(node).is_none()) {
                self.revoke(lun, key.key, "its node was removed");
            }
        }
    }

    fn has_lasted(&self, key: &LunKey, time: Span) -> bool {
        self.state.clock() >= key.since.after(time)
    }

    /// Makes `node` the preempter of the revoked keys that have none that works.
    pub(super) fn name_preempter(&self, lun: &mut Lun, node: NodeId) {
        let lacks_key = lun.key_of(node).is_none();
        if lacks_key && san::namesake(lun, node).is_some() {
            return;
        }
        let is_attended = |key: &LunKey| {
            let is_at_work = !self.has_lasted(key, if key.is_absent { WAITED_WITHIN } else { PREEMPTED_WITHIN });
            key.preempter.is_some_and(|other| other == node || san::is_up(self.state, other) && is_at_work)
        };
        // Nodes without keys would otherwise share the task, and each would wait for the others before it gets one.
        let takes_all = lacks_key && lun.revoked_keys().any(|key| key.preempter.is_some() && !is_attended(key));
        for key in lun.keys.iter_mut().filter(|it| it.stage == KeyStage::Revoked && it.preempter != Some(node)) {
            if is_attended(key) && (!takes_all || key.is_absent) {
                continue;
            }
            key.is_contested |= key.preempter.is_some();
            (key.preempter, key.since, key.is_absent) = (Some(node), self.state.clock(), false);
        }
    }

    pub(super) fn issue_key(&self, lun: &mut Lun, node: NodeId) {
        // A registration replaces the key on the node's paths. Its preempter would then find it absent, and wait.
        let is_in_the_way = |key: &LunKey| {
            let may_be_on_its_paths = key.node == Some(node) || lun.phase != LunPhase::Ready;
            may_be_on_its_paths && key.preempter != Some(node) && !key.is_absent
        };
        if lun.key_of(node).is_some() || lun.revoked_keys().any(is_in_the_way) || san::namesake(lun, node).is_some() {
            return;
        }
        let unique = digest::of(&(self.state.cluster(), self.state.generation(), self.index));
        self.add_key(lun, Lun::key_from(Lun::KEY_PREFIX, unique), Some(node));
    }

    /// Forgets the keys that are gone. The last one of a node stays, because its gate may still be open.
    pub(super) fn forget_keys(&self, lun: &mut Lun) {
        let is_replaced = |node: NodeId| self.state.node(node).is_none() || lun.key_of(node).is_some();
        let is_over = |key: &&LunKey| {
            key.stage == KeyStage::Gone && self.has_lasted(key, SEEN_FOR) && key.node.is_none_or(is_replaced)
        };
        lun.keys = lun.keys.iter().filter(|key| !is_over(key)).cloned().collect();
    }
}
