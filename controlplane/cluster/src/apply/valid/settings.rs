//! Limits on the settings of a cluster.

use super::{GRACE_MAX, MEMORY_MIN, budget, failures, pace, terms};
use crate::apply::invalid;
use crate::command::{Rejected, reworded};
use crate::model::container::Class;
use crate::model::resources::Resources;
use crate::model::settings::Settings;
use crate::model::time::Span;

pub(in crate::apply) fn settings(settings: &Settings) -> Result<(), Rejected> {
    let check = |holds: bool, field, problem: &str| if holds { Ok(()) } else { Err(invalid(field, problem)) };
    terms(settings.terms)?;
    let brake = settings.brake;
    check(brake.nodes_min > 0, "brake.nodes_min", "must be at least 1")?;
    check((1..=100).contains(&brake.percent), "brake.percent", "must lie within 1 and 100")?;
    check(brake.quiet <= brake.longest, "brake.quiet", "must not exceed brake.longest")?;
    check(brake.longest <= Span::seconds(24 * 60 * 60), "brake.longest", "must be at most a day")?;
    check(settings.boot_grace <= Span::seconds(60 * 60), "boot_grace", "must be at most an hour")?;
    let health = &settings.health;
    pace("health.fast", Some(health.fast))?;
    pace("health.thorough", Some(health.thorough))?;
    pace("health.timeout", Some(health.timeout))?;
    check(health.grace <= GRACE_MAX, "health.grace", "must be at most 1 hour")?;
    failures("health.failures", Some(health.failures))?;
    for class in [None, Some(Class::Guaranteed), Some(Class::BestEffort), Some(Class::None)] {
        let budgets = settings.budgets.of(class);
        budget("budgets.restarts", budgets.restarts)?;
        budget("budgets.failovers", budgets.failovers)?;
    }
    if settings.handover_budget == Span::ZERO {
        let problem =
            reworded!("must be longer than 0, because stopping a container takes time", was "stopping takes time");
        return Err(invalid("handover_budget", problem));
    }
    check(settings.handover_budget <= Span::seconds(10 * 60), "handover_budget", "must be at most ten minutes")?;
    let pauses = Span::millis(100)..=Span::seconds(10 * 60);
    check(pauses.contains(&settings.pause_max), "pause_max", "must lie within 0.1 s and ten minutes")?;
    let limits = Span::seconds(1)..=Span::seconds(24 * 60 * 60);
    check(limits.contains(&settings.kill_paused_after), "kill_paused_after", "must lie within 1 s and a day")?;
    check(settings.rebalance_moves <= 60, "rebalance_moves", "must be at most 60")?;
    check(settings.handovers_per_node > 0, "handovers_per_node", "must be at least 1")?;
    check(settings.handovers > 0, "handovers", "must be at least 1")?;
    check(settings.tolerated_losses <= Settings::TOLERATED_LOSSES_MAX, "tolerated_losses", "must be at most 2")?;
    check((1..=100).contains(&settings.cpu_overcommit), "cpu_overcommit", "must lie within 1 and 100")?;
    let Resources { cpu_millis, memory_bytes } = Resources::LIMIT;
    let memory = MEMORY_MIN..=memory_bytes;
    let fits = memory.contains(&settings.container_memory_bytes);
    check(fits, "container_memory_bytes", "must lie within 1 MiB and 1 PiB")?;
    let fits = (1..=cpu_millis).contains(&settings.container_cpu_millis);
    check(fits, "container_cpu_millis", "must lie within 1 mCPU and 1000 cores")
}
