//! Connects the program that sends files to the one that receives them on another node, over the transfer service. Each
//! connects to a socket of its own agent, which passes the bytes on.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use cluster::Receiver;
use proto::wire::PipePiece;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::transfer::{BUSY_FOR_MAX, client, words};

const PIECE_BYTES: usize = 256 << 10;

/// The receiving side of one transfer.
pub struct Pipe {
    /// The socket that its program connects to.
    pub socket: PathBuf,
    /// Runs that program, and returns when the files are on the storage.
    pub receive: Box<dyn FnOnce() -> io::Result<()> + Send>,
}

/// A socket that is removed with this.
pub struct Socket(UnixListener, PathBuf);

impl Socket {
    /// Must be called within a runtime.
    pub fn bind(path: &Path) -> io::Result<Socket> {
        let _ = std::fs::remove_file(path);
        Ok(Socket(UnixListener::bind(path)?, path.to_owned()))
    }

    /// Waits for a program of this agent's user.
    async fn accept(&self) -> io::Result<(OwnedReadHalf, OwnedWriteHalf)> {
        loop {
            let (stream, _) = self.0.accept().await?;
            if stream.peer_cred()?.uid() == rustix::process::geteuid().as_raw() {
                return Ok(stream.into_split());
            }
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.1);
    }
}

/// Passes on what the program writes, until it or the other side is gone.
async fn forward<T>(mut program: OwnedReadHalf, out: &mpsc::Sender<T>, wrap: impl Fn(PipePiece) -> T) {
    let mut buffer = vec![0; PIECE_BYTES];
    while let Ok(length @ 1..) = program.read(&mut buffer).await {
        let piece = PipePiece { data: buffer[..length].to_vec().into(), ..PipePiece::default() };
        if out.send(wrap(piece)).await.is_err() {
            return;
        }
    }
}

/// Gives the program what arrives, even if it no longer reads. Returns whether the last piece has come.
async fn deliver(pieces: &mut Streaming<PipePiece>, mut program: OwnedWriteHalf) -> Result<bool, Status> {
    while let Some(piece) = pieces.message().await? {
        if piece.is_done {
            return Ok(true);
        }
        let _ = program.write_all(&piece.data).await;
    }
    Ok(false)
}

impl Pipe {
    /// Starts the program, and returns the answer to the sender.
    pub(super) fn serve(
        self,
        mut pieces: Streaming<PipePiece>,
    ) -> io::Result<ReceiverStream<Result<PipePiece, Status>>> {
        let (socket, (out, answer)) = (Socket::bind(&self.socket)?, mpsc::channel(4));
        let mut received = tokio::task::spawn_blocking(self.receive);
        tokio::spawn(async move {
            let result = tokio::select! {
                result = &mut received => result,
                Ok((reader, writer)) = socket.accept() => {
                    // The program ends when its input does.
                    let delivery = tokio::spawn(async move { deliver(&mut pieces, writer).await });
                    forward(reader, &out, Ok).await;
                    let result = received.await;
                    delivery.abort();
                    result
                }
            };
            let done = PipePiece { is_done: true, ..PipePiece::default() };
            let result = result.unwrap_or_else(|panic| Err(panic.into()));
            let _ = out.send(result.map(|()| done).map_err(|error| Status::aborted(error.to_string()))).await;
        });
        Ok(ReceiverStream::new(answer))
    }
}

/// Connects the program that comes to `socket` with `receiver`. Returns when that has everything. Counts the bytes in `sent`.
pub async fn send(socket: Socket, receiver: &Receiver, sent: &AtomicU64) -> io::Result<()> {
    let (reader, writer) = socket.accept().await?;
    let broken = |status| io::Error::other(words(&status));
    let (out, queued) = mpsc::channel(4);
    let first = PipePiece { ticket: receiver.ticket.to_be_bytes().to_vec().into(), ..PipePiece::default() };
    let _ = out.send(first).await;
    let called = client(receiver, BUSY_FOR_MAX).await?.pipe(ReceiverStream::new(queued)).await;
    let mut pieces = called.map_err(broken)?.into_inner();
    let count = |piece: PipePiece| {
        sent.fetch_add(piece.data.len() as u64, Ordering::Relaxed);
        piece
    };
    let forwarding = async move {
        forward(reader, &out, count).await;
        drop(out);
        std::future::pending().await
    };
    let delivered =
        tokio::select! { delivered = deliver(&mut pieces, writer) => delivered, never = forwarding => never };
    if delivered.map_err(broken)? { Ok(()) } else { Err(io::Error::other("it has not confirmed the files")) }
}
