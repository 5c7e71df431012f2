//! Tests a pool by a write through the kernel, as containers do it. All nodes write the same object, so a dead OSD stalls
//! all of them or none, and only a node that has lost Ceph by itself gives up its containers.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::super::run;
use super::session::Request;
use super::{ANSWERS_WITHIN, Rbd, is_missing, mappings, unmap};
use crate::storage::driver::Health;
use crate::storage::error::{Result, StorageError};

const PROBE_BYTES: u64 = 1 << 20;
/// Interval at which Ceph is asked for its room, and whether the pool is full while a write waits.
const ROOM_EVERY: Duration = Duration::from_secs(30);
const FULL_EVERY: Duration = Duration::from_secs(2);
/// After a write that took this long the session is begun anew, because TCP tries a broken connection ever more rarely.
const WAS_AWAY: Duration = Duration::from_secs(10);
/// A write that hangs cannot be killed anyway.
const WRITTEN_WITHIN: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// The type of such a pool. It has no maps of keys, which images and registers need.
const ERASURE_CODED: u64 = 3;

/// The last answers of Ceph about a pool.
#[derive(Default)]
pub struct Answers {
    asked: Option<Instant>,
    bytes_total: u64,
    bytes_free: u64,
    may_blocklist: Option<bool>,
    /// The result of the write that waits for a full pool.
    waiting: Option<Receiver<Result<(String, Duration)>>>,
}

impl Rbd {
    pub(super) fn probe_pool(&self, health: &mut Health) -> Result<()> {
        let written = self.known(|it| it.answers.waiting.take()).unwrap_or_else(|| {
            let (rbd, (done, written)) = (self.clone(), mpsc::channel());
            std::thread::spawn(move || done.send(rbd.write_probe()));
            written
        });
        let (mark, took) = loop {
            match written.recv_timeout(FULL_EVERY) {
                Ok(Err(_)) if self.is_full() => return Err(StorageError::PoolFull),
                Ok(result) => break result?,
                Err(_) if self.is_full() => {
                    self.known(|it| (it.answers.waiting, it.answers.asked) = (Some(written), None));
                    return Err(StorageError::PoolFull);
                }
                Err(_) => {}
            }
        };
        (health.mark, health.latency) = (mark, Some(took));
        let _broken = self.known(|it| it.session.take_if(|_| took > WAS_AWAY));
        self.known(|known| {
            let answers = &mut known.answers;
            if took > WAS_AWAY || answers.asked.is_none_or(|asked| asked.elapsed() >= ROOM_EVERY) {
                let rbd = self.clone();
                answers.asked = Some(Instant::now());
                std::thread::spawn(move || rbd.ask_for_room());
            }
            (health.bytes_total, health.bytes_free) = (answers.bytes_total, answers.bytes_free);
            if answers.may_blocklist == Some(false) { Err(self.key_refused()) } else { Ok(()) }
        })
    }

    /// Returns the mark of the pool, and the time of the write.
    fn write_probe(&self) -> Result<(String, Duration)> {
        let device = self.probe_device()?;
        let write = |device: &Path| {
            let (began, target) = (Instant::now(), format!("of={}", device.display()));
            // A write that hangs must not keep the agent from ending, so it has a process of its own.
            let arguments = ["if=/dev/zero", &target, "bs=4096", "count=1", "oflag=direct", "conv=nocreat"];
            run("dd", "coreutils", &arguments, WRITTEN_WITHIN).map(|_| began.elapsed())
        };
        self.mark_of(&device).and_then(|mark| Ok((mark, write(&device)?))).inspect_err(|_| drop(unmap(&device)))
    }

    fn probe_device(&self) -> Result<PathBuf> {
        let image = format!("quorate-{}-probe-all-{}", self.cluster, self.storage);
        if let Some((device, _)) = mappings().find(|(_, name)| *name == image) {
            return Ok(device);
        }
        // Another node may be in the middle of making it.
        for _ in 0..3 {
            match self.map(&image, &[], ANSWERS_WITHIN) {
                Err(error) if is_missing(&error) => {
                    if let Err(error) = self.create(&image, PROBE_BYTES, ANSWERS_WITHIN) {
                        return self.check_replicated().and(Err(error));
                    }
                }
                mapped => return mapped,
            }
        }
        self.map(&image, &[], ANSWERS_WITHIN)
    }

    /// Returns the pool's entry in the map of the OSDs. A slow answer does not end the session, which may be connecting.
    fn pool_entry(&self, limit: Duration) -> Option<Value> {
        let request = Request::Command(json!({"prefix": "osd pool ls", "detail": "detail", "format": "json"}));
        let session = self.session().ok()?;
        let said = session.ask(&request, limit);
        let said = said.inspect_err(|error| {
            drop(self.known(|it| it.session.take_if(|_| error.kind() != std::io::ErrorKind::TimedOut)))
        });
        serde_json::from_str::<Vec<Value>>(&said.ok()?).ok()?.into_iter().find(|pool| pool["pool_name"] == *self.pool)
    }

    /// Errs if Ceph says that the pool is erasure-coded.
    pub(super) fn check_replicated(&self) -> Result<()> {
        match self.pool_entry(ANSWERS_WITHIN) {
            Some(pool) if pool["type"] == ERASURE_CODED => Err(StorageError::PoolErasureCoded(self.pool.clone())),
            _ => Ok(()),
        }
    }

    /// The monitors set this flag for a quota too.
    fn is_full(&self) -> bool {
        let is_flagged =
            |pool: Value| pool["flags_names"].as_str().is_some_and(|all| all.split(',').any(|it| it == "full"));
        self.pool_entry(FULL_EVERY).is_some_and(is_flagged)
    }

    fn ask_for_room(&self) -> Option<()> {
        if self.known(|it| it.answers.may_blocklist) != Some(true) {
            let tried = self.may_blocklist();
            let is_denied = matches!(tried, Err(StorageError::CephKey { .. }));
            self.known(|it| it.answers.may_blocklist = (tried.is_ok() || is_denied).then_some(tried.is_ok()));
        }
        let said = self.ask(&Request::Command(json!({"prefix": "df", "format": "json"})), ANSWERS_WITHIN).ok()?;
        let said: Value = serde_json::from_str(&said).ok()?;
        let stats = &said["pools"].as_array()?.iter().find(|pool| pool["name"] == *self.pool)?["stats"];
        let (stored, free) = (stats["stored"].as_u64()?, stats["max_avail"].as_u64()?);
        let quota = self.pool_entry(ANSWERS_WITHIN)?["quota_max_bytes"].as_u64().filter(|quota| *quota > 0);
        let free = quota.map_or(free, |quota| free.min(quota.saturating_sub(stored)));
        self.known(|it| (it.answers.bytes_total, it.answers.bytes_free) = (stored + free, free));
        Some(())
    }
}
