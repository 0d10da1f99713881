//! Converts between JSON bodies and messages, builds error responses, and maps request headers to
//! gRPC metadata.

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

/// The maximum request body size in bytes, stored as a request extension.
#[derive(Clone, Copy)]
pub(super) struct BodyLimit(pub(super) usize);

impl BodyLimit {
    /// Returns the limit attached to a request.
    pub(super) fn from_request(request: &tonic::Request<()>) -> usize {
        request.extensions().get::<Self>().map_or(0, |limit| limit.0)
    }
}

/// The prefix with which etcd's gateway marks headers that carry gRPC metadata.
const METADATA_PREFIX: &str = "grpc-metadata-";

/// Handles a unary call. This is compiled for each RPC, so it does only what needs their types.
pub(super) fn unary<'a, Q: DeserializeOwned, A: Serialize + 'a>(
    request: Request<Body>,
    call: impl FnOnce(tonic::Request<Q>) -> Call<'a, tonic::Response<A>> + Send + 'a,
) -> BoxFuture<'a, Response<Body>> {
    let untyped: UntypedCall<'a> = Box::new(|request| {
        let response = call(decode_request(request)?);
        Ok(Box::pin(async move {
            serde_json::to_vec(response.await?.get_ref())
                .map_err(|error| Status::internal(error.to_string()))
        }))
    });
    Box::pin(serve_unary(request, untyped))
}

/// A call in progress.
type Call<'a, T> = BoxFuture<'a, Result<T, Status>>;

/// Decodes a request and starts the call, which yields the encoded response.
type UntypedCall<'a> =
    Box<dyn FnOnce(tonic::Request<Value>) -> Result<Call<'a, Vec<u8>>, Status> + Send + 'a>;

async fn serve_unary(request: Request<Body>, call: UntypedCall<'_>) -> Response<Body> {
    let response = async { call(read_single_value(request).await?)?.await };
    match response.await {
        Ok(body) => ok_response(Body::new(http_body_util::Full::new(Bytes::from(body)))),
        Err(status) => error_response(&status),
    }
}

/// Parses the whole body as one message.
pub(super) async fn read_single_message<Q: DeserializeOwned>(
    request: Request<Body>,
) -> Result<tonic::Request<Q>, Status> {
    decode_request(read_single_value(request).await?)
}

/// Parses the whole body as one JSON object. An empty body counts as an empty object.
async fn read_single_value(request: Request<Body>) -> Result<tonic::Request<Value>, Status> {
    let (head, body) = split(request)?;
    let body = Limited::new(body, BodyLimit::from_request(&head)).collect().await;
    let body = body.map_err(|error| invalid_argument_status(&error))?.to_bytes();
    let mut values = JsonDecoder::default();
    values.push(&body);
    let value = values.next(true)?.unwrap_or_else(|| json!({}));
    Ok(head.map(|()| value))
}

fn decode_request<Q: DeserializeOwned>(
    request: tonic::Request<Value>,
) -> Result<tonic::Request<Q>, Status> {
    let (metadata, extensions, value) = request.into_parts();
    match serde_json::from_value(value) {
        Ok(message) => Ok(tonic::Request::from_parts(metadata, extensions, message)),
        Err(error) => Err(invalid_argument_status(&error)),
    }
}

/// Splits an HTTP request into the gRPC request head and the body.
pub(super) fn split(request: Request<Body>) -> Result<(tonic::Request<()>, Body), Status> {
    if request.method() != Method::POST {
        return Err(Status::unimplemented("Method Not Allowed"));
    }
    let (parts, body) = request.into_parts();
    let mut head = tonic::Request::new(());
    *head.metadata_mut() = metadata(&parts.headers);
    *head.extensions_mut() = parts.extensions;
    Ok((head, body))
}

/// Builds gRPC metadata from the `authorization` header and the headers with the metadata prefix.
fn metadata(headers: &HeaderMap) -> MetadataMap {
    let entries = headers.iter().filter_map(|(name, value)| {
        let name = match name.as_str() {
            "authorization" => "authorization",
            other => other.strip_prefix(METADATA_PREFIX)?,
        };
        Some((http::HeaderName::try_from(name).ok()?, value.clone()))
    });
    MetadataMap::from_headers(entries.collect())
}

/// An incremental decoder for a sequence of JSON values.
#[derive(Default)]
pub(super) struct JsonDecoder {
    unread: Vec<u8>,
}

impl JsonDecoder {
    /// Appends more bytes of the body.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    /// Returns the number of buffered bytes that are not yet decoded.
    pub(super) fn unread(&self) -> usize {
        self.unread.len()
    }

    /// Returns the next message if it is complete. If `is_end_of_body` is set, an incomplete
    /// message is an error.
    pub(super) fn next<Q: DeserializeOwned>(
        &mut self,
        is_end_of_body: bool,
    ) -> Result<Option<Q>, Status> {
        let mut values = serde_json::Deserializer::from_slice(&self.unread).into_iter::<Value>();
        let mut value = match values.next() {
            None => return Ok(None),
            Some(Ok(value)) => value,
            Some(Err(error)) if error.is_eof() && !is_end_of_body => return Ok(None),
            Some(Err(error)) => return Err(invalid_argument_status(&error)),
        };
        let read = values.byte_offset();
        self.unread.drain(..read);
        drop_nulls(&mut value);
        if !value.is_object() {
            return Err(Status::invalid_argument("the request is not a JSON object"));
        }
        serde_json::from_value(value).map(Some).map_err(|error| invalid_argument_status(&error))
    }
}

/// Removes null fields, so that they count as absent.
fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(values) => values.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

fn invalid_argument_status(error: &dyn std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Builds a success response with the given body.
pub(super) fn ok_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let grpc = HeaderValue::from_static("application/grpc");
    headers.insert("grpc-metadata-content-type", grpc);
    response
}

/// Builds an error response. `error` duplicates `message` for clients written before etcd 3.5.
pub(in crate::rpc) fn error_response(status: &Status) -> Response<Body> {
    let (text, code) = (status.message(), status.code() as i32);
    json_error_response(status, &json!({ "error": text, "code": code, "message": text }))
}

/// Builds the error response for a stream that fails before its first message.
pub(super) fn stream_error_response(status: &Status) -> Response<Body> {
    json_error_response(status, &stream_error(status))
}

/// Builds the final value of a failed stream, with the fields used both before and after etcd 3.5.
pub(super) fn stream_error(status: &Status) -> Value {
    let http = http_status(status.code());
    let code = status.code() as i32;
    json!({ "error": {
        "grpc_code": code,
        "http_code": http.as_u16(),
        "message": status.message(),
        "http_status": http.canonical_reason().unwrap_or_default(),
        "code": code,
    } })
}

fn json_error_response(status: &Status, body: &Value) -> Response<Body> {
    let mut response = Response::new(Body::new(body.to_string()));
    *response.status_mut() = http_status(status.code());
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

/// Maps a gRPC code to an HTTP status (grpc-gateway `runtime/errors.go`).
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::super::pb;
    use super::*;

    fn range(text: &str) -> Result<pb::RangeRequest, Status> {
        let mut messages = JsonDecoder::default();
        messages.push(text.as_bytes());
        messages.next(true).map(Option::unwrap_or_default)
    }

    #[test]
    fn accepts_every_json_form_that_etcd_accepts() {
        let wanted = pb::RangeRequest {
            key: Bytes::from_static(b"a"),
            limit: 7,
            sort_order: pb::range_request::SortOrder::Descend.into(),
            keys_only: true,
            ..Default::default()
        };
        for text in [
            r#"{"key":"YQ==","limit":"7","sort_order":"DESCEND","keys_only":true}"#,
            r#"{"key":"YQ","limit":7,"sortOrder":2,"keysOnly":true,"revision":null,"what":[1]}"#,
        ] {
            assert_eq!(range(text).unwrap(), wanted, "{text}");
        }
        assert_eq!(range("").unwrap(), pb::RangeRequest::default());
        assert_eq!(range("{}").unwrap(), pb::RangeRequest::default());
        assert_eq!(range(r#"{"sort_order":"WRONG"} {"#).unwrap(), pb::RangeRequest::default());
        for bad in ["{", "[]", "null", "1", r#"{"key":"!!"}"#, r#"{"limit":"x"}"#, r#"{"key":1}"#] {
            assert_eq!(range(bad).unwrap_err().code(), Code::InvalidArgument, "{bad}");
        }
    }

    #[test]
    fn messages_are_taken_as_they_arrive() {
        let mut messages = JsonDecoder::default();
        let mut next = |bytes: &[u8], last| {
            messages.push(bytes);
            messages.next::<pb::LeaseKeepAliveRequest>(last).map(|message| message.map(|m| m.id))
        };
        assert_eq!(next(b"{\"ID\":\"1", false).unwrap(), None);
        assert_eq!(next(b"2\"}{\"ID\":3}  {", false).unwrap(), Some(12));
        assert_eq!(next(b"", false).unwrap(), Some(3));
        assert_eq!(next(b"", false).unwrap(), None);
        assert_eq!(next(b"", true).unwrap_err().code(), Code::InvalidArgument);
    }
}
