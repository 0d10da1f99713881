//! Adds the inventory of the current directory to a command line that names none.

use std::ffi::OsString;
use std::path::Path;

use clap::CommandFactory as _;
use clap::parser::ValueSource;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::{Cli, output};
use crate::ops::inventory_discovery::{Discovery, discover};
use crate::ops::inventory_source::DEFAULT_INVENTORY;

/// `arguments` with the inventory that is there, as if it had been named, where one is wanted and nobody names it.
pub(super) fn with_inventory(mut arguments: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
    if Path::new(DEFAULT_INVENTORY).exists() {
        return Ok(arguments);
    }
    let Some(found) = discover(Path::new("."))? else { return Ok(arguments) };
    // What is wrong with them is said by whoever reads them next.
    let Ok(matches) = Cli::command().try_get_matches_from(&arguments) else { return Ok(arguments) };
    let (mut verbs, mut verb) = (0, &matches);
    let mut plays = false;
    while let Some((name, below)) = verb.subcommand() {
        plays |= name == "play";
        (verbs, verb) = (verbs + 1, below);
    }
    let wanted = verb.ids().any(|id| id == "inventory")
        && verb.value_source("inventory") == Some(ValueSource::DefaultValue);
    match found {
        _ if !wanted => {}
        Discovery::One(path) => {
            if !matches!(verb.try_get_one::<bool>("quiet"), Ok(Some(true))) {
                output::error(&format!("note: the inventory is {}", path.display()));
            }
            let mut named = OsString::from("--inventory=");
            named.push(path);
            // Behind the program's name and the verb's.
            arguments.insert(verbs + 1, named);
        }
        // A playbook may be for this machine alone.
        Discovery::Several(_) if plays => {}
        Discovery::Several(paths) => {
            let names: Vec<_> = paths.iter().map(|path| path.display().to_string()).collect();
            let message = format!("there are several inventories: {}", names.join(", "));
            let hint = format!("name one: -i {}", names.first().cloned().unwrap_or_default());
            return Err(Failure::new(ExitCode::BadInput, message).hint(hint));
        }
    }
    Ok(arguments)
}
