//! An ext4 file system on a loop device that can lose power or fail when told to. It does not simulate other file
//! systems or disks that lie to the kernel.

use super::{Scratch, not_run, scratch};
use rustix::ioctl::{Setter, ioctl, opcode};
use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Backing of the image.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Memory {
    Plenty,
    /// Memory exactly as large as the image, so that other files can take what the file system does not use.
    Scarce,
}

/// A mounted file system in a mount namespace of this thread. It disappears with the thread.
pub(super) struct LoopDisk {
    home: Scratch,
    pub mount: PathBuf,
}

impl LoopDisk {
    /// Creates one. Returns `None` and reports it where loop devices are not available.
    pub fn new(what: &str, bytes: u64) -> Option<Self> {
        Self::on(what, bytes, Memory::Plenty)
    }

    /// Creates one that can be made to fail.
    pub fn frail(what: &str, bytes: u64) -> Option<Self> {
        Self::on(what, bytes, Memory::Scarce)
    }

    /// Makes writes to new blocks fail while `work` runs. Existing blocks can still be written. The kernel notices when
    /// it writes, and so does everybody who syncs then.
    pub fn failing<T>(&self, work: impl FnOnce() -> T) -> T {
        // Limit requests to one page: a loop device reports success if only a part of a request found memory.
        let device = std::fs::metadata(&self.mount).expect("mounted").dev();
        let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
        std::fs::write(format!("/sys/dev/block/{device}/queue/max_sectors_kb"), "4").expect("root may");
        run("fstrim", &[&self.mount]).expect("what it does not use is given back");
        let ballast = self.memory().join("ballast");
        let mut file = File::create(&ballast).expect("a name");
        while file.write_all(&[0x5a; 4 << 10]).is_ok() {}
        let done = work();
        // Removing it would free nothing while a child of another test, between fork and exec, has it open.
        file.set_len(0).expect("it is ours");
        done
    }

    /// Reads a block that could not be written. A disk returns old content then. Linux 7.3 returns an error for good,
    /// which is another fault than a refused write.
    pub fn read_refused(&self) -> std::io::Result<()> {
        let path = self.mount.join("refused");
        let written = self.failing(|| {
            let mut file = File::create(&path)?;
            file.write_all(&[0x5a; 1 << 20])?;
            file.sync_all()
        });
        let file = File::open(&path)?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        let read = std::fs::read(&path);
        std::fs::remove_file(&path)?;
        assert!(written.is_err(), "the device has refused nothing");
        read.map(drop)
    }

    fn on(what: &str, bytes: u64, memory: Memory) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            not_run(what, "it needs root, for a loop device");
            return None;
        }
        // SAFETY: mount namespaces only; no file descriptors are unshared.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.expect("root has mount namespaces");
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).expect("root may");
        // The image is in memory, because only the behaviour of ext4 matters, not the speed of a disk.
        let home = scratch();
        let mount = home.path().join("mount");
        std::fs::create_dir(&mount).expect("a folder");
        let disk = Self { home, mount };
        std::fs::create_dir(disk.memory()).expect("a folder");
        let made = disk.format(bytes, memory).and_then(|()| disk.insert());
        made.map_err(|why| not_run(what, &why)).ok()?;
        Some(disk)
    }

    fn format(&self, bytes: u64, memory: Memory) -> Result<(), String> {
        let (image, scarce) = (self.image(), memory == Memory::Scarce);
        if scarce {
            let size = format!("size={}", bytes + (1 << 20));
            run(
                "mount",
                &["-t", "tmpfs", "-o", &size, "tmpfs"]
                    .map(Path::new)
                    .into_iter()
                    .chain([&*self.memory()])
                    .collect::<Vec<_>>(),
            )?;
        }
        File::create(&image).and_then(|image| image.set_len(bytes)).expect("a file");
        // Use blocks as large as pages, because a loop device releases whole pages.
        run("mkfs.ext4", &["-q", "-F", "-b", "4096"].map(Path::new).into_iter().chain([&*image]).collect::<Vec<_>>())?;
        if scarce {
            // All blocks are allocated now; the file system releases unused ones.
            let whole = std::fs::read(&image).expect("it can be read");
            std::fs::write(&image, whole).expect("there is room for all of it");
        }
        Ok(())
    }

    fn insert(&self) -> Result<(), String> {
        run("mount", &[Path::new("-o"), Path::new("loop"), &self.image(), &self.mount])
    }

    /// Cuts the power: nothing more reaches the disk, not even the journal.
    pub fn cut(&self) {
        const EXT4_IOC_SHUTDOWN: rustix::ioctl::Opcode = opcode::read::<u32>(b'X', 125);
        const WITHOUT_LOG_FLUSH: u32 = 2;
        let root = File::open(&self.mount).expect("mounted");
        // SAFETY: the call reads one u32 through the pointer it is given, and that is what `Setter` passes.
        let done = unsafe { ioctl(&root, Setter::<EXT4_IOC_SHUTDOWN, u32>::new(WITHOUT_LOG_FLUSH)) };
        done.expect("ext4 can be shut down");
    }

    pub fn power_on(&self) {
        run("umount", &[&self.mount]).and_then(|()| self.insert()).expect("it was mounted");
    }

    fn memory(&self) -> PathBuf {
        self.home.path().join("memory")
    }

    fn image(&self) -> PathBuf {
        self.memory().join("image")
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = run("umount", &[&self.mount]);
        let _ = run("umount", &[&self.memory()]);
    }
}

fn run(program: &str, arguments: &[&Path]) -> Result<(), String> {
    let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
    let ended = Command::new(program).args(arguments).env("PATH", path).output();
    let ended = ended.map_err(|error| format!("{program}: {error}"))?;
    let told = String::from_utf8_lossy(&ended.stderr).trim().to_owned();
    if ended.status.success() { Ok(()) } else { Err(format!("{program} failed: {told}")) }
}
