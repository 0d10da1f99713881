//! Fetches the administrator's kubeconfig from a server and merges it into the user's.

mod files;
pub(crate) mod personal;
mod server_name;

use std::path::{Path, PathBuf};

use k3sup_rs_core::address::bracketed;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::fs::expand_home;
use k3sup_rs_core::limits::SUPERVISOR_PORT;
use k3sup_rs_core::pki::files::write_private;
use k3sup_rs_core::yaml;
use k3sup_rs_distribution::settings;
use k3sup_rs_inventory::{Connection, Host, Inventory};
use k3sup_rs_k3s::kubeconfig::{adapt_for_remote_use, parse};
use k3sup_rs_protocol::Facts;
use k3sup_rs_protocol::layout::{Distribution, Layout, Role};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_template::Engine;
use serde_json::Value as Json;

pub use self::files::{merge_into, merge_into_list, replace};
pub use self::personal::issue;
use crate::client::HostClient;
use crate::server::ActiveServer;
use crate::{Context, cluster_state, failures, kubernetes};

/// Overrides for the fetched kubeconfig.
#[derive(Clone, Debug, Default)]
pub struct KubeconfigRequest {
    /// The name of the context, the cluster and the user; the cluster's name if `None`.
    pub context_name: Option<String>,
    /// The URL of the API; derived from the inventory if `None`.
    pub server: Option<String>,
}

/// A kubeconfig with one context.
pub struct Kubeconfig {
    /// The name of the context.
    pub context_name: String,
    /// The document, which contains a private key or a token.
    pub document: Json,
    /// The file that the inventory names for it.
    inventory_file: Result<Option<PathBuf>, Failure>,
}

impl Kubeconfig {
    /// Returns the file in the inventory variable `kubeconfig`.
    pub fn inventory_file(&self) -> Option<&Path> {
        self.inventory_file.as_ref().ok()?.as_deref()
    }

    /// Merges it into `file`, or else into the file that the inventory names or those that kubectl
    /// reads, and returns the file with the credentials.
    /// `switch` makes it the current context.
    pub fn merge(&self, file: Option<PathBuf>, switch: bool) -> Result<PathBuf, Failure> {
        let named = if file.is_some() { file } else { self.inventory_file.clone()? };
        let paths = named.map_or_else(files::kubectl_files, |path| Ok(vec![path]))?;
        merge_into_list(&paths, &self.document, switch)
    }
}

/// Fetches the kubeconfig of the cluster.
pub async fn get(context: &Context, request: &KubeconfigRequest) -> Result<Kubeconfig, Failure> {
    let context = &context.without_silent_servers();
    // kubectl would send plain HTTP to port 80.
    if let Some(server) = request.server.as_ref().filter(|url| !url.starts_with("https://")) {
        return Err(Failure::new(
            ExitCode::BadInput,
            format!("the server {server} is not an HTTPS URL"),
        )
        .hint("write it like https://api.example.com:6443"));
    }
    let inventory = context.inventory()?;
    if !kubernetes::is_enabled(&inventory) {
        let reason =
            "only a cluster with `kubernetes_version` or `distribution: k3s` has a kubeconfig";
        return Err(Failure::new(ExitCode::BadInput, reason).hint(
            "this cluster has no Kubernetes API; connect to its store with the \
                 etcdctl.env whose path `up` prints",
        ));
    }
    let connector = context.connector(&inventory)?;
    let context_name = request.context_name.as_ref().unwrap_or(&inventory.cluster_name).clone();
    let document = fetch(&inventory, &connector, &context_name, request.server.as_deref()).await?;
    Ok(Kubeconfig { context_name, document, inventory_file: inventory_kubeconfig_path(&inventory) })
}

/// Fetches the kubeconfig from the first server that has one, and adapts it for use on the control
/// node.
pub async fn fetch(
    inventory: &Inventory,
    connector: &InventoryConnector,
    name: &str,
    server: Option<&str>,
) -> Result<Json, Failure> {
    let (mut reasons, mut may_be_down) = (Vec::new(), false);
    for host in kubernetes::api_servers(inventory) {
        let client = HostClient::connect(connector, host).await;
        may_be_down |= !client.as_ref().is_err_and(|error| error.cause.is_refused_login());
        let config = async { read(&mut client?, inventory.distribution, host).await };
        match config.await {
            Ok(config) => {
                let url = server.map_or_else(|| api_url(inventory, host), str::to_owned);
                return adapt(&config, host, name, &url);
            }
            Err(failure) => reasons.push(failure),
        }
    }
    let failure = failures::combined(ExitCode::Unreachable, "no server has a kubeconfig", &reasons);
    Err(if may_be_down { failure.hint("bring the cluster up: `k3sup-rs up`") } else { failure })
}

/// Turns the result of [`read`] into a kubeconfig for the context `name`, with the API at `url`.
fn adapt(
    (config, facts): &(Json, Facts),
    host: &Host,
    name: &str,
    url: &str,
) -> Result<Json, Failure> {
    let mut config = adapt_for_remote_use(config, name, url)
        .map_err(|why| Failure::new(ExitCode::Error, format!("{}: {why}", host.name)))?;
    server_name::set_if_needed(&mut config, url, host, facts);
    Ok(config)
}

async fn read(
    client: &mut HostClient<'_>,
    distribution: Distribution,
    host: &Host,
) -> Result<(Json, Facts), Failure> {
    let facts = client.facts().await?;
    let path = Layout::on_host(distribution, Role::Server, &facts).admin_kubeconfig(distribution);
    let config = parse(&path, &client.read_text(path.clone()).await?)
        .map_err(|reason| Failure::new(ExitCode::HostFailed, format!("{}: {reason}", host.name)))?;
    Ok((config, facts))
}

/// Returns the API URL for clients: the inventory's endpoint, else the servers' virtual IP, else
/// the load balancer, else the server.
pub(crate) fn api_url(inventory: &Inventory, host: &Host) -> String {
    let node = host.settings();
    let balancers: Vec<&Host> = inventory.load_balancers().collect();
    let balancer_address = node
        .loadbalancer_address()
        .or_else(|| node.loadbalancer_vip_address())
        .or_else(|| match balancers.as_slice() {
            [only] => Some(connection_address(only)),
            _ => None,
        });
    let (name, port) = match (node.api_endpoint(), node.api_vip_address(), balancer_address) {
        (Some(endpoint), ..) => (endpoint, node.api_port().unwrap_or_else(|| node.server_port())),
        (None, Some(api_vip), _) => (api_vip.to_string(), node.server_port()),
        (None, None, Some(balancer_address)) => (balancer_address, SUPERVISOR_PORT),
        (None, None, None) => {
            (node.first_node_ip().unwrap_or_else(|| connection_address(host)), node.server_port())
        }
    };
    settings::server_url(&name, port)
}

/// Returns whether `url` names `host` itself.
pub(crate) fn is_address_of(url: &str, host: &Host) -> bool {
    let node_ip = host.settings().first_node_ip();
    let mut addresses = node_ip.into_iter().chain([connection_address(host), host.name.clone()]);
    addresses.any(|address| url.starts_with(&format!("https://{}:", bracketed(&address))))
}

/// Returns the address used to connect to `host`.
pub(crate) fn connection_address(host: &Host) -> String {
    match host.connection() {
        Connection::Ssh(ssh) => ssh.address.clone(),
        Connection::Lab { address } => address.to_string(),
        Connection::Container(container) => container.name.clone(),
        Connection::Local => "127.0.0.1".to_owned(),
    }
}

/// Returns the file in the inventory variable `kubeconfig`, as in k3s-ansible.
fn inventory_kubeconfig_path(inventory: &Inventory) -> Result<Option<PathBuf>, Failure> {
    let Some(server) = inventory.servers().find(|server| server.vars.get("kubeconfig").is_some())
    else {
        return Ok(None);
    };
    let file =
        Engine::new().evaluate(&"{{ kubeconfig }}".into(), &server.vars).map_err(|error| {
            Failure::new(ExitCode::BadInput, format!("`kubeconfig` names no file: {error}"))
                .hint("correct it in the inventory, or name a file with the option --file of `kubeconfig`")
        })?;
    Ok(file.value.as_str().filter(|file| !file.is_empty()).map(expand_home))
}

/// Serializes a kubeconfig as YAML.
pub fn to_yaml(config: &Json) -> Result<String, Failure> {
    yaml::to_text(config).map_err(|reason| Failure::new(ExitCode::Error, reason))
}

/// Stores the kubeconfig in the cluster's state directory, and returns its path. If the inventory
/// names a kubeconfig file, also merges it into that file without switching the current context.
pub(crate) async fn save_to_state_dir(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<PathBuf, Failure> {
    save(inventory, &fetch(inventory, connector, &inventory.cluster_name, None).await?)
}

/// Like [`save_to_state_dir`], but spares a login if `server` is the one that it would ask first.
pub(crate) async fn save_from(
    inventory: &Inventory,
    connector: &InventoryConnector,
    server: &mut ActiveServer<'_>,
) -> Result<PathBuf, Failure> {
    let (host, mut client) = (server.host, HostClient::borrowing(server.session.as_mut()));
    if kubernetes::api_servers(inventory).next().is_some_and(|it| it.name == host.name)
        && let Ok(config) = read(&mut client, inventory.distribution, host).await
    {
        let url = api_url(inventory, host);
        return save(inventory, &adapt(&config, host, &inventory.cluster_name, &url)?);
    }
    save_to_state_dir(inventory, connector).await
}

fn save(inventory: &Inventory, config: &Json) -> Result<PathBuf, Failure> {
    let path = cluster_state::private_directory(&inventory.cluster_name)?.join("kubeconfig");
    write_private(&path, to_yaml(config)?.as_bytes())
        .map_err(|error| cluster_state::io_failure(&path, &error))?;
    if let Some(inventory_file) = inventory_kubeconfig_path(inventory)? {
        merge_into(&inventory_file, config, false)?;
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use serde_json::json;

    use super::*;
    use crate::testing::inventory_of;

    #[test]
    fn api_url_follows_the_inventory() {
        for (vars, more, expected) in [
            ("{}", "", "https://10.0.0.1:6443"),
            ("{api_endpoint: api.example.com}", "", "https://api.example.com:6443"),
            ("{api_endpoint: api, api_port: 443}", "", "https://api:443"),
            ("{api_vip: 10.0.0.9, config: {https-listen-port: 7443}}", "", "https://10.0.0.9:7443"),
            ("{api_vip: 10.0.0.9, api_endpoint: api}", "", "https://api:6443"),
            ("{loadbalancer_vip: 10.0.0.9/24}", "", "https://10.0.0.9:6443"),
            ("{config: {https-listen-port: 7443}}", "", "https://10.0.0.1:7443"),
            (
                "{}",
                "loadbalancers: {hosts: {lb1: {ansible_host: 10.0.0.8}}}",
                "https://10.0.0.8:6443",
            ),
        ] {
            let text = format!(
                "servers:\n  hosts: {{s1: {{ansible_host: 10.0.0.1}}}}\n  vars: {vars}\n{more}\n"
            );
            let inventory = inventory_of(&text);
            assert_eq!(api_url(&inventory, inventory.host("s1").unwrap()), expected, "{text}");
        }
    }

    #[test]
    fn a_file_that_cannot_be_named_is_not_replaced_by_the_default_one() {
        let path = |value: &str| {
            let text = format!("servers: {{hosts: {{s1: {{kubeconfig: '{value}', base: /a}}}}}}");
            inventory_kubeconfig_path(&inventory_of(&text))
        };
        assert_eq!(path("{{ base }}/config").unwrap(), Some("/a/config".into()));
        assert!(path("{{ elsewhere }}/config").unwrap_err().message.contains("`elsewhere`"));
    }

    #[test]
    fn a_merge_leaves_only_private_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kube/config");
        let config = |name: &str| {
            json!({ "clusters": [{ "name": name }], "users": [], "contexts": [],
                "current-context": name })
        };
        merge_into(&path, &config("a"), false).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        merge_into(&path, &config("b"), true).unwrap();
        merge_into(&path, &config("b"), true).unwrap();
        let names: Vec<_> = std::fs::read_dir(path.parent().unwrap()).unwrap().flatten().collect();
        assert_eq!(names.len(), 2, "one backup: {names:?}");
        for file in &names {
            assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.contains("name: a") && text.contains("current-context: b"), "{text}");
        std::fs::write(&path, "- 1\n").unwrap();
        assert!(merge_into(&path, &config("c"), false).is_err());
        assert_eq!(
            std::fs::read_to_string(&path).unwrap(),
            "- 1\n",
            "an invalid kubeconfig is left unchanged"
        );
    }
}
