//! Merges the variables of a host in Ansible's order of precedence.
//!
//! The `secret` argument of `add_entries` makes all the entries secret, as for an encrypted file.
//! The entries of an encrypted inventory file are secret even when it is `false`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, SourceDiagnostic, SourcePosition};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::{Var, Vars};
use serde_json::{Value as Json, json};

use super::extra::{secret_variable, variable};
use super::k3s_ansible;
use super::resolve::{COMMAND_LINE, role_group};
use super::source::{InventoryDocument, InventorySources};
use super::tree::{ALL, GroupTree, RawHost, check_variable_names};

/// A host whose variables are merged but not yet validated. `mark` is the position (file, line and
/// column) where the host first appears, and `marks` holds the position of each variable's
/// definition.
pub(super) struct UnvalidatedHost {
    pub(super) name: String,
    pub(super) mark: SourcePosition,
    pub(super) groups: BTreeSet<String>,
    pub(super) vars: Vars,
    pub(super) marks: BTreeMap<String, SourcePosition>,
}

pub(super) struct VariableLayers<'a> {
    pub(super) sources: &'a InventorySources,
    pub(super) tree: &'a GroupTree,
    pub(super) encrypted: BTreeSet<&'a str>,
    pub(super) depths: BTreeMap<&'a str, usize>,
    pub(super) shared: Arc<BTreeMap<String, Var>>,
    pub(super) extra: Arc<BTreeMap<String, Var>>,
    /// The variables of each group or file, by the address of its entries. Its hosts share them.
    pub(super) converted: HashMap<*const Entry, Arc<BTreeMap<String, Var>>>,
}

/// Collects the variables of a host. Later definitions take precedence.
struct HostVarsCollector<'a> {
    /// The inventory files that were encrypted.
    encrypted: &'a BTreeSet<&'a str>,
    converted: &'a mut HashMap<*const Entry, Arc<BTreeMap<String, Var>>>,
    vars: Vars,
    marks: BTreeMap<String, SourcePosition>,
    errors: &'a mut Vec<SourceDiagnostic>,
    warnings: &'a mut Vec<SourceDiagnostic>,
}

impl HostVarsCollector<'_> {
    fn add_entries(&mut self, entries: &[Entry], secret: bool) {
        if entries.is_empty() {
            return;
        }
        let convert = |entry: &Entry| {
            let value = entry.value.to_json();
            let secret = secret || self.encrypted.contains(&*entry.key_mark.file);
            let var = if secret { secret_variable(value) } else { variable(&entry.key, value) };
            if !secret && is_in_plain_text(&entry.key, &var) {
                self.warnings.push(plain_secret_warning(entry));
            }
            (entry.key.to_string(), var)
        };
        let layer = self.converted.entry(entries.as_ptr());
        let layer = layer.or_insert_with(|| Arc::new(entries.iter().map(convert).collect()));
        self.vars.push(Arc::clone(layer));
        self.marks
            .extend(entries.iter().map(|entry| (entry.key.to_string(), entry.key_mark.clone())));
    }

    fn add_files(&mut self, files: Option<&Vec<InventoryDocument>>) {
        for file in files.into_iter().flatten() {
            match file.document.root().expect_map("a variables file") {
                Ok(entries) => {
                    check_variable_names(entries, self.warnings);
                    self.add_entries(entries, file.secret);
                }
                Err(diagnostic) => self.errors.push(diagnostic),
            }
        }
    }
}

impl VariableLayers<'_> {
    pub(super) fn merge_host(
        &mut self,
        raw: &RawHost,
        groups: BTreeSet<String>,
        errors: &mut Vec<SourceDiagnostic>,
        warnings: &mut Vec<SourceDiagnostic>,
    ) -> UnvalidatedHost {
        let mut ordered_groups: Vec<&str> = groups.iter().map(String::as_str).collect();
        let priority = |name: &str| self.tree.groups.get(name).map_or(1, |group| group.priority);
        ordered_groups.sort_by_key(|name| (self.depths.get(name), priority(name), *name));

        // In order of precedence.
        let sources = self.sources;
        let directories = || sources.beside_inventory.iter().chain([&sources.beside_playbook]);
        let mut host_vars = HostVarsCollector {
            encrypted: &self.encrypted,
            converted: &mut self.converted,
            vars: Vars::for_host(raw.name.as_str()),
            marks: BTreeMap::new(),
            errors,
            warnings,
        };
        for name in std::iter::once(&ALL).chain(&ordered_groups) {
            if let Some(group) = self.tree.groups.get(*name) {
                host_vars.add_entries(&group.vars, false);
            }
        }
        for files in directories() {
            host_vars.add_files(files.groups.get(ALL));
        }
        for files in directories() {
            for name in &ordered_groups {
                host_vars.add_files(files.groups.get(*name));
            }
        }
        host_vars.add_entries(&raw.vars, false);
        for files in directories() {
            host_vars.add_files(files.hosts.get(&raw.name));
        }
        let HostVarsCollector { vars: mut host_vars, mut marks, .. } = host_vars;

        let short_name = raw.name.split('.').next().unwrap_or_default();
        let file = self.sources.paths.get(&*raw.mark.file);
        let directory = file.and_then(|file| Path::new(file).parent());
        let magic_vars = BTreeMap::from([
            ("inventory_hostname".to_owned(), Var::Plain(json!(raw.name))),
            ("inventory_hostname_short".to_owned(), Var::Plain(json!(short_name))),
            ("group_names".to_owned(), Var::Plain(json!(groups))),
            ("inventory_file".to_owned(), Var::Plain(json!(file))),
            ("inventory_dir".to_owned(), Var::Plain(json!(directory))),
        ]);
        let is_server = groups.contains(role_group(Role::Server));
        let translated = k3s_ansible::translate_vars(self.tree, &host_vars, &self.extra, is_server);
        host_vars.push_below(translated);
        let vars = host_vars
            .with(Arc::clone(&self.shared))
            .with(magic_vars)
            .with(Arc::clone(&self.extra))
            .with_defaults(crate::variables::default_value)
            .with_outside(self.sources.outside.clone());
        for name in self.extra.keys() {
            marks.insert(name.clone(), SourcePosition::new(COMMAND_LINE, 1, 1));
        }
        UnvalidatedHost { name: raw.name.clone(), mark: raw.mark.clone(), groups, vars, marks }
    }
}

/// Returns whether `var` holds a secret in plain text. Encrypted secrets and those that a template
/// fetches do not count.
fn is_in_plain_text(name: &str, var: &Var) -> bool {
    let is_plain = |name, value: &Json| is_in_plain_text(name, &variable(name, value.clone()));
    match var {
        Var::Secret(secret) => !secret.is_empty(),
        Var::Sensitive { value: Json::Object(map), .. } => {
            // All parts of a secret are secret.
            let own = k3sup_rs_core::secret::is_secret_name(name).then_some(name);
            !map.contains_key(k3sup_rs_core::yaml::VAULT_KEY)
                && map.iter().any(|(key, value)| is_plain(own.unwrap_or(key), value))
        }
        Var::Sensitive { value: Json::Array(items), .. } => {
            items.iter().any(|it| is_plain(name, it))
        }
        Var::Sensitive { value, .. } => !value.is_string(),
        _ => false,
    }
}

fn plain_secret_warning(entry: &Entry) -> SourceDiagnostic {
    entry
        .key_mark
        .finding(format!("`{}` holds a secret in plain text", entry.key))
        .hint("move it to a separate file with mode 0600 and pass that with `-e @file`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nested_secret_is_in_plain_text_unless_a_template_fetches_it() {
        let is_plain = |key| {
            let value = json!({ "s3": [{ "bucket": "backups", "secret_key": key }] });
            is_in_plain_text("snapshot", &variable("snapshot", value))
        };
        assert_eq!(["{{ lookup('env', 'KEY') }}", "s3cret"].map(is_plain), [false, true]);
    }
}
