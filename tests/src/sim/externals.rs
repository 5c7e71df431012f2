//! What the leader's loops work on: the requests that set up backups, notifications, DHCP, folders and updates, the
//! servers behind those, and the check that each loop has caught up after the faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::agent::Watch;
use cluster::command::{BackupCommand, GroupCommand, NotificationCommand};
use cluster::leader::Reply;
use cluster::query::backups::is_live;
use cluster::{
    Access, Address, ChangeOfSpec, Channel, Command, ContainerId, ContainerSpec, Desired, ExternalsCommand, Failback,
    Folder, GroupSpec, HardwareAddress, Inventory, NetworkPlan, NetworkRole, Pool, Repository, Schedule,
    SettingsChange, Span, StorageKind, StorageTemplates, Subject, TemplateKind, UpdateCommand, UpdateOptions,
};
use serde::{Deserialize, Serialize};

use super::actions::{Action, Ask, Layout, Timed};
use super::clock::{MS, SECOND, SimTime};
use super::operator_schedule::passes;
use super::programs::{Trouble, UpdateEffect};
use super::random::Chance;
use super::specs::{self, name};
use super::world::World;

const BACKUP_EVERY: u64 = 30 * SECOND;
const STEP_MAX: Span = Span::seconds(40);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExternalsAsk {
    AddFolder,
    AddDhcpNetwork,
    AddLocalStorage,
    AddTemplate,
    AddApplicationTemplate,
    AddIdleGroup,
    AddNotificationTarget,
    AddBackupTarget {
        verifies: bool,
    },
    /// Keeps room for the loss of one node.
    KeepReserve,
    /// Creates or changes a container, with the definition that `seed` draws.
    Define {
        name: Arc<str>,
        seed: u64,
    },
    Rename {
        from: Arc<str>,
        to: Arc<str>,
    },
    Update {
        reboots: bool,
        stops_blocked: bool,
    },
    /// An update with reboots, whose steps have the usual time limit, which no run reaches.
    PatientUpdate,
    ResumeUpdate,
    AbortUpdate,
}

impl ExternalsAsk {
    /// What drawn definitions refer to, beside the network `lan`.
    pub const FURNITURE: [ExternalsAsk; 6] = [
        ExternalsAsk::AddFolder,
        ExternalsAsk::AddDhcpNetwork,
        ExternalsAsk::AddLocalStorage,
        ExternalsAsk::AddTemplate,
        ExternalsAsk::AddApplicationTemplate,
        ExternalsAsk::AddIdleGroup,
    ];
}

/// What has reached the servers of the site.
#[derive(Default)]
pub struct Servers {
    /// The last byte of each leased address.
    pub leases: BTreeMap<HardwareAddress, u8>,
    pub saved: BTreeMap<Subject, SimTime>,
    pub definitions: BTreeMap<ContainerId, Arc<ContainerSpec>>,
    pub notified: BTreeSet<u64>,
    /// Until then only the storage `local` of the first node has the files of templates.
    are_templates_copied: bool,
}

impl World {
    pub(crate) fn site_command(&self, ask: &ExternalsAsk) -> Option<Command> {
        Some(match ask {
            ExternalsAsk::AddFolder => Command::Externals(ExternalsCommand::RegisterFolder(Folder {
                name: name("media"),
                path: "/srv/media".into(),
                mount_point: "/srv/media".into(),
                read_only: false,
                accepts_late_writes: false,
            })),
            ExternalsAsk::AddDhcpNetwork => dhcp_network()?,
            ExternalsAsk::AddLocalStorage => {
                Command::RegisterStorage { name: name("local"), kind: StorageKind::Local { path: "/local".into() } }
            }
            ExternalsAsk::AddTemplate => template("other", TemplateKind::Os),
            ExternalsAsk::AddApplicationTemplate => template("application", TemplateKind::Application),
            ExternalsAsk::AddIdleGroup => {
                let spec = GroupSpec {
                    failback: Failback::Idle,
                    failback_by_restart: true,
                    failback_after: Some(Span::seconds(3)),
                    ..GroupSpec::default()
                };
                Command::Group(GroupCommand::Apply { group: name("drawn"), spec: Arc::new(spec) })
            }
            ExternalsAsk::AddNotificationTarget => {
                let channel = Arc::new(Channel { address: "https://chat.example".into(), ..Channel::default() });
                Command::Notification(NotificationCommand::SetTarget {
                    name: name("chat"),
                    channel,
                    severity: cluster::Severity::Warning,
                    ping_every: Span::ZERO,
                })
            }
            ExternalsAsk::AddBackupTarget { verifies } => {
                let repository = Arc::new(Repository {
                    address: "/backups".into(),
                    password: "secret".into(),
                    ..Repository::default()
                });
                let verify_every = if *verifies { Span::seconds(86_400) } else { Span::ZERO };
                let schedule = Schedule { every: Span(BACKUP_EVERY), verify_every, ..Schedule::default() };
                Command::Backup(BackupCommand::SetTarget { name: name("vault"), repository, schedule })
            }
            ExternalsAsk::KeepReserve => Command::UpdateSettings {
                settings: Box::new(SettingsChange { tolerated_losses: Some(1), ..SettingsChange::default() }),
            },
            ExternalsAsk::Define { name: own, seed } => Command::ApplyContainer {
                spec: Arc::new(specs::draw(&self.newest, name(own), *seed)),
                annotations: Arc::default(),
                desired: Desired::Running,
                change: if seed.is_multiple_of(2) { ChangeOfSpec::ByRestart } else { ChangeOfSpec::AtNextStart },
                if_revision: None,
            },
            ExternalsAsk::Rename { from, to } => {
                Command::RenameContainer { container: self.newest.container_named(&name(from))?.id, name: name(to) }
            }
            ExternalsAsk::Update { reboots, stops_blocked } => {
                let options =
                    UpdateOptions { step_max: STEP_MAX, always_reboot: *reboots, stop_blocked: *stops_blocked };
                Command::Update(UpdateCommand::Begin { nodes: Arc::default(), options })
            }
            ExternalsAsk::PatientUpdate => {
                let options =
                    UpdateOptions { step_max: UpdateOptions::STEP_MAX, always_reboot: true, stop_blocked: false };
                Command::Update(UpdateCommand::Begin { nodes: Arc::default(), options })
            }
            ExternalsAsk::ResumeUpdate => Command::Update(UpdateCommand::Resume),
            ExternalsAsk::AbortUpdate => Command::Update(UpdateCommand::Abort),
        })
    }

    pub(crate) fn copy_template(&mut self) -> Reply {
        self.all_look_around();
        Reply::Copied { was_there: std::mem::replace(&mut self.site.are_templates_copied, true) }
    }

    pub(crate) fn all_look_around(&mut self) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.looks_around(node, SECOND);
        }
    }

    /// Returns what a loop has yet to do. Asks the servers and the true time, not the loop.
    pub(crate) fn loop_unsettled(&self) -> Option<String> {
        let state = &self.newest;
        if let Some(container) = state.containers().find(|it| it.awaits_lease().is_some()) {
            return Some(format!("{} has no address", container.spec.name));
        }
        if let Some(missing) = cluster::planner::missing_templates(state).first() {
            return Some(format!("storage {} lacks template {}", missing.storage, missing.template));
        }
        if let Some(incident) = state.notifications().incidents.values().next() {
            return Some(format!("the incident {:?} is open", incident.title));
        }
        if let Some(number) = state.notifications().messages.keys().find(|number| !self.site.notified.contains(number))
        {
            return Some(format!("notification {number} has not arrived"));
        }
        if state.updates().current.as_ref().is_some_and(|update| update.status.is_open()) {
            return Some("an update is open".to_owned());
        }
        state.containers().filter(|it| is_live(state, it) && !it.spec.backup.is_drill).find_map(|container| {
            let (spec, saved) = (&container.spec, self.site.saved.get(&Subject::Container(container.id)));
            let is_saved = state.backups().targets.is_empty()
                || spec.backup.is_off
                || saved.is_some_and(|at| self.now - at < BACKUP_EVERY + 5 * SECOND);
            match self.site.definitions.get(&container.id) == Some(spec) {
                true => (!is_saved).then(|| format!("{} has no recent backup", spec.name)),
                false => Some(format!("the definition beside the files of {} is not its present one", spec.name)),
            }
        })
    }
}

impl Servers {
    /// Returns the templates that a node finds.
    pub(crate) fn inventory(&self, node: cluster::NodeId, watch: &Watch) -> Inventory {
        let Some(seen) = watch.templates.iter().map(|template| template.registered).max() else {
            return Inventory::default();
        };
        let by_storage = watch.storages.iter().map(|storage| {
            let present =
                watch.templates.iter().filter(|_| self.are_templates_copied || storage.kind.is_local() && node.0 == 1);
            (
                storage.name.clone(),
                StorageTemplates {
                    seen,
                    present: present.map(|it| it.name.clone()).collect(),
                    damaged: Default::default(),
                },
            )
        });
        Inventory { by_storage: Arc::new(by_storage.collect()) }
    }
}

/// Only the template of an application has files.
fn template(own: &str, kind: TemplateKind) -> Command {
    let (defaults, origin, architecture) = Default::default();
    let hex = "1".repeat(64);
    let (digest, path) = match kind {
        TemplateKind::Application => (format!("sha256:{hex}").into(), cluster::Template::imported_path(&hex)),
        TemplateKind::Os => Default::default(),
    };
    Command::RegisterTemplate {
        name: name(own),
        version: "1".into(),
        digest,
        kind,
        path: path.into(),
        bytes: 0,
        defaults,
        origin,
        architecture,
    }
}

fn dhcp_network() -> Option<Command> {
    let pool = Pool { first: Address([10, 0, 1, 1].into()), last: Address([10, 0, 1, 254].into()) };
    let access = Access {
        bridge: "br1".into(),
        gateway: None,
        pool,
        names: Default::default(),
        strict: false,
        dhcp: true,
        vlan: 0,
    };
    let plan = NetworkPlan { subnet: "10.0.1.0/24".parse().ok()?, mtu: None, role: NetworkRole::Public(access) };
    Some(Command::RegisterNetwork { name: name("leased"), plan: Arc::new(plan) })
}

/// In some seeds the loops have work while faults happen, and containers get drawn definitions and new names.
pub(crate) fn site_work(chance: &mut Chance, layout: &Layout, length: u64, schedule: &mut Vec<Timed>) {
    if !chance.one_in(4) {
        return;
    }
    let client = chance.below(u64::from(layout.clients)) as u32;
    let ask = |ask| Action::Ask { client, ask: Ask::Externals(ask) };
    let targets = [ExternalsAsk::AddNotificationTarget, ExternalsAsk::AddBackupTarget { verifies: chance.one_in(2) }];
    let first = ExternalsAsk::FURNITURE.into_iter().chain(targets.into_iter().filter(|_| chance.one_in(2))).map(ask);
    let first = first.chain([Action::Ask { client, ask: Ask::AddNetwork }]);
    schedule.extend((0..).zip(first).map(|(place, action)| Timed { at: 1_500 * MS + place * 50 * MS, action }));
    let (nodes, mut at) = (layout.nodes(), 3 * SECOND);
    while passes(chance, &mut at, (length / 20).max(6 * SECOND), length) {
        let [one, other] = [0; 2].map(|_| Arc::from(format!("drawn-{}", chance.within(1..=6))));
        let action = match chance.below(20) {
            0 | 1 => ask(ExternalsAsk::Rename { from: one, to: other }),
            2 | 3 => ask(ExternalsAsk::Update { reboots: chance.one_in(2), stops_blocked: chance.one_in(2) }),
            4 => ask(if chance.one_in(2) { ExternalsAsk::ResumeUpdate } else { ExternalsAsk::AbortUpdate }),
            5 => Action::Trouble(Trouble::Crashes(one, *chance.pick(&nodes))),
            6 => Action::Trouble(if chance.one_in(2) { Trouble::FoldersGone } else { Trouble::Sick(one) }),
            7 => Action::Trouble(Trouble::Update(
                *chance.pick(&[UpdateEffect::BreaksStorage, UpdateEffect::CrashInDrain]),
            )),
            8 => Action::Trouble(Trouble::Over),
            _ => ask(ExternalsAsk::Define { name: one, seed: chance.below(1 << 32) }),
        };
        schedule.push(Timed { at, action });
    }
}
