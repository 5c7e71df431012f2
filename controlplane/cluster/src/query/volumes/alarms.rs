//! Says what is wrong with a mirror, how far its repair is, and what an operator can do.

use super::damage::{damage_text, option_for};
use super::{Reach, encryption, loss_on, offers, queue, reach, size_text, space, state_of};
use crate::model::alarm::{Alarm, AlarmKind, AlarmText};
use crate::model::ids::NodeId;
use crate::model::mirror::{CopyState, Mirror, MirrorCopy};
use crate::model::mirror_work::SyncStage;
use crate::model::names::Names as _;
use crate::model::node::Intent;
use crate::model::reason::{Estimate, Reason};
use crate::model::storage::Storage;
use crate::state::State;

/// Maximum number of mirrors that get an alarm of their own.
const NAMED_MAX: usize = 5;
/// A Ceph pool with less than this part free raises an alarm.
const POOL_LOW_PART: u64 = 10;

/// Tells whether the leader hears nothing from a node. The state has such a node as up until it is fenced, which takes a
/// minute after a start of the whole cluster.
pub type IsSilent<'a> = &'a dyn Fn(NodeId) -> bool;

pub fn alarms(state: &State, is_silent: IsSilent) -> Vec<Alarm> {
    let good_copies =
        |mirror: &Mirror| mirror.copies.iter().filter(|it| is_usable(state, mirror, it, is_silent)).count();
    let mut troubled: Vec<_> = state.mirrors().filter(|mirror| good_copies(mirror) < 2).collect();
    troubled.sort_by_key(|mirror| good_copies(mirror));
    let kind = |mirror: &Mirror| match good_copies(mirror) {
        0 => AlarmKind::MIRROR_UNUSABLE,
        _ => AlarmKind::MIRROR_DEGRADED,
    };
    let alarm = |mirror: &Mirror| {
        Some(
            kind(mirror)
                .about(state.volume_name(mirror.volume).replace(' ', "/"), trouble_seen(state, mirror, is_silent)?),
        )
    };
    let mut alarms: Vec<Alarm> = troubled.iter().take(NAMED_MAX).filter_map(|it| alarm(it)).collect();
    if let Some(worst) = troubled.get(NAMED_MAX) {
        let more = troubled.len() - NAMED_MAX;
        let text = AlarmText::new(format!("{more} more volumes lack a copy"))
            .then("`quoratectl storage show NAME` lists them");
        alarms.push(kind(worst).in_general(text));
    }
    let about =
        |kind: AlarmKind, mirror: &Mirror, text| kind.about(state.volume_name(mirror.volume).replace(' ', "/"), text);
    let damaged = state.mirrors().filter_map(|it| Some(about(AlarmKind::MIRROR_DAMAGED, it, damage_text(state, it)?)));
    let failing = state.mirrors().filter(|it| it.is_whole() && !it.work.fault.is_empty()).map(|it| {
        let text = AlarmText::new(format!("the copies of {} cannot be verified", state.volume_name(it.volume)))
            .because(&it.work.fault);
        about(AlarmKind::MIRROR_VERIFY_FAILED, it, text)
    });
    alarms.extend(damaged.take(NAMED_MAX).chain(failing.take(NAMED_MAX)));
    alarms.extend(state.storages().filter(|it| it.kind.has_devices()).flat_map(|it| of_storage(state, it)));
    alarms
}

/// Returns the alarms about the room and the safety of the disks or the pool of one storage.
pub fn of_storage(state: &State, storage: &Storage) -> Vec<Alarm> {
    let name = &storage.name;
    let findings = || {
        let up = state.nodes().filter(|node| node.up().is_some());
        up.filter_map(|node| Some((node, state.node_report(node.id)?.report.storages.get(name)?)))
    };
    if let Some(lun) = state.lun(name) {
        return super::san::alarms(state, lun);
    } else if findings().any(|(_, found)| found.is_pool_full()) {
        let text = AlarmText::new(format!("the Ceph pool of storage {name} is full, and its containers wait"))
            .then(format!("add space or raise its quota, or free some with `quoratectl storage discard {name} --all`"));
        return vec![AlarmKind::STORAGE_FULL.about(name, text)];
    } else if !storage.kind.is_mirror() {
        let is_low = findings().any(|(_, it)| it.is_usable() && it.bytes_free < it.bytes_total / POOL_LOW_PART);
        let text = AlarmText::new(format!("the Ceph pool of storage {name} is over 90 % full"))
            .then("add space before all writes wait");
        return is_low.then(|| AlarmKind::STORAGE_NEARLY_FULL.about(name, text)).into_iter().collect();
    }
    let full = findings().filter(|(node, _)| space::is_nearly_full(state, node.id, name)).map(|(node, found)| {
        let (node, free, floor) = (&node.name, size_text(found.bytes_free), size_text(space::floor(found.bytes_total)));
        let text =
            AlarmText::new(format!("the disk of {node} for storage {name} is nearly full, with about {free} free"))
                .then(format!("free some space, because its containers cannot use the last {floor}"));
        AlarmKind::MIRROR_DISK_FULL.about(format_args!("{name}/{node}"), text)
    });
    let hazards = findings().filter(|(_, found)| found.is_usable() && !found.hazard.is_empty()).map(|(node, found)| {
        let text = AlarmText::new(format!("a power cut of {} can lose synced data on storage {name}", node.name))
            .because(&found.hazard);
        AlarmKind::STORAGE_UNSAFE.about(format_args!("{name}/{}", node.name), text)
    });
    full.take(NAMED_MAX).chain(hazards.take(NAMED_MAX)).collect()
}

/// Returns what the replacement of a copy waits for, while the mirror is whole.
pub fn swap_text(state: &State, mirror: &Mirror) -> Option<String> {
    let swap = mirror.swap.filter(|_| mirror.work.sync == SyncStage::Queued)?;
    let (name, node) = (state.volume_name(mirror.volume), state.node_name(swap.comes));
    Some(format!(
        "the copy of {name} on {node} waits for {}",
        queue::hindrance(state, mirror).unwrap_or(Reason::OtherSyncs)
    ))
}

pub fn is_usable(state: &State, mirror: &Mirror, copy: &MirrorCopy, is_silent: IsSilent) -> bool {
    reach(state, mirror, copy.node) == Reach::Here && !is_silent(copy.node)
}

/// As [`copy_condition`], with what the leader sees.
pub fn copy_text_seen(state: &State, mirror: &Mirror, copy: &MirrorCopy, is_silent: IsSilent) -> String {
    match (is_silent(copy.node), copy.is_current) {
        (true, true) => "was current when its node fell silent".to_owned(),
        (true, false) => "stale, and its node is silent".to_owned(),
        (false, _) => copy_condition(state, mirror, copy).to_string(),
    }
}

/// Returns how a copy is doing.
pub fn copy_condition(state: &State, mirror: &Mirror, copy: &MirrorCopy) -> Reason {
    let is_up = state.node(copy.node).is_some_and(|node| node.up().is_some());
    match (state_of(state, copy), copy.is_current) {
        _ if reach(state, mirror, copy.node) == Reach::Here => Reason::CopyCurrent,
        _ if let Some(node) = new_home(state, mirror, copy) => {
            Reason::CopyMovedWithDisk { node: state.node_name(node), storage: mirror.storage.clone() }
        }
        (_, true) if copy.was_stale => Reason::CopyStaleByRecovery,
        (_, true) if !is_up => Reason::CopyCurrentButDown,
        (_, false) if !is_up => Reason::CopyStaleAndDown,
        (CopyState::Leaving, _) if mirror.is_switching => Reason::CopySwitches,
        (CopyState::Leaving, _) => Reason::CopyLeaves,
        (CopyState::Failed(fault), _) => Reason::CopyFailed { fault: fault.clone() },
        _ if let Some(fault) =
            loss_on(state, copy.node, &mirror.storage).filter(|_| state.has_level(crate::level::DISK_FAULTS)) =>
        {
            Reason::CopyLostDisk { fault: fault.into() }
        }
        (&CopyState::Syncing(percent), _) if copy.usage.seconds_left > 0 => {
            Reason::CopySyncsFor { percent: percent.into(), left: Estimate(copy.usage.seconds_left.into()) }
        }
        (&CopyState::Syncing(percent), _) => Reason::CopySyncs { percent: percent.into() },
        (_, true) if mirror.is_being_repaired() => Reason::CopyAwaitsRebuild,
        (_, true) => Reason::CopyAwaitsComparison,
        (_, false) if !mirror.work.fault.is_empty() => Reason::SyncCannotBegin { fault: mirror.work.fault.clone() },
        (_, false) if mirror.work.sync == SyncStage::Queued => {
            Reason::SyncWaitsFor { cause: queue::hindrance(state, mirror).unwrap_or(Reason::OtherSyncs).into() }
        }
        (_, false) if mirror.work.task.is_some() => Reason::SyncIsPrepared,
        (_, false) => Reason::CopyAwaitsConnection,
    }
}

/// Returns the node that has the disk of a copy, if the copy's own node has not.
fn new_home(state: &State, mirror: &Mirror, copy: &MirrorCopy) -> Option<crate::NodeId> {
    let has_disk =
        |node: &crate::NodeId| super::disk_of(state, *node, &mirror.storage).is_some_and(|it| it.has(copy.disk));
    if has_disk(&copy.node) {
        return None;
    }
    state.nodes().map(|node| node.id).find(has_disk)
}

/// Returns the alarm for a mirror that lacks a copy.
pub fn trouble(state: &State, mirror: &Mirror) -> Option<AlarmText> {
    trouble_seen(state, mirror, &|_| false)
}

/// The same with what the leader sees.
pub fn trouble_seen(state: &State, mirror: &Mirror, is_silent: IsSilent) -> Option<AlarmText> {
    let name = state.volume_name(mirror.volume);
    let (good, bad): (Vec<_>, Vec<_>) =
        mirror.copies.iter().partition(|copy| is_usable(state, mirror, copy, is_silent));
    let told = |copy: &&MirrorCopy| {
        format!("on {}: {}", state.node_name(copy.node), copy_text_seen(state, mirror, copy, is_silent))
    };
    let others = bad.iter().map(told).collect::<Vec<_>>().join("; ");
    let has_none = || AlarmText::new(format!("{name} has no copy that is known to be up to date")).aside(&others);
    Some(match (&good[..], &bad[..]) {
        // A silent node may be booting. It is too early for the last resort.
        ([], _) if bad.iter().any(|copy| is_silent(copy.node)) => has_none().then("check the silent machine"),
        ([], _) if are_kept_apart(state, mirror) => has_none().then_all(repair(state, mirror, bad[0])),
        ([], _) => has_none().then(last_resort(state, mirror)),
        ([only], []) => AlarmText::new(format!("{name} has only one copy, on {}", state.node_name(only.node)))
            .because(format!("it needs another node that can use storage {}, and has space", mirror.storage)),
        ([only], [other]) => {
            let node = state.node_name(only.node);
            let repair = if is_silent(other.node) { None } else { repair(state, mirror, other) };
            AlarmText::new(format!("{name} has only one current copy, on {node}")).aside(&others).then_all(repair)
        }
        _ => return None,
    })
}

fn repair(state: &State, mirror: &Mirror, behind: &MirrorCopy) -> Option<String> {
    let storage = state.storage(&mirror.storage)?;
    let replace_after = storage.replace_after()?;
    let is_kept = state.node(behind.node).is_some_and(|node| matches!(node.intent, Intent::Maintenance { .. }));
    let is_up = state.node(behind.node).is_some_and(|node| node.up().is_some());
    let has_spare = state.nodes().any(|node| mirror.copy_on(node.id).is_none() && offers(state, node, &mirror.storage));
    match state_of(state, behind) {
        _ if is_kept && !is_up => Some("its node keeps the copy during its maintenance".to_owned()),
        CopyState::Unknown | CopyState::Unproven
            if is_up && (mirror.work.task.is_some() || loss_on(state, behind.node, &mirror.storage).is_some()) =>
        {
            None
        }
        CopyState::Unknown | CopyState::Unproven if is_up => encryption::remedy(state, storage, mirror),
        CopyState::Failed(_) | CopyState::Unknown if has_spare && !is_kept => {
            Some(format!("once it has been behind for {replace_after}, another node gets a new copy"))
        }
        _ => None,
    }
}

/// Whether both copies of an encrypted mirror are there, and only wait for their connection. Neither is lost then.
fn are_kept_apart(state: &State, mirror: &Mirror) -> bool {
    let waiting = mirror.copies.iter().filter(|copy| *state_of(state, copy) == CopyState::Unproven);
    mirror.is_encrypted && waiting.count() == 2
}

fn last_resort(state: &State, mirror: &Mirror) -> String {
    let unproven = mirror.copies.iter().filter(|copy| *state_of(state, copy) == CopyState::Unproven);
    let usable = unproven.min_by_key(|copy| copy.was_stale);
    let dropped = mirror.dropped.iter().rfind(|copy| copy.is_complete).map(|copy| copy.node);
    let Some(node) = usable.map(|copy| copy.node).or(dropped) else {
        return "it waits for them; if they are lost for good, restore a backup under another name".to_owned();
    };
    let (node, volume) = (state.node_name(node), option_for(state, mirror));
    format!("if the other is lost for good: `quoratectl storage promote {volume} --node {node} --accept-data-loss`")
}
