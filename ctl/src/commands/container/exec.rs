//! `exec`, `console` and `logs`: programs in a container, connected to this terminal or to pipes, and the output of the
//! container itself.

use std::collections::HashMap;
use std::io::{self, IsTerminal as _, Read as _};

use anyhow::{Context, Result};
use clap::Args;
use proto::Problem;
use proto::v1::{self, exec_reply, exec_request};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tonic::Streaming;

use super::exec_end::{self, Cause};
use crate::args;
use crate::client::Failure;
use crate::errors::{CliError, Exited};
use crate::output::{Format, emit, escaped, json, line_of_json, yaml};
use crate::session::Session;

/// Finds the login shell of its user in the container's /etc/passwd, and becomes it. It uses nothing but the shell, because
/// small containers have no `id` or `getent`.
const LOG_IN: &str = r#"
while read -r key uid rest; do [ "$key" = Uid: ] && break; done </proc/self/status
if [ -r /etc/passwd ]; then
    while IFS=: read -r USER secret id group about HOME SHELL; do [ "$id" = "$uid" ] && break; done </etc/passwd
fi
[ "$id" = "$uid" ] || { USER=$uid HOME=/ SHELL=; }
[ -x "$SHELL" ] || SHELL=/bin/sh
export USER HOME SHELL LOGNAME="$USER"
"#;
const PIECE_BYTES: usize = 16 << 10;
/// Ctrl-], as in telnet and other console programs.
const LEAVE: u8 = 0x1d;

#[derive(Args)]
#[command(after_help = "Example: quoratectl container exec web ls -l /etc")]
pub struct Exec {
    /// Give the program this terminal. A pipe or a file on standard input reaches it anyway
    #[arg(short, long)]
    interactive: bool,
    /// The same as --interactive, so that -it works
    #[arg(short, long)]
    tty: bool,
    /// Give the program no input, for example in a loop that reads standard input itself
    #[arg(short, long, conflicts_with_all = ["interactive", "tty"])]
    no_stdin: bool,
    /// Exit with 255 if the program could not be started, or was lost or ended with its container; its own 255 becomes 254
    #[arg(long)]
    pub exit_255: bool,
    #[command(flatten)]
    shell: Shell,
    /// Program to run; all words after it are its arguments [default: the login shell of the user]
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<String>,
}

// The container, user and environment of a program.
#[derive(Args, Default)]
pub struct Shell {
    /// Name of the container, or @ID
    container: String,
    /// Environment variable for the program; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = args::pair)]
    env: Vec<(String, String)>,
    /// Working directory [default: as for the container's main program; for a login shell the home directory]
    #[arg(short, long, value_name = "FOLDER", default_value = "", hide_default_value = true)]
    workdir: String,
    /// User to run it as, optionally with a group, by the names or numbers in the container, for example www-data or
    /// 33:33 [default: as for the container's main program]
    #[arg(short, long, value_name = "USER[:GROUP]", default_value = "", hide_default_value = true)]
    user: String,
}

#[derive(Args)]
pub struct Console {
    /// Name of the container, or @ID
    container: String,
}

#[derive(Args)]
pub struct Logs {
    /// Name of the container, or @ID
    container: String,
    /// Print only this number of lines from the end
    #[arg(short = 'n', long, value_name = "LINES")]
    tail: Option<u32>,
    /// Print only the output of this recent period, for example 10m, or from this time in UTC; up to 5 seconds more may
    /// appear
    #[arg(long, value_name = "TIME", value_parser = args::since)]
    since: Option<u64>,
    /// Wait for new output and print it, until the container stops or moves
    #[arg(short, long)]
    follow: bool,
}

impl Exec {
    /// Returns the order to run `command` as root, with standard input.
    pub(super) fn in_rescue(container: String, command: Vec<String>) -> Exec {
        Exec { command, ..Shell { container, ..Shell::default() }.into() }
    }
}

impl From<Shell> for Exec {
    fn from(shell: Shell) -> Exec {
        Exec { interactive: true, tty: false, no_stdin: false, exit_255: false, shell, command: Vec::new() }
    }
}

/// Runs the program. Errs with [`Exited`] if its exit code is not 0.
pub async fn exec(session: &Session, asked: Exec) -> Result<()> {
    let (container, exit_255) = (asked.shell.container.clone(), asked.exit_255);
    let interactive = asked.interactive || asked.tty || asked.command.is_empty();
    let has_input = !asked.no_stdin && (interactive || !io::stdin().is_terminal());
    let for_people = !session.format.is_for_programs();
    let on_terminal = has_input && for_people && io::stdin().is_terminal() && io::stdout().is_terminal();
    let start = start(asked, on_terminal.then(size).flatten());
    let doing = || format!("run a program in {container}");
    let start = exec_request::Message::Start(start);
    let (say, replies) = session.client.exec(&container, start, has_input).await.with_context(doing)?;
    let raw = if on_terminal { Some(Raw::begin().context("take over the terminal")?) } else { None };
    if let Some(say) = say {
        if on_terminal {
            tokio::spawn(follow_size(say.clone()));
        }
        // Nobody joins this thread: a read from a terminal lasts until somebody types.
        std::thread::spawn(move || pass_on(&say));
    }
    // The container is read while the program runs, so that it starts no later for that.
    let within = if exit_255 { exec_end::DECIDING_LOOK_WITHIN } else { exec_end::LOOK_WITHIN };
    let (before, code) = tokio::join!(exec_end::look(session, &container, within), relay(session, &container, replies));
    drop(raw);
    let code = code?;
    if for_people || exit_255 {
        match (exec_end::cause(session, &container, before, code, within).await, exit_255) {
            (Cause::Container(cause), false) => eprintln!("note: the program was ended because {}", escaped(&cause)),
            (Cause::Container(cause), true) => {
                return Err(CliError::refused(format!("the program was ended because {cause}"), "").into());
            }
            (Cause::Unknown, true) => {
                let text =
                    format!("the program has ended with {code}, and it is unknown whether {container} still runs");
                return Err(CliError::refused(text, "").into());
            }
            (Cause::Own, _) | (Cause::Unknown, false) => {}
        }
    }
    match code {
        0 => Ok(()),
        255 if exit_255 => Err(Exited(254).into()),
        code => Err(Exited(code).into()),
    }
}

/// Prints the output of a program, and returns its exit code.
async fn relay(session: &Session, container: &str, mut replies: Streaming<v1::ExecReply>) -> Result<i32> {
    let for_people = !session.format.is_for_programs();
    loop {
        let reply = replies.message().await.map_err(|status| Failure::from(exec_end::lost(container, &status)));
        let reply = reply.with_context(|| format!("the connection to the program in {container} is lost"))?;
        let Some(reply) = reply else {
            return Err(CliError::refused("the connection ended before the program did", "").into());
        };
        if !for_people {
            document(session.format, "ExecReply", &reply);
        }
        match reply.message {
            Some(exec_reply::Message::Output(bytes)) if for_people => write(io::stdout(), &bytes)?,
            Some(exec_reply::Message::Errors(bytes)) if for_people => write(io::stderr(), &bytes)?,
            Some(exec_reply::Message::Ended(code)) => return Ok(code),
            _ => {}
        }
    }
}

/// Connects this terminal to the console of a system container, until either side ends it.
pub async fn console(session: &Session, Console { container }: Console) -> Result<()> {
    let for_people = !session.format.is_for_programs();
    let on_terminal = for_people && io::stdin().is_terminal() && io::stdout().is_terminal();
    let doing = || format!("attach to the console of {container}");
    let start = v1::ConsoleStart { container: container.clone(), terminal: on_terminal.then(size).flatten() };
    let (say, mut replies) =
        session.client.exec(&container, exec_request::Message::Attach(start), true).await.with_context(doing)?;
    if on_terminal {
        eprintln!("this is the console of {container}; press Enter for a prompt, Ctrl-] to leave");
    }
    let _raw = if on_terminal { Some(Raw::begin().context("take over the terminal")?) } else { None };
    let (leave, mut left) = mpsc::channel(1);
    if let Some(say) = say {
        if on_terminal {
            tokio::spawn(follow_size(say.clone()));
        }
        // Nobody joins this thread either.
        std::thread::spawn(move || {
            type_on(&say, on_terminal);
            // A pipe that has ended is no reason to stop listening.
            if on_terminal {
                let _ = leave.blocking_send(());
            }
        });
    }
    loop {
        let reply = tokio::select! {
            reply = replies.message() => reply,
            Some(()) = left.recv() => return Ok(()),
        };
        let reply = reply.map_err(|status| Failure::from(Problem::from(&status))).with_context(doing)?;
        let Some(reply) = reply else { return Ok(()) };
        if !for_people {
            document(session.format, "ExecReply", &reply);
        }
        match reply.message {
            Some(exec_reply::Message::Output(bytes)) if for_people => write(io::stdout(), &bytes)?,
            Some(exec_reply::Message::Ended(_)) => return Ok(()),
            _ => {}
        }
    }
}

/// Sends standard input to the console, until a person at a terminal presses Ctrl-].
fn type_on(say: &mpsc::Sender<v1::ExecRequest>, on_terminal: bool) {
    let (mut input, mut piece) = (io::stdin(), vec![0; PIECE_BYTES]);
    while let Ok(length @ 1..) = input.read(&mut piece) {
        let leaves = piece[..length].iter().position(|byte| on_terminal && *byte == LEAVE);
        let typed = piece[..leaves.unwrap_or(length)].to_vec();
        if say.blocking_send(request(exec_request::Message::Input(typed))).is_err() || leaves.is_some() {
            return;
        }
    }
}

fn start(asked: Exec, terminal: Option<v1::TerminalSize>) -> v1::ExecStart {
    let Exec { shell: Shell { container, env, workdir, user }, command, .. } = asked;
    let mut environment: HashMap<String, String> = env.into_iter().collect();
    if let (Some(_), Ok(kind)) = (&terminal, std::env::var("TERM")) {
        environment.entry("TERM".to_owned()).or_insert(kind);
    }
    let command = if command.is_empty() { log_in(&workdir) } else { command };
    let environment = environment.into_iter().collect();
    v1::ExecStart { container, command, environment, working_dir: workdir, user, terminal }
}

/// Returns the command that becomes the login shell, in the home folder unless another one is named.
fn log_in(workdir: &str) -> Vec<String> {
    let goes = if workdir.is_empty() { "cd \"$HOME\" 2>/dev/null || cd /\n" } else { "" };
    let script = format!("{LOG_IN}{goes}exec \"$SHELL\" -l");
    vec!["/bin/sh".to_owned(), "-c".to_owned(), script]
}

/// Prints one message of a stream: a line of JSON or a document of YAML.
fn document(format: Format, name: &str, message: &impl prost::Message) {
    match format {
        Format::Yaml => emit(&format!("---\n{}", yaml(&json(name, message)))),
        _ => emit(&line_of_json(name, message)),
    }
}

fn write(mut to: impl io::Write, bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes)?;
    to.flush()
}

fn request(message: exec_request::Message) -> v1::ExecRequest {
    v1::ExecRequest { message: Some(message) }
}

/// Sends standard input to the program, to its end.
fn pass_on(say: &mpsc::Sender<v1::ExecRequest>) {
    let (mut input, mut piece) = (io::stdin(), vec![0; PIECE_BYTES]);
    while let Ok(length @ 1..) = input.read(&mut piece) {
        if say.blocking_send(request(exec_request::Message::Input(piece[..length].to_vec()))).is_err() {
            return;
        }
    }
}

/// Returns the size of this terminal; `None` if it is none.
fn size() -> Option<v1::TerminalSize> {
    let size = tcgetwinsize(io::stdout()).ok()?;
    let (rows, columns) = (u32::from(size.ws_row), u32::from(size.ws_col));
    // A terminal without a window reports 0 by 0, and programs need a size.
    if rows == 0 || columns == 0 {
        Some(v1::TerminalSize { rows: 24, columns: 80 })
    } else {
        Some(v1::TerminalSize { rows, columns })
    }
}

async fn follow_size(say: mpsc::Sender<v1::ExecRequest>) {
    let Ok(mut changes) = signal(SignalKind::window_change()) else { return };
    // Does not keep the stream open; the thread that reads the input does.
    let say = say.downgrade();
    while changes.recv().await.is_some() {
        let (Some(say), Some(size)) = (say.upgrade(), size()) else { return };
        if say.send(request(exec_request::Message::Resized(size))).await.is_err() {
            return;
        }
    }
}

/// The terminal in raw mode, in which it passes on every key, until this is dropped.
struct Raw(Termios);

impl Raw {
    fn begin() -> io::Result<Raw> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Flush, &raw)?;
        Ok(Raw(before))
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.0);
    }
}

pub async fn logs(session: &Session, Logs { container, tail, since, follow }: Logs) -> Result<()> {
    let doing = || format!("read the output of {container}");
    let request = v1::LogsRequest { container: container.clone(), tail, follow, since_ms: since.unwrap_or(0) };
    let mut replies = session.client.logs(request).await.with_context(doing)?;
    let mut whole = v1::LogsReply::default();
    while let Some(reply) =
        replies.message().await.map_err(|status| Failure::from(Problem::from(&status))).with_context(doing)?
    {
        match (session.format.is_for_programs(), follow) {
            (false, _) => write(io::stdout(), &reply.output)?,
            (true, true) => document(session.format, "LogsReply", &reply),
            // Without --follow the output is one message.
            (true, false) => whole.output.extend(reply.output),
        }
    }
    if session.format.is_for_programs() && !follow {
        session.print("LogsReply", &whole, String::new);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        exec: Exec,
    }

    #[test]
    fn options_end_with_the_program_or_with_two_dashes() {
        for (line, user, command) in [
            ("web ls -l -u x", "", "ls -l -u x"),
            ("-u a web ls --help", "a", "ls --help"),
            ("web -u a ls -- x", "a", "ls -- x"),
            ("web -u a -- ls -- x", "a", "ls -- x"),
            ("web -- -u a", "", "-u a"),
            ("web -u a", "a", ""),
        ] {
            let Line { exec } = Line::try_parse_from(["exec"].into_iter().chain(line.split(' '))).expect(line);
            assert_eq!((&*exec.shell.container, &*exec.shell.user, &*exec.command.join(" ")), ("web", user, command));
        }
    }
}
