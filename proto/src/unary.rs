//! Serves calls with one request and one reply. tonic's own way compiles its whole handling of HTTP and frames again for
//! each of more than a hundred methods. Here it is compiled once, for encoded messages; `build.rs` puts it in place.

use std::pin::Pin;

use prost::Message;
use prost::bytes::Bytes;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, StdError};
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

use crate::codec::Verbatim;

/// Answers `call` by `method`. The limits are those of the request and of the reply, in bytes.
pub fn serve<S, Q, B>(
    mut method: S,
    call: http::Request<B>,
    limits: (Option<usize>, Option<usize>),
) -> Pin<Box<dyn Future<Output = http::Response<Body>> + Send>>
where
    S: UnaryService<Q, Response: Message, Future: Send + 'static> + Send + 'static,
    Q: Message + Default,
    B: http_body::Body<Error: Into<StdError> + Send> + Send + 'static,
{
    let method = Method(Box::new(move |call| {
        let (metadata, extensions, bytes) = call.into_parts();
        let answered =
            decode::<Q>(bytes).map(|request| method.call(Request::from_parts(metadata, extensions, request)));
        Box::pin(async move {
            let (metadata, reply, extensions) = answered?.await?.into_parts();
            Ok(Response::from_parts(metadata, reply.encode_to_vec().into(), extensions))
        })
    }));
    Box::pin(serve_encoded(method, call, limits))
}

async fn serve_encoded<B: http_body::Body<Error: Into<StdError> + Send> + Send + 'static>(
    method: Method,
    call: http::Request<B>,
    (request_max, reply_max): (Option<usize>, Option<usize>),
) -> http::Response<Body> {
    Grpc::new(Verbatim).apply_max_message_size_config(request_max, reply_max).unary(method, call).await
}

fn decode<Q: Message + Default>(bytes: Bytes) -> Result<Q, Status> {
    crate::check_entries::<Q>(&bytes)?;
    Q::decode(bytes).map_err(unreadable)
}

/// gRPC's list of status codes gives INTERNAL to a request that cannot be parsed.
fn unreadable(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

type Answer = BoxFuture<Response<Bytes>, Status>;

struct Method(Box<dyn FnMut(Request<Bytes>) -> Answer + Send>);

impl UnaryService<Bytes> for Method {
    type Response = Bytes;
    type Future = Answer;

    fn call(&mut self, request: Request<Bytes>) -> Answer {
        (self.0)(request)
    }
}
