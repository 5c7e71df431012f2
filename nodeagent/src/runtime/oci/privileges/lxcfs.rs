//! Makes `free`, `top` and `uptime` show the numbers of a system instead of those of its node, with lxcfs.
//! Each system has an lxcfs of its own, in the cgroup that ends with the container. So it outlives agents, never
//! outlives a kill, and harms no other container if it fails. The service of its package is not used.
//! Its parent is `quorate-agent serve-numbers`, which starts it again if it dies and replaces its files in the container.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::fs::{CWD, statfs};
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree, unmount};
use rustix::thread::move_into_link_name_space;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::host::programs;

const FILES: [&str; 8] = [
    "proc/cpuinfo",
    "proc/diskstats",
    "proc/loadavg",
    "proc/meminfo",
    "proc/stat",
    "proc/swaps",
    "proc/uptime",
    "sys/devices/system/cpu/online",
];
/// Time for lxcfs to mount its files. It needs milliseconds on an idle machine.
const MOUNTS_WITHIN: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_millis(5);
/// FUSE_SUPER_MAGIC of linux/magic.h.
const FUSE: rustix::fs::FsWord = 0x6573_5546;
/// Minimum time between two starts of lxcfs, so that one that keeps dying costs little.
const STARTS_APART: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub struct LxcfsPlan {
    program: PathBuf,
    /// Mount point of lxcfs.
    folder: PathBuf,
    /// File in the bundle with the pid of the container's first process.
    pid_file: PathBuf,
}

/// Finds lxcfs on this node.
pub fn program() -> Option<PathBuf> {
    programs::find("lxcfs")
}

/// Has lxcfs run at `folder` and adds its files to the bundle `config`. Does nothing on a node without lxcfs.
pub(super) fn provide(folder: &Path, pid_file: &Path, config: &Path) -> Result<()> {
    let Some(program) = program() else { return Ok(()) };
    let log = config.with_file_name("lxcfs.log");
    let said = File::create(&log).context("create the log of lxcfs")?;
    let plan = LxcfsPlan { program, folder: folder.to_owned(), pid_file: pid_file.to_owned() };
    let mut parent = Command::new("/proc/self/exe");
    parent.arg0("quorate-agent").arg("serve-numbers").arg(serde_json::to_string(&plan)?);
    parent.current_dir("/").stdin(Stdio::null()).stdout(said.try_clone()?).stderr(said);
    mounted_by(&mut parent, folder).with_context(|| format!("start lxcfs; see {}", log.display()))?;
    let mut bundle: Value = serde_json::from_slice(&fs::read(config)?)?;
    let mounts = bundle["mounts"].as_array_mut().context("the bundle has no mounts")?;
    // A kernel may lack one of these files, and so may an older lxcfs.
    for file in FILES.iter().filter(|file| folder.join(file).exists() && Path::new("/").join(file).exists()) {
        let (target, source) = (format!("/{file}"), folder.join(file));
        mounts.push(json!({ "destination": target, "type": "bind", "source": source, "options": ["bind"] }));
    }
    Ok(fs::write(config, serde_json::to_vec_pretty(&bundle)?)?)
}

/// Runs lxcfs until this process is killed with the container. Fails only if the first start does.
pub fn serve(plan: &LxcfsPlan) -> Result<()> {
    let _ = rustix::thread::set_name(c"quorate-numbers");
    let mut command = Command::new(&plan.program);
    command.args(["-f", "--enable-loadavg", "--enable-cfs", "-p"]).arg(plan.pid_file.with_file_name("lxcfs.pid"));
    command.arg(&plan.folder);
    let mut lxcfs = Some(mounted_by(&mut command, &plan.folder)?);
    loop {
        let began = Instant::now();
        if let Some(Ok(end)) = lxcfs.as_mut().map(Child::wait) {
            guard::say!("quorate-agent: lxcfs has ended ({end}) and is started again");
        }
        let _ = unmount(&plan.folder, UnmountFlags::DETACH);
        std::thread::sleep(STARTS_APART.saturating_sub(began.elapsed()));
        let complain = |error: &anyhow::Error| guard::say!("quorate-agent: start lxcfs again: {error:#}");
        lxcfs = mounted_by(&mut command, &plan.folder).inspect_err(complain).ok();
        if lxcfs.is_some() {
            let _ = replace_files(plan).inspect_err(complain);
        }
    }
}

/// Starts `command` and waits until lxcfs answers at `folder`.
fn mounted_by(command: &mut Command, folder: &Path) -> Result<Child> {
    let mut child = command.spawn()?;
    let until = Instant::now() + MOUNTS_WITHIN;
    while !statfs(folder).is_ok_and(|found| found.f_type == FUSE) {
        if child.try_wait()?.is_some() || Instant::now() >= until {
            let _ = child.kill();
            let _ = child.wait();
            bail!("it has mounted nothing");
        }
        std::thread::sleep(LOOK_AGAIN);
    }
    Ok(child)
}

/// Replaces the files of a dead lxcfs in every mount namespace of the container. Sandboxed services have their own.
fn replace_files(plan: &LxcfsPlan) -> Result<()> {
    let first = Path::new("/proc").join(fs::read_to_string(&plan.pid_file).context("read its pid")?.trim());
    let processes = fs::read_link(first.join("ns/pid")).context("find the container")?;
    let all = fs::read_dir("/proc")?.flatten().map(|process| process.path());
    let own = all.filter(|process| fs::read_link(process.join("ns/pid")).is_ok_and(|it| it == processes));
    let by_mounts: BTreeMap<PathBuf, PathBuf> =
        own.filter_map(|process| Some((fs::read_link(process.join("ns/mnt")).ok()?, process))).collect();
    // A process may end meanwhile, which is no reason to leave out the others.
    let outcomes: Vec<_> = by_mounts.values().map(|process| replace_in(process, &plan.folder)).collect();
    outcomes.into_iter().collect::<io::Result<()>>().context("replace its files")
}

fn replace_in(process: &Path, folder: &Path) -> io::Result<()> {
    let mounts = File::open(process.join("ns/mnt"))?;
    let copy = |file: &&str| {
        let tree = open_tree(CWD, folder.join(file), OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC);
        Some((tree.ok()?, format!("/{file}")))
    };
    let files: Vec<_> = FILES.iter().filter_map(copy).collect();
    let mut child = Command::new("/");
    // SAFETY: this process has one thread. The child ends here, and never executes anything of the container.
    unsafe {
        child.pre_exec(move || {
            move_into_link_name_space(mounts.as_fd(), None)?;
            // Other mounts of the container at these paths stay.
            for (file, target) in files.iter().filter(|(_, target)| statfs(target).err() == Some(Errno::NOTCONN)) {
                let _ = unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
                move_mount(file, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
            }
            std::process::exit(0)
        });
    }
    child.status().map(drop)
}
