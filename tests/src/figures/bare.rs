//! Migrates a container by hand with runc and CRIU, from a bundle that a node has made, for comparison with the cluster.
//! Everything happens on a thread with a mount namespace of its own, which ends with it.

use std::fs;
use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use guard::cgroup::Hierarchy;
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};
use rustix::thread::UnshareFlags;
use serde_json::{Value, json};

use super::Sample;

pub struct Bare {
    dir: PathBuf,
    bundle: Value,
}

/// Returns the first bundle of a node of the playground in `dir`.
pub fn bundle_beneath(dir: &Path) -> Result<Option<Value>> {
    for machine in fs::read_dir(dir)?.flatten() {
        let bundles = machine.path().join("agent/run/bundles");
        for bundle in fs::read_dir(bundles).into_iter().flatten().flatten() {
            if let Ok(text) = fs::read(bundle.path().join("config.json")) {
                return Ok(Some(serde_json::from_slice(&text).context("read a bundle")?));
            }
        }
    }
    Ok(None)
}

impl Bare {
    pub fn new(dir: PathBuf, bundle: &Value) -> Result<Bare> {
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("file"), "")?;
        // Nothing reaches these containers, so CRIU needs no iptables to hold packets back.
        fs::write(dir.join("criu.conf"), "network-lock skip\n")?;
        Ok(Bare { dir, bundle: bundle.clone() })
    }

    /// Saves and restores one `quoratectl dev counter` `times` times, and returns the pauses.
    pub fn moved(mut self, times: usize) -> Result<Sample> {
        // It gets an empty network namespace.
        let namespaces = self.bundle["linux"]["namespaces"].as_array_mut().into_iter().flatten();
        namespaces.filter_map(Value::as_object_mut).for_each(|namespace| drop(namespace.remove("path")));
        self.apart(|| {
            let (id, place) = self.place();
            self.start()?;
            let pauses = (0..times).try_fold(Sample::default(), |mut pauses, _| {
                crate::processes::until_so("it has filled its memory", || place.join("area/count").exists());
                pauses.add(self.move_once(&id, &place)?);
                anyhow::Ok(pauses)
            });
            self.end().and(pauses)
        })
    }

    fn move_once(&self, id: &str, place: &Path) -> Result<Duration> {
        // In the same place as the images of the nodes.
        let images = std::env::var_os("QUORATE_AGENT_MOVES_DIR").map_or_else(|| self.dir.clone(), PathBuf::from);
        let [saved, arrived] = ["saved", "arrived"].map(|name| images.join(name));
        fs::create_dir_all(&arrived)?;
        let [from, to, bundle] = [&saved, &arrived, place].map(|path| path.display().to_string());
        let began = Instant::now();
        self.order(&["pause", id])?;
        self.order(&["checkpoint", "--tcp-established", "--file-locks", "--image-path", &from, id])?;
        copy_over_tcp(&saved, &arrived)?;
        // A paused container dies only when it is thawed.
        let _ = self.order(&["delete", "--force", id]);
        self.order(&[
            "restore",
            "--detach",
            "--tcp-established",
            "--file-locks",
            "--image-path",
            &to,
            "--bundle",
            &bundle,
            id,
        ])?;
        let pause = began.elapsed();
        [saved, arrived].iter().try_for_each(fs::remove_dir_all)?;
        Ok(pause)
    }

    fn apart<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let work = || {
            // SAFETY: no other thread shares what this one leaves.
            unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }.context("make a mount namespace")?;
            rustix::mount::mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
            // Nodes do the same for runtimes that refuse a host with both kinds of cgroups.
            if let Some(hierarchy) = Hierarchy::find().filter(|found| found.hybrid) {
                rustix::mount::unmount(&hierarchy.mount, UnmountFlags::DETACH)?;
            }
            work()
        };
        std::thread::scope(|scope| scope.spawn(work).join().expect("no panic"))
    }

    fn start(&self) -> Result<()> {
        let (id, place) = self.place();
        let folders = ["rootfs", "area", "upper", "work"].map(|name| place.join(name));
        folders.iter().try_for_each(fs::create_dir_all)?;
        let [root, area, upper, work] = folders;
        let options = format!("lowerdir=/,upperdir={},workdir={}", upper.display(), work.display());
        let options = std::ffi::CString::new(options)?;
        rustix::mount::mount("overlay", &root, "overlay", MountFlags::empty(), options.as_c_str())?;
        let mut bundle = self.bundle.clone();
        bundle["root"]["path"] = json!(root);
        bundle["linux"]["cgroupsPath"] = json!(format!("/quorate-figures/{id}"));
        for mount in bundle["mounts"].as_array_mut().into_iter().flatten().filter(|mount| mount["type"] == "bind") {
            mount["source"] = if mount["destination"] == "/data" { json!(area) } else { json!(self.dir.join("file")) };
        }
        fs::write(place.join("config.json"), serde_json::to_vec(&bundle)?)?;
        self.order(&["run", "--detach", "--bundle", &place.display().to_string(), &id])
    }

    fn end(&self) -> Result<()> {
        let (id, place) = self.place();
        let ended = self.order(&["delete", "--force", &id]);
        rustix::mount::unmount(place.join("rootfs"), UnmountFlags::DETACH)?;
        fs::remove_dir_all(&place)?;
        ended
    }

    fn place(&self) -> (String, PathBuf) {
        let id = format!("bare-{}", std::process::id());
        (id.clone(), self.dir.join(id))
    }

    fn order(&self, words: &[&str]) -> Result<()> {
        let log = self.dir.join("runtime.log");
        let mut command = Command::new("runc");
        command.arg("--root").arg(self.dir.join("state")).arg("--log").arg(&log).args(words);
        command.env("CRIU_CONFIG_FILE", self.dir.join("criu.conf"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let status = command.status().context("start runc")?;
        ensure!(status.success(), "runc {words:?} ended with {status}: see {}", log.display());
        Ok(())
    }
}

/// Copies the files of a folder through one connection on the loopback, without encryption.
fn copy_over_tcp(from: &Path, to: &Path) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (mut sending, (receiving, _)) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?);
    let sized =
        |entry: io::Result<fs::DirEntry>| entry.and_then(|entry| Ok((entry.file_name(), entry.metadata()?.len())));
    let files = fs::read_dir(from)?.map(sized).collect::<io::Result<Vec<_>>>()?;
    std::thread::scope(|scope| {
        let files = &files;
        scope.spawn(move || {
            files
                .iter()
                .try_for_each(|(name, _)| io::copy(&mut fs::File::open(from.join(name))?, &mut sending).map(drop))
        });
        for (name, bytes) in files {
            let copied = io::copy(&mut (&receiving).take(*bytes), &mut fs::File::create(to.join(name))?)?;
            ensure!(copied == *bytes, "{} was cut short", name.display());
        }
        Ok(())
    })
}
