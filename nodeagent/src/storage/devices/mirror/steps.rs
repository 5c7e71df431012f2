//! Runs the steps that [`decide::mirror::Keeper`] decides, and the tasks that the leader orders, each on a thread of its
//! own. The monitor begins them under its lock. Their threads take that lock to hand back the result.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster::{CopyState, CopyStep, CopyTask, CopyTaskResult, Storage, tunnel_address};
use decide::mirror::{Action, Device, Fault, Link, Stage, Turn};

use super::drbd::Resource;
use super::local_copy::{BegunTask, LocalCopy};
use super::tasks::Work;
use super::{
    Host, Id, LOG_TARGET, Mirrors, Ordered, PROMOTED_WITHIN, YIELDS_FOR, copies_in, copy_directory, mount_key,
};
use crate::host::clock;
use crate::host::error::Step as _;
use crate::host::names::name_of;
use crate::storage::driver::{Storages, template_folder};
use crate::storage::error::{Result, StorageError};

/// Pause before a task that has failed is repeated.
const TASK_AGAIN: Duration = Duration::from_secs(15);
/// Maximum length of the text of a fault, which may become part of the log.
const FAULT_BYTES: usize = 600;

/// Everything that the monitor knows about one copy during one look.
#[derive(Clone, Copy)]
pub(super) struct Look<'a> {
    pub storages: &'a Storages,
    pub host: &'a Arc<dyn Host>,
    pub port: u32,
    /// `None` if the leader no longer orders the copy.
    pub ordered: Option<&'a Ordered>,
    /// `None` if DRBD has no device with the number `port`.
    pub device: Option<&'a Device>,
    /// The device is mounted, or somebody waits to mount it.
    pub is_wanted: bool,
    /// The address at which the unencrypted copies of this node listen.
    pub address: Option<IpAddr>,
}

impl Look<'_> {
    /// Returns what a thread needs to work on `copy`.
    fn resource(&self, copy: &LocalCopy) -> Resource {
        let (volume, _) = copy.id;
        // Without an order a device is only taken down, which needs no files.
        let copies = match self.ordered {
            Some(Ordered { storage, .. }) => copies_in(self.storages, &storage.name, template_folder(storage)),
            None => PathBuf::new(),
        };
        let order = self.ordered.map(|ordered| ordered.order.clone()).unwrap_or_default();
        let in_tunnel = tunnel_address(self.storages.cluster, self.storages.node).0;
        Resource {
            minor: self.port,
            volume,
            copies,
            directory: copy_directory(self.storages, self.port),
            address: if order.tunnel.is_some() { Some(in_tunnel) } else { self.address },
            order,
        }
    }
}

/// Asks the keeper for the next step of `copy`, and begins it. The copy is busy until that step has ended.
pub(super) fn begin_step(look: Look<'_>, copy: &mut LocalCopy) {
    let Some(action) = decide_step(look, copy) else { return };
    // These two steps change files. On an empty mount point they would work on the wrong disk.
    let needs_disk = matches!(action, Action::Up { .. } | Action::RemoveDropped);
    let disk_to_check = match look.ordered {
        Some(ordered) if needs_disk => Some(Arc::clone(&ordered.storage)),
        _ => None,
    };
    let resource = look.resource(copy);
    let step = StepThread {
        storages: look.storages.clone(),
        host: Arc::clone(look.host),
        id: copy.id.clone(),
        yield_limit: yield_limit(look, action, &resource, copy.keeper.stage),
        resource,
        action,
        disk_to_check,
    };
    copy.is_busy = true;
    std::thread::spawn(move || step.run());
}

/// Asks the keeper about `copy`, saves the keeper's notes, and stores its result in `copy.turn`. Returns the step to
/// carry out, if there is one.
fn decide_step(look: Look<'_>, copy: &mut LocalCopy) -> Option<Action> {
    let Look { storages, port, device, is_wanted, .. } = look;
    let order = look.ordered.map(|ordered| &ordered.order);
    let version = order.map_or(0, |order| order.version);
    // Do not show a foreign device to the keeper. It would take the device down, although something else uses it.
    if device.is_some() && copy.is_foreign() {
        let fault = format!("/dev/drbd{port} belongs to something else; give the storage another --first-port");
        report_failure(copy, version, fault);
        return None;
    }

    let Some(turn) = copy.keeper.look(clock::now(), order, device, is_wanted) else {
        // The order is outdated, so it must not lead to a mount.
        copy.turn.is_writable = false;
        return None;
    };
    // The notes are saved before the step and before the report. Otherwise the next agent would not know of a request
    // that the log may still grant, or of a detach that has begun.
    if let Err(error) = copy.save_notes(storages, port) {
        report_failure(copy, version, format!("its state cannot be written to the run directory: {error}"));
        return None;
    }

    if is_wanted && let CopyState::Failed(fault) = &turn.state {
        storages.mounts.note_fault(&mount_key(&copy.id), &format!("its copy on this node cannot be used: {fault}"));
    }
    copy.turn = turn;
    copy.turn_version = version;
    copy.turn.action
}

/// Marks the copy as failed in the next report, and withdraws any request to the leader.
fn report_failure(copy: &mut LocalCopy, version: u64, fault: String) {
    copy.turn = Turn { state: CopyState::Failed(fault.into()), ..Turn::default() };
    copy.turn_version = version;
}

/// Returns for how long `action` may wait for the starts of other containers, or `None` if it must not wait.
fn yield_limit(look: Look<'_>, action: Action, resource: &Resource, stage: Stage) -> Option<Duration> {
    // A step waits only after the loss of the peer's node, and only if nobody needs its copy.
    let can_wait = !resource.order.is_peer_up && !look.is_wanted && stage == Stage::Staying;
    if !can_wait {
        return None;
    }
    let is_listening_secondary = look.device.is_some_and(|device| device.link == Link::Listening && !device.is_primary);
    let has_lost_peer = is_listening_secondary && !resource.order.is_peer_leaving;
    match action {
        Action::Promote { .. } => Some(PROMOTED_WITHIN / 3),
        // A disconnect waits only briefly. Until the log records this copy as the only current one, the copy would be
        // unusable after a reboot.
        Action::Disconnect if has_lost_peer => Some(YIELDS_FOR),
        _ => None,
    }
}

/// One step, with everything that its thread needs.
struct StepThread {
    storages: Storages,
    host: Arc<dyn Host>,
    id: Id,
    resource: Resource,
    action: Action,
    /// The storage whose disk must be in place for the step.
    disk_to_check: Option<Arc<Storage>>,
    /// The longest time for which the step waits for the starts of other containers.
    yield_limit: Option<Duration>,
}

impl StepThread {
    fn run(self) {
        let mirrors = &self.storages.mirrors;
        if let Some(limit) = self.yield_limit {
            mirrors.yield_to_starts(&self.id, limit);
        }
        let result = self.carry_out();
        mirrors.update(|shared| {
            if let Some(copy) = shared.copies.get_mut(&self.resource.minor) {
                self.finish(copy, result);
            }
        });
    }

    fn carry_out(&self) -> std::result::Result<(), Fault> {
        // Kill the writers first. DRBD reports a frozen write as successful if the local disk had stored it, and no
        // writer may see that success.
        if self.action == Action::FailWrites {
            self.kill_writers().map_err(fault_of)?;
        }
        if let Some(storage) = &self.disk_to_check
            && let Err(error) = self.storages.mirrors.check_disk(storage)
        {
            return Err(Fault { lacks_disk: true, ..fault_of(error) });
        }
        self.resource.carry_out(self.action).map_err(fault_of)
    }

    fn kill_writers(&self) -> Result<()> {
        for cgroup in self.storages.mounts.workloads_of(&mount_key(&self.id)) {
            self.host.kill(&cgroup).step("kill its writers")?;
        }
        Ok(())
    }

    /// Logs the result, hands it to the keeper, and frees the copy for its next step.
    fn finish(&self, copy: &mut LocalCopy, result: std::result::Result<(), Fault>) {
        let Resource { minor: port, volume, ref order, .. } = self.resource;
        let action = self.action;
        let error = result.as_ref().err().map(|fault| &*fault.text);
        let fault_text = error.unwrap_or_default().to_owned();
        // Probes and repeated faults are not logged. They occur every second, and would flood the agent's log.
        let is_repeated_fault = !fault_text.is_empty() && fault_text == copy.last_fault;
        if action != Action::ProbePeer && !is_repeated_fault {
            let container = name_of(volume);
            tracing::info!(target: LOG_TARGET, container, %volume, port, version = order.version, error, "{container}: mirror step {action:?}");
        }

        copy.keeper.done(clock::now(), action, order, result);
        copy.is_busy = false;
        copy.last_fault = fault_text;
    }
}

fn fault_of(error: StorageError) -> Fault {
    let has_lost_files = matches!(error, StorageError::CopyMissing(_) | StorageError::NotItsDisk);
    Fault { text: text_of(&error), has_lost_files, lacks_disk: false }
}

/// Returns the error with its causes as one line of at most [`FAULT_BYTES`].
fn text_of(error: &StorageError) -> Arc<str> {
    let text = crate::chain(error).replace(char::is_control, " ");
    text[..text.floor_char_boundary(FAULT_BYTES)].into()
}

/// Begins the ordered task of `copy`, if it is new and the copy is ready for it.
pub(super) fn begin_task(look: Look<'_>, copy: &mut LocalCopy) {
    let Some(Ordered { order, .. }) = look.ordered else { return };
    let Some(task) = &order.task else { return };
    if copy.has_begun_task(task.number) {
        return;
    }
    // The device may still have the files of an earlier copy.
    let has_ordered_files = order.own.as_ref().is_some_and(|own| own.born == copy.keeper.notes.born);
    if !has_ordered_files || !look.device.is_some_and(Device::allows_tasks) {
        return;
    }

    // `PutBack` writes blocks directly, and the copy must not be promoted meanwhile. So no step may run beside it.
    let is_exclusive = task.step == CopyStep::PutBack;
    // The other tasks wait until all steps of this order are done. For example, a seed contains the copy's generation,
    // which a promotion would change.
    let has_no_step_left = matches!(copy.turn.action, None | Some(Action::ProbePeer));
    let has_settled = copy.turn_version == order.version && has_no_step_left;
    if !is_exclusive && !has_settled {
        return;
    }

    copy.is_busy = is_exclusive;
    copy.task = Some(BegunTask { number: task.number, result: None });
    let task = TaskThread {
        mirrors: Arc::clone(&look.storages.mirrors),
        id: copy.id.clone(),
        resource: Resource { address: None, ..look.resource(copy) },
        task: Arc::clone(task),
        is_exclusive,
    };
    std::thread::spawn(move || task.run());
}

/// One task, with everything that its thread needs.
struct TaskThread {
    mirrors: Arc<Mirrors>,
    id: Id,
    resource: Resource,
    task: Arc<CopyTask>,
    /// The copy is busy while the task runs.
    is_exclusive: bool,
}

impl TaskThread {
    fn run(self) {
        let work = Work { resource: &self.resource, task: &self.task, is_ordered: &|| self.is_ordered() };
        let mut result = match work.carry_out() {
            Ok(result) => result,
            Err(error) => CopyTaskResult { fault: text_of(&error), ..CopyTaskResult::default() },
        };
        result.number = self.task.number;
        let result = Arc::new(result);
        let volume = self.resource.volume;
        let (container, step) = (name_of(volume), self.task.step);
        let error = if result.fault.is_empty() { None } else { Some(&*result.fault) };
        // A verification consists of many tasks and also runs in an idle cluster, so their success is logged at debug
        // level only. An event reports the overall result.
        if error.is_none() && matches!(step, CopyStep::Read | CopyStep::Compare) {
            tracing::debug!(target: LOG_TARGET, container, %volume, "{container}: mirror task {step:?}");
        } else {
            tracing::info!(target: LOG_TARGET, container, %volume, error, "{container}: mirror task {step:?}");
        }
        self.hand_back(&result);
        if result.fault.is_empty() {
            return;
        }

        // Forget the failed task after a pause, so that the monitor begins it again. If it failed at an unreadable
        // block, first wait until that block can be read.
        std::thread::sleep(TASK_AGAIN);
        while self.is_ordered() && work.is_still_unreadable(&result) {
            std::thread::sleep(TASK_AGAIN);
        }
        self.forget();
    }

    /// Whether the newest order still names this task.
    fn is_ordered(&self) -> bool {
        let shared = self.mirrors.lock();
        let Some(order) = shared.order_of(&self.id) else { return false };
        order.task.as_ref().is_some_and(|task| task.number == self.task.number)
    }

    fn hand_back(&self, result: &Arc<CopyTaskResult>) {
        self.mirrors.update(|shared| {
            let Some(copy) = shared.copies.get_mut(&self.resource.minor) else { return };
            if self.is_exclusive {
                copy.is_busy = false;
            }
            // The copy may have begun a later task meanwhile.
            if copy.has_begun_task(self.task.number) {
                copy.task = Some(BegunTask { number: self.task.number, result: Some(Arc::clone(result)) });
            }
        });
    }

    fn forget(&self) {
        self.mirrors.update(|shared| {
            let Some(copy) = shared.copies.get_mut(&self.resource.minor) else { return };
            if copy.has_begun_task(self.task.number) {
                copy.task = None;
            }
        });
    }
}
