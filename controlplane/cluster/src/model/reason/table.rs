//! Every reason, with its arguments and its words.
//!
//! The names of a reason and of its arguments are stored, so they never change. Its words may: keep the old ones after
//! `was`. A new reason needs a new feature level. Nodes and containers appear under the names that they had then.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{StoredReason, Unhashed, Wording, Words, old_records};
use crate::model::container::{End, Exit};
use crate::model::decision::RejectionCount;
use crate::model::digest::{StableHash, Stream};
use crate::model::fence::Proof;
use crate::model::ids::{ContainerId, Incarnation, Name};
use crate::model::rejection::Rejection;
use crate::model::time::Span;

/// The words of a user, a node or a program. They are shown as they came.
type Text = Arc<str>;
type Cause = Arc<Reason>;

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident $({ $($field:ident: $type:ty),+ })? => $words:literal $(, was $old:literal)?;)+) => {
        /// Why something has happened, or cannot happen.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Reason {
            /// A sentence that was stored below [`crate::level::REASONS`].
            Old { text: Arc<str> },
            $($(#[$doc])* $name $({ $($field: $type),+ })?,)+
        }

        impl Words for Reason {
            #[allow(unused_variables, clippy::useless_format, reason = "a row need not name every argument, or any")]
            fn words(&self, wording: Wording) -> String {
                match self {
                    Reason::Old { text } if wording == Wording::Old => text.to_string(),
                    Reason::Old { text } => old_records::in_current_words(text),
                    $(Reason::$name $({ $($field),+ })? => {
                        $($(let $field = $field.words(wording);)+)?
                        $(if wording == Wording::Old {
                            return format!($old);
                        })?
                        format!($words)
                    })+
                }
            }
        }

        impl StableHash for Reason {
            fn feed(&self, stream: &mut Stream) {
                match self {
                    Reason::Old { text } => ("Old", text).feed(stream),
                    $(Reason::$name $({ $($field),+ })? => {
                        stringify!($name).feed(stream);
                        $($($field.feed(stream);)+)?
                    })+
                }
            }
        }

        /// The part of each row that must never change: its name, its arguments and its old wording.
        #[cfg(test)]
        const FROZEN: &[(&str, &[&str], &str)] =
            &[$((stringify!($name), &[$($(stringify!($field), stringify!($type)),+)?], [$($old,)? $words][0])),+];
    };
}

reasons! {
    // Words that are not ours.
    Operator { text: Text } => "{text}";
    /// The words of an agent or a program, or the error of a call that the leader has made.
    Reported { text: Text } => "{text}";
    /// A refusal by `apply`, with the code of its [`crate::Rejected`].
    Refused { code: String, text: Unhashed } => "{text}";

    // Failures of containers.
    Exited { exit: Exit } => "{exit}";
    Closed { end: End } => "{end}";
    Ended { node: String, exit: Exit } => "ended on {node}: {exit}";
    Unhealthy { node: String, fault: Text } => "unhealthy on {node}: {fault}";
    Displaced { node: String } => "displaced from {node}";
    StartFailed { node: String, fault: Text } => "could not start on {node}: {fault}";
    GivenUp { node: String, cause: Cause } => "{node} could not keep it running: {cause}";
    NoRestartWanted { cause: Cause } => "{cause}; its policy asks for no restart";
    FailedOnTrial { cause: Cause } => "{cause}, when it was tried again";
    FailedOnHold { cause: Cause, hold: Text } => "{cause}; on hold: {hold}";
    RestartsSpent { cause: Cause, restarts: u32, period: Span } => "{cause}; {restarts} restarts in {period} are spent";
    FailoversSpent { cause: Cause, failovers: u32, period: Span } => "{cause}; so are {failovers} failovers in {period}";
    NoFailoverWanted { cause: Cause } => "{cause}; its class or priority lets no failure start it elsewhere";
    GroupStays { cause: Cause, group: Name } => "{cause}; it is optional, so its group {group} stays";
    NoOtherNode { cause: Cause, rejections: Arc<[RejectionCount]> } => "{cause}; no other node may take it: {rejections}";
    HeldForAnotherNode => "it was held until another node could take it";
    StartFailedEverywhere { nodes: String, fault: Text } => "could not be started on {nodes}; the last said: {fault}";
    NodesLostWithIt { nodes: Vec<String> } => "{nodes} were lost soon after it, and nothing else, was started there";
    NodeLost => "its node was lost";
    JobCalledOff => "called off";

    // Handovers and live migrations that end early.
    Aborted => "it was aborted";
    IsToStop => "it is to stop";
    ClusterGoesOff => "the cluster is going off";
    EndedOnSource => "it ended on the source";
    SourceHadNoLease => "its node had no lease for a time";
    SourceWasLate => "the source node did not stop it in time";
    TargetWasLate => "the target node was not ready in time";
    TargetNotUp { node: String, incarnation: Incarnation } => "{node} is no longer up as {incarnation}";
    TargetRejected { node: String, rejection: Rejection } => "{node}: {rejection}";
    TargetRegistered { node: String, incarnation: Incarnation } =>
        "{node} registered anew before it was ready, {incarnation} is over";
    TargetFenced { node: String, incarnation: Incarnation, proof: Proof } => "{node} {incarnation} is fenced: {proof}";
    AnotherNodeIsChosen { cause: Cause } => "{cause}; another node is chosen";
    StorageIsBack { node: String, storage: Name } => "{node} has storage {storage} again";
    MigrationFailed { fault: Text } => "the live migration failed, and it runs on: {fault}";
    NotResumed { node: String, fault: Text } => "{node} could not resume it: {fault}";
    GoesBack { cause: Cause, node: String } => "{cause}; it goes back to {node} with its memory";
    ClosedDuringMove { node: String, end: End } => "on {node}: {end}";
    FencedDuringMove => "its node was fenced during the move";
    StorageLostBeforeResume => "its node has lost the storage before it was resumed";
    MigrationWasLate => "its node has not finished the live migration in time";

    // Obstacles to a live migration.
    NotRunning => "it does not run";
    MovesByRestart => "it is defined to move by restart";
    MovesWithGroup => "it moves with its group";
    StorageIsLocal { storage: Name } => "storage {storage} is local to its node";
    LiveNotPreferred => "the cluster does not prefer live migration; see `quoratectl cluster settings --prefer-live`";
    LostMemory { cause: Cause } => "a live migration has lost its memory ({cause})";
    LostNetworkState { what: Text } => "a live migration has lost part of its network state ({what})";
    LossNotCleared { cause: Cause, container: Name } =>
        "{cause}; `quoratectl container reset-budget {container}` clears that";
    LastMigrationFailed { cause: Cause } => "its last live migration failed: {cause}";
    IsUnprivileged => "its node cannot checkpoint unprivileged containers",
        was "it has users of its own, which cannot be saved";
    IsBackend { service: Name } => "it is a backend of service {service}, which drains it instead",
        was "it is a member of service {service}, which drains it instead";
    UsesSharedDisk { disk: Name } => "it is a member of disk {disk}, whose open files cannot move";
    MountsFolder { folder: Name } => "it mounts folder {folder}, whose open files cannot move";
    DefinitionChanged => "a change of its definition waits for a start";
    NetworkChanged => "a change of its network waits for a start";
    DependencyLost => "its node has lost a storage or network that it needs";
    PauseAboveSetting { pause: Span, allowed: Span } =>
        "it would pause for about {pause}, and `quoratectl cluster settings --pause-max` allows {allowed}";
    PauseAboveOwnLimit { pause: Span, allowed: Span } =>
        "it would pause for about {pause}, and its own `--pause-max` allows {allowed}";
    CannotCheckpoint { node: String, fault: Text } => "{node} cannot do live migrations: {fault}",
        was "{node} cannot move containers live: {fault}";
    CheckpointNotReported { node: String } => "{node} has not reported that it can do live migrations",
        was "{node} has not reported that it can move containers live";
    TooOldForUnprivileged { node: String } => "{node} has an agent that is too old to resume unprivileged containers",
        was "{node} has an agent that is too old to resume containers with users of their own";
    TooOldForState { node: String } => "{node} has an agent that is too old to restore all its state";
    OtherCgroups { node: String } => "{node} has another version of cgroups",
        was "{node} has another version of control groups";
    LacksCpuFeature { node: String, flag: String } => "{node} has a processor without the feature {flag}";
    OlderProgram { node: String, program: String, version: String, saved_by: String } =>
        "{node} has {program} {version}, which may not restore what {program} {saved_by} has saved";

    // Copies of mirrors.
    SourceReadElsewhere { source: Name } => "another node reads the files of {source}";
    CopiesElsewhere { volume: String, nodes: Vec<String> } => "the copies of {volume} are on {nodes}";
    CopyInDoubt { volume: String, cause: Cause } => "the copy of {volume} there is not known to be up to date: {cause}";
    DiskTooFull { storage: Name } => "its disk for storage {storage} is too full for another copy";
    DiskHasOtherCopies { storage: Name } => "its disk has copies of another node; see `quoratectl storage show {storage}`";
    DiskLacksSpace { storage: Name, volume: String } =>
        "its disk for storage {storage} lacks space for the content of {volume}";
    DiskOvercommitted { storage: Name } => "its disk for storage {storage} would be overcommitted";
    CannotEncrypt { storage: Name, fault: Text } => "storage {storage} is encrypted, and that fails there: {fault}";
    AgentCannotEncrypt { storage: Name } => "storage {storage} is encrypted, and its agent is too old for that";
    CopyCurrent => "current";
    CopyMovedWithDisk { node: String, storage: Name } =>
        "its disk is in {node} now; `quoratectl storage adopt {storage} --node {node}` takes it over there";
    CopyStaleByRecovery => "was stale by the recovered log, and has not been compared since";
    CopyCurrentButDown => "was current when its node went down";
    CopyStaleAndDown => "stale, and its node is down";
    CopyLeaves => "its node leaves";
    CopySwitches => "has stepped aside to switch its encryption, and needs the other copy to catch up";
    CopyFailed { fault: Text } => "failed: {fault}";
    CopyLostDisk { fault: Text } => "its disk is lost: {fault}";
    CopySyncs { percent: u32 } => "catching up, {percent} % done";
    CopySyncsFor { percent: u32, left: Estimate } => "catching up, {percent} % done, about {left} left";
    CopyAwaitsRebuild => "is about to be rebuilt";
    CopyAwaitsComparison => "waits to be compared with the other copy";
    CopyAwaitsConnection => "stale, waits for a connection to the other copy";
    SyncCannotBegin { fault: Text } => "stale, and its sync cannot begin: {fault}";
    SyncIsPrepared => "stale, and its sync is being prepared";
    SyncWaitsFor { cause: Cause } => "stale, and its sync waits for {cause}";
    OtherSyncs => "other syncs";
    OtherVolume => "another volume that moves with it";
    Verification => "a verification";
    OtherCopyInUse => "the end of the other copy's use";
    Repair => "`quoratectl storage repair`";
    DiskSpace => "space on its disk";

    // Shared disks.
    MovedOnRequest => "moved on request";
    FreedOnRequest => "freed on request";
    AskedToLetGo { container: String } => "{container} has asked to let go";
    TakesDisk { container: String, disk: Name } => "{container} takes disk {disk}";
    AskedForFreeDisk => "the disk was free, and it has asked for it";
    FirstForFreeDisk { rank: u32 } => "the disk was free, and no ready member has a lower rank than {rank}";
    EveryMemberReads => "every member reads it";
    NodeLostDisk { node: String } => "{node} has lost the disk";
    NodeIsDrained { node: String } => "{node} is being drained";
    NodeIsFenced { node: String } => "{node} is fenced";
    HolderEnded => "the container has ended";
    HolderLetGo => "it has let go";
    EndedMeanwhile { container: Name } => "{container} has ended meanwhile";

    // Backends of services.
    BackendReady => "it is ready";
    BackendUnready { fault: Text } => "it is not ready: {fault}";
    BackendDrained => "it is drained";
    BackendWeightless => "its weight is 0";
    BackendLeft => "it has left the service";
    BackendUnheard => "its node was not heard";
    BackendOutranked => "other backends come first by rank or weight";
    NodeIsBeingFenced => "its node is being fenced";

    // The work of runs.
    BackupOf { subject: String, target: Name } => "backup of {subject} to {target}";
    ManifestBackup { target: Name } => "backup of the cluster's manifest to {target}";
    DiskBackup { disk: String, target: Name } => "backup of disk {disk} to {target}";
    VerificationOf { container: String, target: Name } => "verification of {container} on {target}";
    MaintenanceOf { target: Name } => "maintenance of {target}", was "upkeep of {target}";
    RemovalOfBackups { target: Name } => "removal of backups from {target}";
    SnapshotOf { snapshot: Name, container: String } => "snapshot {snapshot} of {container}";
    RemovalOfSnapshot { snapshot: Name, container: String } => "removal of snapshot {snapshot} of {container}";
    MoveToStorage { container: String, storage: Name, node: String } => "move of {container} to storage {storage} on {node}";
    RestoreOfPath { path: Text, container: String } => "restore of {path:?} into {container}";
    RestoreOfDisk { disk: Name } => "restore of disk {disk}";
    RemovalAfterMove { container: String, storage: Name } =>
        "removal of what the move of {container} has left on storage {storage}";
    RemovalOfCopy { container: ContainerId } => "removal of the files of verified copy {container}";

    // Runs that wait, or cannot begin.
    ClusterIsShutDown => "the cluster is shut down";
    OtherBackupsFirst => "other backups come first";
    OtherVerificationFirst => "another verification comes first";
    TargetInMaintenance => "the maintenance of its target is under way";
    TargetInUse => "its target is in use";
    TargetMayBeInUse => "a run that was interrupted may still use its target";
    FilesAreRead => "another backup or snapshot reads the same files";
    ContainerDeleted => "the container was deleted";
    DiskRemoved => "the disk was removed";
    StorageRemoved => "the storage was removed";
    SubjectGone => "its container, disk or storage is gone";
    CopyIsBeingDeleted => "the copy is being deleted";
    SecondCopyIsMade => "the second copy of its new volume is being made";
    StartedMeanwhile { container: Name } => "{container} was started meanwhile";
    IsBeingStopped { container: Name } => "{container} is being stopped";
    WasStopped { container: Name } => "{container} was stopped";
    IsStartedOrMoved { container: Name } => "{container} is being started or moved";
    IsInTransition { container: Name } => "{container} is being started, stopped or moved";
    FilesAreOpened { container: Name } => "the files of {container} are being opened";
    JobOnFiles { container: Name } => "a job works on the files of {container}";
    JobOnDisk { disk: Name } => "a job works on disk {disk}";
    DiskIsMoved { disk: Name } => "disk {disk} is being moved";
    DeviceNotHeld { disk: Name } => "disk {disk} is a device, which is read only while a member holds it";
    MountedOnlyWhileRunning { path: Text, container: Name } => "{path} is mounted only while {container} runs; start it first";
    NodeIsDown { node: String } => "{node} is down";
    TooOldForBackups { node: String } => "{node} runs an agent that is too old for backups; upgrade it";
    TooOldToKeepFiles { node: String } => "the agent of {node} would not keep the present files; upgrade it";
    NoReader { volume: String } => "no node is up that can read {volume}";
    NoNodeForStorage { storage: Name } => "no node is up that can use storage {storage} and has an agent that knows backups";
    NoNodeForBackups => "no node is up that has an agent that knows backups";

    // The ends of runs, and notes on their results.
    Cancelled => "it was cancelled";
    TargetMadeReadOnly => "its target was made read-only";
    TargetRemoved => "its target was removed";
    EpochChanged => "it was started, moved or deleted meanwhile";
    Interrupted { cause: Cause } => "it was interrupted again and again: {cause}";
    InterruptedByRestarts { cause: Cause } =>
        "it was interrupted again and again: {cause}; if the container keeps restarting, stop it first";
    NodeNotConnected => "its node is not connected to the leader";
    UnfitAnswer => "its node sent an answer that does not fit the task";
    RescueEnded => "another order for the container has ended its rescue";
    NotRestored { cause: Cause } => "it could not be restored: {cause}";
    MayBeReplaced { cause: Cause, folder: String, snapshot: Name } =>
        "{cause}; the path may be replaced already; its old files are then beside it in {folder}/old, or else in snapshot {snapshot}";
    OldFilesKept { container: Name, snapshot: Name } =>
        "`quoratectl snapshot restore {container} {snapshot}` brings back the old files",
        was "`quoratectl container restore {container} {snapshot}` brings back the old files";
    Notes { first: Cause, second: Cause } => "{first}; {second}";
    NotVerified { cause: Cause } => "not verified: {cause}";
    FailedWithout { lack: Cause, cause: Cause } => "{lack}, and {cause}";
    RanWithout { lacks: Vec<Reason> } => "the copy ran without {lacks}";
    Disk { disk: Name } => "disk {disk}";
    ReadDisk { disk: Name } => "disk {disk} (its backup was read without an error)";
    WriteAccess { folder: Name } => "write access to folder {folder}";
    NoDefinition => "the backup has no definition";
    CopyDeleted => "its copy was deleted";
    CopyFoundNoNode => "no node could restore it; it may need more capacity than any has";
    CopyMayNotStart { refusal: Text } => "the restored copy may not start: {refusal}";
    CopyEnded { cause: Cause } => "the restored copy did not keep running: {cause}";
    CopyUnready { fault: Text } => "the restored copy was not ready within 10 minutes: {fault}";
    CopyNeverReady =>
        "the restored copy was not ready within 10 minutes: it found no node, or its health checks did not pass";

    // Rebalancing and updates. A `blocker` and what is `awaited` are the leader's explanations of that moment. They come
    // with the log entry, so no other member words them.
    IsStandby { node: String } => "{node} is a standby node";
    SharesNode { node: String, group: Name } => "{node} has several of anti-affinity group {group}";
    UnevenLoad { source: Name, source_percent: u64, target: Name, target_percent: u64 } =>
        "{source} is loaded to {source_percent} %, {target} to {target_percent} %";
    AfterOneMove { cause: Cause } => "1 move; {cause}";
    AfterMoves { moves: u32, cause: Cause } => "{moves} moves; {cause}";
    MoveIsStuck { container: Name, node: String } => "the move of {container} to {node} is stuck";
    NotArrived { container: Name, node: String } =>
        "{container} has not arrived on {node}; see `quoratectl container why {container}`";
    UnreadyAfterMove { container: Name, node: String } =>
        "the health checks of {container} fail on {node}; see `quoratectl container why {container}`";
    PassLimit => "that is the limit of one pass";
    NothingLeft => "nothing is left to do";
    Stays { container: Name, blocker: Cause } => "{container} stays where it is: {blocker}";
    NeedsNode { container: Name, node: String } => "{container} is down, and only {node} can take it";
    StepOverdue { limit: Span, awaited: Cause } => "after {limit} it still waits for {awaited}";
    DrainEnded { node: Name } => "an operator has ended the drain of {node}";
    CannotLeave { container: Name, blocker: Cause } =>
        "{container} cannot leave: {blocker}; `--stop-blocked` stops it for the reboot";
    HeldInUpdate { container: Name } => "{container} is held; see `quoratectl events --container {container}`";
    FailedInUpdate { container: Name, node: String } =>
        "{container} has failed on {node} after the update program; see `quoratectl events --container {container}`";
}

/// An estimated time, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Estimate(pub u64);

impl std::fmt::Display for Estimate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            seconds @ ..120 => write!(f, "{} s", seconds.max(1)),
            seconds @ 120..7_200 => write!(f, "{} min", seconds / 60),
            seconds => write!(f, "{} h", seconds / 3_600),
        }
    }
}

macro_rules! one_wording {
    ($($type:ty),+) => {$(
        impl Words for $type {
            fn words(&self, _: Wording) -> String {
                self.to_string()
            }
        }
    )+};
}

// To reword one of these, give it an implementation of its own that keeps the old words.
one_wording!(str, String, Name, u32, u64, ContainerId, Incarnation, Exit, End, Proof, Estimate);

impl Words for Span {
    fn words(&self, wording: Wording) -> String {
        match (wording, self.as_millis()) {
            (Wording::Current, _) => self.to_string(),
            (Wording::Old, millis @ 10_000..) => format!("{}.{} s", millis / 1_000, millis % 1_000 / 100),
            (Wording::Old, millis @ 1_000..) => format!("{}.{:02} s", millis / 1_000, millis % 1_000 / 10),
            (Wording::Old, millis) => format!("{millis} ms"),
        }
    }
}

impl Words for Unhashed {
    fn words(&self, _: Wording) -> String {
        self.0.to_string()
    }
}

impl Words for StoredReason {
    fn words(&self, wording: Wording) -> String {
        self.cause().words(wording)
    }
}

impl<T: Words + ?Sized> Words for Arc<T> {
    fn words(&self, wording: Wording) -> String {
        T::words(self, wording)
    }
}

impl<T: Words> Words for Vec<T> {
    fn words(&self, wording: Wording) -> String {
        self.iter().map(|item| item.words(wording)).collect::<Vec<_>>().join(" and ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_arguments_and_old_words_are_frozen() {
        let hint = "keep names and arguments, and put the old words after `was`; a new row changes both numbers";
        // Compilers differ in where `stringify!` puts spaces.
        let frozen = FROZEN.iter().map(|(name, arguments, words)| (name, arguments.join(",").replace(' ', ""), words));
        let digest = crate::model::digest::of(&frozen.collect::<Vec<_>>());
        assert_eq!((FROZEN.len(), digest as u64), (207, 11_505_599_227_837_984_524), "{hint}");
    }
}
