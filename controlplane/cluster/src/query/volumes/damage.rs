//! Describes the verification of a mirror, and the blocks that differ or cannot be read.

use super::{Owner, takes_tasks};
use crate::model::alarm::AlarmText;
use crate::model::mirror::{Mirror, MirrorCopy};
use crate::model::mirror_work::{BlockVersion, CopyStep};
use crate::model::names::Names as _;
use crate::state::State;

/// Returns the option that names the volume in a command.
pub(super) fn option_for(state: &State, mirror: &Mirror) -> String {
    match state.owner_of(mirror.volume) {
        Some(Owner::Disk(disk)) => format!("--disk {}", disk.name),
        _ => format!("--container {}", state.volume_name(mirror.volume)),
    }
}

fn blocks(count: usize) -> String {
    format!("{count} block{}", if count == 1 { "" } else { "s" })
}

/// Returns the damage that is known, and what to do about it.
pub fn damage_text(state: &State, mirror: &Mirror) -> Option<AlarmText> {
    let (damage, name) = (&mirror.work.damage, state.volume_name(mirror.volume));
    let BlockVersion { offset, .. } = damage.blocks.first()?;
    let at_least = if damage.is_partial { "at least " } else { "" };
    let differ = (damage.differing() > 0)
        .then(|| format!("the copies of {name} differ in {at_least}{}", blocks(damage.differing())));
    let (unreadable, sound): (Vec<&MirrorCopy>, Vec<_>) =
        mirror.copies.iter().partition(|copy| damage.unreadable_on(copy.node) > 0);
    let unreadable = unreadable.iter().map(|copy| {
        format!("{} cannot read {} of {name}", state.node_name(copy.node), blocks(damage.unreadable_on(copy.node)))
    });
    let found = differ.into_iter().chain(unreadable).collect::<Vec<_>>().join(", and ");
    let files = if damage.files.is_empty() { String::new() } else { format!(", in {}", damage.files.join(", ")) };
    let repair = format!("`quoratectl storage repair {} --keep", option_for(state, mirror));
    let remedy = match sound.iter().find(|copy| copy.is_current) {
        _ if mirror.is_being_repaired() && !mirror.work.fault.is_empty() => {
            format!("the repair fails; to keep the copy as it is, run {repair} NODE --accept-data-loss`")
        }
        _ if mirror.is_being_repaired() => "the repair is under way".to_owned(),
        _ if damage.is_partial => format!("no sync runs until you choose a copy with {repair} NODE`"),
        _ if damage.differing() > 0 && !mirror.copies.iter().all(|copy| damage.is_saved_on(copy.node)) => {
            format!("a copy was replaced since; check what is damaged, and accept it with {repair} NODE`")
        }
        _ if damage.differing() > 0 => format!("both versions are saved; choose one with {repair} NODE`"),
        Some(good) => format!("check that disk, and run {repair} {}`", state.node_name(good.node)),
        None => format!("delete or restore what is damaged, or give it up with {repair} NODE --accept-data-loss`"),
    };
    Some(AlarmText::new(found).aside(format!("from byte {offset}{files}")).then(remedy))
}

/// Returns the state of a verification that has been requested or has begun.
pub fn verification_text(state: &State, mirror: &Mirror) -> Option<String> {
    let (work, is_running) = (&mirror.work, mirror.work.step().is_some_and(CopyStep::is_verifying));
    let percent = work.verification.position / (mirror.bytes / 100).max(1);
    match () {
        () if !is_running && !work.verification.is_requested && work.verification.position == 0 => None,
        () if is_running && !work.fault.is_empty() => Some(format!("fails, and is tried again: {}", work.fault)),
        () if !takes_tasks(state, mirror) => Some("waits for an upgrade of the agents".to_owned()),
        () if is_running => Some(format!("under way, {percent} % done")),
        () if mirror.is_whole() => Some(format!("waits for its turn, {percent} % done")),
        () => Some("waits for the second copy".to_owned()),
    }
}
