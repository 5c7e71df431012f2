//! Owner, mode and times of an entry, and their forms for the kernel.

use rustix::fs::{Gid, Timespec, Timestamps, Uid};
use rustix::io::Errno;

use crate::error::EntryError;
use crate::xattrs::Xattrs;

/// Owner, mode and times of an entry.
#[derive(Clone, Debug, Default)]
pub struct Attributes {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds since 1970, and nanoseconds.
    pub mtime: (i64, u32),
    pub capability: Option<Vec<u8>>,
    pub xattrs: Xattrs,
}

pub fn user(uid: u32) -> Result<Uid, EntryError> {
    if uid == u32::MAX { Err(EntryError::Header(format!("uid {uid}"))) } else { Ok(Uid::from_raw(uid)) }
}

pub fn group(gid: u32) -> Result<Gid, EntryError> {
    if gid == u32::MAX { Err(EntryError::Header(format!("gid {gid}"))) } else { Ok(Gid::from_raw(gid)) }
}

pub fn owner(uid: u32, gid: u32) -> impl Fn(Errno) -> EntryError {
    move |errno| match errno {
        Errno::PERM | Errno::INVAL => EntryError::Owner { uid, gid },
        errno => EntryError::io("set owner")(errno),
    }
}

pub fn times(attributes: &Attributes) -> Timestamps {
    let (seconds, nanoseconds) = attributes.mtime;
    let time = Timespec { tv_sec: seconds, tv_nsec: nanoseconds.into() };
    Timestamps { last_access: time, last_modification: time }
}
