//! Sends encoded requests and returns encoded replies. One copy of the code for retries, time limits and HTTP/2 serves
//! all methods this way; a copy for each method took half the build time of the client.

use std::time::Duration;

use prost::bytes::Bytes;
use proto::Verbatim;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Response, Status};

use crate::access::Line;

/// Maximum size of a reply: a page of containers with large specs fits in.
pub const REPLY_MAX: usize = 64 << 20;

/// Calls the method at `path` once. `within` tells the server when to give up.
pub async fn unary(
    channel: Line,
    path: &'static str,
    request: Bytes,
    within: Duration,
) -> Result<Response<Bytes>, Status> {
    let mut request = Request::new(request);
    request.set_timeout(within);
    let mut grpc = Grpc::new(channel).max_decoding_message_size(REPLY_MAX);
    grpc.ready().await.map_err(|error| Status::unknown(format!("the connection is not ready: {error}")))?;
    grpc.unary(request, PathAndQuery::from_static(path), Verbatim).await
}
