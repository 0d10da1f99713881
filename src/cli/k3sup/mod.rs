//! The verbs and flags of k3sup, for hands that know them: each makes an inventory of what is typed and does what the
//! verbs with an inventory do.

pub mod get_config;
pub mod install;
pub mod join;
mod login;
pub mod node_token;
pub mod plan;
pub mod ready;
mod save;

use std::collections::BTreeMap;

use k3sup_rs_ansible::inventory::{Inventory, Need, Request};
use k3sup_rs_cluster::k3s::installed::of_arguments;
use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::reach::{Asked, Reach};
use login::Login;
use serde_json::{Map, Value as Json, json};

use super::playbook::RunArgs;
use crate::ops::playbook_run::{PlaybookRun, Purpose};
use crate::ops::{self, inventory_source};

/// Settings of K3s and where it comes from, as k3sup's flags have them.
#[derive(Clone, Debug, clap::Args)]
pub struct K3sArgs {
    /// Version of K3s, such as v1.36.3+k3s1
    #[arg(long, value_name = "VERSION")]
    k3s_version: Option<String>,
    /// Channel that a new cluster's version comes from: stable, latest, v1.36 [default: stable]
    #[arg(long, value_name = "CHANNEL", conflicts_with = "k3s_version")]
    k3s_channel: Option<String>,
    /// More arguments of K3s, in quotes: '--disable traefik --node-label zone=a'
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true)]
    k3s_extra_args: Option<String>,
    /// Another address or name of the API, for its certificate
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    tls_san: Vec<String>,
    /// Without K3s's own load balancer and Traefik
    #[arg(long)]
    no_extras: bool,
    /// More variables of the inventory: name=value, a mapping, or @file
    #[arg(long, short, value_name = "VARS")]
    extra_vars: Vec<String>,
    /// Show all that is done
    #[arg(long)]
    print_command: bool,
}

impl K3sArgs {
    /// Variables that say where K3s comes from.
    fn source(&self) -> Map<String, Json> {
        let said = [("k3s_version", &self.k3s_version), ("k3s_channel", &self.k3s_channel)];
        let said = said.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)));
        said.map(|(name, value)| (name.to_owned(), value.into())).collect()
    }

    /// Settings of K3s.
    fn config(&self) -> Map<String, Json> {
        let mut config = of_arguments(self.k3s_extra_args.as_deref().unwrap_or_default());
        if self.no_extras {
            let disabled = config.entry("disable").or_insert_with(|| json!([]));
            if let Some(disabled) = disabled.as_array_mut() {
                disabled.extend(["servicelb".into(), "traefik".into()]);
            }
        }
        config
    }

    /// Arguments of a run on one of the inventory's hosts.
    fn run(&self, login: &Login, host: &str) -> Result<RunArgs, Failure> {
        Ok(RunArgs {
            inventory: login.shown()?.into(),
            limit: Some(host.to_owned()),
            forks: 20,
            yes: true,
            verbose: u8::from(self.print_command),
            ..RunArgs::default()
        })
    }
}

/// A cluster that no file describes.
struct Typed {
    /// All that an inventory's file would say.
    tree: Json,
}

impl Typed {
    /// A new cluster with nothing in it.
    fn new(name: &str) -> Self {
        let vars = json!({ "distribution": "k3s", "cluster_name": name });
        Self { tree: json!({ "all": { "vars": vars, "children": {} } }) }
    }

    /// The mapping at `path`, made where it is not there.
    fn at(&mut self, path: &[&str]) -> Option<&mut Map<String, Json>> {
        let mut place = &mut self.tree;
        for key in path {
            if !place.is_object() {
                *place = json!({});
            }
            place = place.as_object_mut()?.entry(*key).or_insert_with(|| json!({}));
        }
        if place.is_null() {
            *place = json!({});
        }
        place.as_object_mut()
    }

    /// Variables of all hosts.
    fn say(&mut self, vars: Map<String, Json>) {
        if let Some(all) = self.at(&["all", "vars"]) {
            all.extend(vars);
        }
    }

    /// Settings of K3s for a group.
    fn configure(&mut self, group: &str, config: Map<String, Json>) {
        if !config.is_empty()
            && let Some(all) = self.at(&["all", "children", group, "vars", "config"])
        {
            all.extend(config);
        }
    }

    /// A host of a group.
    fn add(&mut self, group: &str, name: &str, vars: Map<String, Json>) {
        if let Some(hosts) = self.at(&["all", "children", group, "hosts"]) {
            hosts.insert(name.to_owned(), vars.into());
        }
    }

    /// Forgets the version that the cluster runs: a new node gets it without a word, and another may be meant.
    fn without_version(&mut self) {
        if let Some(all) = self.at(&["all", "vars"]) {
            all.remove("k3s_version");
        }
    }

    /// The inventory that this is.
    fn inventory(&self, extra_vars: &[String]) -> Result<Inventory, Failure> {
        let name = "the command line".to_owned();
        let extra =
            Inventory::extra_vars(extra_vars).map_err(|found| inventory_source::failure(&found))?;
        let request = Request {
            texts: BTreeMap::from([(name.clone(), self.tree.to_string())]),
            sources: vec![name],
            extra,
            need: Need::Cluster,
            ..Request::default()
        };
        let read = Inventory::read(request).map_err(|found| inventory_source::failure(&found))?;
        // There is no file to correct.
        Ok(Inventory { warnings: Vec::new(), ..read })
    }
}

/// What `up` does, on the host inside of `run`'s limit; gives the way to the hosts.
async fn up(run: &RunArgs, inventory: Inventory, asked: Asked) -> Result<Reach, Failure> {
    let playbook = PlaybookRun::new(ops::up::PLAYBOOK, Purpose::Up).on(inventory);
    Ok(playbook.run_to_success(&run.context().with_login(asked)).await?.reach)
}
