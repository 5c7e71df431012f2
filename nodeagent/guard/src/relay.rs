//! Gives a container's program a pipe for its output. `echo >/dev/stderr` opens the output again, which would truncate a
//! log that the program had itself. `quorate-console` copies the pipe to the log, in the cgroup that ends with the
//! container, so that it outlives the agent.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, PipeWriter, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::{Mode, OFlags, fchmod, fcntl_setfl, fstat};

/// First arguments of `quorate-console` for [`execute`] and [`copy`].
pub const EXECUTE: &str = "execute";
pub const COPY: &str = "copy";
/// File in the bundle with the name of the pipe, as /proc and CRIU write it: [`PIPE`], the inode and `]`.
pub const NOTE: &str = "output.pipe";
pub const PIPE: &str = "pipe:[";
/// The capacity of a pipe.
const PIECE_BYTES: usize = 64 << 10;

/// Starts `holder`, which is `quorate-console`, and returns the pipe that it copies to `log`.
pub fn start(holder: &Path, log: File, bundle: &Path) -> io::Result<PipeWriter> {
    let (reader, writer) = io::pipe()?;
    // Every user of the container may open it again.
    fchmod(&writer, Mode::from_raw_mode(0o666))?;
    // After a live migration, an agent before 0.6.0 opens the log itself with the flags of the pipe.
    fcntl_setfl(&writer, OFlags::APPEND)?;
    fs::write(bundle.join(NOTE), format!("{PIPE}{}]", fstat(&writer)?.st_ino))?;
    Command::new(holder).arg(COPY).current_dir("/").stdin(reader).stdout(Stdio::null()).stderr(log).spawn()?;
    Ok(writer)
}

/// Replaces this process by `argv`, whose output reaches the present standard error through a pipe.
pub fn execute(holder: &Path, bundle: &Path, argv: &[OsString]) -> io::Result<()> {
    let (program, words) = argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let pipe = start(holder, io::stderr().as_fd().try_clone_to_owned()?.into(), bundle)?;
    let error = Command::new(program).args(words).stdout(pipe.try_clone()?).stderr(pipe).exec();
    Err(io::Error::other(format!("execute {}: {error}", program.display())))
}

/// Copies standard input to standard error until the last writer has ended.
pub fn copy() -> io::Result<()> {
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        match io::stdin().read(&mut piece) {
            Ok(0) => return Ok(()),
            // A full or lost storage must not end the program.
            Ok(length) => drop(io::stderr().write_all(&piece[..length])),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
