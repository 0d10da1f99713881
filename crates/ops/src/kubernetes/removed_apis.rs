//! Refuses an upgrade that would take away an API that is still in use.

use std::collections::BTreeSet;

use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_kube::Client;
use k3sup_rs_kube::removed_apis::{applied, in_use};
use k3sup_rs_protocol::ApiError;
use k3sup_rs_runner::reach::InventoryConnector;

/// Asks every API server which of the APIs that `version` removes it has served since its start, and the first for the objects that were applied in them.
pub(crate) async fn check(
    inventory: &Inventory,
    connector: &InventoryConnector,
    version: &str,
) -> Result<(), Failure> {
    let Some((_, minor)) = Version::parse(version).map(Version::major_minor) else { return Ok(()) };
    let mut apis = BTreeSet::new();
    for (index, host) in super::api_servers(inventory).enumerate() {
        let read = async |client: Client| {
            let mut used = in_use(&client, minor).await?;
            if index == 0 {
                used.extend(applied(&client, minor).await?);
            }
            Ok(used)
        };
        let used = match super::connect_to(inventory, connector, host).await {
            Ok(client) => read(Client::new(client))
                .await
                .map_err(|error: ApiError| format!("{}: {error}", host.name)),
            Err(failure) => Err(failure.message),
        };
        match used {
            Ok(used) => apis.extend(used),
            Err(reason) => {
                let message = format!("cannot check for removed APIs: {reason}");
                return Err(refuse(message, Remedy::up().which("starts that API server")));
            }
        }
    }
    if apis.is_empty() {
        return Ok(());
    }
    let message = format!(
        "APIs that {version} no longer has are still in use:\n{}",
        Vec::from_iter(apis).join("\n")
    );
    let restart =
        Remedy::restart("servers").because("an API server remembers a request until it restarts");
    Err(refuse(
        message,
        Remedy::manual("move those clients, manifests and charts to the APIs' successors")
            .then(restart),
    ))
}

fn refuse(message: String, remedy: Remedy) -> Failure {
    Problem::new(message, remedy.then_again())
        .or(Remedy::again_with("--allow-removed-apis").to("upgrade anyway"))
        .nothing_changed()
        .into()
}
