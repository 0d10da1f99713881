//! Streaming calls: the request is a sequence of JSON values, and the response has one line per
//! message.

use std::convert::Infallible;
use std::future::Future;

use bytes::Bytes;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use http::{Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tonic::Status;
use tonic::body::Body;

use super::json::{
    BodyLimit, JsonDecoder, ok_response, read_single_message, split, stream_error,
    stream_error_response,
};

/// Handles a bidirectional streaming call.
pub(super) async fn bidirectional<Q, A>(
    request: Request<Body>,
    call: impl FnOnce(
        tonic::Request<BoxStream<'static, Result<Q, Status>>>,
    ) -> Result<BoxStream<'static, Result<A, Status>>, Status>,
) -> Response<Body>
where
    Q: DeserializeOwned + Send + 'static,
    A: Serialize + Send + 'static,
{
    let opened = split(request).and_then(|(head, body)| {
        let bytes_max = BodyLimit::from_request(&head);
        call(head.map(|()| requests(body, bytes_max)))
    });
    match opened {
        Ok(responses) => start_response(responses).await,
        Err(status) => stream_error_response(&status),
    }
}

/// Starts the response once the first message is ready, so that an earlier error determines the
/// HTTP status.
async fn start_response<A, S>(mut responses: S) -> Response<Body>
where
    A: Serialize + Send + 'static,
    S: Stream<Item = Result<A, Status>> + Send + Unpin + 'static,
{
    match responses.next().await {
        Some(Err(status)) => stream_error_response(&status),
        first => ok_response(lines(stream::iter(first).chain(responses))),
    }
}

/// Handles a server-streaming call.
pub(super) async fn server_streaming<Q, A, S, F>(
    request: Request<Body>,
    call: impl FnOnce(tonic::Request<Q>) -> F,
) -> Response<Body>
where
    Q: DeserializeOwned + Default,
    A: Serialize + Send + 'static,
    S: Stream<Item = Result<A, Status>> + Send + 'static,
    F: Future<Output = Result<tonic::Response<S>, Status>>,
{
    let opened = async { call(read_single_message(request).await?).await };
    match opened.await {
        Ok(responses) => start_response(Box::pin(responses.into_inner())).await,
        Err(status) => stream_error_response(&status),
    }
}

/// The unread part of a request body and the bytes not yet decoded.
struct RequestBodyReader {
    body: Body,
    decoder: JsonDecoder,
    body_ended: bool,
    failed: bool,
    bytes_max: usize,
}

impl RequestBodyReader {
    async fn next<Q: DeserializeOwned>(&mut self) -> Option<Result<Q, Status>> {
        while !self.failed {
            match self.decoder.next(self.body_ended) {
                Ok(Some(message)) => return Some(Ok(message)),
                Ok(None) if self.body_ended => return None,
                Ok(None) => {}
                Err(status) => return Some(self.fail(status)),
            }
            if self.decoder.unread() > self.bytes_max {
                return Some(
                    self.fail(Status::invalid_argument(
                        "a message in the request body is too large",
                    )),
                );
            }
            match self.body.frame().await {
                None => self.body_ended = true,
                Some(Ok(frame)) => {
                    if let Some(bytes) = frame.data_ref() {
                        self.decoder.push(bytes);
                    }
                }
                Some(Err(error)) => {
                    return Some(self.fail(Status::cancelled(error.to_string())));
                }
            }
        }
        None
    }

    fn fail<Q>(&mut self, status: Status) -> Result<Q, Status> {
        self.failed = true;
        Err(status)
    }
}

fn requests<Q>(body: Body, bytes_max: usize) -> BoxStream<'static, Result<Q, Status>>
where
    Q: DeserializeOwned + Send + 'static,
{
    let messages = JsonDecoder::default();
    let reader =
        RequestBodyReader { body, decoder: messages, body_ended: false, failed: false, bytes_max };
    let next = |mut reader: RequestBodyReader| async move { Some((reader.next().await?, reader)) };
    stream::unfold(reader, next).boxed()
}

/// Encodes each message as one line, so that a client can read them one by one.
fn lines<A, S>(responses: S) -> Body
where
    A: Serialize + Send + 'static,
    S: Stream<Item = Result<A, Status>> + Send + 'static,
{
    let lines = responses.map(|response| {
        let line = response.and_then(|response| {
            let line = serde_json::to_string(&json!({ "result": response }));
            line.map_err(|error| Status::internal(error.to_string()))
        });
        let line = line.unwrap_or_else(|status| stream_error(&status).to_string());
        Ok::<_, Infallible>(Frame::data(Bytes::from(line + "\n")))
    });
    Body::new(StreamBody::new(lines))
}
