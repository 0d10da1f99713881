//! Renders a file as a host would receive it, without connecting to the host.

use std::collections::BTreeMap;

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_distribution::network::NodeNetwork;
use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_runner::LibraryFile;
use k3sup_rs_runner::reach::fleet;
use k3sup_rs_safeguards::{PreviewRequest, preview_with_warnings};
use k3sup_rs_template::{Engine, Var};
use serde_json::json;

use crate::failures::bad_input;
use crate::playbook_run::Purpose;
use crate::{Context, distribution, snapshot, token};

/// The file to render, and its host.
#[derive(Clone, Debug)]
pub struct RenderRequest {
    /// The file.
    pub file: HostFile,
    /// The host; may be `None` if the choice is unambiguous.
    pub host: Option<String>,
    /// Leaves the token and other secrets unmasked.
    pub with_token: bool,
    /// Renders user data that bootstraps the cluster instead of joining it.
    pub first: bool,
}

/// The files that can be rendered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostFile {
    /// HAProxy's configuration on a load balancer
    Haproxy,
    /// keepalived's configuration on a load balancer
    Keepalived,
    /// nginx's configuration on a load balancer
    Nginx,
    /// kube-vip's manifest, for K3s
    KubeVip,
    /// The manifest of the jobs that watch K3s's snapshots
    SnapshotMonitor,
    /// The node's unit for systemd
    Systemd,
    /// The node's init script for OpenRC
    Openrc,
    /// The node's config.yaml
    Config,
    /// User data for a machine that joins by itself on its first boot
    CloudInit,
    /// User data for a k3OS machine that joins by itself on its first boot
    K3os,
}

impl HostFile {
    /// Returns the name on the command line and in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Haproxy => "haproxy",
            Self::Keepalived => "keepalived",
            Self::Nginx => "nginx",
            Self::KubeVip => "kube-vip",
            Self::SnapshotMonitor => "snapshot-monitor",
            Self::Systemd => "systemd",
            Self::Openrc => "openrc",
            Self::Config => "config",
            Self::CloudInit => "cloud-init",
            Self::K3os => "k3os",
        }
    }

    /// Returns whether a host with `role` has this file.
    fn is_for(self, role: Option<Role>) -> bool {
        match self {
            Self::Haproxy | Self::Keepalived | Self::Nginx => role == Some(Role::LoadBalancer),
            Self::KubeVip | Self::SnapshotMonitor => role == Some(Role::Server),
            _ => matches!(role, Some(Role::Server | Role::Agent)),
        }
    }

    /// Returns whether this file is identical on all hosts.
    fn is_same_on_all_hosts(self) -> bool {
        matches!(self, Self::Haproxy | Self::Nginx | Self::KubeVip | Self::SnapshotMonitor)
    }

    /// Returns the template, unless the distribution has its own.
    pub(crate) fn template(self, role: Option<Role>) -> String {
        let node = if role == Some(Role::Agent) { "agent" } else { "server" };
        match self {
            Self::Haproxy => "haproxy.cfg.j2".to_owned(),
            Self::Keepalived => "keepalived.conf.j2".to_owned(),
            Self::Nginx => "nginx.conf.j2".to_owned(),
            Self::KubeVip => "kube-vip.yaml.j2".to_owned(),
            Self::SnapshotMonitor => "k3s/snapshot-monitor.yaml.j2".to_owned(),
            Self::Systemd => format!("{node}.service.j2"),
            Self::Openrc => format!("{node}.openrc.j2"),
            Self::Config => format!("{node}.yaml.j2"),
            Self::CloudInit => "cloud-init.yaml.j2".to_owned(),
            Self::K3os => "k3os.yaml.j2".to_owned(),
        }
    }

    /// Returns whether this file makes a machine join the cluster by itself.
    fn joins_on_boot(self) -> bool {
        matches!(self, Self::CloudInit | Self::K3os)
    }
}

/// Like [`render`], but reads the token from the servers if the file includes it and the inventory
/// does not have it in the form that a node joins with.
pub async fn render_with_current_token(
    context: &Context,
    mut inventory: Inventory,
    request: &RenderRequest,
) -> Result<String, Failure> {
    select_host(&inventory, request)?;
    let needs_hash = distribution::describe(inventory.distribution).joins_with_ca_hash
        && request.file == HostFile::CloudInit
        && !request.first;
    let configured = inventory.token.as_ref().map(token::parse).transpose()?;
    let is_complete = configured.is_some_and(|token| token.ca_hash.is_some() || !needs_hash);
    if request.with_token && request.file.joins_on_boot() && !is_complete {
        inventory.token = Some(token::current(context, &inventory).await?.text());
    }
    render(context, &inventory, request)
}

/// Renders the requested file for a host of `inventory`, without contacting any host.
pub fn render(
    context: &Context,
    inventory: &Inventory,
    request: &RenderRequest,
) -> Result<String, Failure> {
    let distribution = distribution::select(inventory.distribution);
    let host = select_host(inventory, request)?;
    if request.file == HostFile::SnapshotMonitor {
        check_monitor_applies(inventory)?;
    }
    let mut fleet = fleet(inventory, known_token(inventory, request)?);
    if request.file == HostFile::K3os {
        // k3OS always runs K3s.
        fleet.distribution = Distribution::K3s;
    }
    let vars = BTreeMap::from([
        ("first".to_owned(), Var::Plain(json!(request.first))),
        ("with_token".to_owned(), Var::Plain(json!(request.with_token))),
        ("join_url".to_owned(), Var::Template(json!("{{ entry_url or peers | first }}"))),
    ]);
    let template = distribution.template(request.file, host.role());
    let preview_request =
        PreviewRequest { host: &host.name, template: &template, vars, secrets: request.with_token };
    let (rendered, warnings) =
        preview_with_warnings(&fleet, &context.library(Purpose::Up), preview_request)?;
    for warning in warnings {
        context.warning(&format!("warning: {warning}"));
    }
    if rendered.origin != LibraryFile::BUILT_IN {
        context.warning(&format!(
            "note: using the template {} instead of the built-in one",
            rendered.origin
        ));
    }
    if request.file.joins_on_boot() {
        warn_about_user_data(context, request, host);
    }
    for note in distribution.render_notes(request.file, host) {
        context.warning(note);
    }
    Ok(rendered.text)
}

/// Checks that the snapshot monitor applies to this cluster.
fn check_monitor_applies(inventory: &Inventory) -> Result<(), Failure> {
    if !distribution::describe(inventory.distribution).has_kubernetes {
        let message = "snapshot-monitor is for `distribution: k3s`";
        return Err(bad_input(message).hint(
            "built-in nodes report their snapshot status themselves: see `status` or /metrics",
        ));
    }
    snapshot::settings(inventory).map(drop)
}

/// Returns the requested host, or the only host that the file applies to.
fn select_host<'a>(inventory: &'a Inventory, request: &RenderRequest) -> Result<&'a Host, Failure> {
    let file_name = request.file.name();
    let candidates: Vec<&Host> =
        inventory.hosts.iter().filter(|host| request.file.is_for(host.role())).collect();
    let names = candidates.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", ");
    let host = match (&request.host, candidates.as_slice()) {
        (Some(name), _) => match inventory.host(name) {
            None => return Err(bad_input(format!("{name} is not in the inventory"))),
            Some(host) if request.file.is_for(host.role()) => host,
            Some(_) => {
                let hint = format!("it applies to: {names}");
                return Err(bad_input(format!("{file_name} does not apply to {name}")).hint(hint));
            }
        },
        (None, [host]) => host,
        (None, [host, ..]) if request.file.is_same_on_all_hosts() => host,
        (None, []) => {
            let group = match request.file {
                HostFile::Haproxy | HostFile::Keepalived | HostFile::Nginx => "loadbalancers",
                _ => "servers",
            };
            return Err(bad_input(format!("{file_name} applies to no host in the inventory"))
                .hint(format!("add a host to the group {group}")));
        }
        (None, _) => {
            return Err(bad_input(format!(
                "{file_name} differs from host to host, and no host was specified"
            ))
            .hint(format!("choose one with --host: {names}")));
        }
    };
    let is_server = host.role() == Some(Role::Server);
    // Servers with an external datastore do not join each other.
    let is_only_server =
        inventory.servers().count() == 1 && host.vars.get("datastore_endpoint").is_none();
    if request.file.joins_on_boot() && !request.first && is_server && is_only_server {
        return Err(bad_input(format!("there is no server that {} could join", host.name))
            .hint("pass --first to bootstrap a new cluster"));
    }
    if request.first && !(request.file.joins_on_boot() && is_server) {
        return Err(bad_input(
            "--first applies only to servers, with cloud-init or k3os".to_owned(),
        ));
    }
    Ok(host)
}

/// Returns the token in the form that a node joins with. The value is arbitrary when the token is
/// masked.
fn known_token(inventory: &Inventory, request: &RenderRequest) -> Result<Secret, Failure> {
    if !(request.with_token && request.file.joins_on_boot()) {
        return Ok(inventory.token.clone().unwrap_or_default());
    }
    let Some(full) = token::known(inventory)? else {
        return Err(bad_input("the cluster has no token yet").hint(
            "`k3sup-rs up` generates one, or pass your own: -e @FILE with `token: …` in it",
        ));
    };
    if request.first {
        // A new cluster has a new CA.
        return Ok(full.password);
    }
    let needs_hash = distribution::describe(inventory.distribution).joins_with_ca_hash;
    if full.ca_hash.is_none() && needs_hash && request.file == HostFile::CloudInit {
        let message = "the token has no hash of the cluster's CA, which a node needs to verify the \
             cluster before joining";
        return Err(bad_input(message).hint(
            "run `k3sup-rs up` first, or pass the full token, which `k3sup-rs token show` \
                 prints",
        ));
    }
    Ok(full.text())
}

fn warn_about_user_data(context: &Context, request: &RenderRequest, host: &Host) {
    if request.with_token {
        context.warning(
            "warning: the output contains the cluster's token: anyone who reads it can \
                 join the cluster. Cloud providers expose user data to every process on the \
                 machine; rotate the token when you can",
        );
    } else {
        context.warning(
            "note: the token is not in the output; the header explains where the machine \
                 looks for it",
        );
    }
    let Host { name, vars, .. } = host;
    let engine = Engine::new();
    if NodeNetwork::known(&engine, vars).node_ip.is_none() {
        context.warning(&format!(
            "note: `node_ip` is not set: {name} must have its SSH address, {}, on the interface of its default route",
            configured_address(&engine, name, vars)
        ));
    }
    if request.first && vars.get("datastore_endpoint").is_none() {
        context.warning(&format!(
            "warning: whenever {name} boots from this with an empty disk, it bootstraps a \
                 new cluster; once the cluster exists, render it again without --first"
        ));
    }
}
