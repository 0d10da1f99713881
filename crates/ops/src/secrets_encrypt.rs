//! Shows and changes the encryption of a K3s cluster's Secrets at rest. The playbooks run with
//! `Purpose::Tend`, which marks a change to a running cluster.

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_ansible::template::Engine;
use k3sup_rs_cluster::protocol::{CommandSpec, Read, ReadResult};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_k3s::{k3s_supervisor, server_components};
use serde::{Deserialize, Serialize};

use crate::playbook_run::{PlaybookRun, Purpose};
use crate::server::{self, ActiveServer};
use crate::{Context, distribution, preflight};

/// The timeout for a server to report its encryption status, in milliseconds.
const STATUS_TIMEOUT_MS: u64 = 60_000;

/// The state that K3s reports (`EncryptionState` in its `pkg/server/handlers/secrets-encrypt.go`).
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

/// Turns encryption on, restarting one server at a time.
pub async fn enable(context: &Context) -> Result<(), Failure> {
    let question = "Encrypt the Secrets of the cluster and restart its servers, one after another?";
    run_change_playbook(context, question, "secrets-encrypt-enable.yml").await
}

/// Encrypts all Secrets with a new key, restarting one server at a time.
pub async fn rotate_keys(context: &Context) -> Result<(), Failure> {
    let question = "Generate a new key for the cluster's Secrets and restart its servers, one after \
             another?";
    run_change_playbook(context, question, "secrets-encrypt-rotate-keys.yml").await
}

/// Returns the encryption state, as the first API server that answers reports it.
pub async fn status(context: &Context) -> Result<EncryptionState, Failure> {
    let (inventory, connector) = preflight::open(context, k3sup_rs_runner::SurveyPurpose::Doctor)?;
    require_kubernetes(&inventory)?;
    let api_servers = without_etcd_only_servers(&inventory);
    read_encryption_state(server::find_active(&api_servers, &connector).await?).await
}

async fn run_change_playbook(
    context: &Context,
    question: &str,
    playbook: &str,
) -> Result<(), Failure> {
    require_kubernetes(&context.inventory()?)?;
    context.refuse_selection("all servers must have the same keys, so none can be left out")?;
    if !context.options.check {
        context.confirm(question)?;
    }
    PlaybookRun::new(playbook, Purpose::Tend).run_to_success(context).await.map(drop)
}

fn require_kubernetes(inventory: &Inventory) -> Result<(), Failure> {
    if distribution::describe(inventory.distribution).has_kubernetes {
        return Ok(());
    }
    let message = "secrets-encrypt is for `distribution: k3s`: the built-in node always encrypts Secrets, and cannot rotate their key";
    Err(Failure::new(ExitCode::BadInput, message))
}

/// Returns the inventory without the servers that run no API server: K3s does not answer on those.
fn without_etcd_only_servers(inventory: &Inventory) -> Inventory {
    let engine = Engine::new();
    let etcd_only =
        inventory.servers().filter(|server| !server_components(&engine, &server.vars).api);
    etcd_only.fold(inventory.clone(), |rest, server| rest.without(&server.name))
}

/// Reads the encryption state from `server`.
async fn read_encryption_state(server: ActiveServer<'_>) -> Result<EncryptionState, Failure> {
    let ActiveServer { host, layout, supervisor, mut session, .. } = server;
    let status_error = |reason: String| {
        let message =
            format!("cannot read the Secrets encryption status from {}: {reason}", host.name);
        // K3s answers with an error ID and logs the cause.
        let hint = if reason.contains("error ID") {
            "the server's log has the cause; if `k3sup-rs secrets-encrypt enable` was interrupted, run it again"
        } else {
            "`k3s secrets-encrypt` requires K3s 1.21.8 or later"
        };
        Failure::new(ExitCode::HostFailed, message).hint(hint)
    };
    let facts = server::facts(session.as_mut()).await.map_err(status_error)?;
    let supervisor = k3s_supervisor(&Engine::new(), &host.vars, &facts).unwrap_or(supervisor);
    let (data_dir, server_flag) =
        (format!("--data-dir={}", layout.data_dir), format!("--server=https://{supervisor}"));
    let binary = layout.binary.as_str();
    let argv = [binary, "secrets-encrypt", "status", "--output=json", &data_dir, &server_flag];
    let argv = argv.map(str::to_owned).to_vec();
    let command = CommandSpec { argv, timeout_ms: STATUS_TIMEOUT_MS, ..CommandSpec::default() };
    let responses = session.read(vec![Read::Command(command)]).await;
    let response = responses.map_err(|error| status_error(error.to_string()))?.pop();
    match response {
        Some(Ok(ReadResult::Output(output))) if output.status == 0 => {
            serde_json::from_slice(&output.stdout).map_err(|error| status_error(error.to_string()))
        }
        Some(Ok(ReadResult::Output(output))) => {
            Err(status_error(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
        }
        Some(Err(error)) => Err(status_error(error.to_string())),
        _ => Err(status_error("unexpected reply to `k3s secrets-encrypt status`".to_owned())),
    }
}
