//! Judges how full volumes, shared disks and folder storages are. The caller passes what the nodes have measured.

use std::collections::BTreeMap;

use super::size_text;
use crate::model::alarm::{Alarm, AlarmKind, AlarmText};
use crate::model::container::{Container, Desired};
use crate::model::disk::Disk;
use crate::model::ids::ContainerId;
use crate::model::report::StorageFinding;
use crate::state::State;

/// An alarm begins at the first share and ends below the second, so that it does not come and go.
const LOW_PERCENT: u64 = 90;
const AMPLE_PERCENT: u64 = 87;
const FULL_PERCENT: u64 = 100;

/// The file system of a container as `df` shows it inside.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    pub bytes_percent: u64,
    pub inodes_percent: u64,
    /// It is that of the storage, which other containers use too.
    pub is_shared: bool,
}

/// Returns the share that is in use, rounded up as by `df`.
pub fn percent(used: u64, free: u64) -> u64 {
    (u128::from(used) * 100).div_ceil((u128::from(used) + u128::from(free)).max(1)) as u64
}

/// Returns how full a folder's file system is. As for `df`, the room that is reserved for root is neither used nor free.
pub fn used_percent(finding: &StorageFinding) -> u64 {
    let unused = finding.bytes_free.saturating_add(finding.bytes_reserved);
    percent(finding.bytes_total.saturating_sub(unused), finding.bytes_free)
}

impl Fill {
    pub fn is_low(&self, was_low: bool) -> bool {
        self.bytes_percent.max(self.inodes_percent) >= if was_low { AMPLE_PERCENT } else { LOW_PERCENT }
    }
}

/// Returns the alarms of volumes, and of storages that are folders. `low` has the containers that are low on room.
pub fn alarms(state: &State, low: &BTreeMap<ContainerId, Fill>) -> Vec<Alarm> {
    let low = low
        .iter()
        .filter_map(|(id, fill)| Some((state.container(*id).filter(|it| it.desired == Desired::Running)?, fill)));
    let mut alarms: Vec<Alarm> =
        low.clone().filter(|(_, fill)| !fill.is_shared).map(|(it, fill)| of_volume(it, fill)).collect();
    // By storage, and for a local one by node.
    let mut fullest = BTreeMap::new();
    for (node, kept) in
        state.nodes().filter(|it| it.up().is_some()).filter_map(|it| Some((it, state.node_report(it.id)?)))
    {
        for (name, found) in kept.report.storages.iter().filter(|(_, it)| it.is_usable() && it.bytes_total > 0) {
            let Some(storage) = state.storage(name).filter(|it| !it.kind.has_devices()) else { continue };
            let is_here =
                |it: &Container| it.spec.storage == *name && it.assignment().is_some_and(|held| held.node == node.id);
            let inodes = low
                .clone()
                .filter(|(it, fill)| fill.is_shared && is_here(it))
                .map(|(_, fill)| fill.inodes_percent)
                .max();
            let bytes = used_percent(found);
            let worst = fullest.entry((name, storage.kind.is_local().then_some(&node.name))).or_insert((0, None));
            *worst = (*worst).max((bytes, Some(found.bytes_free))).max((inodes.unwrap_or(0), None));
        }
    }
    for ((name, node), (percent, free)) in fullest.into_iter().filter(|(_, (percent, _))| *percent >= LOW_PERCENT) {
        let (kind, full) = if percent >= FULL_PERCENT {
            (AlarmKind::STORAGE_FULL, "full")
        } else {
            (AlarmKind::STORAGE_NEARLY_FULL, "nearly full")
        };
        let (on, subject) =
            node.map_or((String::new(), name.to_string()), |node| (format!(" on {node}"), format!("{name}/{node}")));
        let left = free.map_or_else(
            || format!("{percent} % of its inodes are used"),
            |free| format!("about {} are free", size_text(free)),
        );
        let text = AlarmText::new(format!("storage {name}{on} is {full}"))
            .because(left)
            .then(format!("add space, or see `quoratectl storage leftovers {name}`"));
        alarms.push(kind.about(subject, text));
    }
    alarms
}

pub fn of_volume(container: &Container, fill: &Fill) -> Alarm {
    let (name, (kind, how_full)) = (&container.spec.name, judged(fill));
    let grow = format!("grow it with `quoratectl container set {name} --disk SIZE`");
    kind.about(
        name,
        AlarmText::new(format!("the volume of {name} is {how_full}")).then(format!("delete files, or {grow}")),
    )
}

pub fn of_disk(disk: &Disk, fill: &Fill) -> Alarm {
    let (name, (kind, how_full)) = (&disk.name, judged(fill));
    let grow = match disk.storage() {
        Some(_) => format!(", or grow it with `quoratectl disk set {name} --size SIZE` and mount it again"),
        None => String::new(),
    };
    // A container may have the same name.
    kind.about(
        format!("disk/{name}"),
        AlarmText::new(format!("disk {name} is {how_full}")).then(format!("delete files{grow}")),
    )
}

fn judged(fill: &Fill) -> (AlarmKind, String) {
    let (percent, what) = (fill.bytes_percent, "room").max((fill.inodes_percent, "inodes"));
    let (kind, full) = if percent >= FULL_PERCENT {
        (AlarmKind::VOLUME_FULL, "full")
    } else {
        (AlarmKind::VOLUME_NEARLY_FULL, "nearly full")
    };
    (kind, format!("{full}: it uses {percent} % of its {what}"))
}
