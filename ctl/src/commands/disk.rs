//! `disk`: manages shared disks, and parses the options by which containers name them.

use anyhow::{Context, Result};
use clap::{Subcommand, ValueEnum};
use proto::v1;

use super::container::{replacing, snapshots};
use crate::args;
use crate::errors::CliError;
use crate::masks;
use crate::output::{dash, facts, memory, space, table, utc, word};
use crate::session::{Awaited, PATIENCE, Session, Wait, WaitStatus};

#[derive(Subcommand)]
pub enum Disk {
    /// Creates a shared disk: an image on a shared storage, or a whole device
    #[command(after_help = "Example: quoratectl disk add pg --storage shared --size 20GiB")]
    #[command(alias = "create")]
    Add {
        /// Name of the disk
        name: String,
        /// Shared storage for its image
        #[arg(long, value_name = "NAME", required_unless_present = "device", requires = "size")]
        storage: Option<String>,
        /// Size of its image, for example 20GiB; it takes up space as it is filled
        #[arg(long, value_name = "SIZE", requires = "storage", value_parser = args::bytes)]
        size: Option<u64>,
        /// Whole device that every node sees at this path in /dev/disk/by-id
        #[arg(long, value_name = "PATH", conflicts_with_all = ["storage", "size"])]
        device: Option<String>,
        /// Create a file system on the device, which destroys what is there
        #[arg(long, conflicts_with = "storage")]
        format: bool,
        /// Sharing mode
        #[arg(long, value_enum, default_value = "one-writer")]
        mode: Mode,
        /// Allow members on the same node, which protects against failures of containers only
        #[arg(long)]
        together: bool,
    },
    /// Changes size, mode or the placement of members. Omitted options keep their values
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Set {
        /// Name of the disk
        name: String,
        /// Larger size of its image; takes effect with the next mount
        #[arg(long, value_name = "SIZE", group = "change", value_parser = args::bytes)]
        size: Option<u64>,
        /// Sharing mode; the disk must be free
        #[arg(long, value_enum, group = "change")]
        mode: Option<Mode>,
        /// Allow members on the same node
        #[arg(long, group = "change")]
        together: bool,
        /// Place members on different nodes from now on
        #[arg(long, group = "change", conflicts_with = "together")]
        apart: bool,
    },
    /// Shows a disk: its holder and why, its other members, and its snapshots
    Show {
        /// Name of the disk
        name: String,
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Lists the shared disks
    #[command(alias = "ls")]
    List {
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Gives the disk to another member, and waits until that holds it. Also ends `disk free`, and gives members that
    /// have failed with it a new try
    Move {
        /// Name of the disk
        name: String,
        /// Member that is to get it [default: the ready one of lowest rank]
        #[arg(long, value_name = "CONTAINER")]
        to: Option<String>,
        /// Skip the holder's program `down`, and kill what uses the disk at once
        #[arg(long)]
        now: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Releases the disk from its holders, and keeps it free until `disk move`
    Free {
        /// Name of the disk
        name: String,
        /// Skip the holder's program `down`, and kill what uses the disk at once
        #[arg(long)]
        now: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Copies the image. The copy of a disk in use is crash-consistent, and needs a storage with reflinks
    Snapshot(Snapshot),
    /// Replaces the content of a free disk by a snapshot. What it replaces is kept as another snapshot for three days
    Restore {
        #[command(flatten)]
        snapshot: Snapshot,
        /// Print what would happen, and change nothing
        #[arg(long, alias = "dry-run")]
        plan: bool,
    },
    /// Removes a snapshot
    RemoveSnapshot(Snapshot),
    /// Removes a disk that has no members. Its data are left where they are
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Name of the disk
        name: String,
    },
}

#[derive(clap::Args)]
pub struct Snapshot {
    /// Name of the disk
    disk: String,
    /// Name of the snapshot
    snapshot: String,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Mode {
    /// One member at a time has it mounted
    OneWriter,
    /// All members have it mounted, and none can write
    Readers,
    /// All members get the device itself, and reserve it themselves
    PassThrough,
}

impl Mode {
    fn message(self) -> i32 {
        match self {
            Mode::OneWriter => v1::DiskMode::OneWriter,
            Mode::Readers => v1::DiskMode::Readers,
            Mode::PassThrough => v1::DiskMode::PassThrough,
        }
        .into()
    }
}

pub async fn run(session: &Session, command: Disk) -> Result<()> {
    let request_id = String::new();
    match command {
        Disk::Add { name, storage, size, device, format, mode, together } => {
            let (storage, size_bytes) = (storage.unwrap_or_default(), size.unwrap_or_default());
            let (device, mode) = (device.unwrap_or_default(), mode.message());
            let disk =
                v1::Disk { name: name.clone(), storage, size_bytes, device, mode, together, ..Default::default() };
            let request = v1::CreateDiskRequest { request_id, disk: Some(disk), format };
            session.order(request, &format!("add disk {name}")).await?;
            let disk = get(session, &name).await?;
            session.print("Disk", &disk, || shown(&disk, None));
            Ok(())
        }
        Disk::Set { name, size, mode, together, apart } => {
            let update_mask = masks::given([
                ("size_bytes", size.is_some()),
                ("mode", mode.is_some()),
                ("together", together || apart),
            ])?;
            let (size_bytes, mode) = (size.unwrap_or_default(), mode.map_or(0, Mode::message));
            let disk = v1::Disk { name: name.clone(), size_bytes, mode, together, ..Default::default() };
            let request = v1::ApplyDiskRequest { request_id, disk: Some(disk), update_mask };
            session.change(request, &format!("change disk {name}"), &format!("disk {name} is changed")).await
        }
        Disk::Show { name, stale } => {
            let request = v1::GetDiskRequest { disk: name.clone(), stale, ..Default::default() };
            let reply = session.client.ask(request).await.with_context(|| format!("show disk {name}"))?;
            session.print("GetDiskReply", &reply, || shown(&reply.disk.clone().unwrap_or_default(), reply.usage));
            Ok(())
        }
        Disk::List { stale } => {
            let request = v1::ListDisksRequest { page: None, stale, ..Default::default() };
            let reply = session.client.ask_all(request).await.context("list the disks")?;
            let row = |it: &v1::Disk| {
                vec![it.name.clone(), place(it), mode(it), state(it), dash(&it.holder), it.members.len().to_string()]
            };
            let headings = ["name", "place", "mode", "state", "holder", "members"];
            session.print("ListDisksReply", &reply, || table(&headings, reply.disks.iter().map(row)));
            Ok(())
        }
        Disk::Move { name, to, now, wait } => {
            let request =
                v1::MoveDiskRequest { request_id, disk: name.clone(), to: to.clone().unwrap_or_default(), now };
            let before = get(session, &name).await?.holder;
            let change = session.order(request, &format!("move disk {name}")).await?;
            let outcome = |disk: &v1::Disk| match disk.state() {
                v1::DiskState::Held => match to.as_ref().filter(|to| **to != disk.holder) {
                    Some(to) => Some(Err(format!("{to} did not get it; {}", disk.text))),
                    None if to.is_none() && !before.is_empty() && before == disk.holder => {
                        Some(Err(format!("the other member failed with it; {}", disk.text)))
                    }
                    None => Some(Ok(disk.text.clone())),
                },
                v1::DiskState::Failed | v1::DiskState::Blocked => Some(Err(disk.text.clone())),
                _ => None,
            };
            settled(session, (&name, "moving"), change, wait, outcome).await
        }
        Disk::Free { name, now, wait } => {
            let request = v1::FreeDiskRequest { request_id, disk: name.clone(), now };
            let change = session.order(request, &format!("free disk {name}")).await?;
            let is_free = |disk: &v1::Disk| disk.members.iter().all(|member| member.reservation == 0);
            settled(session, (&name, "freeing"), change, wait, |it| is_free(it).then(|| Ok(it.text.clone()))).await
        }
        Disk::Snapshot(Snapshot { disk, snapshot, wait }) => {
            let (doing, done) = (format!("take a snapshot of {disk}"), format!("snapshot {snapshot} is taken"));
            let change =
                session.order(v1::SnapshotDiskRequest { request_id, disk: disk.clone(), snapshot }, &doing).await?;
            settled(session, (&disk, "copying"), change, wait, |it| job_outcome(it, &done)).await
        }
        Disk::Restore { snapshot: Snapshot { disk, snapshot, .. }, plan: true } => {
            if !get(session, &disk).await?.snapshots.iter().any(|it| it.name == snapshot) {
                let next = format!("`quoratectl disk show {disk}` lists them");
                anyhow::bail!(CliError::missing(format!("disk {disk} has no snapshot {snapshot}"), next));
            }
            let step = format!(
                "disk {disk} would get the files of snapshot {snapshot}, if it is free and no member is protected"
            );
            replacing::print_plan(session, &[step, replacing::keeping("its present files")]);
            Ok(())
        }
        Disk::Restore { snapshot: Snapshot { disk, snapshot, wait }, plan: false } => {
            let doing = format!("restore disk {disk}");
            let done = format!("snapshot {snapshot} is restored; `quoratectl disk move {disk}` gives it to a member");
            let change =
                session.order(v1::RestoreDiskRequest { request_id, disk: disk.clone(), snapshot }, &doing).await?;
            let outcome = |now: &v1::Disk| {
                let kept = now.snapshots.last().filter(|it| it.replaced.is_some());
                let undo =
                    kept.map(|it| format!("\n`quoratectl disk restore {disk} {}` brings back the old files", it.name));
                job_outcome(now, &format!("{done}{}", undo.unwrap_or_default()))
            };
            let goes_on = format!("the restore goes on in the cluster; `quoratectl disk show {disk}` shows its result");
            replacing::interruptible(&goes_on, settled(session, (&disk, "restoring"), change, wait, outcome)).await
        }
        Disk::RemoveSnapshot(Snapshot { disk, snapshot, wait }) => {
            let (doing, done) = (format!("remove a snapshot of {disk}"), format!("snapshot {snapshot} is removed"));
            let request = v1::RemoveDiskSnapshotRequest { request_id, disk: disk.clone(), snapshot };
            let change = session.order(request, &doing).await?;
            settled(session, (&disk, "tidying"), change, wait, |it| job_outcome(it, &done)).await
        }
        Disk::Remove { name } => {
            let disk = get(session, &name).await?;
            let left =
                if disk.device.is_empty() { format!("in {}", disk.folder) } else { format!("on {}", disk.device) };
            let request = v1::RemoveDiskRequest { request_id, disk: name.clone() };
            let done = format!("disk {name} is removed; its data are left {left}");
            session.change(request, &format!("remove disk {name}"), &done).await
        }
    }
}

async fn get(session: &Session, name: &str) -> Result<v1::Disk> {
    let request = v1::GetDiskRequest { disk: name.to_owned(), ..Default::default() };
    let reply = session.client.ask(request).await.with_context(|| format!("show disk {name}"))?;
    Ok(reply.disk.unwrap_or_default())
}

fn job_outcome(disk: &v1::Disk, done: &str) -> Option<Result<String, String>> {
    let outcome = if disk.job_fault.is_empty() { Ok(done.to_owned()) } else { Err(disk.job_fault.clone()) };
    disk.job.is_empty().then_some(outcome)
}

/// Prints the result of `change`; unless told not to wait, once `outcome` has one.
async fn settled(
    session: &Session,
    (name, doing): (&str, &str),
    change: v1::Change,
    wait: Wait,
    outcome: impl Fn(&v1::Disk) -> Option<Result<String, String>>,
) -> Result<()> {
    let (what, next) = (format!("{doing} disk {name}"), format!("`quoratectl disk show {name}` shows its members"));
    if !wait.or(true) {
        session.print_change(&change, &what);
        return Ok(());
    }
    let kinds = ["granted", "held", "releasing", "released", "failed", "job-done", "job-failed"];
    let about = v1::EventFilter { kinds: kinds.map(|kind| format!("disk-{kind}")).into(), ..Default::default() };
    let awaited = Awaited { what: what.clone(), next: next.clone(), patience: PATIENCE, from: change.revision, about };
    let look = async || {
        let disk = get(session, name).await?;
        Ok(outcome(&disk).map_or_else(
            || WaitStatus::NotYet(if disk.job.is_empty() { disk.text } else { disk.job }),
            WaitStatus::Reached,
        ))
    };
    let done =
        session.until(awaited, look).await?.map_err(|fault| CliError::refused(format!("{what}: {fault}"), next))?;
    session.print("Change", &change, || format!("disk {name}: {done}"));
    Ok(())
}

/// Says how full a file system is.
fn place(disk: &v1::Disk) -> String {
    if disk.device.is_empty() {
        format!("{} on {}", memory(disk.size_bytes), disk.storage)
    } else {
        disk.device.clone()
    }
}

fn mode(disk: &v1::Disk) -> String {
    word(disk.mode().as_str_name(), "DISK_MODE_")
}

fn state(disk: &v1::Disk) -> String {
    match disk.state() {
        // A container that is held is in trouble; a disk is not.
        v1::DiskState::Held if crate::output::is_for_terminal() => "in use".to_owned(),
        state => word(state.as_str_name(), "DISK_STATE_"),
    }
}

fn shown(disk: &v1::Disk, usage: Option<v1::VolumeUsage>) -> String {
    let together = "members may share a node, which protects against failures of containers only";
    let taken = |it: &v1::DiskSnapshot| {
        let remark = it.replaced.as_ref().map(|files| format!(" ({})", snapshots::replaced(files)));
        format!("{}, {}{}", it.name, utc(it.taken_ms.try_into().unwrap_or(i64::MAX)), remark.unwrap_or_default())
    };
    let head = facts(&[
        ("name", disk.name.clone()),
        ("place", place(disk)),
        ("space", usage.map(space).unwrap_or_default()),
        ("folder", disk.folder.clone()),
        ("copies", crate::commands::copies::listed(disk.mirror.as_ref())),
        ("mode", mode(disk)),
        ("warning", if disk.together { together.to_owned() } else { String::new() }),
        (
            "state",
            if disk.state() == v1::DiskState::Free {
                disk.text.clone()
            } else {
                format!("{}: {}", state(disk), disk.text)
            },
        ),
        ("snapshots", disk.snapshots.iter().map(taken).collect::<Vec<_>>().join("\n")),
        ("under way", disk.job.clone()),
        ("last job failed", disk.job_fault.clone()),
    ]);
    let row = |it: &v1::DiskMember| vec![it.container.clone(), dash(&it.node), it.rank.to_string(), it.text.clone()];
    match disk.members.is_empty() {
        true => head,
        false => format!("{head}\n{}", table(&["member", "node", "rank", "detail"], disk.members.iter().map(row))),
    }
}
