//! The Ansible collection `kubernetes.core`, without the collection that it imports optionally.

use super::releases::shell;
use super::{config_map, get, write};
use crate::support::mirror::Mirror;
use crate::support::{Lab, prerequisites, shown};

const PLAYBOOK: &str = r#"
- hosts: localhost
  gather_facts: false
  vars: {site: shed}
  tasks:
    - kubernetes.core.k8s: {src: plain.json, namespace: default}
    - kubernetes.core.k8s: {template: site.json.j2, namespace: default}
    - kubernetes.core.k8s_info: {kind: ConfigMap, name: shed, namespace: default}
      register: found
    - kubernetes.core.helm_repository: {name: own, repo_url: "{{ url }}", binary_path: "{{ helm }}"}
    - kubernetes.core.helm:
        name: played
        chart_ref: own/shop
        release_namespace: default
        binary_path: "{{ helm }}"
        values: {colour: "dark-{{ found.resources[0].data.colour }}"}
"#;

pub(super) fn the_modules_of_kubernetes_core_work(lab: &Lab) {
    let url = Mirror::start(lab.dir.path()).url;
    let tool = |path: &str| prerequisites::in_target(path).display().to_string();
    let collection = tool("ansible-collections/ansible_collections/kubernetes");
    shell(lab, &format!(
        "rm -f mirror/*.tgz; ./helm package shop -d mirror; ./helm repo index mirror
         mkdir -p play/collections/ansible_collections; ln -s '{collection}' play/collections/ansible_collections"
    ));
    write(lab, "play/files/plain.json", config_map("plain").to_string());
    write(lab, "play/templates/site.json.j2", config_map("{{ site }}").to_string());
    let playbook = write(lab, "play/play.yml", PLAYBOOK);
    let (helm, python) = (tool("helm3/bin/helm"), tool("kubernetes-python/bin/python"));
    let variables = format!("url={url} helm={helm} ansible_python_interpreter={python}");
    let mut command =
        lab.command(lab.args("play", &[playbook.to_str().unwrap(), "-e", &variables]));
    command
        .env("PATH", prerequisites::path_with_ansible())
        .env("HOME", lab.dir.path())
        .env("KUBECONFIG", lab.bundle().join("kubeconfig"))
        .env("SSL_CERT_FILE", lab.dir.path().join("mirror.crt"));
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", shown(&output));
    get(lab, "cm plain");
    assert_eq!(get(lab, "cm played")["data"]["value"], "dark-blue");
}
