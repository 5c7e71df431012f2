//! The agent's side of a system's console: made before the container, and attached to later. The process
//! `quorate-console` (`guard::console`) holds it, beside the container and as long as that.
//! In: the program that holds it, and a log. Out: the terminal and its output.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use guard::console::received;
use guard::starter::by_short_path;

use super::state::BundleDir;
use crate::host::console::VIEWERS;
use crate::host::error::DriverError;
use crate::host::exec::{Console, Size};
use crate::host::workload::Workload;

const OPEN: Duration = Duration::from_secs(10);

/// Attaches to the console of the container at `place`.
pub(super) fn attach(
    place: &BundleDir,
    workload: &Workload,
    size: Option<Size>,
) -> std::result::Result<Console, DriverError> {
    let viewers = place.bundle.join(VIEWERS);
    let attached = || -> io::Result<Console> {
        let stream = by_short_path(&viewers, |path| UnixStream::connect(path))?;
        stream.set_read_timeout(Some(OPEN))?;
        let master = received(&stream)?;
        size.map_or(Ok(()), |size| size.apply(&master))?;
        stream.set_nonblocking(true)?;
        Ok(Console { master, said: stream.into() })
    };
    attached().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => DriverError::Runtime {
            operation: "attach to the console of",
            workload: *workload,
            reason: "it has none. Only a container that runs an init is started with one, on a node that has \
                 `quorate-console` beside its agent, and namespaces and cgroups of its own"
                .to_owned(),
        },
        _ => DriverError::io("attach to the console at", &viewers)(error),
    })
}
