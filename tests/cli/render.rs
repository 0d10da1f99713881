//! The output of `render`, validated by the programs that consume it.

mod quoting;
mod settings;

use std::path::PathBuf;
use std::process::{Command, Output};

use crate::support;
use crate::support::{prerequisites, shown};

const INVENTORY: &str = "
all:
  vars:
    cluster_name: rendered
    token: hunter22hunter22hunter22hunter22
    loadbalancer_vip: 192.0.2.10/24
    loadbalancer_vip_password: s3cret77
    loadbalancer_interface: lo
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
        server3: {ansible_host: 192.0.2.13}
    agents:
      hosts:
        agent1: {ansible_host: agent1.example.com}
    loadbalancers:
      hosts:
        lb1: {ansible_host: 192.0.2.21}
        lb2: {ansible_host: 192.0.2.22}
";

/// An inventory in a directory of its own.
struct RenderFixture(tempfile::TempDir);

impl RenderFixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("inventory.yaml"), INVENTORY).unwrap();
        Self(dir)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn render(&self, args: &[&str]) -> Output {
        Command::new(support::BINARY)
            .arg("render")
            .args(args)
            .arg("-i")
            .arg(self.path("inventory.yaml"))
            .env("XDG_CONFIG_HOME", self.path("config"))
            .env("NO_COLOR", "1")
            .current_dir(self.0.path())
            .output()
            .unwrap()
    }

    /// Renders `args`, applies the replacements in `change`, and writes the result to the file
    /// `name`.
    fn file(&self, name: &str, args: &[&str], change: &[(&str, &str)]) -> PathBuf {
        let output = self.render(args);
        assert!(output.status.success(), "{}", shown(&output));
        let mut text = String::from_utf8(output.stdout).unwrap();
        for (from, to) in change {
            text = text.replace(from, to);
        }
        std::fs::write(self.path(name), text).unwrap();
        self.path(name)
    }
}

/// Runs the program that a rendered file is meant for.
fn run_validator(program: &str, args: &[&str]) -> Output {
    Command::new(prerequisites::program(program)).args(args).output().unwrap()
}

#[test]
#[ignore = "needs root, HAProxy, nginx and keepalived: run `cargo xtask test`"]
fn load_balancers_accept_the_rendered_configurations() {
    let fixture = RenderFixture::new();
    let haproxy = fixture.file("haproxy.cfg", &["haproxy"], &[]);
    let output = run_validator("haproxy", &["-c", "-f", haproxy.to_str().unwrap()]);
    assert!(output.status.success(), "{}", shown(&output));
    // Replace the paths that only root may open.
    let own = fixture.path("own");
    let own = own.to_str().unwrap();
    let changes = [("/run/nginx.pid", own), ("/var/log/nginx/error.log", own)];
    let nginx = fixture.file("nginx.conf", &["nginx"], &changes);
    prerequisites::file("/usr/lib/nginx/modules/ngx_stream_module.so");
    let output = run_validator("nginx", &["-t", "-q", "-c", nginx.to_str().unwrap()]);
    assert!(output.status.success(), "{}", shown(&output));
    // keepalived checks its configuration only for root.
    prerequisites::root();
    // keepalived requires an existing interface that is not a loopback.
    let interfaces = std::fs::read_dir("/sys/class/net").unwrap().flatten();
    let mut interfaces = interfaces.map(|entry| entry.file_name().into_string().unwrap());
    let interface = interfaces
        .find(|name| name.starts_with('e'))
        .expect("an Ethernet interface for keepalived");
    let interface = format!("loadbalancer_interface={interface}");
    let args = ["keepalived", "--host", "lb2", "--with-token", "-e", &interface];
    let keepalived = fixture.file("keepalived.conf", &args, &[]);
    let output = run_validator("keepalived", &["-t", "-f", keepalived.to_str().unwrap()]);
    assert!(output.status.success(), "{}", shown(&output));
    // VRRP for IPv6 has no password, so none is written.
    let v6 = ["-e", "loadbalancer_vip=2001:db8::10/64", "-e", "node_ip=2001:db8::22"];
    let args = ["keepalived", "--host", "lb2", "-e", &interface];
    let keepalived = fixture.file("keepalived6.conf", &[&args[..], &v6].concat(), &[]);
    let text = std::fs::read_to_string(&keepalived).unwrap();
    assert!(text.contains("vrrp_version 3") && text.contains("2001:db8::10/64"), "{text}");
    assert!(!text.contains("auth_pass"), "{text}");
    let output = run_validator("keepalived", &["-t", "-f", keepalived.to_str().unwrap()]);
    assert!(output.status.success(), "{}", shown(&output));
}

#[test]
#[ignore = "needs HAProxy: run `cargo xtask test`"]
fn balancers_with_ipv6_listen_on_it() {
    let fixture = RenderFixture::new();
    let v6 = ["--host", "lb1", "-e", "node_ip=2001:db8::21"];
    let haproxy = fixture.file("haproxy6.cfg", &[&["haproxy"][..], &v6].concat(), &[]);
    let text = std::fs::read_to_string(&haproxy).unwrap();
    assert!(text.contains("bind :::6443 v4v6"), "{text}");
    let output = run_validator("haproxy", &["-c", "-f", haproxy.to_str().unwrap()]);
    assert!(output.status.success(), "{}", shown(&output));
    let nginx = fixture.file("nginx6.conf", &[&["nginx"][..], &v6].concat(), &[]);
    assert!(std::fs::read_to_string(&nginx).unwrap().contains("listen [::]:6443"));
}

#[test]
fn an_agent_gets_no_settings_of_servers() {
    let fixture = RenderFixture::new();
    let config = "{config: {etcd-arg: [quota-backend-bytes=4294967296], node-label: [rack=a], tls-san+: [x]}}";
    let of = |host: &str| {
        let file = fixture.file(host, &["config", "--host", host, "-e", config], &[]);
        std::fs::read_to_string(file).unwrap()
    };
    let (server, agent) = (of("server1"), of("agent1"));
    assert!(server.contains("quota-backend-bytes") && server.contains("rack=a"), "{server}");
    assert!(agent.contains("rack=a"), "{agent}");
    assert!(!agent.contains("quota-backend-bytes") && !agent.contains("tls-san"), "{agent}");
}

#[test]
fn user_data_for_k3s_has_the_settings_of_its_role_and_the_inventorys_channel() {
    let fixture = RenderFixture::new();
    let vars = "{distribution: k3s, k3s_channel: v1.35, k3s_env: {HTTPS_PROXY: 'http://proxy:3128'}, \
                config: {flannel-backend: none, tls-san: [x], node-label: [rack=a]}}";
    let of = |host: &str| {
        let file = fixture.file(host, &["cloud-init", "--host", host, "-e", vars], &[]);
        std::fs::read_to_string(file).unwrap()
    };
    let (server, agent) = (of("server2"), of("agent1"));
    for expected in ["flannel-backend: none", "- x\n", "- 192.0.2.10\n", "node-ip: 192.0.2.12"] {
        assert!(server.contains(expected), "{expected}: {server}");
    }
    assert!(!server.contains("loadbalancer.yaml"), "the names are in the settings: {server}");
    assert!(agent.contains("- rack=a"), "{agent}");
    for key in ["flannel-backend", "tls-san", "node-ip"] {
        assert!(!agent.contains(key), "a K3s agent exits on `{key}`: {agent}");
    }
    for expected in ["INSTALL_K3S_CHANNEL=v1.35 ", "HTTPS_PROXY=http://proxy:3128 "] {
        assert!(agent.contains(expected), "{expected}: {agent}");
    }
}

#[test]
fn user_data_has_the_files_that_a_profile_names() {
    let (fixture, vars) = (RenderFixture::new(), "{distribution: k3s, cluster_hardened: true}");
    let file = fixture.file("data", &["cloud-init", "--host", "server2", "-e", vars], &[]);
    let text = std::fs::read_to_string(file).unwrap();
    for expected in ["kind: Policy", "kind: AdmissionConfiguration"] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[test]
#[ignore = "needs systemd and cloud-init: run `cargo xtask test`"]
fn systemd_and_cloud_init_accept_the_rendered_files() {
    let fixture = RenderFixture::new();
    let binary = [("/usr/local/bin/k3sup-rs", support::BINARY)];
    for (name, host) in [("k3sup.service", "server1"), ("k3sup-agent.service", "agent1")] {
        let unit = fixture.file(name, &["systemd", "--host", host], &binary);
        let output = run_validator("systemd-analyze", &["verify", unit.to_str().unwrap()]);
        assert!(output.status.success(), "{}", shown(&output));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!stderr.contains(name), "{stderr}");
    }
    let first = ["cloud-init", "--host", "server1", "--first"];
    for (name, args) in [
        ("first", first.as_slice()),
        ("server", &["cloud-init", "--host", "server2"]),
        ("k3s", &["cloud-init", "--host", "agent1", "--with-token", "-e", "distribution=k3s"]),
    ] {
        let data = fixture.file(name, args, &[]);
        let output = run_validator("cloud-init", &["schema", "-c", data.to_str().unwrap()]);
        assert!(output.status.success(), "{name}: {}", shown(&output));
    }
}

#[test]
fn a_token_is_printed_only_when_asked_for_and_never_without_a_warning() {
    let fixture = RenderFixture::new();
    let k3s = ["k3os", "--host", "server2"];
    let plain = fixture.render(&k3s);
    assert!(!shown(&plain).contains("hunter22"), "{}", shown(&plain));
    let open = fixture.render(&[k3s.as_slice(), &["--with-token"]].concat());
    assert!(
        String::from_utf8_lossy(&open.stdout).contains("token: \"hunter22"),
        "{}",
        shown(&open)
    );
    assert!(String::from_utf8_lossy(&open.stderr).contains("warning: "), "{}", shown(&open));
    // A built-in node only joins a cluster that it can verify.
    let local = INVENTORY.replace("ansible_host: 192.0.2.", "ansible_host: 127.0.0.");
    std::fs::write(fixture.path("inventory.yaml"), local).unwrap();
    let offline = "ansible_port=1";
    let bare = fixture.render(&["cloud-init", "--host", "server2", "--with-token", "-e", offline]);
    assert_eq!(bare.status.code(), Some(5), "{}", shown(&bare));
    assert!(String::from_utf8_lossy(&bare.stderr).contains("token show"), "{}", shown(&bare));
}

#[test]
fn an_ambiguous_or_inapplicable_host_is_refused() {
    let fixture = RenderFixture::new();
    let two = fixture.render(&["keepalived"]);
    assert_eq!(two.status.code(), Some(5));
    assert!(String::from_utf8_lossy(&two.stderr).contains("--host: lb1, lb2"), "{}", shown(&two));
    let other = fixture.render(&["haproxy", "--host", "server1"]);
    assert_eq!(other.status.code(), Some(5));
    assert!(
        String::from_utf8_lossy(&other.stderr).contains("it applies to: lb1"),
        "{}",
        shown(&other)
    );
}
