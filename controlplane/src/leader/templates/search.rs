//! Searches the catalogue of templates, which a node reads.

use std::sync::Arc;

use proto::wire::agent_task::What;
use proto::wire::catalogue_read::Entry;
use proto::wire::task_report::Report;
use proto::{Problem, v1};

use crate::agents::tasks;
use crate::member::ActiveMember;
use crate::rpc::gateway::Failure;

pub async fn search(
    active: Arc<ActiveMember>,
    request: v1::SearchTemplatesRequest,
) -> Result<v1::SearchTemplatesReply, Failure> {
    let state = active.handle.read().await?;
    let catalogue = proto::convert::import::catalogue(&state, "").map_err(Problem::from)?;
    let (node, report) = tasks::answer(&active, &state, None, || What::ReadCatalogue(catalogue.clone())).await?;
    let Report::Catalogue(read) = report else { return Err(tasks::off_topic(&node).into()) };
    let words = request.text.to_lowercase();
    let entries = read.entries.into_iter().filter(|it| {
        let text = format!("{} {}", it.aliases.join(" "), it.description).to_lowercase();
        words.split_whitespace().all(|word| text.contains(word))
    });
    let entry =
        |Entry { aliases, description, version, bytes }| v1::CatalogueEntry { aliases, description, version, bytes };
    Ok(v1::SearchTemplatesReply { entries: entries.map(entry).collect(), catalogue })
}
