//! Waits until a cluster is usable, given only its kubeconfig.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_k3s::kubeconfig;
use k3sup_rs_kube::Client;
use serde_json::{Map, Value as Json, json};

use crate::api_access::{KubeconfigError, connect};
use crate::failures::no_home;
use crate::{Observer, cluster_state};

/// The default service account, without which pods that specify no account cannot start.
const ACCOUNT: &str = "/api/v1/namespaces/default/serviceaccounts/default";

/// The cluster to wait for, and for how long.
#[derive(Clone, Debug)]
pub struct ReadyRequest {
    /// The kubeconfig; `~/.kube/config` if `None`.
    pub kubeconfig: Option<PathBuf>,
    /// The context in the kubeconfig.
    pub context: String,
    /// The maximum number of attempts.
    pub attempts: u32,
    /// The pause between attempts.
    pub pause: Duration,
}

/// Waits until all nodes are ready and the default service account exists. Reports each failed
/// attempt to `observer`.
pub async fn wait(observer: &dyn Observer, request: &ReadyRequest) -> Result<(), Failure> {
    let path = match &request.kubeconfig {
        Some(path) => path.clone(),
        None => etcetera::home_dir().map(|home| home.join(".kube/config")).map_err(no_home)?,
    };
    let text =
        std::fs::read_to_string(&path).map_err(|error| cluster_state::io_failure(&path, &error))?;
    let bad_input =
        |reason: String| Failure::new(ExitCode::BadInput, format!("{}: {reason}", path.display()));
    let config = kubeconfig::parse(&path.display().to_string(), &text).map_err(bad_input)?;
    let api = extract_context(&config, &request.context, &path)
        .and_then(|(url, config)| connect(&config, &url))
        .map_err(|error| bad_input(error.to_string()))?;
    for attempt in 1..=request.attempts.max(1) {
        let Some(missing) = unmet_condition(&api).await else { break };
        if attempt >= request.attempts {
            let message = format!("the cluster is not ready after {attempt} attempts: {missing}");
            return Err(Failure::new(ExitCode::Error, message).hint(
                "wait longer with --attempts, or inspect the nodes: kubectl describe nodes",
            ));
        }
        observer.progress(&format!("{attempt}/{}: {missing}", request.attempts))?;
        tokio::time::sleep(request.pause).await;
    }
    Ok(())
}

/// Returns the unmet readiness condition, or `None` if the cluster is ready.
async fn unmet_condition(api: &Client) -> Option<String> {
    let nodes = match api.list::<Json>("/api/v1/nodes").await {
        Ok(nodes) => nodes,
        Err(error) => return Some(error.to_string()),
    };
    let waiting: Vec<&str> = nodes
        .iter()
        .filter(|node| !is_ready(node))
        .filter_map(|node| node.pointer("/metadata/name")?.as_str())
        .collect();
    if nodes.is_empty() {
        return Some("there is no node in the cluster yet".to_owned());
    }
    if !waiting.is_empty() {
        return Some(format!("waiting for {}", waiting.join(", ")));
    }
    api.text(ACCOUNT).await.is_err().then(|| "waiting for the default service account".to_owned())
}

fn is_ready(node: &Json) -> bool {
    let conditions = node.pointer("/status/conditions").and_then(Json::as_array);
    conditions.into_iter().flatten().any(|condition| {
        condition.get("type") == Some(&"Ready".into())
            && condition.get("status") == Some(&"True".into())
    })
}

/// Returns the API URL of a context, and a kubeconfig with only that context and with referenced
/// files inlined.
fn extract_context(
    config: &Json,
    name: &str,
    path: &Path,
) -> Result<(String, Json), KubeconfigError> {
    let entry = |list: &'static str, name: &str, part: &str| {
        let entries = config.get(list).and_then(Json::as_array);
        let item =
            entries.into_iter().flatten().find(|entry| entry.get("name") == Some(&name.into()));
        let item = item.and_then(|entry| entry.get(part)).and_then(Json::as_object);
        item.cloned().ok_or_else(|| KubeconfigError::MissingEntry { list, name: name.to_owned() })
    };
    let text = |map: &Map<String, Json>, key: &str| {
        map.get(key).and_then(Json::as_str).unwrap_or_default().to_owned()
    };
    let context = entry("contexts", name, "context")?;
    let mut cluster = entry("clusters", &text(&context, "cluster"), "cluster")?;
    let mut user = entry("users", &text(&context, "user"), "user")?;
    let base_dir = path.parent().unwrap_or(Path::new("."));
    let inline_file = |map: &mut Map<String, Json>, key: &str| -> Result<(), KubeconfigError> {
        let file = text(map, key);
        let data = format!("{key}-data");
        if !file.is_empty() && !map.contains_key(&data) {
            let bytes = std::fs::read(base_dir.join(&file))
                .map_err(|error| KubeconfigError::invalid(&file, error))?;
            map.insert(data, STANDARD.encode(bytes).into());
        }
        Ok(())
    };
    inline_file(&mut cluster, "certificate-authority")?;
    inline_file(&mut user, "client-certificate")?;
    inline_file(&mut user, "client-key")?;
    let url = text(&cluster, "server").trim_end_matches('/').to_owned();
    Ok((url, json!({ "clusters": [{ "cluster": cluster }], "users": [{ "user": user }] })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_leads_to_its_cluster_and_its_user() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("ca.crt"), "CA").unwrap();
        let config = json!({
            "contexts": [{ "name": "home", "context": { "cluster": "b", "user": "me" } }],
            "clusters": [
                { "name": "a", "cluster": { "server": "https://a" } },
                { "name": "b", "cluster": { "server": "https://b:6443/", "certificate-authority": "ca.crt" } },
            ],
            "users": [{ "name": "me", "user": { "client-key-data": "S0VZ" } }],
        });
        let path = dir.path().join("config");
        let (url, alone) = extract_context(&config, "home", &path).unwrap();
        assert_eq!(url, "https://b:6443");
        assert_eq!(alone["clusters"][0]["cluster"]["certificate-authority-data"], "Q0E=");
        assert_eq!(alone["users"][0]["user"]["client-key-data"], "S0VZ");
        assert!(extract_context(&config, "work", &path).unwrap_err().to_string().contains("work"));
    }

    #[test]
    fn node_readiness_follows_the_ready_condition() {
        let node = |status| {
            json!({ "status": { "conditions": [
            { "type": "MemoryPressure", "status": "False" }, { "type": "Ready", "status": status } ] } })
        };
        assert!(is_ready(&node("True")));
        assert!(!is_ready(&node("Unknown")) && !is_ready(&json!({})));
    }
}
