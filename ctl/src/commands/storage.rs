//! `storage`: manages the places where containers keep their data.

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use cluster::StorageSettings;
use proto::v1;
use proto::v1::storage::Kind;

use super::copies::{self, name_of};
use super::encryption::{self, Encryption};
use crate::args;
use crate::commands::storage_facts::{free, place, seen};
use crate::output::{count, dash, facts, memory, moment, table, time, utc};
use crate::session::{Awaited, PATIENCE, Session, Wait, WaitStatus};

/// Default size of a container's data where it has a size; it takes room only for what is written.
const AREA_BYTES: u64 = 10 << 30;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

#[derive(Subcommand)]
pub enum Storage {
    /// Registers a storage without checking whether nodes can use it
    Register {
        /// Name of the storage
        name: String,
        #[command(flatten)]
        place: StorageOptions,
    },
    /// Registers a storage, and waits until every node that is up has checked it
    ///
    /// Without --encrypt, a new mirror is encrypted if its nodes can reach each other's UDP port 7443. Otherwise it is
    /// added unencrypted, with a note. With --device, two nodes first prove that the array can fence each of them. An
    /// empty LUN is formatted then; one with the containers of another cluster is left for `storage adopt`.
    #[command(after_help = "Examples:\n  quoratectl storage add mirrored --mirror /var/lib/quorate/mirror\n  \
                            quoratectl storage add ceph --rbd containers\n  quoratectl storage add shared --loop /mnt/nfs\n  \
                            quoratectl storage add san --device /dev/disk/by-id/wwn-0x6001405a0e6f4c21b7d3a9e5f8c1d2b4")]
    #[command(alias = "create")]
    Add {
        /// Name of the storage
        name: String,
        #[command(flatten)]
        place: StorageOptions,
        /// With --device: format the LUN although it holds data, which is lost permanently
        #[arg(long, requires = "device", conflicts_with_all = ["directory", "local", "images", "mirror", "rbd"])]
        format: bool,
    },
    /// Shows a storage, and what each node reports about it
    Show {
        /// Name of the storage
        name: String,
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Lists the storages
    #[command(alias = "ls")]
    List {
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Removes a storage that no container uses; its files stay
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Name of the storage
        name: String,
    },
    /// Changes the settings of a storage
    ///
    /// For `--encrypt on` and --network the nodes try the new link first; if it fails, nothing changes. With --encrypt the
    /// volumes switch one at a time, each on one copy for some seconds. `--encrypt off` needs the TCP ports open.
    #[command(group = clap::ArgGroup::new("settings").required(true).multiple(true))]
    Set {
        /// Name of the storage
        name: String,
        /// Limit each sync and verification of a mirror to this much a second, such as 50MiB [default: 200MiB]
        #[arg(long, value_name = "RATE", value_parser = args::rate, group = "settings")]
        sync_rate: Option<u64>,
        /// Verify each mirrored volume at this interval, or `never` [default: 30d]
        #[arg(long, value_name = "TIME", value_parser = interval, group = "settings")]
        verify_every: Option<u64>,
        /// Rebuild a copy on another node after its own has been away, or its disk has failed, for this time
        #[arg(long, value_name = "TIME", value_parser = args::positive_millis, group = "settings")]
        replace_after: Option<u64>,
        /// Let the sizes of the volumes add up to more than the storage holds [default: on]
        #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true, group = "settings")]
        overcommit: Option<bool>,
        /// Encrypt the traffic of a mirror, with WireGuard on UDP port 7443
        #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true, group = "settings")]
        encrypt: Option<bool>,
        /// Send the traffic of an encrypted mirror through the first of these subnets that both nodes have, or `none`
        #[arg(long, value_name = "SUBNET,…", value_parser = encryption::networks, group = "settings")]
        network: Option<v1::MirrorNetworks>,
        /// Trust a SAN, and spare a failover its 60 s; unless the array ends all writes of a node before it confirms
        /// PREEMPT AND ABORT, synced data can be overwritten [default: off]
        #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true, group = "settings")]
        array_aborts_writes: Option<bool>,
        /// Fail over at the risk of damaged files; containers on a shared file system then need no proof that their old
        /// node is off [default: off]
        #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true, group = "settings")]
        accept_late_writes: Option<bool>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Compares the two copies of mirrored volumes while they are in use, and exits with 1 if it finds damage
    Verify(copies::Verify),
    /// Keeps one node's version of the damaged blocks of a mirrored volume, and rebuilds the other copy
    Repair(copies::Repair),
    /// Makes a copy of a mirrored volume the only current one, although it may lack writes
    #[command(group = clap::ArgGroup::new("volume").required(true))]
    Promote {
        /// The container whose copy it is
        #[arg(long, value_name = "NAME", group = "volume")]
        container: Option<String>,
        /// The shared disk whose copy it is
        #[arg(long, value_name = "NAME", group = "volume")]
        disk: Option<String>,
        /// The node that has the copy
        #[arg(long)]
        node: String,
        /// Every write that this copy lacks is lost permanently, even if it was acknowledged
        #[arg(long, required = true)]
        accept_data_loss: bool,
    },
    /// Takes over the containers that another cluster has left on a storage, and starts those that ran
    Adopt(super::backup::Adopt),
    /// Lists the data and snapshots that deleted containers have left on a storage, removed shared disks, and the files
    /// that restores have replaced
    Leftovers {
        /// Name of the storage
        name: String,
        /// Node that lists them [default: any that can use the storage; required for the kinds local and mirror]
        #[arg(long, default_value = "", hide_default_value = true)]
        node: String,
    },
    /// Deletes the data and snapshots of deleted containers or removed shared disks permanently
    Discard {
        /// Name of the storage
        name: String,
        /// Ids of the deleted containers or removed disks, for example c12 or d13
        #[arg(required_unless_present = "all")]
        containers: Vec<String>,
        /// All in the table of `quoratectl storage leftovers`; disks with ids such as d13 must be named
        #[arg(long, conflicts_with = "containers")]
        all: bool,
        /// Node that deletes them [default: any that can use the storage; required for the kinds local and mirror]
        #[arg(long, default_value = "", hide_default_value = true)]
        node: String,
    },
}

#[derive(Args)]
pub struct StorageOptions {
    #[command(flatten)]
    folder: Folder,
    /// With --loop, --mirror, --rbd or --device: default size of a container's data [default: 10GiB]
    #[arg(long, value_name = "SIZE", value_parser = args::bytes, conflicts_with_all = ["directory", "local"])]
    size: Option<u64>,
    /// With --loop: turn on ext4's multi-mount protection as well; failover from a node that died takes about 45 s
    /// longer
    #[arg(long, conflicts_with_all = ["directory", "local", "mirror", "rbd"])]
    multi_mount_protection: bool,
    /// With --mirror: each volume gets a TCP port from here on [default: 20000]
    #[arg(long, value_name = "PORT", conflicts_with_all = ["directory", "local", "images", "rbd"])]
    first_port: Option<u16>,
    /// With --mirror: time after which a copy whose node is away, or whose disk has failed, is rebuilt on another node
    /// [default: 30m]
    #[arg(long, value_name = "TIME", value_parser = args::positive_millis, conflicts_with_all = ["directory", "local", "images", "rbd"])]
    replace_after: Option<u64>,
    /// With --mirror: encrypt the traffic between the nodes, with WireGuard on UDP port 7443
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true, conflicts_with_all = ["directory", "local", "images", "rbd"])]
    encrypt: Option<bool>,
    /// With --device: the array is known to abort the writes of a lost node; see `storage set` [default: off]
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true, conflicts_with_all = ["directory", "local", "images", "mirror", "rbd"])]
    array_aborts_writes: Option<bool>,
    /// With --directory or --loop: fail over although late writes can damage files; see `storage set` [default: off]
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true, conflicts_with_all = ["local", "mirror", "rbd", "device"])]
    accept_late_writes: Option<bool>,
    /// With --rbd: the user of Ceph whose key every node has [default: quorate]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["directory", "local", "images", "mirror"])]
    ceph_user: Option<String>,
    /// With --rbd: Ceph's configuration on every node [default: /etc/ceph/ceph.conf]
    #[arg(long, value_name = "PATH", conflicts_with_all = ["directory", "local", "images", "mirror"])]
    ceph_config: Option<String>,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
struct Folder {
    /// Directory that every node has at this absolute path; containers keep plain files there, except on NFS
    #[arg(long, value_name = "PATH")]
    directory: Option<String>,
    /// Directory on the disks of each node, at this absolute path; containers there never fail over to another node
    #[arg(long, value_name = "PATH")]
    local: Option<String>,
    /// Directory that every node has at this absolute path; the data of each container is an ext4 file system in a file
    /// there. For NFS, and to limit the size of each container's data
    #[arg(long = "loop", id = "images", value_name = "PATH")]
    images: Option<String>,
    /// Directory on the disks of each node, at this absolute path; each container has two copies on two nodes. Needs
    /// drbd-utils
    #[arg(long, value_name = "PATH")]
    mirror: Option<String>,
    /// Pool of Ceph; each container is an image there. Needs ceph-common
    #[arg(long, value_name = "POOL")]
    rbd: Option<String>,
    /// LUN of a disk array that every node has at this path, best in /dev/disk/by-id; it holds many containers
    #[arg(long, value_name = "PATH", conflicts_with_all = ["multi_mount_protection", "first_port", "replace_after", "encrypt", "ceph_user", "ceph_config"])]
    device: Option<String>,
}

impl StorageOptions {
    fn storage(self, name: &str) -> v1::Storage {
        let StorageOptions {
            folder: Folder { directory, local, images, mirror, rbd, device },
            size,
            multi_mount_protection,
            ..
        } = self;
        let size_bytes = size.unwrap_or(AREA_BYTES);
        let mirror = mirror.map(|path| {
            let (first_port, replace_after_ms) = (self.first_port.unwrap_or(0).into(), self.replace_after.unwrap_or(0));
            Kind::Mirror(v1::MirrorStorage { path, size_bytes, first_port, replace_after_ms })
        });
        let rbd = rbd.map(|pool| {
            let (user, config) = (self.ceph_user.unwrap_or_default(), self.ceph_config.unwrap_or_default());
            Kind::Rbd(v1::RbdStorage { pool, size_bytes, user, config, path: String::new() })
        });
        let images = images.map(|path| Kind::Loop(v1::LoopStorage { path, size_bytes, multi_mount_protection }));
        let directory = directory.map(|path| Kind::Directory(v1::DirectoryStorage { path }));
        let local = local.map(|path| Kind::Local(v1::LocalStorage { path }));
        let san = device.map(|device| Kind::San(v1::SanStorage { device, size_bytes, path: String::new() }));
        let kind = directory.or(local).or(images).or(mirror).or(rbd).or(san);
        let StorageOptions { encrypt, array_aborts_writes, accept_late_writes, .. } = self;
        let settings = v1::StorageSettings { encrypt, array_aborts_writes, accept_late_writes, ..Default::default() };
        let settings = Some(settings).filter(|it| *it != v1::StorageSettings::default());
        v1::Storage { name: name.to_owned(), kind, settings, ..v1::Storage::default() }
    }
}

/// Parses a time in milliseconds; 0 is never.
fn interval(text: &str) -> Result<u64, String> {
    if ["never", "off", "0"].contains(&text.trim().to_lowercase().as_str()) {
        Ok(0)
    } else {
        args::positive_long_millis(text)
    }
}

pub async fn run(session: &Session, command: Storage) -> Result<()> {
    match command {
        Storage::Register { name, place } => {
            let change = register(session, place.storage(&name), Default::default()).await?;
            session.print_change(&change, &format!("storage {name} is registered"));
            Ok(())
        }
        Storage::Add { name, place, format } => add(session, &name, place, format).await,
        Storage::Set {
            name,
            sync_rate,
            verify_every,
            replace_after,
            overcommit,
            encrypt,
            network,
            array_aborts_writes,
            accept_late_writes,
            wait,
        } => {
            let settings = v1::StorageSettings {
                sync_rate_bytes: sync_rate,
                verify_every_ms: verify_every,
                replace_after_ms: replace_after,
                allow_overcommit: overcommit,
                encrypt,
                networks: network,
                array_aborts_writes,
                accept_late_writes,
            };
            let wanted = Encryption::of(&settings);
            let request =
                v1::UpdateStorageRequest { request_id: String::new(), storage: name.clone(), settings: Some(settings) };
            let change = wanted.order(session, &name, request, &format!("change storage {name}")).await?;
            if wait.or(true) {
                wanted.await_volumes(session, &name, change.revision).await?;
            }
            session.print_change(&change, &format!("storage {name} has the new settings"));
            Ok(())
        }
        Storage::Verify(asked) => copies::verify(session, asked).await,
        Storage::Repair(asked) => copies::repair(session, asked).await,
        Storage::Promote { container, disk, node, accept_data_loss } => {
            let (container, disk) = (container.unwrap_or_default(), disk.unwrap_or_default());
            let copy = format!("the copy of {container}{disk} on {node}");
            let request = v1::PromoteCopyRequest { request_id: String::new(), container, disk, node, accept_data_loss };
            session.change(request, &format!("promote {copy}"), &format!("{copy} is the only current one")).await
        }
        Storage::Show { name, stale } => {
            let request = v1::GetStorageRequest { storage: name.clone(), stale, ..Default::default() };
            let reply = session.client.ask(request).await.with_context(|| format!("show storage {name}"))?;
            let storage = reply.storage.clone().unwrap_or_default();
            session.print("GetStorageReply", &reply, || shown(&storage));
            Ok(())
        }
        Storage::List { stale } => {
            let request = v1::ListStoragesRequest { page: None, stale, ..Default::default() };
            let reply = session.client.ask_all(request).await.context("list the storages")?;
            let mut storages = reply.storages.clone();
            // A list lacks what the nodes have measured.
            for storage in storages.iter_mut().filter(|_| !session.format.is_for_programs()) {
                let request = v1::GetStorageRequest { storage: storage.name.clone(), stale, ..Default::default() };
                let found = session.client.ask(request).await.ok().and_then(|it| it.storage);
                storage.findings = found.unwrap_or_default().findings;
            }
            session.print("ListStoragesReply", &reply, || listed(&storages));
            Ok(())
        }
        Storage::Remove { name } => {
            let request = v1::RemoveStorageRequest { request_id: String::new(), storage: name.clone() };
            session.change(request, &format!("remove storage {name}"), &format!("storage {name} is removed")).await
        }
        Storage::Adopt(asked) => super::backup::adopt(session, asked).await,
        Storage::Leftovers { name, node } => {
            let on = if node.is_empty() { String::new() } else { format!(" --node {node}") };
            let reply = leftovers(session, &name, node).await?;
            session.print("LeftoversReply", &reply, || left(&reply.leftovers, reply.more));
            // These are not rows, because scripts that discard every row have never deleted such disks.
            for disk in reply.removed_disks.iter().filter(|_| !session.format.is_for_programs()) {
                let (id, size, changed) = (&disk.container, memory(disk.bytes), utc(disk.changed_unix_ms));
                eprintln!(
                    "note: a removed shared disk takes {size}, last changed {changed}; \
                     `quoratectl storage discard {name} {id}{on}` deletes it"
                );
            }
            // Scripts pass the rows to `storage discard`, which does not take these.
            for kept in reply.replaced.iter().filter(|_| !session.format.is_for_programs()) {
                let (kind, owner) =
                    if kept.disk.is_empty() { ("snapshot", &kept.container) } else { ("disk", &kept.disk) };
                let files = kept.files.as_ref().map(super::container::snapshots::replaced).unwrap_or_default();
                let size = if kept.bytes == 0 { String::new() } else { format!(" {} of", memory(kept.bytes)) };
                eprintln!("note: `quoratectl {kind} restore {owner} {}` brings back{size} {files}", kept.snapshot);
            }
            Ok(())
        }
        Storage::Discard { name, mut containers, all, node } => {
            if all {
                let reply = leftovers(session, &name, node.clone()).await?;
                containers = reply.leftovers.into_iter().map(|it| it.container).collect();
            }
            let reply = match containers.is_empty() {
                true => v1::DiscardReply::default(),
                false => {
                    let request =
                        v1::DiscardRequest { request_id: String::new(), storage: name.clone(), node, containers };
                    session.client.ask_slowly(request).await.with_context(|| format!("delete leftovers on {name}"))?
                }
            };
            let kept: Vec<_> = reply.leftovers.iter().filter(|it| !it.fault.is_empty()).collect();
            session.print("DiscardReply", &reply, || discarded(&reply.leftovers, &name));
            match kept.first() {
                None => Ok(()),
                Some(first) => {
                    bail!(
                        "the data of {} and {} more could not be deleted: {}",
                        first.container,
                        kept.len() - 1,
                        first.fault
                    )
                }
            }
        }
    }
}

async fn leftovers(session: &Session, storage: &str, node: String) -> Result<v1::LeftoversReply> {
    let request = v1::LeftoversRequest { storage: storage.to_owned(), node };
    session.client.ask_slowly(request).await.with_context(|| format!("look for leftovers on {storage}"))
}

fn discarded(leftovers: &[v1::Leftover], storage: &str) -> String {
    let (mut lines, mut containers) = (Vec::new(), 0);
    for v1::Leftover { container: id, was_absent, .. } in leftovers.iter().filter(|it| it.fault.is_empty()) {
        match (was_absent, id.starts_with('d')) {
            (true, _) => lines.push(format!("{id} has no files on {storage}")),
            (false, true) => lines.push(format!("the files of disk {id} on {storage} are deleted")),
            (false, false) => containers += 1,
        }
    }
    if containers > 0 {
        lines.push(format!("the files of {} on {storage} are deleted", count(containers, "container")));
    } else if lines.is_empty() {
        lines.push(format!("nothing on {storage} was deleted"));
    }
    lines.join("\n")
}

fn left(leftovers: &[v1::Leftover], more: bool) -> String {
    let rows = leftovers.iter().map(|it| {
        let size = if it.bytes == 0 { "-".to_owned() } else { memory(it.bytes) };
        let changed = if it.changed_unix_ms == 0 { "-".to_owned() } else { utc(it.changed_unix_ms) };
        let (name, at, by) = (dash(&it.name), dash(&moment(it.deleted_unix_ms)), dash(&it.deleted_by));
        vec![it.container.clone(), size, changed, name, at, by, if it.can_undelete { "yes" } else { "no" }.to_owned()]
    });
    let table = table(&["container", "takes|size", "last changed", "name", "deleted (utc)", "by", "undelete"], rows);
    if more { format!("{table}\nand more; discard these to see them") } else { table }
}

/// `options` is the request without its storage.
async fn register(session: &Session, storage: v1::Storage, options: v1::RegisterStorageRequest) -> Result<v1::Change> {
    let (name, wanted) = (storage.name.clone(), storage.settings.as_ref().map(Encryption::of).unwrap_or_default());
    let (is_lun, doing) = (matches!(storage.kind, Some(Kind::San(_))), format!("register storage {name}"));
    let request = v1::RegisterStorageRequest { storage: Some(storage), ..options };
    if is_lun {
        // The nodes try the fence meanwhile.
        return session.client.ask_slowly(request).await.context(doing);
    }
    wanted.order(session, &name, request, &doing).await
}

/// The cluster refuses a storage that no node can use. If only some can use it, it is registered, and this errs with
/// their names.
async fn add(session: &Session, name: &str, place: StorageOptions, format: bool) -> Result<()> {
    let chooses_encryption = place.folder.mirror.is_some() && place.encrypt.is_none();
    let options = v1::RegisterStorageRequest { probe: true, format, ..Default::default() };
    let change = register(session, place.storage(name), options).await?;
    let awaited = Awaited {
        what: format!("waiting until every node has checked storage {name}"),
        next: format!("`quoratectl storage show {name}` shows which nodes have; nodes that are not up do not matter"),
        patience: PATIENCE,
        from: change.revision,
        about: v1::EventFilter::default(),
    };
    let tried = session.until(awaited, async || {
        let request = v1::GetStorageRequest { storage: name.to_owned(), ..Default::default() };
        let reply = session.client.ask(request).await.with_context(|| format!("show storage {name}"))?;
        let storage = reply.storage.unwrap_or_default();
        let health = v1::NodeHealth::Up.into();
        let nodes = session.client.ask_all(v1::ListNodesRequest { health, ..v1::ListNodesRequest::default() }).await;
        let nodes = nodes.context("list the nodes")?.nodes;
        let has_tried = |node: &&v1::Node| storage.findings.iter().any(|found| found.node == node.name);
        let missing: Vec<&str> = nodes.iter().filter(|node| !has_tried(node)).map(|node| node.name.as_str()).collect();
        Ok(if missing.is_empty() { WaitStatus::Reached(storage) } else { WaitStatus::NotYet(missing.join(", ")) })
    });
    let mut tried = tried.await?;
    // A repeated command must not switch a storage that is in use.
    if chooses_encryption && tried.registered_revision == change.revision && tried.mirrors.is_empty() {
        tried = encryption::turn_on_if_possible(session, tried).await;
    }
    session.print("Storage", &tried, || shown(&tried));
    if tried.lun.as_ref().is_some_and(|lun| lun.foreign) {
        eprintln!(
            "note: the LUN belongs to another cluster; `quoratectl storage adopt {name} --plan` lists its containers"
        );
        return Ok(());
    }
    let lost: Vec<&str> =
        tried.findings.iter().filter(|found| !found.usable).map(|found| found.node.as_str()).collect();
    if !lost.is_empty() {
        bail!(
            "storage {name} is registered, but {} cannot use it: repair it there, or remove it with `quoratectl \
             storage remove {name}`",
            lost.join(", ")
        );
    }
    Ok(())
}

fn listed(storages: &[v1::Storage]) -> String {
    let rows = storages.iter().map(|storage| {
        let (kind, place) = place(storage);
        let health = match (storage.nodes_usable, storage.nodes_lost) {
            (0, 0) => "not reported yet".to_owned(),
            (usable, 0) => format!("{usable} usable"),
            (usable, lost) => format!("{usable} usable, {lost} lost"),
        };
        let (containers, since) = (storage.containers.to_string(), storage.registered_revision.to_string());
        vec![storage.name.clone(), kind.to_owned(), place.to_owned(), health, containers, since, free(storage)]
    });
    table(&["name", "kind", "place", "nodes", "containers", "since revision|", "free"], rows)
}

fn shown(storage: &v1::Storage) -> String {
    let (kind, place) = place(storage);
    let nodes: Vec<String> = storage.findings.iter().map(|found| format!("{}: {}", found.node, seen(found))).collect();
    let failover = match &storage.kind {
        Some(Kind::Local(_)) => "never: the data are on one node only".to_owned(),
        Some(Kind::Loop(images)) if images.multi_mount_protection => {
            "about 45 s longer if a node died, because of multi-mount protection".to_owned()
        }
        Some(Kind::Loop(_)) if !storage.findings.iter().all(|found| found.refuses_late_writes) => {
            "2 s longer if a node died, which may still have been writing".to_owned()
        }
        _ => String::new(),
    };
    let size = match &storage.kind {
        Some(
            Kind::Loop(v1::LoopStorage { size_bytes, .. })
            | Kind::Mirror(v1::MirrorStorage { size_bytes, .. })
            | Kind::Rbd(v1::RbdStorage { size_bytes, .. })
            | Kind::San(v1::SanStorage { size_bytes, .. }),
        ) => format!("{} for each container that names no other size", memory(*size_bytes)),
        _ => String::new(),
    };
    let given = storage.settings.clone().unwrap_or_default();
    let mut network = given.networks.as_ref().map(|it| it.subnets.join(", ")).unwrap_or_default();
    if !network.is_empty() && !given.encrypt() {
        network += " (not used without encryption)";
    }
    let settings = match &storage.kind {
        Some(Kind::Mirror(it)) => {
            let verified = match given.verify_every_ms.unwrap_or(StorageSettings::VERIFY_EVERY.as_millis()) {
                0 => "only on command".to_owned(),
                every if every.is_multiple_of(DAY_MS) => format!("every {}", count((every / DAY_MS) as u32, "day")),
                every => format!("every {}", time(every)),
            };
            format!(
                "ports from {}; a lost copy is replaced after {}\na sync takes up to {} a second; copies are verified {verified}",
                it.first_port,
                time(given.replace_after_ms.unwrap_or(it.replace_after_ms)),
                memory(given.sync_rate_bytes.unwrap_or(StorageSettings::SYNC_RATE))
            )
        }
        Some(Kind::Rbd(it)) => format!("client.{} with {}; templates in {}", it.user, it.config, it.path),
        Some(Kind::San(it)) => format!("templates in {}", it.path),
        _ => String::new(),
    };
    let lun = storage.lun.clone().unwrap_or_default();
    let mirror = |it: &v1::Mirror| {
        format!("{} (port {}): {}", name_of(it), it.port, copies::listed(Some(it)).replace('\n', "; "))
    };
    let advice = |check: &v1::Check| match check.remedy.as_str() {
        "" => check.measured.clone(),
        remedy => format!("{}\n  to do: {remedy}", check.measured),
    };
    facts(&[
        ("name", storage.name.clone()),
        ("kind", kind.to_owned()),
        ("place", place.to_owned()),
        ("areas|volume size", size),
        ("settings", settings),
        ("network", network),
        ("overcommit", if given.allow_overcommit == Some(false) { "refused".to_owned() } else { String::new() }),
        ("late writes", if given.accept_late_writes() { "accepted by an admin".to_owned() } else { String::new() }),
        ("containers", storage.containers.to_string()),
        ("failover", failover),
        ("safety", storage.checks.iter().map(advice).collect::<Vec<_>>().join("\n")),
        ("nodes", if nodes.is_empty() { "none has reported yet".to_owned() } else { nodes.join("\n") }),
        ("paths", lun.nodes.iter().map(paths_of).collect::<Vec<_>>().join("\n")),
        ("volumes", lun.volumes.iter().map(volume_on_lun).collect::<Vec<_>>().join("\n")),
        ("copies", storage.mirrors.iter().map(mirror).collect::<Vec<_>>().join("\n")),
        ("verified", storage.mirrors.iter().map(copies::verified).collect::<Vec<_>>().join("\n")),
        ("since revision|", storage.registered_revision.to_string()),
    ])
}

fn paths_of(v1::LunNode { node, paths, paths_up, key }: &v1::LunNode) -> String {
    let key = if key.is_empty() { "no key".to_owned() } else { format!("key {key}") };
    format!("{node}: {paths_up} of {paths} up, {key}")
}

fn volume_on_lun(v1::LunVolume { container, name, bytes, holder, orphan }: &v1::LunVolume) -> String {
    let owner = match (name.as_str(), orphan.as_str()) {
        ("", "") => "deleted".to_owned(),
        ("", orphan) => format!("found as {orphan}, not adopted"),
        (name, _) => name.to_owned(),
    };
    let holder = if holder.is_empty() { String::new() } else { format!(", held by {holder}") };
    format!("{container} ({owner}): {}{holder}", memory(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::storage_facts::the_only;

    fn storage() -> v1::Storage {
        let found = |node: &str, fault: &str| v1::StorageFinding {
            node: node.into(),
            usable: fault.is_empty(),
            fault: fault.into(),
            ..v1::StorageFinding::default()
        };
        v1::Storage {
            name: "disks".into(),
            kind: Some(Kind::Local(v1::LocalStorage { path: "/srv/disks".into() })),
            registered_revision: 7,
            mirrors: Vec::new(),
            lun: None,
            settings: None,
            containers: 3,
            nodes_usable: 1,
            nodes_lost: 1,
            findings: vec![found("node-1", ""), found("node-2", "its path is not a folder")],
            checks: Vec::new(),
        }
    }

    #[test]
    fn storages_are_listed_with_how_many_nodes_have_them() {
        let lines: Vec<String> = listed(&[storage()]).lines().map(|line| line.trim_end().to_owned()).collect();
        assert_eq!(
            lines,
            [
                "NAME   KIND   PLACE       NODES             CONTAINERS  SINCE REVISION  FREE",
                "disks  local  /srv/disks  1 usable, 1 lost  3           7               -",
            ]
        );
        let new = v1::Storage { nodes_usable: 0, nodes_lost: 0, ..storage() };
        assert!(listed(&[new]).contains("not reported yet"));
    }

    #[test]
    fn free_space_is_the_least_that_a_node_sees_or_a_range_over_their_own_disks() {
        let found = |gib: u64| v1::StorageFinding { bytes_total: 9 << 30, bytes_free: gib << 30, ..Default::default() };
        let local = v1::Storage { findings: vec![found(5), v1::StorageFinding::default(), found(2)], ..storage() };
        assert_eq!(free(&local), "2 GiB to 5 GiB per node");
        assert_eq!(free(&v1::Storage { kind: Some(Kind::Loop(Default::default())), ..local }), "2 GiB of 9 GiB");
    }

    #[test]
    fn the_only_shared_storage_need_not_be_named() {
        let shared = |name: &str| v1::Storage {
            name: name.into(),
            kind: Some(Kind::Directory(v1::DirectoryStorage { path: "/srv".into() })),
            ..v1::Storage::default()
        };
        assert_eq!(the_only(&[storage()]).expect("one"), "disks");
        assert_eq!(the_only(&[storage(), shared("nfs")]).expect("one is shared"), "nfs");
        assert!(the_only(&[]).expect_err("none").to_string().contains("no storage"));
        let several = the_only(&[storage(), shared("nfs"), shared("san")]).expect_err("two are shared");
        assert!(several.to_string().ends_with("disks, nfs, san"), "{several}");
    }

    #[test]
    fn a_storage_is_shown_as_each_node_sees_it_and_a_local_one_says_what_it_costs() {
        let text = shown(&storage());
        for line in ["node-1: usable", "node-2: lost: its path is not a folder", "never: the data are on one node"] {
            assert!(text.contains(line), "{line:?} is not in\n{text}");
        }
        assert!(shown(&v1::Storage::default()).contains("none has reported yet"));
    }

    #[test]
    fn a_storage_that_runs_full_is_usable_and_says_so() {
        let of = |bytes_free| v1::StorageFinding {
            usable: true,
            bytes_total: 100 << 30,
            bytes_free,
            ..v1::StorageFinding::default()
        };
        assert_eq!(seen(&of(0)), "usable, full: 0 B free of 100 GiB");
        assert_eq!(seen(&of(5 << 30)), "usable, nearly full: 5 GiB free of 100 GiB");
        assert_eq!(seen(&of(6 << 30)), "usable, 6 GiB free of 100 GiB");
    }
}
