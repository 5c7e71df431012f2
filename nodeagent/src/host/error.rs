//! The errors that all drivers share. Each says what was being done, and its source says why that failed.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::path::PathBuf;

use guard::starter::StarterError;

use super::workload::Workload;

/// Reason why a driver failed.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// The incarnation holds no lease now, or is latched. Nothing was started.
    #[error("the node holds no lease")]
    NoLease { workload: Workload },
    /// Another workload of this container is still alive.
    #[error("{living} is still running")]
    StillLives { workload: Workload, living: Workload },
    #[error("stop {workload}: processes are left {} after the kill", cluster::Span::millis(*waited_ms))]
    WillNotDie { workload: Workload, waited_ms: u64 },
    /// The runtime's own message.
    #[error("{operation} {workload}: {reason}")]
    Runtime { operation: &'static str, workload: Workload, reason: String },
    #[error("{operation} {workload}")]
    Starter { operation: &'static str, workload: Workload, source: StarterError },
    #[error("{operation} {}", path.display())]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    /// The starter of a whole policy cannot be asked.
    #[error("{operation}")]
    Unreachable { operation: &'static str, source: StarterError },
    /// A driver below the runtime has failed, such as that of a storage.
    #[error(transparent)]
    Below(Box<dyn Error + Send + Sync>),
}

impl DriverError {
    pub(crate) fn io(operation: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> DriverError {
        let path = path.into();
        move |source| DriverError::Io { operation, path, source }
    }

    /// Converts the starter's answer to an order about `workload`.
    pub(crate) fn starter(operation: &'static str, workload: Workload) -> impl FnOnce(StarterError) -> DriverError {
        move |source| match source {
            StarterError::Refused { no_lease: true, .. } => DriverError::NoLease { workload },
            StarterError::Refused { reason, .. } => DriverError::Runtime { operation, workload, reason },
            source => DriverError::Starter { operation, workload, source },
        }
    }
}

/// A step that failed, such as `write /run/quorate/ports/c1-1`.
#[derive(Debug, thiserror::Error)]
#[error("{step}")]
pub struct StepError {
    step: String,
    source: Box<dyn Error + Send + Sync>,
}

/// Names the step in which an error happened.
pub trait Step<T> {
    fn step(self, step: impl Display) -> Result<T, StepError>;
}

impl<T, E: Error + Send + Sync + 'static> Step<T> for Result<T, E> {
    fn step(self, step: impl Display) -> Result<T, StepError> {
        self.map_err(|source| StepError { step: step.to_string(), source: Box::new(source) })
    }
}
