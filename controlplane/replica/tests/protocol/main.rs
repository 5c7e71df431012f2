//! Members that talk to each other in one process, without I/O.

mod adversary;
mod clocks;
mod harness;
mod members;
