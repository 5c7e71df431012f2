//! Makes `free`, `top` and `uptime` show the numbers of a system instead of those of its node, with lxcfs.
//! Each system has an lxcfs of its own, in the control group that ends with the container. So it outlives agents, never
//! outlives a kill, and harms no other container if it fails. The service of its package is not used.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::drivers::runtime_check;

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

/// Starts lxcfs at `folder` and adds its files to the bundle `config`. Does nothing on a node without lxcfs.
pub(super) fn serve(folder: &Path, config: &Path) -> Result<()> {
    let Some(program) = runtime_check::find_program("lxcfs", &std::env::var("PATH").unwrap_or_default()) else {
        return Ok(());
    };
    let log = config.with_file_name("lxcfs.log");
    let said = File::create(&log).context("make the log of lxcfs")?;
    let mut lxcfs = Command::new(program);
    lxcfs.args(["-f", "--enable-loadavg", "--enable-cfs", "-p"]).arg(config.with_file_name("lxcfs.pid")).arg(folder);
    lxcfs.current_dir("/").stdin(Stdio::null()).stdout(said.try_clone()?).stderr(said);
    let mut lxcfs = lxcfs.spawn().context("start lxcfs")?;
    let until = Instant::now() + MOUNTS_WITHIN;
    while !rustix::fs::statfs(folder).is_ok_and(|found| found.f_type == FUSE) {
        if lxcfs.try_wait()?.is_some() || Instant::now() >= until {
            let _ = lxcfs.kill();
            bail!("lxcfs has mounted nothing; see {}", log.display());
        }
        std::thread::sleep(LOOK_AGAIN);
    }
    let mut bundle: Value = serde_json::from_slice(&fs::read(config)?)?;
    let mounts = bundle["mounts"].as_array_mut().context("the bundle has no mounts")?;
    // A kernel may lack one of these files, and so may an older lxcfs.
    for file in FILES.iter().filter(|file| folder.join(file).exists() && Path::new("/").join(file).exists()) {
        let (target, source) = (format!("/{file}"), folder.join(file));
        mounts.push(json!({ "destination": target, "type": "bind", "source": source, "options": ["bind"] }));
    }
    Ok(fs::write(config, serde_json::to_vec_pretty(&bundle)?)?)
}
