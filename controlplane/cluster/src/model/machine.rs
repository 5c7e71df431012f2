//! The machine beneath a node, as its kernel tells it. What containers may have of it is in the node's facts; this is what people
//! need to know of it, and what tells two machines apart.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::resources::Resources;
use crate::level::Level;
use crate::model::digest::StableHash;

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(total, disk_bytes, kernel, cgroups, clock_source, hypervisor, checkpoint, checkpoint_fault)]
pub struct Machine {
    /// All it has, what is kept for the host included.
    pub total: Resources,
    /// Size of the file system that the agent keeps its own things on.
    pub disk_bytes: u64,
    /// Release and architecture, as `6.12.9 x86_64`.
    pub kernel: Arc<str>,
    pub cgroups: CgroupMode,
    /// What the kernel counts time by, as `tsc`.
    pub clock_source: Arc<str>,
    /// Whose virtual machine it is, as `KVM`; empty for one that can be touched.
    pub hypervisor: Arc<str>,
    /// What takes checkpoints of containers, as `criu 4.2.1`; empty where nothing does.
    pub checkpoint: Arc<str>,
    /// Why nothing does.
    pub checkpoint_fault: Arc<str>,
    /// Distribution and release, as `debian 13`.
    #[serde(default)]
    #[added(9)]
    #[level(SAFE_ACTIONS)]
    pub os: Arc<str>,
    /// The runtime that starts its containers, as `crun 1.21`; empty for plain processes.
    #[serde(default)]
    #[added(10)]
    #[level(SAFE_ACTIONS)]
    pub runtime: Arc<str>,
    /// The file system of `disk_bytes` has little space or few inodes left.
    #[serde(default)]
    #[added(11)]
    #[level(V0_7)]
    pub is_disk_low: bool,
}

impl Machine {
    /// Whether programs for `architecture` run on it. What a machine that did not say what it is runs, nobody knows: anything.
    pub fn runs(&self, architecture: &str) -> bool {
        let own = self.kernel.rsplit(' ').next().unwrap_or_default();
        // The older half of each pair is run by the newer one, as almost every kernel is built.
        own.is_empty() || own == architecture || (own, architecture) == ("x86_64", "i686")
    }

    pub fn kernel_series(&self) -> Option<Series> {
        Series::of(&self.kernel)
    }

    pub fn criu_series(&self) -> Option<Series> {
        Series::of(self.checkpoint.strip_prefix("criu ")?)
    }
}

/// The major and minor number of a version. Releases of one series only mend bugs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series(u32, u32);

impl Series {
    fn of(version: &str) -> Option<Series> {
        let mut numbers = version.split(|letter: char| !letter.is_ascii_digit()).map(|digits| digits.parse().ok());
        Some(Series(numbers.next()??, numbers.next()??))
    }
}

impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// Which hierarchies of cgroups there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CgroupMode {
    #[default]
    Unknown,
    V1,
    /// The first version limits, the second one ends and freezes.
    Hybrid,
    V2,
}
