//! The encryption of Secrets, as `k3s secrets-encrypt` reports it.

use async_trait::async_trait;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_k3s::k3s_supervisor;
use k3sup_rs_protocol::CommandSpec;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_template::Engine;

use super::K3s;
use crate::client::{ClientError, ErrorCause, HostClient};
use crate::distribution::encryption::Encryption;
use crate::secrets_encrypt::{EncryptionChange, EncryptionState};
use crate::server::{self, ActiveServer};
use crate::{Context, failures, kubernetes};

/// The timeout for a server to report its encryption status, in milliseconds.
const STATUS_TIMEOUT_MS: u64 = 60_000;

const LOG_HINT: &str = "the server's log has the cause; if `k3sup-rs secrets-encrypt enable` was \
    interrupted, run it again";
const VERSION_HINT: &str = "`k3s secrets-encrypt` requires K3s 1.21.8 or later";

#[async_trait(?Send)]
impl Encryption for K3s {
    async fn encryption_state(
        &self,
        inventory: &Inventory,
        connector: &InventoryConnector,
    ) -> Result<EncryptionState, Failure> {
        let api_servers = without_etcd_only_servers(inventory);
        read_encryption_state(server::find_active(&api_servers, connector).await?).await
    }

    async fn check_encryption_change(
        &self,
        _: &Context,
        _: &Inventory,
        change: EncryptionChange,
    ) -> Result<Option<&'static str>, Failure> {
        Ok(Some(match change {
            EncryptionChange::Enable => {
                "Encrypt the Secrets of the cluster and restart its servers, one after another?"
            }
            EncryptionChange::RotateKeys => {
                "Generate a new key for the cluster's Secrets and restart its servers, one after another?"
            }
        }))
    }
}

/// Returns the inventory without the servers that run no API server: K3s does not answer on those.
fn without_etcd_only_servers(inventory: &Inventory) -> Inventory {
    let with_api: Vec<&str> = kubernetes::api_servers(inventory).map(|host| &*host.name).collect();
    let etcd_only = inventory.servers().filter(|server| !with_api.contains(&&*server.name));
    etcd_only.fold(inventory.clone(), |rest, server| rest.without(&server.name))
}

/// Reads the encryption state from `server`.
async fn read_encryption_state(server: ActiveServer<'_>) -> Result<EncryptionState, Failure> {
    let ActiveServer { host, layout, supervisor, mut session, .. } = server;
    let summary = format!("cannot read the Secrets encryption status from {}", host.name);
    let status_error = |error: ClientError| {
        let hint = match &error.cause {
            // K3s has one exit status for all errors. It logs the cause of one that has an ID.
            ErrorCause::Command { stderr, .. } if stderr.contains("error ID") => Some(LOG_HINT),
            ErrorCause::Command { .. } => Some(VERSION_HINT),
            _ => None,
        };
        hint.into_iter().fold(failures::prefixed(&summary, error.into()), Failure::hint)
    };
    let mut client = HostClient::borrowing(session.as_mut());
    let facts = client.facts().await.map_err(status_error)?;
    let supervisor = k3s_supervisor(&Engine::new(), &host.vars, &facts).unwrap_or(supervisor);
    let (data_dir, server_flag) =
        (format!("--data-dir={}", layout.data_dir), format!("--server=https://{supervisor}"));
    let binary = layout.binary.as_str();
    let argv = [binary, "secrets-encrypt", "status", "--output=json", &data_dir, &server_flag];
    let argv = argv.map(str::to_owned).to_vec();
    let command = CommandSpec { argv, timeout_ms: STATUS_TIMEOUT_MS, ..CommandSpec::default() };
    let output = client.command_output(command).await.map_err(status_error)?;
    serde_json::from_slice(&output).map_err(|error| {
        Failure::new(ExitCode::HostFailed, format!("{summary}: {error}")).hint(VERSION_HINT)
    })
}
