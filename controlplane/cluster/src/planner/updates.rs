//! The planner's part in an update: brings containers back to the node that they left, and tells what an update would
//! move or keeps down. Each container gets one try to return; one that cannot stays.

use super::movers::{Mover, is_on_its_way};
use super::{Blocker, Draft, Observed, drain_blockers, groups, place};
use crate::command::{Command, GroupCommand, IntentOrder};
use crate::model::decision::{Decision, Trigger};
use crate::model::ids::ContainerId;
use crate::model::names::Names as _;
use crate::model::reason::StoredReason;
use crate::model::time::WallTime;
use crate::model::update::{NodeUpdate, UpdateCommand, UpdateStep};
use crate::query::groups::runs_on;
use crate::query::readiness::{Readiness, readiness};
use crate::state::State;

pub(super) fn bring_back(draft: &mut Draft) {
    let Some(part) = returning(&draft.scratch) else { return };
    let had = || part.had.iter().filter_map(|id| draft.scratch.container(*id));
    // The update stops at a container that the node has broken, and no further one should meet that fate.
    let was_well =
        |id| draft.scratch.updates().current.as_ref().is_some_and(|it| it.unwell.binary_search(&id).is_err());
    if had().any(|it| {
        was_well(it.id)
            && runs_on(it) == Some(part.node)
            && matches!(readiness(&draft.scratch, it), Readiness::Failed(_))
    }) {
        return;
    }
    let mut under_way = had().filter(|it| is_on_its_way(draft, it)).count() as u32;
    for id in part.had.iter() {
        if under_way >= draft.scratch.settings().handovers_per_node {
            return;
        }
        if let Some((mover, decision)) = decide(draft, &part, *id) {
            under_way += u32::from(mover.send(draft, part.node, decision));
        }
    }
}

/// Returns the name of a container or group that has yet to begin its return, or is between two nodes.
pub fn next_return(state: &State, now: WallTime) -> Option<String> {
    let (part, calm) = (returning(state)?, Observed::default());
    let draft = Draft::over(state, &calm, now);
    let moving = || state.handovers().find(|it| part.had.contains(&it.id)).map(|it| it.spec.name.to_string());
    part.had.iter().find_map(|id| decide(&draft, &part, *id)).map(|(mover, _)| mover.name()).or_else(moving)
}

/// Returns the containers that find no node now, or cannot leave one that has lost what they need, and would start on
/// the node of `part` if the update gave it back.
pub(crate) fn kept_down(state: &State, part: &NodeUpdate, now: WallTime) -> Vec<ContainerId> {
    if state.unplaced().next().is_none() && super::losses::nodes_with_losses(state).is_empty() {
        return Vec::new();
    }
    let calm = Observed::default();
    let placed = |state: &State| {
        let mut draft = Draft::over(state, &calm, now);
        place::fail_over_held(&mut draft);
        groups::keep_room_for_all(&mut draft);
        place::place_waiting(&mut draft);
        super::losses::shelter_from_losses(&mut draft);
        draft
    };
    let (mut present, node, entered) = (placed(state), part.node, part.entered);
    present.suppose(
        Command::Update(UpdateCommand::Fail { node, entered, fault: StoredReason::default(), output: None }),
        None,
    );
    let sent_there = |command: &Command| match command {
        Command::Assign { decision, .. }
        | Command::BeginHandover { decision, .. }
        | Command::Group(GroupCommand::Place { decision, .. }) => {
            (decision.chosen == Some(node)).then_some(decision.container)
        }
        _ => None,
    };
    placed(&present.scratch).commands.iter().filter_map(sent_there).collect()
}

fn returning(state: &State) -> Option<NodeUpdate> {
    state.node_update().filter(|it| it.step == UpdateStep::Returning).map(|it| NodeUpdate::clone(it))
}

fn decide(draft: &Draft, part: &NodeUpdate, id: ContainerId) -> Option<(Mover, Decision)> {
    let state = &draft.scratch;
    let mover = Mover::of(state, state.container(id)?).filter(|mover| mover.from != part.node)?;
    // An operator who has moved it meanwhile knows better.
    if mover.is_where_requested(state) || mover.last_decision(state).is_some_and(|(at, _)| at > part.entered) {
        return None;
    }
    mover.decide(draft, part.node, Trigger::Updated, false).ok().map(|decision| (mover, decision))
}

/// Returns the containers at which the update would fail if their node had to reboot.
pub(super) fn blockers(state: &State) -> Vec<Blocker> {
    let stops = state.updates().current.as_ref().is_some_and(|update| update.options.stop_blocked);
    let remedy = |it: Blocker| Blocker { remedy: format!("{}; or `--stop-blocked`", it.remedy), ..it };
    state.updates().nodes.keys().filter(|_| !stops).flat_map(|node| blocked(state, *node)).map(remedy).collect()
}

/// Supposes the drain, because `node` itself could take its containers otherwise.
fn blocked(state: &State, node: crate::NodeId) -> impl Iterator<Item = Blocker> + use<> {
    let calm = Observed::default();
    let mut draft = Draft::over(state, &calm, state.clock());
    draft.suppose(Command::SetNodeIntent { node, intent: IntentOrder::Drain }, None);
    drain_blockers(&draft.scratch, node).into_iter().filter(|it| !it.remedy.is_empty())
}

/// Returns a sentence for each node of the update, and one about their order.
pub(super) fn outlook(state: &State) -> Vec<String> {
    let Some(update) = &state.updates().current else { return Vec::new() };
    let reboots = if update.options.always_reboot { "and reboots" } else { "and if a reboot is due" };
    let of_node = |node: &crate::NodeId| {
        let blocked: Vec<_> = blocked(state, *node).map(|it| it.container).collect();
        let leaving = state.claims(*node).map(|(it, _)| it).filter(|it| !blocked.contains(&it.spec.name));
        let (live, restart): (Vec<_>, Vec<_>) =
            leaving.partition(|it| crate::query::moves::outlook(state, it).is_live());
        let stay = if update.options.stop_blocked { "stop meanwhile" } else { "cannot leave" };
        let counts = [
            (live.len(), "leave and return live"),
            (restart.len(), "leave and return by restart"),
            (blocked.len(), stay),
        ];
        let told: Vec<_> =
            counts.iter().filter(|it| it.0 > 0).map(|(count, what)| format!("{what}: {count}")).collect();
        let moves = if told.is_empty() {
            "it has no containers".to_owned()
        } else {
            format!("containers that {}", told.join("; that "))
        };
        format!("{} runs its update program, {reboots}: {moves}", state.node_name(*node))
    };
    let order = "the nodes take turns, and that of the leader comes last".to_owned();
    let kernel_warnings =
        state.updates().nodes.keys().filter_map(|node| crate::query::volumes::kernels::warning(state, *node));
    state
        .updates()
        .nodes
        .keys()
        .map(of_node)
        .chain([order])
        .chain(crate::query::updates::majority_warning(state))
        .chain(kernel_warnings.map(|warning| warning.to_string()))
        .collect()
}
