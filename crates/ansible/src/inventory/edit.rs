//! Simulates inventory edits (removing a host, changing its address) and finds the lines that the
//! user must change.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::connection::Connection;
use super::model::Inventory;
use crate::template::Var;

/// The maximum number of inventory files searched for a host name.
const FILES_MAX: usize = 1_000;

/// The maximum size of a searched file, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A line of the inventory that names a host.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct HostMention {
    /// The path of the file.
    pub file: String,
    /// The 1-based line number.
    pub line: usize,
    /// The trimmed text of the line.
    pub text: String,
}

impl Inventory {
    /// Returns the inventory without the host `name`.
    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        self.hosts.retain(|host| host.name != name);
        for hosts in self.groups.values_mut() {
            hosts.retain(|host| host != name);
        }
        self
    }

    /// Returns the inventory with the host `name` at another address.
    ///
    /// # Errors
    /// Fails if the host sets `node_ip` separately from its connection address, or uses a local
    /// connection.
    pub fn moved(mut self, name: &str, address: &str) -> Result<Self, String> {
        let Some(host) = self.hosts.iter_mut().find(|host| host.name == name) else {
            return Err(format!("{name} is not in the inventory"));
        };
        if let Some(mark) = host.marks.get("node_ip") {
            return Err(format!(
                "{mark}: {name} sets node_ip, so its address must be changed in the \
                     inventory: change it there, along with ansible_host"
            ));
        }
        match &mut host.connection {
            Connection::Ssh(ssh) => address.clone_into(&mut ssh.address),
            Connection::Lab { address: lab_address } => {
                *lab_address =
                    address.parse().map_err(|_| format!("{address} is not a loopback address"))?;
            }
            Connection::Container(container) => address.clone_into(&mut container.name),
            Connection::Local => {
                return Err(format!("cannot change the address of {name}: it is the control node"));
            }
        }
        host.vars.set("ansible_host", Var::Plain(address.into()));
        Ok(self)
    }

    /// Returns the lines that mention the host `name`. Unreadable files are skipped.
    pub fn mentions_of(&self, name: &str) -> Vec<HostMention> {
        let root = Path::new(&self.file);
        let mut files = Vec::new();
        if self.built_in {
            return Vec::new();
        }
        if root.is_dir() {
            collect_files(root, 3, &mut files);
        } else {
            files.push(root.to_owned());
            for kind in ["host_vars", "group_vars"] {
                let vars_dir = root.parent().unwrap_or(Path::new(".")).join(kind);
                collect_files(&vars_dir, 2, &mut files);
            }
        }
        let mut mentions = Vec::new();
        for file in files {
            let is_small_enough =
                file.metadata().is_ok_and(|metadata| metadata.len() <= FILE_BYTES_MAX);
            let Some(text) = is_small_enough.then(|| std::fs::read_to_string(&file).ok()).flatten()
            else {
                continue;
            };
            for (index, line) in
                text.lines().enumerate().filter(|(_, line)| mentions_host(line, name))
            {
                let file = file.display().to_string();
                mentions.push(HostMention { file, line: index + 1, text: line.trim().to_owned() });
            }
        }
        mentions
    }

    /// Sets an extra variable, as if it had been given on the command line.
    pub fn set_extra(&mut self, name: &str, value: impl Into<serde_json::Value>) {
        let mut extra = self.extra.as_ref().clone();
        extra.insert(name.to_owned(), Var::Plain(value.into()));
        self.extra = Arc::new(extra);
    }
}

fn collect_files(directory: &Path, depth: usize, files: &mut Vec<PathBuf>) {
    let Ok(entries) = std::fs::read_dir(directory) else { return };
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() && depth > 1 {
            collect_files(&path, depth - 1, files);
        } else if path.is_file() && files.len() < FILES_MAX {
            files.push(path);
        }
    }
}

/// Returns whether `line` contains `name` as a whole word outside a comment.
fn mentions_host(line: &str, name: &str) -> bool {
    let line = line.split('#').next().unwrap_or_default();
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    line.match_indices(name).any(|(offset, _)| {
        let before = line.get(..offset).and_then(|text| text.chars().next_back());
        let after = line.get(offset + name.len()..).and_then(|text| text.chars().next());
        !before.is_some_and(is_name_char) && !after.is_some_and(is_name_char)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_name_is_a_word_outside_comments() {
        assert!(mentions_host("    server1: {ansible_host: 10.0.0.1}", "server1"));
        assert!(mentions_host("server1 ansible_host=10.0.0.1", "server1"));
        for other in ["server10:", "my-server1:", "x: 1  # server1", "server1.lan"] {
            assert!(!mentions_host(other, "server1"), "{other}");
        }
    }

    #[test]
    fn hosts_can_be_removed_moved_and_located() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("inventory.yaml");
        let text = "all:\n  children:\n    servers:\n      hosts:\n        server1: {ansible_host: 10.0.0.1}\n        server2:\n          ansible_host: 10.0.0.2\n";
        std::fs::write(&path, text).unwrap();
        let inventory = Inventory::load(&path, BTreeMap::default()).unwrap();
        let mentions = inventory.mentions_of("server2");
        assert_eq!(mentions.len(), 1);
        assert_eq!((mentions[0].line, mentions[0].text.as_str()), (6, "server2:"));
        let moved = inventory.clone().moved("server2", "10.0.0.9").unwrap();
        let host = moved.host("server2").unwrap();
        assert!(matches!(host.connection(), Connection::Ssh(ssh) if ssh.address == "10.0.0.9"));
        let less = inventory.without("server2");
        assert!(less.host("server2").is_none());
        assert_eq!(less.groups["servers"], ["server1"]);
    }
}
