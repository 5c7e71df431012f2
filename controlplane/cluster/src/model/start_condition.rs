//! The condition under which a member of a group starts: names of other members, joined by `&` and `|`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::ids::Name;
use crate::model::digest::StableHash;

/// Maximum length of a condition: enough to name every other member of the largest group.
const BYTES_MAX: usize = 4_096;
/// Maximum depth of parentheses, so that no input exhausts the stack.
const DEPTH_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum After {
    Member(Name),
    /// Holds if it is empty.
    All(Vec<After>),
    Any(Vec<After>),
}

impl Default for After {
    fn default() -> After {
        After::All(Vec::new())
    }
}

impl After {
    pub fn holds(&self, is_there: &impl Fn(&Name) -> bool) -> bool {
        match self {
            After::Member(name) => is_there(name),
            After::All(parts) => parts.iter().all(|part| part.holds(is_there)),
            After::Any(parts) => parts.iter().any(|part| part.holds(is_there)),
        }
    }

    /// Returns the part of the condition that does not hold; `None` if it holds.
    pub fn missing(&self, is_there: &impl Fn(&Name) -> bool) -> Option<After> {
        match self {
            _ if self.holds(is_there) => None,
            After::Member(_) => Some(self.clone()),
            After::All(parts) => Some(joined(parts.iter().filter_map(|it| it.missing(is_there)).collect(), After::All)),
            After::Any(parts) => Some(joined(parts.iter().filter_map(|it| it.missing(is_there)).collect(), After::Any)),
        }
    }

    pub fn rename(&mut self, former: &Name, name: &Name) {
        match self {
            After::Member(member) if member == former => *member = name.clone(),
            After::Member(_) => {}
            After::All(parts) | After::Any(parts) => parts.iter_mut().for_each(|part| part.rename(former, name)),
        }
    }

    pub fn names(&self) -> Vec<&Name> {
        match self {
            After::Member(name) => vec![name],
            After::All(parts) | After::Any(parts) => parts.iter().flat_map(After::names).collect(),
        }
    }
}

fn joined(mut parts: Vec<After>, join: fn(Vec<After>) -> After) -> After {
    if parts.len() == 1 { parts.remove(0) } else { join(parts) }
}

/// Reads `db & (cache-1 | cache-2)`. `&` binds more tightly than `|`. An empty text is no condition.
impl FromStr for After {
    type Err = String;

    fn from_str(text: &str) -> Result<After, String> {
        let mut rest = text.trim();
        if rest.is_empty() {
            return Ok(After::default());
        }
        let too_long = || format!("is longer than {BYTES_MAX} bytes");
        if rest.len() > BYTES_MAX {
            return Err(too_long());
        }
        let after = alternatives(&mut rest, 0)?;
        match rest.trim() {
            // The printed form is what is stored and read again, so it must keep the limits too.
            "" if after.to_string().len() > BYTES_MAX => Err(too_long()),
            "" => Ok(after),
            rest => Err(format!("has {rest:?} where `&`, `|` or the end should be")),
        }
    }
}

fn alternatives(rest: &mut &str, depth: usize) -> Result<After, String> {
    let mut any = Vec::new();
    loop {
        let mut all = vec![operand(rest, depth)?];
        while takes(rest, '&') {
            all.push(operand(rest, depth)?);
        }
        any.push(joined(all, After::All));
        if !takes(rest, '|') {
            return Ok(joined(any, After::Any));
        }
    }
}

fn operand(rest: &mut &str, depth: usize) -> Result<After, String> {
    if takes(rest, '(') {
        if depth == DEPTH_MAX {
            return Err(format!("has more than {DEPTH_MAX} levels of parentheses"));
        }
        let inner = alternatives(rest, depth + 1)?;
        return if takes(rest, ')') { Ok(inner) } else { Err("has a `(` without its `)`".to_owned()) };
    }
    let (word, behind) =
        rest.split_at(rest.find(|it: char| it.is_whitespace() || "&|()".contains(it)).unwrap_or(rest.len()));
    *rest = behind;
    match word {
        "" => Err("lacks the name of a member beside an `&`, `|` or `(`".to_owned()),
        word => Name::new(word).map(After::Member).map_err(|error| error.to_string()),
    }
}

fn takes(rest: &mut &str, sign: char) -> bool {
    *rest = rest.trim_start();
    rest.strip_prefix(sign).map(|behind| *rest = behind).is_some()
}

/// Prints what reads back as the same condition, with no more levels of parentheses than it was written with.
impl fmt::Display for After {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (parts, sign) = match self {
            After::Member(name) => return write!(f, "{name}"),
            After::All(parts) => (parts, " & "),
            After::Any(parts) => (parts, " | "),
        };
        let part = |part: &After| match (self, part) {
            (_, After::Member(_)) | (After::Any(_), After::All(_)) => part.to_string(),
            _ => format!("({part})"),
        };
        f.write_str(&parts.iter().map(part).collect::<Vec<_>>().join(sign))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condition_reads_back_as_it_is_printed() {
        for (text, printed) in
            [("", ""), (" a&b|c ", "a & b | c"), ("a&((b|c))", "a & (b | c)"), ("(a&b)&c", "(a & b) & c")]
        {
            let after: After = text.parse().expect(text);
            assert_eq!((after.to_string(), printed.parse()), (printed.to_owned(), Ok(after)));
        }
        for wrong in ["a b", "a &", "& a", "(a", "a)", "()", "A", "a && b", &"(".repeat(4_000), &"a&".repeat(3_000)] {
            assert!(wrong.parse::<After>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn one_alternative_is_enough() {
        let after: After = "db & (cache-1 | cache-2)".parse().expect("a condition");
        let missing = |there: &[&str]| after.missing(&|name| there.contains(&name.as_str())).map(|it| it.to_string());
        assert_eq!(missing(&["db", "cache-2"]), None);
        assert_eq!(missing(&["cache-2"]).as_deref(), Some("db"));
        assert_eq!(missing(&["db"]).as_deref(), Some("cache-1 | cache-2"));
    }
}
