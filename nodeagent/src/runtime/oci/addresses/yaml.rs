//! Reads and writes the YAML of netplan. Order and the spelling of values stay, comments are lost, and aliases are
//! expanded.

use proto::manifest::yaml::{self, What};

/// Limits the memory for what aliases stand for, because aliases of aliases grow exponentially.
const COPIED_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Node {
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl Node {
    /// Returns the first document, or `None` if it is not valid or exceeds the limits.
    pub fn parse(text: &str) -> Option<Node> {
        yaml::documents_within(text, COPIED_BYTES_MAX).ok()?.into_iter().next().map(Node::of)
    }

    fn of(node: yaml::Node) -> Node {
        match node.what {
            What::Scalar { text, .. } => Node::Text(text),
            What::List(items) => Node::List(items.into_iter().map(Node::of).collect()),
            What::Map(pairs) => Node::Map(pairs.into_iter().map(|(key, value)| (key.text, Node::of(value))).collect()),
        }
    }

    /// Returns the text of a scalar. That of a list or map is empty.
    pub fn text(&self) -> &str {
        if let Node::Text(text) = self { text } else { "" }
    }

    pub fn entries(&self) -> &[(String, Node)] {
        if let Node::Map(entries) = self { entries } else { &[] }
    }

    pub fn get(&self, key: &str) -> Option<&Node> {
        self.entries().iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut Node> {
        let Node::Map(entries) = self else { return None };
        entries.iter_mut().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub fn document(&self) -> String {
        format!("{}\n", self.render(0).trim_start())
    }

    /// Returns the text that follows a colon or a dash.
    fn render(&self, depth: usize) -> String {
        let indent = "  ".repeat(depth);
        let item = |item: &Node| format!("\n{indent}- {}", item.render(depth + 1).trim_start());
        let entry = |(key, value): &(String, Node)| format!("\n{indent}{}:{}", quote(key), value.render(depth + 1));
        match self {
            Node::Text(text) => format!(" {}", quote(text)),
            Node::List(items) if items.is_empty() => " []".to_owned(),
            Node::Map(entries) if entries.is_empty() => " {}".to_owned(),
            Node::List(items) => items.iter().map(item).collect(),
            Node::Map(entries) => entries.iter().map(entry).collect(),
        }
    }
}

/// netplan reads every scalar as text, so quotes do not change its meaning.
pub(super) fn quote(text: &str) -> String {
    let is_plain = text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
    if is_plain { text.to_owned() } else { serde_json::Value::from(text).to_string() }
}
