//! Which inventory is meant when nobody names one: what lies in the directory, or what its `ansible.cfg` says.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::CommandFactory as _;
use clap::parser::ValueSource;

use super::ansible_cfg::AnsibleConfig;
use super::{Cli, output, playbook};
use crate::error::{ExitCode, Failure};

/// What inventories are called, in the order in which they are looked for.
const NAMES: [&str; 3] = ["inventory", "inventories", "hosts"];

/// Endings of files that are no inventories.
const NOT_INVENTORIES: [&str; 9] =
    ["md", "txt", "cfg", "bak", "orig", "retry", "toml", "example", "sample"];

/// What lies beside inventories.
const BESIDE: [&str; 2] = ["group_vars", "host_vars"];

/// What was found.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// This one.
    One(PathBuf),
    /// Any of these.
    Several(Vec<PathBuf>),
}

/// `arguments` with the inventory that is there, as if it had been named, where one is wanted and nobody names it.
pub(super) fn with_inventory(mut arguments: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
    if Path::new(playbook::INVENTORY).exists() {
        return Ok(arguments);
    }
    let Some(found) = found(Path::new("."))? else { return Ok(arguments) };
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
        Found::One(path) => {
            if !matches!(verb.try_get_one::<bool>("quiet"), Ok(Some(true))) {
                output::error(&format!("note: the inventory is {}", path.display()));
            }
            let mut named = OsString::from("--inventory=");
            named.push(path);
            // Behind the program's name and the verb's.
            arguments.insert(verbs + 1, named);
        }
        // A playbook may be for this machine alone.
        Found::Several(_) if plays => {}
        Found::Several(paths) => {
            let names: Vec<_> = paths.iter().map(|path| path.display().to_string()).collect();
            let message = format!("there are several inventories: {}", names.join(", "));
            let hint = format!("name one: -i {}", names.first().cloned().unwrap_or_default());
            return Err(Failure::new(ExitCode::BadInput, message).hint(hint));
        }
    }
    Ok(arguments)
}

/// The inventory of `directory`: the one that `ansible.cfg` names, else the first by name.
fn found(directory: &Path) -> Result<Option<Found>, Failure> {
    let configured = ["ANSIBLE_CONFIG", "ANSIBLE_INVENTORY"];
    if directory.join("ansible.cfg").is_file()
        || configured.iter().any(|name| std::env::var_os(name).is_some())
    {
        let named = AnsibleConfig::find()?.inventory.filter(|path| path.exists());
        if let Some(path) = named {
            return Ok(Some(Found::One(path)));
        }
    }
    let there = inventories(directory);
    let called = |name: &str| {
        let is = |path: &&PathBuf| path.file_stem().is_some_and(|stem| stem == name);
        there.iter().filter(is).cloned().collect::<Vec<_>>()
    };
    let first = NAMES.into_iter().map(called).find(|paths| !paths.is_empty());
    Ok(first.map(|paths| match paths.as_slice() {
        [only] if only.is_dir() => among(inventories(only), only),
        _ => among(paths, directory),
    }))
}

fn among(mut paths: Vec<PathBuf>, directory: &Path) -> Found {
    match paths.len() {
        0 => Found::One(directory.to_owned()),
        1 => Found::One(paths.remove(0)),
        _ => Found::Several(paths),
    }
}

/// What may be an inventory in `directory`, by name.
fn inventories(directory: &Path) -> Vec<PathBuf> {
    let may_be = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let ending = path.extension().unwrap_or_default().to_string_lossy();
        !name.starts_with('.')
            && !name.ends_with('~')
            && !BESIDE.contains(&&*name)
            && !NOT_INVENTORIES.contains(&&*ending)
    };
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(may_be).collect();
    for path in &mut paths {
        if let Ok(short) = path.strip_prefix(".") {
            *path = short.to_owned();
        }
    }
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_lies_there_is_found_and_never_guessed() {
        let dir = tempfile::tempdir().unwrap();
        let put = |name: &str| {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "").unwrap();
            path
        };
        let found = || found(dir.path()).unwrap();
        assert_eq!(found(), None);
        put("hosts.md");
        let ini = put("hosts.ini");
        assert_eq!(found(), Some(Found::One(ini.clone())));
        let plain = put("hosts");
        assert_eq!(found(), Some(Found::Several(vec![plain, ini])));
        let prod = put("inventories/prod.yaml");
        put("inventories/group_vars/all.yml");
        assert_eq!(found(), Some(Found::One(prod.clone())));
        let stage = put("inventories/stage.yaml");
        assert_eq!(found(), Some(Found::Several(vec![prod, stage])));
        let own = put("inventory.ini");
        assert_eq!(found(), Some(Found::One(own)));
    }
}
