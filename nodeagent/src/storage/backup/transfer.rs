//! Sends the files of a container or a template to another node, and receives them there, with rsync. Both ends show their
//! files in the layout of a backup, so the kinds of their storages do not matter.
//!
//! A second transfer sends only what has changed. rsync compares sizes and mtimes, which programs can keep. So the sender
//! also gives a *stamp* for each file, of its inode and its ctime, and the receiver makes rsync compare the content of every
//! file whose stamp is not that of the last transfer.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};
use serde::{Deserialize, Serialize};

use super::changes::share;
use super::changes::{now, walk};
use super::link::Link;
use super::link::within;
use super::restic::{Process, remove, tool};
use super::sources::{Source, change_image, copy_note};
use super::stage::{self, Stage};
use super::{BackupError, NOTES, Result, restore};
use crate::host::error::Step as _;
use crate::host::files::{make_folder, missing_is_fine};
use crate::storage::OWN;
use crate::storage::block::image::Image;
use crate::storage::room::Room;
use crate::storage::volume::shifted::STORED;
use crate::storage::volume::{COPY, DATA, UPPER, hard_links, last_start};

const PARTS: [&str; 4] = [DATA, UPPER, COPY, STORED];
/// Exit codes of rsync: some files could not be copied, and some have vanished.
const OF_A_RUNNING_CONTAINER: [i32; 2] = [23, 24];
/// The variable that tells [`connect`] its socket, and the file with the [`Greeting`].
const SOCKET: &str = "QUORATE_PIPE";
const GREETING: &str = "greeting";
/// The file in the receiver's [`OWN`] with the stamps of the last complete transfer.
const STAMPS: &str = "stamps";

#[derive(Debug, Serialize, Deserialize)]
pub struct SendPlan {
    /// For a template, a source that is only a folder.
    pub area: Source,
    pub is_template: bool,
    pub socket: PathBuf,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ReceivePlan {
    /// The folder that gets the files. For a container it is laid out as a volume.
    pub folder: PathBuf,
    /// Its image, if it needs one.
    pub image: Option<Image>,
    /// The name that the folder gets when it is complete; `None` while another transfer follows.
    pub becomes: Option<PathBuf>,
    /// The container's templates on this node; `None` if the files are a template.
    pub layers: Option<Vec<PathBuf>>,
    #[serde(default)]
    pub room: Room,
    pub socket: PathBuf,
}

/// The sender's first line, behind the length of both. The second has the options of rsync's server.
#[derive(Serialize, Deserialize)]
struct Greeting {
    parts: Vec<String>,
    /// By the hash of the path. A file that has just changed has none, because it may change again within the same tick.
    stamps: HashMap<u64, u64>,
    /// The space that the files take; 0 from an agent of 0.5.0.
    #[serde(default)]
    bytes: u64,
}

fn name_of(file: &Path, tree: &Path) -> u64 {
    cluster::model::digest::of(&file.trim_prefix(tree).as_os_str().as_bytes().to_vec()) as u64
}

/// Returns the path of a part in a volume, or at the top of an image.
fn place(top: &Path, is_block: bool, name: &str) -> PathBuf {
    match name {
        _ if is_block => top.join(name),
        DATA => top.to_owned(),
        _ => top.join(OWN).join(name),
    }
}

pub fn send(stage: &Stage, link: &mut Link, plan: &SendPlan) -> Result<()> {
    let (view, tree) = (plan.area.open(stage)?, stage.folder()?);
    let mut parts = Vec::new();
    if let Some(view) = &view {
        for name in PARTS.into_iter().take(if plan.is_template { 1 } else { PARTS.len() }) {
            match place(&view.top, view.is_block, name).symlink_metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                found => parts.extend(found.step(format_args!("check its directory {name}"))?.is_dir().then_some(name)),
            }
        }
        parts.iter().try_for_each(|name| stage::show(&place(&view.top, view.is_block, name), &tree.join(name)))?;
    } else if plan.is_template {
        return Err(BackupError::Path(plan.area.folder.clone(), "is missing"));
    }
    if let Some(view) = view.as_ref().filter(|_| !plan.is_template) {
        make_folder(&tree.join(NOTES), 0o755)?;
        plan.area.copy_notes(&tree.join(NOTES))?;
        copy_note(&place(&view.top, view.is_block, hard_links::NOTE), &tree.join(NOTES).join(hard_links::NOTE))?;
        copy_log(&plan.area.folder.join(OWN), &tree.join(NOTES))?;
    }
    let (since, mut stamps, mut bytes) = (now(), HashMap::new(), 0);
    for entry in walk(&parts.iter().map(|name| tree.join(name)).collect::<Vec<_>>(), link) {
        let (entry, found) = entry?;
        bytes += share(&found);
        let stamp = cluster::model::digest::of(&(found.ino(), found.ctime() as u64, found.ctime_nsec() as u64)) as u64;
        stamps.extend((found.is_file() && found.ctime() < since).then(|| (name_of(&entry.path(), &tree), stamp)));
    }
    // From here on a write through a mapping changes the ctime again.
    view.iter().filter(|_| plan.area.live.is_some()).try_for_each(|view| view.sync())?;
    let greeting = Greeting { parts: parts.into_iter().map(str::to_owned).collect(), stamps, bytes };
    fs::write(Path::new(stage::ROOT).join(GREETING), serde_json::to_vec(&greeting).map_err(io::Error::from)?)?;
    let mut rsync = tool("rsync")?;
    rsync.args(["-aHAXS", "--numeric-ids", "--modify-window=-1", "--delete"]).env(SOCKET, &plan.socket);
    rsync.args([format!("--filter=- /{DATA}/{OWN}"), format!("--rsh=/proc/{}/exe pipe", std::process::id())]);
    let fine = if plan.area.live.is_some() { &OF_A_RUNNING_CONTAINER[..] } else { &[] };
    let sent = Process::start(rsync.arg(tree.join("")).arg("node:."))?.wait("rsync", fine, link);
    let _ = plan.area.clear();
    sent
}

/// A log that is too long to be a note stays behind.
fn copy_log(from: &Path, to: &Path) -> Result<()> {
    match copy_note(&from.join(crate::storage::LOG), &to.join(crate::storage::LOG)) {
        Err(BackupError::Path(..)) => remove(&to.join(crate::storage::LOG)),
        copied => copied,
    }
}

/// The remote shell of rsync (`quorate-agent pipe`). `words` are the host, and the command that it would run there.
pub fn connect(words: &[String]) -> io::Result<()> {
    let mut stream = UnixStream::connect(std::env::var_os(SOCKET).unwrap_or_default())?;
    let options: Vec<&String> = words.iter().filter(|word| word.starts_with('-')).collect();
    let lines = [fs::read(Path::new(stage::ROOT).join(GREETING))?, serde_json::to_vec(&options)?].join(&b'\n');
    stream.write_all(&(lines.len() as u64).to_be_bytes()).and_then(|()| stream.write_all(&lines))?;
    // rsync makes them non-blocking, and shares that with this program.
    let standard = |fd: std::os::fd::BorrowedFd<'_>| {
        rustix::io::ioctl_fionbio(fd, false)?;
        fd.try_clone_to_owned().map(File::from)
    };
    let (mut input, mut output) = (standard(rustix::stdio::stdin())?, standard(rustix::stdio::stdout())?);
    let mut upwards = stream.try_clone()?;
    std::thread::spawn(move || {
        let _ = pass(&mut input, &mut upwards);
        upwards.shutdown(Shutdown::Write)
    });
    pass(&mut stream, &mut output)
}

/// Copies without waiting for a buffer to fill.
fn pass(from: &mut impl io::Read, to: &mut impl io::Write) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    loop {
        match from.read(&mut buffer)? {
            0 => return Ok(()),
            length => to.write_all(&buffer[..length])?,
        }
    }
}

pub fn receive(stage: &Stage, link: &mut Link, plan: &ReceivePlan) -> Result<()> {
    let stream = UnixStream::connect(&plan.socket)?;
    let (own, is_area) = (plan.folder.join(OWN), plan.layers.is_some());
    make_folder(if is_area { &own } else { &plan.folder }, 0o700)?;
    let fill = |top: &Path, link: &mut Link| {
        take_files(stage, link, (plan, top), &stream)?;
        let Some(layers) = plan.layers.as_ref().filter(|_| plan.becomes.is_some()) else { return Ok(()) };
        let (notes, is_block) = (own.join(last_start::FOLDER), plan.image.is_some());
        let links = place(top, is_block, hard_links::NOTE);
        remove(&links).and_then(|()| copy_note(&notes.join(hard_links::NOTE), &links))?;
        remove(&notes.join(hard_links::NOTE))?;
        missing_is_fine(fs::rename(notes.join(crate::storage::LOG), own.join(crate::storage::LOG)))?;
        remove(&own.join(STAMPS))?;
        if is_block && top.join(COPY).exists() { restore::cover(top, layers) } else { Ok(()) }
    };
    match &plan.image {
        Some(image) => change_image(stage, image, |top| fill(top, link))?,
        None => fill(&plan.folder, link)?,
    }
    rustix::fs::syncfs(File::open(&plan.folder)?).step("write the files")?;
    let Some(area) = &plan.becomes else { return Ok(()) };
    // This replaces only an empty folder, which no volume is.
    fs::rename(&plan.folder, area).step(format_args!("create {}", area.display()))?;
    Ok(File::open(area.with_file_name(""))?.sync_all()?)
}

fn take_files(stage: &Stage, link: &mut Link, (plan, top): (&ReceivePlan, &Path), stream: &UnixStream) -> Result<()> {
    let (Greeting { parts, stamps, bytes: mut needed }, options) = greeting(stream)?;
    let (tree, own, is_block) = (stage.folder()?, plan.folder.join(OWN), plan.image.is_some());
    let is_sent = |name: &&str| parts.iter().any(|part| part == name);
    let mut places: Vec<_> = PARTS.into_iter().filter(is_sent).map(|name| (name, place(top, is_block, name))).collect();
    let mut old: HashMap<u64, u64> = HashMap::new();
    if plan.layers.is_some() {
        PARTS[1..].iter().filter(|name| !is_sent(name)).try_for_each(|name| remove(&place(top, is_block, name)))?;
        places.extend((!parts.is_empty()).then(|| (NOTES, own.join(last_start::FOLDER))));
        old = fs::read(own.join(STAMPS)).ok().and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default();
        // They hold only after a complete transfer.
        remove(&own.join(STAMPS))?;
    }
    for (name, folder) in &places {
        make_folder(folder, 0o755)?;
        stage::open(folder, &tree.join(name))?;
    }
    let never = Timespec { tv_sec: 1, tv_nsec: 1 };
    let free = rustix::fs::statvfs(top).map_or(0, |it| it.f_bavail * it.f_frsize);
    for entry in walk(&places.iter().map(|(name, _)| tree.join(name)).collect::<Vec<_>>(), link) {
        let (entry, found) = entry?;
        let name = name_of(&entry.path(), &tree);
        needed = needed.saturating_sub(share(&found));
        if found.is_file() && stamps.get(&name).is_none_or(|stamp| old.get(&name) != Some(stamp)) {
            let times = Timestamps { last_access: never, last_modification: never };
            utimensat(CWD, entry.path(), &times, AtFlags::SYMLINK_NOFOLLOW)?;
            // rsync builds the new file beside the old one.
            if found.blocks() * 512 > free / 2 {
                fs::remove_file(entry.path())?;
            }
        }
    }
    let mut reserve = plan.room.admit(&plan.folder, needed)?;
    if let Some(image) = &plan.image {
        reserve = reserve.through_image(&image.file, top);
    }
    let mut rsync = tool("rsync")?;
    rsync.args(options.iter().filter(|option| option.starts_with('-'))).args([Path::new("."), &tree]);
    rsync.stdin(OwnedFd::from(stream.try_clone()?)).stdout(OwnedFd::from(stream.try_clone()?));
    let fine = if plan.becomes.is_none() && plan.layers.is_some() { &OF_A_RUNNING_CONTAINER[..] } else { &[] };
    Process::start(&mut rsync)?.wait("rsync", fine, &mut within(&reserve, link))?;
    drop(rsync);
    places.iter().try_for_each(|(name, _)| stage::close(&tree.join(name)))?;
    if plan.layers.is_some() {
        // A stamp must not reach the disk before its file.
        rustix::fs::syncfs(File::open(top)?).step("write the files")?;
        fs::write(own.join(STAMPS), serde_json::to_vec(&stamps).map_err(io::Error::from)?)?;
    }
    Ok(())
}

/// Reads the first two lines, and no byte more: the sender's rsync does not wait for them to be taken.
fn greeting(mut stream: &UnixStream) -> io::Result<(Greeting, Vec<String>)> {
    let mut length = [0; 8];
    stream.read_exact(&mut length)?;
    let mut lines = BufReader::new(stream.take(u64::from_be_bytes(length))).lines();
    let mut line = || lines.next().unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()));
    Ok((serde_json::from_str(&line()?)?, serde_json::from_str(&line()?)?))
}
