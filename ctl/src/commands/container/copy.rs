//! `container cp`: this machine's end of a copy. The agent has the other, and `template::copy` the rules of both.

use std::fs;
use std::io::{self, BufReader, BufWriter, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use proto::Problem;
use proto::v1::{self, exec_reply, exec_request};
use serde_json::json;
use template::copy::{Links, Owners, Receiver, name_of, send};
use tokio::sync::mpsc;

use super::rescue::with_files;
use crate::client::Failure;
use crate::errors::CliError;
use crate::output;
use crate::progress::with_spinner;
use crate::session::Session;

const PIECE_BYTES: usize = 16 << 10;
/// Maximum size of the program's messages that are shown.
const ERRORS_MAX: usize = 2 << 10;

const STANDARD_INPUT: [&str; 2] = ["-", "/dev/stdin"];
const STANDARD_OUTPUT: [&str; 3] = ["-", "/dev/stdout", "/dev/fd/1"];

#[derive(Args)]
#[command(
    after_help = "If the target is a directory, the copy is put into it. A file is replaced only when its copy is \
    complete, and keeps its owner. Modes and times are copied, but a file that was closed to its group or to others stays so.\n\n\
    Example: quoratectl container cp nginx.conf web:/etc/nginx/"
)]
pub struct Copy {
    /// A path on this machine, - for standard input, or CONTAINER:PATH
    source: String,
    /// CONTAINER:PATH, a path on this machine, or - for standard output
    target: String,
    /// Copy the owners too, by their numbers, and the exact modes
    #[arg(short, long)]
    archive: bool,
}

pub async fn run(session: &Session, Copy { source, target, archive }: Copy) -> Result<()> {
    let start = |(container, path): (&str, PathBuf), is_inward| v1::CopyStart {
        container: container.to_owned(),
        path: path.display().to_string(),
        is_inward,
        keeps_owners: archive,
    };
    let copied = async {
        match (inside(&source), inside(&target)) {
            (None, Some(there)) if STANDARD_INPUT.contains(&&*source) => put_input(session, start(there, true)).await,
            (None, Some(there)) => put(session, source.as_ref(), start(there, true)).await,
            (Some(there), None) => {
                with_files(session, there.0, Box::pin(get(session, start(there.clone(), false), &target))).await
            }
            _ => bail!(CliError::usage(
                "exactly one side must be CONTAINER:PATH; begin a local path that has a colon with ./"
            )),
        }
    };
    let doing = || format!("copy {source} to {target}");
    if STANDARD_OUTPUT.contains(&&*target) {
        return copied.await.with_context(doing);
    }
    with_spinner(doing, copied).await.with_context(doing)?;
    output::answer(
        session.format,
        || json!({ "source": source, "target": target }),
        || format!("{source} is copied to {target}"),
    );
    Ok(())
}

/// Returns the container and the absolute path in it.
fn inside(text: &str) -> Option<(&str, PathBuf)> {
    let (container, path) = text.split_once(':').filter(|(name, _)| !name.is_empty() && !name.contains('/'))?;
    Some((container, Path::new("/").join(path)))
}

/// A stream states the size of a file first, so the input goes through a file.
async fn put_input(session: &Session, start: v1::CopyStart) -> Result<()> {
    let folder = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o700)).tempdir()?;
    let file = folder.path().join(template::copy::UNNAMED);
    io::copy(&mut io::stdin(), &mut fs::File::create(&file)?).context("keep the input in a temporary file")?;
    put(session, &file, start).await
}

async fn put(session: &Session, source: &Path, start: v1::CopyStart) -> Result<()> {
    fs::metadata(source)?;
    let (container, source, keeps_owners) = (start.container.clone(), source.to_owned(), start.keeps_owners);
    let visit = async {
        let mut receiver = Program::start(session, start).await?;
        let input = BufWriter::with_capacity(PIECE_BYTES, Input(receiver.input.take().expect("it listens")));
        let sending = tokio::task::spawn_blocking(move || send(&source, &[], input));
        let ended = receiver.end(io::sink()).await;
        match sending.await? {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => succeeded(ended?),
            left_out => {
                let left_out = left_out?;
                succeeded(ended?)?;
                Ok(left_out.ensure_none(keeps_owners)?)
            }
        }
    };
    with_files(session, &container, Box::pin(visit)).await
}

async fn get(session: &Session, start: v1::CopyStart, target: &str) -> Result<()> {
    let ((stream, output), source, target) = (io::pipe()?, PathBuf::from(&start.path), target.to_owned());
    let owners = if start.keeps_owners { Owners::OfStream } else { Owners::OfTarget(None) };
    let sender = Program::start(session, start).await?;
    let receiving = tokio::task::spawn_blocking(move || {
        let mut stream = BufReader::with_capacity(PIECE_BYTES, stream);
        let receiver =
            Receiver { target: target.as_ref(), name: Some(name_of(&source)), links: Links::OfTargetOnly, owners };
        if STANDARD_OUTPUT.contains(&&*target) { print(&mut stream) } else { receiver.receive(&mut stream) }?;
        io::copy(&mut stream, &mut io::sink())
    });
    let (ended, received) = (sender.end(output).await, receiving.await?);
    // The side that failed first has the cause; the other only saw the stream end.
    if received.is_ok() || !ended.as_ref().is_err_and(|error| error.is::<io::Error>()) {
        succeeded(ended?)?;
    }
    match received {
        Err(error) if error.kind() == io::ErrorKind::NotFound => bail!(CliError::missing(error.to_string(), "")),
        received => Ok(received.map(drop)?),
    }
}

/// Writes the only file of a stream to standard output.
fn print(stream: impl io::Read) -> io::Result<()> {
    let mut archive = tar::Archive::new(stream);
    let file = archive.entries()?.next().transpose()?.filter(|it| it.header().entry_type().is_file());
    io::copy(&mut file.ok_or_else(|| io::Error::other("only a file can go to standard output"))?, &mut io::stdout())?;
    io::stdout().flush()
}

fn note(text: &str) {
    eprintln!("note: {}", output::escaped(text));
}

/// The container's end.
struct Program {
    input: Option<mpsc::Sender<v1::ExecRequest>>,
    replies: tonic::Streaming<v1::ExecReply>,
}

impl Program {
    async fn start(session: &Session, start: v1::CopyStart) -> Result<Program> {
        let (container, listens) = (start.container.clone(), start.is_inward);
        let started = session.client.exec(&container, exec_request::Message::Copy(start), listens).await;
        // A member that does not know copies misses the start.
        let is_unknown = started.as_ref().is_err_and(|it| it.problem().field.as_deref() == Some("start"));
        ensure!(
            !is_unknown,
            CliError::refused("the members are older than this program", "use their quoratectl, or upgrade them")
        );
        let (input, replies) = started?;
        Ok(Program { input, replies })
    }

    /// Writes its output to `output`, and returns its exit code and its messages.
    async fn end(mut self, mut output: impl Write) -> Result<(i32, String)> {
        let mut errors = Vec::new();
        while let Some(reply) = self.replies.message().await.map_err(|status| Failure::from(Problem::from(&status)))? {
            match reply.message {
                Some(exec_reply::Message::Output(bytes)) => output.write_all(&bytes)?,
                Some(exec_reply::Message::Errors(bytes)) if errors.len() < ERRORS_MAX => errors.extend(bytes),
                Some(exec_reply::Message::Ended(code)) => {
                    return Ok((code, String::from_utf8_lossy(&errors).trim().to_owned()));
                }
                _ => {}
            }
        }
        bail!(CliError::refused("the connection ended before the copy was complete", "repeat the command"))
    }
}

fn succeeded((code, errors): (i32, String)) -> Result<()> {
    match errors.trim_start_matches("quorate-agent: ") {
        notes if code == 0 => notes.lines().for_each(note),
        "" => bail!(CliError::refused(
            format!("the copy was ended in the container, with code {code}"),
            "repeat the command"
        )),
        text if code == i32::from(template::copy::NoDirectory::EXIT_CODE) => bail!(CliError::missing(text, "")),
        text => bail!(CliError::refused(text, "")),
    }
    Ok(())
}

/// The standard input of a program.
struct Input(mpsc::Sender<v1::ExecRequest>);

impl Write for Input {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        let request = v1::ExecRequest { message: Some(exec_request::Message::Input(piece.to_vec())) };
        self.0.blocking_send(request).map(|()| piece.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
