//! Lists what an inventory tells a cluster, and where each part comes from, so that two runs can be
//! compared.

mod parts;
mod secret_forms;
mod sources;

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::SourcePosition;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_template::{Engine, Vars};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use self::parts::{Part, Splitter};
use self::sources::SourceIndex;
use super::super::k3s_ansible::ALIASES;
use super::super::model::{Host, Inventory};
use super::catalog;
use super::definitions::{Definition, Definitions};
use super::description::{NodeKind, Variable, distribution_name, has_kubernetes};
use super::host::SETTINGS;
use super::input::{contains_template, scalar_text};
use super::node_settings::CONFIG;
use super::references::template_of;
use super::stages::value_of;
use super::usage::similar_variable;

/// The kind of an [`InventoryInput`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InputKind {
    /// A cluster variable that has an effect, or a key in one.
    Setting,
    /// A credential whose template yields nothing, so that other credentials are used.
    BlankCredential,
    /// Another variable that a template has read, or a key in one.
    Variable,
    /// A variable or key that nothing has read.
    Unused,
    /// The definition of a variable that gives no host its value.
    Unreached,
    /// A file that has content.
    File,
    /// A lookup that has found a value. The input's value is its term.
    Lookup,
    /// A lookup that has found none.
    EmptyLookup,
    /// The result of a `password` lookup.
    Password,
}

/// One thing that an inventory says or reads.
#[derive(Clone, Debug)]
pub struct InventoryInput {
    /// The kind.
    pub kind: InputKind,
    /// A path such as `snapshot.retention` or `charts[web].version`, or a lookup's description.
    pub name: String,
    /// The value as text.
    pub value: Secret,
    /// The value as a plan shows it, with its secrets masked.
    pub shown: Option<String>,
    /// The place where it is written.
    pub position: Option<SourcePosition>,
    /// The file, under a name that is the same on every control node. The first inventory's name is
    /// empty, and the command line has none.
    pub file: Option<String>,
    /// The keys that lead to the variable in its file, or the name of a lookup.
    pub definition: String,
    /// The hosts that have it. Files, lookups and unreached definitions have none.
    pub hosts: BTreeSet<String>,
}

impl InventoryInput {
    fn new(kind: InputKind, name: String, position: Option<SourcePosition>) -> Self {
        Self {
            kind,
            name,
            value: Secret::default(),
            shown: None,
            position,
            file: None,
            definition: String::new(),
            hosts: BTreeSet::new(),
        }
    }
}

/// What the catalog says about a setting.
#[derive(Clone, Debug)]
pub struct SettingDescription {
    /// The value that applies while it is not set, if that is a fixed one.
    pub default: Option<String>,
    /// The command that uses it, if `up` does not.
    pub command: Option<&'static str>,
}

/// Describes the setting at `path`, if it is a cluster variable or one of its fixed keys.
pub fn describe_setting(path: &str, distribution: Distribution) -> Option<SettingDescription> {
    let variable = catalog::find_path(path)?;
    let default = variable.default.and_then(|it| it.value(distribution));
    Some(SettingDescription { default: default.map(str::to_owned), command: variable.command })
}

/// Returns the setting that an unused variable of this `name` may have been meant as.
pub fn intended_setting(name: &str) -> Option<String> {
    let has_key =
        |variable: &&Variable| catalog::find_path(&format!("{}.{name}", variable.name)).is_some();
    let as_key = || catalog::all().find(has_key).map(|it| format!("{}.{name}", it.name));
    // No variable has a hyphen, so this key of `config` lacks its indentation.
    let is_flag =
        name.contains('-') && k3sup_rs_protocol::k3s::flags::setting_names().any(|it| it == name);
    similar_variable(name)
        .map(str::to_owned)
        .or_else(as_key)
        .or_else(|| is_flag.then(|| format!("config.{name}")))
}

/// Returns the reason that no node of such a cluster has the setting `name`, and what would change that.
pub fn ignoring_cause(
    name: &str,
    distribution: Distribution,
    has_kubernetes: bool,
) -> Option<String> {
    let variable = catalog::find(name);
    // Other tools have further variables for K3s.
    let implied = (variable.is_none() && !has_kubernetes && name.starts_with("k3s_"))
        .then_some(Distribution::K3s);
    match variable.and_then(|it| it.distribution).or(implied) {
        Some(required) if required != distribution => {
            Some(format!("it needs `distribution: {}`", distribution_name(required)))
        }
        _ => (variable?.needs_kubernetes && !has_kubernetes)
            .then(|| "it needs `kubernetes_version`, or `distribution: k3s`".to_owned()),
    }
}

/// A definition with the value that it has on some hosts.
struct SharedValue<'a> {
    name: &'a str,
    variable: Option<&'static Variable>,
    definition: Definition<'a>,
    value: Json,
    is_secret: bool,
    hosts: BTreeSet<String>,
}

/// Groups the hosts by their variables' definitions and values, so that each is split only once.
#[derive(Default)]
struct SharedValues<'a>(BTreeMap<(&'a str, SourcePosition, String), SharedValue<'a>>);

impl<'a> SharedValues<'a> {
    fn add_settings(
        &mut self,
        engine: &Engine,
        host: &Host,
        vars: &Vars,
        node: NodeKind,
        definitions: &'a Definitions<'_>,
    ) {
        for variable in catalog::all().filter(|it| it.applies_to(node)) {
            let name = variable.name;
            // The settings in the forms of k3s-ansible are merged into `config`.
            let merged = SETTINGS.iter().copied().filter(|_| name == CONFIG);
            let definition =
                [name].into_iter().chain(merged).find_map(|it| definitions.find(host, it));
            let Some((definition, var)) = definition.zip(vars.get(name)) else { continue };
            let (value, is_secret) = if template_of(var).is_some_and(contains_template) {
                let template = format!("{{{{ {name} | default(none) }}}}").into();
                let evaluated = engine.evaluate(&template, vars).map(|it| (it.value, it.secret));
                evaluated.unwrap_or_else(|_| (value_of(var).unwrap_or_default(), true))
            } else {
                (value_of(var).unwrap_or_default(), var.is_secret())
            };
            let key = (name, definition.mark.clone(), value.to_string());
            let hosts = BTreeSet::new();
            let shared =
                SharedValue { name, variable: Some(variable), definition, value, is_secret, hosts };
            self.0.entry(key).or_insert(shared).hosts.insert(host.name.clone());
        }
    }

    /// Adds the variables of `host` that are no setting of any host. They are not evaluated, because
    /// their lookups may have effects.
    fn add_others(
        &mut self,
        host: &'a Host,
        settings: &BTreeSet<(&str, &SourcePosition)>,
        definitions: &'a Definitions<'_>,
    ) {
        for (name, mark) in &host.marks {
            let is_other = !name.starts_with("ansible_") && !settings.contains(&(name, mark));
            let Some(definition) = definitions.find(host, name).filter(|_| is_other) else {
                continue;
            };
            let shared =
                self.0.entry((name, mark.clone(), String::new())).or_insert_with(|| SharedValue {
                    name,
                    variable: None,
                    definition,
                    value: host.vars.get(name).and_then(value_of).unwrap_or_default(),
                    is_secret: true,
                    hosts: BTreeSet::new(),
                });
            shared.hosts.insert(host.name.clone());
        }
    }
}

/// Returns the inputs of `inventory` on the `hosts`, each of which comes with all its variables.
/// Variables and lookups count as used if a template has read them by now.
pub fn read_inputs(
    engine: &Engine,
    inventory: &Inventory,
    hosts: &BTreeMap<&str, Vars>,
) -> Vec<InventoryInput> {
    let Some(origin) = &inventory.origin else { return Vec::new() };
    let definitions = Definitions::new(&origin.sources, &origin.extra_documents);
    let (distribution, has_kubernetes) = (inventory.distribution, has_kubernetes(inventory));
    let kind_of = |host: &Host| Some(NodeKind { distribution, role: host.role?, has_kubernetes });
    let nodes = || inventory.hosts.iter().filter_map(|host| Some((host, kind_of(host)?)));
    let mut settings = BTreeSet::new();
    for (host, node) in nodes() {
        let is_setting = |name: &str| {
            let native = ALIASES.iter().find(|(_, alias)| *alias == name).map_or(name, |it| it.0);
            host.vars.get(native).is_some()
                && catalog::find(native).is_some_and(|it| it.applies_to(node))
        };
        settings.extend(
            host.marks
                .iter()
                .map(|(name, mark)| (name.as_str(), mark))
                .filter(|it| is_setting(it.0)),
        );
    }
    let mut values = SharedValues::default();
    for (host, node) in nodes() {
        if let Some(vars) = hosts.get(host.name.as_str()) {
            values.add_settings(engine, host, vars, node, &definitions);
            values.add_others(host, &settings, &definitions);
        }
    }
    let index = SourceIndex::new(inventory, origin);
    let mut inputs = index.inputs();
    inputs.extend(values.0.values().flat_map(|shared| shared.inputs(inventory, &index)));
    inputs
}

impl SharedValue<'_> {
    fn inputs(&self, inventory: &Inventory, index: &SourceIndex<'_>) -> Vec<InventoryInput> {
        let mark = &self.definition.mark;
        let is_read = index.trace.is_some_and(|trace| trace.has_read(self.name));
        let kind = match self.variable {
            Some(_) => InputKind::Setting,
            // Built-in templates read cluster variables where these have no effect.
            None if is_read && catalog::find(self.name).is_none() => InputKind::Variable,
            None => InputKind::Unused,
        };
        let part = Part {
            kind,
            name: self.name.to_owned(),
            value: &self.value,
            form: self.variable.map(|variable| variable.form),
            node: self.definition.source.map(|(node, _)| node),
            position: mark.clone(),
            is_literal: false,
            may_be_public: kind == InputKind::Setting && !index.is_encrypted(mark),
        };
        let mut splitter =
            Splitter { inventory, index, has_secret: self.is_secret, inputs: Vec::new() };
        splitter.split(part);
        for input in &mut splitter.inputs {
            // The servers keep the token, so it is meant to be passed only once.
            let is_one_time = self.name == "token" && index.is_extra(self.name);
            input.file = index.file_of(mark).filter(|_| !is_one_time);
            input.definition = index.keys_to(mark, self.definition.name);
            input.hosts.clone_from(&self.hosts);
        }
        splitter.inputs
    }
}

/// Returns a value as a plan shows it.
fn text_of(value: &Json) -> String {
    match value {
        Json::Array(items) => {
            format!("[{}]", items.iter().map(text_of).collect::<Vec<_>>().join(", "))
        }
        Json::String(text) if text.is_empty() => "\"\"".to_owned(),
        other => scalar_text(other),
    }
}
