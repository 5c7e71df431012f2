//! Passes calls on to the leader with the bytes in which they arrived. A member decodes each call to check it, and
//! decoding drops fields that its version does not know. If it encoded the call again, a newer leader would not see
//! these fields, and the client would be told that the call succeeded. So the encoded messages are kept beside the
//! decoded ones.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http_body::{Frame, SizeHint};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field};
use proto::Verbatim;
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codec::Codec;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::Service;

use super::auth::OnBehalf;
use super::gateway::ANSWER_BYTES;

/// Metadata key of a call that another member passed on. It is not passed on again.
pub const HOP: &str = "quorate-passed-on";
/// Time limit of a call without a deadline.
const PATIENCE: Duration = Duration::from_secs(15);
/// Time by which answers are sent before the client's deadline, so that they arrive.
const MARGIN: Duration = Duration::from_millis(5);

/// The deadline of a call, whether it was passed on, and its encoded messages. Cheap to clone.
#[derive(Clone)]
pub struct CallContext {
    pub deadline: Instant,
    pub passed_on: bool,
    encoded: Encoded,
    /// Who made the call, for the member that it is passed on to.
    on_behalf: Option<OnBehalf>,
}

/// Returns another call of the same client. It must not be passed on with the encoded message of `call`.
pub fn beside<Q, R>(call: &Request<Q>, request: R) -> Request<R> {
    let mut extensions = call.extensions().clone();
    extensions.remove::<Encoded>();
    Request::from_parts(call.metadata().clone(), extensions, request)
}

impl CallContext {
    pub fn of<Q>(call: &Request<Q>) -> CallContext {
        CallContext::of_parts(call.metadata(), call.extensions())
    }

    fn of_parts(metadata: &MetadataMap, extensions: &http::Extensions) -> CallContext {
        let patience = given_time(metadata).map_or(PATIENCE, |given| given.saturating_sub(MARGIN));
        let encoded = extensions.get::<Encoded>().cloned().unwrap_or_default();
        let on_behalf = extensions.get::<OnBehalf>().cloned();
        CallContext { deadline: Instant::now() + patience, passed_on: metadata.contains_key(HOP), encoded, on_behalf }
    }

    /// Appends `addition`, an encoded message of the same type, to the only message of the call: the fields are merged.
    pub fn add(&self, addition: &[u8]) {
        if let Some(message) = self.encoded.messages().whole.front_mut() {
            *message = [&message[..], addition].concat().into();
        }
    }

    /// Appends `additions[n]` to item `n` of a batch, which is the only message of the call.
    pub fn add_to_items(&self, additions: &[impl Message]) {
        if let Some(message) = self.encoded.messages().whole.front_mut()
            && let Some(longer) = with_additions(message, additions)
        {
            *message = longer;
        }
    }

    /// Sends the call to `channel` and returns its answer.
    pub async fn unary<Q, R>(&self, channel: Channel, path: &'static str, request: &Q) -> Result<Response<R>, Status>
    where
        Q: Message,
        R: Message + Default + Send + 'static,
    {
        decoded(self.exchange(channel, path, self.message(request)).await?)
    }

    /// As [`CallContext::unary`], with encoded messages.
    pub async fn exchange(
        &self,
        channel: Channel,
        path: &'static str,
        request: Bytes,
    ) -> Result<Response<Bytes>, Status> {
        let mut client = ready(channel).await?;
        let mut call = Request::new(request);
        call.set_timeout(self.deadline.saturating_duration_since(Instant::now()));
        client.unary(self.marked(call), PathAndQuery::from_static(path), Verbatim).await
    }

    /// Sends the call to `channel` and returns its stream of answers, without a deadline.
    pub async fn server_streaming<Q, R>(
        &self,
        channel: Channel,
        path: &'static str,
        request: &Q,
    ) -> Result<Response<Streaming<R>>, Status>
    where
        Q: Message,
        R: Message + Default + Send + 'static,
    {
        let mut client = ready(channel).await?;
        let call = Request::new(self.message(request));
        client.server_streaming(self.marked(call), PathAndQuery::from_static(path), PassthroughCodec::default()).await
    }

    /// Sends a stream of requests to `channel`. `requests` must be all requests of this call, in their order.
    pub async fn streaming<Q, R>(
        &self,
        channel: Channel,
        path: &'static str,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<Response<Streaming<R>>, Status>
    where
        Q: Message,
        R: Message + Default + Send + 'static,
    {
        let mut client = ready(channel).await?;
        let encoded = self.encoded.clone();
        let as_they_came = tokio_stream::StreamExt::map(requests, move |request| {
            let came = encoded.messages().whole.pop_front();
            came.unwrap_or_else(|| request.encode_to_vec().into())
        });
        let call = Request::new(as_they_came);
        client.streaming(self.marked(call), PathAndQuery::from_static(path), PassthroughCodec::default()).await
    }

    /// Marks a call as passed on, and says for whom.
    fn marked<Q>(&self, mut call: Request<Q>) -> Request<Q> {
        let mut headers = std::mem::take(call.metadata_mut()).into_headers();
        headers.insert(HOP, http::HeaderValue::from_static("1"));
        if let Some(on_behalf) = &self.on_behalf {
            on_behalf.add_to(&mut headers);
        }
        *call.metadata_mut() = MetadataMap::from_headers(headers);
        call
    }

    /// Returns the encoded message. Calls from REST have none and are encoded here, because all of their fields are
    /// known.
    pub fn message(&self, request: &impl Message) -> Bytes {
        self.encoded.messages().whole.front().cloned().unwrap_or_else(|| request.encode_to_vec().into())
    }
}

/// Decodes the answer of another member.
pub fn decoded<R: Message + Default>(response: Response<Bytes>) -> Result<Response<R>, Status> {
    let (metadata, bytes, extensions) = response.into_parts();
    let reply = R::decode(bytes).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Response::from_parts(metadata, reply, extensions))
}

async fn ready(channel: Channel) -> Result<Grpc<Channel>, Status> {
    let mut client = Grpc::new(channel).max_decoding_message_size(ANSWER_BYTES);
    client.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
    Ok(client)
}

fn given_time(metadata: &MetadataMap) -> Option<Duration> {
    timeout(metadata.get("grpc-timeout")?.to_str().ok()?)
}

/// The value of a `grpc-timeout` header. Source: gRPC over HTTP/2, "Timeout".
fn timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let value: u64 = Some(digits).filter(|digits| (1..=8).contains(&digits.len()))?.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(value * 3_600),
        "M" => Duration::from_secs(value * 60),
        "S" => Duration::from_secs(value),
        "m" => Duration::from_millis(value),
        "u" => Duration::from_micros(value),
        "n" => Duration::from_nanos(value),
        _ => return None,
    })
}

/// Returns `batch` with `additions[n]` appended to entry `n` of its field 1, or `None` if their numbers differ.
fn with_additions(batch: &[u8], additions: &[impl Message]) -> Option<Bytes> {
    let mut rest = batch;
    let mut longer = Vec::with_capacity(batch.len() + 48 * additions.len());
    let mut additions = additions.iter();
    while !rest.is_empty() {
        let field = rest;
        let (number, kind) = decode_key(&mut rest).ok()?;
        if (number, kind) == (1, WireType::LengthDelimited) {
            let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
            let (item, behind) = rest.split_at_checked(length)?;
            let addition = additions.next()?.encode_to_vec();
            encode_key(number, kind, &mut longer);
            encode_varint((item.len() + addition.len()) as u64, &mut longer);
            longer.extend_from_slice(item);
            longer.extend_from_slice(&addition);
            rest = behind;
        } else {
            skip_field(kind, number, &mut rest, DecodeContext::default()).ok()?;
            longer.extend_from_slice(&field[..field.len() - rest.len()]);
        }
    }
    Some(longer.into())
}

/// A codec that sends encoded messages and decodes the answers.
struct PassthroughCodec<R>(PhantomData<R>);

impl<R> Default for PassthroughCodec<R> {
    fn default() -> PassthroughCodec<R> {
        PassthroughCodec(PhantomData)
    }
}

impl<R: Message + Default + Send + 'static> Codec for PassthroughCodec<R> {
    type Encode = Bytes;
    type Decode = R;
    type Encoder = Verbatim;
    type Decoder = <ProstCodec<R, R> as Codec>::Decoder;

    fn encoder(&mut self) -> Verbatim {
        Verbatim
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<R, R>::default().decoder()
    }
}

/// The encoded messages of a call that have arrived. They are recorded only while a copy of this value exists.
#[derive(Clone, Default)]
struct Encoded(Arc<Mutex<Messages>>);

#[derive(Default)]
struct Messages {
    whole: VecDeque<Bytes>,
    /// The beginning of the next message, with its header.
    part: BytesMut,
}

impl Encoded {
    fn messages(&self) -> MutexGuard<'_, Messages> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Messages {
    /// Adds data of the body, which consists of gRPC frames: a flag, the length in four bytes, and the message.
    fn arrived(&mut self, data: &[u8]) {
        self.part.extend_from_slice(data);
        while let Some(&[_, a, b, c, d]) = self.part.first_chunk() {
            let length = u32::from_be_bytes([a, b, c, d]) as usize;
            if self.part.len() - 5 < length {
                return;
            }
            self.part.advance(5);
            self.whole.push_back(self.part.split_to(length).freeze());
        }
    }
}

/// A gRPC service that records the encoded messages of its calls for [`CallContext`].
#[derive(Clone)]
pub struct Recording<S> {
    inner: S,
    /// Whether calls of a path may be passed on.
    passes_on: fn(&str) -> bool,
}

impl<S> Recording<S> {
    pub fn new(inner: S, passes_on: fn(&str) -> bool) -> Recording<S> {
        Recording { inner, passes_on }
    }
}

impl<S: Service<http::Request<Body>>> Service<http::Request<Body>> for Recording<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut call: http::Request<Body>) -> S::Future {
        if (self.passes_on)(call.uri().path()) {
            let encoded = Encoded::default();
            let messages = Arc::downgrade(&encoded.0);
            call.extensions_mut().insert(encoded);
            call = call.map(|body| Body::new(Recorded { body, messages }));
        }
        self.inner.call(call)
    }
}

/// A request body that records its messages while they may be needed. Streams that this member serves itself are not
/// recorded.
struct Recorded {
    body: Body,
    messages: Weak<Mutex<Messages>>,
}

impl http_body::Body for Recorded {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(data) = frame.data_ref()
            && let Some(messages) = self.messages.upgrade()
        {
            messages.lock().unwrap_or_else(PoisonError::into_inner).arrived(data);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use proto::v1;

    use super::*;

    #[test]
    fn timeouts_are_read_as_grpc_writes_them() {
        assert_eq!(timeout("100m"), Some(Duration::from_millis(100)));
        assert_eq!(timeout("2S"), Some(Duration::from_secs(2)));
        for bad in ["", "m", "5", "999999999S", "-1S", "1ä"] {
            assert_eq!(timeout(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn messages_are_found_wherever_the_body_was_cut() {
        let body = [&[0, 0, 0, 0, 3][..], b"one", &[0, 0, 0, 0, 0], &[0, 0, 0, 0, 5], b"three"].concat();
        for cut in 1..body.len() {
            let mut messages = Messages::default();
            body.chunks(cut).for_each(|data| messages.arrived(data));
            assert_eq!(messages.whole, [&b"one"[..], b"", b"three"], "cut at {cut}");
        }
    }

    /// The member that is asked draws the ids. Each item has a field 100 of a newer version.
    #[test]
    fn ids_are_added_to_the_items_of_a_batch_and_unknown_fields_stay() {
        let item = |name: &str| v1::AnnotateContainerRequest { container: name.into(), ..Default::default() };
        let with_id = |id: &str| v1::AnnotateContainerRequest { request_id: id.into(), ..Default::default() };
        let unknown = [0xa2, 0x06, 0x03, b'n', b'e', b'w'];
        let mut batch = Vec::new();
        for name in ["web", "db"] {
            let item = [item(name).encode_to_vec(), unknown.to_vec()].concat();
            batch.extend([0x0a, u8::try_from(item.len()).expect("short")]);
            batch.extend(item);
        }
        batch.extend(unknown);
        let longer = with_additions(&batch, &[with_id("a"), with_id("b")]).expect("two items");
        let decoded = v1::BatchAnnotateContainersRequest::decode(&longer[..]).expect("a batch");
        let named = |id: &str, name: &str| v1::AnnotateContainerRequest { request_id: id.into(), ..item(name) };
        assert_eq!(decoded.items, [named("a", "web"), named("b", "db")]);
        assert_eq!(longer.windows(unknown.len()).filter(|part| **part == unknown).count(), 3);
        assert_eq!(with_additions(&batch, &[with_id("a")]), None);
        assert_eq!(with_additions(&batch[..batch.len() - 1], &[with_id("a"), with_id("b")]), None);
    }
}
