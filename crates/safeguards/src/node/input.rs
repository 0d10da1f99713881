//! Adds to a module's input what follows from the cluster.

use k3sup_rs_ansible::modules::{ModuleInput, PUBLIC_VALUES};
use k3sup_rs_ansible::playbook::program::TaskStep;
use serde_json::{Value as Json, json};

use crate::Run;
use crate::cluster::ClusterState;
use k3sup_rs_runner::hosts::host::HostRun;

pub(crate) fn complete(run: &Run<'_>, host: &HostRun, step: &TaskStep, input: &mut ModuleInput) {
    if step.task.module.name == "template" {
        protect_secrets(run, input);
    }
    fill_node_defaults(&run.cluster, host, step, input);
}

fn protect_secrets(run: &Run<'_>, input: &mut ModuleInput) {
    // One secret in `config` makes every template that reads it secret. Only root uses their files.
    if run.policy.is_operation
        && input.secrets.contains("content")
        && let Some(Json::String(mode)) = input.args.get_mut("mode")
        && mode.chars().all(|digit| digit.is_digit(8))
    {
        mode.pop();
        mode.push('0');
    }
    if let Some(envelope) =
        run.policy.envelope().filter(|_| run.context.options.diff && input.content.is_some())
    {
        input.args.insert(PUBLIC_VALUES.to_owned(), envelope.public_values().into());
    }
}

/// Makes the modules that manage the cluster default to the host's own node.
fn fill_node_defaults(
    cluster: &ClusterState,
    host: &HostRun,
    step: &TaskStep,
    input: &mut ModuleInput,
) {
    let Some(location) = cluster.locations.get(host.name()) else { return };
    let module = step.task.module.name;
    if module == "pod_probe" || module.starts_with("kube_") {
        let mut set = |key: &str, value: Json| input.args.insert(key.to_owned(), value);
        set("api", json!(location.kubernetes.as_ref().and_then(|node| node.api.as_ref())));
        match (module, &cluster.workloads) {
            ("kube_nodes", Some(workloads)) => {
                set("metadata", json!(workloads.nodes));
            }
            ("kube_manifests", Some(workloads)) => {
                set("manifests", json!(workloads.objects));
                if !cluster.has_working_api() {
                    set(
                        "creations",
                        json!(k3sup_rs_kube::manifests::creations_of_set(&workloads.objects)),
                    );
                }
            }
            _ => {}
        }
    }
    if matches!(module, "ready" | "member" | "token") {
        let mut default = |key: &str, value: &str| {
            input.args.entry(key).or_insert_with(|| value.into());
        };
        default("data_dir", &location.layout.data_dir);
        default("supervisor", &location.supervisor);
        if let Some(host_name) = input.args.get("node").and_then(Json::as_str) {
            let name = cluster.node_name(host_name).to_owned();
            input.args.insert("node".to_owned(), name.into());
        }
        if let Some(node) = &location.k3s {
            let node = serde_json::to_value(node).unwrap_or_default();
            input.args.insert("k3s".to_owned(), node);
        }
    }
}
