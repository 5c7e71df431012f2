//! Streams the progress and the result of long work to the caller of the API.

use proto::Problem;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::acting;
use crate::agents::tasks::{QUEUE, Replies};
use crate::rpc::error::status;

/// A caller that waits for replies of type `R`.
pub struct Caller<R>(mpsc::Sender<Result<R, Status>>);

impl<R: Send + 'static> Caller<R> {
    /// Runs `work` in the background; its result is the last reply. `permit` counts against the limit of streams.
    pub fn serve<Work>(permit: OwnedSemaphorePermit, work: impl FnOnce(Caller<R>) -> Work) -> Replies<R>
    where
        Work: Future<Output = Result<R, Problem>> + Send + 'static,
    {
        let (out, replies) = mpsc::channel(QUEUE);
        let work = work(Caller(out.clone()));
        acting::spawn(async move {
            // The caller may be gone.
            let _ = out.send(work.await.map_err(status)).await;
            drop(permit);
        });
        Box::pin(ReceiverStream::new(replies))
    }

    /// Sends progress. A slow caller misses some of it, but never the last reply.
    pub fn report(&self, progress: R) {
        let _ = self.0.try_send(Ok(progress));
    }

    /// Awaits `work`, or cancels it when the caller disconnects.
    pub async fn while_connected<T>(&self, work: impl Future<Output = T>) -> Result<T, Problem> {
        tokio::select! {
            result = work => Ok(result),
            () = self.0.closed() => Err(Problem::new(Code::Aborted, "called-off", "the caller has disconnected")),
        }
    }
}
