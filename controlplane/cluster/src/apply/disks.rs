//! Defines shared disks, checks the disks that containers name, and begins work on snapshots.
//! Rule: the mode of a disk changes, and a snapshot replaces its content, only while no member has it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, valid, wrong_state};
use crate::command::{DiskCommand, RefusalText, reworded};
use crate::event::{DiskEvent, Event, MemberEvent};
use crate::model::container::ContainerSpec;
use crate::model::disk::{
    Backing, DISK_MEMBERS_MAX, DISKS_JOINED_MAX, DISKS_MAX, Disk, DiskJob, DiskMode, DiskOperation, DiskSpec, DiskUse,
};
use crate::model::ids::{DiskId, Name};
use crate::model::job::SNAPSHOTS_MAX;
use crate::model::names::Names as _;
use crate::query::disks::best_member;
use crate::state::State;

/// Sizes of an image: from the smallest file system with a journal to the largest that can grow.
const IMAGE_BYTES: std::ops::RangeInclusive<u64> = 64 << 20..=8 << 40;
/// Names of devices that are the same on every node and after every boot.
const BY_ID: &str = "/dev/disk/by-id/";
/// Maximum length of a file name, in bytes.
const NAME_MAX: usize = 255;
/// Maximum length of a path, and of a command, in bytes.
const TEXT_MAX: usize = 4_096;
/// Folders that the runtime or the agent fills. A disk would cover them.
const TAKEN: [&str; 4] = ["/proc", "/sys", "/dev", "/run/quorate"];

impl Step<'_> {
    pub(super) fn change_disk(&mut self, name: &Name, command: &DiskCommand) -> Outcome {
        let mut disk = match (self.state.disk(name).map(|disk| Disk::clone(disk)), command) {
            (None, DiskCommand::Create { spec, format }) => return self.add_disk(name, spec, *format),
            (None, DiskCommand::Apply(spec)) => return self.add_disk(name, spec, false),
            (None, _) => return Err(not_found(Kind::Disk, name)),
            (Some(disk), _) => disk,
        };
        let done = Done::Disk(disk.id);
        match command {
            DiskCommand::Create { .. } => {
                let holder = disk.id.to_string().into();
                return Err(Rejected::NameTaken { kind: Kind::Disk, name: name.as_str().into(), holder });
            }
            DiskCommand::Apply(spec) => self.redefine_disk(&mut disk, spec)?,
            DiskCommand::Remove => return self.remove_disk(&disk).map(|()| done),
            DiskCommand::Move { to, now } => self.move_disk(&mut disk, *to, *now)?,
            DiskCommand::Free { now } => self.keep_free(&mut disk, *now)?,
            DiskCommand::BeginJob { operation, snapshot } => self.begin_disk_job(&mut disk, *operation, snapshot)?,
            DiskCommand::Grant { after, container, epoch, reason } => {
                self.grant(&mut disk, *after, (*container, *epoch), reason)?;
            }
            DiskCommand::HandOver { number, to, reason } => self.hand_disk_over(&mut disk, *number, *to, reason)?,
            DiskCommand::Block { number } => self.block_release(&mut disk, *number)?,
            DiskCommand::Report { node, incarnation, finding } => {
                self.note_disk_finding(&mut disk, (*node, *incarnation), finding)?;
            }
        }
        self.state.put_disk(disk);
        Ok(done)
    }

    fn add_disk(&mut self, name: &Name, spec: &Arc<DiskSpec>, format: bool) -> Outcome {
        sound(self.state, name, spec)?;
        if self.state.disks().count() >= DISKS_MAX {
            return Err(invalid(
                "name",
                reworded!("there are {DISKS_MAX} shared disks, which is the limit", was "there are {DISKS_MAX} shared disks, the most there can be"),
            ));
        }
        let is_image = matches!(spec.backing, Backing::Image { .. });
        if format && (is_image || spec.mode != DiskMode::OneWriter) {
            return Err(invalid(
                "format",
                "only a device of mode one-writer is formatted; an image needs no formatting",
            ));
        }
        if let Backing::Image { storage, bytes } = &spec.backing {
            if self.state.lun(storage).is_some() {
                let problem = format!("{storage} is of kind san; give a shared disk a LUN of its own, with --device");
                return Err(invalid("storage", problem));
            }
            self.has_port_left(storage)?;
            self.check_disk_size(storage, None, *bytes)?;
        }
        let id = DiskId(self.state.new_container_id().0);
        self.state.put_disk(Disk {
            name: name.clone(),
            id,
            spec: Arc::clone(spec),
            number: 0,
            confirmed: 0,
            is_blank: is_image || format,
            reservations: BTreeMap::new(),
            member_states: BTreeMap::new(),
            next: None,
            is_kept_free: false,
            snapshots: Vec::new(),
            job: None,
            job_fault: None,
        });
        self.events.push(Event::Disk { disk: name.clone(), what: DiskEvent::Added });
        Ok(Done::Disk(id))
    }

    fn redefine_disk(&mut self, disk: &mut Disk, spec: &Arc<DiskSpec>) -> Result<(), Rejected> {
        sound(self.state, &disk.name, spec)?;
        match (&disk.spec.backing, &spec.backing) {
            (old, new) if old == new => {}
            (Backing::Image { storage, bytes }, Backing::Image { storage: same, bytes: more }) if storage == same => {
                if more < bytes {
                    return Err(invalid("size_bytes", format!("an image never shrinks; it has {} MiB", bytes >> 20)));
                }
                self.check_disk_size(storage, Some(disk.id.into()), *more)?;
            }
            _ => return Err(invalid("name", "storage and device of a disk never change; add another disk")),
        }
        if spec.mode != disk.spec.mode {
            self.is_free(disk)?;
            if [spec.mode, disk.spec.mode].contains(&DiskMode::PassThrough) {
                self.has_no_members(disk)?;
            }
            // Members may fill the device meanwhile, so an order to format it must not wait for its first holder.
            disk.is_blank &= spec.mode != DiskMode::PassThrough;
        }
        let mut groups = BTreeSet::new();
        let mut of_members = self.state.disk_members(&disk.name).filter_map(|member| member.spec.group.as_ref());
        if let Some(twice) = of_members.find(|it| !spec.together && !groups.insert(&it.group)) {
            return Err(invalid(
                "together",
                format!("two members belong to group {}, which runs on one node", twice.group),
            ));
        }
        drop(of_members);
        if *spec != disk.spec {
            disk.spec = Arc::clone(spec);
            self.events.push(Event::Disk { disk: disk.name.clone(), what: DiskEvent::Changed });
        }
        Ok(())
    }

    fn remove_disk(&mut self, disk: &Disk) -> Result<(), Rejected> {
        self.has_no_members(disk)?;
        self.state.drop_disk(&disk.name);
        self.state.drop_coverage(crate::Subject::Disk(disk.id));
        self.events.push(Event::Disk { disk: disk.name.clone(), what: DiskEvent::Removed });
        Ok(())
    }

    fn begin_disk_job(&mut self, disk: &mut Disk, operation: DiskOperation, snapshot: &Name) -> Result<(), Rejected> {
        let name = &disk.name;
        if disk.storage().is_none() {
            return Err(wrong_state(format!("disk {name} is a device; take its snapshots on its array")));
        }
        no_job(disk)?;
        match (operation, disk.snapshot(snapshot)) {
            (DiskOperation::Snapshot, Some(_)) => {
                let (name, holder) = (snapshot.as_str().into(), format!("of disk {name}").into());
                return Err(Rejected::NameTaken { kind: Kind::Snapshot, name, holder });
            }
            (DiskOperation::Snapshot, None) if disk.is_blank => {
                return Err(wrong_state(format!("disk {name} was never mounted, so there is nothing to copy")));
            }
            (DiskOperation::Snapshot, None)
                if disk.snapshots.iter().filter(|it| it.replaced.is_none()).count() >= SNAPSHOTS_MAX =>
            {
                return Err(wrong_state(format!("disk {name} has {SNAPSHOTS_MAX} snapshots; remove one first")));
            }
            (DiskOperation::Restore | DiskOperation::RemoveSnapshot, None) => {
                return Err(not_found(Kind::Snapshot, snapshot));
            }
            (DiskOperation::Restore, Some(_)) => self.is_free(disk)?,
            (DiskOperation::Snapshot, None) | (DiskOperation::RemoveSnapshot, Some(_)) => {}
        }
        let writer = disk.writer().map(|(holder, _)| holder);
        let able = best_member(self.state, disk, |it, eligibility| {
            eligibility.is_able() && writer.is_none_or(|id| id == it.id)
        });
        let Some((container, epoch)) = able.map(|member| (member.id, member.epoch)) else {
            let whom = writer.map_or("a member".to_owned(), |holder| self.state.container_name(holder));
            return Err(wrong_state(format!("this needs {whom} to run; see `quoratectl disk show {name}`")));
        };
        let is_restore = operation == DiskOperation::Restore;
        if is_restore {
            self.may_replace_disk(disk, &self.container(container)?)?;
        }
        disk.number += 1;
        if is_restore {
            self.keep_disk(disk);
        }
        disk.job = Some(DiskJob { number: disk.number, container, epoch, operation, snapshot: snapshot.clone() });
        disk.job_fault = None;
        self.tell_of_member(
            disk,
            container,
            disk.number,
            MemberEvent::JobBegun { operation, snapshot: snapshot.clone() },
        );
        Ok(())
    }

    fn is_free(&self, disk: &Disk) -> Result<(), Rejected> {
        let Some(holder) = disk.reservations.keys().next() else { return no_job(disk) };
        let (holder, name) = (self.state.container_name(*holder), &disk.name);
        Err(wrong_state(format!("{holder} holds disk {name}; free it first with `quoratectl disk free {name}`")))
    }

    fn has_no_members(&self, disk: &Disk) -> Result<(), Rejected> {
        let Some(member) = self.state.disk_members(&disk.name).next() else { return Ok(()) };
        let by = format!("container {}", member.spec.name).into();
        Err(Rejected::InUse { kind: Kind::Disk, what: disk.name.as_str().into(), by })
    }
}

fn no_job(disk: &Disk) -> Result<(), Rejected> {
    let Some(DiskJob { operation, snapshot, .. }) = &disk.job else { return Ok(()) };
    Err(wrong_state(format!("disk {} is {} {snapshot}; try again afterwards", disk.name, operation.doing())))
}

fn sound(state: &State, name: &Name, spec: &DiskSpec) -> Result<(), Rejected> {
    if spec.mode == DiskMode::PassThrough && spec.together {
        return Err(invalid("together", "members with pass-through need a node each: SCSI reservations are per node"));
    }
    match &spec.backing {
        Backing::Image { .. } if spec.mode == DiskMode::PassThrough => {
            Err(invalid("mode", "pass-through needs a device"))
        }
        Backing::Image { storage, bytes } => {
            if state.storage(storage).ok_or_else(|| not_found(Kind::Storage, storage))?.kind.is_local() {
                let problem = format!("storage {storage} is local; a shared disk needs one that every node sees");
                return Err(invalid("storage", problem));
            }
            let wrong = || invalid("size_bytes", format!("{bytes} bytes is not between 64 MiB and 8 TiB"));
            if IMAGE_BYTES.contains(bytes) { Ok(()) } else { Err(wrong()) }
        }
        Backing::Device { path } => {
            if !is_plain(path) || path.strip_prefix(BY_ID).is_none_or(|id| id.contains('/') || id.len() > NAME_MAX) {
                let problem = format!("{path:?} is not a name in {BY_ID}; other names differ between nodes and boots");
                return Err(invalid("device", problem));
            }
            match state.disks().find(|other| other.name != *name && other.spec.backing == spec.backing) {
                Some(other) => Err(invalid("device", format!("{path} is the device of disk {}", other.name))),
                None => Ok(()),
            }
        }
    }
}

/// Whether `path` is absolute, and written in the only way in which it can be.
fn is_plain(path: &str) -> bool {
    let is_name = |part: &str| !matches!(part, "" | "." | "..") && !part.contains(char::is_control);
    path.len() <= TEXT_MAX && path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_name))
}

fn is_within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Checks the shared disks that a container names.
pub(super) fn uses(state: &State, spec: &ContainerSpec) -> Result<(), Rejected> {
    fn wrong(problem: impl Into<RefusalText>) -> Result<(), Rejected> {
        Err(invalid("disks", problem))
    }
    if spec.disks.len() > DISKS_JOINED_MAX {
        return wrong(format!("{} shared disks; at most {DISKS_JOINED_MAX} are allowed", spec.disks.len()));
    }
    for (place, DiskUse { disk: name, path, rank, claim: _, up, down }) in spec.disks.iter().enumerate() {
        let disk = state.disk(name).ok_or_else(|| not_found(Kind::Disk, name))?;
        let overlaps = |other: &&DiskUse| is_within(path, &other.path) || is_within(&other.path, path);
        let others = || state.disk_members(name).filter(|it| it.spec.name != spec.name);
        let group = |spec: &ContainerSpec| spec.group.as_ref().map(|it| it.group.clone());
        if spec.disks[..place].iter().any(|other| other.disk == *name) {
            return wrong(format!("{name} is named twice"));
        } else if ["starting", "held", "stopping"].contains(&spec.name.as_str()) {
            return wrong(format!("a member of a shared disk cannot be named {}; choose another name", spec.name));
        } else if !is_plain(path) {
            return wrong(format!("{path:?} is not an absolute path without . and .., such as /var/lib/postgresql"));
        } else if let Some(other) = spec.disks[..place].iter().find(overlaps) {
            return wrong(
                reworded!("the paths of {} and {name} overlap", was "the paths of {} and {name} lie within each other", other.disk),
            );
        } else if !(1..=100).contains(rank) {
            return wrong(format!("rank {rank} is not between 1 and 100"));
        } else if others().count() >= DISK_MEMBERS_MAX {
            return wrong(
                reworded!("{name} has {DISK_MEMBERS_MAX} members, which is the limit", was "{name} has {DISK_MEMBERS_MAX} members, the most there can be"),
            );
        } else if let Some(other) =
            others().find(|it| !disk.spec.together && spec.group.is_some() && group(&it.spec) == group(spec))
        {
            return wrong(format!(
                "{} of its group has {name} too, and the members of {name} are apart",
                other.spec.name
            ));
        }
        for command in [up, down].into_iter().filter(|command| !command.is_empty()) {
            if command[0].is_empty() {
                return wrong(format!("the first word of up or down of {name} is empty; it must name a program"));
            } else if command.iter().map(|word| word.len() + 1).sum::<usize>() > TEXT_MAX {
                return wrong(format!("up or down of {name} is longer than 4 KiB; put it into a script"));
            }
            valid::program(command, &BTreeMap::new(), "").or_else(|_| wrong("a command holds a zero byte"))?;
        }
        if disk.spec.mode != DiskMode::PassThrough {
            if let Some(folder) = TAKEN.iter().find(|folder| is_within(path, folder) || is_within(folder, path)) {
                return wrong(format!("{name} cannot be mounted at {path}: the container needs its {folder}"));
            }
        } else if spec.has_own_users() {
            return wrong(
                reworded!("{name} is passed through, which needs --privileges program without --user-namespace", was "{name} is passed through, which needs --privileges program without own users"),
            );
        } else if !path.starts_with("/dev/") || !up.is_empty() || !down.is_empty() {
            return wrong(format!("{name} is passed through; give a path such as /dev/sdb, and no up or down"));
        }
    }
    Ok(())
}
