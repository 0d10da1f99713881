//! A kubeconfig merge preserves everything that it does not own.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use k3sup_rs_core::yaml;
use k3sup_rs_ops::kubeconfig::{merge_into, merge_into_list};
use serde_json::{Value as Json, json};

use super::project::Project;
use crate::support::{kubernetes, shown};

const EXISTING: &str = r#"apiVersion: v1
kind: Config
current-context: "no"
clusters:
- name: oslo
  cluster: {server: "https://192.0.2.1:6443", insecure-skip-tls-verify: y}
- name: home
  cluster:
    server: https://old
    certificate-authority: old.crt
    certificate-authority-data: Q0E=
    proxy-url: socks5://192.0.2.9:1080
    extensions: [{name: mine, extension: {count: 1e3, text: "1e3", "on": off}}]
contexts:
- {name: "no", context: {cluster: oslo, user: sso}}
- {name: home, context: {cluster: home, user: home, namespace: shop}}
users:
- name: sso
  user:
    exec:
      apiVersion: client.authentication.k8s.io/v1beta1
      command: sso-login
      args: ["yes", "on", "y", 'N', "1_000", "0x1F", "08", "~", "two\nlines"]
- {name: home, user: {token: old, as: auditor}}
"#;

fn fetched() -> Json {
    json!({
        "clusters": [{ "name": "home", "cluster": {
            "server": "https://new:6443", "certificate-authority-data": "Q0E=" } }],
        "users": [{ "name": "home", "user": { "client-key-data": "S0VZ" } }],
        "contexts": [{ "name": "home", "context": { "cluster": "home", "user": "home" } }],
        "current-context": "home",
    })
}

fn read(path: &Path) -> Json {
    yaml::parse("config", &std::fs::read_to_string(path).unwrap()).unwrap().root().to_json()
}

#[test]
fn only_the_address_and_the_credentials_change() {
    let project = Project::new(&[("config", EXISTING)]);
    let path = project.path("config");
    let before = read(&path);
    merge_into(&path, &fetched(), false).unwrap();
    let after = read(&path);
    assert_eq!(after["current-context"], "no");
    assert_eq!(
        (&after["contexts"], &after["users"][0]),
        (&before["contexts"], &before["users"][0])
    );
    assert_eq!(after["users"][1]["user"], json!({ "as": "auditor", "client-key-data": "S0VZ" }));
    assert_eq!(after["clusters"][0]["cluster"]["insecure-skip-tls-verify"], true);
    let cluster = &after["clusters"][1]["cluster"];
    assert_eq!(cluster["server"], "https://new:6443");
    assert_eq!(cluster["proxy-url"], "socks5://192.0.2.9:1080");
    assert_eq!(cluster["extensions"][0]["extension"]["text"], "1e3");
    assert!(cluster.get("certificate-authority").is_none());
}

#[test]
#[ignore = "needs kubectl: run `cargo xtask test`"]
fn kubectl_reads_the_other_entries_as_before() {
    let project = Project::new(&[("config", EXISTING)]);
    let view = || {
        let mut command =
            std::process::Command::new(kubernetes::programs(kubernetes::VERSION).join("kubectl"));
        command.args(["config", "view", "--raw", "--output=json", "--kubeconfig"]);
        let output = command.arg(project.path("config")).output().unwrap();
        assert!(output.status.success(), "{}", shown(&output));
        let mut config: Json = serde_json::from_slice(&output.stdout).unwrap();
        // kubectl sorts the entries, so `home` is the first.
        for (list, key, renewed) in [
            ("clusters", "cluster", &["server", "certificate-authority"][..]),
            ("users", "user", &["token", "client-key"][..]),
        ] {
            let settings = config[list][0][key].as_object_mut().unwrap();
            settings.retain(|name, _| !renewed.contains(&name.trim_end_matches("-data")));
        }
        config
    };
    let before = view();
    merge_into(&project.path("config"), &fetched(), false).unwrap();
    assert_eq!(view(), before);
}

#[test]
fn the_context_of_another_cluster_stays() {
    let other = EXISTING.replace("Q0E=", "T1RIRVI=");
    let project = Project::new(&[("config", &other)]);
    let path = project.path("config");
    let refusal = merge_into(&path, &fetched(), false).unwrap_err().to_string();
    assert!(refusal.contains("at https://old") && refusal.contains("--context"), "{refusal}");
    assert!(refusal.contains(&format!("KUBECONFIG={} kubectl", path.display())), "{refusal}");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), other);

    let renamed = serde_json::from_str(&fetched().to_string().replace("home", "new")).unwrap();
    merge_into(&path, &renamed, false).unwrap();
    let servers = [1, 2].map(|index| read(&path)["clusters"][index]["cluster"]["server"].clone());
    assert_eq!(servers, ["https://old", "https://new:6443"]);
}

#[test]
fn the_file_keeps_its_mode_and_links() {
    let project = Project::new(&[("dotfiles/config", EXISTING)]);
    let (link, target) = (project.path("config"), project.path("dotfiles/config"));
    std::os::unix::fs::symlink("dotfiles/config", &link).unwrap();
    std::fs::set_permissions(&target, std::fs::Permissions::from_mode(0o640)).unwrap();
    let identity = || target.metadata().map(|it| (it.ino(), it.mode(), it.uid())).unwrap();
    let before = identity();
    merge_into(&link, &fetched(), true).unwrap();
    assert!(link.is_symlink());
    assert_eq!((identity(), &read(&target)["current-context"]), (before, &json!("home")));
}

#[test]
fn entries_are_renewed_in_the_file_that_kubectl_takes_them_from() {
    let first = "users: [{name: other, user: {}}]\n";
    let project = Project::new(&[("first", first), ("second", EXISTING)]);
    let paths = ["missing", "first", "second"].map(|name| project.path(name));
    assert_eq!(merge_into_list(&paths, &fetched(), false).unwrap(), paths[2]);
    assert_eq!(std::fs::read_to_string(&paths[1]).unwrap(), first);
    assert_eq!(read(&paths[2])["clusters"][1]["cluster"]["server"], "https://new:6443");
    merge_into_list(&paths, &fetched(), true).unwrap();
    assert_eq!(read(&paths[1])["current-context"], "home");
    assert!(!paths[0].exists());
}

#[test]
fn a_name_without_a_directory_is_in_the_current_one() {
    // The current directory is shared by all tests, so the name is unique.
    let file = tempfile::Builder::new().prefix(".kubeconfig-").tempfile_in(".").unwrap();
    let name = Path::new(file.path().file_name().unwrap());
    k3sup_rs_core::pki::files::write_private(name, b"text").unwrap();
    std::fs::remove_file(name).unwrap();
    merge_into(name, &fetched(), false).unwrap();
    assert_eq!(read(name)["current-context"], "home");
}
