//! Sends the files of a container or a template to another node, and receives them from one. `storage::backup::transfer`
//! has the programs at both ends.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster::agent::{Loan, WantedSpec};
use cluster::{Epoch, Incarnation, Receiver};

use super::Containers;
use super::backups::{Beside, Control};
use crate::host::error::Step as _;
use crate::migration::pipes::{self, Pipe, Socket};
use crate::storage::OWN;
use crate::storage::backup::link::{Cause, Failure};
use crate::storage::backup::transfer::{ReceivePlan, SendPlan};
use crate::storage::backup::{BackupPlan, Operation, Outcome, Source};
use crate::work::WorkError;

/// Time for the receiver to name its failure, after the sender has failed too.
const NAMED_WITHIN: Duration = Duration::from_secs(2);
const TELL_EVERY: Duration = Duration::from_millis(200);

/// A container that comes from another storage.
pub struct Arrival {
    /// As it is afterwards.
    pub spec: WantedSpec,
    pub epoch: Epoch,
    pub run: u64,
    pub is_final: bool,
    pub loan: Option<Loan>,
}

/// Orders the transfers of one container to this node. An earlier one may not have noticed yet that its sender is gone.
#[derive(Default)]
pub struct Turns {
    ordered: AtomicU64,
    running: Mutex<()>,
}

/// Returns the folder in which a template arrives on the storage with that folder.
pub fn incoming(storage: &str) -> PathBuf {
    Path::new(storage).join(OWN).join("incoming")
}

fn plan_of(operation: Operation) -> BackupPlan {
    BackupPlan { repository: None, relay: None, operation }
}

impl Containers {
    fn pipe_socket(&self) -> PathBuf {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        self.run_dir().join(format!("p{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed)))
    }

    /// Waits for the files of a container, or else for a template that is meant for the storage with the folder `storage`.
    pub fn expect_files(self: &Arc<Self>, arrival: Option<Arrival>, storage: String) -> Result<Receiver, WorkError> {
        let (containers, socket) = (Arc::clone(self), self.pipe_socket());
        let own = socket.clone();
        let turns = self.backups.receiving(arrival.as_ref().map(|it| it.spec.container));
        let turn = turns.ordered.fetch_add(1, Ordering::Relaxed) + 1;
        let receive = move || {
            let _running = turns.running.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            if arrival.is_some() && turns.ordered.load(Ordering::Relaxed) != turn {
                return Err(io::Error::other("a later transfer has replaced it"));
            }
            containers.receive_files(arrival, &storage, own).map_err(|failure| io::Error::other(failure.text))
        };
        let address = self.moves.own_address().ok_or_else(|| io::Error::other("it cannot reach any member"));
        let (threads, receivers) = self.moves.transfers();
        let pipe = Pipe { socket, receive: Box::new(receive) };
        Ok(address.and_then(|address| receivers.expect_files(threads, address, pipe)).step("listen for files")?)
    }

    fn receive_files(
        self: &Arc<Self>,
        arrival: Option<Arrival>,
        storage: &str,
        socket: PathBuf,
    ) -> Result<(), Failure> {
        let Some(Arrival { spec, epoch, run, is_final, loan }) = arrival else {
            let (folder, room) = (incoming(storage), Default::default());
            let plan = ReceivePlan { folder, image: None, becomes: None, layers: None, room, socket };
            return self.back_up(plan_of(Operation::Receive(plan)), None, &Arc::default()).map(drop);
        };
        let _volume = loan.map(|loan| self.storages.borrow(&loan, true)).transpose()?;
        let wanted = self.volume_spec(&spec)?;
        let (layers, claim) = (self.inventory.layers(&spec)?, self.claim((spec.container, epoch), Incarnation(0)));
        let (folder, image, area) = self.storages.driver(&spec.storage).take_for_move(&claim, &wanted, run)?;
        let room = self.storages.driver(&spec.storage).room(spec.container.into());
        let plan = ReceivePlan { folder, image, becomes: is_final.then_some(area), layers: Some(layers), room, socket };
        self.back_up(plan_of(Operation::Receive(plan)), None, &Arc::default()).map(drop)
    }

    /// Returns when the receiver has everything on its storage.
    pub fn send_files(
        self: &Arc<Self>,
        (area, is_template): (Source, bool),
        receiver: Receiver,
        beside: Option<&Beside>,
        control: &Arc<Control>,
    ) -> Result<Outcome, Failure> {
        let (socket, threads, told) = (self.pipe_socket(), self.moves.transfers().0, Arc::clone(control));
        let listening =
            threads.block_on(async { Socket::bind(&socket) }).step("listen for its files").map_err(WorkError::from)?;
        let address = Arc::clone(&receiver.address);
        let mut transfer = threads.spawn(async move {
            let sent = AtomicU64::new(0);
            let progress = async {
                while !told.is_cancelled.load(Ordering::Relaxed) {
                    told.note_progress(sent.load(Ordering::Relaxed));
                    tokio::time::sleep(TELL_EVERY).await;
                }
                Err(io::ErrorKind::Interrupted.into())
            };
            tokio::select! { result = pipes::send(listening, &receiver, &sent) => result, result = progress => result }
        });
        let outcome = self.back_up(plan_of(Operation::Send(SendPlan { area, is_template, socket })), beside, control);
        let limit = if outcome.is_ok() { Duration::MAX } else { NAMED_WITHIN };
        let received = threads.block_on(async { tokio::time::timeout(limit, &mut transfer).await });
        transfer.abort();
        match received.map(|joined| joined.unwrap_or_else(|panic| Err(panic.into()))) {
            _ if control.is_cancelled.load(Ordering::Relaxed) => Err(Failure {
                cause: Cause::Interrupted,
                text: "it was interrupted by a stop, a move or a new leader".to_owned(),
            }),
            Ok(Err(why)) => {
                let own = outcome.err().map(|failure| format!("; the sender: {}", failure.text)).unwrap_or_default();
                Err(Failure { cause: Cause::Other, text: format!("the receiver at {address}: {why}{own}") })
            }
            Ok(Ok(())) | Err(_) => outcome,
        }
    }
}
