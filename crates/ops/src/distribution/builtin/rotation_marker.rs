//! Records on the servers that a CA rotation is in its last stage.
//!
//! Once every server has dropped the old CAs, their keys look as they do before a rotation, while
//! agents and Kubernetes may still trust those CAs. Without the marker, the rerun of an interrupted
//! command would replace the CAs a second time, and lock out the clients that were just updated.

use bytes::Bytes;
use futures::future::try_join_all;
use k3sup_rs_ansible::inventory::Host;
use k3sup_rs_cluster::layout::{Layout, Role};
use k3sup_rs_cluster::protocol::{Change, FileContent};

use crate::certificate::RotationScope;
use crate::client::{ClientResult, HostClient, put_private_file};
use crate::playbook_run::PlaybookOutcome;

const MARKER: &str = "last-stage";
const WITH_SERVICE_ACCOUNT_KEY: &[u8] = b"service-account-key\n";

/// Returns the scope of a rotation that was interrupted in its last stage.
pub(super) async fn read(cluster: &PlaybookOutcome) -> ClientResult<Option<RotationScope>> {
    let mut scope = None;
    for (mut client, tls_dir) in connect(cluster).await? {
        // An earlier release, which ignores the marker, has started another rotation since.
        if client.exists(format!("{tls_dir}/next")).await? {
            return Ok(None);
        }
        match client.read_file(format!("{tls_dir}/{MARKER}")).await?.as_deref() {
            Some(WITH_SERVICE_ACCOUNT_KEY) => scope = Some(RotationScope::CasAndServiceAccountKey),
            Some(_) => scope = Some(RotationScope::Cas),
            None => {}
        }
    }
    Ok(scope)
}

/// Writes the marker on all servers.
pub(super) async fn write(cluster: &PlaybookOutcome, scope: RotationScope) -> ClientResult<()> {
    let content = match scope {
        RotationScope::Cas => Bytes::new(),
        RotationScope::CasAndServiceAccountKey => Bytes::from_static(WITH_SERVICE_ACCOUNT_KEY),
    };
    change(cluster, &|path| put_private_file(path, FileContent::Bytes(content.clone()))).await
}

/// Removes the marker from all servers.
pub(super) async fn remove(cluster: &PlaybookOutcome) -> ClientResult<()> {
    change(cluster, &|path| Change::Remove { path }).await
}

async fn change(cluster: &PlaybookOutcome, of_path: &dyn Fn(String) -> Change) -> ClientResult<()> {
    for (mut client, tls_dir) in connect(cluster).await? {
        client.apply(vec![of_path(format!("{tls_dir}/{MARKER}"))]).await?;
    }
    Ok(())
}

/// Returns a client of each server, with the directory of its keys.
async fn connect(cluster: &PlaybookOutcome) -> ClientResult<Vec<(HostClient<'static>, String)>> {
    let servers = cluster.inventory.servers().map(async |host: &Host| {
        let mut client = HostClient::connect(&cluster.reach, host).await?;
        let facts = client.facts().await?;
        let layout = Layout::on_host(cluster.inventory.distribution, Role::Server, &facts);
        Ok((client, format!("{}/server/tls", layout.data_dir)))
    });
    try_join_all(servers).await
}
