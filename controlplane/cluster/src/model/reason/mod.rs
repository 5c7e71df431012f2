//! Reasons as data. The state stores a [`Reason`] with its arguments, and it is put into words when it is shown. So a
//! new wording changes no state hash.
//!
//! Below [`REASONS`] members store and hash the finished sentence, which is in the *old wording*. `table` has both
//! wordings of each reason, and `old_records` reads the sentences that were stored.

mod table;
mod old_records;

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use table::{Estimate, Reason};

use super::digest::{self, StableHash, Stream};
use crate::level::REASONS;

/// Maximum length of a text that [`Reason::reported`] keeps.
const REPORTED_MAX: usize = 1_000;
/// Begins a reason that is encoded as JSON, as in RFC 7464. No sentence begins with this control character.
const JSON_MARK: char = '\u{1e}';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wording {
    Current,
    /// The sentences that older versions compute too. They must never change.
    Old,
}

/// A value that can be the argument of a reason.
pub trait Words {
    fn words(&self, wording: Wording) -> String;
}

impl Reason {
    /// Returns the text of a node or program as one line of limited length.
    pub fn reported(text: &str) -> Reason {
        let line = text.replace(char::is_control, " ");
        Reason::Reported { text: line[..line.floor_char_boundary(REPORTED_MAX)].into() }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.words(Wording::Current))
    }
}

/// A reason in the form that all members of a cluster store alike, or none. Only [`crate::State::storable`] and the
/// decoding of stored data make one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReason(Option<Arc<Reason>>);

impl StoredReason {
    pub(crate) fn at_level(level: u32, reason: &Reason) -> StoredReason {
        match reason {
            Reason::Reported { text } | Reason::Old { text } if text.is_empty() => StoredReason::default(),
            _ if level >= REASONS => StoredReason(Some(Arc::new(reason.clone()))),
            _ => StoredReason::old(&reason.words(Wording::Old)),
        }
    }

    /// Returns the sentence of an old record.
    pub fn old(text: &str) -> StoredReason {
        StoredReason((!text.is_empty()).then(|| Arc::new(Reason::Old { text: text.into() })))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns it as the cause in another reason or in an event.
    pub fn cause(&self) -> Arc<Reason> {
        self.0.clone().unwrap_or_else(|| Arc::new(Reason::Old { text: Arc::default() }))
    }

    /// Returns the sentence, if it is an old record.
    pub fn sentence(&self) -> Option<&str> {
        match self.0.as_deref() {
            None => Some(""),
            Some(Reason::Old { text }) => Some(text),
            Some(_) => None,
        }
    }

    /// Whether it is `reason`, in either form.
    pub fn is(&self, reason: &Reason) -> bool {
        match self.sentence() {
            Some(sentence) => sentence == reason.words(Wording::Old),
            None => self.0.as_deref() == Some(reason),
        }
    }

    /// Whether it is the note of a verification that has proved nothing.
    pub fn is_inconclusive(&self) -> bool {
        match self.0.as_deref() {
            Some(Reason::NotVerified { .. }) => true,
            Some(Reason::Old { text }) => text.starts_with(old_records::NOT_VERIFIED),
            _ => false,
        }
    }

    /// Returns the value for the field of a message, which older versions fill with the sentence.
    pub fn encoded(&self) -> String {
        match self.sentence() {
            Some(sentence) => sentence.to_owned(),
            None => format!("{JSON_MARK}{}", serde_json::to_string(&self.0).expect("it has no map with odd keys")),
        }
    }

    /// Never fails, because an old record may quote any text of a node, and its snapshot must stay readable.
    pub fn decoded(field: &str) -> StoredReason {
        let typed = field.strip_prefix(JSON_MARK).and_then(|json| serde_json::from_str(json).ok());
        typed.map_or_else(|| StoredReason::old(field), |reason| StoredReason(Some(reason)))
    }
}

impl fmt::Display for StoredReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_ref().map_or(Ok(()), |reason| reason.fmt(f))
    }
}

/// An old record keeps the hash of its sentence.
impl StableHash for StoredReason {
    fn feed(&self, stream: &mut Stream) {
        match self.sentence() {
            Some(sentence) => sentence.feed(stream),
            None => self.0.feed(stream),
        }
    }
}

/// The order picks the example that a decision keeps. So it must depend neither on wording nor on the order of `table`.
impl Ord for StoredReason {
    fn cmp(&self, other: &StoredReason) -> Ordering {
        self.sentence().cmp(&other.sentence()).then_with(|| digest::of(self).cmp(&digest::of(other)))
    }
}

impl PartialOrd for StoredReason {
    fn partial_cmp(&self, other: &StoredReason) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A sentence that each member words by itself, so the hash leaves it out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unhashed(pub Arc<str>);

impl StableHash for Unhashed {
    fn feed(&self, _: &mut Stream) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::container::Exit;
    use crate::model::time::Span;

    /// Words that the table of old records would change.
    const TYPED: &str = "its files lie on NAS 2; query takes 120.0 s";

    fn spent(cause: Reason) -> Reason {
        Reason::RestartsSpent { cause: cause.into(), restarts: 3, period: Span::seconds(1_200) }
    }

    #[test]
    fn older_levels_store_and_hash_the_old_sentence() {
        let reason = spent(Reason::Ended { node: "n1".into(), exit: Exit::Code(1) });
        let stored = StoredReason::at_level(REASONS - 1, &reason);
        let sentence = "ended on n1: exit code 1; 3 restarts in 1200.0 s are spent";
        assert_eq!((stored.encoded().as_str(), digest::of(&stored)), (sentence, digest::of(&sentence)));
        assert_eq!(stored.to_string(), "ended on n1: exit code 1; 3 restarts in 20 min are spent");
        assert_eq!(stored.to_string(), reason.to_string());
        assert!(stored.is(&reason));
        assert_eq!(digest::of(&StoredReason::default()), digest::of(&""));
    }

    #[test]
    fn text_of_a_user_or_program_is_never_reworded() {
        let fault = Reason::Unhealthy { node: "n1".into(), fault: TYPED.into() };
        for reason in [Reason::Operator { text: TYPED.into() }, Reason::reported(TYPED), spent(fault)] {
            let stored = StoredReason::at_level(REASONS, &reason);
            assert!(stored.to_string().contains(TYPED), "{stored}");
            assert_eq!(StoredReason::decoded(&stored.encoded()), stored);
        }
        let odd = format!("{JSON_MARK}{TYPED}");
        assert_eq!(StoredReason::decoded(&odd), StoredReason::old(&odd));
    }

    /// Snapshots rest on these values.
    #[test]
    fn encoding_and_hash_are_frozen() {
        let stored = StoredReason::at_level(REASONS, &spent(Reason::Ended { node: "n1".into(), exit: Exit::Code(1) }));
        let json = r#"{"RestartsSpent":{"cause":{"Ended":{"node":"n1","exit":{"Code":1}}},"restarts":3,"period":1200000000000}}"#;
        assert_eq!(stored.encoded(), format!("\u{1e}{json}"));
        assert_eq!(digest::of(&stored) as u64, 778_620_339_190_529_657);
    }

    #[test]
    fn wording_of_a_refusal_is_not_hashed() {
        let refused = |text: &str| Reason::Refused { code: "wrong-state".into(), text: Unhashed(text.into()) };
        assert_eq!(digest::of(&refused("one wording")), digest::of(&refused("another")));
    }
}
