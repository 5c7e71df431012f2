//! The words of a refusal. From [`crate::level::RULES`] on, a remembered refusal is hashed by its code. Below that level its
//! words are hashed, so a refusal that is reworded keeps its old words too: see [`reworded`].

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::model::digest::{StableHash, Stream};
use crate::model::reason::{Wording, Words};

#[derive(Clone, Debug, Eq)]
pub struct RefusalText {
    text: Arc<str>,
    old: Option<Arc<str>>,
}

/// Formats a refusal in both wordings. Both take the same arguments.
macro_rules! reworded {
    ($current:literal, was $old:literal $(, $argument:expr)* $(,)?) => {
        $crate::command::RefusalText::worded(|wording| match wording {
            $crate::model::reason::Wording::Current => format!($current $(, $argument)*),
            $crate::model::reason::Wording::Old => format!($old $(, $argument)*),
        })
    };
}
pub(crate) use reworded;

/// Returns a refusal that begins with a time, whose old wording is in seconds.
pub(crate) fn about_time(time: crate::Span, rest: &str) -> RefusalText {
    RefusalText::worded(|wording| format!("{} {rest}", time.words(wording)))
}

impl RefusalText {
    /// For a refusal with a part that has two wordings, such as a time or a rejection.
    pub(crate) fn worded(words: impl Fn(Wording) -> String) -> RefusalText {
        RefusalText { text: words(Wording::Current).into(), old: Some(words(Wording::Old).into()) }
    }
}

/// A remembered refusal has only one wording, and equals the first answer.
impl PartialEq for RefusalText {
    fn eq(&self, other: &RefusalText) -> bool {
        self.text == other.text
    }
}

impl Words for RefusalText {
    fn words(&self, wording: Wording) -> String {
        self.old.as_ref().filter(|_| wording == Wording::Old).unwrap_or(&self.text).to_string()
    }
}

impl<T: Into<Arc<str>>> From<T> for RefusalText {
    fn from(text: T) -> RefusalText {
        RefusalText { text: text.into(), old: None }
    }
}

impl Deref for RefusalText {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for RefusalText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl StableHash for RefusalText {
    fn feed(&self, stream: &mut Stream) {
        self.text.feed(stream);
    }
}
