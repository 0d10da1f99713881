//! The health of a group of components.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use k3sup_rs_protocol::view::{ComponentView, KubernetesView};
use tokio::sync::watch;

use super::images::{ArchiveVersion, list_archives};

const STARTING: &str = "it is starting";

/// The name under which a group that cannot be prepared is reported.
const GROUP: &str = "Kubernetes";

/// The state of each component, in the order in which they depend on each other.
#[derive(Default)]
pub(super) struct Health(watch::Sender<State>);

#[derive(Default)]
struct State {
    /// The generation of the credentials that the components were started with.
    generation: u64,
    /// The reason that the group could not be started last time.
    failure: Option<String>,
    /// The number of attempts to start the group that failed because of this host.
    local_failures: u32,
    components: Vec<ComponentView>,
    /// The conditions that hold, such as a quorum. Components need them as they need each other.
    conditions: BTreeSet<&'static str>,
    /// The components to restart, and why.
    restarts: BTreeMap<&'static str, &'static str>,
    /// The warnings of each source.
    warnings: BTreeMap<&'static str, Vec<String>>,
    /// The directory of the image archives, and those that have had their turn.
    imported: Option<(PathBuf, BTreeSet<ArchiveVersion>)>,
}

impl State {
    /// Reads the directory anew, so that whoever has just copied an archive can wait for its import.
    fn pending_import(&self) -> Option<String> {
        let (directory, imported) = self.imported.as_ref()?;
        let archives = list_archives(directory);
        Some(format!("importing {}", archives.difference(imported).next()?.0.display()))
    }

    fn is_healthy(&self, name: &str) -> bool {
        self.conditions.contains(name)
            || self.components.iter().any(|it| it.name == name && it.problem.is_none())
    }
}

fn unhealthy(name: &str, problem: &str) -> ComponentView {
    let mut component = ComponentView::default();
    (component.name, component.problem) = (name.to_owned(), Some(problem.to_owned()));
    component
}

impl Health {
    /// Records that the group is being prepared.
    pub(super) fn begin(&self, generation: u64) {
        self.0.send_modify(|state| (state.generation, state.components) = (generation, Vec::new()));
    }

    /// Records that the group is prepared, and consists of `names`.
    pub(super) fn expect(&self, names: impl IntoIterator<Item = &'static str>) {
        let components = names.into_iter().map(|name| unhealthy(name, STARTING)).collect();
        self.0.send_modify(|state| {
            *state = State { generation: state.generation, components, ..State::default() };
        });
    }

    /// Records that the group cannot run.
    pub(super) fn fail(&self, reason: String) {
        if self.0.borrow().failure.as_ref() != Some(&reason) {
            tracing::warn!("cannot run Kubernetes: {reason}");
        }
        self.0.send_modify(|state| (state.failure, state.components) = (Some(reason), Vec::new()));
    }

    /// Counts a failure of the group that waiting for other nodes cannot end.
    pub(super) fn count_local_failure(&self) {
        self.0.send_modify(|state| state.local_failures = state.local_failures.saturating_add(1));
    }

    fn update(&self, name: &str, change: impl FnOnce(&mut ComponentView)) {
        self.0.send_if_modified(|state| {
            state.components.iter_mut().find(|it| it.name == name).map(change).is_some()
        });
    }

    pub(super) fn set(&self, name: &str, health: Result<(), String>) {
        self.update(name, |component| component.problem = health.err());
    }

    pub(super) fn count_crash(&self, name: &str, error: &str) {
        self.update(name, |it| {
            (it.crashes, it.last_error) = (it.crashes.saturating_add(1), Some(error.to_owned()));
        });
    }

    /// Returns the last error of the component `name`, if it has crashed several times in a row.
    pub(super) fn repeated_crash(&self, name: &str) -> Option<String> {
        let state = self.0.borrow();
        let component = state.components.iter().find(|it| it.name == name)?;
        component.last_error.clone().filter(|_| component.crashes > 1)
    }

    pub(super) fn forget_crashes(&self, name: &str) {
        self.update(name, |it| (it.crashes, it.last_error) = (0, None));
    }

    pub(super) fn set_condition(&self, name: &'static str, holds: bool) {
        self.0.send_if_modified(|state| {
            if holds { state.conditions.insert(name) } else { state.conditions.remove(name) }
        });
    }

    /// Replaces the warnings of `source`, and logs the new ones under that name.
    pub(super) fn set_warnings(&self, source: &'static str, warnings: Vec<String>) {
        let known = self.0.borrow().warnings.get(source).cloned().unwrap_or_default();
        for warning in warnings.iter().filter(|warning| !known.contains(warning)) {
            tracing::warn!("{source}: {warning}");
        }
        self.0.send_modify(|state| drop(state.warnings.insert(source, warnings)));
    }

    pub(super) fn set_imported(&self, directory: &Path, archives: BTreeSet<ArchiveVersion>) {
        self.0.send_modify(|state| state.imported = Some((directory.to_owned(), archives)));
    }

    /// Has the component `name` restarted after its next health check.
    pub(super) fn request_restart(&self, name: &'static str, reason: &'static str) {
        self.0.send_modify(|state| state.restarts.extend([(name, reason)]));
    }

    pub(super) fn take_restart_request(&self, name: &str) -> Option<&'static str> {
        let mut reason = None;
        self.0.send_modify(|state| reason = state.restarts.remove(name));
        reason
    }

    /// Waits until the component or condition `name` is healthy, or until it is not.
    pub(super) async fn wait_until(&self, name: &str, is_healthy: bool) {
        // This fails only if the sender is dropped, which `self` prevents.
        let _ = self.0.subscribe().wait_for(|state| state.is_healthy(name) == is_healthy).await;
    }

    pub(super) fn is_healthy(&self, name: &str) -> bool {
        self.0.borrow().is_healthy(name)
    }

    /// Adds the group to `view`. Components with credentials older than `generation` are about to
    /// restart, and so do not count as healthy.
    pub(super) fn report(&self, generation: u64, view: &mut KubernetesView) {
        let state = self.0.borrow();
        view.warnings.extend(state.warnings.values().flatten().cloned());
        if state.components.is_empty() || state.generation != generation {
            let problem = state.failure.as_deref().unwrap_or("Kubernetes is starting");
            let mut group = unhealthy(GROUP, problem);
            (group.crashes, group.last_error) = (state.local_failures, state.failure.clone());
            view.components.push(group);
            view.problem.get_or_insert_with(|| problem.to_owned());
            return;
        }
        view.components.extend_from_slice(&state.components);
        let describe = |component: &ComponentView| {
            Some(format!("{} is not healthy: {}", component.name, component.problem.as_ref()?))
        };
        let problem =
            || state.components.iter().find_map(describe).or_else(|| state.pending_import());
        view.problem = view.problem.take().or_else(problem);
    }
}
