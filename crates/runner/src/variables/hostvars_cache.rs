//! Caches each host's own variables. They are built once, and rebuilt only for hosts whose facts or
//! results have changed. Variables of hosts outside `--limit` are built when a template requests
//! them.

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_inventory::variables::GIVEN_FACTS;
use k3sup_rs_template::{HostVars, OtherHosts, Var, Vars};
use serde_json::{Value as Json, json};

use crate::hooks::{HookVarSource, HookVars};
use crate::hosts::fleet::{Fleet, FleetHost};
use crate::hosts::host::HostRun;

/// A copy-on-write value: it is cloned if it is modified while shared.
#[derive(Debug, Default)]
pub struct CowArc<T>(Arc<T>);

impl<T> CowArc<T> {
    pub fn new(value: T) -> Self {
        Self(Arc::new(value))
    }

    /// Returns the current value, which later changes leave as it is.
    pub fn share(&self) -> Arc<T> {
        Arc::clone(&self.0)
    }
}

impl<T> Deref for CowArc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for CowArc<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}

/// The cached variables of the run's hosts, with the inputs that they were built from.
#[derive(Debug, Default)]
pub(crate) struct HostVarsCache {
    common: Option<Arc<SharedHostInputs>>,
    hosts: Vec<CachedHostVars>,
    all: Arc<HostVars>,
}

/// The cache entry of one host. It holds its inputs so that their addresses cannot be reused by new
/// values.
#[derive(Debug)]
struct CachedHostVars {
    fact_vars: Option<Arc<VarLayer>>,
    included_vars: Arc<VarLayer>,
    registered_vars: Arc<VarLayer>,
    extra: Arc<VarLayer>,
    /// The host's variables, excluding those set by tasks.
    base: Vars,
}

impl HostVarsCache {
    /// Returns the current variables of the run's `hosts`, and a provider for those of all other
    /// hosts.
    pub(crate) fn current<C: Any + Send + Sync>(
        &mut self,
        fleet: &CowArc<Fleet>,
        hosts: &[HostRun],
        cluster: &CowArc<C>,
        own_vars: &dyn Fn() -> HookVarSource,
    ) -> (Arc<HostVars>, Arc<dyn OtherHosts>) {
        let is_current = |common: &Arc<SharedHostInputs>| {
            Arc::ptr_eq(&common.fleet, &fleet.0)
                && std::ptr::addr_eq(Arc::as_ptr(&common.cluster), Arc::as_ptr(&cluster.0))
                && self.hosts.len() == hosts.len()
        };
        let common = self.common.take().filter(is_current).unwrap_or_else(|| {
            let common = SharedHostInputs::new(&fleet.0, cluster.0.clone(), own_vars());
            self.hosts = hosts.iter().map(|host| common.host(host)).collect();
            let all = hosts.iter().zip(&self.hosts);
            self.all =
                Arc::new(all.map(|(host, cached)| (host.name().into(), cached.vars())).collect());
            Arc::new(common)
        });
        for (host, cached) in hosts.iter().zip(&mut self.hosts) {
            let same_facts = match (&host.fact_vars, &cached.fact_vars) {
                (Some(latest), Some(previous)) => Arc::ptr_eq(latest, previous),
                (latest, previous) => latest.is_none() && previous.is_none(),
            };
            if same_facts
                && Arc::ptr_eq(&host.included_vars, &cached.included_vars)
                && Arc::ptr_eq(&host.registered_vars, &cached.registered_vars)
            {
                continue;
            }
            if same_facts {
                cached.included_vars = Arc::clone(&host.included_vars);
                cached.registered_vars = Arc::clone(&host.registered_vars);
            } else {
                *cached = common.host(host);
            }
            let all = Arc::make_mut(&mut self.all);
            all.insert(host.name().into(), cached.vars());
        }
        self.common = Some(Arc::clone(&common));
        (Arc::clone(&self.all), common)
    }
}

impl CachedHostVars {
    fn vars(&self) -> Vars {
        let layers = [&self.included_vars, &self.registered_vars, &self.extra];
        layers.into_iter().fold(self.base.clone(), |vars, layer| vars.with(Arc::clone(layer)))
    }
}

/// The inputs shared by all hosts. The fleet and cluster are held here, so that modifying either
/// moves it to a new address.
struct SharedHostInputs {
    fleet: Arc<Fleet>,
    /// The index of each host in the fleet.
    indices: OnceLock<HashMap<String, usize>>,
    cluster: Arc<dyn Any + Send + Sync>,
    own_vars: HookVarSource,
    groups: Arc<VarLayer>,
}

impl fmt::Debug for SharedHostInputs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedHostInputs").finish_non_exhaustive()
    }
}

/// Hosts outside `--limit` are not observed, but their inventory variables are available.
impl OtherHosts for SharedHostInputs {
    fn names(&self) -> Vec<&str> {
        self.fleet.hosts.iter().map(|host| host.name.as_str()).collect()
    }

    fn vars(&self, name: &str) -> Option<Vars> {
        let all = || self.fleet.hosts.iter().map(|host| host.name.clone()).zip(0..).collect();
        let host = self.fleet.hosts.get(*self.indices.get_or_init(all).get(name)?)?;
        Some(self.vars_of(host, None))
    }
}

impl SharedHostInputs {
    fn new(
        fleet: &Arc<Fleet>,
        cluster: Arc<dyn Any + Send + Sync>,
        own_vars: HookVarSource,
    ) -> Self {
        let groups = VarLayer::from([("groups".to_owned(), Var::Plain(json!(fleet.groups)))]);
        let (fleet, groups) = (Arc::clone(fleet), Arc::new(groups));
        Self { fleet, indices: OnceLock::new(), cluster, own_vars, groups }
    }

    fn host(&self, host: &HostRun) -> CachedHostVars {
        CachedHostVars {
            fact_vars: host.fact_vars.clone(),
            included_vars: Arc::clone(&host.included_vars),
            registered_vars: Arc::clone(&host.registered_vars),
            extra: Arc::clone(&self.fleet.extra),
            base: self.vars_of(&host.fleet, Some(host)),
        }
    }

    /// Returns the variables of `host`, including its facts if it takes part in the run. `outside`
    /// gives templates access to the control node, for lookups and plugins.
    fn vars_of(&self, host: &FleetHost, run: Option<&HostRun>) -> Vars {
        let fact_vars = run.and_then(|run| run.fact_vars.as_ref());
        let HookVars { defaults, overrides } = (self.own_vars)(host, fact_vars.is_some());
        let outside = host.vars.outside().or(self.fleet.outside.as_ref());
        let mut vars = Vars::for_host(host.name.as_str())
            .with_outside(outside.cloned())
            .with_defaults(k3sup_rs_inventory::variables::default_value);
        if fact_vars.is_none() {
            vars.set("ansible_facts", Var::Plain(json!({})));
        }
        vars = defaults.into_iter().fold(vars, Vars::with);
        vars = vars.with(fact_vars.cloned().unwrap_or_default());
        // Inventory variables override the facts that no play has asked for.
        vars.push_all(&host.vars);
        if let Some(run) = run {
            vars.push(fact_vars.filter(|_| run.has_adopted_facts()).cloned().unwrap_or_default());
            vars.push(Arc::clone(&run.module_facts));
        }
        if let Some(Var::Plain(Json::Object(given))) = host.vars.get(GIVEN_FACTS)
            && let Some(Var::Plain(Json::Object(known))) =
                fact_vars.and_then(|facts| facts.get("ansible_facts"))
        {
            let mut facts = known.clone();
            facts.extend(given.clone());
            vars.set("ansible_facts", Var::Plain(facts.into()));
        }
        vars = overrides.into_iter().fold(vars, Vars::with);
        vars.with(Arc::clone(&self.groups)).with(identity_vars(host))
    }
}

/// Returns a host's identity variables, such as `inventory_hostname`.
fn identity_vars(host: &FleetHost) -> VarLayer {
    let short = host.name.split('.').next().unwrap_or_default();
    let mut identity_vars = BTreeMap::new();
    let mut set =
        |name: &str, value: Json| identity_vars.insert(name.to_owned(), Var::Plain(value));
    set("inventory_hostname", host.name.as_str().into());
    set("inventory_hostname_short", short.into());
    set("group_names", json!(host.groups));
    for (name, default) in [("ansible_host", host.name.as_str()), ("ansible_connection", "ssh")] {
        if host.vars.get(name).is_none() {
            set(name, default.into());
        }
    }
    identity_vars
}
