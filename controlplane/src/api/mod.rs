//! The handlers of the API, one file for each resource. All calls go through `rpc::gateway`. What a request may change is
//! decided by `cluster::apply`.

pub(crate) mod access;
pub(crate) mod oidc;
pub(crate) mod cluster;
mod quorum;
pub(crate) mod nodes;
pub(crate) mod containers;
pub(crate) mod groups;
pub(crate) mod templates;
pub(crate) mod storages;
pub(crate) mod networks;
pub(crate) mod folders;
mod waiting;
mod tunnel_trial;
mod lun_trial;
mod uploads;
pub(crate) mod services;
pub(crate) mod disks;
pub(crate) mod backup_targets;
pub(crate) mod backups;
pub(crate) mod notifications;
pub(crate) mod manifests;
pub(crate) mod plans;
pub(crate) mod events;
mod leftovers;
mod batches;
mod exec;
mod terminals;
mod login;
pub(crate) mod dashboard;
mod verdict;
pub(crate) mod operations;
mod orphans;
pub(crate) mod validation;
pub(crate) mod peer;

use ::cluster::Applied;
use ::cluster::command::Done;
use proto::v1;

use crate::runtime::View;

/// Answer to a call that changes one object.
fn change(_: &View, _: Done, applied: &Applied) -> v1::Change {
    v1::Change { revision: applied.revision.0, changed: applied.changed, ..Default::default() }
}
