//! `validate` finds the mistakes of a pull request without a host or a key.

use k3sup_rs_core::error::ExitCode;

use crate::support::{Lab, shown};

const SETTINGS: &str =
    "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings}\ndata: {site: '{{ site }}'}\n";

fn project(variables: &str, files: &[(&str, &str)]) -> Lab {
    let lab = Lab::new(1, 0);
    lab.add_vars(&format!("    kubernetes_version: v1.34.3\n{variables}"));
    for (name, text) in files {
        let path = lab.dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    lab
}

#[track_caller]
fn validate(lab: &Lab, code: i32) -> String {
    let output = lab.run(["validate", "-i", lab.inventory_path()]);
    assert_eq!(output.status.code(), Some(code), "{}", shown(&output));
    assert!(!lab.host_dir("server1").exists());
    shown(&output)
}

#[test]
fn each_file_with_a_mistake_is_named() {
    let files = [("apps/a.yaml", SETTINGS), ("apps/b.yaml", "kind: Service\n")];
    let lab = project("    manifests: [apps]\n", &files);
    let output = validate(&lab, ExitCode::BadInput as i32);
    assert!(output.contains("`site` is undefined") && output.contains("b.yaml:1"), "{output}");

    lab.add_vars("    site: one\n");
    std::fs::remove_file(lab.dir.path().join("apps/b.yaml")).unwrap();
    assert!(validate(&lab, 0).contains("No errors. Objects read: 1"));
}

#[test]
fn what_needs_a_key_or_a_download_is_listed_as_unchecked() {
    let encrypted = "$ANSIBLE_VAULT;1.1;AES256\n3030\n";
    let url = format!("{{src: 'https://127.0.0.1:1/a.yaml', sha256: '{}'}}", "0".repeat(64));
    let files = [("group_vars/all/vault.yaml", encrypted), ("a.yaml", SETTINGS)];
    let output = validate(&project(&format!("    manifests: [{url}, a.yaml]\n"), &files), 0);
    for part in ["vault.yaml", "whether `site` is among", "what needs a download"] {
        assert!(output.contains(part), "{part}: {output}");
    }
}

#[test]
fn an_interface_that_only_a_host_knows_is_listed_as_unchecked() {
    let balancers = "loadbalancers: {hosts: {lb1: {ansible_host: 127.0.0.2}}, vars: {loadbalancer_vip: 127.0.0.3}}\n";
    let lab = project("", &[]);
    let inventory = std::fs::read_to_string(lab.inventory_path()).unwrap();
    std::fs::write(lab.inventory_path(), inventory + balancers).unwrap();
    assert!(validate(&lab, 0).contains("what needs the facts of a host"));
}

#[test]
fn a_wrong_role_is_refused() {
    let lab = project("    cluster_users: [{name: ana, role: viewer}]\n", &[]);
    let output = validate(&lab, ExitCode::BadInput as i32);
    assert!(output.contains("inventory.yaml:") && output.contains("view"), "{output}");
}
