//! Clusters that have servers for the store and servers for the API: only the first are members, found the
//! cluster and count for a quorum. The others join and are never rebuilt: they have no data.

use super::decide::{decide_members, left_out, names};
use super::{Action, BootstrapPlan, Observation, Step};
use crate::safety::{Rule, SafetyFinding};

/// Decides what each server must do. `servers` are all servers of the inventory, in its order;
/// `trust_absent` says that a person vouches for the unreachable ones having no data.
///
/// # Errors
/// It would not be safe; all findings at once.
pub fn decide(
    servers: &[Observation],
    trust_absent: bool,
) -> Result<BootstrapPlan, Vec<SafetyFinding>> {
    if servers.iter().all(|server| !server.storeless) {
        return decide_members(servers, trust_absent);
    }
    let members: Vec<Observation> =
        servers.iter().filter(|server| !server.storeless).cloned().collect();
    if members.is_empty() {
        let message = "no server keeps the store: all of them run the API alone";
        let hint = "give 1, 3 or 5 servers `server_role: etcd`, or none at all";
        return Err(vec![SafetyFinding::new(Rule::QuorumLost, message).hint(hint)]);
    }
    let mut plan = decide_members(&members, trust_absent)?;
    if let Some(refusal) = too_early(servers, &plan) {
        return Err(vec![refusal]);
    }
    let lives = |step: &&Step| {
        matches!(step.action, Action::None | Action::Start | Action::Migrate | Action::Init)
    };
    let via = plan.steps.iter().find(lives).map(|step| step.server.clone());
    let others = || servers.iter().filter(|server| server.storeless);
    plan.steps.extend(others().map(|server| {
        let action = match &server.view {
            _ if !server.reachable => Action::Absent,
            Some(view) if view.ready => Action::None,
            _ => Action::Join,
        };
        let via = via.clone().filter(|_| action == Action::Join);
        Step { server: server.name.clone(), action, via, remove: Vec::new() }
    }));
    let absent: Vec<&Observation> = others().filter(|server| !server.reachable).collect();
    if !absent.is_empty() {
        plan.warnings.push(left_out(absent.into_iter()));
    }
    Ok(plan)
}

/// Servers come up in the inventory's order, and who has no store can join only when one is there.
fn too_early(servers: &[Observation], plan: &BootstrapPlan) -> Option<SafetyFinding> {
    let founder = plan.steps.iter().find(|step| step.action == Action::Init)?;
    let before = servers.iter().take_while(|server| server.name != founder.server);
    let early: Vec<&Observation> = before.filter(|server| server.storeless).collect();
    if early.is_empty() {
        return None;
    }
    let message = format!(
        "{} runs the API alone and comes before {}, which founds the store",
        names(early.into_iter()),
        founder.server
    );
    let hint = "put the servers that keep the store first in the inventory";
    Some(SafetyFinding::new(Rule::QuorumLost, message).hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::ClusterView;

    fn server(name: &str, storeless: bool) -> Observation {
        Observation { name: name.to_owned(), reachable: true, storeless, ..Observation::default() }
    }

    fn actions(plan: &BootstrapPlan) -> Vec<(&str, Action)> {
        plan.steps.iter().map(|step| (step.server.as_str(), step.action)).collect()
    }

    #[test]
    fn members_found_the_cluster_and_the_others_join_it() {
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
        assert!(plan.warnings.is_empty(), "three members are no even number: {:?}", plan.warnings);
        servers[3].view = Some(ClusterView { ready: true, ..ClusterView::default() });
        assert_eq!(decide(&servers, false).unwrap().step("c1").unwrap().action, Action::None);
    }

    #[test]
    fn without_a_store_before_it_no_server_of_the_api_comes_up() {
        let early = decide(&[server("c1", true), server("e1", false)], false).unwrap_err();
        assert!(early[0].message.contains("c1 runs the API alone and comes before e1"));
        let none = decide(&[server("c1", true)], false).unwrap_err();
        assert!(none[0].message.contains("no server keeps the store"));
    }
}
