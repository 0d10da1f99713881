//! Adds the configured inventory, or that of the current directory, to a command line that names
//! none.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_ops::ansible_cfg::AnsibleConfig;
use k3sup_rs_ops::inventory_discovery::{Discovery, discover, project_config};
use k3sup_rs_ops::inventory_source::DEFAULT_INVENTORY;

use super::output;

/// Returns `arguments`, whose parsed form is `matches`, with inventories added, or `None` if there
/// are none to add.
pub(super) fn with_inventory(
    arguments: Vec<OsString>,
    root: &Command,
    matches: &ArgMatches,
) -> Result<Option<Vec<OsString>>, Failure> {
    match add_inventory(arguments, root, matches) {
        // Such a command uses an inventory only to find a token, and says so if it needs one.
        Err(_) if reads_only_files(matches) => Ok(None),
        // It lists the runs of this machine in any case.
        Err(_) if matches.subcommand_name() == Some("runs") => Ok(None),
        result => result,
    }
}

/// Returns whether the command reads snapshots on the control node, and none of a cluster.
fn reads_only_files(matches: &ArgMatches) -> bool {
    let snapshot = matches.subcommand_matches("snapshot").and_then(ArgMatches::subcommand);
    let Some((command, arguments)) = snapshot else { return false };
    let is_file = |name: &String| {
        !name.starts_with("s3://") && (name.contains('/') || Path::new(name).is_file())
    };
    let are_files = |id| arguments.get_many::<String>(id).is_some_and(|mut it| it.all(is_file));
    match command {
        "show" | "rehearse" => are_files("snapshot"),
        "diff" => are_files("before") && are_files("after"),
        "verify" => are_files("names"),
        _ => false,
    }
}

fn add_inventory(
    mut arguments: Vec<OsString>,
    root: &Command,
    matches: &ArgMatches,
) -> Result<Option<Vec<OsString>>, Failure> {
    let is_play = matches.subcommand_name() == Some("play");
    let (mut depth, mut subcommand, mut definition) = (0, matches, root);
    while let Some((name, sub_matches)) = subcommand.subcommand() {
        (depth, subcommand) = (depth + 1, sub_matches);
        definition = definition.find_subcommand(name).unwrap_or(definition);
    }
    let has_value = |name: &str| subcommand.ids().any(|id| id == name);
    let names_local_node = matches!(matches.subcommand_name(), Some("certificate" | "token"))
        && (has_value("data_dir") || has_value("server"));
    let takes_inventory = definition.get_arguments().any(|option| option.get_id() == "inventory");
    if !takes_inventory || names_local_node {
        return Ok(None);
    }
    let is_quiet = matches!(subcommand.try_get_one::<bool>("quiet"), Ok(Some(true)));
    let note = |message: String| {
        if !is_quiet {
            output::error(&format!("note: {message}"));
        }
    };
    let config = if is_play { AnsibleConfig::find()? } else { project_config(Path::new("."))? };
    // `play` reports this with the other findings about the configuration.
    if let Some(warning) = config.plays.config.untrusted_file_warning().filter(|_| !is_play) {
        note(warning);
    }
    let unused = config.access_settings();
    if !is_play && !unused.is_empty() {
        note(format!(
            "only `play` uses the Ansible settings {}; this command logs in as the inventory says",
            unused.join(", ")
        ));
    }
    if subcommand
        .value_source("inventory")
        .is_some_and(|source| source != ValueSource::DefaultValue)
    {
        return Ok(None);
    }
    let mut paths = config.inventories();
    let is_default_file = |path: &PathBuf| {
        path.canonicalize().ok() == Path::new(DEFAULT_INVENTORY).canonicalize().ok()
    };
    // A cluster's own file comes first, because the configuration may be meant for other hosts.
    if Path::new(DEFAULT_INVENTORY).exists() && (!is_play || paths.is_empty()) {
        if !paths.iter().all(is_default_file) {
            note(format!("using {DEFAULT_INVENTORY}, not the configured {}", listed(&paths)));
        }
        return Ok(None);
    }
    if paths.is_empty() {
        paths = match discover(Path::new("."))? {
            None => return Ok(None),
            Some(Discovery::One(path)) => vec![path],
            // A playbook may target only the control node.
            Some(Discovery::Several(paths)) if is_play => {
                note(format!(
                    "using none of the inventories {}; select one with -i",
                    listed(&paths)
                ));
                return Ok(None);
            }
            Some(Discovery::Several(paths)) => return Err(ambiguous(&paths)),
        };
    }
    note(format!("using inventory {}", listed(&paths)));
    let options = paths.iter().map(|path| {
        let mut option = OsString::from("--inventory=");
        option.push(path);
        option
    });
    // Insert after the program name and the subcommands.
    let position = depth + 1;
    arguments.splice(position..position, options);
    Ok(Some(arguments))
}

fn listed(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

fn ambiguous(paths: &[PathBuf]) -> Failure {
    let first = paths.first().map_or_default(|path| path.display().to_string());
    Failure::new(ExitCode::BadInput, format!("found several inventories: {}", listed(paths)))
        .hint(format!("select an inventory, for example with -i {first}"))
}
