//! `k3sup-rs join`: adds an agent or server to a K3s cluster.

use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_ops::inventory_source::address_and_port;
use k3sup_rs_ops::{adopt, cluster_state};
use k3sup_rs_template::with_templates_disabled;
use serde_json::{Map, Value as Json};

use super::login::{Login, host_name, quoted};
use super::{InventoryDraft, K3sArgs, up};
use crate::cli::output;
use crate::cli::prompt::Passwords;

/// Arguments of `join`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs join --ip 192.168.0.101 --server-ip 192.168.0.100 --user ubuntu
  k3sup-rs join --ip 192.168.0.102 --server-ip 192.168.0.100 --user ubuntu --server   add a server

The cluster's version, settings and token are read from the existing server over SSH and applied to
the new node.")]
pub(crate) struct Args {
    #[command(flatten)]
    login: Login,
    #[command(flatten)]
    k3s: K3sArgs,
    /// IP address of an existing server
    #[arg(
        long,
        value_name = "IP",
        conflicts_with = "server_host",
        required_unless_present = "server_host"
    )]
    server_ip: Option<String>,
    /// Hostname of an existing server
    #[arg(long, value_name = "NAME")]
    server_host: Option<String>,
    /// URL at which the new node reaches the cluster, if not that server's, such as
    /// `https://api.example.com:6443`
    #[arg(long, value_name = "URL")]
    server_url: Option<String>,
    /// User to log in as on the server [default: --user]
    #[arg(long, value_name = "USER")]
    server_user: Option<String>,
    /// SSH port of the server [default: --ssh-port]
    #[arg(long, value_name = "PORT")]
    server_ssh_port: Option<u16>,
    /// Join as a server instead of an agent
    #[arg(long)]
    server: bool,
    /// Token to join with [default: the server's]
    #[arg(long, value_name = "TOKEN", conflicts_with = "node_token_path")]
    node_token: Option<String>,
    /// File containing the token to join with
    #[arg(long, value_name = "FILE")]
    node_token_path: Option<PathBuf>,
    /// Ignored: the server's data directory is detected automatically
    #[arg(long, value_name = "DIR", hide = true)]
    server_data_dir: Option<PathBuf>,
    #[command(flatten)]
    passwords: Passwords,
}

/// Reads the cluster's configuration from the server and adds the host.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    if !args.server {
        let server_options =
            [("--no-extras", args.k3s.no_extras), ("--tls-san", !args.k3s.tls_san.is_empty())];
        output::warn_unused("an agent (to join a server, add --server)", server_options);
    }
    let data_dir = [("--server-data-dir", args.server_data_dir.is_some())];
    output::warn_unused("`join`, which detects the directory", data_dir);
    let address = args.login.address()?.to_owned();
    let login_options = args.passwords.ask()?;
    let server = args.server_login()?;
    let cluster = adopt::find_cluster(server.vars()?, &login_options).await?;
    // These values come from the hosts, so they must not be evaluated as templates.
    let mut draft = InventoryDraft { tree: with_templates_disabled(cluster.inventory) };
    let host = existing_host(&draft.tree, &address).unwrap_or_else(|| host_name(&address));
    args.add_to(&mut draft, &host)?;
    let mut inventory = draft.inventory(&args.k3s.extra_vars())?;
    inventory.token = Some(args.token()?.unwrap_or(cluster.token));
    up(&args.k3s.run_args(&args.login, &host)?, inventory, login_options).await?;
    let kind = if args.server { "a server" } else { "an agent" };
    output::line(&format!(
        "\n{address} is now {kind} in the cluster of {}. To see the whole cluster:\n  \
             k3sup-rs adopt {}\n  k3sup-rs nodes",
        server.address()?,
        server.adopt_args()?
    ))
}

impl Args {
    fn server_login(&self) -> Result<Login, Failure> {
        let address = self.server_host.as_deref().or(self.server_ip.as_deref());
        let address = address
            .ok_or_else(|| bad_input("no server specified: pass --server-ip or --server-host"))?;
        Ok(Login {
            user: self.server_user.clone().unwrap_or_else(|| self.login.user.clone()),
            ssh_port: self.server_ssh_port.unwrap_or(self.login.ssh_port),
            ..self.login.with_address(address)
        })
    }

    fn token(&self) -> Result<Option<Secret>, Failure> {
        let text = match (&self.node_token, &self.node_token_path) {
            (Some(token), _) => Some(token.clone()),
            (None, Some(path)) => {
                let text = std::fs::read_to_string(path);
                Some(text.map_err(|error| cluster_state::io_failure(path, &error))?)
            }
            (None, None) => None,
        };
        match text.as_deref().map(|text| text.trim_prefix('\u{feff}').trim()) {
            Some("") => Err(bad_input("the token is empty")
                .hint(self.node_token_path.as_deref().map_or_else(String::new, quoted))),
            text => Ok(text.map(Secret::new)),
        }
    }

    /// Adds the new host to the cluster's inventory.
    fn add_to(&self, draft: &mut InventoryDraft, host: &str) -> Result<(), Failure> {
        let group = if self.server { "servers" } else { "agents" };
        let mut vars = self.login.vars()?;
        // Command-line options apply to this node only. It inherits all other settings from its
        // group.
        let node_config = self.k3s.config();
        if !node_config.is_empty() {
            let mut config: Map<String, Json> = draft
                .mapping_at(&["all", "children", group, "vars", "config"])
                .cloned()
                .unwrap_or_default();
            config.extend(node_config);
            vars.insert("config".to_owned(), config.into());
        }
        if !self.k3s.tls_san.is_empty() {
            vars.insert("tls_san".to_owned(), self.k3s.tls_san.clone().into());
        }
        draft.remove_version();
        vars.extend(self.k3s.release_vars());
        if let Some(url) = &self.server_url {
            let invalid_url = || {
                bad_input(format!(
                    "invalid --server-url {url}: expected a URL like https://api.example.com:6443"
                ))
            };
            let authority =
                url.strip_prefix("https://").ok_or_else(invalid_url)?.trim_end_matches('/');
            let (name, port) = address_and_port(authority).ok_or_else(invalid_url)?;
            vars.insert("api_endpoint".to_owned(), name.into());
            vars.insert("api_port".to_owned(), port.unwrap_or(443).into());
        }
        draft.add(group, host, vars);
        Ok(())
    }
}

/// Returns the name of the node at `address`, if it is already in the cluster.
fn existing_host(tree: &Json, address: &str) -> Option<String> {
    let groups = tree.pointer("/all/children")?.as_object()?;
    let mut hosts = groups.values().filter_map(|group| group.get("hosts")?.as_object()).flatten();
    let has_address = |(name, vars): &(&String, &Json)| {
        *name == address || vars.get("ansible_host").and_then(Json::as_str) == Some(address)
    };
    hosts.find(has_address).map(|(name, _)| name.clone())
}

fn bad_input(reason: impl Into<String>) -> Failure {
    Failure::new(ExitCode::BadInput, reason)
}
