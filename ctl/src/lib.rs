//! `quoratectl`: the command line client of a Quorate cluster.

mod access;
mod args;
mod client;
mod commands;
#[cfg(test)]
mod documented;
#[cfg(test)]
mod mock;
mod help;
mod identity;
mod manifest;
mod masks;
mod output;
mod progress;
mod session;
mod text;
mod errors;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use serde_json::json;

use commands::status::Monitoring;
use commands::{
    account, api_calls, apply, cluster, container, dev, events, group, join, member, network, node, service, storage,
    template, validate,
};
use session::{Global, Session};

#[derive(Parser)]
#[command(
    name = "quoratectl",
    version,
    about = "Manages a Quorate cluster",
    after_help = "Examples:\n  quoratectl container run web --template debian/13 --memory 1G\n  \
                  quoratectl container shell web\n  quoratectl container list",
    after_long_help = errors::EXIT_CODES,
    max_term_width = 110,
    subcommand_required = true,
    arg_required_else_help = true
)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Makes this machine a member and a node of a cluster
    Join(join::Join),
    /// Brings this machine back into its cluster after the members' addresses have changed
    Reconnect(commands::reconnect::Reconnect),
    /// Logs in to a cluster on this machine, with the token of an account
    Login(account::Login),
    /// Forgets the last login on this machine
    Logout(account::Logout),
    /// Shows your account and its role
    Whoami,
    /// Reports the health of the cluster; lists its problems, worst first
    Status(Monitoring),
    /// Manages accounts: who may use the cluster
    #[command(subcommand)]
    Account(account::Account),
    /// Sets up logins to the web UI with your company's OpenID Connect provider
    #[command(subcommand)]
    Oidc(commands::oidc::Oidc),
    /// Manages the cluster: members, settings, quorum, failover capacity
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    /// Enrols a new member, or brings back one that lost data
    #[command(subcommand)]
    Member(member::Member),
    /// Manages the nodes, the machines that run containers
    #[command(subcommand)]
    Node(node::Node),
    /// Manages templates, the file systems that containers are created from
    #[command(subcommand)]
    Template(template::Template),
    /// Manages storages, the places where containers keep their data
    #[command(subcommand)]
    Storage(storage::Storage),
    /// Manages networks, in which containers have addresses of their own
    #[command(subcommand)]
    Network(network::Network),
    /// Manages balanced services: a VIP with containers as its backends
    #[command(subcommand)]
    Service(service::Service),
    /// Manages shared disks: one file system that several containers may hold, one at a time
    #[command(subcommand)]
    Disk(commands::disk::Disk),
    /// Manages folders: directories of the nodes that containers may mount, such as the share of a NAS
    #[command(subcommand)]
    Folder(commands::folder::Folder),
    /// Creates, runs, moves and inspects containers
    #[command(subcommand)]
    Container(container::Container),
    /// Creates, lists, restores and deletes snapshots of containers
    #[command(subcommand)]
    Snapshot(container::snapshots::Snapshot),
    /// Manages resource groups: containers that run on one node, start in order and move as one
    #[command(subcommand)]
    Group(group::Group),
    /// Creates, lists, verifies and restores backups
    #[command(subcommand)]
    Backup(commands::backup::Backup),
    /// Applies a manifest: shows how the cluster differs from it, then changes that
    Apply(apply::Apply),
    /// Deletes the objects of a manifest; objects that do not exist are skipped
    Delete(apply::Delete),
    /// Prints objects as the manifest that would create them
    Get(apply::Get),
    /// Prints the JSON schema of manifests, for editors
    Schema,
    /// Checks the cluster: clocks, disks, connections, storages, failover capacity; takes ten seconds
    Validate(validate::Validate),
    /// Lists the active alarms, worst first
    Alarms(Monitoring),
    /// Manages notifications of alarms, by webhook, mail or a program
    #[command(subcommand)]
    Notify(commands::notify::Notify),
    /// Lists the events of the cluster, or follows them
    Events(events::Events),
    /// Lists, awaits and cancels long work: moves, drains, backups, imports, updates
    #[command(subcommand)]
    Operation(commands::operation::Operation),
    /// Packs what a bug report needs into one file, without secrets
    Report(commands::report::Report),
    /// Runs a practice cluster of real processes on this machine
    #[command(subcommand)]
    Dev(dev::Dev),
    /// Prints the script that completes commands and names in a shell
    Completion(commands::completion::Completion),
    /// Lists the containers, as `container list` does
    #[command(hide = true, alias = "ls")]
    List(container::List),
    /// Runs a program in a container, as `container exec` does
    #[command(hide = true)]
    Exec(container::exec::Exec),
    /// Opens a shell in a container, as `container shell` does
    #[command(hide = true)]
    Shell(container::exec::Shell),
    /// Prints the version, as --version does
    #[command(hide = true)]
    Version,
    /// Writes a manual page for each command
    #[command(hide = true)]
    Manual {
        /// Directory for the pages; created if it is missing
        folder: PathBuf,
    },
    /// Prints the methods of the API that the commands call, one per line; with -o json also the commands
    #[command(hide = true)]
    Verbs,
}

pub fn main() -> ExitCode {
    let cli = match parse(std::env::args_os().collect()) {
        Ok(cli) => cli,
        Err(error) => return errors::unreadable(&error, std::env::args_os()),
    };
    let format = cli.global.output;
    output::choose_layout(format);
    let before_threads = match &cli.command {
        Command::Dev(dev) => dev::before_threads(dev),
        _ => None,
    };
    let exit_255 = match &cli.command {
        Command::Exec(exec) | Command::Container(container::Container::Exec(exec)) => exec.exit_255,
        _ => false,
    };
    match before_threads.unwrap_or_else(|| in_runtime(cli)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let code = errors::report(&error, format);
            if exit_255 && !error.is::<errors::Exited>() { 255 } else { code }.into()
        }
    }
}

/// Reads a command line. `container snapshot VERB …` stands for `snapshot VERB …`, unless it is also a valid
/// `container snapshot CONTAINER NAME`.
fn parse(mut words: Vec<OsString>) -> Result<Cli, clap::Error> {
    const HELP: [ErrorKind; 3] =
        [ErrorKind::DisplayHelp, ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand, ErrorKind::MissingSubcommand];
    let error = match help::for_parsing(Cli::command()).try_get_matches_from(&words) {
        Ok(matches) => return Cli::from_arg_matches(&matches),
        Err(error) if HELP.contains(&error.kind()) => {
            help::for_reading(Cli::command()).try_get_matches_from(&words).err().unwrap_or(error)
        }
        Err(error) => error,
    };
    let is_verb = |word: &OsString| word.to_str().is_some_and(container::snapshots::Snapshot::has_subcommand);
    let at = words.windows(3).position(|it| it[..2] == ["container", "snapshot"] && is_verb(&it[2]));
    let Some(at) = at else { return Err(error) };
    words.remove(at);
    Some(parse(words)?).filter(|cli| matches!(cli.command, Command::Snapshot(_))).ok_or(error)
}

fn in_runtime(cli: Cli) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(run(cli))
}

async fn run(cli: Cli) -> anyhow::Result<()> {
    let session = Session::new(cli.global)?;
    // The others work without a cluster, or bring their own token.
    let uses_login = !matches!(
        cli.command,
        Command::Join(_)
            | Command::Reconnect(_)
            | Command::Login(_)
            | Command::Logout(_)
            | Command::Schema
            | Command::Dev(_)
            | Command::Completion { .. }
            | Command::Manual { .. }
            | Command::Verbs
            | Command::Version
    );
    // These are asked to learn whether there is a majority.
    let tells_of_majority = matches!(
        cli.command,
        Command::Status(_)
            | Command::Alarms(_)
            | Command::Report(_)
            | Command::Cluster(cluster::Cluster::Status | cluster::Cluster::Quorum)
    );
    let done = match cli.command {
        Command::Join(asked) => join::run(&session, asked).await,
        Command::Reconnect(asked) => commands::reconnect::run(&session, asked).await,
        Command::Login(asked) => account::login(&session, asked).await,
        Command::Logout(asked) => account::logout(&session, &asked),
        Command::Whoami => account::who_am_i(&session).await,
        Command::Account(command) => account::run(&session, command).await,
        Command::Oidc(command) => commands::oidc::run(&session, command).await,
        Command::Cluster(command) => cluster::run(&session, command).await,
        Command::Member(command) => member::run(&session, command).await,
        Command::Node(command) => node::run(&session, command).await,
        Command::Template(command) => template::run(&session, command).await,
        Command::Storage(command) => storage::run(&session, command).await,
        Command::Network(command) => network::run(&session, command).await,
        Command::Service(command) => service::run(&session, command).await,
        Command::Disk(command) => commands::disk::run(&session, command).await,
        Command::Folder(command) => commands::folder::run(&session, command).await,
        Command::Status(monitoring) => monitoring.end(&session, commands::status::run(&session, monitoring).await),
        Command::Operation(command) => commands::operation::run(&session, command).await,
        Command::Report(asked) => Box::pin(commands::report::run(&session, asked)).await,
        Command::Container(command) => Box::pin(container::run(&session, command)).await,
        Command::Snapshot(command) => Box::pin(container::snapshots::snapshot(&session, command)).await,
        Command::List(asked) => container::list(&session, asked).await,
        Command::Exec(asked) => container::exec::exec(&session, asked).await,
        Command::Shell(asked) => container::exec::exec(&session, asked.into()).await,
        Command::Version => {
            let programs = || json!({ "version": env!("CARGO_PKG_VERSION") });
            output::answer(session.format, programs, || Cli::command().render_version());
            Ok(())
        }
        Command::Group(command) => group::run(&session, command).await,
        Command::Alarms(monitoring) => monitoring.end(&session, commands::notify::alarms(&session).await),
        Command::Notify(command) => commands::notify::run(&session, command).await,
        Command::Backup(command) => commands::backup::run(&session, command).await,
        Command::Apply(asked) => apply::apply(&session, asked).await,
        Command::Delete(asked) => apply::delete(&session, asked).await,
        Command::Get(asked) => apply::get(&session, &asked).await,
        Command::Schema => {
            let text = || serde_json::to_string_pretty(&manifest::schema::schema()).expect("JSON values print");
            output::answer(session.format, manifest::schema::schema, text);
            Ok(())
        }
        Command::Validate(asked) => validate::run(&session, asked).await,
        Command::Events(asked) => events::run(&session, asked).await,
        Command::Dev(dev) => dev::run(session.format, dev).await,
        Command::Completion(asked) => commands::completion::run(&session, asked, Cli::command()).await,
        Command::Manual { folder } => {
            std::fs::create_dir_all(&folder)
                .and_then(|()| clap_mangen::generate_to(Cli::command(), &folder))
                .with_context(|| format!("write manual pages to {}", folder.display()))?;
            let words = format!("the manual pages are in {}", folder.display());
            output::answer(session.format, || json!({ "dir": folder, "done": "manual" }), || words);
            Ok(())
        }
        Command::Verbs => {
            let programs = || json!({ "verbs": api_calls::commands(&Cli::command()), "methods": api_calls::methods() });
            output::answer(session.format, programs, || api_calls::methods().join("\n"));
            Ok(())
        }
    };
    if uses_login && done.is_ok() && !tells_of_majority && session.client.lacks_majority() {
        session.client.take_stale_note().inspect(|note| eprintln!("{note}"));
        return Err(errors::Exited(3).into());
    }
    if uses_login && done.is_ok() {
        session.keep_login_current().await;
    }
    done
}

#[cfg(test)]
#[path = "../../tests/src/processes/reference.rs"]
mod reference;

#[test]
fn reference_page_is_up_to_date() {
    reference::check(Cli::command());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
        help::for_reading(Cli::command()).debug_assert();
    }

    #[test]
    fn help_documents_the_exit_codes() {
        let help = Cli::command().render_long_help().to_string();
        assert!(help.contains("Exit codes:") && help.contains("  6  the cluster was reached"), "{help}");
    }

    #[test]
    fn every_kind_of_object_takes_delete_remove_and_rm() {
        for kind in ["account", "node", "template", "storage", "network", "service", "disk", "container"] {
            for verb in ["delete", "remove", "rm"] {
                assert!(Cli::try_parse_from(["quoratectl", kind, verb, "it"]).is_ok(), "{kind} {verb}");
            }
        }
    }

    #[test]
    fn snapshot_verbs_follow_container_too_but_a_released_line_keeps_its_meaning() {
        let read = |line: &str| parse(format!("quoratectl {line}").split(' ').map(OsString::from).collect());
        for verb in ["create", "restore", "delete"] {
            let new = read(&format!("-o json container snapshot {verb} web s")).expect(verb);
            assert!(matches!(new.command, Command::Snapshot(_)), "{verb}");
            let released = read(&format!("container snapshot {verb} web")).expect(verb);
            assert!(matches!(released.command, Command::Container(_)), "{verb}");
        }
        assert!(read("container snapshot delete web s --plan").is_err() && read("container snapshot a b c").is_err());
    }

    #[test]
    fn several_servers_may_be_named_and_each_must_be_an_address() {
        let cli =
            Cli::try_parse_from(["quoratectl", "--server", "a:1,b:2", "node", "list", "-o", "json"]).expect("parsed");
        assert_eq!((cli.global.server, cli.global.output), (vec!["a:1".into(), "b:2".into()], output::Format::Json));
        let bad = Cli::try_parse_from(["quoratectl", "--server", "a:1,b", "node", "list"]);
        assert_eq!(bad.err().map(|error| error.exit_code()), Some(2));
    }
}
