//! Gathers measurements into steps of equal length. A step holds sums, because a running mean of whole numbers would lose
//! small changes. Its time is that of its last measurement.

use proto::v1::UsagePoint;

fn scaled(point: UsagePoint, scale: impl Fn(u64) -> u64) -> UsagePoint {
    let [cpu_millis, memory_bytes, network_bytes, disk_bytes] =
        [point.cpu_millis, point.memory_bytes, point.network_bytes, point.disk_bytes].map(scale);
    UsagePoint { cpu_millis, memory_bytes, network_bytes, disk_bytes, ..point }
}

/// The point of an older leader has no peaks and no count.
pub fn sums(point: UsagePoint) -> UsagePoint {
    let (samples, cpu_peak_millis) = (point.samples.max(1), point.cpu_peak_millis.max(point.cpu_millis));
    let memory_peak_bytes = point.memory_peak_bytes.max(point.memory_bytes);
    scaled(UsagePoint { samples, cpu_peak_millis, memory_peak_bytes, ..point }, |mean| {
        mean.saturating_mul(samples.into())
    })
}

pub fn means(step: UsagePoint) -> UsagePoint {
    scaled(step, |sum| sum / u64::from(step.samples.max(1)))
}

pub fn joined(one: UsagePoint, other: UsagePoint) -> UsagePoint {
    UsagePoint {
        time_unix_ms: one.time_unix_ms.max(other.time_unix_ms),
        cpu_millis: one.cpu_millis.saturating_add(other.cpu_millis),
        memory_bytes: one.memory_bytes.saturating_add(other.memory_bytes),
        network_bytes: one.network_bytes.saturating_add(other.network_bytes),
        disk_bytes: one.disk_bytes.saturating_add(other.disk_bytes),
        cpu_peak_millis: one.cpu_peak_millis.max(other.cpu_peak_millis),
        memory_peak_bytes: one.memory_peak_bytes.max(other.memory_peak_bytes),
        volume_bytes: one.volume_bytes.max(other.volume_bytes),
        samples: one.samples.saturating_add(other.samples),
    }
}

/// Puts `new` into its step of `steps`, which are in order. `merge` gets the one that is there, and the new one.
pub fn put(
    steps: &mut Vec<UsagePoint>,
    step_ms: i64,
    new: UsagePoint,
    merge: fn(UsagePoint, UsagePoint) -> UsagePoint,
) {
    match steps.binary_search_by_key(&(new.time_unix_ms / step_ms), |it| it.time_unix_ms / step_ms) {
        Ok(place) => steps[place] = merge(steps[place], new),
        Err(place) => {
            // Doubling would waste a third of the memory.
            steps.reserve_exact(1);
            steps.insert(place, new);
        }
    }
}

/// Keeps as many steps as `span_ms` has, and joins those that were shorter. It counts instead of comparing times, so that
/// a clock that is far off for a moment does not erase the past.
pub fn limit(steps: &mut Vec<UsagePoint>, step_ms: i64, span_ms: i64) {
    let most = (span_ms / step_ms) as usize + 1;
    if steps.len() > most {
        let parts = steps.chunk_by(|one, next| one.time_unix_ms / step_ms == next.time_unix_ms / step_ms);
        let wider: Vec<UsagePoint> = parts.filter_map(|part| part.iter().copied().reduce(joined)).collect();
        *steps = wider[wider.len().saturating_sub(most)..].to_vec();
    }
}
