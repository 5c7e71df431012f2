//! Watches containers from outside. It receives the recorders' datagrams through a unix socket that every container
//! sees in its volume and that no network fault can reach. It knows at once which container ran when, and writes
//! everything to a file in the order of arrival.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::checker::{Broken, Judge, Life, Record};
use super::recorder::OBSERVER;

pub struct Observer {
    socket: PathBuf,
    shared: PathBuf,
    judge: Arc<Mutex<Judge>>,
}

impl Observer {
    /// Listens in `dir`, which must be on the file system of the folder `shared`, because the socket is linked into
    /// volumes.
    pub fn start(dir: &Path, shared: &Path) -> io::Result<Observer> {
        // A burst of lines must fit. The kernel's default of 10 datagrams is too little on a busy machine.
        fs::write("/proc/sys/net/unix/max_dgram_qlen", "4096")?;
        let socket = dir.join(OBSERVER);
        let incoming = UnixDatagram::bind(&socket)?;
        let judge = Arc::new(Mutex::new(Judge::new(Record::Observer)));
        let (mut file, shelf) = (BufWriter::new(File::create(dir.join("observer.jsonl"))?), judge.clone());
        std::thread::spawn(move || {
            let mut room = [0; 4096];
            while let Ok(length) = incoming.recv(&mut room) {
                let line = String::from_utf8_lossy(&room[..length]);
                shelf.lock().expect("nothing panics while it holds the record").take(&line);
                if writeln!(file, "{line}").is_err() {
                    return;
                }
            }
        });
        Ok(Observer { socket, shared: shared.to_owned(), judge })
    }

    /// Links the socket into the volume of container `id` (digits alone). Returns false while it has none.
    pub fn plug(&self, id: &str) -> bool {
        let place = self.shared.join("containers").join(id).join(OBSERVER);
        match fs::hard_link(&self.socket, &place) {
            Ok(()) => true,
            Err(error) => error.kind() == io::ErrorKind::AlreadyExists,
        }
    }

    fn judge(&self) -> MutexGuard<'_, Judge> {
        self.judge.lock().expect("nothing panics while it holds the record")
    }

    pub fn latest(&self, container: &str) -> Option<Life> {
        self.judge().latest(container).cloned()
    }

    /// Returns the lives that began within that time, by container.
    pub fn begun_within(&self, containers: &[String], from_ns: u64, until_ns: u64) -> Vec<(String, Life)> {
        let judge = self.judge();
        let lives =
            containers.iter().flat_map(|name| judge.lives(name).iter().map(|life| (name.clone(), life.clone())));
        lives.filter(|(_, life)| life.first_ns >= from_ns && life.first_ns <= until_ns).collect()
    }

    pub fn broken(&self) -> Vec<Broken> {
        self.judge().broken()
    }

    pub fn lines(&self) -> u64 {
        self.judge().lines
    }
}
