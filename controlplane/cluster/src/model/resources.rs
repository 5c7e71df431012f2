//! Amounts of CPU and memory: what a container asks for, what a node has.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;

/// CPU in thousandths of a core, memory in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Resources {
    pub cpu_millis: u64,
    pub memory_bytes: u64,
}

impl Resources {
    /// More than any machine has. Larger requests are typing errors and would overflow sums.
    pub const LIMIT: Resources = Resources { cpu_millis: 1_000_000, memory_bytes: 1 << 50 };

    pub fn within(self, other: Resources) -> bool {
        self.cpu_millis <= other.cpu_millis && self.memory_bytes <= other.memory_bytes
    }

    pub fn plus(self, other: Resources) -> Resources {
        Resources {
            cpu_millis: self.cpu_millis.saturating_add(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
        }
    }

    pub fn minus(self, other: Resources) -> Resources {
        Resources {
            cpu_millis: self.cpu_millis.saturating_sub(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
        }
    }
}

impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} mCPU, {} MiB", self.cpu_millis, self.memory_bytes >> 20)
    }
}

/// Returns a size in whole KiB or MiB, rounded up.
pub(crate) fn rounded_size(bytes: u64) -> String {
    match bytes.div_ceil(1 << 10) {
        kib @ ..1_024 => format!("{kib} KiB"),
        kib => format!("{} MiB", kib.div_ceil(1 << 10)),
    }
}
