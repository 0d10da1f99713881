//! Records on the servers that a CA rotation is in its last stage.
//!
//! Once every server has dropped the old CAs, their keys look as they do before a rotation, while
//! agents and Kubernetes may still trust those CAs. Without the marker, the rerun of an interrupted
//! command would replace the CAs a second time, and lock out the clients that were just updated.

use bytes::Bytes;
use futures::future::try_join_all;
use k3sup_rs_inventory::Host;
use k3sup_rs_protocol::{Change, FileContent};

use crate::certificate::{self, RotationScope};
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
        let marker = client.read_file(format!("{tls_dir}/{MARKER}")).await?;
        scope = marker.as_deref().map(parse).or(scope);
    }
    Ok(scope)
}

fn parse(marker: &[u8]) -> RotationScope {
    match marker {
        WITH_SERVICE_ACCOUNT_KEY => RotationScope::CasAndServiceAccountKey,
        _ => RotationScope::Cas,
    }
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
        let (client, data_dir) =
            certificate::connect(&cluster.inventory, &cluster.reach, host).await?;
        Ok((client, format!("{data_dir}/server/tls")))
    });
    try_join_all(servers).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_markers_are_read() {
        assert_eq!(parse(include_bytes!("fixtures/last-stage")), RotationScope::Cas);
        let with_key = parse(include_bytes!("fixtures/last-stage-with-key"));
        assert_eq!(with_key, RotationScope::CasAndServiceAccountKey);
    }
}
