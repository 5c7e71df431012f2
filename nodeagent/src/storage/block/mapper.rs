//! Makes devices of the kernel's device mapper, each with one target. Source: linux/dm-ioctl.h. The program dmsetup would
//! add to every failover and pause, and wait for udev.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::ioctl::{Opcode, Updater, ioctl};

const CREATE: Opcode = 0xC138_FD03;
const REMOVE: Opcode = 0xC138_FD04;
const RESUME: Opcode = 0xC138_FD06;
const LOAD: Opcode = 0xC138_FD09;
const STATUS: Opcode = 0xC138_FD0C;
const SKIP_LOCKFS: u32 = 1 << 10;
const DEFERRED_REMOVE: u32 = 1 << 17;
/// Keeps all rules of udev from reading or naming the device; see `DM_UDEV_DISABLE_*` in libdevmapper.h.
const NO_UDEV_RULES: u32 = 0x4F << 16;

/// `struct dm_ioctl`, followed by one `struct dm_target_spec` and its parameters.
#[repr(C)]
struct Message {
    version: [u32; 3],
    data_size: u32,
    data_start: u32,
    target_count: u32,
    open_count: i32,
    flags: u32,
    event: u32,
    padding: u32,
    device: u64,
    name: [u8; 128],
    uuid: [u8; 136],
    first_sector: u64,
    sectors: u64,
    status_and_next: [u32; 2],
    target: [u8; 16],
    parameters: [u8; 256],
}

/// Returns `text` with zeros after it.
fn padded<const N: usize>(text: &str) -> [u8; N] {
    std::array::from_fn(|place| text.as_bytes().get(place).copied().filter(|_| place < N - 1).unwrap_or(0))
}

impl Message {
    fn about(name: &str) -> Message {
        Message {
            version: [4, 0, 0],
            data_size: size_of::<Message>() as u32,
            data_start: std::mem::offset_of!(Message, first_sector) as u32,
            name: padded(name),
            // SAFETY: every field is a number or an array of numbers.
            ..unsafe { std::mem::zeroed() }
        }
    }

    fn send<const OPERATION: Opcode>(mut self) -> io::Result<Message> {
        let control = File::options().read(true).write(true).open("/dev/mapper/control")?;
        // SAFETY: the kernel reads and writes at most `data_size` bytes.
        unsafe { ioctl(&control, Updater::<OPERATION, Message>::new(&mut self)) }?;
        Ok(self)
    }
}

/// Returns the path of a new device, which exists once it has a table.
pub fn create(name: &str) -> io::Result<PathBuf> {
    Ok(format!("/dev/dm-{}", rustix::fs::minor(Message::about(name).send::<CREATE>()?.device)).into())
}

/// Prepares the table that [`activate`] puts in place.
pub fn load(name: &str, bytes: u64, target: &str, parameters: &str) -> io::Result<()> {
    let (sectors, target, parameters) = (bytes / 512, padded(target), padded(parameters));
    Message { target_count: 1, sectors, target, parameters, ..Message::about(name) }.send::<LOAD>().map(drop)
}

/// Waits for the requests in flight and switches tables, in one call, so that no kill leaves the device suspended.
pub fn activate(name: &str) -> io::Result<()> {
    Message { flags: SKIP_LOCKFS, event: NO_UDEV_RULES, ..Message::about(name) }.send::<RESUME>().map(drop)
}

/// Removes the device now, or when its last user closes it. One that is missing is no error.
pub fn remove(name: &str) -> io::Result<()> {
    match (Message { flags: DEFERRED_REMOVE, event: NO_UDEV_RULES, ..Message::about(name) }).send::<REMOVE>() {
        Err(error) if Errno::from_io_error(&error) != Some(Errno::NXIO) => Err(error),
        _ => Ok(()),
    }
}

/// Returns the status line of the device's target.
pub fn status(name: &str) -> io::Result<String> {
    let line = Message::about(name).send::<STATUS>()?.parameters;
    Ok(String::from_utf8_lossy(line.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned())
}

/// Returns `MAJOR:MINOR` of a block device, as tables name it.
pub fn number_of(device: &Path) -> io::Result<String> {
    Ok(fs::read_to_string(super::loop_device::settings(device).join("dev"))?.trim().to_owned())
}
