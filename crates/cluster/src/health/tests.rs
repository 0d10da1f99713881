use std::net::{IpAddr, SocketAddr};

use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::HealthProbeResult::{Failed, NoRoute, Passed, WrongAnswer};
use k3sup_rs_protocol::health::{
    ClusterObjects, DnsPod, DnsState, HealthProbe, HealthProbeResult, HostPort, ObjectFault,
};

use super::*;

const API: ([u8; 4], u16) = ([10, 43, 0, 1], 443);
const DNS: ([u8; 4], u16) = ([10, 43, 0, 10], 53);

fn pod_on(host: usize) -> IpAddr {
    [10, 42, u8::try_from(host).unwrap(), 2].into()
}

/// Returns a healthy cluster of s1, s2 and a1, with a DNS pod on each server.
fn cluster() -> HealthFacts {
    let mut facts = HealthFacts::default();
    facts.settings.applies_dns = true;
    let mut objects = ClusterObjects { api_service: Some(API.into()), ..Default::default() };
    let mut dns = DnsState {
        service: Some(DNS.into()),
        replicas: Some(2),
        newest_service: Some(("web.shop".to_owned(), [10, 43, 0, 80].into())),
        ..Default::default()
    };
    for (index, name) in ["s1", "s2", "a1"].map(str::to_owned).into_iter().enumerate() {
        let is_server = index < 2;
        let view = ClusterView { ready: true, leader_id: Some("1".into()), ..Default::default() };
        facts.hosts.push(HostHealthFacts {
            name: name.clone(),
            node_name: name.clone(),
            is_server,
            has_kubelet: true,
            contact: Some(Ok(())),
            view: Some(view),
            api_server: is_server.then_some(Ok(())),
            ..Default::default()
        });
        dns.pods.extend(is_server.then(|| DnsPod {
            name: format!("dns-{name}"),
            node: name.clone(),
            address: Some((pod_on(index), 53).into()),
            problem: None,
        }));
        objects.pod_addresses.insert(name.clone(), vec![pod_on(index)]);
        objects.nodes.push(NodeState { name, ..Default::default() });
    }
    facts.objects = Some(ClusterObjects { dns: Some(dns), ..objects });
    facts
}

fn objects(facts: &mut HealthFacts) -> &mut ClusterObjects {
    facts.objects.as_mut().unwrap()
}

fn dns(facts: &mut HealthFacts) -> &mut DnsState {
    objects(facts).dns.as_mut().unwrap()
}

/// Runs the planned probes. Those that `fails` selects have `result`.
fn probed(
    mut facts: HealthFacts,
    result: &HealthProbeResult,
    fails: fn(&str, &HealthProbe) -> bool,
) -> HealthFacts {
    for index in 0..facts.hosts.len() {
        for probe in facts.probes(&facts.hosts[index]) {
            let host = &mut facts.hosts[index];
            let result = if fails(&host.name, &probe) { result.clone() } else { Passed };
            host.probes.insert(probe, result);
        }
    }
    facts
}

fn timing_out(facts: HealthFacts, fails: fn(&str, &HealthProbe) -> bool) -> HealthFacts {
    probed(facts, &Failed("no response".to_owned()), fails)
}

fn problems(facts: &HealthFacts) -> Vec<String> {
    let findings = assess(facts).problems().into_iter();
    findings
        .filter(|it| it.severity != Severity::Good)
        .map(|it| {
            format!(
                "{} {} -> {:?}",
                it.severity.word(),
                it.line(),
                Some(it.remedy.to_string()).filter(|text| !text.is_empty())
            )
        })
        .collect()
}

#[track_caller]
fn assert_one_problem(facts: &HealthFacts, start: &str, advice: &str) {
    let found = problems(facts);
    assert!(
        found.len() == 1 && found[0].starts_with(start) && found[0].contains(advice),
        "{found:#?}"
    );
}

fn uses_service(probe: &HealthProbe) -> bool {
    *probe == HealthProbe::Connect(API.into()) || asks(probe, DNS.into())
}

fn asks(probe: &HealthProbe, address: SocketAddr) -> bool {
    matches!(probe, HealthProbe::Resolve { server, .. } if *server == address)
}

#[test]
fn a_dead_host_port_is_reported_with_its_pod() {
    let mut facts = cluster();
    let (address, target) = (([10, 0, 0, 2], 80).into(), (pod_on(1), 8080).into());
    let port = HostPort::new("shop/ingress".to_owned(), "s2".to_owned(), address, target);
    objects(&mut facts).host_ports.push(port);
    assert_eq!(problems(&timing_out(facts.clone(), |_, _| false)), [""; 0]);
    let facts = timing_out(facts, |_, probe| matches!(probe, HealthProbe::Forward(..)));
    assert_one_problem(&facts, "bad s2: the host port 10.0.0.2:80", "-n shop delete pod ingress");
}

#[test]
fn a_service_whose_ports_are_all_closed_is_reported_unless_a_policy_may_intend_that() {
    let mut facts = HealthFacts { tests_services: true, ..cluster() };
    let ports = [80, 81].map(|port| (SocketAddr::from(([10, 43, 0, 80], port)), String::new()));
    objects(&mut facts).workloads = Some(vec![WorkloadState {
        name: "Service shop/web".to_owned(),
        desired: 1,
        ready_on: vec!["a1".to_owned()],
        ports: ports.into(),
        ..WorkloadState::default()
    }]);
    let one = |_: &str, probe: &_| matches!(probe, HealthProbe::Connect(it) if it.port() == 80);
    let both = |_: &str, probe: &_| matches!(probe, HealthProbe::Connect(it) if it.port() < 82);
    assert_eq!(problems(&timing_out(facts.clone(), one)), [""; 0]);
    let start = "warning Service shop/web has a ready pod, but accepts no connection";
    assert_one_problem(&timing_out(facts.clone(), both), start, "`targetPort`");
    let mut cut_off = facts.clone();
    cut_off.hosts.iter_mut().find(|it| it.name == "a1").unwrap().contact = Some(Err(String::new()));
    assert!(problems(&timing_out(cut_off, both)).iter().all(|it| !it.starts_with(start)));
    enforce_policies(&mut facts);
    objects(&mut facts).network_policies.push("shop/isolated".to_owned());
    assert_eq!(problems(&timing_out(facts, both)), [""; 0]);
}

#[test]
fn outdated_endpoints_are_a_fault_of_their_own_only_while_the_controllers_run() {
    let mut facts = timing_out(cluster(), |_, _| false);
    objects(&mut facts).faults.push(ObjectFault::Endpoints("shop/web".to_owned()));
    assert_one_problem(&facts, "bad the endpoints of these Services", "endpointslice controller");
    objects(&mut facts).idle_controllers.push("kube-controller-manager".to_owned());
    assert!(assess(&facts).faults().all(|it| it.check == Aspect::Controllers));
}

#[test]
fn a_silent_kubelet_counts_against_a_restarted_api_server_but_not_against_another_agent() {
    let mut facts = timing_out(cluster(), |_, _| false);
    let before = assess(&facts);
    objects(&mut facts).silent_nodes.extend(["a1", "s2"].map(str::to_owned));
    let after = assess(&facts);
    let blamed = |restarted| {
        let faults = crate::rolling::gates::regressions(&before, &after, &[restarted]);
        faults.iter().filter_map(|it| it.host()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!([blamed("s1"), blamed("a1")], ["s2 a1", "a1"]);
}

#[test]
fn stale_addresses_are_a_fault_of_flannel_but_not_of_the_restart_that_registered_the_node() {
    let mut facts = timing_out(cluster(), |_, _| false);
    let before = assess(&facts);
    objects(&mut facts)
        .stale_pods
        .insert("a1".to_owned(), vec![k3sup_rs_protocol::health::StalePod::default()]);
    assert_one_problem(&facts, "bad a1: its Node was registered again", "replaces those pods");
    assert!(crate::rolling::gates::regressions(&before, &assess(&facts), &["a1"]).is_empty());
    facts.settings.has_custom_network = true;
    assert_eq!(problems(&facts), [""; 0]);
}

#[test]
fn an_api_that_listens_elsewhere_is_not_blamed_on_kube_proxy() {
    let mut facts = cluster();
    objects(&mut facts).api_endpoints.push(([10, 0, 0, 1], 6443).into());
    let found = problems(&timing_out(facts, |_, probe| matches!(probe, HealthProbe::Connect(_))));
    assert!(found.len() == 3 && found.iter().all(|it| it.contains("`bind-address`")), "{found:#?}");
}

#[test]
fn a_healthy_cluster_passes_every_aspect() {
    let facts = timing_out(cluster(), |_, _| false);
    assert_eq!(problems(&facts), [""; 0]);
    let health = assess(&facts);
    for aspect in [Aspect::Kubelet, Aspect::ServiceRules, Aspect::PodNetwork, Aspect::Dns] {
        assert!(health.get("a1", aspect).is_some(), "{aspect:?}");
    }
}

#[test]
fn a_lab_needs_neither_nodes_nor_dns_and_sends_no_probes() {
    let mut facts = cluster();
    for host in &mut facts.hosts {
        (host.is_lab, host.has_kubelet) = (true, false);
    }
    assert_eq!(facts.probes(&facts.hosts[0]), []);
    objects(&mut facts).nodes.clear();
    dns(&mut facts).pods.clear();
    assert_eq!(problems(&facts), [""; 0]);
}

#[test]
fn each_api_server_is_judged_by_itself() {
    let mut facts = cluster();
    let response = "[+]ping ok\n[-]etcd failed: reason withheld\nreadyz check failed";
    facts.hosts[0].api_server = Some(Err(ApiError::other(response)));
    assert_eq!(assess(&facts).ready_api_servers(), ["s2"]);
    assert_one_problem(&facts, "bad s1: its API server", "these checks fail: etcd ->");
    (facts.objects, facts.hosts[0].view) = (None, None);
    assert_one_problem(&facts, "unknown Nodes, kubelets", "");
}

#[test]
fn a_host_that_is_down_has_no_further_faults() {
    let mut facts = cluster();
    facts.hosts[2].contact = Some(Err("timeout".to_owned()));
    let facts = timing_out(facts, |_, probe| {
        [HealthProbe::Kubelet("a1".to_owned()), HealthProbe::Pod(pod_on(2))].contains(probe)
    });
    assert_one_problem(&facts, "unknown a1", "");
    assert_eq!(assess(&facts).faults().map(|it| it.check).collect::<Vec<_>>(), [Aspect::Reach]);
}

#[test]
fn the_state_of_a_node_is_reported_under_the_name_of_its_host() {
    let mut facts = cluster();
    "worker".clone_into(&mut facts.hosts[2].name);
    objects(&mut facts).nodes[2].pressures.push("DiskPressure".to_owned());
    assert_one_problem(&facts, "bad worker: the node has the condition Disk", "free disk space");
    objects(&mut facts).nodes.pop();
    assert_one_problem(&facts, "bad worker: Kubernetes has no Node a1", "restart --limit worker`");
}

#[test]
fn a_kubelet_must_be_reached_by_every_api_server() {
    let facts = timing_out(cluster(), |host, probe| {
        host == "s2" && *probe == HealthProbe::Kubelet("a1".to_owned())
    });
    assert_one_problem(&facts, "bad a1: the API server on s2", "port 10250 from s2 to a1");
}

#[test]
fn missing_service_rules_explain_dns_and_are_no_fault_without_kube_proxy() {
    let mut facts = timing_out(cluster(), |host, probe| host == "a1" && uses_service(probe));
    assert_one_problem(&facts, "bad a1: kube-proxy's", "`k3sup-rs restart --limit a1`");
    facts.hosts[2].lacks_kube_proxy = true;
    assert_eq!(assess(&facts).faults().count(), 0);
}

#[test]
fn a_broken_path_is_reported_at_the_end_that_causes_it() {
    let to_a1: fn(&str, &HealthProbe) -> bool =
        |host, probe| host != "a1" && *probe == HealthProbe::Pod(pod_on(2));
    assert_one_problem(&timing_out(cluster(), to_a1), "bad a1: its pods cannot be", "FORWARD");
    let from_a1: fn(&str, &HealthProbe) -> bool =
        |host, probe| host == "a1" && *probe == HealthProbe::Pod(pod_on(0));
    assert_one_problem(&timing_out(cluster(), from_a1), "bad a1: it cannot reach", "firewalls");
    assert_one_problem(&probed(cluster(), &NoRoute, from_a1), "bad a1: it has no route", "restart");
    let mut facts = timing_out(cluster(), to_a1);
    let forwarding = HealthProbe::Sysctl(probes::IP_FORWARD.to_owned());
    facts.hosts[2].probes.insert(forwarding, Failed(String::new()));
    assert_one_problem(&facts, "bad a1: net.ipv4.ip_forward is 0", "restart");
}

#[test]
fn one_frozen_or_hung_dns_pod_is_found_behind_a_working_service() {
    let frozen = probed(cluster(), &WrongAnswer, |_, probe| {
        asks(probe, (pod_on(1), 53).into()) && format!("{probe:?}").contains("web.shop")
    });
    assert_one_problem(&frozen, "bad s2: the CoreDNS pod dns-s2 serves stale", "delete pod dns-s2");
    let hung = timing_out(cluster(), |_, probe| asks(probe, (pod_on(1), 53).into()));
    assert_one_problem(&hung, "bad s2: the CoreDNS pod dns-s2 does not answer", "delete pod");
}

fn enforce_policies(facts: &mut HealthFacts) {
    for node in &mut objects(facts).nodes {
        node.policies = k3sup_rs_protocol::health::PolicyEnforcement::Enforced;
    }
}

#[test]
fn only_an_enforced_policy_excuses_silent_dns() {
    let mut facts = timing_out(cluster(), |host, probe| host == "a1" && asks(probe, DNS.into()));
    objects(&mut facts).network_policies.push("kube-system/deny".to_owned());
    let found = problems(&facts);
    assert!(found[0].starts_with("bad a1") && found[1].contains("nothing enforces"), "{found:?}");
    enforce_policies(&mut facts);
    assert_one_problem(&facts, "unknown a1", "");
}

#[test]
fn deleted_dns_is_restored_by_whatever_deployed_it() {
    let mut facts = cluster();
    *dns(&mut facts) = DnsState::default();
    assert_one_problem(&facts, "bad the cluster's DNS is down", "`k3sup-rs up`");
    facts.settings.applies_dns = false;
    assert_eq!(problems(&facts), [""; 0]);
    dns(&mut facts).is_addon = true;
    assert_one_problem(&facts, "bad the cluster's DNS is down", "restart --limit s1");
}

#[test]
fn findings_keep_their_released_values() {
    let has = |facts: &HealthFacts, value: &str| {
        assess(facts).problems().iter().any(|it| it.value == value)
    };
    let mut facts = cluster();
    for value in ["2 nodes", "1 node", "down"] {
        assert!(has(&facts, value), "{value}");
        dns(&mut facts).pods.pop();
    }
    let node = &mut objects(&mut facts).nodes[2];
    (node.is_cordoned, node.problem) = (true, Some("no heartbeat".to_owned()));
    assert!(has(&facts, "cordoned") && has(&facts, "not ready"));
}

#[test]
fn scaling_is_advised_only_for_a_single_replica() {
    let mut facts = cluster();
    dns(&mut facts).pods[1].problem = Some("CrashLoopBackOff".to_owned());
    assert_one_problem(&facts, "warning CoreDNS runs only on s1", "dns-s2 is not ready");
    dns(&mut facts).pods.pop();
    assert_one_problem(&facts, "warning CoreDNS runs only on s1", "get events");
    dns(&mut facts).replicas = Some(1);
    assert_one_problem(&facts, "warning CoreDNS runs only on s1", "--replicas=2");
}

#[test]
fn a_rejecting_firewall_shows_in_the_queries_to_a_dns_pod() {
    let facts =
        timing_out(cluster(), |host, probe| host != "s2" && asks(probe, (pod_on(1), 53).into()));
    assert_one_problem(&facts, "bad s2: its pods cannot be reached from s1, a1", "FORWARD");
}

#[test]
fn the_dns_settings_of_each_kubelet_must_work() {
    let facts = timing_out(
        cluster(),
        |_, probe| matches!(probe, HealthProbe::KubeletDns { node, .. } if node == "a1"),
    );
    assert_one_problem(&facts, "bad a1: its new pods resolve no Service", "`cluster-dns`");
}

#[test]
fn pods_must_reach_the_api_that_their_host_reaches() {
    let mut facts = timing_out(cluster(), |host, probe| {
        host == "s1" && matches!(probe, HealthProbe::ConnectFromPod(..))
    });
    assert_one_problem(&facts, "bad s1: its pods cannot reach the API", "INPUT");
    objects(&mut facts).has_policy_controller = true;
    assert_eq!(assess(&facts).faults().count(), 0);
}

#[test]
fn a_pod_network_without_pods_to_probe_is_listed_as_unchecked() {
    let mut facts = cluster();
    objects(&mut facts).pod_addresses.clear();
    assert_one_problem(&timing_out(facts, |_, _| false), "", "the pod network was not checked");
}
