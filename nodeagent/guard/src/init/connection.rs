//! The connections of agents to the init of a namespace: accepts them, reads requests and writes replies, without waiting.

use std::io::{self, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};

use super::Init;
use crate::wire::{self, Message, Reply, Request};

pub(super) struct Connection {
    pub(super) stream: UnixStream,
    pub(super) input: Vec<u8>,
    pub(super) output: Vec<u8>,
    /// The incarnation for which it starts things.
    pub(super) incarnation: u64,
    pub(super) watching: bool,
    pub(super) settling: bool,
    pub(super) closed: bool,
}

impl Connection {
    /// Sends as much output as the agent takes without waiting.
    pub(super) fn flush(&mut self) {
        while !self.output.is_empty() {
            match self.stream.write(&self.output) {
                Ok(length) => drop(self.output.drain(..length)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => {
                    self.closed = true;
                    break;
                }
            }
        }
    }
}

impl Init<'_> {
    pub(super) fn accept(&mut self) {
        while let Some(Ok((stream, _))) = self.listener.as_ref().map(UnixListener::accept) {
            if stream.set_nonblocking(true).is_ok() {
                let token = self.number();
                let connection = Connection {
                    stream,
                    input: Vec::new(),
                    output: Vec::new(),
                    incarnation: self.present_incarnation(),
                    watching: false,
                    settling: false,
                    closed: false,
                };
                self.connections.insert(token, connection);
            }
        }
    }

    pub(super) fn read(&mut self, token: u64) {
        let Some(connection) = self.connections.get_mut(&token) else { return };
        let mut bytes = [0u8; 4096];
        loop {
            match connection.stream.read(&mut bytes) {
                Ok(0) => connection.closed = true,
                Ok(length) => {
                    connection.input.extend_from_slice(&bytes[..length]);
                    if connection.input.len() <= wire::FRAME_BYTES_MAX + 4 {
                        continue;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => connection.closed = true,
            }
            break;
        }
        loop {
            let Some(connection) = self.connections.get_mut(&token) else { return };
            match wire::take_frame(&mut connection.input).map(|frame| frame.map(|frame| Request::parse(&frame))) {
                Ok(None) => return,
                Ok(Some(Ok(request))) => self.serve(token, request),
                Ok(Some(Err(malformed))) | Err(malformed) => {
                    crate::say!("quorate-guard: starter: connection closed: {malformed}");
                    connection.closed = true;
                    return;
                }
            }
        }
    }

    pub(super) fn reply(&mut self, token: u64, reply: &Reply) {
        if let Some(connection) = self.connections.get_mut(&token) {
            connection.output.extend(reply.frame());
        }
    }

    pub(super) fn flush(&mut self) {
        self.connections.values_mut().for_each(Connection::flush);
        self.connections.retain(|_, connection| !connection.closed);
    }
}
