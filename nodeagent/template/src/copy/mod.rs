//! Both ends of `container cp`: a file or folder as a tar stream, in which each folder is followed by its content. The
//! first entry is the file or folder itself, or `.` for the content of a folder.

mod receive;
mod send;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

pub use self::receive::{Links, Owners, Receiver};
pub use self::send::{LeftOut, name_of, send};

/// The directory that a copy should go to does not exist.
#[derive(Debug, thiserror::Error)]
#[error("there is no directory {}; create it first", .0.display())]
pub struct NoDirectory(std::path::PathBuf);

impl NoDirectory {
    /// The end of a copy inside a container exits with this, which is `EX_CANTCREAT` of sysexits.h.
    pub const EXIT_CODE: u8 = 73;
}

/// The name of an entry that has only content. It needs a file as its target, and leaves the mode of that.
pub const UNNAMED: &str = ".quorate-input";

/// Returns a function that puts the path before an error.
fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
