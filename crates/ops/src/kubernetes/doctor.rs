//! The part of `doctor` that asks what applications would lose with each node.

use futures::channel::oneshot;
use k3sup_rs_cluster::checks::workloads;
use k3sup_rs_cluster::checks::workloads::check_applications;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_inventory::{Inventory, NodeSettings};
use k3sup_rs_kube::conditions::check_conditions;
use k3sup_rs_kube::maintenance::lasting_budgets;
use k3sup_rs_kube::outages::survey_with_data;
use k3sup_rs_kube::{Client, network_test};
use k3sup_rs_protocol::{ConditionRequest, ConditionState};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_safeguards::envelope::ConditionSettings;
use k3sup_rs_template::Engine;

use crate::kubeconfig;

/// Returns the findings about the workloads. Test pods start once `after_host_checks` has closed.
pub(crate) async fn examine(
    inventory: &Inventory,
    connector: &InventoryConnector,
    after_host_checks: oneshot::Receiver<()>,
) -> Vec<Problem> {
    let mut findings = Vec::from_iter(check_endpoint(inventory));
    let client = match super::connect(inventory, connector).await {
        Ok(client) => client,
        Err(failure) => {
            findings.push(workloads::unreadable(
                Check::Workloads,
                &failure.message.replace('\n', "; "),
            ));
            return findings;
        }
    };
    let (mut facts, stateful) = match survey_with_data(&client).await {
        Ok(survey) => survey,
        Err(error) => {
            findings.push(workloads::unreadable(Check::Workloads, &error.to_string()));
            return findings;
        }
    };
    if let Some(image) = super::server_settings(inventory).and_then(NodeSettings::doctor_image) {
        // A new pod turns IP forwarding on, which would hide that fault from the hosts' checks.
        let _ = after_host_checks.await;
        let ready = facts.nodes.iter().filter(|node| node.problem.is_none());
        let nodes: Vec<String> = ready.map(|node| node.node.clone()).collect();
        match network_test::run(&client, &image, &nodes).await {
            Ok(results) => facts.network = results,
            Err(error) => {
                findings.push(workloads::unreadable(Check::PodNetwork, &error.to_string()));
            }
        }
    }
    findings.extend(check_applications(&facts, &stateful));
    findings.extend(Box::pin(examine_conditions(inventory, &client)).await);
    findings.extend(Box::pin(kubeconfig::personal::examine(inventory, &client)).await);
    // The only node is never drained.
    if facts.nodes.len() > 1 {
        match lasting_budgets(&client).await {
            Ok(budgets) => findings.extend(budgets.iter().map(workloads::blocking_budget)),
            Err(error) => {
                findings.push(workloads::unreadable(Check::Workloads, &error.to_string()));
            }
        }
    }
    findings
}

/// Checks the maintenance conditions of all hosts. A problem counts unless all of them ignore it.
async fn examine_conditions(inventory: &Inventory, client: &Client) -> Vec<Problem> {
    let (engine, mut request, mut all) = (Engine::new(), ConditionRequest::default(), Vec::new());
    for host in crate::volume::placement::hosts(inventory) {
        let settings = match ConditionSettings::of(&engine, &host.vars) {
            Ok(settings) => settings,
            Err(failure) => {
                let problems = vec![Problem::failure(Check::Workloads, "", failure.message)];
                let (name, description) = (String::new(), String::new());
                let state = ConditionState { name, description, problems };
                return vec![workloads::maintenance_condition(&state)];
            }
        };
        for condition in &settings.listed {
            if !request.listed.contains(condition) {
                request.listed.push(condition.clone());
            }
        }
        all.push(settings);
    }
    let finding = |state: &ConditionState| {
        let mut shown = state.clone();
        shown.problems.retain(|problem| !all.iter().all(|it| it.ignores(state, problem)));
        // What is only ignored has not passed.
        (state.problems.is_empty() || !shown.problems.is_empty())
            .then(|| workloads::maintenance_condition(&shown))
    };
    match check_conditions(client, &request).await {
        Ok(states) => states.iter().flatten().filter_map(finding).collect(),
        Err(error) => vec![workloads::unreadable(Check::Workloads, &error.to_string())],
    }
}

/// Checks that the kubeconfig outlives any one server, if there are several.
fn check_endpoint(inventory: &Inventory) -> Option<Problem> {
    let mut servers = super::api_servers(inventory);
    let (first, _) = (servers.next()?, servers.next()?);
    let url = kubeconfig::api_url(inventory, first);
    let only_server =
        super::api_servers(inventory).find(|server| kubeconfig::is_address_of(&url, server));
    Some(workloads::check_endpoint(&url, only_server.map(|server| server.name.as_str())))
}
