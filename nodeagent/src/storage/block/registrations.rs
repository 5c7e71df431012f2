//! Reads the keys and the reservation of a SCSI device, with the command PERSISTENT RESERVE IN. Linux has no call of its
//! own for that. Source: SCSI Primary Commands 4, section 6.15.

use std::io;

use decide::san::Registrations;

use super::paths::DevicePath;
use super::scsi::{self, CHECK_CONDITION, Direction, GOOD, TRIES};

const PERSISTENT_RESERVE_IN: u8 = 0x5E;
const READ_KEYS: u8 = 0;
const READ_RESERVATION: u8 = 1;
const REPORT_CAPABILITIES: u8 = 2;
const WRITE_EXCLUSIVE_REGISTRANTS_ONLY: u8 = 5;
/// Room for 4,095 registered paths.
const KEYS_BYTES: u16 = 32 << 10;
/// An answer begins with a generation, and with the length of the rest.
const HEAD_BYTES: usize = 8;

/// Errs with [`io::ErrorKind::Unsupported`] if the device refuses the command.
fn read(path: &DevicePath, action: u8, bytes: u16) -> io::Result<Vec<u8>> {
    let (device, [high, low]) = (path.open()?, bytes.to_be_bytes());
    let command = [PERSISTENT_RESERVE_IN, action, 0, 0, 0, 0, 0, high, low, 0];
    let mut data = vec![0_u8; bytes.into()];
    for _ in 0..TRIES {
        match scsi::send(&device, &command, Direction::FromDevice, &mut data)? {
            GOOD => return Ok(data),
            CHECK_CONDITION => {}
            status => return Err(io::Error::other(format!("no answer (status {status:#x})"))),
        }
    }
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns the rest of an answer; `None` if it is cut short.
fn body(answer: &[u8]) -> Option<&[u8]> {
    let length = u32::from_be_bytes(answer.get(4..HEAD_BYTES)?.try_into().ok()?);
    answer.get(HEAD_BYTES..HEAD_BYTES + length as usize)
}

fn keys_in(answer: &[u8]) -> Option<Vec<u64>> {
    let mut keys: Vec<u64> = body(answer)?.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect();
    keys.sort_unstable();
    keys.dedup();
    Some(keys)
}

/// Returns the key that holds the reservation, and whether that admits the writes of registered paths alone.
fn reservation_in(answer: &[u8]) -> Option<(u64, bool)> {
    let body = body(answer)?;
    Some((u64::from_be_bytes(*body.first_chunk()?), body.get(13)? & 0xF == WRITE_EXCLUSIVE_REGISTRANTS_ONLY))
}

pub(crate) fn of(path: &DevicePath) -> io::Result<Registrations> {
    // In this order, so that a key is absent only while the reservation is there already.
    let is_reserved = reservation_in(&read(path, READ_RESERVATION, 24)?).is_some_and(|(_, is_usual)| is_usual);
    let keys = keys_in(&read(path, READ_KEYS, KEYS_BYTES)?).ok_or_else(|| io::Error::other("it has too many keys"))?;
    Ok(Registrations { keys, is_reserved })
}

/// Returns the key that holds the reservation.
pub(crate) fn holder(path: &DevicePath) -> io::Result<Option<u64>> {
    Ok(reservation_in(&read(path, READ_RESERVATION, 24)?).map(|(key, _)| key))
}

/// Whether the keys outlast a power loss of the array. Linux asks for that with each registration.
pub(crate) fn outlast_power_loss(path: &DevicePath) -> io::Result<bool> {
    Ok(is_persistence_active(&read(path, REPORT_CAPABILITIES, 8)?))
}

/// Reads the bit `PTPL_A`. The one before it, `PTPL_C`, says only that the array could.
fn is_persistence_active(capabilities: &[u8]) -> bool {
    capabilities.get(3).is_some_and(|byte| byte & 1 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(length: u32, rest: &[&[u8]]) -> Vec<u8> {
        [&[0, 0, 0, 9], &length.to_be_bytes()[..], &rest.concat()].concat()
    }

    #[test]
    fn a_key_counts_once_and_a_list_that_is_cut_short_proves_no_absence() {
        let [one, other] = [7_u64, 0x51 << 56].map(u64::to_be_bytes);
        assert_eq!(keys_in(&answer(24, &[&other, &one, &other, &[0xFF; 8]])), Some(vec![7, 0x51 << 56]));
        assert_eq!(keys_in(&answer(0, &[&one])), Some(vec![]));
        assert_eq!(keys_in(&answer(16, &[&one])), None);
    }

    #[test]
    fn only_a_reservation_for_registrants_counts() {
        let of_type = |kind| reservation_in(&answer(16, &[&7_u64.to_be_bytes(), &[0, 0, 0, 0, 0, kind, 0, 0]]));
        assert_eq!([5, 1].map(of_type), [Some((7, true)), Some((7, false))]);
        assert_eq!(reservation_in(&answer(0, &[&[0; 16]])), None);
    }

    #[test]
    fn an_array_that_only_could_keep_its_keys_does_not() {
        assert!(!is_persistence_active(&[0, 8, 0x1D, 0x90, 0xEA, 1, 0, 0]));
        assert!(is_persistence_active(&[0, 8, 0x1D, 0x91, 0xEA, 1, 0, 0]));
    }
}
