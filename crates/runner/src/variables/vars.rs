//! Builds the variables of a task on a host, following Ansible's precedence rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{VarLayer, layer};
use k3sup_rs_ansible::template::{HostVars, OtherHosts, Var, Vars};
use serde_json::{Map, Value as Json, json};

use crate::hosts::host::HostRun;

/// The variable sources that all hosts share at one point in the run.
pub(crate) struct VarScope<'a> {
    pub(crate) hosts: Arc<HostVars>,
    pub(crate) others: Arc<dyn OtherHosts>,
    pub(crate) play: &'a PlayVars,
    pub(crate) run: Arc<VarLayer>,
    pub(crate) extra: Arc<VarLayer>,
}

/// The variables that a play provides to its tasks.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlayVars {
    /// The defaults of the play's roles, which have the lowest precedence.
    pub(crate) defaults: Vec<Arc<VarLayer>>,
    /// The play's own variables and those of its `vars_files`.
    pub(crate) vars: Vec<Arc<VarLayer>>,
    /// The variables from files that differ per host.
    pub(crate) files: BTreeMap<String, Arc<VarLayer>>,
    /// The variables of the play's roles.
    pub(crate) roles: Vec<Arc<VarLayer>>,
    /// The variables that give the play's name and roles.
    pub(crate) names: Arc<VarLayer>,
    /// The play's hosts: all of them, those that remain, and those of the current wave (`serial`
    /// batch).
    hosts: [Vec<String>; 3],
    /// The host lists as variables.
    host_list_vars: Arc<VarLayer>,
}

impl PlayVars {
    /// Creates the variables of a play that has not started yet.
    pub(crate) fn new(
        names: VarLayer,
        defaults: Vec<Arc<VarLayer>>,
        vars: Vec<Arc<VarLayer>>,
    ) -> Self {
        Self { names: Arc::new(names), defaults, vars, ..Self::default() }
    }

    /// Records that the play starts on `hosts`.
    pub(crate) fn begin(&mut self, hosts: Vec<String>) {
        self.hosts = [hosts.clone(), hosts, Vec::new()];
        self.rebuild_host_list_vars();
    }

    /// Records that a wave (`serial` batch) of hosts starts.
    pub(crate) fn begin_wave(&mut self, wave: Vec<String>) {
        let [_, _, batch] = &mut self.hosts;
        *batch = wave;
        self.rebuild_host_list_vars();
    }

    /// Removes the hosts that have dropped out of the play.
    pub(crate) fn retain_hosts(&mut self, is_remaining: impl Fn(&str) -> bool) {
        let [_, remaining, batch] = &mut self.hosts;
        batch.retain(|name| is_remaining(name));
        let before = remaining.len();
        remaining.retain(|name| is_remaining(name));
        if remaining.len() != before {
            self.rebuild_host_list_vars();
        }
    }

    fn rebuild_host_list_vars(&mut self) {
        let [all, remaining, batch] = &self.hosts;
        let host_lists = [
            ("ansible_play_hosts_all", all),
            ("ansible_play_hosts", remaining),
            ("play_hosts", batch),
            ("ansible_play_batch", batch),
        ];
        let var = |(name, hosts): (&str, &Vec<String>)| (name.to_owned(), Var::Plain(json!(hosts)));
        self.host_list_vars = Arc::new(host_lists.into_iter().map(var).collect());
    }
}

impl VarScope<'_> {
    /// Returns the variables for an evaluation on `host` that is not a playbook task.
    pub(crate) fn task(
        &self,
        host: &HostRun,
        task: &Map<String, Json>,
        item: BTreeMap<String, Var>,
    ) -> Vars {
        self.base_vars(host, &[])
            .with(layer(task))
            .with(Arc::clone(&host.registered_vars))
            .with(item)
            .with(Arc::clone(&self.extra))
            .with(Arc::clone(&self.run))
    }

    /// Returns the variables of `step` on `host`. `item_facts` holds the facts that earlier loop
    /// items set, and `item` the current item's variables.
    pub(crate) fn step(
        &self,
        host: &HostRun,
        step: &TaskStep,
        item_facts: &VarLayer,
        item: VarLayer,
    ) -> Vars {
        let layers = &step.layers;
        let mut vars = self.base_vars(host, &layers.defaults);
        for layer in layers.roles.iter().chain(&layers.own) {
            vars.push(Arc::clone(layer));
        }
        vars.push(Arc::clone(&host.registered_vars));
        vars.push(item_facts.clone());
        for layer in &layers.params {
            vars.push(Arc::clone(layer));
        }
        vars.with(Arc::clone(&self.extra))
            .with(Arc::clone(&self.run))
            .with(Arc::clone(step.names.get_or_init(|| Arc::new(task_location_vars(step)))))
            .with(item)
    }

    /// Returns a host's variables in this play, layered above `defaults`.
    fn base_vars(&self, host: &HostRun, defaults: &[Arc<VarLayer>]) -> Vars {
        let play = &self.play;
        let mut vars = Vars::for_host(host.name());
        for layer in play.defaults.iter().chain(defaults) {
            vars.push(Arc::clone(layer));
        }
        if let Some(host_vars) = self.hosts.get(host.name()) {
            vars = vars.with_outside(host_vars.outside().cloned());
            vars.push_all(host_vars);
        }
        let files = play.files.get(host.name());
        let play_layers = play.vars.iter().chain(files).chain(&play.roles);
        for layer in [&play.names, &play.host_list_vars].into_iter().chain(play_layers) {
            vars.push(Arc::clone(layer));
        }
        vars.with_hosts(Arc::clone(&self.hosts)).with_others(Some(Arc::clone(&self.others)))
    }
}

/// Returns the variables that describe where a task is defined.
fn task_location_vars(step: &TaskStep) -> VarLayer {
    let location = &step.task.place;
    let mut names = VarLayer::new();
    let mut set = |name: &str, value: Json| names.insert(name.to_owned(), Var::Plain(value));
    let search = location.search_paths();
    if !search.is_empty() {
        let absolute = |path: &String| std::path::absolute(path).unwrap_or_else(|_| path.into());
        set("ansible_search_path", search.iter().map(absolute).map(|path| json!(path)).collect());
    }
    let roles = location.roles();
    if let Some((role, outer)) = roles.split_first() {
        set("role_name", role.name.as_str().into());
        set("ansible_role_name", role.full_name.as_str().into());
        let path = std::path::absolute(&role.path).unwrap_or_else(|_| (&role.path).into());
        set("role_path", json!(path));
        if !outer.is_empty() {
            set("ansible_parent_role_names", outer.iter().map(|role| json!(role.name)).collect());
            set("ansible_parent_role_paths", outer.iter().map(|role| json!(role.path)).collect());
        }
    }
    names
}
