//! Writes the order for a node from a run and the state.

use backup_history::tags;
use cluster::agent::{Loan, WantedSpec};
use cluster::command::RunEnd;
use cluster::level::BACKUP_RECORDS;
use cluster::query::backups::{is_check_due, is_index_check_due, is_prune_due, keeps_files, records};
use cluster::query::volumes::{self, Owner};
use cluster::{
    Attempt, BackupTarget, Claim, Container, ContainerId, Disk, Keep, NodeId, ReservationStage, Run, Span, State,
    Subject, Work,
};
use proto::convert::view::backups::{id_of, name_of};
use proto::convert::view::definitions;
use proto::v1;
use proto::wire::backup_task::What;
use proto::wire::{self, agent_task};
use serde_json::json;

/// A check reads one of this many parts of the repository, each in its turn.
const CHECK_PARTS: u32 = 10;

/// Returns the order, and the end of the run if it succeeds. `None` if something that it needs is gone.
pub(super) fn order(
    (state, cluster_name): (&State, &str),
    run: &Run,
    is_repeated: bool,
    receiver: Option<wire::Receiver>,
) -> Option<(agent_task::What, RunEnd)> {
    let attempt = run.attempt?;
    let target = run.work.target().and_then(|name| state.backups().targets.get(name));
    let mut end = RunEnd { run: run.number, losses: run.losses, ..RunEnd::default() };
    let snapshot = |id: &ContainerId, pause_max: Span| {
        let container = state.container(*id)?;
        let pause_max = or(pause_max, container.spec.backup.pause_max);
        let keep = container.snapshots.iter().map(|it| it.epoch.0).collect();
        let (container, epoch, number) = (Some(wanted(state, container)?), attempt.epoch.0, run.snapshot().0);
        Some(wire::LiveSnapshot { container, epoch, number, pause_max_ns: pause_max.0, keep })
    };
    let what = match &run.work {
        Work::Save { subject, .. } => What::Save(save((state, cluster_name), target?, *subject, attempt)?),
        Work::Verify { target, container } => {
            let good = state.coverage(target, Subject::Container(*container))?.good.as_ref()?;
            let reads = disks_to_read(state, target, state.container(*container)?);
            What::Read(wire::BackupFilter { id: good.id.to_string(), reads, ..Default::default() })
        }
        Work::Tidy { forget, .. } => {
            let target = target?;
            // The time of its beginning gives every leader the same order.
            let now = attempt.begun;
            (end.has_pruned, end.has_checked) =
                (is_prune_due(state, target, !run.is_scheduled, now), is_check_due(state, target, now));
            let check =
                end.has_checked.then(|| format!("{}/{CHECK_PARTS}", target.maintenance.checks % CHECK_PARTS + 1));
            // An older agent would remove the backups of the last days. Without a schedule only a request removes any.
            let removes = keeps_files(state, attempt.node) && (target.schedule.is_on() || !run.is_scheduled);
            let keep = if removes { target.schedule.keep } else { Keep::default() };
            let good = records(state, target).filter_map(|(_, it)| Some(it.good.as_ref()?.id.to_string()));
            let keep_within = target.schedule.keep_within.unwrap_or(cluster::KEEP_WITHIN);
            What::Tidy(wire::TidyRepository {
                forget: forget.iter().map(ToString::to_string).collect(),
                keep: Some((&keep).into()),
                prunes: end.has_pruned,
                check: check.unwrap_or_default(),
                checks_index: is_index_check_due(state, target, !run.is_scheduled, now),
                lists: state.has_level(BACKUP_RECORDS),
                good: good.chain(target.pins.keys().cloned()).collect(),
                keep_since_unix_ms: (keep_within != Span::ZERO)
                    .then(|| state.date(now).0.saturating_sub(keep_within.as_millis())),
            })
        }
        Work::Snapshot { container, pause_max, .. } => What::Snapshot(snapshot(container, *pause_max)?),
        Work::RemoveSnapshot { container, .. } => What::RemoveSnapshots(snapshot(container, Span::ZERO)?),
        Work::RestoreFiles(files) => {
            let container = state.container(files.container)?;
            What::RestoreFiles(wire::RestoreFiles {
                container: Some(wanted(state, container)?),
                epoch: attempt.epoch.0,
                files: Some((&**files).into()),
                keeps_as: container.snapshots.iter().map(|it| it.epoch.0).find(|it| *it == run.snapshot().0),
                protected_disks: protected_disks(state, container),
            })
        }
        Work::FillDisk(fill) => {
            let disk = state.disk(&fill.disk)?;
            let cluster::Backing::Image { storage, bytes } = &disk.spec.backing else { return None };
            let storage = Some((&**state.storage(storage)?).into());
            What::FillDisk(wire::FillImage { fill: Some((&**fill).into()), disk: disk.id.0, storage, bytes: *bytes })
        }
        Work::Move(order) => {
            let container = state.container(order.container)?;
            let runs = container.assignment().is_some_and(|held| held.epoch == attempt.epoch);
            let (container, epoch) = (Some(wanted(state, container)?), attempt.epoch.0);
            What::SendFiles(wire::SendFiles { receiver, container, epoch, runs, template_path: String::new() })
        }
        Work::Discard { storage, container, failed_move, .. } => {
            let places = wire::AreaPlaces {
                storage: Some((&**state.storage(storage)?).into()),
                containers: vec![container.0],
                failed_move: *failed_move,
                of_disks: false,
            };
            return Some((agent_task::What::DiscardAreas(places), end));
        }
    };
    let repository = target.map(|target| (&*target.repository).into());
    let loan = volumes::opened_by(state, &run.work).and_then(|owner| volumes::loan(state, owner));
    let loan = loan.as_ref().map(Into::into);
    let task =
        wire::BackupTask { run: run.number, losses: run.losses, is_repeated, repository, loan, what: Some(what) };
    Some((agent_task::What::Backup(task), end))
}

/// Returns the node that gets the files of a move, and its order.
pub(super) fn expectation(state: &State, run: &Run) -> Option<(NodeId, wire::ExpectFiles)> {
    let Work::Move(order) = &run.work else { return None };
    let (moved, epoch) = (order.applied_to(state.container(order.container)?), run.attempt?.epoch.0);
    // The spec of its running epoch names the storage that it leaves.
    let moved = Container { begun_as: None, ..moved };
    let loan = volumes::loan(state, Owner::Container(&moved)).map(|loan| Loan { after: Some(epoch), ..loan });
    let (container, loan) = (Some(wanted(state, &moved)?), loan.as_ref().map(Into::into));
    let (run, is_final) = (run.number, order.is_final);
    Some((order.node, wire::ExpectFiles { container, epoch, run, is_final, loan, storage_path: String::new() }))
}

fn wanted(state: &State, container: &Container) -> Option<wire::WantedSpec> {
    Some((&WantedSpec::of(state, container, Claim::Owner)?).into())
}

/// Returns the ids of the container's shared disks that have a protected member.
fn protected_disks(state: &State, container: &Container) -> Vec<u64> {
    let disks = container.spec_in_force().disks.iter().filter_map(|part| state.disk(&part.disk));
    disks.filter(|disk| state.disk_members(&disk.name).any(|it| it.spec.is_protected)).map(|disk| disk.id.0).collect()
}

/// Returns `span`, or `default` if that is zero.
fn or(span: Span, default: Span) -> Span {
    if span == Span::ZERO { default } else { span }
}

/// Returns the last backups of the container's disks, except those that another member holds and verifies.
fn disks_to_read(state: &State, target: &cluster::Name, container: &Container) -> Vec<wire::DiskInBackup> {
    let disks = container.spec.disks.iter().filter_map(|part| state.disk(&part.disk));
    let read = |disk: &std::sync::Arc<Disk>| {
        let good = state.coverage(target, Subject::Disk(disk.id))?.good.as_ref()?;
        Some(wire::DiskInBackup { id: disk.id.0, name: disk.name.to_string(), backup: good.id.to_string() })
    };
    disks.filter(|disk| disk.writer().is_none_or(|(holder, _)| holder == container.id)).filter_map(read).collect()
}

fn save(
    (state, cluster_name): (&State, &str),
    target: &BackupTarget,
    subject: Subject,
    attempt: Attempt,
) -> Option<wire::SaveFiles> {
    let pause_max = |container: &Container| or(container.spec.backup.pause_max, target.schedule.pause_max()).0;
    let before = state.coverage(&target.name, subject).and_then(|it| it.good.as_ref());
    let mut order = wire::SaveFiles {
        epoch: attempt.epoch.0,
        host: name_of(state, subject),
        series: id_of(subject),
        // The clocks of nodes differ, and must not decide which backup is the newest.
        at_unix_ms: state.date(attempt.begun).0,
        before: before.map(|good| (&cluster::Backup { at: state.date(good.at), ..good.clone() }).into()),
        ..wire::SaveFiles::default()
    };
    let (disks, definition): (Vec<&Disk>, _) = match subject {
        Subject::Container(id) => {
            let container = state.container(id)?;
            let is_held = |disk: &&Disk| {
                disk.writer().is_some_and(|(holder, held)| {
                    holder == id && held.stage == ReservationStage::Held && held.release.is_none()
                })
            };
            let spec = container.spec_in_force();
            let disks = spec.disks.iter().filter_map(|part| state.disk(&part.disk).map(|disk| &**disk)).filter(is_held);
            order.runs = container.assignment().is_some_and(|held| held.epoch == attempt.epoch);
            (order.pause_max_ns, order.container) = (pause_max(container), Some(wanted(state, container)?));
            (disks.collect(), definitions::for_backup(state, container))
        }
        Subject::Disk(id) => {
            let disk = &**state.disk_with_id(id)?;
            if let Some((holder, held)) = disk.writer() {
                let holder = state.container(holder)?;
                (order.container, order.epoch) = (Some(wanted(state, holder)?), held.epoch.0);
                order.pause_max_ns = pause_max(holder);
            }
            (order.runs, order.is_disks_only) = (order.container.is_some(), true);
            (vec![disk], definitions::of_disks(state, [disk].into_iter()))
        }
        Subject::Cluster => (Vec::new(), definitions::of_cluster(state)),
    };
    order.tags = tags::of((state.cluster(), cluster_name), subject, &disks);
    order.tags.extend(tags::of_clock(state.site().clock_ahead_ms));
    for disk in disks {
        let storage = disk.storage().and_then(|name| state.storage(name)).map(|storage| (&**storage).into());
        order.disks.push(wire::SavedDisk { id: disk.id.0, name: disk.name.to_string(), storage });
    }
    Some(wire::SaveFiles { definition: text_of(&definition), ..order })
}

/// Returns a definition as people and later versions read it.
pub fn text_of(definition: &v1::SavedDefinition) -> String {
    let mut json = proto::rest::to_json("quorate.v1.SavedDefinition", definition);
    // Agents of 0.4.0 refuse keys that they do not know, so those of later versions stand only where they have a value.
    for (list, parent, key) in [("containers", "/backup", "exclude"), ("networks", "", "isDefault")] {
        let objects = json["manifest"][list].as_array_mut().into_iter().flatten();
        for object in objects.filter_map(|it| it.pointer_mut(parent)?.as_object_mut()) {
            object.retain(|name, value| name != key || *value != json!([]) && *value != json!(false));
        }
    }
    let containers = json["manifest"]["containers"].as_array_mut().into_iter().flatten();
    let attachments = containers.filter_map(|it| it.get_mut("networks")?.as_array_mut()).flatten();
    for attachment in attachments.filter_map(|it| it.as_object_mut()) {
        attachment.retain(|name, value| name != "nameServers" || *value != json!([]));
    }
    format!("{json:#}\n")
}
