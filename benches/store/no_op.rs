//! A server that stores nothing. It shows the cost of gRPC, TLS and sockets alone, and the highest
//! rate that a client can reach on this machine.

use futures::stream::Empty;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use k3sup_rs_core::pki::{KeyPairPem, tls};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_store::rpc::pb::etcdserverpb as pb;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tonic::{Request, Response, Status};

/// Serves until the process is killed. The arguments are the address and, for mutual TLS, the
/// files of the CA, the certificate and the key.
pub(crate) async fn serve(arguments: &[String]) {
    let (address, files) = arguments.split_first().expect("an address");
    let acceptor = (!files.is_empty()).then(|| acceptor(files));
    let listener = TcpListener::bind(address).await.expect("a free address");
    loop {
        let (stream, _) = listener.accept().await.expect("a connection");
        stream.set_nodelay(true).expect("a TCP socket");
        let acceptor = acceptor.clone();
        tokio::spawn(async move {
            let Some(acceptor) = acceptor else { return serve_connection(stream).await };
            // The check whether the server listens closes its connection without a handshake.
            if let Ok(stream) = acceptor.accept(stream).await {
                serve_connection(stream).await;
            }
        });
    }
}

fn acceptor(files: &[String]) -> TlsAcceptor {
    let read = |at: usize| std::fs::read_to_string(&files[at]).expect("a PEM file");
    let pair = KeyPairPem { certificate: read(1), key: Secret::new(read(2)) };
    let config = tls::server(&pair, &read(0), tls::ClientAuth::Required, &[b"h2"]);
    config.expect("a TLS configuration").into()
}

/// Serves a connection with hyper alone, as the store does. tonic's server adds layers.
async fn serve_connection(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let service = TowerToHyperService::new(pb::kv_server::KvServer::new(NoOpKv));
    let builder = http2::Builder::new(TokioExecutor::new());
    // Clients disconnect abruptly at the end of a round.
    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
}

/// A KV service that responds immediately and stores nothing.
pub(crate) struct NoOpKv;

type Answer<T> = Result<Response<T>, Status>;

/// Returns an empty response.
fn empty<T: Default>() -> Response<T> {
    Response::new(T::default())
}

#[tonic::async_trait]
impl pb::kv_server::Kv for NoOpKv {
    async fn range(&self, _: Request<pb::RangeRequest>) -> Answer<pb::RangeResponse> {
        Ok(empty())
    }

    type RangeStreamStream = Empty<Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(&self, _: Request<pb::RangeRequest>) -> Answer<Self::RangeStreamStream> {
        Ok(Response::new(futures::stream::empty()))
    }

    async fn put(&self, _: Request<pb::PutRequest>) -> Answer<pb::PutResponse> {
        // The client requires a header.
        let header = Some(pb::ResponseHeader::default());
        Ok(Response::new(pb::PutResponse { header, prev_kv: None }))
    }

    async fn delete_range(
        &self,
        _: Request<pb::DeleteRangeRequest>,
    ) -> Answer<pb::DeleteRangeResponse> {
        Ok(empty())
    }

    async fn txn(&self, _: Request<pb::TxnRequest>) -> Answer<pb::TxnResponse> {
        let header = Some(pb::ResponseHeader::default());
        Ok(Response::new(pb::TxnResponse { header, succeeded: true, responses: Vec::new() }))
    }

    async fn compact(&self, _: Request<pb::CompactionRequest>) -> Answer<pb::CompactionResponse> {
        Ok(empty())
    }
}
