//! Lists one directory of a backup as its container saw it: its changes over its templates, with `/data`, the stores of
//! nested engines and its shared disks at their mount points. It reads restic's trees, because `restic ls` shows neither
//! whiteouts nor the attributes of overlayfs.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost::Message as _;
use proto::v1;
use serde::{Deserialize, Serialize};

use super::files::{LINKS_MAX, followed};
use super::link::Link;
use super::restic::Restic;
use super::restore::saved_manifest;
use super::{BASE, BackupError, DISKS, Outcome, Result, repository};
use crate::host::error::Step as _;
use crate::storage::OWN;
use crate::storage::volume::shifted::{STORED, STORES};
use crate::storage::volume::{COPY, DATA, UPPER};

/// The bits of Go's `FileMode` for setuid, setgid and sticky, each with its value for chmod.
const SPECIAL_BITS: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];
/// The value `y` of an attribute, in Base64.
const YES: &str = "eQ==";

#[derive(Debug, Serialize, Deserialize)]
pub struct BrowsePlan {
    pub backup: String,
    pub path: PathBuf,
    /// The shared disk in which `path` lies; empty for the container's root.
    pub disk: String,
    pub after: String,
    pub limit: usize,
}

/// An entry of a tree, as restic stores it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Node {
    /// Quoted as by Go's `strconv.Quote`, without the quotation marks.
    name: String,
    r#type: String,
    mode: u32,
    mtime: String,
    uid: u32,
    gid: u32,
    size: u64,
    device: u64,
    linktarget: String,
    subtree: String,
    extended_attributes: Vec<Attribute>,
}

#[derive(Clone, Debug, Deserialize)]
struct Attribute {
    name: String,
    /// In Base64.
    value: Option<String>,
}

/// The entries of one directory of one layer, by name.
type Tree = BTreeMap<String, Node>;

/// A name in the merged view: its entry in each layer that shows through, the highest first, with that layer's number.
type Stack = Vec<(usize, Node)>;

struct Browser<'a> {
    /// Returns the JSON of the trees with these ids.
    read: &'a mut dyn FnMut(&[&str]) -> Result<Vec<String>>,
    trees: HashMap<String, Tree>,
    root: Stack,
    /// The directories that are mounted over the root, by their mount points.
    mounts: BTreeMap<PathBuf, Node>,
}

pub fn list(restic: &Restic, link: &mut Link, plan: &BrowsePlan) -> Result<Outcome> {
    let cat = |kind, id: &str| restic.start(restic.command(&["cat", kind, "--no-lock", id]), &[]);
    // Each start of restic takes half a second, so those that need not wait for each other run together.
    let (definition, top) = (repository::dump_definition(restic, &plan.backup)?, cat("tree", &plan.backup)?);
    let (definition, top) = (definition.text(link)?, parsed(&top.text(link)?)?);
    let mut read = |ids: &[&str]| {
        let running = ids.iter().map(|id| cat("blob", id)).collect::<Result<Vec<_>>>()?;
        running.into_iter().map(|it| it.text(link)).collect()
    };
    let mut browser = Browser { read: &mut read, trees: HashMap::new(), root: Vec::new(), mounts: BTreeMap::new() };
    if plan.disk.is_empty() {
        browser.open_container(&top, &saved_manifest(&definition)?.containers[0], &plan.path)?;
    } else {
        let disk = browser.below(top.get(DISKS), &[&plan.disk])?;
        browser.root.push((0, disk.ok_or_else(|| BackupError::Unfit(format!("it has no disk {}", plan.disk)))?));
    }
    let (directory, entries) = browser.list(&plan.path)?;
    let files = entries.into_iter().filter(|(name, _)| *name > plan.after).take(plan.limit).map(shown).collect();
    let reply = v1::ListBackupFilesReply { files, page: None, directory: directory.display().to_string() };
    Ok(Outcome { files: reply.encode_to_vec(), ..Outcome::default() })
}

fn parsed(json: &str) -> Result<Tree> {
    #[derive(Deserialize)]
    struct Stored {
        nodes: Option<Vec<Node>>,
    }
    let stored: Stored = serde_json::from_str(json).step("read a tree of restic")?;
    Ok(stored.nodes.into_iter().flatten().map(|node| (unquoted(&node.name), node)).collect())
}

impl Browser<'_> {
    /// Reads the directories among `nodes` that are not known yet.
    fn load<'n>(&mut self, nodes: impl Iterator<Item = &'n Node>) -> Result<()> {
        let ids: Vec<&str> =
            nodes.map(|it| &*it.subtree).filter(|id| !id.is_empty() && !self.trees.contains_key(*id)).collect();
        for (id, json) in ids.iter().zip((self.read)(&ids)?) {
            self.trees.insert((*id).to_owned(), parsed(&json)?);
        }
        Ok(())
    }

    /// Returns the entry at `path` below `top`, within one layer.
    fn below(&mut self, top: Option<&Node>, path: &[&str]) -> Result<Option<Node>> {
        let mut found = top.cloned();
        for name in path {
            self.load(found.iter())?;
            found = found.and_then(|node| self.trees.get(&node.subtree)?.get(*name).cloned());
        }
        Ok(found)
    }

    fn open_container(&mut self, top: &Tree, saved: &v1::ContainerSpec, path: &Path) -> Result<()> {
        let own = top.get(COPY).or(top.get(UPPER));
        let needs_stores = saved.privileges() == v1::Privileges::System && path.starts_with("/var");
        let parts = [own, top.get(BASE), top.get(DISKS), top.get(STORED).filter(|_| needs_stores)];
        self.load(parts.into_iter().flatten())?;
        let mut layers = Vec::from_iter(own.cloned());
        let templates = if top.contains_key(COPY) { 0 } else { 1 + saved.application_templates.len() };
        for place in (0..templates).rev() {
            layers.extend(self.below(top.get(BASE), &[&place.to_string(), "rootfs"])?);
        }
        self.root = layers.into_iter().enumerate().collect();
        self.mounts.extend(top.get(DATA).map(|data| (Path::new("/").join(DATA), data.clone())));
        for disk in &saved.disks {
            let saved = self.below(top.get(DISKS), &[&disk.name])?;
            self.mounts.extend(saved.map(|saved| (PathBuf::from(&disk.path), saved)));
        }
        for store in STORES.iter().filter(|_| needs_stores) {
            let saved = self.below(top.get(STORED), &[store])?;
            self.mounts.extend(saved.map(|saved| (Path::new("/var/lib").join(store), saved)));
        }
        Ok(())
    }

    /// Returns the entries of the directory `path`, which is `stack`.
    fn entries(&mut self, stack: &Stack, path: &Path) -> Result<BTreeMap<String, Stack>> {
        self.load(stack.iter().map(|(_, node)| node))?;
        let mut entries: BTreeMap<String, Stack> = BTreeMap::new();
        for (layer, folder) in stack {
            for (name, node) in self.trees.get(&folder.subtree).into_iter().flatten() {
                let above = entries.entry(name.clone()).or_default();
                if above.last().is_none_or(|(_, higher)| higher.is_transparent() && node.is_folder()) {
                    above.push((*layer, node.clone()));
                }
            }
        }
        let is_overlay = !self.mounts.keys().any(|point| path.starts_with(point));
        entries.retain(|_, stack| !(is_overlay && stack[0].1.is_whiteout()));
        if path == Path::new("/").join(DATA) {
            entries.remove(OWN);
        }
        for (point, top) in self.mounts.iter().filter(|(point, _)| point.parent() == Some(path)) {
            entries
                .insert(point.file_name().unwrap_or_default().to_string_lossy().into_owned(), vec![(0, top.clone())]);
        }
        Ok(entries)
    }

    /// Adds to a directory that was renamed the files that it has in the templates, under its old name. `parent` holds it.
    fn follow_redirect(&mut self, stack: &mut Stack, parent: &Stack) -> Result<()> {
        let Some(old) = stack[0].1.redirect() else { return Ok(()) };
        let start = if old.starts_with('/') { self.root.clone() } else { parent.clone() };
        let names: Vec<&str> = old.split('/').filter(|name| !name.is_empty()).collect();
        stack.truncate(1);
        for (layer, top) in start.iter().filter(|(layer, _)| *layer > 0) {
            stack.extend(self.below(Some(top), &names)?.filter(Node::is_folder).map(|node| (*layer, node)));
        }
        Ok(())
    }

    /// Returns the real path of the directory and its entries, or for another file only that one.
    fn list(&mut self, asked: &Path) -> Result<(PathBuf, Tree)> {
        let mut path = followed(Path::new(""), Path::new("/"), asked);
        'links: for _ in 0..=LINKS_MAX {
            let (mut stack, mut real) = (self.root.clone(), PathBuf::from("/"));
            for name in path.clone().iter().skip(1) {
                let found = self.entries(&stack, &real)?.remove(&*name.to_string_lossy());
                let mut found = found.ok_or_else(|| BackupError::NoFile(asked.to_owned()))?;
                let (top, here) = (found[0].1.clone(), real.join(name));
                if top.r#type == "symlink" {
                    path = followed(&path, &here, Path::new(&top.linktarget));
                    continue 'links;
                } else if !top.is_folder() && here == path {
                    return Ok((real, [(name.to_string_lossy().into_owned(), top)].into()));
                }
                self.follow_redirect(&mut found, &stack)?;
                (stack, real) = (found, here);
            }
            let entries = self.entries(&stack, &real)?.into_iter();
            return Ok((real, entries.map(|(name, mut stack)| (name, stack.swap_remove(0).1)).collect()));
        }
        Err(BackupError::Path(asked.to_owned(), "has too many symbolic links on its way"))
    }
}

impl Node {
    fn is_folder(&self) -> bool {
        self.r#type == "dir"
    }

    fn is_whiteout(&self) -> bool {
        self.r#type == "chardev" && self.device == 0
    }

    fn attribute(&self, name: &str) -> Option<&str> {
        self.extended_attributes.iter().find(|it| it.name == name)?.value.as_deref()
    }

    /// Whether the files of lower layers show in it.
    fn is_transparent(&self) -> bool {
        self.is_folder() && self.attribute("trusted.overlay.opaque") != Some(YES)
    }

    fn redirect(&self) -> Option<String> {
        let bytes = BASE64_STANDARD.decode(self.attribute("trusted.overlay.redirect")?).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }
}

fn shown((name, node): (String, Node)) -> v1::BackupFile {
    let special = SPECIAL_BITS.iter().filter(|(bit, _)| node.mode & bit != 0).map(|(_, value)| value);
    let modified = humantime::parse_rfc3339(&node.mtime).ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    v1::BackupFile {
        name,
        mode: node.mode & 0o777 | special.sum::<u32>(),
        r#type: node.r#type,
        bytes: node.size,
        user: node.uid,
        group: node.gid,
        modified_unix_ms: modified.map_or(0, |since| since.as_millis() as i64),
        link_target: node.linktarget,
    }
}

/// Undoes Go's `strconv.Quote`.
fn unquoted(quoted: &str) -> String {
    let (mut bytes, mut letters) = (Vec::new(), quoted.chars());
    while let Some(letter) = letters.next() {
        let escape = if letter == '\\' { letters.next() } else { None };
        let mut number = |digits| u32::from_str_radix(&letters.by_ref().take(digits).collect::<String>(), 16).ok();
        let letter = match escape {
            Some('x') => {
                bytes.extend(number(2).map(|byte| byte as u8));
                continue;
            }
            Some('u') => number(4).and_then(char::from_u32),
            Some('U') => number(8).and_then(char::from_u32),
            // These stand for the characters 7 to 13.
            Some(other) => "abtnvfr".find(other).map_or(Some(other), |place| char::from_u32(7 + place as u32)),
            None => Some(letter),
        };
        bytes.extend(letter.unwrap_or(char::REPLACEMENT_CHARACTER).encode_utf8(&mut [0; 4]).bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_are_unquoted_as_go_quotes_them() {
        assert_eq!(unquoted(r#"a\"b\\c\td\u00a0é\xff\n"#), "a\"b\\c\td\u{a0}é\u{fffd}\n");
    }

    #[test]
    fn changes_hide_replace_and_rename_the_files_of_the_template() {
        let file = |name| json!({"name": name, "type": "file"});
        let folder = |name, tree| json!({"name": name, "type": "dir", "subtree": tree});
        let marked = |name, tree, key: &str, value| {
            let attributes = json!([{"name": format!("trusted.overlay.{key}"), "value": value}]);
            json!({"name": name, "type": "dir", "subtree": tree, "extended_attributes": attributes})
        };
        let whiteout = |name| json!({"name": name, "type": "chardev"});
        let link = json!({"name": "conf", "type": "symlink", "linktarget": "etc"});
        let (opaque, renamed) = (marked("opt", "one", "opaque", YES), marked("new", "one", "redirect", "b2xk"));
        let trees = json!({
            "upper": [folder("etc", "changed"), opaque, renamed, whiteout("old")],
            "lower": [folder("etc", "two"), folder("opt", "two"), folder("old", "two"), link],
            "changed": [whiteout("a"), file("c")],
            "one": [file("own")],
            "two": [file("a"), file("b")],
        });
        let mut read = |ids: &[&str]| Ok(ids.iter().map(|id| json!({"nodes": trees[id]}).to_string()).collect());
        let top = |tree: &str| Node { subtree: tree.into(), r#type: "dir".into(), ..Node::default() };
        let (root, mounts) = (vec![(0, top("upper")), (1, top("lower"))], [("/data".into(), top("one"))].into());
        let mut browser = Browser { read: &mut read, trees: HashMap::new(), root, mounts };
        let mut listed = |path: &str| match browser.list(path.as_ref()) {
            Ok((real, tree)) => format!("{}: {}", real.display(), Vec::from_iter(tree.into_keys()).join(" ")),
            Err(error) => error.to_string(),
        };
        assert_eq!(listed("/"), "/: conf data etc new opt");
        assert_eq!(["/conf/", "/opt", "/new"].map(&mut listed), ["/etc: b c", "/opt: own", "/new: a b own"]);
        assert_eq!(["/data", "/conf/b"].map(&mut listed), ["/data: own", "/etc: b"]);
        assert_eq!(listed("/etc/a"), "\"/etc/a\" is not in that backup");
    }
}
