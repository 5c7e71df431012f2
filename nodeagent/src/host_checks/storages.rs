//! Checks every storage again and again.
//! In: the storages. Out: a finding for each, once it has lasted. A check runs on a thread of its own, because it may
//! hang with the file system. The storage then counts as lost until the check returns, and nothing else waits for it.
//! There is at most one thread for each storage.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cluster::agent::Watch;
use cluster::{AreaMethod, Name, Revision, Span, Storage, StorageFinding};
use decide::Input;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::{Check, Findings, MissingSince};
use crate::host::clock::next_round;
use crate::storage::Health;

/// Checks one storage. Gets the known method for volumes there. May block for ever.
pub type CheckFn = Arc<dyn Fn(&Storage, AreaMethod) -> Health + Send + Sync>;

#[derive(Clone, Copy)]
pub struct Pace {
    /// Longest time from the end of one look to the next.
    pub every: Duration,
    /// The same after a look that found a fault. Containers are moved because of it, so a second look has to confirm
    /// it.
    pub again: Duration,
    /// Time after which a look counts as hanging.
    pub hangs_after: Duration,
    /// Interval at which a look that is under way is checked for that.
    pub tick: Duration,
}

impl Pace {
    pub const USUAL: Pace = Pace {
        every: Duration::from_secs(2),
        again: Duration::from_secs(1),
        hangs_after: Duration::from_secs(10),
        tick: Duration::from_millis(500),
    };
}

/// A check that takes this part of `hangs_after` counts as a stall, during which health probes do not count.
const STALLS_AFTER_PART: u32 = 10;
/// The first check of a storage with devices gets this multiple of `hangs_after`. It loads kernel modules.
const SETUP_FACTOR: u32 = 3;
/// Number of latencies from which the median is reported. A single slow write is ignored.
const LATENCIES: usize = 5;
/// Number of steps in which free space is reported.
const STEPS: u64 = 128;
/// This many of the lowest steps of a mirror are divided again by as much.
const LOW_STEPS: u64 = 8;

struct Watched {
    storage: Arc<Storage>,
    /// Start of the look that is under way.
    looking: Option<Instant>,
    /// The recheck after which the newest look began, and the same for the look behind `finding`.
    looks_after: Revision,
    found_after: Revision,
    /// A look has ended.
    has_answered: bool,
    due: Instant,
    latencies: VecDeque<Duration>,
    missing_since: MissingSince,
    /// `None` before the first look has ended.
    finding: Option<StorageFinding>,
}

/// Result of a look, with the registration of the storage that was looked at.
type CheckResult = (Name, Revision, Health);

pub async fn monitor(mut watch: watch::Receiver<Arc<Watch>>, findings: Findings, look: CheckFn, pace: Pace) {
    let (done, mut looked) = mpsc::unbounded_channel::<CheckResult>();
    let mut all: BTreeMap<Name, Watched> = BTreeMap::new();
    let mut stalled = BTreeSet::new();
    loop {
        let due = all.values().map(|it| if it.looking.is_some() { Instant::now() + pace.tick } else { it.due }).min();
        tokio::select! {
            changed = watch.changed() => match changed {
                Ok(()) => follow(&mut all, &watch.borrow_and_update().clone()),
                Err(_) => return,
            },
            Some((name, registered, health)) = looked.recv() => {
                let watched = all.get_mut(&name).filter(|watched| watched.storage.registered == registered);
                if let Some(watched) = watched {
                    watched.took(health, pace);
                }
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
        let recheck = watch.borrow().recheck;
        for watched in all.values_mut() {
            if watched.looking.is_none() && watched.looks_after != recheck {
                (watched.looks_after, watched.due) = (recheck, Instant::now());
            }
            watched.advance(&look, &done, pace);
        }
        let stalls =
            |watched: &Watched| watched.looking.is_some_and(|it| it.elapsed() > pace.hangs_after / STALLS_AFTER_PART);
        let now: BTreeSet<Name> =
            all.iter().filter(|(_, watched)| stalls(watched)).map(|(name, _)| name.clone()).collect();
        if now != stalled {
            stalled.clone_from(&now);
            let _ = findings.inputs.send(Input::Stalled(now));
        }
        let found = all.iter().filter_map(|(name, watched)| Some((name.clone(), watched.finding.clone()?)));
        let found: BTreeMap<_, _> = found.collect();
        // A storage that hangs has its verdict without an answer.
        let has_verdict =
            |it: &Watched| it.found_after == recheck || it.finding.as_ref().is_some_and(|it| !it.is_usable());
        findings.note_check(Check::Storages, all.values().all(has_verdict).then_some(recheck), |report| {
            report.storages = Arc::new(found)
        });
    }
}

/// Takes over a new list. A storage that was registered again under its name counts as another one.
fn follow(all: &mut BTreeMap<Name, Watched>, watch: &Watch) {
    let mut known = std::mem::take(all);
    for storage in &watch.storages {
        let is_same = |watched: &Watched| watched.storage.registered == storage.registered;
        // Its mark may have become known meanwhile.
        let same = known.remove(&storage.name).filter(is_same).map(|it| Watched { storage: storage.clone(), ..it });
        all.insert(storage.name.clone(), same.unwrap_or_else(|| Watched::new(storage.clone())));
    }
}

impl Watched {
    fn new(storage: Arc<Storage>) -> Watched {
        Watched {
            storage,
            looking: None,
            looks_after: Revision(0),
            found_after: Revision(0),
            has_answered: false,
            due: Instant::now(),
            latencies: VecDeque::new(),
            missing_since: MissingSince::default(),
            finding: None,
        }
    }

    fn advance(&mut self, look: &CheckFn, done: &mpsc::UnboundedSender<CheckResult>, pace: Pace) {
        let sets_up = !self.has_answered && self.storage.kind.has_devices();
        let of_kind = (self.storage.kind.hangs_after().as_millis() / Pace::USUAL.hangs_after.as_millis() as u64) as u32;
        let limit = pace.hangs_after * of_kind.max(if sets_up { SETUP_FACTOR } else { 1 });
        match self.looking {
            Some(since) if since.elapsed() > limit => {
                let finding = self.finding.get_or_insert_default();
                let seconds = limit.as_secs_f32();
                finding.fault = format!("it has not answered for more than {seconds} s: its file system hangs").into();
            }
            None if self.due <= Instant::now() => {
                let (look, done, storage) = (look.clone(), done.clone(), self.storage.clone());
                let areas = self.finding.as_ref().map_or(AreaMethod::Unknown, |finding| finding.areas);
                let work = move || {
                    let health = look(&storage, areas);
                    let _ = done.send((storage.name.clone(), storage.registered, health));
                };
                match std::thread::Builder::new().name("probe".to_owned()).spawn(work) {
                    Ok(_) => self.looking = Some(Instant::now()),
                    Err(error) => {
                        tracing::warn!(
                            storage = %self.storage.name, %error,
                            "cannot start a thread to check a storage"
                        );
                        self.due = Instant::now() + pace.every;
                    }
                }
            }
            _ => {}
        }
    }

    fn took(&mut self, health: Health, pace: Pace) {
        (self.looking, self.has_answered) = (None, true);
        self.due = next_round(pace.every);
        let was_usable = self.finding.as_ref().is_some_and(StorageFinding::is_usable);
        let is_sure = self.missing_since.is_over(health.fault.is_none(), pace.again);
        if was_usable && !is_sure {
            tracing::warn!(storage = %self.storage.name, fault = health.fault, "storage: usable -> in doubt");
            self.due = Instant::now() + pace.again;
            return;
        }
        self.found_after = self.looks_after;
        let before = self.finding.clone().unwrap_or_default();
        let Health {
            fault,
            bytes_total,
            bytes_free,
            bytes_reserved,
            latency,
            areas,
            mark,
            late_writes,
            nfs,
            hazard,
            disk,
            kernel_without_drbd,
        } = health;
        if let Some(latency) = latency {
            if self.latencies.len() == LATENCIES {
                self.latencies.pop_front();
            }
            self.latencies.push_back(latency);
        }
        let fault: Arc<str> = fault.unwrap_or_default().into();
        if fault != before.fault {
            let (from, to) = (said(&before.fault), said(&fault));
            tracing::info!(storage = %self.storage.name, "storage: {from} -> {to}");
        }
        // The limits of a mirror's writers and syncs lie within the last few steps.
        let is_low = self.storage.kind.is_mirror() && bytes_free < bytes_total / STEPS * LOW_STEPS;
        let step = bytes_total / STEPS / if is_low { LOW_STEPS } else { 1 };
        self.finding = Some(StorageFinding {
            fault,
            bytes_total,
            bytes_free: steady(before.bytes_free, bytes_free, step),
            bytes_reserved: steady(before.bytes_reserved, bytes_reserved, bytes_total / STEPS),
            latency: decade(median(&self.latencies)),
            areas,
            hazard: hazard.unwrap_or_default().into(),
            kernel_without_drbd: kernel_without_drbd.unwrap_or_default().into(),
            disk,
            mark: if mark.is_empty() { before.mark } else { mark.into() },
            late_writes: late_writes.unwrap_or(before.late_writes),
            nfs: if late_writes.is_some() { nfs } else { before.nfs },
        });
    }
}

fn said(fault: &str) -> &str {
    if fault.is_empty() { "usable" } else { fault }
}

/// Rounds `now` down to a multiple of `step`, unless it is still near the value before.
fn steady(before: u64, now: u64, step: u64) -> u64 {
    let step = step.max(1);
    if now >= before && now - before < step + step / 2 { before } else { now - now % step }
}

fn median(latencies: &VecDeque<Duration>) -> Duration {
    let mut sorted: Vec<Duration> = latencies.iter().copied().collect();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

/// Rounds up to 10 ms, 100 ms, 1 s or 10 s. Zero stays zero.
fn decade(latency: Duration) -> Span {
    let steps = [10, 100, 1_000].map(Duration::from_millis);
    let rounded = steps.into_iter().find(|step| latency <= *step).unwrap_or(Duration::from_secs(10));
    if latency.is_zero() { Span::ZERO } else { Span::millis(rounded.as_millis() as u64) }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::mpsc as std_mpsc;

    use cluster::{NodeReport, StorageKind};

    use super::*;

    const FAST: Pace = Pace {
        every: Duration::from_millis(5),
        again: Duration::from_millis(5),
        hangs_after: Duration::from_millis(60),
        tick: Duration::from_millis(5),
    };

    fn storage(name: &str) -> Arc<Storage> {
        let kind = StorageKind::Directory { path: format!("/srv/{name}").into() };
        Arc::new(Storage::new(Name::new(name).expect("a good name"), kind, Revision(1)))
    }

    fn fine() -> Health {
        let latency = Some(Duration::from_millis(3));
        Health { bytes_total: 1 << 30, bytes_free: 1 << 29, latency, areas: AreaMethod::Copy, ..Health::default() }
    }

    /// Waits for a report for which `holds` is true.
    async fn until(inputs: &mut mpsc::UnboundedReceiver<Input>, holds: impl Fn(&NodeReport) -> bool) -> NodeReport {
        loop {
            match tokio::time::timeout(Duration::from_secs(20), inputs.recv()).await {
                Ok(Some(Input::Finds(report))) if holds(&report) => return (*report).clone(),
                Ok(Some(_)) => {}
                _ => panic!("no such report"),
            }
        }
    }

    fn usable(report: &NodeReport, name: &str) -> Option<bool> {
        report.storages.get(&Name::new(name).expect("a good name")).map(StorageFinding::is_usable)
    }

    #[tokio::test]
    async fn storage_that_hangs_is_lost_until_it_answers_and_holds_nobody_up() {
        let (hang, release) = std_mpsc::channel::<()>();
        let release = Mutex::new(release);
        let look: CheckFn = Arc::new(move |storage: &Storage, _| {
            if storage.name.as_str() == "hung" {
                let _ = release.lock().expect("one thread at a time").recv();
            }
            fine()
        });
        let (inputs, mut heard) = mpsc::unbounded_channel();
        let (watch, watched) = watch::channel(Arc::new(Watch::default()));
        tokio::spawn(monitor(watched, Findings { report: Arc::default(), inputs }, look, FAST));
        watch.send_replace(Arc::new(Watch { storages: vec![storage("hung"), storage("well")], ..Watch::default() }));
        let report = until(&mut heard, |report| usable(report, "hung") == Some(false)).await;
        assert_eq!(usable(&report, "well"), Some(true));
        hang.send(()).expect("it waits");
        until(&mut heard, |report| usable(report, "hung") == Some(true)).await;
        // From here on nothing blocks the look.
        drop(hang);
        watch.send_replace(Arc::new(Watch { storages: vec![storage("well")], ..Watch::default() }));
        until(&mut heard, |report| usable(report, "hung").is_none()).await;
    }

    #[tokio::test]
    async fn folder_is_as_full_as_df_says_whatever_is_reserved_for_root() {
        for (used, free, reserved, percent) in [(32, 12, 84, 73), (110, 14, 4, 89), (126, 0, 2, 100), (116, 12, 0, 91)]
        {
            let [bytes_total, bytes_free, bytes_reserved] =
                [used + free + reserved, free, reserved].map(|gib| gib << 30);
            let look: CheckFn =
                Arc::new(move |_: &Storage, _| Health { bytes_total, bytes_free, bytes_reserved, ..fine() });
            let (inputs, mut heard) = mpsc::unbounded_channel();
            let (watch, watched) = watch::channel(Arc::new(Watch::default()));
            tokio::spawn(monitor(watched, Findings { report: Arc::default(), inputs }, look, FAST));
            watch.send_replace(Arc::new(Watch { storages: vec![storage("shared")], ..Watch::default() }));
            let report = until(&mut heard, |report| usable(report, "shared").is_some()).await;
            let found = report.storages.values().next().expect("one storage");
            assert_eq!((found.bytes_total, cluster::query::volumes::fill::used_percent(found)), (bytes_total, percent));
        }
    }

    #[tokio::test]
    async fn one_look_that_fails_is_no_news_and_two_are() {
        // Outcome of the looks, in order: true fails. All later ones fail.
        let fails = Mutex::new(VecDeque::from([false, true, false]));
        let look: CheckFn = Arc::new(move |_: &Storage, _| {
            let failed = fails.lock().expect("one thread at a time").pop_front().unwrap_or(true);
            Health { fault: failed.then(|| "it is gone".to_owned()), ..fine() }
        });
        let (inputs, mut heard) = mpsc::unbounded_channel();
        let (_watch, watched) =
            watch::channel(Arc::new(Watch { storages: vec![storage("shared")], ..Watch::default() }));
        let mut first = watched.clone();
        first.mark_changed();
        tokio::spawn(monitor(first, Findings { report: Arc::default(), inputs }, look, FAST));
        let report = until(&mut heard, |report| usable(report, "shared").is_some()).await;
        assert_eq!(usable(&report, "shared"), Some(true));
        let report = until(&mut heard, |report| usable(report, "shared").is_some()).await;
        assert_eq!(usable(&report, "shared"), Some(false), "nothing was said of the one in between");
    }

    #[test]
    fn ceph_gets_the_time_that_it_needs_to_replace_an_osd() {
        let [path, pool, user, config] = ["/srv", "containers", "quorate", "/etc/ceph/ceph.conf"].map(Arc::from);
        let kind = StorageKind::Rbd { path, bytes: 1 << 30, pool, user, config };
        let ceph = Arc::new(Storage { kind, ..Storage::clone(&storage("ceph")) });
        let is_lost_after = |watched: &mut Watched, seconds| {
            let look: CheckFn = Arc::new(|_: &Storage, _| fine());
            watched.looking = Some(Instant::now() - Duration::from_secs(seconds));
            watched.advance(&look, &mpsc::unbounded_channel().0, Pace::USUAL);
            watched.finding.as_ref().is_some_and(|finding| !finding.is_usable())
        };
        assert!(is_lost_after(&mut Watched::new(storage("nfs")), 12));
        assert!(is_lost_after(&mut Watched::new(ceph.clone()), 61));
        let mut watched = Watched::new(ceph);
        assert!(!is_lost_after(&mut watched, 12));
        watched.took(fine(), Pace::USUAL);
        assert!(!is_lost_after(&mut watched, 40) && is_lost_after(&mut watched, 61));
    }

    #[test]
    fn what_trembles_is_told_once() {
        assert_eq!(steady(0, 1_000, 100), 1_000);
        assert_eq!(steady(1_000, 1_149, 100), 1_000);
        assert_eq!(steady(1_000, 1_150, 100), 1_100);
        assert_eq!(steady(1_000, 999, 100), 900);
        assert_eq!(steady(900, 1_000, 100), 900, "it was 999 a moment ago");
        assert_eq!(decade(Duration::ZERO), Span::ZERO);
        assert_eq!(decade(Duration::from_micros(1)), Span::millis(10));
        assert_eq!(decade(Duration::from_millis(11)), Span::millis(100));
        assert_eq!(decade(Duration::from_secs(77)), Span::millis(10_000));
        let spike = [3, 4_000, 5].map(Duration::from_millis).into_iter().collect();
        assert_eq!(median(&spike), Duration::from_millis(5));
    }
}
