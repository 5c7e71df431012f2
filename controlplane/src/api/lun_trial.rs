//! Proves the fence of a LUN before it becomes a storage. All nodes inspect it. Two of them then preempt each other, and
//! the writes of each must fail on every path. Only then is the LUN formatted, so a refusal has overwritten nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::{Backing, Command, Disk, Lun, Node, State, StorageKind};
use futures_util::future::try_join_all;
use proto::convert::request::Mutation as _;
use proto::wire::task_report::Report;
use proto::wire::{LunTrialStep, LunTried, TryLun, agent_task};
use proto::{Problem, v1};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::Code;

use super::manifests;
use crate::agents::tasks;
use crate::member::ActiveMember;

/// Time limit for a node's step. It covers one command that runs into the kernel's limit of 30 s.
const STEP_WITHIN: Duration = Duration::from_secs(45);

/// Two trials of one LUN would remove each other's keys.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// Errs if `request` adds a LUN that cannot be used safely. Formats one that can, unless it has a header.
pub(super) async fn before(active: &ActiveMember, request: &v1::RegisterStorageRequest) -> Result<(), Problem> {
    let is_san = matches!(request.storage.as_ref().and_then(|it| it.kind.as_ref()), Some(v1::storage::Kind::San(_)));
    if request.format && !(is_san && request.probe) {
        return Err(Problem::invalid("format", "is only for a storage of kind san, and needs `probe`"));
    }
    if !is_san || !request.probe {
        return Ok(());
    }
    let _alone = ONE_AT_A_TIME.lock().await;
    let view = active.handle.view();
    let Some(state) = &view.state else { return Ok(()) };
    let Ok(command) = request.clone().command(state) else { return Ok(()) };
    let (Command::RegisterStorage { name, kind: StorageKind::San { device, .. } }
    | Command::ConfigureStorage { name, kind: Some(StorageKind::San { device, .. }), .. }) = command.clone()
    else {
        return Ok(());
    };
    let aborts_writes =
        matches!(&command, Command::ConfigureStorage { settings, .. } if settings.aborts_writes == Some(true));
    // Do not ask the nodes about a request that is refused anyway, or is a repetition.
    let is_refused =
        manifests::tried(&mut state.clone(), request.clone()).is_err() || active.handle.readable(command).is_err();
    if is_refused || state.storage(&name).is_some() {
        return Ok(());
    }
    let is_there = |disk: &&Arc<Disk>| matches!(&disk.spec.backing, Backing::Device { path } if *path == device);
    if let Some(disk) = state.disks().find(is_there) {
        return Err(refused(format!("{device} is the shared disk {}", disk.name)));
    }
    let task = TryLun { device: device.to_string(), may_overwrite: request.format, ..TryLun::default() };
    Trial { active, task, aborts_writes }.run(state).await
}

struct Trial<'a> {
    active: &'a ActiveMember,
    /// The fields that all steps share.
    task: TryLun,
    /// The request says that the array aborts the writes of a preempted key.
    aborts_writes: bool,
}

impl Trial<'_> {
    async fn run(mut self, state: &State) -> Result<(), Problem> {
        let knows_san = |node: &Node| {
            state.node_report(node.id).is_some_and(|kept| kept.report.feature_level >= cluster::level::SAN)
        };
        let nodes = state.nodes().map(|node| &**node).filter(|node| node.up().is_some() && knows_san(node));
        let inspections = nodes.map(async |node| Ok::<_, Problem>((node, self.ask(node, self.inspection()).await?)));
        let mut findings = try_join_all(inspections).await?;
        findings.retain(|(_, found)| !found.is_missing);
        judge(state, &self.task.device, &findings)?;
        if self.aborts_writes && findings.iter().any(|(_, found)| found.is_lio) {
            return Err(Problem::invalid("storage.settings.array_aborts_writes", Lun::LIO_KEEPS_WRITES));
        }

        let mut complete = findings.iter().filter(|(_, found)| found.has_all_paths);
        let (Some((one, found)), Some((other, _))) = (complete.next(), complete.next()) else {
            let text = "the fence is tried on every path, and fewer than two nodes have all their paths up";
            return Err(refused(text.to_owned()).hint("`multipath -ll` shows the paths of a node"));
        };
        self.task.keeps_reservation = found.has_keys;
        let is_formatted = !found.mark.is_empty() && !self.task.may_overwrite;
        let keys = [(); 3].map(|()| Lun::key_from(Lun::TRIAL_KEY_PREFIX, uuid::Uuid::new_v4().as_u128()));
        let mut result = self.preempt_each_other([one, other], keys).await;
        if result.is_ok() && !is_formatted {
            result = self.step(other, LunTrialStep::Format, keys[2], 0).await;
        }
        // A key that stays is replaced by the next trial, or preempted when the labels are read.
        for (node, key) in [(one, keys[0]), (other, keys[1]), (other, keys[2])] {
            let _ = self.step(node, LunTrialStep::Unregister, key, 0).await;
        }
        result
    }

    fn inspection(&self) -> TryLun {
        TryLun { step: LunTrialStep::Inspect.into(), ..self.task.clone() }
    }

    async fn preempt_each_other(&self, [one, other]: [&Node; 2], keys: [u64; 3]) -> Result<(), Problem> {
        self.step(one, LunTrialStep::Register, keys[0], 0).await?;
        self.step(other, LunTrialStep::Register, keys[1], 0).await?;
        self.step(one, LunTrialStep::Preempt, keys[0], keys[1]).await?;
        self.step(other, LunTrialStep::ExpectRefusal, keys[1], 0).await?;

        self.step(other, LunTrialStep::Register, keys[2], 0).await?;
        self.step(other, LunTrialStep::Preempt, keys[2], keys[0]).await?;
        self.step(one, LunTrialStep::ExpectRefusal, keys[0], 0).await
    }

    async fn step(&self, node: &Node, step: LunTrialStep, key: u64, victim: u64) -> Result<(), Problem> {
        let answer = self.ask(node, TryLun { step: step.into(), key, victim, ..self.task.clone() }).await?;
        if answer.fault.is_empty() { Ok(()) } else { Err(refused(format!("{}: {}", node.name, answer.fault))) }
    }

    async fn ask(&self, node: &Node, task: TryLun) -> Result<LunTried, Problem> {
        let name = &node.name;
        let awaited = tasks::ask_one(self.active, node, agent_task::What::TryLun(task)).await?;
        let Ok(report) = timeout(STEP_WITHIN, tasks::last_report(name, awaited, drop)).await else {
            let problem = refused(format!("{name} gets no answer from {}", self.task.device));
            return Err(problem.hint("`multipath -ll` and the kernel log show the state of its paths"));
        };
        match report? {
            Report::Lun(tried) => Ok(tried),
            _ => Err(tasks::off_topic(name)),
        }
    }
}

/// Errs unless at least two nodes see one LUN, each under its own name, and none objects.
fn judge(state: &State, device: &str, findings: &[(&Node, LunTried)]) -> Result<(), Problem> {
    let is_same = |mark: &str| findings.iter().any(|(_, found)| !found.mark.is_empty() && found.mark == mark);
    if let Some(storage) = state.storages().find(|storage| is_same(&storage.mark)) {
        return Err(refused(format!("that LUN is storage {} already", storage.name)));
    }
    let mut initiators = BTreeMap::new();
    for (node, found) in findings.iter().filter(|(_, found)| !found.initiator.is_empty()) {
        if let Some(other) = initiators.insert(&found.initiator, &node.name) {
            let text = format!("{other} and {} have the same initiator name, {}", node.name, found.initiator);
            return Err(refused(text).hint("change /etc/iscsi/initiatorname.iscsi on one of them, and log in anew"));
        }
    }
    if let Some((node, found)) = findings.iter().find(|(_, found)| !found.fault.is_empty()) {
        return Err(refused(format!("{}: {}", node.name, found.fault)));
    }
    let [(first, expected), _, ..] = findings else {
        let text = format!("the fence is tried between two nodes, and fewer than two that are up have {device}");
        return Err(refused(text).hint("log the nodes in to the array; `ls -l /dev/disk/by-id` shows their devices"));
    };
    match findings.iter().find(|(_, found)| found.wwid != expected.wwid) {
        None => Ok(()),
        Some((node, _)) => {
            let text = format!("{device} is one LUN on {}, and another on {}", first.name, node.name);
            Err(refused(text).hint("give its name in /dev/disk/by-id, which is the same on all nodes"))
        }
    }
}

fn refused(text: String) -> Problem {
    Problem::new(Code::FailedPrecondition, "storage-unusable", text).at("storage.san.device")
}
