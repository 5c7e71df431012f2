//! Makes one attempt to deliver a message: with curl to a webhook or a mail server, or with a program of the operator.
//! Secrets reach curl in a file in memory, so that no list of processes shows them.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use cluster::{Channel, Transport};
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;

use super::payload::Payload;

const SENT_WITHIN: Duration = Duration::from_secs(20);
/// Maximum number of bytes that are kept of a program's output.
const OUTPUT_MAX: u64 = 32 << 10;
const REASON_CHARS: usize = 200;
/// The exit code of curl for a TLS handshake that has failed.
const NO_HANDSHAKE: i32 = 35;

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
    /// `words` are the server's. They may repeat a secret, so only an admin's test shows them.
    #[error("{reason}")]
    Refused { reason: String, words: String, about: About },
    #[error("its body {0}")]
    Body(#[from] proto::convert::ConvertError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The subject of a server's refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum About {
    /// The content of this message, for good.
    Message,
    /// The content or the sender; filters before a server answer as it does to a wrong key.
    Either,
    /// Every message, until the server recovers or the target is changed.
    All,
}

/// The end of a program, with the beginnings of its outputs.
struct Ended {
    program: String,
    status: ExitStatus,
    output: String,
    errors: String,
}

/// Returns the recipients of mail that the server has refused, each with its words.
pub(super) async fn send(
    channel: &Channel,
    payload: &Payload,
    programs: &Path,
) -> Result<Vec<(String, String)>, SendError> {
    match channel.transport() {
        Some(Transport::Program(name)) => {
            run(Command::new(programs.join(name)), &payload.json("")?).await?.success()?
        }
        Some(Transport::Mail) => return mail(channel, payload).await,
        Some(Transport::Webhook) | None => post(channel, payload).await?,
    }
    Ok(Vec::new())
}

async fn post(channel: &Channel, payload: &Payload) -> Result<(), SendError> {
    let mut options = vec![("url", &*channel.address)];
    options.extend((!channel.login.is_empty()).then_some(("user", &*channel.login)));
    let has_type = channel.headers.iter().any(|line| line.to_lowercase().starts_with("content-type:"));
    options.extend((!has_type).then_some(("header", "Content-Type: application/json")));
    options.extend(channel.headers.iter().map(|line| ("header", &**line)));
    options.extend([("data-binary", "@-"), ("write-out", "%{stderr}%{response_code}")]);
    let ended = curl(&options, &[], &payload.json(&channel.body)?).await?;
    ended.success()?;
    let status = ended.errors.lines().last().unwrap_or_default();
    let about = match status.parse().unwrap_or(0) {
        200..300 => return Ok(()),
        400 | 406 | 413 | 422 | 451 => About::Message,
        403 => About::Either,
        _ => About::All,
    };
    let reason = format!("the server answered with HTTP status {status}");
    Err(SendError::Refused { reason, words: one_line(&ended.output), about })
}

async fn mail(channel: &Channel, payload: &Payload) -> Result<Vec<(String, String)>, SendError> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let (url, text) = (with_own_name(channel, &host), payload.mail(channel));
    let mut options = vec![("url", &*url), ("mail-from", &*channel.from), ("upload-file", "-"), ("dump-header", "-")];
    options.extend((!channel.login.is_empty()).then_some(("user", &*channel.login)));
    options.extend(channel.to.iter().map(|to| ("mail-rcpt", &**to)));
    let send = async |flags: &[&str]| curl(&options, &[&["--mail-rcpt-allowfails"], flags].concat(), &text).await;
    // Without a login TLS is used where it is offered, and with any certificate, as mail servers do (RFC 7435).
    let ended = match channel.login.is_empty() && channel.address.starts_with("smtp:") {
        true => match send(&["--ssl", "--insecure"]).await? {
            ended if ended.status.code() == Some(NO_HANDSHAKE) => send(&[]).await?,
            ended => ended,
        },
        false => send(&["--ssl-reqd"]).await?,
    };
    read_replies(&ended, &channel.to)
}

/// Returns the address with the name for EHLO as its path. Many servers demand one with a domain, so a short `host`
/// gets that of the sender.
fn with_own_name(channel: &Channel, host: &str) -> String {
    let server = channel.address.trim_end_matches('/');
    if !server.ends_with(&format!("//{}", channel.server())) {
        return channel.address.to_string();
    }
    let domain = channel.from.rsplit('@').next().filter(|_| !host.contains('.'));
    let name = domain.map_or_else(|| host.to_owned(), |domain| format!("{host}.{domain}"));
    format!("{server}/{}", name.replace(|it: char| !it.is_ascii_alphanumeric() && it != '.', "-"))
}

/// Returns the recipients that were refused. The output of curl has the replies of the server (RFC 5321, 4.2).
fn read_replies(ended: &Ended, to: &[Arc<str>]) -> Result<Vec<(String, String)>, SendError> {
    let lines: Vec<&str> = ended.output.lines().collect();
    let replies = lines.split_inclusive(|line| line.as_bytes().get(3) != Some(&b'-'));
    let replies: Vec<String> = replies.map(|lines| one_line(&lines.join(" "))).collect();
    let data = replies.iter().position(|reply| reply.starts_with("354"));
    let is_refusal = |reply: &&String| reply.starts_with(['4', '5']);
    let Err(error) = ended.success() else {
        // Each recipient has one reply, right before that to DATA.
        let before = &replies[..data.unwrap_or(0)];
        let refused = to.iter().rev().zip(before.iter().rev()).filter(|(_, reply)| is_refusal(reply));
        return Ok(refused.rev().map(|(to, reply)| (to.to_string(), reply.clone())).collect());
    };
    let Some(reply) = replies.iter().rfind(|reply| !reply.starts_with("221")).filter(is_refusal) else {
        return Err(error);
    };
    let is_content =
        reply.starts_with('5') && data.is_some() || reply.starts_with("552") && ended.errors.contains("MAIL failed");
    let reason = match data {
        Some(_) => format!("the server refused the text with {reply:.3}"),
        None => error.to_string(),
    };
    Err(SendError::Refused {
        reason,
        words: reply.clone(),
        about: if is_content { About::Message } else { About::All },
    })
}

fn one_line(text: &str) -> String {
    let words = text.split(|it: char| it.is_whitespace() || it.is_control()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ").chars().take(REASON_CHARS).collect()
}

impl Ended {
    /// Errs with the first line of its errors, unless it has ended well.
    fn success(&self) -> Result<(), SendError> {
        if self.status.success() {
            return Ok(());
        }
        let reason = self.errors.lines().map(one_line).find(|line| !line.is_empty());
        Err(SendError::Failed(reason.unwrap_or_else(|| format!("{} ended with {}", self.program, self.status))))
    }
}

/// No value may have a control character, which `apply` has checked.
async fn curl(options: &[(&str, &str)], flags: &[&str], input: &str) -> Result<Ended, SendError> {
    let line =
        |(name, value): &(&str, &str)| format!("{name} = \"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\""));
    let config = in_memory(&options.iter().map(line).collect::<String>())?;
    let mut curl = Command::new("curl");
    curl.args(["--disable", "--silent", "--show-error", "--globoff"]).args(flags);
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

/// The program is killed when its time is up.
async fn run(mut command: Command, input: &str) -> Result<Ended, SendError> {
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
    let [output, errors] = [output, errors].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Ok(Ended { program, status, output, errors })
}

/// Reads `pipe` to its end, and keeps the beginning.
async fn keep(mut pipe: impl AsyncRead + Unpin, kept: &mut Vec<u8>) {
    let _ = (&mut pipe).take(OUTPUT_MAX).read_to_end(kept).await;
    let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await;
}
