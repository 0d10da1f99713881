//! Sends requests about volumes to one node.

use std::convert::Infallible;
use std::time::Duration;

use k3sup_rs_core::digest::Sha256;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::FileContent;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_safeguards::{NodeLocation, volumes};
use k3sup_rs_template::Engine;
use k3sup_rs_volumes::{Backup, Config, Request, Settings};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::client::{HostClient, make_directory, put_file};
use crate::{Context, cluster_state, failures};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

pub(super) fn has_backups(host: &Host) -> bool {
    host.vars.get("volume_backup").is_some()
}

pub(super) fn settings(host: &Host) -> Result<Settings, Failure> {
    let settings = volumes::settings(&Engine::new(), &host.vars)?;
    settings.ok_or_else(|| failures::prefixed(&host.name, super::not_configured()))
}

/// A session on a node, with the configuration that the inventory gives it.
pub(super) struct NodeSession<'a> {
    connector: &'a InventoryConnector,
    host: &'a Host,
    pub(super) client: HostClient<'static>,
    pub(super) config: Config,
    architecture: String,
    bin_dir: String,
}

impl<'a> NodeSession<'a> {
    pub(super) async fn open(
        inventory: &Inventory,
        connector: &'a InventoryConnector,
        host: &'a Host,
        node: &str,
    ) -> Result<Self, Failure> {
        let settings = settings(host)?;
        let mut client = HostClient::connect(connector, host).await?;
        let facts = client.facts().await?;
        let (engine, role) = (Engine::new(), host.role.unwrap_or(Role::Agent));
        let layout = NodeLocation::locate(
            &engine,
            &host.name,
            role,
            &host.vars,
            &facts,
            inventory.distribution,
        )
        .layout;
        let root = facts.lab_root.as_deref().unwrap_or_default();
        let mut config =
            settings.config(&inventory.cluster_name, node, inventory.distribution, &layout, root);
        config.inventory_files = volumes::destinations(&engine, &host.vars, root);
        if role == Role::Agent {
            volumes::check_agent_keys(&config, inventory.servers().map(|it| &it.vars))?;
        }
        Ok(Self {
            connector,
            host,
            client,
            config,
            architecture: facts.architecture,
            bin_dir: layout.bin_dir,
        })
    }

    /// Sends a request that changes nothing.
    pub(super) async fn ask<T: DeserializeOwned>(
        &mut self,
        request: &Request,
    ) -> Result<T, Failure> {
        Ok(self.client.task("volumes", &json!((&self.config, request)), false).await?)
    }

    /// Sends a request that may take long, and reports its progress.
    pub(super) async fn perform<T: DeserializeOwned>(
        &mut self,
        context: &Context,
        request: &Request,
    ) -> Result<T, Failure> {
        let input = json!((&self.config, request));
        let path = self.config.progress_file().to_string_lossy().into_owned();
        tokio::select! {
            response = self.client.task("volumes", &input, true) => Ok(response?),
            never = report_progress(context, self.connector, self.host, path) => match never {},
        }
    }

    pub(super) async fn has_restic(&mut self) -> Result<bool, Failure> {
        Ok(self.client.exists(self.config.restic.clone()).await?)
    }

    /// Copies restic to a host that has none.
    pub(super) async fn install_restic(&mut self) -> Result<(), Failure> {
        if self.has_restic().await? {
            return Ok(());
        }
        let path = volumes::restic(&Engine::new(), &self.host.vars, &self.architecture, true)
            .await?
            .unwrap_or_default();
        let bytes =
            std::fs::read(&path).map_err(|error| cluster_state::io_failure(&path, &error))?;
        let (sha256, size) = (hex::encode(Sha256::digest(&bytes)), bytes.len() as u64);
        let content =
            FileContent::Local { path: path.to_string_lossy().into_owned(), sha256, size };
        let mut changes = vec![put_file(self.config.restic.clone(), content, 0o755)];
        if !self.client.exists(self.bin_dir.clone()).await? {
            changes.insert(0, make_directory(self.bin_dir.clone(), 0o755));
        }
        Ok(self.client.apply(changes).await?)
    }
}

/// Reads the file at `path` in a second session. The first one reports a lost host.
async fn report_progress(
    context: &Context,
    connector: &InventoryConnector,
    host: &Host,
    path: String,
) -> Infallible {
    tokio::time::sleep(PROGRESS_INTERVAL).await;
    if let Ok(mut client) = HostClient::connect(connector, host).await {
        let mut last = None;
        while let Ok(line) = client.read_file(path.clone()).await {
            if let Some(text) = line.as_ref().filter(|it| !it.is_empty() && line != last) {
                context.warning(&format!("  {}: {}", host.name, String::from_utf8_lossy(text)));
            }
            last = line;
            tokio::time::sleep(PROGRESS_INTERVAL).await;
        }
    }
    std::future::pending().await
}

/// Lists the backups of `node` through a server, because the node itself may be dead or empty.
pub(super) async fn list_through_server(
    inventory: &Inventory,
    connector: &InventoryConnector,
    node: &str,
) -> Result<Vec<Backup>, Failure> {
    let mut session = open_through_server(inventory, connector, node).await?;
    Ok(session.ask::<Option<_>>(&Request::List).await?.unwrap_or_default())
}

/// Opens the repository of `node` on a server.
pub(super) async fn open_through_server<'a>(
    inventory: &'a Inventory,
    connector: &'a InventoryConnector,
    node: &str,
) -> Result<NodeSession<'a>, Failure> {
    let (mut failure, own) = (super::not_configured(), inventory.host(node));
    let mut servers: Vec<_> = inventory.servers().filter(|it| has_backups(it)).collect();
    servers.sort_by_key(|it| it.name == node);
    for server in servers {
        match NodeSession::open(inventory, connector, server, node).await {
            Ok(mut session) => {
                session.config.environment = settings(own.unwrap_or(server))?.environment(node);
                return Ok(session);
            }
            Err(other) => failure = other,
        }
    }
    Err(failure)
}
