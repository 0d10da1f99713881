//! A kube-apiserver process on a store, and a client for it.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use k3sup_rs_core::pki::{KeyPairPem, tls};
use k3sup_rs_core::secret::Secret;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Method, RequestBuilder};
use serde_json::Value;

use super::cluster::{self, Cluster, Process};

/// The time that an API server has to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the path of kube-apiserver.
pub(crate) fn program() -> PathBuf {
    let directory = std::env::var_os("BENCH_KUBERNETES")
        .expect("BENCH_KUBERNETES is the directory that `cargo xtask tools kubernetes` prints");
    PathBuf::from(directory).join("kube-apiserver")
}

/// A running API server, which is killed when dropped.
pub(crate) struct ApiServer {
    pub(crate) process: Process,
    pub(crate) client: ApiClient,
}

impl ApiServer {
    /// Starts an API server on `host` that uses all members of `store`, and waits until it is ready.
    pub(crate) async fn start(store: &Cluster, host: &str, flags: &[&str]) -> Self {
        let dir = store.dir().join(host);
        std::fs::create_dir_all(&dir).expect("a directory");
        let own = cluster::certificate(&dir, vec![host.to_owned()]);
        let mut command = Command::new(program());
        command.args(["--bind-address", host, "--advertise-address", host]);
        // The Service `kubernetes` cannot have a loopback endpoint.
        command.arg("--endpoint-reconciler-type=none");
        command.args(["--authorization-mode=Node,RBAC", "--service-cluster-ip-range=10.43.0.0/16"]);
        command.arg("--service-account-issuer=https://kubernetes.default.svc");
        command.args(["--etcd-servers", &store.endpoints.join(",")]).args(flags);
        for (flag, file) in [
            ("--etcd-cafile", &store.tls.ca),
            ("--etcd-certfile", &store.tls.cert),
            ("--etcd-keyfile", &store.tls.key),
            ("--client-ca-file", &own.ca),
            ("--tls-cert-file", &own.cert),
            ("--tls-private-key-file", &own.key),
            ("--service-account-key-file", &own.cert),
            ("--service-account-signing-key-file", &own.key),
        ] {
            command.arg(flag).arg(file);
        }
        let mut process = Process::start(command, &dir.join("log"));

        let read = |file| std::fs::read_to_string(file).expect("a PEM file");
        let pair = KeyPairPem { certificate: read(&own.cert), key: Secret::new(read(&own.key)) };
        let config = tls::client(&read(&own.ca), Some(&pair), &[]).expect("a TLS configuration");
        let http = k3sup_rs_http::direct_builder(Arc::unwrap_or_clone(config)).build();
        let client =
            ApiClient { http: http.expect("a client"), url: format!("https://{host}:6443") };

        let started = Instant::now();
        while client.get("/readyz", "*/*").await.is_err() {
            process.assert_running();
            assert!(started.elapsed() < START_TIMEOUT, "the API server did not become ready");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Self { process, client }
    }
}

/// An administrator's client. Clones share a pool of HTTP/1.1 connections.
#[derive(Clone)]
pub(crate) struct ApiClient {
    http: reqwest::Client,
    url: String,
}

impl ApiClient {
    /// Reads `path` in the media type `accept`.
    pub(crate) async fn get(&self, path: &str, accept: &str) -> Result<Bytes, String> {
        send(self.http.get(format!("{}{path}", self.url)).header(ACCEPT, accept)).await
    }

    /// Sends `object`, and returns the stored object as JSON.
    pub(crate) async fn write(
        &self,
        method: Method,
        path: &str,
        object: &Value,
    ) -> Result<Bytes, String> {
        let request = self.http.request(method, format!("{}{path}", self.url));
        send(request.header(CONTENT_TYPE, "application/json").body(object.to_string())).await
    }

    /// Returns the number of pods that the API server has read from the store for lists.
    pub(crate) async fn pods_listed_from_store(&self) -> f64 {
        let metrics = self.get("/metrics", "text/plain").await.expect("the metrics");
        String::from_utf8_lossy(&metrics)
            .lines()
            .filter(|line| line.starts_with("apiserver_storage_list_fetched_objects_total{"))
            .filter(|line| line.contains(r#"resource="pods""#))
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    }
}

/// Returns the body of a successful response.
async fn send(request: RequestBuilder) -> Result<Bytes, String> {
    let describe = |error| k3sup_rs_http::root_cause(&error);
    let response = request.send().await.map_err(describe)?;
    let status = response.status();
    let body = response.bytes().await.map_err(describe)?;
    if status.is_success() {
        Ok(body)
    } else {
        Err(format!("{status}: {}", String::from_utf8_lossy(&body)))
    }
}
