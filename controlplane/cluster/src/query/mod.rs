//! Questions to the state, by feature. Nothing here changes the state. `apply`, the planner, the leader's loops and the
//! API all ask here, so that they give the same answers.

mod interface;
pub mod readiness;
pub mod groups;
pub mod services;
pub mod disks;
pub mod backups;
pub mod volumes;
pub mod notifications;
pub mod losses;
pub(crate) mod failures;
mod fencing;
pub mod late_writes;
pub mod pauses;
pub mod shutdown;
pub mod placement;
mod instructions;
pub mod moves;
mod orders;
pub mod evidence;
pub mod updates;
pub mod validation;
