//! The leader's work on the files of templates. Nodes do the work: every call orders and awaits it through `task`, and
//! reports progress through `caller`. Only `import` changes the registered templates.

mod places;
mod task;
mod caller;
mod copy;
mod import;
mod sync;
mod search;
mod verify;
mod inventory;
mod discard;

pub use discard::discard;
pub use import::{fetch, import};
pub use inventory::inventory;
pub use search::search;
pub use sync::{replicate, sync};
pub use verify::verify;
