//! Judges what the copy of a mirror asks for. `apply` and the leader both ask here.

use planted::planted;

use crate::model::mirror::{CopyState, Mirror, MirrorAsk, MirrorCopy};
use crate::model::mirror_work::SyncStage;
use crate::query::volumes::{self, Reach};
use crate::state::State;

/// Errs unless the copy, which is in `reported` state, may have what it asks for.
pub(crate) fn check_ask(
    state: &State,
    mirror: &Mirror,
    copy: &MirrorCopy,
    ask: MirrorAsk,
    reported: &CopyState,
) -> Result<(), &'static str> {
    let is_proven = *reported == CopyState::Ready || !mirror.is_open || planted!("unproven-copy-goes-on-alone");
    let has_source = || mirror.copies.iter().any(|it| volumes::reach(state, mirror, it.node) == Reach::Here);
    match ask {
        MirrorAsk::Renew if copy.is_current || mirror.is_open => Err("its copy may be in use"),
        MirrorAsk::Renew if is_on_image(state, mirror, copy) && !has_source() => {
            Err("its image may be all that is left to promote")
        }
        MirrorAsk::Renew => Ok(()),
        _ if !copy.is_current && !planted!("stale-copy-is-promoted") => Err("its copy is stale"),
        MirrorAsk::Alone if volumes::holder(state, mirror).is_some_and(|it| it != copy.node) => {
            Err("another node holds it")
        }
        MirrorAsk::Seal if copy.is_sealed || !mirror.is_open => Err("the log proves it already"),
        MirrorAsk::Alone | MirrorAsk::Seal if !is_proven => Err("its copy has not been compared with the other"),
        MirrorAsk::Open | MirrorAsk::Rejoined if mirror.copies.len() < 2 => Err("there is no other copy"),
        MirrorAsk::Open if !mirror.is_open && volumes::encryption::is_pending(state, mirror) => {
            Err("it has yet to switch its encryption")
        }
        MirrorAsk::Open if awaits_turn(state, mirror) && mirror.work.task.is_some() => {
            Err("its sync has not had its turn")
        }
        MirrorAsk::Rejoined if !mirror.is_open || mirror.is_whole() => Err("no copy is catching up"),
        MirrorAsk::Alone | MirrorAsk::Seal | MirrorAsk::Open | MirrorAsk::Rejoined => Ok(()),
    }
}

/// Whether the node of `copy` has an older image in place of its disk.
pub(crate) fn is_on_image(state: &State, mirror: &Mirror, copy: &MirrorCopy) -> bool {
    volumes::disk_of(state, copy.node, &mirror.storage).is_some_and(|disk| disk.mark == copy.disk.mark)
        && volumes::has_other_disk(state, mirror, copy)
}

/// Whether a request to open the closed pair has yet to go through the queue of syncs.
pub(crate) fn awaits_turn(state: &crate::State, mirror: &Mirror) -> bool {
    let is_due = mirror.work.sync == SyncStage::Running && mirror.work.task.is_none();
    !mirror.is_open && !is_due && volumes::takes_tasks(state, mirror)
}
