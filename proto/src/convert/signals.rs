//! Names of signals. Their numbers are those of signal(7) for x86 and ARM.

use super::{ConvertError, Result};

const NAMES: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP TSTP \
                     TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";
const RTMIN: u32 = 34;
const RTMAX: u32 = 64;

/// Reads `SIGINT`, `int`, `2` or `SIGRTMIN+3`. The empty text is 0.
pub fn number(text: &str) -> Result<u32> {
    let name = text.trim().to_uppercase();
    let offset = |text: &str| if text.is_empty() { Some(0) } else { text.parse::<i32>().ok() };
    let number = match name.trim_prefix("SIG") {
        _ if name.is_empty() => Some(0),
        name if let Some(rest) = name.strip_prefix("RTMIN") => offset(rest).and_then(|it| RTMIN.checked_add_signed(it)),
        name if let Some(rest) = name.strip_prefix("RTMAX") => offset(rest).and_then(|it| RTMAX.checked_add_signed(it)),
        name => (1..).zip(NAMES.split(' ')).find(|(_, it)| *it == name).map(|(number, _)| number).or(name.parse().ok()),
    };
    number
        .filter(|it| *it <= RTMAX)
        .ok_or_else(|| ConvertError::invalid("stop_signal", format!("{text:?} is not a signal such as SIGINT")))
}

pub fn name(number: u32) -> String {
    let Some(place) = number.checked_sub(1) else { return String::new() };
    NAMES.split(' ').nth(place as usize).map_or_else(|| number.to_string(), |name| format!("SIG{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_read_as_images_and_people_write_them() {
        let texts = ["SIGINT", " quit\r", "28", "SIGRTMIN+3", "RTMAX-1", "", "SIG", "65", "SIGFOO"];
        let numbers = [Some(2), Some(3), Some(28), Some(37), Some(63), Some(0), None, None, None];
        assert_eq!(texts.map(|text| number(text).ok()), numbers);
        assert!((0..=RTMAX).all(|it| number(&name(it)) == Ok(it)));
    }
}
