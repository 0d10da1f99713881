//! Caches each host's own variables. They are built once, and rebuilt only for hosts whose facts or
//! results have changed. Variables of hosts outside `--limit` are built when a template requests
//! them.

use std::collections::{BTreeMap, HashMap};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use k3sup_rs_ansible::inventory::variables::GIVEN_FACTS;
use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::template::{HostVars, OtherHosts, Var, Vars};
use k3sup_rs_cluster::layout::Role;
use serde_json::{Value as Json, json};

use crate::cluster::{ClusterState, VARS_AFTER_FACTS};
use crate::distribution::server_keys;
use crate::hosts::fleet::{Fleet, FleetHost};
use crate::hosts::host::HostRun;

/// A copy-on-write value: it is cloned if it is modified while shared.
#[derive(Debug, Default)]
pub(crate) struct CowArc<T>(Arc<T>);

impl<T> CowArc<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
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
    pub(crate) fn current(
        &mut self,
        fleet: &CowArc<Fleet>,
        hosts: &[HostRun],
        cluster: &CowArc<ClusterState>,
        is_user_defined: bool,
    ) -> (Arc<HostVars>, Arc<dyn OtherHosts>) {
        let is_current = |common: &Arc<SharedHostInputs>| {
            Arc::ptr_eq(&common.fleet, &fleet.0)
                && Arc::ptr_eq(&common.cluster, &cluster.0)
                && self.hosts.len() == hosts.len()
        };
        let common = self.common.take().filter(is_current).unwrap_or_else(|| {
            let common = SharedHostInputs::new(&fleet.0, hosts, &cluster.0, is_user_defined);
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
#[derive(Debug)]
struct SharedHostInputs {
    fleet: Arc<Fleet>,
    /// The index of each host in the fleet.
    indices: OnceLock<HashMap<String, usize>>,
    cluster: Arc<ClusterState>,
    servers: Vec<String>,
    /// Whether the playbook is user-defined, in which case built-in variables must not shadow its
    /// own.
    is_user_defined: bool,
    groups: Arc<VarLayer>,
    /// The built-in variables that every host has.
    builtin_vars: Arc<VarLayer>,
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
        hosts: &[HostRun],
        cluster: &Arc<ClusterState>,
        is_user_defined: bool,
    ) -> Self {
        let servers = hosts.iter().filter(|host| host.fleet.role == Some(Role::Server));
        let plain = |name: &str, value: Json| (name.to_owned(), Var::Plain(value));
        let settings: Vec<String> =
            server_keys().flat_map(|key| [key.to_owned(), format!("{key}+")]).collect();
        Self {
            fleet: Arc::clone(fleet),
            indices: OnceLock::new(),
            cluster: Arc::clone(cluster),
            servers: servers.map(|host| host.name().to_owned()).collect(),
            is_user_defined,
            groups: Arc::new(VarLayer::from([plain("groups", json!(fleet.groups))])),
            builtin_vars: Arc::new(VarLayer::from([
                plain("distribution", json!(fleet.distribution)),
                plain("cluster_name", fleet.cluster_name.as_str().into()),
                plain("server_settings", json!(settings)),
            ])),
        }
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
        // Without a cluster, a playbook's own variables may use the names of the built-in cluster
        // variables.
        let has_cluster = !self.is_user_defined || !self.servers.is_empty();
        let role = host.role.map(|role| ("role".to_owned(), Var::Plain(json!(role))));
        let role: Arc<VarLayer> = Arc::new(role.into_iter().collect());
        let outside = host.vars.outside().or(self.fleet.outside.as_ref());
        let mut vars = Vars::for_host(host.name.as_str())
            .with_outside(outside.cloned())
            .with_defaults(k3sup_rs_ansible::inventory::variables::default_value);
        if self.is_user_defined && has_cluster {
            vars = vars.with(Arc::clone(&self.builtin_vars)).with(Arc::clone(&role));
        }
        if has_cluster {
            let mut cluster_vars = self.cluster.vars(&host.name, &self.servers);
            if fact_vars.is_none() {
                let pending_names = VARS_AFTER_FACTS.iter().chain(&["node_ip"]);
                let unknown = pending_names.map(|name| ((*name).to_owned(), Var::Unknown));
                for (name, var) in unknown {
                    cluster_vars.entry(name).or_insert(var);
                }
            }
            // What a user's playbook has not observed is undefined, like facts in Ansible.
            cluster_vars.retain(|_, var| !(self.is_user_defined && matches!(var, Var::Unknown)));
            vars.push(cluster_vars);
        }
        if self.is_user_defined && fact_vars.is_none() {
            vars.set("ansible_facts", Var::Plain(json!({})));
        }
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
        if !self.is_user_defined {
            vars = vars.with(Arc::clone(&self.builtin_vars)).with(role);
        }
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
