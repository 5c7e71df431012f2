//! Shows what the loss of nodes would mean.

use cluster::State;
use cluster::planner::{Capacity, Loss, capacity as rehearsed};

use crate::v1;

pub fn capacity(state: &State) -> v1::CapacityReply {
    let Capacity { wanted, covered, away, gap, losses } = rehearsed(state);
    v1::CapacityReply {
        tolerated_losses: wanted,
        covered_losses: covered,
        away: away.iter().map(ToString::to_string).collect(),
        gap: gap.map(|gap| gap.to_string()).unwrap_or_default(),
        losses: losses.iter().map(loss).collect(),
        revision: state.revision().0,
    }
}

fn loss(loss: &Loss) -> v1::NodeLoss {
    let Loss { node, name, containers, bound, why_bound, gap, left } = loss;
    let text = match (gap, why_bound) {
        (Some(gap), _) => gap.to_string(),
        (None, Some(why)) if *bound > 1 => format!("{bound} containers would wait for it: {why}"),
        (None, Some(why)) => why.clone(),
        (None, None) if *containers == 0 => "nothing would have to be started elsewhere".to_owned(),
        (None, None) => format!("the other nodes have enough capacity, with {} MiB left", left.memory_bytes >> 20),
    };
    v1::NodeLoss {
        node: node.to_string(),
        name: name.to_string(),
        containers: *containers,
        covered: gap.is_none() && *bound == 0,
        memory_left_bytes: left.memory_bytes,
        text,
        bound: *bound,
    }
}
