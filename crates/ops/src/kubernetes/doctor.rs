//! The part of `doctor` that asks what applications would lose with each node.

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_cluster::checks::{Check, Finding, workloads};
use k3sup_rs_kube::__private::lasting_budgets;
use k3sup_rs_kube::{network_test, outages};
use k3sup_rs_runner::reach::InventoryConnector;

use crate::kubeconfig;

/// Returns the findings about the workloads.
pub(crate) async fn examine(inventory: &Inventory, connector: &InventoryConnector) -> Vec<Finding> {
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
    let mut facts = match outages::survey(&client).await {
        Ok(facts) => facts,
        Err(error) => {
            findings.push(workloads::unreadable(Check::Workloads, &error.to_string()));
            return findings;
        }
    };
    if let Some(image) = super::server_variable(inventory, "doctor_image") {
        let ready = facts.nodes.iter().filter(|node| node.problem.is_none());
        let nodes: Vec<String> = ready.map(|node| node.node.clone()).collect();
        match network_test::run(&client, &image, &nodes).await {
            Ok(results) => facts.network = results,
            Err(error) => {
                findings.push(workloads::unreadable(Check::PodNetwork, &error.to_string()));
            }
        }
    }
    findings.extend(workloads::check_applications(&facts));
    // The only node is never drained.
    if facts.nodes.len() > 1 {
        match lasting_budgets(&client).await {
            Ok(budgets) => findings.extend(budgets.iter().map(|it| workloads::blocking_budget(it))),
            Err(error) => {
                findings.push(workloads::unreadable(Check::Workloads, &error.to_string()));
            }
        }
    }
    findings
}

/// Checks that the kubeconfig outlives any one server, if there are several.
fn check_endpoint(inventory: &Inventory) -> Option<Finding> {
    let mut servers = super::api_servers(inventory);
    let (first, _) = (servers.next()?, servers.next()?);
    let url = kubeconfig::api_url(inventory, first);
    let only_server =
        super::api_servers(inventory).find(|server| kubeconfig::is_address_of(&url, server));
    Some(workloads::check_endpoint(&url, only_server.map(|server| server.name.as_str())))
}
