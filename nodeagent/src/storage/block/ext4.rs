//! Makes, mounts and grows ext4, with the programs of e2fsprogs where the kernel cannot. Also reads superblocks,
//! and tells whether another machine still writes. Source: the kernel's Documentation/filesystems/ext4/super.rst.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::fs::Advice;
use rustix::ioctl::{Opcode, Setter, Updater, ioctl};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen,
};
use rustix::process::{Signal, set_parent_process_death_signal};

use crate::host::error::Step as _;
use crate::host::programs;
use crate::storage::error::{Result, StorageError};

pub const MKFS: &str = "mkfs.ext4";
pub const FSCK: &str = "e2fsck";
/// Features of new file systems. Without this list mke2fs takes those it knows best, and e2fsck of an older distribution
/// refuses to check what it does not know: `orphan_file`, default since e2fsprogs 1.47, on Ubuntu 22.04 and RHEL 9.
const FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,\
                        large_file,huge_file,dir_nlink,extra_isize,metadata_csum";
pub const BLOCK_BYTES: u64 = 4096;
/// Blocks up to which a new file system can grow later, 8 TiB in all: mke2fs reserves room for 1,024 blocks of group
/// descriptors at most. It refuses a limit that is not above the size of the file system.
const GROWS_TO: u64 = (1 << 31) - 1;

const SUPERBLOCK_AT: u64 = 1024;
const MAGIC: u16 = 0xEF53;
/// Flag in `s_feature_incompat`: the journal has to be replayed. So the file system is mounted, or was when its machine died.
const RECOVER: u32 = 0x4;
/// Flag in `s_feature_incompat`: multi-mount protection.
const MMP: u32 = 0x100;
/// Flag in `s_state`: the kernel found errors while it was mounted.
const FAULTY: u8 = 0x2;
/// A file system without a journal lacks this state while it is mounted.
const VALID: u8 = 0x1;
/// Offset of `s_jnl_blocks`, a copy of the root of the journal's extent tree.
const JOURNAL_EXTENTS_AT: u64 = 0x10C;
const EXTENTS_MAGIC: u16 = 0xF30A;
const EXTENTS_DEPTH_MAX: usize = 5;
const JOURNAL_MAGIC: u32 = 0xC03B_3998;
/// `EXT4_IOC_RESIZE_FS`, with the new number of blocks.
const RESIZE: Opcode = 0x4008_6610;
/// `FITRIM`, with the start and length of a range, and the least length of an extent.
const TRIM: Opcode = 0xC018_5879;
/// Time without writes after which an image counts as abandoned. When a container starts elsewhere its old processes are gone,
/// but their kernel may still write. Twice the interval at which it commits its journal.
const STILL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Superblock {
    /// The file system was unmounted cleanly and may be mounted at once.
    pub closed: bool,
    /// The file system must be repaired before it is mounted.
    pub faulty: bool,
    /// It has multi-mount protection.
    pub protected: bool,
    pub block_bytes: u64,
    pub blocks: u64,
    pub uuid: u128,
}

impl Superblock {
    /// Reads the superblock. Errs if the image holds no ext4 file system.
    pub fn read(image: &File) -> io::Result<Superblock> {
        // Drop the cache of this machine, because another one may have written since.
        rustix::fs::fadvise(image, 0, None, Advice::DontNeed)?;
        let mut bytes = [0; 1024];
        image.read_exact_at(&mut bytes, SUPERBLOCK_AT)?;
        Superblock::parse(&bytes)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it contains no ext4 file system"))
    }

    /// Returns `None` if `source` can be read, and holds no ext4 file system.
    pub fn find(source: &File) -> io::Result<Option<Superblock>> {
        match Superblock::read(source) {
            Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => Ok(None),
            read => read.map(Some),
        }
    }

    /// As [`Superblock::find`], and also looks for an error in the journal. A replay that was cut off may have put an
    /// older superblock over the one that had the flag.
    pub fn find_with_journal(source: &File) -> io::Result<Option<Superblock>> {
        let Some(found) = Superblock::find(source)? else { return Ok(None) };
        let faulty = found.faulty || !found.closed && found.has_error_in_journal(source)?;
        Ok(Some(Superblock { faulty, ..found }))
    }

    /// Follows the first entry of each node of the extent tree to the journal's own superblock, and reads `s_errno`.
    fn has_error_in_journal(&self, source: &File) -> io::Result<bool> {
        let (mut at, mut node) = (SUPERBLOCK_AT + JOURNAL_EXTENTS_AT, [0; 36]);
        for _ in 0..=EXTENTS_DEPTH_MAX + 1 {
            source.read_exact_at(&mut node, at)?;
            let number = |at: usize, length: usize| {
                node[at..at + length].iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte))
            };
            let block = match (number(0, 2) == u64::from(EXTENTS_MAGIC), number(6, 2)) {
                (false, _) => break,
                (true, 0) => number(18, 2) << 32 | number(20, 4),
                (true, _) => number(20, 2) << 32 | number(16, 4),
            };
            if block >= self.blocks {
                break;
            }
            at = block.saturating_mul(self.block_bytes);
        }
        Ok(node.starts_with(&JOURNAL_MAGIC.to_be_bytes()) && node[0x20..] != [0; 4])
    }

    /// Returns `None` unless `block` is the beginning of an ext4 file system.
    pub fn in_first_block(block: &[u8]) -> Option<Superblock> {
        Superblock::parse(block.get(SUPERBLOCK_AT as usize..)?.first_chunk()?)
    }

    fn parse(bytes: &[u8; 1024]) -> Option<Superblock> {
        let wide = |at: usize| Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?));
        if bytes[0x38..0x3A] != MAGIC.to_le_bytes() {
            return None;
        }
        Some(Superblock {
            closed: wide(0x60)? & RECOVER == 0 && bytes[0x3A] & VALID != 0,
            faulty: bytes[0x3A] & FAULTY != 0,
            protected: wide(0x60)? & MMP != 0,
            block_bytes: 1024_u64.checked_shl(wide(0x18)?)?,
            // The upper half is zero in file systems without the feature `64bit`.
            blocks: u64::from(wide(0x150)?) << 32 | u64::from(wide(0x4)?),
            uuid: u128::from_be_bytes(bytes[0x68..0x78].try_into().ok()?),
        })
    }
}

/// Tells when nobody writes to an image any more, from repeated looks at it.
#[derive(Default)]
pub struct QuiescenceCheck {
    /// The last look that differed from the one before, and its time.
    since: Option<(Seen, Duration)>,
}

/// The state of an image at one look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    pub closed: bool,
    /// Time of the last change in seconds and nanoseconds, by the clock of the file server.
    pub changed: (i64, i64),
}

impl Seen {
    /// Looks at the image. Opens it anew each time, because a share shows changes by others only then.
    pub fn look(image: &Path) -> io::Result<Seen> {
        let file = super::fence::read(image)?;
        let closed = Superblock::find(&file)?.is_some_and(|superblock| superblock.closed);
        let found = file.metadata()?;
        Ok(Seen { closed, changed: (found.mtime(), found.mtime_nsec()) })
    }
}

impl QuiescenceCheck {
    /// Whether the image may be mounted. `now` is the time since any fixed moment.
    pub fn is_reached(&mut self, now: Duration, seen: Seen) -> bool {
        match self.since {
            _ if seen.closed => true,
            Some((before, since)) if before == seen => now.saturating_sub(since) >= STILL,
            _ => {
                self.since = Some((seen, now));
                false
            }
        }
    }
}

/// The particulars of a new file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct Format {
    /// `None` is a random one.
    pub uuid: Option<u128>,
    /// With multi-mount protection.
    pub protected: bool,
    /// The present size of a file system that must be able to grow as far as any may.
    pub grows_from: Option<u64>,
    /// The device is all zeros, so little needs to be written.
    pub is_zeroed: bool,
}

impl Format {
    /// Returns the options of mke2fs. No blocks are reserved for root, so that the size is what was asked for.
    fn options(&self) -> Vec<String> {
        let features = format!("{FEATURES}{}", if self.protected { ",mmp" } else { "" });
        let mut options =
            ["-q", "-F", "-m", "0", "-b", &BLOCK_BYTES.to_string(), "-O", &features].map(String::from).to_vec();
        if let Some(uuid) = self.uuid {
            options.extend(["-U".into(), uuid::Uuid::from_u128(uuid).to_string()]);
        }
        let blocks = self.grows_from.map(|bytes| bytes / BLOCK_BYTES).filter(|blocks| *blocks < GROWS_TO);
        let grows = blocks.map(|blocks| format!("resize={}", reserved_growth(blocks)));
        let zeroed = self.is_zeroed.then(|| "nodiscard,lazy_itable_init=1,lazy_journal_init=1".to_owned());
        let extended: Vec<String> = grows.into_iter().chain(zeroed).collect();
        if !extended.is_empty() {
            options.extend(["-E".into(), extended.join(",")]);
        }
        options
    }
}

/// Returns the blocks for whose group descriptors a file system of `blocks` reserves room. Growing it while it is mounted
/// changes that room in one transaction, which must fit a quarter of the journal. The journal has 4 MiB below 128 MiB, and
/// 16 MiB below 1 GiB. To grow further, the kernel turns on `meta_bg`.
fn reserved_growth(blocks: u64) -> u64 {
    match blocks {
        ..32_768 => 500_000_000,
        32_768..262_144 => 2_000_000_000,
        _ => GROWS_TO,
    }
}

/// Makes a file system on a device or in a file.
pub fn format(target: &Path, format: &Format) -> Result<()> {
    run(MKFS, &format.options(), target, 0)
}

/// Returns the file system on `device`, mounted nowhere yet.
pub fn mount(device: &Path, options: &[&str], attributes: MountAttrFlags) -> Result<OwnedFd> {
    Ok(try_mount(device, options, attributes).step("mount it (see the kernel log)")?)
}

pub(super) fn try_mount(device: &Path, options: &[&str], attributes: MountAttrFlags) -> rustix::io::Result<OwnedFd> {
    let config = fsopen("ext4", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&config, "source", device)?;
    for option in options {
        match option.split_once('=') {
            Some((key, value)) => fsconfig_set_string(&config, key, value)?,
            None => fsconfig_set_flag(&config, *option)?,
        }
    }
    fsconfig_create(&config)?;
    fsmount(&config, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}

/// Returns a path to the top of a file system that is mounted nowhere yet.
pub fn top_of(tree: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", tree.as_raw_fd()).into()
}

/// Grows a mounted file system to `blocks`.
pub fn grow(tree: &OwnedFd, blocks: u64) -> io::Result<()> {
    let top = File::open(top_of(tree))?;
    // SAFETY: the kernel reads one number of 64 bits.
    Ok(unsafe { ioctl(&top, Setter::<RESIZE, _>::new(blocks)) }?)
}

/// Discards the free extents of at least `least_bytes` within `range` of the file system that has `top`. Returns their bytes.
pub fn trim(top: &File, range: cluster::Extent, least_bytes: u64) -> io::Result<u64> {
    let mut request = [range.start, range.end - range.start, least_bytes];
    // SAFETY: the kernel reads and writes three numbers of 64 bits.
    match unsafe { ioctl(top, Updater::<TRIM, _>::new(&mut request)) } {
        Ok(()) => Ok(request[1]),
        // The range lies behind the end of the file system.
        Err(rustix::io::Errno::INVAL) => Ok(0),
        Err(error) => Err(error.into()),
    }
}

/// Makes `kept` bytes of the mounted file system on `device`, which has `bytes`, unavailable even to root. With the
/// kernel's own reserve they are at least `least`.
pub fn keep_back(device: &Path, bytes: u64, kept: u64, least: u64) -> io::Result<()> {
    // The kernel's own reserve is a fiftieth, and 16 MiB at most.
    let blocks = (kept / BLOCK_BYTES + (bytes / BLOCK_BYTES / 50).min(4_096)).max(least / BLOCK_BYTES);
    tune(device, "reserved_clusters", blocks)
}

/// Changes a setting of the mounted file system on `device`.
pub fn tune(device: &Path, setting: &str, value: u64) -> io::Result<()> {
    let folder = Path::new("/sys/fs/ext4").join(device.file_name().unwrap_or_default());
    std::fs::write(folder.join(setting), value.to_string())
}

/// Whether `device` has the first copy of a superblock. It has had a file system then, and must not get a new one.
pub fn has_spare_superblock(device: &File) -> io::Result<bool> {
    let mut bytes = [0; 1024];
    match device.read_exact_at(&mut bytes, 8 * BLOCK_BYTES * BLOCK_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| Superblock::parse(&bytes).is_some()),
    }
}

/// Runs a program of e2fsprogs on `target`. Errs if its exit code is above `fine`.
pub(super) fn run(tool: &'static str, options: &[String], target: &Path, fine: i32) -> Result<()> {
    let mut command = Command::new(programs::find(tool).ok_or(StorageError::ToolMissing(tool))?);
    command.args(options).arg(target).stdin(Stdio::null());
    // If this process dies, the program must not go on with an image that another node may have by then.
    // SAFETY: one call to the kernel, which allocates nothing.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
    let done = command.output().step(format_args!("run {tool}"))?;
    if done.status.code().is_some_and(|code| code <= fine) {
        return Ok(());
    }
    let output = String::from_utf8_lossy(&[done.stderr, done.stdout].concat()).trim().replace('\n', "; ");
    Err(StorageError::Tool { tool, output })
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn cleanly_unmounted_image_is_mounted_at_once_and_others_after_a_time_without_writes() {
        let open = |changed| Seen { closed: false, changed: (changed, 0) };
        let mut quiescence = QuiescenceCheck::default();
        assert!(!quiescence.is_reached(at(0), open(7)));
        assert!(!quiescence.is_reached(at(1_999), open(7)));
        assert!(!quiescence.is_reached(at(2_000), open(8)), "somebody wrote");
        assert!(!quiescence.is_reached(at(3_999), open(8)));
        assert!(quiescence.is_reached(at(4_000), open(8)));
        assert!(QuiescenceCheck::default().is_reached(at(0), Seen { closed: true, changed: (7, 0) }));
    }

    #[test]
    fn image_can_have_every_size_that_the_cluster_accepts() {
        let file = tempfile::NamedTempFile::new().expect("temporary file");
        for bytes in [64 << 20, (8 << 40) - (1 << 20), (8 << 40) - BLOCK_BYTES, 8 << 40] {
            file.as_file().set_len(bytes).expect("a sparse file");
            let mut options = Format { grows_from: Some(bytes), ..Format::default() }.options();
            // `-n` checks the options and the size, and writes nothing.
            options.push("-n".into());
            run(MKFS, &options, file.path(), 0).unwrap_or_else(|error| panic!("{bytes} bytes: {error}"));
        }
    }

    #[test]
    fn small_file_system_has_a_journal_that_can_hold_its_growth() {
        for mib in [64, 127, 128, 129, 1023, 1024] {
            let (file, bytes) = (tempfile::NamedTempFile::new().expect("temporary file"), mib << 20);
            file.as_file().set_len(bytes).expect("a sparse file");
            format(file.path(), &Format { grows_from: Some(bytes), is_zeroed: true, ..Format::default() }).unwrap();
            let (mut reserved_blocks, mut journal_bytes) = ([0; 2], [0; 4]);
            file.as_file().read_exact_at(&mut reserved_blocks, SUPERBLOCK_AT + 0xCE).unwrap();
            file.as_file().read_exact_at(&mut journal_bytes, SUPERBLOCK_AT + 0x14C).unwrap();
            let transaction_blocks = u64::from(u16::from_le_bytes(reserved_blocks)) + 8;
            assert!(transaction_blocks <= u64::from(u32::from_le_bytes(journal_bytes)) / BLOCK_BYTES / 4, "{mib} MiB");
        }
    }

    #[test]
    fn error_is_found_in_the_journal_if_the_superblock_has_lost_it() {
        // The larger journal has an extent tree of two levels.
        for bytes in [64 << 20, 256 << 30] {
            let file = tempfile::NamedTempFile::new().expect("temporary file");
            file.as_file().set_len(bytes).expect("a sparse file");
            format(file.path(), &Format { grows_from: Some(bytes), is_zeroed: true, ..Format::default() }).unwrap();
            let is_faulty_after = |request: &str| {
                run("debugfs", &["-w", "-R", request].map(String::from), file.path(), 0).unwrap();
                Superblock::find_with_journal(file.as_file()).unwrap().unwrap().faulty
            };
            assert!(!is_faulty_after("feature needs_recovery"));
            assert!(is_faulty_after("zap_block -f <8> -o 35 -l 1 -p 251 0"), "{bytes} bytes");
        }
    }

    #[test]
    fn superblock_tells_size_and_whether_it_was_closed() {
        let mut bytes = [0; 1024];
        assert_eq!(Superblock::parse(&bytes), None);
        bytes[0x38..0x3A].copy_from_slice(&MAGIC.to_le_bytes());
        bytes[0x4..0x8].copy_from_slice(&65_536_u32.to_le_bytes());
        bytes[0x18] = 2;
        assert!(Superblock::parse(&bytes).is_some_and(|found| !found.closed), "it is mounted without a journal");
        bytes[0x3A] = VALID;
        let mut found =
            Superblock { closed: true, faulty: false, protected: false, block_bytes: 4096, blocks: 65_536, uuid: 0 };
        assert_eq!(Superblock::parse(&bytes), Some(found));
        (bytes[0x60], bytes[0x3A]) = (0x46, 3);
        (found.closed, found.faulty) = (false, true);
        assert_eq!(Superblock::parse(&bytes), Some(found));
    }
}
