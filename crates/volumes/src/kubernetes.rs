//! Reads the node's volumes and pods with its kubelet's credentials, and runs commands in containers.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use k3sup_rs_kube::{Client, LocalTransport, escape};
use k3sup_rs_protocol::KubernetesApi;
use serde_json::Value as Json;

use crate::json::{annotation, items, text};
use crate::volume::COMMAND;
use crate::{Config, Result, Volume};

const DUMP_TIMEOUT: Duration = Duration::from_secs(3600);

/// The annotation with which kubectl selects a pod's container.
const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";

fn client(config: &Config) -> Client {
    Client::new(LocalTransport::open(&KubernetesApi {
        kubeconfig: config.kubeconfig.clone(),
        k3s: None,
    }))
}

/// Returns the volumes that may have files on this node.
pub(crate) async fn volumes(config: &Config) -> Result<Vec<Volume>> {
    let (client, path) = (client(config), format!("/api/v1/nodes/{}", escape(&config.node)));
    let (node, volumes, claims) = tokio::try_join!(
        client.get::<Json>(&path),
        client.list("/api/v1/persistentvolumes"),
        client.list("/api/v1/persistentvolumeclaims"),
    )
    .map_err(|error| error.message)?;
    // The certificate of a replaced host stays valid.
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    if text(&node, "/status/nodeInfo/bootID") != boot.trim() {
        return Err(format!("this host has not run the kubelet of {} since its boot", config.node));
    }
    let mut all = Volume::all(&volumes, &claims);
    all.retain(|it| it.is_local_and_bound() && it.may_be_on(&config.node, &node));
    Ok(all)
}

/// Returns the node's pods that use `volume`. A host that never had a kubelet has none.
pub(crate) async fn pods(config: &Config, volume: &Volume) -> Result<Vec<Json>> {
    if !Path::new(&config.kubeconfig).exists() {
        return Ok(Vec::new());
    }
    let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}", escape(&config.node));
    let mut pods = client(config)
        .list(&path)
        .await
        .map_err(|error| format!("cannot list the pods: {error}"))?;
    pods.retain(|pod| volume.name_in(pod).is_some());
    Ok(pods)
}

/// Returns the Deployment or `StatefulSet` of `pod`, as kubectl names it.
pub(crate) fn scalable_owner(pod: &Json) -> Option<String> {
    let owner = items(pod, "/metadata/ownerReferences").first()?;
    let (name, hash) = (text(owner, "/name"), text(pod, "/metadata/labels/pod-template-hash"));
    match text(owner, "/kind") {
        "StatefulSet" => Some(format!("statefulset/{name}")),
        "ReplicaSet" => Some(format!("deployment/{}", name.strip_suffix(&format!("-{hash}"))?)),
        _ => None,
    }
}

/// The result of a claim's command.
pub(crate) enum Dump {
    Written,
    /// There is no command.
    Unrequested,
    /// The command could not be started, for this reason.
    Skipped(String),
}

/// Runs the command of `volume` in a container that mounts it.
pub(crate) async fn dump(config: &Config, volume: &Volume) -> Result<Dump> {
    let pods = match pods(config, volume).await {
        Ok(pods) => pods,
        Err(reason) => return Ok(Dump::Skipped(reason)),
    };
    let mut commands: Vec<_> =
        pods.iter().filter_map(|pod| Some((pod, annotation(pod, COMMAND)?))).collect();
    commands.extend(pods.iter().filter_map(|pod| Some((pod, volume.command.as_deref()?))));
    let runnable =
        commands.iter().find_map(|(pod, command)| Some((pod, container(pod, volume)?, command)));
    match runnable {
        Some((pod, Container { name, id }, command)) => {
            execute(config, id, command).await.map(|()| Dump::Written).map_err(|reason| {
                let [namespace, pod] =
                    ["/metadata/namespace", "/metadata/name"].map(|it| text(pod, it));
                format!(
                    "in the container {name} of the pod {namespace}/{pod} on {}, {reason}",
                    config.node
                )
            })
        }
        None if commands.is_empty() && volume.command.is_none() => Ok(Dump::Unrequested),
        None => {
            Ok(Dump::Skipped(format!("no running container on {} mounts the volume", config.node)))
        }
    }
}

struct Container<'a> {
    name: &'a str,
    /// Its ID in containerd.
    id: &'a str,
}

/// Returns the first or default container that mounts `volume`, if that is running.
fn container<'a>(pod: &'a Json, volume: &Volume) -> Option<Container<'a>> {
    let name = volume.name_in(pod)?;
    let mounts = |it: &&Json| items(it, "/volumeMounts").iter().any(|it| text(it, "/name") == name);
    let names = items(pod, "/spec/containers").iter().filter(mounts).map(|it| text(it, "/name"));
    let chosen = names.min_by_key(|it| Some(*it) != annotation(pod, DEFAULT_CONTAINER))?;
    let status =
        items(pod, "/status/containerStatuses").iter().find(|it| text(it, "/name") == chosen)?;
    status.pointer("/state/running")?;
    Some(Container { name: chosen, id: text(status, "/containerID").rsplit('/').next()? })
}

async fn execute(config: &Config, container: &str, script: &str) -> Result<()> {
    let (program, arguments) = config.ctr.split_first().ok_or("the configuration names no ctr")?;
    let id = format!("--exec-id=k3sup-backup-{}", rand::random::<u32>());
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).args([
        "--namespace=k8s.io",
        "tasks",
        "exec",
        &id,
        container,
        "sh",
        "-c",
        script,
    ]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let output =
        tokio::time::timeout(DUMP_TIMEOUT, async { command.spawn()?.wait_with_output().await })
            .await
            .map_err(|_| format!("`{COMMAND}` did not finish within an hour"))?
            .map_err(|error| format!("cannot run {program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!(
        "`{COMMAND}` failed ({}): {}",
        output.status,
        stderr.trim().lines().next_back().unwrap_or("no message")
    ))
}
