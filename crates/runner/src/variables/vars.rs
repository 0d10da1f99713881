//! Builds the variables of a play, and of a task on a host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k3sup_rs_ansible::playbook::program::{TaskStep, TaskVarLayers};
use k3sup_rs_ansible::playbook::{PlaybookRole, VarLayer};
use k3sup_rs_template::{HostVars, OtherHosts, Var, Vars};
use serde_json::{Value as Json, json};

use crate::hosts::host::HostRun;

/// The variable sources that all hosts share at one point in the run.
pub struct VarScope<'a> {
    pub(crate) hosts: Arc<HostVars>,
    pub(crate) others: Arc<dyn OtherHosts>,
    pub(crate) play: &'a PlayVars,
    /// The names of the hooks' variables that a role's default overrides.
    pub(crate) state_names: &'static [&'static str],
    pub(crate) run: Arc<VarLayer>,
    pub(crate) extra: Arc<VarLayer>,
}

/// The variables that a play provides to its tasks.
#[derive(Clone, Debug, Default)]
pub struct PlayVars {
    /// The defaults of the play's public roles.
    pub(super) defaults: Vec<Arc<VarLayer>>,
    /// The play's own variables.
    pub vars: Arc<VarLayer>,
    /// The answers to `vars_prompt`.
    pub(super) answers: Option<Arc<VarLayer>>,
    /// The variables of `vars_files`, as far as they are known without a host.
    pub files: Vec<Arc<VarLayer>>,
    /// The variables of `vars_files` for each host, if a name is a template.
    pub(super) host_files: BTreeMap<String, Vec<Arc<VarLayer>>>,
    /// The variables of the play's public roles.
    pub roles: Vec<Arc<VarLayer>>,
    /// The variables that describe the play, such as its name and its roles.
    pub names: Arc<VarLayer>,
    /// The roles that have been listed, imported or included.
    loaded_roles: Vec<Arc<PlaybookRole>>,
    /// The play's hosts: all of them, those that remain, and those of the current wave (`serial`
    /// batch).
    hosts: [Vec<String>; 3],
    /// The host lists as variables.
    pub(super) host_lists: Arc<VarLayer>,
}

impl PlayVars {
    /// Creates the variables of a play that has not started yet.
    pub fn new(vars: VarLayer, answers: Option<Arc<VarLayer>>) -> Self {
        Self { vars: Arc::new(vars), answers, ..Self::default() }
    }

    /// Sets a variable that describes the play.
    pub fn describe(&mut self, name: &str, value: Json) {
        Arc::make_mut(&mut self.names).insert(name.to_owned(), Var::Plain(value));
    }

    /// Adds `roles` to those of the play, and exposes the variables of the public ones.
    pub(crate) fn add_roles(&mut self, roles: &[Arc<PlaybookRole>]) {
        self.loaded_roles.extend(roles.iter().cloned());
        // An include in a loop brings the same role each time. Its last copy takes precedence.
        let mut seen = BTreeSet::new();
        let newest_first = self.loaded_roles.iter().rev();
        let public: Vec<_> =
            newest_first.filter(|role| role.is_public && seen.insert(&role.key)).collect();
        let layers =
            |role: &Arc<PlaybookRole>| (Arc::clone(&role.defaults), Arc::clone(&role.vars));
        (self.defaults, self.roles) = public.into_iter().rev().map(layers).unzip();
        let own: Vec<&String> = self.loaded_roles.iter().map(|role| &role.full_name).collect();
        let dependencies = self.loaded_roles.iter().flat_map(|role| &role.dependencies);
        let dependencies: BTreeSet<&String> = dependencies.map(|role| &role.full_name).collect();
        let all: BTreeSet<&String> = own.iter().chain(&dependencies).copied().collect();
        for (name, value) in [
            ("role_names", json!(own)),
            ("ansible_play_role_names", json!(own)),
            ("ansible_dependent_role_names", json!(dependencies)),
            ("ansible_role_names", json!(all)),
        ] {
            self.describe(name, value);
        }
    }

    /// Records that the play matches `all` these hosts, and starts on the `remaining` ones.
    pub fn begin(&mut self, all: Vec<String>, remaining: Vec<String>) {
        self.hosts = [all, remaining, Vec::new()];
        self.rebuild_host_list_vars();
    }

    /// Records that a wave (`serial` batch) of hosts starts.
    pub(crate) fn begin_wave(&mut self, wave: Vec<String>) {
        let [_, _, batch] = &mut self.hosts;
        *batch = wave;
        self.rebuild_host_list_vars();
    }

    /// Returns the names of the hosts that are still in the play.
    pub(crate) fn remaining_hosts(&self) -> &[String] {
        let [_, remaining, _] = &self.hosts;
        remaining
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
        self.host_lists = Arc::new(host_lists.into_iter().map(var).collect());
    }
}

impl VarScope<'_> {
    /// Returns the variables for an evaluation on `host` that is not a playbook task.
    pub fn host(&self, host: &HostRun) -> Vars {
        self.layered(Some(host), &TaskVarLayers::default(), &VarLayer::new())
    }

    /// Returns the variables that do not depend on a host.
    pub(crate) fn without_host(&self) -> Vars {
        self.layered(None, &TaskVarLayers::default(), &VarLayer::new())
    }

    /// Returns the variables of `step` that do not depend on a host.
    pub(crate) fn step_without_host(&self, step: &TaskStep) -> Vars {
        self.layered(None, &step.layers, &VarLayer::new()).with(step.task.place.variables())
    }

    /// Returns the variables of `step` on `host`. `item_facts` holds the facts that earlier loop
    /// items set, and `item` the current item's variables.
    pub fn step(
        &self,
        host: &HostRun,
        step: &TaskStep,
        item_facts: &VarLayer,
        item: VarLayer,
    ) -> Vars {
        self.layered(Some(host), &step.layers, item_facts)
            .with(Arc::clone(step.names.get_or_init(|| Arc::new(task_location_vars(step)))))
            .with(item)
    }
}

/// Returns the variables that describe where a task is defined and where it runs.
fn task_location_vars(step: &TaskStep) -> VarLayer {
    let mut names = step.task.place.variables();
    if let Some(delegate) = &step.inherited.delegate_to {
        let name = "_ansible_delegate_to";
        let vars = format!("{{{{ {{{name}: hostvars[{name}] | default({{}})}} }}}}");
        names.insert(name.to_owned(), Var::Template(delegate.text.as_str().into()));
        names.insert("ansible_delegated_vars".to_owned(), Var::Template(vars.into()));
    }
    names
}
