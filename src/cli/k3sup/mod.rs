//! The k3sup-compatible commands. Each builds an inventory from its flags and runs the
//! corresponding inventory-based operation.

pub(super) mod get_config;
pub(super) mod install;
pub(super) mod join;
mod login;
mod machines;
pub(super) mod node_token;
pub(super) mod plan;
pub(super) mod ready;
mod save;

use std::collections::BTreeMap;

use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::{Inventory, InventoryRequest, ValidationLevel};
use k3sup_rs_ops::playbook_run::{PlaybookRun, Purpose};
use k3sup_rs_ops::{self as ops, inventory_source};
use k3sup_rs_protocol::k3s::installed::config_from_arguments;
use k3sup_rs_runner::reach::{InventoryConnector, LoginOptions};
use login::Login;
use serde_json::{Map, Value as Json, json};

use super::playbook::RunArgs;

/// The k3sup flags that select and configure K3s.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct K3sArgs {
    /// K3s version, such as v1.36.3+k3s1
    #[arg(long, value_name = "VERSION")]
    k3s_version: Option<String>,
    /// Release channel for a new cluster: stable, latest, v1.36 [default: stable]
    #[arg(long, value_name = "CHANNEL", conflicts_with = "k3s_version")]
    k3s_channel: Option<String>,
    /// Extra K3s arguments, in quotes: '--disable traefik --node-label zone=a'
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true)]
    k3s_extra_args: Option<String>,
    /// Additional address or hostname for the API server's certificate
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    tls_san: Vec<String>,
    /// Disable K3s's service load balancer and Traefik
    #[arg(long)]
    no_extras: bool,
    /// Extra inventory variables: name=value, a mapping, or @file
    #[arg(long, short, value_name = "VARS")]
    extra_vars: Vec<String>,
    /// In a drain for a new version, also evict the pods that would be lost, lose files or find no room
    #[arg(long)]
    drain_force: bool,
    /// Show every task that is run
    #[arg(long)]
    print_command: bool,
}

impl K3sArgs {
    /// Returns the variables that select the K3s release.
    fn release_vars(&self) -> Map<String, Json> {
        let values = [("k3s_version", &self.k3s_version), ("k3s_channel", &self.k3s_channel)];
        let values = values.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)));
        values.map(|(name, value)| (name.to_owned(), value.into())).collect()
    }

    /// Returns the variables that override the generated inventory.
    fn extra_vars(&self) -> Vec<String> {
        let force = self.drain_force.then(|| json!({ "drain_force": true }).to_string());
        self.extra_vars.iter().cloned().chain(force).collect()
    }

    /// Returns the options that only an installation uses, and whether each is given.
    fn installation_options(&self) -> [(&'static str, bool); 5] {
        [
            ("--tls-san", !self.tls_san.is_empty()),
            ("--no-extras", self.no_extras),
            ("--k3s-version", self.k3s_version.is_some()),
            ("--k3s-channel", self.k3s_channel.is_some()),
            ("--k3s-extra-args", self.k3s_extra_args.is_some()),
        ]
    }

    /// Returns the K3s configuration.
    fn config(&self) -> Map<String, Json> {
        let mut config = config_from_arguments(self.k3s_extra_args.as_deref().unwrap_or_default());
        if self.no_extras {
            let disabled = config.entry("disable").or_insert_with(|| json!([]));
            if !disabled.is_array() {
                *disabled = json!([disabled.take()]);
            }
            if let Some(disabled) = disabled.as_array_mut() {
                disabled.extend(["servicelb".into(), "traefik".into()]);
            }
        }
        config
    }

    /// Returns the arguments for a run limited to `host`.
    fn run_args(&self, login: &Login, host: &str) -> Result<RunArgs, Failure> {
        Ok(RunArgs {
            inventory: super::options::InventoryArgs { paths: vec![login.display_name()?.into()] },
            limit: Some(host.to_owned()),
            yes: true,
            verbose: u8::from(self.print_command),
            ..RunArgs::default()
        })
    }
}

/// An inventory built from command-line flags rather than a file.
struct InventoryDraft {
    /// The inventory document.
    tree: Json,
}

impl InventoryDraft {
    /// Creates an inventory without hosts.
    fn new(name: &str) -> Self {
        let vars = json!({ "distribution": "k3s", "cluster_name": name });
        Self { tree: json!({ "all": { "vars": vars, "children": {} } }) }
    }

    /// Returns the mapping at `path`, creating it if needed.
    fn mapping_at(&mut self, path: &[&str]) -> Option<&mut Map<String, Json>> {
        let mut node = &mut self.tree;
        for key in path {
            if !node.is_object() {
                *node = json!({});
            }
            node = node.as_object_mut()?.entry(*key).or_insert_with(|| json!({}));
        }
        if node.is_null() {
            *node = json!({});
        }
        node.as_object_mut()
    }

    /// Sets variables for all hosts.
    fn set_vars(&mut self, vars: Map<String, Json>) {
        if let Some(mapping) = self.mapping_at(&["all", "vars"]) {
            mapping.extend(vars);
        }
    }

    /// Adds K3s configuration to a group.
    fn configure(&mut self, group: &str, config: Map<String, Json>) {
        if !config.is_empty()
            && let Some(mapping) = self.mapping_at(&["all", "children", group, "vars", "config"])
        {
            mapping.extend(config);
        }
    }

    /// Adds a host to a group.
    fn add(&mut self, group: &str, name: &str, vars: Map<String, Json>) {
        if let Some(hosts) = self.mapping_at(&["all", "children", group, "hosts"]) {
            hosts.insert(name.to_owned(), vars.into());
        }
    }

    /// Removes the pinned K3s version. A new node gets the cluster's version by default, and the
    /// flags may request another.
    fn remove_version(&mut self) {
        if let Some(mapping) = self.mapping_at(&["all", "vars"]) {
            mapping.remove("k3s_version");
        }
    }

    /// Parses the document as an inventory.
    fn inventory(&self, extra_vars: &[String]) -> Result<Inventory, Failure> {
        let name = "the command line".to_owned();
        let extra = Inventory::extra_vars(extra_vars)
            .map_err(|diagnostics| inventory_source::failure(&diagnostics))?;
        let request = InventoryRequest {
            texts: BTreeMap::from([(name.clone(), self.tree.to_string())]),
            sources: vec![name.clone()],
            extra,
            need: ValidationLevel::Cluster,
            ..InventoryRequest::default()
        };
        let mut inventory = Inventory::read(request)
            .map_err(|diagnostics| inventory_source::failure(&diagnostics))?;
        // Keep only the warnings about `-e`, because the user cannot correct this document.
        inventory.warnings.retain(|warning| *warning.file != *name);
        Ok(inventory)
    }
}

/// Runs `up` on the host selected by `run`'s limit and returns the connector for the hosts (the
/// outcome's `reach`).
async fn up(
    run: &RunArgs,
    inventory: Inventory,
    login_options: LoginOptions,
) -> Result<InventoryConnector, Failure> {
    let mut playbook = PlaybookRun::new(ops::up::PLAYBOOK, Purpose::Up).with_generated_inventory();
    // An agent may join with another token than the servers', such as a bootstrap token.
    let is_agent = inventory.agents().any(|agent| run.limit.as_ref() == Some(&agent.name));
    if let Some(token) = inventory.token.clone().filter(|_| is_agent) {
        playbook = playbook.with_token(token);
    }
    let playbook = playbook.on(inventory);
    Ok(playbook.run_to_success(&run.context().with_login(login_options)).await?.reach)
}
