//! Clients that read and write at random, and record each request, its timing and its response.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize};
use std::time::{Duration, Instant};

use k3sup_rs_store::rpc::client::{Client, connect};
use k3sup_rs_store::rpc::pb::etcdserverpb as pb;
use pb::request_op::Request as Wish;
use pb::response_op::Response as Answer;
use tokio::time::timeout;

use crate::support::seed::Random;

/// The timeout of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of keys that the clients share.
const KEYS: u64 = 6;

/// A key's value and modification revision, or `None` if the key does not exist.
pub(super) type KeyValueAt = Option<(String, i64)>;

/// A request and its response.
#[derive(Clone, Debug)]
pub(super) enum CallOutcome {
    /// A put of a unique value. The revision is `None` if no response arrived.
    Put { value: String, revision: Option<i64> },
    /// A linearizable read.
    Get { held: KeyValueAt, revision: i64 },
    /// A compare-and-swap that reads the key on failure. The outcome is `None` if no response
    /// arrived.
    Swap { before: i64, value: String, outcome: Option<(bool, KeyValueAt, i64)> },
    /// A deletion: whether there was a key, and the revision.
    Delete { outcome: Option<(bool, i64)> },
}

/// One call.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub key: String,
    pub started_at: Instant,
    pub ended: Instant,
    pub heard: CallOutcome,
}

pub(super) fn put(key: &str, value: &str) -> pb::PutRequest {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    pb::PutRequest { key, value, ..Default::default() }
}

pub(super) fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

fn held(range: &pb::RangeResponse) -> KeyValueAt {
    range.kvs.first().map(|kv| (String::from_utf8_lossy(&kv.value).into_owned(), kv.mod_revision))
}

fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.unwrap().revision
}

/// Returns the response if the call succeeds in time.
pub(super) async fn heard<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Option<T> {
    timeout(CALL_TIMEOUT, call).await.ok()?.ok().map(tonic::Response::into_inner)
}

/// Makes random calls until `is_over` is set. Each call goes to a single member, which may be
/// partitioned.
pub(super) async fn client(
    urls: Vec<String>,
    name: usize,
    seed: u64,
    is_over: Arc<AtomicBool>,
) -> Vec<Call> {
    let mut random = Random::of(seed);
    let clients: Vec<Client> =
        urls.iter().map(|url| connect(std::slice::from_ref(url), None).unwrap()).collect();
    let (mut calls, mut known) = (Vec::new(), HashMap::new());
    while !is_over.load(SeqCst) {
        // All clients sleep until the same instant, so that calls overlap and an hour's history
        // fits in memory.
        if random.below(3) == 0 {
            let now = std::time::UNIX_EPOCH.elapsed().unwrap().subsec_millis();
            tokio::time::sleep(Duration::from_millis((100 - now % 100).into())).await;
        }
        let client = &clients[usize::try_from(random.below(clients.len() as u64)).unwrap()];
        let key = format!("key/{}", random.below(KEYS));
        let value = format!("{name}/{}", calls.len());
        let before = known.get(&key).copied().unwrap_or(0);
        let begun = Instant::now();
        let heard = match random.below(10) {
            0..4 => read(client, &key).await,
            4..7 => Some(write(client, &key, value).await),
            7..9 => Some(swap(client, &key, before, value).await),
            _ => Some(delete(client, &key).await),
        };
        let ended = Instant::now();
        // A read without a response carries no information.
        let Some(heard) = heard else { continue };
        let now = match &heard {
            CallOutcome::Put { revision, .. } => *revision,
            CallOutcome::Get { held, .. } => held.as_ref().map(|(_, revision)| *revision),
            CallOutcome::Swap { outcome, .. } => outcome.as_ref().map(|(made, held, revision)| {
                if *made { *revision } else { held.as_ref().map_or(0, |(_, revision)| *revision) }
            }),
            CallOutcome::Delete { .. } => Some(0),
        };
        known.insert(key.clone(), now.unwrap_or(before));
        calls.push(Call { key, started_at: begun, ended, heard });
    }
    calls
}

async fn read(client: &Client, key: &str) -> Option<CallOutcome> {
    let answer = heard(client.kv.clone().range(get(key))).await?;
    Some(CallOutcome::Get { held: held(&answer), revision: revision(answer.header) })
}

async fn write(client: &Client, key: &str, value: String) -> CallOutcome {
    let answer = heard(client.kv.clone().put(put(key, &value))).await;
    CallOutcome::Put { value, revision: answer.map(|answer| revision(answer.header)) }
}

async fn delete(client: &Client, key: &str) -> CallOutcome {
    let request = pb::DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() };
    let answer = heard(client.kv.clone().delete_range(request)).await;
    CallOutcome::Delete {
        outcome: answer.map(|answer| (answer.deleted > 0, revision(answer.header))),
    }
}

async fn swap(client: &Client, key: &str, before: i64, value: String) -> CallOutcome {
    let op = |wish| vec![pb::RequestOp { request: Some(wish) }];
    let request = pb::TxnRequest {
        compare: vec![pb::Compare {
            result: pb::compare::CompareResult::Equal.into(),
            target: pb::compare::CompareTarget::Mod.into(),
            key: key.to_owned().into(),
            target_union: Some(pb::compare::TargetUnion::ModRevision(before)),
            ..Default::default()
        }],
        success: op(Wish::RequestPut(put(key, &value))),
        failure: op(Wish::RequestRange(get(key))),
    };
    let answer = heard(client.kv.clone().txn(request)).await;
    let outcome = answer.map(|answer| {
        let read = match answer.responses.first().and_then(|op| op.response.as_ref()) {
            Some(Answer::ResponseRange(range)) => held(range),
            _ => None,
        };
        (answer.succeeded, read, revision(answer.header))
    });
    CallOutcome::Swap { before, value, outcome }
}

/// A watch event: the revision, the key, and the value unless the key was deleted.
pub(super) type Event = (i64, String, Option<String>);

/// Watches all keys from the first revision through any available member, until revision `last`
/// arrives. `most_events` counts the events of the watcher that is furthest ahead.
pub(super) async fn watcher(
    urls: Vec<String>,
    seed: u64,
    last: Arc<AtomicI64>,
    most_events: Arc<AtomicUsize>,
) -> Vec<Event> {
    let mut random = Random::of(seed);
    let mut events: Vec<Event> = Vec::new();
    loop {
        let url = &urls[usize::try_from(random.below(urls.len() as u64)).unwrap()];
        let client = connect(std::slice::from_ref(url), None).unwrap();
        let start_revision = events.last().map_or(1, |(revision, ..)| revision + 1);
        let create = pb::WatchCreateRequest {
            key: "key/".into(),
            range_end: "key0".into(),
            start_revision,
            ..Default::default()
        };
        let request = pb::WatchRequest {
            request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
        };
        // Keep the request stream open while responses are read.
        let requests =
            tokio_stream::StreamExt::chain(tokio_stream::once(request), tokio_stream::pending());
        let mut stream = heard(client.watch.clone().watch(requests)).await;
        while let Some(answers) = &mut stream {
            let wanted = last.load(SeqCst);
            if wanted > 0 && events.last().is_some_and(|(revision, ..)| *revision >= wanted) {
                return events;
            }
            let Ok(Ok(Some(answer))) = timeout(CALL_TIMEOUT, answers.message()).await else {
                break;
            };
            for event in answer.events {
                let kv = event.kv.unwrap();
                let is_put = event.r#type == 0;
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                events.push((kv.mod_revision, text(&kv.key), is_put.then(|| text(&kv.value))));
            }
            most_events.fetch_max(events.len(), SeqCst);
        }
    }
}
