//! Notes what a restore has lost, in the container's bundle. There it lasts as long as the epoch, whatever the agent does.

use std::fs;
use std::io;
use std::path::Path;

const LOST: &str = "lost";
/// Number of losses that are named. Each has at most 160 bytes, and a report takes 512.
const NAMED_MAX: usize = 3;

pub(super) fn note(bundle: &Path, losses: &[String]) -> io::Result<()> {
    if losses.is_empty() { Ok(()) } else { fs::write(bundle.join(LOST), summary(losses)) }
}

/// Returns in words what the container has lost. Empty if nothing, or if it has not begun with saved memory.
pub fn of(bundle: &Path) -> String {
    fs::read_to_string(bundle.join(LOST)).unwrap_or_default()
}

fn summary(losses: &[String]) -> String {
    let plain = |loss: &String| loss.chars().filter(|it| it.is_ascii_graphic() || *it == ' ').take(160).collect();
    let named = losses.iter().take(NAMED_MAX).map(plain).collect::<Vec<String>>().join(", ");
    match losses.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_losses_fits_into_a_line_of_a_report() {
        assert_eq!(summary(&["a", "b\n", "c", "d", "e"].map(str::to_owned)), "a, b, c and 2 more");
        assert!(summary(&vec!["long".repeat(100); 100_000]).len() <= 512);
    }
}
