//! Tells how a planned move of a container would go: live, or by restart and why. `apply`, the planner and the API all
//! ask here, so what is shown beforehand is what happens.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use planted::planted;

use crate::level::SAFE_ACTIONS;
use crate::model::container::{Container, Order};
use crate::model::decision::Decision;
use crate::model::ids::NodeId;
use crate::model::live::{FailedMigration, LastMigration, LiveFinding, LiveReport, Moves};
use crate::model::names::Names as _;
use crate::model::reason::Reason;
use crate::model::report::NodeReport;
use crate::model::score::Score;
use crate::model::time::Span;
use crate::query::losses::loss;
use crate::query::placement;
use crate::state::State;

/// Pause of a container without memory: freezing, two entries of the log, and resuming.
const PAUSE_BASE: Span = Span::millis(500);
/// Memory that is saved, sent and read again in a second. A guess for a network of 10 Gbit/s; `pause_max` limits the
/// real pause.
const BYTES_PER_SECOND: u64 = 256 << 20;
/// The same after a pre-copy, when it is only read again.
const BYTES_RESTORED_PER_SECOND: u64 = 3 * BYTES_PER_SECOND;
/// Time for a pre-copy, in longest pauses.
const PRE_COPY_PAUSES: u64 = 6;

/// The way in which a planned move would go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Method {
    /// With its memory and its connections. `pause` is an estimate.
    Live { pause: Span },
    /// It is stopped and started anew, because it cannot move live.
    Restart { reason: Arc<Reason> },
}

impl Method {
    pub fn is_live(&self) -> bool {
        matches!(self, Method::Live { .. })
    }

    /// Whether a drain or another move that nobody asked for by name may use this method.
    pub fn is_allowed_by(&self, moves: Moves) -> bool {
        match moves {
            Moves::Any | Moves::Restart => true,
            Moves::LiveOnly => self.is_live(),
            Moves::Never => false,
        }
    }

    fn of(pause: Result<Span, Reason>) -> Method {
        pause.map_or_else(|reason| Method::Restart { reason: reason.into() }, |pause| Method::Live { pause })
    }
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Method::Live { pause } => write!(f, "live, with a pause of about {pause}"),
            Method::Restart { reason } => write!(f, "by restart: {reason}"),
        }
    }
}

/// Returns how a planned move of `container` to `target` would go. Without a target, it considers the container and its
/// present node only. Whether the spec allows the method is for [`Method::is_allowed_by`] to say.
pub fn method(state: &State, container: &Container, target: Option<NodeId>) -> Method {
    Method::of(live_pause(state, container, target).and_then(|pause| {
        if container.spec.moves == Moves::Restart {
            return Err(Reason::MovesByRestart);
        }
        if let Some(loss) = container.migration_loss() {
            return Err(Reason::LossNotCleared { cause: loss.into(), container: container.spec.name.clone() });
        }
        if !state.settings().prefer_live && container.spec.moves != Moves::LiveOnly {
            return Err(Reason::LiveNotPreferred);
        }
        let failed_migration = container.assignment().and_then(|held| held.live.as_ref()?.failed_migration.as_ref());
        match failed_migration.filter(|failed_migration| {
            failed_migration.count >= FailedMigration::TRIES && failed_migration.counts(state.clock())
        }) {
            Some(failed_migration) => Err(Reason::LastMigrationFailed { cause: failed_migration.reason.cause() }),
            None => Ok(pause),
        }
    }))
}

/// As [`method`] for any target, with the obstacles that placement would find.
pub fn outlook(state: &State, container: &Container) -> Method {
    match state.storage(&container.spec.storage) {
        _ if state.shared_group_of(container).is_some() => Method::Restart { reason: Reason::MovesWithGroup.into() },
        Some(storage) if storage.kind.is_local() => {
            Method::Restart { reason: Reason::StorageIsLocal { storage: storage.name.clone() }.into() }
        }
        _ => match method(state, container, None) {
            live @ Method::Live { .. } => to_any_node(state, container).unwrap_or(live),
            restart => restart,
        },
    }
}

/// Returns the restart to the first other node that is up, if none of them can take `container` live.
fn to_any_node(state: &State, container: &Container) -> Option<Method> {
    let source = container.assignment()?.node;
    let others = state.nodes().filter(|node| node.id != source && node.up().is_some());
    let mut methods = others.map(|node| method(state, container, Some(node.id)));
    let first = methods.next().filter(|method| !method.is_live())?;
    methods.all(|method| !method.is_live()).then_some(first)
}

/// Returns what a live migration of `container` has lost, what follows from that, and the remedy.
pub fn loss_text(container: &Container) -> Option<String> {
    let (name, loss) = (&container.spec.name, container.migration_loss()?);
    let runs_on = |epoch| container.assignment().is_some_and(|held| held.epoch == epoch && held.order == Order::Run);
    let remedy = match container.last_migration.as_deref() {
        Some(LastMigration::LostState { epoch, .. }) if runs_on(*epoch) => {
            format!("it runs on without that, so run `quoratectl container restart {name}`")
        }
        _ => "check its services".to_owned(),
    };
    let clear = format!("`quoratectl container reset-budget {name}`");
    Some(format!("{loss}; {remedy}; no planned move migrates it live before {clear}"))
}

/// As [`method`], for an operator who asks for a live migration: the cluster's preference and earlier failures do not count.
pub fn method_on_request(state: &State, container: &Container, target: Option<NodeId>) -> Method {
    Method::of(live_pause(state, container, target))
}

/// Returns `decision` with a node that can take the container's memory, if the chosen one cannot and another one is
/// equally preferred. Otherwise a drain would restart what another node could have taken live.
pub fn prefer_receiver(
    state: &State,
    container: &Container,
    mut decision: Decision,
    suspects: &BTreeSet<NodeId>,
) -> Decision {
    let receives = |node: NodeId| method_on_request(state, container, Some(node)).is_live();
    let Some(chosen) = decision.chosen else { return decision };
    if !method_on_request(state, container, None).is_live() || receives(chosen) {
        return decision;
    }
    let source = container.assignment().map(|held| held.node);
    let all = placement::candidates(state, container, source, suspects);
    let rank = |score: &Score| (score.astray, score.role, score.preferred_tier, score.same_node, score.same_domain);
    let best = all.iter().find(|(node, _)| *node == chosen).map(|(_, score)| rank(score));
    if let Some(better) = all.iter().find(|(node, score)| Some(rank(score)) == best && receives(*node)) {
        let others = decision.candidates.iter().filter(|(node, _)| *node != better.0);
        let kept = decision.candidates.len();
        decision.candidates = std::iter::once(better).chain(others).take(kept).cloned().collect();
        decision.chosen = Some(better.0);
    }
    decision
}

/// Returns the longest pause that a live migration of `container` may take.
pub fn pause_max(state: &State, container: &Container) -> Span {
    Some(container.spec.pause_max).filter(|own| *own != Span::ZERO).unwrap_or(state.settings().pause_max)
}

/// Returns the time for which the live migration of `container` may copy memory before its pause; 0 if it does not.
pub fn pre_copy_max(state: &State, container: &Container) -> Span {
    let report = |node| state.node_report(node).map(|kept| &*kept.report);
    let nodes = container.assignment().and_then(|held| report(held.node).zip(report(held.target()?)));
    match nodes.is_some_and(|(source, target)| pre_copies(source, Some(target))) {
        true => pause_max(state, container) * PRE_COPY_PAUSES,
        false => Span::ZERO,
    }
}

fn pre_copies(source: &NodeReport, target: Option<&NodeReport>) -> bool {
    source.live.pre_copies && target.is_none_or(|target| target.feature_level >= crate::level::PRE_COPY)
}

/// Returns the expected pause, or the reason why a live migration is impossible.
fn live_pause(state: &State, container: &Container, target: Option<NodeId>) -> Result<Span, Reason> {
    let held = container.assignment().filter(|_| container.job.is_none()).ok_or(Reason::NotRunning)?;
    let source = able(state, held.node)?;
    let has_own_users = container.spec_in_force().has_own_users();
    if has_own_users && !source.live.own_users {
        return Err(Reason::IsUnprivileged);
    }
    // Its sockets are bound to an address that the next epoch gets only once it runs.
    if let Some(part) = container.spec.services.first() {
        return Err(Reason::IsBackend { service: part.service.clone() });
    }
    if let Some(part) = container.spec_in_force().disks.first() {
        return Err(Reason::UsesSharedDisk { disk: part.disk.clone() });
    }
    if let Some(mount) = container.spec_in_force().folders.first() {
        return Err(Reason::MountsFolder { folder: mount.folder.clone() });
    }
    if container.begun_as.is_some() && !planted!("live-epoch-takes-the-new-spec") {
        return Err(Reason::DefinitionChanged);
    }
    if container.outdated_interfaces().is_some() {
        return Err(Reason::NetworkChanged);
    }
    if loss(state, container).is_some() {
        return Err(Reason::DependencyLost);
    }
    let finding = source.live.findings.get(&container.id).filter(|finding| finding.epoch == held.epoch);
    if let Some(LiveFinding { obstacle, .. }) = finding.filter(|finding| !finding.obstacle.is_empty()) {
        return Err(Reason::Reported { text: Arc::clone(obstacle) });
    }
    let used = finding.map_or(0, |finding| finding.memory_bytes).max(LiveReport::SMALL_BYTES);
    let bytes = used.min(container.spec.resources.memory_bytes);
    let receiver = target.and_then(|target| state.node_report(target)).map(|kept| &*kept.report);
    let is_pre_copied = pre_copies(source, receiver) && finding.is_none_or(|finding| !finding.skips_pre_copy);
    let rate = if is_pre_copied { BYTES_RESTORED_PER_SECOND } else { BYTES_PER_SECOND };
    let pause = PAUSE_BASE + Span::millis((bytes.saturating_mul(10) / rate) * 100);
    let allowed = pause_max(state, container);
    if pause > allowed {
        return Err(match container.spec.pause_max {
            Span::ZERO => Reason::PauseAboveSetting { pause, allowed },
            _ => Reason::PauseAboveOwnLimit { pause, allowed },
        });
    }
    if let Some(target) = target {
        let needs_new_agent = finding.is_some_and(|finding| finding.needs_new_target);
        let receiver = able(state, target)?;
        fits(state, source, (target, receiver), has_own_users)?;
        is_as_new(state, source, (target, receiver), needs_new_agent)?;
    }
    Ok(pause)
}

/// Returns the report of a node that can move containers live.
fn able(state: &State, node: NodeId) -> Result<&NodeReport, Reason> {
    let current = state.node(node).and_then(|node| node.up());
    let report = state.node_report(node).filter(|kept| Some(kept.incarnation) == current).map(|kept| &*kept.report);
    match report {
        Some(report) if report.live.works => Ok(report),
        Some(report) if !report.machine.checkpoint_fault.is_empty() => Err(Reason::CannotCheckpoint {
            node: state.node_name(node),
            fault: report.machine.checkpoint_fault.clone(),
        }),
        _ => Err(Reason::CheckpointNotReported { node: state.node_name(node) }),
    }
}

/// Errs with what `target` lacks to run the programs that were started on `source`.
fn fits(
    state: &State,
    source: &NodeReport,
    (id, target): (NodeId, &NodeReport),
    has_own_users: bool,
) -> Result<(), Reason> {
    if has_own_users && !target.live.own_users {
        return Err(Reason::TooOldForUnprivileged { node: state.node_name(id) });
    }
    if source.machine.cgroups != target.machine.cgroups {
        return Err(Reason::OtherCgroups { node: state.node_name(id) });
    }
    if source.live.cpu_flags == target.live.cpu_flags {
        return Ok(());
    }
    let has: BTreeSet<&str> = target.live.cpu_flags.split_whitespace().collect();
    let is_missing = |flag: &&str| !has.contains(flag);
    let missing = match state.has_level(crate::level::RULES) {
        true => crate::query::instructions::among(&source.live.cpu_flags).find(is_missing),
        false => source.live.cpu_flags.split_whitespace().find(is_missing),
    };
    match missing {
        Some(flag) => Err(Reason::LacksCpuFeature { node: state.node_name(id), flag: flag.to_owned() }),
        None => Ok(()),
    }
}

/// Errs if `target` has older software than `source`. An image can hold settings that an older kernel lacks, and
/// fields that an older CRIU passes over.
fn is_as_new(
    state: &State,
    source: &NodeReport,
    (id, target): (NodeId, &NodeReport),
    needs_new_agent: bool,
) -> Result<(), Reason> {
    if !state.has_level(SAFE_ACTIONS) {
        return Ok(());
    }
    if needs_new_agent && target.feature_level < SAFE_ACTIONS {
        return Err(Reason::TooOldForState { node: state.node_name(id) });
    }
    let (from, to) = (&source.machine, &target.machine);
    let pairs = [("Linux", from.kernel_series(), to.kernel_series()), ("criu", from.criu_series(), to.criu_series())];
    for (program, from, to) in pairs {
        if let Some((from, to)) = from.zip(to).filter(|(from, to)| to < from) {
            let (node, program) = (state.node_name(id), program.to_owned());
            return Err(Reason::OlderProgram { node, program, version: to.to_string(), saved_by: from.to_string() });
        }
    }
    Ok(())
}
