//! Finds the next move of rebalancing. In this order: off a standby node, away from a container of the same
//! anti-affinity group, off the most loaded node. No move makes an earlier aim worse, and each improves its own, so a
//! cluster whose load stays the same comes to rest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::model::container::Container;
use crate::model::decision::{Decision, Trigger};
use crate::model::failback::Failback;
use crate::model::ids::{Name, NodeId, Revision};
use crate::model::live::Moves;
use crate::model::names::Names as _;
use crate::model::node::{Intent, Node, Role};
use crate::model::reason::Reason;
use crate::model::rebalancing::Pass;
use crate::planner::movers::Mover;
use crate::planner::{Blocker, Draft, capacity, siblings};
use crate::query::placement;
use crate::state::{Claim, State};

/// Difference between two loads, in thousandths, below which no container moves.
const GAP: u64 = 200;
/// Least amount by which a move must lower the load of the fuller node.
const GAIN: u64 = 20;
/// Load below which the cluster does not relieve a node by itself.
const BUSY: u64 = 500;
/// Number of fullest and of emptiest nodes between which moves for load are considered.
const NODES_MAX: usize = 8;
/// Maximum number of moves for which the loss of every node is rehearsed.
const REHEARSALS_MAX: usize = 16;

#[derive(Clone, Copy)]
pub(super) struct Rules {
    live_only: bool,
    /// The beginning of the pass; `None` if the cluster acts by itself.
    begun: Option<Revision>,
}

impl Rules {
    pub const AUTOMATIC: Rules = Rules { live_only: true, begun: None };

    pub fn of(pass: Pass) -> Rules {
        Rules { live_only: pass.live_only, begun: Some(pass.begun) }
    }
}

pub(super) struct Choice {
    pub mover: Mover,
    pub target: NodeId,
    pub decision: Decision,
}

/// How well a mover is placed on a node. Smaller is better.
#[derive(Clone, Copy, Default)]
struct Standing {
    role: Role,
    tier: u32,
    /// Containers of its anti-affinity groups on the node, and in the node's failure domain.
    sharing: (u32, u32),
    copies_lacking: u32,
}

/// The CPU that is used on a node and the memory that is reserved there.
#[derive(Clone, Copy, Default)]
struct Use {
    cpu_millis: u64,
    memory_bytes: u64,
}

struct Search<'a> {
    draft: &'a Draft<'a>,
    state: &'a State,
    rules: Rules,
    used: BTreeMap<NodeId, Use>,
    /// The nodes that take containers, the emptiest first.
    targets: Vec<&'a Arc<Node>>,
    rehearsals: usize,
}

/// Returns the best move; `None` if none improves anything.
pub(super) fn best(draft: &Draft, rules: Rules) -> Option<Choice> {
    let mut search = Search::new(draft, rules);
    let mut misplaced = search.misplaced().into_iter();
    misplaced.find_map(|(mover, why)| search.repair(&mover, &why).ok()).or_else(|| search.even_out())
}

/// Returns the misplaced containers that cannot move to a better node.
pub(super) fn blockers(draft: &Draft, rules: Rules) -> Vec<Blocker> {
    let mut search = Search::new(draft, rules);
    let blocker = |(mover, why): (Mover, Why)| {
        let text = format!("{}, and {}", why.reason(&draft.scratch, mover.from), search.repair(&mover, &why).err()??);
        let remedy = match &mover.group {
            Some(group) => format!("`quoratectl group move {}`", group.name),
            None => format!("`quoratectl container move {}`", mover.first().spec.name),
        };
        Some(Blocker {
            container: mover.first().spec.name.clone(),
            stays_on: Some(mover.from),
            text,
            remedy,
            awaits_sibling: false,
        })
    };
    Search::new(draft, rules).misplaced().into_iter().filter_map(blocker).collect()
}

/// Returns each anti-affinity group and node with several of its containers, where an active node has at least two fewer.
pub(super) fn crowded(state: &State) -> impl Iterator<Item = (&Name, NodeId, u32)> {
    let shared = state.derived.anti_affinity.iter().filter(|(_, count)| count.containers > 1);
    shared.filter_map(|((group, from), _)| {
        // A container that is being handed over counts on both nodes.
        let staying = state
            .claims(*from)
            .filter(|(it, _)| it.job.is_none() && it.assignment().is_some_and(|held| !held.is_handover()));
        let count = staying.filter(|(it, _)| it.spec.apart.iter().any(|apart| apart.group == *group)).count() as u32;
        let has_fewer = |node: &&Arc<Node>| {
            let is_meant =
                node.role == Role::Active && node.facts.is_some() && !matches!(node.intent, Intent::Maintenance { .. });
            is_meant && state.group_count(group, node.id).containers + 1 < count
        };
        state
            .nodes()
            .filter(has_fewer)
            .any(|node| !super::is_ruled_out(state, group, *from, node))
            .then_some((group, *from, count))
    })
}

enum Why {
    Standby,
    Shares(Name),
}

impl Why {
    fn reason(&self, state: &State, from: NodeId) -> Reason {
        let node = state.node_name(from);
        match self {
            Why::Standby => Reason::IsStandby { node },
            Why::Shares(group) => Reason::SharesNode { node, group: group.clone() },
        }
    }
}

impl<'a> Search<'a> {
    fn new(draft: &'a Draft<'a>, rules: Rules) -> Search<'a> {
        let state = &draft.scratch;
        let used = |node: &Arc<Node>| {
            let owned = state.claims(node.id).filter(|(_, claim)| *claim == Claim::Owner);
            let cpu_millis = owned.filter_map(|(it, _)| draft.observed.loads.get(&it.id)).sum();
            (node.id, Use { cpu_millis, memory_bytes: state.used(node.id).memory_bytes })
        };
        let used: BTreeMap<_, _> = state.nodes().map(used).collect();
        let is_steady = |node: &&Arc<Node>| node.accepts_new_work() && !draft.observed.flapping.contains(&node.id);
        let mut targets: Vec<_> = state.nodes().filter(is_steady).collect();
        targets.sort_by_key(|node| load(node, used[&node.id]));
        Search { draft, state, rules, used, targets, rehearsals: 0 }
    }

    /// Returns the movers that should be elsewhere. Those that can move live come first, then those that are not ready,
    /// then the smaller ones.
    fn misplaced(&self) -> Vec<(Mover, Why)> {
        let state = self.state;
        let standbys = state.nodes().filter(|node| node.role == Role::Standby);
        let mut all: Vec<_> =
            standbys.flat_map(|node| Mover::all_on(state, node.id)).map(|it| (it, Why::Standby)).collect();
        let mut seen: BTreeSet<_> = all.iter().map(|(mover, _)| mover.first().id).collect();
        for (group, node, _) in crowded(state) {
            let is_in =
                |mover: &Mover| mover.members.iter().any(|it| it.spec.apart.iter().any(|it| it.group == *group));
            let movers = Mover::all_on(state, node).filter(|mover| is_in(mover) && seen.insert(mover.first().id));
            all.extend(movers.map(|mover| (mover, Why::Shares(group.clone()))));
        }
        all.sort_by_cached_key(|(mover, why)| {
            let serves = mover.members.iter().all(|member| siblings::serves(state, member));
            (!matches!(why, Why::Standby), !self.is_live(mover), serves, mover.resources().memory_bytes)
        });
        all
    }

    /// Returns the move that repairs the placement of `mover`. Errs with the obstacle, or with `None` if no node is better.
    fn repair(&mut self, mover: &Mover, why: &Why) -> Result<Choice, Option<String>> {
        let Some(here) = self.state.node(mover.from).map(|node| self.standing(mover, node)) else { return Err(None) };
        let is_better = |there: &Standing| match why {
            Why::Standby => there.role == Role::Active && there.sharing.0 <= here.sharing.0,
            Why::Shares(_) => there.role <= here.role && there.tier <= here.tier && there.sharing.0 < here.sharing.0,
        };
        let others = self.targets.iter().filter(|node| node.id != mover.from);
        let mut better: Vec<_> =
            others.map(|node| (node.id, self.standing(mover, node))).filter(|it| is_better(&it.1)).collect();
        better.sort_by_key(|(_, there)| (there.copies_lacking, there.role, there.tier, there.sharing));
        let mut obstacle = None;
        for (target, there) in better {
            match self.choose(mover, target, there, why.reason(self.state, mover.from)) {
                Ok(choice) => return Ok(choice),
                Err(text) => {
                    obstacle = obstacle.or(Some(format!("it cannot go to {}: {text}", self.state.node_name(target))))
                }
            }
        }
        Err(obstacle
            .or(matches!(why, Why::Shares(_)).then(|| "no node that suits it as well takes containers".to_owned())))
    }

    /// Returns the move that relieves the fullest node most.
    fn even_out(&mut self) -> Option<Choice> {
        let is_active = |node: &&Arc<Node>| node.role == Role::Active;
        let emptiest: Vec<_> = self.targets.iter().copied().filter(is_active).take(NODES_MAX).collect();
        let fullest: Vec<_> = self.targets.iter().copied().filter(is_active).rev().take(NODES_MAX).collect();
        for source in fullest {
            let before = load(source, self.used[&source.id]);
            let is_worth = |target: &&&Arc<Node>| load(target, self.used[&target.id]) + GAP < before;
            if self.rules.begun.is_none() && before < BUSY || !emptiest.iter().any(|it| is_worth(&it)) {
                return None;
            }
            let mut moves = Vec::new();
            for mover in Mover::all_on(self.state, source.id) {
                let (share, left, is_live) = (self.share_of(&mover), self.used[&source.id], self.is_live(&mover));
                let left = Use {
                    cpu_millis: left.cpu_millis - share.cpu_millis,
                    memory_bytes: left.memory_bytes.saturating_sub(share.memory_bytes),
                };
                for target in emptiest.iter().filter(is_worth) {
                    let had = self.used[&target.id];
                    let has = Use {
                        cpu_millis: had.cpu_millis + share.cpu_millis,
                        memory_bytes: had.memory_bytes + share.memory_bytes,
                    };
                    let after = load(source, left).max(load(target, has));
                    if after + GAIN <= before {
                        moves.push(((!is_live, after, Reverse(mover.first().id)), mover.clone(), *target));
                    }
                }
            }
            moves.sort_by_key(|(rank, ..)| *rank);
            for (_, mover, target) in moves {
                let (here, there) = (self.standing(&mover, source), self.standing(&mover, target));
                let percent = |node: &Node| load(node, self.used[&node.id]) / 10;
                let why = Reason::UnevenLoad {
                    source: source.name.clone(),
                    source_percent: percent(source),
                    target: target.name.clone(),
                    target_percent: percent(target),
                };
                let is_as_good =
                    there.tier <= here.tier && there.sharing.0 <= here.sharing.0 && there.sharing.1 <= here.sharing.1;
                if is_as_good && let Ok(choice) = self.choose(&mover, target.id, there, why) {
                    return Some(choice);
                }
            }
        }
        None
    }

    fn choose(&mut self, mover: &Mover, target: NodeId, there: Standing, why: Reason) -> Result<Choice, String> {
        let group = self.state.group_of(mover.first());
        match mover.last_decision(self.state) {
            Some((at, Trigger::Rebalance { .. })) if self.rules.begun.is_some_and(|begun| at > begun) => {
                return Err("it has moved in this pass".to_owned());
            }
            _ if self.rules.begun.is_none() && mover.is_where_requested(self.state) => {
                return Err("an operator has moved it".to_owned());
            }
            _ if self.rules.begun.is_none() && !mover.members.iter().all(|member| may_move_unasked(member)) => {
                return Err("it is not known to survive a live migration".to_owned());
            }
            _ if group.is_some_and(|group| group.spec.failback != Failback::Prevent) => {
                return Err("its group returns to its home by itself".to_owned());
            }
            _ if there.copies_lacking > 0 => return Err("the node has no copy of its mirror".to_owned()),
            _ => {}
        }
        let decision = mover.decide(
            self.draft,
            target,
            Trigger::Rebalance { why: self.state.storable(&why) },
            self.rules.live_only,
        )?;
        self.rehearsals += 1;
        if self.rehearsals > REHEARSALS_MAX {
            return Err("several moves before it would use up the failover capacity".to_owned());
        }
        match capacity::opened_gap(self.state, &mover.command(target, decision.clone())) {
            Some(gap) => Err(gap.to_string()),
            None => Ok(Choice { mover: mover.clone(), target, decision }),
        }
    }

    fn standing(&self, mover: &Mover, node: &Node) -> Standing {
        let mut standing = Standing { role: node.role, ..Standing::default() };
        for member in &mover.members {
            let score = placement::score_at(self.state, member, node);
            // Members of a group share a node wherever it is.
            let others = mover.members.iter().filter(|other| other.id != member.id);
            let is_shared = |apart: &&crate::AntiAffinity| member.spec.apart.iter().any(|own| own.group == apart.group);
            let own = others.flat_map(|other| other.spec.apart.iter()).filter(is_shared).count() as u32;
            let from = self.state.node(mover.from).map(|from| &from.failure_domain);
            standing.sharing.0 += score.same_node.saturating_sub(if node.id == mover.from { own } else { 0 });
            standing.sharing.1 +=
                score.same_domain.saturating_sub(if from == Some(&node.failure_domain) { own } else { 0 });
            standing.tier = standing.tier.max(score.preferred_tier);
            standing.copies_lacking += score.copies_lacking;
        }
        standing
    }

    fn share_of(&self, mover: &Mover) -> Use {
        let cpu_millis = mover.members.iter().filter_map(|it| self.draft.observed.loads.get(&it.id)).sum();
        Use { cpu_millis, memory_bytes: mover.resources().memory_bytes }
    }

    fn is_live(&self, mover: &Mover) -> bool {
        mover.group.is_none() && crate::query::moves::method(self.state, mover.first(), None).is_live()
    }
}

/// Whether the cluster may migrate `container` for the sake of balance alone. A first live migration can fail, and each
/// ends the `exec` sessions of an operator who holds it.
fn may_move_unasked(container: &Container) -> bool {
    (container.has_migrated_well() || container.spec.moves == Moves::LiveOnly) && !container.is_on_hold()
}

/// Returns the larger of the parts of its CPU and of its memory that `node` has in use, in thousandths.
fn load(node: &Node, used: Use) -> u64 {
    let part = |used: u64, all: u64| (u128::from(used) * 1_000).checked_div(all.into()).unwrap_or(0) as u64;
    let capacity = node.capacity();
    part(used.cpu_millis, capacity.cpu_millis).max(part(used.memory_bytes, capacity.memory_bytes))
}
