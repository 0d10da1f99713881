//! Tests of whole clusters in this process, with each node on its own loopback address.

mod resets;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::limits::{AGENT_HEALTH_PORT, SUPERVISOR_PORT};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_store::raft::api::ConsensusError;
use k3sup_rs_store::store::types::{Command, KeyRange, Put, RangeQuery};
use tokio::task::JoinHandle;

use super::agent::Agent;
use super::config::{AgentConfig, ConfigValues, ServerConfig};
use super::identity::DataDir;
use super::server::Server;
use super::{client, secrets};

/// A generous timeout, because the tests run concurrently on small machines.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// One test's addresses and directories.
struct LoopbackCluster {
    directory: tempfile::TempDir,
    /// The address prefix `127.a.b.`, unique to this process and test.
    network: String,
}

impl LoopbackCluster {
    fn new(test: u32) -> Self {
        let process = std::process::id();
        let (a, b) = (64 + process % 61, process / 61 % 250);
        let network = format!("127.{a}.{b}.{}", test * 2);
        Self { directory: tempfile::tempdir().unwrap(), network }
    }

    /// Returns the address of node `number`, which must be below 10.
    fn address(&self, number: u32) -> String {
        format!("{}{number}", self.network)
    }

    fn url(&self, number: u32) -> String {
        format!("https://{}:{SUPERVISOR_PORT}", self.address(number))
    }

    fn data(&self, number: u32) -> DataDir {
        DataDir::new(self.directory.path().join(number.to_string()).join("data"))
    }

    fn values(&self, number: u32, name: &str, more: &[(&'static str, &str)]) -> ConfigValues {
        let (address, data) = (self.address(number), self.data(number));
        let data = data.path().to_string_lossy().into_owned();
        let mut given = vec![
            ("node-name", vec![name]),
            ("node-ip", vec![address.as_str()]),
            ("bind-address", vec![address.as_str()]),
            ("data-dir", vec![data.as_str()]),
        ];
        given.extend(more.iter().map(|(flag, text)| (*flag, vec![*text])));
        ConfigValues::from_command_line(given)
    }

    fn server(&self, number: u32, more: &[(&'static str, &str)]) -> ServerConfig {
        let values = self.values(number, &format!("server{number}"), more);
        let file = self.directory.path().join(number.to_string()).join("config.yaml");
        ServerConfig::from_values(&values, &file).unwrap()
    }

    async fn start(&self, number: u32, more: &[(&'static str, &str)]) -> Result<Server, Failure> {
        let server = Server::start(self.server(number, more)).await?;
        match tokio::time::timeout(TEST_TIMEOUT, server.ready()).await.unwrap() {
            Ok(()) => Ok(server),
            Err(failure) => {
                server.stop().await;
                Err(failure)
            }
        }
    }

    /// Returns the token that the first server wrote.
    fn token(&self) -> String {
        std::fs::read_to_string(self.data(1).token()).unwrap()
    }

    async fn joined(&self, number: u32) -> Server {
        let (url, token) = (self.url(1), self.token());
        self.start(number, &[("server", &url), ("token", &token)]).await.unwrap()
    }

    async fn view(&self, number: u32, port: u16) -> ClusterView {
        let authority = format!("{}:{port}", self.address(number));
        client::cluster_view(self.data(number).path(), &authority).await.unwrap().unwrap()
    }
}

/// Writes a key. A write that is in flight when the leader is lost may fail, and is retried.
async fn put(server: &Server, key: &'static str) {
    let put = Command::Put(Put { key: key.into(), value: "value".into(), ..Put::default() });
    let propose = async || server.context().consensus.propose(put.clone()).await;
    let mut done = propose().await;
    for _ in 0..2 {
        if matches!(done, Err(ConsensusError::ConnectionLost | ConsensusError::LeaderChanged)) {
            done = propose().await;
        }
    }
    done.unwrap().outcome.unwrap();
}

async fn has(server: &Server, key: &'static str) -> bool {
    server.context().consensus.read_barrier().await.unwrap();
    let range = KeyRange { key: key.into(), ..KeyRange::default() };
    let query = RangeQuery { range, ..RangeQuery::default() };
    server.context().state.range(&query).unwrap().count == 1
}

/// Waits until `what` holds.
async fn until<F: Future<Output = bool>>(mut what: impl FnMut() -> F) {
    let end = tokio::time::Instant::now() + TEST_TIMEOUT;
    while !what().await {
        assert!(tokio::time::Instant::now() < end, "the condition did not hold before the timeout");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_is_the_same_member_after_a_restart_whatever_its_flags() {
    let cluster = LoopbackCluster::new(1);
    let server = cluster.start(1, &[("token", "s3cret-of-the-cluster")]).await.unwrap();
    put(&server, "a").await;
    let before = cluster.view(1, SUPERVISOR_PORT).await;
    assert!(before.ready && before.members[0].voter, "{before:?}");
    assert_eq!(before.nodes[0].roles, ["control-plane", "etcd"]);
    let disk = client::disk_view(cluster.data(1).path()).unwrap().unwrap();
    assert_eq!((disk.member_id, disk.cluster_id), (before.member_id.clone(), before.cluster_id));
    assert_eq!(disk.ca_hash.as_ref(), Some(&before.ca_hash));
    server.stop().await;

    // The server would contact this address if its data did not take precedence.
    let elsewhere = [("server", "https://127.0.0.2:1"), ("token", "other")];
    let server = cluster.start(1, &elsewhere).await.unwrap();
    assert!(has(&server, "a").await);
    assert_eq!(cluster.view(1, SUPERVISOR_PORT).await.member_id, before.member_id);
    server.stop().await;
    no_secret_in(&cluster.data(1).store(), b"s3cret-of-the-cluster");

    // Without its log, it has forgotten its vote.
    std::fs::remove_dir_all(cluster.data(1).store().join("wal")).unwrap();
    let refused = cluster.start(1, &[]).await.map(drop).unwrap_err();
    assert!(refused.message.contains("the write-ahead log is missing"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_token_changed_at_restart_applies_to_the_cluster() {
    let cluster = LoopbackCluster::new(10);
    let admitted = |server: &Server, secret: &str| {
        let settings = server.context().records.settings().unwrap();
        let hash = settings.agent_secret.unwrap_or(settings.server_secret);
        secrets::matches(&hash, &Secret::new(secret))
    };
    let saved_token = || std::fs::read_to_string(cluster.data(1).agent_token()).unwrap();
    for (own, old) in [("first", "second"), ("second", "first")] {
        let more = [("token", "s3cret-of-the-cluster"), ("agent-token", own)];
        let server = cluster.start(1, &more).await.unwrap();
        assert!(admitted(&server, own) && !admitted(&server, old));
        assert!(saved_token().trim().ends_with(&format!("::node:{own}")), "{}", saved_token());
        server.stop().await;
    }
    let server = cluster.start(1, &[("token", "s3cret-of-the-cluster")]).await.unwrap();
    assert!(admitted(&server, "s3cret-of-the-cluster") && !admitted(&server, "second"));
    // Agents store this value, so the derivation must never change.
    let derived = "::node:8ca7c5217fe3adc9d5564a9546e1e0b9";
    assert!(saved_token().trim().ends_with(derived), "{}", saved_token());
    server.stop().await;
}

/// Asserts that no file under `directory` contains `secret`.
fn no_secret_in(directory: &Path, secret: &[u8]) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            no_secret_in(&path, secret);
        } else {
            let content = std::fs::read(&path).unwrap();
            let found = content.windows(secret.len()).any(|part| part == secret);
            assert!(!found, "{} holds the secret", path.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_servers_and_an_agent_survive_server_losses() {
    let cluster = Arc::new(LoopbackCluster::new(2));
    let one = cluster.start(1, &[("cluster-init", "true")]).await.unwrap();
    put(&one, "a").await;
    let two = cluster.joined(2).await;
    let three = cluster.joined(3).await;
    let agent = agent(&cluster).await;
    assert_eq!(agent.servers().len(), 3);
    assert!(has(&three, "a").await);

    // The second server's data is lost while it is down.
    let lost = cluster.view(2, SUPERVISOR_PORT).await.member_id;
    two.stop().await;
    put(&one, "b").await;
    std::fs::remove_dir_all(cluster.data(2).path()).unwrap();
    let (url, token) = (cluster.url(1), cluster.token());
    let joining = [("server", url.as_str()), ("token", token.as_str())];
    let refused = cluster.start(2, &joining).await.map(drop).unwrap_err();
    assert!(refused.message.contains("duplicate node name found"), "{refused}");
    let supervisor = format!("{}:{SUPERVISOR_PORT}", cluster.address(3));
    client::remove_member(cluster.data(3).path(), &supervisor, &lost).await.unwrap();
    let two = cluster.joined(2).await;
    assert_ne!(cluster.view(2, SUPERVISOR_PORT).await.member_id, lost);
    assert!(has(&two, "a").await && has(&two, "b").await);

    // Stop the first server, whose address all the others were configured with.
    one.stop().await;
    put(&three, "c").await;
    until(|| async {
        let view = cluster.view(4, AGENT_HEALTH_PORT).await;
        // Another member also appears down whenever it takes over a second to respond.
        let down: Vec<_> = view.members.iter().filter(|member| !member.healthy).collect();
        let is_alone = down.len() == 1 && down[0].name.starts_with("server1-");
        view.ready && (view.members.len(), view.nodes.len()) == (3, 4) && is_alone
    })
    .await;
    for (number, port, nodes) in [(3, SUPERVISOR_PORT, 4), (4, AGENT_HEALTH_PORT, 0)] {
        let (data, authority) =
            (cluster.data(number), format!("{}:{port}", cluster.address(number)));
        let view = client::host_view(data.path(), &authority).await.unwrap().unwrap();
        assert_eq!((view.members.len(), view.nodes.len()), (3, nodes));
    }

    agent.stop().await;
    tokio::join!(two.stop(), three.stop());
}

async fn agent(cluster: &LoopbackCluster) -> Agent {
    let (url, token) = (cluster.url(1), cluster.token());
    let given = [("server", url.as_str()), ("token", token.as_str())];
    let values = cluster.values(4, "agent1", &given);
    let config = AgentConfig::from_values(&values, false).unwrap();
    let agent = tokio::time::timeout(TEST_TIMEOUT, Agent::start(config)).await.unwrap().unwrap();
    let health = format!("{}:{AGENT_HEALTH_PORT}", cluster.address(4));
    client::wait_until_ready(cluster.data(4).path(), &health, TEST_TIMEOUT).await.unwrap();
    agent
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_server_reports_it_and_rejoins_with_a_new_id() {
    let cluster = LoopbackCluster::new(3);
    let one = cluster.start(1, &[]).await.unwrap();
    let two = Arc::new(cluster.joined(2).await);
    let removed = two.context().identity.member_id;
    let watched = Arc::clone(&two);
    let ended: JoinHandle<Failure> = tokio::spawn(async move { watched.wait_for_failure().await });
    one.context().consensus.member_remove(removed).await.unwrap();
    until(|| async { cluster.data(2).is_removed() }).await;
    assert_eq!(
        two.context().ready().await.unwrap_err(),
        "this server was removed from the cluster"
    );
    ended.abort();
    // Awaiting the cancelled task drops its reference to the server.
    let _ = ended.await;
    Arc::into_inner(two).unwrap().stop().await;

    let refused = cluster.start(2, &[]).await.map(drop).unwrap_err();
    assert!(refused.message.contains("tombstone file has been detected"), "{refused}");
    let two = cluster.joined(2).await;
    assert_ne!(two.context().identity.member_id, removed);
    assert_eq!(one.context().state.members().len(), 2);
    two.stop().await;
    one.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_of_another_cluster_leaves_nothing_behind() {
    let (cluster, other) = (LoopbackCluster::new(4), LoopbackCluster::new(5));
    let one = cluster.start(1, &[]).await.unwrap();
    let other_cluster = other.start(1, &[]).await.unwrap();
    let (url, token) = (cluster.url(1), other.token());
    let refused =
        cluster.start(2, &[("server", &url), ("token", &token)]).await.map(drop).unwrap_err();
    assert!(refused.message.contains("token CA hash does not match"), "{refused}");
    assert!(client::disk_view(cluster.data(2).path()).unwrap().is_none());
    assert_eq!(one.context().state.members().len(), 1);

    let slow = [("server", url.as_str()), ("token", &cluster.token())];
    let slow = [&slow[..], &[("etcd-arg", "heartbeat-interval=150")]].concat();
    let refused = cluster.start(2, &slow).await.map(drop).unwrap_err();
    assert!(refused.message.contains("critical configuration mismatched"), "{refused}");
    assert_eq!(one.context().state.members().len(), 1);
    one.stop().await;
    other_cluster.stop().await;

    // The cluster's current settings apply, not its initial ones.
    let one = cluster.start(1, &[("etcd-arg", "heartbeat-interval=150")]).await.unwrap();
    cluster.start(2, &slow).await.unwrap().stop().await;
    one.stop().await;
}
