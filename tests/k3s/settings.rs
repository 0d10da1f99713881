//! K3s settings and commands beyond the initial installation, on lab hosts with the real engine and
//! the fake K3s.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

use crate::support::k3s::{self, state};
use crate::support::{Lab, shown, unchanged_hosts};

const SERVERS: [&str; 3] = ["server1", "server2", "server3"];

fn encryption(lab: &Lab) -> Value {
    let printed =
        lab.ok(["secrets-encrypt", "status", "-i", lab.inventory_path(), "--output", "json"]);
    serde_json::from_str(&printed).unwrap()
}

fn encrypt<'a>(lab: &'a Lab, subcommand: &'a str) -> [&'a str; 5] {
    ["secrets-encrypt", subcommand, "-i", lab.inventory_path(), "--yes"]
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn secrets_are_encrypted_in_a_cluster_that_runs_and_get_new_keys() {
    let lab = k3s::lab(3, 0, "    config: {secrets-encryption: false}\n");
    lab.up(&[]);
    assert_eq!(encryption(&lab)["enable"], Value::Null);
    let rotate = lab.run(encrypt(&lab, "rotate-keys"));
    assert_eq!(rotate.status.code(), Some(2), "{}", shown(&rotate));
    assert!(shown(&rotate).contains("secrets-encrypt enable"), "{}", shown(&rotate));
    let early = lab.run(encrypt(&lab, "enable"));
    assert!(shown(&early).contains("`secrets-encryption: true`"), "{}", shown(&early));

    // With `up`, each server would generate its own key.
    lab.replace_in_inventory("secrets-encryption: false", "secrets-encryption: true");
    let up = lab.run(["up", "-i", lab.inventory_path(), "--yes"]);
    assert_eq!(up.status.code(), Some(2), "{}", shown(&up));
    assert!(shown(&up).contains("secrets-encrypt enable"), "{}", shown(&up));

    lab.ok(encrypt(&lab, "enable"));
    let on = encryption(&lab);
    assert_eq!((&on["enable"], &on["hashmatch"]), (&true.into(), &true.into()), "{on}");
    assert_eq!(on["stage"], "reencrypt_finished");
    assert!(state(&lab)["keys_apart"].is_null(), "a server generated its own key");
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), SERVERS.len(), "{again}");

    let before = on["activekey"].clone();
    lab.ok(encrypt(&lab, "rotate-keys"));
    let after = encryption(&lab);
    assert_ne!(after["activekey"], before);
    assert_eq!(after["hashmatch"], true, "{after}");
    let text = lab.ok(["secrets-encrypt", "status", "-i", lab.inventory_path()]);
    assert!(text.contains("All servers have the same keys."), "{text}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn no_server_is_stopped_for_a_setting_whose_file_is_missing() {
    let lab = k3s::lab(1, 0, "");
    lab.up(&[]);
    let path = lab.host_dir("server1").join("etc/mine").display().to_string();
    for (key, value) in [
        ("kube-apiserver-arg", format!("['audit-policy-file={path}']")),
        ("flannel-conf", path.clone()),
    ] {
        let config = format!("config: {{{key}: {value}}}");
        let output = lab.refused("up", &["-e", &format!("{{{config}}}")], 2);
        assert!(output.contains(&format!("{key} names {path}")), "{output}");
        let with_file = format!("{{{config}, files: [{{dest: /etc/mine, content: text}}]}}");
        lab.refused("up", &["--check", "-e", &with_file], 7);
    }
    // A file creates its directory, but no path with which its name only starts.
    let config = format!("config: {{kubelet-arg: ['config-dir={path}/']}}");
    for (file, code) in [("mine/10-own.conf", 7), ("mine.d/10-own.conf", 2)] {
        let with_file = format!("{{{config}, files: [{{dest: /etc/{file}, content: text}}]}}");
        lab.refused("up", &["--check", "-e", &with_file], code);
    }
    assert!(lab.up(&[]).contains("nothing to change"));
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn the_kubelet_gets_its_settings() {
    let vars = "    kubelet_config: {maxPods: 250}\n";
    let lab = k3s::lab(1, 1, vars);
    lab.up(&[]);
    let path = "var/lib/rancher/k3s/agent/etc/kubelet.conf.d/50-k3sup.conf";
    for host in ["server1", "agent1"] {
        let text = std::fs::read_to_string(lab.host_dir(host).join(path)).unwrap();
        assert!(text.contains("kind: KubeletConfiguration\n") && text.contains("maxPods: 250\n"));
    }
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 2, "{again}");

    lab.replace_in_inventory("    kubelet_config: {maxPods: 250}\n", "");
    lab.up(&[]);
    assert!(!lab.host_dir("agent1").join(path).exists());
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_copy_of_the_kubelets_file_leaves_with_its_argument_but_an_original_stays() {
    let lab = k3s::lab(1, 0, "");
    let drop_ins = lab.host_dir("server1").join("var/lib/rancher/k3s/agent/etc/kubelet.conf.d");
    let (copy, outside) = (drop_ins.join("10-cli-config.conf"), lab.dir.path().join("kubelet"));
    let up_with = |file: &std::path::Path| {
        lab.up(&["-e", &format!("{{config: {{kubelet-arg: [config={}]}}}}", file.display())]);
    };
    std::fs::write(&outside, "maxPods: 50").unwrap();
    up_with(&outside);
    // K3s has made this copy at its start.
    std::fs::create_dir_all(&drop_ins).unwrap();
    std::fs::copy(&outside, &copy).unwrap();
    std::fs::remove_file(&outside).unwrap();
    let refusal = lab.refused("restart", &[], 6);
    assert!(refusal.contains(&format!("repair {}", outside.display())), "{refusal}");
    std::fs::copy(&copy, &outside).unwrap();
    lab.operate_ok(&["restart"]);
    assert!(!copy.exists() && drop_ins.with_file_name("10-cli-config.conf.previous").exists());
    std::fs::copy(&outside, &copy).unwrap();
    lab.up(&[]);
    assert!(!copy.exists());

    std::fs::copy(&outside, &copy).unwrap();
    let output = shown(&lab.operate(&["restart"]));
    assert!(copy.exists() && output.contains("has no `config`"), "{output}");
    up_with(&copy);
    lab.up(&[]);
    assert!(copy.exists());
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn etcd_and_control_plane_roles_can_be_split() {
    let lab = k3s::lab(3, 1, "");
    lab.replace_in_inventory("server1: {", "server1: {server_role: etcd, ");
    lab.replace_in_inventory("server2: {", "server2: {server_role: control-plane, ");
    lab.replace_in_inventory("server3: {", "server3: {server_role: control-plane, ");
    lab.up(&[]);
    let status = lab.wait_for_status();
    assert_eq!(status["members"].as_array().unwrap().len(), 1, "{status}");
    assert_eq!(status["nodes"].as_array().unwrap().len(), 4, "{status}");
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 4, "{again}");

    // API requests go to a server that runs the API.
    lab.operate_ok(&["restart"]);
    lab.operate_ok(&["remove", "agent1"]);
    assert!(state(&lab)["clusters"].as_object().unwrap().values().all(|cluster| {
        cluster["nodes"]["agent1"].is_null() && cluster["passwords"]["agent1"].is_null()
    }));
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn the_keys_of_s3_are_in_a_secret_of_the_cluster() {
    let s3 = "bucket: b, access_key: a, secret_key: s, endpoint: 'http://127.0.0.1:1/', \
              skip_ssl_verify: true, config_secret: k3s-s3";
    let vars = format!("    snapshot: {{s3: {{{s3}}}}}\n");
    let lab = k3s::lab(1, 0, &vars);
    lab.up(&[]);
    let read_secret = |lab: &Lab| {
        let state = state(lab);
        let cluster = state["clusters"].as_object().unwrap().values().next().unwrap().clone();
        cluster["secrets"]["k3s-s3"].clone()
    };
    let secret = read_secret(&lab);
    assert_eq!(secret["type"], "etcd.k3s.cattle.io/s3-config-secret");
    let data = |name: &str| {
        let text = secret["data"][name].as_str().unwrap_or_default();
        String::from_utf8(BASE64_STANDARD.decode(text).unwrap()).unwrap()
    };
    assert_eq!(data("etcd-s3-bucket"), "b");
    assert_eq!(data("etcd-s3-endpoint"), "127.0.0.1:1", "K3s's S3 client does not accept a URL");
    assert_eq!(data("etcd-s3-insecure"), "True");
    assert_eq!(data("etcd-s3-skip-ssl-verify"), "True");
    let config = lab.host_dir("server1").join("etc/rancher/k3s/config.yaml.d/snapshot-s3.yaml");
    let config = std::fs::read_to_string(config).unwrap();
    assert!(config.contains("etcd-s3-config-secret: k3s-s3\n"), "{config}");
    assert!(!config.contains("secret-key") && !config.contains("bucket"), "{config}");
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 1, "{again}");

    lab.replace_in_inventory("bucket: b", "bucket: other");
    lab.up(&[]);
    assert_ne!(read_secret(&lab)["data"]["etcd-s3-bucket"], secret["data"]["etcd-s3-bucket"]);
}

fn server_config(lab: &Lab) -> String {
    std::fs::read_to_string(lab.host_dir("server1").join("etc/rancher/k3s/config.yaml")).unwrap()
}

/// Checks that `up` with this `config` on `host` fails without restarting a node, and returns its output.
#[track_caller]
fn refused_before_a_restart(lab: &Lab, host: &str, config: &str) -> String {
    let running = state(lab)["alive"].clone();
    let (plain, configured) = (format!("{host}: {{"), format!("{host}: {{config: {config}, "));
    lab.replace_in_inventory(&plain, &configured);
    let output = lab.refused("up", &[], 2);
    assert_eq!(state(lab)["alive"], running, "a node was restarted");
    lab.replace_in_inventory(&configured, &plain);
    output
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_setting_of_a_newer_k3s_works_and_a_typo_does_not() {
    let lab = k3s::lab_of_version("v1.99.0+k3s1", 1, 1, "");
    lab.up(&[]);
    // A server would skip the typo, and an agent would exit.
    let typo = refused_before_a_restart(&lab, "server1", "{flanel-backend: none}");
    assert!(typo.contains("no server setting `flanel-backend`"), "{typo}");
    assert!(typo.contains("did you mean `flannel-backend`?"), "{typo}");
    let agent = refused_before_a_restart(&lab, "agent1", "{flag-of-the-future: tuned}");
    assert!(agent.contains("no agent setting `flag-of-the-future`"), "{agent}");

    lab.replace_in_inventory("server1: {", "server1: {config: {flag-of-the-future: tuned}, ");
    lab.up(&[]);
    assert!(server_config(&lab).contains("flag-of-the-future: tuned"));
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_setting_that_an_old_server_would_exit_on_is_refused() {
    let lab = k3s::lab_of_version("v1.21.3+k3s1", 1, 0, "");
    lab.up(&[]);
    let output =
        refused_before_a_restart(&lab, "server1", "{etcd-arg: [a=b], disable-agent: false}");
    assert!(output.contains("no server setting `etcd-arg`."), "{output}");
    assert!(!server_config(&lab).contains("etcd-arg"));
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_setting_that_a_server_would_skip_gets_a_warning() {
    let vars = "    config: {etcd-snapshot-compress: true}\n";
    let lab = k3s::lab_of_version("v1.22.4+k3s1", 1, 0, vars);
    let output = lab.up(&[]);
    assert!(output.contains("no `etcd-snapshot-compress` and ignores it"), "{output}");
}
