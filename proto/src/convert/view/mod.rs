//! Shows the objects of the state in the form of the public API, with names instead of ids. Adds what only the leader
//! knows. Nothing here can fail.

use cluster::query::placement::after_return;
use cluster::{
    Assignment, Container, Decision, Health, Intent, Member, Membership, Names as _, Node, NodeId, Observed, Order,
    Placement, Proof, Receipt, ReceiptScope, Revision, Score, Span, State, Status, Tell as _, Template, TemplateSight,
    Trigger, Unplaced,
};

use self::storages::is_bound;
use super::spec;
use crate::v1;

pub mod backups;
pub mod briefs;
pub mod definitions;
mod storages;
mod jobs;
mod drain;
mod events;
pub(super) mod networks;
pub(super) mod services;
pub(super) mod disks;
pub(super) mod failures;

pub use super::settings::{brake, lease_terms, shown as settings};
pub use super::spec::shown as spec;
pub use disks::disk;
pub use events::event;
pub use jobs::replaced_files;
pub use networks::{affected, network};
pub use services::service;
pub use storages::{
    containers_bound, lun, mirror, node_report, storage, storage_finding, storage_findings, storage_outages,
};

/// What the leader knows of a node beyond the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sight {
    /// Silent beyond the suspicion time.
    pub suspect: bool,
    /// Has fallen silent again and again lately.
    pub flapping: bool,
    /// Time since a majority last acknowledged it, if known.
    pub silent: Option<Span>,
    /// Why it is not fenced although it is silent.
    pub held_back: Option<std::sync::Arc<str>>,
}

fn millis(span: Span) -> u64 {
    span.as_millis()
}

pub fn node(state: &State, node: &Node, sight: Sight) -> v1::Node {
    let facts = node.facts.as_deref();
    let role = v1::NodeRole::from(node.role);
    let intent = match node.intent {
        Intent::Schedulable => v1::NodeIntent::Schedulable,
        Intent::Cordoned => v1::NodeIntent::Cordoned,
        Intent::Draining { .. } => v1::NodeIntent::Draining,
        Intent::Maintenance { .. } => v1::NodeIntent::Maintenance,
    };
    let fencing_cause = match &node.health {
        Health::Fencing { cause, .. } => cause.to_string(),
        _ => String::new(),
    };
    let resources = |of: cluster::Resources| v1::Resources { cpu_millis: of.cpu_millis, memory_bytes: of.memory_bytes };
    let lines = |texts: &[std::sync::Arc<str>]| texts.iter().map(|text| text.to_string()).collect();
    v1::Node {
        reference: format!("@{}", node.id),
        id: node.id.to_string(),
        name: node.name.to_string(),
        role: role.into(),
        intent: intent.into(),
        health: health(&node.health, &sight).into(),
        fencing_class: fencing_class(state.fencing_class(node)).into(),
        fencing_class_reason: state.class_reason(node).to_string(),
        never_paused: node.is_never_paused,
        fencing_cause,
        awaits_operator: awaits_operator(state, node)
            .or_else(|| Some(kept_containers(state, node)?.to_string()))
            .unwrap_or_default(),
        awaited_incarnation: state.awaited(node.id).max().map_or(0, |awaited| awaited.0),
        capacity: Some(resources(node.capacity())),
        assigned: Some(resources(state.used(node.id))),
        incarnation: node.health.incarnation().0,
        boot_id: node.health.boot().map_or_else(String::new, |boot| boot.to_string()),
        labels: (*node.labels).clone(),
        failure_domain: node.failure_domain.to_string(),
        containers: u32::try_from(state.claim_count(node.id)).unwrap_or(u32::MAX),
        lease_ms: facts.map_or(0, |facts| millis(facts.terms.lease)),
        runtimes: facts.map_or_else(Vec::new, |facts| lines(&facts.runtimes)),
        runtimes_refused: facts.map_or_else(Vec::new, |facts| lines(&facts.runtimes_refused)),
        drain: drain::progress(state, node),
        reboot_until_unix_ms: node.work.reboot_until.map_or(0, |time| state.unix_ms(time)),
        receipt: match &node.health {
            Health::Fenced { receipt: held } => Some(receipt(held)),
            _ => None,
        },
        silent_ms: sight.silent.map_or(0, millis),
        agent_version: state.agent_version(node).unwrap_or_default().to_owned(),
        report: None,
        containers_bound: 0,
        flapping: sight.flapping,
        fencing_held_back: sight.held_back.as_deref().unwrap_or_default().to_owned(),
        version_skew: storages::version_skew(state, node),
    }
}

/// Returns why the fencing of `node` needs an operator, and what to do; `None` if it ends by itself.
pub fn awaits_operator(state: &State, node: &Node) -> Option<String> {
    state.awaits_operator(node).then(|| {
        if node.may_serve_elsewhere() {
            let name = &node.name;
            return format!(
                "it may still serve an earlier generation of the cluster: run `quorate-agent cross-over` on it. If it is off, or was \
                 rebooted, run `quoratectl node confirm-down {name} --i-verified --reason \"…\"`, and `quorate-agent cross-over` on it before it is used again"
            );
        }
        let (class, why) = (state.fencing_class(node), state.class_reason(node));
        format!("class {class} ({why}): waiting proves nothing; {}", cluster::event::confirm_down(&node.name))
    })
}

/// Returns why the end of its node's lease would not be enough for a failover of `container`.
pub fn awaited_proofs(state: &State, container: &Container, has_power_switch: impl Fn(&Node) -> bool) -> Vec<String> {
    let Some(node) = container.assignment().and_then(|held| state.node(held.node)) else { return Vec::new() };
    let (name, class, has_power_switch) = (&node.name, state.fencing_class(node), has_power_switch(node));
    let awaited = if has_power_switch { "its power switch" } else { "an operator" };
    let mut lines = Vec::new();
    if !class.lease_proves_end() && !state.awaits_operator(node) {
        let why = state.class_reason(node);
        lines.push(format!("{name} is fencing class {class} ({why}): if it is lost, this waits for {awaited}"));
    }
    if let Some(exposure) = cluster::query::late_writes::exposure(state, container) {
        let remedy = if has_power_switch { "its power switch gives that".to_owned() } else { exposure.remedy() };
        lines.push(format!("{}, so a failover needs a proof that its node is off; {remedy}", exposure.cause()));
    }
    lines
}

/// Returns what to do about containers that a fenced incarnation of `node` may have kept running, or whose late writes
/// it may still send; `None` if there are none.
pub fn kept_containers(state: &State, node: &Node) -> Option<cluster::AlarmText> {
    let (name, awaited) = (&node.name, state.awaited(node.id).max()?.0);
    let mut held = state.claims(node.id).filter_map(|(container, _)| container.assignment());
    let fault = match held.any(|it| matches!(it.order, Order::AwaitingReceipt { .. }) && !it.may_write_late()) {
        true => format!("containers with `on_quorum_loss: keep` may still run on {name}"),
        false => format!("containers of {name} wait, because nothing would refuse their late writes"),
    };
    Some(cluster::AlarmText::new(fault).then(format!(
        "when the machine is certainly off, or has been \
         rebooted since, run `quoratectl node confirm-down {name} --incarnation {awaited} --i-verified --reason \"…\"`"
    )))
}

fn health(health: &Health, sight: &Sight) -> v1::NodeHealth {
    match health {
        Health::Joined => v1::NodeHealth::Joined,
        Health::Up { .. } if sight.suspect => v1::NodeHealth::Suspect,
        Health::Up { .. } => v1::NodeHealth::Up,
        Health::Fencing { .. } => v1::NodeHealth::Fencing,
        Health::Fenced { .. } => v1::NodeHealth::Fenced,
    }
}

fn fencing_class(class: cluster::FencingClass) -> v1::FencingClass {
    match class {
        cluster::FencingClass::F0 => v1::FencingClass::F0,
        cluster::FencingClass::F1 => v1::FencingClass::F1,
        cluster::FencingClass::F2 => v1::FencingClass::F2,
        cluster::FencingClass::F3 => v1::FencingClass::F3,
    }
}

fn receipt(receipt: &Receipt) -> v1::Receipt {
    let kind = match receipt.proof {
        Proof::LeaseOver { .. } => v1::ReceiptKind::LeaseOver,
        Proof::Confirmed { .. } => v1::ReceiptKind::Confirmed,
        Proof::Operator { .. } => v1::ReceiptKind::Operator,
        Proof::Left => v1::ReceiptKind::Left,
        Proof::Guard => v1::ReceiptKind::Guard,
        Proof::Empty => v1::ReceiptKind::Empty,
    };
    v1::Receipt {
        kind: kind.into(),
        incarnation: receipt.incarnation.0,
        whole_node: receipt.proof.scope() == ReceiptScope::Node,
        text: receipt.proof.to_string(),
        revision: receipt.recorded.0,
    }
}

/// Returns one line: why no node could take a container.
fn rejections_in_words(decision: &Decision) -> String {
    let nodes = |count| if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") };
    let counts: Vec<String> =
        decision.rejections.iter().map(|count| format!("{} on {}", count.reason.code(), nodes(count.nodes))).collect();
    if counts.is_empty() {
        "no node could take it".to_owned()
    } else {
        format!("no node could take it: {}", counts.join(", "))
    }
}

/// `suspect` says whether the leader considers a node silent.
pub fn container(state: &State, container: &Container, suspect: impl Fn(NodeId) -> bool) -> v1::Container {
    let status = state.status(container.id).map(|status| &**status);
    let (state_of, since, text) = state_of(state, container, status, &suspect);
    // A member that its group has stopped is stored as moving, even if it goes nowhere.
    let is_moving = matches!(container.placement, Placement::Unplaced { reason: Unplaced::Moving { .. }, .. });
    let text = match super::groups::waits(state, container) {
        Some(waits) if is_moving && state_of == v1::ContainerState::Unplaced && state.shutdown().is_none() => {
            waits + &failures::no_place(state, container)
        }
        Some(waits) if text.is_empty() && state_of == v1::ContainerState::Running => waits,
        Some(waits) if container.assignment().is_none() => format!("{text}; {waits}"),
        _ => text,
    };
    let text = match container.awaits_lease().filter(|_| container.wants_place()) {
        Some(network) => format!("waits for an address from the DHCP server of {network}"),
        None => text,
    };
    v1::Container {
        reference: format!("@{}", container.id),
        revision: container.created.max(container.revised).0,
        id: container.id.to_string(),
        spec: Some(spec::shown(state, container, &container.spec)),
        runs_as: runs_as(state, container),
        desired: v1::DesiredState::from(container.desired).into(),
        state: state_of.into(),
        assignment: container.assignment().map(|held| assignment(state, held)),
        text,
        epoch: container.epoch.0,
        restarts: container.spent(status, &state.settings().budgets, state.clock()).restarts,
        last_end: last_end(container, status),
        displacements: container.displacements,
        home: container.home.map_or_else(String::new, |home| state.node_name(home)),
        mirror: state.mirror(container.id.into(), &container.spec.storage).map(|it| mirror(state, it, &suspect)),
        created_revision: container.created.0,
        since_revision: since.0,
        unready: unready(container, status).to_owned(),
        is_ready: cluster::query::readiness::is_ready(state, container),
        is_in_rescue: state.open_rescue(container).is_some(),
        addresses: networks::addresses(state, container),
        upkeep: Some(failures::failure_history(state, container, status)),
        snapshots: container.snapshots.iter().map(|it| jobs::snapshot(state, it)).collect(),
        move_outlook: container.assignment().map(|_| (&cluster::query::moves::outlook(state, container)).into()),
    }
}

fn unready<'s>(container: &Container, status: Option<&'s Status>) -> &'s str {
    let status = status.filter(|status| container.assignment().is_some_and(|held| held.epoch == status.epoch));
    status
        .filter(|status| status.observed == Observed::Running)
        .and_then(|it| it.unready.as_deref())
        .unwrap_or_default()
}

fn last_end(container: &Container, status: Option<&Status>) -> String {
    match (status.map(|status| &status.observed), &container.placement) {
        (Some(Observed::Closed { end }), _) => end.to_string(),
        (_, Placement::Unplaced { reason: Unplaced::Ended { exit, .. }, .. }) => exit.to_string(),
        _ => String::new(),
    }
}

/// Returns the state that is shown, since when, and an explanation.
fn state_of(
    state: &State,
    container: &Container,
    status: Option<&Status>,
    suspect: impl Fn(NodeId) -> bool,
) -> (v1::ContainerState, Revision, String) {
    use v1::ContainerState as Shown;
    let held = match &container.placement {
        Placement::Unplaced { since, .. } if container.job.is_some() => {
            return (Shown::Busy, *since, format!("{}, as soon as a node takes the job", jobs::told(state, container)));
        }
        Placement::Unplaced { since, reason } => {
            let shown = match (reason, container.desired) {
                (Unplaced::Held { .. }, _) => Shown::Held,
                (_, cluster::Desired::Running) => Shown::Unplaced,
                (_, cluster::Desired::Stopped | cluster::Desired::Deleted) => Shown::Stopped,
            };
            let text = match reason {
                Unplaced::Stopped if shown == Shown::Stopped => String::new(),
                // The state before the text says already that it is held.
                Unplaced::Held { reason } => format!("{reason}{}", failures::next(state, container)),
                _ if shown == Shown::Unplaced && state.shutdown().is_some() => {
                    "waits for the cluster to resume".to_owned()
                }
                reason => {
                    after_return(state, container, suspect).unwrap_or_else(|| reason.told(state).to_string())
                        + &failures::next(state, container)
                        + &failures::no_place(state, container)
                }
            };
            return (shown, *since, text);
        }
        Placement::Assigned(held) => held,
    };
    let node = state.node(held.node);
    let target = |target: NodeId| format!("to {}", state.node_name(target));
    let own = status.filter(|status| status.epoch == held.epoch);
    match (&held.order, node.map(|node| &node.health)) {
        (Order::AwaitingReceipt { since }, _) if held.may_write_late() => {
            let text = "its node may still send late writes; proof that the machine is off is needed";
            (Shown::Recovering, *since, text.to_owned())
        }
        (Order::AwaitingReceipt { since }, _) => {
            (Shown::Recovering, *since, "it may still run there; proof that the machine is off is needed".to_owned())
        }
        (_, Some(Health::Fencing { begun, cause, .. })) => {
            let awaited = node
                .and_then(|node| awaits_operator(state, node))
                .map_or_else(String::new, |why| format!("; this waits for an operator, {why}"));
            (Shown::Recovering, *begun, format!("its node is being fenced: {cause}{awaited}"))
        }
        (Order::Blocked { since, .. }, _) => {
            (Shown::Blocked, *since, "its handover is stuck: the source could not be made to stop".to_owned())
        }
        _ if suspect(held.node) => (Shown::Unmonitored, held.since, "its node sends no heartbeats".to_owned()),
        (Order::Prepare { target: to, since, .. } | Order::Handoff { target: to, since, .. }, _) => {
            (Shown::Moving, *since, target(*to) + if held.leaving().is_some() { ", live" } else { "" })
        }
        (Order::Stop { .. }, _) => (Shown::Stopping, held.since, String::new()),
        (Order::Job, _) => (Shown::Busy, held.since, jobs::told(state, container)),
        (Order::Run, _) => match own.map(|status| (&status.observed, status.since)) {
            None | Some((Observed::Closed { .. }, _)) => (Shown::Assigned, held.since, String::new()),
            Some((Observed::Starting, since)) => (Shown::Starting, since, String::new()),
            Some((Observed::Running, since)) => {
                let text = match unready(container, status) {
                    "" if cluster::query::readiness::is_ready(state, container) => String::new(),
                    "" => "its health checks have not passed yet".to_owned(),
                    fault => format!("health checks fail: {fault}"),
                };
                (Shown::Running, since, text)
            }
            Some((Observed::Stopping, since)) => (Shown::Stopping, since, String::new()),
        },
    }
}

fn assignment(state: &State, assignment: &Assignment) -> v1::Assignment {
    v1::Assignment {
        node: state.node_name(assignment.node),
        epoch: assignment.epoch.0,
        incarnation: assignment.incarnation.0,
        on_quorum_loss: v1::OnQuorumLoss::from(assignment.on_quorum_loss).into(),
        revision: assignment.since.0,
    }
}

/// Returns the spec of the current epoch, if it differs from the container's spec.
fn runs_as(state: &State, container: &Container) -> Option<v1::ContainerSpec> {
    let assignment = container.assignment().filter(|_| container.awaits_start())?;
    let begun = spec::shown(state, container, container.spec_in_force());
    Some(v1::ContainerSpec { on_quorum_loss: v1::OnQuorumLoss::from(assignment.on_quorum_loss).into(), ..begun })
}

/// Returns the decision of revision `at`.
pub fn decision(state: &State, at: Revision, decision: &Decision) -> v1::Decision {
    let field = |name: &str, value: i64| v1::ScoreField { name: name.to_owned(), value };
    let candidate = |(node, score): &(NodeId, Score)| {
        let Score {
            astray,
            copies_lacking,
            role,
            flapping,
            preferred_tier,
            same_node,
            same_domain,
            memory_headroom,
            cpu_headroom,
            ..
        } = score;
        let copies = (*copies_lacking > 0).then(|| field("copies-lacking", i64::from(*copies_lacking)));
        v1::Candidate {
            node: state.node_name(*node),
            score: [field("astray", i64::from(*astray))]
                .into_iter()
                .chain(copies)
                .chain([
                    field("standby", i64::from(*role == cluster::Role::Standby)),
                    field("flapping", i64::from(*flapping)),
                    field("preferred-tier", i64::from(*preferred_tier)),
                    field("kept-apart-there", i64::from(*same_node)),
                    field("kept-apart-nearby", i64::from(*same_domain)),
                    field("memory-headroom-permille", i64::from(memory_headroom.0)),
                    field("cpu-headroom-permille", i64::from(cpu_headroom.0)),
                ])
                .collect(),
        }
    };
    let examples = decision.rejections.iter().flat_map(|count| {
        count.reasons(state, decision).into_iter().map(|(node, text)| v1::RejectionExample {
            node: state.node_name(node),
            rule: count.reason.code().to_owned(),
            text,
        })
    });
    v1::Decision {
        id: at.0,
        trigger: decision.trigger.told(state).to_string(),
        chosen: decision.chosen.map_or_else(String::new, |node| state.node_name(node)),
        rejections: decision
            .rejections
            .iter()
            .map(|count| v1::RejectionCount { rule: count.reason.code().to_owned(), nodes: count.nodes })
            .collect(),
        candidates: decision.candidates.iter().map(candidate).collect(),
        revision: decision.based_on.0,
        examples: examples.collect(),
        feasible: decision.feasible,
    }
}

/// Explains why a container is where it is, one fact a line, the most important first.
pub fn why(state: &State, of: &Container, suspect: impl Fn(NodeId) -> bool) -> v1::WhyReply {
    let shown = container(state, of, suspect);
    let word = match shown.state() {
        v1::ContainerState::Unplaced if shown.upkeep.as_ref().is_some_and(|it| it.waits_ms > 0) => {
            "waiting for a restart".to_owned()
        }
        other => other.as_str_name().trim_start_matches("CONTAINER_STATE_").to_ascii_lowercase(),
    };
    let mut lines = vec![match &shown.assignment {
        Some(held) => format!("{} ({}) is {word} on {}", of.spec.name, of.id, held.node),
        None => format!("{} ({}) is {word}", of.spec.name, of.id),
    }];
    lines.extend(Some(shown.text).filter(|text| !text.is_empty()));
    if let Some(node) = state.awaited_from_before().filter(|_| of.wants_place()) {
        lines.push(format!(
            "the cluster was recovered, and no container is placed before {} has registered or is confirmed to be off",
            node.name
        ));
        lines.extend(awaits_operator(state, node));
    }
    if let Some(held) = of.assignment().filter(|held| matches!(held.order, Order::AwaitingReceipt { .. })) {
        lines.extend(state.node(held.node).and_then(|node| kept_containers(state, node)).map(|text| text.to_string()));
    }
    lines.extend(failures::pauses(state, of));
    lines.extend(storages::loss(state, of));
    lines.extend(storages::start_wait(state, of));
    lines.extend(storages::mirror_lines(state, of));
    if is_bound(state, of) {
        let home = of.home.map_or_else(|| "its first node".to_owned(), |home| state.node_name(home));
        let storage = &of.spec.storage;
        lines.push(format!("its storage {storage} is local: it can run only on {home} and is never failed over"));
        if of.home.is_some_and(|home| state.was_removed(home)) {
            let remedy = format!("`quoratectl container move {} --to NODE`", of.spec.name);
            lines.push(format!("that node was removed; if its machine has joined again, {remedy} starts it there"));
        }
    }
    let recorded = of.decision.map(|at| (at, state.decision(at)));
    let mut decision_lines = Vec::new();
    if let Some(line) = recorded.and_then(|(_, made)| aborted_move(state, of, made?)) {
        lines.push(line);
    } else if let Some((_, Some(made))) = &recorded {
        match made.chosen {
            Some(node) => {
                let choice = format!("{} was chosen ({})", state.node_name(node), made.trigger.told(state));
                let score = made.candidates.first().map_or_else(String::new, |(_, score)| format!(": {score}"));
                decision_lines.push(format!("{choice}{score}"));
            }
            None => lines.push(format!("{} ({})", rejections_in_words(made), made.trigger.told(state))),
        }
        for (node, score) in made.candidates.iter().skip(1) {
            decision_lines.push(format!("{} would also have been possible: {score}", state.node_name(*node)));
        }
        for count in made.rejections.iter() {
            let reasons = count.grouped(state, made).into_iter().map(|(reason, nodes)| format!("{reason} ({nodes})"));
            let nodes = if count.nodes == 1 { "1 node was".to_owned() } else { format!("{} nodes were", count.nodes) };
            decision_lines.push(format!("{nodes} ruled out: {}", reasons.collect::<Vec<_>>().join("; ")));
        }
        lines.extend_from_slice(&decision_lines);
    } else if let Some((_, None)) = recorded {
        lines.push("its last decision is no longer kept".to_owned());
    }
    lines.extend(state.group_of(of).into_iter().flat_map(|group| super::groups::why(state, group, state.clock())));
    lines.extend(failures::why(state, of));
    lines.extend(services::why(state, of));
    lines.extend(disks::why(state, of));
    // The decision names the last loss already.
    let is_after_loss = recorded.and_then(|(_, made)| made).is_some_and(|made| {
        matches!(made.trigger, Trigger::Failover { .. } | Trigger::StorageLost { .. } | Trigger::NetworkLost { .. })
    });
    if of.displacements > u32::from(is_after_loss) {
        let times = if of.displacements == 1 { "once".to_owned() } else { format!("{} times", of.displacements) };
        lines.push(format!(
            "since its creation, it was interrupted {times} by the failure of a node, storage or network"
        ));
    }
    let decision = recorded.and_then(|(at, made)| Some(decision(state, at, made?)));
    v1::WhyReply { lines, decision_lines, decision, revision: state.revision().0, no_majority: None }
}

/// Describes the decision `made`, if it chose the target of a move that was aborted, undone or only rehearsed.
fn aborted_move(state: &State, of: &Container, made: &Decision) -> Option<String> {
    let held = of.assignment()?;
    let is_moving = matches!(held.order, Order::Prepare { .. } | Order::Handoff { .. } | Order::Blocked { .. });
    let target = state.node_name(made.chosen.filter(|target| *target != held.node && !is_moving)?);
    Some(format!("its move to {target} ({}) did not take place", made.trigger.told(state)))
}

pub fn template(template: &Template) -> v1::Template {
    let Template { name, version, digest, kind, path, registered, bytes, defaults, origin, architecture } = template;
    v1::Template {
        name: name.to_string(),
        version: version.to_string(),
        digest: digest.to_string(),
        kind: v1::TemplateKind::from(*kind).into(),
        path: path.to_string(),
        registered_revision: registered.0,
        bytes: *bytes,
        command: defaults.command.iter().map(ToString::to_string).collect(),
        environment: (*defaults.environment).clone(),
        working_dir: defaults.working_dir.to_string(),
        user: defaults.user.to_string(),
        stop_signal: super::signals::name(defaults.stop_signal),
        origin: origin.to_string(),
        architecture: architecture.to_string(),
        ..v1::Template::default()
    }
}

/// The same, with the nodes that do not have its files.
pub fn template_where(state: &State, template: &Template) -> v1::Template {
    let mut shown = self::template(template);
    let looks_for_it = |node: &&std::sync::Arc<Node>| !template.path.is_empty() && node.health != Health::Joined;
    for node in state.nodes().filter(looks_for_it) {
        match state.sight(node, template) {
            TemplateSight::Present => {}
            TemplateSight::Absent => shown.missing_on.push(node.name.to_string()),
            TemplateSight::Damaged => shown.damaged_on.push(node.name.to_string()),
            TemplateSight::Unknown => shown.unknown_on.push(node.name.to_string()),
        }
    }
    shown
}

/// Returns a member. The caller adds what only the members know: `reachable` and `matched_index`.
pub fn member(membership: &Membership, member: &Member) -> v1::Member {
    let Member { id, name, peer_address, api_address, secret: _, added: _ } = member;
    let role = if membership.votes(*id) {
        v1::MemberRole::Voter
    } else if membership.learners.contains(id) || membership.learners_next.contains(id) {
        v1::MemberRole::Learner
    } else {
        v1::MemberRole::Unspecified
    };
    v1::Member {
        reference: format!("@{}", member.id),
        id: id.0,
        name: name.to_string(),
        address: Some(v1::MemberAddress { api: api_address.to_string(), peer: peer_address.to_string() }),
        role: role.into(),
        reachable: false,
        matched_index: 0,
    }
}

pub fn node_counts(state: &State, sight: impl Fn(NodeId) -> Sight) -> v1::NodeCounts {
    let mut counts = v1::NodeCounts::default();
    for node in state.nodes() {
        let count = match health(&node.health, &sight(node.id)) {
            v1::NodeHealth::Up => &mut counts.up,
            v1::NodeHealth::Suspect => &mut counts.suspect,
            v1::NodeHealth::Fencing => &mut counts.fencing,
            v1::NodeHealth::Fenced => &mut counts.fenced,
            v1::NodeHealth::Joined | v1::NodeHealth::Unspecified => &mut counts.joined,
        };
        *count += 1;
    }
    counts
}

pub fn container_counts(state: &State, suspect: impl Fn(NodeId) -> bool) -> v1::ContainerCounts {
    use v1::ContainerState as Shown;
    let mut counts = v1::ContainerCounts::default();
    for container in state.containers() {
        counts.wanted += u32::from(container.desired == cluster::Desired::Running);
        let status = state.status(container.id).map(|status| &**status);
        let count = match state_of(state, container, status, &suspect).0 {
            Shown::Running | Shown::Moving => &mut counts.running,
            Shown::Assigned | Shown::Starting => &mut counts.starting,
            Shown::Stopped | Shown::Stopping | Shown::Busy => &mut counts.stopped,
            Shown::Held | Shown::Blocked => &mut counts.failed,
            Shown::Unplaced | Shown::Recovering | Shown::Unmonitored | Shown::Unspecified => &mut counts.unplaced,
        };
        *count += 1;
    }
    counts
}
