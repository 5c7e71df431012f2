//! Notes every few seconds how long a log is, for `logs --since`. The container writes the log itself, without times.
//! Each mark is a time and the length that the log had by then. A length below 0 lies in the part that was cut off.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::OFlags;

const FILE: &str = "output.times";
const MARK_BYTES: usize = 16;
/// Number of marks at which every second one of the older half is dropped.
const MARKS_MAX: usize = 4_096;

/// The time in milliseconds since 1970, and the length.
type Mark = [i64; 2];

pub fn unix_ms(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

fn open(folder: &Path, flags: OFlags) -> io::Result<(File, Vec<Mark>)> {
    let (file, mut bytes) = (guard::nfs::open(&folder.join(FILE), flags | OFlags::NOFOLLOW, 0o600)?, Vec::new());
    (&file).take((MARKS_MAX * MARK_BYTES) as u64).read_to_end(&mut bytes)?;
    Ok((file, bytes.as_chunks().0.as_chunks().0.iter().map(|mark| mark.map(i64::from_le_bytes)).collect()))
}

/// Notes the `length` that the log has after `cut` bytes were taken from its front.
pub fn note(folder: &Path, now_ms: i64, length: u64, cut: u64) -> io::Result<()> {
    let (file, before) = open(folder, OFlags::RDWR | OFlags::CREATE)?;
    let stays = |place: usize| before.len() < MARKS_MAX || place >= MARKS_MAX / 2 || place % 2 == 1;
    let marks = before.iter().enumerate().filter(|(place, _)| stays(*place));
    let mut marks: Vec<Mark> = marks.map(|(_, [time, length])| [*time, length.saturating_sub_unsigned(cut)]).collect();
    // A restore may have brought a shorter log.
    marks.retain(|mark| mark[1] <= length as i64);
    if marks.last().is_none_or(|mark| mark[1] < length as i64) {
        marks.push([now_ms, length as i64]);
    }
    let same = before.iter().zip(&marks).take_while(|(old, new)| old == new).count();
    let bytes: Vec<u8> = marks[same..].as_flattened().iter().flat_map(|it| it.to_le_bytes()).collect();
    file.write_all_at(&bytes, (same * MARK_BYTES) as u64)?;
    if marks.len() < before.len() { file.set_len((marks.len() * MARK_BYTES) as u64) } else { Ok(()) }
}

/// Returns a length that the log had reached at that time, if one is known.
pub fn length_at(folder: &Path, time_ms: i64) -> Option<i64> {
    open(folder, OFlags::RDONLY).ok()?.1.into_iter().take_while(|mark| mark[0] <= time_ms).last().map(|mark| mark[1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_follow_a_log_that_grows_rests_and_is_cut() {
        let folder = tempfile::tempdir().expect("a folder");
        for (time, length, cut) in [(10, 100, 0), (20, 100, 0), (30, 500, 0), (40, 300, 400)] {
            note(folder.path(), time, length, cut).expect("it is noted");
        }
        assert_eq!(
            [5, 25, 30, 99].map(|time| length_at(folder.path(), time)),
            [None, Some(-300), Some(100), Some(300)]
        );
    }
}
