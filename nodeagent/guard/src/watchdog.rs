//! The machine's hardware watchdog: resets the machine when the guard stops writing to it.
//! In: a device such as /dev/watchdog. Absent: when to write; `switch` knows.
//! Source: watchdog-api.rst of the kernel's documentation.

use std::ffi::c_int;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::ioctl::{Updater, ioctl, opcode};

/// Time without a write after which the device resets the machine. An agent replaces a guard that stands still after 3 s, and
/// on a busy machine the next one needs up to 10 s to begin: that must not cost a reset.
const TIMEOUT_S: c_int = 15;
/// `WDIOC_SETTIMEOUT` of linux/watchdog.h.
const SET_TIMEOUT: u32 = opcode::read_write::<c_int>(b'W', 6);

pub(crate) struct Watchdog(OwnedFd);

impl Watchdog {
    /// Starts the device. From here on it wants to be written to.
    pub(crate) fn open(path: &Path) -> rustix::io::Result<Watchdog> {
        let device = rustix::fs::open(path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
        let mut seconds = TIMEOUT_S;
        // SAFETY: this request takes and gives one int.
        match unsafe { ioctl(&device, Updater::<SET_TIMEOUT, c_int>::new(&mut seconds)) } {
            Ok(()) if seconds == TIMEOUT_S => {}
            Ok(()) => crate::say!("quorate-guard: INFO {} resets this machine after {seconds} s", path.display()),
            Err(error) => crate::say!(
                "quorate-guard: WARN {} keeps the timeout it has, {TIMEOUT_S} s were refused: {error}",
                path.display()
            ),
        }
        Ok(Watchdog(device))
    }

    pub(crate) fn pet(&self) {
        let _ = rustix::io::write(&self.0, b"\0");
    }

    /// Stops the device. Closing it without this letter leaves it running, and the machine is reset.
    pub(crate) fn stop(self) {
        let _ = rustix::io::write(&self.0, b"V");
    }

    /// For children, which must not keep the device open.
    pub(crate) fn number(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}
