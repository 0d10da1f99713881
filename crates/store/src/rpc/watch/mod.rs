//! The Watch service.
//!
//! A stream has no task or queue of its own. Its responses come from a state machine (`session`)
//! that is polled when the connection can accept more data, and that then processes client requests
//! and key events. A client that does not read blocks only itself.

mod codec;
mod session;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use http::{Request, Response};
use hyper::body::Incoming;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::server::{Grpc, StreamingService};
use tonic::{Status, Streaming};

use self::codec::{EncodedWatchResponse, WatchCodec};
pub(crate) use self::session::WatchRequests;
use self::session::WatchSession;
use super::member::{Member, ServedBy};
use super::metrics::Rpc;
use super::pb::etcdserverpb::{WatchRequest, WatchResponse};

/// The path of the service's only RPC.
pub(crate) const PATH: &str = "/etcdserverpb.Watch/Watch";

/// The Watch service of a member.
#[derive(Clone)]
pub(crate) struct WatchService(pub(crate) Member);

impl WatchService {
    /// Serves a call to [`PATH`]. Requests are limited to `limit` bytes.
    pub(crate) async fn serve(self, request: Request<Incoming>, limit: usize) -> Response<Body> {
        let mut grpc = Grpc::new(WatchCodec)
            .apply_max_message_size_config(Some(limit), None)
            .accept_compressed(CompressionEncoding::Gzip)
            .send_compressed(CompressionEncoding::Gzip);
        grpc.streaming(self, request).await
    }

    /// Opens a watch stream for an in-process caller, without gRPC framing.
    pub(crate) fn open(
        &self,
        request: tonic::Request<WatchRequests>,
    ) -> Result<BoxStream<'static, Result<WatchResponse, Status>>, Status> {
        let responses = self.responses(request)?;
        Ok(responses.map(|response| response.and_then(EncodedWatchResponse::into_message)).boxed())
    }

    fn responses(
        &self,
        request: tonic::Request<WatchRequests>,
    ) -> Result<BoxStream<'static, Result<EncodedWatchResponse, Status>>, Status> {
        let member = self.0.clone();
        if let Err(refusal) = member.admit(request.metadata(), ServedBy::Voters) {
            member.metrics.handled(Rpc::Watch, refusal.0);
            return Err(refusal.into());
        }
        let session = WatchSession::new(member, request);
        let responses = stream::unfold(session, |mut session| async move {
            session.next().await.map(|response| (response, session))
        });
        Ok(responses.boxed())
    }
}

impl StreamingService<WatchRequest> for WatchService {
    type Response = EncodedWatchResponse;
    type ResponseStream = BoxStream<'static, Result<EncodedWatchResponse, Status>>;
    type Future = BoxFuture<'static, Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<WatchRequest>>) -> Self::Future {
        let responses = self.responses(request.map(StreamExt::boxed));
        Box::pin(async { responses.map(tonic::Response::new) })
    }
}
