//! Checks of this node itself and of the storages, networks and templates of the cluster.
//! In: the list of what to watch, from the newest desired set. Out: a report to the core whenever a part of it
//! changed.
//! Absent: when the report is sent, and what follows from it.

mod devices;
mod first_report;
mod folders;
mod live;
mod machine;
mod mounts;
mod networks;
mod paths;
mod storages;
mod templates;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cluster::agent::{Watch, WatchedNetwork};
use cluster::{NodeReport, Revision};
use decide::Input;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use self::first_report::FirstReport;
use crate::containers::Containers;
use crate::link::path_health::PathHealth;
use crate::network;
use crate::network::tunnel::Tunnel;
use crate::storage::templates::inventory::TemplateInventory;
use crate::workers::Workers;

/// Looks at templates read their manifests, so they are rare enough for a storage that a thousand nodes look at. A
/// task that adds a template reports it at once.
const TEMPLATES_PACE: storages::Pace = storages::Pace { every: Duration::from_secs(15), ..storages::Pace::USUAL };

/// Looks at networks only ask the kernel, which costs little.
const NETWORKS_PACE: storages::Pace = storages::Pace { every: Duration::from_secs(2), ..storages::Pace::USUAL };

/// All tasks that look at something. They end when this is dropped.
pub struct HostChecks {
    watch: watch::Sender<Arc<Watch>>,
    findings: Findings,
}

impl HostChecks {
    /// Starts all looks. `inventory` gets the inventory of templates, `own` is the agent's state folder, `paths` has the
    /// paths to the members, and `abilities` what follows from the configuration.
    pub fn start(
        containers: Arc<Containers>,
        inputs: mpsc::UnboundedSender<Input>,
        inventory: TemplateInventory,
        own: PathBuf,
        paths: PathHealth,
        abilities: NodeReport,
        threads: &Handle,
    ) -> HostChecks {
        let (watch, watched) = watch::channel(Arc::default());
        let (feature_level, agent_version) = (proto::FEATURE_LEVEL, env!("CARGO_PKG_VERSION").into());
        let nothing = NodeReport { feature_level, agent_version, can_pause: containers.can_pause(), ..abilities };
        let draft = Draft { report: nothing, held: FirstReport::hold(&containers), rechecked: Default::default() };
        let findings = Findings { report: Arc::new(Mutex::new(draft)), inputs };
        let drivers = containers.storages().clone();
        let mut frames = network::TestFrames::new(containers.run_dir());
        threads.spawn(machine::monitor(findings.clone(), own, Arc::clone(&containers)));
        let look: storages::CheckFn = Arc::new(move |storage, areas| {
            let root = containers.newest_root();
            containers.storages().driver(storage).probe(areas, root.as_deref())
        });
        threads.spawn(storages::monitor(watched.clone(), findings.clone(), look, storages::Pace::USUAL));
        threads.spawn(devices::monitor(watched.clone(), findings.clone()));
        threads.spawn(folders::monitor(watched.clone(), findings.clone()));
        threads.spawn(paths::monitor(paths, findings.clone()));
        let mut firewall = network::Firewall::default();
        let mut vlans: Vec<Arc<str>> = Vec::new();
        let look = move |networks: &[WatchedNetwork]| {
            let watched: Vec<Arc<str>> =
                networks.iter().filter(|it| it.vlan != 0).filter_map(|it| it.bridge.clone()).collect();
            for gone in std::mem::replace(&mut vlans, watched.clone()).iter().filter(|it| !watched.contains(it)) {
                // A bridge that stays does no harm, and goes with the next boot.
                let _ = network::vlans::remove_unused(gone);
            }
            if networks.iter().any(|network| network.bridge.is_some()) {
                firewall.refresh();
            }
            let addresses = network::own_addresses(networks).unwrap_or_default();
            (network::faults(networks, &mut frames), network::forwards::found(networks, &firewall), addresses)
        };
        threads.spawn(networks::monitor(watched.clone(), findings.clone(), look, NETWORKS_PACE, networks::LOST_AFTER));
        let look: templates::CheckFn = Arc::new(move |storage, wanted| templates::look(&drivers, storage, wanted));
        threads.spawn(templates::monitor(watched, findings.clone(), inventory, look, TEMPLATES_PACE));
        HostChecks { watch, findings }
    }

    /// Also reports which of these containers can migrate live, and what happens to their mounts.
    pub fn watch_containers(&self, containers: Arc<Containers>, workers: &Arc<Workers>) -> std::io::Result<()> {
        let (findings, watched, throttle) = (self.findings.clone(), containers.clone(), workers.throttle());
        std::thread::Builder::new()
            .name("moves".to_owned())
            .spawn(move || live::monitor(&findings, &watched, throttle))?;
        let (findings, throttle) = (self.findings.clone(), workers.throttle());
        std::thread::Builder::new()
            .name("mounts".to_owned())
            .spawn(move || mounts::monitor(&findings, &containers, throttle))?;
        Ok(())
    }

    /// Also keeps the tunnel for mirrors as it is ordered, and reports its key.
    pub fn watch_tunnel(&self, tunnel: Arc<Tunnel>) -> std::io::Result<()> {
        let findings = self.findings.clone();
        let keep = move || {
            while !findings.inputs.is_closed() {
                let found = Arc::new(tunnel.keep_up());
                findings.note(|report| report.tunnel = found);
                tunnel.await_next_round();
            }
        };
        std::thread::Builder::new().name("tunnel".to_owned()).spawn(keep).map(drop)
    }

    /// Replaces the list of what to watch.
    pub fn watch(&self, watch: Arc<Watch>) {
        if let Some(held) = &mut self.findings.report.lock().unwrap_or_else(PoisonError::into_inner).held {
            held.watch(watch.clone());
        }
        // No check reads these, which change with every step of a mirror and with every grant.
        let watch = Watch { volumes: Default::default(), luns: Default::default(), ..Watch::clone(&watch) };
        if **self.watch.borrow() != watch {
            self.watch.send_replace(Arc::new(watch));
        }
    }
}

/// Time since which something has been missing. Containers are moved because of that, so a second look has to confirm
/// it.
#[derive(Default)]
struct MissingSince(Option<Instant>);

impl MissingSince {
    /// Whether the finding is certain: it is there, or was missing already at a look `again` ago.
    fn is_over(&mut self, is_there: bool, again: Duration) -> bool {
        if is_there {
            self.0 = None;
        }
        is_there || self.0.get_or_insert_with(Instant::now).elapsed() >= again
    }
}

/// Collects the parts of the report.
#[derive(Clone)]
struct Findings {
    report: Arc<Mutex<Draft>>,
    inputs: mpsc::UnboundedSender<Input>,
}

#[derive(Default)]
struct Draft {
    report: NodeReport,
    held: Option<FirstReport>,
    /// For each [`Check`], the recheck after which it began.
    rechecked: [Revision; 3],
}

/// The checks that an update has repeated.
#[derive(Clone, Copy)]
enum Check {
    Storages,
    Networks,
    Folders,
}

impl Findings {
    /// As [`Findings::note`], for the result of a check that began after the recheck `after`. `None` if it is in doubt.
    fn note_check(&self, check: Check, after: Option<Revision>, change: impl FnOnce(&mut NodeReport)) {
        self.note(change);
        let Some(after) = after else { return };
        self.report.lock().unwrap_or_else(PoisonError::into_inner).rechecked[check as usize] = after;
        self.note(|_| ());
    }

    /// Changes one part and sends the report to the core if that made a difference.
    fn note(&self, change: impl FnOnce(&mut NodeReport)) {
        let Draft { report, held, rechecked } = &mut *self.report.lock().unwrap_or_else(PoisonError::into_inner);
        let before = report.clone();
        change(report);
        report.rechecked = rechecked.iter().copied().min().unwrap_or_default();
        // The check of mounts comes here every second, so the wait needs no timer.
        let is_released = held.take_if(|held| held.is_due(report)).is_some();
        if is_released || held.is_none() && *report != before {
            // Sent under the lock, so that reports arrive in the order of the findings.
            let _ = self.inputs.send(Input::Finds(Arc::new(report.clone())));
        }
    }
}
