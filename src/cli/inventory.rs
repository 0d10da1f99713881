//! `k3sup-rs inventory`: what an inventory says, like `ansible-inventory`. Secrets are masked.

use std::path::Path;

use serde_json::{Map, Value as Json, json};

use super::output::{self, Format};
use super::vault::VaultArgs;
use crate::cluster::layout::Role;
use crate::error::{ExitCode, Failure};
use crate::inventory::{Connection, Host, Inventory, Need};
use crate::ops::inventory_source;
#[doc(hidden)]
pub use crate::ops::inventory_source::failure;
use crate::secret::MASK;
use crate::template::{Engine, Var};
use crate::yaml::report;

/// Which inventory, for all commands that need one.
#[derive(Clone, Debug, clap::Args)]
pub struct InventoryArgs {
    /// Inventory: a file (YAML, INI or JSON), a directory of them, a program, hosts as `ops@web1,web2`, or `-` for
    /// standard input; may be given more than once
    #[arg(long, short, value_name = "PATH", env = "K3SUP_INVENTORY", default_value = inventory_source::DEFAULT_INVENTORY)]
    pub inventory: Vec<String>,
    /// Set variables that win over all others: name=value, a mapping in YAML or JSON, or @file
    #[arg(long, short, value_name = "VARS")]
    pub extra_vars: Vec<String>,
    /// Vault passwords
    #[command(flatten)]
    pub vault: VaultArgs,
}

impl InventoryArgs {
    /// Reads the inventory of a cluster and prints its warnings to standard error.
    pub fn load(&self) -> Result<Inventory, Failure> {
        self.read(Need::Cluster)
    }

    /// Reads the inventory as far as `need` goes and prints its warnings to standard error.
    pub fn read(&self, need: Need) -> Result<Inventory, Failure> {
        let inventory = read(&self.inventory, &self.extra_vars, &self.vault, None, need)?;
        if inventory.built_in {
            let path = self.inventory.join(",");
            output::error(&format!("note: {path} is not there; the built-in one is used"));
        }
        for line in report(&inventory.warnings).lines() {
            output::error(&format!("warning: {line}"));
        }
        Ok(inventory)
    }
}

/// Reads inventories, with the variables beside a playbook if there is one.
pub fn read(
    sources: &[String],
    extra_vars: &[String],
    vault: &VaultArgs,
    playbook_dir: Option<&Path>,
    need: Need,
) -> Result<Inventory, Failure> {
    inventory_source::read(sources, extra_vars, vault.vault()?, playbook_dir, need)
}

/// Arguments of the command.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs inventory list -i inventories/lab.yaml
  k3sup-rs inventory list -i inventory.yaml --limit 'servers:!server2' --output json
  k3sup-rs inventory host server1 -i inventory.yaml      its variables and where each comes from")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List hosts with their role and how they are reached
    List {
        #[command(flatten)]
        inventory: InventoryArgs,
        /// Only these hosts: names, groups, globs; `:` adds, `:!` excludes, `:&` intersects
        #[arg(long, short, value_name = "PATTERN")]
        limit: Option<String>,
        /// How to show it
        #[arg(long, short, value_enum, default_value_t)]
        output: Format,
    },
    /// Show groups and hosts as a tree
    Graph {
        #[command(flatten)]
        inventory: InventoryArgs,
        /// How to show it
        #[arg(long, short, value_enum, default_value_t)]
        output: Format,
    },
    /// Show a host's variables and where each comes from
    Host {
        /// The host
        name: String,
        #[command(flatten)]
        inventory: InventoryArgs,
        /// How to show it
        #[arg(long, short, value_enum, default_value_t)]
        output: Format,
    },
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), Failure> {
    match &args.command {
        Command::List { inventory, limit, output: format } => {
            list(&inventory.read(Need::Names)?, limit.as_deref().unwrap_or("all"), *format)
        }
        Command::Graph { inventory, output: format } => {
            let inventory = inventory.read(Need::Names)?;
            match format {
                Format::Text => output::line(&graph(&inventory)),
                Format::Json => output::json(&groups(&inventory)),
            }
        }
        Command::Host { name, inventory, output: format } => {
            host(&inventory.read(Need::Names)?, name, *format)
        }
    }
}

fn list(inventory: &Inventory, pattern: &str, format: Format) -> Result<(), Failure> {
    let names = inventory
        .select(pattern)
        .map_err(|error| Failure::new(ExitCode::BadInput, error.to_string()))?;
    let hosts: Vec<&Host> = names.iter().filter_map(|name| inventory.host(name)).collect();
    if format == Format::Json {
        // As `ansible-inventory --list` gives it: templates stay what they are.
        let vars: Map<String, Json> = hosts
            .iter()
            .map(|host| {
                (host.name.clone(), Json::Object(shown_vars(host, &|_, value| value.clone())))
            })
            .collect();
        let mut all = groups(inventory);
        all.insert("_meta".to_owned(), json!({ "hostvars": vars }));
        return output::json(&all);
    }
    let mut table = output::table(["HOST", "ROLE", "CONNECTION", "GROUPS"]);
    for host in hosts {
        let groups: Vec<&str> = host.groups.iter().map(String::as_str).collect();
        table.add_row([
            host.name.clone(),
            role(host).to_owned(),
            connection(host),
            groups.join(","),
        ]);
    }
    output::line(&output::render(&mut table))
}

fn role(host: &Host) -> &'static str {
    match host.role {
        Some(Role::Server) => "server",
        Some(Role::Agent) => "agent",
        Some(Role::LoadBalancer) => "loadbalancer",
        None => "-",
    }
}

fn connection(host: &Host) -> String {
    match host.connection() {
        Connection::Container(it) => format!("{} {}", it.program, it.name),
        Connection::Local => "local".to_owned(),
        Connection::Lab { address } => format!("lab {address}"),
        Connection::Ssh(ssh) => {
            let user = ssh.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
            let is_ipv6 = ssh.address.contains(':');
            let address = if is_ipv6 { format!("[{}]", ssh.address) } else { ssh.address.clone() };
            let port = ssh.port.map(|port| format!(":{port}")).unwrap_or_default();
            format!("ssh {user}{address}{port}")
        }
    }
}

/// Each group's own hosts and the groups below it, but for groups with neither.
fn groups(inventory: &Inventory) -> Map<String, Json> {
    let mut all = Map::new();
    for name in &inventory.named {
        let mut group = Map::new();
        let hosts =
            inventory.own_hosts.get(name).filter(|hosts| !hosts.is_empty() && name != "all");
        if let Some(hosts) = hosts {
            group.insert("hosts".to_owned(), json!(hosts));
        }
        let children = below(inventory, name);
        if !children.is_empty() {
            group.insert("children".to_owned(), json!(children));
        }
        if !group.is_empty() {
            all.insert(name.clone(), Json::Object(group));
        }
    }
    all
}

fn below<'a>(inventory: &'a Inventory, group: &str) -> &'a [String] {
    inventory.children.get(group).map(Vec::as_slice).unwrap_or_default()
}

/// The tree in the form of `ansible-inventory --graph`.
fn graph(inventory: &Inventory) -> String {
    let mut lines = vec!["@all:".to_owned()];
    for group in below(inventory, "all") {
        branch(inventory, group, 1, &mut lines);
    }
    lines.join("\n")
}

fn branch(inventory: &Inventory, group: &str, depth: usize, lines: &mut Vec<String>) {
    let indent = "  |".repeat(depth);
    lines.push(format!("{indent}--@{group}:"));
    for child in below(inventory, group) {
        branch(inventory, child, depth + 1, lines);
    }
    for host in inventory.own_hosts.get(group).into_iter().flatten() {
        lines.push(format!("{indent}  |--{host}"));
    }
}

fn host(inventory: &Inventory, name: &str, format: Format) -> Result<(), Failure> {
    let Some(host) = inventory.host(name) else {
        let known: Vec<&str> = inventory.hosts.iter().map(|host| host.name.as_str()).collect();
        let failure = Failure::new(ExitCode::BadInput, format!("there is no host `{name}`"));
        return Err(match crate::yaml::did_you_mean(name, known.iter().copied()) {
            Some(near) => failure.hint(format!("did you mean `{near}`?")),
            None => failure.hint(format!("there is: {}", known.join(", "))),
        });
    };
    let vars = rendered_vars(host);
    if format == Format::Json {
        return output::json(&vars);
    }
    let mut table = output::table(["VARIABLE", "VALUE", "FROM"]);
    for (name, value) in vars {
        let value = match value {
            Json::String(text) => text.escape_debug().to_string(),
            other => other.to_string(),
        };
        let from =
            host.marks.get(&name).map_or("-".to_owned(), |m| format!("{}:{}", m.file, m.line));
        table.add_row([name, value, from]);
    }
    output::line(&output::render(&mut table))
}

/// The host's variables, rendered; what cannot be rendered as it is written.
fn rendered_vars(host: &Host) -> Map<String, Json> {
    let engine = Engine::new();
    shown_vars(host, &|name, value| {
        let lookup = json!(format!("{{{{ {name} }}}}"));
        match engine.evaluate(&lookup, &host.vars) {
            Ok(evaluated) if evaluated.secret => Json::from(MASK),
            Ok(evaluated) => evaluated.value,
            Err(_) => value.clone(),
        }
    })
}

/// The host's variables, secrets masked; `template` says what is shown for one that a person wrote.
fn shown_vars(host: &Host, template: &dyn Fn(&str, &Json) -> Json) -> Map<String, Json> {
    let show = |name: &str, var: &Var| match var {
        Var::Secret(_) | Var::Sensitive { .. } => Json::from(MASK),
        Var::Unknown => Json::Null,
        Var::Plain(value) => value.clone(),
        Var::Template(value) => template(name, value),
    };
    host.vars
        .iter()
        .filter(|(name, _)| *name != "groups")
        .map(|(name, var)| (name.to_owned(), show(name, var)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::inventory_of;

    #[test]
    fn the_graph_reads_like_ansibles() {
        let inventory = inventory_of(
            "all: {children: {cluster: {children: {servers: {hosts: {s1: }}}, hosts: {x: }}}}",
        );
        assert_eq!(
            graph(&inventory),
            "@all:\n  |--@ungrouped:\n  |--@cluster:\n  |  |--@servers:\n  |  |  |--s1\n  |  |--x"
        );
    }

    #[test]
    fn secrets_are_masked_also_where_they_are_used() {
        let inventory = inventory_of(
            "servers:\n  hosts: {s1: }\n  vars: {token: hunter2, url: 'x-{{ token }}', \
             bad: '{{ nowhere }}', \
             config: {agent-token: hunter2}, n: '{{ 1 + 1 }}'}\n",
        );
        let vars = rendered_vars(inventory.host("s1").unwrap());
        let shown = |name: &str| vars.get(name).cloned();
        assert_eq!(shown("token"), Some(json!(MASK)));
        assert_eq!(shown("url"), Some(json!(MASK)));
        assert_eq!(shown("bad"), Some(json!("{{ nowhere }}")));
        assert_eq!(shown("n"), Some(json!(2)));
        assert!(!format!("{vars:?}").contains("hunter2"));
    }

    #[test]
    fn several_findings_are_one_failure() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("i.yml");
        std::fs::write(&path, "a: {hosts: {x: , x: , x: }}").unwrap();
        let inventory = vec![path.display().to_string()];
        let args = InventoryArgs { inventory, extra_vars: Vec::new(), vault: VaultArgs::default() };
        let failure = args.load().unwrap_err();
        assert_eq!(failure.code, ExitCode::BadInput);
        assert!(failure.message.starts_with("2 findings\n"), "{}", failure.message);
    }
}
