//! A port of a node leads to one container, which keeps it. The node must also be able to forward ports; a node that
//! has not checked this yet counts as able.

use super::Case;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let (container, state) = (case.container, case.request.state());
    let wanted = container.published(&container.spec);
    if wanted.is_empty() {
        return Ok(());
    }
    let forwarding = case.request.report_of(case.node.id).map(|report| &report.forwarding);
    let fault = forwarding.and_then(|it| container.addresses.iter().find_map(|address| it.fault(*address)));
    if let Some(fault) = fault {
        return Err(Rejection::ForwardsNothing { fault: fault.clone() });
    }
    let others = state.claims(case.node.id).filter(|(other, _)| other.id != container.id);
    for (other, claim) in others {
        let taken = other.published(claim.spec(other)).iter().find(|it| wanted.iter().any(|own| own.from == it.from));
        if let Some(taken) = taken {
            return Err(Rejection::PortTaken { port: taken.from, by: other.id });
        }
    }
    Ok(())
}
