//! The thread for snapshots: encodes the state, stages the result for the disk's thread, and reads snapshots for
//! members that lag far behind.

use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use cluster::{MemberId, State};
use proto::chain;
use record::{LogPoint, SnapshotFolder, SnapshotMeta};
use replica::{Input, RaftMessage};
use tracing::warn;

use super::disk;

/// Lock on the one place for staged snapshots.
pub type Staging = Arc<Mutex<()>>;

/// Snapshots received from leaders, until the disk's thread makes one of them the current one. A second may arrive
/// before the disk has taken the first, and Raft may choose either.
#[derive(Clone, Default)]
pub struct Arrivals(Arc<Mutex<Vec<Arrived>>>);

/// Maximum number of received snapshots. Raft accepts at most one while another waits for the disk, so further ones
/// have been refused.
const ARRIVALS_MAX: usize = 3;

/// Description and content.
type Arrived = (SnapshotMeta, Vec<u8>);

impl Arrivals {
    pub fn put(&self, meta: SnapshotMeta, body: Vec<u8>) {
        let mut arrived = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        arrived.retain(|(known, _)| *known != meta);
        if arrived.len() == ARRIVALS_MAX {
            arrived.remove(0);
        }
        arrived.push((meta, body));
    }

    /// Returns the content of this snapshot and drops older ones.
    pub fn take(&self, meta: &SnapshotMeta) -> Option<Vec<u8>> {
        let mut arrived = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let at = arrived.iter().position(|(known, _)| known == meta)?;
        let (_, body) = arrived.remove(at);
        arrived.retain(|(known, _)| known.index > meta.index);
        Some(body)
    }
}

pub enum Job {
    Build { point: LogPoint, membership: Vec<u8>, state: Box<State> },
    Send { to: MemberId, meta: SnapshotMeta, message: Box<RaftMessage> },
}

/// A snapshot for a member that lags behind.
pub struct OutgoingSnapshot {
    pub to: MemberId,
    pub meta: SnapshotMeta,
    pub message: Box<RaftMessage>,
    pub body: Vec<u8>,
}

pub struct SnapshotThread {
    pub folder: Box<dyn SnapshotFolder>,
    pub staging: Staging,
    pub events: Arc<crate::events::Events>,
    pub disk: Sender<disk::Job>,
    pub tell: Box<dyn Fn(Input) + Send>,
    /// Sends a snapshot and reports the result.
    pub deliver: Box<dyn Fn(OutgoingSnapshot) + Send>,
}

impl SnapshotThread {
    /// Starts the thread; it ends when the sender is dropped.
    pub fn start(self) -> Sender<Job> {
        let (jobs, queue) = channel();
        let run = move || {
            while let Ok(job) = queue.recv() {
                match job {
                    Job::Build { point, membership, state } => self.build(point, membership, &state),
                    Job::Send { to, meta, message } => self.send(to, meta, message),
                }
            }
        };
        thread::Builder::new().name("snapshots".into()).spawn(run).expect("a thread can be started at start-up");
        jobs
    }

    fn build(&self, point: LogPoint, membership: Vec<u8>, state: &State) {
        self.events.save(state);
        let body = proto::snapshot::encode(state).fold(Vec::new(), |mut body, record| {
            body.extend_from_slice(&record);
            body
        });
        let meta = SnapshotMeta::of(point, membership, &body);
        let staging = self.staging.lock().unwrap_or_else(PoisonError::into_inner);
        match self.folder.stage(&meta, &body) {
            Ok(()) => drop(self.disk.send(disk::Job::Adopt(meta))),
            Err(error) => {
                warn!(index = point.index, error = %chain(&error), "a snapshot could not be saved");
                (self.tell)(Input::SnapshotFailed);
            }
        }
        drop(staging);
    }

    fn send(&self, to: MemberId, meta: SnapshotMeta, message: Box<RaftMessage>) {
        match self.folder.read() {
            Ok(Some((found, body))) if found == meta => (self.deliver)(OutgoingSnapshot { to, meta, message, body }),
            // A newer snapshot has replaced it: Raft asks again and gets that one.
            Ok(_) => (self.tell)(Input::SnapshotSent { peer: to, taken: false }),
            Err(error) => {
                warn!(peer = %to, error = %chain(&error), "the snapshot could not be read");
                (self.tell)(Input::SnapshotSent { peer: to, taken: false });
            }
        }
    }
}
