use super::*;
use crate::view::{MemberView, NodeView};

fn ip(octet: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, octet])
}

/// Returns the stopped server `s<number>`, which was installed at `.<number>` and is now at `.<now>`.
fn server(number: u8, now: u8) -> NodeAddresses {
    let config = format!("node-name: s{number}\nnode-ip: {},fd00::1\n", ip(number));
    NodeAddresses {
        host: format!("s{number}"),
        node: format!("s{number}"),
        desired: Some(ip(now)),
        on_host: vec![ip(now)],
        installed: Some(InstalledNode::parse("config.yaml", &config)),
        member: Some(format!("s{number}-0000000{number}")),
        ..NodeAddresses::default()
    }
}

fn plan(node: NodeAddresses, view: Option<&ClusterView>) -> AddressPlan {
    let names = ["s1".to_owned(), "s2".to_owned()];
    AddressPlan::new(&[node], &ClusterAddresses { names: &names, view, ..Default::default() })
}

fn kinds(plan: &AddressPlan) -> Vec<ObstacleKind> {
    plan.obstacles.iter().map(|obstacle| obstacle.kind).collect()
}

fn view_of_s1(octet: u8, healthy: bool) -> ClusterView {
    let peer_urls = vec![format!("https://{}:2380", ip(octet))];
    let member =
        MemberView { name: "s1-00000001".into(), peer_urls, healthy, ..Default::default() };
    ClusterView { members: vec![member], ..ClusterView::default() }
}

#[test]
fn an_address_is_lost_unless_the_host_still_has_it() {
    assert_eq!(plan(server(1, 1), None), AddressPlan::default());
    let moved = plan(server(1, 9), None);
    assert_eq!(moved.changes[0].to_string(), "the address of s1 changes from 10.0.0.1 to 10.0.0.9");
    assert!(moved.is_lost("s1"));
    let both = NodeAddresses { on_host: vec![ip(1), ip(9)], ..server(1, 9) };
    assert!(!plan(both, Some(&view_of_s1(1, true))).changes[0].is_lost);
}

#[test]
fn the_membership_decides_over_the_configuration() {
    let only_misconfigured = NodeAddresses { on_disk: Some(ip(9)), ..server(1, 9) };
    assert_eq!(plan(only_misconfigured, None), AddressPlan::default());
    let interrupted = plan(server(1, 1), Some(&view_of_s1(7, false)));
    assert_eq!(interrupted.changes[0].from, ip(7));
    let behind_nat = NodeAddresses { ready: Some(true), ..server(1, 1) };
    assert_eq!(plan(behind_nat, Some(&view_of_s1(7, true))), AddressPlan::default());
}

#[test]
fn another_nodes_machine_is_refused() {
    let as_s1 = |machine| NodeAddresses { host: "s1".into(), node: "s1".into(), ..machine };
    assert_eq!(kinds(&plan(as_s1(server(2, 2)), None)), [ObstacleKind::OtherNode]);
    let of_other_cluster = plan(as_s1(server(8, 8)), Some(&view_of_s1(1, false)));
    assert_eq!(kinds(&of_other_cluster), [ObstacleKind::OtherNode]);
    assert_eq!(kinds(&plan(as_s1(server(8, 8)), None)), [], "a renamed host");
    let copied_file = NodeAddresses { installed: server(2, 2).installed, ..server(1, 1) };
    assert_eq!(kinds(&plan(copied_file, None)), []);
}

#[test]
fn a_running_node_is_not_given_to_an_empty_machine_or_a_clone() {
    let empty = || NodeAddresses { installed: None, member: None, ..server(1, 9) };
    for machine in [empty(), server(1, 9)] {
        let refused = plan(machine, Some(&view_of_s1(1, true)));
        assert_eq!(kinds(&refused), [ObstacleKind::RunsElsewhere]);
    }
    assert_eq!(plan(empty(), Some(&view_of_s1(1, false))), AddressPlan::default());
    let internal_ip = ip(1).to_string();
    let node = NodeView { name: "s1".into(), internal_ip, ready: true, ..NodeView::default() };
    let view = ClusterView { nodes: vec![node], ..ClusterView::default() };
    assert_eq!(kinds(&plan(empty(), Some(&view))), [ObstacleKind::RunsElsewhere]);
    let just_moved_agent = NodeAddresses { member: None, ..server(1, 9) };
    assert!(plan(just_moved_agent, Some(&view)).is_lost("s1"));
}

#[test]
fn an_address_that_the_host_lacks_is_refused() {
    let stale = NodeAddresses { desired: Some(ip(1)), ..server(1, 9) };
    let typo = NodeAddresses { desired: Some(ip(9)), ready: Some(true), ..server(1, 1) };
    let installed = InstalledNode { unmanaged_address: Some(ip(1)), ..InstalledNode::default() };
    let adopted = NodeAddresses { installed: Some(installed), ..server(1, 9) };
    for node in [stale, typo, adopted] {
        assert_eq!(kinds(&plan(node, None)), [ObstacleKind::MissingAddress]);
    }
}

#[test]
fn fixed_members_are_replaced_only_while_the_others_are_a_quorum() {
    let plan = |nodes: &[NodeAddresses], unreachable_servers| {
        let cluster =
            ClusterAddresses { has_fixed_members: true, unreachable_servers, ..Default::default() };
        AddressPlan::new(nodes, &cluster)
    };
    let minority = plan(&[server(1, 9), server(2, 2), server(3, 3)], 0);
    assert_eq!(minority.changes[0].replaced_member.as_deref(), Some("s1-00000001"));
    let majority = plan(&[server(1, 2), server(2, 1), server(3, 3)], 0);
    assert!(majority.changes.iter().all(|change| change.replaced_member.is_none()));
    assert!(majority.obstacles[0].hint.contains("`k3sup-rs recover`"));
    assert!(plan(&[server(1, 9), server(2, 2)], 1).obstacles[0].hint.starts_with("switch"));
    assert!(plan(&[server(1, 9)], 0).needs_reset());
}
