//! A client outside the machines that inserts numbered rows into PostgreSQL, and remembers which were committed. It
//! speaks the simple query protocol itself, because it must give up a connection to a dead node within seconds.
#![expect(clippy::disallowed_methods, reason = "the client sleeps to keep its pace")]

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use super::{PATIENCE, within};

const PORT: u16 = 5432;
const PROTOCOL_3: u32 = 3 << 16;
/// Silence after which the client connects anew.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

pub struct Writer {
    server: Ipv4Addr,
    committed: Arc<Mutex<Vec<(u64, Instant)>>>,
}

impl Writer {
    /// Waits for the database, makes a table, and inserts a row after each `pause` until it is dropped.
    pub fn start(server: Ipv4Addr, pause: Duration) -> Writer {
        let writer = Writer { server, committed: Arc::default() };
        writer.ask("create table if not exists acknowledged (number bigint primary key)");
        let committed = Arc::downgrade(&writer.committed);
        std::thread::spawn(move || insert_all(server, pause, &committed));
        writer
    }

    pub fn count(&self) -> usize {
        self.committed().len()
    }

    /// Returns when each row was committed.
    pub fn times(&self) -> Vec<Instant> {
        self.committed().iter().map(|(_, at)| *at).collect()
    }

    /// Waits until `count` more rows are committed.
    #[track_caller]
    pub fn await_more(&self, count: usize) {
        let wanted = self.count() + count;
        within(PATIENCE, "PostgreSQL commits more rows", || (self.count() >= wanted).then_some(()));
    }

    /// Returns the committed rows that the database does not have.
    pub fn lost(&self) -> Vec<u64> {
        let committed = self.committed().clone();
        let stored: BTreeSet<String> = self.ask("select number from acknowledged").into_iter().collect();
        committed.into_iter().map(|(number, _)| number).filter(|number| !stored.contains(&number.to_string())).collect()
    }

    #[track_caller]
    pub fn ask(&self, statement: &str) -> Vec<String> {
        ask(self.server, statement)
    }

    fn committed(&self) -> MutexGuard<'_, Vec<(u64, Instant)>> {
        self.committed.lock().expect("nobody panics with it")
    }
}

/// Runs a statement on a new connection, as often as it takes. Returns the first column.
#[track_caller]
pub fn ask(server: Ipv4Addr, statement: &str) -> Vec<String> {
    within(PATIENCE, statement, || connect(server).and_then(|mut it| query(&mut it, statement)).ok())
}

fn insert_all(server: Ipv4Addr, pause: Duration, committed: &Weak<Mutex<Vec<(u64, Instant)>>>) {
    let mut connection = None;
    for number in 0.. {
        std::thread::sleep(pause);
        let Some(committed) = committed.upgrade() else { return };
        let Ok(mut stream) = connection.take().map_or_else(|| connect(server), Ok) else { continue };
        if query(&mut stream, &format!("insert into acknowledged values ({number})")).is_ok() {
            committed.lock().expect("nobody panics with it").push((number, Instant::now()));
            connection = Some(stream);
        }
    }
}

fn connect(server: Ipv4Addr) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&(server, PORT).into(), Duration::from_secs(1))?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    send(&mut stream, b"", &[&PROTOCOL_3.to_be_bytes()[..], b"user\0postgres\0\0"].concat())?;
    answer(&mut stream).map(|_| stream)
}

fn query(stream: &mut TcpStream, statement: &str) -> io::Result<Vec<String>> {
    send(stream, b"Q", &[statement.as_bytes(), b"\0"].concat())?;
    answer(stream)
}

fn send(stream: &mut TcpStream, kind: &[u8], body: &[u8]) -> io::Result<()> {
    stream.write_all(&[kind, &(body.len() as u32 + 4).to_be_bytes(), body].concat())
}

/// Reads messages until the server is ready again. Returns the rows, which must have one column.
fn answer(stream: &mut TcpStream) -> io::Result<Vec<String>> {
    let mut rows = Vec::new();
    loop {
        let mut head = [0; 5];
        stream.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let mut body = vec![0; u32::from_be_bytes(length).saturating_sub(4) as usize];
        stream.read_exact(&mut body)?;
        match kind {
            b'E' => return Err(io::Error::other(String::from_utf8_lossy(&body))),
            // The number of columns and the length of the first come before its text.
            b'D' => rows.push(String::from_utf8_lossy(&body[6..]).into_owned()),
            b'Z' => return Ok(rows),
            _ => {}
        }
    }
}
