//! Shared disks: the standing of their members, and the orders for nodes. The data is in
//! `model::disk`, the rules in `apply::disks`, and the choices in `planner::disks`.

mod orders;
mod eligibility;

pub use eligibility::{
    DiskEligibility, best_member, drains, eligibility, explain, fault_on, is_news, loss_on, next_member, summary,
};
pub(crate) use orders::{wanted_disks, watched_devices};
