//! Sends a file or a folder of this machine to a storage, where a node then reads it.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

use ::template::{ImportError, system};
use anyhow::{Context, Result, ensure};
use flate2::read::GzEncoder;
use proto::v1;
use uuid::Uuid;

use crate::errors::CliError;
use crate::output::{memory, part};
use crate::progress::Progress;
use crate::session::Session;

/// Size of one part; the cluster takes no more.
const PART_BYTES: u64 = 512 << 10;
/// Without a spinner, progress is shown in steps of this size.
const SHOWN_BYTES: u64 = 256 << 20;
/// Options of GNU tar that keep everything of a root file system, and leave out what is mounted in it.
const WHOLE: [&str; 6] =
    ["--acls", "--xattrs", "--xattrs-include=*", "--sparse", "--numeric-owner", "--one-file-system"];

pub struct Upload {
    pub storage: String,
    pub name: String,
    /// The node that has taken it.
    pub node: String,
}

impl Upload {
    /// Sends `source`, a folder as a tar archive, through `node` or any node. Leaves nothing behind if that fails.
    pub async fn send(session: &Session, source: &Path, storage: &str, node: &str) -> Result<Upload> {
        Upload::send_as(session, source, &source.display().to_string(), storage, node).await
    }

    /// As [`Upload::send`], for a source that the user knows as `label`.
    pub async fn send_as(session: &Session, source: &Path, label: &str, storage: &str, node: &str) -> Result<Upload> {
        let name = format!("u{}", Uuid::now_v7().simple());
        let mut upload = Upload { storage: storage.to_owned(), name, node: node.to_owned() };
        let what = format!("upload {label}");
        let sent = async {
            if needs_more_memory_than_nodes_give(source) {
                let content = system::decompressed(source, &system::CLIENT_LIMITS)?;
                return upload.write(session, &what, 0, GzEncoder::new(content, flate2::Compression::fast())).await;
            }
            if !source.is_dir() {
                let file = File::open(source)?;
                return upload.write(session, &what, file.metadata()?.len(), file).await;
            }
            let mut tar = Command::new("tar");
            tar.args(["--create", "--file=-"]).args(WHOLE).arg(".").current_dir(source).stdout(Stdio::piped());
            let mut tar = tar.spawn().context("start GNU tar")?;
            let written = upload.write(session, &what, 0, tar.stdout.take().expect("it is piped")).await;
            let ended = tar.wait()?;
            written?;
            let next = "stop whatever writes to the directory, and run this as root with GNU tar";
            ensure!(ended.success(), CliError::refused("tar could not read all files as they are", next));
            Ok(())
        };
        if let Err(error) = sent.await {
            upload.discard(session).await;
            return Err(error.context(what));
        }
        Ok(upload)
    }

    async fn write(&mut self, session: &Session, what: &str, total: u64, mut source: impl Read) -> Result<()> {
        let (progress, mut offset) = (Progress::new(session.format, what), 0);
        loop {
            let mut data = Vec::new();
            let length = source.by_ref().take(PART_BYTES).read_to_end(&mut data)? as u64;
            self.node = session.client.ask_slowly(v1::UploadRequest { offset, data, ..self.request() }).await?.node;
            offset += length;
            if length < PART_BYTES {
                return Ok(());
            }
            if progress.overwrites() || offset.is_multiple_of(SHOWN_BYTES) {
                progress.say(&format!("{what}: {}", if total == 0 { memory(offset) } else { part(offset, total) }));
            }
        }
    }

    /// Removes it, if the node can be reached. Otherwise a later upload does.
    pub async fn discard(&self, session: &Session) {
        let _ = session.client.ask(v1::UploadRequest { discard: true, ..self.request() }).await;
    }

    fn request(&self) -> v1::UploadRequest {
        v1::UploadRequest {
            storage: self.storage.clone(),
            upload: self.name.clone(),
            node: self.node.clone(),
            ..Default::default()
        }
    }
}

/// Whether `source` is compressed with a very large window, as by `zstd --long=30`.
fn needs_more_memory_than_nodes_give(source: &Path) -> bool {
    source.is_file() && matches!(system::decompressed(source, &system::NODE_LIMITS), Err(ImportError::Memory { .. }))
}
