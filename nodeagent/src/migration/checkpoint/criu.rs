//! Speaks to one `criu swrk` process. The messages are the part of CRIU's protocol that is needed here. Only this
//! way of calling it hands over the console of a restored system.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, anyhow};
use prost::Message;
use rustix::io::FdFlags;
use rustix::mount::MountPropagationFlags;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags, SocketFlags, SocketType,
};
use rustix::process::Signal;
use rustix::thread::UnshareFlags;

use super::mount_flags::Remount;

/// CRIU's log, in the folder of the image.
pub const LOG: &str = "criu.log";
/// Values of `criu_req_type`.
const DUMP: i32 = 1;
const RESTORE: i32 = 2;
const NOTIFY: i32 = 6;
const SINGLE_PRE_DUMP: i32 = 13;
/// Values of `criu_cg_mode`. `SOFT` makes missing cgroups and leaves the limits of existing ones alone.
pub const CGROUPS_IGNORED: i32 = 0;
pub const CGROUPS_SOFT: i32 = 3;
/// CRIU needs no firewall rules, because the container is not connected to its bridge meanwhile.
const NO_NETWORK_LOCK: i32 = 3;
/// Largest file that is open and deleted. Its content is part of the image.
const DELETED_BYTES_MAX: u32 = 256 << 20;

#[derive(Clone, PartialEq, Message)]
pub struct Options {
    #[prost(int32, required, tag = "1")]
    pub images_dir_fd: i32,
    #[prost(int32, optional, tag = "2")]
    pub pid: Option<i32>,
    #[prost(bool, tag = "3")]
    pub leave_running: bool,
    #[prost(bool, tag = "5")]
    pub tcp_established: bool,
    /// Restores a console that is not the controlling terminal of the process that has it open, as busybox's init.
    #[prost(bool, tag = "7")]
    pub shell_job: bool,
    #[prost(bool, tag = "8")]
    pub file_locks: bool,
    #[prost(string, tag = "10")]
    pub log_file: String,
    #[prost(bool, tag = "12")]
    pub notify_scripts: bool,
    #[prost(string, tag = "13")]
    pub root: String,
    /// Folder of the round before, relative to that of this image. Pages that have not changed since are left out.
    #[prost(string, tag = "14")]
    pub parent: String,
    #[prost(bool, tag = "15")]
    pub track_memory: bool,
    /// Allows temporary names for deleted files that have other links; see `deleted`.
    #[prost(bool, tag = "18")]
    pub link_remap: bool,
    /// Mount point and name at a dump, name and source at a restore.
    #[prost(message, repeated, tag = "23")]
    pub external_mounts: Vec<Pair>,
    /// Controller and path; without a controller, the path for all others.
    #[prost(message, repeated, tag = "25")]
    pub cgroup_roots: Vec<Pair>,
    /// The restored process becomes a child of the caller.
    #[prost(bool, tag = "26")]
    pub restore_sibling: bool,
    #[prost(message, repeated, tag = "27")]
    pub inherited: Vec<Inherited>,
    #[prost(int32, optional, tag = "34")]
    pub cgroups: Option<i32>,
    #[prost(uint32, tag = "35")]
    pub ghost_limit: u32,
    /// Folders to search for watched files besides /etc and /var/log. An overlay cannot name the file of a watch.
    #[prost(string, repeated, tag = "36")]
    pub watched_below: Vec<String>,
    #[prost(string, repeated, tag = "37")]
    pub external: Vec<String>,
    #[prost(string, tag = "44")]
    pub freeze_cgroup: String,
    /// Leaves out connections that were not accepted yet, instead of refusing the dump.
    #[prost(bool, tag = "46")]
    pub tcp_skip_in_flight: bool,
    #[prost(bool, tag = "50")]
    pub orphan_pts_master: bool,
    #[prost(int32, tag = "64")]
    pub network_lock: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Pair {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(string, tag = "2")]
    pub value: String,
}

/// An open file that takes the place of something external to the image.
#[derive(Clone, PartialEq, Message)]
pub struct Inherited {
    #[prost(string, required, tag = "1")]
    pub key: String,
    #[prost(int32, required, tag = "2")]
    pub fd: RawFd,
}

#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(int32, required, tag = "1")]
    kind: i32,
    #[prost(message, optional, tag = "2")]
    options: Option<Options>,
    #[prost(bool, optional, tag = "3")]
    notify_success: Option<bool>,
}

#[derive(Clone, PartialEq, Message)]
struct Response {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(bool, tag = "2")]
    success: bool,
    #[prost(message, optional, tag = "5")]
    notice: Option<Notice>,
}

/// A step at which CRIU waits for the caller.
#[derive(Clone, PartialEq, Message)]
pub struct Notice {
    #[prost(string, tag = "1")]
    pub step: String,
    /// The first restored process.
    #[prost(int32, tag = "2")]
    pub pid: i32,
}

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// CRIU has undone what it did.
    #[error("{0}")]
    Refused(String),
    /// CRIU ended in the middle. Code of its own may be left in the processes.
    #[error("{0}")]
    Broken(String),
}

impl Options {
    /// Returns the options that dump and restore share.
    pub fn usual(cgroups: i32) -> Options {
        Options {
            tcp_established: true,
            tcp_skip_in_flight: true,
            file_locks: true,
            orphan_pts_master: true,
            log_file: LOG.to_owned(),
            ghost_limit: DELETED_BYTES_MAX,
            watched_below: ["/usr/share/dbus-1", "/usr/share/zoneinfo"].map(str::to_owned).into(),
            network_lock: NO_NETWORK_LOCK,
            cgroups: Some(cgroups),
            ..Options::default()
        }
    }
}

/// Returns the top group of the workload `leaf` in each hierarchy, from the lines of a process such as `4:memory:/a/b`. The
/// group of cgroup2 stands for all controllers that name no other.
pub fn cgroup_roots(groups: &str, leaf: &str) -> Vec<Pair> {
    let top = |path: &str| match path.split_once(&format!("/{leaf}/")) {
        Some((above, _)) => format!("{above}/{leaf}"),
        None => path.to_owned(),
    };
    let all = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let all: Vec<Pair> = all.map(|(controller, path)| Pair { key: controller.to_owned(), value: top(path) }).collect();
    let usual = all.iter().find(|root| root.key.is_empty()).map(|root| root.value.clone());
    all.into_iter().filter(|root| root.key.is_empty() || Some(&root.value) != usual.as_ref()).collect()
}

pub struct Criu {
    process: Child,
    socket: OwnedFd,
    options: Options,
}

unsafe extern "C" {
    fn signal(number: i32, action: usize) -> usize;
}
const SIG_IGN: usize = 1;

impl Criu {
    /// Starts CRIU with the files that `options` name. It does nothing before [`Criu::dump`] or [`Criu::restore`].
    pub fn start(program: &Path, options: Options) -> anyhow::Result<Criu> {
        Criu::start_with(program, options, Vec::new())
    }

    /// Like [`Criu::start`], for a restore that has a root. The `remounts` count for CRIU alone.
    pub fn start_with(program: &Path, options: Options, remounts: Vec<Remount>) -> anyhow::Result<Criu> {
        let (socket, theirs) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        let passed: Vec<RawFd> = options.inherited.iter().map(|it| it.fd).chain([theirs.as_raw_fd()]).collect();
        let root = CString::new(Path::new(&options.root).as_os_str().as_bytes())?;
        let prepare = move || {
            for fd in &passed {
                // SAFETY: the caller keeps these open until `start` has returned.
                rustix::io::fcntl_setfd(unsafe { BorrowedFd::borrow_raw(*fd) }, FdFlags::empty())?;
            }
            // A dump is cancelled by a limit on the size of files. That must fail its writes, not end it.
            // SAFETY: ignoring a signal runs no code.
            unsafe { signal(Signal::XFSZ.as_raw(), SIG_IGN) };
            if !root.is_empty() {
                // The root must be a mount point, which a copied template is not.
                // SAFETY: a process has one thread between fork and exec.
                unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
                rustix::mount::mount_change(c"/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
                rustix::mount::mount_bind(root.as_c_str(), root.as_c_str())?;
                remounts.iter().try_for_each(Remount::apply)?;
            }
            Ok(())
        };
        let mut command = Command::new(program);
        command.arg("swrk").arg(theirs.as_raw_fd().to_string()).stdin(Stdio::null()).stdout(Stdio::null());
        // SAFETY: `prepare` makes system calls only, and allocates nothing.
        let process = unsafe { command.pre_exec(prepare) }.spawn();
        Ok(Criu { process: process.with_context(|| format!("start {}", program.display()))?, socket, options })
    }

    pub fn pid(&self) -> rustix::process::Pid {
        rustix::process::Pid::from_child(&self.process)
    }

    pub fn dump(self, folder: &Path) -> Result<(), Failure> {
        self.call(DUMP, folder, |_, _| Ok(()))
    }

    /// Saves only memory, and lets go of the processes before it writes that. A child of CRIU does the work.
    pub fn pre_dump(self, folder: &Path) -> Result<(), Failure> {
        match self.call(SINGLE_PRE_DUMP, folder, |_, _| Ok(())) {
            // The parent answers for a child that has crashed, too.
            Err(Failure::Refused(_))
                if fs::read(folder.join(LOG)).is_ok_and(|log| cause(&String::from_utf8_lossy(&log)).is_none()) =>
            {
                Err(Failure::Broken("criu ended without a reason".to_owned()))
            }
            outcome => outcome,
        }
    }

    /// Calls `at` for each step, with the file that CRIU sends along. Its error ends the restore.
    pub fn restore(
        mut self,
        folder: &Path,
        at: impl FnMut(&Notice, Option<OwnedFd>) -> anyhow::Result<()>,
    ) -> Result<(), Failure> {
        (self.options.notify_scripts, self.options.restore_sibling) = (true, true);
        self.call(RESTORE, folder, at)
    }

    fn call(
        mut self,
        kind: i32,
        folder: &Path,
        at: impl FnMut(&Notice, Option<OwnedFd>) -> anyhow::Result<()>,
    ) -> Result<(), Failure> {
        let answer = self.converse(kind, folder, at);
        drop(self.socket);
        let ended = self.process.wait().map_err(|error| Failure::Broken(format!("wait for criu: {error}")))?;
        match (answer, ended.signal()) {
            (Ok(true), _) => Ok(()),
            (_, Some(signal)) => Err(Failure::Broken(format!("criu ended by signal {signal}"))),
            (Ok(false), None) => Err(Failure::Refused(format!("criu: {}", first_error(folder)))),
            (Err(error), None) if error.is::<Silence>() => {
                Err(Failure::Broken(format!("criu gave no answer ({ended})")))
            }
            (Err(error), None) => Err(Failure::Refused(format!("{error:#}"))),
        }
    }

    /// Returns whether CRIU has succeeded.
    fn converse(
        &mut self,
        kind: i32,
        folder: &Path,
        mut at: impl FnMut(&Notice, Option<OwnedFd>) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        // CRIU mounts below the folder, so it must be opened in CRIU's own mount namespace.
        let seen = format!("/proc/{}/root{}", self.process.id(), folder.display());
        let images = File::open(seen).with_context(|| format!("open {}", folder.display()))?;
        let options = Options { images_dir_fd: images.as_raw_fd(), ..self.options.clone() };
        let mut request = Request { kind, options: Some(options), notify_success: None };
        let mut refusal = None;
        loop {
            rustix::net::send(&self.socket, &request.encode_to_vec(), SendFlags::NOSIGNAL)
                .context("communicate with criu")?;
            let (response, file) = self.receive()?;
            let Some(notice) = response.notice.filter(|_| response.kind == NOTIFY) else {
                return refusal.map_or(Ok(response.success), Err);
            };
            refusal = refusal.or_else(|| at(&notice, file).err());
            request = Request { kind: NOTIFY, options: None, notify_success: Some(refusal.is_none()) };
        }
    }

    fn receive(&self) -> anyhow::Result<(Response, Option<OwnedFd>)> {
        let mut bytes = [0_u8; 8 << 10];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut sent = RecvAncillaryBuffer::new(&mut space);
        let read = rustix::io::retry_on_intr(|| {
            rustix::net::recvmsg(&self.socket, &mut [IoSliceMut::new(&mut bytes)], &mut sent, RecvFlags::CMSG_CLOEXEC)
        });
        let length = read.map_or(0, |read| read.bytes);
        if length == 0 {
            return Err(anyhow!(Silence));
        }
        let file = sent.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });
        Ok((Response::decode(&bytes[..length]).map_err(io::Error::other)?, file))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("criu has closed the connection")]
struct Silence;

fn first_error(folder: &Path) -> String {
    let log = fs::read(folder.join(LOG)).unwrap_or_default();
    cause(&String::from_utf8_lossy(&log)).unwrap_or("its log gives no reason").to_owned()
}

/// Returns the first error of a log, which is the cause of the others. CRIU goes on after a limit that it cannot
/// raise, and after looking for an iptables that is not there.
fn cause(log: &str) -> Option<&str> {
    let errors = log.lines().filter_map(|line| line.split_once("Error (")?.1.split_once("): "));
    let is_harmless = |text: &str| {
        text.starts_with("rlimit:")
            || text.starts_with("execvp(\"ip") && text.contains("tables")
            || text.starts_with("No parent image found")
            || text.ends_with(" -V failed")
    };
    errors.map(|(_, text)| text.trim()).find(|text| !is_harmless(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_controllers_with_a_group_of_their_own_are_named() {
        let roots =
            cgroup_roots("5:rdma:/\n4:cpu,cpuacct:/q/c1-2\n1:name=systemd:/q/c1-2/init.scope\n0::/q/c1-2\n", "c1-2");
        let roots: Vec<_> = roots.iter().map(|root| (root.key.as_str(), root.value.as_str())).collect();
        assert_eq!(roots, [("rdma", "/"), ("", "/q/c1-2")]);
    }

    #[test]
    fn the_cause_of_a_refusal_is_its_first_real_error() {
        let log = "(00.01) Error (criu/util.c:1533): rlimit: Can't setup RLIMIT_NOFILE for self: Operation not permitted\n\
                   Error (criu/util.c:641): execvp(\"iptables-save\", ...) failed: No such file or directory\n\
                   (00.02) Error (criu/util.c:1722): iptables-save -V failed\n\
                   (00.02) Warn  (criu/net.c:1): no matter\n\
                   (00.03)      1: Error (criu/namespaces.c:4): Can't dump nested pid namespace for 7\n\
                   (00.04) Error (criu/cr-dump.c:2111): Dumping FAILED.\n";
        assert_eq!(cause(log), Some("Can't dump nested pid namespace for 7"));
        assert_eq!(cause("(00.01) all is well"), None);
    }
}
