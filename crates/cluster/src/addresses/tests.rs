use k3sup_rs_protocol::view::MemberView;

use super::*;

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
    AddressPlan::new(&[node], &ClusterAddresses { view, ..Default::default() })
}

fn kinds(plan: &AddressPlan) -> Vec<ObstacleKind> {
    plan.obstacles.iter().map(|obstacle| obstacle.check).collect()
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
fn a_new_default_route_moves_a_node_only_if_its_address_is_gone() {
    let moved = NodeAddresses { is_inferred: true, ..server(1, 9) };
    assert!(plan(moved.clone(), None).is_lost("s1"));
    let both = plan(NodeAddresses { on_host: vec![ip(1), ip(9)], ..moved }, None);
    assert_eq!((kinds(&both), both.changes), (vec![ObstacleKind::AmbiguousAddress], Vec::new()));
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
    assert!(majority.obstacles[0].remedy.to_string().contains("`k3sup-rs recover`"));
    assert!(
        plan(&[server(1, 9), server(2, 2)], 1).obstacles[0]
            .remedy
            .to_string()
            .starts_with("switch")
    );
    assert!(plan(&[server(1, 9)], 0).needs_reset());
}
