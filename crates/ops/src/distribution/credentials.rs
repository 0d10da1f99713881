//! Client credentials, and the rotation of certificates and tokens.

use async_trait::async_trait;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::Inventory;

use crate::Context;
use crate::certificate::{CaRotation, RotateCaRequest, RotationScope};
use crate::operation::Operation;
use crate::playbook_run::PlaybookOutcome;
use crate::up::ClientCredentials;

/// Stores and rotates the credentials of a cluster.
#[async_trait(?Send)]
pub(crate) trait Credentials {
    /// Stores the client credentials on the control node after the cluster was brought up.
    async fn store_credentials(
        &self,
        outcome: &PlaybookOutcome,
    ) -> Result<ClientCredentials, Failure>;

    /// Updates the stored credentials after a node joined or left.
    async fn members_changed(&self, _outcome: &PlaybookOutcome) -> Result<(), Failure> {
        Ok(())
    }

    /// Updates the stored credentials after the nodes received new certificates.
    async fn certificates_rotated(&self, outcome: &PlaybookOutcome) -> Result<(), Failure>;

    /// Replaces the CAs of the running cluster.
    async fn rotate_ca(
        &self,
        operation: &Operation<'_>,
        inventory: &Inventory,
        request: &RotateCaRequest,
        scope: RotationScope,
    ) -> Result<CaRotation, Failure>;

    /// Checks that the servers can switch to `new_token`, to the inventory's token, or to a
    /// generated one. Runs before the new token is stored, because a stored one blocks other
    /// operations until the rotation ends.
    async fn check_token_rotation(
        &self,
        _context: &Context,
        _inventory: &Inventory,
        _new_token: Option<&Secret>,
    ) -> Result<(), Failure> {
        Ok(())
    }
}
