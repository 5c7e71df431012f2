//! Takes out of a report what viewers may see but strangers should not: first from the fields that may hold it, then from
//! every text that quotes it. `proto::convert::redaction` has removed what viewers may not see.

use std::collections::HashSet;

use serde_json::Value;

const HIDDEN: &str = "***";
/// Shorter words, such as `true`, are too common to be hidden in other texts.
const WORD_MIN: usize = 6;

#[derive(Default)]
pub struct Secrets {
    words: HashSet<String>,
    /// Names of objects stay, even if a variable has one as its value.
    names: HashSet<String>,
}

fn is_separator(it: char) -> bool {
    it.is_whitespace() || "\"'`=,;:@()[]{}<>\\".contains(it)
}

impl Secrets {
    pub fn take_from(&mut self, answer: &mut Value) {
        match answer {
            Value::Array(items) => items.iter_mut().for_each(|item| self.take_from(item)),
            Value::Object(fields) => {
                for (key, value) in fields {
                    match (key.as_str(), value) {
                        ("name", Value::String(name)) => drop(self.names.insert(name.clone())),
                        ("environment" | "annotations", Value::Object(map)) => {
                            map.values_mut().for_each(|it| self.take(it))
                        }
                        ("command" | "up" | "down" | "before" | "after", Value::Array(words)) => {
                            words.iter_mut().skip(1).for_each(|it| self.take(it));
                        }
                        ("sshKeys", Value::Array(keys)) => keys.iter_mut().for_each(|it| self.take(it)),
                        (_, value) => self.take_from(value),
                    }
                }
            }
            _ => {}
        }
    }

    fn take(&mut self, value: &mut Value) {
        let words = value.as_str().unwrap_or_default().split(is_separator);
        self.words.extend(words.filter(|it| it.len() >= WORD_MIN).map(str::to_owned));
        *value = HIDDEN.into();
    }

    pub fn remove_from(&self, answer: &mut Value) {
        match answer {
            Value::Array(items) => items.iter_mut().for_each(|item| self.remove_from(item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.remove_from(field)),
            Value::String(text) => *text = self.without(text),
            _ => {}
        }
    }

    pub fn without(&self, text: &str) -> String {
        let text: String = text.split_inclusive('\n').map(without_arguments).collect();
        let text: String = text.split_inclusive(char::is_whitespace).map(without_credentials).collect();
        let pieces = text.split_inclusive(is_separator).flat_map(|piece| {
            let word = piece.trim_end_matches(is_separator);
            let is_token = matches!(word.as_bytes(), [b'q', _, b'1', b'_', ..]);
            let is_known = [word, word.trim_end_matches('.')].iter().any(|it| self.words.contains(*it));
            [if is_token || is_known && !self.names.contains(word) { HIDDEN } else { word }, &piece[word.len()..]]
        });
        pieces.collect()
    }
}

fn without_arguments(line: &str) -> String {
    match proto::program_output::before_arguments(line) {
        Some(start) => format!("{start} {HIDDEN}{}", &line[line.trim_end().len()..]),
        None => line.to_owned(),
    }
}

/// Hides the user, the password and the query of a URL or path.
fn without_credentials(piece: &str) -> String {
    let (word, space) = piece.split_at(piece.trim_end().len());
    let word = match word.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1))) {
        Some((scheme, rest)) => format!("{scheme}://{HIDDEN}@{rest}"),
        None => word.to_owned(),
    };
    match word.split_once('?').filter(|(path, _)| path.contains('/')) {
        Some((path, _)) => format!("{path}?{HIDDEN}{space}"),
        None => word + space,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_leave_their_fields_and_every_text_that_quotes_them() {
        let mut answer = json!([{
            "name": "database",
            "environment": { "PASSWORD": "hunter-two", "HOST": "database", "PIN": "12" },
            "command": ["serve", "--key=abc123def"],
            "lastEnd": "database: wrong password \"hunter-two\", key abc123def.",
        }]);
        let mut secrets = Secrets::default();
        secrets.take_from(&mut answer);
        secrets.remove_from(&mut answer);
        let expected = json!([{
            "name": "database",
            "environment": { "PASSWORD": "***", "HOST": "***", "PIN": "***" },
            "command": ["serve", "***"],
            "lastEnd": "database: wrong password \"***\", key ***",
        }]);
        assert_eq!(answer, expected);
        assert_eq!(secrets.without("probe exec:mysql -pold failed\nnext"), "probe exec:mysql ***\nnext");
        assert_eq!(
            secrets.without("token=qt1_abc rest:https://me:p@ss@host/x /well?key=1\nwhy? é"),
            "token=*** rest:https://***@host/x /well?***\nwhy? é"
        );
    }
}
