//! Passes the messages and the error of a gRPC answer on without their secrets. `proto::convert::redaction` knows what is secret.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut as _, Bytes, BytesMut};
use http_body::Frame;
use proto::convert::redaction::{Answers, error_without_secrets};
use tonic::Status;
use tonic::body::Body;

/// Length of the flag and the size that come before each message.
const HEAD: usize = 5;

/// Rewrites the error in the headers or trailers of an answer.
pub fn redact_error(headers: &mut http::HeaderMap) {
    if let Some(error) = Status::from_header_map(headers).as_ref().and_then(error_without_secrets) {
        headers.remove(Status::GRPC_MESSAGE);
        headers.remove(Status::GRPC_STATUS_DETAILS);
        // If the new text cannot be written, the code alone remains.
        let _ = error.add_header(headers);
    }
}

pub struct Redacted {
    body: Body,
    answers: Answers,
    /// Bytes that have arrived and are not passed on yet.
    held: BytesMut,
}

impl Redacted {
    pub fn new(body: Body, answers: Answers) -> Redacted {
        Redacted { body, answers, held: BytesMut::new() }
    }

    fn next_message(&mut self) -> Option<Result<Bytes, Status>> {
        let [_, size @ ..] = *self.held.first_chunk::<HEAD>()?;
        let length = Some(HEAD + u32::from_be_bytes(size) as usize).filter(|length| *length <= self.held.len())?;
        let redacted = self.answers.without_secrets(&self.held.split_to(length)[HEAD..]);
        Some(redacted.map_err(|error| Status::internal(format!("cannot read the answer: {error}"))).map(|message| {
            let mut framed = BytesMut::with_capacity(HEAD + message.len());
            framed.put_u8(0);
            framed.put_u32(message.len() as u32);
            framed.put_slice(&message);
            framed.freeze()
        }))
    }
}

impl http_body::Body for Redacted {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        loop {
            if let Some(message) = this.next_message() {
                return Poll::Ready(Some(message.map(Frame::data)));
            }
            let mut next = ready!(Pin::new(&mut this.body).poll_frame(cx));
            if let Some(trailers) = next.as_mut().and_then(|frame| frame.as_mut().ok()?.trailers_mut()) {
                redact_error(trailers);
            }
            match next.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
                Some(data) => this.held.extend_from_slice(data),
                None => return Poll::Ready(next),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.held.is_empty() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_loses_the_output_of_a_probe_also_in_its_details() {
        let problem =
            proto::Problem::new(tonic::Code::FailedPrecondition, "wrong-state", "db is held: exit code 1: hunter2");
        let mut headers = http::HeaderMap::new();
        Status::from(problem).add_header(&mut headers).expect("it fits");
        redact_error(&mut headers);
        let status = Status::from_header_map(&headers).expect("it stays an error");
        assert_eq!(
            (status.message(), &*proto::Problem::from(&status).reason),
            ("db is held: exit code 1: (hidden)", "wrong-state")
        );
        assert!(!String::from_utf8_lossy(status.details()).contains("hunter2"));
    }
}
