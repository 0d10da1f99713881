//! Checks that run on each K3s server before any server is stopped. They use only the installed
//! settings.
//!
//! To fence a server is to keep its K3s service from starting during the restore. `is_own` is set
//! for a K3s that k3sup-rs installed.

use k3sup_rs_cluster::restore::RestoreServerState;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::yaml;
use k3sup_rs_distribution::network::NodeNetwork;
use k3sup_rs_protocol::k3s::installed::K3sInstallation;
use k3sup_rs_protocol::view::Datastore;
use k3sup_rs_safeguards::{RestartKind, require_files};
use k3sup_rs_template::Engine;

use crate::Context;
use crate::observer::Discard;
use crate::preflight::read_only_job;
use crate::restore::check::UNTOUCHED;
use crate::restore::job::RestoreJob;
use crate::restore::server::RestoreServer;
use crate::restore::servers::RestoreServers;

impl RestoreServer {
    /// Returns whether the server runs an etcd member.
    pub(super) fn runs_etcd(&self) -> bool {
        let is_disabled =
            self.k3s_installation().is_some_and(|installed| installed.is_on("disable-etcd"));
        !is_disabled && self.location.k3s.as_ref().is_none_or(|node| node.duties.store)
    }
}

/// Checks all servers, and reports every problem at once.
pub(super) async fn servers(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
) -> Result<(), Failure> {
    let mut problems = Vec::new();
    for server in &mut servers.connected {
        let node_ip = job
            .inventory
            .host(&server.name)
            .and_then(|host| NodeNetwork::known(&Engine::new(), &host.vars).node_ip);
        let mut server_problems = settings_problems(server, node_ip.as_deref());
        server_problems.extend(file_problems(job.context, server).await?);
        server_problems.extend(directory_problems(server).await?);
        problems.extend(
            server_problems.into_iter().map(|problem| format!("{}: {problem}", server.name)),
        );
    }
    if problems.is_empty() {
        return Ok(());
    }
    let remedy = Remedy::manual("correct each of these on its server").then_again();
    Err(Problem::new(problems.join("\n"), remedy).unchanged(UNTOUCHED).into())
}

/// Checks the certificates and keys of the server `first`, which K3s loads before the reset replaces them.
/// The other servers receive theirs when they join.
pub(super) async fn check_credentials(job: &RestoreJob<'_>, first: &str) -> Result<(), Failure> {
    let connector = job.context.connector(&job.inventory)?;
    let job = read_only_job(&job.inventory, Some(first), &connector);
    require_files(job, RestartKind::NewSettings, &mut Discard).await
}

/// Checks that `server` can be the one that is reset. A recovery (`needs_service`) does not install K3s.
pub(super) fn check_first_server(
    server: &RestoreServer,
    needs_service: bool,
) -> Result<(), Failure> {
    if !server.runs_etcd() {
        let message = format!("{} runs no etcd member, so it cannot be reset", server.name);
        let remedy = Remedy::manual("choose another server with --to").then_again();
        return Err(Problem::new(message, remedy).unchanged(UNTOUCHED).into());
    }
    if needs_service && server.k3s_installation().is_none() {
        let message = format!("{} has the data, but no K3s service is installed", server.name);
        let remedy = Remedy::up().which("installs it").then_again();
        return Err(Problem::new(message, remedy).unchanged(UNTOUCHED).into());
    }
    Ok(())
}

/// Returns the warning for a server that is left out.
pub(super) fn left_out_warning(server: &str) -> String {
    format!(
        "{server} is left out and not fenced, and K3s cannot detect that its data is \
             stale: if it comes back, prevent K3s from starting there and run `k3sup-rs up`; \
             two of three servers with old data would form the old cluster again"
    )
}

/// Checks that the cluster uses embedded etcd, and systemd, which the fence requires.
pub(super) fn check_supported(
    job: &RestoreJob<'_>,
    servers: &RestoreServers<'_>,
    states: &[RestoreServerState],
) -> Result<(), Failure> {
    if let Some(server) =
        servers.connected.iter().find(|server| server.facts.service_manager == "openrc")
    {
        let message = format!(
            "{}: cannot fence K3s under OpenRC, which cannot prevent a service from starting",
            server.name
        );
        let remedy = Remedy::manual("run `k3s server --cluster-reset` on that server instead");
        return Err(Problem::new(message, remedy).unchanged(UNTOUCHED).into());
    }
    let uses_external_datastore = |installed: &K3sInstallation| {
        installed
            .setting("datastore-endpoint")
            .is_some_and(|uses_external_datastore| !uses_external_datastore.starts_with("sqlite"))
    };
    let mut hosts = job.inventory.servers();
    if servers
        .connected
        .iter()
        .filter_map(RestoreServer::k3s_installation)
        .any(uses_external_datastore)
        || hosts.any(|host| host.settings().datastore_endpoint().is_some())
    {
        let message = "the cluster uses an external datastore";
        let remedy = Remedy::manual("restore it with that datastore's tools");
        return Err(Problem::new(message, remedy).unchanged(UNTOUCHED).into());
    }
    let has_other_datastore = |host: &&RestoreServerState| {
        host.disk.as_ref().is_some_and(|disk| disk.datastore != Datastore::Etcd)
    };
    match states.iter().find(has_other_datastore) {
        Some(host) => {
            let message = format!("{}: the server's datastore is not etcd", host.name);
            let remedy = Remedy::manual("add `snapshot: {retention: 5}` to the inventory")
                .then(Remedy::up().which("then migrates a single server from SQLite to etcd"));
            let remedy = remedy.to("restore a snapshot from a file or from S3").then_again();
            let by_hand = Remedy::manual(
                "stop K3s, put the copy back as server/db in its data directory, and start it",
            );
            Err(Problem::new(message, remedy)
                .or(by_hand.to("restore a copy of SQLite, of which K3s takes no snapshots"))
                .unchanged(UNTOUCHED)
                .into())
        }
        None => Ok(()),
    }
}

/// Returns the settings with which the service could not start, or would not use the restored data.
fn settings_problems(server: &RestoreServer, inventory_address: Option<&str>) -> Vec<String> {
    let mut problems = Vec::new();
    let installed = server.k3s_installation();
    let data_dir = &server.location.layout.data_dir;
    if let Some(configured) = installed.and_then(K3sInstallation::data_dir)
        && configured.trim_end_matches('/') != data_dir.trim_end_matches('/')
    {
        problems.push(format!(
            "`data-dir` is {configured}, but k3sup-rs installed this server with {data_dir}; mount the disk there instead"
        ));
    }
    // K3s binds etcd to the first node address (`pkg/cli/server/server.go`, `PrivateIP`). The configuration of a
    // server that k3sup-rs installed is written again from the inventory.
    let configured = installed
        .filter(|installed| !installed.is_own)
        .and_then(|installed| installed.settings.get("node-ip"));
    let address =
        configured.and_then(|values| values.first()?.split(',').next()).or(inventory_address);
    let parse = |text: &str| text.trim().parse::<std::net::IpAddr>().ok();
    let is_host_address = |address: std::net::IpAddr| {
        address.is_loopback()
            || server
                .facts
                .addresses
                .iter()
                .any(|host_address| parse(host_address) == Some(address))
    };
    // The inventory may have a host name, which is not written into the configuration.
    let is_name = |text: &str| text.contains(char::is_alphabetic) && !text.contains(':');
    if let Some(address) = address.filter(|address| !is_name(address))
        && !parse(address).is_some_and(is_host_address)
    {
        problems.push(format!(
            "the node address {address} is not an address of this host ({}); correct `node-ip`, or bring its interface up",
            server.facts.addresses.join(", ")
        ));
    }
    problems
}

/// Returns the files that the service needs and could not use.
async fn file_problems(
    context: &Context,
    server: &mut RestoreServer,
) -> Result<Vec<String>, Failure> {
    let Some(installed) = server.k3s_installation().cloned() else { return Ok(Vec::new()) };
    let mut problems = Vec::new();
    if !installed.is_own && server.release(context).await.is_none() {
        problems.push(format!("`{} --version` fails; reinstall the binary", installed.binary));
    }
    // K3s waits forever for a missing token file (`pkg/util/file.go`, `ReadFile`).
    for setting in ["token-file", "agent-token-file"] {
        if let Some(path) = installed.setting(setting).filter(|_| !installed.is_own)
            && !server.client.exists(path.to_owned()).await?
        {
            problems.push(format!("`{setting}` is {path}, which does not exist"));
        }
    }
    let pattern = format!("{}.d/*.y*ml", installed.config_file);
    let mut paths = vec![installed.config_file];
    paths.extend(server.client.glob(pattern).await?);
    for path in paths {
        let Some(text) = server.client.read_file(path.clone()).await? else { continue };
        // The parser's message may quote a line with a token, so only the file is named.
        if yaml::parse(&path, &String::from_utf8_lossy(&text)).is_err() {
            problems.push(format!(
                "{path} is not valid YAML, or has a duplicate key; correct it so that K3s \
                     can start"
            ));
        }
    }
    Ok(problems)
}

/// Returns the directories that the restore could not write to or rename.
async fn directory_problems(server: &mut RestoreServer) -> Result<Vec<String>, Failure> {
    let mut problems = Vec::new();
    let layout = server.location.layout.clone();
    for path in [layout.config_dir, layout.unit_dir] {
        if let Some(reason) = server.client.space(path.clone()).await?.write_problem {
            problems.push(format!("cannot write to {path}: {reason}"));
        }
    }
    for (parent, entry) in [("server/db", "etcd"), ("server", "tls"), ("server", "cred")] {
        let path = server.data_path(&format!("{parent}/{entry}"));
        if let Some(inner) = server.client.stat(path.clone()).await?
            && let Some(outer) = server.client.stat(server.data_path(parent)).await?
            && inner.inode.device != outer.inode.device
        {
            problems.push(format!(
                "{path} is a separate file system, so it cannot be moved aside; mount the \
                     disk at {} instead",
                server.data_path(parent)
            ));
        }
    }
    Ok(problems)
}
