//! Replaces the volumes of the log by those that the labels name. That happens before the first grant: on a new storage,
//! for an adoption, and after a recovery from an older state.

use std::collections::{BTreeMap, BTreeSet};

use super::Step;
use crate::event::SanNews;
use crate::model::ids::{NodeId, VolumeId};
use crate::model::names::Names as _;
use crate::model::san::{KeyStage, LabelledVolume, Lun, LunPhase, LunReport, LunVolume, Survey};
use crate::query::volumes::san;

/// Whether each extent exists, and belongs to one volume.
pub(super) fn is_valid(survey: &Survey) -> bool {
    let mut seen = BTreeSet::new();
    let mut extents = survey.volumes.iter().flat_map(|volume| volume.extents.iter());
    survey.volumes.iter().all(|volume| !volume.extents.is_empty())
        && extents.all(|extent| (1..=Lun::EXTENTS_MAX).contains(extent) && seen.insert(*extent))
}

impl Step<'_> {
    pub(super) fn take_survey(&mut self, lun: &mut Lun, node: NodeId, report: &LunReport) {
        let Some(survey) = report.survey.as_ref().filter(|it| it.number == lun.survey) else { return };
        // Any other key may still be writing labels.
        let is_own = |key: &u64| lun.key(*key).is_some_and(|it| matches!(it.stage, KeyStage::Issued | KeyStage::Live));
        if lun.phase == LunPhase::Ready || lun.revoked_keys().next().is_some() || !report.keys_seen.iter().all(is_own) {
            return;
        }

        let known: BTreeMap<u64, &LunVolume> = lun.volumes.iter().map(|volume| (volume.serial, volume)).collect();
        let mut found: Vec<&LabelledVolume> = survey.volumes.iter().collect();
        // Of two volumes with one id, the one that the log knows keeps it.
        found.sort_by_key(|it| !known.contains_key(&it.serial));
        let mut volumes: BTreeMap<VolumeId, LunVolume> = BTreeMap::new();
        for labelled in found {
            let before = known.get(&labelled.serial);
            let (volume, former) = match before {
                Some(before) if before.former == Some(labelled.volume) => (before.volume, before.former),
                // A container has adopted it, and has not written the label yet.
                Some(before) if !labelled.is_own && san::is_needed(self.state, lun, before.volume) => {
                    (before.volume, None)
                }
                _ if labelled.is_own && san::is_needed(self.state, lun, labelled.volume) => (labelled.volume, None),
                _ => (self.state.new_container_id().into(), Some(labelled.volume)),
            };
            let (volume, former) = match volumes.contains_key(&volume) {
                true => (self.state.new_container_id().into(), Some(labelled.volume)),
                false => (volume, former),
            };
            let (serial, extents, count) = (labelled.serial, labelled.extents.clone(), labelled.extents.len() as u32);
            volumes
                .insert(volume, LunVolume { volume, serial, former, extents, labelled: count, ..Default::default() });
        }
        // A container whose labels are gone must not start with a new, empty volume as if nothing had happened.
        for lost in lun.volumes.iter().filter(|it| it.labelled > 0 && san::is_needed(self.state, lun, it.volume)) {
            volumes.entry(lost.volume).or_insert(LunVolume { volume: lost.volume, labelled: 1, ..Default::default() });
        }

        (lun.volumes, lun.phase) = (volumes.into_values().collect(), LunPhase::Ready);
        // The node has written the header before it read the labels.
        lun.nodes.iter_mut().for_each(|view| view.is_foreign = false);
        let (name, storage, orphans) =
            (self.state.node_name(node), &lun.storage, san::orphans(self.state, lun).count());
        let text = format!(
            "{name} has read the labels of storage {storage}: {} volumes, {orphans} of them unknown to this cluster",
            survey.volumes.len()
        );
        self.tell_of_lun(lun, SanNews::LabelsRead, Some(node), text);
    }
}
