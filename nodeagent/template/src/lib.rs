//! Imports templates: turns an archive, an image or a folder into a verified tree on a storage, named by the digest of its
//! content. A template is a folder `<storage>/templates/sha256-<hex>/` with `rootfs`, `tree`, `manifest.json` and `claim`;
//! it appears there in one step, when it is complete. What templates are called, and who uses them, is the control plane's
//! matter. `docs/guides/templates.md` describes all this for users.
//!
//! **The digest** is the SHA-256 of the tree's description, the file `tree`; `sha256sum tree` prints it. The description has
//! one line for each entry, ordered by the bytes of the paths:
//!
//! ```text
//! PATH KIND MODE UID GID WHAT [capability=HEX] [xattrs=HEX]
//! ```
//!
//! `PATH` is relative to the root. Blanks, backslashes and every byte that is not printable ASCII are written `\xHH`. `MODE`
//! is octal with four digits, or `----` for symbolic links, which have no mode. `KIND` and `WHAT` are:
//!
//! - `f`, a file: its size and the SHA-256 of its content, with a colon between them
//! - `d`, a folder: `-`
//! - `l`, a symbolic link: its target, escaped as paths are
//! - `h`, a further name of a file: the first of its names in this order
//! - `c` and `b`, a device: its numbers, with a colon between them
//! - `p`, a fifo: `-`
//!
//! `capability` is the extended attribute `security.capability` of a file. `xattrs` is the SHA-256 of the ACLs and the attributes
//! `user.*` of a file or folder: one line `NAME VALUE` for each, ordered by name and escaped as paths are. It counts only for
//! templates with the file `xattrs` beside `tree`; earlier versions kept no such attributes.
//!
//! If all files together have more than 64 GiB, holes are not read. Each file then has `SIZE:sparse:HEX`, the SHA-256 of those
//! of its blocks of 4,096 bytes that are not all zeros, each behind its offset as 8 bytes, big-endian.
//!
//! The description leaves out times, so that the same files built twice are the same template, and other extended attributes,
//! which are not kept. It also leaves out the root folder, which many archives do not contain: that always has mode 0755 and
//! belongs to the importing user. The description is made by reading the tree back from the storage. So the same tree has the
//! same digest whatever it was made from, and a write error changes the digest.
//!
//! **Confinement.** The kernel resolves every path below one folder and follows no symbolic link on the way (`openat2` with
//! RESOLVE_BENEATH and RESOLVE_NO_SYMLINKS). No check is separate from the use, so no race can lead out of the tree.

mod acl;
mod archive;
mod attributes;
mod confined;
mod build;
mod catalogue;
mod download;
pub mod system;
pub mod system_scan;
pub mod upload;
mod compression;
mod digest;
mod error;
mod folder;
mod image;
mod import;
mod incus;
mod layout;
mod path;
mod policy;
mod architecture;
mod progress;
mod registry;
mod free_space;
mod sparse;
mod store;
mod survey;
mod tree;
mod xattrs;
pub mod copy;

pub use catalogue::{CatalogueEntry, catalogue};
pub use digest::Digest;
pub use download::Login;
pub use error::{EntryError, ImportError};
pub use image::Image;
pub use import::{ImportRequest, Imported, Source, import, split_tag};
pub use policy::{Layer, Limits, Policy, Treatment};
pub use progress::{Phase, Progress};
pub use registry::Http;
pub use store::{Discarded, StoredTemplate};
pub use survey::{discard, has_ssh_server, look, path_of, verify};
