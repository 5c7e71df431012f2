//! `template show`, `verify` and `discard`: the copies of a template on storages.

use anyhow::{Context, Result, bail};
use proto::v1::{self, TemplatePresence};

use super::Telling;
use crate::errors::CliError;
use crate::output::{dash, facts, memory, table, word};
use crate::session::Session;

/// Folder in which imports store templates, below a storage.
const IMPORTED: &str = "templates/sha256-";

pub fn table_of(copies: &[v1::TemplateCopy]) -> String {
    let rows = copies.iter().map(|copy| {
        let presence = word(copy.presence().as_str_name(), "TEMPLATE_PRESENCE_");
        vec![dash(&copy.node), dash(&copy.storage), presence, dash(&copy.problem)]
    });
    table(&["node", "storage", "found", "problem"], rows)
}

pub async fn show(session: &Session, name: &str) -> Result<()> {
    let what = || format!("show template {name}");
    let request = v1::TemplateInventoryRequest { page: None, template: name.to_owned() };
    let reply = session.client.ask_all(request).await.with_context(what)?;
    let list = v1::ListTemplatesRequest::default();
    let listed = session.client.ask_all(list).await.with_context(what)?.templates;
    let template = listed.into_iter().find(|it| it.name == name);
    let missing = || CliError::missing(format!("there is no template {name}"), "`quoratectl template list` shows them");
    let template = template.ok_or_else(missing).with_context(what)?;
    session.print("TemplateInventoryReply", &reply, || {
        let told = facts(&[
            ("name", template.name.clone()),
            ("kind", word(template.kind().as_str_name(), "TEMPLATE_KIND_")),
            ("version", template.version.clone()),
            ("digest", template.digest.clone()),
            ("path", template.path.clone()),
            ("architecture", template.architecture.clone()),
            ("fetched from", template.origin.clone()),
            ("size", if template.bytes == 0 { String::new() } else { memory(template.bytes) }),
            ("command", template.command.join(" ")),
            ("working dir", template.working_dir.clone()),
            ("user", template.user.clone()),
            ("stop signal", template.stop_signal.clone()),
        ]);
        match reply.templates.first().map(|it| it.copies.as_slice()) {
            None | Some([]) => told,
            Some(copies) => format!("{told}\n\n{}", table_of(copies)),
        }
    });
    Ok(())
}

/// Prints the state of every copy. Errs unless there is a copy and none is damaged.
pub async fn verify(session: &Session, request: v1::VerifyTemplateRequest) -> Result<()> {
    let what = format!("verify template {}", request.template);
    let mut telling = Telling::new(session.format, &what);
    let outcome = session.client.verify(request, |reply| {
        telling.tell(&reply.node, reply.phase(), reply.bytes, reply.bytes_total, reply.entries);
    });
    let outcome = outcome.await;
    drop(telling);
    let reply = outcome.with_context(|| what.clone())?;
    session.print("VerifyTemplateReply", &reply, || table_of(&reply.copies));
    whole(&reply.copies).context(what)
}

fn whole(copies: &[v1::TemplateCopy]) -> Result<()> {
    let wrong =
        |copy: &&v1::TemplateCopy| !matches!(copy.presence(), TemplatePresence::Present | TemplatePresence::Absent);
    if let Some(copy) = copies.iter().find(wrong) {
        let presence = word(copy.presence().as_str_name(), "TEMPLATE_PRESENCE_");
        let text = format!("on {} it is {presence}: {}", copy.storage, copy.problem);
        bail!(CliError::refused(
            text,
            "`quoratectl template sync` replaces it; give --from if no other storage has it"
        ));
    }
    match copies.iter().any(|copy| copy.presence() == TemplatePresence::Present) {
        true => Ok(()),
        false => bail!(CliError::refused("no storage that was checked has it", "import it again")),
    }
}

/// Returns the digest of an imported template, unless another template shares its files.
pub async fn unshared(session: &Session, name: &str) -> Result<Option<String>> {
    let listed = session.client.ask_all(v1::ListTemplatesRequest::default()).await;
    let listed = listed.with_context(|| format!("remove template {name}"))?.templates;
    let Some(own) = listed.iter().find(|it| it.name == name && it.path.starts_with(IMPORTED)) else { return Ok(None) };
    let is_shared = listed.iter().any(|it| it.name != name && (it.digest == own.digest || it.path == own.path));
    Ok(Some(own.digest.clone()).filter(|digest| !is_shared && !digest.is_empty()))
}

/// Errs if a copy was not deleted.
pub fn gone(reply: &v1::DiscardTemplateReply) -> Result<()> {
    let is_gone =
        |copy: &v1::TemplateCopy| matches!(copy.presence(), TemplatePresence::Discarded | TemplatePresence::Absent);
    match reply.copies.iter().find(|copy| !is_gone(copy)) {
        None => Ok(()),
        Some(copy) if copy.presence() == TemplatePresence::Claimed => {
            let text = format!("the copy on {} was imported again meanwhile, so it is kept", copy.storage);
            bail!(CliError::refused(text, "`quoratectl template list` shows the present state"))
        }
        Some(copy) if copy.presence() == TemplatePresence::Shared => {
            let next = "if no cluster needs it, remove its directory below `templates` there by hand";
            bail!(CliError::refused(format!("the copy on {} is kept: {}", copy.storage, copy.problem), next))
        }
        Some(copy) => {
            let text = format!("on {}: {}", copy.storage, copy.problem);
            bail!(CliError::refused(text, "repeat the command on a node that can write to the storage, with --node"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(node: &str, storage: &str, presence: TemplatePresence) -> v1::TemplateCopy {
        let (node, storage) = (node.to_owned(), storage.to_owned());
        v1::TemplateCopy {
            node,
            storage,
            presence: presence.into(),
            problem: "why".into(),
            lacks_ssh_server: Default::default(),
        }
    }

    #[test]
    fn whole_is_what_is_there_and_nowhere_damaged() {
        let present = copy("n", "a", TemplatePresence::Present);
        let says = |copies: &[v1::TemplateCopy]| whole(copies).err().map(|error| error.to_string());
        assert_eq!(says(&[present.clone(), copy("n", "b", TemplatePresence::Absent)]), None);
        assert_eq!(says(&[present, copy("n", "b", TemplatePresence::Damaged)]), Some("on b it is damaged: why".into()));
        let absent = copy("n", "b", TemplatePresence::Absent);
        assert_eq!(says(&[absent]), Some("no storage that was checked has it".into()));
        assert!(says(&[]).is_some());
    }

    #[test]
    fn what_was_imported_again_is_not_gone() {
        let reply = |presence| v1::DiscardTemplateReply { copies: vec![copy("n", "a", presence)] };
        assert!(gone(&reply(TemplatePresence::Discarded)).is_ok());
        assert!(gone(&reply(TemplatePresence::Absent)).is_ok());
        assert!(gone(&reply(TemplatePresence::Claimed)).is_err());
        assert!(gone(&reply(TemplatePresence::Unreadable)).is_err());
    }
}
