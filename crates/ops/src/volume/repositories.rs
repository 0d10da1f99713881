//! Lists the repositories of nodes whose hosts may be empty or lost.

use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_safeguards::volumes;
use k3sup_rs_safeguards::volumes::files_for_restic;
use k3sup_rs_template::Engine;
use k3sup_rs_volumes::{Backup, RepositoryReader, Request};

use super::forecast::Repository;
use super::node::{self, NodeSession};
use super::placement::HostVolumes;
use crate::Context;
use crate::scratch::Scratch;

/// The time that the control node gets for a listing. It may have no route to the nodes' storage.
const CONTROL_NODE_TIMEOUT: Duration = Duration::from_secs(15);

const ABSENT: &str = "the node has no repository; check `volume_backup.repository`";

/// A node's repository, opened on the control node with nothing but the inventory.
pub(super) struct LocalAccess {
    pub(super) reader: RepositoryReader,
    /// The directory with the node's credential files, which is deleted on drop.
    _root: Scratch,
}

impl LocalAccess {
    pub(super) async fn open(
        inventory: &Inventory,
        host: &Host,
        node: &str,
    ) -> Result<Self, Failure> {
        let (distribution, root) = (inventory.distribution, Scratch::create()?);
        let layout = Layout::new(distribution, Role::Agent, None);
        let config =
            node::settings(host)?.config(&inventory.cluster_name, node, distribution, &layout, "");
        let restic = local_restic(host).await?;
        let reader = files_for_restic(&Engine::new(), &host.vars, &config)
            .and_then(|files| RepositoryReader::new(config, &restic, root.path(), &files))
            .map_err(|reason| Failure::new(ExitCode::BadInput, reason))?;
        Ok(Self { reader, _root: root })
    }

    pub(super) async fn list(&self) -> Result<Vec<Backup>, String> {
        self.reader.list().await?.ok_or_else(|| ABSENT.to_owned())
    }
}

/// Returns the restic that a node like this machine would get, or else the one in `PATH`.
async fn local_restic(host: &Host) -> Result<PathBuf, Failure> {
    let in_path = || {
        let path = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&path).map(|it| it.join("restic")).find(|it| it.is_file())
    };
    let for_nodes = if cfg!(target_os = "linux") {
        volumes::restic(&Engine::new(), &host.vars, std::env::consts::ARCH, true).await
    } else {
        Ok(None)
    };
    match (for_nodes, in_path()) {
        (Ok(Some(path)), _) | (_, Some(path)) => Ok(path),
        (Err(failure), None) => Err(failure),
        (Ok(None), None) => Err(Failure::new(ExitCode::BadInput, "restic is not in PATH")
            .hint("install restic 0.18 or later on this machine")),
    }
}

/// Lists each repository on its host, or from the control node if the host is not ready for that.
pub(crate) async fn list(
    context: &Context,
    inventory: &Inventory,
    hosts: &[HostVolumes<'_>],
) -> Vec<Repository> {
    let list_one = async |HostVolumes { host, node, .. }: &HostVolumes<'_>| {
        let on_host = async {
            let connector = context.connector(inventory)?;
            let mut session = NodeSession::open(inventory, &connector, host, node).await?;
            if !session.has_restic().await? {
                return Err(Failure::new(
                    ExitCode::HostFailed,
                    format!("{} is not prepared yet", host.name),
                ));
            }
            session.ask::<Option<Vec<Backup>>>(&Request::List).await
        };
        let from_here = async {
            let access = LocalAccess::open(inventory, host, node).await;
            access.map_err(|failure| failure.message)?.list().await
        };
        let backups = match Box::pin(on_host).await {
            Ok(Some(backups)) => Ok(backups),
            Ok(None) => Err(ABSENT.to_owned()),
            Err(failure) => {
                let listing = tokio::time::timeout(CONTROL_NODE_TIMEOUT, Box::pin(from_here)).await;
                listing
                    .unwrap_or_else(|_| Err("no response".to_owned()))
                    .map_err(|reason| format!("{}; on this machine: {reason}", failure.message))
            }
        };
        Repository { node: node.clone(), has_host: true, backups }
    };
    join_all(hosts.iter().map(&list_one)).await
}
