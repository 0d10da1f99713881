//! `k3sup-rs schema`: prints the JSON Schema of an inventory.

use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::variables::{SchemaSubject, json_schema};

use crate::cli::output;

/// Arguments of `schema`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs schema > inventory.schema.json
  k3sup-rs schema --variables > variables.schema.json

Editors that use the YAML language server find the schema through a first line such as:
  # yaml-language-server: $schema=inventory.schema.json")]
pub(crate) struct Args {
    /// Describe a file in `group_vars` or `host_vars` instead of an inventory
    #[arg(long)]
    variables: bool,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let subject = if args.variables { SchemaSubject::Variables } else { SchemaSubject::Inventory };
    output::json(&json_schema(subject))
}
