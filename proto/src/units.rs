//! Parses sizes, cores and times as people write them, on the command line and in manifests.

/// Returns the bytes of `512MiB`, `1.5GiB`, `2GB`, or of a plain number. Also takes `512Mi`, as Kubernetes writes it,
/// and `512m` or `1G` in powers of 1024, as Docker, LVM and Proxmox do.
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
    bytes.ok_or_else(|| "is not a size; give it as 512MiB or 1.5GiB".to_owned())
}

/// Returns the thousandths of a core in `500m`, `2` or `1.5`.
pub fn cpu_millis(text: &str) -> Result<u64, String> {
    let (number, size) = text.strip_suffix('m').map_or((text, 1_000), |millis| (millis, 1));
    scaled(number, size).ok_or_else(|| "is not a number of cores; give it as 500m, 2 or 1.5".to_owned())
}

/// Returns the milliseconds in `500ms`, `30 s`, `5min`, `1h30m`, `7d`, or in a plain number of seconds. The cluster
/// decides whether 0 is allowed.
pub fn millis(text: &str) -> Result<u64, String> {
    let with_units = || {
        // `5M` would be five months.
        let span = humantime::parse_duration(text).ok().filter(|_| !text.contains('M'))?;
        u64::try_from(span.as_millis()).ok().filter(|millis| *millis > 0 || span.is_zero())
    };
    scaled(text, 1_000)
        .or_else(with_units)
        .ok_or_else(|| "is not a time; give it as 500ms, 30s, 5m, 1h30m or 7d".to_owned())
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
