//! The program that a container runs in a rescue: this node's busybox, which needs none of the container's files.

use std::io;
use std::path::{Path, PathBuf};

use oci_spec::OciSpecError;
use oci_spec::runtime::{Mount, MountBuilder};

use crate::host::programs::{self, RESCUE_FOLDER};

const SLEEP: &str = "while :; do busybox sleep 86400; done";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rescue {
    pub busybox: PathBuf,
    /// The mount points of its shared disks and folders. The next start would hide what is written there.
    pub covered: Vec<PathBuf>,
}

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
    vec![
        format!("{RESCUE_FOLDER}/sh"),
        "-c".to_owned(),
        format!("{RESCUE_FOLDER}/busybox --install -s {RESCUE_FOLDER}; {SLEEP}"),
    ]
}

pub(super) fn mounts(Rescue { busybox, covered }: &Rescue) -> Result<Vec<Mount>, OciSpecError> {
    let mount = |target: &Path, kind: &str, source: &Path, options: [&str; 2]| {
        let options: Vec<String> = options.into_iter().chain(["nosuid", "nodev"]).map(str::to_owned).collect();
        MountBuilder::default().destination(target).typ(kind).source(source).options(options).build()
    };
    let (folder, tmpfs) = (Path::new(RESCUE_FOLDER), Path::new("tmpfs"));
    let programs = ["busybox", "sh"].map(|it| mount(&folder.join(it), "bind", busybox, ["bind", "ro"]));
    let outermost =
        covered.iter().filter(|path| !covered.iter().any(|other| other != *path && path.starts_with(other)));
    let covers = outermost.map(|path| mount(path, "tmpfs", tmpfs, ["mode=755", "ro"]));
    [mount(folder, "tmpfs", tmpfs, ["mode=755", "size=1m"])].into_iter().chain(programs).chain(covers).collect()
}
