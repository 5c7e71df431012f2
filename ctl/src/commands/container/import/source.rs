//! Opens the archive, pipe or folder of an import, and hands its settings to the reader for their product.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use ::template::system::{self, CLIENT_LIMITS, Selection};
use ::template::{ImportError, system_scan};
use anyhow::{Context, Result};

use super::original::{Original, Weight};
use super::{guest, incus, openvz, proxmox};
use crate::errors::CliError;

pub struct Source {
    /// This path can be read more than once.
    pub path: PathBuf,
    /// The content of a pipe lies in a file without a name, which ends with this process.
    _copy: Option<File>,
}

impl Source {
    pub fn open(path: &Path) -> Result<Source> {
        if path.is_dir() || path.is_file() || !path.exists() {
            return Ok(Source { path: path.to_owned(), _copy: None });
        }
        let mut pipe = File::open(path).context("open it")?;
        let copy = tempfile::tempfile().and_then(|mut copy| io::copy(&mut pipe, &mut copy).map(|_| copy));
        let copy = copy.context("copy the pipe to a temporary file, whose directory TMPDIR chooses")?;
        Ok(Source { path: format!("/proc/self/fd/{}", copy.as_raw_fd()).into(), _copy: Some(copy) })
    }

    pub fn describe(&self) -> Result<Original> {
        let refused = |error: ImportError| CliError::refused(error.with_remedy(), "");
        let (mut original, mut selection) = (Original::default(), Selection::default());
        if self.path.is_dir() {
            note_mounts(&self.path.canonicalize()?, &mut original);
        } else if let Some(settings) = system::incus_settings(&self.path, &CLIENT_LIMITS).map_err(refused)? {
            selection = incus::read(&settings, &mut original)?;
        }
        let files = system_scan::scan(&self.path, selection, guest::is_wanted).map_err(refused)?;
        if let Some(settings) = files.texts.get("etc/vzdump/pct.conf") {
            proxmox::read(settings, &files.texts, &mut original);
        } else if let Some(settings) = files.texts.get("etc/vzdump/vps.conf") {
            openvz::read(settings, &files.texts, &mut original);
        }
        guest::read(&files.texts, &mut original);
        Ok(Original { files, ..original })
    }
}

fn note_mounts(root: &Path, original: &mut Original) {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    for point in mounts.lines().filter_map(|line| Some(line.split(' ').nth(1)?.replace("\\040", " "))) {
        let below = Path::new(&point).strip_prefix(root).ok().filter(|it| *it != Path::new(""));
        if below.is_some_and(|it| !["proc", "sys", "dev", "run"].iter().any(|own| it.starts_with(own))) {
            original.lose(Weight::Breaks, "mount", &point, "other file systems in the directory are not copied");
        }
    }
}
