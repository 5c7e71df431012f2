//! Makes one attempt to deliver a message: with curl to a webhook or a mail server, or with a program of the operator.
//! Secrets reach curl in a file in memory, so that no list of processes shows them.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use cluster::{Channel, Transport};
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;

use super::payload::Payload;

const SENT_WITHIN: Duration = Duration::from_secs(20);
/// Maximum number of bytes that are kept of a program's output.
const OUTPUT_MAX: u64 = 4_096;
const REASON_CHARS: usize = 200;

#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error("curl is not installed; install it on every member")]
    NoCurl,
    #[error("cannot run {program}: {source}")]
    Start { program: String, source: io::Error },
    #[error("no answer within {} s", SENT_WITHIN.as_secs())]
    Timeout,
    #[error("{0}")]
    Failed(String),
    #[error("the server answered with HTTP status {0}")]
    Status(String),
    #[error("its body {0}")]
    Body(#[from] proto::convert::ConvertError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(super) async fn send(channel: &Channel, payload: &Payload, programs: &Path) -> Result<(), SendError> {
    let mut options = vec![("url", &*channel.address)];
    options.extend((!channel.login.is_empty()).then_some(("user", &*channel.login)));
    match channel.transport() {
        Some(Transport::Program(name)) => run(Command::new(programs.join(name)), &payload.json("")?).await.map(drop),
        Some(Transport::Mail) => {
            options.extend([("mail-from", &*channel.from), ("upload-file", "-")]);
            options.extend(channel.to.iter().map(|to| ("mail-rcpt", &**to)));
            let mut flags = vec!["--mail-rcpt-allowfails"];
            flags.extend((!channel.login.is_empty()).then_some("--ssl-reqd"));
            curl(&options, &flags, &payload.mail(channel)).await.map(drop)
        }
        Some(Transport::Webhook) | None => {
            let has_type = channel.headers.iter().any(|line| line.to_lowercase().starts_with("content-type:"));
            options.extend((!has_type).then_some(("header", "Content-Type: application/json")));
            options.extend(channel.headers.iter().map(|line| ("header", &**line)));
            options.extend([("data-binary", "@-"), ("write-out", "%{response_code}")]);
            let status = curl(&options, &[], &payload.json(&channel.body)?).await?;
            if status.starts_with('2') { Ok(()) } else { Err(SendError::Status(status)) }
        }
    }
}

/// No value may have a control character, which `apply` has checked.
async fn curl(options: &[(&str, &str)], flags: &[&str], input: &str) -> Result<String, SendError> {
    let line =
        |(name, value): &(&str, &str)| format!("{name} = \"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\""));
    let config = in_memory(&options.iter().map(line).collect::<String>())?;
    let mut curl = Command::new("curl");
    curl.args(["--disable", "--silent", "--show-error", "--globoff", "--output", "/dev/null"]).args(flags);
    curl.args(["--proto", "=http,https,smtp,smtps", "--config"]);
    curl.arg(format!("/proc/{}/fd/{}", std::process::id(), config.as_raw_fd()));
    run(curl, input).await.map_err(|error| match error {
        SendError::Start { source, .. } if source.kind() == io::ErrorKind::NotFound => SendError::NoCurl,
        error => error,
    })
}

fn in_memory(text: &str) -> io::Result<File> {
    let mut file = File::from(memfd_create("notification", MemfdFlags::CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    file.rewind()?;
    Ok(file)
}

/// Returns the beginning of the program's output. The program is killed when its time is up.
async fn run(mut command: Command, input: &str) -> Result<String, SendError> {
    let program = command.as_std().get_program().display().to_string();
    command.stdin(in_memory(input)?).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|source| SendError::Start { program: program.clone(), source })?;
    let (stdout, stderr) = (child.stdout.take().expect("it is piped"), child.stderr.take().expect("it is piped"));
    let (mut output, mut errors) = (Vec::new(), Vec::new());
    let ended = async {
        // A child of the program may keep the pipes open, so they are read only for a moment after its end.
        let mut reading = Box::pin(async { tokio::join!(keep(stdout, &mut output), keep(stderr, &mut errors)) });
        tokio::select! {
            _ = &mut reading => child.wait().await,
            status = child.wait() => {
                let _ = tokio::time::timeout(Duration::from_secs(1), reading).await;
                status
            }
        }
    };
    let status = tokio::time::timeout(SENT_WITHIN, ended).await.map_err(|_| SendError::Timeout)??;
    if status.success() {
        return Ok(String::from_utf8_lossy(&output).into_owned());
    }
    let errors = String::from_utf8_lossy(&errors);
    let reason = errors.lines().map(str::trim).find(|line| !line.is_empty());
    let reason = reason.map(|line| line.chars().filter(|it| !it.is_control()).take(REASON_CHARS).collect());
    Err(SendError::Failed(reason.unwrap_or_else(|| format!("{program} ended with {status}"))))
}

/// Reads `pipe` to its end, and keeps the beginning.
async fn keep(mut pipe: impl AsyncRead + Unpin, kept: &mut Vec<u8>) {
    let _ = (&mut pipe).take(OUTPUT_MAX).read_to_end(kept).await;
    let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await;
}
