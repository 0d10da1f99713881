//! Predicts what the playbook of `up` does to nodes, objects and snapshots.
//!
//! It plans the playbook's own tasks, so it also holds for an override. The tasks reuse its reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{Play, Playbook};
use k3sup_rs_cluster::bootstrap::Action;
use k3sup_rs_cluster::change_plan::{ChangePlan, HOST_SETTINGS};
use k3sup_rs_cluster::snapshots::expired;
use k3sup_rs_core::yaml;
use k3sup_rs_protocol::health::Applications;
use k3sup_rs_protocol::k3s::flags;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::{
    ApiAnswer, ApiBody, ApiQuery, Change, FileContent, ObjectChange, ObjectChangeKind, Read,
    ReadResult,
};
use k3sup_rs_runner::execution::job::ItemStage;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::Var;
use serde_json::{Map, Value as Json, json};

use crate::node::settings_of;
use crate::phases::repair::gets_release;
use crate::phases::repair::previous_files::{RESTART, RESTART_MARKER};
use crate::{NodeLocation, Run};

/// The modules that change nothing, and whose results the conditions of later tasks read.
const PURE_MODULES: [&str; 3] = ["stat", "slurp", "set_fact"];

/// The predicted effects of a run.
#[derive(Default)]
pub(super) struct Forecast {
    pub(super) plan: ChangePlan,
    /// The files, keys of configuration files, labels and Secrets that are removed or replaced.
    pub(super) losses: BTreeSet<String>,
    /// The K3s servers on which a setting changes that must match on all servers.
    pub(super) shared_setting_hosts: BTreeSet<String>,
    /// The edits after which an application starts without its files.
    pub(super) lost_storage: Vec<String>,
    /// The applications, if the API has listed them.
    pub(super) applications: Option<Applications>,
    /// A hash of each object that the run changes, as it is now.
    pub(super) live_digests: BTreeMap<String, ApiBody>,
    /// The hashes of the local files that running nodes get, by their paths there.
    pub(super) uploads: BTreeMap<String, BTreeSet<String>>,
    /// The new content of [`overrides_path`], by the index of each adopted node on which it changes.
    overrides: BTreeMap<usize, Map<String, Json>>,
}

/// Returns the forecast for `playbook`. `installed` are the hosts that have a node.
pub(super) async fn forecast(
    run: &mut Run<'_>,
    playbook: &Playbook,
    installed: &BTreeSet<String>,
) -> Forecast {
    let mut forecast = Forecast::default();
    forecast.plan.lacks_kubernetes = !run.cluster.has_kubernetes();
    let registered: Vec<_> = run.hosts.iter().map(|it| Arc::clone(&it.registered_vars)).collect();
    let mut restarting = BTreeSet::new();
    // No task can plan to install a release that the host has yet to download.
    for (index, host) in run.hosts.iter().enumerate().filter(|(_, host)| gets_release(run, host)) {
        restarting.insert(index);
        forecast.plan.is_destructive |= host.is_server();
    }
    for play in playbook.plays.iter().filter(|play| !play.handlers.is_empty()) {
        forecast.add_restarts(run, play, &mut restarting).await;
    }
    forecast.compare_overrides(run).await;
    for play in &playbook.plays {
        Box::pin(forecast.add_drift(run, play)).await;
    }
    for (index, (host, registered)) in run.hosts.iter_mut().zip(registered).enumerate() {
        host.registered_vars = registered;
        let is_node = matches!(host.fleet.role, Some(Role::Server | Role::Agent));
        let is_pending = host.run_files.markers.iter().any(|it| it == RESTART_MARKER);
        let action = match host.name() {
            _ if !is_node || host.observe_only || host.is_out => continue,
            name if !installed.contains(name) => "install",
            name if run.cluster.rejoins(name) => "rejoin",
            name if !run.cluster.is_ready(name) => "start",
            _ if restarting.contains(&index) || is_pending => "restart",
            _ => continue,
        };
        forecast.plan.nodes.entry(action).or_default().push(host.name().to_owned());
    }
    let steps = run.cluster.plan.iter().flat_map(|plan| &plan.steps);
    for step in steps.filter(|it| it.action == Action::Migrate && run.limit.contains(&it.server)) {
        forecast.plan.nodes.entry("migrate").or_default().push(step.server.clone());
    }
    for change in object_changes(run, &mut forecast).await {
        forecast.add_object(run, &change);
    }
    forecast
}

impl Forecast {
    async fn add_restarts(
        &mut self,
        run: &mut Run<'_>,
        play: &Play,
        restarting: &mut BTreeSet<usize>,
    ) {
        let mut hosts = run.active_hosts(&run.hosts_of(play).unwrap_or_default());
        hosts.retain(|index| {
            run.hosts.get(*index).is_some_and(|it| run.cluster.is_ready(it.name()))
        });
        let Ok(vars) = run.play_vars(play, &hosts) else { return };
        let restarts = |step: &TaskStep| step.task.notify.iter().any(|it| it == RESTART);
        let program = PlayProgram::from_play(play);
        let mut steps: Vec<_> = program.tasks().filter(|step| run.is_tagged(step)).collect();
        steps.truncate(steps.iter().rposition(|step| restarts(step)).map_or(0, |last| last + 1));
        for step in steps {
            let imports = step.inherited.tags.iter().any(|tag| tag == "images");
            let is_needed =
                restarts(step) || imports || PURE_MODULES.contains(&step.task.module.name);
            if !is_needed || step.inherited.delegate_to.is_some() {
                continue;
            }
            for job in run.plan_jobs(step, &vars, &hosts).await {
                for item in &job.items {
                    if let ItemStage::Planned(_, planned) = &item.stage
                        && planned.is_reported_as_changed()
                    {
                        self.add_uploads(&planned.plan.changes);
                        if restarts(step) {
                            restarting.insert(job.owner);
                            self.add_changes(run, job.owner, &planned.plan.changes);
                        } else if imports {
                            self.add_import(run, job.owner, &planned.plan.changes);
                        }
                    }
                    if let Some(host) = run.hosts.get_mut(job.owner) {
                        register(host, step, &item.stage);
                    }
                }
            }
        }
    }

    /// Adds how the packages and kernel settings of the running nodes differ from the inventory.
    async fn add_drift(&mut self, run: &mut Run<'_>, play: &Play) {
        let is_compared = |host: &HostRun| {
            run.cluster.is_ready(host.name())
                && HOST_SETTINGS.iter().any(|name| host.fleet.vars.get(name).is_some())
        };
        if !run.hosts.iter().any(is_compared) {
            return;
        }
        let mut hosts = run.active_hosts(&run.hosts_of(play).unwrap_or_default());
        hosts.retain(|index| run.hosts.get(*index).is_some_and(is_compared));
        let program = PlayProgram::from_play(play);
        let applies_settings = |step: &&Arc<TaskStep>| {
            let has_tag = step.inherited.tags.iter().any(|tag| tag == "host_settings");
            has_tag
                && matches!(step.task.module.name, "package" | "k3sup_kernel")
                && run.is_tagged(step)
        };
        let steps: Vec<_> = program.tasks().filter(applies_settings).collect();
        for step in steps {
            let Ok(vars) = run.play_vars(play, &hosts) else { return };
            for job in run.plan_jobs(step, &vars, &hosts).await {
                let Some(host) = run.hosts.get_mut(job.owner) else { continue };
                for item in &job.items {
                    register(host, step, &item.stage);
                    let ItemStage::Planned(_, planned) = &item.stage else { continue };
                    for reason in &planned.plan.reasons {
                        let text = run.context.masker.mask(reason);
                        self.plan.drift.entry(text).or_default().push(host.name().to_owned());
                    }
                }
            }
        }
    }

    fn add_uploads(&mut self, changes: &[Change]) {
        for change in changes {
            if let Change::PutFile { path, content: FileContent::Local { sha256, .. }, .. } = change
            {
                self.uploads.entry(path.clone()).or_default().insert(sha256.clone());
            }
        }
    }

    fn add_import(&mut self, run: &Run<'_>, index: usize, changes: &[Change]) {
        let archive = changes.iter().find_map(|change| match change {
            Change::PutFile { path, .. } => path.rsplit('/').next(),
            _ => None,
        });
        if let Some((archive, host)) = archive.zip(run.hosts.get(index)) {
            self.plan
                .drift
                .entry(format!("import {archive}"))
                .or_default()
                .push(host.name().to_owned());
        }
    }

    fn add_changes(&mut self, run: &Run<'_>, index: usize, changes: &[Change]) {
        let host = run.hosts.get(index);
        let location = host.and_then(|host| run.cluster.locations.get(host.name()));
        let Some((host, location)) = host.zip(location) else { return };
        for change in changes {
            match change {
                Change::Remove { path } => {
                    self.losses.insert(path.clone());
                    if *path == overrides_path(location) {
                        self.overrides.insert(index, Map::new());
                    }
                }
                Change::PutFile { path, .. } if *path == location.layout.binary => {
                    self.plan.is_destructive |= location.k3s.is_some() && host.is_server();
                }
                Change::PutFile { path, content, .. } if *path == overrides_path(location) => {
                    self.overrides.extend(new_settings(content).map(|new| (index, new)));
                }
                Change::PutFile { path, content, .. } if *path == location.layout.config_file => {
                    let Some(new) = new_settings(content) else { continue };
                    if let Some(ReadResult::File(Some(old))) =
                        host.host_state.peek(&location.config_read())
                    {
                        let old = settings(old);
                        let lost = old.keys().filter(|key| !new.contains_key(*key));
                        self.losses.extend(lost.map(|key| format!("`{key}`")));
                        if !flags::differences(&[("old", &old), ("new", &new)]).is_empty() {
                            self.shared_setting_hosts.insert(host.name().to_owned());
                        }
                    }
                }
                _ => {}
            }
        }
    }

    /// Adds the adopted servers whose shared settings change.
    async fn compare_overrides(&mut self, run: &mut Run<'_>) {
        let read = |run: &Run<'_>, index: usize| {
            let host = run.hosts.get(index).filter(|it| it.is_server())?;
            let path = overrides_path(run.cluster.locations.get(host.name())?);
            self.overrides.contains_key(&index).then_some(Read::File { path, bytes_max: 1 << 20 })
        };
        let reads: Vec<_> = (0..run.hosts.len()).map(|index| read(run, index)).collect();
        run.read_all(reads.iter().cloned().map(Vec::from_iter).collect()).await;
        for (index, (host, read)) in run.hosts.iter().zip(reads).enumerate() {
            let Some((read, new)) = read.zip(self.overrides.remove(&index)) else { continue };
            let old = match host.host_state.peek(&read) {
                Some(ReadResult::File(Some(text))) => settings(text),
                _ => Map::new(),
            };
            let own = host.facts().and_then(|facts| facts.k3s.first()).map(|it| &it.settings);
            let [old, new] = [old, new].map(|overrides| {
                let own = own.into_iter().flatten();
                own.map(|(key, values)| (key.clone(), json!(values))).chain(overrides).collect()
            });
            if !flags::differences(&[("old", &old), ("new", &new)]).is_empty() {
                self.shared_setting_hosts.insert(host.name().to_owned());
            }
        }
    }

    fn add_object(&mut self, run: &Run<'_>, change: &ObjectChange) {
        let object = run.context.masker.mask(&change.object);
        let action = match change.kind {
            ObjectChangeKind::Create => "create",
            ObjectChangeKind::Update => "update",
            ObjectChangeKind::Delete => "delete",
            _ => return,
        };
        let lines = |side: &Option<String>| side.as_ref().map(|text| text.lines().count());
        let loses_content =
            object.starts_with("Secret ") || lines(&change.after) < lines(&change.before);
        if action == "delete" || (action == "update" && loses_content) {
            self.losses.insert(object.clone());
        }
        self.plan.is_destructive |= action == "delete";
        self.plan.objects.entry(action).or_default().push(object);
    }
}

/// Returns the file with those settings of an adopted K3s that differ from its own.
pub(crate) fn overrides_path(location: &NodeLocation) -> String {
    format!("{}.d/zz-k3sup-rs.yaml", location.layout.config_file)
}

/// Returns the settings in a configuration file.
pub(crate) fn settings(text: &[u8]) -> Map<String, Json> {
    match yaml::parse_bytes("", text).map(|document| document.root().to_json()) {
        Ok(Json::Object(settings)) => settings,
        _ => Map::new(),
    }
}

fn new_settings(content: &FileContent) -> Option<Map<String, Json>> {
    match content {
        FileContent::Bytes(bytes) => Some(settings(bytes)),
        FileContent::Secret(text) => Some(settings(text.0.expose().as_bytes())),
        _ => None,
    }
}

/// Sets the variables that `step` would set on `host`.
fn register(host: &mut HostRun, step: &TaskStep, stage: &ItemStage) {
    let (result, facts) = match stage {
        ItemStage::Planned(_, planned) => (&planned.plan.result, BTreeMap::new()),
        ItemStage::Ended(outcome) => (&outcome.result, outcome.facts.clone()),
        ItemStage::Ready(_) => return,
    };
    let result = step.task.register.clone().map(|name| (name, Var::Plain(result.clone().into())));
    for (name, var) in facts.into_iter().chain(result) {
        Arc::make_mut(&mut host.registered_vars).insert(name, var);
    }
}

/// Asks a server how the objects, labels and taints differ from the inventory. The same request reads
/// what the `forecast` says about applications.
async fn object_changes(run: &mut Run<'_>, forecast: &mut Forecast) -> Vec<ObjectChange> {
    let Some(workloads) = run.cluster.workloads.clone() else { return Vec::new() };
    let server = run.cluster.working_api_server().and_then(|name| {
        let api = run.cluster.locations.get(name)?.kubernetes.as_ref()?.api.clone()?;
        Some((run.hosts.iter().position(|host| host.name() == name)?, api))
    });
    let Some((index, api)) = server else { return Vec::new() };
    let mut queries = vec![ApiQuery::Applications];
    if run.hosts.iter().any(|host| host.is_server() && !host.observe_only) {
        let mut set = workloads.objects.clone();
        if let Some(helm) = &mut set.helm {
            helm.kubeconfig.clone_from(&api.kubeconfig);
        }
        queries.push(ApiQuery::ManifestSet(set));
    }
    let nodes = workloads.nodes.iter().filter(|node| run.cluster.is_registered(&node.name));
    let nodes: Vec<_> = nodes.cloned().collect();
    queries.extend((!nodes.is_empty()).then_some(ApiQuery::NodeMetadata(nodes)));
    let reads: Vec<Read> =
        queries.into_iter().map(|query| Read::Kubernetes { api: api.clone(), query }).collect();
    run.read_all([vec![Vec::new(); index], vec![reads.clone()]].concat()).await;
    let Some(host) = run.hosts.get_mut(index) else { return Vec::new() };
    let mut changes = Vec::new();
    for read in reads {
        let is_listing = matches!(read, Read::Kubernetes { query: ApiQuery::Applications, .. });
        match host.host_state.peek(&read) {
            Some(ReadResult::Kubernetes(ApiAnswer::Manifests(report))) => {
                changes.extend_from_slice(&report.changes);
                forecast.lost_storage.clone_from(&report.lost_storage);
                forecast.live_digests.clone_from(&report.live_digests);
            }
            Some(ReadResult::Kubernetes(ApiAnswer::Changes(found))) => {
                changes.extend_from_slice(found);
            }
            Some(ReadResult::Kubernetes(ApiAnswer::Applications(found))) => {
                forecast.applications = Some(found.clone());
            }
            // The task fails with this error, and so applies nothing that was not in the plan.
            None if forecast.plan.nodes.is_empty() && !is_listing => {}
            // The work on the nodes may repair the cause before the task asks again.
            _ => {
                if let (Some(Err(error)), false) = (host.host_state.answer(&read), is_listing) {
                    run.context
                        .warn(format!("cannot check which objects the run changes: {error}"));
                }
                host.invalidate_reads(&[read]);
            }
        }
    }
    changes
}

/// Returns the number of snapshots on the targeted servers that exceed the inventory's retention.
pub(super) async fn expiring_snapshots(run: &mut Run<'_>) -> usize {
    let listing = |run: &Run<'_>, host: &HostRun| {
        let location = run
            .cluster
            .locations
            .get(host.name())
            .filter(|_| host.is_server() && !host.observe_only)?;
        let default = format!("{}/server/db/snapshots", location.layout.data_dir);
        Some(Read::Directory { path: settings_of(host).etcd_snapshot_dir().unwrap_or(default) })
    };
    run.read_all(run.hosts.iter().map(|host| Vec::from_iter(listing(run, host))).collect()).await;
    let count = |host: &HostRun| {
        let ReadResult::Names(Some(names)) = host.host_state.peek(&listing(run, host)?)? else {
            return None;
        };
        let settings = settings_of(host);
        let keep = settings.etcd_snapshot_retention().or_else(|| settings.snapshot_retention())?;
        let base = settings.etcd_snapshot_name().or_else(|| settings.snapshot_name())?;
        let node = run.cluster.node_name(host.name());
        Some(expired(names.iter().map(String::as_str), &base, node, keep).len())
    };
    run.hosts.iter().filter_map(count).sum()
}
