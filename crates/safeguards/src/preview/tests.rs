//! Snapshot tests of the rendered templates. `tests/cli/render.rs` validates the output with the
//! programs that read it.

mod awkward_text;
mod remove_tree;
mod shellcheck;
mod virtual_ip;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::{ExtraVars, Inventory};
use k3sup_rs_runner::reach::fleet;

use super::*;
use crate::distribution::BUILT_INS;

const TOKEN: &str = "hunter22hunter22hunter22hunter22";

const INVENTORY: &str = "
all:
  vars:
    cluster_name: production
    loadbalancer_vip: 192.0.2.10/24
    loadbalancer_vip_password: s3cret77
    loadbalancer_interface: eth0
    ssh_authorized_keys: [ssh-ed25519 AAAA ops]
    ntp_servers: [ntp.example.com]
    dns_nameservers: [192.0.2.53]
    kernel_modules: [br_netfilter]
    sysctl: {net.ipv4.ip_forward: 1}
  children:
    servers:
      hosts:
        server1: {ansible_host: 192.0.2.11}
        server2: {ansible_host: 192.0.2.12}
        server3: {ansible_host: '2001:db8::13'}
    agents:
      hosts:
        agent1: {ansible_host: agent1.example.com}
    loadbalancers:
      hosts:
        lb1: {ansible_host: 192.0.2.21}
        lb2: {ansible_host: 192.0.2.22}
";

fn render(text: &str, host: &str, template: &str, with: &[(&str, serde_json::Value)]) -> String {
    let inventory = inventory_of(text);
    let fleet = fleet(&inventory, Secret::new(TOKEN));
    let plain =
        |(name, value): &(&str, serde_json::Value)| ((*name).to_owned(), Var::Plain(value.clone()));
    let vars: BTreeMap<String, Var> = with.iter().map(plain).collect();
    let secrets = vars.get("with_token") == Some(&Var::Plain(true.into()));
    let request = PreviewRequest { host, template, vars, secrets };
    match preview(&fleet, &Library::built_in(&BUILT_INS), request) {
        Ok(preview) => preview.text,
        Err(failure) => panic!("{failure}"),
    }
}

fn joins(with_token: bool) -> [(&'static str, serde_json::Value); 2] {
    [("with_token", with_token.into()), ("first", false.into())]
}

#[test]
fn load_balancer_templates_render() {
    insta::assert_snapshot!("haproxy", render(INVENTORY, "lb1", "haproxy.cfg.j2", &[]));
    insta::assert_snapshot!("nginx", render(INVENTORY, "lb1", "nginx.conf.j2", &[]));
    insta::assert_snapshot!("keepalived", render(INVENTORY, "lb2", "keepalived.conf.j2", &[]));
    insta::assert_snapshot!(
        "loadbalancer",
        render(INVENTORY, "server1", "loadbalancer.yaml.j2", &[])
    );
    insta::assert_snapshot!("kube-vip", render(INVENTORY, "server1", "kube-vip.yaml.j2", &[]));
}

#[test]
fn node_templates_render() {
    insta::assert_snapshot!("config", render(INVENTORY, "server2", "server.yaml.j2", &[]));
    insta::assert_snapshot!("openrc", render(INVENTORY, "agent1", "agent.openrc.j2", &[]));
    let server = render(INVENTORY, "server2", "cloud-init.yaml.j2", &joins(false));
    insta::assert_snapshot!("cloud-init-server", server);
    assert!(!server.contains("hunter22"), "{server}");
    let k3s = INVENTORY.replace(
        "cluster_name: production",
        "distribution: k3s\n    config: {node-label: [rack=a]}",
    );
    let mut vars = joins(true).to_vec();
    vars.push(("k3s_version", "v1.36.3+k3s1".into()));
    let agent = render(&k3s, "agent1", "cloud-init.yaml.j2", &vars);
    insta::assert_snapshot!("cloud-init-k3s-agent", agent);
    let k3os = render(&k3s, "server3", "k3os.yaml.j2", &joins(true));
    insta::assert_snapshot!("k3os", k3os);
}

#[test]
fn snapshot_monitor_renders() {
    let monitored = |settings: &str| {
        let replacement = format!("distribution: k3s\n    snapshot: {settings}");
        let inventory = INVENTORY.replace("cluster_name: production", &replacement);
        render(&inventory, "server2", "k3s/snapshot-monitor.yaml.j2", &[])
    };
    let text = monitored("{monitor: true}");
    // The remaining documents differ only in the server's name.
    let first: Vec<&str> = text.split("---\n").take(2).collect();
    insta::assert_snapshot!("snapshot-monitor", first.join("---\n"));
    let jobs: Vec<serde_json::Value> = serde_yaml::Deserializer::from_str(&text)
        .map(|document| serde::Deserialize::deserialize(document).unwrap())
        .collect();
    let pod = "/spec/jobTemplate/spec/template/spec";
    let on = |job: &serde_json::Value| job.pointer(pod).unwrap()["nodeSelector"].clone();
    let on: Vec<_> = jobs.iter().map(|job| on(job)["kubernetes.io/hostname"].clone()).collect();
    assert_eq!(on, ["server1", "server2", "server3"]);
    for (settings, minutes) in [
        ("{schedule: '0 */6 * * *', monitor: {}}", "\"435\""),
        ("{monitor: {max_age_minutes: 90}}", "\"90\""),
    ] {
        let text = monitored(settings);
        assert!(
            text.contains(&format!("name: MINUTES\n                  value: {minutes}")),
            "{text}"
        );
    }
}

#[test]
fn variables_select_load_balancer_ports() {
    let rke2 = INVENTORY.replace("sysctl:", "loadbalancer_ports: [9345, 6443]\n    sysctl:");
    let text = render(&rke2, "lb1", "haproxy.cfg.j2", &[]);
    assert!(text.contains("bind *:9345") && !text.contains(":2379"), "{text}");
    assert!(text.contains("server1 192.0.2.11:6443 check port 9345 "), "{text}");
    assert!(text.contains("httpchk GET /ping\n"), "{text}");
    // Only K3s's servers may reach its store.
    let k3s = INVENTORY.replace("cluster_name: production", "distribution: k3s");
    for template in ["haproxy.cfg.j2", "nginx.conf.j2"] {
        let text = render(&k3s, "lb1", template, &[]);
        assert!(text.contains(":6443") && !text.contains("2379"), "{text}");
    }
}

#[test]
fn old_systems_get_compatible_balancer_options() {
    let of = |template: &str, family: &str, system: &str, version: &str| {
        let vars = [
            ("ansible_os_family", family.into()),
            ("ansible_distribution", system.into()),
            ("ansible_distribution_major_version", version.into()),
        ];
        render(INVENTORY, "lb1", template, &vars)
    };
    for (family, system, version, old_haproxy, old_nginx) in [
        ("RedHat", "Rocky", "8", true, true),
        ("RedHat", "Rocky", "9", false, false),
        ("RedHat", "Fedora", "41", false, false),
        ("Debian", "Ubuntu", "20", true, false),
        ("Debian", "Ubuntu", "22", false, false),
        ("Debian", "Debian", "12", false, false),
    ] {
        let haproxy = of("haproxy.cfg.j2", family, system, version);
        assert_eq!(!haproxy.contains("strict-limits"), old_haproxy, "{system} {version}");
        assert!(!haproxy.contains("http-check send"), "HAProxy before 2.2 does not have it");
        let nginx = of("nginx.conf.j2", family, system, version);
        assert_eq!(!nginx.contains("proxy_socket_keepalive"), old_nginx, "{system} {version}");
    }
}

#[test]
fn a_secret_is_shown_only_when_asked_for_and_what_is_missing_is_named() {
    let masked = render(INVENTORY, "lb2", "keepalived.conf.j2", &[]);
    assert!(masked.contains("auth_pass ********"), "{masked}");
    let open = render(INVENTORY, "lb2", "keepalived.conf.j2", &joins(true));
    assert!(open.contains("auth_pass s3cret77"), "{open}");
    let inventory = inventory_of(&INVENTORY.replace("loadbalancer_interface: eth0", "x: 1"));
    let fleet = fleet(&inventory, Secret::default());
    let (template, vars) = ("keepalived.conf.j2", BTreeMap::new());
    let request = PreviewRequest { host: "lb1", template, vars, secrets: false };
    let error = preview(&fleet, &Library::built_in(&BUILT_INS), request).unwrap_err().to_string();
    assert!(error.contains("set loadbalancer_interface"), "{error}");
}

fn inventory_of(text: &str) -> Inventory {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    std::fs::write(&file, text).unwrap();
    Inventory::load(file.path(), ExtraVars::new()).unwrap()
}

#[test]
fn s3_endpoint_is_reduced_to_host_and_port_only_for_k3s() {
    let s3 = "snapshot: {s3: {bucket: b, endpoint: 'http://minio:9000/', folder: f}}";
    let text = INVENTORY.replace("cluster_name: production", s3);
    let config =
        |with: &[(&str, serde_json::Value)]| render(&text, "server1", "snapshot-s3.yaml.j2", with);
    let k3s = config(&[("k3s_config", serde_json::json!({}))]);
    for line in
        ["etcd-s3-endpoint: minio:9000\n", "etcd-s3-insecure: true\n", "etcd-s3-folder: f\n"]
    {
        assert!(k3s.contains(line), "{k3s}");
    }
    let own = config(&[]);
    assert!(own.contains("http://minio:9000/") && !own.contains("insecure"), "{own}");
}
