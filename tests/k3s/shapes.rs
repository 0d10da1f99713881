//! The steps of `support::k3s_shapes` on the fake K3s. `tests/hosts` runs them on a real K3s.

use std::process::Output;

use crate::k3s::adopt::{NodeInstallation, ThirdPartyCluster};
use crate::support::Lab;
use crate::support::k3s::{self, Release};
use crate::support::k3s_shapes::{self, Cluster, Shape};

struct FakeCluster {
    lab: Lab,
    shape: Shape,
}

impl FakeCluster {
    fn newer_binary(&self) -> String {
        Release::of("v1.36.4+k3s1").write(&self.lab.dir.path().join("newer/k3s"))
    }
}

impl Cluster for FakeCluster {
    fn shape(&self) -> Shape {
        self.shape
    }

    fn is_real(&self) -> bool {
        false
    }

    fn run(&mut self, arguments: &[&str]) -> Output {
        self.lab.command(arguments).env("HOME", self.lab.dir.path()).output().unwrap()
    }

    fn kubectl(&self, arguments: &[&str]) -> Option<String> {
        let server = self.shape.api_server();
        let is_installed = self.lab.host_dir(server).join("usr/local/bin/k3s").exists();
        is_installed.then(|| k3s::kubectl(&self.lab, server, arguments).ok()).flatten()
    }

    fn join_arguments(&self) -> Vec<String> {
        let (net, key) = (&self.lab.net, k3s::beside(&self.lab, "client_key"));
        let line = format!(
            "--ip {net}.21 --server-ip {} --ssh-port 2222 --ssh-key {} -e k3s_binary={}",
            self.lab.server_address(self.shape.servers()),
            key.display(),
            self.newer_binary()
        );
        line.split(' ').map(str::to_owned).collect()
    }

    fn use_newer_release(&mut self) {
        self.lab.replace_in_inventory(k3s::fake(), &self.newer_binary());
    }

    fn turn_on(&mut self, setting: &str) {
        self.lab.replace_in_inventory(" config: {", &format!(" config: {{{setting}: true, "));
    }

    fn lose_store(&mut self, server: &str) {
        super::restore::lose(&self.lab, server);
    }
}

fn run(shape: Shape) {
    let lab = k3s::lab(shape.servers(), 1, "    config: {}\n");
    for number in 1..=shape.servers() {
        if let Some(role) = shape.role(number) {
            let host = format!("server{number}: {{");
            lab.replace_in_inventory(&host, &format!("{host}server_role: {role}, "));
        }
    }
    if shape == Shape::ExternalDatastore {
        lab.add_vars("    datastore_endpoint: postgres://k3s@db.example.com/k3s\n");
    }
    k3s::provide_ca(&lab);
    k3s_shapes::run(&mut FakeCluster { lab, shape });
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn one_server_meets_every_command() {
    run(Shape::OneServer);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn three_servers_meet_every_command() {
    run(Shape::ThreeServers);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn split_roles_meet_every_command() {
    run(Shape::SplitRoles);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn an_external_datastore_meets_every_command() {
    run(Shape::ExternalDatastore);
}

#[test]
fn the_only_control_plane_server_is_not_removed() {
    let lab = k3s::lab_for_refusals(2);
    lab.replace_in_inventory("server1: {", "server1: {server_role: etcd, ");
    lab.replace_in_inventory("server2: {", "server2: {server_role: control-plane, ");
    let output = lab.command(["remove", "server2", "--yes"]).output().unwrap();
    let text = crate::support::shown(&output);
    assert!(output.status.code() == Some(6) && text.contains("runs the API"), "{text}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn no_command_takes_the_only_api_server_down_for_good() {
    let lab = k3s::lab(2, 0, "    config: {secrets-encryption: true}\n");
    lab.replace_in_inventory("server1: {", "server1: {server_role: etcd, ");
    lab.replace_in_inventory("server2: {", "server2: {server_role: control-plane, ");
    lab.up(&[]);
    let assert_refused = |arguments: &[&str], reason: &str| {
        let output = lab.operate(arguments);
        let text = crate::support::shown(&output);
        assert!(output.status.code() == Some(6) && text.contains(reason), "{arguments:?}: {text}");
    };
    assert_refused(&["reset", "--limit", "server2"], "runs the API");

    assert_refused(&["replace", "server2"], "runs the API");

    let keys =
        lab.host_dir("server2").join("var/lib/rancher/k3s/server/cred/encryption-config.json");
    lab.replace_in_inventory("config: {", "config: {debug: true, ");
    for command in [&["restart"][..], &["up"], &["certificate", "rotate"]] {
        std::fs::write(&keys, "{\"kind\":").unwrap();
        assert_refused(command, "encryption-config.json is damaged");
        let advice = crate::support::shown(&lab.run(["doctor", "-i", lab.inventory_path()]));
        assert!(advice.contains("on server2 to a safe place"), "{advice}");
        std::fs::remove_file(&keys).unwrap();
        lab.operate_ok(command);
        assert!(keys.exists(), "{command:?}");
    }

    let key = lab.host_dir("server1").join("var/lib/rancher/k3s/server/tls/server-ca.key");
    lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
    std::fs::write(&key, "").unwrap();
    let advice = crate::support::shown(&lab.run(["doctor", "-i", lab.inventory_path()]));
    assert!(advice.contains("server-ca.key on server1 to a safe place"), "{advice}");
    assert_refused(&["restore", "--snapshot", "latest"], "server-ca.key is damaged");
    std::fs::remove_file(&key).unwrap();
    // A server that joins receives all its keys.
    std::fs::write(&keys, "{\"kind\":").unwrap();
    lab.operate_ok(&["restore", "--snapshot", "latest"]);

    // Without its kubeconfig, the server also seems not to respond.
    let config = lab.host_dir("server2").join("etc/rancher/k3s");
    std::fs::rename(&config, config.with_extension("lost")).unwrap();
    assert_refused(&["restart", "--limit", "server2"], "config.yaml is missing");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn the_api_moves_to_another_host_as_the_refusals_advise() {
    let lab = k3s::lab(4, 0, "");
    for (host, role) in
        [(1, "etcd"), (2, "control-plane"), (3, "control-plane"), (4, "control-plane")]
    {
        let host = format!("server{host}: {{");
        lab.replace_in_inventory(&host, &format!("{host}server_role: {role}, "));
    }
    let whole = std::fs::read_to_string(lab.inventory_path()).unwrap();
    let list_only = |hosts: [&str; 2]| {
        let is_listed = |line: &&str| {
            !line.contains("control-plane")
                || hosts.iter().any(|it| line.trim_start().starts_with(it))
        };
        let text = whole.lines().filter(is_listed).collect::<Vec<_>>().join("\n");
        std::fs::write(lab.inventory_path(), text).unwrap();
    };
    list_only(["server2", "server2"]);
    lab.up(&[]);
    list_only(["server2", "server3"]);
    lab.up(&[]);
    lab.operate_ok(&["remove", "server2"]);
    list_only(["server3", "server4"]);
    lab.operate_ok(&["replace", "server3", "--with", "server4"]);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn only_a_shared_setting_of_adopted_servers_needs_all_of_them() {
    let others = ThirdPartyCluster::new(2, 0);
    let url = format!("https://{}:6443", others.lab.server_address(1));
    for (host, flags) in [
        ("server1", &["--cluster-init", "--disable-apiserver"][..]),
        ("server2", &["--disable-etcd", "--server", &url]),
    ] {
        let environment = "K3S_TOKEN=s3cret\n";
        let node =
            NodeInstallation { service: "k3s", command: "server", flags, environment, config: "" };
        others.install(host, &node);
    }
    others.adopt_with_fake();
    let limited = |config: &str| {
        let variable = format!("{{config: {config}}}");
        let arguments =
            ["up", "-i", &others.adopted, "--limit", "server1", "--check", "-e", &variable];
        crate::support::shown(&others.run(&[&arguments[..], &["--accept-inventory"]].concat()))
    };
    let is_refused = |config| limited(config).contains("include all servers in --limit");
    assert!(is_refused("{disable-helm-controller: true}"));
    others.up(&["-e", "{config: {disable-helm-controller: true}}"]);
    assert!(!is_refused("{disable-helm-controller: true, debug: true}"));
    assert!(is_refused("{}"), "{}", limited("{}"));
}
