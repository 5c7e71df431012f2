//! Each test states what `apply` may or may not do. The invariants check every step.

mod fencing;
mod containers;
mod failures;
mod access;
mod oidc;
mod changes;
mod checks_hold;
mod handover;
mod requests;
mod reasons;
mod returns;
mod shutdown;
mod availability;
mod findings;
mod inventory;
mod networks;
mod site;
mod pauses;
mod random;
mod jobs;
mod replaced;
mod removals;
mod live;
mod disks;
mod repairs;
mod san;
