//! Shows shared disks, and the part of a container in them.

use cluster::query::disks::{DiskEligibility, eligibility, explain, summary};
use cluster::{Backing, Container, ContainerSpec, Disk, DiskMode, DiskUse, Names as _, ReservationStage, State};

use crate::convert::disk::words;
use crate::v1;

pub fn disk(state: &State, disk: &Disk) -> v1::Disk {
    let (storage, size_bytes, device) = match &disk.spec.backing {
        Backing::Image { storage, bytes } => (storage.to_string(), *bytes, String::new()),
        Backing::Device { path } => (String::new(), 0, path.to_string()),
    };
    let mut members: Vec<_> = state.disk_members(&disk.name).map(|it| member(state, disk, it)).collect();
    members.sort_by(|one, other| one.container.cmp(&other.container));
    let snapshot = |it: &cluster::DiskSnapshot| v1::DiskSnapshot {
        name: it.name.to_string(),
        taken_ms: state.date(it.taken).0,
        replaced: it.replaced.as_ref().map(|it| super::replaced_files(state, it)),
    };
    let folder = |it: &cluster::Storage| {
        it.kind.has_shared_folder().then(|| format!("{}/disks/{}", it.kind.folder().trim_end_matches('/'), disk.id.0))
    };
    v1::Disk {
        name: disk.name.to_string(),
        storage,
        size_bytes,
        device,
        mode: v1::DiskMode::from(disk.spec.mode).into(),
        together: disk.spec.together,
        state: disk_state(state, disk).into(),
        holder: disk.writer().map_or_else(String::new, |(holder, _)| state.container_name(holder)),
        text: summary(state, disk),
        members,
        snapshots: disk.snapshots.iter().map(snapshot).collect(),
        job: disk.job.as_ref().map_or_else(String::new, |job| format!("{} {}", job.operation.doing(), job.snapshot)),
        job_fault: disk.job_fault.as_ref().map(ToString::to_string).unwrap_or_default(),
        folder: disk.storage().and_then(|name| state.storage(name)).and_then(|it| folder(it)).unwrap_or_default(),
        untouched: disk.is_untouched(),
        mirror: state.mirrors_of(disk.id.into()).next().map(|it| super::mirror(state, it, &|_| false)),
    }
}

fn disk_state(state: &State, disk: &Disk) -> v1::DiskState {
    let eligibilities = || state.disk_members(&disk.name).map(|member| (member.id, eligibility(state, disk, member)));
    let held = || disk.reservations.values();
    let is_lost = || eligibilities().any(|(id, is)| is == DiskEligibility::Down && disk.reservations.contains_key(&id));
    let may_come = || eligibilities().any(|(_, is)| matches!(is, DiskEligibility::Ready | DiskEligibility::Booting));
    match held().map(|it| it.stage).min() {
        _ if held().any(|it| it.release.as_ref().is_some_and(|release| release.is_blocked)) => v1::DiskState::Blocked,
        _ if held().any(|it| it.release.is_some()) || is_lost() => v1::DiskState::Stopping,
        Some(ReservationStage::Held) => v1::DiskState::Held,
        Some(ReservationStage::Granted | ReservationStage::Mounted) => v1::DiskState::Starting,
        None if disk.spec.mode == DiskMode::PassThrough && may_come() => v1::DiskState::Held,
        None if !may_come() && eligibilities().any(|(_, is)| matches!(is, DiskEligibility::Failed(_))) => {
            v1::DiskState::Failed
        }
        None => v1::DiskState::Free,
    }
}

fn member(state: &State, disk: &Disk, container: &Container) -> v1::DiskMember {
    let part = container.spec_in_force().disk(&disk.name).or(container.spec.disk(&disk.name));
    let reservation = disk.reservations.get(&container.id).map_or(0, |held| held.number);
    let is_able = matches!(eligibility(state, disk, container), DiskEligibility::Ready | DiskEligibility::Unasked);
    v1::DiskMember {
        container: container.spec.name.to_string(),
        node: container.assignment().map_or_else(String::new, |held| state.node_name(held.node)),
        rank: part.map_or(0, |part| part.rank.into()),
        reservation,
        standby: is_able && reservation == 0,
        text: explain(state, disk, container),
    }
}

/// Returns one line for each disk of `container`.
pub(super) fn why(state: &State, container: &Container) -> Vec<String> {
    let disks = container.spec.disks.iter().filter_map(|part| state.disk(&part.disk));
    disks.map(|disk| format!("as member of disk {} it {}", disk.name, explain(state, disk, container))).collect()
}

pub(in crate::convert) fn parts(spec: &ContainerSpec) -> Vec<v1::DiskUse> {
    let shown = |DiskUse { disk, path, rank, claim, up, down }: &DiskUse| v1::DiskUse {
        name: disk.to_string(),
        path: path.to_string(),
        rank: Some((*rank).into()),
        claim: v1::DiskClaim::from(*claim).into(),
        up: words(up),
        down: words(down),
    };
    spec.disks.iter().map(shown).collect()
}
