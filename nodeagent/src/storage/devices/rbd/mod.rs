//! The engine of the kind rbd: one image for each volume in a pool of Ceph, mapped by the kernel.
//!
//! Beside each image lies a register of its holders, whose rules are in [`decide::holders`]. Every mapping is a client of
//! its own, so a blocklist entry hits that one mapping, and is never taken back.

mod librados;
mod probe;
pub mod session;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use cluster::{ClusterId, Name, Storage, VolumeAccess, VolumeId};
use decide::holders::{self, Register};
use proto::wire::AreaFound;

use self::session::{Request, Session};
use super::{Engine, Opened, find, load, run};
use crate::host::error::Step as _;
use crate::host::progress::Progress;
use crate::storage::driver::Health;
use crate::storage::error::{Result, StorageError};

const PACKAGE: &str = "ceph-common";
/// Time limit of a program. Without one they wait for ever for a Ceph that does not answer.
const WITHIN: Duration = Duration::from_secs(120);
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);
const REMOVED_WITHIN: Duration = Duration::from_secs(30 * 60);
/// Five years, in seconds. A blocklist entry must outlive every write that its client may still send.
const FOR_GOOD: f64 = 157_784_760.0;
/// Images of one storage that are taken at the same time, for each processor. `rbd` is a large program: a hundred of them
/// at once would take gigabytes, and all end late or by their time limit.
const TAKEN_AT_ONCE: usize = 3;
const DEVICES: &str = "/sys/bus/rbd/devices";

/// The state of one storage that outlasts a call.
#[derive(Default)]
struct Known {
    session: Option<Arc<Session>>,
    answers: probe::Answers,
}

/// Keyed by the name of the storage, and by its configuration, user and pool.
static KNOWN: Mutex<BTreeMap<(Name, [String; 3]), Known>> = Mutex::new(BTreeMap::new());

/// The number of images of each storage that are being taken.
static TAKING: Mutex<BTreeMap<Name, usize>> = Mutex::new(BTreeMap::new());
static TAKEN: Condvar = Condvar::new();

/// Counts in [`TAKING`] until it is dropped.
struct Taking<'a>(&'a Name);

impl Taking<'_> {
    /// Waits until fewer than `limit` images of the storage are being taken.
    fn begin(storage: &Name, limit: usize) -> Taking<'_> {
        let is_full = |taking: &mut BTreeMap<Name, usize>| taking.get(storage).is_some_and(|count| *count >= limit);
        let taking = TAKEN.wait_while(TAKING.lock().unwrap_or_else(PoisonError::into_inner), is_full);
        *taking.unwrap_or_else(PoisonError::into_inner).entry(storage.clone()).or_default() += 1;
        Taking(storage)
    }
}

impl Drop for Taking<'_> {
    fn drop(&mut self) {
        TAKING.lock().unwrap_or_else(PoisonError::into_inner).entry(self.0.clone()).and_modify(|count| *count -= 1);
        TAKEN.notify_all();
    }
}

#[derive(Clone)]
pub struct Rbd {
    pub cluster: ClusterId,
    pub run_dir: PathBuf,
    pub storage: Name,
    pub mark: String,
    pub pool: String,
    pub user: String,
    pub config: String,
}

fn says(error: &StorageError, words: &str) -> bool {
    matches!(error, StorageError::Tool { output, .. } if output.contains(words))
}

fn is_missing(error: &StorageError) -> bool {
    says(error, "No such file or directory") && !says(error, "error opening pool")
}

/// Reads a file of a mapping in /sys.
fn setting(device: &Path, name: &str) -> Result<String> {
    let number = device.to_string_lossy().trim_start_matches("/dev/rbd").to_owned();
    Ok(fs::read_to_string(Path::new(DEVICES).join(number).join(name))?.trim().to_owned())
}

/// Returns every mapped device with the name of its image.
fn mappings() -> impl Iterator<Item = (PathBuf, String)> {
    let numbers = fs::read_dir(DEVICES).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let devices = numbers.map(|number| PathBuf::from(format!("/dev/rbd{}", number.to_string_lossy())));
    devices.filter_map(|device| Some((device.clone(), setting(&device, "name").ok()?)))
}

fn unmap(device: &Path) -> Result<()> {
    run("rbd", PACKAGE, &["device", "unmap", "--options", "noudev", &device.to_string_lossy()], WITHIN).map(drop)
}

impl Rbd {
    /// Ends the sessions of storages that were removed, and unmaps their probes and those of older versions. Does not block.
    pub fn end_probes(cluster: ClusterId, storages: Vec<Name>) {
        let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        known
            .extract_if(.., |(name, _), _| !storages.contains(name))
            .for_each(|it| drop(std::thread::spawn(|| drop(it))));
        drop(known);
        let prefix = format!("quorate-{cluster}-probe-");
        let is_unused = |name: &str| {
            name.strip_prefix(&prefix)
                .is_some_and(|name| storages.iter().all(|it| Some(it.as_str()) != name.strip_prefix("all-")))
        };
        for (device, _) in mappings().filter(|(_, name)| is_unused(name)) {
            std::thread::spawn(move || unmap(&device));
        }
    }

    fn image(&self, volume: VolumeId) -> String {
        format!("quorate-{}-{}", self.cluster, volume.0)
    }

    fn call(&self, program: &'static str, arguments: &[&str], limit: Duration) -> Result<String> {
        let arguments = [&["--conf", &self.config, "--id", &self.user, "--pool", &self.pool], arguments].concat();
        run(program, PACKAGE, &arguments, limit).map_err(|error| self.explained(error))
    }

    fn key_refused(&self) -> StorageError {
        // Ceph names a cluster, and so its keyrings, after its configuration file.
        let file = self.config.rsplit('/').next().unwrap_or_default();
        let ceph = file.strip_suffix(".conf").unwrap_or("ceph").to_owned();
        StorageError::CephKey { ceph, user: self.user.clone(), pool: self.pool.clone() }
    }

    fn explained(&self, error: StorageError) -> StorageError {
        match error {
            _ if ["keyring", "Permission denied", "Operation not permitted", "access denied"]
                .iter()
                .any(|words| says(&error, words)) =>
            {
                self.key_refused()
            }
            _ if says(&error, "error opening pool") => StorageError::CephPool(self.pool.clone()),
            error => error,
        }
    }

    fn map(&self, image: &str, more: &[&str], limit: Duration) -> Result<PathBuf> {
        let map =
            |options| self.call("rbd", &[&["device", "map", "--options", options], more, &[image]].concat(), limit);
        let mapped = match map("noshare,noudev") {
            // The kernel speaks the first version of Ceph's protocol unless it is told otherwise.
            Err(error) if says(&error, "ms_mode") => map("noshare,noudev,ms_mode=prefer-crc"),
            mapped => mapped,
        };
        Ok(mapped?.trim().into())
    }

    /// Returns the devices of an image of this pool.
    fn devices_of(&self, image: &str) -> Vec<PathBuf> {
        let is_own = |device: &PathBuf| setting(device, "pool").is_ok_and(|pool| pool == self.pool);
        mappings().filter(|(_, name)| name == image).map(|(device, _)| device).filter(is_own).collect()
    }

    /// Tries the right that only a failover needs, on an address that no client has.
    fn may_blocklist(&self) -> Result<()> {
        self.blocklist("127.0.0.1:0/1", 1.0, ANSWERS_WITHIN)
    }

    fn blocklist(&self, address: &str, seconds: f64, limit: Duration) -> Result<()> {
        let command =
            serde_json::json!({"prefix": "osd blocklist", "blocklistop": "add", "addr": address, "expire": seconds});
        self.ask(&Request::Command(command), limit).map(drop)
    }

    /// The cluster decides who writes, so the image has no lock of its own.
    fn create(&self, image: &str, bytes: u64, limit: Duration) -> Result<()> {
        let size = format!("{}M", bytes >> 20);
        match self.call("rbd", &["create", "--image-feature", "layering", "--size", &size, image], limit) {
            Err(error) if !says(&error, "exists") => Err(error),
            _ => Ok(()),
        }
    }

    fn holders(&self, volume: VolumeId) -> Holders<'_> {
        Holders { rbd: self, image: self.image(volume), bytes: 0, access: VolumeAccess::Open }
    }

    /// Errs if the device is in another pool, or in another Ceph, than the cluster knows. Returns the mark.
    fn mark_of(&self, device: &Path) -> Result<String> {
        let mark = format!("{}-{}", setting(device, "cluster_fsid")?.replace('-', ""), setting(device, "pool_id")?);
        let mark = format!("{:032x}", cluster::model::digest::of(&mark));
        if self.mark.is_empty() || self.mark == mark { Ok(mark) } else { Err(StorageError::OtherPool) }
    }

    fn known<T>(&self, with: impl FnOnce(&mut Known) -> T) -> T {
        let key = (self.storage.clone(), [&self.config, &self.user, &self.pool].map(String::clone));
        with(KNOWN.lock().unwrap_or_else(PoisonError::into_inner).entry(key).or_default())
    }

    fn session(&self) -> Result<Arc<Session>> {
        self.known(|known| {
            let start = || Session::start(&self.run_dir, [&self.config, &self.user, &self.pool]).map(Arc::new);
            let session =
                known.session.take().filter(|it| !it.has_ended()).map_or_else(start, Ok).step("start its client")?;
            Ok(Arc::clone(known.session.insert(session)))
        })
    }

    /// A session keeps the rights with which it began, so a refusal counts only if a new session gets it too.
    fn ask(&self, request: &Request, limit: Duration) -> Result<String> {
        match self.ask_once(request, limit) {
            Err(StorageError::CephKey { .. }) => self.ask_once(request, limit),
            answer => answer,
        }
    }

    /// Errs if the pool's trash has `image`. A pool can be set to keep removed images there, whatever its clients ask.
    fn check_trash(&self, image: &str) -> Result<()> {
        let listed = self.call("rbd", &["trash", "list"], ANSWERS_WITHIN)?;
        match listed.lines().filter_map(|line| line.split_once(' ')).find(|(_, name)| name.trim() == image) {
            Some((id, _)) => Err(StorageError::InTrash { pool: self.pool.clone(), id: id.to_owned() }),
            None => Ok(()),
        }
    }

    /// After an error the next request gets a new session, which reads the key and the configuration again.
    fn ask_once(&self, request: &Request, limit: Duration) -> Result<String> {
        let session = self.session()?;
        session.ask(request, limit).map_err(|error| {
            self.known(|known| known.session.take_if(|it| Arc::ptr_eq(it, &session)));
            self.explained(StorageError::Tool { tool: "Ceph", output: error.to_string() })
        })
    }
}

/// The register of one image.
struct Holders<'a> {
    rbd: &'a Rbd,
    image: String,
    /// The size of the image, if it has to be made.
    bytes: u64,
    access: VolumeAccess,
}

impl Holders<'_> {
    fn object(&self) -> String {
        format!("{}.holders", self.image)
    }

    fn set_key(&self, key: &str, is_there: bool, limit: Duration) -> Result<()> {
        self.rbd.ask(&Request::SetKey { object: self.object(), key: key.to_owned(), is_there }, limit).map(drop)
    }
}

impl Register for Holders<'_> {
    type Error = StorageError;
    type Device = PathBuf;

    fn add(&self, key: &str) -> Result<()> {
        self.set_key(key, true, WITHIN)
    }

    fn keys(&self) -> Result<Vec<String>> {
        Ok(self.rbd.ask(&Request::Keys(self.object()), WITHIN)?.lines().map(str::to_owned).collect())
    }

    fn blocklist(&self, address: &str) -> Result<()> {
        self.rbd.blocklist(address, FOR_GOOD, WITHIN)
    }

    fn create(&self) -> Result<()> {
        // The register of a used volume may be lost with its image.
        if self.access.may_create() { self.rbd.create(&self.image, self.bytes, WITHIN) } else { Ok(()) }
    }

    fn map(&self) -> Result<(PathBuf, String)> {
        let map = || self.rbd.map(&self.image, &[], WITHIN);
        // The register knows of an image, but its files are given up.
        let is_given_up = |error: &StorageError| is_missing(error) && self.access == VolumeAccess::Seed;
        let mapped =
            map().or_else(|error| if is_given_up(&error) { self.create().and_then(|()| map()) } else { Err(error) });
        let device = mapped.map_err(|error| match error {
            _ if is_missing(&error) => StorageError::VolumeMissing(format!("image {}/{}", self.rbd.pool, self.image)),
            error => error,
        })?;
        let address = self.rbd.mark_of(&device).and_then(|_| setting(&device, "client_addr"));
        address.inspect_err(|_| self.unmap(&device)).map(|address| (device, address))
    }

    fn unmap(&self, device: &PathBuf) {
        // It was never mounted, so it writes nothing.
        let _ = unmap(device);
    }

    fn forget(&self, keys: Vec<String>) {
        let (rbd, image) = (self.rbd.clone(), self.image.clone());
        // The start of the container comes first. The next holder removes what is left.
        std::thread::spawn(move || {
            std::thread::sleep(ANSWERS_WITHIN);
            let holders = Holders { rbd: &rbd, image, bytes: 0, access: VolumeAccess::Open };
            keys.iter().try_for_each(|key| holders.set_key(key, false, WITHIN))
        });
    }
}

impl Engine for Rbd {
    fn check(&self) -> Result<()> {
        ["rbd", "rados"].into_iter().try_for_each(|program| find(program, PACKAGE).map(drop))?;
        load("rbd")?;
        if Path::new(&self.config).exists() { Ok(()) } else { Err(StorageError::CephConfig(self.config.clone())) }
    }

    fn try_out(&self) -> Result<()> {
        self.check()?;
        self.check_replicated()?;
        self.may_blocklist()
    }

    fn probe(&self, _storage: &Storage, health: &mut Health) -> Result<()> {
        self.probe_pool(health)
    }

    fn open(
        &self,
        volume: VolumeId,
        turn: u64,
        bytes: u64,
        access: VolumeAccess,
        progress: &Progress,
    ) -> Result<Opened> {
        progress.waits_for("Ceph, which blocklists the earlier holders of its image");
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let _taking = Taking::begin(&self.storage, TAKEN_AT_ONCE * processors);
        let holders = Holders { bytes, access, ..self.holders(volume) };
        // An agent may have ended between a mapping and its note.
        self.devices_of(&holders.image).iter().filter(|device| is_writable(device)).for_each(|it| drop(unmap(it)));
        let device = holders::take(&holders, turn)?.ok_or(StorageError::TakenMeanwhile)?;
        Ok(Opened { device, turn, ..Opened::default() })
    }

    fn renew(&self, volume: VolumeId, opened: &mut Opened, turn: u64) -> Result<bool> {
        let is_kept =
            holders::pass_on(&self.holders(volume), &setting(&opened.device, "client_addr")?, opened.turn, turn)?;
        opened.turn = if is_kept { turn } else { opened.turn };
        Ok(is_kept)
    }

    fn open_read_only(&self, volume: VolumeId) -> Result<(Opened, Option<File>)> {
        Ok((Opened { device: self.map(&self.image(volume), &["--read-only"], WITHIN)?, ..Opened::default() }, None))
    }

    /// The kernel follows by itself.
    fn grow(&self, volume: VolumeId, bytes: u64) -> Result<()> {
        match self.call(
            "rbd",
            &["resize", "--no-progress", "--size", &format!("{}M", bytes >> 20), &self.image(volume)],
            WITHIN,
        ) {
            Err(error) if !says(&error, "original size") && !says(&error, "shrinking") => Err(error),
            _ => Ok(()),
        }
    }

    fn close(&self, volume: VolumeId, opened: &Opened) -> Result<()> {
        let holders = self.holders(volume);
        if !self.devices_of(&holders.image).contains(&opened.device) {
            return Ok(());
        }
        let address = setting(&opened.device, "client_addr")?;
        unmap(&opened.device)?;
        if opened.turn != 0 {
            // If this fails, the next holder blocklists an address that nobody has.
            let _ = holders.set_key(&holders::key_of(opened.turn, &address), false, ANSWERS_WITHIN / 4);
        }
        Ok(())
    }

    fn list(&self) -> Result<BTreeMap<u64, AreaFound>> {
        let (prefix, names) = (format!("quorate-{}-", self.cluster), self.call("rbd", &["list"], ANSWERS_WITHIN)?);
        let numbers = names.lines().filter_map(|name| name.strip_prefix(&prefix)?.parse().ok());
        Ok(numbers.map(|container| (container, AreaFound { container, ..AreaFound::default() })).collect())
    }

    /// Ceph refuses while a node has the image mapped. `rbd remove` passes a full pool by itself.
    fn remove(&self, volume: VolumeId) -> Result<()> {
        let holders = self.holders(volume);
        let gone = |removed: Result<String>| {
            removed.map(drop).or_else(|error| if is_missing(&error) { Ok(()) } else { Err(error) })
        };
        let removed = self.call("rbd", &["remove", "--no-progress", &holders.image], REMOVED_WITHIN);
        let was_there = removed.is_ok();
        gone(removed).step(format_args!("remove image {}/{}", self.pool, holders.image))?;
        gone(self.call("rados", &["rm", "--force-full", &holders.object()], WITHIN))?;
        if was_there { self.check_trash(&holders.image) } else { Ok(()) }
    }
}

fn is_writable(device: &Path) -> bool {
    fs::read_to_string(crate::storage::block::loop_device::settings(device).join("ro")).is_ok_and(|it| it.trim() == "0")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    #[test]
    fn advice_names_the_keyring_that_ceph_reads() {
        for (config, ceph) in [("/etc/ceph/ceph.conf", "ceph"), ("/srv/site-2.conf", "site-2"), ("/a.conf/b", "ceph")] {
            let [mark, pool, user, config] = ["", "containers", "quorate", config].map(str::to_owned);
            let (cluster, run_dir, storage) = (ClusterId(1), PathBuf::new(), Name::new("own").unwrap());
            let advice = Rbd { cluster, run_dir, storage, mark, pool, user, config }.key_refused().to_string();
            assert!(advice.contains(&format!(" /etc/ceph/{ceph}.client.quorate.keyring. ")), "{advice}");
        }
    }

    #[test]
    fn few_images_are_taken_at_once_and_a_ceph_that_hangs_holds_up_no_other() {
        let [hanging, sound] = ["hanging", "sound"].map(|name| Name::new(name).unwrap());
        let _hang = [Taking::begin(&hanging, 2), Taking::begin(&hanging, 2)];
        let (now, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let take = || {
            let _taking = Taking::begin(&sound, 2);
            most.fetch_max(now.fetch_add(1, SeqCst) + 1, SeqCst);
            std::thread::yield_now();
            now.fetch_sub(1, SeqCst);
        };
        std::thread::scope(|scope| (0..8).for_each(|_| drop(scope.spawn(|| (0..100).for_each(|_| take())))));
        assert!((1..=2).contains(&most.into_inner()));
    }
}
