//! Carries out tasks that the leader gives this node beside its containers, and sends back progress and a result. Imports,
//! verifications and removals of templates run one after another on one thread. Surveys of templates have a thread of their own,
//! so that they do not wait for an import. Each storage check and each measurement has its own thread, because a file system may
//! hang. Programs inside containers are run by `streams`, and backups by `backups`.
//! Tasks end with their session. A caller that asks again through the next leader finds what was done on the storage.

pub mod streams;
pub mod machine_check;
pub mod backups;
pub mod updates;
mod lookups;

use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};

use cluster::{ClusterId, NodeId, Storage};
use proto::wire::task_report::Report;
use proto::wire::{self, TemplateTreatment, agent_task, from_agent};
use template::{Http, ImportError, ImportRequest, Imported, Layer, Limits, Phase, Policy, Progress, Treatment};
use tokio::sync::mpsc as async_mpsc;

use self::machine_check::MachineCheck;
use self::streams::Inside;
use crate::chain;
use crate::containers::balancer::Balancer;
use crate::host::clock;
use crate::network::tunnel::Tunnel;
use crate::storage::templates::copies;
use crate::storage::templates::inventory::TemplateInventory;
use crate::storage::{StorageDriver, StorageError, Storages};

/// Maximum number of storage checks that may block at the same time, so that a hanging file system cannot use up threads.
const TRIES_MAX: usize = 8;

type Reports = async_mpsc::Sender<wire::FromAgent>;

/// Runs tasks. Cheap to clone.
#[derive(Clone)]
pub struct Tasks {
    work: Lane,
    looks: Lane,
    storages: Storages,
    /// Number of storage tasks that are running.
    tries: Arc<AtomicUsize>,
    inside: Option<Inside>,
    machine: Option<MachineCheck>,
    /// The service manager, if the operator lets the agent reboot the machine.
    rebooter: Option<&'static str>,
    balancer: Option<Balancer>,
    backups: Option<backups::Backups>,
    updater: Option<updates::Updater>,
    tunnel: Option<Arc<Tunnel>>,
}

type Lane = mpsc::Sender<(wire::AgentTask, Session)>;

/// The tasks of one session. They are cancelled when this is dropped.
pub struct SessionTasks {
    tasks: Tasks,
    address: String,
    session: Session,
}

#[derive(Clone)]
struct Session {
    reports: Reports,
    gone: Arc<Mutex<Gone>>,
}

#[derive(Default)]
struct Gone {
    all: bool,
    cancelled: BTreeSet<u64>,
}

impl Tasks {
    /// Starts the threads. They end when the last clone and the last session are dropped.
    pub fn start(node: NodeId, storages: Storages, inventory: TemplateInventory) -> io::Result<Tasks> {
        let cluster = storages.cluster();
        let lane = |name: &str| -> io::Result<Lane> {
            let (orders, taken) = mpsc::channel::<(wire::AgentTask, Session)>();
            let inventory = inventory.clone();
            std::thread::Builder::new().name(name.to_owned()).spawn(move || {
                for (task, session) in taken {
                    session.run((cluster, node), &inventory, task);
                }
            })?;
            Ok(orders)
        };
        Ok(Tasks {
            work: lane("tasks")?,
            looks: lane("looks")?,
            storages,
            tries: Arc::default(),
            inside: None,
            machine: None,
            rebooter: None,
            balancer: None,
            backups: None,
            updater: None,
            tunnel: None,
        })
    }

    /// Adds the tasks that look inside containers.
    pub fn with_inside(self, inside: Inside) -> Tasks {
        Tasks { inside: Some(inside), ..self }
    }

    /// Adds backups and the snapshots of running containers.
    pub fn with_backups(self, backups: backups::Backups) -> Tasks {
        Tasks { backups: Some(backups), ..self }
    }

    /// Adds the check of this machine.
    pub fn with_machine_check(self, machine: MachineCheck) -> Tasks {
        Tasks { machine: Some(machine), ..self }
    }

    /// Lets the leader reboot this machine, if `allowed`.
    pub fn with_reboot(self, allowed: bool) -> Tasks {
        Tasks { rebooter: allowed.then_some("systemctl"), ..self }
    }

    pub fn with_updater(self, updater: Option<updates::Updater>) -> Tasks {
        Tasks { updater, ..self }
    }

    /// Adds trials of the tunnel for mirrors.
    pub fn with_tunnel(self, tunnel: Arc<Tunnel>) -> Tasks {
        Tasks { tunnel: Some(tunnel), ..self }
    }

    /// Adds the count of the traffic of services.
    pub fn with_balancer(self, balancer: Balancer) -> Tasks {
        Tasks { balancer: Some(balancer), ..self }
    }

    /// Runs `work` on a thread of its own, because the file system may hang.
    fn on_storage(
        &self,
        id: u64,
        storage: Option<wire::Storage>,
        reports: Reports,
        work: impl FnOnce(&dyn StorageDriver) -> Report + Send + 'static,
    ) {
        let (tries, told, storages) = (Arc::clone(&self.tries), reports.clone(), self.storages.clone());
        let tried = move || {
            let report = match Storage::try_from(storage.unwrap_or_default()) {
                Ok(storage) => work(&*storages.driver(&storage)),
                Err(error) => failed("invalid-field", error.to_string()),
            };
            tries.fetch_sub(1, Ordering::Relaxed);
            // Fails if the session is over, and then nobody waits for the answer.
            let _ = told.blocking_send(report_message(id, report));
        };
        let is_free = self.tries.fetch_add(1, Ordering::Relaxed) < TRIES_MAX;
        if !is_free || std::thread::Builder::new().name("trial".to_owned()).spawn(tried).is_err() {
            self.tries.fetch_sub(1, Ordering::Relaxed);
            let _ = reports.try_send(report_message(
                id,
                failed(
                    "busy",
                    "earlier storage checks on this node still hang; see whether its mounts respond".to_owned(),
                ),
            ));
        }
    }

    /// Returns the tasks of a session with the member at `address`. Their messages go to `reports`.
    pub fn of_session(&self, address: &str, reports: Reports) -> SessionTasks {
        let session = Session { reports, gone: Arc::default() };
        SessionTasks { tasks: self.clone(), address: address.to_owned(), session }
    }
}

impl SessionTasks {
    pub fn take(&self, task: wire::AgentTask) {
        use agent_task::What::{AttachConsole, ReadLog, RunInside};
        if let (Some(RunInside(_) | ReadLog(_) | AttachConsole(_)), Some(inside)) = (&task.what, &self.tasks.inside) {
            return inside.take(self.address.clone(), task);
        }
        if let (Some(agent_task::What::Measure(asked)), Some(inside)) = (&task.what, &self.tasks.inside) {
            let (id, reports) = (task.id, self.session.reports.clone());
            return inside.measure(*asked, move |found| {
                // Fails if the session is over, and then nobody waits for the answer.
                let _ = reports.blocking_send(report_message(id, Report::Usage(found)));
            });
        }
        let (id, reports) = (task.id, self.session.reports.clone());
        if let (Some(agent_task::What::CheckMachine(asked)), Some(machine)) = (&task.what, &self.tasks.machine) {
            return machine.start(asked.clone(), move |found| {
                let busy = || failed("busy", "an earlier check of this machine is still running".to_owned());
                // Fails if the session is over, and then nobody waits for the answer.
                let _ = reports.try_send(report_message(id, found.map_or_else(busy, Report::Machine)));
            });
        }
        if let (Some(agent_task::What::CountServices(only)), Some(balancer)) = (&task.what, &self.tasks.balancer) {
            // Fails if the session is over, and then nobody waits for the answer.
            return balancer.count(only.clone(), move |counted| {
                drop(reports.blocking_send(report_message(id, Report::Services(counted))))
            });
        }
        let lane = match task.what {
            Some(agent_task::What::ReadClocks(_)) => {
                let wall_unix_ms = clock::wall_unix_ms();
                let read = wire::ClocksRead { lease_clock_ns: clock::now().0, wall_unix_ms };
                // A leader that takes no answer in time asks again.
                return drop(reports.try_send(report_message(id, Report::Clocks(read))));
            }
            Some(agent_task::What::Reboot(_)) => {
                let rebooter = self.tasks.rebooter;
                let reboot =
                    move || drop(reports.try_send(report_message(id, crate::host::shutdown::reboot(rebooter))));
                return drop(tokio::task::spawn_blocking(reboot));
            }
            Some(what @ (agent_task::What::RunUpdate(_) | agent_task::What::RebootForUpdate(_))) => {
                let updater = self.tasks.updater.clone();
                let answer =
                    move || drop(reports.try_send(report_message(id, updates::answer(updater.as_ref(), what))));
                return drop(tokio::task::spawn_blocking(answer));
            }
            Some(agent_task::What::TryTunnel(step)) if let Some(tunnel) = self.tasks.tunnel.clone() => {
                // Fails if the session is over, and then nobody waits for the answer.
                let answer =
                    move || drop(reports.blocking_send(report_message(id, Report::Tunnel(tunnel.try_out(step)))));
                return drop(tokio::task::spawn_blocking(answer));
            }
            Some(agent_task::What::TryLun(step)) => {
                let storages = self.tasks.storages.clone();
                // Fails if the session is over, and then nobody waits for the answer.
                let answer =
                    move || reports.blocking_send(report_message(id, Report::Lun(storages.try_lun(&step)))).is_ok();
                return drop(std::thread::spawn(answer));
            }
            Some(agent_task::What::TryStorage(storage)) => {
                return self.tasks.on_storage(id, Some(storage), reports, move |storage| {
                    let fault = storage.try_out().err().map(|error| chain(&error)).unwrap_or_default();
                    Report::Tried(wire::StorageTried { fault })
                });
            }
            Some(agent_task::What::SurveyAreas(wire::AreaPlaces { storage, containers, of_disks, .. })) => {
                return self.tasks.on_storage(id, storage, reports, move |storage| {
                    areas(if of_disks { storage.list_disks(&containers) } else { storage.list(&containers) })
                });
            }
            Some(agent_task::What::DiscardAreas(wire::AreaPlaces { storage, containers, failed_move, of_disks })) => {
                let name = storage.as_ref().map(|storage| storage.name.clone()).unwrap_or_default();
                return self.tasks.on_storage(id, storage, reports, move |storage| {
                    tracing::info!(
                        storage = %name, ?containers, failed_move, of_disks,
                        "removing files that containers have left"
                    );
                    areas(if of_disks {
                        storage.remove_disks(&containers)
                    } else if failed_move == 0 {
                        storage.remove(&containers)
                    } else {
                        storage.undo_move(&containers, failed_move)
                    })
                });
            }
            Some(agent_task::What::Backup(task)) => {
                return self
                    .tasks
                    .backups
                    .iter()
                    .for_each(|backups| backups.take(id, task.clone(), self.session.clone()));
            }
            Some(agent_task::What::WriteDefinitions(wire::Definitions { storage, definitions })) => {
                let write = move |storage: &dyn StorageDriver| {
                    areas(storage.write_definitions(&definitions).map(|()| Vec::new()))
                };
                return self.tasks.on_storage(id, storage, reports, write);
            }
            Some(agent_task::What::FindOrphans(wire::OrphanSearch { storage, after })) => {
                return self.tasks.on_storage(id, storage, reports, move |storage| {
                    storage.orphans(after).map_or_else(|why| failed("storage-failed", chain(&why)), Report::Orphans)
                });
            }
            Some(
                what @ (agent_task::What::ReadCatalogue(_)
                | agent_task::What::WriteUpload(_)
                | agent_task::What::AskDhcp(_)),
            ) => {
                return lookups::start(what, move |report| drop(reports.blocking_send(report_message(id, report))));
            }
            Some(agent_task::What::SurveyTemplates(_)) => &self.tasks.looks,
            _ => &self.tasks.work,
        };
        // Cannot fail: the thread lives as long as this sender.
        let _ = lane.send((task, self.session.clone()));
    }

    pub fn cancel(&self, task: u64) {
        self.session.gone().cancelled.insert(task);
    }
}

impl Drop for SessionTasks {
    fn drop(&mut self) {
        self.session.gone().all = true;
    }
}

impl Session {
    fn gone(&self) -> MutexGuard<'_, Gone> {
        self.gone.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_gone(&self, task: u64) -> bool {
        let gone = self.gone();
        gone.all || gone.cancelled.contains(&task)
    }

    fn run(&self, (cluster, node): (ClusterId, NodeId), inventory: &TemplateInventory, asked: wire::AgentTask) {
        let id = asked.id;
        if self.is_gone(id) {
            return;
        }
        let report = match asked.what {
            Some(agent_task::What::ImportTemplate(import)) => self.import(node, inventory, id, import),
            Some(agent_task::What::SurveyTemplates(asked)) => {
                // The node's report must not lag behind this answer.
                inventory.changed();
                found_in(asked, |place| Ok(copies::survey(place)))
            }
            Some(agent_task::What::VerifyTemplates(asked)) => found_in(asked, |place| {
                let found = copies::verify(place, &mut |progress| self.goes_on(id, progress))?;
                inventory.changed();
                Ok(found)
            }),
            Some(agent_task::What::DiscardTemplates(asked)) => {
                // The next session decides again what to discard.
                found_in(asked, |place| match self.is_gone(id) {
                    true => Err(ImportError::Cancelled),
                    false => {
                        let found = copies::discard(place, (cluster, node));
                        inventory.changed();
                        Ok(found)
                    }
                })
            }
            // `take` has handled the other known tasks. Anything else comes from a newer leader.
            _ => failed("unknown-errand", "this agent is too old for the request; upgrade it".to_owned()),
        };
        // Fails if the session is over, and then nobody waits for the answer.
        let _ = self.reports.blocking_send(report_message(id, report));
    }

    fn import(&self, node: NodeId, inventory: &TemplateInventory, id: u64, asked: wire::ImportTemplate) -> Report {
        // A URL may have a token in its login or its query.
        let source =
            asked.source.split('?').next().filter(|it| !it.contains("://") || !it.contains('@')).unwrap_or("a URL");
        tracing::info!(source, storage = asked.storage_path, "importing a template");
        let order = match order(node, &asked) {
            Ok(order) => order,
            Err(text) => return failed("invalid-field", text),
        };
        match template::import(&order, &mut |progress| self.goes_on(id, progress)) {
            Ok(imported) => {
                tracing::info!(digest = %imported.digest, source, "template imported");
                inventory.changed();
                Report::Imported(imported_there(imported))
            }
            Err(error) => {
                tracing::warn!(source, error = error.line(), "template import failed");
                let field = if matches!(error, template::ImportError::SourceUnseen { .. }) { "source" } else { "" };
                let text = proto::excerpt(error.line());
                Report::Failed(wire::TaskFailed { reason: error.reason().to_owned(), text, field: field.to_owned() })
            }
        }
    }

    /// Reports progress. Tells the import to stop if the task was cancelled.
    fn goes_on(&self, id: u64, progress: &Progress) -> ControlFlow<()> {
        // A report may get lost, because the next one replaces it.
        let _ = self.reports.try_send(report_message(id, Report::Progress(told(progress))));
        if self.is_gone(id) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

/// Calls `look` for each place and returns the results in the same order.
fn found_in(
    asked: wire::TemplatePlaces,
    look: impl FnMut(&wire::TemplatePlace) -> Result<wire::TemplateFound, ImportError>,
) -> Report {
    match asked.places.iter().map(look).collect() {
        Ok(found) => Report::Templates(wire::TemplatesFound { found }),
        Err(error) => failed(error.reason(), error.line()),
    }
}

fn report_message(task: u64, report: Report) -> wire::FromAgent {
    let report = wire::TaskReport { task, report: Some(report) };
    wire::FromAgent { message: Some(from_agent::Message::Task(report)) }
}

fn failed(reason: &str, text: String) -> Report {
    Report::Failed(wire::TaskFailed { reason: reason.to_owned(), text: proto::excerpt(text), field: String::new() })
}

fn order(node: NodeId, asked: &wire::ImportTemplate) -> Result<ImportRequest, String> {
    let expected = match asked.digest.as_str() {
        "" => None,
        digest => Some(digest.parse().map_err(|error| format!("{error}"))?),
    };
    let usual = Policy::default();
    let treat = |asked: TemplateTreatment, usual| match asked {
        TemplateTreatment::Unspecified => usual,
        TemplateTreatment::Refuse => Treatment::Refuse,
        TemplateTreatment::LeaveOut => Treatment::LeaveOut,
    };
    Ok(ImportRequest {
        source: asked.source.clone(),
        storage: PathBuf::from(&asked.storage_path),
        owner: node.to_string(),
        claim: asked.claim.clone(),
        expected,
        kind: match asked {
            _ if asked.empty => template::Source::Empty,
            _ if !asked.upload.is_empty() => template::Source::Upload(asked.upload.clone()),
            _ if !asked.catalogue.is_empty() => template::Source::Catalogue(asked.catalogue.clone()),
            _ => template::Source::AsWritten,
        },
        login: (!asked.username.is_empty())
            .then(|| template::Login { username: asked.username.clone(), password: asked.password.clone() }),
        layer: if asked.over_others { Layer::Over } else { Layer::Base },
        policy: Policy {
            set_id: treat(asked.set_id(), usual.set_id),
            capabilities: treat(asked.capabilities(), usual.capabilities),
            attributes: treat(asked.attributes(), usual.attributes),
            devices: treat(asked.devices(), usual.devices),
            in_dev: treat(asked.devices(), usual.in_dev),
            fifos: treat(asked.fifos(), usual.fifos),
        },
        limits: Limits::default(),
        http: if asked.plain_http { Http::Allowed } else { Http::Loopback },
    })
}

fn areas(found: Result<Vec<wire::AreaFound>, StorageError>) -> Report {
    match found {
        Ok(areas) => Report::Areas(wire::AreasFound { areas }),
        Err(why) => failed("storage-failed", chain(&why)),
    }
}

fn told(progress: &Progress) -> wire::TaskProgress {
    let phase = match progress.phase {
        Phase::Fetching => wire::TaskPhase::Fetching,
        Phase::Reading => wire::TaskPhase::Reading,
        Phase::Checking => wire::TaskPhase::Checking,
        Phase::Keeping => wire::TaskPhase::Keeping,
    };
    let Progress { bytes, bytes_total, entries, .. } = *progress;
    wire::TaskProgress { phase: phase.into(), bytes, bytes_total, entries }
}

fn imported_there(imported: Imported) -> wire::TemplateImported {
    let Imported { digest, bytes, path, image, manifest, notes, was_there, architecture, version, .. } = imported;
    let image = image.unwrap_or_default();
    wire::TemplateImported {
        digest: digest.to_string(),
        path,
        bytes,
        command: image.command,
        environment: image.env,
        working_dir: image.working_dir,
        user: if matches!(&*image.user, "root" | "0" | "0:0" | "root:root") { String::new() } else { image.user },
        stop_signal: proto::convert::signals::number(&image.stop_signal).unwrap_or_default(),
        notes,
        was_there,
        manifest: manifest.map_or_else(String::new, |manifest| manifest.to_string()),
        architecture: architecture.to_owned(),
        version,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proto::wire::TemplatePresence as Is;

    use super::*;

    /// A storage, and the tasks of a node that uses it.
    struct Fixture {
        folder: tempfile::TempDir,
        tasks: Tasks,
    }

    impl Fixture {
        fn new() -> Fixture {
            let folder = tempfile::tempdir().expect("temporary folder");
            fs::create_dir_all(folder.path().join("tree/bin")).expect("folder");
            fs::create_dir(folder.path().join("storage")).expect("folder");
            fs::write(folder.path().join("tree/bin/app"), "x").expect("write");
            Fixture {
                tasks: Tasks::start(
                    NodeId(1),
                    Storages::new(cluster::ClusterId(1), cluster::Generation::numbered(1), NodeId(1), folder.path()),
                    TemplateInventory::default(),
                )
                .expect("a thread"),
                folder,
            }
        }

        fn session(&self) -> (SessionTasks, async_mpsc::Receiver<wire::FromAgent>) {
            let (reports, heard) = async_mpsc::channel(64);
            (self.tasks.of_session("127.0.0.1:1", reports), heard)
        }

        fn import(&self, id: u64, source: &str) -> wire::AgentTask {
            let import = wire::ImportTemplate {
                source: self.folder.path().join(source).to_str().expect("UTF-8").to_owned(),
                storage_path: self.folder.path().join("storage").to_str().expect("UTF-8").to_owned(),
                claim: "the first".to_owned(),
                ..wire::ImportTemplate::default()
            };
            wire::AgentTask { id, what: Some(agent_task::What::ImportTemplate(import)) }
        }
    }

    /// Returns the results of `count` tasks with their ids, in the order in which they arrived.
    fn results_of(heard: &mut async_mpsc::Receiver<wire::FromAgent>, count: usize) -> Vec<(u64, Report)> {
        let mut last = Vec::new();
        while last.len() < count {
            let message = heard.blocking_recv().expect("the session is open").message;
            let Some(from_agent::Message::Task(wire::TaskReport { task, report: Some(report) })) = message else {
                panic!("{message:?}")
            };
            if !matches!(report, Report::Progress(_)) {
                last.push((task, report));
            }
        }
        last
    }

    #[test]
    fn tasks_run_in_order_and_each_has_one_result() {
        let fixture = Fixture::new();
        let (session, mut heard) = fixture.session();
        session.take(fixture.import(1, "tree"));
        session.take(fixture.import(2, "nothing"));
        session.take(wire::AgentTask { id: 3, what: None });
        session.take(fixture.import(4, "tree"));
        let last = results_of(&mut heard, 4);
        assert_eq!(last.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [1, 2, 3, 4]);
        let Report::Imported(first) = &last[0].1 else { panic!("{last:?}") };
        let Report::Imported(again) = &last[3].1 else { panic!("{last:?}") };
        assert!(!first.was_there && again.was_there && first.digest == again.digest);
        assert!(fixture.folder.path().join("storage").join(&first.path).join("bin/app").exists());
        let reasons = [&last[1].1, &last[2].1].map(|report| match report {
            Report::Failed(failed) => failed.reason.clone(),
            other => panic!("{other:?}"),
        });
        assert_eq!(reasons, ["storage-failed", "unknown-errand"]);
    }

    #[test]
    fn templates_are_found_verified_and_discarded() {
        let fixture = Fixture::new();
        let (session, mut heard) = fixture.session();
        session.take(fixture.import(1, "tree"));
        let Report::Imported(imported) = results_of(&mut heard, 1).remove(0).1 else { panic!("not imported") };
        let file = fixture.folder.path().join("storage").join(&imported.path).join("bin/app");
        let place = |storage: &str, claim: &str| wire::TemplatePlace {
            storage_path: fixture.folder.path().join(storage).to_str().expect("UTF-8").to_owned(),
            path: imported.path.clone(),
            digest: imported.digest.clone(),
            claim: claim.to_owned(),
        };
        let mut id = 1;
        let mut ask = |what: fn(wire::TemplatePlaces) -> agent_task::What, places: Vec<wire::TemplatePlace>| {
            id += 1;
            session.take(wire::AgentTask { id, what: Some(what(wire::TemplatePlaces { places })) });
            let Report::Templates(answer) = results_of(&mut heard, 1).remove(0).1 else { panic!("no answer") };
            answer.found
        };
        let presences = |found: &[wire::TemplateFound]| -> Vec<_> { found.iter().map(|it| it.presence()).collect() };
        let found =
            ask(agent_task::What::SurveyTemplates, vec![place("storage", ""), place("tree", ""), place("gone", "")]);
        assert_eq!(presences(&found), [Is::Present, Is::Absent, Is::Unreadable]);
        assert_eq!((found[0].claim.as_str(), found[0].bytes), ("the first", 1));
        assert_eq!(presences(&ask(agent_task::What::VerifyTemplates, vec![place("storage", "")])), [Is::Present]);
        fs::write(&file, "y").expect("write");
        let found = ask(agent_task::What::VerifyTemplates, vec![place("storage", "")]);
        assert_eq!(presences(&found), [Is::Damaged]);
        assert!(found[0].problem.contains("bin/app is changed"), "{found:?}");
        assert_eq!(presences(&ask(agent_task::What::DiscardTemplates, vec![place("storage", "other")])), [Is::Claimed]);
        assert!(file.exists());
        assert_eq!(
            presences(&ask(agent_task::What::DiscardTemplates, vec![place("storage", "the first")])),
            [Is::Discarded]
        );
        assert!(!file.exists());
        assert_eq!(presences(&ask(agent_task::What::SurveyTemplates, vec![place("storage", "")])), [Is::Absent]);
    }

    #[test]
    fn cancelled_tasks_and_those_of_ended_sessions_do_not_run() {
        let fixture = Fixture::new();
        let (over, _) = fixture.session();
        let (session, mut heard) = fixture.session();
        session.cancel(1);
        session.take(fixture.import(1, "tree"));
        let order = fixture.import(7, "tree");
        let stays = Session { reports: over.session.reports.clone(), gone: Arc::clone(&over.session.gone) };
        let tasks = over.tasks.clone();
        drop(over);
        tasks.work.send((order, stays)).expect("the thread is there");
        session.take(wire::AgentTask { id: 2, what: None });
        assert_eq!(results_of(&mut heard, 1)[0].0, 2, "a cancelled task has no result");
        assert!(!fixture.folder.path().join("storage/templates").exists());
    }
}
