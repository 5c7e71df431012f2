//! Looks after what outlasts a start or a stop: the filters of running systems, and the remains of ended incarnations.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, Weak};

use cluster::agent::WantedService;
use cluster::{Address, Storage};
use decide::Input;
use tokio::sync::mpsc::UnboundedSender;

use super::Containers;
use crate::host::starters::key_of;
use crate::host::starters::leaf;
use crate::identity;
use crate::storage::{MirrorAddress, MirrorHost, template_folder};

struct ForMirrors {
    containers: Weak<Containers>,
    address: Option<IpAddr>,
}

impl MirrorHost for ForMirrors {
    fn address(&self) -> Option<IpAddr> {
        self.address.or_else(|| self.containers.upgrade()?.moves.own_address())
    }

    fn members(&self) -> Vec<String> {
        self.containers.upgrade().map(|containers| containers.moves.members()).unwrap_or_default()
    }

    fn kill(&self, leaf: &str) -> std::io::Result<()> {
        let containers = self.containers.upgrade().ok_or(std::io::ErrorKind::Interrupted)?;
        key_of(leaf).map_or(Ok(()), |key| containers.starters.kill(key).map(drop).map_err(std::io::Error::other))
    }
}

impl Containers {
    /// Does one round. Needed every few seconds.
    pub fn keep_up(&self) {
        self.refilter();
        self.starters.sweep(self.link.slot());
        self.sweep_backups();
        self.sweep_backup_caches();
    }

    /// Starts the thread that keeps the copies of mirrors. Without `address` they use the one of live migrations.
    pub fn keep_mirrors(
        self: &Arc<Self>,
        address: Option<IpAddr>,
        inputs: UnboundedSender<Input>,
    ) -> std::io::Result<()> {
        let (storages, containers) = (self.storages.clone(), Arc::downgrade(self));
        let host: Arc<dyn MirrorHost> = Arc::new(ForMirrors { containers, address });
        let keep = move || storages.keep_mirrors(&host, |input| inputs.send(input).is_ok());
        std::thread::Builder::new().name("mirrors".to_owned()).spawn(keep).map(drop)
    }

    /// Returns a function that tells the present address for mirrors. `address` is as for [`Containers::keep_mirrors`].
    pub fn mirror_address(self: &Arc<Self>, address: Option<IpAddr>) -> Box<dyn FnMut() -> Option<IpAddr> + Send> {
        let (host, mut own) = (ForMirrors { containers: Arc::downgrade(self), address }, MirrorAddress::default());
        Box::new(move || own.refresh(&host))
    }

    /// Notes the addresses of the cluster's nodes for the next start and the next round. Does not block.
    pub fn note_nodes(&self, nodes: &[Address]) {
        self.filters.note_nodes(nodes.iter().map(|address| address.0).collect());
    }

    /// Notes the storages of the cluster for the next start. Does not block.
    pub fn note_storages(&self, storages: &[Arc<Storage>]) {
        let paths = storages.iter().map(|storage| template_folder(storage).into()).collect();
        *self.storage_paths.lock().unwrap_or_else(PoisonError::into_inner) = paths;
    }

    /// Returns the directories of this agent and of all storages. The container's `own` may not be noted yet.
    pub(super) fn private_directories(&self, own: &Storage) -> Vec<PathBuf> {
        let mut paths = self.storage_paths.lock().unwrap_or_else(PoisonError::into_inner).clone();
        paths.extend([template_folder(own).into(), self.state_dir.clone(), self.run_dir().to_owned()]);
        paths
    }

    /// Lets the members of these services, and no other containers, use their addresses in strict networks.
    pub fn allow_services(&self, services: &[WantedService]) {
        let mut served: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
        for service in services {
            for member in &service.members {
                let addresses = service.addresses.iter().map(|it| it.address.0);
                served.entry(leaf(member.container, member.epoch)).or_default().extend(addresses);
            }
        }
        self.filters.note_served(served);
        self.refilter();
    }

    fn refilter(&self) {
        self.filters.refresh(&self.link.run_dir().join("bundles"), || self.members());
    }

    /// Addresses of the members that are not known by name.
    pub(super) fn members(&self) -> Vec<IpAddr> {
        let members = identity::known_members(&self.state_dir).into_iter().chain(self.seeds.iter().cloned());
        members.filter_map(|member| Some(member.parse::<SocketAddr>().ok()?.ip())).collect()
    }
}
