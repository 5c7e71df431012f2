//! `container import --from`: describes the original, makes a spec from that, and lists how the two differ. Then it
//! uploads the files, and a node unpacks them.

mod source;
mod original;
mod proxmox;
mod openvz;
mod incus;
mod lxc;
mod guest;
mod shell;
mod target;
mod plan;
mod links;
mod compare;
#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::{Context, Result};
use proto::convert::import::EMPTY;
use proto::v1;
use serde_json::json;

use self::plan::ImportPlan;
use self::source::Source;
use self::target::Target;
use super::snapshots::until_filled;
use crate::client::Failure;
use crate::commands::spec::Spec;
use crate::commands::upload::Upload;
use crate::commands::{apply, network, storage_facts, template};
use crate::progress::Progress;
use crate::session::{Session, UNLIMITED, Wait};
use crate::{manifest, output};

/// How far an import goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Plan,
    /// It is refused if the container would be harmed by a difference from its original.
    Import,
    AcceptDifferences,
}

pub async fn run(session: &Session, options: Spec, path: &Path, mode: Mode, node: &str, wait: Wait) -> Result<()> {
    let only_plan = mode == Mode::Plan;
    let (wants_network, mut options) = (!options.no_network, options.message()?);
    let (name, from, request_id) = (options.name.clone(), path.display().to_string(), session.client.request_id());
    let doing = || format!("create {name} from {from}");
    network::name_by_address(session, &mut options.networks).await?;
    if options.storage.is_empty() {
        options.storage = storage_facts::only(session).await.with_context(doing)?;
    }
    let reading = Progress::new(session.format, &format!("read {from}"));
    let source = Source::open(path).with_context(doing)?;
    let mut original = source.describe().with_context(doing)?;
    drop(reading);
    if !wants_network {
        original.disconnect();
    }
    let target = Target::read(session, &options.storage).await?;
    let plan = ImportPlan::new(&original, &options, &target);
    let compare::Differences { lines: differences, is_harmful } = compare::differences(&original, &plan, &target);
    let spec = plan.spec;
    let lines = |mark: &str| differences.iter().map(|it| format!("{mark}not carried over: {it}\n")).collect::<String>();
    if only_plan {
        let whole = v1::Manifest { containers: vec![spec.clone()], ..Default::default() };
        let programs = || json!({ "manifest": output::json("Manifest", &whole), "notCarriedOver": differences });
        output::answer(session.format, programs, || manifest::write_short(&whole) + &lines("# "));
    }
    // Refusals come before an upload that may take an hour. A repeated request finds its own container.
    let mut node = node;
    if !session.repeats() {
        apply::ensure_new(session, &spec).await.with_context(doing)?;
        target.ensure_disk_holds(&spec, original.files.bytes).with_context(doing)?;
        node = target.node_with_room(&spec, node).with_context(doing)?;
    }
    if only_plan {
        return Ok(());
    }
    eprint!("{}", output::escaped(&lines("")));
    if is_harmful && mode != Mode::AcceptDifferences {
        let text = format!("{name} would probably fail, lack data or be exposed, for the first of these reasons");
        anyhow::bail!(crate::errors::CliError::refused(text, "mend that, or give --accept-differences"));
    }
    let upload = Upload::send_as(session, &source.path, &from, &spec.storage, node).await?;
    let created = async {
        template::fetch(session, EMPTY, &spec.storage, &upload.node).await?;
        let request = v1::ImportContainerRequest {
            request_id,
            spec: Some(spec),
            upload: upload.name.clone(),
            node: upload.node.clone(),
            ..Default::default()
        };
        anyhow::Ok(session.client.ask(request).await?)
    };
    let created = created.await;
    // Without an answer the job may exist, and need the upload.
    if created.as_ref().is_err_and(|error| !matches!(error.downcast_ref(), Some(Failure::Unreachable { .. }))) {
        upload.discard(session).await;
    }
    let created = created.with_context(doing)?;
    if !wait.or(true) {
        session.print("CreateContainerReply", &created, || {
            format!(
                "{name} is created as {} and gets the files of {from}{}",
                created.container,
                session.revision_note(created.revision)
            )
        });
        return Ok(());
    }
    let filled = until_filled(session, &created, &name, &from, UNLIMITED).await;
    // A container that is deleted before its job begins leaves its upload to us.
    if filled.is_err() && is_deleted(session, &created.container).await {
        upload.discard(session).await;
    }
    let filled = filled?;
    let next = format!("stop the original, then `quoratectl container start {name}` starts it");
    session.print("Container", &filled, || format!("{name} ({}) has the files of {from}; {next}", filled.id));
    Ok(())
}

async fn is_deleted(session: &Session, id: &str) -> bool {
    match session.client.ask(v1::GetContainerRequest { container: format!("@{id}"), ..Default::default() }).await {
        Ok(reply) => reply.container.is_none_or(|it| it.desired() == v1::DesiredState::Deleted),
        Err(failure) => matches!(failure, Failure::Problem(problem) if problem.code == tonic::Code::NotFound),
    }
}
