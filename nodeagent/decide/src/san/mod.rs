//! A node's part in the fence of a LUN. `keeper` registers its key, keeps its gate, and removes revoked keys. `uses` asks
//! for volumes and releases them. The agent and the simulator run both. docs/internals/design/san.md has the rules.

mod keeper;
mod uses;

pub use keeper::{Array, Keeper, Registrations, WRITES_END_WITHIN};
pub use uses::Uses;
