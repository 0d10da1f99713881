//! Reads the store of the running cluster, so that it is decoded exactly like a snapshot.

use bytes::Bytes;
use k3sup_rs_backup::{Contents, Keyring, Pair, bootstrap};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::StoreEndpoint;

use super::reader::SnapshotReader;
use crate::client::ClientResult;
use crate::server::ServerSession;
use crate::{distribution, failures};

impl SnapshotReader<'_> {
    /// Returns the cluster's revision and contents. The built-in node does not serve its keys, so
    /// `snapshot_keys` are used too.
    pub(crate) async fn read_live(
        &mut self,
        snapshot_keys: &Keyring,
    ) -> Result<(i64, Contents), Failure> {
        let (revision, pairs) = self.read_any_member().await?;
        if bootstrap::is_present(&pairs) {
            self.read_server_tokens().await?;
        }
        let mut keyring = self.find_keys("the cluster", &pairs, None, None)?.keyring;
        keyring.extend(snapshot_keys);
        Ok((revision, Contents::new(pairs, keyring)))
    }

    async fn read_any_member(&mut self) -> Result<(i64, Vec<Pair>), Failure> {
        let context = self.context;
        let inventory = self.inventory()?;
        let connector = context.connector(inventory)?;
        let mut reasons = Vec::new();
        for host in inventory.servers() {
            let read = async {
                let mut server = ServerSession::open(inventory, &connector, host).await?;
                let endpoint =
                    distribution::select(inventory.distribution).store_endpoint(&server, 0);
                read_member(&mut server, &endpoint).await
            };
            match read.await {
                Ok(store) => return Ok(store),
                Err(error) => reasons.push(error.into()),
            }
        }
        Err(failures::combined(ExitCode::Unreachable, "cannot read the cluster's store", &reasons))
    }
}

/// Reads all keys at one revision.
async fn read_member(
    server: &mut ServerSession,
    endpoint: &StoreEndpoint,
) -> ClientResult<(i64, Vec<Pair>)> {
    let (mut pairs, mut revision) = (Vec::<Pair>::new(), 0);
    loop {
        let last_key = pairs.last().map_or_default(|(key, _)| key.as_ref());
        let start = Bytes::from([last_key, &[0]].concat());
        let page = server.client.store_page(endpoint.clone(), start, revision).await?;
        let is_last = !page.has_more || page.pairs.is_empty();
        revision = page.revision;
        pairs.extend(page.pairs);
        if is_last {
            return Ok((revision, pairs));
        }
    }
}
