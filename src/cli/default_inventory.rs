//! Adds the inventory of the current directory to a command line that names none.

use std::ffi::OsString;
use std::path::Path;

use clap::CommandFactory as _;
use clap::parser::ValueSource;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::{Cli, output};
use crate::ops::inventory_discovery::{Discovery, discover};
use crate::ops::inventory_source::DEFAULT_INVENTORY;

/// Adds the discovered inventory to `arguments` if the command needs an inventory and none was
/// specified.
pub(super) fn with_inventory(mut arguments: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
    if Path::new(DEFAULT_INVENTORY).exists() {
        return Ok(arguments);
    }
    let Some(discovery) = discover(Path::new("."))? else { return Ok(arguments) };
    // Invalid arguments are reported when they are parsed again later.
    let Ok(matches) = Cli::command().try_get_matches_from(&arguments) else { return Ok(arguments) };
    let (mut depth, mut subcommand) = (0, &matches);
    let mut is_play = false;
    while let Some((name, sub_matches)) = subcommand.subcommand() {
        is_play |= name == "play";
        (depth, subcommand) = (depth + 1, sub_matches);
    }
    let needs_inventory = subcommand.ids().any(|id| id == "inventory")
        && subcommand.value_source("inventory") == Some(ValueSource::DefaultValue);
    match discovery {
        _ if !needs_inventory => {}
        Discovery::One(path) => {
            if !matches!(subcommand.try_get_one::<bool>("quiet"), Ok(Some(true))) {
                output::error(&format!("note: using inventory {}", path.display()));
            }
            let mut argument = OsString::from("--inventory=");
            argument.push(path);
            // Insert after the program name and the subcommands.
            arguments.insert(depth + 1, argument);
        }
        // A playbook may target only the control node.
        Discovery::Several(_) if is_play => {}
        Discovery::Several(paths) => {
            let names: Vec<_> = paths.iter().map(|path| path.display().to_string()).collect();
            let message = format!("found several inventories: {}", names.join(", "));
            let hint = format!(
                "select an inventory, for example with -i {}",
                names.first().cloned().unwrap_or_default()
            );
            return Err(Failure::new(ExitCode::BadInput, message).hint(hint));
        }
    }
    Ok(arguments)
}
