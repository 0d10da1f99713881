use k3sup_rs_protocol::health::Aspect;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::view::{ClusterView, DiskView, MemberView, NodeView};
use k3sup_rs_protocol::{Cgroups, Facts, ProbeOutcome, ServiceFacts};

use super::*;
use crate::checks::Finding;
use crate::checks::{
    BalancerInspection, FileFault, FileKind, ProbeObservation, SpaceObservation, preflight,
};
use crate::fence::Fence;

const SERVERS: [&str; 3] = ["s1", "s2", "s3"];
const DAMAGED_LOG: &str = "error: write-ahead log: 1.wal is damaged at byte 0: wrong checksum";

/// Three servers, which are healthy until a test breaks them.
struct Cluster {
    facts: ClusterFacts,
    inspections: Inspections,
}

fn running() -> ServiceFacts {
    ServiceFacts { exists: true, active: true, enabled: true, ..ServiceFacts::default() }
}

impl Cluster {
    fn new() -> Self {
        let member = |name: &str| MemberView {
            id: name.to_owned(),
            name: format!("{name}-01234567"),
            voter: true,
            healthy: true,
            ..MemberView::default()
        };
        let view = ClusterView {
            ready: true,
            leader_id: Some("s1".to_owned()),
            members: SERVERS.map(member).to_vec(),
            ..ClusterView::default()
        };
        let probe = |to: &str| ProbeObservation {
            to: to.to_owned(),
            address: String::new(),
            port: 2380,
            udp: false,
            reached: ProbeOutcome::Yes { rtt_us: 1 },
        };
        let host = |name: &str| HostObservation {
            name: name.to_owned(),
            role: Some(Role::Server),
            view: Some(view.clone()),
            disk: Some(DiskView::default()),
            service: Some(running()),
            probes: SERVERS.into_iter().filter(|to| *to != name).map(probe).collect(),
            ..HostObservation::default()
        };
        let inspection =
            HostInspection { has_store: true, has_kubelet: true, ..HostInspection::default() };
        let hosts = SERVERS.map(host).to_vec();
        Self {
            facts: ClusterFacts { hosts, ..ClusterFacts::default() },
            inspections: SERVERS.map(|name| (name.to_owned(), inspection.clone())).into(),
        }
    }

    fn s3(&mut self) -> &mut HostInspection {
        self.inspections.get_mut("s3").unwrap()
    }

    fn views(&mut self) -> impl Iterator<Item = &mut ClusterView> {
        self.facts.hosts.iter_mut().filter_map(|host| host.view.as_mut())
    }

    fn crash(&mut self, index: usize, log: &str) -> &mut HostObservation {
        for view in self.views() {
            view.members[index].healthy = false;
            view.ready = view.members.iter().filter(|member| member.healthy).count() > 1;
        }
        let host = &mut self.facts.hosts[index];
        host.view = None;
        host.service = Some(ServiceFacts { active: false, starting: true, ..running() });
        host.last_words = Some(log.to_owned());
        host
    }

    fn block(&mut self, is_blocked: fn(&str, &str) -> bool) {
        for host in &mut self.facts.hosts {
            for probe in host.probes.iter_mut().filter(|probe| is_blocked(&host.name, &probe.to)) {
                probe.reached = ProbeOutcome::TimedOut;
            }
        }
    }

    fn add_balancer(&mut self, name: &str, address: &str) -> &mut BalancerInspection {
        self.facts.hosts.push(HostObservation {
            name: name.to_owned(),
            role: Some(Role::LoadBalancer),
            facts: Some(Facts { addresses: vec![address.to_owned()], ..Facts::default() }),
            ..HostObservation::default()
        });
        self.inspections.entry(name.to_owned()).or_default().balancer.insert(BalancerInspection {
            services: vec![("keepalived".to_owned(), running())],
            virtual_ip: Some("10.0.0.9".to_owned()),
            ..BalancerInspection::default()
        })
    }

    fn problems(&self) -> Vec<Problem> {
        let mut findings =
            diagnose(&self.facts, &self.inspections, Vec::new(), &ClusterHealth::default());
        findings.retain(|finding| finding.severity >= Severity::Warning);
        findings
    }
}

/// Asserts the first finding, and that it and all bad ones advise `command` first.
#[track_caller]
fn assert_diagnosis(line: &str, command: &str, inject: fn(&mut Cluster)) {
    let mut cluster = Cluster::new();
    inject(&mut cluster);
    let problems = cluster.problems();
    assert!(problems[0].line().starts_with(line), "{problems:#?}");
    for finding in problems.iter().filter(|it| it.severity == problems[0].severity) {
        let action = Finding::new(finding.clone(), "i.yml").action.unwrap();
        let mut parts = action.split('`');
        let first = parts.find(|part| part.starts_with("k3sup-rs "));
        assert_eq!(first, Some(format!("k3sup-rs {command} -i i.yml").as_str()), "{finding:#?}");
    }
}

#[test]
fn a_node_of_k3s_that_has_lost_its_password_keeps_its_pods() {
    let mut cluster = Cluster::new();
    cluster.facts.distribution = k3sup_rs_protocol::layout::Distribution::K3s;
    cluster.crash(2, "error: Node password rejected, duplicate hostname");
    let action = cluster.problems().remove(0).remedy.to_string();
    assert!(
        action.contains("delete secret s3.node-password.k3s") && !action.contains("replace"),
        "{action}"
    );
}

#[test]
fn a_healthy_cluster_has_no_problem() {
    assert_eq!(Cluster::new().problems(), []);
}

#[test]
fn a_fault_of_the_service_or_its_files_comes_first() {
    assert_diagnosis("s3: its binary /b is missing", "up", |it| {
        it.crash(2, "");
        it.s3().file_faults = vec![FileFault::Missing("/b".to_owned(), FileKind::Binary)];
    });
    assert_diagnosis("s3: its node is frozen", "up", |it| it.s3().frozen_pid = Some(7));
    assert_diagnosis("s3: its node is frozen", "up", |it| {
        it.crash(0, "").service = Some(running());
        it.s3().frozen_pid = Some(7);
    });
    assert_diagnosis("s3: the disk under", "up", |it| it.s3().inodes = Some((1000, 0)));
    assert_diagnosis("s3: a certificate or key", "restart --limit s3", |it| {
        it.s3().credentials = Some(vec![("server/tls/client-admin.key".to_owned(), false)]);
    });
    assert_diagnosis("s2: its service crashes", "up", |it| {
        it.crash(1, "error: no");
        it.crash(2, "error: no");
    });
    assert_diagnosis("s3: its host name is new", "restart --limit s3", |it| {
        (it.s3().is_adopted, it.s3().node_name) = (true, "new".to_owned());
        let (name, internal_ip) = ("old".to_owned(), "10.0.0.3".to_owned());
        it.facts.hosts[2].node_ip = Some(internal_ip.clone());
        let node = NodeView { name, internal_ip, ..NodeView::default() };
        it.views().for_each(|view| view.nodes = vec![node.clone()]);
    });
}

#[test]
fn the_repair_of_lost_data_depends_on_what_is_left() {
    assert_diagnosis("s3:", "up", |it| it.crash(2, "").disk = None);
    assert_diagnosis("s3: its store is damaged", "replace s3", |it| _ = it.crash(2, DAMAGED_LOG));
    assert_diagnosis("s2: its store is damaged", "recover", |it| {
        it.crash(1, DAMAGED_LOG);
        it.crash(2, "").disk = None;
    });
    assert_diagnosis("s1:", "restore latest", |it| {
        (0..3).for_each(|index| it.crash(index, "").disk = None);
    });
    assert_diagnosis("s3: its member was removed", "up", |it| {
        it.crash(2, "");
        it.views().for_each(|view| view.members.truncate(2));
    });
    assert_diagnosis("s3: its store follows the leader but", "replace s3", |it| {
        it.facts.now_unix_s = 100;
        it.facts.hosts[2].counters = Some(crate::checks::counters::Counters::default());
        it.views().for_each(|view| view.members[2].lag = Some(11));
        let own = it.views().last().unwrap();
        (own.ready, own.member_id) = (false, "s3".to_owned());
    });
    assert_diagnosis("s3: its service crashes", "replace s3", |it| {
        it.crash(2, "error: Node password rejected, duplicate hostname");
    });
    assert_diagnosis("s3: it is fenced", "restore --resume", |it| {
        it.crash(1, "");
        it.s3().fence = Some(Fence::default());
    });
}

#[test]
fn a_node_that_waits_for_a_disk_is_neither_replaced_nor_restored() {
    let check = |waiting: &[usize], has_data: bool| {
        let mut cluster = Cluster::new();
        for index in waiting {
            let host = cluster.crash(*index, "error: /mnt/disk is not mounted");
            host.disk = has_data.then(DiskView::default);
            cluster.inspections.get_mut(SERVERS[*index]).unwrap().awaited_mounts =
                vec!["/mnt/disk".to_owned()];
        }
        let problems = cluster.problems();
        assert!(problems[0].message.starts_with("its node waits for /mnt/disk"), "{problems:#?}");
        for finding in problems.iter().filter(|it| it.severity == Severity::Bad) {
            let action = finding.remedy.to_string();
            assert!(action.starts_with("attach the disk or share of /mnt/disk"), "{finding:#?}");
            assert!(
                !["replace", "restore", "recover"].iter().any(|it| action.contains(it)),
                "{action}"
            );
        }
    };
    check(&[2], true);
    check(&[2], false);
    check(&[0, 1, 2], false);
}

#[test]
fn a_refused_login_is_no_reason_for_up() {
    let mut cluster = Cluster::new();
    for index in 0..3 {
        let host = cluster.crash(index, "");
        (host.lost, host.disk, host.refuses_login) = (Some("refused".to_owned()), None, true);
        host.lost_hint = Some("check the key".to_owned());
    }
    cluster.inspections.clear();
    let advice: Vec<_> = cluster.problems().iter().map(|it| it.remedy.to_string()).collect();
    assert_eq!(advice, ["check the key"; 4]);
}

#[test]
fn no_data_is_discarded_without_evidence() {
    assert_diagnosis("s3: it cannot be reached", "up", |it| {
        it.crash(1, "").disk = None;
        let host = it.crash(2, "");
        (host.lost, host.disk) = (Some("timeout".to_owned()), None);
        it.inspections.remove("s3");
    });
    assert_diagnosis("s3: its service is running but", "up", |it| {
        it.crash(2, DAMAGED_LOG).service = Some(running());
    });
    assert_diagnosis("s3: its service is not running", "up", |it| {
        it.crash(2, DAMAGED_LOG).service = Some(ServiceFacts { active: false, ..running() });
    });
}

#[test]
fn a_blocked_port_is_reported_on_the_host_that_blocks_it() {
    assert_diagnosis("s3: port 2380 is blocked from s1, s2 to s3", "up", |it| {
        it.block(|_, to| to == "s3");
    });
    assert_diagnosis("s3: port 2380 is blocked from s3 to s1, s2", "up", |it| {
        it.block(|from, _| from == "s3");
    });
    assert_diagnosis("s3: its node is frozen", "up", |it| {
        it.block(|_, to| to == "s3");
        it.s3().frozen_pid = Some(7);
    });
}

#[test]
fn exactly_one_load_balancer_has_the_virtual_ip() {
    assert_diagnosis("l1: its service keepalived is not running", "up", |it| {
        it.add_balancer("l1", "10.0.0.1").services[0].1.active = false;
    });
    assert_diagnosis(
        "l1: keepalived has assigned the virtual IP 10.0.0.9 to l1 and l2",
        "up",
        |it| {
            it.add_balancer("l1", "10.0.0.9");
            it.add_balancer("l2", "10.0.0.9");
        },
    );
}

#[test]
fn a_missing_memory_cgroup_is_bad_but_refuses_only_new_nodes() {
    let mut cluster = Cluster::new();
    let cgroups = Some(Cgroups { version: 2, memory: false });
    cluster.facts.hosts[2].facts = Some(Facts { cgroups, ..Facts::default() });
    let installed = crate::rolling::skew::Version::parse("v1.34.3");
    cluster.inspections.get_mut("s3").unwrap().kubelet.get_or_insert_default().installed =
        installed;
    let first = cluster.problems().remove(0);
    assert_eq!((first.check, first.severity), (Check::ControlGroups, Severity::Bad));
    let is_refused = |it: &Cluster| {
        preflight(&it.facts, &it.inspections).iter().any(|finding| finding.stops(false))
    };
    assert!(!is_refused(&cluster));
    cluster.inspections.get_mut("s3").unwrap().kubelet.get_or_insert_default().installed = None;
    assert!(is_refused(&cluster));
}

#[test]
fn eviction_and_foreign_routes_are_warned_of() {
    let mut cluster = Cluster::new();
    cluster.facts.hosts[0].node_ip = Some("10.0.0.1".to_owned());
    let (free_bytes, total_bytes) = (70 << 30, 1000 << 30);
    cluster.facts.hosts[2].spaces =
        vec![SpaceObservation { free_bytes, total_bytes, grows: true, ..Default::default() }];
    cluster.s3().cluster_networks = vec![("cluster-cidr", "10.42.0.0/16".to_owned())];
    cluster.s3().route_table = "eth0 00000000 FE00000A 0003 0 0 0 00000000\n\
         eth0 0000000A 00000000 0001 0 0 0 00FFFFFF\n\
         cni0 00002A0A 00000000 0001 0 0 0 00FFFFFF\n\
         eth0 00012A0A 0100000A 0003 0 0 0 00FFFFFF\n\
         wg0 00072A0A 00000000 0001 0 0 0 00FFFFFF"
        .to_owned();
    let [disk, route] = cluster.problems().try_into().unwrap();
    assert!(disk.message.contains("7% of its space free, and the kubelet evicts"), "{disk:?}");
    assert!(route.message.starts_with("its route to 10.42.7.0/24 on wg0 overlaps"), "{route:?}");
}

#[test]
fn servers_that_a_recovery_has_left_out_must_stay_off() {
    let mut cluster = Cluster::new();
    for host in &mut cluster.facts.hosts[..2] {
        let (name, lost) = (host.name.clone(), Some("timed out".to_owned()));
        *host = HostObservation { name, role: host.role, lost, ..HostObservation::default() };
    }
    cluster.facts.hosts[2].disk.as_mut().unwrap().restore_id = Some("1-a".to_owned());
    let advice = |cluster: &Cluster| {
        let reach = cluster.problems().into_iter().find(|it| it.check == Check::Reach);
        reach.unwrap().remedy.to_string()
    };
    assert!(!advice(&cluster).contains("switched off"), "they are still members");

    let node = NodeView { name: "s3".to_owned(), ready: true, ..NodeView::default() };
    for view in cluster.views() {
        view.members.drain(..2);
        view.nodes = vec![node.clone()];
    }
    cluster.s3().cluster_networks = vec![("cluster-cidr", "10.42.0.0/16".to_owned())];
    cluster.s3().route_table = "eth0 00012A0A 0100000A 0003 0 0 0 00FFFFFF".to_owned();
    assert!(advice(&cluster).contains("keep it switched off"), "{}", advice(&cluster));
    assert!(cluster.problems().iter().all(|it| it.check != Check::Route));
}

#[test]
fn a_lost_address_is_not_blamed_on_a_firewall() {
    use crate::addresses::{AddressChange, AddressPlan};
    let mut cluster = Cluster::new();
    cluster.crash(2, "error: cannot listen");
    cluster.block(|_, to| to == "s3");
    let (from, to) = ([10, 0, 0, 3].into(), [10, 0, 0, 4].into());
    let change =
        AddressChange { host: "s3".to_owned(), from, to, is_lost: true, replaced_member: None };
    let plan = AddressPlan { changes: vec![change], ..AddressPlan::default() };
    let causes = crate::checks::address_findings(&plan);
    let findings =
        diagnose(&cluster.facts, &cluster.inspections, causes, &ClusterHealth::default());
    assert!(findings[0].line().starts_with("s3: its node still has the address 10.0.0.3"));
    assert!(findings.iter().all(|finding| !finding.message.contains("blocked")), "{findings:#?}");
}

#[test]
fn a_blocked_port_does_not_explain_the_pod_network() {
    let mut cluster = Cluster::new();
    cluster.block(|_, to| to == "s3");
    let symptom = Problem::of(Aspect::PodNetwork, Severity::Bad, "").on("s3");
    let health = ClusterHealth { assessments: vec![symptom], ..ClusterHealth::default() };
    let findings = diagnose(&cluster.facts, &cluster.inspections, Vec::new(), &health);
    assert_eq!(findings[1], health.problems()[0]);
}

#[test]
fn k3s_servers_without_a_leader_follow_the_server_that_is_down() {
    let mut cluster = Cluster::new();
    cluster.facts.distribution = k3sup_rs_protocol::layout::Distribution::K3s;
    cluster.crash(0, "").service = Some(running());
    cluster.crash(1, "level=fatal msg=\"leaderelection lost for k3s\"");
    cluster.crash(2, "").service = Some(running());
    cluster.s3().frozen_pid = Some(7);
    let problems = cluster.problems();
    assert!(problems[0].line().starts_with("s3: its node is frozen"), "{problems:#?}");
    for waiting in &problems[1..3] {
        assert!(waiting.message.ends_with("it has no leader without s3"), "{waiting:?}");
        assert_eq!(waiting.remedy, problems[0].remedy);
    }
}

#[test]
fn advice_comes_in_an_order_in_which_it_can_succeed() {
    let mut cluster = Cluster::new();
    cluster.crash(1, DAMAGED_LOG);
    cluster.s3().credentials = Some(vec![("server/tls/client-admin.key".to_owned(), false)]);
    let token = Problem::failure(Check::Data, "", "").advise(Remedy::up());
    let findings =
        diagnose(&cluster.facts, &cluster.inspections, vec![token], &ClusterHealth::default());
    for (finding, command) in
        findings.iter().zip(["replace s2", "k3sup-rs up", "restart --limit s3"])
    {
        assert!(finding.remedy.to_string().contains(command), "{findings:#?}");
    }
}

#[test]
fn a_pod_route_through_a_former_address_is_not_foreign() {
    let mut cluster = Cluster::new();
    cluster.s3().cluster_networks = vec![("cluster-cidr", "10.42.0.0/16".to_owned())];
    cluster.s3().route_table = "eth0 00002A0A 0B00000A 0003 0 0 0 00FFFFFF".to_owned();
    let warns = |it: &Cluster| it.problems().iter().any(|finding| finding.check == Check::Route);
    cluster.views().for_each(|view| view.nodes = vec![NodeView::default()]);
    assert!(warns(&cluster));
    (0..3).for_each(|index| _ = cluster.crash(index, "error: cannot listen"));
    assert!(!warns(&cluster));
}

#[test]
fn a_slow_api_server_does_not_hide_a_component_that_crashes() {
    assert_diagnosis("s1: containerd keeps crashing: no plugin", "up", |it| {
        let kubernetes = it.views().next().unwrap().kubernetes.get_or_insert_default();
        kubernetes.problem = Some("kube-apiserver is not healthy: no response".to_owned());
        let component = |name: &str, crashes| k3sup_rs_protocol::view::ComponentView {
            name: name.to_owned(),
            problem: Some("no response".to_owned()),
            crashes,
            last_error: (crashes > 0).then(|| "no plugin".to_owned()),
        };
        kubernetes.components = vec![component("kube-apiserver", 0), component("containerd", 2)];
    });
}

#[test]
fn a_ready_node_that_has_recently_kept_ending_is_reported() {
    let line = "s3: its node has ended and been restarted 3 times";
    assert_diagnosis(line, "restart --limit s3", |it| it.s3().restarts = Some((3, 60)));
    for restarts in [(2, 60), (3, 86_400)] {
        let mut cluster = Cluster::new();
        cluster.s3().restarts = Some(restarts);
        assert!(cluster.problems().is_empty(), "{restarts:?}");
    }
}

#[test]
fn a_missing_interface_of_the_pod_network_is_reported() {
    let mut cluster = Cluster::new();
    cluster.s3().missing_interface = Some(("eth9".to_owned(), vec!["eth0".to_owned()]));
    let problems = cluster.problems();
    assert!(problems[0].line().starts_with("s3: it has no interface eth9"), "{problems:#?}");
    assert!(
        problems[0].impact.as_ref().unwrap().contains("through this interface"),
        "{problems:#?}"
    );
    assert!(problems[0].remedy.to_string().contains("(eth0)"), "{problems:#?}");
}
