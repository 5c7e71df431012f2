//! Passes the parts of an upload to the node that writes them to a storage.

use proto::convert::request;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};
use proto::{Problem, methods, v1};
use tonic::{Request, Response, Status};

use crate::agents::tasks;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Gateway, Repeat};

/// Maximum size of a part. The node's orders wait behind it.
const PART_MAX: usize = 512 << 10;

pub async fn upload(gateway: &Gateway, call: Request<v1::UploadRequest>) -> Result<Response<v1::UploadReply>, Status> {
    let (context, path) = (CallContext::of(&call), methods::storage::UPLOAD);
    let written =
        gateway.on_leader(context, path, Repeat::Reads, call.into_inner(), async |active, asked: v1::UploadRequest| {
            let state = active.handle.read().await?;
            if asked.data.len() > PART_MAX {
                return Err(Problem::invalid("data", "has more than 512 KiB; send it in parts").into());
            }
            let upload =
                cluster::Name::new(&asked.upload).map_err(|error| Problem::invalid("upload", error.to_string()))?;
            let storage = request::storage(&state, "storage", &asked.storage).map_err(Problem::from)?;
            let node = (!asked.node.is_empty()).then(|| request::node(&state, "node", &asked.node));
            let part = wire::WriteUpload {
                storage_path: storage.kind.folder().to_owned(),
                upload: upload.to_string(),
                offset: asked.offset,
                data: asked.data.into(),
                discard: asked.discard,
            };
            let has_storage = |node: &cluster::Node| {
                let found = state.node_report(node.id).and_then(|kept| kept.report.storages.get(&storage.name));
                found.is_none_or(|found| found.is_usable())
            };
            let usable = || {
                state.nodes().find(|node| node.accepts_new_work() && has_storage(node) && active.sessions.has(node.id))
            };
            let node = node.transpose().map_err(Problem::from)?.or_else(usable);
            if asked.offset == 0 {
                crate::rpc::audit::record(&active, None, &format!("upload {upload} on storage {}", storage.name))
                    .await?;
            }
            match tasks::answer(&active, &state, node, || agent_task::What::WriteUpload(part.clone())).await? {
                (node, Report::Uploaded(_)) => Ok(v1::UploadReply { node: node.to_string() }),
                (node, _) => Err(tasks::off_topic(&node).into()),
            }
        });
    written.await
}
