//! Runs health probes: connections, requests and pings in the container's network, and programs inside the container.
//! In: one probe with its timeout. Out: `Input::Probed`, at the latest when the time is up; nothing of the probe is
//! left then. The number of programs at the same time is limited, so that hanging ones leave threads for starts and
//! stops. Waiting for a turn does not count against the container.
//! Absent: what follows from an answer. The core counts them.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cluster::{PacedProbe, ProbeKind, Span};
use decide::Input;
use proto::program_output::Failure;
use rustix::net::{AddressFamily, Protocol, SocketFlags, SocketType, ipproto, socket_with};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::{Containers, NotRun};
use crate::host::clock;
use crate::host::exec::{Inside, Program, Streams};
use crate::host::names::name_of;
use crate::work::Key;

/// Time from the beginning of a stall until two looks at the device have shown it.
const STALL_SHOWS_WITHIN: Duration = Duration::from_millis(2_200);
/// Time for which a probe is repeated during a stall. The core waits longer for its answer.
const REPEATED_FOR: Duration = Duration::from_secs(10);
/// Maximum number of probe programs at the same time. Each needs a thread while it begins and while it is killed.
const PROGRAMS: usize = 16;
/// Characters of a failed program's last line that are reported.
const WORDS: usize = 200;
/// Bytes read of an HTTP answer. A status line is shorter.
const STATUS_BYTES: usize = 512;

/// Time that a probe may wait for its turn, and that a killed program may take to die. The core asks again after
/// that.
const PATIENCE: Duration = Duration::from_secs(10);
/// Time to read the rest of a program's output. A process that the program left behind may keep it open for ever.
const LAST_WORDS: Duration = Duration::from_millis(100);

/// Clones share the limit on programs.
#[derive(Clone)]
pub struct Prober {
    containers: Arc<Containers>,
    inputs: mpsc::UnboundedSender<Input>,
    runtime: Handle,
    programs: Arc<Semaphore>,
    /// Programs that have not ended, killed ones included. No program runs twice at the same time.
    under_way: Arc<Mutex<BTreeSet<ProbeKey>>>,
}

/// One program of one container.
type ProbeKey = (Key, Arc<[Box<str>]>);

/// Result of a program that ended in time.
struct Answer {
    code: i32,
    /// Last line of its output, and of its errors.
    said: String,
    complained: String,
}

/// Reason why a probe failed.
enum Fault {
    /// The container's fault. It counts.
    Its(String),
    /// The node's fault: the probe could not be made, which says nothing about the container.
    Ours(String),
    /// The system has neither booted nor failed to.
    StillBooting,
}

impl Prober {
    pub fn new(containers: Arc<Containers>, inputs: mpsc::UnboundedSender<Input>, runtime: Handle) -> Prober {
        let programs = Arc::new(Semaphore::new(PROGRAMS));
        Prober { containers, inputs, runtime, programs, under_way: Arc::default() }
    }

    pub fn ask(&self, key: Key, ask: u64, probe: PacedProbe) {
        self.ask_until(key, ask, probe, std::time::Instant::now() + REPEATED_FOR);
    }

    /// Whether a volume of the container has stalled during a probe that has just failed, or right before it.
    async fn has_stalled(&self, key: Key, began: std::time::Instant, within: Duration) -> bool {
        let since = began.checked_sub(STALL_SHOWS_WITHIN).unwrap_or(began);
        let look = || self.containers.storages().has_stalled(&crate::host::starters::leaf(key.0, key.1), since);
        if look() == Some(false) && began.elapsed() >= within.min(STALL_SHOWS_WITHIN / 2) {
            tokio::time::sleep(STALL_SHOWS_WITHIN.saturating_sub(began.elapsed())).await;
        }
        look() == Some(true)
    }

    /// Repeats the probe while it fails during a stall. After `until`, the core hears nothing and asks again.
    fn ask_until(&self, key: Key, ask: u64, probe: PacedProbe, until: std::time::Instant) {
        let prober = self.clone();
        self.runtime.spawn(async move {
            let (within, began) = (clock::duration(probe.timeout), std::time::Instant::now());
            let outcome = match &probe.what {
                ProbeKind::Exec { command } => prober.run(key, command, within).await.and_then(Answer::well),
                ProbeKind::Boot => prober.boots(key, within).await,
                ProbeKind::Tcp { port } => {
                    let asked = |socket, at| connect(socket, SocketAddr::new(at, *port));
                    prober.speak(key, within, stream, asked).await.map(drop)
                }
                ProbeKind::Http { port, path } => {
                    let asked = |socket, at| request(socket, SocketAddr::new(at, *port), path);
                    prober.speak(key, within, stream, asked).await
                }
                ProbeKind::Ping => prober.speak(key, within, echoes, echo).await,
            };
            if matches!(outcome, Err(Fault::Its(_))) && prober.has_stalled(key, began, within).await {
                tokio::time::sleep(STALL_SHOWS_WITHIN / 2).await;
                if std::time::Instant::now() < until {
                    prober.ask_until(key, ask, probe, until);
                }
                return;
            }
            let (container, epoch) = key;
            let fault = match outcome {
                Ok(()) => None,
                // A container that a backup has paused answers no probe. The core hears nothing and asks again.
                Err(_) if prober.containers.was_paused(key, began) => return,
                Err(Fault::Its(fault)) => Some(fault.into()),
                Err(Fault::StillBooting) => {
                    return drop(prober.inputs.send(Input::StillBooting { container, epoch, ask }));
                }
                // The core hears nothing and asks again.
                Err(Fault::Ours(why)) => {
                    return tracing::warn!(container = name_of(container), probe = %probe.what, why, "cannot run a health check");
                }
            };
            // The core is gone only when the agent ends.
            let _ = prober.inputs.send(Input::Probed { container, epoch, ask, fault });
        });
    }

    /// Asks through a socket that `open` makes in the container's network namespace, at the container's address
    /// there.
    async fn speak<T, Asked: Future<Output = Result<T, String>>>(
        &self,
        key: Key,
        within: Duration,
        open: fn(IpAddr) -> io::Result<OwnedFd>,
        ask: impl FnOnce(OwnedFd, IpAddr) -> Asked,
    ) -> Result<T, Fault> {
        let containers = self.containers.clone();
        let opened =
            tokio::task::spawn_blocking(move || containers.socket_to(key, open).map_err(|error| crate::chain(&error)))
                .await;
        let opened = opened.unwrap_or_else(|_| Err("the agent failed; see its log".to_owned()));
        let (socket, at) = opened.map_err(Fault::Ours)?;
        bounded(within, ask(socket, at)).await
    }

    /// Asks systemd inside whether it has booted, until it has once. Later failures are a matter of single services,
    /// and an operator may switch to rescue mode. Only an answer counts: a system that is too busy to answer is still
    /// booting.
    async fn boots(&self, key: Key, within: Duration) -> Result<(), Fault> {
        let containers = self.containers.clone();
        let asked =
            tokio::task::spawn_blocking(move || containers.booting(key).map_err(|error| crate::chain(&error))).await;
        let booting = asked.unwrap_or_else(|_| Err("the agent failed; see its log".to_owned()));
        let Some(mark) = booting.map_err(Fault::Ours)? else { return Ok(()) };
        let command = ["systemctl".into(), "is-system-running".into()].into();
        let answer = self.run(key, &command, within).await.map_err(|_| Fault::StillBooting)?;
        if !has_booted(&answer)? {
            return Err(Fault::StillBooting);
        }
        // If the file stays, the system is asked again.
        let _ = std::fs::remove_file(mark);
        Ok(())
    }

    /// Runs `command` in the container and kills it if it does not end in time.
    async fn run(&self, key: Key, command: &Arc<[Box<str>]>, within: Duration) -> Result<Answer, Fault> {
        let Ok(Ok(place)) = timeout(PATIENCE, self.programs.clone().acquire_owned()).await else {
            return Err(Fault::Ours(format!("{PROGRAMS} health check programs are running already")));
        };
        let probe = (key, command.clone());
        if !self.under_way().insert(probe.clone()) {
            return Err(Fault::Its("the previous health check was killed and has not exited".to_owned()));
        }
        let program = Program { command: command.iter().map(ToString::to_string).collect(), ..Program::default() };
        let containers = self.containers.clone();
        let begun = tokio::task::spawn_blocking(move || containers.run_inside(key, &program)).await;
        let Inside { streams: Streams::Pipes { input, output, errors }, guest } = (match begun {
            Ok(Ok(begun)) => begun,
            failed => {
                self.under_way().remove(&probe);
                return Err(match failed {
                    Ok(Err(NotRun::Refused(why))) => Fault::Its(why),
                    Ok(Err(NotRun::Unable(why))) => Fault::Ours(why),
                    _ => Fault::Ours("the agent failed; see its log".to_owned()),
                });
            }
        }) else {
            unreachable!("nobody asked for a terminal")
        };
        drop(input);
        let said = tokio::spawn(stderr_tail(output));
        let complained = tokio::spawn(stderr_tail(errors));
        let mut code = guest.code;
        let mut ended = timeout(within, &mut code).await;
        let in_time = ended.is_ok();
        if !in_time {
            // The program is killed and gone before the probe is reported as too slow.
            let end = tokio::task::spawn_blocking(guest.end);
            ended = timeout(PATIENCE, async {
                let _ = end.await;
                (&mut code).await
            })
            .await;
        }
        let words = async |mut reading: tokio::task::JoinHandle<String>| {
            let heard = timeout(LAST_WORDS, &mut reading).await;
            reading.abort();
            heard.ok().and_then(Result::ok).unwrap_or_default()
        };
        let (said, complained) = (words(said).await, words(complained).await);
        if ended.is_ok() {
            self.under_way().remove(&probe);
        } else {
            // One that waits for its storage ends when that is back.
            let prober = self.clone();
            tokio::spawn(async move {
                let _ = code.await;
                prober.under_way().remove(&probe)
            });
        }
        drop(place);
        match ended {
            Ok(Ok(code)) if in_time => Ok(Answer { code, said, complained }),
            Ok(Err(_)) if in_time => Err(Fault::Its("it ended with the whole container".to_owned())),
            _ => Err(Fault::Its(Failure::NoEndWithin(within).quoting(&words_of(said, complained)))),
        }
    }

    fn under_way(&self) -> MutexGuard<'_, BTreeSet<ProbeKey>> {
        self.under_way.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Answer {
    /// Exit code 0 means healthy.
    fn well(self) -> Result<(), Fault> {
        match self.code {
            0 => Ok(()),
            code => Err(Fault::Its(Failure::ExitCode(code).quoting(&words_of(self.said, self.complained)))),
        }
    }
}

/// Reads the answer of `systemctl is-system-running`. True if systemd need not be asked again.
fn has_booted(answer: &Answer) -> Result<bool, Fault> {
    match answer.said.trim() {
        "maintenance" => Err(Fault::Its("its systemd came up in rescue or emergency mode".to_owned())),
        said => Ok(answer.code == 0 || said == "degraded"),
    }
}

fn words_of(said: String, complained: String) -> String {
    if complained.is_empty() { said } else { complained }
}

async fn bounded<T>(within: Duration, probe: impl Future<Output = Result<T, String>>) -> Result<T, Fault> {
    let answer = timeout(within, probe).await;
    let limit = Span::millis(within.as_millis() as u64);
    answer.unwrap_or_else(|_| Err(format!("no answer within {limit}"))).map_err(Fault::Its)
}

fn stream(at: IpAddr) -> io::Result<OwnedFd> {
    socket(at, SocketType::STREAM, None)
}

/// The kernel gives some users datagram sockets for ping, and raw sockets to root.
fn echoes(at: IpAddr) -> io::Result<OwnedFd> {
    let protocol = Some(if at.is_ipv4() { ipproto::ICMP } else { ipproto::ICMPV6 });
    socket(at, SocketType::DGRAM, protocol).or_else(|_| socket(at, SocketType::RAW, protocol))
}

fn socket(at: IpAddr, kind: SocketType, protocol: Option<Protocol>) -> io::Result<OwnedFd> {
    let family = if at.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    Ok(socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, protocol)?)
}

async fn connect(socket: OwnedFd, at: SocketAddr) -> Result<TcpStream, String> {
    let socket = TcpSocket::from_std_stream(socket.into());
    socket.connect(at).await.map_err(|error| format!("connect: {error}"))
}

async fn request(socket: OwnedFd, at: SocketAddr, path: &str) -> Result<(), String> {
    let mut stream = connect(socket, at).await?;
    let asked = format!("GET {path} HTTP/1.1\r\nHost: {at}\r\nUser-Agent: quorate\r\nConnection: close\r\n\r\n");
    stream.write_all(asked.as_bytes()).await.map_err(|error| format!("send: {error}"))?;
    let mut answer = Vec::new();
    let failed = |error| format!("receive: {error}");
    while !answer.contains(&b'\n') && answer.len() < STATUS_BYTES {
        if stream.read_buf(&mut answer).await.map_err(failed)? == 0 {
            break;
        }
    }
    match status(&answer) {
        Some(200..=399) => Ok(()),
        Some(status) => Err(format!("status {status}")),
        None => Err("the answer is not HTTP".to_owned()),
    }
}

/// Reads the status from a line such as `HTTP/1.1 200 OK`.
fn status(answer: &[u8]) -> Option<u16> {
    let line = std::str::from_utf8(answer.split(|byte| *byte == b'\r' || *byte == b'\n').next()?).ok()?;
    line.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()
}

/// Sends a ping and waits for the answer. A raw socket receives the answers of all pings; ours is recognised by its
/// content.
async fn echo(socket: OwnedFd, at: IpAddr) -> Result<(), String> {
    let failed = |operation: &'static str| move |error: io::Error| format!("{operation} an echo request: {error}");
    let (request, answer) = if at.is_ipv4() { (8, 0) } else { (128, 129) };
    let socket = UdpSocket::from_std(socket.into()).map_err(failed("prepare"))?;
    socket.connect((at, 0)).await.map_err(failed("address"))?;
    let token = uuid::Uuid::new_v4().into_bytes();
    let mut packet = vec![request, 0, 0, 0, 0, 0, 0, 1];
    packet.extend(token);
    let sum = checksum(&packet);
    packet[2..4].copy_from_slice(&sum.to_be_bytes());
    socket.send(&packet).await.map_err(failed("send"))?;
    let mut heard = [0; 256];
    loop {
        let length = socket.recv(&mut heard).await.map_err(failed("receive the answer to"))?;
        // Raw sockets of IPv4 return the packet's header, too.
        let header = if length > 40 && heard[0] >> 4 == 4 { usize::from(heard[0] & 0xf) * 4 } else { 0 };
        let message = heard.get(header..length).unwrap_or_default();
        if message.first() == Some(&answer) && message.ends_with(&token) {
            return Ok(());
        }
    }
}

/// The ones' complement sum of RFC 1071.
fn checksum(packet: &[u8]) -> u16 {
    let words = packet.chunks(2).map(|pair| u32::from(pair[0]) << 8 | pair.get(1).map_or(0, |low| u32::from(*low)));
    let sum: u32 = words.sum();
    let sum = (sum & 0xffff) + (sum >> 16);
    !((sum & 0xffff) + (sum >> 16)) as u16
}

/// Returns the last line that is not empty.
async fn stderr_tail(from: std::os::fd::OwnedFd) -> String {
    let Ok(mut pipe) = pipe::Receiver::from_owned_fd(from) else { return String::new() };
    let mut tail: Vec<u8> = Vec::new();
    // The output is read to its end. A program whose output nobody reads would be killed for writing.
    while let Ok(1..) = pipe.read_buf(&mut tail).await {
        let spare = tail.len().saturating_sub(4 * WORDS);
        tail.drain(..spare);
    }
    let text = String::from_utf8_lossy(&tail);
    crate::host::command::last_line(&text).unwrap_or_default().chars().take(WORDS).collect()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn only_a_status_line_has_a_status() {
        assert_eq!(status(b"HTTP/1.1 204 No Content\r\nA: b"), Some(204));
        assert_eq!(status(b"HTTP/1.0 500"), Some(500));
        for no in [&b""[..], b"\r\n", b"HTTP/1.1", b"SSH-2.0-OpenSSH", b"\xff\xfe"] {
            assert_eq!(status(no), None);
        }
    }

    #[test]
    fn a_system_has_booted_when_it_says_so_and_has_failed_in_emergency_mode_only() {
        let says = |code, said: &str| has_booted(&Answer { code, said: said.to_owned(), complained: String::new() });
        for (code, said, booted) in
            [(0, "running", true), (0, "", true), (1, "degraded", true), (1, "starting", false), (1, "", false)]
        {
            assert_eq!(says(code, said).ok(), Some(booted), "{said}");
        }
        assert!(matches!(says(1, "maintenance"), Err(Fault::Its(_))));
    }

    #[test]
    fn checksums_are_those_of_the_rfc() {
        assert_eq!(checksum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]), !0xddf2);
        assert_eq!(checksum(&[8, 0, 0, 0, 1]), !0x0900);
    }

    #[tokio::test]
    async fn a_server_is_asked_and_one_that_is_silent_costs_its_time_only() {
        let server = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let at = server.local_addr().expect("bound");
        let socket = || stream(at.ip()).expect("a socket");
        for (answer, well) in
            [("HTTP/1.1 200 OK\r\n\r\n", true), ("HTTP/1.1 503 Busy\r\n\r\n", false), ("hello\n", false)]
        {
            let (asked, ()) = tokio::join!(request(socket(), at, "/healthz"), async {
                let (mut stream, _) = server.accept().await.expect("a request");
                let mut asked = [0; 64];
                let read = stream.read(&mut asked).await.expect("its first bytes");
                assert!(asked[..read].starts_with(b"GET /healthz HTTP/1.1\r\n"));
                stream.write_all(answer.as_bytes()).await.expect("answered");
            });
            assert_eq!(asked.is_ok(), well, "{answer}");
        }
        let silent = bounded(Duration::from_millis(20), request(socket(), at, "/")).await;
        assert!(matches!(silent, Err(Fault::Its(fault)) if fault == "no answer within 20 ms"));
    }
}
