//! Restores what a cluster has beside its containers and their objects: settings, accounts, notification targets and
//! the schedules of backups. Accounts and targets that exist here are left as they are.

use anyhow::{Context, Result, bail};
use proto::v1;

use super::rebuild::Rebuild;
use super::targets;
use crate::errors::CliError;
use crate::output::word;
use crate::session::Session;

/// Returns what a restore would create, in words.
pub fn planned(saved: &v1::SavedDefinition, is_rehearsal: bool) -> Vec<String> {
    let Some(cluster) = &saved.cluster else { return Vec::new() };
    let accounts = cluster
        .accounts
        .iter()
        .map(|it| format!("account {} would be created without tokens, unless it exists", described(it)));
    let targets = cluster.notification_targets.iter().filter(|_| !is_rehearsal);
    let targets = targets.map(|it| format!("notification target {} would send to {}", it.name, it.destination));
    ["the settings would be restored".to_owned()].into_iter().chain(accounts).chain(targets).collect()
}

fn described(account: &v1::Account) -> String {
    format!("{} ({})", account.name, word(account.role().as_str_name(), "ACCOUNT_ROLE_"))
}

impl Rebuild<'_> {
    /// Notes the result of one step. A failure makes the restore incomplete, and holds up nothing else.
    fn attempt<T>(&mut self, what: &str, done: &str, result: Result<T>) {
        match result {
            Ok(_) => self.note(format!("{what} {done}")),
            Err(error) => {
                self.note(format!("{error:#}"));
                self.missing.insert(what.to_owned());
            }
        }
    }
}

/// With `is_repeated` the settings that differ are only named. Somebody may have changed them to make the containers
/// fit.
pub async fn restore_settings(
    session: &Session,
    rebuild: &mut Rebuild<'_>,
    saved: &v1::SavedDefinition,
    is_repeated: bool,
) -> Result<()> {
    let Some(v1::SavedCluster { settings: Some(settings), catalogue, .. }) = &saved.cluster else { return Ok(()) };
    let now = session.client.ask(v1::GetSettingsRequest::default()).await.context("read the settings")?.settings;
    for (name, request) in proto::convert::settings::requests(&now.unwrap_or_default(), settings) {
        if is_repeated {
            rebuild.note(format!(
                "setting {name} differs from the old cluster's; `quoratectl cluster settings` changes it"
            ));
            continue;
        }
        let result = session.client.ask(request).await.with_context(|| format!("restore setting {name}"));
        rebuild.attempt(&format!("setting {name}"), "is restored", result);
    }
    if !catalogue.is_empty() {
        let request = v1::SetCatalogueRequest { url: catalogue.clone(), ..Default::default() };
        rebuild.attempt("the catalogue", "is restored", session.order(request, "restore the catalogue").await);
    }
    if let Some(network) = saved.manifest.iter().flat_map(|it| &it.networks).find(|it| it.is_default) {
        let request = v1::SetDefaultNetworkRequest { network: network.name.clone(), ..Default::default() };
        rebuild.attempt("the default network", "is restored", session.order(request, "set the default network").await);
    }
    Ok(())
}

/// Creates the accounts without tokens. A backup cannot know which tokens were revoked after it, and any node can forge
/// one.
pub async fn restore_accounts(session: &Session, rebuild: &mut Rebuild<'_>, saved: &v1::SavedDefinition) -> Result<()> {
    let Some(accounts) = saved.cluster.as_ref().map(|it| &it.accounts).filter(|it| !it.is_empty()) else {
        return Ok(());
    };
    let list = async || session.client.ask(v1::ListAccountsRequest::default()).await.context("list the accounts");
    let create = async |account: &v1::Account| {
        let request = v1::SetAccountRequest { account: account.name.clone(), role: account.role, ..Default::default() };
        session.client.ask(request).await?;
        // Its first token was shown to nobody.
        let created = list().await?.accounts.into_iter().filter(|it| it.name == account.name);
        for token in created.flat_map(|it| it.tokens) {
            let request =
                v1::RemoveTokenRequest { account: account.name.clone(), token_id: token.id, ..Default::default() };
            session.client.ask(request).await?;
        }
        anyhow::Ok(())
    };
    let here = list().await?.accounts;
    for account in accounts.iter().filter(|it| here.iter().all(|own| own.name != it.name)) {
        let (name, what) = (&account.name, format!("account {}", described(account)));
        match create(account).await.with_context(|| format!("create account {name}")) {
            // A practice cluster has no encryption, and so no accounts.
            Err(error) if rebuild.is_rehearsal => rebuild.note(format!("{error:#}")),
            result => rebuild.attempt(
                &what,
                &format!("is created; `quoratectl account token {name}` creates a token"),
                result,
            ),
        }
    }
    Ok(())
}

pub async fn restore_notifications(
    session: &Session,
    rebuild: &mut Rebuild<'_>,
    saved: &v1::SavedDefinition,
) -> Result<()> {
    let Some(cluster) = &saved.cluster else { return Ok(()) };
    let here =
        session.client.ask(v1::ListNotificationsRequest::default()).await.context("list the notifications")?.targets;
    for target in cluster.notification_targets.iter().filter(|it| here.iter().all(|own| own.name != it.name)) {
        let what = format!("notification target {}", target.name);
        let request = v1::ApplyNotificationTargetRequest {
            request_id: String::new(),
            target: Some(target.clone()),
            ..Default::default()
        };
        let result = session.order(request, &format!("create {what}")).await;
        rebuild.attempt(&what, &format!("sends to {} again", target.destination), result);
    }
    Ok(())
}

/// Errs if the containers here may be those of a rehearsal, which has changed their files.
pub fn ensure_no_rehearsal(rebuild: &Rebuild<'_>, source: &str) -> Result<()> {
    if rebuild.here.backup_targets.iter().any(|it| it.name == source && it.read_only()) {
        bail!(CliError::refused(
            format!("{source} is read-only, so the containers here may be those of a rehearsal"),
            format!(
                "restore into a new cluster; to go on with these files and read-only folders, run `quoratectl backup \
                 target set {source} --writable` first"
            )
        ));
    }
    Ok(())
}

/// Returns the writable targets that the old cluster uses too. Errs if this cluster makes backups there.
pub fn shared_targets(rebuild: &Rebuild<'_>, manifest: &v1::Manifest, source: &str) -> Result<Vec<v1::BackupTarget>> {
    let is_shared = |it: &v1::BackupTarget| {
        it.name == source || manifest.backup_targets.iter().any(|saved| saved.address == it.address)
    };
    let shared: Vec<_> =
        rebuild.here.backup_targets.iter().filter(|it| is_shared(it) && !it.read_only()).cloned().collect();
    let is_used = |it: &&v1::BackupTarget| it.schedule.is_some() || it.covered + it.overdue > 0;
    if let Some(v1::BackupTarget { name, .. }) = shared.iter().find(is_used) {
        bail!(CliError::refused(
            format!("this cluster makes backups to {name}, and a rehearsal would end them"),
            "rehearse in a new cluster, and give it no schedule"
        ));
    }
    Ok(shared)
}

/// Makes the `shared` targets read-only, so that a rehearsal writes nothing there.
pub async fn protect_targets(
    session: &Session,
    rebuild: &mut Rebuild<'_>,
    shared: Vec<v1::BackupTarget>,
) -> Result<()> {
    for own in shared {
        let note = format!("backup target {} is read-only here", own.name);
        targets::apply(session, v1::BackupTarget { read_only: Some(true), ..own }, vec!["read_only".into()]).await?;
        rebuild.note(note);
    }
    Ok(())
}

/// Gives the targets of this cluster the schedules that they had, unless they have one. `source` has the manifest.
pub async fn resume_schedules(
    session: &Session,
    rebuild: &mut Rebuild<'_>,
    manifest: &v1::Manifest,
    source: &str,
) -> Result<()> {
    for saved in &manifest.backup_targets {
        let is_same = |it: &&v1::BackupTarget| {
            it.address == saved.address || it.name == source && manifest.backup_targets.len() == 1
        };
        match (rebuild.here.backup_targets.iter().find(is_same).cloned(), &saved.schedule) {
            (None, _) => rebuild.note(format!(
                "backup target {} at {} must be added again with its secrets",
                saved.name, saved.address
            )),
            (Some(own), _) if own.read_only() => {
                rebuild.note(format!("backup target {} is read-only, so nothing is saved there", own.name));
            }
            (Some(own), Some(schedule))
                if own.schedule.as_ref().is_none_or(|it| it.every_ms == 0) && schedule.every_ms > 0 =>
            {
                let note = format!("backups to {} are made {} again", own.name, targets::when(schedule));
                targets::apply(
                    session,
                    v1::BackupTarget { schedule: Some(schedule.clone()), ..own },
                    vec!["schedule".into()],
                )
                .await?;
                rebuild.note(note);
            }
            _ => {}
        }
    }
    Ok(())
}
