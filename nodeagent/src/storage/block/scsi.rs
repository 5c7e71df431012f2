//! Sends one SCSI command on one path, by `SG_IO`. Unlike with the kernel's calls for reservations, the command is
//! never repeated, and a time-out cannot pass for a refusal. Source: scsi/sg.h.

use std::ffi::c_void;
use std::fs::File;
use std::io;

use rustix::ioctl::{Opcode, Updater, ioctl};

/// Answers of a device. Any other number means that the outcome is not known.
pub const GOOD: i32 = 0;
pub const CHECK_CONDITION: i32 = 2;
pub const CONFLICT: i32 = 0x18;
/// Number of tries of a command. A device reports news, such as a reset or a removed key, by failing the next one.
pub const TRIES: usize = 4;

const SG_IO: Opcode = 0x2285;
/// The usual limit of Linux. A shorter one would make it reset an array that is merely slow.
const TIMEOUT_MS: u32 = 30_000;
/// `DID_TARGET_FAILURE` and `DID_NEXUS_FAILURE`, which Linux before 6.1 adds to an answer that has arrived.
const REMARKS: [u16; 2] = [0x10, 0x11];

#[derive(Clone, Copy)]
pub enum Direction {
    ToDevice = -2,
    FromDevice = -3,
}

/// `struct sg_io_hdr`.
#[repr(C)]
struct Request {
    interface: i32,
    direction: i32,
    command_bytes: u8,
    sense_bytes: u8,
    vectors: u16,
    data_bytes: u32,
    data: *mut c_void,
    command: *const u8,
    sense: *mut u8,
    timeout_ms: u32,
    flags: u32,
    packet: i32,
    user: *mut c_void,
    status: u8,
    older_statuses: [u8; 2],
    sense_written: u8,
    host_status: u16,
    driver_status: u16,
    missing_bytes: i32,
    duration_ms: u32,
    info: u32,
}

/// Returns the answer of the device, or the status of the transport if there is none.
pub fn send(device: &File, command: &[u8; 10], direction: Direction, data: &mut [u8]) -> io::Result<i32> {
    let mut request = Request {
        interface: b'S'.into(),
        direction: direction as i32,
        command_bytes: command.len() as u8,
        data_bytes: data.len() as u32,
        data: data.as_mut_ptr().cast(),
        command: command.as_ptr(),
        timeout_ms: TIMEOUT_MS,
        // SAFETY: every field is a number or a pointer.
        ..unsafe { std::mem::zeroed() }
    };
    // SAFETY: the command and the data have the lengths that the request names, and outlive the call.
    unsafe { ioctl(device, Updater::<SG_IO, Request>::new(&mut request)) }?;
    Ok(answer(request.host_status, request.status))
}

fn answer(host_status: u16, status: u8) -> i32 {
    let is_refusal = REMARKS.contains(&host_status) && i32::from(status) != GOOD;
    if is_refusal { status.into() } else { i32::from(host_status) << 16 | i32::from(status) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME_OUT: u16 = 3;

    #[test]
    fn a_time_out_is_neither_a_success_nor_a_refusal() {
        let answers = [(0, 0), (0, 2), (0x10, 2), (0, 0x18), (0x11, 0x18)].map(|(host, status)| answer(host, status));
        assert_eq!(answers, [GOOD, CHECK_CONDITION, CHECK_CONDITION, CONFLICT, CONFLICT]);
        for (host, status) in [(TIME_OUT, 0), (TIME_OUT, 2), (0xf, 0x18), (0x10, 0)] {
            assert!(![GOOD, CHECK_CONDITION, CONFLICT].contains(&answer(host, status)), "{host} {status}");
        }
    }
}
