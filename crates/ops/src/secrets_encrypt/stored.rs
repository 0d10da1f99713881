//! The Secrets as the datastore holds them. A server's configuration says only how it writes new ones.

use k3sup_rs_cluster::checks::{check_secrets, plain_secrets};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::{Inventory, NodeSettings};
use k3sup_rs_protocol::{ApiAction, StoredSecrets};
use k3sup_rs_runner::reach::InventoryConnector;

use crate::operation::Operation;
use crate::server::ServerSession;
use crate::{defrag, distribution, failures, kubernetes};

const RETRY_HINT: &str = "remove the cause, then run `k3sup-rs secrets-encrypt enable`";

/// Reads the datastore on the first server that can.
pub(crate) async fn inspect(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<StoredSecrets, Failure> {
    let distribution = distribution::select(inventory.distribution);
    let mut reasons = Vec::new();
    for host in kubernetes::store_servers(inventory) {
        let secrets = async {
            let mut server = ServerSession::open(inventory, connector, host).await?;
            let endpoint = distribution.store_endpoint(&server, 0);
            server.client.stored_secrets(endpoint).await
        };
        match secrets.await {
            Ok(secrets) => return Ok(secrets),
            Err(error) => reasons.push(error.into()),
        }
    }
    Err(failures::combined(ExitCode::HostFailed, "cannot inspect the stored Secrets", &reasons))
}

/// Returns whether the inventory describes a cluster that encrypts its Secrets.
fn is_configured(inventory: &Inventory) -> bool {
    distribution::describe(inventory.distribution).always_encrypts_secrets
        || kubernetes::server_settings(inventory).is_some_and(NodeSettings::secrets_encryption)
}

/// Returns the finding of `doctor`.
pub(crate) async fn examine(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Option<Problem> {
    let stored = inspect(inventory, connector).await.map_err(|it| it.message.replace('\n', "; "));
    check_secrets(stored.as_ref().map_err(String::as_str), is_configured(inventory))
}

/// Encrypts the Secrets of a snapshot from before encryption was enabled. Returns their number, or
/// 0 if it is not known.
pub(crate) async fn encrypt_after_restore(
    operation: &Operation<'_>,
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<usize, Failure> {
    let count = inspect(inventory, connector).await.map(|secrets| secrets.plain.len()).ok();
    if count == Some(0) {
        return Ok(0);
    }
    let distribution = distribution::select(inventory.distribution);
    let is_enabled = match distribution.encryption_state(inventory, connector).await {
        Ok(state) => state.enable == Some(true),
        // The user manages the keys.
        Err(failure) if failure.code == ExitCode::Refused => false,
        Err(_) => is_configured(inventory),
    };
    if !is_enabled {
        return Ok(0);
    }
    leave_no_plain_text(operation, inventory, connector).await?;
    Ok(count.unwrap_or_default())
}

/// Encrypts the Secrets that are still in plain text, and erases their earlier revisions. All API
/// servers must run with the cluster's key.
pub(super) async fn leave_no_plain_text(
    operation: &Operation<'_>,
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<(), Failure> {
    let mut stored = inspect(inventory, connector).await;
    if !stored.as_ref().is_ok_and(|secrets| secrets.plain.is_empty()) {
        let rewrite = kubernetes::perform(inventory, connector, ApiAction::RewriteSecrets);
        rewrite.await.map_err(|failure| failure.hint(RETRY_HINT))?;
        stored = inspect(inventory, connector).await;
    }
    let secrets = stored.map_err(|failure| failure.hint(RETRY_HINT))?;
    if let Some(problem) = plain_secrets(&secrets) {
        return Err(Failure::new(ExitCode::HostFailed, problem).hint(RETRY_HINT));
    }
    if !secrets.is_in_own_store {
        operation.context.warning(
            "note: the files and backups of the database may still hold earlier revisions of the \
             Secrets in plain text",
        );
        return Ok(());
    }
    defrag::erase_history(operation).await.map_err(|failure| {
        let subject = "the Secrets are encrypted, but their earlier revisions are not erased";
        crate::failures::prefixed(subject, failure).hint("run `k3sup-rs defrag` to erase them")
    })
}
