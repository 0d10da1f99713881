//! Finds the lines of an inventory that the user must change when a host leaves or moves.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use k3sup_rs_core::yaml::{self, Node, Value};

use super::connection::Connection;
use super::model::Inventory;

/// The words that a quoted line shows besides the names and addresses of hosts and groups.
const PUBLIC_WORDS: [&str; 3] = ["ansible_host", "hosts", "node_ip"];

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
    /// The start of the line, up to the first value that could be a secret.
    pub text: String,
}

impl Inventory {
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
            let numbers = lines_about(&text, name);
            let lines = (1..).zip(text.lines()).filter(|(number, _)| numbers.contains(number));
            mentions.extend(lines.map(|(number, line)| HostMention {
                file: file.display().to_string(),
                line: number,
                text: self.quote(line.trim()),
            }));
        }
        mentions
    }

    /// Returns the start of `line`, up to the first word that is not known to be public. Secrets
    /// have too many names and forms to be recognised, so no other value is shown.
    fn quote(&self, line: &str) -> String {
        let is_public = |word: &str| {
            let is_host = |host: &super::Host| {
                host.name == word
                    || matches!(&host.connection, Connection::Ssh(ssh) if ssh.address == word)
            };
            PUBLIC_WORDS.contains(&word)
                || word.parse::<IpAddr>().is_ok()
                || self.groups.contains_key(word)
                || self.hosts.iter().any(is_host)
        };
        let mut end = 0;
        for piece in line.split_inclusive(|it: char| " \t{}[],=\"'".contains(it)) {
            let word = piece.trim_end_matches(|it: char| " \t{}[],=\"'".contains(it));
            let is_first_key = end == 0 && (piece.ends_with(": ") || piece.ends_with('='));
            let word = word.trim_end_matches(':');
            let is_shown = matches!(word, "" | "-") || is_public(word);
            if !is_shown {
                let key = if is_first_key { piece } else { "" };
                return format!("{}{key}…", line.get(..end).unwrap_or_default());
            }
            end += piece.len();
        }
        line.to_owned()
    }
}

/// Returns the numbers of the lines that list the host `name`, or have it in a value.
fn lines_about(text: &str, name: &str) -> BTreeSet<usize> {
    let mut numbers = BTreeSet::new();
    match yaml::parse("", text) {
        Ok(document) if document.root().as_map().is_some() => {
            add_yaml_lines(document.root(), name, &mut numbers);
        }
        _ => {
            let lines = (1..).zip(text.lines()).filter(|(_, line)| mentions_host(line, name));
            numbers.extend(lines.map(|(number, _)| number));
        }
    }
    numbers
}

/// A key names a host only below `hosts`. Elsewhere it is a setting, such as `s3`.
fn add_yaml_lines(node: &Node, name: &str, numbers: &mut BTreeSet<usize>) {
    match &node.value {
        Value::String(text) if mentions_host(text, name) => drop(numbers.insert(node.mark.line)),
        Value::Seq(items) => items.iter().for_each(|item| add_yaml_lines(item, name, numbers)),
        Value::Map(entries) => {
            for entry in entries {
                let hosts = entry.value.as_map().filter(|_| &*entry.key == "hosts");
                let hosts = hosts.into_iter().flatten().filter(|it| mentions_host(&it.key, name));
                numbers.extend(hosts.map(|host| host.key_mark.line));
                add_yaml_lines(&entry.value, name, numbers);
            }
        }
        _ => {}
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

    fn quoted_lines(file: &str, text: &str, host: &str) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(file), text).unwrap();
        let inventory = Inventory::load(&dir.path().join(file), BTreeMap::default()).unwrap();
        inventory.mentions_of(host).into_iter().map(|mention| mention.text).collect()
    }

    #[test]
    fn a_quoted_line_shows_no_value_but_names_and_addresses() {
        let yaml = "servers:
  vars:
    snapshot:
      s3: {bucket: b, access_key: a, secret_key: hunter2}
    proxy: http://me:hunter2@s3:3128
  hosts:
    s3: {ansible_host: 10.0.0.3, ansible_become_password: hunter2}
backups: {hosts: {s3: {ansible_host: 10.0.0.3}}}
";
        assert_eq!(
            quoted_lines("inventory.yaml", yaml, "s3"),
            [
                "proxy: …",
                "s3: {ansible_host: 10.0.0.3, …",
                "backups: {hosts: {s3: {ansible_host: 10.0.0.3}}}"
            ]
        );
        let ini = "[servers]\ns3 ansible_host=s3.lan pin='1 2'\n[all:vars]\nlogin=hunter2@s3\n";
        assert_eq!(quoted_lines("hosts.ini", ini, "s3"), ["s3 ansible_host=s3.lan …", "login=…"]);
    }
}
