//! A client outside of the cluster. It asks a web server in a container again and again, from the network that the
//! machines are plugged into, and records which life of the container answered when.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::net::{AddressFamily, SocketType};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{Lab, now_ns};

/// Pause between two requests, and the time limit of each. A gap is measured this precisely.
const EVERY: Duration = Duration::from_millis(20);
const PATIENCE: Duration = Duration::from_millis(200);

/// The answer of a recorder: the life of the container that sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub at_ns: u64,
    pub epoch: u64,
    pub node: String,
}

pub struct Client {
    enough: Sender<()>,
    asks: JoinHandle<Vec<Answer>>,
}

impl Client {
    /// Asks at `address` until `stop` is called.
    pub fn start(lab: &Lab, address: impl Into<SocketAddr>) -> Client {
        let address = address.into();
        let network = File::open(format!("/proc/{}/ns/net", lab.switch)).expect("the bridges' namespace");
        let (enough, told) = channel();
        let asks = std::thread::spawn(move || {
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network)).expect("this thread moves");
            let mut answers = Vec::new();
            while told.recv_timeout(EVERY) == Err(RecvTimeoutError::Timeout) {
                answers.extend(ask(address));
            }
            answers
        });
        Client { enough, asks }
    }

    /// Returns all answers, oldest first.
    pub fn stop(self) -> Vec<Answer> {
        drop(self.enough);
        self.asks.join().expect("the client does not panic")
    }
}

fn ask(address: SocketAddr) -> Option<Answer> {
    let mut stream = TcpStream::connect_timeout(&address, PATIENCE).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n").ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    let (_, body) = text.split_once("\r\n\r\n")?;
    let (epoch, node) = body.trim().split_once(' ')?;
    Some(Answer { at_ns: now_ns(), epoch: epoch.parse().ok()?, node: node.to_owned() })
}

/// Runs `action` on a thread in the network namespace that the machines are plugged into.
pub fn outside<T: Send + 'static>(lab: &Lab, action: impl FnOnce() -> T + Send + 'static) -> T {
    let network = File::open(format!("/proc/{}/ns/net", lab.switch)).expect("the bridges' namespace");
    let done = std::thread::spawn(move || {
        move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network)).expect("this thread moves");
        action()
    });
    done.join().expect("it does not panic")
}

/// Asks once and returns whether there was an answer.
pub fn answers(lab: &Lab, address: impl Into<SocketAddr>) -> bool {
    let address = address.into();
    outside(lab, move || ask(address).is_some())
}

/// Connects to port 80 of `to` from an address outside, and sends nothing.
pub fn connect(lab: &Lab, from: IpAddr, to: IpAddr) -> OwnedFd {
    outside(lab, move || {
        let family = if to.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let socket = rustix::net::socket(family, SocketType::STREAM, None).expect("a socket");
        rustix::net::bind(&socket, &SocketAddr::new(from, 0)).expect("an address of the outside");
        rustix::net::connect(&socket, &SocketAddr::new(to, 80)).expect("somebody listens");
        socket
    })
}

/// Returns the longest time between two answers.
pub fn longest_gap(answers: &[Answer]) -> Duration {
    let gaps = answers.windows(2).map(|two| two[1].at_ns - two[0].at_ns);
    Duration::from_nanos(gaps.max().unwrap_or_default())
}
