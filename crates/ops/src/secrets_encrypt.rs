//! Shows and changes the encryption of a cluster's Secrets at rest.

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_core::error::{ExitCode, Failure};
use serde::{Deserialize, Serialize};

use crate::operation::{OperationRequest, OperationSpec};
use crate::playbook_run::PlaybookRun;
use crate::{Context, distribution, kubernetes, preflight};

/// The state that K3s reports (`EncryptionState` in its `pkg/server/handlers/secrets-encrypt.go`).
/// The built-in node has the stages `start`, `partly_encrypted`, `rotating` and `reencrypt_finished`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct EncryptionState {
    /// Whether encryption is on; `None` if no server has keys.
    pub enable: Option<bool>,
    /// The stage of the last key rotation.
    pub stage: String,
    /// The name of the key that encrypts new Secrets.
    #[serde(rename = "activekey")]
    pub active_key: String,
    /// Whether all servers have the same keys.
    #[serde(rename = "hashmatch")]
    pub same_keys: bool,
    /// A description of the difference, if they do not.
    #[serde(rename = "hasherror")]
    pub difference: String,
}

/// A change to the encryption of Secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EncryptionChange {
    Enable,
    RotateKeys,
}

/// Encrypts all Secrets. K3s servers restart one at a time.
pub async fn enable(context: &Context) -> Result<(), Failure> {
    run_change_playbook(context, EncryptionChange::Enable, "secrets-encrypt-enable.yml").await
}

/// Encrypts all Secrets with a new key, restarting one server at a time.
pub async fn rotate_keys(context: &Context) -> Result<(), Failure> {
    run_change_playbook(context, EncryptionChange::RotateKeys, "secrets-encrypt-rotate-keys.yml")
        .await
}

/// Returns the encryption state, as the first API server that answers reports it.
pub async fn status(context: &Context) -> Result<EncryptionState, Failure> {
    let (inventory, connector) = preflight::open(context, k3sup_rs_runner::SurveyPurpose::Doctor)?;
    require_kubernetes(&inventory)?;
    distribution::select(inventory.distribution).encryption_state(&inventory, &connector).await
}

async fn run_change_playbook(
    context: &Context,
    change: EncryptionChange,
    playbook: &str,
) -> Result<(), Failure> {
    let inventory = context.inventory()?;
    require_kubernetes(&inventory)?;
    context.refuse_selection("all servers must have the same keys, so none can be left out")?;
    let distribution = distribution::select(inventory.distribution);
    let spec = match change {
        EncryptionChange::Enable => OperationSpec::ENCRYPT_SECRETS,
        EncryptionChange::RotateKeys => OperationSpec::ROTATE_KEYS,
    };
    OperationRequest::new(context, spec, &inventory)
        .run(async |operation| {
            let context = operation.context;
            let question =
                distribution.check_encryption_change(context, &inventory, change).await?;
            let Some(question) = question else {
                return context.progress("All Secrets are encrypted already: nothing to change.");
            };
            operation.begin(question).await?;
            PlaybookRun::of(spec, playbook).run_to_success(context).await.map(drop)
        })
        .await
}

fn require_kubernetes(inventory: &Inventory) -> Result<(), Failure> {
    if kubernetes::is_enabled(inventory) {
        return Ok(());
    }
    let message =
        format!("cluster {} has no Secrets: it runs no Kubernetes", inventory.cluster_name);
    Err(Failure::new(ExitCode::BadInput, message)
        .hint("secrets-encrypt needs `kubernetes_version` or `distribution: k3s`"))
}
