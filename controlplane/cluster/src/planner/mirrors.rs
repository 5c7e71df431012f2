//! Chooses the nodes of mirrors. A copy goes where its container is to run, and otherwise to the node that could best take
//! that container over. A copy is replaced only while the other one is known to be up to date.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Draft;
use crate::command::{Command, MirrorCommand};
use crate::model::container::{Container, Desired};
use crate::model::ids::{Name, NodeId, VolumeId};
use crate::model::mirror::{CopyState, Mirror, MirrorCopy};
use crate::model::mirror_work::SyncStage;
use crate::model::names::Names as _;
use crate::model::node::{Intent, Node, Role};
use crate::query::placement;
use crate::query::volumes::{self, Reach, users};
use crate::state::State;

/// The node that is to get a copy, and why.
type Wish = (NodeId, String);

pub(super) fn keep_whole(draft: &mut Draft) {
    let all: Vec<Arc<Mirror>> = draft.scratch.mirrors().cloned().collect();
    let mut wishes = if all.is_empty() { BTreeMap::new() } else { wishes(draft) };
    let mut copies: BTreeMap<NodeId, u32> = BTreeMap::new();
    all.iter().flat_map(|mirror| &mirror.copies).for_each(|copy| *copies.entry(copy.node).or_default() += 1);
    for mirror in all {
        let (volume, storage) = (mirror.volume, mirror.storage.clone());
        let wish = wishes.remove(&(volume, storage.clone()));
        let bring = match wish {
            _ if is_swap_outdated(&draft.scratch, &mirror) => Some(MirrorCommand::CancelSwap),
            Some((comes, _)) if volumes::reach(&draft.scratch, &mirror, comes) != Reach::Elsewhere => None,
            Some((comes, reason)) => bringing(&draft.scratch, &mirror, comes, reason),
            None if is_swap_needless(&draft.scratch, &mirror) => Some(MirrorCommand::CancelSwap),
            None => repair(draft, &mirror, &copies),
        };
        if let Some(MirrorCommand::Bring { comes, .. }) = &bring {
            *copies.entry(*comes).or_default() += 1;
        }
        for command in growth(&draft.scratch, &mirror).into_iter().chain(bring) {
            draft.propose(Command::Mirror { volume, storage: storage.clone(), command }, None);
        }
    }
}

/// Whether a swap that no container waits for has yet to begin, and does not follow a companion either.
fn is_swap_needless(state: &State, mirror: &Mirror) -> bool {
    let Some(swap) = mirror.swap.filter(|_| mirror.work.sync == SyncStage::Queued) else { return false };
    mirror.peer_of(swap.leaves).and_then(|stays| partner_of_companion(state, mirror, stays.node)) != Some(swap.comes)
}

/// Whether a swap has yet to begin, and the copy that it would give up has come to be needed.
fn is_swap_outdated(state: &State, mirror: &Mirror) -> bool {
    let swap = mirror.swap.filter(|_| mirror.work.sync == SyncStage::Queued);
    swap.is_some_and(|swap| {
        volumes::holder(state, mirror) == Some(swap.leaves) || is_needed_on(state, mirror, swap.leaves)
    })
}

/// Whether a container that uses the mirror runs on `node`, and is to stay there.
fn is_needed_on(state: &State, mirror: &Mirror, node: NodeId) -> bool {
    users(state, mirror).iter().any(|user| {
        user.assignment().is_some_and(|held| held.node == node)
            && volumes::wanted_node(state, user).is_none_or(|it| it == node)
    })
}

fn growth(state: &State, mirror: &Mirror) -> Option<MirrorCommand> {
    let bytes = volumes::mirror_bytes(state, state.owner_of(mirror.volume)?, state.storage(&mirror.storage)?);
    (bytes > mirror.bytes).then_some(MirrorCommand::Grow { bytes })
}

/// Returns the nodes on which containers wait for copies: those that move, and those that no node with copies can take.
fn wishes(draft: &Draft) -> BTreeMap<(VolumeId, Name), Wish> {
    let (state, observed) = (&draft.scratch, draft.observed);
    let is_settled = observed.unreported.is_empty() && observed.awaited_nodes.is_empty();
    let members = state.derived.group_members.iter().filter_map(|(_, id)| state.container(*id));
    let moving = state.handovers().chain(members.filter(|it| it.desired == Desired::Running));
    let is_up = |node: &NodeId| state.node(*node).is_some_and(|node| node.up().is_some());
    let moving = moving.filter_map(|it| Some((it, volumes::wanted_node(state, it).filter(is_up)?, "is to run there")));
    let is_stuck = |it: &&Arc<Container>| {
        let has_mirrors = state.mirrors_for(it.id, &it.spec).next().is_some();
        is_settled && has_mirrors && it.is_due(draft.now) && volumes::wanted_node(state, it).is_none()
    };
    let stuck = state.unplaced().filter(is_stuck).filter_map(|it| {
        Some((it, placement::best_with_copies(state, it, &observed.suspects)?, "fits on no node that has a copy"))
    });
    let mut wishes = BTreeMap::new();
    for (container, node, why) in moving.chain(stuck) {
        for mirror in volumes::awaited_copies(state, container, node) {
            let wish = || (node, format!("{} {why}", container.spec.name));
            wishes.entry((mirror.volume, mirror.storage.clone())).or_insert_with(wish);
        }
    }
    wishes
}

/// Returns the command that brings a copy to `comes`, in place of the one that is needed least.
fn bringing(state: &State, mirror: &Mirror, comes: NodeId, reason: String) -> Option<MirrorCommand> {
    let stays = staying(state, mirror)?;
    let leaves = mirror.peer_of(stays).map(|peer| peer.node);
    // The other members of a shared disk need their copies too.
    let is_needed = leaves.is_some_and(|leaves| is_needed_on(state, mirror, leaves));
    (!is_needed).then(|| MirrorCommand::Bring { version: mirror.version, comes, leaves, reason: reason.into() })
}

/// Returns the node of the copy from which another is made: that of its holder, else the one whose users stay.
fn staying(state: &State, mirror: &Mirror) -> Option<NodeId> {
    let is_good = |node: &NodeId| volumes::reach(state, mirror, *node) == Reach::Here;
    if let Some(holder) = volumes::holder(state, mirror) {
        return Some(holder).filter(is_good);
    }
    let rank = |node: &NodeId| {
        let there =
            users(state, mirror).into_iter().filter(|it| it.assignment().is_some_and(|held| held.node == *node));
        let weight =
            there.map(|it| if volumes::wanted_node(state, it).is_some_and(|it| it != *node) { 1 } else { 2 }).max();
        (weight, state.node(*node).is_some_and(|node| node.accepts_new_work()))
    };
    mirror.copies.iter().map(|copy| copy.node).filter(is_good).max_by_key(rank)
}

/// Gives a mirror a second copy if it has none, if that is lost, or if its companions have theirs elsewhere.
fn repair(draft: &Draft, mirror: &Mirror, copies: &BTreeMap<NodeId, u32>) -> Option<MirrorCommand> {
    let state = &draft.scratch;
    let stays = staying(state, mirror).filter(|_| mirror.swap.is_none())?;
    let (peer, follows) = (mirror.peer_of(stays), partner_of_companion(state, mirror, stays));
    let reason = match peer {
        None => "every volume has two".to_owned(),
        Some(peer) if let Some(loss) = loss(draft, mirror, peer) => loss,
        Some(peer) if follows.is_some_and(|node| node != peer.node) && mirror.is_whole() => {
            "volumes that run together have their copies on the same nodes".to_owned()
        }
        Some(_) => return None,
    };
    let storage = state.storage(&mirror.storage)?;
    let size = volumes::bytes(state, state.owner_of(mirror.volume)?, storage);
    let may = |node: &&Arc<Node>| {
        let is_heard = !draft.observed.suspects.contains(&node.id);
        mirror.copy_on(node.id).is_none()
            && is_heard
            // A new copy would take the place of the files with that node's version of damaged blocks.
            && !mirror.work.damage.is_saved_on(node.id)
            && volumes::offers(state, node, &mirror.storage)
            && volumes::space::lack_of_room(state, node.id, storage, mirror.volume, size).is_none()
    };
    let (domain, users) = (&state.node(stays)?.failure_domain, users(state, mirror));
    let rank = |node: &&Arc<Node>| {
        let runs_member = users.iter().any(|it| state.claim(node.id, it.id).is_some());
        let score = users.first().and_then(|user| placement::as_partner(state, user, node));
        let is_near = !domain.is_empty() && node.failure_domain == *domain;
        let of_score = score.as_ref().map(|it| (it.role != Role::Standby, it.preferred_tier, it.same_node));
        let is_unfit = (score.is_none(), !node.accepts_new_work());
        (Some(node.id) != follows, !runs_member, is_unfit, is_near, of_score, copies.get(&node.id).copied())
    };
    let comes = state.nodes().filter(may).min_by_key(rank)?.id;
    let is_better = peer.is_none_or(|peer| loss(draft, mirror, peer).is_some()) || Some(comes) == follows;
    let leaves = peer.map(|peer| peer.node);
    is_better.then(|| MirrorCommand::Bring { version: mirror.version, comes, leaves, reason: reason.into() })
}

/// Returns why the copy is given up.
fn loss(draft: &Draft, mirror: &Mirror, copy: &MirrorCopy) -> Option<String> {
    let state = &draft.scratch;
    let storage = state.storage(&mirror.storage)?;
    let replace_after = storage.replace_after()?;
    let Some(node) = state.node(copy.node) else { return Some("its node was removed".to_owned()) };
    let has_failed = matches!(volumes::state_of(state, copy), CopyState::Failed(_));
    let why = match node.up() {
        _ if copy.is_current || draft.now.since(mirror.behind_since) < replace_after => return None,
        _ if matches!(node.intent, Intent::Maintenance { .. }) => return None,
        None => "been away",
        Some(_) if has_failed || !volumes::offers(state, node, &mirror.storage) => "had no working disk for it",
        Some(_) if volumes::encryption::inability(state, node.id, storage).is_some() => "had no working tunnel for it",
        Some(_)
            if mirror.work.sync == SyncStage::Queued && !volumes::space::has_room_for_sync(state, mirror, node.id) =>
        {
            "had no space for it"
        }
        Some(_) => return None,
    };
    Some(format!("{} has {why} for {replace_after}", state.node_name(copy.node)))
}

/// Returns the second node of the mirror that this one must fail over with: that of the first member of its group, or for
/// a shared disk that of its only member.
fn partner_of_companion(state: &State, mirror: &Mirror, stays: NodeId) -> Option<NodeId> {
    let [user] = users(state, mirror)[..] else { return None };
    let first = match state.shared_group_of(user) {
        Some(group) => state.group_members(&group.name).find_map(|it| state.mirrors_for(it.id, &it.spec).next()),
        None => state.mirrors_for(user.id, &user.spec).next(),
    };
    let first = first.filter(|it| it.volume != mirror.volume && it.copy_on(stays).is_some() && it.swap.is_none())?;
    first.peer_of(stays).map(|peer| peer.node)
}

/// For rehearsals: ends every sync of the mirrors that `is_chosen` names. Returns whether there was any.
pub(super) fn complete(state: &mut State, is_chosen: impl Fn(&Mirror) -> bool) -> bool {
    let completed = |mirror: &Arc<Mirror>| {
        let mut mirror = Mirror::clone(mirror);
        let swap = mirror.swap.take();
        let stays = staying(state, &mirror).filter(|it| swap.is_none_or(|swap| swap.leaves != *it))?;
        let comes = swap.map(|swap| swap.comes).or(mirror.peer_of(stays).map(|peer| peer.node))?;
        (swap.is_some() || volumes::reach(state, &mirror, comes) == Reach::Coming).then_some(())?;
        let usage = mirror.copy_on(stays)?.usage;
        let ready = |node| {
            let reported = state.node(node)?.up()?;
            Some(MirrorCopy {
                node,
                is_current: true,
                reported,
                state: CopyState::Ready,
                usage,
                ..MirrorCopy::default()
            })
        };
        Some(Mirror { copies: vec![ready(stays)?, ready(comes)?], is_open: true, work: Default::default(), ..mirror })
    };
    let all: Vec<Mirror> = state.mirrors().filter(|mirror| is_chosen(mirror)).filter_map(completed).collect();
    let has_changed = !all.is_empty();
    all.into_iter().for_each(|mirror| state.put_mirror(mirror));
    has_changed
}

/// Returns the state in which new mirrors have their second copy, so that a new container counts for the reserve at once.
pub(super) fn with_new_ones_complete(state: &State) -> State {
    let is_young = |mirror: &Mirror| mirror.is_new || mirror.copies.iter().any(|copy| copy.is_blank);
    if !state.mirrors().any(|mirror| is_young(mirror)) {
        return state.clone();
    }
    let calm = super::Observed::default();
    let mut draft = Draft::over(state, &calm, state.clock());
    keep_whole(&mut draft);
    complete(&mut draft.scratch, is_young);
    draft.scratch
}
