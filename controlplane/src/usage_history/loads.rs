//! Derives the lasting use of CPU from the history, for rebalancing.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use cluster::{ContainerId, State};
use proto::v1;

use super::UsageHistory;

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
        let load = |id: ContainerId| {
            Some((id, lasting(&all.series.get(&id.to_string())?.recent, before.get(&id).copied(), now_ms)?))
        };
        let loads = state.containers().filter_map(|container| load(container.id)).collect();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(loads);
    }
}

/// Returns the median of the recent points. It stays as `before` until it has really changed.
fn lasting(points: &[v1::UsagePoint], before: Option<u64>, now_ms: i64) -> Option<u64> {
    let recent = || points.iter().filter(|point| now_ms - point.time_unix_ms <= LASTING_MS);
    recent().next().filter(|oldest| now_ms - oldest.time_unix_ms >= MEASURED_MS)?;
    let mut used: Vec<u64> = recent().map(|point| point.cpu_millis).collect();
    let middle = used.len() / 2;
    let median = *used.select_nth_unstable(middle).1;
    let is_near = |before: &u64| before.abs_diff(median) <= LOAD_STEP.max(before / 8);
    Some(before.filter(is_near).unwrap_or((median + LOAD_STEP / 2) / LOAD_STEP * LOAD_STEP))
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
            lasting(&(0..).zip(minutes).map(point).collect::<Vec<_>>(), before, (minutes.len() as i64 - 1) * 60_000)
        };
        assert_eq!(load(&[900; 4], None), None, "too young");
        assert_eq!(load(&[10, 10, 10, 10, 10, 10, 4_000, 4_000, 4_000], None), Some(0), "a burst");
        assert_eq!(load(&[10, 10, 10, 1_990, 1_990, 1_990, 1_990, 1_990], Some(0)), Some(2_000));
        assert_eq!(load(&[1_800; 8], Some(2_000)), Some(2_000), "a small change");
    }
}
