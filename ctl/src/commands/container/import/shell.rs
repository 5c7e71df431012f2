//! Reads settings that are written as for a shell. It expands nothing.

use std::collections::BTreeMap;

/// Returns the variables that `text` sets, each with its last value.
pub fn variables(text: &str) -> BTreeMap<String, String> {
    let assignment = |line: &str| {
        let line = line.trim();
        let (name, value) = line.trim_prefix("export ").split_once('=')?;
        (!name.contains('#')).then(|| (name.trim().to_owned(), words(value).join(" ")))
    };
    text.replace("\\\n", "").lines().filter_map(assignment).collect()
}

/// Returns the words of a line without their quotes, up to a comment.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote, mut letters) = (Vec::new(), None::<String>, None, line.chars());
    while let Some(letter) = letters.next() {
        match (letter, quote) {
            _ if quote == Some(letter) => quote = None,
            ('\\', None | Some('"')) => word.get_or_insert_default().extend(letters.next()),
            ('"' | '\'', None) => quote = Some(letter),
            ('#', None) if word.is_none() || line.starts_with(['"', '\'']) => break,
            (' ' | '\t', None) => words.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    words
}

/// Splits a command as LXC does: at blanks, except within a word that begins with a quote.
pub fn arguments(command: &str) -> Vec<String> {
    let (mut arguments, mut rest) = (Vec::new(), command.trim());
    while let Some(first) = rest.chars().next() {
        let (argument, tail) = match first {
            '"' | '\'' => rest[1..].split_once(first).unwrap_or((&rest[1..], "")),
            _ => rest.split_once([' ', '\t']).unwrap_or((rest, "")),
        };
        arguments.push(argument.to_owned());
        rest = tail.trim_start();
    }
    arguments
}
