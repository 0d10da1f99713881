//! Connection options of the k3sup-compatible commands.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_ops::server;
use k3sup_rs_protocol::Facts;
use k3sup_rs_runner::reach::{InventoryConnector, LoginOptions};
use k3sup_rs_ssh::Session;
use serde_json::{Map, Value as Json};

use super::InventoryDraft;

/// The address of the control node.
const LOCALHOST: &str = "127.0.0.1";

/// A host and its login options.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Login {
    /// IP address of the host
    #[arg(long, value_name = "IP", conflicts_with = "host")]
    pub(super) ip: Option<String>,
    /// Hostname of the host
    #[arg(long, value_name = "NAME")]
    pub(super) host: Option<String>,
    /// Target the local machine, without SSH
    #[arg(long, conflicts_with_all = ["ip", "host"])]
    pub(super) local: bool,
    /// User to log in as
    #[arg(long, default_value = "root")]
    pub(super) user: String,
    /// Private key to log in with [default: the keys that ssh would use]
    #[arg(long, value_name = "FILE")]
    pub(super) ssh_key: Option<PathBuf>,
    /// SSH port
    #[arg(long, default_value_t = 22, value_name = "PORT")]
    pub(super) ssh_port: u16,
    /// Become root with sudo
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) sudo: bool,
}

impl Login {
    /// Returns the host's address.
    pub(super) fn address(&self) -> Result<&str, Failure> {
        if self.local {
            return Ok(LOCALHOST);
        }
        self.host.as_deref().or(self.ip.as_deref()).ok_or_else(|| {
            Failure::new(ExitCode::BadInput, "no host specified: pass --ip, --host or --local")
        })
    }

    /// Returns the host as `user@address`.
    pub(super) fn display_name(&self) -> Result<String, Failure> {
        Ok(format!("{}@{}", self.user, self.address()?))
    }

    /// Returns the `adopt` arguments for this host.
    pub(super) fn adopt_args(&self) -> Result<String, Failure> {
        let port =
            if self.ssh_port == 22 { String::new() } else { format!(" -p {}", self.ssh_port) };
        let key = self.ssh_key.as_deref().map(|key| format!(" --ssh-key {}", quoted(key)));
        Ok(format!("{}{port}{}", self.display_name()?, key.unwrap_or_default()))
    }

    /// Returns the same login options for another host.
    pub(super) fn with_address(&self, address: &str) -> Self {
        Self { ip: None, host: Some(address.to_owned()), local: false, ..self.clone() }
    }

    /// Returns the login options as inventory variables.
    pub(super) fn vars(&self) -> Result<Map<String, Json>, Failure> {
        let key = self.ssh_key.as_deref().map(|path| {
            let home = etcetera::home_dir().unwrap_or_default();
            let path =
                path.strip_prefix("~").map_or_else(|_| path.to_owned(), |rest| home.join(rest));
            std::path::absolute(&path).unwrap_or(path)
        });
        let mut vars = Map::new();
        let mut set = |name: &str, value: Json| vars.insert(name.to_owned(), value);
        set("ansible_host", self.address()?.into());
        if self.local {
            set("ansible_connection", "local".into());
            set("ansible_become", self.sudo.into());
            return Ok(vars);
        }
        set("ansible_user", self.user.as_str().into());
        if self.ssh_port != 22 {
            set("ansible_port", self.ssh_port.into());
        }
        if let Some(key) = key {
            set("ansible_ssh_private_key_file", key.to_string_lossy().into());
        }
        set("ansible_become", (self.sudo && self.user != "root").into());
        Ok(vars)
    }

    /// Returns an inventory that contains only this server.
    pub(super) fn single_server_inventory(&self) -> Result<InventoryDraft, Failure> {
        let address = self.address()?;
        let mut draft = InventoryDraft::new(&cluster_name(address));
        draft.add("servers", &host_name(address), self.vars()?);
        Ok(draft)
    }

    /// Opens a session to the only host of `inventory` and gathers its facts. The connector does
    /// not start stopped lab hosts (`false`).
    pub(super) async fn session(
        &self,
        inventory: &Inventory,
        login_options: &LoginOptions,
    ) -> Result<(Box<dyn Session>, Facts), Failure> {
        let host = inventory
            .hosts
            .first()
            .ok_or_else(|| Failure::new(ExitCode::Error, "the inventory has no hosts"))?;
        let connector =
            InventoryConnector::new(inventory, login_options, false, Arc::new(|_, _| {}));
        let mut session = server::session(&connector, host).await?;
        let facts = server::facts(session.as_mut()).await;
        let facts = facts.map_err(|reason| {
            Failure::new(ExitCode::HostFailed, format!("{}: {reason}", host.name))
        })?;
        Ok((session, facts))
    }
}

/// Returns the inventory name for a host, replacing the colons of an IPv6 address.
pub(super) fn host_name(address: &str) -> String {
    address.replace(':', "-")
}

/// Derives the cluster name under which local state is stored.
fn cluster_name(address: &str) -> String {
    address.to_lowercase().replace(|character: char| !character.is_ascii_alphanumeric(), "-")
}

/// Quotes `path` for a shell.
pub(super) fn quoted(path: &Path) -> String {
    shell_words::quote(&path.to_string_lossy()).into_owned()
}
