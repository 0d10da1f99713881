//! The types that describe a cluster variable.

use std::fmt;

use k3sup_rs_protocol::layout::{Distribution, Role};
use serde_json::Value as Json;

use super::super::model::{Host, Inventory};
use super::references::template_of;
use super::syntax::Syntax;

/// The type of a value, and the ways in which it may be written.
#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    Boolean,
    /// An integer between two inclusive bounds.
    Integer(u32, u32),
    /// A number of seconds, or a duration such as `5m`.
    Seconds,
    Text(Syntax),
    /// One text, or several in one comma-separated string, which K3s splits itself.
    Joined(Syntax),
    Choice(&'static [&'static str]),
    /// Any scalar, or a list of them.
    Scalars,
    /// A list, or a single item.
    List(&'static Form),
    /// A list of `key=value` items of the given form, or a mapping.
    Pairs(&'static Form),
    /// A mapping of scalars whose keys have the given syntax, or a list of `key=value` items.
    Mapping(Syntax),
    /// A mapping with fixed keys.
    Record(&'static [Variable]),
    /// A boolean, or a mapping with fixed keys, which implies `true`.
    OptionalRecord(&'static [Variable]),
    /// A mapping with fixed keys, or the value of its first key alone.
    Entry(&'static [Variable]),
    /// Any mapping, or YAML text.
    Document,
    /// A value, or a mapping with one value per CPU architecture.
    PerArchitecture(&'static Form),
    /// The fields of a `KubeletConfiguration`.
    KubeletConfig,
    /// The contents of `registries.yaml`, as a mapping or as text.
    Registries,
    /// A node's settings: a mapping, or YAML text.
    Settings,
    /// A node's settings as command-line arguments.
    Arguments,
}

/// The consequence of an invalid value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Strictness {
    /// The inventory is refused.
    Error,
    /// The value is left alone, with a warning: users' own playbooks often use the same name.
    Warning,
    /// The value identifies the cluster, and is checked before all others, in `inventory::check`.
    Identity,
}

/// The behaviour if a variable is not set. A value is plain text, or JSON for the other forms.
#[derive(Clone, Copy, Debug)]
pub(super) enum VariableDefault {
    /// A description in Markdown.
    Behaviour(&'static str),
    Value(&'static str),
    PerDistribution {
        built_in: &'static str,
        k3s: &'static str,
    },
}

impl VariableDefault {
    pub(super) fn value(self, distribution: Distribution) -> Option<&'static str> {
        match (self, distribution) {
            (Self::Behaviour(_), _) => None,
            (Self::Value(value), _)
            | (Self::PerDistribution { built_in: value, .. }, Distribution::Embedded)
            | (Self::PerDistribution { k3s: value, .. }, Distribution::K3s) => Some(value),
        }
    }
}

impl fmt::Display for VariableDefault {
    /// Formats the default as Markdown.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Behaviour(text) => f.write_str(text),
            Self::Value(value) => write!(f, "`{value}`"),
            Self::PerDistribution { built_in, k3s } => write!(f, "`{built_in}`; K3s: `{k3s}`"),
        }
    }
}

/// A cluster variable, or a key in one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Variable {
    pub(super) name: &'static str,
    pub(super) form: Form,
    /// One line of Markdown, without a final period.
    pub(super) help: &'static str,
    pub(super) default: Option<VariableDefault>,
    /// A value in YAML. `init` writes the variables that have one as comments.
    pub(super) example: Option<&'static str>,
    /// The only distribution on which the variable has an effect.
    pub(super) distribution: Option<Distribution>,
    /// Whether the variable has an effect on the built-in node only with `kubernetes_version`.
    pub(super) needs_kubernetes: bool,
    /// Whether a mapping must have this key.
    pub(super) is_required: bool,
    /// Whether an empty value makes the node use other credentials.
    pub(super) is_credential: bool,
    /// The roles on which the variable has an effect.
    pub(super) roles: &'static [Role],
    pub(super) strictness: Strictness,
    /// The command that uses the variable, if `up` does not.
    pub(super) command: Option<&'static str>,
}

pub(super) const ALL_ROLES: &[Role] = &[Role::Server, Role::Agent, Role::LoadBalancer];
pub(super) const NODES: &[Role] = &[Role::Server, Role::Agent];
pub(super) const SERVERS: &[Role] = &[Role::Server];
pub(super) const AGENTS: &[Role] = &[Role::Agent];
pub(super) const BALANCERS: &[Role] = &[Role::LoadBalancer];

/// Describes a variable of the servers and agents of any distribution.
pub(super) const fn variable(name: &'static str, form: Form, help: &'static str) -> Variable {
    Variable {
        name,
        form,
        help,
        default: None,
        example: None,
        distribution: None,
        needs_kubernetes: false,
        is_required: false,
        is_credential: false,
        roles: NODES,
        strictness: Strictness::Error,
        command: None,
    }
}

impl Variable {
    pub(super) const fn default(self, default: &'static str) -> Self {
        Self { default: Some(VariableDefault::Behaviour(default)), ..self }
    }

    /// Sets the value that playbooks get from `k3sup_setting` if the variable is not set.
    pub(super) const fn default_value(self, value: &'static str) -> Self {
        Self { default: Some(VariableDefault::Value(value)), ..self }
    }

    pub(super) const fn default_values(self, built_in: &'static str, k3s: &'static str) -> Self {
        Self { default: Some(VariableDefault::PerDistribution { built_in, k3s }), ..self }
    }

    pub(super) const fn example(self, example: &'static str) -> Self {
        Self { example: Some(example), ..self }
    }

    pub(super) const fn k3s(self) -> Self {
        Self { distribution: Some(Distribution::K3s), ..self }
    }

    pub(super) const fn embedded(self) -> Self {
        Self { distribution: Some(Distribution::Embedded), ..self }
    }

    pub(super) const fn kubernetes(self) -> Self {
        Self { needs_kubernetes: true, ..self }
    }

    pub(super) const fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    pub(super) const fn credential(self) -> Self {
        Self { is_credential: true, ..self }
    }

    pub(super) const fn on(self, roles: &'static [Role]) -> Self {
        Self { roles, ..self }
    }

    pub(super) const fn only_for(self, command: &'static str) -> Self {
        Self { command: Some(command), ..self }
    }

    pub(super) const fn lenient(self) -> Self {
        Self { strictness: Strictness::Warning, ..self }
    }

    /// Returns whether an invalid `value` may be meant for the user's own playbooks. A record is meant for us if it
    /// has text in one of our keys that have no default, such as the command of a hook.
    pub(super) fn tolerates(&self, value: &Json) -> bool {
        let is_given =
            |key: &Self| key.default.is_none() && value.get(key.name).is_some_and(Json::is_string);
        let is_ours = matches!(self.form, Form::Record(keys) if keys.iter().any(is_given));
        self.strictness == Strictness::Warning && !is_ours
    }

    pub(super) const fn identity(self) -> Self {
        Self { strictness: Strictness::Identity, roles: ALL_ROLES, ..self }
    }

    pub(super) fn is_for(&self, distribution: Distribution) -> bool {
        self.distribution.is_none_or(|only| only == distribution)
    }

    pub(super) fn applies_to(&self, node: NodeKind) -> bool {
        self.is_for(node.distribution)
            && (node.has_kubernetes || !self.needs_kubernetes)
            && self.roles.contains(&node.role)
    }
}

/// The properties of a host that decide which variables and values are valid on it.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct NodeKind {
    pub(super) distribution: Distribution,
    pub(super) role: Role,
    pub(super) has_kubernetes: bool,
}

/// Returns whether the cluster of `inventory` runs Kubernetes.
pub(super) fn has_kubernetes(inventory: &Inventory) -> bool {
    let is_empty = |value: &Json| value.is_null() || value == "";
    let sets_version = |host: &Host| {
        host.vars
            .get("kubernetes_version")
            .is_some_and(|var| !template_of(var).is_some_and(is_empty))
    };
    inventory.distribution == Distribution::K3s || inventory.hosts.iter().any(sets_version)
}

/// Returns a distribution's value of the variable `distribution`.
pub(super) fn distribution_name(distribution: Distribution) -> &'static str {
    match distribution {
        Distribution::Embedded => "builtin",
        Distribution::K3s => "k3s",
    }
}

/// Joins names for a sentence: "`a`, `b` or `c`".
pub(super) fn alternatives<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names: Vec<String> = names.into_iter().map(|name| format!("`{name}`")).collect();
    let last = names.pop().unwrap_or_default();
    if names.is_empty() { last } else { format!("{} or {last}", names.join(", ")) }
}
