//! The encryption of Secrets at rest.

use async_trait::async_trait;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::reach::InventoryConnector;

use crate::Context;
use crate::secrets_encrypt::{EncryptionChange, EncryptionState};

/// Reports how a cluster encrypts its Secrets. Playbooks change it.
#[async_trait(?Send)]
pub(crate) trait Encryption {
    /// Returns the state, as the first API server that answers reports it.
    async fn encryption_state(
        &self,
        inventory: &Inventory,
        connector: &InventoryConnector,
    ) -> Result<EncryptionState, Failure>;

    /// Checks that `change` is possible. Returns the question that confirms it, or `None` if there
    /// is nothing to change.
    async fn check_encryption_change(
        &self,
        context: &Context,
        inventory: &Inventory,
        change: EncryptionChange,
    ) -> Result<Option<&'static str>, Failure>;
}
