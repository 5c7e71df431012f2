//! Keeps what containers and nodes used in the last hour, in memory. `leader::usage_sampling` adds the points.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cluster::{ContainerId, State};
use proto::v1;

/// Age at which a point is dropped.
const KEPT_MS: i64 = 3_600_000;

/// Time over which the use of CPU counts as lasting, and the part of it that must have been measured.
const LASTING_MS: i64 = 600_000;
const MEASURED_MS: i64 = LASTING_MS / 2;
/// Step of a lasting load, in thousandths of a core, so that a plan is still the same when it is carried out.
const LOAD_STEP: u64 = 50;

/// The lasting use of CPU by container, in thousandths of a core. Clones share it.
#[derive(Clone, Default)]
pub struct Loads(Arc<Mutex<Arc<BTreeMap<ContainerId, u64>>>>);

impl Loads {
    pub fn get(&self) -> Arc<BTreeMap<ContainerId, u64>> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn measure(&self, history: &UsageHistory, state: &State, now_ms: i64) {
        let (before, all) = (self.get(), history.all());
        let load = |id: ContainerId| Some((id, lasting(all.get(&id.to_string())?, before.get(&id).copied(), now_ms)?));
        let loads = state.containers().filter_map(|container| load(container.id)).collect();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(loads);
    }
}

/// Returns the median of the recent points. It stays as `before` until it has really changed.
fn lasting(points: &VecDeque<v1::UsagePoint>, before: Option<u64>, now_ms: i64) -> Option<u64> {
    let recent = || points.iter().filter(|point| now_ms - point.time_unix_ms <= LASTING_MS);
    recent().next().filter(|oldest| now_ms - oldest.time_unix_ms >= MEASURED_MS)?;
    let mut used: Vec<u64> = recent().map(|point| point.cpu_millis).collect();
    let middle = used.len() / 2;
    let median = *used.select_nth_unstable(middle).1;
    let is_near = |before: &u64| before.abs_diff(median) <= LOAD_STEP.max(before / 8);
    Some(before.filter(is_near).unwrap_or((median + LOAD_STEP / 2) / LOAD_STEP * LOAD_STEP))
}

/// The points of each container and node by its id, oldest first.
#[derive(Default)]
pub struct UsageHistory(Mutex<HashMap<String, VecDeque<v1::UsagePoint>>>);

impl UsageHistory {
    /// Returns the series with this id, if there is one.
    pub fn of(&self, id: &str) -> Vec<v1::UsageSeries> {
        let points = self.all().get(id).map(|points| points.iter().copied().collect());
        points.map(|points| v1::UsageSeries { id: id.to_owned(), points }).into_iter().collect()
    }

    /// Returns the last two points of every series. A member that asks once an interval then misses none.
    pub fn newest(&self) -> Vec<v1::UsageSeries> {
        let series = |(id, points): (&String, &VecDeque<v1::UsagePoint>)| v1::UsageSeries {
            id: id.clone(),
            points: points.iter().skip(points.len().saturating_sub(2)).copied().collect(),
        };
        self.all().iter().map(series).collect()
    }

    /// Adds the points that are new, and drops those that are more than an hour older than `now_ms`.
    pub(crate) fn add(&self, series: Vec<v1::UsageSeries>, now_ms: i64) {
        let mut all = self.all();
        for v1::UsageSeries { id, points } in series {
            let kept = all.entry(id).or_default();
            let last = kept.back().map_or(0, |point| point.time_unix_ms);
            kept.extend(points.into_iter().filter(|point| point.time_unix_ms > last));
        }
        all.retain(|_, points| {
            // A point from the far future, after a wrong clock, would keep all later ones out.
            points.retain(|point| (now_ms - point.time_unix_ms).abs() <= KEPT_MS);
            !points.is_empty()
        });
    }

    fn all(&self) -> MutexGuard<'_, HashMap<String, VecDeque<v1::UsagePoint>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_lasts_when_it_has_filled_half_of_ten_minutes() {
        let load = |minutes: &[u64], before| {
            let point = |(minute, used): (i64, &u64)| v1::UsagePoint {
                time_unix_ms: minute * 60_000,
                cpu_millis: *used,
                ..Default::default()
            };
            lasting(&(0..).zip(minutes).map(point).collect(), before, (minutes.len() as i64 - 1) * 60_000)
        };
        assert_eq!(load(&[900; 4], None), None, "too young");
        assert_eq!(load(&[10, 10, 10, 10, 10, 10, 4_000, 4_000, 4_000], None), Some(0), "a burst");
        assert_eq!(load(&[10, 10, 10, 1_990, 1_990, 1_990, 1_990, 1_990], Some(0)), Some(2_000));
        assert_eq!(load(&[1_800; 8], Some(2_000)), Some(2_000), "a small change");
    }

    #[test]
    fn points_are_kept_once_and_for_an_hour() {
        let series = |times: &[i64]| {
            let points = times.iter().map(|&time_unix_ms| v1::UsagePoint { time_unix_ms, ..Default::default() });
            vec![v1::UsageSeries { id: "c1".into(), points: points.collect() }]
        };
        let history = UsageHistory::default();
        history.add(series(&[1, 2]), 2);
        history.add(series(&[2, 3]), 3);
        assert_eq!((history.of("c1"), history.newest()), (series(&[1, 2, 3]), series(&[2, 3])));
        history.add(Vec::new(), KEPT_MS + 3);
        assert_eq!(history.of("c1"), series(&[3]));
        history.add(Vec::new(), KEPT_MS + 4);
        assert_eq!(history.newest(), []);
    }
}
