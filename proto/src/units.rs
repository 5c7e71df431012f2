//! Parses sizes, cores and times as people write them, on the command line and in manifests.

/// Smallest size that may lack its unit. Other programs read `512` as MiB and `8` as GiB.
const PLAIN_BYTES_MIN: u64 = 1 << 20;

/// Returns the bytes of `512MiB`, `1.5GiB`, `2GB`, or of a large plain number. Also takes `512Mi`, as Kubernetes writes
/// it, and `512m` or `1G` in powers of 1024, as Docker, LVM and Proxmox do.
pub fn bytes(text: &str) -> Result<u64, String> {
    let end = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic()).len();
    let (number, unit) = text.split_at(end);
    let size = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "ki" | "kib" => 1 << 10,
        "m" | "mi" | "mib" => 1 << 20,
        "g" | "gi" | "gib" => 1 << 30,
        "t" | "ti" | "tib" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return Err("has an unknown unit; use KiB, MiB, GiB or TiB, or kB, MB, GB or TB".to_owned()),
    };
    let bytes = if size == 1 { scaled(number.trim_end(), size) } else { rounded(number.trim_end(), size) };
    match bytes {
        Some(1..PLAIN_BYTES_MIN) if unit.is_empty() => Err(format!("has no unit; write {number}MiB or {number}GiB")),
        bytes => bytes.ok_or_else(|| "is not a size; give it as 512MiB or 1.5GiB".to_owned()),
    }
}

/// Returns the bytes a second of `50MiB/s` or `50MiB`.
pub fn rate(text: &str) -> Result<u64, String> {
    let size = text.trim().trim_suffix("/s");
    let unit = size.trim_start_matches(|letter: char| !letter.is_ascii_alphabetic());
    let is_bits = unit.ends_with('b') && unit.starts_with(|first: char| first.is_ascii_uppercase());
    if is_bits || unit.ends_with("bit") || unit.ends_with("bps") {
        return Err("seems to be in bits; give bytes a second, such as 50MiB/s".to_owned());
    }
    if unit.is_empty() {
        return Err("has no unit; give it as 50MiB/s".to_owned());
    }
    bytes(size)
}

/// Returns the thousandths of a core in `500m`, `2` or `1.5`.
pub fn cpu_millis(text: &str) -> Result<u64, String> {
    let (number, size) = text.strip_suffix('m').map_or((text, 1_000), |millis| (millis, 1));
    scaled(number, size).ok_or_else(|| "is not a number of cores; give it as 500m, 2 or 1.5".to_owned())
}

/// Returns the milliseconds in `500ms`, `30 s`, `5min`, `1h30m`, or `7d`. Only 0 needs no unit; the cluster decides
/// whether that is allowed.
pub fn millis(text: &str) -> Result<u64, String> {
    match scaled(text.trim(), 1_000_000_000) {
        Some(0) => return Ok(0),
        Some(_) => return Err(format!("has no unit; write {0}s, {0}min, {0}h or {0}d", text.trim())),
        None => {}
    }
    // `5M` would be five months.
    let span = humantime::parse_duration(text).ok().filter(|_| !text.contains('M'));
    let millis = span.and_then(|span| u64::try_from(span.as_millis()).ok().filter(|it| *it > 0 || span.is_zero()));
    millis.ok_or_else(|| "is not a time; give it as 500ms, 30s, 5min, 1h30m or 7d".to_owned())
}

/// As [`millis`], for a time that may well be months long. There `m` is refused unless it follows hours, because restic
/// and others read it as months.
pub fn long_millis(text: &str) -> Result<u64, String> {
    let mut unit_before = "";
    for unit in text.split(|letter: char| !letter.is_ascii_alphabetic()).filter(|unit| !unit.is_empty()) {
        if unit.eq_ignore_ascii_case("m") && !unit_before.starts_with('h') {
            let place = unit.as_ptr().addr() - text.as_ptr().addr();
            let (before, after) = (&text[..place], &text[place + 1..]);
            return Err(format!("could mean minutes or months; write {before}min{after} or {before}months{after}"));
        }
        unit_before = unit;
    }
    millis(text)
}

/// Multiplies a decimal number without a sign by `size`. Returns `None` unless the result is a whole number.
fn scaled(number: &str, size: u64) -> Option<u64> {
    let (value, unit) = fraction(number, size)?;
    value.is_multiple_of(unit).then(|| u64::try_from(value / unit).ok()).flatten()
}

/// As [`scaled`], but rounds to the nearest whole number, unless that would turn something into nothing.
fn rounded(number: &str, size: u64) -> Option<u64> {
    let (value, unit) = fraction(number, size)?;
    u64::try_from(value.checked_add(unit / 2)? / unit).ok().filter(|whole| *whole > 0 || value == 0)
}

/// Returns a decimal number without a sign, times `size`, as numerator and denominator.
fn fraction(number: &str, size: u64) -> Option<(u128, u128)> {
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    let digits = |text: &str| text.bytes().all(|it| it.is_ascii_digit());
    if whole.is_empty() || !digits(whole) || !digits(part) || part.len() > 9 || number.ends_with('.') {
        return None;
    }
    let unit = 10_u128.pow(u32::try_from(part.len()).ok()?);
    let value = format!("{whole}{part}").parse::<u128>().ok()?.checked_mul(size.into())?;
    Some((value, unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_that_could_be_misread_is_refused_with_its_spellings() {
        type Parser = fn(&str) -> Result<u64, String>;
        let refused: [(Parser, &str, &str); 10] = [
            (millis, "7", "7s, 7min, 7h or 7d"),
            (millis, " 1.5 ", "has no unit"),
            (long_millis, "7", "has no unit"),
            (long_millis, "7m", "7min or 7months"),
            (long_millis, "1y6m", "1y6min or 1y6months"),
            (long_millis, "2 M 3d", "2 min 3d or 2 months 3d"),
            (bytes, "512", "512MiB or 512GiB"),
            (rate, "100000000", "has no unit"),
            (rate, "100Mb/s", "bits"),
            (rate, "1Gbit/s", "bits"),
        ];
        for (parse, text, words) in refused {
            assert!(parse(text).is_err_and(|problem| problem.contains(words)), "{text}: {:?}", parse(text));
        }
        assert_eq!(["0", "1h30m", "7min"].map(long_millis), [0, 5_400_000, 420_000].map(Ok));
        assert_eq!(long_millis("2months"), Ok(2 * 2_630_016_000));
        assert_eq!(["50MiB/s", "50MB", "50m/s"].map(rate), [50 << 20, 50_000_000, 50 << 20].map(Ok));
    }
}
