//! Puts the sentences of old records into today's words. They were stored below [`crate::level::REASONS`], and nothing in
//! them tells our words from those of a user. No row is ever added.

use crate::model::time::Span;

/// The beginning of the note of a verification that has proved nothing.
pub(super) const NOT_VERIFIED: &str = "not verified";

/// A stored phrase, and the one that is shown.
const PHRASES: &[(&str, &str)] = &[
    (
        "its agent has not said that it knows all that the container asks for: upgrade it, if it is older",
        "its agent has not reported that it supports this container; wait if it has just started, upgrade it if it is older",
    ),
    ("no runtime works there", "the node has no working container runtime"),
    ("its ports lead to no container: ", "the node cannot forward ports to containers: "),
    ("upkeep of ", "maintenance of "),
    (", or call it off: ", ", or cancel it: "),
    (" are kept strictly apart by ", " are in the strict anti-affinity group "),
    ("its private area lies on ", "its volume is on "),
    (" is not to be had there: ", " is not available there: "),
    ("; import it anew under another name", "; `quoratectl template verify` says how to repair it"),
    (" brings it, or says why nobody can", " copies it, or says why it cannot"),
];

pub(super) fn in_current_words(sentence: &str) -> String {
    PHRASES.iter().fold(plain_times(sentence), |text, (stored, shown)| text.replace(stored, shown))
}

/// Rewrites whole seconds in the old wording: `1200.0 s` becomes `20 min`.
fn plain_times(text: &str) -> String {
    let (mut plain, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(" s") {
        let number = before.rsplit(' ').next().unwrap_or_default();
        let seconds = number.strip_suffix(".0").or(number.strip_suffix(".00")).and_then(|it| it.parse::<u32>().ok());
        plain += &match seconds.filter(|_| !after.starts_with(char::is_alphanumeric)) {
            Some(seconds) => format!("{}{}", &before[..before.len() - number.len()], Span::seconds(seconds.into())),
            None => format!("{before} s"),
        };
        rest = after;
    }
    plain + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_sentences_are_shown_in_plain_words() {
        for (stored, shown) in [
            ("upkeep of nas", "maintenance of nas"),
            ("1 node: no runtime works there", "1 node: the node has no working container runtime"),
            ("3 restarts in 1200.0 s are spent; so are 2 in 5.00 s", "3 restarts in 20 min are spent; so are 2 in 5 s"),
            ("version 2.0 starts within 1.25 s", "version 2.0 starts within 1.25 s"),
            ("4096 is below 1048576 (1 MiB)", "4096 is below 1048576 (1 MiB)"),
        ] {
            assert_eq!(in_current_words(stored), shown);
        }
    }
}
