//! Finds the backups that a schedule does not keep. The rules count as those of `restic forget` do, but for each
//! container and each disk, so a backup stays while anything in it is needed.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use cluster::Keep;

use super::{Histories, is_consistent};
use proto::v1::Backup;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Returns the ids of the backups of `cluster` that go. The newest of one moment stays whatever the rules say, and
/// so does every backup from `since_unix_ms` on. `listed` is the whole repository, newest first.
pub fn expired<'b>(listed: &'b [Backup], cluster: &str, keep: Keep, since_unix_ms: u64) -> Vec<&'b str> {
    if keep == Keep::default() {
        return Vec::new();
    }
    let mut kept = BTreeSet::new();
    for (_, backups) in Histories::of(listed).iter().filter(|(series, _)| series.cluster == cluster) {
        let consistent = backups.iter().copied().find(|it| is_consistent(it));
        // After `restic copy` all count as repaired.
        let consistent = consistent.or_else(|| backups.iter().copied().find(|it| !it.smeared));
        kept.extend(by_rules(backups, keep).chain(consistent).map(|it| it.id.as_str()));
    }
    let older = listed.iter().filter(|it| it.taken_unix_ms.unsigned_abs() < since_unix_ms);
    older.filter(|it| it.cluster_id == cluster && !kept.contains(&*it.id)).map(|it| &*it.id).collect()
}

/// Returns the newest backup of each of the last periods. A rule that finds too few periods also keeps the oldest
/// backup.
fn by_rules<'b>(backups: &[&'b Backup], keep: Keep) -> impl Iterator<Item = &'b Backup> {
    let Keep { last, hourly, daily, weekly, monthly, yearly } = keep;
    let periods: Vec<[u64; 6]> = (0..).zip(backups).map(|(place, it)| periods(place, it)).collect();
    let mut places = Vec::new();
    for (rule, count) in [last, hourly, daily, weekly, monthly, yearly].into_iter().enumerate() {
        let is_kept = |&place: &usize| {
            place == 0 || place == backups.len() - 1 || periods[place][rule] != periods[place - 1][rule]
        };
        places.extend((0..backups.len()).filter(is_kept).take(count as usize));
    }
    places.into_iter().map(|place| backups[place])
}

/// Returns the numbers of the backup's place, hour, day, week, month and year, in UTC. Weeks begin on Monday.
fn periods(place: u64, backup: &Backup) -> [u64; 6] {
    /// The last moment that can be printed, in the year 9999.
    const LATEST_MS: u64 = 253_402_300_799_000;
    let at = backup.taken_unix_ms.unsigned_abs().min(LATEST_MS);
    let date = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at)).to_string();
    let [year, month] = [&date[..4], &date[5..7]].map(|digits| digits.parse().unwrap_or(0));
    [place, at / HOUR_MS, at / DAY_MS, (at / DAY_MS + 3) / 7, year * 12 + month, year]
}
