//! OS and application templates. Each has a name, a version and a digest.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{Name, Revision};
use crate::level::Level;
use crate::model::digest::{StableHash, Stream, added};

/// Prefix of an origin whose registry is read without TLS.
pub const PLAIN_HTTP: &str = "http://";

#[derive(Clone, Debug, PartialEq, Eq, Level, Serialize, Deserialize)]
#[first_level(name, version, digest, kind, path, registered)]
pub struct Template {
    pub name: Name,
    pub version: Arc<str>,
    /// SHA-256 of the content, `sha256:…`; empty for a template that only has a command.
    pub digest: Arc<str>,
    pub kind: TemplateKind,
    /// Directory on the storage that holds the root file system; empty for the node's own root.
    pub path: Arc<str>,
    pub registered: Revision,
    /// Size of all files; 0 if unknown.
    #[level(TEMPLATES)]
    pub bytes: u64,
    #[level(TEMPLATES, inside)]
    pub defaults: Arc<TemplateDefaults>,
    /// Registry image with the same content, as `host/name@sha256:…`, after [`PLAIN_HTTP`] if that was allowed; empty
    /// if unknown.
    #[level(TEMPLATE_REPLICATION)]
    pub origin: Arc<str>,
    /// Architecture of its programs, as `uname -m` prints it; empty if it has none or is unknown, and then every node
    /// can run it.
    #[level(CAPACITY)]
    pub architecture: Arc<str>,
}

/// Fields that came with imports are hashed only if they are set, so older state hashes stay valid.
impl StableHash for Template {
    fn feed(&self, stream: &mut Stream) {
        let Template { name, version, digest, kind, path, registered, bytes, defaults, origin, architecture } = self;
        (name, version, digest, kind, path, registered).feed(stream);
        if *bytes != 0 || **defaults != TemplateDefaults::default() {
            (bytes, defaults).feed(stream);
        }
        added(14, origin, stream);
        added(15, architecture, stream);
    }
}

impl Template {
    /// Whether it was imported. Its path then follows from its digest, on every storage.
    pub fn is_imported(&self) -> bool {
        self.digest.strip_prefix("sha256:").is_some_and(|hex| *self.path == *Template::imported_path(hex))
    }

    /// Returns the image of its `origin`, and whether plain HTTP is allowed.
    pub fn image(&self) -> (&str, bool) {
        match self.origin.strip_prefix(PLAIN_HTTP) {
            Some(reference) => (reference, true),
            None => (&self.origin, false),
        }
    }

    /// Returns the path, below a storage, of an import with the SHA-256 `hex`.
    pub fn imported_path(hex: &str) -> String {
        format!("templates/sha256-{hex}/rootfs")
    }
}

/// How containers of a template run if their spec does not say.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(command, environment, working_dir)]
pub struct TemplateDefaults {
    /// Argument vector; empty for the template's init.
    pub command: Arc<[Box<str>]>,
    pub environment: Arc<BTreeMap<String, String>>,
    /// Working directory of the first program; empty for the volume.
    pub working_dir: Arc<str>,
    /// The user and the stop signal that new containers get.
    #[added(4)]
    #[level(REPAIRS)]
    pub user: Arc<str>,
    #[added(5)]
    #[level(REPAIRS)]
    pub stop_signal: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TemplateKind {
    #[default]
    Os,
    Application,
}
