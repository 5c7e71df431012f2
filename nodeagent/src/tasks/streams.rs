//! Carries what goes in and out of containers: programs that people run inside, consoles, and logs.
//! In: tasks from the leader's session. Out: a stream to the member that asked, on a connection of its own, so that
//! no amount of output delays the core's messages. It outlives the session. When either side ends it, the program
//! gets SIGHUP and time to end.
//! Absent: how a program gets inside (`runtime`), and the files of a log (`logs`).

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use cluster::{ContainerId, Epoch, Storage};
use proto::wire::agents_client::AgentsClient;
use proto::wire::{self, agent_task, from_inside, to_inside};
use rustix::io::Errno;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::containers::{Containers, NotRun};
use crate::host::exec::{Console, HANG_UP_GRACE, Program, Size, Streams, User};
use crate::host::names::name_of;
use crate::link::{Credentials, LinkError, connect, endpoint};
use crate::storage::Storages;
use crate::storage::volume::logs::{Logs, Reader};
use crate::storage::volume::usage::AreaSizes;

/// Messages that may wait to be sent. More of them would only delay the end of a long output.
const QUEUE: usize = 16;
const PIECE_BYTES: usize = 32 << 10;
/// Silence after a program's end that counts as the end of its output, and bytes that are read at most. A process
/// that the program left behind may keep the output open for ever, and the program's own last output fits into the
/// pipe.
const SILENCE: Duration = Duration::from_millis(200);
const PIPE_BYTES: usize = 64 << 10;
/// Maximum number of logs being read and programs being run. Each may need a thread, and stops need some, too.
const READERS_MAX: usize = 64;
const PROGRAMS_MAX: usize = 256;
const MEASURES_MAX: usize = 16;
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(1);
const KEEP_ALIVE_WITHIN: Duration = Duration::from_millis(1_500);
const SHORTEN_EVERY: Duration = Duration::from_secs(5);
/// Interval of looks at a log that is followed, and number of looks after which the container is looked for.
const LOOK: Duration = Duration::from_millis(100);
const LOOKS_A_LIFE: u32 = 5;
/// Time for the last output to arrive.
const FAREWELL: Duration = Duration::from_secs(5);
/// Exit code of a program whose container died: that of SIGKILL.
const KILLED: i32 = 128 + 9;

/// Clones share the limits.
#[derive(Clone)]
pub struct Inside {
    credentials: Credentials,
    containers: Arc<Containers>,
    logs: Logs,
    threads: Handle,
    readers: Arc<Semaphore>,
    programs: Arc<Semaphore>,
    measures: SyncSender<Measure>,
    sizes: AreaSizes,
}

type Measure = Box<dyn FnOnce() + Send>;

/// The stream to the member that asked.
struct ExecStream {
    say: mpsc::Sender<wire::FromInside>,
    heard: Streaming<wire::ToInside>,
}

impl Inside {
    /// Starts, and keeps the logs of running containers short from now on.
    pub fn start(credentials: Credentials, containers: Arc<Containers>, threads: Handle) -> Inside {
        let logs = Logs::default();
        let (shortened, running) = (logs.clone(), containers.clone());
        threads.spawn(async move {
            loop {
                tokio::time::sleep(SHORTEN_EVERY).await;
                let (logs, containers) = (shortened.clone(), running.clone());
                // A storage that hangs blocks this thread and nothing else.
                let _ = tokio::task::spawn_blocking(move || shorten(&logs, &containers)).await;
            }
        });
        let running = containers.clone();
        let sizes = AreaSizes::start(move || running.volumes());
        let [readers, programs] = [READERS_MAX, PROGRAMS_MAX].map(|most| Arc::new(Semaphore::new(most)));
        let (measures, asked) = sync_channel::<Measure>(MEASURES_MAX);
        // The thread ends with the last clone.
        std::thread::spawn(move || asked.into_iter().for_each(|measure| measure()));
        Inside { credentials, containers, logs, threads, readers, programs, measures, sizes }
    }

    /// Carries out a task for the member at `address`, in the background.
    pub fn take(&self, address: String, asked: wire::AgentTask) {
        let inside = self.clone();
        self.threads.spawn(async move {
            let exec_stream = match inside.open(&address, asked.id).await {
                Ok(exec_stream) => exec_stream,
                // There is nobody to tell. The member that asked notices that nothing comes.
                Err(error) => {
                    return tracing::warn!(error = crate::chain(&error), "cannot answer the member that asked");
                }
            };
            match asked.what {
                Some(agent_task::What::RunInside(run)) => inside.run(exec_stream, run).await,
                Some(agent_task::What::ReadLog(log)) => inside.read(exec_stream, log).await,
                Some(agent_task::What::AttachConsole(console)) => inside.attach(exec_stream, console).await,
                _ => {
                    exec_stream
                        .fail("unknown-errand", "this agent is too old for this request; upgrade it".to_owned())
                        .await
                }
            }
        });
    }

    /// Measures what containers use, one request after another. Looking at a process that hangs may block for ever,
    /// and must not take more than one thread. A request that finds the queue full gets no answer.
    pub fn measure(&self, asked: wire::Measure, tell: impl FnOnce(wire::UsageFound) + Send + 'static) {
        let (containers, sizes) = (self.containers.clone(), self.sizes.clone());
        let _ = self.measures.try_send(Box::new(move || tell(containers.usage(asked, &sizes))));
    }

    async fn open(&self, address: &str, task: u64) -> Result<ExecStream, LinkError> {
        // A member that lost its power does not close the connection, and the program it asked for must end.
        let endpoint = endpoint(address)?
            .http2_keep_alive_interval(KEEP_ALIVE_EVERY)
            .keep_alive_timeout(KEEP_ALIVE_WITHIN)
            .keep_alive_while_idle(true);
        let channel = connect(endpoint, address, &self.credentials.connector).await?;
        let (say, said) = mpsc::channel(QUEUE);
        let hello = wire::TalkHello { agent: Some(self.credentials.hello.clone()), task };
        say.try_send(from(from_inside::Message::Hello(hello))).expect("the channel is new and has room");
        let answer = AgentsClient::new(channel).talk(ReceiverStream::new(said)).await;
        let heard = answer.map_err(|status| LinkError::call("talk to", address, status))?.into_inner();
        Ok(ExecStream { say, heard })
    }

    async fn run(&self, exec_stream: ExecStream, asked: wire::RunInside) {
        let Ok(_place) = self.programs.try_acquire() else {
            return exec_stream.fail("busy", all_taken()).await;
        };
        let key = (ContainerId(asked.container), Epoch(asked.epoch));
        let (containers, copy, program) = (self.containers.clone(), asked.copy.clone(), program(asked));
        let (visit, is_copy) = (self.containers.visit(key), copy.is_some());
        tracing::info!(
            container = name_of(key.0),
            epoch = key.1.0,
            program = program.command.first(),
            "running a program in a container"
        );
        let begun = tokio::task::spawn_blocking(move || match copy {
            Some(copy) => containers.copy_files(key, copy),
            None => containers.run_inside(key, &program),
        })
        .await;
        let begun = match begun {
            Ok(Ok(begun)) => begun,
            Ok(Err(NotRun::Refused(text) | NotRun::Unable(text))) => {
                return exec_stream.fail("not-started", text).await;
            }
            Err(_) => return exec_stream.fail("not-started", "the agent failed; see its log".to_owned()).await,
        };
        let Ends { input, output, errors, terminal } = match Ends::of(begun.streams) {
            Ok(ends) => ends,
            Err(error) => {
                (begun.guest.end)();
                return exec_stream.fail("not-started", format!("open its streams: {error}")).await;
            }
        };
        let ExecStream { say, heard } = exec_stream;
        let _ = say.send(from(from_inside::Message::Begun(wire::Nothing {}))).await;
        // The character that a person types to end the input.
        let farewell = if terminal.is_some() { &[END_OF_TRANSMISSION][..] } else { &[] };
        let mut listening = tokio::spawn(listen(heard, input, terminal, farewell));
        let (over, ends) = watch::channel(false);
        let (output, errors) = (Arc::new(output), errors.map(Arc::new));
        let wrap = |bytes: Vec<u8>| from_inside::Message::Output(bytes.into());
        let told = tokio::spawn(tell(output.clone(), say.clone(), wrap, ends.clone()));
        let complained = errors.clone().map(|errors| {
            tokio::spawn(tell(errors, say.clone(), |bytes| from_inside::Message::Errors(bytes.into()), ends))
        });
        let mut end = begun.guest.code;
        let (code, open_input) = tokio::select! {
            code = &mut end => (Some(code.unwrap_or(KILLED)), None),
            input = &mut listening => (None, input.ok()),
            () = say.closed() => (None, None),
        };
        let Some(code) = code else {
            complained.iter().chain([&told]).for_each(JoinHandle::abort);
            drop(say);
            if is_copy {
                // It sees the end of its input, and removes the file that it has begun.
                listening.abort();
                drop((open_input, listening, output, errors));
                let _ = timeout(FAREWELL, end).await;
                return drop(tokio::task::spawn_blocking(begun.guest.end).await);
            }
            tracing::info!(
                container = name_of(key.0),
                epoch = key.1.0,
                "a program has lost its connection and gets SIGHUP"
            );
            let _ = tokio::task::spawn_blocking(begun.guest.end).await;
            // Its streams stay open meanwhile. It must not die of SIGPIPE, or take half of its input for all of it.
            let ended = async {
                let _ = end.await;
                drop(visit);
            };
            let rest = async { tokio::join!(ended, discard(Some(output)), discard(errors)) };
            let _ = timeout(HANG_UP_GRACE + FAREWELL, rest).await;
            return listening.abort();
        };
        drop((output, errors));
        over.send_replace(true);
        let _ = told.await;
        if let Some(complained) = complained {
            let _ = complained.await;
        }
        let _ = say.send(from(from_inside::Message::Ended(code))).await;
        drop(say);
        // The connection ends with this task. The other side closes it once it has heard the end.
        if timeout(FAREWELL, &mut listening).await.is_err() {
            listening.abort();
        }
    }

    /// Passes data on until either side ends. The system inside does not notice.
    async fn attach(&self, exec_stream: ExecStream, asked: wire::AttachConsole) {
        let Ok(_place) = self.programs.try_acquire() else {
            return exec_stream.fail("busy", all_taken()).await;
        };
        let key = (ContainerId(asked.container), Epoch(asked.epoch));
        let (containers, size) = (self.containers.clone(), asked.terminal.map(size));
        let attached =
            tokio::task::spawn_blocking(move || containers.console(key, size).map_err(|error| crate::chain(&error)))
                .await;
        let attached = attached.unwrap_or_else(|_| Err("the agent failed; see its log".to_owned()));
        let opened = attached.and_then(|Console { master, said }| {
            let failed = |error: io::Error| format!("open its console: {error}");
            let terminal = master.try_clone().map_err(failed)?;
            Ok((watched(master).map_err(failed)?, terminal, watched(said).map_err(failed)?))
        });
        let (input, terminal, output) = match opened {
            Ok(opened) => opened,
            Err(text) => return exec_stream.fail("no-console", text).await,
        };
        let ExecStream { say, heard } = exec_stream;
        let _ = say.send(from(from_inside::Message::Begun(wire::Nothing {}))).await;
        let mut listening = tokio::spawn(listen(heard, input, Some(terminal), &[]));
        let (_lasts, ends) = watch::channel(false);
        let told = tell(Arc::new(output), say.clone(), |bytes| from_inside::Message::Output(bytes.into()), ends);
        tokio::select! {
            () = told => {
                let _ = say.send(from(from_inside::Message::Ended(0))).await;
                drop(say);
                let _ = timeout(FAREWELL, &mut listening).await;
            }
            _ = &mut listening => {}
            () = say.closed() => {}
        }
        listening.abort();
    }

    async fn read(&self, exec_stream: ExecStream, asked: wire::ReadLog) {
        let key = (ContainerId(asked.container), Epoch(asked.follow_epoch));
        let driver = match asked.storage.map(Storage::try_from).transpose() {
            Ok(storage) => storage.map(|storage| self.containers.storages().driver(&storage)),
            Err(error) => return exec_stream.fail("invalid-field", error.to_string()).await,
        };
        let volume = driver.as_ref().map_or_else(|| Storages::peek_at(&asked.storage_path, key.0), |it| it.peek(key.0));
        let Ok(_place) = self.readers.try_acquire() else {
            let text = format!("this node is already sending {READERS_MAX} logs; try again later");
            return exec_stream.fail("busy", text).await;
        };
        let (logs, of, containers) = (self.logs.clone(), volume.clone(), self.containers.clone());
        let opened = tokio::task::spawn_blocking(move || {
            // A missing log is an empty one, but only on a storage that is there.
            driver.map_or(Ok(()), |driver| driver.check()).map_err(|error| io::Error::other(crate::chain(&error)))?;
            let borrowed =
                super::backups::borrow(&containers, asked.loan, false).map_err(|it| io::Error::other(it.text))?;
            logs.read(&of, asked.tail).map(|reader| (borrowed, reader))
        });
        let opened = opened.await;
        let (_borrowed, mut reader) = match opened.unwrap_or_else(|failed| Err(io::Error::other(failed))) {
            Ok(opened) => opened,
            Err(error) => {
                return exec_stream
                    .fail("storage-failed", format!("read the log in {}: {error}", volume.folder().display()))
                    .await;
            }
        };
        let _ = exec_stream.say.send(from(from_inside::Message::Begun(wire::Nothing {}))).await;
        let (say, containers) = (exec_stream.say.clone(), self.containers.clone());
        // Reading a file blocks, perhaps on a slow storage.
        let read = tokio::task::spawn_blocking(move || {
            if asked.since_ms != 0 {
                reader.skip_older(Duration::from_millis(asked.since_ms));
            }
            let lives = || asked.follow_epoch != 0 && containers.lives(key);
            recite(reader, lives, &say)
        });
        match read.await {
            Ok(Ok(())) => exec_stream.end(from_inside::Message::Ended(0)).await,
            Ok(Err(error)) => {
                exec_stream
                    .fail("storage-failed", format!("read the log in {}: {error}", volume.folder().display()))
                    .await
            }
            Err(_) => exec_stream.fail("storage-failed", "the agent failed; see its log".to_owned()).await,
        }
    }
}

fn all_taken() -> String {
    format!("{PROGRAMS_MAX} programs and consoles are open on this node already; try again")
}

fn shorten(logs: &Logs, containers: &Containers) {
    for volume in containers.volumes() {
        if let Err(error) = logs.shorten(&volume) {
            tracing::warn!(area = %volume.folder().display(), %error, "log cannot be shortened");
        }
    }
}

/// Sends the whole log, and continues while the container `lives` and the other side listens.
fn recite(mut log: Reader, lives: impl Fn() -> bool, say: &mpsc::Sender<wire::FromInside>) -> io::Result<()> {
    let mut piece = vec![0; PIECE_BYTES];
    let (mut looks, mut may_go_on) = (0_u32, true);
    loop {
        match log.next(&mut piece)? {
            0 if !may_go_on || say.is_closed() => return Ok(()),
            0 => {
                // Its last output is read after it was seen dead.
                may_go_on = !looks.is_multiple_of(LOOKS_A_LIFE) || lives();
                looks += 1;
                if may_go_on {
                    std::thread::sleep(LOOK);
                }
            }
            length => {
                let output = from_inside::Message::Output(piece[..length].to_vec().into());
                if say.blocking_send(from(output)).is_err() {
                    return Ok(());
                }
            }
        }
    }
}

impl ExecStream {
    async fn fail(self, reason: &str, text: String) {
        self.end(from_inside::Message::Failed(wire::TaskFailed {
            field: String::new(),
            reason: reason.to_owned(),
            text: proto::excerpt(text),
        }))
        .await;
    }

    /// Sends the last message and waits until it has arrived.
    async fn end(mut self, last: from_inside::Message) {
        let _ = self.say.send(from(last)).await;
        drop(self.say);
        let _ = timeout(FAREWELL, async { while let Ok(Some(_)) = self.heard.message().await {} }).await;
    }
}

fn from(message: from_inside::Message) -> wire::FromInside {
    wire::FromInside { message: Some(message) }
}

fn program(asked: wire::RunInside) -> Program {
    let wire::RunInside { container: _, epoch: _, command, environment, working_dir, user, terminal, copy: _ } = asked;
    Program {
        command,
        env: environment.into_iter().collect(),
        working_dir: Some(working_dir).filter(|folder| !folder.is_empty()),
        user: user.map(|it| match it.by_name.is_empty() {
            true => User::Number(it.user, it.group),
            false => User::Name(it.by_name),
        }),
        terminal: terminal.map(size),
        is_session: true,
    }
}

/// The member has checked the limits.
fn size(size: wire::WindowSize) -> Size {
    let bounded = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
    Size { rows: bounded(size.rows), columns: bounded(size.columns) }
}

/// A program's streams, for use in tasks.
struct Ends {
    input: AsyncFd<OwnedFd>,
    output: AsyncFd<OwnedFd>,
    errors: Option<AsyncFd<OwnedFd>>,
    /// Kept for changes of the window size.
    terminal: Option<OwnedFd>,
}

impl Ends {
    fn of(streams: Streams) -> io::Result<Ends> {
        match streams {
            Streams::Pipes { input, output, errors } => Ok(Ends {
                input: watched(input)?,
                output: watched(output)?,
                errors: Some(watched(errors)?),
                terminal: None,
            }),
            Streams::Terminal(master) => Ok(Ends {
                input: watched(master.try_clone()?)?,
                terminal: Some(master.try_clone()?),
                output: watched(master)?,
                errors: None,
            }),
        }
    }
}

fn watched(stream: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: it is open, and stays its owner's alone until both are dropped together.
    Ok(unsafe { AsyncFd::register(stream) }?)
}

/// Passes on a program's output to its end. Reading a terminal ends with an error.
async fn tell(
    stream: Arc<AsyncFd<OwnedFd>>,
    say: mpsc::Sender<wire::FromInside>,
    wrap: fn(Vec<u8>) -> from_inside::Message,
    mut over: watch::Receiver<bool>,
) {
    let (mut piece, mut rest) = (vec![0; PIECE_BYTES], PIPE_BYTES);
    loop {
        let read = read(&stream, &mut piece);
        let is_over = *over.borrow_and_update();
        let length = if is_over {
            timeout(SILENCE, read).await.unwrap_or(Ok(0))
        } else {
            tokio::select! {
                read = read => read,
                changed = over.changed() => match changed {
                    Ok(()) => continue,
                    // Nobody waits for the end any more.
                    Err(_) => return,
                },
            }
        };
        match length {
            Ok(0) | Err(_) => return,
            Ok(length) => {
                if is_over {
                    rest = rest.saturating_sub(length);
                }
                if say.send(from(wrap(piece[..length].to_vec()))).await.is_err() || rest == 0 {
                    return;
                }
            }
        }
    }
}

/// Reads output that nobody wants any more to its end.
async fn discard(stream: Option<Arc<AsyncFd<OwnedFd>>>) {
    let Some(stream) = stream else { return };
    let mut piece = vec![0; PIECE_BYTES];
    while let Ok(1..) = read(&stream, &mut piece).await {
        // A program that writes without end must not keep this agent busy.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn read(stream: &AsyncFd<OwnedFd>, piece: &mut [u8]) -> io::Result<usize> {
    loop {
        let mut ready = stream.readable().await?;
        // If there is nothing to read after all, `ready` is cleared and the task waits again.
        if let Ok(read) = ready.try_io(|stream| Ok(rustix::io::read(stream.as_fd(), &mut *piece)?)) {
            return read;
        }
    }
}

/// Passes input on to the program until there is no more. A program that does not read its input does not end this.
/// `farewell` is written when the input ends. Returns the input if the connection ended first.
async fn listen(
    mut heard: Streaming<wire::ToInside>,
    input: AsyncFd<OwnedFd>,
    terminal: Option<OwnedFd>,
    farewell: &'static [u8],
) -> Option<AsyncFd<OwnedFd>> {
    let mut input = Some(input);
    while let Ok(Some(told)) = heard.message().await {
        match told.message {
            Some(to_inside::Message::Input(bytes)) => {
                if let Some(open) = &input
                    && write_all(open, &bytes).await.is_err()
                {
                    input = None;
                }
            }
            Some(to_inside::Message::InputEnded(_)) => {
                if let Some(open) = &input {
                    let _ = write_all(open, farewell).await;
                }
                input = None;
            }
            Some(to_inside::Message::Resized(to)) => {
                if let Some(terminal) = &terminal {
                    let _ = size(to).apply(terminal);
                }
            }
            None => {}
        }
    }
    input
}

const END_OF_TRANSMISSION: u8 = 4;

async fn write_all(stream: &AsyncFd<OwnedFd>, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let mut ready = stream.writable().await?;
        match ready.try_io(|stream| Ok(rustix::io::write(stream.as_fd(), bytes)?)) {
            Ok(Ok(written)) => bytes = &bytes[written..],
            Ok(Err(error)) if error.raw_os_error() == Some(Errno::INTR.raw_os_error()) => {}
            Ok(Err(error)) => return Err(error),
            Err(_) => {}
        }
    }
    Ok(())
}
