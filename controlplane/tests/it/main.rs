//! Tests members in this process, on real sockets of loopback and real data folders. Tests wait for conditions with a
//! deadline and never sleep for a fixed time.

mod agents;
mod bad_input;
mod followers;
mod one;
mod quarantine;
mod readdressing;
mod secure;
mod support;
mod three;
mod watch;
mod without_majority;
