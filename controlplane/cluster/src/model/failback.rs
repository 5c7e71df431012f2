//! When a group returns to its home after a failover or a drain.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::time::WallTime;
use crate::model::digest::StableHash;

const DAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
const EVERY_DAY: u8 = 0x7f;
const DAY_MINUTES: i64 = 24 * 60;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum Failback {
    #[default]
    Prevent,
    Immediate,
    Window(Window),
    /// When its members use next to no CPU.
    Idle,
}

/// A time of day on some days of the week. A window that crosses midnight belongs to the day on which it opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Window {
    /// One bit for each day, Monday lowest.
    days: u8,
    /// Minutes since midnight.
    opens: i64,
    closes: i64,
    /// Minutes ahead of UTC. It is part of the window, so that the time zone of the leader does not matter.
    offset: i64,
}

impl Window {
    pub fn is_open(&self, now: WallTime) -> bool {
        let since_opening = (now.0 / 60_000) as i64 + self.offset - self.opens;
        // 1 January 1970 was a Thursday.
        let day = (since_opening.div_euclid(DAY_MINUTES) + 3).rem_euclid(7);
        let length = (self.closes - self.opens).rem_euclid(DAY_MINUTES);
        self.days >> day & 1 == 1 && since_opening.rem_euclid(DAY_MINUTES) < length
    }

    fn read(text: &str) -> Option<Window> {
        let (mut days, mut times, mut offset) = (0, None, 0);
        for part in text.split(',').map(str::trim) {
            if let Some(ahead) = part.strip_prefix("UTC") {
                offset = utc_offset(ahead)?;
            } else if part.contains(':') && times.is_none() {
                let (opens, closes) = part.split_once('-')?;
                times = Some((minutes(opens)?, minutes(closes)?));
            } else {
                let (first, last) = part.split_once('-').unwrap_or((part, part));
                let (first, last) = (day(first)?, day(last)?);
                (0..=(last + 7 - first) % 7).for_each(|step| days |= 1 << ((first + step) % 7));
            }
        }
        let (opens, closes) = times.filter(|(opens, closes)| opens != closes)?;
        Some(Window { days: if days == 0 { EVERY_DAY } else { days }, opens, closes, offset })
    }
}

fn day(text: &str) -> Option<usize> {
    DAYS.iter().position(|day| day.eq_ignore_ascii_case(text))
}

/// Reads `HH:MM` or `HH`. `24:00` is midnight.
fn minutes(text: &str) -> Option<i64> {
    let (hour, minute) = text.split_once(':').unwrap_or((text, "0"));
    let (hour, minute) = (i64::from(hour.parse::<u8>().ok()?), i64::from(minute.parse::<u8>().ok()?));
    (minute < 60 && hour * 60 + minute <= DAY_MINUTES).then_some((hour * 60 + minute) % DAY_MINUTES)
}

fn utc_offset(text: &str) -> Option<i64> {
    match text.split_at_checked(1) {
        None if text.is_empty() => Some(0),
        Some(("+", ahead)) => minutes(ahead),
        Some(("-", behind)) => minutes(behind).map(|minutes| -minutes),
        _ => None,
    }
}

impl FromStr for Failback {
    type Err = String;

    fn from_str(text: &str) -> Result<Failback, String> {
        match (text, text.strip_prefix("window=")) {
            ("" | "prevent" | "never", _) => Ok(Failback::Prevent),
            ("immediate", _) => Ok(Failback::Immediate),
            ("idle", _) => Ok(Failback::Idle),
            (_, Some(window)) => Window::read(window).map(Failback::Window).ok_or_else(|| {
                "has no valid window; give it as window=Sat,02:00-05:00 or window=Mon-Fri,22:00-02:00,UTC+1".to_owned()
            }),
            _ => Err("is not a failback policy; give prevent, immediate, idle or window=Sat,02:00-05:00".to_owned()),
        }
    }
}

impl fmt::Display for Failback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Window { days, opens, closes, offset } = match self {
            Failback::Prevent => return f.write_str("prevent"),
            Failback::Immediate => return f.write_str("immediate"),
            Failback::Idle => return f.write_str("idle"),
            Failback::Window(window) => *window,
        };
        let time = |minutes: i64| format!("{:02}:{:02}", minutes / 60, minutes % 60);
        f.write_str("window=")?;
        for (_, day) in DAYS.iter().enumerate().filter(|(place, _)| days != EVERY_DAY && days >> place & 1 == 1) {
            write!(f, "{day},")?;
        }
        write!(f, "{}-{},UTC", time(opens), time(closes))?;
        if offset == 0 { Ok(()) } else { write!(f, "{}{}", if offset < 0 { '-' } else { '+' }, time(offset.abs())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_opens_on_its_days_in_its_time_zone() {
        let failback: Failback = "window=fri-Sat,23:00-2:00,UTC+1".parse().expect("a window");
        assert_eq!(failback.to_string(), "window=Fri,Sat,23:00-02:00,UTC+01:00");
        assert_eq!(failback.to_string().parse(), Ok(failback));
        let Failback::Window(window) = failback else { panic!("{failback}") };
        // Hours since Thursday 00:00 UTC.
        let open: Vec<u64> = (0..7 * 24).filter(|hour| window.is_open(WallTime(hour * 3_600_000))).collect();
        assert_eq!(open, [46, 47, 48, 70, 71, 72]);
        for wrong in ["window=", "window=Sat", "window=25:00-26:00", "window=2:00-2:00", "window=2:00-3:00,CET", "soon"]
        {
            assert!(wrong.parse::<Failback>().is_err(), "{wrong}");
        }
    }
}
