//! A program for the playground's containers that shows whether a move kept memory, files and connections together. It
//! numbers the messages of its clients, and keeps the count both in memory and in its data. It ends if the two differ.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

pub const PORT: u16 = 7;
/// A message is echoed with the count in its first eight bytes.
const MESSAGE_BYTES: usize = 1_024;
const FILE: &str = "count";
const PAGE_BYTES: usize = 4_096;

/// `quoratectl dev counter`: runs until it is killed. It fills `memory_mib` with a pattern that it checks page by page.
/// With `own_client` it also holds a connection to itself.
pub fn run(memory_mib: usize, own_client: bool) -> Result<()> {
    let area = PathBuf::from(std::env::var("QUORATE_PRIVATE_AREA").context("not in a container")?);
    let mut memory = vec![1_u8; (memory_mib << 20).max(PAGE_BYTES)];
    memory.chunks_mut(PAGE_BYTES).enumerate().for_each(|(page, bytes)| bytes[0] = page as u8);
    let file = File::options().read(true).write(true).create(true).truncate(false).open(area.join(FILE))?;
    file.write_all_at(&0_u64.to_be_bytes(), 0)?;
    let listener = TcpListener::bind(("0.0.0.0", PORT)).context("listen")?;
    let count = Mutex::new(0_u64);
    let next = || -> Result<u64> {
        let (mut count, mut stored) = (count.lock().unwrap_or_else(PoisonError::into_inner), [0; 8]);
        file.read_exact_at(&mut stored, 0)?;
        let stored = u64::from_be_bytes(stored);
        ensure!(stored == *count, "its memory counts {count}, and its data {stored}");
        let page = (*count as usize).wrapping_mul(7_919) % (memory.len() / PAGE_BYTES);
        ensure!(memory[page * PAGE_BYTES] == page as u8, "page {page} of its memory has changed");
        *count += 1;
        file.write_all_at(&count.to_be_bytes(), 0)?;
        Ok(*count)
    };
    let serve = |mut stream: TcpStream| -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut message = [0; MESSAGE_BYTES];
        loop {
            stream.read_exact(&mut message)?;
            message[..8].copy_from_slice(&next().unwrap_or_else(|error| fail(&error)).to_be_bytes());
            stream.write_all(&message)?;
        }
    };
    println!("counting");
    std::thread::scope(|scope| {
        if own_client {
            scope.spawn(|| ask(([127, 0, 0, 1], PORT).into(), || true).unwrap_or_else(|error| fail(&error)));
        }
        for stream in listener.incoming().flatten() {
            scope.spawn(|| serve(stream));
        }
    });
    Ok(())
}

fn fail(error: &anyhow::Error) -> ! {
    eprintln!("{error:#}");
    std::process::exit(1)
}

/// Sends a message every few milliseconds over one connection, while `goes_on`. Errs if the count misses a step.
pub fn ask(address: SocketAddr, goes_on: impl Fn() -> bool) -> Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(10)).context("connect")?;
    stream.set_nodelay(true)?;
    let (mut message, mut expected) = ([0; MESSAGE_BYTES], 1);
    while goes_on() {
        stream.write_all(&message).and_then(|()| stream.read_exact(&mut message)).context("the connection broke")?;
        ensure!(message[..8] == u64::to_be_bytes(expected), "the count does not go on with {expected}");
        expected += 1;
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// Reads the count from the data of a container. `None` before the program has begun.
pub fn stored(private_area: &Path) -> Option<u64> {
    Some(u64::from_be_bytes(std::fs::read(private_area.join(FILE)).ok()?.try_into().ok()?))
}
