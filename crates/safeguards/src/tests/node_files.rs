//! The files that `up` writes to nodes: user data, checks before writing, and second networks.

use k3sup_rs_core::error::ExitCode;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_protocol::{Facts, Nic, NicAddress};
use k3sup_rs_runner::files::library::Library;
use k3sup_rs_template::Var;
use serde_json::{Value as Json, json};

use super::*;
use crate::fake::FakeFile;

/// Returns a cluster in which `real_host` is not a lab host, and has a second network.
fn cluster(distribution: Distribution, real_host: &str, vars: &Json) -> TestCluster {
    let mut cluster = TestCluster::new(1, 1);
    cluster.fleet.distribution = distribution;
    cluster.options.skip_preflight = true;
    let mut world = cluster.world.lock();
    for host in &mut cluster.fleet.hosts {
        let defaults = json!({ "ansible_host": world.host(&host.name).address, "k3s_version": "v1.36.3+k3s1", "k3s_download": "hosts" });
        for (name, value) in defaults.as_object().unwrap().iter().chain(vars.as_object().unwrap()) {
            host.vars.set(name, Var::Template(value.clone()));
        }
    }
    let host = world.host(real_host);
    let nic = |name: &str, address: &str| Nic {
        name: name.to_owned(),
        addresses: vec![NicAddress {
            address: address.parse().unwrap(),
            prefix: 24,
            broadcast: None,
        }],
        ..Nic::default()
    };
    let mut facts = Facts {
        os_id: "debian".into(),
        service_manager: "systemd".into(),
        default_interface: Some("eth0".into()),
        ..Facts::default()
    };
    facts.machine.nics = vec![nic("eth0", &host.address), nic("eth1", "172.16.0.1")];
    host.system = Some(facts);
    // The fake cannot download a release.
    let program = FakeFile { content: Some("program".into()), mode: 0o755 };
    host.files.insert("/usr/local/bin/k3s-v1.36.3+k3s1".to_owned(), program);
    drop(world);
    cluster
}

/// Runs `up` and returns the mode and content of the files in `/etc` and the kubelet's on `host`.
/// The fake node of a real host never starts, so these are the files of its first start.
fn written_by_up(cluster: &mut TestCluster, host: &str) -> BTreeMap<String, (String, String)> {
    block_on(cluster.up()).unwrap();
    let files = cluster.world.lock().host(host).files.clone();
    let files =
        files.into_iter().filter(|(path, _)| path.starts_with("/etc/") || path.contains("kubelet"));
    let entry = |(path, file): (String, FakeFile)| {
        Some((
            path,
            (format!("{:04o}", file.mode), String::from_utf8(file.content?.to_vec()).unwrap()),
        ))
    };
    files.filter_map(entry).collect()
}

#[test]
fn user_data_has_exactly_the_files_that_up_writes() {
    let shared = json!({
        "tls_san": ["*.example.com"], "agent_token": "agents-only-token",
        "snapshot": { "s3": { "endpoint": "s3.example.com", "bucket": "backups" } },
        "service_environment": { "A": "it's $HOME" }, "k3s_env": { "A": "it's $HOME" },
        "kubelet_config": { "maxPods": 200 }, "k3s_registries": "mirrors: {}\n", "api_endpoint": "2001:db8::100",
    });
    let mut external = shared.clone();
    external["datastore_endpoint"] = "postgres://db.example.com:5432/k3s".into();
    for (distribution, vars, count) in [
        (Distribution::Embedded, &shared, 8),
        (Distribution::K3s, &shared, 11),
        (Distribution::K3s, &external, 11),
    ] {
        let mut cluster = cluster(distribution, "server1", vars);
        let vars =
            ["first", "with_token"].map(|name| (name.to_owned(), Var::Plain(true.into()))).into();
        let request =
            PreviewRequest { host: "server1", template: "cloud-init.yaml.j2", vars, secrets: true };
        let text = preview(&cluster.fleet, &Library::built_in(&BUILT_INS), request).unwrap().text;
        let data: Json = serde_yaml::from_str(&text).unwrap();
        let field = |file: &Json, name: &str| file[name].as_str().unwrap().to_owned();
        let entry = |file: &Json| {
            (field(file, "path"), (field(file, "permissions"), field(file, "content")))
        };
        let in_user_data: BTreeMap<_, _> =
            data["write_files"].as_array().unwrap().iter().map(entry).collect();
        assert_eq!(
            in_user_data,
            written_by_up(&mut cluster, "server1"),
            "{:#?}",
            cluster.results().last()
        );
        assert_eq!(in_user_data.len(), count, "{text}");
    }
}

#[test]
fn flannel_follows_the_node_address_only_to_a_second_network() {
    let config = |vars: Json| {
        let mut cluster = cluster(Distribution::K3s, "server1", &vars);
        let (_, text) =
            written_by_up(&mut cluster, "server1").remove("/etc/rancher/k3s/config.yaml").unwrap();
        serde_yaml::from_str::<Json>(&text).unwrap()
    };
    for (vars, interface) in [
        (json!({}), Json::Null),
        (json!({ "node_ip": "10.0.0.1" }), Json::Null),
        (json!({ "node_ip": "172.16.0.1" }), json!("eth1")),
        (json!({ "node_ip": "{{ ansible_eth1.ipv4.address }}" }), json!("eth1")),
        (json!({ "config": { "node-ip": "172.16.0.1,fd00::1" } }), json!("eth1")),
        (json!({ "node_ip": "172.16.0.1", "config": { "flannel-iface": "wg0" } }), json!("wg0")),
        (json!({ "node_ip": "172.16.0.1", "config": { "flannel-backend": "none" } }), Json::Null),
    ] {
        assert_eq!(config(vars.clone())["flannel-iface"], interface, "{vars}");
    }
    assert_eq!(
        config(json!({ "config": { "bind-address": "172.16.0.1" } }))["advertise-address"],
        "172.16.0.1"
    );
    assert_eq!(
        config(json!({ "config": { "bind-address": "10.0.0.1" } }))["advertise-address"],
        Json::Null
    );
}

#[test]
fn a_configuration_that_the_node_cannot_read_changes_nothing() {
    let mut cluster = TestCluster::new(2, 1);
    block_on(cluster.up()).unwrap();
    let (fleet, before) = (cluster.fleet.clone(), cluster.world.lock().end_state());
    for (host, name, value, expected) in [
        (1, "config", json!({ "node-lable": ["a=b"] }), "did you mean `node-label`"),
        (1, "config", json!({ "data-dir": "/data" }), "data-dir"),
        (1, "config", json!({ "bind-address": "172.16.0.1" }), "`bind-address`"),
        (1, "snapshot", json!({ "retention": "many" }), "etcd-snapshot-retention"),
        (2, "config", json!({ "node-taint": ["no-effect"] }), "node-taint"),
        (2, "service_environment", json!({ "A B": "c" }), "`service_environment`"),
    ] {
        cluster.fleet = fleet.clone();
        cluster.fleet.hosts[host].vars.set(name, Var::Plain(value));
        let failure = block_on(cluster.up()).unwrap_err();
        assert!(
            failure.code == ExitCode::BadInput && failure.message.contains(expected),
            "{failure}"
        );
        assert_eq!(cluster.world.lock().end_state(), before);
    }
}
