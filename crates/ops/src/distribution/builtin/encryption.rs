//! The encryption of Secrets on the built-in node, where it is always on.

use async_trait::async_trait;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_node::node::supervisor::kubernetes_keys::KubernetesKeysStatus;
use k3sup_rs_runner::reach::InventoryConnector;

use super::{Builtin, key_rotation};
use crate::distribution::encryption::Encryption;
use crate::secrets_encrypt::{EncryptionChange, EncryptionState, stored};
use crate::{Context, kubernetes};

#[async_trait(?Send)]
impl Encryption for Builtin {
    async fn encryption_state(
        &self,
        inventory: &Inventory,
        connector: &InventoryConnector,
    ) -> Result<EncryptionState, Failure> {
        let status = read_status(inventory, connector).await?;
        let stage = match status.encryption_keys.as_slice() {
            [_, _, ..] => "rotating",
            [only] if only == "key1" => "start",
            _ => "reencrypt_finished",
        };
        let outdated = (!status.outdated_servers.is_empty()).then(|| {
            format!("the current keys are not loaded on {}", status.outdated_servers.join(", "))
        });
        let difference = status.problem.or(outdated);
        let key = status.encryption_keys.into_iter().next().unwrap_or_default();
        Ok(EncryptionState {
            enable: Some(true),
            stage: stage.to_owned(),
            active_key: format!("XSalsa20-POLY1305 {key}"),
            same_keys: difference.is_none(),
            difference: difference.unwrap_or_default(),
        })
    }

    async fn check_encryption_change(
        &self,
        context: &Context,
        inventory: &Inventory,
        change: EncryptionChange,
    ) -> Result<Option<&'static str>, Failure> {
        let connector = context.connector(inventory)?;
        let status = read_status(inventory, &connector).await?;
        if change == EncryptionChange::Enable {
            let secrets = stored::inspect(inventory, &connector).await;
            let is_done = secrets.is_ok_and(|secrets| secrets.plain.is_empty());
            return Ok((!is_done).then_some("Encrypt the Secrets that are stored unencrypted?"));
        }
        key_rotation::require_no_problem(&status)?;
        if status.encryption_keys.len() > 1 {
            context.progress(
                "An earlier rotation is unfinished. This run completes it with the same key.",
            )?;
        }
        Ok(Some(
            "Replace the key of the cluster's Secrets, and restart Kubernetes on one server at a time?",
        ))
    }
}

async fn read_status(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<KubernetesKeysStatus, Failure> {
    let status = key_rotation::status(&kubernetes::connect(inventory, connector).await?).await?;
    if status.has_custom_encryption {
        let message = "k3sup-rs does not manage the keys of this cluster's Secrets: \
             kube-apiserver-arg sets encryption-provider-config";
        return Err(
            Problem::new(message, Remedy::manual("see and change the keys in that file")).into()
        );
    }
    Ok(status)
}
