//! `k3sup-rs plan`: generates a script that creates a cluster from a list of machines.

use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml;
use k3sup_rs_protocol::k3s::installed::config_from_arguments;
use serde_json::{Map, Value as Json};

use super::InventoryDraft;
use super::machines::{self, Machine};
use crate::cli::output;
use crate::report::checks::count;

/// Arguments of `plan`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  k3sup-rs plan hosts.json --servers 3 --user ubuntu > make-cluster
  sh make-cluster

hosts.json is a list such as [{\"hostname\": \"node-1\", \"ip\": \"192.168.0.101\"}]. The script
writes inventory.yaml and runs `k3sup-rs up` with it; after that, you only need the inventory.")]
pub(crate) struct Args {
    /// JSON files that list the machines
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Number of servers, taken from the start of the list
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    servers: usize,
    /// Maximum number of machines to use; 0 means all
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    limit: usize,
    /// User to log in as
    #[arg(long, default_value = "root")]
    user: String,
    /// Private key to log in with
    #[arg(long, value_name = "FILE")]
    ssh_key: Option<PathBuf>,
    /// Additional addresses or hostnames for the API server's certificate
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    tls_san: Vec<String>,
    /// Extra K3s arguments for servers, in quotes
    #[arg(
        long = "server-k3s-extra-args",
        alias = "server-extra-args",
        value_name = "ARGS",
        allow_hyphen_values = true
    )]
    more_of_servers: Option<String>,
    /// Extra K3s arguments for agents, in quotes
    #[arg(
        long = "agent-k3s-extra-args",
        alias = "agent-extra-args",
        value_name = "ARGS",
        allow_hyphen_values = true
    )]
    more_of_agents: Option<String>,
    /// File to merge the kubeconfig into
    #[arg(long, default_value = "kubeconfig", value_name = "FILE")]
    local_path: PathBuf,
    /// Name of the kubeconfig context
    #[arg(long, default_value = "default", value_name = "NAME")]
    context: String,
    // These ask for what always happens: the kubeconfig is merged, and the nodes are set up in
    // parallel.
    #[arg(long, hide = true)]
    merge: bool,
    #[arg(long, hide = true)]
    background: bool,
}

/// Prints the script.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let mut machines = Vec::new();
    for path in &args.files {
        machines.extend(machines::read(path)?);
    }
    if args.limit > 0 {
        machines.truncate(args.limit);
    }
    if machines.is_empty() || args.servers == 0 {
        return Err(Failure::new(ExitCode::BadInput, "a cluster needs at least one server"));
    }
    machines::check(&machines)?;
    if machines.len() < args.servers {
        let servers = count(machines.len(), "server");
        output::error(&format!(
            "warning: the plan has only {servers}; --servers is {}",
            args.servers
        ));
    }
    output::line(&script(args, &machines)?)
}

fn script(args: &Args, machines: &[Machine]) -> Result<String, Failure> {
    let mut draft = InventoryDraft::new(&machines::node_name(&args.context.replace('.', "-")));
    let mut vars = Map::from_iter([("ansible_user".to_owned(), Json::from(args.user.as_str()))]);
    if args.user != "root" {
        vars.insert("ansible_become".to_owned(), true.into());
    }
    if let Some(key) = &args.ssh_key {
        vars.insert("ansible_ssh_private_key_file".to_owned(), key.to_string_lossy().into());
    }
    if !args.tls_san.is_empty() {
        vars.insert("tls_san".to_owned(), args.tls_san.clone().into());
    }
    draft.set_vars(vars);
    for (index, machine) in machines.iter().enumerate() {
        let group = if index < args.servers { "servers" } else { "agents" };
        let vars =
            Map::from_iter([("ansible_host".to_owned(), machine.address.text.as_str().into())]);
        draft.add(group, &machine.name.text, vars);
    }
    let extra_args = [("servers", &args.more_of_servers), ("agents", &args.more_of_agents)];
    for (group, extra_args) in extra_args {
        draft.configure(group, config_from_arguments(extra_args.as_deref().unwrap_or_default()));
    }
    // Validate the inventory now rather than when the script runs.
    draft.inventory(&[])?;
    let text =
        yaml::to_text(&draft.tree).map_err(|reason| Failure::new(ExitCode::Error, reason))?;
    let servers = machines.len().min(args.servers);
    let (servers, agents) = (count(servers, "server"), count(machines.len() - servers, "agent"));
    let file = option("--file", &args.local_path.to_string_lossy());
    let context = option("--context", &args.context);
    Ok(format!(
        "#!/bin/sh\n# K3s on {servers} and {agents}. Safe to run again; you can edit \
             inventory.yaml.\nset -e\n\ntest ! -e inventory.yaml || echo 'note: using the existing \
             inventory.yaml' >&2\ntest -e inventory.yaml || cat >inventory.yaml \
             <<'INVENTORY'\n{}\nINVENTORY\n\nk3sup-rs up -i inventory.yaml\nk3sup-rs \
             kubeconfig -i inventory.yaml {file} {context}",
        text.trim_end()
    ))
}

/// Returns the option `name` with `value`, quoted for a shell.
fn option(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{name}{separator}{}", shell_words::quote(value))
}
