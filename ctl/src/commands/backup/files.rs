//! `backup ls`: lists the files of a backup.

use anyhow::{Context, Result};
use clap::Args;
use proto::v1::{self, BackupKind};

use super::{On, Which, choose, print_list};
use crate::output::{escaped, memory, table, utc};
use crate::session::Session;

/// Number of files in one answer, which is the most that the API gives. Each answer reads the repository again.
const PAGE: u32 = 1_000;

#[derive(Args)]
#[command(after_help = "Example: quoratectl backup ls web /etc/nginx --at 2026-11-22")]
pub struct Ls {
    /// Name of a container, or the id of a backup
    name: Option<String>,
    /// Directory or file in the container [default with an id, --backup, --at or --disk: /]
    path: Option<String>,
    #[command(flatten)]
    which: Which,
    /// NAME is that of a shared disk, and PATH lies in it
    #[arg(long, requires = "name")]
    disk: bool,
    /// Without a path: list only the newest backup of each
    #[arg(long, conflicts_with_all = ["path", "backup", "at", "disk"])]
    latest: bool,
    #[command(flatten)]
    on: On,
}

pub async fn list(session: &Session, Ls { name, path, mut which, disk, latest, on: On { target } }: Ls) -> Result<()> {
    let (mut name, asks_for_files) = (name.unwrap_or_default(), path.is_some() || which.at.is_some() || disk);
    let may_be_id = cluster::apply::check_backup_id(&name).is_ok();
    // `ls` is also the released short form of `list`, so a name with backups comes before an id.
    if which.backup.is_empty() && (may_be_id || !asks_for_files) {
        let request =
            v1::ListBackupsRequest { target: target.clone(), name: name.clone(), latest, ..Default::default() };
        let listed = super::list(session, request).await?;
        if may_be_id && listed.backups.is_empty() && !super::exists(session, &name).await {
            which.backup = std::mem::take(&mut name);
        } else if !asks_for_files {
            return print_list(session, &name, &listed).await;
        }
    }
    let kind = match (disk, name.is_empty() && !which.backup.is_empty()) {
        (true, _) => BackupKind::Disk,
        (false, true) => BackupKind::Unspecified,
        (false, false) => BackupKind::Container,
    };
    let backup = choose(session, &target, kind, &name, &which, super::Purpose::Look).await?.backup.unwrap_or_default();
    let disk = match backup.kind() {
        BackupKind::Disk => backup.name,
        _ if disk => name,
        _ => String::new(),
    };
    let path = format!("/{}", path.unwrap_or_default().trim_start_matches('/'));
    let mut request = v1::ListBackupFilesRequest { page: None, target, backup: backup.id, path, disk };
    let (mut whole, mut token) = (v1::ListBackupFilesReply::default(), String::new());
    loop {
        request.page = Some(v1::PageRequest { size: PAGE, token });
        let reply = session.client.ask_slowly(request.clone()).await.context("list the files")?;
        (whole.directory, token) = (reply.directory, reply.page.unwrap_or_default().next_token);
        whole.files.extend(reply.files);
        if token.is_empty() {
            break;
        }
    }
    session.print("ListBackupFilesReply", &whole, || listed(&whole.files));
    Ok(())
}

fn listed(files: &[v1::BackupFile]) -> String {
    let row = |it: &v1::BackupFile| {
        let link = if it.link_target.is_empty() { String::new() } else { format!(" -> {}", it.link_target) };
        let (owner, name) = (format!("{}:{}", it.user, it.group), escaped(&format!("{}{link}", it.name)));
        vec![it.r#type.clone(), format!("{:04o}", it.mode), owner, memory(it.bytes), utc(it.modified_unix_ms), name]
    };
    table(&["type", "mode", "owner", "size", "modified", "name"], files.iter().map(row))
}
