//! After any history and the loss of the cluster, each container and disk comes back once, with its newest saved data.
//! The state, tags, definitions, retention and plan are the real ones. A list stands in for restic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backup_history::choice::Living;
use backup_history::{Histories, Series, cluster_plan, retention, tags};
use cluster::command::{BackupCommand, DiskCommand};
use cluster::*;
use proto::convert::view::backups::{id_of, name_of};
use proto::convert::view::definitions;
use proto::v1::{self, BackupKind};
use proto::wire;
use tests::backup_histories::{History, Step};
use tests::sim::random::Chance;

const SEEDS: u64 = 400;
const STEPS: usize = 60;

fn name(text: &str) -> Name {
    Name::new(text).expect("a valid name")
}

/// The content of a backup: its definition, and the number in the files of each subject.
struct Content {
    definition: v1::SavedDefinition,
    values: BTreeMap<String, u64>,
}

struct World {
    state: State,
    history: History,
    chance: Chance,
    keep: Keep,
    now: u64,
    /// Until this time backups have the tags of 0.4.0.
    upgraded: u64,
    /// Newest first.
    listed: Vec<v1::Backup>,
    contents: BTreeMap<String, Content>,
    /// By series: the id of its last backup of one moment, and the last name under which anything has saved it.
    consistent: BTreeMap<String, String>,
    names: BTreeMap<String, String>,
    /// The containers that no manifest has shown to be gone.
    deleted: BTreeSet<String>,
}

impl World {
    fn new(seed: u64) -> World {
        let member = Member {
            id: MemberId(1),
            name: name("m1"),
            peer_address: "127.0.0.1:1".into(),
            api_address: "127.0.0.1:2".into(),
            secret: SecretHash(1),
            added: Revision(1),
        };
        let state =
            State::bootstrap(Bootstrap { cluster: ClusterId(7), settings: Settings::default(), members: vec![member] });
        let mut chance = Chance::new(seed, "repository");
        let keep = Keep { last: chance.within(1..=2) as u32, daily: chance.below(3) as u32, ..Keep::default() };
        let upgraded = if chance.one_in(3) { chance.below(STEPS as u64 * 10_000_000) } else { 0 };
        let (listed, contents, consistent, names, deleted) = Default::default();
        let history = History::new(seed);
        let mut world =
            World { state, history, chance, keep, now: 0, upgraded, listed, contents, consistent, names, deleted };
        let (defaults, origin, architecture, version, digest, path) = Default::default();
        let repository =
            Arc::new(Repository { address: "/vault".into(), password: "word".into(), ..Repository::default() });
        let (kind, bytes) = (TemplateKind::Os, 0);
        [
            Command::RaiseLevel { level: level::NEWEST },
            Command::RegisterTemplate {
                name: name("os"),
                version,
                digest,
                kind,
                path,
                bytes,
                defaults,
                origin,
                architecture,
            },
            Command::RegisterStorage { name: name("shared"), kind: StorageKind::Directory { path: "/srv".into() } },
            Command::Backup(BackupCommand::SetTarget {
                name: name("vault"),
                repository,
                schedule: Schedule::default(),
            }),
        ]
        .into_iter()
        .for_each(|command| world.apply(command));
        world
    }

    fn apply(&mut self, command: Command) {
        let (index, entry) = (
            Revision(self.state.revision().0 + 1),
            Entry { at: WallTime(self.now), request: None, actor: None, command },
        );
        apply(&mut self.state, index, &entry)
            .outcome
            .unwrap_or_else(|refusal| panic!("{:?}: {refusal}", entry.command));
    }

    fn container(&self, called: &str) -> ContainerId {
        self.state.container_named(&name(called)).expect("it exists").id
    }

    fn disk(&self, called: &str) -> &Disk {
        self.state.disk(&name(called)).expect("it exists")
    }

    fn play(&mut self, step: &Step) {
        match *step {
            Step::Create { name: called, .. } => {
                let resources = Resources { cpu_millis: 100, memory_bytes: 1 << 30 };
                let spec = Arc::new(ContainerSpec::new(name(called), name("os"), name("shared"), resources));
                self.apply(Command::CreateContainer { spec, annotations: Arc::default(), desired: Desired::Stopped });
            }
            Step::Rename { from, to } => {
                self.apply(Command::RenameContainer { container: self.container(from), name: name(to) })
            }
            Step::Delete(called) => {
                let container = self.container(called);
                self.deleted.insert(container.to_string());
                self.apply(Command::SetDesired { container, desired: Desired::Deleted });
            }
            Step::AddDisk(called) => {
                let backing = Backing::Image { storage: name("shared"), bytes: 64 << 20 };
                let spec = Arc::new(DiskSpec { backing, mode: DiskMode::OneWriter, together: false });
                self.apply(Command::Disk { disk: name(called), command: DiskCommand::Create { spec, format: false } });
            }
            Step::RemoveDisk(called) => self.apply(Command::Disk { disk: name(called), command: DiskCommand::Remove }),
            Step::Save(called) => self.save(Subject::Container(self.container(called)), &self.history.held_by(called)),
            Step::SaveDisk(called) => self.save(Subject::Disk(self.disk(called).id), &[called]),
            Step::Tidy => {
                let expired = retention::expired(&self.listed, &self.state.cluster().to_string(), self.keep, u64::MAX);
                let expired: BTreeSet<String> = expired.into_iter().map(str::to_owned).collect();
                self.listed.retain(|it| !expired.contains(&it.id));
            }
            Step::Stop(_) | Step::Start(_) | Step::Write { .. } | Step::MoveDisk { .. } => {}
        }
    }

    fn save(&mut self, subject: Subject, held: &[&str]) {
        self.now += self.chance.within(1..=20_000_000);
        let is_torn = subject != Subject::Cluster && self.chance.one_in(3);
        let (state, host, series) = (&self.state, name_of(&self.state, subject), id_of(subject));
        let disks: Vec<&Disk> = held.iter().map(|called| self.disk(called)).collect();
        let mut values: BTreeMap<_, _> =
            disks.iter().map(|it| (it.id.to_string(), self.history.disks[it.name.as_str()].files.value)).collect();
        let mut definition = definitions::of_disks(state, disks.iter().copied());
        match subject {
            Subject::Container(_) => {
                values.insert(series.clone(), self.history.containers[host.as_str()].files.value);
            }
            Subject::Disk(_) => {}
            Subject::Cluster => definition = definitions::of_cluster(state),
        }
        let mut all = tags::of((state.cluster(), "prod"), subject, &disks);
        all.retain(|tag| self.now >= self.upgraded || !tag.starts_with("disk-id="));
        all.extend(is_torn.then(|| tags::SMEARED.to_owned()));
        let id = format!("{:08x}", self.contents.len());
        self.consistent.extend(values.keys().filter(|_| !is_torn).map(|series| (series.clone(), id.clone())));
        self.names.extend(definition.container_ids.iter().map(|(called, id)| (id.clone(), called.clone())));
        self.names.insert(series.clone(), host.clone());
        if subject == Subject::Cluster {
            self.deleted.clear();
        }
        let listed =
            wire::ListedBackup { id: id.clone(), at_unix_ms: self.now, host, series, tags: all, ..Default::default() };
        self.listed.insert(0, tags::read(listed));
        self.contents.insert(id, Content { definition, values });
    }

    /// Returns the part of the list that a node sends.
    fn heads(&self) -> Vec<v1::Backup> {
        let heads = Histories::of(&self.listed).head_ids();
        self.listed.iter().filter(|it| heads.contains(it.id.as_str())).cloned().collect()
    }

    /// Returns each container and disk with its name and the number in its newest backup.
    fn living(&self) -> impl Iterator<Item = (Subject, &str, Option<u64>)> {
        let containers = self.history.containers.iter();
        let containers =
            containers.map(|(called, it)| (Subject::Container(self.container(called)), *called, it.files.saved));
        containers.chain(
            self.history
                .disks
                .iter()
                .map(|(called, it)| (Subject::Disk(self.disk(called).id), *called, it.files.saved)),
        )
    }

    fn value(&self, backup: &v1::Backup, subject: Subject) -> Option<u64> {
        self.contents[&backup.id].values.get(&id_of(subject)).copied()
    }

    /// Checks what `backup restore NAME` would take, and that the last consistent backup has stayed.
    fn check_choices(&self) {
        let (heads, living) = (self.heads(), Living::of(&self.state, &self.state.backups().targets[&name("vault")]));
        for (subject, called, saved) in self.living().filter(|it| it.2.is_some()) {
            let kind = Series::of_subject(&self.state, subject).kind;
            // A disk in a backup of 0.4.0 has no id, so its namesakes may be listed beside it.
            match living.choose(&heads, kind, called) {
                Err(problem) if kind == BackupKind::Disk && self.upgraded > 0 => {
                    assert_eq!(&*problem.reason, "ambiguous")
                }
                chosen => assert_eq!(self.value(chosen.expect("it has a backup").backup, subject), saved, "{called}"),
            }
            let consistent = self.consistent.get(&id_of(subject));
            assert!(
                consistent.is_none_or(|id| self.listed.iter().any(|it| it.id == *id)),
                "{called} has lost {consistent:?}"
            );
        }
    }

    /// Checks what `backup restore-cluster` would do. Returns the number of containers that have lost their name.
    fn check_plan(&self) -> usize {
        let heads = self.heads();
        let manifest = heads.iter().find(|it| it.kind() == BackupKind::Cluster).expect("a manifest has stayed");
        let saved = &self.contents[&manifest.id].definition;
        let plan = cluster_plan::plan(saved, manifest, &heads);
        for (subject, called, value) in self.living().filter(|it| it.2.is_some()) {
            let id = id_of(subject);
            let planned: Vec<_> = match subject {
                Subject::Disk(_) => plan.disks.iter().filter(|it| it.name == called).collect(),
                _ => plan.containers.iter().filter(|it| it.id == id).collect(),
            };
            let [planned] = planned[..] else { panic!("{called} comes back {} times", planned.len()) };
            assert_eq!(planned.backup.and_then(|it| self.value(it, subject)), value, "{called}");
            if matches!(subject, Subject::Container(_)) {
                assert_eq!(planned.lost_name.as_ref().unwrap_or(&planned.name), &self.names[&id]);
            }
        }
        let names: BTreeSet<&String> = plan.containers.iter().map(|it| &it.name).collect();
        assert_eq!(names.len(), plan.containers.len(), "a name is given twice");
        for id in plan.containers.iter().map(|it| &it.id) {
            assert!(self.deleted.contains(id) || self.living().any(|it| id_of(it.0) == *id), "{id} was deleted");
        }
        plan.containers.iter().filter(|it| it.lost_name.is_some()).count()
    }
}

#[test]
fn each_container_and_disk_comes_back_once_with_its_newest_saved_data() {
    let (mut lost_names, mut removed) = (0, 0);
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut world = World::new(seed);
        world.save(Subject::Cluster, &[]);
        for _ in 0..STEPS {
            let step = world.history.step();
            world.play(&step);
            // The cluster saves its manifest after every change, but may be lost before that.
            if world.chance.one_in(8) {
                world.save(Subject::Cluster, &[]);
            }
            world.check_choices();
            lost_names += world.check_plan();
        }
        removed += world.contents.len() - world.listed.len();
    }
    assert!(lost_names > 100 && removed > 1_000, "the histories are too tame: {lost_names}, {removed}");
}
