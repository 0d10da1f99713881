//! Watch fan-out: the delay between sending a put and each watcher receiving its event.

use std::time::{Duration, Instant};

use k3sup_rs_store::rpc::client::Client;
use k3sup_rs_store::rpc::pb::etcdserverpb::watch_request::RequestUnion;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    PutRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::cluster::Cluster;
use super::load::{LoadResult, connections};

/// The prefix that all watchers watch.
pub(crate) const PREFIX: &str = "watched/";

/// Puts keys for `span`, each after all `watchers` have received the previous one, and measures
/// each event from the time its put was sent. The watchers of a connection share a stream, as in
/// etcd's own client.
pub(crate) async fn run(cluster: &Cluster, watchers: usize, span: Duration) -> LoadResult {
    let connections = connections(cluster, watchers).await;
    let (seen, mut heard) = mpsc::unbounded_channel();
    let mut tasks = tokio::task::JoinSet::new();
    for (at, connection) in connections.iter().enumerate() {
        let own = (watchers - at).div_ceil(connections.len());
        let opened = open(connection.clone(), own).await;
        tasks.spawn(listen(opened, seen.clone()));
    }
    let mut writer = connections[0].clone();
    let mut latencies = Vec::new();
    let started_at = Instant::now();
    let mut number = 0_u64;
    while started_at.elapsed() < span {
        number += 1;
        let key = format!("{PREFIX}{}", number % 100).into();
        let value = number.to_string().into();
        let sent = Instant::now();
        let request = PutRequest { key, value, ..PutRequest::default() };
        writer.kv.put(request).await.expect("a put succeeds");
        for _ in 0..watchers {
            let (got, at): (u64, Instant) = heard.recv().await.expect("an event");
            assert_eq!(got, number, "each watcher has each event once");
            latencies.push(at.saturating_duration_since(sent));
        }
    }
    LoadResult::of(latencies, started_at.elapsed())
}

/// A response stream, and the sender that keeps its request side open.
pub(crate) type OpenWatchStream =
    (tonic::Streaming<WatchResponse>, mpsc::UnboundedSender<WatchRequest>);

/// Opens a stream with this many watchers.
pub(crate) async fn open(mut connection: Client, watchers: usize) -> OpenWatchStream {
    let (ask, asked) = mpsc::unbounded_channel();
    let create = WatchCreateRequest {
        key: PREFIX.into(),
        range_end: "watched0".into(),
        ..WatchCreateRequest::default()
    };
    for _ in 0..watchers {
        let request =
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create.clone())) };
        ask.send(request).expect("the request stream is open");
    }
    let answers = connection.watch.watch(UnboundedReceiverStream::new(asked)).await;
    let mut answers = answers.expect("a stream").into_inner();
    for _ in 0..watchers {
        let answer = answers.message().await.expect("an answer").expect("the stream is open");
        assert!(answer.created && !answer.canceled, "a watcher is made");
    }
    (answers, ask)
}

async fn listen(opened: OpenWatchStream, seen: mpsc::UnboundedSender<(u64, Instant)>) {
    let (mut answers, _open) = opened;
    while let Ok(Some(answer)) = answers.message().await {
        let at = Instant::now();
        for event in &answer.events {
            let value = &event.kv.as_ref().expect("a key").value;
            let number = std::str::from_utf8(value).expect("text").parse().expect("a number");
            if seen.send((number, at)).is_err() {
                return;
            }
        }
    }
}
