//! Which losses of members and nodes a cluster would survive, and what to improve.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster::{Member, MemberId, Membership, Node, State};
use proto::convert::capacity::capacity;
use proto::v1;

use crate::alarms::waiting_for_you;
use crate::member::ActiveMember;
use crate::rpc::gateway::Failure;

/// Maximum number of names in one line; further ones are counted.
const NAMED: usize = 8;
/// Maximum number of nodes whose losses are rehearsed. `Capacity` has no limit and takes longer.
const NODES_MAX: usize = 100;

/// Returns what the loss of each member and each node would mean. Simulates placements on a separate thread.
pub async fn quorum(active: &ActiveMember, state: &State) -> Result<v1::QuorumReply, Failure> {
    let copy = state.clone();
    let nodes = tokio::task::spawn_blocking(move || nodes(&copy)).await.map_err(|_| Failure::Unknown)?;
    let mut reply = members(active, state);
    let decides = reply.reachable >= reply.needed && active.handle.view().leader.is_some();
    // A machine that joined as both has one name.
    let is_needed = |node: &v1::NodeLoss| reply.losses.iter().any(|loss| loss.name == node.name && !loss.survived);
    let judged = |node: v1::NodeLoss| if decides && !is_needed(&node) { node } else { stranded(node) };
    reply.nodes = nodes.into_iter().map(judged).collect();
    if decides && reply.survives == 0 && !reply.nodes.is_empty() {
        reply.advice_topics.push("majority".to_owned());
        reply.advice.push(
            "until then do not lose a machine that is both node and member: without a majority nothing is started elsewhere"
                .to_owned(),
        );
    }
    Ok(reply)
}

/// Returns what the loss of each node would mean; nothing in a large cluster.
fn nodes(state: &State) -> Vec<v1::NodeLoss> {
    if state.nodes().count() > NODES_MAX {
        return Vec::new();
    }
    let mut losses = capacity(state).losses;
    let weak = |loss: &v1::NodeLoss| {
        state.nodes().any(|node| node.name.as_str() == loss.name && !state.fencing_class(node).lease_proves_end())
    };
    for loss in losses.iter_mut().filter(|loss| loss.containers > loss.bound && weak(loss)) {
        loss.covered = false;
        loss.text = "its containers would wait until a person confirms that it is off".to_owned();
    }
    losses
}

/// The same without a majority.
fn stranded(loss: v1::NodeLoss) -> v1::NodeLoss {
    let text = "nothing is started elsewhere while the members have no majority".to_owned();
    v1::NodeLoss { covered: loss.containers == 0, text, ..loss }
}

pub fn members(active: &ActiveMember, state: &State) -> v1::QuorumReply {
    let membership = state.membership();
    let up: BTreeSet<MemberId> = membership.all_voters().into_iter().filter(|id| active.handle.reaches(*id)).collect();
    let needed = membership.voters.len() / 2 + 1;
    let holds_without = |gone: MemberId| membership.majority(|id| id != gone && up.contains(&id));
    let loss = |member: &Arc<Member>| {
        let survived =
            !membership.votes(member.id) && membership.majority(|id| up.contains(&id)) || holds_without(member.id);
        let text = match (membership.votes(member.id), up.contains(&member.id), survived) {
            (false, _, _) => format!("{} does not vote, so its loss changes nothing", member.name),
            (true, false, true) => format!("{} is lost already; the cluster has a majority without it", member.name),
            (true, false, false) => format!("{} is lost, and without it there is no majority", member.name),
            (true, true, true) => format!("without {} the others still have a majority", member.name),
            (true, true, false) => format!("without {} nothing can be changed until it returns", member.name),
        };
        v1::MemberLoss { member: member.id.0, name: member.name.to_string(), survived, text }
    };
    let survives = (0..up.len()).rev().find(|lost| worst_case(membership, &up, *lost));
    let (advice_topics, advice) = advice(state, &up).into_iter().map(|(topic, text)| (topic.to_owned(), text)).unzip();
    v1::QuorumReply {
        needed: small(needed),
        voters: small(membership.voters.len()),
        reachable: small(up.len()),
        survives: small(survives.unwrap_or(0)),
        losses: state.members().map(loss).collect(),
        advice,
        advice_topics,
        nodes: Vec::new(),
    }
}

/// Whether every set of voters keeps a majority when any `lost` of the members in `up` fail.
fn worst_case(membership: &Membership, up: &BTreeSet<MemberId>, lost: usize) -> bool {
    let holds = |voters: &[MemberId]| {
        let there = voters.iter().filter(|id| up.contains(id)).count();
        there.saturating_sub(lost) > voters.len() / 2
    };
    holds(&membership.voters) && (membership.outgoing.is_empty() || holds(&membership.outgoing))
}

/// Returns each piece of advice with its topic.
fn advice(state: &State, up: &BTreeSet<MemberId>) -> Vec<(&'static str, String)> {
    let membership = state.membership();
    let mut advice = Vec::new();
    let name = |id: &MemberId| state.member(*id).map_or_else(|| id.to_string(), |member| member.name.to_string());
    match membership.voters.len() {
        1 => advice.push(("voters", "one voter survives no loss: add two members".to_owned())),
        2 => advice.push((
            "voters",
            "two voters survive no loss: add a third member, which may be a small machine without containers"
                .to_owned(),
        )),
        voters if voters % 2 == 0 => {
            advice.push((
                "voters",
                format!("{voters} voters survive no more losses than {}: add or remove one", voters - 1),
            ));
        }
        _ => {}
    }
    for id in membership.all_voters().iter().filter(|id| !up.contains(id)) {
        advice.push(("member-unreachable", format!("{} is not reachable: bring it back or remove it", name(id))));
    }
    advice.extend(waiting_for_you(state).map(|alarm| (alarm.kind.name, alarm.text.to_string())));
    let weak: Vec<&Arc<Node>> =
        state.nodes().filter(|node| node.up().is_some() && !state.fencing_class(node).lease_proves_end()).collect();
    if let Some(first) = weak.first() {
        let names: Vec<&str> = weak.iter().take(NAMED).map(|node| node.name.as_str()).collect();
        let more = if weak.len() > NAMED { format!(" and {} more", weak.len() - NAMED) } else { String::new() };
        let why = state.class_reason(first);
        advice.push((
            "fencing-class",
            format!(
                "if {}{more} fails, an operator has to confirm that it is off: class {} ({why})",
                names.join(", "),
                state.fencing_class(first),
            ),
        ));
    }
    for id in membership.learners.iter() {
        advice.push(("learner", format!("{} follows the log and does not vote yet", name(id))));
    }
    advice
}

fn small(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> Arc<[MemberId]> {
        ids.iter().copied().map(MemberId).collect()
    }

    #[test]
    fn the_worst_case_counts_both_sets() {
        let three = Membership { voters: ids(&[1, 2, 3]), ..Membership::default() };
        let up: BTreeSet<MemberId> = [1, 2, 3].map(MemberId).into();
        assert!(worst_case(&three, &up, 1));
        assert!(!worst_case(&three, &up, 2));
        let joint = Membership { outgoing: ids(&[3]), ..three };
        assert!(!worst_case(&joint, &up, 1));
    }
}
