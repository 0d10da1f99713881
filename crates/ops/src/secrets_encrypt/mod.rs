//! Shows and changes the encryption of a cluster's Secrets at rest.

pub(crate) mod stored;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_safeguards::SurveyPurpose;
use serde::{Deserialize, Serialize};

use crate::operation::{OperationRequest, OperationSpec};
use crate::playbook_run::PlaybookRun;
use crate::{Context, distribution, kubernetes, preflight};

/// The state that K3s reports (`EncryptionState` in its `pkg/server/handlers/secrets-encrypt.go`).
/// The built-in node has the stages `start`, `rotating` and `reencrypt_finished`. Both distributions
/// have `partly_encrypted` if no rotation is running, but a stored Secret is in plain text.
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

/// The configured encryption, and what the datastore holds.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct EncryptionReport {
    /// The state that the servers report.
    #[serde(flatten)]
    pub state: EncryptionState,
    /// The number of Secrets that are stored in plain text, if the datastore was inspected.
    pub plain_secrets: Option<usize>,
    /// The error at which K3s has given up a re-encryption, although it still reports that stage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reencryption_error: Option<String>,
}

/// Reads the encryption state and, if encryption is on, inspects the stored Secrets.
pub async fn status(context: &Context) -> Result<EncryptionReport, Failure> {
    let (inventory, connector) = preflight::open(context, SurveyPurpose::Doctor)?;
    require_kubernetes(&inventory)?;
    let distribution = distribution::select(inventory.distribution);
    let mut state = distribution.encryption_state(&inventory, &connector).await?;
    let mut plain_secrets = None;
    if state.enable == Some(true) {
        let secrets = stored::inspect(&inventory, &connector).await;
        plain_secrets = context
            .or_warn(secrets, "Secrets may be in plain text")
            .map(|secrets| secrets.plain.len());
    }
    if plain_secrets > Some(0) && matches!(&*state.stage, "start" | "reencrypt_finished") {
        "partly_encrypted".clone_into(&mut state.stage);
    }
    let mut reencryption_error = None;
    if state.stage == "reencrypt_active" {
        let events = async {
            let events =
                kubernetes::connect(&inventory, &connector).await?.list(REENCRYPTION_EVENTS).await;
            events.map_err(|error| Failure::new(ExitCode::HostFailed, error.to_string()))
        };
        reencryption_error = context
            .or_warn(events.await, "K3s may have given up the re-encryption")
            .and_then(last_error);
    }
    Ok(EncryptionReport { state, plain_secrets, reencryption_error })
}

/// The events of a re-encryption on K3s (`updateSecrets` in its `pkg/server/handlers/secrets-encrypt.go`).
const REENCRYPTION_EVENTS: &str =
    "/api/v1/namespaces/default/events?fieldSelector=source%3Dsecrets-reencrypt";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ReencryptionEvent {
    last_timestamp: Option<String>,
    reason: String,
    message: String,
}

fn last_error(events: Vec<ReencryptionEvent>) -> Option<String> {
    let last =
        events.into_iter().max_by(|one, other| one.last_timestamp.cmp(&other.last_timestamp))?;
    (last.reason == "SecretsUpdateError").then_some(last.message)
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
            PlaybookRun::of(spec, playbook).run_to_success(context).await?;
            if change == EncryptionChange::Enable && !context.options.check {
                let connector = context.connector(&inventory)?;
                Box::pin(stored::leave_no_plain_text(operation, &inventory, &connector)).await?;
            }
            Ok(())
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
