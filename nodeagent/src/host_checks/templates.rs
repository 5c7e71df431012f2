//! Looks for every template on every storage, again and again.
//! In: the templates and storages; word that a template was added or removed. Out: the inventory, for the node's
//! report and for starting containers. A look runs on a thread of its own, because it may hang with the file system.
//! Until it ends nothing is known about that storage.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use cluster::agent::{Watch, WatchedTemplate};
use cluster::{Inventory, Name, Revision, Storage, StorageTemplates};
use proto::wire::{TemplatePlace, TemplatePresence};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::Findings;
use super::storages::Pace;
use crate::storage::templates::copies;
use crate::storage::templates::inventory::TemplateInventory;
use crate::storage::{Storages, template_folder};

/// Looks for templates on one storage. `None` if it cannot be read. May block for ever.
pub type CheckFn = Arc<dyn Fn(&Storage, &[WatchedTemplate]) -> Option<Seen> + Send + Sync>;

/// Result of a look, in the order of names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    pub present: Vec<Name>,
    pub damaged: Vec<Name>,
}

/// Looks for templates on `storage`. Reads their manifests, not their files. A storage that is not mounted gives no
/// result: its templates would count as missing until the next look, long after its return.
pub fn look(storages: &Storages, storage: &Storage, templates: &[WatchedTemplate]) -> Option<Seen> {
    let (folder, driver) = (template_folder(storage), storages.driver(storage));
    let was_mounted = driver.is_mounted();
    let mut seen = Seen::default();
    for template in templates {
        let place = TemplatePlace {
            storage_path: folder.to_str()?.to_owned(),
            path: template.path.to_string(),
            digest: template.digest.to_string(),
            claim: String::new(),
        };
        match copies::look(&place).presence() {
            TemplatePresence::Present => seen.present.push(template.name.clone()),
            TemplatePresence::Damaged => seen.damaged.push(template.name.clone()),
            TemplatePresence::Absent => {}
            _ => return None,
        }
    }
    (was_mounted && driver.is_mounted()).then_some(seen)
}

struct Watched {
    storage: Arc<Storage>,
    /// Start of the look that is under way.
    looking: Option<Instant>,
    due: Instant,
    templates: Option<StorageTemplates>,
}

/// Result of a look, with the registration of the storage and that of the newest template.
type CheckResult = (Name, Revision, Revision, Option<Seen>);

pub async fn monitor(
    mut watch: watch::Receiver<Arc<Watch>>,
    findings: Findings,
    inventory: TemplateInventory,
    look: CheckFn,
    pace: Pace,
) {
    let (done, mut looked) = mpsc::unbounded_channel::<CheckResult>();
    let mut all: BTreeMap<Name, Watched> = BTreeMap::new();
    let mut wanted: Arc<Watch> = Arc::default();
    loop {
        let due = all.values().map(|it| if it.looking.is_some() { Instant::now() + pace.tick } else { it.due }).min();
        tokio::select! {
            changed = watch.changed() => match changed {
                Ok(()) => {
                    wanted = watch.borrow_and_update().clone();
                    follow(&mut all, &wanted);
                }
                Err(_) => return,
            },
            () = inventory.stale() => all.values_mut().for_each(|watched| watched.due = Instant::now()),
            Some((name, registered, seen, found)) = looked.recv() => {
                let watched = all.get_mut(&name).filter(|watched| watched.storage.registered == registered);
                if let Some(watched) = watched {
                    watched.took(seen, found, pace);
                }
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
        for watched in all.values_mut() {
            watched.advance(&wanted, &look, &done, pace);
        }
        let found = || all.iter().filter_map(|(name, watched)| Some((name, watched, watched.templates.as_ref()?)));
        let whole = |(name, watched, templates): (&Name, &Watched, &StorageTemplates)| {
            (name.clone(), (template_folder(&watched.storage).to_owned(), templates.present.clone()))
        };
        inventory.put(found().map(whole).collect::<BTreeMap<Name, (PathBuf, Arc<[Name]>)>>());
        let told = found().map(|(name, _, templates)| (name.clone(), templates.clone())).collect();
        findings.note(|report| report.templates = Inventory { by_storage: Arc::new(told) });
    }
}

/// Takes over a new list and looks for everything again. A storage that was registered again counts as another one.
fn follow(all: &mut BTreeMap<Name, Watched>, watch: &Watch) {
    let mut known = std::mem::take(all);
    for storage in &watch.storages {
        let same = known.remove(&storage.name).filter(|watched| watched.storage == *storage);
        let fresh = || Watched { storage: storage.clone(), looking: None, due: Instant::now(), templates: None };
        let mut watched = same.unwrap_or_else(fresh);
        watched.due = Instant::now();
        all.insert(storage.name.clone(), watched);
    }
}

impl Watched {
    fn advance(&mut self, watch: &Arc<Watch>, look: &CheckFn, done: &mpsc::UnboundedSender<CheckResult>, pace: Pace) {
        match self.looking {
            Some(since) if since.elapsed() > pace.hangs_after => self.templates = None,
            None if self.due <= Instant::now() => {
                let (look, done, storage, watch) = (look.clone(), done.clone(), self.storage.clone(), watch.clone());
                let work = move || {
                    let found = look(&storage, &watch.templates);
                    let _ = done.send((storage.name.clone(), storage.registered, newest(&watch), found));
                };
                // A look that is requested meanwhile begins when this one has ended.
                self.due = Instant::now() + pace.every;
                match std::thread::Builder::new().name("shelf".to_owned()).spawn(work) {
                    Ok(_) => self.looking = Some(Instant::now()),
                    Err(error) => {
                        tracing::warn!(storage = %self.storage.name, %error, "cannot start a thread to check a storage")
                    }
                }
            }
            _ => {}
        }
    }

    fn took(&mut self, seen: Revision, found: Option<Seen>, pace: Pace) {
        self.looking = None;
        self.due = self.due.min(Instant::now() + pace.every);
        self.templates = found.map(|Seen { present, damaged }| StorageTemplates {
            seen,
            present: present.into(),
            damaged: damaged.into(),
        });
    }
}

/// The newest registration that this look covers.
fn newest(watch: &Watch) -> Revision {
    let templates = watch.templates.iter().map(|template| template.registered);
    templates.chain(watch.storages.iter().map(|storage| storage.registered)).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use cluster::{ClusterId, Generation, NodeId, NodeReport, StorageKind};
    use decide::Input;

    use super::*;
    use std::path::Path;

    const FAST: Pace = Pace {
        every: Duration::from_secs(3_600),
        again: Duration::from_secs(3_600),
        hangs_after: Duration::from_millis(60),
        tick: Duration::from_millis(5),
    };

    fn name(text: &str) -> Name {
        Name::new(text).expect("a good name")
    }

    fn storage(called: &str, path: &Path, registered: u64) -> Arc<Storage> {
        let kind = StorageKind::Directory { path: path.to_str().expect("UTF-8").into() };
        Arc::new(Storage::new(name(called), kind, Revision(registered)))
    }

    fn template(called: &str, registered: u64) -> WatchedTemplate {
        let path = format!("templates/{called}").into();
        WatchedTemplate { name: name(called), digest: "".into(), path, registered: Revision(registered) }
    }

    fn look(storage: &Storage, templates: &[WatchedTemplate]) -> Option<Seen> {
        let storages = Storages::new(ClusterId(1), Generation::numbered(1), NodeId(1), Path::new("/run/none"));
        super::look(&storages, storage, templates)
    }

    #[test]
    fn bare_mount_point_says_nothing_about_templates() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let mark = uuid::Uuid::new_v4().to_string();
        let shared = Storage { mark: mark.as_str().into(), ..Storage::clone(&storage("shared", folder.path(), 1)) };
        let look = || look(&shared, &[template("a", 2)]);
        assert_eq!(look(), None);
        fs::create_dir(folder.path().join(".quorate")).expect("a folder");
        fs::write(folder.path().join(".quorate/mark"), mark).expect("a file");
        assert_eq!(look(), Some(Seen::default()));
    }

    struct Fixture {
        folder: tempfile::TempDir,
        watch: watch::Sender<Arc<Watch>>,
        inventory: TemplateInventory,
        heard: mpsc::UnboundedReceiver<Input>,
        /// The last report. One report may contain two things that are waited for one after another.
        last: Arc<NodeReport>,
    }

    impl Fixture {
        fn new(look: impl Fn(&Storage, &[WatchedTemplate]) -> Option<Seen> + Send + Sync + 'static) -> Fixture {
            let folder = tempfile::tempdir().expect("temporary folder");
            let (inputs, heard) = mpsc::unbounded_channel();
            let (watch, watched) = watch::channel(Arc::default());
            let (findings, inventory) = (Findings { report: Arc::default(), inputs }, TemplateInventory::default());
            let look: CheckFn = Arc::new(look);
            tokio::spawn(monitor(watched, findings, inventory.clone(), look, FAST));
            Fixture { folder, watch, inventory, heard, last: Arc::default() }
        }

        fn lay(&self, storage: &str, template: &str) {
            fs::create_dir_all(self.folder.path().join(storage).join("templates").join(template)).expect("a folder");
        }

        fn tell(&self, storages: &[(&str, u64)], templates: &[(&str, u64)]) {
            let storages = storages.iter().map(|(it, at)| storage(it, &self.folder.path().join(it), *at)).collect();
            let templates = templates.iter().map(|(it, at)| template(it, *at)).collect();
            self.watch.send_replace(Arc::new(Watch { storages, templates, ..Watch::default() }));
        }

        /// Waits for a report with this about `storage`: up to which registration it was looked at, and what is
        /// there.
        async fn until(&mut self, storage: &str, wanted: Option<(u64, &[&str])>) {
            let holds = |report: &NodeReport| {
                let templates = report.templates.by_storage.get(&name(storage));
                let said = templates.map(|it| (it.seen.0, it.present.iter().map(Name::as_str).collect::<Vec<_>>()));
                said.as_ref().map(|(seen, present)| (*seen, &present[..])) == wanted
            };
            while !holds(&self.last) {
                match tokio::time::timeout(Duration::from_secs(20), self.heard.recv()).await {
                    Ok(Some(Input::Finds(report))) => self.last = report,
                    Ok(Some(_)) => {}
                    _ => panic!("{storage}: never {wanted:?}"),
                }
            }
        }
    }

    #[tokio::test]
    async fn what_is_on_each_storage_is_told_up_to_where_it_was_looked_for() {
        let mut fixture = Fixture::new(look);
        fixture.lay("one", "a");
        fixture.lay("two", "b");
        fixture.tell(&[("gone", 1), ("one", 2), ("two", 3)], &[("a", 4), ("b", 5)]);
        fixture.until("two", Some((5, &["b"]))).await;
        fixture.until("one", Some((5, &["a"]))).await;
        // A template that was registered later is looked for at once, and reported as missing.
        fixture.tell(&[("gone", 1), ("one", 2), ("two", 3)], &[("a", 4), ("b", 5), ("c", 9)]);
        fixture.until("one", Some((9, &["a"]))).await;
        // Nothing notices a new folder before the next look in an hour, except this call.
        fixture.lay("one", "c");
        fixture.inventory.changed();
        fixture.until("one", Some((9, &["a", "c"]))).await;
        fixture.tell(&[("two", 3)], &[("b", 5)]);
        fixture.until("one", None).await;
    }

    #[tokio::test]
    async fn a_storage_that_hangs_says_nothing_until_it_answers() {
        let (go, wait) = std::sync::mpsc::channel::<()>();
        let wait = std::sync::Mutex::new(wait);
        let mut fixture = Fixture::new(move |storage, templates| {
            if storage.name.as_str() == "slow" && templates.len() > 1 {
                let _ = wait.lock().expect("one look at a time").recv();
            }
            look(storage, templates)
        });
        fixture.lay("slow", "a");
        fixture.tell(&[("slow", 1)], &[("a", 2)]);
        fixture.until("slow", Some((2, &["a"]))).await;
        fixture.tell(&[("slow", 1)], &[("a", 2), ("b", 3)]);
        fixture.until("slow", None).await;
        go.send(()).expect("it waits");
        fixture.until("slow", Some((3, &["a"]))).await;
    }

    #[tokio::test]
    async fn layers_are_found_where_they_are_whole() {
        let mut fixture = Fixture::new(look);
        let hex = "0".repeat(64);
        let path = cluster::Template::imported_path(&hex);
        for storage in ["one", "two"] {
            let place = fixture.folder.path().join(storage).join(&path);
            fs::create_dir_all(&place).expect("a folder");
            let kept = template::StoredTemplate { format: 1, digest: format!("sha256:{hex}"), entries: 1, bytes: 1 };
            let kept = serde_json::to_vec(&kept).expect("plain data");
            fs::write(place.with_file_name("manifest.json"), kept).expect("written");
        }
        let digest: Arc<str> = format!("sha256:{hex}").into();
        let watched = WatchedTemplate {
            name: name("os"),
            digest: digest.clone(),
            path: path.as_str().into(),
            registered: Revision(3),
        };
        let [one, two] = ["one", "two"].map(|it| fixture.folder.path().join(it));
        let storages = vec![storage("one", &one, 1), storage("two", &two, 2)];
        fixture.watch.send_replace(Arc::new(Watch { storages, templates: vec![watched.clone()], ..Watch::default() }));
        fixture.until("one", Some((3, &["os"]))).await;
        fixture.until("two", Some((3, &["os"]))).await;
        let template = cluster::Template {
            name: watched.name,
            version: "".into(),
            digest,
            kind: cluster::TemplateKind::Os,
            path: watched.path,
            registered: watched.registered,
            bytes: 0,
            defaults: Default::default(),
            origin: "".into(),
            architecture: "".into(),
        };
        assert_eq!(fixture.inventory.elsewhere(&one, &template), Some(two.clone()));
        assert_eq!(fixture.inventory.elsewhere(&two, &template), Some(one.clone()));
        let mark = two.join(&path).with_file_name("damaged");
        fs::write(&mark, "").expect("as a verification does");
        fixture.inventory.changed();
        fixture.until("two", Some((3, &[]))).await;
        assert_eq!(fixture.inventory.elsewhere(&one, &template), None, "it is damaged there");
        let layer = fixture.inventory.layer(&storage("two", &two, 2), &template);
        assert_eq!(layer.expect("the sound copy"), one.join(&path));
        fs::write(one.join(&path).with_file_name("damaged"), "").expect("written");
        fixture.inventory.layer(&storage("two", &two, 2), &template).expect_err("both are damaged");
        fs::remove_file(mark).expect("removed");
        fixture.inventory.changed();
        fixture.until("two", Some((3, &["os"]))).await;
        let by_hand = cluster::Template { digest: "".into(), ..template };
        assert_eq!(fixture.inventory.elsewhere(&one, &by_hand), None, "nothing says that another is the same");
    }
}
