//! Reads the state of DRBD 8.4, and carries out one [`Action`] on one copy with the programs of drbd-utils.
//!
//! A copy is two sparse files behind loop devices: the data, and DRBD's metadata. Its resource is in no configuration of the
//! machine, so the programs and services of an operator leave it alone, and the other way round.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::agent::MirrorOrder;
use cluster::{Extent, StorageSettings, VolumeId};
use decide::mirror::{Action, Content, Device, Disk, Link};
use rustix::fs::{FallocateFlags, IFlags, OFlags, fallocate, fcntl_setfl, ioctl_getflags, ioctl_setflags};
use rustix::io::Errno;

use super::super::{find, load, run};
use super::{durability, metadata};
use super::{orphans, stamps};
use crate::host::error::Step as _;
use crate::host::files::{make_folder, missing_is_fine};
use crate::storage::block::ext4::BLOCK_BYTES;
use crate::storage::block::loop_device;
use crate::storage::error::{Result, StorageError};

const PACKAGE: &str = "drbd-utils";
const STATE: &str = "/proc/drbd";
/// File in the directory of a copy with the path and the inode of the data that is attached.
const ATTACHED: &str = "attached";
const CONFIG: &str = "drbd.conf";
/// drbdadm takes this for the local host, whatever its name is when the kernel calls a handler. Source:
/// `set_me_in_resource` in drbdadm_parser.c.
const THIS_HOST: &str = "_this_host";
const WITHIN: Duration = Duration::from_secs(120);
const PROBE_WITHIN: Duration = Duration::from_secs(2);
/// Time for a request that DRBD has let pass to show up at its loop device.
const IDLE_LOOK: Duration = Duration::from_secs(1);
/// Room for the bitmap of the largest volume, and for the activity log.
const METADATA_BYTES: u64 = 257 << 20;
/// A link counts as broken after a second without a packet and half a second without an answer to a ping.
const NETWORK: &str =
    "--protocol=C --ping-int=1 --ping-timeout=5 --connect-int=1 --cram-hmac-alg=sha256 --verify-alg=crc32c";
/// A peer whose disk has not taken a write for 10 s is dropped. The buffers allow a sync of 700 MiB/s.
const LIMITS: &str = "--timeout=25 --ko-count=4 --max-buffers=36864";
/// Writes freeze when the link breaks. A sync keeps so little in flight that it delays no heartbeat on the same link.
const DISK: &str = "fencing resource-and-stonith; on-io-error detach; al-extents 6433; discard-zeroes-if-aligned yes; \
                    c-fill-target 2M;";
/// A sync leaves holes of this size as they are.
const HOLE_BYTES: u32 = 256 << 10;

/// Errs with what to install.
pub fn check() -> Result<()> {
    ["drbdadm", "drbdsetup", "drbdmeta"].into_iter().try_for_each(|program| find(program, PACKAGE).map(drop))?;
    load("drbd")?;
    let version = fs::read_to_string("/sys/module/drbd/version").unwrap_or_default();
    if version.starts_with("8.4.") { Ok(()) } else { Err(StorageError::DrbdVersion(version.trim().to_owned())) }
}

/// Takes the host name out of the configuration that an agent before 0.6.0 has written into the `directory` of a copy.
pub fn forget_host_name(directory: &Path) -> io::Result<()> {
    let text = fs::read_to_string(directory.join(CONFIG))?;
    let host = text.split_once("\n  on \"").and_then(|(_, rest)| rest.split_once("\" {")).map(|(host, _)| host);
    let Some(host) = host.filter(|host| *host != THIS_HOST) else { return Ok(()) };
    let text = text.replacen(&format!("on \"{host}\""), &format!("on \"{THIS_HOST}\""), 1);
    crate::host::durable::replace(&directory.join(CONFIG), text.as_bytes())
}

pub fn device_of(minor: u32) -> PathBuf {
    format!("/dev/drbd{minor}").into()
}

/// Returns the state of all devices of this machine, for [`parse`].
pub fn state() -> io::Result<String> {
    let mut text = String::with_capacity(16 << 10);
    missing_is_fine(File::open(STATE).and_then(|mut file| file.read_to_string(&mut text)).map(drop)).map(|()| text)
}

/// Whether a device of that state is connected, or may connect by itself.
pub fn has_links(state: &str) -> bool {
    state.split(" cs:").skip(1).any(|rest| !rest.starts_with("StandAlone"))
}

/// Whether two states differ in more than their counters.
pub fn differ(one: &str, other: &str) -> bool {
    let is_header = |line: &&str| !line.starts_with("    ") && !line.starts_with('\t');
    one != other && one.lines().filter(is_header).ne(other.lines().filter(is_header))
}

/// Returns the devices by their number, without their sizes.
/// Source: `drbd_seq_show` in drbd_proc.c.
pub fn parse(text: &str) -> BTreeMap<u32, Device> {
    let mut devices: Vec<(u32, Device)> = Vec::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let field = |name: &str| words.iter().find_map(|word| word.strip_prefix(name));
        if let Some((_, percent)) = line.strip_prefix('\t').and_then(|line| line.split_once("sync'ed:")) {
            let percent = percent.split('.').next().and_then(|whole| whole.trim().parse().ok());
            devices.last_mut().into_iter().for_each(|(_, device)| device.percent = percent.unwrap_or(0));
        }
        if let Some((_, device)) = devices.last_mut() {
            let time = line.trim_start().strip_prefix("finish: ").and_then(|rest| rest.split(' ').next());
            let seconds = |time: &str| {
                time.split(':').try_fold(0_u32, |sum, part| sum.checked_mul(60)?.checked_add(part.parse().ok()?))
            };
            device.seconds_left = time.and_then(seconds).unwrap_or(device.seconds_left);
            device.out_of_sync =
                field("oos:").and_then(|kib| kib.parse::<u64>().ok()).map_or(device.out_of_sync, |kib| kib << 10);
        }
        // After a flush that has failed, DRBD calls the disk up to date and never flushes it again (`drbd_flush`).
        if field("wo:").is_some_and(|ordering| ordering != "f") {
            devices.last_mut().filter(|(_, it)| !it.is_primary).into_iter().for_each(|(_, it)| it.disk = Disk::Missing);
        }
        let minor = words.first().and_then(|minor| minor.strip_suffix(':')?.parse().ok());
        let Some((minor, link)) = minor.zip(field("cs:")) else { continue };
        let pair = |name| field(name).and_then(|both| both.split_once('/')).unwrap_or(("Diskless", "DUnknown"));
        let ((role, peer_role), (disk, peer_disk)) = (pair("ro:"), pair("ds:"));
        let link = match link {
            "StandAlone" | "Unconfigured" => Link::StandAlone,
            "Connected" | "VerifyS" | "VerifyT" => Link::Connected,
            _ if ["Sync", "WFBitMap", "Ahead", "Behind"].iter().any(|word| link.contains(word)) => Link::Syncing,
            _ => Link::Listening,
        };
        let flags = field("ro:").and(words.last().copied()).unwrap_or_default();
        let (is_frozen, is_sync_paused, is_verifying) =
            (flags.starts_with('s'), flags.contains('u'), field("cs:Verify").is_some());
        let (is_primary, is_peer_primary, disk, peer_disk) =
            (role == "Primary", peer_role == "Primary", of(disk), of(peer_disk));
        devices.push((
            minor,
            Device {
                link,
                is_primary,
                is_peer_primary,
                is_frozen,
                disk,
                peer_disk,
                is_sync_paused,
                is_verifying,
                ..Device::default()
            },
        ));
    }
    devices.into_iter().collect()
}

/// Whether the state shows that no request of that device is at its disk, or waits for it.
fn is_disk_unused(state: &str, minor: u32) -> bool {
    let header = format!("{minor}: cs:");
    let counters = state.lines().skip_while(|line| !line.trim_start().starts_with(&header)).nth(1);
    counters.is_some_and(|line| line.split_ascii_whitespace().any(|word| word == "lo:0"))
}

fn of(disk: &str) -> Disk {
    match disk {
        "Diskless" | "Failed" => Disk::Missing,
        "Inconsistent" => Disk::Inconsistent,
        "Outdated" => Disk::Outdated,
        "Consistent" => Disk::Consistent,
        "UpToDate" => Disk::UpToDate,
        _ => Disk::Unknown,
    }
}

/// One copy on this node.
#[derive(Clone, Debug)]
pub struct Resource {
    pub minor: u32,
    pub volume: VolumeId,
    /// The folder with the copies of this cluster, and this resource's own in the run folder.
    pub copies: PathBuf,
    pub directory: PathBuf,
    pub order: MirrorOrder,
    pub address: Option<IpAddr>,
}

/// Returns the folders of all copies of `volume`, or of all volumes, with their volume.
pub fn folders(copies: &Path) -> io::Result<Vec<(VolumeId, PathBuf)>> {
    let entries = match fs::read_dir(copies) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let volume = |entry: &fs::DirEntry| entry.file_name().to_str()?.split('-').next()?.parse().ok().map(VolumeId);
    Ok(entries.iter().filter_map(|entry| Some((volume(entry)?, entry.path()))).collect())
}

/// Removes the files of every copy of `volume`.
pub fn remove(copies: &Path, volume: VolumeId) -> io::Result<()> {
    folders(copies)?.into_iter().filter(|(it, _)| *it == volume).try_for_each(|(_, folder)| fs::remove_dir_all(folder))
}

pub fn data_of(copies: &Path, volume: VolumeId, born: u64) -> PathBuf {
    copies.join(format!("{}-{born}", volume.0)).join("data")
}

/// Errs if the copy of `directory` belongs below `copies`, and its attached file is no longer the one at its path.
pub fn check_attached(directory: &Path, copies: &Path) -> Result<()> {
    let note = fs::read(directory.join(ATTACHED)).unwrap_or_default();
    match serde_json::from_slice::<(PathBuf, (u64, u64))>(&note) {
        Ok((data, inode)) if data.starts_with(copies) && inode_of(&data).ok() != Some(inode) => {
            Err(StorageError::CopyHidden(data))
        }
        _ => Ok(()),
    }
}

fn inode_of(file: &Path) -> io::Result<(u64, u64)> {
    file.metadata().map(|it| (it.dev(), it.ino()))
}

impl Resource {
    fn name(&self) -> String {
        format!("quorate-{}", self.minor)
    }

    fn setup(&self, verb: &str, options: &str) -> Result<()> {
        let minor = self.minor.to_string();
        let arguments: Vec<&str> = [verb, &minor].into_iter().chain(options.split_whitespace()).collect();
        run("drbdsetup", PACKAGE, &arguments, WITHIN).map(drop)
    }

    pub fn data(&self) -> PathBuf {
        data_of(&self.copies, self.volume, self.order.own.as_ref().map_or(0, |own| own.born))
    }

    pub fn metadata(&self) -> PathBuf {
        self.data().with_file_name("metadata")
    }

    pub fn device(&self) -> io::Result<Option<Device>> {
        Ok(parse(&state()?).remove(&self.minor))
    }

    pub fn sync_rate(&self) -> u64 {
        Some(self.order.sync_rate).filter(|rate| *rate != 0).unwrap_or(StorageSettings::SYNC_RATE)
    }

    /// Returns the options for syncs. One yields half of its rate to a container that uses the disk.
    fn sync_options(&self) -> [(&'static str, String); 4] {
        let kib = |part: u64| format!("{}k", (self.sync_rate() / part) >> 10);
        // The flag `S` does not make a new hole durable on Btrfs.
        let hole = if durability::is_btrfs(&self.copies) { 0 } else { HOLE_BYTES };
        [
            ("c-max-rate", kib(1)),
            ("c-min-rate", kib(2)),
            ("resync-rate", kib(16)),
            ("rs-discard-granularity", hole.to_string()),
        ]
    }

    fn tune(&self) -> Result<()> {
        self.setup("disk-options", &self.sync_options().map(|(name, value)| format!("--{name}={value}")).join(" "))?;
        match self.device()? {
            Some(Device { link: Link::StandAlone, .. }) | None => Ok(()),
            Some(_) => self.on_link("net-options", &LIMITS.split(' ').collect::<Vec<_>>()),
        }
    }

    /// Returns [`cluster::Seed::generations`]. Errs unless the bitmap notes every write.
    pub fn generations(&self) -> Result<Vec<u64>> {
        self.device()?.filter(|device| device.link == Link::StandAlone).ok_or(StorageError::Busy)?;
        let output = run("drbdsetup", PACKAGE, &["get-gi", &self.minor.to_string()], WITHIN)?;
        metadata::generations(&output).ok_or(StorageError::Tool { tool: "drbdsetup", output })
    }

    /// Has DRBD begin to compare a part of both copies, and mark the blocks that differ.
    pub fn compare(&self, Extent { start, end }: Extent) -> Result<()> {
        self.setup("verify", &format!("--start={} --stop={}", start / 512, end / 512))
    }

    pub fn carry_out(&self, action: Action) -> Result<()> {
        match action {
            Action::Up { creates } => self.up(creates).inspect_err(|_| drop(self.down())),
            Action::Down => self.down(),
            Action::RemoveDropped => Ok(remove(&self.copies, self.volume).step("remove its files")?),
            Action::Enlarge => {
                self.enlarge()?;
                let device = fs::read_link(self.directory.join("data")).and_then(File::open);
                Ok(device.and_then(|device| loop_device::follow_size(&device)).step("enlarge its loop device")?)
            }
            // The new parts of both files are zeros. DRBD takes that on trust only while it is connected.
            Action::Resize { is_connected: true } => self.setup("resize", "--assume-clean"),
            Action::Resize { is_connected: false } => self.setup("resize", "--assume-peer-has-space"),
            Action::WriteThrough => {
                let file = File::open(self.data())?;
                match ioctl_getflags(&file).and_then(|flags| ioctl_setflags(&file, flags | IFlags::SYNC)) {
                    // A file system without the flag raises an alarm of its own.
                    Err(Errno::NOTTY | Errno::OPNOTSUPP) => {}
                    set => set.step("set the flags of its file")?,
                }
                Ok(file.sync_all()?)
            }
            Action::Flush => Ok(File::open(self.data())?.sync_all()?),
            Action::Tune => self.tune(),
            Action::PauseSync(is_on) => self.setup(if is_on { "pause-sync" } else { "resume-sync" }, ""),
            Action::ProbePeer => Ok(TcpStream::connect_timeout(&self.ends()?[1], PROBE_WITHIN).map(drop)?),
            Action::Connect { discards } => self.connect(discards),
            Action::Disconnect | Action::AbortStalledSync => self.on_link("disconnect", &["--force"]),
            // A primary with a fencing policy has its peer outdate itself first (`conn_try_disconnect` in drbd_nl.c).
            Action::OutdatePeer => self.on_link("disconnect", &[]),
            Action::Promote { is_alone } => self.setup("primary", if is_alone { "--force" } else { "" }),
            Action::Demote => self.setup("secondary", ""),
            Action::Resume => self.setup("resume-io", ""),
            Action::FailWrites => self.fail_writes(),
        }
    }

    fn on_link(&self, verb: &str, options: &[&str]) -> Result<()> {
        let ends = fs::read_to_string(self.directory.join("ends"))?;
        let arguments = [verb].into_iter().chain(ends.split(' ')).chain(options.iter().copied());
        run("drbdsetup", PACKAGE, &arguments.collect::<Vec<_>>(), WITHIN).map(drop)
    }

    fn fail_writes(&self) -> Result<()> {
        let disk = || Ok::<_, io::Error>(self.device()?.map_or(Disk::Missing, |device| device.disk));
        let detached = if disk()? == Disk::Missing { Ok(()) } else { self.detach() };
        // With its disk, the device would acknowledge the writes.
        if disk()? == Disk::Missing { self.setup("resume-io", "") } else { detached.and(Err(StorageError::Busy)) }
    }

    /// Detaches the disk of a primary, which DRBD does only by force. That aborts the requests that the disk still has, and
    /// the kernel panics if one of them succeeds later (`drbd_request_endio`). So this errs until the disk has answered
    /// them all. A suspended device sends it no new ones (`drbd_send_and_submit`).
    fn detach(&self) -> Result<()> {
        let check_idle = || if self.is_disk_idle()? { Ok(()) } else { Err(StorageError::DiskBusy) };
        // A change of state would hang with the disk.
        if self.device()?.is_some_and(|device| device.is_frozen) {
            check_idle()?;
        }
        // A freeze alone ends when the peer connects.
        self.setup("suspend-io", "")?;
        check_idle()?;
        self.setup("detach", "--force")
    }

    /// Whether the disk of this suspended device has answered all its requests.
    fn is_disk_idle(&self) -> io::Result<bool> {
        if is_disk_unused(&state()?, self.minor) {
            return Ok(true);
        }
        // DRBD also counts writes that wait for frozen ones, because they overlap or the activity log is full. Those never
        // reach the disk, and end only after the detach. So the loop devices are asked.
        let below = fs::read_dir(loop_device::settings(&device_of(self.minor)).join("slaves"))?;
        let below =
            below.map(|entry| Ok(Path::new("/dev").join(entry?.file_name()))).collect::<io::Result<Vec<_>>>()?;
        let is_idle_later = |_| {
            std::thread::sleep(IDLE_LOOK);
            below.iter().all(|device| loop_device::is_idle(device))
        };
        // A write that was waiting for its flush at the first look has gone on by the second.
        Ok(!below.is_empty() && (0..2).all(is_idle_later))
    }

    fn down(&self) -> Result<()> {
        let _ = fs::remove_file(self.directory.join(ATTACHED));
        run("drbdsetup", PACKAGE, &["down", &self.name()], WITHIN).map(drop)
    }

    fn ends(&self) -> Result<[SocketAddr; 2]> {
        let peer = self.order.peer.as_ref().and_then(|peer| peer.address.parse::<IpAddr>().ok());
        let (own, peer) = self.address.zip(peer).ok_or(StorageError::NoMirrorAddress)?;
        Ok([own, peer].map(|address| SocketAddr::new(address, self.minor as u16)))
    }

    fn connect(&self, discards: bool) -> Result<()> {
        let ends = self.ends()?.map(|end| format!("{}:{end}", if end.is_ipv4() { "ipv4" } else { "ipv6" })).join(" ");
        fs::write(self.directory.join("ends"), &ends)?;
        let (name, secret) = (self.name(), format!("--shared-secret={:032x}", self.order.secret));
        let mut arguments = vec!["connect", &name];
        arguments.extend(
            ends.split(' ').chain(NETWORK.split_whitespace()).chain(LIMITS.split(' ')).chain([secret.as_str()]),
        );
        arguments.extend(discards.then_some("--discard-my-data"));
        run("drbdsetup", PACKAGE, &arguments, WITHIN).map(drop)
    }

    fn enlarge(&self) -> Result<()> {
        let file = File::options().write(true).open(self.data())?;
        if file.metadata()?.len() < self.order.bytes {
            file.set_len(self.order.bytes).and_then(|()| file.sync_all()).step("enlarge its file")?;
        }
        // DRBD must be able to note on a full disk what it has not written. The bitmap has a bit for each block.
        let metadata = File::options().write(true).open(self.metadata())?;
        let _ = fallocate(metadata, FallocateFlags::KEEP_SIZE, 0, self.order.bytes / BLOCK_BYTES / 8 + (1 << 20));
        Ok(())
    }

    fn up(&self, creates: Option<Content>) -> Result<()> {
        check()?;
        // The programs keep their locks there, and do not make it.
        let _ = make_folder(Path::new("/run/lock"), 0o755);
        let data = self.data();
        let disk = stamps::read(&self.copies)?;
        if !disk.may_attach(self.order.own.as_ref().map(|own| own.disk).unwrap_or_default()) {
            return Err(StorageError::NotItsDisk);
        }
        if !data.try_exists().step(format_args!("check {}", data.display()))? {
            if self.order.is_peers_disk(&disk) {
                return Err(StorageError::PeersDisk);
            }
            self.create(creates.ok_or_else(|| StorageError::CopyMissing(data.clone()))?).step("create its files")?;
        }
        let metadata = data.with_file_name("metadata");
        if !metadata.try_exists()? {
            return Err(StorageError::CopyMissing(metadata));
        }
        self.enlarge()?;
        // They last as long as DRBD has them.
        let (_data, data_device) = attach(&data)?;
        let (_metadata, metadata_device) = attach(&metadata)?;
        missing_is_fine(fs::remove_file(self.directory.join("data")))?;
        std::os::unix::fs::symlink(&data_device, self.directory.join("data"))?;
        fs::write(
            self.directory.join(ATTACHED),
            serde_json::to_vec(&(&data, inode_of(&data)?)).map_err(io::Error::from)?,
        )?;
        // The kernel calls drbdadm, which must find the resource. It gets its addresses when it connects. The handler leaves
        // writes frozen: the agent lets them go on, once the log allows that.
        let (name, minor) = (self.name(), self.minor);
        let sync = self.sync_options().map(|(name, value)| format!("{name} {value};")).join(" ");
        let config = format!(
            "global {{ usage-count no; disable-ip-verification; }}\n\
             resource {name} {{\n  device minor {minor}; disk {}; meta-disk {};\n  disk {{ {DISK} {sync} }}\n  \
             handlers {{ fence-peer \"exit 1\"; }}\n  on \"{THIS_HOST}\" {{ address 127.0.0.1:{minor}; }}\n  \
             on quorate-peer {{ address 127.0.0.2:{minor}; }}\n}}\n",
            data_device.display(),
            metadata_device.display(),
        );
        let file = self.directory.join(CONFIG);
        fs::write(&file, config)?;
        let file = file.to_string_lossy();
        let step = |verb| run("drbdadm", PACKAGE, &["--config-file", &file, verb, &name], WITHIN).map(drop);
        ["new-resource", "new-minor", "attach"].into_iter().try_for_each(step).map_err(|error| match error {
            StorageError::Tool { output, .. } if output.contains("No valid meta data") => {
                StorageError::CopyMissing(metadata)
            }
            error => error,
        })
    }

    /// Makes the files, in place of those of earlier copies. They get their name when they are complete.
    fn create(&self, content: Content) -> Result<()> {
        let (folder, own) = (self.data().with_file_name(""), self.order.own.as_ref().map_or(0, |own| own.born));
        for (_, other) in folders(&self.copies)?.into_iter().filter(|(volume, _)| *volume == self.volume) {
            let born = other.to_string_lossy().rsplit('-').next().and_then(|born| born.parse::<u64>().ok());
            // After a recovery the log may not know a later copy, which may have the newest data.
            if born.is_none_or(|born| born <= own) {
                fs::remove_dir_all(other)?;
            }
        }
        let fresh = self.copies.join(format!("{}-new", self.volume.0));
        make_folder(&fresh, 0o700)?;
        // An earlier try may have left a link to adopted data, which a new file must not truncate.
        missing_is_fine(fs::remove_file(fresh.join("data")))?;
        let adopts = self.order.own.as_ref().map(|own| &*own.adopts).filter(|folder| !folder.is_empty());
        if let Some(old) = adopts {
            let data = orphans::top_of(&fresh).join(old).join("data");
            fs::hard_link(&data, fresh.join("data")).step(format_args!("adopt {}", data.display()))?;
            if data.metadata()?.nlink() != 2 {
                fs::remove_file(fresh.join("data"))?;
                return Err(StorageError::OwnCluster(data));
            }
        }
        let files = [("data", self.order.bytes), ("metadata", METADATA_BYTES)];
        for (name, bytes) in files.into_iter().skip(usize::from(adopts.is_some())) {
            let file = File::create(fresh.join(name))?;
            // With checksums, a buffer that changes in flight would leave a block that cannot be read.
            if durability::is_btrfs(&fresh) {
                ioctl_setflags(&file, IFlags::NOCOW)?;
            }
            file.set_len(bytes).and_then(|()| file.sync_all())?;
        }
        let (metadata, device) = attach(&fresh.join("metadata"))?;
        let (minor, device, seed) = (self.minor.to_string(), device.to_string_lossy(), self.directory.join("seed"));
        let meta = |verb: &[&str]| {
            run("drbdmeta", PACKAGE, &[&["--force", &minor, "v08", &device, "flex-external"], verb].concat(), WITHIN)
        };
        meta(&["create-md"])?;
        // Both first copies of a volume get the same generation, so DRBD takes them for equal.
        let generation = (cluster::model::digest::of(&(self.volume, self.minor)) as u64 | 1 << 63) & !1;
        let text = match content {
            Content::Zeros => Some(metadata::of_zeros(generation, self.order.bytes)),
            Content::None => self.order.seed.as_ref().and_then(|seed| metadata::of_seed(seed, self.order.bytes)),
        };
        if let Some(text) = text {
            fs::write(&seed, text)?;
            meta(&["restore-md", &seed.to_string_lossy()])?;
        }
        if let Some(seed) = self.order.seed.as_ref().filter(|_| content == Content::None) {
            metadata::mark(&metadata, &seed.extents, self.order.bytes).step("write its bitmap")?;
        }
        metadata.sync_all()?;
        File::open(&fresh)?.sync_all()?;
        fs::rename(&fresh, folder)?;
        self.copies.ancestors().take(3).try_for_each(|folder| Ok(File::open(folder)?.sync_all()?))
    }
}

/// The page cache would acknowledge writes that fail later, and DRBD goes on after a flush that has failed. Blocks of 4 KiB
/// allow direct I/O on every disk, and are the same on both nodes.
fn attach(path: &Path) -> Result<(File, PathBuf)> {
    let file = File::options().read(true).write(true).open(path).step(format_args!("open {}", path.display()))?;
    // Some file systems have no direct I/O.
    let _ = fcntl_setfl(&file, OFlags::DIRECT);
    Ok(loop_device::with_blocks_of(&file, BLOCK_BYTES as u32).step("create a loop device")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_of_an_older_agent_loses_its_host_name() {
        let directory = tempfile::tempdir().expect("temporary folder");
        let config =
            |host| format!("resource q1 {{\n  on \"{host}\" {{ address 127.0.0.1:1; }}\n  on quorate-peer {{ }}\n}}\n");
        fs::write(directory.path().join(CONFIG), config("pine")).expect("written");
        (0..2).for_each(|_| forget_host_name(directory.path()).expect("changed"));
        assert_eq!(fs::read_to_string(directory.path().join(CONFIG)).expect("read"), config(THIS_HOST));
    }

    #[test]
    fn secondary_that_is_still_frozen_can_prepare_its_sync() {
        let state = |role| format!("1: cs:WFConnection ro:{role}/Unknown ds:UpToDate/DUnknown C s-----");
        assert_eq!(["Secondary", "Primary"].map(|role| parse(&state(role))[&1].allows_tasks()), [true, false]);
    }

    #[test]
    fn disk_is_unused_only_if_its_own_counter_says_so() {
        let state = "version: 8.4.11\n 7: cs:Unconfigured\n\
             17: cs:StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   s-----\n    ns:0 bm:0 lo:0 pe:0 ap:3\n\
             20000: cs:NetworkFailure ro:Primary/Unknown ds:UpToDate/DUnknown C s-----\n    ns:0 bm:0 lo:2 pe:0 ap:2\n";
        assert_eq!([7, 17, 20_000, 20_001].map(|minor| is_disk_unused(state, minor)), [false, true, false, false]);
    }

    #[test]
    fn state_of_the_kernel_is_read() {
        let devices = parse(
            "version: 8.4.11 (api:1/proto:86-101)\n \
             7: cs:Unconfigured\n\
             20000: cs:SyncTarget ro:Secondary/Primary ds:Inconsistent/UpToDate C r-----\n    ns:0 nr:160 oos:249224\n\
             \t[>...................] sync'ed: 17.7% (249224/262144)K\n\tfinish: 0:01:05 speed: 3,812\n\
             20001: cs:WFConnection ro:Primary/Unknown ds:UpToDate/DUnknown C s---d-\n\
             20002: cs:StandAlone ro:Secondary/Unknown ds:Consistent/Outdated   r--u--\n\
             20003: cs:StandAlone ro:Secondary/Unknown ds:UpToDate/DUnknown C r-----\n    ns:0 ep:1 wo:d oos:0\n",
        );
        let plain = Device { peer_disk: Disk::Unknown, ..Device::default() };
        let target = Device {
            link: Link::Syncing,
            is_peer_primary: true,
            disk: Disk::Inconsistent,
            percent: 17,
            seconds_left: 65,
            out_of_sync: 249_224 << 10,
            ..plain
        };
        let frozen = Device { link: Link::Listening, is_primary: true, is_frozen: true, disk: Disk::UpToDate, ..plain };
        let alone = Device { disk: Disk::Consistent, peer_disk: Disk::Outdated, is_sync_paused: true, ..plain };
        let expected = [
            (7, plain),
            (20_000, Device { peer_disk: Disk::UpToDate, ..target }),
            (20_001, frozen),
            (20_002, alone),
            (20_003, plain),
        ];
        assert_eq!(devices, expected.into());
    }
}
