//! The rules of the agent and the guard, tested without I/O.

mod bench;
mod findings;
mod generations;
mod guard_model;
mod health;
mod incarnation;
mod leaving;
mod mirror;
mod outages;
mod random;
mod san;
mod terms;
mod work;
