//! `cluster capacity`: shows what the loss of each node would mean.

use proto::v1;

use crate::output::{count, facts, memory, table};

pub fn shown(capacity: &v1::CapacityReply) -> String {
    let v1::CapacityReply { tolerated_losses, covered_losses, away, gap, losses, .. } = capacity;
    let there_is_room = match (gap.is_empty(), covered_losses) {
        (false, 0) => "for no loss".to_owned(),
        (_, 0) if losses.len() < 2 => "there is no second node".to_owned(),
        (_, 0) if losses.iter().any(|loss| loss.bound > 0) => {
            "not for containers that only one node may run".to_owned()
        }
        (_, 0) if *tolerated_losses == 0 => {
            "none is kept free; `cluster settings --tolerate 1` changes that".to_owned()
        }
        (_, 0) => "used up: as many nodes are away as failover capacity is kept for".to_owned(),
        (_, more) => format!("for the loss of {}", count(*more, "node")),
    };
    let mut text = facts(&[
        ("room is kept", format!("for the loss of {}", count(*tolerated_losses, "node"))),
        ("there is room", there_is_room),
        ("away", away.join(", ")),
        ("gap", gap.clone()),
    ]);
    if !losses.is_empty() {
        let rows = losses.iter().map(|loss| {
            let covered = if loss.covered { "yes" } else { "NO" }.to_owned();
            let left = if loss.covered { memory(loss.memory_left_bytes) } else { "-".to_owned() };
            vec![loss.name.clone(), loss.node.clone(), loss.containers.to_string(), covered, left, loss.text.clone()]
        });
        text.push('\n');
        text.push_str(&table(&["node", "id", "guaranteed", "loss covered", "memory left", "what it means"], rows));
    }
    text
}
