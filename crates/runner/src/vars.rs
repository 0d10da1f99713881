//! The variables of a task on a host, in Ansible's order of who wins.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value as Json, json};

use super::host::HostRun;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{Layer, layer};
use k3sup_rs_ansible::template::{HostVars, OtherHosts, Var, Vars};

/// What all hosts of a moment share.
pub(super) struct Scope<'a> {
    pub(super) hosts: Arc<HostVars>,
    pub(super) others: Arc<dyn OtherHosts>,
    pub(super) play: &'a PlayVars,
    pub(super) run: Arc<Layer>,
    pub(super) extra: Arc<Layer>,
}

/// Names and values of a play, for its tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct PlayVars {
    /// Defaults of its roles: below all others.
    pub(super) defaults: Vec<Arc<Layer>>,
    /// Its own and those of its files.
    pub(super) vars: Vec<Arc<Layer>>,
    /// Those of files that are other ones for each host.
    pub(super) files: BTreeMap<String, Arc<Layer>>,
    /// Those of its roles.
    pub(super) roles: Vec<Arc<Layer>>,
    /// What the play is called, and which roles it has.
    pub(super) names: Arc<Layer>,
    /// Its hosts: all, those that are left, and those of the wave.
    hosts: [Vec<String>; 3],
    /// The same as variables.
    hosts_named: Arc<Layer>,
}

impl PlayVars {
    /// Of a play that did not begin yet.
    pub(super) fn new(names: Layer, defaults: Vec<Arc<Layer>>, vars: Vec<Arc<Layer>>) -> Self {
        Self { names: Arc::new(names), defaults, vars, ..Self::default() }
    }

    /// The play begins on `hosts`.
    pub(super) fn begin(&mut self, hosts: Vec<String>) {
        self.hosts = [hosts.clone(), hosts, Vec::new()];
        self.name_hosts();
    }

    /// A wave of hosts has its turn.
    pub(super) fn begin_wave(&mut self, wave: Vec<String>) {
        let [_, _, batch] = &mut self.hosts;
        *batch = wave;
        self.name_hosts();
    }

    /// Leaves out the hosts that the play has lost.
    pub(super) fn keep(&mut self, is_left: impl Fn(&str) -> bool) {
        let [_, left, batch] = &mut self.hosts;
        batch.retain(|name| is_left(name));
        let before = left.len();
        left.retain(|name| is_left(name));
        if left.len() != before {
            self.name_hosts();
        }
    }

    fn name_hosts(&mut self) {
        let [all, left, batch] = &self.hosts;
        let named = [
            ("ansible_play_hosts_all", all),
            ("ansible_play_hosts", left),
            ("play_hosts", batch),
            ("ansible_play_batch", batch),
        ];
        let var = |(name, hosts): (&str, &Vec<String>)| (name.to_owned(), Var::Plain(json!(hosts)));
        self.hosts_named = Arc::new(named.into_iter().map(var).collect());
    }
}

impl Scope<'_> {
    /// Variables of something on `host` that is no task of a playbook.
    pub(super) fn task(
        &self,
        host: &HostRun,
        task: &Map<String, Json>,
        item: BTreeMap<String, Var>,
    ) -> Vars {
        self.begin(host, &[])
            .with(layer(task))
            .with(Arc::clone(&host.known))
            .with(item)
            .with(Arc::clone(&self.extra))
            .with(Arc::clone(&self.run))
    }

    /// Variables of `step` on `host`; `made` is what its earlier items set, `item` belongs to this one.
    pub(super) fn step(&self, host: &HostRun, step: &TaskStep, made: &Layer, item: Layer) -> Vars {
        let layers = &step.layers;
        let mut vars = self.begin(host, &layers.defaults);
        for layer in layers.roles.iter().chain(&layers.own) {
            vars.push(Arc::clone(layer));
        }
        vars.push(Arc::clone(&host.known));
        vars.push(made.clone());
        for layer in &layers.params {
            vars.push(Arc::clone(layer));
        }
        vars.with(Arc::clone(&self.extra))
            .with(Arc::clone(&self.run))
            .with(Arc::clone(step.names.get_or_init(|| Arc::new(names_of(step)))))
            .with(item)
    }

    /// What a host has in this play, above `defaults`.
    fn begin(&self, host: &HostRun, defaults: &[Arc<Layer>]) -> Vars {
        let play = &self.play;
        let mut vars = Vars::for_host(host.name());
        for layer in play.defaults.iter().chain(defaults) {
            vars.push(Arc::clone(layer));
        }
        if let Some(own) = self.hosts.get(host.name()) {
            vars = vars.with_outside(own.outside().cloned());
            vars.push_all(own);
        }
        let files = play.files.get(host.name());
        let of_play = play.vars.iter().chain(files).chain(&play.roles);
        for layer in [&play.names, &play.hosts_named].into_iter().chain(of_play) {
            vars.push(Arc::clone(layer));
        }
        vars.with_hosts(Arc::clone(&self.hosts)).with_others(Some(Arc::clone(&self.others)))
    }
}

/// What a task knows of where it is written.
fn names_of(step: &TaskStep) -> Layer {
    let place = &step.task.place;
    let mut names = Layer::new();
    let mut set = |name: &str, value: Json| names.insert(name.to_owned(), Var::Plain(value));
    let search = place.searched();
    if !search.is_empty() {
        let absolute = |path: &String| std::path::absolute(path).unwrap_or_else(|_| path.into());
        set("ansible_search_path", search.iter().map(absolute).map(|path| json!(path)).collect());
    }
    let roles = place.roles();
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
