//! The bootstrap decision for clusters with separate store and API servers. Only store servers are
//! members, initialize the cluster and count toward the quorum. API servers (`storeless`) have no
//! data, so they only join and are never rebuilt.

use k3sup_rs_core::problem::Problem;

use super::decide::{decide_members, join_names, unreachable_warning};
use super::{Action, BootstrapPlan, Observation, Step};
use crate::safety::SafetyRule;

/// Decides what each server must do. `servers` lists all servers in inventory order. `trust_absent`
/// means that the user confirms that the unreachable servers have no data.
///
/// # Errors
/// Returns all safety findings at once if proceeding would be unsafe.
pub fn decide(
    servers: &[Observation],
    trust_absent: bool,
) -> Result<BootstrapPlan, Vec<Problem<SafetyRule>>> {
    if servers.iter().all(|server| !server.storeless) {
        return decide_members(servers, trust_absent);
    }
    let members: Vec<Observation> =
        servers.iter().filter(|server| !server.storeless).cloned().collect();
    if members.is_empty() {
        let message = "no server runs the store (etcd): all of them run only the API";
        let hint = "set `server_role: etcd` on 1, 3 or 5 servers, or set no roles at all";
        return Err(vec![SafetyRule::QuorumLost.violated(message).advise(hint)]);
    }
    let mut plan = decide_members(&members, trust_absent)?;
    if let Some(refusal) = check_server_order(servers, &plan) {
        return Err(vec![refusal]);
    }
    let is_live = |step: &&Step| {
        matches!(step.action, Action::None | Action::Start | Action::Migrate | Action::Init)
    };
    let via = plan.steps.iter().find(is_live).map(|step| step.server.clone());
    let api_servers = || servers.iter().filter(|server| server.storeless);
    plan.steps.extend(api_servers().map(|server| {
        let action = match &server.view {
            _ if !server.reachable => Action::Absent,
            Some(view) if view.ready => Action::None,
            _ => Action::Join,
        };
        let via = via.clone().filter(|_| action == Action::Join);
        Step { server: server.name.clone(), action, via, remove: Vec::new() }
    }));
    let unreachable: Vec<&Observation> = api_servers().filter(|server| !server.reachable).collect();
    if !unreachable.is_empty() {
        plan.warnings.push(unreachable_warning(unreachable.into_iter()));
    }
    Ok(plan)
}

/// Like [`decide`], but leaves an only server on SQLite: the migration restarts it, and cannot be undone.
///
/// # Errors
/// As for [`decide`].
pub fn decide_keeping_sqlite(
    servers: &[Observation],
) -> Result<BootstrapPlan, Vec<Problem<SafetyRule>>> {
    let mut plan = decide(servers, false)?;
    if let ([server], [step]) = (servers, plan.steps.as_mut_slice())
        && step.action == Action::Migrate
    {
        let is_ready = server.view.as_ref().is_some_and(|view| view.ready);
        step.action = if is_ready { Action::None } else { Action::Start };
    }
    Ok(plan)
}

/// Refuses API-only servers listed before the initial server. Servers start in inventory order, and
/// an API-only server can join only once a store exists.
fn check_server_order(
    servers: &[Observation],
    plan: &BootstrapPlan,
) -> Option<Problem<SafetyRule>> {
    let init_step = plan.steps.iter().find(|step| step.action == Action::Init)?;
    let before = servers.iter().take_while(|server| server.name != init_step.server);
    let misordered: Vec<&Observation> = before.filter(|server| server.storeless).collect();
    if misordered.is_empty() {
        return None;
    }
    let message = format!(
        "{} runs only the API but is listed before {}, which initializes the store",
        join_names(misordered.into_iter()),
        init_step.server
    );
    let hint = "list the servers that run the store first in the inventory";
    Some(SafetyRule::QuorumLost.violated(message).advise(hint))
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::view::ClusterView;

    use super::*;

    fn server(name: &str, storeless: bool) -> Observation {
        Observation { name: name.to_owned(), reachable: true, storeless, ..Observation::default() }
    }

    fn actions(plan: &BootstrapPlan) -> Vec<(&str, Action)> {
        plan.steps.iter().map(|step| (step.server.as_str(), step.action)).collect()
    }

    #[test]
    fn members_initialize_the_cluster_and_api_servers_join() {
        let mut servers =
            [server("e1", false), server("e2", false), server("e3", false), server("c1", true)];
        let plan = decide(&servers, false).unwrap();
        assert_eq!(
            actions(&plan),
            [
                ("e1", Action::Init),
                ("e2", Action::Join),
                ("e3", Action::Join),
                ("c1", Action::Join)
            ]
        );
        assert_eq!(plan.step("c1").unwrap().via.as_deref(), Some("e1"));
        assert!(
            plan.warnings.is_empty(),
            "three members must not trigger the even-count warning: {:?}",
            plan.warnings
        );
        servers[3].view = Some(ClusterView { ready: true, ..ClusterView::default() });
        assert_eq!(decide(&servers, false).unwrap().step("c1").unwrap().action, Action::None);
    }

    #[test]
    fn api_server_needs_a_store_server_listed_before_it() {
        let early = decide(&[server("c1", true), server("e1", false)], false).unwrap_err();
        assert!(early[0].message.contains("c1 runs only the API but is listed before e1"));
        let none = decide(&[server("c1", true)], false).unwrap_err();
        assert!(none[0].message.contains("no server runs the store"));
    }
}
