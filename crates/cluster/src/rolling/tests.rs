//! Example-based and property tests of the rolling order and its checks.

use k3sup_rs_protocol::view::NodeView;
use proptest::prelude::*;

use super::*;
use crate::safety::describe;

fn member(number: usize, voter: bool, healthy: bool, lag: u64) -> MemberView {
    MemberView {
        id: format!("{number:x}"),
        name: format!("server{number}-0123abcd"),
        voter,
        healthy,
        lag: Some(lag),
        ..MemberView::default()
    }
}

/// Returns a view with voters `server1`…, each up or down. The first one that is up is the leader.
fn view(up: &[bool]) -> ClusterView {
    let members: Vec<_> =
        up.iter().enumerate().map(|(at, up)| member(at + 1, true, *up, 0)).collect();
    let quorate = up.iter().filter(|up| **up).count() >= quorum(up.len());
    let leader = members.iter().find(|member| member.healthy && quorate);
    ClusterView {
        leader_id: leader.map(|leader| leader.id.clone()),
        ready: true,
        members,
        ..ClusterView::default()
    }
}

fn names(count: usize) -> Vec<String> {
    (1..=count).map(|number| format!("server{number}")).collect()
}

#[test]
fn down_servers_go_first_and_the_leader_last() {
    let mut servers = names(5);
    order(Some(&view(&[true, true, true, false, true])), &mut servers);
    assert_eq!(servers, ["server4", "server2", "server3", "server5", "server1"]);
    order(None, &mut servers);
    assert_eq!(servers[0], "server4", "without a view the order is kept");
}

#[test]
fn a_server_that_runs_the_api_alone_has_no_member_to_wait_for() {
    let mut three = view(&[true, true, true]);
    let node = |name: &str, roles: &[&str]| NodeView {
        name: name.to_owned(),
        roles: roles.iter().map(ToString::to_string).collect(),
        ..NodeView::default()
    };
    three.nodes = vec![node("api1", &["control-plane"]), node("lost", &["control-plane", "etcd"])];
    assert_eq!(check_caught_up(Some(&three), "api1"), Ok(()));
    assert!(check_caught_up(Some(&three), "lost").unwrap_err().contains("no member"));
    assert_eq!(check_can_stop(Some(&three), "api1"), Ok(()), "no voter is stopped");
}

#[test]
fn a_server_stops_only_when_the_others_are_enough() {
    let three = view(&[true, true, true]);
    assert_eq!(check_can_stop(Some(&three), "server1"), Ok(()));
    assert_eq!(
        check_can_stop(Some(&view(&[true, true, false])), "server1").unwrap_err(),
        "without server1, 1 of 3 voters are left and 2 are needed: server3 does not answer"
    );
    let mut behind = three.clone();
    behind.members[1].lag = Some(LAG_ENTRIES_MAX + 1);
    assert_eq!(
        check_can_stop(Some(&behind), "server1").unwrap_err(),
        "without server1, 1 of 3 voters are left and 2 are needed: server2 is 1001 entries behind"
    );
    let mut learner = three.clone();
    learner.members.push(member(4, false, true, 0));
    assert_eq!(check_can_stop(Some(&learner), "server1").unwrap_err(), "server4 does not vote yet");
    let headless = ClusterView { leader_id: None, ..three };
    assert_eq!(
        check_can_stop(Some(&headless), "server1").unwrap_err(),
        "the cluster has no leader"
    );
    assert_eq!(check_can_stop(None, "server1"), Ok(()), "an unresponsive server may always stop");
    assert_eq!(check_can_stop(Some(&view(&[true])), "server1"), Ok(()));
    assert_eq!(check_can_stop(Some(&view(&[true, true])), "server2"), Ok(()));
}

#[test]
fn a_server_is_back_when_it_votes_and_has_caught_up() {
    let mut seen = view(&[true, true, true]);
    assert_eq!(check_caught_up(Some(&seen), "server2"), Ok(()));
    assert_eq!(check_caught_up(None, "server2").unwrap_err(), "the node does not answer");
    seen.members[1].lag = Some(5_000);
    assert_eq!(
        check_caught_up(Some(&seen), "server2").unwrap_err(),
        "server2 is 5000 entries behind"
    );
    seen.members[1].voter = false;
    assert_eq!(check_caught_up(Some(&seen), "server2").unwrap_err(), "server2 does not vote yet");
    seen.members.remove(1);
    let missing = "no member of the cluster belongs to server2";
    assert_eq!(check_caught_up(Some(&seen), "server2").unwrap_err(), missing);
    seen.ready = false;
    seen.not_ready_reason = Some("it starts".to_owned());
    assert_eq!(
        check_caught_up(Some(&seen), "server2").unwrap_err(),
        "server2 is not ready: it starts"
    );
}

#[test]
fn infeasible_change_is_refused_up_front() {
    let two_of_three = view(&[true, true, false]);
    let finding = check_feasible(Some(&two_of_three), &names(2)).unwrap_err();
    assert_eq!(
        describe(&finding),
        "quorum-risk: stopping server1 would leave 1 of 3 voters, 2 are needed: server3 is down"
    );
    assert_eq!(check_feasible(Some(&two_of_three), &names(3)), Ok(()), "server3 is started first");
    let only_it = vec!["server3".to_owned()];
    assert_eq!(
        check_feasible(Some(&two_of_three), &only_it),
        Ok(()),
        "no healthy server is stopped"
    );
    let lost = check_feasible(Some(&view(&[true, false, false])), &names(3)).unwrap_err();
    assert_eq!(lost.check, SafetyRule::QuorumLost);
    assert_eq!(check_feasible(Some(&view(&[true])), &names(1)), Ok(()));
    assert_eq!(check_feasible(None, &names(3)), Ok(()));
}

#[test]
fn leadership_transfer_needs_a_healthy_target() {
    assert!(should_transfer_leadership(Some(&view(&[true, true, true])), "server1"));
    assert!(!should_transfer_leadership(Some(&view(&[true, true, true])), "server2"));
    assert!(!should_transfer_leadership(Some(&view(&[true])), "server1"));
    assert!(!should_transfer_leadership(None, "server1"));
}

/// A simulated cluster during a rolling restart.
#[derive(Clone, Debug)]
struct RollingSimulation {
    view: ClusterView,
}

impl RollingSimulation {
    fn healthy(&self) -> usize {
        self.view.members.iter().filter(|member| member.voter && member.healthy).count()
    }

    fn set(&mut self, node: &str, up: bool) {
        let own = self.view.members.iter_mut().find(|member| node_of(&member.name) == node);
        own.expect("a member").healthy = up;
        let quorate = self.healthy() >= quorum(self.view.members.len());
        let current_leader =
            self.view.leader_id.clone().filter(|id| {
                self.view.members.iter().any(|member| member.id == *id && member.healthy)
            });
        let successor = self.view.members.iter().find(|member| member.healthy);
        self.view.leader_id = current_leader
            .or_else(|| successor.map(|successor| successor.id.clone()))
            .filter(|_| quorate);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    /// Even if the run is interrupted and repeated, and servers fail in between, a permitted stop
    /// never loses an existing quorum.
    #[test]
    fn no_prefix_of_a_rolling_change_costs_quorum(
        count in prop::sample::select(vec![3_usize, 5, 7]),
        down in prop::collection::vec(any::<bool>(), 7),
        prefixes in prop::collection::vec(0_usize..30, 1..4),
        accident in prop::option::of((0_usize..30, 0_usize..7)),
    ) {
        let up: Vec<bool> = (0..count).map(|at| !down[at] || at < quorum(count)).collect();
        let mut sim = RollingSimulation { view: view(&up) };
        let mut steps = 0;
        for (run, prefix) in prefixes.iter().enumerate() {
            let last = run + 1 == prefixes.len();
            let mut left = names(count);
            if check_feasible(Some(&sim.view), &left).is_err() {
                prop_assert!(sim.view.leader_id.is_none());
                return Ok(());
            }
            let mut budget = if last { usize::MAX } else { *prefix };
            while !left.is_empty() && budget > 0 {
                order(Some(&sim.view), &mut left);
                let node = left[0].clone();
                steps += 1;
                budget -= 1;
                if let Some((at, who)) = accident && steps == at && who < count {
                    sim.set(&format!("server{}", who + 1), false);
                }
                let own = member_of(&sim.view, &node).is_some_and(|member| member.healthy);
                let had_quorum = sim.view.leader_id.is_some();
                let seen = own.then_some(&sim.view);
                // The check blocks: the failed server either recovers on its own or the run ends.
                if check_can_stop(seen, &node).is_err() {
                    return Ok(());
                }
                sim.set(&node, false);
                prop_assert!(!had_quorum || sim.healthy() >= quorum(count));
                // The executor finishes a restart even if its caller is gone.
                sim.set(&node, true);
                if sim.view.leader_id.is_some() {
                    prop_assert_eq!(check_caught_up(Some(&sim.view), &node), Ok(()));
                }
                left.remove(0);
            }
        }
        if accident.is_none() {
            prop_assert_eq!(sim.healthy(), count);
        }
    }
}
