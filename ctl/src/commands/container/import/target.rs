//! What an import needs to know of the cluster, and whether that has room for the container.

use anyhow::{Context, Result};
use proto::v1;
use proto::v1::storage::Kind;

use crate::errors::CliError;
use crate::output::{cores, memory};
use crate::session::Session;

pub struct Target {
    /// The networks for containers.
    pub networks: Vec<v1::Network>,
    /// The nodes that take new containers, with their reports.
    pub nodes: Vec<v1::Node>,
    pub storage: Option<Kind>,
    pub settings: v1::Settings,
}

impl Target {
    pub async fn read(session: &Session, storage: &str) -> Result<Target> {
        let client = &session.client;
        let mut networks =
            client.ask_all(v1::ListNetworksRequest::default()).await.context("list the networks")?.networks;
        networks.retain(|it| it.role() != v1::NetworkRole::Private);
        let storages = client.ask_all(v1::ListStoragesRequest::default()).await.context("list the storages")?.storages;
        let storage = storages.into_iter().find(|it| it.name == storage).and_then(|it| it.kind);
        let settings = client.ask(v1::GetSettingsRequest::default()).await.context("read the settings")?.settings;
        let mut nodes = Vec::new();
        for node in client.ask_all(v1::ListNodesRequest::default()).await.context("list the nodes")?.nodes {
            let is_up = matches!(node.health(), v1::NodeHealth::Up | v1::NodeHealth::Suspect);
            if is_up && node.intent() == v1::NodeIntent::Schedulable {
                let request = v1::GetNodeRequest { node: node.name, ..Default::default() };
                nodes.extend(client.ask(request).await.context("read a node")?.node);
            }
        }
        Ok(Target { networks, nodes, storage, settings: settings.unwrap_or_default() })
    }

    /// Returns the size of the container's volume; `None` if the storage is a plain folder.
    pub fn disk_bytes(&self, spec: &v1::ContainerSpec) -> Option<u64> {
        let usual = match self.storage.as_ref()? {
            Kind::Directory(_) | Kind::Local(_) => return None,
            Kind::Loop(storage) => storage.size_bytes,
            Kind::Mirror(storage) => storage.size_bytes,
            Kind::Rbd(storage) => storage.size_bytes,
            Kind::San(storage) => storage.size_bytes,
        };
        Some(if spec.disk_bytes == 0 { usual } else { spec.disk_bytes })
    }

    pub fn ensure_disk_holds(&self, spec: &v1::ContainerSpec, file_bytes: u64) -> Result<(), CliError> {
        let Some(disk_bytes) = self.disk_bytes(spec).filter(|size| *size < file_bytes) else { return Ok(()) };
        let problem = format!("its files have {}, and its disk only {}", memory(file_bytes), memory(disk_bytes));
        // A quarter more leaves room for the file system itself.
        let enough_gib = file_bytes.saturating_add(file_bytes / 4).div_ceil(1 << 30);
        Err(CliError::refused(problem, format!("give it --disk {enough_gib}GiB or more")))
    }

    /// Returns the node for the upload, or an empty name if any will do; `named` is the user's choice. Errs if the
    /// container would wait for room, because only a node that could run it unpacks it.
    pub fn node_with_room<'a>(&'a self, spec: &v1::ContainerSpec, named: &'a str) -> Result<&'a str, CliError> {
        let is_shared = matches!(self.storage, Some(Kind::Directory(_) | Kind::Loop(_)));
        let is_called = |node: &v1::Node, name: &str| node.name == name || node.id == name.trim_start_matches('@');
        let mut nodes: Vec<&v1::Node> = self.nodes.iter().collect();
        nodes.retain(|node| is_shared || named.is_empty() || is_called(node, named));
        nodes.retain(|node| {
            spec.possible_owners.is_empty() || spec.possible_owners.iter().any(|it| is_called(node, it))
        });
        let Some(most) = nodes.iter().map(|node| self.free(node)).max_by_key(|free| free.memory_bytes) else {
            return Err(CliError::refused("no node that may unpack it takes containers", "see `quoratectl node list`"));
        };
        let needed = spec.resources.unwrap_or_default();
        nodes.retain(|node| {
            self.free(node).memory_bytes >= needed.memory_bytes && self.free(node).cpu_millis >= needed.cpu_millis
        });
        match nodes.first() {
            Some(_) if is_shared || nodes.len() == self.nodes.len() => Ok(named),
            Some(node) => Ok(&node.name),
            None => {
                let [needed, most] =
                    [needed, most].map(|it| format!("{} and {} CPU", memory(it.memory_bytes), cores(it.cpu_millis)));
                let problem =
                    format!("no node has the capacity for it: it needs {needed}, and the emptiest has {most} free");
                Err(CliError::refused(problem, "free some capacity, or give it less with --memory and --cpu"))
            }
        }
    }

    fn free(&self, node: &v1::Node) -> v1::Resources {
        let (capacity, assigned) = (node.capacity.unwrap_or_default(), node.assigned.unwrap_or_default());
        let promised_millis = capacity.cpu_millis.saturating_mul(self.settings.cpu_overcommit.into());
        v1::Resources {
            cpu_millis: promised_millis.saturating_sub(assigned.cpu_millis),
            memory_bytes: capacity.memory_bytes.saturating_sub(assigned.memory_bytes),
        }
    }
}
