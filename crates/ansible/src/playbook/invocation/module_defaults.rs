//! The `module_defaults` keyword: default arguments for a module or a group of modules.

use k3sup_rs_core::yaml::{Entry, Value};
use serde_json::Value as Json;

use crate::modules::{self, ModuleSpec};
use crate::playbook::value::{DiagnosticCollector, has_template};

/// The collections of the action groups that have a short name.
const SHORT_GROUPS: [(&str, &str); 9] = [
    ("acme", "community.crypto"),
    ("aws", "amazon.aws"),
    ("azure", "azure.azcollection"),
    ("docker", "community.docker"),
    ("gcp", "google.cloud"),
    ("helm", "kubernetes.core"),
    ("k8s", "kubernetes.core"),
    ("os", "openstack.cloud"),
    ("vmware", "community.vmware"),
];

/// The default arguments of one scope, by module or `group/NAME`: mappings or templates.
#[derive(Clone, Debug, Default)]
pub(in crate::playbook) struct ModuleDefaults(Vec<(String, Json)>);

impl ModuleDefaults {
    pub(in crate::playbook) fn read(diagnostics: &mut DiagnosticCollector, entry: &Entry) -> Self {
        let mut defaults = Vec::new();
        let mappings = entry.value.as_seq().unwrap_or(std::slice::from_ref(&entry.value));
        for mapping in mappings {
            for Entry { key, value, .. } in diagnostics.map(mapping, "`module_defaults`") {
                diagnostics.check_templates(value);
                match &value.value {
                    Value::Map(_) | Value::Null => {}
                    Value::String(text) if has_template(text) => {}
                    _ => diagnostics
                        .add(value.finding(format!("the defaults of `{key}` must be a mapping"))),
                }
                defaults.push((key.to_string(), value.to_json()));
            }
        }
        Self(defaults)
    }

    /// Returns the defaults that `scopes` have for `module`, the strongest first. An inner scope's
    /// entry replaces those with the same name in outer scopes.
    pub(super) fn for_module(scopes: &[Self], module: &ModuleSpec) -> Vec<Json> {
        let entries = || scopes.iter().rev().flat_map(|scope| scope.0.iter().rev());
        let mut layers: Vec<&(String, Json)> =
            entries().find(|(name, _)| names_module(name, module.name)).into_iter().collect();
        for entry in entries().filter(|(name, _)| is_group_of(name, module.name)) {
            if layers.iter().all(|(name, _)| *name != entry.0) {
                layers.push(entry);
            }
        }
        layers.into_iter().map(|(_, args)| args.clone()).collect()
    }
}

/// Returns whether `name` is the short or the full name of `module`.
fn names_module(name: &str, module: &str) -> bool {
    let is_short_name = |short: &str, full: &str| full.rsplit('.').next() == Some(short);
    !name.starts_with("group/")
        && (modules::find(name).map_or(name, |spec| spec.name) == module
            || is_short_name(name, module)
            || (modules::find(module).is_none() && is_short_name(module, name)))
}

/// Returns whether `name` is an action group of the collection that has `module`. A collection with
/// several groups names them after the prefix of their modules.
fn is_group_of(name: &str, module: &str) -> bool {
    let (Some(group), Some((collection, module))) =
        (name.strip_prefix("group/"), module.rsplit_once('.'))
    else {
        return false;
    };
    let short_group =
        || SHORT_GROUPS.iter().find(|(name, _)| *name == group).map(|(name, of)| (*of, *name));
    group.rsplit_once('.').or_else(short_group).is_some_and(|(group_collection, group)| {
        let has_several =
            ["community.general", "community.crypto", "kubernetes.core"].contains(&collection);
        group_collection == collection && (!has_several || module.starts_with(group))
    })
}
