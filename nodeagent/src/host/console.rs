//! Starts `quorate-console` (`guard::console`), which holds the console of a system beside the container and as long as that.

use std::fs;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

use super::error::{Step as _, StepError};

/// Socket in the bundle to which the runtime sends the terminal. It is named relative to the runtime's working
/// directory, because addresses of sockets are short.
pub(crate) const TERMINAL: &str = "terminal";

/// Socket in the bundle for viewers.
pub const VIEWERS: &str = "console";

/// Finds `quorate-console` in the folder of the agent's program. `None` if it is not installed; containers then write to
/// their logs themselves.
pub(crate) fn holder(agent: &Path) -> Option<PathBuf> {
    Some(agent.with_file_name("quorate-console")).filter(|program| program.is_file())
}

/// Starts `holder`, in the group of this process, which ends with the container *(c19)*.
pub(crate) fn open(holder: &Path, log: &Path) -> Result<(), StepError> {
    let listen = |name: &str| {
        // A failed start may have left it.
        let _ = fs::remove_file(name);
        UnixListener::bind(name).step(format_args!("listen on {name}"))
    };
    let (terminal, viewers) = (listen(TERMINAL)?, listen(VIEWERS)?);
    let said = guard::nfs::append(log);
    let said = said.step(format_args!("open log {}", log.display()))?;
    let mut holder = Command::new(holder);
    holder.stdin(Stdio::from(OwnedFd::from(terminal))).stdout(Stdio::from(OwnedFd::from(viewers)));
    holder.stderr(said).spawn().step("start quorate-console")?;
    Ok(())
}

/// Sends a terminal to the holder that [`open`] has started, as a runtime does.
pub(crate) fn hand_over(terminal: &OwnedFd) -> io::Result<()> {
    let (mut space, terminal) = ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], [terminal.as_fd()]);
    let mut sent = SendAncillaryBuffer::new(&mut space);
    sent.push(SendAncillaryMessage::ScmRights(&terminal));
    sendmsg(UnixStream::connect(TERMINAL)?, &[IoSlice::new(b"t")], &mut sent, SendFlags::NOSIGNAL)?;
    Ok(())
}
