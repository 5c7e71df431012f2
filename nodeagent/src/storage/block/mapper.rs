//! Makes devices of the kernel's device mapper. Source: linux/dm-ioctl.h. The program dmsetup would add to every failover
//! and pause, and wait for udev.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::ioctl::{Ioctl, IoctlOutput, Opcode, ioctl};

const LIST: Opcode = 0xC138_FD02;
const CREATE: Opcode = 0xC138_FD03;
const REMOVE: Opcode = 0xC138_FD04;
const SUSPEND_OR_RESUME: Opcode = 0xC138_FD06;
const LOAD: Opcode = 0xC138_FD09;
const STATUS: Opcode = 0xC138_FD0C;
const SUSPEND: u32 = 1 << 1;
const BUFFER_FULL: u32 = 1 << 8;
const SKIP_LOCKFS: u32 = 1 << 10;
const DEFERRED_REMOVE: u32 = 1 << 17;
/// Keeps all rules of udev from reading or naming the device; see `DM_UDEV_DISABLE_*` in libdevmapper.h.
const NO_UDEV_RULES: u32 = 0x4F << 16;

/// Offsets in `struct dm_ioctl`, and its size.
const VERSION_AT: usize = 0;
const DATA_SIZE_AT: usize = 12;
const DATA_START_AT: usize = 16;
const TARGET_COUNT_AT: usize = 20;
const FLAGS_AT: usize = 28;
const EVENT_AT: usize = 32;
const DEVICE_AT: usize = 40;
const NAME_AT: usize = 48;
const NAME_BYTES: usize = 128;
const HEADER_BYTES: usize = 312;
/// Offsets in `struct dm_target_spec`, and its size. The parameters follow it.
const NEXT_AT: usize = 20;
const KIND_AT: usize = 24;
const TARGET_BYTES: usize = 40;
/// Offsets in `struct dm_name_list`.
const LISTED_NEXT_AT: usize = 8;
const LISTED_NAME_AT: usize = 12;
/// Room for an answer. It is doubled until the answer fits.
const ANSWER_BYTES: usize = 16 << 10;

/// One line of a table.
pub struct Target {
    pub bytes: u64,
    pub kind: &'static str,
    pub parameters: String,
}

/// The state of a device, with the first line of its table.
pub struct Status {
    pub device: PathBuf,
    /// Empty without a table.
    pub kind: String,
    pub line: String,
}

/// A `struct dm_ioctl`, followed by its data.
struct Message(Vec<u8>);

struct Call<'a>(Opcode, &'a mut Message);

// SAFETY: the kernel reads and writes at most `data_size` bytes, which `Message::send` sets to the length.
unsafe impl Ioctl for Call<'_> {
    type Output = ();
    const IS_MUTATING: bool = true;

    fn opcode(&self) -> Opcode {
        self.0
    }

    fn as_ptr(&mut self) -> *mut std::ffi::c_void {
        self.1.0.as_mut_ptr().cast()
    }

    unsafe fn output_from_ptr(_: IoctlOutput, _: *mut std::ffi::c_void) -> rustix::io::Result<()> {
        Ok(())
    }
}

impl Message {
    fn about(name: &str) -> Message {
        let mut message = Message(vec![0; HEADER_BYTES]);
        message.put(VERSION_AT, &4_u32.to_ne_bytes());
        message.put(DATA_START_AT, &(HEADER_BYTES as u32).to_ne_bytes());
        message.put(NAME_AT, &name.as_bytes()[..name.len().min(NAME_BYTES - 1)]);
        message
    }

    /// Returns a message for an operation that tells udev of the device.
    fn with_flags(name: &str, flags: u32) -> Message {
        let mut message = Message::about(name);
        message.put(FLAGS_AT, &flags.to_ne_bytes());
        message.put(EVENT_AT, &NO_UDEV_RULES.to_ne_bytes());
        message
    }

    fn put(&mut self, at: usize, bytes: &[u8]) {
        self.0[at..at + bytes.len()].copy_from_slice(bytes);
    }

    fn bytes<const N: usize>(&self, at: usize) -> [u8; N] {
        std::array::from_fn(|place| self.0.get(at + place).copied().unwrap_or(0))
    }

    fn number(&self, at: usize) -> u32 {
        u32::from_ne_bytes(self.bytes(at))
    }

    fn text(&self, at: usize) -> String {
        let rest = self.0.get(at..).unwrap_or_default();
        String::from_utf8_lossy(rest.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
    }

    fn device(&self) -> PathBuf {
        format!("/dev/dm-{}", rustix::fs::minor(u64::from_ne_bytes(self.bytes(DEVICE_AT)))).into()
    }

    fn send(mut self, operation: Opcode) -> io::Result<Message> {
        let control = File::options().read(true).write(true).open("/dev/mapper/control")?;
        self.put(DATA_SIZE_AT, &(self.0.len() as u32).to_ne_bytes());
        // SAFETY: the operation takes what a `Message` holds.
        unsafe { ioctl(&control, Call(operation, &mut self)) }?;
        Ok(self)
    }
}

/// Sends an operation whose answer has data.
fn ask(name: &str, operation: Opcode) -> io::Result<Message> {
    let mut room = ANSWER_BYTES;
    loop {
        let mut message = Message::about(name);
        message.0.resize(room, 0);
        let answer = message.send(operation)?;
        if answer.number(FLAGS_AT) & BUFFER_FULL == 0 {
            return Ok(answer);
        }
        room *= 2;
    }
}

fn is_missing(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::NXIO)
}

/// Returns the path of a new device, which exists once it has a table.
pub fn create(name: &str) -> io::Result<PathBuf> {
    Ok(Message::about(name).send(CREATE)?.device())
}

/// Prepares the table of one line that [`activate`] puts in place.
pub fn load(name: &str, bytes: u64, kind: &'static str, parameters: &str) -> io::Result<()> {
    load_table(name, &[Target { bytes, kind, parameters: parameters.to_owned() }])
}

pub fn load_table(name: &str, table: &[Target]) -> io::Result<()> {
    let mut message = Message::about(name);
    message.put(TARGET_COUNT_AT, &(table.len() as u32).to_ne_bytes());
    let mut first_sector = 0_u64;
    for target in table {
        let (at, sectors) = (message.0.len(), target.bytes / 512);
        let length = (TARGET_BYTES + target.parameters.len() + 1).next_multiple_of(8);
        message.0.resize(at + length, 0);
        message.put(at, &[first_sector.to_ne_bytes(), sectors.to_ne_bytes()].concat());
        message.put(at + NEXT_AT, &(length as u32).to_ne_bytes());
        message.put(at + KIND_AT, target.kind.as_bytes());
        message.put(at + TARGET_BYTES, target.parameters.as_bytes());
        first_sector += sectors;
    }
    message.send(LOAD).map(drop)
}

/// Waits for the requests in flight and switches tables, in one call, so that no kill leaves the device suspended. Also
/// ends a [`suspend`].
pub fn activate(name: &str) -> io::Result<()> {
    Message::with_flags(name, SKIP_LOCKFS).send(SUSPEND_OR_RESUME).map(drop)
}

/// Waits for the requests in flight, and holds later ones back.
pub fn suspend(name: &str) -> io::Result<()> {
    Message::with_flags(name, SKIP_LOCKFS | SUSPEND).send(SUSPEND_OR_RESUME).map(drop)
}

/// Removes the device now, or when its last user closes it. One that is missing is no error.
pub fn remove(name: &str) -> io::Result<()> {
    match Message::with_flags(name, DEFERRED_REMOVE).send(REMOVE) {
        Err(error) if !is_missing(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Waits for the requests in flight, fails all later ones, and removes the device. One that is missing is no error.
pub fn shut(name: &str) -> io::Result<()> {
    let fail_all = || {
        let Status { device, kind, .. } = status(name)?;
        if !kind.is_empty() {
            let sectors = fs::read_to_string(super::loop_device::settings(&device).join("size"))?;
            load(name, sectors.trim().parse::<u64>().map_err(io::Error::other)? * 512, "error", "")?;
            activate(name)?;
        }
        remove(name)
    };
    // The last user of a device that is being removed may close it at any time.
    fail_all().or_else(|error| if status(name).is_err_and(|it| is_missing(&it)) { Ok(()) } else { Err(error) })
}

pub fn status(name: &str) -> io::Result<Status> {
    let answer = ask(name, STATUS)?;
    let has_table = answer.number(TARGET_COUNT_AT) > 0;
    let text = |at| if has_table { answer.text(answer.number(DATA_START_AT) as usize + at) } else { String::new() };
    Ok(Status { device: answer.device(), kind: text(KIND_AT), line: text(TARGET_BYTES) })
}

/// Returns the names of all devices.
pub fn list() -> io::Result<Vec<String>> {
    let answer = ask("", LIST)?;
    let next =
        |at: &usize| Some(answer.number(at + LISTED_NEXT_AT) as usize).filter(|step| *step > 0).map(|it| at + it);
    let entries = std::iter::successors(Some(answer.number(DATA_START_AT) as usize), next);
    // An empty list has one entry, of device 0.
    Ok(entries.filter(|at| answer.bytes::<8>(*at) != [0; 8]).map(|at| answer.text(at + LISTED_NAME_AT)).collect())
}

/// Returns `MAJOR:MINOR` of a block device, as tables name it.
pub fn number_of(device: &Path) -> io::Result<String> {
    Ok(fs::read_to_string(super::loop_device::settings(device).join("dev"))?.trim().to_owned())
}
