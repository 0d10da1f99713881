//! The workloads, and the state that a client keeps between requests.

use bytes::Bytes;
use k3sup_rs_store::rpc::client::Client;
use k3sup_rs_store::rpc::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use k3sup_rs_store::rpc::pb::etcdserverpb::request_op::Request;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use rand::RngExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

/// Bytes of each value.
const VALUE_BYTES: usize = 256;

/// The value of every key.
static VALUE: [u8; VALUE_BYTES] = [b'x'; VALUE_BYTES];

/// The default number of distinct keys.
pub(crate) const KEYS: usize = 100_000;

/// The number of keys in a range request.
const RANGE_KEYS: usize = 500;

/// The maximum number of attempts to open a keep-alive stream.
const STREAM_TRIES: usize = 20;

/// The TTL of a lease in seconds, which is longer than a round.
const LEASE_S: i64 = 600;

/// The percentage of gets in the mixed workload.
const GETS_PERCENT: u32 = 80;

/// The kind of request that a client sends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// Put a value.
    Put,
    /// A linearizable get of one key.
    Get,
    /// A serializable get of one key, which any member serves locally.
    Local,
    /// A linearizable range of 500 keys with their values.
    Range,
    /// An update as the Kubernetes API server sends it: a put if the key has the expected revision,
    /// else a get (`k8s.io/apiserver/pkg/storage/etcd3/store.go`). Each client has its own key.
    Txn,
    /// Four linearizable gets to one put.
    Mixed,
    /// A lease keep-alive. Each client has its own lease and stream.
    Keep,
}

impl Work {
    pub(crate) const ALL: [Self; 7] =
        [Self::Put, Self::Get, Self::Local, Self::Range, Self::Txn, Self::Mixed, Self::Keep];

    pub(crate) fn parse(name: &str) -> Self {
        Self::ALL.into_iter().find(|work| work.name() == name).expect("a kind of work")
    }

    /// Returns whether a server that stores nothing can answer this workload.
    pub(crate) fn suits_no_op(self) -> bool {
        !matches!(self, Self::Range | Self::Keep)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Local => "local",
            Self::Range => "range",
            Self::Txn => "txn",
            Self::Mixed => "mixed",
            Self::Keep => "keep",
        }
    }
}

fn key(number: usize) -> Bytes {
    format!("bench/{number:08}").into()
}

/// A put of the key with this number.
pub(crate) fn put(number: usize) -> PutRequest {
    PutRequest { key: key(number), value: Bytes::from_static(&VALUE), ..PutRequest::default() }
}

/// A client and its state.
pub(crate) struct LoadClient {
    work: Work,
    number: usize,
    connection: Client,
    /// The revision of the client's key.
    revision: i64,
    /// The client's lease and keep-alive stream.
    lease: Option<LeaseRenewal>,
}

struct LeaseRenewal {
    id: i64,
    ask: mpsc::UnboundedSender<LeaseKeepAliveRequest>,
    answers: Streaming<LeaseKeepAliveResponse>,
}

impl LoadClient {
    /// Creates the client with this number, ready for its first request.
    pub(crate) async fn begin(work: Work, number: usize, connection: Client) -> Self {
        let mut asker = Self { work, number, connection, revision: 0, lease: None };
        if work == Work::Keep {
            asker.lease = Some(asker.grant().await);
        }
        asker
    }

    /// Sends one request and waits for the response.
    pub(crate) async fn send_request(&mut self) {
        let drawn = rand::rng().random_range(0..KEYS);
        match self.work {
            Work::Get => self.get(drawn, false).await,
            Work::Local => self.get(drawn, true).await,
            Work::Range => self.range(drawn.min(KEYS - RANGE_KEYS)).await,
            Work::Mixed if rand::rng().random_range(0..100) < GETS_PERCENT => {
                self.get(drawn, false).await;
            }
            Work::Put | Work::Mixed => self.put(drawn).await,
            Work::Txn => self.update().await,
            Work::Keep => self.keep().await,
        }
    }

    async fn put(&mut self, number: usize) {
        self.connection.kv.put(put(number)).await.expect("a put succeeds");
    }

    async fn get(&mut self, number: usize, serializable: bool) {
        let request = RangeRequest { key: key(number), serializable, ..RangeRequest::default() };
        self.connection.kv.range(request).await.expect("a get succeeds");
    }

    async fn range(&mut self, first: usize) {
        let request = RangeRequest {
            key: key(first),
            range_end: key(first + RANGE_KEYS),
            ..RangeRequest::default()
        };
        let answer = self.connection.kv.range(request).await.expect("a range succeeds");
        assert_eq!(answer.into_inner().kvs.len(), RANGE_KEYS, "all keys are there");
    }

    async fn update(&mut self) {
        let key: Bytes = format!("update/{:08}", self.number).into();
        let unchanged = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(self.revision)),
            ..Compare::default()
        };
        let put = PutRequest { key: key.clone(), ..put(self.number) };
        let get = RangeRequest { key, ..RangeRequest::default() };
        let one = |request| vec![RequestOp { request: Some(request) }];
        let request = TxnRequest {
            compare: vec![unchanged],
            success: one(Request::RequestPut(put)),
            failure: one(Request::RequestRange(get)),
        };
        let answer = self.connection.kv.txn(request).await.expect("a transaction succeeds");
        let answer = answer.into_inner();
        // The comparison fails only on the first request, if an earlier round wrote the key. The
        // response then contains the revision.
        self.revision = if answer.succeeded {
            answer.header.expect("a header").revision
        } else {
            known(&answer.responses).expect("the key's revision")
        };
    }

    async fn grant(&mut self) -> LeaseRenewal {
        let request = LeaseGrantRequest { ttl: LEASE_S, id: 0 };
        let granted = self.connection.lease.lease_grant(request).await.expect("a lease");
        let id = granted.into_inner().id;
        for _ in 0..STREAM_TRIES {
            let (ask, asked) = mpsc::unbounded_channel();
            // The first request opens the stream.
            ask.send(LeaseKeepAliveRequest { id }).expect("the request stream is open");
            let stream = UnboundedReceiverStream::new(asked);
            let answers = self.connection.lease.lease_keep_alive(stream).await.expect("a stream");
            let mut answers = answers.into_inner();
            // An etcd member that is lagging rejects the request and closes the stream.
            if answers.message().await.is_ok() {
                return LeaseRenewal { id, ask, answers };
            }
        }
        panic!("no keep-alive is answered");
    }

    async fn keep(&mut self) {
        let kept = self.lease.as_mut().expect("a lease");
        kept.ask.send(LeaseKeepAliveRequest { id: kept.id }).expect("the request stream is open");
        kept.answered().await;
    }
}

impl LeaseRenewal {
    async fn answered(&mut self) {
        let answer = self.answers.message().await.expect("an answer").expect("the stream is open");
        assert!(answer.ttl > 0, "the lease lives");
    }
}

/// Returns the key's revision from a transaction's `failure` branch.
fn known(responses: &[k3sup_rs_store::rpc::pb::etcdserverpb::ResponseOp]) -> Option<i64> {
    use k3sup_rs_store::rpc::pb::etcdserverpb::response_op::Response;
    match responses.first()?.response.as_ref()? {
        Response::ResponseRange(range) => Some(range.kvs.first()?.mod_revision),
        _ => None,
    }
}
