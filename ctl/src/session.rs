//! One run of this program: the members it asks, the output format, and how long it waits.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use prost::Message;
use proto::methods::Ask;
use proto::v1;

use crate::access::{self, Access};
use crate::args;
use crate::client::Client;
use crate::errors::CliError;
use crate::output::{self, Format};
use crate::progress::Progress;

/// Default time limit of a call: an election and a restart of a member fit in.
const WITHIN: Duration = Duration::from_secs(15);
/// Default time limit for a container or member to reach the state that was asked for.
pub const PATIENCE: Duration = Duration::from_secs(300);
/// Default time limit for work that takes as long as its files need.
pub const UNLIMITED: Duration = Duration::from_secs(366 * 24 * 60 * 60);
/// Interval at which a state is looked at again without an event. Values that are not replicated change without one.
const LOOK: Duration = Duration::from_millis(500);
/// Time limit of a call that nobody asked for.
const ASIDE: Duration = Duration::from_secs(1);

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Addresses of members, preferably of all; the leader is found through any of them [default: those of the last
    /// login; else the member on this machine]
    #[arg(
        long,
        global = true,
        env = "QUORATE_SERVERS",
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        value_parser = args::address
    )]
    pub server: Vec<String>,
    /// Token of an account, for programs; people log in instead
    #[arg(
        id = "account_token",
        long = "token",
        global = true,
        env = "QUORATE_TOKEN",
        value_name = "TOKEN",
        hide_env_values = true
    )]
    pub token: Option<String>,
    /// Time limit for an answer, and for waiting [default: 15s for an answer, 5m for waiting]
    #[arg(long, global = true, value_name = "TIME", value_parser = args::span)]
    pub timeout: Option<Duration>,
    /// Fail while the cluster has no majority, instead of showing the last state that a member knows
    #[arg(long, global = true)]
    pub consistent: bool,
    /// Output format
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT", default_value_t)]
    pub output: Format,
    /// Id of the change; repeating a command with the same id does not repeat the change
    #[arg(long, global = true, value_name = "UUID[/N]")]
    pub request_id: Option<String>,
}

/// Whether to wait until the order has been carried out.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Wait {
    /// Wait until it is done, and show the events meanwhile [default]
    #[arg(long, overrides_with = "no_wait")]
    wait: bool,
    /// Return as soon as the cluster has accepted the order
    #[arg(long, overrides_with = "wait")]
    no_wait: bool,
}

/// Corrects the help of [`Wait`] for a command that does not wait by itself.
pub fn returns_at_once(arg: clap::Arg) -> clap::Arg {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    match arg.get_id().as_str() {
        "wait" => arg.help(help.replace(" [default]", "")),
        "no_wait" => arg.help(help + " [default]"),
        _ => arg,
    }
}

impl Wait {
    pub fn is_given(self) -> bool {
        self.wait || self.no_wait
    }

    pub fn or(self, by_itself: bool) -> bool {
        (by_itself || self.wait) && !self.no_wait
    }
}

/// Something to wait for, and the events that are shown meanwhile.
pub struct Awaited {
    /// For people, as `draining node-1`.
    pub what: String,
    /// The next step if it does not happen in time.
    pub next: String,
    /// Time limit, unless `--timeout` gives another.
    pub patience: Duration,
    /// First revision whose events are shown.
    pub from: u64,
    /// Filter for the events that are shown.
    pub about: v1::EventFilter,
}

/// Result of one look at the state.
pub enum WaitStatus<T> {
    Reached(T),
    /// Not reached; the text says what is the case instead.
    NotYet(String),
}

pub struct Session {
    pub client: Client,
    pub format: Format,
    access: Access,
    global: Global,
}

impl Session {
    pub fn new(global: Global) -> Result<Session> {
        let within = global.timeout.unwrap_or(WITHIN);
        let access = Access::find(global.server.clone(), global.token.as_deref())?;
        let client = Client::new(access.clone(), within)
            .choose_id(global.request_id.clone())
            .wait_for_majority(global.timeout.is_some())
            .insist_on_majority(global.consistent);
        Ok(Session { client, format: global.output, access, global })
    }

    /// Tells the login about a new authority of its cluster, so that it still works when the old one has ended. If that
    /// fails, the next command tries again.
    pub async fn keep_login_current(&self) {
        let Some(login) = &self.access.login else { return };
        let asked = tokio::time::timeout(ASIDE, self.client.ask(v1::AuthoritiesRequest {}));
        let Ok(Ok(reply)) = asked.await else { return };
        let certificates = reply.authorities.iter().filter_map(|it| tls::certificates(&it.certificate)).flatten();
        let keys: Vec<_> = certificates.filter_map(|it| tls::PublicKey::of_certificate(&it).ok()).collect();
        let _ = access::follow(login, &keys);
    }

    /// Returns a client that asks this member only.
    pub fn only(&self, server: &str) -> Client {
        let servers = vec![server.to_owned()];
        // The socket leads to the member on this machine, whatever the address.
        let access = match self.access.is_local {
            true => Access::plain(servers),
            false => Access { servers, ..self.access.clone() },
        };
        Client::new(access, self.global.timeout.unwrap_or(WITHIN))
            .wait_for_majority(self.global.timeout.is_some())
            .insist_on_majority(self.global.consistent)
    }

    /// Whether commands go to the member on this machine, as root.
    pub fn is_local(&self) -> bool {
        self.access.is_local
    }

    /// Errs unless `--server` names exactly one member. For requests that must not reach any other.
    pub fn ensure_one_server(&self, whom: &str) -> Result<(), CliError> {
        match self.access.servers.as_slice() {
            [_] => Ok(()),
            several => Err(CliError::usage(format!(
                "this command is for {whom} alone, but --server names {} members; name that one only",
                several.len()
            ))),
        }
    }

    /// Prints `message`, a message of that name in `quorate.v1`, for programs, or the text that `people` returns; then
    /// its age, if no majority was asked.
    pub fn print(&self, name: &str, message: &impl Message, people: impl FnOnce() -> String) {
        output::print(self.format, name, message, people);
        // On standard error, so that programs read the result alone.
        if let Some(note) = self.client.take_stale_note() {
            eprintln!("{note}");
        }
    }

    /// Prints `change` for programs, or `done` for people.
    pub fn print_change(&self, change: &v1::Change, done: &str) {
        self.print("Change", change, || format!("{done}{}", self.revision_note(change.revision)));
    }

    /// Returns ` (revision 7)` with `-o wide`, and otherwise nothing.
    pub fn revision_note(&self, revision: u64) -> String {
        if self.is_wide() { format!(" (revision {revision})") } else { String::new() }
    }

    /// Returns the time limit that the user gave for waiting.
    pub fn patience(&self) -> Option<Duration> {
        self.global.timeout
    }

    /// Whether the user gave `--request-id`, so that the change may have been made already.
    pub fn repeats(&self) -> bool {
        self.global.request_id.is_some()
    }

    pub fn is_wide(&self) -> bool {
        self.format == Format::Wide
    }

    /// Makes a change. `doing` describes it in errors.
    pub async fn order<A: Ask<Reply = v1::Change>>(&self, request: A, doing: &str) -> Result<v1::Change> {
        self.client.ask(request).await.with_context(|| doing.to_owned())
    }

    /// Makes a change and prints `done`.
    pub async fn change<A: Ask<Reply = v1::Change>>(&self, request: A, doing: &str, done: &str) -> Result<()> {
        let change = self.order(request, doing).await?;
        self.print_change(&change, done);
        Ok(())
    }

    /// Calls `look` after each event, and regularly, until it returns `Reached`. Errs when the time is up.
    pub async fn until<T>(&self, awaited: Awaited, mut look: impl AsyncFnMut() -> Result<WaitStatus<T>>) -> Result<T> {
        let Awaited { what, next, patience, from, about } = awaited;
        let patience = self.global.timeout.unwrap_or(patience);
        let progress = Progress::new(self.format, &what);
        let changed = tokio::sync::Notify::new();
        let shown = async {
            let mut watch = self.client.watch(from, about);
            while let Ok(reply) = watch.next().await {
                for event in &reply.events {
                    progress.line(&format!("  {}", event.text));
                }
                changed.notify_one();
            }
            // Without events it still works: the state is looked at regularly.
            std::future::pending::<()>().await;
        };
        let mut now = String::new();
        let looked = async {
            loop {
                match look().await? {
                    WaitStatus::Reached(it) => return anyhow::Ok(it),
                    WaitStatus::NotYet(is) if is != now => {
                        progress.say(&format!("{what}: {is}"));
                        now = is;
                    }
                    WaitStatus::NotYet(_) => {}
                }
                // An event or the time limit: either way the state is looked at again.
                let _ = tokio::time::timeout(LOOK, changed.notified()).await;
            }
        };
        tokio::select! {
            found = looked => found,
            () = shown => unreachable!("it never ends"),
            () = tokio::time::sleep(patience) => {
                let is = if now.is_empty() { "no member has answered" } else { &now };
                let waited = output::time(u64::try_from(patience.as_millis()).unwrap_or(u64::MAX));
                let text = format!("{what}: not done after {waited}: {is}; the cluster keeps working on it");
                Err(CliError::late(text, next).into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_is_what_the_last_flag_says_or_what_the_command_does_by_itself() {
        let waits = |wait, no_wait, by_itself| Wait { wait, no_wait }.or(by_itself);
        assert!(waits(false, false, true) && waits(true, false, false));
        assert!(!waits(false, false, false) && !waits(false, true, true));
    }
}
