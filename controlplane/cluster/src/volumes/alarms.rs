//! Says what is wrong with a mirror, how far its repair is, and what an operator can do.

use super::{Owner, Reach, is_nearly_full, offers, reach, state_of};
use crate::model::alarm::{Alarm, AlarmKind};
use crate::model::ids::NodeId;
use crate::model::mirror::{CopyState, Mirror, MirrorCopy};
use crate::model::storage::StorageKind;
use crate::names::Names as _;
use crate::state::State;

/// Maximum number of mirrors that get an alarm of their own.
const NAMED_MAX: usize = 5;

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
        let text = format!("{more} more volumes lack a copy; `quoratectl storage show NAME` lists them");
        alarms.push(kind(worst).in_general(text));
    }
    for storage in state.storages().filter(|storage| storage.kind.is_mirror()) {
        let full = state.nodes().filter(|node| node.up().is_some() && is_nearly_full(state, node.id, &storage.name));
        alarms.extend(full.take(NAMED_MAX).map(|node| {
            let (node, storage) = (&node.name, &storage.name);
            let text =
                format!("the disk of {node} for storage {storage} is over 95 % full; make room before its copies fail");
            AlarmKind::MIRROR_DISK_FULL.about(format_args!("{storage}/{node}"), text)
        }));
    }
    alarms
}

pub fn is_usable(state: &State, mirror: &Mirror, copy: &MirrorCopy, is_silent: IsSilent) -> bool {
    reach(state, mirror, copy.node) == Reach::Here && !is_silent(copy.node)
}

/// As [`copy_text`], with what the leader sees.
pub fn copy_text_seen(state: &State, mirror: &Mirror, copy: &MirrorCopy, is_silent: IsSilent) -> String {
    match (is_silent(copy.node), copy.is_current) {
        (true, true) => "was current when its node fell silent".to_owned(),
        (true, false) => "stale, and its node is silent".to_owned(),
        (false, _) => copy_text(state, mirror, copy),
    }
}

/// Returns the state of a copy in words.
pub fn copy_text(state: &State, mirror: &Mirror, copy: &MirrorCopy) -> String {
    let is_up = state.node(copy.node).is_some_and(|node| node.up().is_some());
    match (state_of(state, copy), copy.is_current) {
        _ if reach(state, mirror, copy.node) == Reach::Here => "current".to_owned(),
        (_, true) if !is_up => "was current when its node went down".to_owned(),
        (_, false) if !is_up => "stale, and its node is down".to_owned(),
        (CopyState::Leaving, _) => "its node leaves".to_owned(),
        (CopyState::Failed(fault), _) => format!("failed: {fault}"),
        (CopyState::Syncing(percent), _) => format!("catching up, {percent} % done"),
        (_, true) => "waits to be compared with the other copy".to_owned(),
        (_, false) => "stale, waits for a connection to the other copy".to_owned(),
    }
}

/// Returns the alarm for a mirror that lacks a copy.
pub fn trouble(state: &State, mirror: &Mirror) -> Option<String> {
    trouble_seen(state, mirror, &|_| false)
}

/// The same with what the leader sees.
pub fn trouble_seen(state: &State, mirror: &Mirror, is_silent: IsSilent) -> Option<String> {
    let name = state.volume_name(mirror.volume);
    let (good, bad): (Vec<_>, Vec<_>) =
        mirror.copies.iter().partition(|copy| is_usable(state, mirror, copy, is_silent));
    let told = |copy: &&MirrorCopy| {
        format!("on {}: {}", state.node_name(copy.node), copy_text_seen(state, mirror, copy, is_silent))
    };
    let others = bad.iter().map(told).collect::<Vec<_>>().join("; ");
    Some(match (&good[..], &bad[..]) {
        // A silent node may be booting. It is too early for the last resort.
        ([], _) if bad.iter().any(|copy| is_silent(copy.node)) => {
            format!("{name} has no copy that is known to be up to date ({others}); check the silent machine")
        }
        ([], _) => {
            format!("{name} has no copy that is known to be up to date ({others}); {}", last_resort(state, mirror))
        }
        ([only], []) => format!(
            "{name} has only one copy, on {}: it needs another node that can use storage {}",
            state.node_name(only.node),
            mirror.storage
        ),
        ([only], [other]) => {
            let node = state.node_name(only.node);
            let repair = if is_silent(other.node) { String::new() } else { repair(state, mirror, other) };
            format!("{name} has only one current copy, on {node} ({others}){repair}")
        }
        _ => return None,
    })
}

fn repair(state: &State, mirror: &Mirror, behind: &MirrorCopy) -> String {
    let Some(StorageKind::Mirror { replace_after, .. }) = state.storage(&mirror.storage).map(|it| &it.kind) else {
        return String::new();
    };
    let is_up = state.node(behind.node).is_some_and(|node| node.up().is_some());
    let has_spare = state.nodes().any(|node| mirror.copy_on(node.id).is_none() && offers(state, node, &mirror.storage));
    match state_of(state, behind) {
        CopyState::Unknown | CopyState::Unproven if is_up => {
            format!("; if that lasts, open TCP port {} between them", mirror.port)
        }
        CopyState::Failed(_) | CopyState::Unknown if has_spare => {
            format!("; once it has been behind for {replace_after}, another node gets a new copy")
        }
        _ => String::new(),
    }
}

fn last_resort(state: &State, mirror: &Mirror) -> String {
    let usable = mirror.copies.iter().find(|copy| *state_of(state, copy) == CopyState::Unproven);
    let Some(node) = usable.map(|copy| state.node_name(copy.node)) else { return "it waits for them".to_owned() };
    let volume = match state.owner_of(mirror.volume) {
        Some(Owner::Disk(disk)) => format!("--disk {}", disk.name),
        _ => format!("--container {}", state.volume_name(mirror.volume)),
    };
    format!("if the other is lost for good: `quoratectl storage promote {volume} --node {node} --accept-data-loss`")
}
