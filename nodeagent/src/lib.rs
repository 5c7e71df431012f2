//! The node agent: the shell around the core, `decide`.
//! Facts come in from `link`, `guarding`, `work` and the clock. The core decides, and `agent` carries out its effects
//! in order. Nothing here makes a choice. Begin to read with `agent`.

pub mod config;
pub mod identity;
pub mod agent;
pub mod link;
pub mod work;
pub mod containers;
mod transfer;
mod health_probes;
mod disks;
pub mod shutdown;
pub mod balancer;
pub mod tasks;
pub mod machine_check;
mod template_copies;
pub mod inside;
pub mod logs;
pub mod usage;
#[cfg(test)]
#[path = "../../tests/src/processes/not_run.rs"]
mod not_run;
mod area_sizes;
mod surroundings;
pub mod template_inventory;
pub mod guarding;
pub mod journal;
mod leftovers;
pub mod control;
pub mod drivers;
pub mod clock;
pub mod durable;

use std::error::Error;

/// Joins `error` and its causes, for one line of the log.
pub fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(deeper) = cause {
        text.push_str(": ");
        text.push_str(&deeper.to_string());
        cause = deeper.source();
    }
    text
}
