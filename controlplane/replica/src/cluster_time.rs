//! Keeps the cluster's time, which stamps the entries and never goes back, and corrects the dates that follow from it.
//! Rule: only the wall clocks of a majority of the voters move either of them. One wrong clock moves nothing.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cluster::level::SITE;
use cluster::{ClockReading, Command, MemberId, Moment, SiteCommand, Span, State, WallTime};
use planted::planted;

use crate::Replica;
use crate::proposals::{Origin, Proposal};

/// Time for which a reading of another member's clock counts. Members send one at least every 5 s.
const READING_LASTS: Span = Span::seconds(15);
/// Largest error of the dates that is not corrected by an entry.
const TOLERANCE: Span = Span::seconds(5);
/// Time for which the dates must be ahead before they are set back. A message that was delayed looks like a clock that
/// is behind, until the next one arrives.
const AHEAD_FOR: Span = Span::seconds(10);
/// Amount by which the cluster's time may have run ahead of the true date while no clock was right.
const DRIFT_MAX: Span = Span::seconds(60);
/// Pause between two proposals of a correction.
const CORRECT_EVERY: Span = Span::seconds(1);
/// A time that is slightly ahead of the majority's clocks runs slower by one part in this many.
const SLEW: u64 = 100;

#[derive(Default)]
pub(crate) struct ClusterTime {
    /// The wall clocks of the members, this one included.
    readings: BTreeMap<MemberId, ClockReading>,
    /// The time that no clock takes back.
    reached: ClockReading,
    /// `reached` includes the time for which the cluster was off or idle before this process began.
    has_caught_up: bool,
    ahead_since: Option<Moment>,
    next_correction: Moment,
}

/// The dates on which a majority agrees: its clocks have all reached `earliest`, and another majority's have not passed
/// `latest`. Both are the median if an odd number of voters is heard in full.
#[derive(Clone, Copy)]
struct Agreement {
    earliest: WallTime,
    latest: WallTime,
}

impl Replica {
    /// Returns the cluster's time as of the last tick. It stamps the entries of this member.
    pub fn cluster_time(&self) -> WallTime {
        self.wall
    }

    /// Notes what the wall clock of `member` shows now. Members before 0.6.0 send 0.
    pub(crate) fn note_clock(&mut self, member: MemberId, time: WallTime) {
        if time != WallTime(0) || member == self.id {
            self.time.readings.insert(member, ClockReading { time, taken: self.now });
        }
    }

    /// Returns the wall clock of this machine; 0 before the first tick.
    pub(crate) fn own_clock(&self) -> WallTime {
        self.time.readings.get(&self.id).map_or(WallTime(0), |reading| reading.at(self.now))
    }

    /// Returns the readings that still count.
    pub(crate) fn clocks(&self) -> impl Iterator<Item = (MemberId, ClockReading)> {
        let readings = self.time.readings.iter().map(|(member, reading)| (*member, *reading));
        readings.filter(|(_, reading)| self.now.since(reading.taken) < READING_LASTS)
    }

    /// Returns the date that a right clock shows; `None` without the clocks of a majority.
    pub(crate) fn agreed_date(&self) -> Option<ClockReading> {
        let Agreement { earliest, latest } = self.agreement()?;
        let time = self.state()?.date(self.wall).max(earliest).min(latest);
        Some(ClockReading { time, taken: self.now })
    }

    /// Brings the cluster's time up to date. `elapsed` is the time since the last tick.
    pub(crate) fn advance_cluster_time(&mut self, elapsed: Span) {
        let logged = self.state().map(State::clock).unwrap_or_default();
        let ahead = Span::millis(self.state().map_or(0, |state| state.site().clock_ahead_ms));
        let agreement = self.agreement();
        if agreement.is_some_and(|it| self.time.reached.at(self.now) > it.latest + ahead) {
            self.time.reached.taken = self.time.reached.taken + Span(elapsed.0 / SLEW);
        }
        self.time.reach(logged, self.now);

        let is_upgraded = self.state().is_some_and(|state| state.has_level(SITE));
        let by_clocks = match agreement {
            // From now on a clock that is set forward changes only the dates, for as long as they are behind this time.
            Some(it) if self.leading && (self.time.has_caught_up || !self.is_leader()) => it.earliest,
            // These clocks were behind, and are right again. Adding the old correction would end every token early.
            Some(it) if it.earliest + DRIFT_MAX >= logged => it.earliest,
            Some(it) => it.earliest + ahead,
            None if self.leading && is_upgraded => WallTime(0),
            // Older members send no clocks. A follower stamps nothing, so its error ends when its clock is corrected.
            None => self.own_clock() + ahead,
        };
        // A leader that has not applied the whole log may lack the newest correction.
        if self.is_leader() {
            self.time.reach(by_clocks, self.now);
            self.time.has_caught_up |= agreement.is_some();
        }
        self.wall = self.time.reached.at(self.now).max(by_clocks);
        if planted!("leader-compares-with-its-wall-clock") {
            self.wall = self.own_clock();
        }
    }

    /// Proposes other dates if those of the cluster are not the majority's.
    pub(crate) fn correct_dates(&mut self) {
        let state = self.state().filter(|state| self.is_leader() && state.has_level(SITE));
        let Some((date, agreed)) = state.map(|state| state.date(self.wall)).zip(self.agreed_date()) else {
            self.time.ahead_since = None;
            return;
        };
        let (is_ahead, is_behind) = (date.since(agreed.time) > TOLERANCE, agreed.time.since(date) > TOLERANCE);
        self.time.ahead_since = is_ahead.then(|| self.time.ahead_since.unwrap_or(self.now));
        let stays_ahead = self.time.ahead_since.is_some_and(|since| self.now.since(since) >= AHEAD_FOR);
        if (is_behind || stays_ahead) && self.now >= self.time.next_correction {
            self.time.next_correction = self.now + CORRECT_EVERY;
            let command =
                Command::Site(SiteCommand::SetClockAhead { millis: self.wall.0.saturating_sub(agreed.time.0) });
            self.proposals.push(Proposal { origin: Origin::Duty, key: None, request: None, actor: None, command });
        }
    }

    fn agreement(&self) -> Option<Agreement> {
        let voters = self.consensus.tail().newest_membership();
        let clock = |voter| self.clocks().find(|(member, _)| *member == voter).map(|(_, it)| it.at(self.now));
        let earliest = voters.majority_value(clock)?;
        let Reverse(latest) = voters.majority_value(|voter| clock(voter).map(Reverse))?;
        Some(Agreement { earliest, latest })
    }
}

impl ClusterTime {
    fn reach(&mut self, time: WallTime, now: Moment) {
        if time > self.reached.at(now) || self.reached == ClockReading::default() {
            self.reached = ClockReading { time, taken: now };
        }
    }
}
