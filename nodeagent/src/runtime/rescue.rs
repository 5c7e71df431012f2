//! The program that a container runs in a rescue: this node's busybox, which needs none of the container's files.

use std::io;
use std::path::{Path, PathBuf};

use oci_spec::OciSpecError;
use oci_spec::runtime::{Mount, MountBuilder};

use crate::host::programs;

/// The folder of its programs. It lies in memory, so it needs no room on the volume and leaves no trace.
pub const FOLDER: &str = "/dev/rescue";
const SLEEP: &str = "while :; do busybox sleep 86400; done";

pub fn busybox() -> io::Result<PathBuf> {
    let mut found = ["busybox", "busybox.static", "busybox-static"].into_iter().filter_map(programs::find);
    found
        .find(|path| std::fs::read(path).is_ok_and(|program| needs_loader(&program) == Some(false)))
        .ok_or_else(|| io::Error::other("this node has no static busybox; install the package busybox-static"))
}

/// Whether a program has the header `PT_INTERP`; `None` unless it is 64-bit ELF. The offsets are those of elf(5).
fn needs_loader(program: &[u8]) -> Option<bool> {
    let short = |at: usize| Some(usize::from(u16::from_ne_bytes(*program.get(at..)?.first_chunk()?)));
    let first = u64::from_ne_bytes(*program.strip_prefix(b"\x7fELF\x02").and(program.get(32..))?.first_chunk()?);
    let mut headers = program.get(first as usize..)?.chunks(short(54)?.max(1)).take(short(56)?);
    Some(headers.any(|header| header.starts_with(&libc::PT_INTERP.to_ne_bytes())))
}

pub(super) fn command() -> Vec<String> {
    vec![format!("{FOLDER}/sh"), "-c".to_owned(), format!("{FOLDER}/busybox --install -s {FOLDER}; {SLEEP}")]
}

pub(super) fn mounts(busybox: &Path) -> Result<Vec<Mount>, OciSpecError> {
    let mount = |target: &str, kind: &str, source: &Path, options: &[&str]| {
        let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
        MountBuilder::default()
            .destination(format!("{FOLDER}{target}"))
            .typ(kind)
            .source(source)
            .options(options)
            .build()
    };
    let folder = mount("", "tmpfs", Path::new("tmpfs"), &["nosuid", "nodev", "mode=755", "size=1m"]);
    [folder]
        .into_iter()
        .chain(["/busybox", "/sh"].map(|it| mount(it, "bind", busybox, &["bind", "ro", "nosuid", "nodev"])))
        .collect()
}
