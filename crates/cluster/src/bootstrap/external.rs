//! The bootstrap decision for K3s servers with an external datastore. No server initializes a store
//! or is a member; each server that is not running is configured and started.

use k3sup_rs_core::problem::Problem;

use super::decide::{
    check_no_dqlite, check_single_ca, join_names, member_data, unreachable_warning,
};
use super::{Action, BootstrapPlan, Observation, Step};
use crate::safety::SafetyRule;

/// Decides what each server must do when all of them use one external datastore.
///
/// # Errors
/// Fails if a server has a local store: K3s would keep using it and ignore the external one, and
/// there is no migration between the two.
pub fn decide_external(servers: &[Observation]) -> Result<BootstrapPlan, Vec<Problem<SafetyRule>>> {
    let checks =
        [check_single_ca(servers), check_no_dqlite(servers), check_no_local_store(servers)];
    let refusals: Vec<Problem<SafetyRule>> = checks.into_iter().flatten().collect();
    if !refusals.is_empty() {
        return Err(refusals);
    }
    let action = |server: &Observation| match (&server.view, server.reachable) {
        (_, false) => Action::Absent,
        (Some(view), true) if view.ready => Action::None,
        (_, true) => Action::Join,
    };
    let step = |server: &Observation| Step {
        server: server.name.clone(),
        action: action(server),
        via: None,
        remove: Vec::new(),
    };
    let steps = servers.iter().map(step).collect();
    Ok(BootstrapPlan { cluster_id: None, steps, warnings: warnings(servers) })
}

fn check_no_local_store(servers: &[Observation]) -> Option<Problem<SafetyRule>> {
    let with_data: Vec<&Observation> =
        servers.iter().filter(|server| member_data(server).is_some()).collect();
    if with_data.is_empty() {
        return None;
    }
    let message = format!(
        "{} has a local store, but `datastore_endpoint` names an external one: K3s would \
             keep using the local store, and there is no migration between them",
        join_names(with_data.into_iter())
    );
    Some(SafetyRule::TwoDatastores.violated(message).advise(
        "remove `datastore_endpoint` to keep the cluster, or reset the servers with \
             `k3sup-rs reset` to create a new one on the external datastore",
    ))
}

fn warnings(servers: &[Observation]) -> Vec<Problem<SafetyRule>> {
    let mut warnings = Vec::new();
    if servers.len() == 1 {
        let message = "a single server cannot survive any failure";
        let finding = SafetyRule::SingleServer.violated(message);
        warnings.push(finding.advise("use two or more servers with an external datastore"));
    }
    let unreachable: Vec<&Observation> =
        servers.iter().filter(|server| !server.reachable).collect();
    if !unreachable.is_empty() {
        warnings.push(unreachable_warning(unreachable.into_iter()));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::view::{ClusterView, Datastore, DiskView};

    use super::*;

    fn server(name: &str, ready: Option<bool>) -> Observation {
        let view = ready.map(|ready| ClusterView { ready, ..ClusterView::default() });
        Observation { name: name.to_owned(), reachable: true, view, ..Observation::default() }
    }

    fn disk(datastore: Datastore) -> DiskView {
        DiskView { cluster_id: "ab".into(), datastore, ..DiskView::default() }
    }

    #[test]
    fn stopped_servers_join_and_none_initializes() {
        let gone = Observation { name: "s4".to_owned(), ..Observation::default() };
        let servers =
            [server("s1", Some(true)), server("s2", Some(false)), server("s3", None), gone];
        let plan = decide_external(&servers).unwrap();
        let actions: Vec<Action> = plan.steps.iter().map(|step| step.action).collect();
        assert_eq!(actions, [Action::None, Action::Join, Action::Join, Action::Absent]);
        assert_eq!(plan.warnings.len(), 1);
        let alone = decide_external(&[server("s1", None)]).unwrap();
        assert_eq!(alone.warnings[0].check, SafetyRule::SingleServer);
    }

    #[test]
    fn local_store_is_refused_with_an_external_datastore() {
        for (datastore, rule) in [
            (Datastore::Etcd, SafetyRule::TwoDatastores),
            (Datastore::Sqlite, SafetyRule::TwoDatastores),
            (Datastore::Dqlite, SafetyRule::UnsupportedData),
        ] {
            let mut servers = [server("s1", None), server("s2", None)];
            servers[1].disk = Some(disk(datastore));
            let findings = decide_external(&servers).unwrap_err();
            assert_eq!(findings[0].check, rule, "{datastore:?}");
            assert!(findings[0].message.contains("s2"));
        }
    }
}
