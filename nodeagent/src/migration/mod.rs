//! Live migration: `checkpoint` saves and resumes the processes of a container, and `transfer` carries their memory to the
//! other node.

pub mod checkpoint;
pub mod transfer;
pub mod pipes;
