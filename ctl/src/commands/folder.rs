//! `folder`: manages the folders of the nodes that containers may mount.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Subcommand;
use clap::builder::BoolishValueParser;
use proto::v1;

use crate::output::{dash, table};
use crate::session::Session;

/// Time for which `add` waits for the nodes. They report a folder that hangs after 5 s, and older agents report none.
const CHECKED_WITHIN: Duration = Duration::from_secs(8);
const POLL_EVERY: Duration = Duration::from_millis(100);

#[derive(Subcommand)]
pub enum Folder {
    /// Registers a directory that nodes have at the same path as a folder; operators can then mount it with --folder
    #[command(after_help = "Example: quoratectl folder add media /mnt/nas/media --mount-point /mnt/nas")]
    #[command(alias = "create")]
    Add {
        /// Name of the folder
        name: String,
        /// Absolute path on the nodes
        path: String,
        /// Mount point that a node must have to offer the folder: the path or a directory above it; / for a plain
        /// directory [default: the path]
        #[arg(long, value_name = "PATH")]
        mount_point: Option<String>,
        /// Let no container write there
        #[arg(long)]
        read_only: bool,
        /// Let containers that write there fail over without a proof that their old node is off; its late writes can
        /// then damage the files [default: off]
        #[arg(long, value_name = "on|off", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
        accept_late_writes: Option<bool>,
    },
    /// Changes the settings of a folder
    Set {
        /// Name of the folder
        name: String,
        /// Let containers that write there fail over without a proof that their old node is off; its late writes can
        /// then damage the files
        #[arg(long, required = true, action = clap::ArgAction::Set, value_name = "on|off", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
        accept_late_writes: bool,
    },
    /// Lists the folders, with the nodes that lack them
    #[command(alias = "ls")]
    List {
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Removes a folder that no container mounts; its files stay
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Name of the folder
        name: String,
    },
}

pub async fn run(session: &Session, command: Folder) -> Result<()> {
    let request_id = String::new();
    match command {
        Folder::Add { name, path, mount_point, read_only, accept_late_writes } => {
            let doing = format!("register folder {name}");
            let done = format!("folder {name} is registered; `quoratectl folder list` shows which nodes have it");
            let folder = v1::Folder {
                name: name.clone(),
                path,
                mount_point: mount_point.unwrap_or_default(),
                read_only,
                accept_late_writes,
                ..Default::default()
            };
            session.change(v1::RegisterFolderRequest { request_id, folder: Some(folder) }, &doing, &done).await?;
            // The folder is registered, whatever becomes of the wait.
            let _ = tokio::time::timeout(CHECKED_WITHIN, await_checks(session, &name)).await;
            Ok(())
        }
        Folder::Set { name, accept_late_writes } => {
            let (doing, done) = (format!("change folder {name}"), format!("folder {name} has the new settings"));
            let accept_late_writes = Some(accept_late_writes);
            session
                .change(v1::UpdateFolderRequest { request_id, folder: name, accept_late_writes }, &doing, &done)
                .await
        }
        Folder::List { stale } => {
            let reply = session
                .client
                .ask(v1::ListFoldersRequest { stale, ..Default::default() })
                .await
                .context("list the folders")?;
            session.print("ListFoldersReply", &reply, || listed(&reply.folders));
            Ok(())
        }
        Folder::Remove { name } => {
            let (doing, done) = (format!("remove folder {name}"), format!("folder {name} is removed"));
            session.change(v1::RemoveFolderRequest { request_id, folder: name }, &doing, &done).await
        }
    }
}

/// Waits until every node that is up has checked the folder. A container that is created sooner goes to the first node
/// that has, instead of the one that it prefers.
async fn await_checks(session: &Session, name: &str) -> Result<()> {
    loop {
        let folders = session.client.ask(v1::ListFoldersRequest::default()).await?.folders;
        let up = v1::ListNodesRequest { health: v1::NodeHealth::Up.into(), ..Default::default() };
        let nodes = session.client.ask_all(up).await?.nodes;
        let Some(folder) = folders.iter().find(|folder| folder.name == name) else { return Ok(()) };
        if nodes.iter().all(|node| folder.findings.iter().any(|finding| finding.node == node.name)) {
            return Ok(());
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn listed(folders: &[v1::Folder]) -> String {
    let rows = folders.iter().map(|folder| {
        let lacking = folder.findings.iter().filter(|it| !it.fault.is_empty());
        let lacking: Vec<String> = lacking.map(|it| format!("{}: {}", it.node, it.fault)).collect();
        vec![
            folder.name.clone(),
            folder.path.clone(),
            match (folder.read_only, folder.accept_late_writes()) {
                (true, _) => "read-only",
                (false, false) => "writable",
                (false, true) => "writable, late writes accepted",
            }
            .to_owned(),
            folder.containers.to_string(),
            format!("{} of {}", folder.findings.len() - lacking.len(), folder.findings.len()),
            dash(&lacking.join("\n")),
        ]
    });
    table(&["name", "path", "access", "containers", "nodes", "missing on"], rows)
}

/// Parses a container's mount: `media=/srv/media`, `media=/srv/media,ro`.
pub fn mount(text: &str) -> Result<v1::FolderUse, String> {
    let (name, path) = text.split_once('=').ok_or("is not a mount; give it as NAME=PATH or NAME=PATH,ro")?;
    let (path, read_only) = match path.rsplit_once(',') {
        None => (path, false),
        Some((path, "ro")) => (path, true),
        Some((path, "rw")) => (path, false),
        Some((_, option)) => return Err(format!("has the unknown option {option:?}; there are ro and rw")),
    };
    Ok(v1::FolderUse { name: name.to_owned(), path: path.to_owned(), read_only })
}

pub fn described(mount: &v1::FolderUse) -> String {
    format!("{} at {}{}", mount.name, mount.path, if mount.read_only { ", read-only" } else { "" })
}
