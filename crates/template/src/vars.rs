//! Layered variables, with their trust and secrecy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::layout::Distribution;
use serde_json::Value as Json;

use super::evaluate::is_template;
use super::lookup_context::LookupContext;
use super::trust::Trust;

/// A variable.
#[derive(Clone, PartialEq)]
pub enum Var {
    /// A trusted value written by the user. Its strings may be templates, which are rendered when
    /// the variable is used.
    Template(Json),
    /// Untrusted data that is never evaluated: facts, results, and anything derived from them.
    Plain(Json),
    /// A secret string that is never rendered. Using it marks the output as secret.
    Secret(Secret),
    /// A value that contains a secret. Using it marks the output as secret.
    Sensitive {
        /// The value.
        value: Json,
        /// Whether the user wrote the value, so that its strings may be templates.
        template: bool,
    },
    /// A result that is not known yet. Using it causes a distinct kind of error.
    Unknown,
}

impl Var {
    /// Creates a variable that is never rendered, such as an evaluated value, and is secret if
    /// `secret` is set.
    pub fn data(value: Json, secret: bool) -> Self {
        match value {
            Json::String(text) if secret => Self::Secret(Secret::new(text)),
            value if secret => Self::Sensitive { value, template: false },
            value => Self::Plain(value),
        }
    }

    /// Creates a variable from an evaluated value. It is never rendered again but keeps the trust
    /// of its sources.
    pub fn derived(value: Json, secret: bool, trust: Trust) -> Self {
        if trust == Trust::Trusted && !secret && !is_template(&value) {
            Self::Template(value)
        } else {
            Self::data(value, secret)
        }
    }

    /// Returns the trust of the variable's own text. Its templates may still read untrusted data.
    pub(super) fn trust(&self) -> Trust {
        match self {
            Self::Template(_) | Self::Sensitive { template: true, .. } => Trust::Trusted,
            Self::Plain(_) | Self::Secret(_) | Self::Sensitive { .. } | Self::Unknown => {
                Trust::Untrusted
            }
        }
    }

    /// Returns whether using the variable marks the output as secret.
    pub fn is_secret(&self) -> bool {
        matches!(self, Self::Secret(_) | Self::Sensitive { .. })
    }
}

impl std::fmt::Debug for Var {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Template(value) => f.debug_tuple("Template").field(value).finish(),
            Self::Plain(value) => f.debug_tuple("Plain").field(value).finish(),
            Self::Secret(_) | Self::Sensitive { .. } => f.write_str(k3sup_rs_core::secret::MASK),
            Self::Unknown => f.write_str("Unknown"),
        }
    }
}

/// The variables of all hosts, for `hostvars`.
pub type HostVars = BTreeMap<Arc<str>, Vars>;

/// Additional hosts for `hostvars`, whose variables are built only when a template reads them.
pub trait OtherHosts: std::fmt::Debug + Send + Sync {
    /// Returns the host names.
    fn names(&self) -> Vec<&str>;

    /// Returns the variables of the host `name`.
    fn vars(&self, name: &str) -> Option<Vars>;
}

/// Returns the default of the cluster variable at a path, if it has a fixed one.
pub type Defaults = fn(&str, Distribution) -> Option<Json>;

/// The variables of one host or task, in layers of which later ones take precedence. Cheap to
/// clone.
#[derive(Clone, Debug, Default)]
pub struct Vars {
    host: Option<Arc<str>>,
    layers: Vec<Arc<BTreeMap<String, Var>>>,
    hosts: Option<Arc<HostVars>>,
    others: Option<Arc<dyn OtherHosts>>,
    outside: Option<Arc<dyn LookupContext>>,
    defaults: Option<Defaults>,
    is_speculative: bool,
}

impl Vars {
    /// Creates an empty set of variables without a host.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty set of variables for the host `name`.
    pub fn for_host(name: impl Into<Arc<str>>) -> Self {
        Self { host: Some(name.into()), ..Self::default() }
    }

    /// Returns the name of the host that the variables belong to.
    pub fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    /// Sets the hosts that templates see as `hostvars`.
    pub fn with_hosts(mut self, hosts: Arc<HostVars>) -> Self {
        self.hosts = Some(hosts);
        self
    }

    /// Returns the hosts in `hostvars`.
    pub fn hosts(&self) -> Option<&Arc<HostVars>> {
        self.hosts.as_ref()
    }

    /// Adds the hosts of `others` that are not already in `hostvars`.
    pub fn with_others(mut self, others: Option<Arc<dyn OtherHosts>>) -> Self {
        self.others = others;
        self
    }

    /// Returns the variables of the host `name` in `hostvars`, sharing these `hostvars`.
    pub(super) fn vars_of_host(&self, name: &str) -> Option<Self> {
        let prebuilt = self.hosts.as_ref()?.get(name).cloned();
        let vars = prebuilt.or_else(|| self.others.as_ref()?.vars(name))?;
        let outside = vars.outside.or_else(|| self.outside.clone());
        let (hosts, others) = (self.hosts.clone(), self.others.clone());
        let (defaults, is_speculative) = (self.defaults, self.is_speculative);
        Some(Self { hosts, others, outside, defaults, is_speculative, ..vars })
    }

    /// Returns the names that `hostvars` lists: those of the inventory in its order, followed by
    /// any other host except the implicit `localhost`.
    pub(super) fn host_names(&self) -> Vec<&str> {
        let mut names = self.others.as_ref().map_or_default(|others| others.names());
        let mut seen: BTreeSet<&str> = names.iter().copied().collect();
        seen.extend(self.others.is_some().then_some("localhost"));
        let prebuilt = self.hosts.iter().flat_map(|hosts| hosts.keys()).map(|name| &**name);
        names.extend(prebuilt.filter(|name| !seen.contains(name)));
        names
    }

    /// Gives templates access to the control node.
    pub fn with_outside(mut self, outside: Option<Arc<dyn LookupContext>>) -> Self {
        self.outside = outside;
        self
    }

    /// Returns the templates' access to the control node.
    pub fn outside(&self) -> Option<&Arc<dyn LookupContext>> {
        self.outside.as_ref()
    }

    /// Sets the source of the defaults that `k3sup_setting` returns.
    pub fn with_defaults(mut self, defaults: Defaults) -> Self {
        self.defaults = Some(defaults);
        self
    }

    pub(super) fn default_of(&self, path: &str, distribution: Distribution) -> Option<Json> {
        self.defaults?(path, distribution)
    }

    /// Marks the variables as those of a task that is evaluated ahead of its turn and may never
    /// run. Lookups with side effects then fail, and `errors='warn'` does not warn.
    pub fn speculative(mut self) -> Self {
        self.is_speculative = true;
        self
    }

    /// Returns whether [`Self::speculative`] has marked the variables.
    pub(super) fn is_speculative(&self) -> bool {
        self.is_speculative
    }

    /// Adds `layer` with the highest precedence.
    pub fn push(&mut self, layer: impl Into<Arc<BTreeMap<String, Var>>>) {
        let layer = layer.into();
        if !layer.is_empty() {
            self.layers.push(layer);
        }
    }

    /// Adds all layers of `vars` with the highest precedence.
    pub fn push_all(&mut self, vars: &Self) {
        self.layers.extend(vars.layers.iter().cloned());
    }

    /// Adds `layer` with the lowest precedence.
    pub fn push_below(&mut self, layer: impl Into<Arc<BTreeMap<String, Var>>>) {
        let layer = layer.into();
        if !layer.is_empty() {
            self.layers.insert(0, layer);
        }
    }

    /// Like [`Vars::push`], by value.
    pub fn with(mut self, layer: impl Into<Arc<BTreeMap<String, Var>>>) -> Self {
        self.push(layer);
        self
    }

    /// Sets one variable with the highest precedence.
    pub fn set(&mut self, name: impl Into<String>, var: Var) {
        match self.layers.last_mut().and_then(Arc::get_mut) {
            Some(layer) => {
                layer.insert(name.into(), var);
            }
            None => self.layers.push(Arc::new(BTreeMap::from([(name.into(), var)]))),
        }
    }

    /// Returns the variable `name` from the highest layer that defines it.
    pub fn get(&self, name: &str) -> Option<&Var> {
        self.layers.iter().rev().find_map(|layer| layer.get(name))
    }

    /// Returns the highest layer that defines `name`.
    pub(super) fn layer_of(&self, name: &str) -> Option<&Arc<BTreeMap<String, Var>>> {
        self.layers.iter().rev().find(|layer| layer.contains_key(name))
    }

    /// Returns all names, sorted and without duplicates.
    pub fn names(&self) -> Vec<&str> {
        let mut names: Vec<_> =
            self.layers.iter().flat_map(|layer| layer.keys().map(String::as_str)).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Iterates over the effective variables in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Var)> {
        self.names().into_iter().filter_map(|name| Some((name, self.get(name)?)))
    }
}
