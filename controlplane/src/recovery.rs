//! Recovery of a cluster that lost a majority of its members for good: `quorated recover plan` and `recover apply`.
//! Reads the data folders of stopped members and writes a plan with a digest, which a person has to type. One survivor
//! then begins a new generation alone; the other stores are never started again. What the logs say together is decided
//! in `replica::recovery`, what the new state is in `cluster::apply::recovery`.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use cluster::apply::recovery::LAST;
use cluster::{Generation, LogsRead, MemberId, Revision, State};
use record::{Group, HardState, Loaded, RaftDisk, SnapshotMeta, StoreError};
use replica::recovery::{Reading, Unread, next_generation, read_through, survey};
use replica::{Start, encode_membership};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::identity_file::{Admission, AdmissionError};
use crate::server::{ServerError, body_of, identity, seed, state_of};
use crate::store::{Backend, Folder, OpenOutcome};

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("{0} is not the data directory of a member")]
    NoMember(String),
    #[error("{folder} is quarantined: {reason}")]
    Quarantined { folder: String, reason: String },
    #[error("{folder} belongs to cluster {found}, the others to {expected}")]
    OtherCluster { folder: String, found: String, expected: String },
    #[error(transparent)]
    Unread(#[from] Unread),
    #[error("cannot {operation} {path}")]
    Io { operation: &'static str, path: String, source: std::io::Error },
    #[error("{path} is not a plan of `quorated recover plan`: {problem}")]
    Unreadable { path: String, problem: String },
    #[error("no generation follows {0}: the last one is {LAST}; `--above` takes the number of one that was seen")]
    NothingAbove(u64),
    #[error("the digest does not belong to this plan; read the plan and type the digest at its end")]
    WrongDigest,
    #[error("{0} has changed since the plan was made; make a new plan")]
    Changed(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    #[error(transparent)]
    Member(#[from] ServerError),
}

/// The plan of a recovery: what will be done and why. Stored as JSON; the digest covers all other fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoveryPlan {
    pub cluster: String,
    pub cluster_name: String,
    pub generation: Generation,
    pub next: Generation,
    /// Number of a generation that was seen elsewhere; 0 if there was none.
    pub above: u64,
    pub survivor: u64,
    pub logs: LogsRead,
    pub read: Vec<Read>,
    /// Voters of the newest membership found.
    pub voters: Vec<u64>,
    /// Outgoing voters if that membership is joint, else empty.
    pub outgoing: Vec<u64>,
    pub unread: Vec<u64>,
    /// Entries of the survivor's log that no log found marks as committed.
    pub uncommitted: u64,
    pub nodes: usize,
    pub containers: usize,
    pub digest: String,
}

/// A member whose data folder was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Read {
    pub member: u64,
    pub name: String,
    pub data_dir: PathBuf,
    pub last_term: u64,
    pub last_index: u64,
    pub committed: u64,
    pub snapshot: u64,
}

/// A stopped member. Its data folder stays locked for as long as this value lives.
struct Stopped {
    folder: Folder,
    data_dir: PathBuf,
    backend: Backend,
    admission: Admission,
    reading: Reading,
}

/// Reads the members in `data_dirs` as a start of each would, which includes marking damage; changes nothing else. The
/// new generation gets a number above all that were read and above `above`, the number of one that was seen elsewhere.
/// If there is such a generation, these logs are not a majority of what was decided.
pub fn plan(data_dirs: &[PathBuf], above: u64) -> Result<RecoveryPlan, RecoveryError> {
    let stopped = data_dirs.iter().map(|data_dir| Stopped::open(data_dir)).collect::<Result<Vec<_>, _>>()?;
    decide(&stopped, above)
}

/// Carries out `plan` if `digest` is its digest and every store is unchanged. Creates the survivor's new store,
/// quarantines the other stores, then switches the survivor to the new one. An interrupted run is repeated with the
/// same command.
pub fn apply(plan: &RecoveryPlan, digest: &str) -> Result<PathBuf, RecoveryError> {
    if plan.digest != plan.digest() || digest.trim() != plan.digest {
        return Err(RecoveryError::WrongDigest);
    }
    let why = plan.epitaph();
    let (mut stopped, mut done) = (Vec::new(), BTreeSet::new());
    for read in &plan.read {
        match Stopped::open(&read.data_dir) {
            // Everything was done before: the others are quarantined before the survivor begins.
            Ok(open) if open.admission.generation == plan.next => return Ok(open.data_dir.join(plan.aside())),
            Ok(open) => stopped.push(open),
            // An interrupted run got this far.
            Err(RecoveryError::Quarantined { reason, .. }) if reason == why => {
                done.insert(read.member);
            }
            Err(error) => return Err(error),
        }
    }
    let readings = stopped.iter().map(|open| &open.reading);
    for (reading, read) in readings.zip(plan.read.iter().filter(|read| !done.contains(&read.member))) {
        let changed = || RecoveryError::Changed(read.data_dir.display().to_string());
        let (last, commit) = end_of(reading);
        let same = reading.member.0 == read.member
            && (last.term, last.index, commit) == (read.last_term, read.last_index, read.committed);
        same.ok_or_else(changed)?;
    }
    let place = stopped.iter().position(|open| open.reading.member.0 == plan.survivor);
    let survivor = stopped.swap_remove(place.ok_or_else(|| RecoveryError::Changed(format!("m{}", plan.survivor)))?);
    survivor.make(plan)?;
    for other in stopped {
        other.folder.enter_quarantine(&why)?;
    }
    Ok(survivor.folder.succeed(&plan.aside(), &why)?)
}

/// Makes the plan from what the stores say together.
fn decide(stopped: &[Stopped], above: u64) -> Result<RecoveryPlan, RecoveryError> {
    if let Some(pair) = stopped.windows(2).find(|pair| pair[0].admission.cluster != pair[1].admission.cluster) {
        let folder = pair[1].data_dir.display().to_string();
        let (found, expected) = (pair[1].admission.cluster.to_string(), pair[0].admission.cluster.to_string());
        return Err(RecoveryError::OtherCluster { folder, found, expected });
    }
    let found = {
        let readings: Vec<&Reading> = stopped.iter().map(|open| &open.reading).collect();
        survey(&readings)?
    };
    let survivor = stopped.iter().find(|open| open.reading.member == found.newest).ok_or(Unread::Nothing)?;
    let state = read_through(&survivor.reading)?;
    let generation = state.generation();
    let seen = generation.number.max(above);
    let number = seen.checked_add(1).filter(|number| *number <= LAST).ok_or(RecoveryError::NothingAbove(seen))?;
    let next = Generation { number, id: Uuid::new_v4().as_u128() };
    let logs = if above >= generation.number { LogsRead::Fewer } else { found.logs };
    let survives = state.member(found.newest).cloned().ok_or(Unread::NoState(found.newest))?;
    next_generation(&survivor.reading, next, survives, logs)?;
    let read = |open: &Stopped| {
        let (last, committed) = end_of(&open.reading);
        Read {
            member: open.reading.member.0,
            name: open.admission.name.to_string(),
            data_dir: open.data_dir.clone(),
            last_term: last.term,
            last_index: last.index,
            committed,
            snapshot: open.reading.start.state.as_ref().map_or(0, |state| state.revision().0),
        }
    };
    let ids = |from: &[MemberId]| from.iter().map(|id| id.0).collect();
    let mut plan = RecoveryPlan {
        cluster: survivor.admission.cluster.to_string(),
        cluster_name: survivor.admission.cluster_name.clone(),
        generation,
        next,
        above,
        survivor: found.newest.0,
        logs,
        read: stopped.iter().map(read).collect(),
        voters: ids(&found.membership.voters),
        outgoing: ids(&found.membership.outgoing),
        unread: ids(&found.unread),
        uncommitted: found.uncommitted,
        nodes: state.node_count(),
        containers: state.container_count(),
        digest: String::new(),
    };
    plan.digest = plan.digest();
    Ok(plan)
}

fn end_of(reading: &Reading) -> (record::LogPoint, u64) {
    let Start { state, snapshot, hard_state, entries } = &reading.start;
    let below = snapshot.as_ref().map(SnapshotMeta::point).unwrap_or_default();
    let last = entries.last().map_or(below, record::Entry::point);
    (last, hard_state.commit.max(state.as_ref().map_or(0, |state| state.revision().0)))
}

impl Stopped {
    fn open(data_dir: &Path) -> Result<Stopped, RecoveryError> {
        let shown = data_dir.display().to_string();
        let data_dir = fs::canonicalize(data_dir).map_err(|_| RecoveryError::NoMember(shown.clone()))?;
        let folder = Folder::lock(&data_dir)?;
        if let Some(quarantine) = folder.quarantine()? {
            return Err(RecoveryError::Quarantined { folder: shown, reason: quarantine.reason });
        }
        let admission = Admission::read(&data_dir)?.ok_or_else(|| RecoveryError::NoMember(shown.clone()))?;
        let backend = folder.backend()?;
        match folder.open(backend, Some(admission.cluster.0.to_be_bytes()))? {
            OpenOutcome::Ready(mut disk, loaded) => {
                let state = state_of(&mut *disk)?;
                disk.close()?;
                let Loaded { hard_state, entries, snapshot, identity: of, .. } = *loaded;
                if of != identity(&admission) {
                    let (admission, store) = (Box::new(identity(&admission)), Box::new(of));
                    return Err(ServerError::OtherMember { admission, store }.into());
                }
                let start = Start { state, snapshot, hard_state, entries };
                let reading = Reading { member: admission.member, start };
                Ok(Stopped { folder, data_dir, backend, admission, reading })
            }
            OpenOutcome::Quarantined(quarantine) => {
                Err(RecoveryError::Quarantined { folder: shown, reason: quarantine.reason })
            }
            OpenOutcome::Fresh => Err(RecoveryError::NoMember(shown)),
        }
    }

    /// Creates the new store with its identity file beside the old ones.
    fn make(&self, plan: &RecoveryPlan) -> Result<(), RecoveryError> {
        let Stopped { folder, backend, admission, reading, .. } = self;
        let state = read_through(reading)?;
        let survivor = state.member(reading.member).cloned().ok_or(Unread::NoState(reading.member))?;
        let (state, point) = next_generation(reading, plan.next, survivor.clone(), plan.logs)?;
        let seeds = vec![seed(&survivor)];
        let admission = Admission { generation: plan.next, seeds, learner: false, made: true, ..admission.clone() };
        let next = folder.next()?;
        let (mut disk, _) = next.create(*backend, identity(&admission))?;
        write_state(&mut *disk, &state, point)?;
        disk.close()?;
        drop(disk);
        admission.write(&folder.next_path())?;
        Ok(())
    }
}

fn write_state(disk: &mut dyn RaftDisk, state: &State, point: record::LogPoint) -> Result<(), StoreError> {
    let body = body_of(state);
    let meta = SnapshotMeta::of(point, encode_membership(state.membership()), &body);
    disk.save_snapshot(&meta, &body)?;
    let hard_state = HardState { term: point.term, vote: 0, commit: point.index };
    disk.append_group(&Group { hard_state, restored: Some(point), entries: Vec::new() })?;
    Ok(())
}

impl RecoveryPlan {
    pub fn read_from(path: &Path) -> Result<RecoveryPlan, RecoveryError> {
        let shown = path.display().to_string();
        let text = fs::read_to_string(path).map_err(|source| RecoveryError::Io {
            operation: "read",
            path: shown.clone(),
            source,
        })?;
        serde_json::from_str(&text)
            .map_err(|error| RecoveryError::Unreadable { path: shown, problem: error.to_string() })
    }

    pub fn write(&self, path: &Path) -> Result<(), RecoveryError> {
        let text = serde_json::to_string_pretty(self).expect("names and numbers are always JSON") + "\n";
        let shown = path.display().to_string();
        fs::write(path, text).map_err(|source| RecoveryError::Io { operation: "write", path: shown, source })
    }

    /// Returns the digest over all other fields, short enough to be typed.
    fn digest(&self) -> String {
        let bare = RecoveryPlan { digest: String::new(), ..self.clone() };
        let text = serde_json::to_string(&bare).expect("names and numbers are always JSON");
        let hash = Sha256::digest(text.as_bytes());
        hash[..6].chunks(2).map(hex::encode).collect::<Vec<_>>().join("-")
    }

    /// Name of the survivor's previous store in its data folder.
    fn aside(&self) -> String {
        format!("generation-{}", self.generation.number)
    }

    /// Reason written into a store that is never started again, on one line.
    fn epitaph(&self) -> String {
        let RecoveryPlan { next, survivor, digest, .. } = self;
        format!("its cluster went on as generation {next} from m{survivor} (plan {digest})")
    }

    /// Text that a person reads before typing the digest.
    pub fn told(&self) -> String {
        let mut text = String::new();
        let names = |ids: &[u64]| ids.iter().map(|id| format!("m{id}")).collect::<Vec<_>>().join(", ");
        let mut line = |label: &str, value: String| {
            let _ = writeln!(text, "{label:<14} {value}");
        };
        line("cluster", format!("{} ({}), generation {}", self.cluster_name, self.cluster, self.generation));
        for read in &self.read {
            let Read { member, name, data_dir, last_term, last_index, committed, snapshot } = read;
            let here = if *member == self.survivor { ", the newest: the survivor" } else { "" };
            line(&format!("m{member} {name}"), format!("{}{here}", data_dir.display()));
            line(
                "",
                format!("log to r{last_index} in term {last_term}, committed to r{committed}, snapshot of r{snapshot}"),
            );
        }
        line(
            "voters",
            match self.outgoing.is_empty() {
                true => format!("{}, as the newest log has it", names(&self.voters)),
                false => format!("{}, and of the change under way {}", names(&self.outgoing), names(&self.voters)),
            },
        );
        let unread = names(&self.unread);
        line("not read", if unread.is_empty() { "none".to_owned() } else { unread.clone() });
        let elsewhere = self.above >= self.generation.number;
        if elsewhere {
            line(
                "seen elsewhere",
                format!("generation {}: it may still run, and nodes may still follow it", self.above),
            );
        }
        line("keeps", format!("{} nodes, {} containers", self.nodes, self.containers));
        if self.uncommitted > 0 {
            let one = if self.uncommitted == 1 { "entry" } else { "entries" };
            line("counts now", format!("{} {one} not marked as committed in any log that was read", self.uncommitted));
        }
        match self.logs {
            LogsRead::Majority => {
                line("lost", "nothing: the logs of a majority were read".to_owned());
                line("nodes", "each is fenced by time, or by its own report once it has crossed over".to_owned());
            }
            LogsRead::Fewer => {
                let survivor = self.read.iter().find(|read| read.member == self.survivor);
                let from = Revision(survivor.map_or(0, |read| read.last_index));
                let others = [unread, format!("generation {}", self.above)];
                let who: Vec<&str> = others
                    .iter()
                    .zip([!self.unread.is_empty(), elsewhere])
                    .filter_map(|(who, counts)| counts.then_some(who.as_str()))
                    .collect();
                let who = who.join(" and ");
                line("may be lost", format!("whatever {who} decided after {from}, and the nodes that joined since"));
                line(
                    "nodes",
                    "no time-based fencing: nothing is placed before every node has crossed over or an operator has \
                    confirmed that it is down"
                        .to_owned(),
                );
                line("", "a node that is confirmed down must not come back before it has crossed over".to_owned());
            }
        }
        line(
            "then",
            format!(
                "generation {}, m{} its only member; the other stores are never started again",
                self.next, self.survivor
            ),
        );
        line("digest", self.digest.clone());
        text
    }
}

#[cfg(test)]
mod tests {
    use cluster::{Bootstrap, ClusterId, Member, Name, SecretHash, Settings};
    use record::{Entry, LogPoint};
    use tempfile::TempDir;

    use super::*;
    use crate::secret::Secret;

    /// Creates the data folder of member `id` of three with a log of empty entries up to `last`.
    fn stopped(temporary: &TempDir, id: u64, last: LogPoint) -> PathBuf {
        let data_dir = temporary.path().join(format!("m{id}"));
        let name = |id: u64| Name::new(&format!("m{id}")).expect("a name");
        let member = |id: u64| Member {
            id: MemberId(id),
            name: name(id),
            peer_address: format!("m{id}:7441").into(),
            api_address: format!("m{id}:7440").into(),
            secret: SecretHash(id.into()),
            added: Revision(1),
        };
        let admission = Admission {
            cluster: ClusterId(7),
            cluster_name: "home".into(),
            generation: Generation::numbered(1),
            member: MemberId(id),
            name: name(id),
            secret: Secret::draw(),
            learner: false,
            made: true,
            seeds: Vec::new(),
        };
        let members = (1..=3).map(member).collect();
        let state = State::bootstrap(Bootstrap { cluster: admission.cluster, settings: Settings::default(), members });
        let folder = Folder::lock(&data_dir).expect("a folder");
        let (mut disk, _) = folder.create(Backend::File, identity(&admission)).expect("made");
        write_state(&mut *disk, &state, LogPoint { index: 1, term: 1 }).expect("written");
        append(&mut *disk, 2, last);
        disk.close().expect("closed");
        admission.write(&data_dir).expect("written");
        data_dir
    }

    fn append(disk: &mut dyn RaftDisk, first: u64, last: LogPoint) {
        let entry = |index| Entry { term: last.term, index, ..Entry::default() };
        let hard_state = HardState { term: last.term, vote: 0, commit: 1 };
        let entries = (first..=last.index).map(entry).collect();
        disk.append_group(&Group { hard_state, restored: None, entries }).expect("appended");
    }

    fn at(term: u64, index: u64) -> LogPoint {
        LogPoint { term, index }
    }

    fn admission(data_dir: &Path) -> Admission {
        Admission::read(data_dir).expect("readable").expect("there")
    }

    #[test]
    fn the_newest_survives_and_the_others_never_start_again() {
        let temporary = TempDir::new().expect("a folder");
        let dirs = [stopped(&temporary, 1, at(2, 9)), stopped(&temporary, 3, at(3, 4))];
        let plan = plan(&dirs, 0).expect("planned");
        assert_eq!((plan.survivor, plan.logs, plan.next.number), (3, LogsRead::Majority, 2));
        assert_eq!((&plan.voters[..], &plan.unread[..], plan.uncommitted), (&[1, 2, 3][..], &[2][..], 3));
        let path = temporary.path().join("plan.json");
        plan.write(&path).expect("written");
        assert_eq!(RecoveryPlan::read_from(&path).expect("read"), plan);
        assert!(matches!(apply(&plan, "0000-0000-0000"), Err(RecoveryError::WrongDigest)));
        let forged = RecoveryPlan { survivor: 1, ..plan.clone() };
        assert!(matches!(apply(&forged, &plan.digest), Err(RecoveryError::WrongDigest)));

        let aside = apply(&plan, &plan.digest).expect("applied");
        assert!(aside.join("identity").exists());
        assert_eq!(admission(&dirs[1]).generation, plan.next);
        let survivor = Stopped::open(&dirs[1]).expect("it starts");
        let state = survivor.reading.start.state.as_ref().expect("a state");
        assert_eq!((state.generation(), &state.membership().voters[..]), (plan.next, &[MemberId(3)][..]));
        drop(survivor);
        let refused = Stopped::open(&dirs[0]).err().expect("it never starts again").to_string();
        assert!(refused.contains("went on as generation 2-") && refused.contains("from m3"), "{refused}");
        assert_eq!(apply(&plan, &plan.digest).expect("done already"), aside);
    }

    /// The run may have ended after the others were quarantined, or after the survivor switched.
    #[test]
    fn what_was_cut_off_is_done_again() {
        let temporary = TempDir::new().expect("a folder");
        let dirs = [stopped(&temporary, 1, at(2, 9)), stopped(&temporary, 3, at(3, 4))];
        let plan = plan(&dirs, 0).expect("planned");
        Folder::lock(&dirs[0]).expect("free").enter_quarantine(&plan.epitaph()).expect("quarantined");
        apply(&plan, &plan.digest).expect("applied");
        assert_eq!(admission(&dirs[1]).generation, plan.next);
    }

    #[test]
    fn a_store_that_has_changed_since_is_not_touched() {
        let temporary = TempDir::new().expect("a folder");
        let dirs = [stopped(&temporary, 1, at(2, 9)), stopped(&temporary, 3, at(3, 4))];
        let plan = plan(&dirs, 0).expect("planned");
        let folder = Folder::lock(&dirs[0]).expect("free");
        let OpenOutcome::Ready(mut disk, _) = folder.open(Backend::File, None).expect("opened") else {
            panic!("it is whole")
        };
        append(&mut *disk, 10, at(4, 11));
        disk.close().expect("closed");
        drop((disk, folder));
        assert!(matches!(apply(&plan, &plan.digest), Err(RecoveryError::Changed(_))));
        assert!(dirs.iter().all(|dir| admission(dir).generation == Generation::numbered(1)));
        assert!(dirs.iter().all(|dir| Folder::lock(dir).expect("free").quarantine().expect("read").is_none()));
    }

    #[test]
    fn what_is_no_stopped_member_is_named() {
        let temporary = TempDir::new().expect("a folder");
        let whole = stopped(&temporary, 1, at(2, 9));
        let nothing = temporary.path().join("nothing");
        assert!(matches!(plan(&[whole.clone(), nothing.clone()], 0), Err(RecoveryError::NoMember(_))));
        assert!(!nothing.exists(), "nothing is made where nothing was");
        let runs = Folder::lock(&whole).expect("free");
        assert!(matches!(plan(std::slice::from_ref(&whole), 0), Err(RecoveryError::Store(StoreError::Locked { .. }))));
        drop(runs);
        Folder::lock(&whole).expect("free").enter_quarantine("its leader knows of more").expect("quarantined");
        assert!(matches!(plan(&[whole], 0), Err(RecoveryError::Quarantined { .. })));
    }

    /// Nodes of that generation may hold leases that the old majority knows nothing about, so no waiting time counts
    /// even if every log was read.
    #[test]
    fn beside_another_generation_the_logs_of_all_are_no_majority() {
        let temporary = TempDir::new().expect("a folder");
        let dirs = [1, 2, 3].map(|id| stopped(&temporary, id, at(2, 9)));
        assert_eq!(plan(&dirs, 0).expect("planned").logs, LogsRead::Majority);
        let beside = plan(&dirs, 2).expect("planned");
        assert_eq!((beside.next.number, beside.logs), (3, LogsRead::Fewer));
        let told = beside.told();
        for line in ["seen elsewhere generation 2: it may still run", "whatever generation 2 decided after r9"] {
            assert!(told.contains(line), "{line}: {told}");
        }
    }

    /// The highest possible number is refused before anything is done.
    #[test]
    fn a_generation_that_cannot_be_is_not_planned() {
        let temporary = TempDir::new().expect("a folder");
        let dirs = [stopped(&temporary, 1, at(2, 9))];
        for above in [LAST, u64::MAX] {
            let refused = plan(&dirs, above).expect_err("nothing follows").to_string();
            assert!(refused.contains(&format!("no generation follows {above}")), "{refused}");
        }
        assert_eq!(plan(&dirs, LAST - 1).expect("the last one").next.number, LAST);
    }

    #[test]
    fn a_number_that_was_seen_elsewhere_is_not_used_again() {
        let temporary = TempDir::new().expect("a folder");
        let plan = plan(&[stopped(&temporary, 2, at(1, 2))], 4).expect("planned");
        assert_eq!((plan.next.number, plan.logs), (5, LogsRead::Fewer));
        let told = plan.told();
        for line in
            ["not read       m1, m3", "whatever m1, m3 and generation 4 decided after r2", "no time-based fencing"]
        {
            assert!(told.contains(line), "{line}: {told}");
        }
    }
}
