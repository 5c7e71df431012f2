//! A cluster member for tests: answers every gRPC call with the result of a closure.

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tonic::Status;
use tonic::transport::server::{Server, TcpIncoming};

/// Serves until the test ends, and returns the address. `answer` gets the method, as `NodeService.Drain`, and the
/// encoded request; it returns the encoded replies and the final status.
pub async fn member(
    answer: impl Fn(String, Bytes) -> (Vec<Vec<u8>>, Result<(), Status>) + Clone + Send + Sync + 'static,
) -> String {
    let serve = move |call: Request<Body>| async move {
        let method = call.uri().path().trim_start_matches("/quorate.v1.").replace('/', ".");
        let request = first_message(call.into_body()).await;
        // A gRPC message follows a flag for compression and four bytes of length.
        let (replies, end) = answer(method, request.slice(5..));
        if let (true, Err(refusal)) = (replies.is_empty(), &end) {
            return refusal.clone().into_http::<Body>();
        }
        let mut trailers = HeaderMap::new();
        end.err().unwrap_or_else(|| Status::ok("")).add_header(&mut trailers).expect("a status fits");
        let frames = replies.into_iter().map(|reply| Frame::data(framed(&reply)));
        let frames: Vec<Result<Frame<Bytes>, !>> = frames.chain([Frame::trailers(trailers)]).map(Ok).collect();
        let body = Body::new(StreamBody::new(tokio_stream::iter(frames)));
        Response::builder().header("content-type", "application/grpc").body(body).expect("it has its parts")
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("its address").to_string();
    let server = Server::builder().add_routes(axum::Router::new().fallback(serve).into());
    tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
    address
}

/// Returns the first message of a call with its header. The client may go on sending.
async fn first_message(mut body: Body) -> Bytes {
    let mut heard = Vec::new();
    let is_whole = |heard: &[u8]| {
        let length = heard.get(1..5).and_then(|length| length.try_into().ok()).map(u32::from_be_bytes);
        length.is_some_and(|length| heard.len() >= 5 + length as usize)
    };
    while !is_whole(&heard) {
        let frame = body.frame().await.expect("the client says something").expect("and does not break off");
        heard.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
    }
    heard.into()
}

fn framed(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).expect("a test's message is small").to_be_bytes();
    [&[0], &length[..], message].concat().into()
}
