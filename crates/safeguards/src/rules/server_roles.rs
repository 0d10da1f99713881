//! Refuses changes of `server_role` during which no server would run the API, or none the store.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::layout::ServerComponents;
use k3sup_rs_runner::hosts::host::HostRun;

use super::{Intent, Observation, Verdict};

/// The components of a server before and after a run.
#[derive(Clone, Copy, Debug)]
struct RoleChange {
    before: ServerComponents,
    after: ServerComponents,
}

/// Names the component that none of the installed K3s servers would keep.
#[expect(clippy::unnecessary_wraps, reason = "the signature of a rule")]
pub(super) fn keep_components(_: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let change = |host: &HostRun| {
        observation.cluster().locations.get(host.name())?.k3s.as_ref()?;
        let wanted = observation.cluster().components(host.name());
        let before = match host.facts() {
            Some(facts) => {
                let installed = facts.k3s.first()?;
                let (store, api) =
                    (!installed.is_on("disable-etcd"), !installed.is_on("disable-apiserver"));
                ServerComponents { store, api }
            }
            None => wanted,
        };
        Some(RoleChange { before, after: if host.observe_only { before } else { wanted } })
    };
    let servers = observation.hosts().filter(|host| host.is_server());
    let Some(component) = lost_component(&servers.clone().filter_map(change).collect::<Vec<_>>())
    else {
        return Ok(Vec::new());
    };
    let message =
        format!("with these roles, no server that runs {component} would keep running it");
    let loses_one =
        |RoleChange { before, after }| (before.store && !after.store) || (before.api && !after.api);
    let old = servers.filter(|host| change(host).is_some_and(loses_one));
    let add =
        Remedy::manual("set the roles back, and add that host as a new server").then(Remedy::up());
    let remedy = old
        .map(|host| Remedy::run(&format!("remove {}", host.name())))
        .fold(add, Remedy::then)
        .to(&format!("move {component} to another host"));
    Ok(vec![Problem::new(message, remedy).nothing_changed()])
}

/// Returns a component that some server runs now, and that each of those servers loses.
fn lost_component(changes: &[RoleChange]) -> Option<&'static str> {
    let is_lost = |runs: fn(ServerComponents) -> bool| {
        let mut running = changes.iter().filter(|change| runs(change.before)).peekable();
        running.peek().is_some() && running.all(|change| !runs(change.after))
    };
    let api = is_lost(|components| components.api).then_some("the API");
    api.or(is_lost(|components| components.store).then_some("etcd"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_component_stays_on_a_server_that_has_it() {
        let role = |letter| ServerComponents { store: letter != 'c', api: letter != 'e' };
        // Each letter is a server: `e` runs etcd, `c` the control plane, and `a` both.
        for (before, after, expected) in [
            ("ec", "ce", Some("the API")),
            ("ea", "ee", Some("the API")),
            ("ec", "ca", Some("etcd")),
            ("ec", "aa", None),
            ("aa", "ce", None),
            ("ee", "ea", None),
        ] {
            let change = |(before, after)| RoleChange { before: role(before), after: role(after) };
            let changes: Vec<_> = before.chars().zip(after.chars()).map(change).collect();
            assert_eq!(lost_component(&changes), expected, "{before} to {after}");
        }
    }
}
