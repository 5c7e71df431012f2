//! Finds changes of memory that the kernel's soft-dirty marks miss, and marks those pages by writing their own bytes to
//! them. `mremap` moves whole page tables without a mark; that shows as another frame at an address. A process can also
//! clear its marks; that shows at a page which is marked on purpose after each round.
//! In: frozen processes. Out: a file with the frames of each process, beside the image of the round.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::dump::DumpPlan;
use super::image::Image;
use super::obstacles;

/// Bits of an entry in /proc/PID/pagemap.
const PRESENT: u64 = 1 << 63;
const SWAPPED: u64 = 1 << 62;
const OF_FILE: u64 = 1 << 61;
const SOFT_DIRTY: u64 = 1 << 55;
const FRAME: u64 = SOFT_DIRTY - 1;
/// Largest sum of the mappings of a process whose tables are read. They take a 512th of that.
const MAPPED_MAX: u64 = 128 << 30;

fn page() -> u64 {
    // SAFETY: the call takes no pointer and has no condition.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as u64 }
}

/// The memory of a process that CRIU tracks.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Mappings {
    /// Private mappings that have pages of their own or may show the huge page of zeros, and whether each is of a file.
    ranges: Vec<(Range<u64>, bool)>,
    /// Those of them with transparent huge pages.
    huge: Vec<Range<u64>>,
    pub private_bytes: u64,
    /// Shared memory without a file, which every round copies while the container is frozen.
    pub shared_bytes: u64,
    /// The kernel or a device writes to some of it without a mark, or it is too large to be read.
    pub is_untracked: bool,
    /// The last page of its stack.
    stack_top: Option<u64>,
}

impl Mappings {
    pub fn of(pid: i32) -> io::Result<Mappings> {
        let lines = BufReader::new(File::open(format!("/proc/{pid}/smaps"))?).split(b'\n');
        Ok(Mappings::parse(
            lines.map(|line| Ok(String::from_utf8_lossy(&line?).into_owned())).collect::<io::Result<Vec<_>>>()?,
        ))
    }

    fn parse(lines: impl IntoIterator<Item = String>) -> Mappings {
        let (mut found, mut private, mut is_shared) = (Mappings::default(), None, false);
        for line in lines {
            let mut words = line.split_whitespace();
            let (first, second) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
            let bytes = || second.parse::<u64>().unwrap_or(0) << 10;
            let address = |text| u64::from_str_radix(text, 16).ok();
            match first {
                "Anonymous:" | "Swap:" if bytes() > 0 && !is_shared => {
                    found.private_bytes += bytes();
                    found.ranges.extend(private.take());
                }
                "AnonHugePages:" if bytes() > 0 && !is_shared => {
                    found.huge.extend(found.ranges.last().map(|(range, _)| range.clone()));
                }
                "Rss:" if is_shared => found.shared_bytes += bytes(),
                "VmFlags:" => found.is_untracked |= line.split(' ').any(|flag| flag == "ht"),
                _ if let Some((start, end)) =
                    first.split_once('-').and_then(|(start, end)| address(start).zip(address(end))) =>
                {
                    is_shared = second.ends_with('s') && line.ends_with("(deleted)");
                    let is_of_file = words.nth(2) != Some("0") || line.contains(" [v");
                    private = second.ends_with('p').then_some((start..end, is_of_file));
                    found.ranges.extend(private.take_if(|_| !is_of_file && second.starts_with('r')));
                    found.is_untracked |= line.contains("[aio]");
                    found.stack_top = line.ends_with("[stack]").then(|| end - page()).or(found.stack_top);
                }
                _ => {}
            }
        }
        found.is_untracked |= found.ranges.iter().map(|(it, _)| it.end - it.start).sum::<u64>() > MAPPED_MAX;
        found
    }
}

struct Process {
    pagemap: File,
    memory: File,
}

impl Process {
    fn open(pid: i32) -> io::Result<Process> {
        let memory = File::options().read(true).write(true).open(format!("/proc/{pid}/mem"))?;
        Ok(Process { pagemap: File::open(format!("/proc/{pid}/pagemap"))?, memory })
    }

    fn entries(&self, range: &Range<u64>) -> io::Result<Vec<u64>> {
        let mut bytes = vec![0; ((range.end - range.start) / page() * 8) as usize];
        self.pagemap.read_exact_at(&mut bytes, range.start / page() * 8)?;
        Ok(bytes.as_chunks().0.iter().map(|word| u64::from_ne_bytes(*word)).collect())
    }

    fn entry(&self, address: u64) -> io::Result<u64> {
        Ok(self.entries(&(address..address + page()))?[0])
    }

    fn mark(&self, address: u64) -> io::Result<()> {
        let mut byte = [0];
        self.memory.read_exact_at(&mut byte, address)?;
        self.memory.write_all_at(&byte, address)
    }
}

/// Whether this kernel marks changed pages, and shows their frames to this process.
pub fn are_tracked() -> bool {
    let fresh = vec![1u8; 1 << 20];
    let address = std::hint::black_box(&fresh)[1 << 19..].as_ptr() as u64;
    let entry = Process::open(std::process::id() as i32).and_then(|own| own.entry(address - address % page()));
    entry.is_ok_and(|entry| entry & SOFT_DIRTY != 0 && entry & FRAME != 0)
}

/// Returns the frame of the page of zeros, which CRIU does not save.
fn zero_frame() -> io::Result<u64> {
    let (own, bytes) = (Process::open(std::process::id() as i32)?, page() as usize);
    // SAFETY: the mapping is new, and only this block uses it. The read makes the kernel map the page.
    unsafe {
        let mapped = mmap_anonymous(std::ptr::null_mut(), bytes, ProtFlags::READ, MapFlags::PRIVATE)?;
        mapped.cast::<u8>().read_volatile();
        let entry = own.entry(mapped as u64);
        munmap(mapped, bytes)?;
        Ok(entry? & FRAME)
    }
}

fn file_of(round: &Image, pid: i32) -> PathBuf {
    round.0.join(format!(".frames-{pid}"))
}

/// Marks the pages that have changed unseen since the round `before`, and notes the frames for the round `next`.
pub(super) fn mark_untracked(plan: &DumpPlan, before: &Image, next: Option<&Image>) -> anyhow::Result<()> {
    let zero = zero_frame().context("read page tables")?;
    for pid in obstacles::processes(&plan.group, plan.pid) {
        let mappings = Mappings::of(pid).context("read its mappings")?;
        ensure!(!mappings.is_untracked, "it has begun to use memory whose changes cannot be tracked; try again");
        if !mappings.ranges.is_empty() {
            mark_in(pid, &mappings, zero, (before, next)).context("compare its page tables")?;
        }
    }
    Ok(())
}

/// The file of a process has pairs of an address and its frame, by rising address.
fn mark_in(pid: i32, mappings: &Mappings, zero: u64, (before, next): (&Image, Option<&Image>)) -> io::Result<()> {
    let (process, noted) = (Process::open(pid)?, fs::read(file_of(before, pid)).unwrap_or_default());
    let has_its_mark =
        mappings.stack_top.is_some_and(|top| process.entry(top).is_ok_and(|entry| entry & SOFT_DIRTY != 0));
    let pairs = noted.as_chunks::<16>().0.iter().filter(|_| has_its_mark).map(|pair| u128::from_ne_bytes(*pair));
    let mut pairs = pairs.map(|pair| ((pair >> 64) as u64, pair as u64)).peekable();
    let mut file = next.map(|next| File::create(file_of(next, pid))).transpose()?.map(io::BufWriter::new);
    for (range, is_of_file) in &mappings.ranges {
        for (address, mut entry) in (range.start..).step_by(page() as usize).zip(process.entries(range)?) {
            // The huge page of zeros has the bit of a file too. CRIU takes it for a page like any other.
            let is_in_file = *is_of_file && entry & OF_FILE != 0;
            if entry & (PRESENT | SWAPPED) == 0 || is_in_file || entry & (PRESENT | FRAME) == PRESENT | zero {
                continue;
            }
            while pairs.next_if(|(at, _)| *at < address).is_some() {}
            let frame = |entry: u64| entry & (PRESENT | FRAME);
            // Without a file CRIU has no pages of this process, and saves all.
            if entry & SOFT_DIRTY == 0 && !noted.is_empty() && pairs.peek() != Some(&(address, frame(entry))) {
                process.mark(address)?;
                entry = process.entry(address)?;
            }
            let pair = u128::from(address) << 64 | u128::from(frame(entry));
            file.iter_mut().try_for_each(|file| file.write_all(&pair.to_ne_bytes()))?;
        }
    }
    file.iter_mut().try_for_each(io::Write::flush)
}

/// Splits the transparent huge pages of the running container. Each has one mark, so a few scattered writes would make all
/// memory count as changed. The kernel splits a huge page when it is told that a part of it is cold.
pub(super) fn split_huge_pages(plan: &DumpPlan) {
    // A huge page takes the place of one page table.
    let huge = page() * (page() / 8);
    for pid in obstacles::processes(&plan.group, plan.pid) {
        let process = Pid::from_raw(pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        let Some((process, mappings)) = process.zip(Mappings::of(pid).ok()) else { continue };
        let starts = |range: &Range<u64>| (range.start.next_multiple_of(huge)..range.end).step_by(huge as usize);
        for start in mappings.huge.iter().flat_map(starts) {
            let part = libc::iovec { iov_base: start as *mut _, iov_len: page() as usize };
            // SAFETY: the kernel only reads `part`, whose address is one of the other process. A failure costs only time.
            unsafe {
                libc::syscall(libc::SYS_process_madvise, process.as_raw_fd(), &part, 1_usize, libc::MADV_COLD, 0)
            };
        }
    }
}

/// Marks one page of each process, after CRIU has cleared all marks.
pub(super) fn mark_stacks(plan: &DumpPlan) {
    for pid in obstacles::processes(&plan.group, plan.pid) {
        let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
        let top = Mappings::parse(String::from_utf8_lossy(&maps).lines().map(str::to_owned)).stack_top;
        // Without the mark all its pages are saved again.
        let _ = top.map(|top| Process::open(pid)?.mark(top));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_private_mappings_that_can_have_own_pages_are_tracked() {
        let parsed = |text: &str| Mappings::parse(text.lines().map(str::to_owned));
        let found = parsed(
            "1000-3000 r-xp 0 8:1 7 /bin/a\nRss: 8 kB\nAnonymous: 0 kB\nSwap: 0 kB\n\
             4000-8000 rw-p 0 0:0 0 [heap]\nRss: 8 kB\nAnonymous: 8 kB\nAnonHugePages: 8 kB\nSwap: 4 kB\nVmFlags: rd wr\n\
             9000-b000 rw-s 0 0:1 9 /dev/zero (deleted)\nRss: 8 kB\nSwap: 4 kB\n\
             c000-d000 rw-p 0 0:0 0\nAnonymous: 0 kB\nd000-e000 ---p 0 0:0 0\ne000-f000 r-xp 0 0:0 0 [vdso]\n\
             100000-200000 rw-p 0 0:0 0 [stack]\nAnonymous: 4 kB\n",
        );
        let ranges = [0x4000..0x8000, 0xc000..0xd000, 0x10_0000..0x20_0000].map(|range| (range, false)).into();
        let huge = std::iter::once(0x4000..0x8000).collect();
        let stack_top = Some(0x20_0000 - page());
        assert_eq!(
            found,
            Mappings { ranges, huge, private_bytes: 16 << 10, shared_bytes: 8 << 10, is_untracked: false, stack_top }
        );
        assert!(parsed("1000-2000 rw-s 0 0:1 9 /[aio] (deleted)").is_untracked);
        assert!(parsed("1000-2000 rw-p 0 0:1 9 /a\nVmFlags: rd ht").is_untracked);
    }
}
