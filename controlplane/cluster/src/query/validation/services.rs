//! Judges each service: whether it answers, and whether it survives the loss of a node.

use std::collections::BTreeSet;

use super::{Check, Verdict};
use crate::model::service::Service;
use crate::query::services::{BackendStatus, backend_status, may_direct};
use crate::state::State;

/// Returns one check for each service.
pub fn services(state: &State) -> Vec<Check> {
    state.services().map(|service| judge(state, service)).collect()
}

fn judge(state: &State, service: &Service) -> Check {
    let name = &service.name;
    let check = Check::new("service", name.as_str(), "ready backends on 2 nodes");
    let show = format!("`quoratectl service show {name}` says why");
    for (place, address) in service.addresses.iter().enumerate() {
        if service.director_finding(place).is_none_or(|found| found.fault.is_some()) {
            return check.bad(Verdict::Fail, format!("no node receives {}", address.address), show);
        }
    }
    let ready = state.service_members(name).filter(|it| backend_status(state, service, it) == BackendStatus::Ready);
    let nodes: Vec<_> = ready.filter_map(|it| Some(it.assignment()?.node)).collect();
    let apart = nodes.iter().collect::<BTreeSet<_>>().len();
    let able = |place| state.nodes().filter(|node| may_direct(state, service, place, node)).count();
    match (apart, (0..service.addresses.len()).find(|place| able(*place) < 2)) {
        (0, _) => check.bad(Verdict::Warn, "no backend is ready", show),
        (1, _) => {
            let remedy = format!("run a backend on another node; `--apart {name}` keeps backends on different nodes");
            check.bad(Verdict::Warn, "all ready backends are on one node", remedy)
        }
        (_, Some(place)) => {
            let remedy = format!("give another node network {}", service.spec.addresses[place].network);
            check.bad(
                Verdict::Warn,
                format!("no other node could receive {}", service.addresses[place].address),
                remedy,
            )
        }
        (_, None) => check.good(format!("{} on {apart} nodes", nodes.len())),
    }
}
