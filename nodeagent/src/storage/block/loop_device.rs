//! Makes loop devices, which present a file as a disk and go with their last user. The kernel allows several devices for one
//! file; `holder_of` tells whether one exists.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{OFlags, fcntl_getfl};
use rustix::io::Errno;
use rustix::ioctl::{Ioctl, IoctlOutput, NoArg, Opcode, Setter, ioctl};

/// Constants of linux/loop.h.
const LOOP_CONFIGURE: Opcode = 0x4C0A;
const LOOP_SET_CAPACITY: Opcode = 0x4C07;
const LOOP_CTL_GET_FREE: Opcode = 0x4C82;
const LO_FLAGS_AUTOCLEAR: u32 = 4;
const LO_FLAGS_DIRECT_IO: u32 = 16;
/// Size of `struct loop_config` in words of 4 bytes, and the positions of the file, the block size and the flags in it.
const CONFIG_WORDS: usize = 76;
const FILE_AT: usize = 0;
const BLOCK_BYTES_AT: usize = 1;
const FLAGS_AT: usize = 15;

/// Maximum size of data not yet written, so that little is left when a lease ends. Kernels before 6.2 do not support this limit.
const UNWRITTEN_MAX: u32 = 32 << 20;

/// How often to try, because another program may take the free device first.
const TRIES: usize = 64;

struct GetFree;

// SAFETY: it takes no argument and answers with a number.
unsafe impl Ioctl for GetFree {
    type Output = u32;
    const IS_MUTATING: bool = false;

    fn opcode(&self) -> Opcode {
        LOOP_CTL_GET_FREE
    }

    fn as_ptr(&mut self) -> *mut std::ffi::c_void {
        std::ptr::null_mut()
    }

    unsafe fn output_from_ptr(number: IoctlOutput, _: *mut std::ffi::c_void) -> rustix::io::Result<u32> {
        u32::try_from(number).map_err(|_| Errno::RANGE)
    }
}

/// Opens the control device.
pub fn control() -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open("/dev/loop-control")
}

/// Creates a device for `file`, with direct I/O if that has it. It exists as long as it is open or mounted.
pub fn device_of(file: &File) -> io::Result<(File, PathBuf)> {
    with_blocks_of(file, 0)
}

/// Does the same with blocks of that size; 0 leaves it to the kernel.
pub fn with_blocks_of(file: &File, block_bytes: u32) -> io::Result<(File, PathBuf)> {
    let control = control()?;
    let direct = if fcntl_getfl(file)?.contains(OFlags::DIRECT) { LO_FLAGS_DIRECT_IO } else { 0 };
    for _ in 0..TRIES {
        // SAFETY: the operation is what its type says.
        let number = unsafe { ioctl(&control, GetFree) }?;
        let path = PathBuf::from(format!("/dev/loop{number}"));
        let device = OpenOptions::new().read(true).write(true).open(&path)?;
        let mut config = [0_u32; CONFIG_WORDS];
        config[FILE_AT] = file.as_raw_fd() as u32;
        config[BLOCK_BYTES_AT] = block_bytes;
        config[FLAGS_AT] = LO_FLAGS_AUTOCLEAR | direct;
        // SAFETY: the kernel reads a `struct loop_config`, which `config` is.
        match unsafe { ioctl(&device, Setter::<LOOP_CONFIGURE, _>::new(config)) } {
            Ok(()) => {
                allow_discards(&path);
                return Ok((device, path));
            }
            Err(Errno::BUSY) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(io::Error::other("no free loop device was found: other programs keep taking them"))
}

/// Gives `device` the size that its file has now.
pub fn follow_size(device: &File) -> io::Result<()> {
    // SAFETY: the operation takes no argument.
    Ok(unsafe { ioctl(device, NoArg::<LOOP_SET_CAPACITY>::new()) }?)
}

pub fn limit_unwritten(device: &Path) {
    let limits = settings(device).join("bdi");
    let _ = fs::write(limits.join("strict_limit"), "1");
    let _ = fs::write(limits.join("max_bytes"), UNWRITTEN_MAX.to_string());
}

/// Makes `device` refuse discards and requests to write zeros, both of which punch holes into its file.
pub fn forbid_discards(device: &Path) -> io::Result<()> {
    let limit = settings(device).join("queue/discard_max_bytes");
    // Kernels refuse to set the limit of a device that has no discards.
    if fs::read_to_string(&limit)?.trim() == "0" { Ok(()) } else { fs::write(limit, "0") }
}

/// Undoes [`forbid_discards`], which outlives the file of a device.
fn allow_discards(device: &Path) {
    let queue = settings(device).join("queue");
    let read = |name| fs::read_to_string(queue.join(name)).ok();
    if read("discard_max_bytes").is_some_and(|limit| limit.trim() == "0")
        && let Some(most) = read("discard_max_hw_bytes").and_then(|most| most.trim().parse::<u64>().ok())
    {
        // The limit must be a multiple of the block size, and fit into 32 bits.
        let _ = fs::write(queue.join("discard_max_bytes"), most.min(1 << 31).to_string());
    }
}

/// Returns the device of this machine that uses `file`. The path must have no symbolic links.
pub fn holder_of(file: &Path) -> io::Result<Option<PathBuf>> {
    for device in fs::read_dir("/sys/block")? {
        let name = device?.file_name();
        let device = Path::new("/dev").join(&name);
        if name.as_bytes().starts_with(b"loop") && has(&device, file)? {
            return Ok(Some(device));
        }
    }
    Ok(None)
}

/// Whether `device` uses `file`. The path must have no symbolic links.
pub fn has(device: &Path, file: &Path) -> io::Result<bool> {
    let has = match fs::read(settings(device).join("loop/backing_file")) {
        Ok(has) => has,
        // Most devices have no file, and others may lose theirs at any time.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NXIO | Errno::NODEV)) => return Ok(false),
        Err(error) => return Err(error),
    };
    let has = has.trim_suffix(b"\n");
    // After the mounts of a starter are gone, the kernel shows the path of the file from the root of the storage only.
    Ok(!has.is_empty() && file.as_os_str().as_bytes().ends_with(has))
}

/// Returns a number that changes whenever `device` gets or loses a file; `None` before Linux 5.15.
pub fn sequence(device: &Path) -> Option<u64> {
    fs::read_to_string(settings(device).join("diskseq")).ok()?.trim().parse().ok()
}

/// Whether `device` certainly has no request. Blocks while a flush hangs.
pub fn is_idle(device: &Path) -> bool {
    let setting = |name| fs::read_to_string(settings(device).join(name)).unwrap_or_default();
    let has_none = || setting("queue/iostats").trim() == "1" && setting("inflight").split_whitespace().eq(["0", "0"]);
    // The kernel does not count flushes, but ends them in order. One that fails has been answered too.
    let flush = || File::open(device).map(|device| drop(device.sync_all()));
    has_none() && flush().is_ok() && has_none()
}

/// Returns the folder of `device` in /sys.
pub fn settings(device: &Path) -> PathBuf {
    Path::new("/sys/block").join(device.file_name().unwrap_or_default())
}
