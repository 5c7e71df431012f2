//! Balanced services in the lab: members that run the recorder's echo server, and clients outside of the cluster.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto};
use serde_json::Value;

use super::Lab;
use super::outside::outside;
use crate::processes::until_so;

/// The port of the echo server, for TCP and UDP.
pub const PORT: u16 = 7;
/// Time for an answer on an open connection: several retransmissions on a busy machine.
const PATIENCE: Duration = Duration::from_secs(20);
/// Pause between two short connections, and the time limit of each. A gap is measured this precisely.
const EVERY: Duration = Duration::from_millis(10);
const SHORT_WITHIN: Duration = Duration::from_millis(50);
/// TCP repeats a lost first packet after a second. A connection within this time has lost none.
const BEFORE_RETRANSMISSION: Duration = Duration::from_millis(900);

impl Lab {
    /// Runs `quoratectl` with the words of `line`.
    #[track_caller]
    pub fn line(&self, line: &str) -> Value {
        self.ctl(&line.split_whitespace().collect::<Vec<_>>())
    }

    /// Runs an echo server on `node`. `more` are further options of `container run`.
    #[track_caller]
    pub fn run_echo(&self, name: &str, node: &str, more: &str) {
        let line = format!("--env WITNESS_ECHO_PORT={PORT} --env WITNESS_EVERY_MS=200 {more}");
        self.run_web(name, node, &line.split(' ').collect::<Vec<_>>());
    }

    #[track_caller]
    pub fn service(&self, name: &str) -> Value {
        self.line(&format!("service show {name}"))["service"].take()
    }

    /// Waits until the service has settled with exactly these members getting new connections.
    #[track_caller]
    pub fn await_serving(&self, name: &str, members: &[&str]) {
        until_so(&format!("{members:?} serve {name}"), || {
            let Ok(reply) = self.try_ctl(&["service", "show", name]) else { return false };
            let service = &reply["service"];
            let gets = |it: &&Value| it["buckets"].as_u64().is_some_and(|buckets| buckets > 0) || it["first"] == true;
            let serving = service["members"].as_array().into_iter().flatten().filter(gets);
            let mut addresses = service["directors"].as_array().into_iter().flatten();
            serving.map(|it| it["container"].as_str().unwrap_or_default()).eq(members.iter().copied())
                && service["settled"] == true
                && addresses.all(|it| it["receiving"] == true)
        });
    }

    /// Returns the node that receives the first address of the service.
    #[track_caller]
    pub fn director(&self, name: &str) -> String {
        self.service(name)["directors"][0]["node"].as_str().expect("it has a node").to_owned()
    }
}

/// An open connection to an echo server.
pub struct Connection {
    stream: BufReader<TcpStream>,
    /// The container that answered first, and the address that it saw.
    pub member: String,
    pub client: IpAddr,
}

impl Connection {
    /// Connects from the network of this thread.
    pub fn here(to: SocketAddr, within: Duration) -> io::Result<Connection> {
        let stream = TcpStream::connect_timeout(&to, within)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut connection = Connection { stream: BufReader::new(stream), member: String::new(), client: to.ip() };
        let answer = connection.ask(b"\n")?;
        let (member, client) = answer.split_once(' ').ok_or(io::ErrorKind::InvalidData)?;
        (connection.member, connection.client) = (member.to_owned(), client.trim().parse().map_err(io::Error::other)?);
        Ok(connection)
    }

    /// Sends a line and returns the answer.
    pub fn ask(&mut self, line: &[u8]) -> io::Result<String> {
        self.stream.get_mut().write_all(line)?;
        let mut answer = String::new();
        match self.stream.read_line(&mut answer)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(answer),
        }
    }

    pub fn is_alive(&mut self) -> bool {
        self.ask(b"\n").is_ok()
    }

    /// Sends what a router on the way would if an answer on this connection were too big for it.
    pub fn say_too_big(&self, lab: &Lab) {
        let stream = self.stream.get_ref();
        let (client, server) = (stream.local_addr().expect("connected"), stream.peer_addr().expect("connected"));
        let ports = [&server.port().to_be_bytes()[..], &client.port().to_be_bytes(), &[0; 16]].concat();
        let (family, protocol, message) = match (server.ip(), client.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                let head = [3, 4, 0, 0, 0, 0, 5, 120, 0x45, 0, 0, 40, 0, 0, 0, 0, 64, 6, 0, 0];
                let mut message = [&head[..], &from.octets(), &to.octets(), &ports].concat();
                let sum: u32 = message.chunks(2).map(|two| u32::from(u16::from_be_bytes([two[0], two[1]]))).sum();
                message[2..4].copy_from_slice(&(!(sum % 0xffff) as u16).to_be_bytes());
                (AddressFamily::INET, ipproto::ICMP, message)
            }
            // The kernel adds the checksum.
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                let head = [2, 0, 0, 0, 0, 0, 5, 120, 0x60, 0, 0, 0, 0, 20, 6, 64];
                (AddressFamily::INET6, ipproto::ICMPV6, [&head[..], &from.octets(), &to.octets(), &ports].concat())
            }
            _ => unreachable!("both ends are of one family"),
        };
        let send = move || {
            let socket = rustix::net::socket(family, SocketType::RAW, Some(protocol))?;
            rustix::net::sendto(&socket, &message, SendFlags::empty(), &SocketAddr::new(server.ip(), 0))
        };
        outside(lab, send).expect("root may send it");
    }

    pub fn own_address(&self) -> IpAddr {
        self.stream.get_ref().local_addr().expect("it is connected").ip()
    }
}

/// Connects from outside.
pub fn try_connect(lab: &Lab, to: SocketAddr) -> io::Result<Connection> {
    outside(lab, move || Connection::here(to, PATIENCE))
}

/// Opens `count` connections from outside.
#[track_caller]
pub fn connect(lab: &Lab, to: IpAddr, count: usize) -> Vec<Connection> {
    let all = move || (0..count).map(|_| Connection::here((to, PORT).into(), PATIENCE)).collect::<io::Result<_>>();
    outside(lab, all).unwrap_or_else(|error| panic!("connect to {to}: {error}"))
}

/// Sends a datagram of `bytes` from outside, and returns the member that answers from the address `to`.
#[track_caller]
pub fn datagram(lab: &Lab, to: IpAddr, bytes: usize) -> String {
    let asked = outside(lab, move || {
        let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect((to, PORT))?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.send(&vec![0; bytes])?;
        let mut answer = [0; 100];
        let length = socket.recv(&mut answer)?;
        io::Result::Ok(String::from_utf8_lossy(&answer[..length]).split(' ').next().unwrap_or_default().to_owned())
    });
    asked.unwrap_or_else(|error| panic!("a datagram of {bytes} bytes to {to} was lost: {error}"))
}

/// A client that opens one short connection after another.
pub struct Prober {
    enough: Sender<()>,
    attempts: JoinHandle<Vec<Attempt>>,
}

/// One attempt to connect.
pub struct Attempt {
    pub ended: Instant,
    pub outcome: Result<String, io::ErrorKind>,
}

impl Prober {
    /// Gives each connection up early, to measure gaps.
    pub fn start(lab: &Lab, to: IpAddr) -> Prober {
        Prober::with_limit(lab, to, SHORT_WITHIN)
    }

    /// Waits for each connection, so that only a lost one fails.
    pub fn start_patient(lab: &Lab, to: IpAddr) -> Prober {
        Prober::with_limit(lab, to, BEFORE_RETRANSMISSION)
    }

    fn with_limit(lab: &Lab, to: IpAddr, limit: Duration) -> Prober {
        let (enough, told) = channel();
        let attempt = move || {
            let mut attempts = Vec::new();
            while told.recv_timeout(EVERY) == Err(RecvTimeoutError::Timeout) {
                let outcome = Connection::here((to, PORT).into(), limit).map(|it| it.member).map_err(|it| it.kind());
                attempts.push(Attempt { ended: Instant::now(), outcome });
            }
            attempts
        };
        // A thread is born in the network of its parent.
        Prober { enough, attempts: outside(lab, move || std::thread::spawn(attempt)) }
    }

    pub fn stop(self) -> Vec<Attempt> {
        drop(self.enough);
        self.attempts.join().expect("the client does not panic")
    }
}

/// Returns the longest time without an answered connection, from the first attempt to the last.
pub fn longest_silence(attempts: &[Attempt]) -> Duration {
    let answered = attempts.iter().filter(|attempt| attempt.outcome.is_ok());
    let moments: Vec<Instant> =
        attempts.first().into_iter().chain(answered).chain(attempts.last()).map(|it| it.ended).collect();
    moments.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(Duration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_counts_at_the_start_in_the_middle_and_at_the_end() {
        let start = Instant::now();
        for (answers, seconds) in [("++++", 1), ("---++", 3), ("+--++", 3), ("++---", 3), ("-----", 4)] {
            let attempt = |(second, answer)| Attempt {
                ended: start + Duration::from_secs(second),
                outcome: if answer == '+' { Ok(String::new()) } else { Err(io::ErrorKind::TimedOut) },
            };
            let attempts: Vec<Attempt> = (0..).zip(answers.chars()).map(attempt).collect();
            assert_eq!(longest_silence(&attempts), Duration::from_secs(seconds), "{answers}");
        }
    }
}
