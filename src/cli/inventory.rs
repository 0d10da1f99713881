//! `k3sup-rs inventory`: shows the contents of an inventory, like `ansible-inventory`. Secrets are
//! masked.

use std::path::Path;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml::report;
use k3sup_rs_inventory::{Host, Inventory, ValidationLevel};
use k3sup_rs_ops::inventory_source;

use super::output::{self, Format};
use super::vault::VaultArgs;
use crate::report::inventory as view;

/// Inventory options shared by all commands that need an inventory.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InventoryArgs {
    /// Inventory: a YAML, INI or JSON file, a directory, an executable, a host list such as
    /// `ops@web1,web2`, or `-` for standard input; may be repeated
    #[arg(long, short, value_name = "PATH", env = "K3SUP_INVENTORY", default_value = inventory_source::DEFAULT_INVENTORY)]
    pub(crate) inventory: Vec<String>,
    /// Set variables with the highest precedence: name=value, a YAML or JSON mapping, or @file
    #[arg(long, short, value_name = "VARS")]
    pub(crate) extra_vars: Vec<String>,
    /// Vault passwords
    #[command(flatten)]
    pub(crate) vault: VaultArgs,
}

impl InventoryArgs {
    /// Reads the inventory of a cluster and prints its warnings to standard error.
    pub(crate) fn load(&self) -> Result<Inventory, Failure> {
        self.read(ValidationLevel::Cluster)
    }

    /// Reads the inventory, validates it to `level` and prints its warnings to standard error.
    /// `level` is the intended use: `Names` to list hosts, `Hosts` to run tasks, or `Cluster` to
    /// build a cluster.
    pub(crate) fn read(&self, level: ValidationLevel) -> Result<Inventory, Failure> {
        let inventory = read(&self.inventory, &self.extra_vars, &self.vault, None, level)?;
        if inventory.built_in {
            let path = self.inventory.join(",");
            output::error(&format!("note: {path} does not exist; using the built-in inventory"));
        }
        for line in report(&inventory.warnings).lines() {
            output::error(&format!("warning: {line}"));
        }
        Ok(inventory)
    }
}

/// Reads inventories, including the variables in the playbook's directory if one is given.
pub(crate) fn read(
    sources: &[String],
    extra_vars: &[String],
    vault: &VaultArgs,
    playbook_dir: Option<&Path>,
    level: ValidationLevel,
) -> Result<Inventory, Failure> {
    inventory_source::read(sources, extra_vars, vault.vault()?, playbook_dir, level)
}

/// Arguments of `inventory`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs inventory list -i inventories/lab.yaml
  k3sup-rs inventory list -i inventory.yaml --limit 'servers:!server2' --output json
  k3sup-rs inventory host server1 -i inventory.yaml   show its variables and their sources")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List hosts with their roles and connection settings
    List {
        #[command(flatten)]
        inventory: InventoryArgs,
        /// Limit to hosts matching a pattern: names, groups or globs; `:` adds, `:!` excludes, `:&`
        /// intersects
        #[arg(long, short, value_name = "PATTERN")]
        limit: Option<String>,
        /// Output format
        #[arg(long, short, value_enum, default_value_t)]
        output: Format,
    },
    /// Show groups and hosts as a tree
    Graph {
        #[command(flatten)]
        inventory: InventoryArgs,
        /// Output format
        #[arg(long, short, value_enum, default_value_t)]
        output: Format,
    },
    /// Show a host's variables and where each comes from
    Host {
        /// Host name
        name: String,
        #[command(flatten)]
        inventory: InventoryArgs,
        /// Output format
        #[arg(long, short, value_enum, default_value_t)]
        output: Format,
    },
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    match &args.command {
        Command::List { inventory, limit, output: format } => list(
            &inventory.read(ValidationLevel::Names)?,
            limit.as_deref().unwrap_or("all"),
            *format,
        ),
        Command::Graph { inventory, output: format } => {
            let inventory = inventory.read(ValidationLevel::Names)?;
            match format {
                Format::Text => output::line(&view::graph(&inventory)),
                Format::Json => output::json(&view::groups(&inventory)),
            }
        }
        Command::Host { name, inventory, output: format } => {
            host(&inventory.read(ValidationLevel::Names)?, name, *format)
        }
    }
}

fn list(inventory: &Inventory, pattern: &str, format: Format) -> Result<(), Failure> {
    let names = inventory
        .select(pattern)
        .map_err(|error| Failure::new(ExitCode::BadInput, error.to_string()))?;
    let hosts: Vec<&Host> = names.iter().filter_map(|name| inventory.host(name)).collect();
    if format == Format::Json {
        return output::json(&view::list(inventory, &hosts));
    }
    output::line(&view::host_table(&hosts))
}

fn host(inventory: &Inventory, name: &str, format: Format) -> Result<(), Failure> {
    let Some(host) = inventory.host(name) else {
        let host_names: Vec<&str> = inventory.hosts.iter().map(|host| host.name.as_str()).collect();
        let failure =
            Failure::new(ExitCode::BadInput, format!("there is no host `{name}` in the inventory"));
        return Err(match k3sup_rs_core::yaml::did_you_mean(name, host_names.iter().copied()) {
            Some(suggestion) => failure.hint(format!("did you mean `{suggestion}`?")),
            None => failure.hint(format!("known hosts: {}", host_names.join(", "))),
        });
    };
    if format == Format::Json {
        return output::json(&view::rendered_vars(host));
    }
    output::line(&view::variable_table(host))
}

#[cfg(test)]
mod tests {
    use super::*;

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
