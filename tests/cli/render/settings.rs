//! Inventory settings that must reach the rendered files, or be named.

use serde_json::{Value as Json, json};

use super::*;
use crate::support::Lab;

/// Runs `render` for K3s with `vars` in `all` and `server1` on the first server.
fn render(args: &str, vars: &Json, server1: &Json) -> Output {
    let merged = |mut base: Json, more: &Json| {
        base.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        base
    };
    let host = |number: u8| json!({ "ansible_host": format!("192.0.2.{number}") });
    let inventory = json!({ "all": {
        "vars": merged(json!({ "distribution": "k3s", "token": "hunter22hunter22hunter22hunter22" }), vars),
        "children": {
            "servers": { "hosts": { "server1": merged(host(11), server1), "server2": host(12) } },
            "agents": { "hosts": { "agent1": host(21) } },
            "loadbalancers": { "hosts": { "lb1": host(31), "lb2": host(32) } },
        },
    } });
    let fixture = RenderFixture::new();
    std::fs::write(fixture.path("inventory.yaml"), format!("{inventory:#}")).unwrap();
    fixture.render(&args.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_shows(output: &Output, code: i32, expected: &[&str]) {
    assert_eq!(output.status.code(), Some(code), "{}", shown(output));
    for text in expected {
        assert!(shown(output).contains(text), "{text}: {}", shown(output));
    }
}

#[test]
fn user_data_has_the_datastore_s3_the_kubelet_and_the_endpoint() {
    let vars = json!({
        "api_endpoint": "api.example.com", "datastore_endpoint": "postgres://db.example.com:5432/k3s",
        "kubelet_config": { "maxPods": 200 }, "snapshot": { "s3": { "endpoint": "s3.example.com", "bucket": "backups" } },
    });
    for file in ["cloud-init", "k3os"] {
        let server = render(&format!("{file} --host server1 --first"), &vars, &json!({}));
        assert_shows(
            &server,
            0,
            &["datastore-endpoint: \"postgres://db", "etcd-s3-bucket: backups", "maxPods: 200"],
        );
        assert!(!shown(&server).contains("cluster-init"), "{}", shown(&server));
        let agent = render(&format!("{file} --host agent1"), &vars, &json!({}));
        assert_shows(&agent, 0, &["server: https://api.example.com:6443", "maxPods: 200"]);
    }
    let joining = render("cloud-init --host server1", &json!({}), &json!({}));
    assert_shows(&joining, 0, &["server: https://192.0.2.12:6443"]);
}

#[test]
fn user_data_names_what_it_leaves_out() {
    let vars = json!({
        "datastore_endpoint": "postgres://u:hunter2@db/k3s", "firewall": true, "k3s_env": { "API_TOKEN": "hunter3" },
        "snapshot": { "s3": { "bucket": "b", "access_key": "a", "secret_key": "hunter4" } },
    });
    let output = render("cloud-init --host server1", &vars, &json!({}));
    let withheld = [
        "datastore.yaml holds a secret",
        "snapshot-s3.yaml holds a secret",
        "k3s.service.env holds a secret",
    ];
    assert_shows(
        &output,
        0,
        &[&withheld[..], &["cannot apply `firewall`", "node-name: server1"]].concat(),
    );
    assert!(!shown(&output).contains("hunter"), "{}", shown(&output));
    assert_shows(
        &render("cloud-init --host server1 --with-token", &vars, &json!({})),
        0,
        &["hunter2@", "hunter3", "hunter4"],
    );
}

#[test]
fn an_ipv6_endpoint_has_brackets_in_urls_only() {
    let output = render(
        "cloud-init --host server2",
        &json!({ "api_endpoint": "2001:db8::100" }),
        &json!({}),
    );
    assert_shows(&output, 0, &["server: https://[2001:db8::100]:6443\n", "- 2001:db8::100\n"]);
}

#[test]
fn keepalived_checks_where_the_balancer_listens() {
    for (name, value, code, expected) in [
        ("loadbalancer_bind", json!("{{ ansible_host }}"), 0, "https://192.0.2.31:6443/ping"),
        ("loadbalancer_bind", json!("0.0.0.0"), 0, "https://127.0.0.1:6443/ping"),
        ("loadbalancer_bind", json!("2001:db8::31"), 0, "https://[2001:db8::31]:6443/ping"),
        ("loadbalancer_bind", json!("192.0.2.10"), 5, "loadbalancer_bind"),
        ("loadbalancer_ports", json!([443, 9345]), 0, "https://127.0.0.1:9345/ping"),
        ("loadbalancer_ports", json!([443]), 5, "loadbalancer_ports"),
    ] {
        let vars = json!({
            "loadbalancer_vip": "192.0.2.10/24", "loadbalancer_interface": "eth0", "loadbalancer_vip_password": "s3cret77", name: value,
        });
        assert_shows(&render("keepalived --host lb1", &vars, &json!({})), code, &[expected]);
    }
}

#[test]
fn a_value_never_becomes_a_line_of_its_own() {
    for (args, name, value) in [
        ("haproxy", "loadbalancer_check_path", json!("/ping\nsecond line")),
        ("keepalived --host lb1", "loadbalancer_interface", json!("eth0\nsecond line")),
        (
            "cloud-init --host server1 --first",
            "sysctl",
            json!({ "vm.swappiness": "1\nsecond line" }),
        ),
    ] {
        let vars = json!({ "loadbalancer_vip": "192.0.2.10", "loadbalancer_vip_password": "s3cret77", name: value });
        assert_shows(&render(args, &vars, &json!({})), 5, &[name]);
    }
}

#[test]
fn joins_and_balancers_use_the_second_network() {
    for server1 in [
        json!({ "node_ip": "10.0.0.11" }),
        json!({ "node_ip": "10.0.0.11,fd00::11" }),
        json!({ "config": { "node-ip": "10.0.0.11" } }),
        json!({ "config": { "node-ip": ["10.0.0.11", "fd00::11"] } }),
        json!({ "extra_server_args": "--node-ip=10.0.0.11" }),
        json!({ "config": { "bind-address": "10.0.0.11" } }),
    ] {
        let render = |args| render(args, &json!({}), &server1);
        assert_shows(&render("haproxy"), 0, &["server server1 10.0.0.11:6443 "]);
        for args in ["cloud-init --host agent1", "cloud-init --host server2"] {
            assert_shows(&render(args), 0, &["server: https://10.0.0.11:6443\n"]);
        }
    }
    let config = render(
        "config --host server1",
        &json!({}),
        &json!({ "config": { "node-ip": "10.0.0.11" } }),
    );
    assert_shows(&config, 0, &["node-ip: 10.0.0.11", "`flannel-iface` is left out"]);
}

#[test]
#[ignore = "needs OpenSSL: run `cargo xtask test`"]
fn a_wildcard_name_reaches_the_certificate_of_a_running_server() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    lab.up(&["-e", r#"{tls_san: ["*.example.com"]}"#]);
    lab.wait_until_healthy(1, 1);
    let address = format!("{}:6443", lab.server_address(1));
    let script = "openssl s_client -connect \"$0\" </dev/null | openssl x509 -noout -text";
    prerequisites::program("openssl");
    assert_shows(&run_validator("sh", &["-c", script, &address]), 0, &["DNS:*.example.com"]);
}

#[test]
fn a_fact_that_only_the_host_knows_is_named() {
    let server1 = json!({ "extra_server_args": "--node-ip {{ ansible_eth1.ipv4.address }}" });
    for args in ["config --host server1", "cloud-init --host server1"] {
        assert_shows(&render(args, &json!({}), &server1), 5, &["ansible_eth1"]);
    }
    let expected = ["server1: its SSH address is used", "ansible_eth1"];
    assert_shows(&render("haproxy", &json!({}), &server1), 0, &expected);
}
