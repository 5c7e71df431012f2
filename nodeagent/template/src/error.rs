//! Errors of imports and verifications. Each names the entry, blob or file that it is about.

use std::io;
use std::path::{Path, PathBuf};

use crate::digest::{Digest, InvalidDigest};

/// Why an import or a verification failed. The storage is as it was before.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("{operation} {path}")]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    /// The source may be on another machine.
    #[error("look at source {path}")]
    SourceUnseen { path: PathBuf, source: io::Error },
    #[error("{source_text:?} cannot be imported: {why}")]
    Source { source_text: String, why: &'static str },
    #[error("{found} {why}")]
    Unusable { found: PathBuf, why: &'static str },
    #[error("{path} is {what}, which cannot be imported; {}", conversion(what))]
    Format { path: PathBuf, what: &'static str },
    #[error(
        "this is an export of a container, which has only its changes to a template; use `quoratectl container import`"
    )]
    Export,
    #[error("entry {path:?}")]
    Entry { path: String, source: EntryError },
    #[error("{}", damaged(after))]
    Damaged { after: String, source: io::Error },
    #[error(
        "reading the archive takes more than {max_mib} MiB of memory; compress it with a smaller dictionary, as \
         `xz -9` does, or `zstd` without --long"
    )]
    Memory { max_mib: u32 },
    #[error("more than {max} {what}")]
    TooMuch { what: &'static str, max: u64 },
    #[error(
        "more than {max} bytes of content, with the {bytes} bytes of {file:?}; holes count unless the archive is made with `tar --sparse`"
    )]
    TooLarge { file: String, bytes: u64, max: u64 },
    #[error(
        "the storage has too little space: at least {} MiB more are needed, {} MiB are free, and {} MiB must stay free",
        .needed.div_ceil(1 << 20), .free >> 20, .spare.div_ceil(1 << 20)
    )]
    NoRoom { needed: u64, free: u64, spare: u64 },
    #[error("at {at:?} the archive expands to more than {ratio} times its size, like a decompression bomb")]
    Bomb { at: String, ratio: u64 },
    #[error("{what} has digest {found}, expected {wanted}")]
    Digest { what: String, wanted: Digest, found: Digest },
    #[error("{file:?} and perhaps others would lose their {what} on this storage; {way_out}")]
    Incapable { what: &'static str, file: String, way_out: String },
    #[error("{what} has {found} bytes, expected {wanted}")]
    Size { what: String, wanted: u64, found: u64 },
    #[error("{what}")]
    InvalidDigest { what: String, source: InvalidDigest },
    #[error("{what} has the media type {found:?}, which is not supported")]
    MediaType { what: String, found: String },
    #[error("cannot read {what}")]
    Json { what: String, source: serde_json::Error },
    #[error("the image cannot be used: {0}")]
    Image(String),
    #[error("the image is for {found}, and this node needs one for linux/{wanted}")]
    Platform { wanted: &'static str, found: String },
    #[error("{operation} {what}")]
    Registry { operation: &'static str, what: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("download {url}")]
    Download { url: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("{catalogue} has no archive of {alias} for {architecture}; `quoratectl template search` lists what it has")]
    NoAlias { alias: String, catalogue: String, architecture: &'static str },
    #[error(
        "{file:?} would lose an ACL, a capability or an extended attribute: the storage cannot keep it, or the ACL names a user \
             or group that the container lacks; choose another storage, or remove it before the export"
    )]
    AttributeLost { file: String },
    #[error("template {digest} is not on this storage")]
    Absent { digest: Digest },
    #[error("template {digest} is damaged: {what}")]
    TemplateDamaged { digest: Digest, what: String },
    #[error("the import was cancelled")]
    Cancelled,
}

fn conversion(format: &str) -> String {
    match format.strip_prefix("compressed by ") {
        Some(program) => format!("decompress it with `{program} -d` first"),
        None => "give a directory, or a tar archive as it is or compressed by gzip, xz or zstd".to_owned(),
    }
}

fn damaged(after: &str) -> String {
    match after {
        "" => "this is not a tar archive, or its beginning is damaged".to_owned(),
        after => format!("the archive is damaged after {after:?}"),
    }
}

impl ImportError {
    /// Returns a word for programs. These words never change.
    pub fn reason(&self) -> &'static str {
        match self {
            ImportError::Io { .. } | ImportError::SourceUnseen { .. } => "storage-failed",
            ImportError::Source { .. } | ImportError::Unusable { .. } | ImportError::Export => "bad-source",
            ImportError::Format { .. } | ImportError::Entry { .. } | ImportError::Damaged { .. } => "bad-archive",
            ImportError::TooMuch { .. }
            | ImportError::TooLarge { .. }
            | ImportError::Memory { .. }
            | ImportError::Bomb { .. } => "too-large",
            ImportError::NoRoom { .. } => "no-room",
            ImportError::Incapable { .. } => "storage-failed",
            ImportError::Digest { .. } | ImportError::Size { .. } | ImportError::InvalidDigest { .. } => "wrong-digest",
            ImportError::MediaType { .. } | ImportError::Json { .. } | ImportError::Image(_) => "bad-image",
            ImportError::Platform { .. } => "other-platform",
            ImportError::Registry { .. } => "registry-failed",
            ImportError::Download { .. } => "download-failed",
            ImportError::NoAlias { .. } => "no-such-alias",
            ImportError::AttributeLost { .. } => "storage-failed",
            ImportError::Absent { .. } => "absent",
            ImportError::TemplateDamaged { .. } => "spoilt",
            ImportError::Cancelled => "called-off",
        }
    }

    /// Whether the file system is full, or would have become so.
    pub fn is_out_of_space(&self) -> bool {
        match self {
            ImportError::NoRoom { .. } => true,
            ImportError::Io { source, .. } | ImportError::Entry { source: EntryError::Io { source, .. }, .. } => {
                matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            _ => false,
        }
    }

    pub(crate) fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ImportError {
        move |source| ImportError::Io { operation, path: path.to_owned(), source }
    }

    /// Returns the error and its causes in one line.
    pub fn line(&self) -> String {
        let mut text = self.to_string();
        let mut source = std::error::Error::source(self);
        while let Some(error) = source {
            // Some errors repeat their source.
            if !text.contains(&error.to_string()) {
                text = format!("{text}: {error}");
            }
            source = error.source();
        }
        text
    }

    /// As [`ImportError::line`], for the archive of a container: with the remedy, where the line has none.
    pub fn with_remedy(&self) -> String {
        match self {
            ImportError::Damaged { .. } => format!("{}; copy the archive again, or create a new one", self.line()),

            _ => self.line(),
        }
    }
}

/// The reason why an entry cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum EntryError {
    #[error("the path is absolute")]
    Absolute,
    #[error("the path contains `..`")]
    Climbs,
    #[error("the path contains a zero byte")]
    Nul,
    #[error("the path is empty")]
    Empty,
    #[error("a name has more than {max} bytes")]
    NameTooLong { max: usize },
    #[error("the path has more than {max} bytes")]
    PathTooLong { max: usize },
    #[error("the path has more than {max} parts")]
    TooDeep { max: usize },
    #[error("the path leads through a symbolic link")]
    ThroughLink,
    #[error("the path leads through something that is not a directory")]
    ThroughFile,
    #[error("the source has it twice")]
    Twice,
    #[error("a symbolic link without a target")]
    NoTarget,
    #[error("a hard link to {0:?}, which is outside the tree")]
    HardLinkOut(String),
    #[error("a hard link to {0:?}, which the source does not have before it")]
    HardLinkToNothing(String),
    #[error("a hard link to {0:?}, which is a directory")]
    HardLinkToFolder(String),
    #[error("a device node; `--leave-out devices` imports the rest")]
    Device,
    #[error("a fifo or socket; `--leave-out fifos` imports the rest")]
    Fifo,
    #[error("an entry with an ACL or an extended attribute")]
    Attributes,
    #[error("a file with a set-uid or set-gid bit")]
    SetId,
    #[error("a file with capabilities")]
    Capabilities,
    #[error("an entry of type {0:?}, which is not supported")]
    Kind(char),
    #[error("a whiteout of an image layer, but the source is not an image")]
    Whiteout,
    #[error("a whiteout without the name of what it removes")]
    WhiteoutName,
    #[error(
        "a whiteout of a file that this image does not have: an application template cannot remove files of the OS below it"
    )]
    WhiteoutBeneath,
    #[error("a sparse file in an old format; create the archive with `tar --sparse-version=1.0`")]
    Sparse,
    #[error("its access control list cannot be read")]
    Acl,
    #[error("its header is invalid: {0}")]
    Header(String),
    #[error("the content ends after {found} of {wanted} bytes")]
    Short { wanted: u64, found: u64 },
    #[error("it changed while it was read")]
    Changed,
    #[error("it is on another file system")]
    OtherFileSystem,
    #[error(
        "it belongs to {uid}:{gid}, and that owner cannot be set: the agent must run as root, and NFS must export with no_root_squash"
    )]
    Owner { uid: u32, gid: u32 },
    #[error("{operation}")]
    Io { operation: &'static str, source: io::Error },
}

impl PartialEq for EntryError {
    fn eq(&self, other: &EntryError) -> bool {
        self.to_string() == other.to_string()
    }
}

impl EntryError {
    pub(crate) fn io(operation: &'static str) -> impl Fn(rustix::io::Errno) -> EntryError {
        move |errno| EntryError::Io { operation, source: errno.into() }
    }

    pub(crate) fn at(self, path: &impl ToString) -> ImportError {
        ImportError::Entry { path: path.to_string(), source: self }
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_write_that_meets_a_full_disk_counts_as_lack_of_space() {
        let errors = [Errno::NOSPC, Errno::DQUOT, Errno::IO].map(|errno| EntryError::io("write")(errno).at(&"file"));
        assert_eq!(errors.map(|error| error.is_out_of_space()), [true, true, false]);
    }
}
