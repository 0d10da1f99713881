//! Gives hosts the variables that describe the cluster, and completes those that need their facts.

use std::collections::BTreeMap;
use std::sync::Arc;

use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml::report;
use k3sup_rs_inventory::variables::complete;
use k3sup_rs_runner::hooks::HookVarSource;
use k3sup_rs_runner::hooks::HookVars;
use k3sup_rs_template::Var;
use serde_json::Value as Json;
use serde_json::json;

use crate::Run;
use crate::cluster::VARS_AFTER_FACTS;
use crate::distribution::server_keys;
use crate::observe::ClusterRun as _;

/// Validates and normalizes these variables on each host whose facts are known, and locates the
/// nodes again, because their addresses may be among them.
pub(crate) fn complete_cluster_variables(run: &mut Run<'_>) -> Result<(), Failure> {
    let (mut layers, mut errors, mut warnings) = (BTreeMap::new(), Vec::new(), Vec::new());
    for (host, vars) in run.hosts_with_vars().into_iter().filter(|(host, _)| host.facts.is_some()) {
        match complete(&run.context.engine, &vars) {
            Ok(completion) => {
                warnings.extend(completion.warnings);
                if !completion.vars.is_empty() {
                    layers.insert(host.name.to_owned(), Arc::new(completion.vars));
                }
            }
            Err(diagnostics) => errors.extend(diagnostics),
        }
    }
    for line in report(&warnings).lines() {
        run.context.warn(line.to_owned());
    }
    if !errors.is_empty() {
        return Err(Failure::new(ExitCode::BadInput, report(&errors)).hint("nothing was changed"));
    }
    if layers.is_empty() {
        return Ok(());
    }
    let running = run.hosts.iter_mut().map(|host| &mut host.fleet);
    for host in run.fleet.hosts.iter_mut().chain(running) {
        if let Some(layer) = layers.get(&host.name) {
            host.vars.push(Arc::clone(layer));
        }
    }
    run.cluster.locate_nodes(&run.context.engine, &run.fleet, &run.hosts);
    Ok(())
}

/// Returns the source of each host's variables from the cluster as it is now observed.
pub(crate) fn host_vars(run: &Run<'_>) -> HookVarSource {
    let servers = run.hosts.iter().filter(|host| host.is_server());
    let servers: Vec<String> = servers.map(|host| host.name().to_owned()).collect();
    let (cluster, is_operation) = (run.cluster.share(), run.policy.is_operation);
    // Without a cluster, a playbook's own variables may use the same names.
    if !is_operation && servers.is_empty() {
        return Box::new(|_, _| HookVars::default());
    }
    let plain = |name: &str, value: Json| (name.to_owned(), Var::Plain(value));
    let settings: Vec<String> =
        server_keys().flat_map(|key| [key.to_owned(), format!("{key}+")]).collect();
    let common = Arc::new(VarLayer::from([
        plain("distribution", json!(run.fleet.distribution)),
        plain("cluster_name", json!(run.fleet.cluster_name)),
        plain("server_settings", json!(settings)),
    ]));
    Box::new(move |host, has_facts| {
        let role = host.role.map(|role| plain("role", json!(role)));
        let constants = vec![Arc::clone(&common), Arc::new(role.into_iter().collect())];
        let mut observed = cluster.vars(&host.name, &servers);
        for name in VARS_AFTER_FACTS.iter().chain(&["node_ip"]).filter(|_| !has_facts) {
            observed.entry((*name).to_owned()).or_insert(Var::Unknown);
        }
        if is_operation {
            return HookVars { defaults: vec![Arc::new(observed)], overrides: constants };
        }
        // What a user's playbook has not observed is undefined, like facts in Ansible.
        observed.retain(|_, var| !matches!(var, Var::Unknown));
        HookVars { defaults: [constants, vec![Arc::new(observed)]].concat(), overrides: Vec::new() }
    })
}
