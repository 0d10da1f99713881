//! Puts awkward text into each variable of each built-in template, past the inventory's validation.

use k3sup_rs_protocol::layout::{Distribution, Layout};
use serde_json::{Value as Json, json};

use super::*;
use crate::distribution::BUILT_INS;
use crate::distribution::embedded_files;

const AWKWARD: [&str; 6] = [
    "a\nsecond: line",
    "*.example.com",
    "a b'c\"d $e `f` #g: h\\i %j; {k} [l], é😀",
    "it's",
    "a\rb\u{2028}c",
    "end\\",
];

/// Returns the variables that templates read, each with `text` in one place.
fn variables(text: &str) -> Vec<(&'static str, Json)> {
    let scalars = [
        "admin_kubeconfig",
        "api_endpoint",
        "api_port",
        "cloud_init_binary_sha256",
        "cloud_init_binary_url",
        "coredns_image",
        "datastore_endpoint",
        "k3s_artifact_url",
        "k3s_channel",
        "k3s_channel_url",
        "k3s_version",
        "kube_vip_image",
        "kubectl_binary",
        "loadbalancer_bind",
        "loadbalancer_check_interval",
        "loadbalancer_check_path",
        "loadbalancer_check_port",
        "loadbalancer_check_timeout",
        "loadbalancer_drain",
        "loadbalancer_interface",
        "loadbalancer_maxconn",
        "loadbalancer_nginx_user",
        "loadbalancer_router_id",
        "loadbalancer_vip",
        "loadbalancer_vip_password",
        "k3sup_node_name",
    ];
    let lists = [
        "dns_nameservers",
        "entry_names",
        "k3os_data_sources",
        "kernel_modules",
        "node_labels",
        "node_taints",
        "ntp_servers",
        "peers",
        "ssh_authorized_keys",
        "tls_san",
    ];
    let mut variables: Vec<_> = scalars.map(|name| (name, json!(text))).into();
    variables.extend(lists.map(|name| (name, json!([text]))));
    for name in ["k3s_env", "service_environment", "sysctl"] {
        variables.extend([(name, json!({ "KEY": text })), (name, json!({ text: "value" }))]);
    }
    variables.extend([
        ("loadbalancer_ports", json!([6443, text])),
        ("config", json!({ "etcd-snapshot-dir": text, "node-label": [format!("a={text}")] })),
        ("k3sup_mounts", json!({ "stdout_lines": [text] })),
        ("k3s_config", json!({ "kubelet-arg": [text] })),
        ("snapshot", json!({ "s3": { "config_secret": text } })),
        ("snapshot", json!({ "s3": { "folder": text }, "monitor": { "image": text, "schedule": text, "max_age_minutes": text } })),
        ("snapshot", json!({ "name": text, "s3": {} })),
    ]);
    let layout = Layout::new(Distribution::Embedded, Role::Server, Some(&format!("/{text}")));
    variables.push(("layout", json!(layout)));
    for field in ["releases_dir", "cluster_cidr", "dns_address", "domain"] {
        let mut node = kubernetes_node();
        node[field] = json!(text);
        variables.push(("kubernetes_node", node));
    }
    variables
}

/// Returns what a run computes for a built-in node that runs Kubernetes.
pub(super) fn kubernetes_node() -> Json {
    json!({
        "releases_dir": "/opt/kubernetes",
        "runs_pods": true,
        "nodes_without_pods": 0,
        "cluster_cidr": "10.42.0.0/16",
        "dns_address": "10.43.0.10",
        "domain": "cluster.local",
    })
}

/// Returns what a run computes for a server with `api_vip`.
pub(super) fn vrrp_instance() -> Json {
    json!({
        "address": "10.0.0.9", "port": 6443, "interface": "eth0", "source": "10.0.0.1",
        "source_interface": "eth0", "peers": [], "router_id": 9, "priority": 250,
    })
}

/// Returns what a value must not change: the structure of YAML, the syntax check of a script, or
/// else the number of lines.
fn structure(template: &str, text: &str) -> Json {
    fn shape(value: &Json) -> Json {
        match value {
            Json::Array(items) => items.iter().map(shape).collect(),
            Json::Object(map) => json!({ "values": map.values().map(shape).collect::<Vec<_>>() }),
            Json::String(_) => "".into(),
            other => other.clone(),
        }
    }
    if template.ends_with(".yaml.j2") {
        let parse = |document| {
            <Json as serde::Deserialize>::deserialize(document)
                .unwrap_or_else(|error| panic!("{error}: {text}"))
        };
        serde_yaml::Deserializer::from_str(text).map(|document| shape(&parse(document))).collect()
    } else if [".sh.j2", ".openrc.j2", "env.j2"].iter().any(|suffix| template.ends_with(suffix)) {
        std::process::Command::new("sh").args(["-n", "-c", text]).status().unwrap().success().into()
    } else {
        text.split(['\n', '\r']).count().into()
    }
}

#[test]
#[ignore = "slow: renders each template for each variable and text"]
fn no_value_changes_the_structure_of_a_file() {
    let k3s = INVENTORY.replace("cluster_name: production", "distribution: k3s");
    let fleets = [INVENTORY, &k3s].map(|text| fleet(&inventory_of(text), Secret::new(TOKEN)));
    let templates =
        embedded_files().filter_map(|(path, text)| Some((path.strip_prefix("templates/")?, *text)));
    let (mut quoted, mut refused) = (0, 0);
    for (template, source) in templates.filter(|(name, _)| *name != "haproxy.service.j2") {
        let is_balancer =
            ["haproxy", "nginx", "keepalived"].iter().any(|name| template.starts_with(name));
        let is_agent = template.contains("agent") || template.contains("register");
        let host = if is_balancer {
            "lb1"
        } else if is_agent {
            "agent1"
        } else {
            "server2"
        };
        let render = |name: &str, value: &Json| {
            let needs_k3s = template.starts_with("k3")
                || (template.starts_with("cloud-init") && name.starts_with("k3s"));
            let mut vars = BTreeMap::from(
                joins(false).map(|(name, value)| (name.to_owned(), Var::Plain(value))),
            );
            if ["coredns.yaml.j2", "killall.sh.j2"].contains(&template) {
                vars.insert("kubernetes_node".to_owned(), Var::Plain(kubernetes_node()));
            }
            for (name, value) in [
                ("k3sup_vip", vrrp_instance()),
                ("k3sup_vip_check", json!("/check")),
                ("k3sup_mounts", json!({ "stdout_lines": ["/mnt/a"] })),
                ("admin_kubeconfig", json!("/admin")),
                ("kubectl_binary", json!("/k3s")),
                ("enter", json!(false)),
                ("datastore_endpoint", json!("postgres://db")),
                ("cloud_init_binary_url", json!("https://example.com")),
                ("snapshot", json!({ "s3": {} })),
                (name, value.clone()),
            ] {
                vars.insert(name.to_owned(), Var::Plain(value));
            }
            let request = PreviewRequest { host, template, vars, secrets: true };
            preview(&fleets[usize::from(needs_k3s)], &Library::built_in(&BUILT_INS), request)
                .map(|preview| preview.text)
        };
        for (index, (name, plain)) in
            variables("word").iter().enumerate().filter(|(_, (name, _))| source.contains(name))
        {
            let expected = structure(
                template,
                &render(name, plain).unwrap_or_else(|error| panic!("{template}, {name}: {error}")),
            );
            for text in AWKWARD {
                // As in K3s, a comma separates labels.
                let text = if template == "labels.yaml.j2" { &text.replace(',', "") } else { text };
                match render(name, &variables(text)[index].1) {
                    Ok(rendered) => {
                        assert_eq!(
                            structure(template, &rendered),
                            expected,
                            "{template}, {name}: {rendered}"
                        );
                        quoted += 1;
                    }
                    Err(error) => {
                        // A run computes these, so an error names the setting that they come from.
                        let computed = [
                            "admin_kubeconfig",
                            "k3sup_mounts",
                            "kubectl_binary",
                            "kubernetes_node",
                            "layout",
                            "k3sup_node_name",
                        ];
                        let is_named = error.message.contains(name) || computed.contains(name);
                        assert!(
                            is_named || error.message.contains("would not start"),
                            "{template}, {name}: {error}"
                        );
                        refused += 1;
                    }
                }
            }
        }
    }
    assert!(quoted > 200 && refused > 50, "{quoted} quoted, {refused} refused");
}
