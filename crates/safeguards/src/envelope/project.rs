//! Searches the user's own playbooks and templates, which a cluster command does not evaluate.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use k3sup_rs_core::limits::YAML_BYTES_MAX;
use regex::Regex;

/// The number of directory entries after which the search ends, in case it starts in a large tree.
const ENTRIES_MAX: usize = 20_000;

/// Returns whether a template or condition below `inventory_dir` names the variable. The working
/// directory is searched instead if it contains the inventory, as the root of a project does.
pub(super) fn reads_variable(inventory_dir: &str, name: &str) -> bool {
    let name = regex::escape(name);
    let pattern =
        format!(r"(?m)^[^#\n]*(\{{[{{%][^}}]*?[^\w.'\x22}}]|\{{\{{|\bwhen:(.*[^\w.\n])?){name}\b");
    let Ok(pattern) = Regex::new(&pattern) else { return false };
    let is_inside = Path::new(inventory_dir).is_relative() && !inventory_dir.starts_with("..");
    let mut pending = VecDeque::from([PathBuf::from(if is_inside { "." } else { inventory_dir })]);
    let mut remaining = ENTRIES_MAX;
    while let Some(directory) = pending.pop_front() {
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten().take(remaining) {
            remaining -= 1;
            let (path, Ok(metadata)) = (entry.path(), entry.metadata()) else { continue };
            let is_source = metadata.is_file()
                && metadata.len() <= YAML_BYTES_MAX as u64
                && path.extension().is_some_and(|it| it == "yml" || it == "yaml" || it == "j2");
            if is_source && std::fs::read_to_string(&path).is_ok_and(|it| pattern.is_match(&it)) {
                return true;
            }
            if metadata.is_dir() && !entry.file_name().as_encoded_bytes().starts_with(b".") {
                pending.push_back(path);
            }
        }
    }
    false
}
