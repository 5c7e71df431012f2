//! Keeps what containers and nodes have used: every measurement of an hour, and means and peaks of two days and of 35.
//! `leader::usage_sampling` adds the points. Each member saves all of it in one file, outside the log.

mod loads;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cluster::query::volumes::fill::Fill;
use cluster::{ContainerId, Disk, Event, Job, Revision};
use prost::Message;
use proto::v1;
use tracing::warn;

pub use self::loads::Loads;
use crate::events::Events;
use crate::private_file;

pub const HOUR_MS: i64 = 3_600_000;
/// The times that are kept in steps, and the length of their steps.
pub const LONG_SPANS_MS: [i64; 2] = [48 * HOUR_MS, 35 * 24 * HOUR_MS];
const STEPS_MS: [i64; 2] = [HOUR_MS / 12, HOUR_MS];
/// Number of series above which the steps grow in proportion. So they never take more than 55 MB.
const SERIES_AT_FULL_DETAIL: usize = 500;

#[derive(Default)]
pub struct UsageHistory {
    all: Mutex<All>,
    file: Mutex<PathBuf>,
    is_caught_up: AtomicBool,
}

/// The content of the file.
#[derive(Message)]
struct All {
    /// By the id of a container or a node.
    #[prost(btree_map = "string, message", tag = 1)]
    series: BTreeMap<String, Series>,
    #[prost(int64, tag = 2)]
    newest_ms: i64,
    /// Volumes that jobs have changed up to this revision are forgotten, or were measured again.
    #[prost(uint64, tag = 3)]
    jobs_through: u64,
}

#[derive(PartialEq, Message)]
struct Series {
    #[prost(message, repeated, tag = 1)]
    recent: Vec<v1::UsagePoint>,
    #[prost(message, repeated, tag = 2)]
    days: Vec<v1::UsagePoint>,
    #[prost(message, repeated, tag = 3)]
    month: Vec<v1::UsagePoint>,
    #[prost(message, tag = 4)]
    volume: Option<v1::VolumeUsage>,
    #[prost(bool, tag = 5)]
    is_low: bool,
    #[prost(message, repeated, tag = 6)]
    disks: Vec<DiskFill>,
}

#[derive(PartialEq, Message)]
struct DiskFill {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(message, tag = 2)]
    file_system: Option<v1::VolumeUsage>,
    #[prost(bool, tag = 3)]
    is_low: bool,
}

impl All {
    fn steps_ms(&self) -> [i64; 2] {
        STEPS_MS.map(|step| step * self.series.len().div_ceil(SERIES_AT_FULL_DETAIL).max(1) as i64)
    }
}

impl Series {
    /// Returns the sums of the finest steps that cover `span_ms`.
    fn within(&self, span_ms: i64, now_ms: i64) -> impl Iterator<Item = v1::UsagePoint> {
        let points = long_span(span_ms).map_or(&self.recent, |place| [&self.days, &self.month][place]);
        points.iter().copied().filter(move |it| (now_ms - span_ms..now_ms + HOUR_MS).contains(&it.time_unix_ms))
    }

    fn shown(&self, id: &str, sums: impl IntoIterator<Item = v1::UsagePoint>) -> Option<v1::UsageSeries> {
        let points: Vec<_> = sums.into_iter().map(steps::means).collect();
        (!points.is_empty()).then(|| v1::UsageSeries {
            id: id.to_owned(),
            points,
            name: String::new(),
            volume: self.volume,
            disks: self
                .disks
                .iter()
                .map(|it| v1::DiskUsage { disk: it.name.clone(), file_system: it.file_system })
                .collect(),
        })
    }

    /// A disk that has not answered keeps its last figure.
    fn note_disks(&mut self, disks: Vec<v1::DiskUsage>) {
        let noted = |v1::DiskUsage { disk: name, file_system }| {
            let before = self.disks.iter().find(|it| it.name == name);
            let file_system = file_system.or_else(|| before?.file_system);
            let is_low = file_system.is_some_and(|it| Fill::from(&it).is_low(before.is_some_and(|it| it.is_low)));
            DiskFill { name, file_system, is_low }
        };
        self.disks = disks.into_iter().map(noted).collect();
    }
}

/// Returns the series whose volume a job may have changed after the revision `seen`, and the last revision of `events`.
fn changed_by_jobs(events: &Events, seen: u64) -> (BTreeSet<String>, u64) {
    // A recovery may have set the revisions back.
    let seen = seen.min(events.tip().borrow().0);
    let part = events.kept_from(Revision(seen + 1), usize::MAX);
    let changed = part.batches.iter().flat_map(|batch| &batch.events).filter_map(|event| match event {
        Event::JobDone { container, job, .. } | Event::JobFailed { container, job, .. } => {
            (!matches!(**job, Job::TakeSnapshot { .. } | Job::Export { .. })).then(|| container.to_string())
        }
        _ => None,
    });
    (changed.collect(), part.through.0)
}

/// Returns the place in [`LONG_SPANS_MS`] that covers `span_ms`; `None` if single measurements do.
fn long_span(span_ms: i64) -> Option<usize> {
    (span_ms > HOUR_MS).then_some(usize::from(span_ms > LONG_SPANS_MS[0]))
}

impl UsageHistory {
    /// Returns the history in `file`, or an empty one.
    pub fn open(file: PathBuf) -> UsageHistory {
        let all = All::decode(&*fs::read(&file).unwrap_or_default());
        let all = all.inspect_err(|error| warn!(file = %file.display(), %error, "the usage history is damaged"));
        UsageHistory { all: Mutex::new(all.unwrap_or_default()), file: Mutex::new(file), ..UsageHistory::default() }
    }

    pub fn save(&self) {
        let file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let content = self.all().encode_to_vec();
        let made = file.parent().map_or(Ok(()), |it| fs::DirBuilder::new().recursive(true).mode(0o700).create(it));
        if let Err(error) = made.and_then(|()| private_file::replace_if_room(&file, &content)) {
            warn!(file = %file.display(), %error, "the usage history is not saved");
        }
    }

    /// Returns the time between two saves. It grows with the file, so that a disk takes about 2 GB a day at most.
    pub fn save_every(&self) -> Duration {
        Duration::from_secs((3 * self.all().series.len() as u64).clamp(60, 3_600))
    }

    /// Returns the length of the steps that cover `span_ms`; `None` for single measurements.
    pub fn step_ms(&self, span_ms: i64) -> Option<i64> {
        long_span(span_ms).map(|place| self.all().steps_ms()[place])
    }

    pub fn of(&self, id: &str, span_ms: i64, now_ms: i64) -> Option<v1::UsageSeries> {
        self.all().series.get(id).and_then(|it| it.shown(id, it.within(span_ms, now_ms)))
    }

    /// Returns one point of every series, for the whole span.
    pub fn summaries(&self, span_ms: i64, now_ms: i64) -> Vec<v1::UsageSeries> {
        self.all()
            .series
            .iter()
            .filter_map(|(id, it)| it.shown(id, it.within(span_ms, now_ms).reduce(steps::joined)))
            .collect()
    }

    /// Returns the last two points of every series. A member that asks once an interval then misses none.
    pub fn newest(&self) -> Vec<v1::UsageSeries> {
        let last_two = |it: &Series| it.recent[it.recent.len().saturating_sub(2)..].to_vec();
        self.all().series.iter().filter_map(|(id, it)| it.shown(id, last_two(it))).collect()
    }

    pub fn last(&self, container: ContainerId) -> (Option<v1::UsagePoint>, Option<v1::VolumeUsage>) {
        self.all()
            .series
            .get(&container.to_string())
            .map(|it| (it.recent.last().copied(), it.volume))
            .unwrap_or_default()
    }

    /// Returns the containers whose file system was nearly full when it was last measured, unless a job has changed it since.
    pub fn low_on_room(&self, events: &Events) -> BTreeMap<ContainerId, Fill> {
        let fill = |(id, it): (&String, &Series)| {
            Some((ContainerId(id.strip_prefix('c')?.parse().ok()?), it.volume.as_ref()?.into()))
        };
        let all = self.all();
        let (changed, _) = changed_by_jobs(events, all.jobs_through);
        all.series.iter().filter(|(id, it)| it.is_low && !changed.contains(*id)).filter_map(fill).collect()
    }

    /// Returns the file system of a shared disk as last measured in a member that has it, and whether it is nearly full.
    pub fn of_disk(&self, disk: &Disk) -> Option<(v1::VolumeUsage, bool)> {
        let all = self.all();
        let mut seen =
            disk.reservations.keys().filter_map(|id| all.series.get(&id.to_string())).flat_map(|it| &it.disks);
        seen.find(|it| it.name == disk.name.as_str()).and_then(|it| Some((it.file_system?, it.is_low)))
    }

    /// Forgets how full the volumes were that jobs have changed. A container that fails at once is never measured again.
    pub(crate) fn forget_outdated(&self, events: &Events) {
        let (changed, through) = changed_by_jobs(events, self.all().jobs_through);
        self.forget_volumes(changed);
        self.all().jobs_through = through;
    }

    pub(crate) fn forget_volumes(&self, ids: impl IntoIterator<Item = String>) {
        let mut all = self.all();
        for id in ids {
            all.series.entry(id).and_modify(|it| (it.volume, it.is_low) = (None, false));
        }
    }

    /// Adds the points that are new. Drops old ones, and after an hour the series whose object no longer `exists`.
    pub(crate) fn add(&self, series: Vec<v1::UsageSeries>, now_ms: i64, exists: impl Fn(&str) -> bool) {
        let all = &mut *self.all();
        if !series.is_empty() && now_ms - std::mem::replace(&mut all.newest_ms, now_ms) > STEPS_MS[0] {
            self.is_caught_up.store(false, Ordering::Relaxed);
        }
        let steps_ms = all.steps_ms();
        for v1::UsageSeries { id, points, volume, disks, name: _ } in series {
            let kept = all.series.entry(id).or_default();
            let last = kept.recent.last().map_or(0, |point| point.time_unix_ms);
            for point in points.into_iter().filter(|point| point.time_unix_ms > last).map(steps::sums) {
                steps::put(&mut kept.recent, 1, point, steps::joined);
                steps::put(&mut kept.days, steps_ms[0], point, steps::joined);
                steps::put(&mut kept.month, steps_ms[1], point, steps::joined);
            }
            kept.volume = volume.or(kept.volume);
            kept.is_low = kept.volume.is_some_and(|it| Fill::from(&it).is_low(kept.is_low));
            kept.note_disks(disks);
        }
        all.series.retain(|id, kept| {
            // A point from the far future, after a wrong clock, would keep all later ones out.
            kept.recent.retain(|point| (now_ms - point.time_unix_ms).abs() <= HOUR_MS);
            steps::limit(&mut kept.days, steps_ms[0], LONG_SPANS_MS[0]);
            steps::limit(&mut kept.month, steps_ms[1], LONG_SPANS_MS[1]);
            !kept.recent.is_empty() || exists(id)
        });
    }

    /// Whether this member may have missed points that others have.
    pub(crate) fn has_gap(&self) -> bool {
        !self.is_caught_up.load(Ordering::Relaxed)
    }

    pub(crate) fn note_caught_up(&self) {
        self.is_caught_up.store(true, Ordering::Relaxed);
    }

    /// Takes the steps of another member, where those have more measurements.
    pub(crate) fn fill_gaps(&self, span_ms: i64, series: Vec<v1::UsageSeries>) {
        let (step_ms, mut all) = (self.step_ms(span_ms).unwrap_or(1), self.all());
        for v1::UsageSeries { id, points, .. } in series {
            let kept = all.series.entry(id).or_default();
            let own = match long_span(span_ms) {
                None => &mut kept.recent,
                Some(0) => &mut kept.days,
                Some(_) => &mut kept.month,
            };
            for point in points.into_iter().map(steps::sums) {
                steps::put(own, step_ms, point, |own, theirs| if theirs.samples > own.samples { theirs } else { own });
            }
        }
    }

    fn all(&self) -> MutexGuard<'_, All> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MONTH_MS: i64 = LONG_SPANS_MS[1];

    fn series(id: usize, times: &[i64], cpu_millis: u64) -> v1::UsageSeries {
        let points = times
            .iter()
            .map(|&time_unix_ms| steps::sums(v1::UsagePoint { time_unix_ms, cpu_millis, ..Default::default() }));
        v1::UsageSeries { id: format!("c{id}"), points: points.collect(), ..Default::default() }
    }

    fn used(percent: u64) -> v1::VolumeUsage {
        v1::VolumeUsage { bytes: 100, used_bytes: percent, free_bytes: 100 - percent, ..Default::default() }
    }

    #[test]
    fn volume_is_not_called_full_after_a_job_has_changed_it() {
        let name = cluster::Name::new("web").expect("a name");
        let restore = Job::Restore { snapshot: name.clone() };
        for (job, stays) in [(Job::Rescue, 0), (restore, 0), (Job::TakeSnapshot { name: name.clone() }, 1)] {
            let (history, events) = (UsageHistory::default(), Events::new(Revision(1), 9));
            let measure =
                || history.add(vec![v1::UsageSeries { volume: Some(used(100)), ..series(1, &[1], 0) }], 1, |_| true);
            measure();
            let done = Event::JobDone { container: ContainerId(1), name: name.clone(), job: job.into(), bytes: 0 };
            let (revision, at) = (Revision(2), cluster::WallTime(0));
            events.extend([crate::events::Batch {
                revision,
                at,
                actor: None,
                events: [done].into(),
                saved: [].into(),
            }]);
            assert_eq!(history.low_on_room(&events).len(), stays);
            history.forget_outdated(&events);
            assert_eq!(history.low_on_room(&events).len(), stays);
            measure();
            history.forget_outdated(&events);
            assert_eq!(history.low_on_room(&events).len(), 1, "a new figure counts");
        }
    }

    #[test]
    fn disk_stays_low_while_it_is_silent_or_near_the_limit() {
        let mut series = Series::default();
        let is_low = [Some(88), Some(95), None, Some(88), Some(86)].map(|percent| {
            series.note_disks(vec![v1::DiskUsage { disk: "data".into(), file_system: percent.map(used) }]);
            series.disks[0].is_low
        });
        assert_eq!(is_low, [false, true, true, true, false]);
    }

    #[test]
    fn points_are_kept_once_and_for_an_hour() {
        let history = UsageHistory::default();
        history.add(vec![series(1, &[1, 2], 0)], 2, |_| true);
        history.add(vec![series(1, &[2, 3], 0)], 3, |_| true);
        assert_eq!(
            (history.of("c1", HOUR_MS, 3), history.newest()),
            (Some(series(1, &[1, 2, 3], 0)), vec![series(1, &[2, 3], 0)])
        );
        history.add(Vec::new(), HOUR_MS + 3, |_| true);
        assert_eq!(history.of("c1", HOUR_MS, 3), Some(series(1, &[3], 0)));
        history.add(Vec::new(), HOUR_MS + 4, |_| true);
        assert_eq!(history.newest(), []);
    }

    #[test]
    fn month_outlasts_a_restart_and_a_wrong_clock_and_reaches_a_new_member() {
        let folder = tempfile::tempdir().expect("a folder");
        let (open, now) = (|| UsageHistory::open(folder.path().join("of/usage")), 40 * 24 * HOUR_MS);
        let history = open();
        for time in (1..now).step_by(HOUR_MS as usize / 4) {
            history.add(vec![series(1, &[time], if time % HOUR_MS == 1 { 7 } else { 3 })], time, |_| true);
        }
        history.add(vec![series(1, &[100 * now], 9)], 100 * now, |_| true);
        history.save();
        let month = open().of("c1", MONTH_MS, now).expect("it was saved");
        assert_eq!(month.points.len(), 35 * 24);
        assert!(month.points.iter().all(|it| (it.cpu_millis, it.cpu_peak_millis, it.samples) == (4, 7, 4)));
        let new = UsageHistory::default();
        new.add(vec![series(1, &[now - 1], 3)], now, |_| true);
        (0..2).for_each(|_| new.fill_gaps(MONTH_MS, vec![month.clone()]));
        assert_eq!(new.of("c1", MONTH_MS, now), Some(month));
    }

    #[test]
    fn more_containers_get_longer_steps_and_no_more_memory() {
        let history = UsageHistory::default();
        let times: Vec<i64> = (1..MONTH_MS).step_by(HOUR_MS as usize).collect();
        history.add(vec![series(0, &times, 5)], MONTH_MS, |_| true);
        for _ in 0..2 {
            history.add((1..5_000).map(|id| series(id, &[MONTH_MS], 0)).collect(), MONTH_MS, |_| true);
        }
        assert_eq!(history.summaries(MONTH_MS, MONTH_MS)[0].points[0].samples as usize, times.len());
        let oldest = &history.all().series["c0"];
        assert!((oldest.days.capacity() + oldest.month.capacity()) * size_of::<v1::UsagePoint>() * 5_000 < 55_000_000);
    }
}
