//! Chooses the node that receives each address of a service. An address stays where it is until that node is silent,
//! drained or unable. It moves at suspicion and needs no receipt: directors keep no state, so two of them do no harm.

use super::super::{Draft, Observed};
use crate::command::ServiceCommand;
use crate::model::ids::Name;
use crate::model::names::Names;
use crate::model::node::Node;
use crate::model::service::Service;
use crate::model::time::Span;
use crate::query::services::{is_leaving, may_direct};
use crate::state::State;

/// Time that a director gets to overcome a fault before another node tries.
const FAULT_BORNE_FOR: Span = Span::seconds(3);

pub(super) fn place_directors(draft: &mut Draft, service: &Service) {
    for (place, address) in (0..=u8::MAX).zip(&service.addresses) {
        let Some(reason) = reason_to_move(draft, service, usize::from(place)) else { continue };
        let (state, observed) = (&draft.scratch, draft.observed);
        let is_new =
            |node: &Node| address.director.is_none_or(|it| it.node != node.id || node.up() != Some(it.incarnation));
        let able = state.nodes().filter(|node| is_new(node) && may_direct(state, service, usize::from(place), node));
        let heard = able.filter(|node| !observed.suspects.contains(&node.id));
        let network = &service.spec.addresses[usize::from(place)].network;
        let best = heard.min_by_key(|node| (drops_test_frame(state, node, network), rank(state, observed, node)));
        let node = best.map(|node| node.id);
        // A director that is up is better than none.
        let is_over =
            address.director.is_some_and(|it| state.node(it.node).and_then(|node| node.up()) != Some(it.incarnation));
        if node.is_some() || is_over {
            super::propose(
                draft,
                service,
                ServiceCommand::Direct { place, after: address.term, node, reason: reason.into() },
            );
        }
    }
}

fn reason_to_move(draft: &Draft, service: &Service, place: usize) -> Option<String> {
    let state = &draft.scratch;
    let Some(director) = service.addresses[place].director else { return Some("it had no node".to_owned()) };
    let name = state.node_name(director.node);
    let Some(node) = state.node(director.node).filter(|node| node.up() == Some(director.incarnation)) else {
        return Some(format!("{name} is no longer up as {}", director.incarnation));
    };
    let network = &service.spec.addresses[place].network;
    let fault = service.director_finding(place).and_then(|found| found.fault.as_ref());
    // If all nodes drop the test frame, the address would go from one to the next without end.
    let is_better = |other: &Node| {
        may_direct(state, service, place, other)
            && !drops_test_frame(state, other, network)
            && !draft.observed.suspects.contains(&other.id)
    };
    let is_last_resort = drops_test_frame(state, node, network) && !state.nodes().any(|other| is_better(other));
    let lack = state.node_report(node.id).and_then(|kept| kept.report.networks.get(network));
    if draft.observed.is_silent(node.id) {
        Some(format!("a majority of the members does not hear {name}"))
    } else if is_leaving(node) {
        Some(format!("{name} is {}", node.intent))
    } else if let Some(lack) = lack.filter(|lack| !lack.is_empty() && !is_last_resort) {
        Some(format!("{name} has no network {network}: {lack}"))
    } else {
        fault.filter(|_| !director.since.is_within(FAULT_BORNE_FOR, draft.now)).map(|fault| format!("{name}: {fault}"))
    }
}

fn drops_test_frame(state: &State, node: &Node, network: &Name) -> bool {
    state.node_report(node.id).is_some_and(|kept| kept.report.drops_test_frame(network))
}

/// Lowest first: nodes that were heard all along, that take new work, that are steady, with the fewest addresses.
fn rank(state: &State, observed: &Observed, node: &Node) -> (bool, bool, bool, usize) {
    let addresses = state.services().flat_map(|service| &service.addresses);
    let directed = addresses.filter(|address| address.director.is_some_and(|it| it.node == node.id)).count();
    (observed.unheard.contains(&node.id), !node.accepts_new_work(), observed.flapping.contains(&node.id), directed)
}
