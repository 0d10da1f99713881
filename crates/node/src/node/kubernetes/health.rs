//! The health of a group of components.

use tokio::sync::watch;

const STARTING: &str = "it is starting";

/// The state of each component, in the order in which they depend on each other.
#[derive(Default)]
pub(super) struct Health(watch::Sender<State>);

#[derive(Default)]
struct State {
    /// The generation of the credentials that the components were started with.
    generation: u64,
    /// The reason that the group could not be started last time.
    failure: Option<String>,
    components: Vec<(&'static str, Result<(), String>)>,
}

impl Health {
    /// Records that the group is being prepared.
    pub(super) fn begin(&self, generation: u64) {
        self.0.send_modify(|state| (state.generation, state.components) = (generation, Vec::new()));
    }

    /// Records that the group is prepared, and consists of `names`.
    pub(super) fn expect(&self, names: impl IntoIterator<Item = &'static str>) {
        let components = names.into_iter().map(|name| (name, Err(STARTING.to_owned()))).collect();
        self.0.send_modify(|state| (state.failure, state.components) = (None, components));
    }

    /// Records that the group cannot run.
    pub(super) fn fail(&self, reason: String) {
        if self.0.borrow().failure.as_ref() != Some(&reason) {
            tracing::warn!("cannot run Kubernetes: {reason}");
        }
        self.0.send_modify(|state| (state.failure, state.components) = (Some(reason), Vec::new()));
    }

    pub(super) fn set(&self, name: &str, health: Result<(), String>) {
        self.0.send_if_modified(|state| {
            let entry =
                state.components.iter_mut().find(|(other, old)| *other == name && *old != health);
            entry.map(|(_, old)| *old = health).is_some()
        });
    }

    /// Waits until the component `name` is healthy, or until it is not.
    pub(super) async fn wait_until(&self, name: &str, is_healthy: bool) {
        let has_state = |state: &State| {
            state
                .components
                .iter()
                .any(|(other, health)| *other == name && health.is_ok() == is_healthy)
        };
        // This fails only if the sender is dropped, which `self` prevents.
        let _ = self.0.subscribe().wait_for(has_state).await;
    }

    pub(super) fn is_healthy(&self, name: &str) -> bool {
        self.0.borrow().components.iter().any(|(other, health)| *other == name && health.is_ok())
    }

    /// Returns the first problem. Components with credentials older than `generation` are about to
    /// restart, and so do not count as healthy.
    pub(super) fn problem(&self, generation: u64) -> Option<String> {
        let state = self.0.borrow();
        if state.components.is_empty() || state.generation != generation {
            return Some(
                state.failure.clone().unwrap_or_else(|| "Kubernetes is starting".to_owned()),
            );
        }
        let describe = |(name, health): &(&str, Result<(), String>)| {
            Some(format!("{name} is not healthy: {}", health.as_ref().err()?))
        };
        state.components.iter().find_map(describe)
    }
}
