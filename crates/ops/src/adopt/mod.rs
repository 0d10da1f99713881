//! Writes the inventory of a K3s cluster that was installed by other means.

mod discover;

use std::io::Write as _;
use std::path::{Path, PathBuf};

pub use discover::RunningCluster;
use discover::discover;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::secret::{Secret, is_secret_name};
use k3sup_rs_core::yaml;
use k3sup_rs_inventory::{Inventory, InventoryDocument, InventorySources};
use k3sup_rs_k3s::adopted;
use k3sup_rs_k3s::adopted::{AdoptedInventory, AdoptedNode};
use k3sup_rs_runner::reach::LoginOptions;
use k3sup_rs_template::with_templates_disabled;
use serde_json::{Map, Value as Json};

use crate::failures::bad_input;
use crate::inventory_source::address_and_port;
use crate::token::{self, LocalTokens};
use crate::{Context, cluster_state, operation};

/// The hosts to inspect and how to log in to them.
#[derive(Clone, Debug, Default)]
pub struct AdoptRequest {
    /// At least one host of the cluster, as `[USER@]HOST[:PORT]`.
    pub hosts: Vec<String>,
    /// Replaces the inventory file if it exists.
    pub overwrite: bool,
    /// The cluster's name; if `None`, the one that its hosts record, or else the file's.
    pub name: Option<String>,
    /// The SSH user for hosts that name none.
    pub user: Option<String>,
    /// The SSH port for hosts that name none.
    pub port: Option<u16>,
    /// The private key.
    pub identity: Option<PathBuf>,
    /// Further arguments for `ssh`.
    pub ssh_args: Option<String>,
}

/// An adopted cluster.
pub struct AdoptOutcome {
    /// The cluster as its hosts reported it.
    pub cluster: RunningCluster,
    /// The inventory, and the settings that it omits.
    pub adopted: AdoptedInventory,
    /// The file in which the cluster's token is stored.
    pub token_file: PathBuf,
}

/// Inspects the cluster without changing it, stores its token, and writes its inventory to the
/// path in [`RunOptions::inventory`](crate::RunOptions::inventory).
pub async fn adopt(context: &Context, request: &AdoptRequest) -> Result<AdoptOutcome, Failure> {
    let path = &context.options.inventory;
    let file = path.display().to_string();
    if path.exists() && !request.overwrite {
        let choose = Remedy::manual("choose another file with `--file`").then_again();
        let overwrite = Remedy::again_with("--overwrite").to("replace it");
        return Err(Problem::new(format!("{file} already exists"), choose).or(overwrite).into());
    }
    let connections: Result<Vec<_>, Failure> =
        request.hosts.iter().map(|host| request.connection(host)).collect();
    let login = context.login()?;
    let cluster = discover(connections?, &login, context.options.bin_dir.as_deref()).await?;

    let generate = |name: &str| {
        let adopted = adopted::inventory(name, &cluster.nodes, is_secret);
        let text = render_inventory(&adopted)?;
        Ok::<_, Failure>((parse_inventory(&file, &text)?, text, adopted))
    };
    let (mut inventory, mut text, mut adopted) = generate(&request.cluster_name(path))?;
    let records = operation::records(context, &inventory).await;
    let recorded = context
        .or_warn(records, "the name that the hosts record for their cluster is unknown")
        .and_then(|records| records.name);
    match recorded.filter(|name| *name != inventory.cluster_name) {
        Some(name) if request.name.is_none() => (inventory, text, adopted) = generate(&name)?,
        Some(name) => context.warning(&format!(
            "warning: the cluster is named {name}; rename it with `k3sup-rs up --from-cluster {name}`"
        )),
        None => {}
    }
    let warn = |message: &str| context.warning(&format!("warning: {message}"));
    LocalTokens::new(&inventory, false)?.replace(&token::parse(&cluster.token)?, &warn)?;
    let token_file = cluster_state::token_file(&inventory.cluster_name)?;
    write(path, &text, request.overwrite)?;
    Ok(AdoptOutcome { cluster, adopted, token_file })
}

impl AdoptRequest {
    /// Returns the connection settings of `host` as inventory variables.
    fn connection(&self, host: &str) -> Result<Map<String, Json>, Failure> {
        let (user, endpoint) = match host.rsplit_once('@') {
            Some((user, endpoint)) => (Some(user), endpoint),
            None => (self.user.as_deref(), host),
        };
        let (address, port) = address_and_port(endpoint)
            .ok_or_else(|| bad_input(format!("`{host}` is not `[USER@]HOST[:PORT]`")))?;
        let key = self
            .identity
            .as_ref()
            .map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()));
        let mut vars = Map::new();
        let mut set = |name: &str, value: Option<Json>| {
            vars.extend(value.map(|value| (name.to_owned(), value)));
        };
        set("ansible_host", Some(address.into()));
        set("ansible_port", port.or(self.port).map(Json::from));
        set("ansible_user", user.map(Json::from));
        set("ansible_ssh_private_key_file", key.map(|path| path.to_string_lossy().into()));
        set("ansible_ssh_common_args", self.ssh_args.as_deref().map(Json::from));
        Ok(vars)
    }

    /// Returns the cluster name: the requested one, else the file's stem, or `default` if the stem
    /// is generic.
    fn cluster_name(&self, file: &Path) -> String {
        let stem = file.file_stem().map(|stem| stem.to_string_lossy().to_lowercase());
        let stem =
            stem.map(|stem| stem.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-"));
        let derived_name = stem.map(|stem| stem.trim_matches('-').to_owned());
        let derived_name =
            derived_name.filter(|name| !["", "inventory", "hosts"].contains(&name.as_str()));
        self.name.clone().or(derived_name).unwrap_or_else(|| "default".to_owned())
    }
}

/// A running cluster, for commands that work without an inventory file.
pub struct DiscoveredCluster {
    /// The inventory of the cluster.
    pub inventory: Json,
    /// The node on the host that was named.
    pub name: String,
    /// The token of the cluster.
    pub token: Secret,
}

/// Discovers the cluster of the host with the settings in `connection`.
pub async fn find_cluster(
    connection: Map<String, Json>,
    login: &LoginOptions,
) -> Result<DiscoveredCluster, Failure> {
    let address = connection.get("ansible_host").cloned();
    let cluster = discover(vec![connection], login, None).await?;
    let is_requested_host =
        |node: &&AdoptedNode| node.connection.get("ansible_host") == address.as_ref();
    let name =
        cluster.nodes.iter().find(is_requested_host).map_or_default(|node| node.name.clone());
    let adopted = adopted::inventory("default", &cluster.nodes, is_secret);
    Ok(DiscoveredCluster { inventory: adopted.inventory, name, token: cluster.token })
}

fn is_secret(name: &str) -> bool {
    is_secret_name(name) || name == "vpn-auth"
}

/// Renders the contents of the inventory file.
fn render_inventory(adopted: &AdoptedInventory) -> Result<String, Failure> {
    // These values come from the hosts, so they must not be evaluated as templates.
    let inventory = with_templates_disabled(adopted.inventory.clone());
    let body = yaml::to_text(&inventory).map_err(|reason| Failure::new(ExitCode::Error, reason))?;
    Ok(format!(
        "# What `k3sup-rs adopt` found. What is not in here stays as it is on the hosts; what is changed here is\n\
         # changed there by `k3sup-rs up`, one server after another.\n{body}"
    ))
}

/// Parses the inventory in the same way as every other command.
fn parse_inventory(file: &str, text: &str) -> Result<Inventory, Failure> {
    let invalid_inventory = |diagnostics: Vec<yaml::SourceDiagnostic>| {
        Failure::new(
            ExitCode::Error,
            format!("the generated inventory is invalid:\n{}", yaml::report(&diagnostics)),
        )
    };
    let document = yaml::parse(file, text).map_err(invalid_inventory)?;
    let source = InventoryDocument::new(file, document);
    let sources = InventorySources {
        inventory: vec![source],
        file: file.to_owned(),
        ..InventorySources::default()
    };
    Inventory::resolve(&sources).map_err(invalid_inventory)
}

fn write(path: &Path, text: &str, overwrite: bool) -> Result<(), Failure> {
    let to_failure = |error| cluster_state::io_failure(path, &error);
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).create_new(!overwrite);
    let mut file = options.open(path).map_err(to_failure)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(to_failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_settings_are_not_evaluated_as_templates() {
        let labels = serde_json::json!(["a={{ 6 * 7 }}"]);
        let inventory =
            serde_json::json!({ "all": { "hosts": { "s1": { "node_labels": labels } } } });
        let text = render_inventory(&AdoptedInventory { inventory, ..AdoptedInventory::default() })
            .unwrap();
        let inventory = parse_inventory("adopted.yaml", &text).unwrap();
        let vars = &inventory.host("s1").unwrap().vars;
        let found = k3sup_rs_template::Engine::new().evaluate(&"{{ node_labels }}".into(), vars);
        assert_eq!(found.unwrap().value, labels);
    }

    #[test]
    fn parses_ssh_style_addresses() {
        for (endpoint, expected) in [
            ("10.0.0.1", Some(("10.0.0.1", None))),
            ("a.lan:2222", Some(("a.lan", Some(2222)))),
            ("fd00::1", Some(("fd00::1", None))),
            ("[fd00::1]:22", Some(("fd00::1", Some(22)))),
            ("a:b", None),
            ("", None),
        ] {
            assert_eq!(address_and_port(endpoint), expected, "{endpoint}");
        }
    }
}
