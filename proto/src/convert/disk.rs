//! Shared disks as they are stored and sent.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::{JobOrder, MountOrder, Source, WantedDisk, WatchedDevice};
use cluster::command::DiskCommand;
use cluster::{
    Backing, Command, ContainerId, Disk, DiskAsk, DiskClaim, DiskFinding, DiskId, DiskJob, DiskMemberState, DiskMode,
    DiskOperation, DiskSnapshot, DiskSpec, DiskUse, Epoch, Incarnation, MountState, Name, Release, Reservation,
    ReservationStage, StoredReason, Urgency,
};

use super::fields::{field_types, nested, same_fields};
use super::oneof::same_oneof;
use super::{ConvertError, Result, choice, each, maybe, name, part, required, same_variants, text};
use crate::wire::{self, disk_command, disk_finding, node_disks, wanted_disk};

same_variants! {
    DiskMode = wire::DiskMode { OneWriter, Readers, PassThrough }
    ReservationStage = wire::ReservationStage { Granted, Mounted, Held }
    Urgency = wire::Urgency { Gentle, Now, End }
    DiskOperation = wire::DiskOperation { Snapshot, Restore, RemoveSnapshot }
    DiskAsk = wire::DiskAsk { Hold, Free, Take }
}

pub(super) fn words(command: &[Box<str>]) -> Vec<String> {
    command.iter().map(ToString::to_string).collect()
}

pub(super) fn argv(words: Vec<String>) -> Arc<[Box<str>]> {
    words.into_iter().map(String::into_boxed_str).collect()
}

same_fields! {
    DiskUse = wire::DiskUse { disk, path, rank, claim: is_asked, up, down }
    Release = wire::DiskRelease { urgency, reason, is_blocked }
    Reservation = wire::Reservation { number, epoch, stage, reason, release }
    DiskMemberState = wire::DiskMemberState { epoch, is_ready, wants, asked, fault }
    DiskSnapshot = wire::DiskSnapshot { name, number, taken: taken_ms, replaced }
    DiskJob = wire::DiskJob { number, container, epoch, operation as "deed", snapshot }
    JobOrder = wanted_disk::Job { number, operation as "deed", snapshot, is_held, keep }
    WatchedDevice = wire::WatchedDevice { disk, path, reserves }
}

field_types! {
    DiskClaim as bool:
        |claim| *claim == DiskClaim::Asked,
        |is_asked| Ok(if is_asked { DiskClaim::Asked } else { DiskClaim::Auto });
}

impl From<&DiskSpec> for wire::DiskSpec {
    fn from(DiskSpec { backing, mode, together }: &DiskSpec) -> wire::DiskSpec {
        let (storage, bytes, device) = match backing {
            Backing::Image { storage, bytes } => (storage.to_string(), *bytes, String::new()),
            Backing::Device { path } => (String::new(), 0, text(path)),
        };
        wire::DiskSpec { storage, bytes, device, mode: wire::DiskMode::from(*mode).into(), together: *together }
    }
}

impl TryFrom<wire::DiskSpec> for DiskSpec {
    type Error = ConvertError;

    fn try_from(said: wire::DiskSpec) -> Result<DiskSpec> {
        let backing = match said.device.is_empty() {
            true => Backing::Image { storage: name("storage", &said.storage)?, bytes: said.bytes },
            false => Backing::Device { path: said.device.into() },
        };
        Ok(DiskSpec { backing, mode: choice::<wire::DiskMode, _>("mode", said.mode)?, together: said.together })
    }
}

impl From<&Disk> for wire::Disk {
    fn from(disk: &Disk) -> wire::Disk {
        let Disk {
            name,
            id,
            spec,
            number,
            confirmed,
            is_blank,
            reservations,
            member_states,
            next,
            is_kept_free,
            snapshots,
            job,
            job_fault,
        } = disk;
        wire::Disk {
            name: name.to_string(),
            id: id.0,
            spec: Some((&**spec).into()),
            number: *number,
            confirmed: *confirmed,
            is_blank: *is_blank,
            reservations: reservations.iter().map(|(id, it)| (id.0, it.into())).collect(),
            member_states: member_states.iter().map(|(id, it)| (id.0, it.into())).collect(),
            next: next.as_ref().map(|(id, _)| id.0),
            next_reason: next.as_ref().map_or_else(String::new, |(_, reason)| reason.encoded()),
            is_kept_free: *is_kept_free,
            snapshots: snapshots.iter().map(Into::into).collect(),
            job: job.as_ref().map(Into::into),
            job_fault: job_fault.as_ref().map(StoredReason::encoded),
        }
    }
}

impl TryFrom<wire::Disk> for Disk {
    type Error = ConvertError;

    fn try_from(said: wire::Disk) -> Result<Disk> {
        let reservation = |(id, it)| Ok((ContainerId(id), part("reservations", Some(it))?));
        let member_state = |(id, it)| Ok((ContainerId(id), part("member_states", Some(it))?));
        let snapshot = |it| part::<_, DiskSnapshot>("snapshots", Some(it));
        Ok(Disk {
            name: name("name", &said.name)?,
            id: DiskId(said.id),
            spec: Arc::new(part("spec", said.spec)?),
            number: said.number,
            confirmed: said.confirmed,
            is_blank: said.is_blank,
            reservations: said.reservations.into_iter().map(reservation).collect::<Result<_>>()?,
            member_states: said.member_states.into_iter().map(member_state).collect::<Result<_>>()?,
            next: said.next.map(|id| (ContainerId(id), StoredReason::decoded(&said.next_reason))),
            is_kept_free: said.is_kept_free,
            snapshots: said.snapshots.into_iter().map(snapshot).collect::<Result<_>>()?,
            job: maybe("job", said.job)?,
            job_fault: said.job_fault.as_deref().map(StoredReason::decoded),
        })
    }
}

impl From<&DiskFinding> for wire::DiskFinding {
    fn from(DiskFinding { container, epoch, is_ready, ask, mount, job }: &DiskFinding) -> wire::DiskFinding {
        let over =
            |number: u64, fault: &Option<Arc<str>>| disk_finding::Over { number, fault: fault.as_ref().map(text) };
        let mount = mount.as_ref().map(|(number, state)| match state {
            MountState::Mounted => disk_finding::Mount::Mounted(*number),
            MountState::Held => disk_finding::Mount::Held(*number),
            MountState::LetGo { fault } => disk_finding::Mount::LetGo(over(*number, fault)),
        });
        let ask = ask.map(|(serial, ask)| disk_finding::Ask { serial, ask: wire::DiskAsk::from(ask).into() });
        let job = job.as_ref().map(|(number, fault)| over(*number, fault));
        wire::DiskFinding { container: container.0, epoch: epoch.0, is_ready: *is_ready, ask, mount, job }
    }
}

impl TryFrom<wire::DiskFinding> for DiskFinding {
    type Error = ConvertError;

    fn try_from(said: wire::DiskFinding) -> Result<DiskFinding> {
        let ask = |it: disk_finding::Ask| Ok((it.serial, choice::<wire::DiskAsk, _>("ask", it.ask)?));
        let mount = said.mount.map(|mount| match mount {
            disk_finding::Mount::Mounted(number) => (number, MountState::Mounted),
            disk_finding::Mount::Held(number) => (number, MountState::Held),
            disk_finding::Mount::LetGo(it) => (it.number, MountState::LetGo { fault: it.fault.map(Into::into) }),
        });
        Ok(DiskFinding {
            container: ContainerId(said.container),
            epoch: Epoch(said.epoch),
            is_ready: said.is_ready,
            ask: said.ask.map(ask).transpose()?,
            mount,
            job: said.job.map(|it| (it.number, it.fault.map(Into::into))),
        })
    }
}

nested! { DiskSpec = wire::DiskSpec, DiskFinding = wire::DiskFinding }

same_oneof! {
    DiskCommand = disk_command::Command {
        Create { spec, format } in disk_command::Create as "create",
        Apply(spec) as "apply",
        Remove,
        Move { to, now } = MoveTo in disk_command::Move,
        Free { now },
        BeginJob { operation as "deed", snapshot } in disk_command::BeginJob as "begin_job",
        Grant { after, container, epoch, reason } in disk_command::Grant,
        HandOver { number, to, reason } in disk_command::HandOver,
        Block { number },
        Report { node, incarnation, finding } in disk_command::Report as "report",
    }
}

pub(super) fn command_message(disk: &Name, command: &DiskCommand) -> wire::DiskCommand {
    wire::DiskCommand { disk: disk.to_string(), command: Some(command.into()) }
}

pub(super) fn command(said: wire::DiskCommand) -> Result<Command> {
    let command = required("command", said.command)?.try_into()?;
    Ok(Command::Disk { disk: name("disk", &said.disk)?, command })
}

pub(super) fn report(incarnation: Incarnation, findings: &[(Name, DiskFinding)]) -> wire::NodeDisks {
    let named =
        |(disk, it): &(Name, DiskFinding)| node_disks::Finding { disk: disk.to_string(), finding: Some(it.into()) };
    wire::NodeDisks { incarnation: incarnation.0, findings: findings.iter().map(named).collect() }
}

pub(super) fn findings(said: wire::NodeDisks) -> Result<Vec<(Name, DiskFinding)>> {
    let named = |it: node_disks::Finding| Ok((name("disks.disk", &it.disk)?, part("disks.finding", it.finding)?));
    said.findings.into_iter().map(named).collect()
}

impl From<&WantedDisk> for wire::WantedDisk {
    fn from(WantedDisk { id, part, source, mode, mount, holder, job }: &WantedDisk) -> wire::WantedDisk {
        let (storage, bytes, device) = match source {
            Source::Image { storage, bytes } => (Some((&**storage).into()), *bytes, String::new()),
            Source::Device { path } => (None, 0, text(path)),
        };
        let mount = mount.clone().map(|MountOrder { number, confirmed, is_blank, release }| {
            // Agents of every version get the sentence.
            let order = |(urgency, words): (_, Arc<str>)| Release {
                urgency,
                reason: StoredReason::old(&words),
                is_blocked: false,
            };
            let release = release.map(|release| (&order(release)).into());
            wanted_disk::Mount { number, confirmed, is_blank, release }
        });
        let job = job.as_ref().map(Into::into);
        let holder = holder.as_ref().map(|(name, number)| wanted_disk::Holder { name: text(name), number: *number });
        let (part, mode) = (Some(part.into()), wire::DiskMode::from(*mode).into());
        wire::WantedDisk { id: id.0, part, storage, bytes, device, mode, mount, holder, job }
    }
}

impl TryFrom<wire::WantedDisk> for WantedDisk {
    type Error = ConvertError;

    fn try_from(said: wire::WantedDisk) -> Result<WantedDisk> {
        let source = match said.device.is_empty() {
            true => Source::Image { storage: Arc::new(part("storage", said.storage)?), bytes: said.bytes },
            false => Source::Device { path: said.device.into() },
        };
        let mount = |wanted_disk::Mount { number, confirmed, is_blank, release }| {
            let release =
                maybe::<_, Release>("mount.release", release)?.map(|it| (it.urgency, it.reason.encoded().into()));
            Ok(MountOrder { number, confirmed, is_blank, release })
        };
        Ok(WantedDisk {
            id: DiskId(said.id),
            part: part("part", said.part)?,
            source,
            mode: choice::<wire::DiskMode, _>("mode", said.mode)?,
            mount: said.mount.map(mount).transpose()?,
            holder: said.holder.map(|it| (it.name.into(), it.number)),
            job: maybe("job", said.job)?,
        })
    }
}

pub(super) fn wanted(said: Vec<wire::WantedDisk>) -> Result<Arc<[Arc<WantedDisk>]>> {
    Ok(each::<_, WantedDisk, Vec<_>>("disks", said)?.into_iter().map(Arc::new).collect())
}

/// Reads the faults of devices in a node's report.
pub(super) fn devices(said: BTreeMap<String, String>) -> Result<Arc<BTreeMap<Name, Arc<str>>>> {
    let named = |(disk, fault): (String, String)| Ok((name("devices", &disk)?, fault.into()));
    said.into_iter().map(named).collect::<Result<_>>().map(Arc::new)
}
