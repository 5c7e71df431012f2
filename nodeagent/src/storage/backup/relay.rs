//! Serves a repository in a folder to restic, on a Unix socket (`quorate-agent relay`). A process that writes to a dead NFS
//! server cannot be killed. If that were restic, it would keep the container's file systems mounted and its starter alive.
//! Source: restic's doc/REST_backend.rst.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use crate::host::files::{make_folder, missing_is_fine};

const KINDS: [&str; 5] = ["data", "index", "keys", "locks", "snapshots"];
const BUFFER_BYTES: usize = 1 << 20;

/// The running program. It ends after this value is dropped.
pub struct Relay {
    socket: PathBuf,
    _input: Option<ChildStdin>,
}

impl Relay {
    pub fn start(folder: &Path, socket: &Path) -> io::Result<Relay> {
        missing_is_fine(fs::remove_file(socket))?;
        let listener = OwnedFd::from(UnixListener::bind(socket)?);
        let mut command = Command::new("/proc/self/exe");
        let mut child =
            command.arg("relay").arg(folder).stdin(Stdio::piped()).stdout(listener).process_group(0).spawn()?;
        let relay = Relay { socket: socket.to_owned(), _input: child.stdin.take() };
        std::thread::spawn(move || child.wait());
        Ok(relay)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.socket);
    }
}

/// The program itself. Its standard output is the listening socket.
pub fn run(folder: &Path) -> io::Result<()> {
    let (listener, folder) =
        (UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?), Arc::<Path>::from(folder));
    let shared = Arc::downgrade(&folder);
    std::thread::spawn(move || {
        let is_own = |stream: &UnixStream| {
            rustix::net::sockopt::socket_peercred(stream).is_ok_and(|peer| peer.uid == rustix::process::geteuid())
        };
        for (stream, folder) in
            listener.incoming().flatten().filter(is_own).filter_map(|it| Some((it, shared.upgrade()?)))
        {
            std::thread::spawn(move || converse(&folder, &stream));
        }
    });
    io::copy(&mut io::stdin(), &mut io::sink())?;
    // Each connection removes its unfinished file.
    while Arc::strong_count(&folder) > 1 {
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn converse(folder: &Path, mut stream: &UnixStream) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, stream);
    loop {
        let head: Vec<String> =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let Some((method, rest)) = head.first().and_then(|line| line.split_once(" /")) else { return Ok(()) };
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        let mut body = reader.by_ref().take(header("Content-Length: ").and_then(|it| it.parse().ok()).unwrap_or(0));
        let name = rest.split(' ').next().unwrap_or_default();
        let answer = answer(folder, (method, name), header("Range: bytes="), &mut body);
        io::copy(&mut body, &mut io::sink())?;
        let (status, (length, mut content)) = match answer {
            Ok(content) => ("200 OK".to_owned(), content),
            // restic repeats a request after any other code, and shows these words.
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound => ("404 Not Found".to_owned(), nothing()),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => (format!("507 {error}"), nothing()),
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                    (format!("403 {error}"), nothing())
                }
                _ => (format!("500 {error}"), nothing()),
            },
        };
        let kind = "application/vnd.x.restic.rest.v2";
        stream.write_all(
            format!("HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\n\r\n").as_bytes(),
        )?;
        if method != "HEAD" && io::copy(&mut content, &mut stream)? != length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// The body of an answer, and its length.
type Content = (u64, Box<dyn io::Read>);

fn nothing() -> Content {
    (0, Box::new(io::empty()))
}

fn answer(
    folder: &Path,
    (method, name): (&str, &str),
    range: Option<&str>,
    body: &mut io::Take<impl io::BufRead>,
) -> io::Result<Content> {
    let is_id = |id: &str| id.len() == 64 && id.bytes().all(|it| it.is_ascii_hexdigit());
    let path = match name.split_once('/') {
        None if name == "config" => folder.join(name),
        Some((kind, "")) if KINDS.contains(&kind) => {
            let text = Value::from(list(&folder.join(kind))?).to_string();
            return Ok((text.len() as u64, Box::new(io::Cursor::new(text))));
        }
        Some(("data", id)) if is_id(id) => folder.join("data").join(&id[..2]).join(id),
        Some((kind, id)) if KINDS.contains(&kind) && is_id(id) => folder.join(name),
        _ => return Err(io::ErrorKind::NotFound.into()),
    };
    match method {
        "POST" => store(&path, body, folder.join("config").metadata()?.mode()).map(|()| nothing()),
        "DELETE" => fs::remove_file(path).map(|()| nothing()),
        _ => {
            let (first, last) = range.and_then(|range| range.split_once('-')).unwrap_or_default();
            let (mut file, first) = (File::open(path)?, first.parse().unwrap_or(0));
            let end = file.metadata()?.len().min(last.parse().map_or(u64::MAX, |last: u64| last.saturating_add(1)));
            file.seek(SeekFrom::Start(first))?;
            Ok((end.saturating_sub(first), Box::new(file.take(end.saturating_sub(first)))))
        }
    }
}

fn list(folder: &Path) -> io::Result<Vec<Value>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(it) if it.is_dir() => found.extend(list(&entry.path())?),
            Ok(it) => found.push(json!({ "name": entry.file_name().to_string_lossy(), "size": it.len() })),
            Err(error) => missing_is_fine(Err(error))?,
        }
    }
    Ok(found)
}

/// Gives the file its name when it is on disk, as restic does.
fn store(path: &Path, body: &mut io::Take<impl io::BufRead>, mode: u32) -> io::Result<()> {
    let (folder, fresh) = (path.parent().unwrap_or(path), path.with_extension(format!("tmp-{}", std::process::id())));
    let mut write = || {
        make_folder(folder, 0o700)?;
        let mut file = File::options().write(true).create_new(true).mode(mode & 0o444).open(&fresh)?;
        while body.limit() > 0 {
            let length = body.fill_buf().and_then(|bytes| file.write_all(bytes).map(|()| bytes.len()))?;
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            body.consume(length);
        }
        file.sync_all().and_then(|()| fs::rename(&fresh, path))?;
        // Some file systems cannot sync a folder.
        File::open(folder)?.sync_all().or_else(|error| match error.kind() {
            io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported => Ok(()),
            _ => Err(error),
        })
    };
    write().inspect_err(|_| drop(fs::remove_file(&fresh)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_files_are_stored_and_only_inside_the_repository() {
        let folder = tempfile::tempdir().expect("temporary folder");
        fs::write(folder.path().join("config"), "").expect("written");
        let ask = |request: &str| {
            let (mut client, server) = UnixStream::pair().expect("sockets");
            client.write_all(request.replace("ID", &"ab".repeat(32)).as_bytes()).expect("sent");
            client.shutdown(std::net::Shutdown::Write).expect("closed");
            drop((converse(folder.path(), &server), server));
            io::read_to_string(client).expect("an answer")
        };
        assert!(ask("POST /data/ID HTTP/1.1\r\nContent-Length: 9\r\n\r\nshort").starts_with("HTTP/1.1 500"));
        assert!(ask("GET /data/ HTTP/1.1\r\n\r\n").ends_with("[]"));
        let stored = ask(
            "POST /data/ID HTTP/1.1\r\nContent-Length: 5\r\n\r\nwholeGET /data/ID HTTP/1.1\r\nRange: bytes=1-3\r\n\r\n",
        );
        assert!(stored.matches("200 OK").count() == 2 && stored.ends_with("\r\nhol"), "{stored}");
        assert!(ask("GET /data/../config HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 404"));
    }
}
