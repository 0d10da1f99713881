//! Tests every state that a run may find, and that a run converges from any state wherever it is
//! interrupted.

use proptest::prelude::*;

use super::simulation::SimulatedCluster;
use super::split::decide_keeping_sqlite;
use super::*;
use crate::safety::SafetyRule;
use crate::safety::describe;

/// Formats each step as `server: action`, in order.
fn format_plan(plan: &BootstrapPlan) -> String {
    let step = |step: &Step| {
        let via = step.via.as_ref().map_or(String::new(), |via| format!(" via {via}"));
        let remove = if step.remove.is_empty() { "" } else { " (replaces a member)" };
        format!("{}: {:?}{via}{remove}", step.server, step.action)
    };
    plan.steps.iter().map(step).collect::<Vec<_>>().join("; ")
}

fn run(simulation: &mut SimulatedCluster) -> BootstrapPlan {
    let plan = decide(&simulation.observe(), false).unwrap();
    for step in &plan.steps {
        assert!(simulation.execute(step), "{step:?} in {simulation:?}");
    }
    plan
}

/// Returns a cluster of three running servers.
fn cluster() -> SimulatedCluster {
    let mut simulation = SimulatedCluster::new(3);
    run(&mut simulation);
    simulation
}

#[test]
fn first_server_initializes_an_empty_cluster() {
    let plan = decide(&SimulatedCluster::new(3).observe(), false).unwrap();
    assert_eq!(
        format_plan(&plan),
        "server1: Init; server2: Join via server1; server3: Join via server1"
    );
    assert_eq!(plan.cluster_id, None);
}

#[test]
fn running_cluster_needs_no_steps() {
    let plan = decide(&cluster().observe(), false).unwrap();
    assert!(plan.is_settled() && plan.warnings.is_empty(), "{plan:?}");
}

#[test]
fn the_first_server_without_its_disk_joins_the_others() {
    let mut simulation = cluster();
    *simulation.server("server1") =
        super::simulation::SimulatedServer { reachable: true, ..Default::default() };
    assert_eq!(
        format_plan(&run(&mut simulation)),
        "server2: None; server3: None; server1: Join via server2 (replaces a member)"
    );
    assert_eq!((simulation.init_count, simulation.members.len()), (1, 1));
    assert_eq!(simulation.members.values().next().unwrap().len(), 3);
}

#[test]
fn a_removed_member_that_still_runs_joins_again() {
    let mut servers = cluster().observe();
    servers[2].disk.as_mut().unwrap().removed = true;
    servers[2].view.as_mut().unwrap().ready = false;
    assert_eq!(decide(&servers, false).unwrap().step("server3").unwrap().action, Action::Rejoin);
}

#[test]
fn stopped_servers_with_data_start_first() {
    let mut simulation = cluster();
    for name in ["server1", "server2", "server3"] {
        simulation.server(name).running = false;
    }
    simulation.server("server2").disk = None;
    assert_eq!(
        format_plan(&run(&mut simulation)),
        "server1: Start; server3: Start; server2: Join via server1"
    );
}

#[test]
fn interrupted_run_resumes() {
    let mut simulation = SimulatedCluster::new(3);
    let plan = decide(&simulation.observe(), false).unwrap();
    assert!(simulation.execute(&plan.steps[0]));
    assert_eq!(
        format_plan(&decide(&simulation.observe(), false).unwrap()),
        "server1: None; server2: Join via server1; server3: Join via server1"
    );
}

#[test]
fn an_unreachable_server_may_hold_the_cluster() {
    let mut simulation = SimulatedCluster::new(3);
    simulation.server("server2").reachable = false;
    let findings = decide(&simulation.observe(), false).unwrap_err();
    assert_eq!(findings[0].check, SafetyRule::MayHaveData);
    assert!(findings[0].message.contains("server2"));
    let plan = decide(&simulation.observe(), true).unwrap();
    assert_eq!(format_plan(&plan), "server1: Init; server2: Absent; server3: Join via server1");
}

#[test]
fn an_unreachable_member_is_left_as_it_is() {
    let mut simulation = cluster();
    simulation.server("server3").reachable = false;
    simulation.server("server3").running = false;
    let plan = decide(&simulation.observe(), false).unwrap();
    assert_eq!(format_plan(&plan), "server1: None; server2: None; server3: Absent");
    assert_eq!(plan.warnings[0].check, SafetyRule::LeftOut);
}

#[test]
fn two_clusters_are_never_merged() {
    let mut simulation = cluster();
    simulation.server("server3").disk = Some(("ff".into(), "fe".into()));
    simulation.server("server3").running = false;
    let findings = decide(&simulation.observe(), false).unwrap_err();
    assert_eq!(findings[0].check, SafetyRule::TwoClusters);
    assert_eq!(
        findings[0].message,
        "servers hold data of different clusters: server1, server2 of cluster 1, server3 of cluster ff"
    );
}

#[test]
fn a_removed_member_sets_its_data_aside() {
    let mut simulation = cluster();
    let member = simulation.server("server3").disk.clone().unwrap().1;
    simulation.server("server3").running = false;
    simulation.members.values_mut().for_each(|members| members.retain(|id, _| *id != member));
    assert_eq!(
        format_plan(&decide(&simulation.observe(), false).unwrap()),
        "server1: None; server2: None; server3: Rejoin via server1"
    );
}

#[test]
fn member_removed_from_an_unknown_cluster_is_refused() {
    let mut servers = SimulatedCluster::new(3).observe();
    servers[0].disk =
        Some(DiskView { cluster_id: "ab".into(), removed: true, ..DiskView::default() });
    let findings = decide(&servers, false).unwrap_err();
    assert_eq!(
        describe(&findings[0]),
        "may-have-data: server1 was removed from cluster ab, to which no server in the \
             inventory belongs"
    );
    assert_eq!(
        decide(&servers, true).unwrap_err(),
        findings,
        "`trust_absent` must not override this refusal"
    );
}

#[test]
fn unrecoverable_quorum_is_refused_with_voter_counts() {
    let mut simulation = cluster();
    for name in ["server2", "server3"] {
        *simulation.server(name) =
            super::simulation::SimulatedServer { reachable: true, ..Default::default() };
    }
    let findings = decide(&simulation.observe(), false).unwrap_err();
    assert_eq!(findings[0].check, SafetyRule::QuorumLost);
    assert!(findings[0].message.contains("3 voters and needs 2 of them; only 1"));
}

#[test]
fn different_cas_are_refused() {
    let mut servers = cluster().observe();
    servers[0].view.as_mut().unwrap().ca_hash = "a".into();
    servers[1].view.as_mut().unwrap().ca_hash = "b".into();
    assert_eq!(decide(&servers, false).unwrap_err()[0].check, SafetyRule::DifferentCa);
}

#[test]
fn an_even_number_of_servers_and_unknown_members_are_warned_about() {
    let plan = decide(&SimulatedCluster::new(2).observe(), false).unwrap();
    assert_eq!(plan.warnings[0].check, SafetyRule::EvenServers);
    let mut simulation = cluster();
    simulation.servers.remove("server3");
    simulation.servers.remove("server2");
    let rules: Vec<SafetyRule> = decide(&simulation.observe(), false)
        .unwrap_err()
        .iter()
        .map(|finding| finding.check)
        .collect();
    assert_eq!(rules, [SafetyRule::QuorumLost]);
}

proptest! {
    /// From any failure state that leaves a quorum of disks, a run that is interrupted after any
    /// number of steps and then repeated ends with all servers in one cluster.
    #[test]
    fn converges_after_any_failure_or_interruption(
        count in 1_usize..6,
        founded in any::<bool>(),
        stopped in proptest::collection::vec(any::<bool>(), 5),
        wiped in proptest::collection::vec(any::<bool>(), 5),
        cuts in proptest::collection::vec((0_usize..6, any::<bool>()), 0..4),
    ) {
        let mut simulation = SimulatedCluster::new(count);
        if founded {
            run(&mut simulation);
            // Lose at most as many disks as the cluster tolerates.
            let mut may_lose = (count - 1) / 2;
            for (n, name) in (1..=count).map(|n| format!("server{n}")).enumerate() {
                simulation.server(&name).running &= !stopped[n];
                if wiped[n] && may_lose > 0 {
                    may_lose -= 1;
                    simulation.server(&name).disk = None;
                    simulation.server(&name).running = false;
                }
            }
        }
        for (cut, in_the_middle) in cuts {
            let plan = decide(&simulation.observe(), false).unwrap();
            for step in plan.steps.iter().take(cut) {
                prop_assert!(simulation.execute(step));
            }
            if let Some(step) = plan.steps.get(cut).filter(|_| in_the_middle) {
                simulation.start_and_interrupt(step);
            }
        }
        run(&mut simulation);
        prop_assert!(decide(&simulation.observe(), false).unwrap().is_settled());
        prop_assert_eq!(simulation.init_count, 1);
        prop_assert_eq!(simulation.members.len(), 1);
        prop_assert_eq!(simulation.members.values().next().unwrap().len(), count);
    }
}

#[test]
fn a_single_servers_sqlite_becomes_the_store_before_others_join() {
    let mut servers = SimulatedCluster::new(3).observe();
    let disk =
        |datastore| Some(DiskView { cluster_id: "ab".into(), datastore, ..DiskView::default() });
    servers[1].disk = disk(k3sup_rs_protocol::view::Datastore::Sqlite);
    assert_eq!(
        format_plan(&decide(&servers, false).unwrap()),
        "server2: Migrate; server1: Join via server2; server3: Join via server2"
    );
    let kept = |servers: &[Observation]| format_plan(&decide_keeping_sqlite(servers).unwrap());
    assert!(kept(&servers).starts_with("server2: Migrate"));
    assert_eq!(kept(&servers[1..2]), "server2: Start");
    servers[1].disk = disk(k3sup_rs_protocol::view::Datastore::Dqlite);
    let findings = decide(&servers, false).unwrap_err();
    assert_eq!(findings[0].check, SafetyRule::UnsupportedData);
    assert!(findings[0].message.starts_with("server2 has data in Dqlite"), "{findings:?}");
}

#[test]
fn a_node_may_have_another_name_than_its_host() {
    let mut servers = cluster().observe();
    servers[0].name = "10.0.0.1".to_owned();
    servers[0].node = Some("server1".to_owned());
    (servers[0].disk, servers[0].view) = (None, None);
    let plan = decide(&servers, false).unwrap();
    assert_eq!(plan.step("10.0.0.1").unwrap().remove.len(), 1, "its old member is found");
}

#[test]
fn split_brain_on_the_initial_server_is_reported() {
    let mut seen = cluster().observe();
    for server in &mut seen {
        let is_founder = server.name == "server1";
        let view = server.view.as_mut().unwrap();
        view.members.retain(|member| member.name.starts_with("server1") == is_founder);
    }
    let findings = decide(&seen, false).unwrap_err();
    assert_eq!(findings[0].check, SafetyRule::TwoClusters);
    assert_eq!(findings[0].message, "server1 runs a store separate from that of server2, server3");
}
