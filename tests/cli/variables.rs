//! Cluster variables from the command line's point of view: validation, `init` and `schema`.

use super::project::Project;
use crate::support::k3s;

const K3S: &str = "all:\n  children: {servers: {hosts: {server1: {ansible_host: 192.0.2.11}}}}\n  \
    vars:\n    distribution: k3s\n";

#[test]
fn every_command_refuses_an_invalid_variable_with_its_position() {
    let files =
        [("inventory.yaml", K3S), ("group_vars/all.yml", "\nnode_taints: [dedicated=gpu]\n")];
    let project = Project::new(&files);
    let finding = "group_vars/all.yml:2:15: `node_taints`: `dedicated=gpu` has no valid effect";
    for command in ["up --yes", "render config", "preflight", "status", "restart --yes"] {
        project.run(command, 5, &[finding]);
    }
    project.run("inventory list", 0, &["warning: ", finding]);
}

#[test]
fn extra_variables_are_normalized_and_located() {
    let good =
        "api_endpoint: https://[2001:db8::100]:7443\nconfig: {write-kubeconfig-mode: 0640}\n";
    let bad = "api_name: a\nextra_server_args: --tls-san {{ api_nmae }} --secrets-encryption\n";
    let project = Project::new(&[("inventory.yaml", K3S), ("good.yml", good), ("bad.yml", bad)]);
    let expected = ["- 2001:db8::100\n", "write-kubeconfig-mode: '0640'\n"];
    project.run("render config -e @good.yml", 0, &expected);
    project.run("render config -e @bad.yml", 5, &["bad.yml:2:20: ", "did you mean `api_name`?"]);
    project.run("render config -e extra_server_args=--disable=traefik", 0, &["- traefik\n"]);
}

#[test]
fn a_misnamed_server_group_is_suggested() {
    let project = Project::new(&[("inventory.yaml", &K3S.replace("servers", "masters"))]);
    for command in ["render config", "up --yes"] {
        project.run(command, 5, &["inventory.yaml:2:14: ", "`masters` is probably meant"]);
    }
}

#[test]
fn own_variables_do_not_reach_the_network_settings() {
    let project = Project::new(&[("inventory.yaml", K3S)]);
    let expected = project.run("render config", 0, &["node-ip: 192.0.2.11"]);
    assert_eq!(project.run("render config -e k3s_network=10.0.0.0/24", 0, &[]), expected);
}

#[test]
fn render_names_the_fact_that_it_lacks() {
    let computed = "{{ ansible_facts[(nic | default('eth1'))]['ipv4']['address'] }}";
    for (template, name) in
        [("{{ ansible_eth1.ipv4.address }}", "ansible_eth1"), (computed, computed)]
    {
        let inventory = format!(
            "{K3S}    ip: \"{template}\"\n    flags: --node-ip {{{{ ip }}}}\n    \
             extra_server_args: '{{{{ flags }}}}'\n"
        );
        let expected = format!("on server1, `ip` cannot be evaluated: `{name}` is undefined");
        Project::new(&[("inventory.yaml", inventory.as_str())]).run(
            "render config",
            5,
            &[&expected],
        );
    }
}

#[test]
fn init_writes_a_valid_inventory_and_keeps_an_existing_one() {
    let project = Project::new(&[]);
    project.run("init", 5, &["--servers"]);
    project.run("init --servers a --k3s-version latest", 5, &["nothing was written"]);
    project.run("init --servers 192.0.2.300", 5, &["`192.0.2.300` is not a valid IP address"]);
    let init = "init --servers 192.0.2.11 --agents 007=ops@[2001:db8::1]:2222 --name 0123";
    project.run(init, 0, &["Wrote inventory.yaml", "k3sup-rs up"]);
    project.run("init --servers other --cluster-name a", 5, &["use '--name'"]);
    project.run("snapshot fetch latest -o a.age", 5, &["use '--file'"]);
    project.run("kubeconfig --server 192.0.2.11", 5, &["not an HTTPS URL"]);
    project.run("init --servers other", 5, &["already exists", "--overwrite"]);
    let listed = project.run("inventory list", 0, &["192.0.2.11", "007", "ops@[2001:db8::1]:2222"]);
    assert!(!listed.contains("warning"), "{listed}");
    project.run("render config --host server1", 0, &["/etc/rancher/k3s/token"]);
    project.run("init --servers other --overwrite", 0, &[]);
    project.run("inventory list", 0, &["other"]);
    project.run("schema", 0, &["json-schema.org", "\"k3s_version\""]);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn up_checks_templates_that_need_facts_before_any_change() {
    let arguments = "    extra_server_args: --node-label cpu={{ ansible_facts.nothing }}\n";
    let vars =
        format!("    k3s_verison: x\n    config: {{write-kubeconfig-mode: 0640}}\n{arguments}");
    let lab = k3s::lab(1, 0, &vars);
    let config = lab.host_dir("server1").join("etc/rancher/k3s/config.yaml");
    let refusal = lab.refused("up", &[], 5);
    assert!(refusal.contains("`extra_server_args`") && refusal.contains("nothing`"), "{refusal}");
    assert!(refusal.contains("did you mean `k3s_version`?"), "{refusal}");
    assert!(!config.exists());

    lab.replace_in_inventory("ansible_facts.nothing", "ansible_architecture");
    lab.replace_in_inventory("    k3s_verison: x\n", "");
    lab.up(&[]);
    let config = std::fs::read_to_string(config).unwrap();
    assert!(config.contains(&format!("- cpu={}\n", std::env::consts::ARCH)), "{config}");
    assert!(config.contains("write-kubeconfig-mode: '0640'\n"), "{config}");
}

#[test]
fn init_writes_an_inventory_for_upstream_kubernetes() {
    let project = super::project::Project::new(&[]);
    let init = "init --servers 192.0.2.11 --file -";
    let expected = ["\n    distribution: builtin\n", "\n    kubernetes_version: v1.34.3\n"];
    project.run(&format!("{init} --kubernetes-version v1.34.3"), 0, &expected);
    project.run(&format!("{init} --distribution embedded"), 0, &expected[..1]);
}
