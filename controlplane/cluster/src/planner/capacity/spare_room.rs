//! The check of `validate` that needs a rehearsal of losses.

use crate::planner::Capacity;
use crate::query::validation::{Check, Verdict};

/// Judges whether the other nodes have room if one is lost.
pub fn spare_room(capacity: &Capacity) -> Check {
    let check = Check::new("spare-room", "cluster", "for the loss of 1 node");
    let remedy = "add a node or memory, or stop containers; `quoratectl cluster capacity` shows each node";
    let gap = capacity.losses.iter().find_map(|loss| loss.gap.as_ref());
    match (gap.or(capacity.gap.as_ref()), capacity.losses.len()) {
        (Some(gap), _) => check.bad(Verdict::Warn, gap.to_string(), remedy),
        (None, 0 | 1) => check.bad(Verdict::Warn, "containers have no second node to go to", "add a node"),
        _ if let Some((node, why)) = capacity.losses.iter().find_map(|it| Some((&it.name, it.why_bound.as_ref()?))) => {
            let remedy =
                "let another node run it, or give it `--class none`; `quoratectl cluster capacity` shows each node";
            check.bad(Verdict::Warn, format!("if {node} is lost, {why}"), remedy)
        }
        (None, _) => check.good("there is capacity whichever node is lost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_node_leaves_nowhere_to_go() {
        let nothing = Capacity { wanted: 1, covered: 0, away: Vec::new(), gap: None, losses: Vec::new() };
        assert_eq!(spare_room(&nothing).verdict, Verdict::Warn);
    }
}
