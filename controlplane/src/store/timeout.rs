//! Runs work on the log that may hang or panic on a thread of its own and waits for a limited time. A hanging thread
//! cannot be stopped and stays until the process ends.

use record::{Damage, StoreError};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::Builder;
use std::time::Duration;

/// Time limit. Opening and reading 500 MB takes less than three seconds, so a start that takes this long hangs.
const LIMIT: Duration = Duration::from_secs(120);

/// Runs `work`. Errs with `Timeout` after the limit and with `Damaged` if it panics. `operation` and `object` name the
/// work in errors.
pub(super) fn within<T: Send + 'static>(
    operation: &'static str,
    object: &str,
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let (send, receive) = channel();
    let body = move || {
        // The caller may have given up.
        let _ = send.send(work());
    };
    let started = Builder::new().name("store-timeout".into()).spawn(body);
    started.map_err(|source| StoreError::io("start a thread for", object, source))?;
    receive.recv_timeout(LIMIT).unwrap_or_else(|error| match error {
        RecvTimeoutError::Timeout => {
            Err(StoreError::Timeout { operation, object: object.to_owned(), limit_s: LIMIT.as_secs() })
        }
        RecvTimeoutError::Disconnected => {
            Err(Damage::Engine { why: format!("the storage engine failed during {operation}") }.into())
        }
    })
}
