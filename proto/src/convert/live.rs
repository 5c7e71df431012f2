//! Live migrations: their state, the orders to agents, and what nodes report about them.

use std::sync::Arc;

use cluster::query::moves::Method;
use cluster::{
    ContainerId, Epoch, FailedMigration, Incarnation, LastMigration, Live, LiveFinding, LiveOrder, LiveReport,
    LiveStage, MoveMethod, Moves, NodeId, Receiver, Revision, Span,
};

use super::fields::{nested, same_fields};
use super::oneof::same_oneof;
use super::{ConvertError, NOTHING, Result, maybe, part, required, same_variants, text};
use crate::v1;
use crate::wire::{self, last_migration, live, live_order, live_report};

same_variants! {
    Moves = wire::Moves { Any, LiveOnly, Never, Restart }
    Moves = v1::Moves { Any, LiveOnly, Never, Restart }
    MoveMethod = wire::MoveMethod { Live, Restart, Rehearsal }
    MoveMethod = v1::MoveMethod { Live, Restart, Rehearsal }
}

impl From<&Method> for v1::MoveOutlook {
    fn from(method: &Method) -> v1::MoveOutlook {
        let (method, pause_ms, reason) = match method {
            Method::Live { pause } => (v1::MoveMethod::Live, pause.as_millis(), String::new()),
            Method::Restart { reason } => (v1::MoveMethod::Restart, 0, reason.to_string()),
        };
        v1::MoveOutlook { method: method.into(), pause_ms, reason }
    }
}

same_fields! {
    Receiver = wire::Receiver { address, key, ticket }
    FailedMigration = live::FailedMigration { at: at_unix_ms, reason, count }
}

same_oneof! {
    LastMigration = last_migration::End in wire::LastMigration.end {
        Succeeded,
        LostMemory { reason },
        LostState { epoch, what } in last_migration::LostState,
    }
}

nested! { Live = wire::Live }

impl From<&Live> for wire::Live {
    fn from(Live { stage, failed_migration, rehearses }: &Live) -> wire::Live {
        let stage = match stage {
            LiveStage::Idle => None,
            LiveStage::Leaving { attempt, or_restart, receiver } => Some(live::Stage::Leaving(live::Leaving {
                attempt: attempt.0,
                or_restart: *or_restart,
                receiver: receiver.as_ref().map(Into::into),
            })),
            LiveStage::Arriving { attempt, way_back } => Some(live::Stage::Arriving(live::Arriving {
                attempt: attempt.0,
                source: way_back.map(|(node, _)| node.0),
                source_incarnation: way_back.map_or(0, |(_, incarnation)| incarnation.0),
            })),
        };
        let failed_migration = failed_migration.as_ref().map(Into::into);
        wire::Live { stage, failed_migration, rehearses: *rehearses }
    }
}

impl TryFrom<wire::Live> for Live {
    type Error = ConvertError;

    fn try_from(wire::Live { stage, failed_migration, rehearses }: wire::Live) -> Result<Live> {
        let stage = match stage {
            None => LiveStage::Idle,
            Some(live::Stage::Leaving(live::Leaving { attempt, or_restart, receiver })) => {
                let receiver = maybe("leaving.receiver", receiver)?;
                LiveStage::Leaving { attempt: Revision(attempt), or_restart, receiver }
            }
            Some(live::Stage::Arriving(live::Arriving { attempt, source, source_incarnation })) => {
                let way_back = source.map(|node| (NodeId(node), Incarnation(source_incarnation)));
                LiveStage::Arriving { attempt: Revision(attempt), way_back }
            }
        };
        let failed_migration = maybe("failed_migration", failed_migration)?;
        Ok(Live { stage, failed_migration, rehearses })
    }
}

impl From<&LiveOrder> for wire::LiveOrder {
    fn from(order: &LiveOrder) -> wire::LiveOrder {
        let (attempt, part) = match order {
            LiveOrder::Receive { attempt } => (attempt, live_order::Part::Receive(NOTHING)),
            LiveOrder::Send { attempt, receiver, pause_max, pre_copy_max, rehearses } => {
                let send = live_order::Send {
                    receiver: Some(receiver.into()),
                    pause_max_ns: pause_max.0,
                    pre_copy_max_ns: pre_copy_max.0,
                    rehearses: *rehearses,
                };
                (attempt, live_order::Part::Send(send))
            }
            LiveOrder::Resume { attempt } => (attempt, live_order::Part::Resume(NOTHING)),
        };
        wire::LiveOrder { attempt: attempt.0, part: Some(part) }
    }
}

impl TryFrom<wire::LiveOrder> for LiveOrder {
    type Error = ConvertError;

    fn try_from(order: wire::LiveOrder) -> Result<LiveOrder> {
        let attempt = Revision(order.attempt);
        Ok(match required("part", order.part)? {
            live_order::Part::Receive(_) => LiveOrder::Receive { attempt },
            live_order::Part::Send(live_order::Send { receiver, pause_max_ns, pre_copy_max_ns, rehearses }) => {
                LiveOrder::Send {
                    attempt,
                    receiver: part("send.receiver", receiver)?,
                    pause_max: Span(pause_max_ns),
                    pre_copy_max: Span(pre_copy_max_ns),
                    rehearses,
                }
            }
            live_order::Part::Resume(_) => LiveOrder::Resume { attempt },
        })
    }
}

impl From<&LiveReport> for wire::LiveReport {
    fn from(
        LiveReport { works, cpu_flags, findings, own_users, pre_copies, is_broken }: &LiveReport,
    ) -> wire::LiveReport {
        let finding = |(container, finding): (&ContainerId, &LiveFinding)| {
            let LiveFinding { epoch, memory_bytes, obstacle, skips_pre_copy, lost, needs_new_target } = finding;
            let (container, epoch) = (container.0, epoch.0);
            live_report::Finding {
                container,
                epoch,
                memory_bytes: *memory_bytes,
                obstacle: text(obstacle),
                skips_pre_copy: *skips_pre_copy,
                lost: text(lost),
                needs_new_target: *needs_new_target,
            }
        };
        wire::LiveReport {
            works: *works,
            cpu_flags: text(cpu_flags),
            findings: findings.iter().map(finding).collect(),
            own_users: *own_users,
            pre_copies: *pre_copies,
            is_broken: *is_broken,
        }
    }
}

pub(super) fn live_report(report: Option<wire::LiveReport>) -> Arc<LiveReport> {
    let wire::LiveReport { works, cpu_flags, findings, own_users, pre_copies, is_broken } = report.unwrap_or_default();
    let finding = |finding| {
        let live_report::Finding { container, epoch, memory_bytes, obstacle, skips_pre_copy, lost, needs_new_target } =
            finding;
        let (epoch, obstacle, lost) = (Epoch(epoch), obstacle.into(), lost.into());
        (ContainerId(container), LiveFinding { epoch, memory_bytes, obstacle, skips_pre_copy, lost, needs_new_target })
    };
    Arc::new(LiveReport {
        works,
        cpu_flags: cpu_flags.into(),
        findings: findings.into_iter().map(finding).collect(),
        own_users,
        pre_copies,
        is_broken,
    })
}
