//! Files of deleted containers and removed shared disks. A node lists and removes them; this module decides which belong
//! to nobody. A deleted container can come back, so a discard goes into the log before any file is removed.

use std::sync::Arc;

use cluster::{ContainerId, DiskId, Node, NodeId, State, Storage};
use proto::convert::request;
use proto::wire::agent_task::What;
use proto::wire::task_report::Report;
use proto::wire::{self, AreaFound};
use proto::{Problem, methods, v1};
use tonic::{Code, Request, Response, Status};

use crate::agents::tasks;
use crate::member::ActiveMember;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Identity, Repeat};

/// Maximum number of containers in one answer and in one order.
const MAX: usize = 1_000;

pub async fn list(
    gateway: &Gateway,
    call: Request<v1::LeftoversRequest>,
) -> Result<Response<v1::LeftoversReply>, Status> {
    let context = CallContext::of(&call);
    let path = methods::storage::LEFTOVERS;
    let looked = async |active: Arc<ActiveMember>, asked: v1::LeftoversRequest| {
        let place = ReadableStorage::of(&active, &asked.storage, &asked.node).await?;
        let (place, all) = place.survey(&active).await?;
        let (leftovers, more) = place.measure(&active, Owner::Container, &all).await?;
        let (disks, _) = place.measure(&active, Owner::Disk, &place.disks(&active).await?).await?;
        Ok(v1::LeftoversReply {
            leftovers,
            node: place.nodes[0].name.to_string(),
            more,
            removed_disks: disks,
            replaced: replaced(&place).take(MAX).collect(),
        })
    };
    gateway.on_leader(context, path, Repeat::Reads, call.into_inner(), looked).await
}

pub async fn discard(
    gateway: &Gateway,
    call: Request<v1::DiscardRequest>,
) -> Result<Response<v1::DiscardReply>, Status> {
    let context = CallContext::of(&call);
    let path = methods::storage::DISCARD;
    let mut asked = call.into_inner();
    let identity = Identity::of(&mut asked, &context, gateway)?;
    let discarded = async |active: Arc<ActiveMember>, asked: v1::DiscardRequest| {
        let place = ReadableStorage::of(&active, &asked.storage, &asked.node).await?;
        let gone = named(&place.state, &asked.containers)?;
        let of = |owner| gone.iter().filter(move |it| it.0 == owner).map(|it| it.1).collect::<Vec<u64>>();
        let (containers, disks) = (of(Owner::Container), of(Owner::Disk));
        // The survey comes first, so that containers can still be undeleted if no node could remove their files.
        let (there, all) = place.survey(&active).await?;
        let mut leftovers = Vec::new();
        if !containers.is_empty() {
            let node = (place.nodes.len() == 1).then_some(there.nodes[0].id);
            place.note_discard(&active, node, &containers).await?;
            let (_, found) = there.ask(&active, What::DiscardAreas, Owner::Container, containers).await?;
            leftovers.extend(found.into_iter().map(|it| v1::Leftover {
                can_undelete: false,
                was_absent: !all.contains(&it.container),
                ..shown(&place, it)
            }));
        }
        if !disks.is_empty() {
            leftovers.extend(there.discard_disks(&active, disks).await?);
        }
        Ok(v1::DiscardReply { leftovers, node: there.nodes[0].name.to_string() })
    };
    identity.said(gateway.on_leader(context, path, Repeat::Harmless, asked, discarded).await)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Owner {
    Container,
    Disk,
}

/// A storage, and the nodes that can read it.
#[derive(Clone)]
pub(super) struct ReadableStorage {
    state: State,
    pub storage: Arc<Storage>,
    /// Nodes that are asked in turn until one answers.
    nodes: Vec<Arc<Node>>,
}

impl ReadableStorage {
    pub async fn of(active: &ActiveMember, storage: &str, node: &str) -> Result<ReadableStorage, Failure> {
        let state = active.handle.read().await?;
        let storage = Arc::clone(request::storage(&state, "storage", storage).map_err(Problem::from)?);
        let nodes = match node {
            "" if storage.kind.is_local() || storage.kind.is_mirror() => {
                let how = if storage.kind.is_local() { "is local to" } else { "has copies on" };
                let text = format!("is required: storage {} {how} each node", storage.name);
                return Err(Problem::invalid("node", text).hint("ask each of its nodes in turn, with --node").into());
            }
            "" => {
                state.nodes().filter(|node| node.up().is_some() && may_see(&state, node, &storage)).cloned().collect()
            }
            node => vec![Arc::clone(request::node(&state, "node", node).map_err(Problem::from)?)],
        };
        Ok(ReadableStorage { state, storage, nodes })
    }

    /// Returns the ids of all volumes, and this storage with only the node that has answered: a local storage differs
    /// between nodes.
    async fn survey(&self, active: &ActiveMember) -> Result<(ReadableStorage, Vec<u64>), Failure> {
        let (node, all) = self.ask(active, What::SurveyAreas, Owner::Container, Vec::new()).await?;
        Ok((ReadableStorage { nodes: vec![node], ..self.clone() }, all.into_iter().map(|it| it.container).collect()))
    }

    /// Returns the ids of the shared disks that have a folder. An older agent knows of none.
    async fn disks(&self, active: &ActiveMember) -> Result<Vec<u64>, Failure> {
        if self.storage.kind.has_devices() {
            return Ok(Vec::new());
        }
        let (_, all) = self.ask(active, What::SurveyAreas, Owner::Disk, Vec::new()).await?;
        Ok(all.into_iter().filter(|it| it.is_disk).map(|it| it.container).collect())
    }

    /// Returns the leftovers among `all`, and whether there are more.
    async fn measure(
        &self,
        active: &ActiveMember,
        owner: Owner,
        all: &[u64],
    ) -> Result<(Vec<v1::Leftover>, bool), Failure> {
        let mut gone = all.iter().copied().filter(|id| is_gone(&self.state, ContainerId(*id)));
        let first: Vec<u64> = gone.by_ref().take(MAX).collect();
        if first.is_empty() {
            return Ok((Vec::new(), false));
        }
        let (_, found) = self.ask(active, What::SurveyAreas, owner, first).await?;
        // Another cluster that uses the same folder also numbers its containers from 1.
        let ours = found.into_iter().filter(|area| area.fault.is_empty());
        Ok((ours.map(|it| shown(self, it)).collect(), gone.next().is_some()))
    }

    /// Orders only the removal of disks that the node lists, because an older agent would take the ids for containers.
    async fn discard_disks(&self, active: &ActiveMember, disks: Vec<u64>) -> Result<Vec<v1::Leftover>, Failure> {
        let all = self.disks(active).await?;
        let (present, absent): (Vec<u64>, Vec<u64>) = disks.into_iter().partition(|id| all.contains(id));
        let found = match present.is_empty() {
            true => Vec::new(),
            false => self.ask(active, What::DiscardAreas, Owner::Disk, present).await?.1,
        };
        let missing = |id| v1::Leftover { container: DiskId(id).to_string(), was_absent: true, ..Default::default() };
        Ok(found.into_iter().map(|it| shown(self, it)).chain(absent.into_iter().map(missing)).collect())
    }

    /// Ends the time in which these containers can be undeleted.
    async fn note_discard(
        &self,
        active: &ActiveMember,
        node: Option<NodeId>,
        containers: &[u64],
    ) -> Result<(), Failure> {
        if !self.state.has_level(cluster::level::REPAIRS) {
            return Ok(());
        }
        let (storage, containers) = (self.storage.name.clone(), containers.iter().copied().map(ContainerId).collect());
        let command = cluster::Command::Repair(cluster::RepairCommand::Discard { storage, node, containers });
        let outcome = active.handle.propose(None, command).await?.outcome;
        Ok(outcome.map(drop).map_err(|refusal| crate::rpc::error::rejected(&refusal, Some(&self.state)))?)
    }

    /// Asks for the files of `containers`. Returns the answer and the node that gave it.
    async fn ask(
        &self,
        active: &ActiveMember,
        what: fn(wire::AreaPlaces) -> What,
        owner: Owner,
        containers: Vec<u64>,
    ) -> Result<(Arc<Node>, Vec<AreaFound>), Failure> {
        if let (Some(lun), What::SurveyAreas(_), Some(node)) =
            (self.state.lun(&self.storage.name), what(Default::default()), self.nodes.first())
        {
            return Ok((Arc::clone(node), volumes_on(lun, &containers)));
        }
        let places = wire::AreaPlaces {
            storage: Some((&*self.storage).into()),
            containers,
            failed_move: 0,
            of_disks: owner == Owner::Disk,
        };
        match self.send(active, what(places)).await? {
            (node, Report::Areas(found)) => Ok((node, found.areas)),
            (node, _) => Err(tasks::off_topic(&node.name).into()),
        }
    }

    /// Gives a task to the first node that takes it. Returns that node and its answer, unless that is a failure.
    pub async fn send(&self, active: &ActiveMember, what: What) -> Result<(Arc<Node>, Report), Failure> {
        let mut asked = Err(Problem::new(Code::FailedPrecondition, "no-node", "no running node can use this storage")
            .hint("`quoratectl storage show` lists the reasons"));
        for node in &self.nodes {
            asked = tasks::ask_one(active, node, what.clone()).await.map(|awaited| (Arc::clone(node), awaited));
            if asked.is_ok() {
                break;
            }
        }
        let (node, mut awaited) = asked?;
        let problem = match awaited.next().await {
            Some(Report::Failed(failed)) => tasks::failed_there(&node.name, failed),
            Some(report) => return Ok((node, report)),
            None => tasks::session_over(&node.name),
        };
        Err(problem.into())
    }
}

/// Returns the volumes of `containers`, or all if that is empty. Only the log knows those that have no labels yet.
fn volumes_on(lun: &cluster::Lun, containers: &[u64]) -> Vec<AreaFound> {
    let found = |volume: &cluster::LunVolume| AreaFound {
        container: volume.volume.0,
        bytes: volume.extents.len() as u64 * cluster::Lun::EXTENT_BYTES,
        // `storage discard --all` must not take what can still be adopted.
        fault: volume.former.map(|_| "it belongs to another cluster".to_owned()).unwrap_or_default(),
        ..AreaFound::default()
    };
    lun.volumes.iter().filter(|it| containers.is_empty() || containers.contains(&it.volume.0)).map(found).collect()
}

/// Whether `node` may be able to read `storage`. A node that has not checked yet counts.
fn may_see(state: &State, node: &Node, storage: &Storage) -> bool {
    // The LUN of another cluster can be read, although no container can use it.
    if let Some(lun) = state.lun(&storage.name).filter(|lun| lun.phase != cluster::LunPhase::Ready) {
        return lun.node(node.id).is_some();
    }
    let found = state.node_report(node.id).and_then(|kept| kept.report.storages.get(&storage.name));
    found.is_none_or(|found| found.is_usable() || found.is_pool_full())
}

/// Whether a container with this id existed and is deleted. Files with an id that was never given out belong to
/// somebody else, and a block device may be that of a shared disk.
fn is_gone(state: &State, container: ContainerId) -> bool {
    state.owner_of(container.into()).is_none() && container.0 < state.persistent().next_container
}

/// Reads the ids of deleted containers and removed disks. Errs if one still exists, or while it is unknown what still runs.
fn named(state: &State, containers: &[String]) -> Result<Vec<(Owner, u64)>, Problem> {
    let refused = |text: String| Problem::new(Code::FailedPrecondition, "in-use", text);
    if containers.is_empty() || containers.len() > MAX {
        return Err(Problem::invalid("containers", format!("has {} ids; give 1 to {MAX}", containers.len())));
    }
    if let Some(node) = state.awaited_from_before() {
        let text =
            format!("{} may still run containers of an earlier generation that this cluster does not know", node.name);
        return Err(refused(text).hint("`quoratectl node show` explains how to resolve that"));
    }
    let gone = containers.iter().enumerate().map(|(place, text)| {
        let field = format!("containers[{place}]");
        let owner = if text.starts_with('d') { Owner::Disk } else { Owner::Container };
        let Some(id) = text.strip_prefix(['c', 'd']).and_then(|number| number.parse().ok()) else {
            return Err(Problem::invalid(field, format!("{text:?} is not a container id; an example is c12")));
        };
        match state.container(ContainerId(id)) {
            Some(container) => Err(refused(format!("{text} belongs to container {}", container.spec.name)).at(field)),
            None if is_gone(state, ContainerId(id)) => Ok((owner, id)),
            None if let Some(disk) = state.disk_with_id(DiskId(id)) => {
                Err(refused(format!("{text} belongs to disk {}", disk.name)).at(field))
            }
            None => Err(Problem::invalid(field, format!("there has never been a container {text}"))),
        }
    });
    gone.collect()
}

/// Returns the snapshots on the storage that hold what restores have replaced.
fn replaced(ReadableStorage { state, storage, .. }: &ReadableStorage) -> impl Iterator<Item = v1::ReplacedLeftover> {
    let entry = move |snapshot: &cluster::Name, replaced: &Option<cluster::Replaced>| {
        let files = Some(proto::convert::view::replaced_files(state, replaced.as_ref()?));
        Some(v1::ReplacedLeftover { snapshot: snapshot.to_string(), files, ..Default::default() })
    };
    let of_containers = state.containers().filter(|it| it.spec.storage == storage.name).flat_map(move |owner| {
        owner.snapshots.iter().filter_map(move |it| {
            Some(v1::ReplacedLeftover {
                container: owner.spec.name.to_string(),
                bytes: it.bytes,
                ..entry(&it.name, &it.replaced)?
            })
        })
    });
    let of_disks = state.disks().filter(|it| it.storage() == Some(&storage.name)).flat_map(move |owner| {
        let named = move |entry| v1::ReplacedLeftover { disk: owner.name.to_string(), ..entry };
        owner.snapshots.iter().filter_map(move |it| entry(&it.name, &it.replaced)).map(named)
    });
    of_containers.chain(of_disks)
}

fn shown(place: &ReadableStorage, found: AreaFound) -> v1::Leftover {
    let AreaFound { container, bytes, changed_unix_ms, fault, is_disk } = found;
    let deleted = place.state.deleted().get(&ContainerId(container));
    v1::Leftover {
        container: if is_disk { DiskId(container).to_string() } else { ContainerId(container).to_string() },
        was_absent: false,
        bytes,
        changed_unix_ms,
        fault,
        name: deleted.map(|it| it.container.spec.name.to_string()).unwrap_or_default(),
        deleted_unix_ms: deleted.map_or(0, |it| place.state.unix_ms(it.at)),
        deleted_by: deleted.and_then(|it| it.container.deleted_by.as_deref()).unwrap_or_default().to_owned(),
        can_undelete: deleted
            .is_some_and(|it| it.discarded_on.is_empty() && it.container.spec.storage == place.storage.name),
    }
}
