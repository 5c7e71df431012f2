//! Splits the files of networkd and NetworkManager into sections, and keeps their text.

pub(super) struct Section {
    /// The text before the first header has an empty name.
    pub name: String,
    pub body: String,
}

pub(super) fn parse(text: &str) -> Vec<Section> {
    let mut sections = vec![Section::new("")];
    for line in text.lines() {
        match line.trim().strip_circumfix('[', ']') {
            Some(name) => sections.push(Section::new(name)),
            None => sections.last_mut().expect("there is a first section").body.extend([line, "\n"]),
        }
    }
    sections
}

/// Returns the key and the value of a line. Both are empty for a comment.
pub(super) fn setting(line: &str) -> (&str, &str) {
    let pair = line.split_once('=').filter(|_| !line.trim_start().starts_with(['#', ';']));
    pair.map(|(key, value)| (key.trim(), value.trim())).unwrap_or_default()
}

/// Returns the last value of a key in the sections of this name.
pub(super) fn value<'a>(sections: &'a [Section], name: &str, key: &str) -> Option<&'a str> {
    sections.iter().rev().filter(|section| section.name == name).find_map(|section| section.value(key))
}

impl Section {
    pub fn new(name: &str) -> Section {
        Section { name: name.to_owned(), body: String::new() }
    }

    pub fn settings(&self) -> impl DoubleEndedIterator<Item = (&str, &str)> {
        self.body.lines().map(setting).filter(|(key, _)| !key.is_empty())
    }

    pub fn value(&self, key: &str) -> Option<&str> {
        self.settings().rfind(|(name, _)| *name == key).map(|(_, value)| value)
    }

    pub fn text(&self) -> String {
        if self.name.is_empty() { self.body.clone() } else { format!("[{}]\n{}", self.name, self.body) }
    }
}
