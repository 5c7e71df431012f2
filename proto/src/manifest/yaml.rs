//! Parses YAML, and JSON, into a tree with line numbers. Scalars stay as they were written, because the field decides
//! what they mean: the version `1.10` and the name `no` are text. Custom tags are refused, and so are aliases that
//! expand to far more than the text.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use saphyr_parser::{Event, Parser, ScalarStyle, Tag};

/// Maximum depth of lists and maps: deeper than any message of the API.
const DEPTH_MAX: usize = 32;
/// Maximum memory for the copies that anchors and aliases make, in bytes: a few lines of aliases can stand for more than
/// any memory holds. It is enough for 10,000 containers that share 30 keys; a longer text gets more.
const COPIES_MAX: usize = 64 << 20;
const COPIES_PER_BYTE: usize = 8;
/// Estimated memory that the allocator needs for a string or list, beside its content.
const ALLOCATION: usize = 32;
/// The key under which a map takes over the entries of others that it does not have itself, as other programs that read YAML do.
/// Source: https://yaml.org/type/merge.html.
const MERGE: &str = "<<";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Starts at 1.
    pub line: usize,
    pub what: What,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// `plain`: without quotes, so it may also be a number, a boolean or null.
    Scalar {
        text: String,
        plain: bool,
    },
    List(Vec<Node>),
    /// In the order of the text, with repeated keys.
    Map(Vec<(Key, Node)>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    pub line: usize,
    pub text: String,
}

/// Why a text cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    pub line: usize,
    pub problem: String,
}

impl Node {
    /// Whether this is null in YAML's core schema: no value, `null` or `~`.
    pub fn is_null(&self) -> bool {
        let nulls = ["", "~", "null", "Null", "NULL"];
        matches!(&self.what, What::Scalar { text, plain: true } if nulls.contains(&text.as_str()))
    }

    /// Returns the entries of a map; none for anything else.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &Node)> {
        let entries = if let What::Map(entries) = &self.what { entries.as_slice() } else { &[] };
        entries.iter().map(|(key, value)| (key.text.as_str(), value))
    }

    pub fn get(&self, key: &str) -> Option<&Node> {
        self.entries().find(|(known, _)| *known == key).map(|(_, value)| value)
    }

    pub fn text(&self) -> Option<&str> {
        if let What::Scalar { text, .. } = &self.what { Some(text) } else { None }
    }

    /// Whether there is no value at all behind a key or a dash.
    pub fn is_empty(&self) -> bool {
        matches!(&self.what, What::Scalar { text, plain: true } if text.is_empty())
    }
}

/// A list or map whose end has not been reached.
struct Open {
    node: Node,
    /// 0 without an anchor.
    anchor: usize,
    key: Option<Key>,
}

#[derive(Default)]
struct Reader {
    open: Vec<Open>,
    /// Each value with its [`weight`].
    anchors: HashMap<usize, (Node, usize)>,
    /// Memory that further copies may take, in bytes.
    budget: usize,
    copies_max: usize,
    documents: Vec<Node>,
}

/// Returns the documents of `text`, without those that are empty.
pub fn documents(text: &str) -> Result<Vec<Node>, Unreadable> {
    documents_within(text, COPIES_MAX)
}

/// As [`documents`], with `copies_max` bytes for what aliases stand for.
pub fn documents_within(text: &str, copies_max: usize) -> Result<Vec<Node>, Unreadable> {
    let mut reader = Reader { copies_max, budget: copies_max + COPIES_PER_BYTE * text.len(), ..Reader::default() };
    for event in Parser::new_from_str(&without_surrogates(text)) {
        let (event, span) = event.map_err(|error| {
            let line = error.marker().line();
            Unreadable { line, problem: format!("{}{}", error.info(), invisible(text, line)) }
        })?;
        let line = span.start.line();
        reader.take(event, line).map_err(|problem| Unreadable { line, problem })?;
    }
    Ok(reader.documents)
}

/// Replaces escaped surrogate pairs of JSON, such as `\ud83d\ude00`, by the character. YAML does not have them (RFC 8259,
/// section 7); everything else in JSON is valid YAML.
fn without_surrogates(text: &str) -> Cow<'_, str> {
    if !text.trim_start().starts_with(['{', '[']) || !text.contains("\\u") {
        return Cow::Borrowed(text);
    }
    let unit = |escape: &str| u16::from_str_radix(escape.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let (mut written, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = rest.find('\\') {
        written.push_str(&rest[..at]);
        rest = &rest[at..];
        let pair = [unit(rest), rest.get(6..).and_then(unit)].into_iter().flatten();
        let (character, length) = match char::decode_utf16(pair).next() {
            Some(Ok(character)) if character > '\u{ffff}' => (Some(character), 12),
            // The backslash and what it escapes, which may be another backslash.
            _ => (None, rest.chars().take(2).map(char::len_utf8).sum()),
        };
        match character {
            Some(character) => written.push(character),
            None => written.push_str(&rest[..length]),
        }
        rest = &rest[length..];
    }
    written.push_str(rest);
    Cow::Owned(written)
}

/// Names the cause of a syntax error near `line` that cannot be seen in an editor; empty if there is none.
fn invisible(text: &str, line: usize) -> String {
    let near = text.lines().enumerate().take(line).skip(line.saturating_sub(2));
    let found = near.filter(|(_, line)| line.contains('\u{a0}')).map(|(at, _)| at + 1).next();
    found.map_or(String::new(), |line| format!("; line {line} has a non-breaking space, replace it by a normal one"))
}

impl Reader {
    fn take(&mut self, event: Event<'_>, line: usize) -> Result<(), String> {
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let plain = is_plain(style == ScalarStyle::Plain, tag.as_deref())?;
                self.stand(Node { line, what: What::Scalar { text: text.into_owned(), plain } }, anchor)
            }
            Event::SequenceStart(anchor, tag) => {
                is_plain(true, tag.as_deref())?;
                self.begin(What::List(Vec::new()), line, anchor)
            }
            Event::MappingStart(anchor, tag) => {
                is_plain(true, tag.as_deref())?;
                self.begin(What::Map(Vec::new()), line, anchor)
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let Open { mut node, anchor, .. } = self.open.pop().expect("what ends has begun");
                if let What::Map(entries) = &mut node.what {
                    merge(entries)?;
                }
                self.stand(node, anchor)
            }
            Event::Alias(anchor) => {
                let (_, bytes) = self.anchors.get(&anchor).ok_or("an alias refers to a value that contains it")?;
                self.spend(*bytes)?;
                self.stand(self.anchors[&anchor].0.clone(), 0)
            }
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentStart(_) | Event::DocumentEnd => {
                Ok(())
            }
        }
    }

    fn begin(&mut self, what: What, line: usize, anchor: usize) -> Result<(), String> {
        if self.open.len() == DEPTH_MAX {
            return Err(format!("this is nested more than {DEPTH_MAX} levels deep"));
        }
        self.open.push(Open { node: Node { line, what }, anchor, key: None });
        Ok(())
    }

    /// Takes the memory for a copy from the budget, before the copy is made.
    fn spend(&mut self, bytes: usize) -> Result<(), String> {
        let too_much =
            || format!("its aliases expand to more than {} MiB; split it into several files", self.copies_max >> 20);
        self.budget = self.budget.checked_sub(bytes).ok_or_else(too_much)?;
        Ok(())
    }

    /// Adds a complete value to the list or map around it, or to the documents.
    fn stand(&mut self, node: Node, anchor: usize) -> Result<(), String> {
        if anchor > 0 {
            let bytes = weight(&node);
            self.spend(bytes)?;
            self.anchors.insert(anchor, (node.clone(), bytes));
        }
        let Some(Open { node: outer, key, .. }) = self.open.last_mut() else {
            if !node.is_null() {
                self.documents.push(node);
            }
            return Ok(());
        };
        match (&mut outer.what, key.take()) {
            (What::List(items), _) => items.push(node),
            (What::Map(entries), Some(key)) => entries.push((key, node)),
            (What::Map(_), None) => {
                let What::Scalar { text, .. } = node.what else { return Err("a key must be text".to_owned()) };
                *key = Some(Key { line: node.line, text });
            }
            (What::Scalar { .. }, _) => unreachable!("only lists and maps are open"),
        }
        Ok(())
    }
}

/// Whether a scalar may be something other than text, from its quotes and tag. Errs for custom tags: what they ask for,
/// such as decryption, would not be done.
fn is_plain(unquoted: bool, tag: Option<&Tag>) -> Result<bool, String> {
    let Some(tag) = tag else { return Ok(unquoted) };
    let is_core = tag.is_yaml_core_schema();
    match tag.suffix.as_str() {
        "str" if is_core => Ok(false),
        "null" | "bool" | "int" | "float" | "seq" | "map" if is_core => Ok(true),
        // `!` alone marks text.
        suffix if format!("{}{suffix}", tag.handle) == "!" => Ok(false),
        suffix => {
            let tag = if is_core { format!("!!{suffix}") } else { tag.to_string() };
            Err(format!("there is no tag {tag} in manifests; write the value itself"))
        }
    }
}

/// Copies the entries of the maps under `<<` into `entries`, unless they have the key already.
fn merge(entries: &mut Vec<(Key, Node)>) -> Result<(), String> {
    let Some(at) = entries.iter().position(|(key, _)| key.text == MERGE) else { return Ok(()) };
    let (_, merged) = entries.remove(at);
    let maps = match merged.what {
        What::List(items) => items,
        what => vec![Node { line: merged.line, what }],
    };
    let mut known: HashSet<String> = entries.iter().map(|(key, _)| key.text.clone()).collect();
    for map in maps {
        let What::Map(others) = map.what else { return Err("`<<` takes a map, or a list of maps".to_owned()) };
        entries.extend(others.into_iter().filter(|(key, _)| known.insert(key.text.clone())));
    }
    Ok(())
}

/// Estimates the memory that a copy of `node` takes, in bytes.
fn weight(node: &Node) -> usize {
    let of_entry = |(key, value): &(Key, Node)| size_of::<Key>() + ALLOCATION + key.text.len() + weight(value);
    let content = match &node.what {
        What::Scalar { text, .. } => text.len(),
        What::List(items) => items.iter().map(weight).sum(),
        What::Map(entries) => entries.iter().map(of_entry).sum(),
    };
    size_of::<Node>() + ALLOCATION + content
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(node: &Node) -> String {
        match &node.what {
            What::Scalar { text, plain: true } => text.clone(),
            What::Scalar { text, plain: false } => format!("{text:?}"),
            What::List(items) => format!("[{}]", items.iter().map(self::text).collect::<Vec<_>>().join(" ")),
            What::Map(entries) => {
                let entry = |(key, value): &(Key, Node)| format!("{}@{}={}", key.text, key.line, self::text(value));
                format!("{{{}}}", entries.iter().map(entry).collect::<Vec<_>>().join(" "))
            }
        }
    }

    fn read(yaml: &str) -> String {
        let documents = documents(yaml).expect("it is YAML");
        documents.iter().map(text).collect::<Vec<_>>().join(" / ")
    }

    /// Releases took these. saphyr-parser 0.6 refuses them.
    #[test]
    fn some_files_beyond_the_standard_are_read() {
        assert_eq!(read("a: &r 1\n---\nb: *r\n"), "{a@1=1} / {b@3=1}");
        assert_eq!(read("[sh, >x]"), "[sh >x]");
        assert_eq!(read("a: 1 # \u{1b}[31m\n"), "{a@1=1}");
    }

    #[test]
    fn scalars_stay_as_they_were_written_and_keys_know_their_lines() {
        assert_eq!(read("a: 1.10\nb:\n  - no\n  - \"x\"\na: ~\n"), "{a@1=1.10 b@2=[no \"x\"] a@5=~}");
        assert_eq!(read("{\n\t\"a\": [1, true],\n\t\"b\": {\"c\": null}\n}"), "{a@2=[1 true] b@3={c@3=null}}");
        assert_eq!(
            read("# nothing\n---\n---\na: 1\n---\nb: &x {c: 2}\nd: *x\n"),
            "{a@4=1} / {b@6={c@6=2} d@7={c@6=2}}"
        );
        assert_eq!(read(""), "");
    }

    #[test]
    fn what_is_no_yaml_or_too_much_is_refused_with_its_line() {
        assert_eq!(documents("a: 1\nb: [1\nc: 2\n").expect_err("it never ends").line, 3);
        assert!(documents("? [a]\n: 1").is_err());
        assert!(documents(&"[".repeat(100_000)).is_err());
        let doubled = (1..40).map(|at| format!("a{at}: &a{at} [*a{0}, *a{0}]\n", at - 1)).collect::<String>();
        let error = documents(&format!("a0: &a0 [x]\n{doubled}")).expect_err("a few lines for everything there is");
        assert!(error.problem.contains("aliases expand to more"), "{error:?}");
    }

    #[test]
    fn tags_of_others_are_refused_and_those_of_yaml_say_what_a_scalar_is() {
        assert_eq!(
            read("a: !!str 1\nb: !!int \"2\"\nc: ! 3\nd: !!map {e: !!seq [f]}"),
            "{a@1=\"1\" b@2=2 c@3=\"3\" d@4={e@4=[f]}}"
        );
        for text in [
            "a: 1\nb: !vault secret",
            "a: 1\nb: !vault |\n  $ANSIBLE_VAULT;1.1;AES256\n  3135",
            "a: 1\nb: !x [c]",
            "a: 1\nb: !x {c: d}",
        ] {
            let error = documents(text).expect_err(text);
            assert_eq!(error.line, 2, "{error:?}");
            assert!(error.problem.starts_with("there is no tag !"), "{error:?}");
        }
        assert!(documents("a: !!binary R0lG").is_err());
    }

    #[test]
    fn json_is_read_with_all_its_escapes() {
        let smile = r#"{"a": "\ud83d\ude00 \\ud83d \u00e9\/\"\n", "\ud83d\ude00": "\\"}"#;
        assert_eq!(read(smile), "{a@1=\"😀 \\\\ud83d é/\\\"\\n\" 😀@1=\"\\\\\"}");
        assert_eq!(read(r#"{"a": ["\ud83d\ude00",],}"#), "{a@1=[\"😀\"]}", "with trailing commas");
        for text in [r#"{"a": "\ud83d"}"#, "{\\u", "{\\é", "[\\"] {
            assert!(documents(text).is_err(), "{text}");
        }
    }

    #[test]
    fn what_an_editor_does_not_show_is_named() {
        let error = documents("a:\n  b:\u{a0}1\n  c: 2\n").expect_err("no key");
        assert!(error.problem.contains("line 2 has a non-breaking space"), "{error:?}");
    }

    #[test]
    fn maps_take_over_what_others_have() {
        let text = "a: &a {x: 1, y: 2}\nb: {<<: *a, y: 3}\nc:\n  <<: [*a, {x: 5, z: 4}]\n";
        assert_eq!(read(text), "{a@1={x@1=1 y@1=2} b@2={y@2=3 x@1=1} c@3={x@1=1 y@1=2 z@4=4}}");
        assert!(documents("a: {<<: 1}").is_err());
    }

    #[test]
    fn aliases_are_limited_by_bytes_not_by_values() {
        let repeated = |value: &str, times: usize| documents(&format!("a: &a {value}\nb: [{}]", "*a,".repeat(times)));
        let long = "x".repeat(1_000);
        for value in [format!("[{long}]"), format!("{{{long}: 1}}")] {
            assert!(repeated(&value, 80_000).is_err_and(|error| error.problem.contains("aliases expand to more")));
        }
        let defaults: String = (0..30).map(|key| format!("some-key-{key}: some-value,")).collect();
        assert!(repeated(&format!("{{{defaults}}}"), 10_000).is_ok());
    }
}
