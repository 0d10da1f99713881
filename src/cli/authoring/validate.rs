//! `k3sup-rs validate`: checks an inventory and its files without a host or a key.

use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::risk::Risk;
use k3sup_rs_ops::validate::{Validation, validate};

use crate::cli::output::{self, Format};
use crate::cli::target::Target;

/// Arguments of `validate`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs validate                                 as in a pull request from a fork
  k3sup-rs validate --vault-password-file FILE      include what `ansible-vault` has encrypted

The command contacts no host, and lists what it could not check. It exits with 5 if `up` would
refuse the inventory. Like `up`, it runs the programs that lookups in the inventory name.")]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// Directory of playbooks and templates that override the built-in ones
    #[arg(long, value_name = "DIR", value_parser = crate::cli::options::existing_directory())]
    playbook_dir: Option<PathBuf>,
    /// Accept what only seems to be a mistake, such as a variable whose name resembles a setting's
    #[arg(long)]
    accept_inventory: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
}

/// Prints the findings, and fails if there is an error among them.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let mut context = args.target.context(args.output);
    context.options.playbook_dir = args.playbook_dir;
    context.options.accepted_risks.extend(args.accept_inventory.then_some(Risk::Slip));
    let found = validate(&context).await?;
    let Validation { errors, warnings, unchecked, objects, charts, .. } = &found;
    if args.output == Format::Json {
        output::json(&found)?;
    } else {
        for warning in warnings {
            output::error(&format!("warning: {warning}"));
        }
        output::line(&format!("Not checked:\n  {}", unchecked.join("\n  ")))?;
        if errors.is_empty() {
            output::line(&format!(
                "\nNo errors. Objects read: {objects}; charts rendered: {charts}."
            ))?;
        }
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(ExitCode::BadInput, errors.join("\n")))
    }
}
