//! Finds the inventory of a directory when none is named.

use std::path::{Path, PathBuf};

use k3sup_rs_core::error::Failure;

use crate::ansible_cfg::AnsibleConfig;

/// The names of inventories, in search order.
const NAMES: [&str; 3] = ["inventory", "inventories", "hosts"];

/// The extensions of files that are not inventories.
const IGNORED_EXTENSIONS: [&str; 9] =
    ["md", "txt", "cfg", "bak", "orig", "retry", "toml", "example", "sample"];

/// The variable directories that sit next to inventories.
const VARS_DIRECTORIES: [&str; 2] = ["group_vars", "host_vars"];

/// The result of searching a directory for an inventory.
#[derive(Debug, PartialEq, Eq)]
pub enum Discovery {
    /// Exactly one inventory.
    One(PathBuf),
    /// Several candidates.
    Several(Vec<PathBuf>),
}

/// Returns Ansible's configuration if it is meant for the project in `directory`, the current one:
/// the directory has an `ansible.cfg`, or the environment names one or an inventory.
pub fn project_config(directory: &Path) -> Result<AnsibleConfig, Failure> {
    let env_vars = ["ANSIBLE_CONFIG", "ANSIBLE_INVENTORY"];
    let is_configured = directory.join("ansible.cfg").is_file()
        || env_vars.iter().any(|name| std::env::var_os(name).is_some());
    if is_configured { AnsibleConfig::find() } else { Ok(AnsibleConfig::default()) }
}

/// Finds the inventory of `directory`: the one that `ansible.cfg` specifies, else the first with a
/// conventional name.
pub fn discover(directory: &Path) -> Result<Option<Discovery>, Failure> {
    if let Some(path) = project_config(directory)?.inventory {
        return Ok(Some(Discovery::One(path)));
    }
    let candidates = inventories(directory);
    let with_stem = |name: &str| {
        let has_stem = |path: &&PathBuf| path.file_stem().is_some_and(|stem| stem == name);
        candidates.iter().filter(has_stem).cloned().collect::<Vec<_>>()
    };
    let first = NAMES.into_iter().map(with_stem).find(|paths| !paths.is_empty());
    Ok(first.map(|paths| match paths.as_slice() {
        [only] if only.is_dir() => from_candidates(inventories(only), only),
        _ => from_candidates(paths, directory),
    }))
}

fn from_candidates(mut paths: Vec<PathBuf>, directory: &Path) -> Discovery {
    match paths.len() {
        0 => Discovery::One(directory.to_owned()),
        1 => Discovery::One(paths.remove(0)),
        _ => Discovery::Several(paths),
    }
}

/// Returns the entries of `directory` that could be inventories, sorted by name.
fn inventories(directory: &Path) -> Vec<PathBuf> {
    let is_candidate = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let extension = path.extension().unwrap_or_default().to_string_lossy();
        !name.starts_with('.')
            && !name.ends_with('~')
            && !VARS_DIRECTORIES.contains(&&*name)
            && !IGNORED_EXTENSIONS.contains(&&*extension)
    };
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(is_candidate).collect();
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
    fn finds_one_inventory_or_reports_ambiguity() {
        let dir = tempfile::tempdir().unwrap();
        let put = |name: &str| {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "").unwrap();
            path
        };
        let found = || discover(dir.path()).unwrap();
        assert_eq!(found(), None);
        put("hosts.md");
        let ini = put("hosts.ini");
        assert_eq!(found(), Some(Discovery::One(ini.clone())));
        let plain = put("hosts");
        assert_eq!(found(), Some(Discovery::Several(vec![plain, ini])));
        let prod = put("inventories/prod.yaml");
        put("inventories/group_vars/all.yml");
        assert_eq!(found(), Some(Discovery::One(prod.clone())));
        let stage = put("inventories/stage.yaml");
        assert_eq!(found(), Some(Discovery::Several(vec![prod, stage])));
        let own = put("inventory.ini");
        assert_eq!(found(), Some(Discovery::One(own)));
    }
}
