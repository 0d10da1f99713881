//! Tests of `site.yml` and `reset.yml` with load balancers.

use k3sup_rs_protocol::Facts;
use k3sup_rs_template::Var;

use super::*;
use crate::fake::FakeFile;

/// Returns the text of a file on a host.
fn text(stage: &TestCluster, host: &str, path: &str) -> String {
    let world = stage.world.lock();
    let file = world.hosts[host].files.get(&format!("/lab/{host}{path}"));
    let content = file.unwrap_or_else(|| panic!("{host} has no {path}")).content.clone();
    String::from_utf8(content.unwrap().to_vec()).unwrap()
}

const CONFIG: &str = "/etc/haproxy/haproxy.cfg";
const NAMES: &str = "/etc/k3sup/config.yaml.d/loadbalancer.yaml";

#[test]
fn balancer_lists_all_servers_and_servers_get_its_name() {
    block_on(async {
        let mut stage = TestCluster::new(3, 1).with_balancers(1);
        let summary = stage.up().await.unwrap();
        assert!(summary.failed.is_empty(), "{:#?}", stage.result_lines(&[Status::Failed]));
        let config = text(&stage, "lb1", CONFIG);
        for server in ["server1 10.0.0.1:6443 ", "server3 10.0.0.3:6443 ", "server3 10.0.0.3:2379 "]
        {
            assert!(config.contains(&format!("server {server}")), "{config}");
        }
        assert!(!config.contains("agent1") && !config.contains("9345"), "{config}");
        let names = text(&stage, "server2", NAMES);
        assert!(names.ends_with("tls-san+:\n  - 10.0.9.1\n  - lb1\n"), "{names}");
        {
            let world = stage.world.lock();
            let lb1 = &world.hosts["lb1"];
            assert!(lb1.packages.contains("haproxy"));
            let haproxy = lb1.services["haproxy"];
            assert!(haproxy.running && haproxy.enabled && !lb1.running, "{haproxy:?}");
        }
        let again = stage.up().await.unwrap();
        assert!(!again.changed, "{:#?}", stage.result_lines(&[Status::Changed]));
        assert_eq!(again.round_trips_max, 2);
    });
}

#[test]
fn a_new_server_is_added_by_a_reload_and_the_others_stay_as_they_are() {
    block_on(async {
        let mut stage = TestCluster::new(3, 0).with_balancers(2);
        let fourth = stage.fleet.hosts.remove(2);
        stage.fleet.groups.get_mut("servers").unwrap().pop();
        stage.up().await.unwrap();
        let reloads =
            |stage: &TestCluster| stage.world.lock().hosts["lb2"].services["haproxy"].reloads;
        let before = reloads(&stage);
        stage.fleet.hosts.insert(2, fourth);
        stage.fleet.groups.get_mut("servers").unwrap().push("server3".to_owned());
        stage.up().await.unwrap();
        assert!(text(&stage, "lb1", CONFIG).contains("server server3 10.0.0.3:6443 "));
        assert_eq!(reloads(&stage), before + 1);
        let lines = stage.result_lines(&[Status::Changed]);
        assert!(!lines.iter().any(|line| line.starts_with("server1")), "{lines:#?}");
    });
}

#[test]
fn a_run_without_the_balancers_leaves_the_servers_alike() {
    block_on(async {
        let mut stage = TestCluster::new(3, 0).with_balancers(2);
        stage.up().await.unwrap();
        stage.options.limit = Some("servers".to_owned());
        let limited = stage.up().await.unwrap();
        assert!(!limited.changed, "{:#?}", stage.result_lines(&[Status::Changed]));
    });
}

#[test]
fn reset_removes_the_load_balancer() {
    block_on(async {
        let mut stage = TestCluster::new(1, 0).with_balancers(1);
        stage.up().await.unwrap();
        stage.options.ends_cluster = true;
        let summary = stage.play("reset.yml", None).await.unwrap();
        assert!(summary.failed.is_empty(), "{:#?}", stage.result_lines(&[Status::Failed]));
        let world = stage.world.lock();
        let lb1 = &world.hosts["lb1"];
        assert!(!lb1.services["haproxy"].running && !lb1.packages.contains("haproxy"));
        let left: Vec<_> = lb1.files.keys().filter(|path| path.contains("haproxy")).collect();
        assert!(left.iter().all(|path| path.ends_with("/etc/haproxy")), "{left:?}");
    });
}

/// Runs `up` with nginx and keepalived on a host that runs `os` and has curl.
async fn with_nginx_on(os: &str, selinux: &str) -> TestCluster {
    let mut stage = TestCluster::new(1, 0).with_balancers(1);
    for (name, value) in [
        ("loadbalancer", "nginx"),
        ("loadbalancer_vip", "10.0.9.100"),
        ("loadbalancer_vip_password", "word"),
    ] {
        for host in &mut stage.fleet.hosts {
            host.vars.set(name, Var::Plain(value.into()));
        }
    }
    {
        let mut world = stage.world.lock();
        let host = world.host("lb1");
        let (os_id, selinux, default_interface) = (os.into(), selinux.into(), Some("eth0".into()));
        host.system = Some(Facts { os_id, selinux, default_interface, ..Facts::default() });
        host.files
            .insert("/usr/bin/curl".into(), FakeFile { content: Some("".into()), mode: 0o755 });
    }
    let summary = stage.up().await.unwrap();
    assert!(summary.failed.is_empty(), "{:#?}", stage.results().last());
    stage
}

#[test]
fn a_failed_switch_leaves_the_previous_balancer_running() {
    block_on(async {
        let mut stage = with_nginx_on("debian", "").await;
        for host in &mut stage.fleet.hosts {
            host.vars.set("loadbalancer", Var::Plain("haproxy".into()));
        }
        for is_broken in [true, false] {
            let haproxy = crate::fake::FakeService { is_broken, ..Default::default() };
            stage.world.lock().host("lb1").services.insert("haproxy".into(), haproxy);
            assert_eq!(stage.up().await.unwrap().failed.len(), usize::from(is_broken));
            let services = stage.world.lock().hosts["lb1"].services.clone();
            let state = |name: &str| (services[name].running, services[name].enabled);
            assert_eq!(state("nginx"), (is_broken, is_broken));
            assert_eq!(state("haproxy"), (!is_broken, !is_broken));
        }
    });
}

#[test]
fn selinux_lets_nginx_and_keepalived_through_and_curl_minimal_stays() {
    let stage = block_on(with_nginx_on("rocky", "enforcing"));
    let world = stage.world.lock();
    let lines = world.ran.iter().filter(|(_, argv)| argv.concat().contains("setsebool"));
    let lines: Vec<String> = lines.map(|(_, argv)| argv[5..].join("|")).collect();
    assert_eq!(lines, ["httpd_can_network_connect|6443 2379", "keepalived_connect_any|"]);
    assert!(!world.hosts["lb1"].packages.contains("curl"));
}

#[test]
fn alpine_gets_the_directory_that_nginx_needs_to_check_its_configuration() {
    let stage = block_on(with_nginx_on("alpine", ""));
    assert!(stage.world.lock().hosts["lb1"].files.contains_key("/run/nginx"));
}

#[test]
fn k3s_gets_the_selinux_policy_of_its_release() {
    let mut stage = TestCluster::new(0, 0).with_balancers(1);
    let (os_id, os_version) = ("rocky".into(), "8.10".into());
    stage.world.lock().host("lb1").system = Some(Facts { os_id, os_version, ..Facts::default() });
    let directory = tempfile::tempdir().unwrap();
    let play = "[{hosts: lb1, tasks: [import_tasks: k3s/selinux.yml]}]";
    std::fs::write(directory.path().join("policy.yml"), play).unwrap();
    block_on(stage.play("policy.yml", Some(directory.path()))).unwrap();
    let host = &stage.world.lock().hosts["lb1"];
    assert!(host.packages.contains("k3s-selinux"), "{:#?}", stage.results().last());
    let source = format!("{:?}", host.files["/etc/yum.repos.d/rancher-k3s-common.repo"]);
    assert!(source.contains("/centos/8/noarch"), "{source}");
}
