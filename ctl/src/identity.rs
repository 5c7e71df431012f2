//! Writes `identity.json`, with which an agent registers its node: ids of cluster and node, secret, addresses of the
//! members. Readable by its owner only.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use proto::v1;

/// Space that is taken before the join, so that a full disk shows by then.
const RESERVED_BYTES: usize = 4096;

/// A file that is known to be writable before the node joins: the join takes effect once, and its secret is given once.
pub struct IdentityFile {
    path: PathBuf,
    partial: PathBuf,
    file: File,
}

impl IdentityFile {
    /// Creates the file under a temporary name, and its folder if needed. An existing identity stays until
    /// [`IdentityFile::write`].
    pub fn prepare(path: &Path) -> Result<IdentityFile> {
        let partial = path.with_extension("partial");
        let what = || format!("write the identity to {}", path.display());
        if let Some(folder) = path.parent().filter(|it| !it.is_empty()) {
            fs::create_dir_all(folder).with_context(what)?;
        }
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial);
        let place = IdentityFile { path: path.to_owned(), file: file.with_context(what)?, partial };
        match place.file.write_all_at(&[b' '; RESERVED_BYTES], 0).and_then(|()| place.file.sync_all()) {
            Ok(()) => Ok(place),
            Err(error) => {
                place.give_up();
                Err(error).with_context(what)
            }
        }
    }

    /// Writes the identity in place of an older one. It is on the disk when this returns.
    pub fn write(self, name: &str, reply: &v1::JoinReply) -> Result<()> {
        let node: u64 = reply.node.trim_start_matches('n').parse().context("the node's id is not a number")?;
        let key = |certificate: &Vec<u8>| tls::PublicKey::of_certificate(certificate).map(|key| hex::encode(key.0));
        let authorities = reply.authorities.iter().map(key).collect::<Result<Vec<_>, _>>()?;
        let mut identity = serde_json::json!({
            "cluster": reply.cluster_id,
            "generation": generation(reply.generation, &reply.generation_id),
            "node": node,
            "name": name,
            "secret": reply.secret,
            "members": reply.members,
        });
        if !authorities.is_empty() {
            identity["authorities"] = authorities.into();
        }
        let text = serde_json::to_string_pretty(&identity)? + "\n";
        let stored = self.file.write_all_at(text.as_bytes(), 0).and_then(|()| self.file.set_len(text.len() as u64));
        let stored = stored.and_then(|()| self.file.sync_all());
        let stored = stored.and_then(|()| fs::rename(&self.partial, &self.path));
        stored.with_context(|| format!("write the identity to {}", self.path.display()))
    }

    /// Removes the temporary file.
    pub fn give_up(self) {
        // Ignored: a file that stays is blank, and the next join overwrites it.
        let _ = fs::remove_file(&self.partial);
    }
}

pub fn write(path: &Path, name: &str, reply: &v1::JoinReply) -> Result<()> {
    IdentityFile::prepare(path)?.write(name, reply)
}

/// Returns the generation as identities have it.
fn generation(number: u64, id: &str) -> serde_json::Value {
    if id.is_empty() { number.into() } else { format!("{number}-{id}").into() }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn an_identity_is_whole_and_for_its_owner_only() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let path = folder.path().join("agent/identity.json");
        let reply = v1::JoinReply { node: "n7".into(), secret: "00ff".into(), ..v1::JoinReply::default() };
        write(&path, "node-7", &reply).expect("written");
        let read: serde_json::Value = serde_json::from_slice(&fs::read(&path).expect("read")).expect("JSON");
        assert_eq!((&read["node"], &read["name"], &read["secret"]), (&7.into(), &"node-7".into(), &"00ff".into()));
        assert_eq!(fs::metadata(&path).expect("metadata").permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(folder.path().join("agent")).expect("folder").count(), 1, "a partial file is left");
    }
}
