//! Notices a mounted file system that has failed: ext4 has counted an error, or another node has taken the image. The count
//! alone would not do, because ext4 may hear of refused writes only much later. A check never touches the file system,
//! where it could hang beyond any kill.

use std::fs;
use std::path::{Path, PathBuf};

use decide::fence::owner_of;
use serde::{Deserialize, Serialize};

use super::image::Image;
use super::{fence, loop_device};
use crate::host::error::Step as _;
use crate::host::progress::Progress;
use crate::storage::LOG;
use crate::storage::error::Result;

/// Name or extension of the files with a [`Watched`].
pub const WATCHED: &str = "watched";
/// Extension of a file beside it, with a fault that the file system cannot know of.
const FAULT: &str = "fault";

/// Written after a mount, so that any agent can check it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    /// As in [`Progress::subject`].
    subject: String,
    device: PathBuf,
    /// Tells this use of a loop device from later ones.
    sequence: Option<u64>,
    /// The count of errors at the mount.
    errors: u64,
    image: Option<PathBuf>,
    /// The owner that a fenced image must keep.
    owner: Option<u32>,
}

impl Watched {
    /// Writes the note for the file system that was just mounted from `device`.
    pub fn note(note: &Path, device: &Path, image: Option<&Image>, progress: &Progress) -> Result<()> {
        let device = device.canonicalize()?;
        let watched = Watched {
            subject: progress.subject.clone(),
            sequence: loop_device::sequence(&device),
            errors: errors(&device).unwrap_or(0),
            image: image.map(|image| image.file.clone()),
            owner: image.filter(|image| image.is_fenced).map(|image| owner_of(image.epoch)),
            device,
        };
        Ok(fs::write(note, serde_json::to_vec(&watched).map_err(std::io::Error::from)?)
            .step(format_args!("write {}", note.display()))?)
    }

    fn read(note: &Path) -> Option<Watched> {
        serde_json::from_slice(&fs::read(note).ok()?).ok()
    }

    fn fault(&self) -> Option<String> {
        let subject = &self.subject;
        let errors = errors(&self.device)?;
        match self.image.as_ref().zip(self.owner).map(|(file, owner)| fence::owner(file).map(|now| now == owner)) {
            Some(Ok(false)) => Some(format!("another node has taken the image of {subject}, or its owner was changed")),
            _ if errors > self.errors => Some(format!("{subject} has failed; see the kernel log of its node")),
            _ => None,
        }
    }
}

/// Returns why the file system of that note has failed. May block as long as its storage does.
pub fn fault(note: &Path) -> Option<String> {
    let watched = Watched::read(note)?;
    // It may have been unmounted in good order meanwhile.
    let is_mounted =
        || Watched::read(note).as_ref() == Some(&watched) && loop_device::sequence(&watched.device) == watched.sequence;
    watched.fault().or_else(|| fs::read_to_string(note.with_extension(FAULT)).ok()).filter(|_| is_mounted())
}

/// Returns the device of that note, unless it has got another use meanwhile. Does not block.
pub fn device(note: &Path) -> Option<PathBuf> {
    Watched::read(note).filter(|it| loop_device::sequence(&it.device) == it.sequence).map(|watched| watched.device)
}

/// Makes [`fault`] return `text` for a file system that is mounted.
pub fn note_fault(note: &Path, text: &str) {
    let (file, fresh) = (note.with_extension(FAULT), note.with_extension("new"));
    if note.exists() && !file.exists() {
        let _ = fs::write(&fresh, text).and_then(|()| fs::rename(fresh, file));
    }
}

/// Returns the delegations that this machine has for the image of that note and for the log beside it. A server that has
/// restarted gives them out unasked, and a program that opens its own output again may get one.
pub fn return_delegations(note: &Path) {
    let Some(image) = Watched::read(note).and_then(|watched| watched.image) else { return };
    let log = Some(image.with_file_name(LOG)).filter(|log| log.exists());
    log.iter().chain([&image]).for_each(|file| fence::return_delegation(file));
}

/// Returns the number of errors that the file system on `device` has had since its last repair. `None` if it is not mounted.
fn errors(device: &Path) -> Option<u64> {
    let count = Path::new("/sys/fs/ext4").join(device.file_name()?).join("errors_count");
    fs::read_to_string(count).ok()?.trim().parse().ok()
}
