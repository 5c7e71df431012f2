//! Completes a container that was resumed: lets it find out where it is, mends its watches for pressure, and gives
//! programs that are run inside it its clocks.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use rustix::fs::{AtFlags, Mode, OFlags, PROC_SUPER_MAGIC, ResolveFlags, fchmod, mkdirat, openat, openat2, unlinkat};
use rustix::process::{Gid, Uid};

/// Link in the bundle of a container that has begun with saved memory. It leads to the runtime's folder for the container.
pub(super) const RESUMED: &str = "resumed";

/// Writes the `QUORATE_*` variables of the bundle `config` to /run/quorate/env in the container of `pid`, whose processes
/// still have the old ones. `root` is its root on this node. Every path is resolved within the container.
pub(super) fn write_variables(pid: i32, root: u32, config: &Path) -> io::Result<()> {
    let spec: oci_spec::runtime::Spec = serde_json::from_slice(&fs::read(config)?)?;
    let all = spec.process().iter().flat_map(|process| process.env().iter().flatten());
    // A shell may read the file, so it holds no text that a shell would act on.
    let is_plain = |line: &&String| line.bytes().all(|it| it.is_ascii_alphanumeric() || b"=_-./".contains(&it));
    let text: String =
        all.filter(|it| it.starts_with("QUORATE_")).filter(is_plain).map(|it| format!("{it}\n")).collect();
    let top = File::open(format!("/proc/{pid}/root"))?;
    let write = || {
        // In a file system of its own users, the node's root can make no files.
        let (user, group) = (Uid::from_raw(root), Gid::from_raw(root));
        rustix::thread::set_thread_res_gid(group, group, group)?;
        rustix::thread::set_thread_res_uid(user, user, user)?;
        let (flags, inside) =
            (OFlags::DIRECTORY | OFlags::CLOEXEC, ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS);
        let open = |path: &str| openat2(&top, path, flags, Mode::empty(), inside);
        let is_new = mkdirat(open("run")?, "quorate", Mode::RWXU).is_ok();
        let folder = open("run/quorate")?;
        if is_new {
            fchmod(&folder, Mode::from_raw_mode(0o755))?;
        }
        let _ = unlinkat(&folder, "env", AtFlags::empty());
        let file =
            openat(&folder, "env", OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC, Mode::RUSR)?;
        fchmod(&file, Mode::from_raw_mode(0o644))?;
        File::from(file).write_all(text.as_bytes())
    };
    // A thread that has changed its user cannot be used for anything else.
    std::thread::scope(|scope| scope.spawn(write).join()).unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
}

/// Gives a threshold to every file by which a process of the container watches for pressure on memory, CPU or disks, as systemd does
/// from version 254 on. CRIU opens such a file without one, and `poll` then returns at once for ever.
pub(super) fn patch_pressure_watches(first: i32) {
    /// The default of systemd.
    const THRESHOLD: &[u8] = b"some 200000 2000000\0";
    const CGROUP2: rustix::fs::FsWord = 0x6367_7270;
    let patch = |pid: i32, entry: fs::DirEntry| {
        let path = fs::read_link(entry.path()).ok()?;
        let is_of_group = path.extension().is_some_and(|it| it == "pressure");
        let kind =
            if is_of_group { CGROUP2 } else { path.starts_with("/proc/pressure").then_some(PROC_SUPER_MAGIC)? };
        let file = super::borrow_file(pid, entry.file_name().to_str()?.parse().ok()?).ok()?;
        // The process runs, and may have put another file in its place.
        let is_same = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).is_ok_and(|now| now == path);
        // A file that is only read refuses this.
        (is_same && rustix::fs::fstatfs(&file).ok()?.f_type == kind).then(|| rustix::io::write(&file, THRESHOLD))
    };
    for pid in super::processes_beside(first) {
        for entry in fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten() {
            let _ = patch(pid, entry);
        }
    }
}

/// Returns `runtime`, the command that runs a program in the container of `bundle`, so that the program has the clocks of
/// the first process `pid`. CRIU gives a resumed container a time namespace, of which the runtime knows nothing.
pub fn with_its_clocks(agent: &Path, bundle: &Path, pid: i32, runtime: Vec<OsString>) -> Vec<OsString> {
    let around =
        |state: PathBuf| [agent.into(), "join-clocks".into(), pid.to_string().into(), state.into(), "--".into()];
    fs::read_link(bundle.join(RESUMED)).into_iter().flat_map(around).chain(runtime).collect()
}

/// `quorate-agent join-clocks`: enters the time namespace of `pid`, and replaces this process by `command`.
pub fn join_clocks(pid: i32, state: &Path, command: &[OsString]) -> anyhow::Result<!> {
    // A kernel without time namespaces has one clock for all.
    if let Ok(clocks) = File::open(format!("/proc/{pid}/ns/time")) {
        rustix::thread::move_into_link_name_space(clocks.as_fd(), None).context("enter its time namespace")?;
        super::adoption::follow_clock(state, pid).context("tell the runtime about its clocks")?;
    }
    let (program, words) = command.split_first().context("no program is named")?;
    Err(Command::new(program).args(words).exec()).with_context(|| format!("execute {}", program.display()))
}
