//! The S3 settings of a K3s server, from its configuration or from the Secret that it names.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use k3sup_rs_cluster::snapshots::schedule::parse_duration;
use k3sup_rs_core::error::chain;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::config::S3Config;
use k3sup_rs_node::node::snapshots::inspect::read_metadata;
use k3sup_rs_node::node::snapshots::s3::Bucket;
use k3sup_rs_node::node::wire::WireSecret;
use k3sup_rs_protocol::k3s::installed::K3sInstallation;
use k3sup_rs_protocol::layout::K3sNode;
use serde_json::Value as Json;

use crate::host::{api_get, client};

const CONFIG_SECRET: &str = "etcd-s3-config-secret";
const ENDPOINT_CA: &str = "etcd-s3-endpoint-ca";
const RETENTION: &str = "etcd-s3-retention";

/// K3s's default for `etcd-s3-timeout` (`pkg/cli/cmds/server.go`).
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

/// The `etcd-s3-*` settings by name, without the retention. They include the keys.
pub(super) struct S3Settings(BTreeMap<String, String>);

impl S3Settings {
    /// Returns the server's S3 settings, or `None` if it does not use S3.
    pub(super) fn from_installation(installed: &K3sInstallation) -> Option<Self> {
        let names = installed.settings.keys().filter(|name| is_s3_setting(name));
        let pairs = names.filter_map(|name| Some((name.clone(), installed.setting(name)?.into())));
        installed.is_on("etcd-s3").then(|| Self(pairs.collect()))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns whether the credentials are temporary.
    pub(super) fn has_session_token(&self) -> bool {
        self.0.get("etcd-s3-session-token").is_some_and(|token| !token.is_empty())
    }

    /// Uploads the snapshot at `path` with our own S3 client.
    pub(super) async fn upload(
        &self,
        installed: &K3sInstallation,
        path: &Path,
    ) -> Result<(), String> {
        let view = read_metadata(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let timeout = self.0.get("etcd-s3-timeout").and_then(|text| parse_duration(text).ok());
        let configs = self.client_configs(installed, timeout.unwrap_or(DEFAULT_TIMEOUT));
        let attempts = configs.into_iter().map(|config| {
            Box::pin(async move {
                let bucket = Bucket::open(&config)?;
                let listed = bucket.names().await;
                listed.map(|_| bucket)
            })
        });
        let (bucket, _) =
            futures::future::select_ok(attempts).await.map_err(|error| chain(&error))?;
        bucket.upload(path, &view).await.map_err(|error| chain(&error))
    }

    /// Returns the configurations with which our S3 client may reach the bucket.
    pub(super) fn client_configs(
        &self,
        installed: &K3sInstallation,
        timeout: Duration,
    ) -> Vec<S3Config> {
        let config = self.client_config(timeout);
        // The service's environment may configure a proxy that this process does not have.
        let variable = if config.insecure { "HTTP_PROXY=" } else { "HTTPS_PROXY=" };
        let proxy = installed.environment.1.lines().find_map(|line| {
            let (name, value) =
                line.trim().trim_start_matches("export ").split_at_checked(variable.len())?;
            name.eq_ignore_ascii_case(variable).then(|| value.trim_matches(['"', '\'']).to_owned())
        });
        let proxied_config = proxy.filter(|_| config.proxy.is_empty());
        let proxied_config = proxied_config.map(|proxy| S3Config { proxy, ..config.clone() });
        [config].into_iter().chain(proxied_config).collect()
    }

    /// Converts the settings into a configuration for our S3 client.
    fn client_config(&self, timeout: Duration) -> S3Config {
        let get = |name: &str| self.0.get(&format!("etcd-s3-{name}")).cloned();
        let text = |name: &str| get(name).unwrap_or_default();
        let is_enabled =
            |name: &str| matches!(text(name).to_lowercase().as_str(), "true" | "t" | "1");
        let default = S3Config::default();
        S3Config {
            endpoint: get("endpoint").unwrap_or(default.endpoint),
            endpoint_ca: text("endpoint-ca"),
            skip_ssl_verify: is_enabled("skip-ssl-verify"),
            insecure: is_enabled("insecure"),
            access_key: text("access-key"),
            secret_key: WireSecret(Secret::new(text("secret-key"))),
            session_token: WireSecret(Secret::new(text("session-token"))),
            bucket: text("bucket"),
            bucket_lookup_type: get("bucket-lookup-type").unwrap_or(default.bucket_lookup_type),
            region: get("region").unwrap_or(default.region),
            folder: text("folder"),
            retention: default.retention,
            proxy: text("proxy"),
            timeout,
        }
    }

    /// Replaces a reference to a Secret with the Secret's content.
    ///
    /// K3s cannot be configured to use the Secret without pruning: the Secret's retention overrides
    /// the flag, and before March 2026 the flag makes K3s ignore the Secret (`GetClient` in
    /// `pkg/etcd/s3/s3.go`).
    pub(super) async fn resolve(mut self, node: &K3sNode) -> Result<Self, String> {
        let Some(secret) = self.0.remove(CONFIG_SECRET) else { return Ok(self) };
        // K3s ignores the Secret if the configuration has S3 settings of its own.
        if self.0.contains_key("etcd-s3-bucket") {
            return Ok(self);
        }
        let mut authorities = Vec::new();
        for (name, encoded) in entries(&object(node, "Secret", &secret).await?, "data") {
            let bytes = BASE64_STANDARD.decode(encoded).unwrap_or_default();
            let value = String::from_utf8_lossy(&bytes).into_owned();
            match name {
                _ if value.is_empty() => {}
                ENDPOINT_CA => authorities.push(encoded.to_owned()),
                "etcd-s3-endpoint-ca-name" => {
                    let map = object(node, "ConfigMap", &value).await?;
                    let texts = entries(&map, "data").map(|(_, pem)| BASE64_STANDARD.encode(pem));
                    authorities.extend(texts);
                    authorities.extend(entries(&map, "binaryData").map(|(_, pem)| pem.to_owned()));
                }
                _ if is_s3_setting(name) => drop(self.0.insert(name.to_owned(), value)),
                _ => {}
            }
        }
        // The setting takes base64-encoded bundles, separated by spaces
        // (`pkg/etcd/s3/config_secret.go`).
        if !authorities.is_empty() {
            self.0.insert(ENDPOINT_CA.to_owned(), authorities.join(" "));
        }
        Ok(self)
    }
}

fn is_s3_setting(name: &str) -> bool {
    name.starts_with("etcd-s3-") && name != RETENTION
}

/// Fetches an object from the `kube-system` namespace.
async fn object(node: &K3sNode, kind: &str, name: &str) -> Result<Json, String> {
    let describe_error =
        |reason: String| format!("cannot read the S3 settings in the {kind} {name}: {reason}");
    let (resource, name) = (kind.to_lowercase(), k3sup_rs_kube::escape(name));
    api_get(&client(node), &format!("/api/v1/namespaces/kube-system/{resource}s/{name}"))
        .await
        .map_err(describe_error)
}

fn entries<'a>(object: &'a Json, field: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let entries = object.get(field).and_then(Json::as_object).into_iter().flatten();
    entries.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)))
}
