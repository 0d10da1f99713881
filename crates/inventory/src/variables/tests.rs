use std::collections::BTreeMap;

use k3sup_rs_core::yaml::report;
use k3sup_rs_template::{Engine, Var};
use serde_json::json;

use super::super::tests::{error_report, resolve_valid, value};
use super::super::{Inventory, InventoryRequest, ValidationLevel};
use super::*;

/// Returns a K3s inventory whose first variable is on line 7, column 5.
pub(super) fn k3s(variables: &str) -> String {
    let variables = variables.replace('\n', "\n    ");
    format!(
        "all:\n  children:\n    servers: {{hosts: {{s1: }}}}\n    lb: {{hosts: {{l1: }}}}\n  \
         vars:\n    distribution: k3s\n    {variables}\n"
    )
}

fn read(text: &str, arguments: &[&str], need: ValidationLevel) -> Result<Inventory, String> {
    let request = InventoryRequest {
        sources: vec!["i".to_owned()],
        texts: BTreeMap::from([("i".to_owned(), text.to_owned())]),
        need,
        ..InventoryRequest::default()
    };
    Inventory::read_with_arguments(request, arguments).map_err(|errors| report(&errors))
}

#[test]
fn values_are_understood_as_people_write_them() {
    let endpoint = "[api_endpoint, api_port | default(0)]";
    let mode = "config['write-kubeconfig-mode']";
    let cases = [
        ("api_endpoint: '2001:db8::1'", endpoint, json!(["2001:db8::1", 0])),
        ("api_endpoint: '[2001:db8::1]'", endpoint, json!(["2001:db8::1", 0])),
        ("api_endpoint: '[2001:db8::1]:443'", endpoint, json!(["2001:db8::1", 443])),
        ("api_endpoint: 192.0.2.1:7443", endpoint, json!(["192.0.2.1", 7443])),
        ("api_endpoint: https://a.example:6443/", endpoint, json!(["a.example", 6443])),
        ("h: a:1\napi_endpoint: '{{ h }}'", endpoint, json!(["a", 1])),
        ("api_endpoint:", "api_endpoint is defined", json!(false)),
        ("config: {write-kubeconfig-mode: 0640}", mode, json!("0640")),
        ("config: {write-kubeconfig-mode: 0o600}", mode, json!("0600")),
        ("server_config_yaml: 'write-kubeconfig-mode: 0644'", mode, json!("0644")),
        ("a: x\nconfig: {write-kubeconfig-mode: 0640, v+: '{{ 1 }}'}", mode, json!("0640")),
        ("agent_token: 0123", "agent_token", json!("0123")),
        ("tls_san: '*.example.com'", "tls_san", json!(["*.example.com"])),
        ("tls_san: ['[::1]', 'https://a:1', 007]", "tls_san", json!(["::1", "a", "007"])),
        ("node_labels: {a: yes, b: 1.10, c: }", "node_labels", json!(["a=yes", "b=1.10", "c="])),
        ("z: x\nnode_labels: {a: '{{ z }}', b: 01}", "node_labels", json!(["a=x", "b=01"])),
        ("node_taints: [{key: a, effect: NoExecute}]", "node_taints", json!(["a:NoExecute"])),
        ("node_taints: {a: 'b:NoSchedule'}", "node_taints", json!(["a=b:NoSchedule"])),
        (
            "config: {kubelet-arg: {a: 1, b: no}}",
            "config",
            json!({"kubelet-arg": ["a=1", "b=false"]}),
        ),
        ("config: {debug: 'yes'}", "config", json!({"debug": true})),
        ("firewall_open: ''", "firewall_open", json!([])),
        ("node_labels: ['', 'a=b, c=d']", "node_labels", json!(["", "a=b, c=d"])),
        ("tls_san: a b", "tls_san", json!(["a,b"])),
        ("pod_check: 'no'", "pod_check", json!(false)),
        ("k3s_start_timeout: 5m", "k3s_start_timeout", json!(300)),
        ("drain_timeout: 90", "drain_timeout", json!("90s")),
        ("k3s_version: 1.33.5-k3s1", "k3s_version", json!("v1.33.5+k3s1")),
        ("k3s_channel: 1.30", "k3s_channel", json!("v1.30")),
        ("k3s_env: [A=b=c]", "k3s_env", json!({"A": "b=c"})),
        ("k3s_env: {UMASK: 0022}", "k3s_env", json!({"UMASK": "0022"})),
        (
            "k3s_registries: {configs: {a: {auth: {username: no, password: 0123}, \
             tls: {insecure_skip_verify: yes}}}}",
            "k3s_registries.configs.a",
            json!({
                "auth": {"username": "no", "password": "0123"},
                "tls": {"insecure_skip_verify": true},
            }),
        ),
        (
            "urls: [b]\nk3s_registries: {mirrors: {a: {endpoint: a}, b: {endpoint: '{{ urls }}'}}}",
            "k3s_registries.mirrors",
            json!({"a": {"endpoint": ["a"]}, "b": {"endpoint": ["b"]}}),
        ),
        ("snapshot: {retention: '8', name: }", "snapshot", json!({"retention": 8})),
        ("loadbalancer_ports: 6443, 80", "hostvars.l1.loadbalancer_ports", json!([6443, 80])),
        (
            "tls_san: a\nextra_server_args: --tls-san {{ tls_san }}",
            "config",
            json!({"tls-san": ["a"]}),
        ),
        ("tls_san: a\napi_endpoint: '{{ tls_san }}'", "api_endpoint", json!("a")),
    ];
    for (variables, expression, expected) in cases {
        assert_eq!(
            value(&resolve_valid(&k3s(variables)), "s1", expression),
            expected,
            "{variables}"
        );
    }
}

#[test]
fn settings_that_k3s_reads_correctly_are_not_changed() {
    let config = json!({
        "disable": "traefik,servicelb, coredns", "debug": "true", "selinux": 1,
        "https-listen-port": "7443",
        "write-kubeconfig-mode": 644, "node-label": "a=b,c=d", "tls-san": [], "node-ip": "",
        "kubelet-arg": ["--v=2", "eviction-hard=memory.available<1Gi"], "flannel-backend": ["none"],
        "cluster-cidr": "10.42.0.0/16,fd00::/56", "setting-of-a-newer-k3s": 1.5, "pause-image": null,
        "node-label+": ["topology.kubernetes.io/zone=a", "node.kubernetes.io/x="],
    });
    let inventory = resolve_valid(&k3s(&format!("config: {config}")));
    assert_eq!(value(&inventory, "s1", "config"), config);
    assert_eq!(report(&inventory.warnings), "");
}

#[test]
fn invalid_values_are_refused_at_their_position() {
    let cases = [
        ("node_taints: [a=gpu]", "7:19: `node_taints`: `a=gpu` has no valid effect"),
        ("node_labels: [site=a b]", "7:19: `node_labels`: `site=a b` has an invalid value"),
        ("config: {node-label: node-role.kubernetes.io/worker=true}", "is a reserved label"),
        ("node_taints: ['a=1:NoExecute', 'a:NoExecute']", "`a` is the key of two taints"),
        ("node_labels: [gpu]", "is not a label"),
        ("k3s_registries: {mirrors: {a: [b]}}", "`k3s_registries.mirrors.a` must be a mapping"),
        ("config: {cluster-cidr: 10.42.0.0}", "7:28: `config.cluster-cidr`: `10.42.0.0` is not a"),
        ("config: {kubelet-arg: [max-pods 9]}", "is not an argument"),
        ("config: {write-kubeconfig-mode: 416}", "probably 0640 converted"),
        ("m: 0644\nconfig: {write-kubeconfig-mode: '{{ m }}'}", "probably 0644 converted"),
        ("config: {flannel-backend: vxaln}", "did you mean `vxlan`?"),
        ("config: {data-dir: /x}", "7:14: `data-dir` cannot be set in `config`"),
        (
            "server_config_yaml: |\n  debug: true\n  node-ip: x",
            "9:16: `server_config_yaml.node-ip`",
        ),
        ("extra_server_args: --disable a b", "`b` is neither a flag"),
        ("api_endpoint: http://a", "not an https:// one"),
        ("api_endpoint: a:1\napi_port: 2", "has the port 1, but `api_port` is 2"),
        ("config: {cluster-cidr: }", "7:14: `config.cluster-cidr` has no value"),
        ("api_port: 70000", "from 1 to 65535"),
        ("tls_san: [192.0.2.300]", "is not a host name or an IP address"),
        ("k3s_version: v1.33.5", "is not a K3s release"),
        ("k3s_version: stable", "set `k3s_channel`"),
        ("k3s_env: {A: \"b\\nc\"}", "`k3s_env.A` must not contain line breaks"),
        ("sysctl: {a: \"b\\nc\"}", "`sysctl.a` must not contain line breaks"),
        ("node_packages: [jq, nfs-]", "7:25: `node_packages`: `nfs-` is not a name"),
        ("snapshot: {s3: {buckt: b}}", "7:21: `snapshot.s3`: unknown field `buckt` (did you mean"),
        ("loadbalancer_check_interval: soon", "is not a time"),
        (
            "name: a\nextra_server_args: '--tls-san {{ nmae }} --secrets-encryption'",
            "8:24: `extra_server_args`: `nmae` is undefined (did you mean `name`?)",
        ),
        (
            "config: {node-ip: '{{ ansible_eth1.a }}', v: '{{ x }}'}",
            "7:50: `config.v`: `x` is undefined",
        ),
        ("api_endpoint: '{{ api | default(1) }}{{ api_name }}'", "`api_name` is undefined"),
    ];
    for (variables, expected) in cases {
        let errors = error_report(&k3s(variables));
        assert!(errors.contains(expected), "{variables}: {errors}");
    }
    let errors = error_report(&k3s("extra_server_args: --token a hunter2"));
    assert!(errors.contains("neither a flag") && !errors.contains("hunter2"), "{errors}");
}

#[test]
fn a_condition_that_could_never_hold_is_refused() {
    for condition in
        [".spec.unschedulable!=true", ".status.ready>=2", ".status.conditions[0].status=True"]
    {
        let entry = format!(
            "maintenance_conditions: [{{api_version: v1, kind: Node, condition: '{condition}'}}]"
        );
        let errors = error_report(&k3s(&entry));
        assert!(errors.contains("is not a condition such as `Ready`"), "{errors}");
    }
}

#[test]
fn hooks_with_a_command_are_never_skipped_for_a_mistake() {
    let errors = error_report(&k3s("hooks: {before: a, run_on: localhost}"));
    assert!(errors.contains("is not `node` or `control`"), "{errors}");
}

#[test]
fn the_advice_for_a_setting_beside_config_ends_the_warnings() {
    let warnings = |vars: &str| {
        report(&resolve_valid(&format!("servers: {{hosts: {{s1: {{{vars}}}}}}}")).warnings)
    };
    for name in ["etcd_snapshot_dir", "etcd-snapshot-dir"] {
        let warnings = warnings(&format!("{name}: /a"));
        assert!(warnings.contains("did you mean `etcd-snapshot-dir` in `config`?"), "{warnings}");
        assert!(!warnings.contains("use letters"), "{warnings}");
    }
    assert_eq!(warnings("config: {etcd-snapshot-dir: /a}"), "");

    let advice = "it needs `distribution: k3s`, and the name `flannel-backend` in `config`";
    assert!(warnings("flannel_backend: none").contains(advice));
    assert_eq!(warnings("distribution: k3s, config: {flannel-backend: none}"), "");
}

#[test]
fn variables_without_effect_cause_warnings() {
    let cluster = "k3s_cluster: {children: {server: {hosts: {s1: }}}, vars: {";
    let cases = [
        (
            k3s("k3s_verison: v1"),
            "7:5: `k3s_verison` is not a cluster variable (did you mean `k3s_version`?)",
        ),
        (k3s("layout: us"), "7:5: `layout` replaces a variable of the built-in playbooks"),
        (k3s("k3s_registry: {}"), "(did you mean `k3s_registries`?)"),
        (k3s("k3s_registries: {mirrors: {a: {endpoints: [b]}}}"), "(did you mean `endpoint`?)"),
        (k3s("k3s_registries: {configs: {a: {tls: {ca-file: b}}}}"), "(did you mean `ca_file`?)"),
        (k3s("k3s_config: {}"), "(rename it; did you mean `config`?)"),
        (k3s("loadbalancer_ruoter_id: 1"), "did you mean `loadbalancer_router_id`?"),
        (k3s("k3s_tls_san: a"), "did you mean `tls_san`?"),
        (k3s("flannel_backend: none"), "did you mean `flannel-backend` in `config`?"),
        (k3s("config: {flanel-iface: a}"), "did you mean `flannel-iface`?"),
        (k3s("config: {disable: [treafik]}"), "did you mean `traefik`?"),
        (k3s("service_environment: {A: b}"), "it needs `distribution: builtin`"),
        (k3s("extra_server_args: --server https://a"), "`server` is ignored"),
        (k3s("ntp_servers: [{name: a}]"), "`ntp_servers` must be a single word"),
        (k3s("sysctl: [{name: a, value: 1}]"), "`sysctl`: the value has several keys"),
        ("servers: {hosts: {s1: {distrubution: k3s}}}".to_owned(), "did you mean `distribution`?"),
        ("servers: {hosts: {s1: {k3s_version: x}}}".to_owned(), "it needs `distribution: k3s`"),
        (
            k3s("") + "agents: {hosts: {a1: {server_role: etcd}}}",
            "it applies to the hosts in `servers`",
        ),
        (
            k3s("") + "agents: {hosts: {a1: {config: {disable: a}}}}",
            "`disable` has no effect on agents",
        ),
        (k3s("") + "k3s_workers: {hosts: {w1: }}", "`k3s_workers` is probably meant as `agents`"),
        (
            k3s("") + "db: {hosts: {d1: }}",
            "`d1` has no role and is not part of the cluster (the groups",
        ),
        (format!("{cluster}k3s_server_location: /mnt}}}}"), "`k3s_server_location` has no effect"),
        (
            format!("{cluster}apiserver_endpoint: a, x: '{{{{ apiserver_endpoint }}}}'}}}}"),
            "`api_vip`",
        ),
        (
            "servers: {hosts: {s1: {loadbalancer_vip: 10.0.0.9}}}".to_owned(),
            "nothing holds `loadbalancer_vip`",
        ),
        (
            format!("{cluster}metal_lb_type: a, metal_lb_mode: b}}}}"),
            "`metal_lb_mode`, `metal_lb_type` have",
        ),
        (format!("{cluster}airgap_dir: a, k3s_bin_dir: b}}}}"), "because `k3s_bin_dir` is set"),
    ];
    for (text, expected) in cases {
        let warnings = report(&resolve_valid(&text).warnings);
        assert!(warnings.contains(expected), "{text}: {warnings}");
    }
    let own = k3s("api_host: a\ndb_port: 1\nnode_label: a=b\nnode_labels: '{{ node_label }}'");
    assert_eq!(report(&resolve_valid(&own).warnings), "");
    let held = k3s("loadbalancer_vip: 10.0.0.9\nmanifests: [kube-vip.yaml]")
        .replace("lb: {hosts: {l1: }}", "");
    assert_eq!(report(&resolve_valid(&held).warnings), "");
    let similar = k3s("app_port: 1\nnode_id: 1\nk9s_version: a\nfirewalld: true");
    assert_eq!(report(&resolve_valid(&similar).warnings), "");
    let protocols = k3s("smtp_servers: [a]\nftp_servers: [a]\nhttp_servers: [a]");
    assert_eq!(report(&resolve_valid(&protocols).warnings), "");
    let defaults = format!("{cluster}systemd_dir: /etc/systemd/system, extra_agent_args: ''}}}}");
    assert_eq!(report(&resolve_valid(&defaults).warnings), "");
    assert!(error_report("masters: {hosts: {m1: }}").contains("`masters` is probably meant"));
}

#[test]
fn own_playbooks_and_listings_see_variables_as_written() {
    let text = k3s("k3s_verison: a\ntls_san: a\nnode_taints: [a]");
    let for_playbook = read(&text, &[], ValidationLevel::Hosts).unwrap();
    let listed = read(&text, &[], ValidationLevel::Names).unwrap();
    assert_eq!((for_playbook.warnings.len(), listed.warnings.len()), (0, 2));
    assert_eq!(value(&for_playbook, "s1", "tls_san"), "a");
    assert_eq!(value(&listed, "s1", "tls_san"), "a");
}

#[test]
fn ini_files_and_extra_variables_are_normalized() {
    let text = "[servers]\ns1 k3s_channel=1.30 api_port=0443\n[all:vars]\ndistribution=k3s\n\
        token=1e5\nconfig={'write-kubeconfig-mode': 0640}\n";
    let arguments = ["tls_san=[a,b]", "{agent_token: 0123}", "extra_server_args=--debug"];
    let inventory = read(text, &arguments, ValidationLevel::Cluster).unwrap();
    assert_eq!(
        value(&inventory, "s1", "[k3s_channel, api_port, tls_san, agent_token, config]"),
        json!(["v1.30", 443, ["a", "b"], "0123", {"debug": true, "write-kubeconfig-mode": "0640"}])
    );
    assert!(!inventory.extra.contains_key("tls_san"), "it would hide the normal form");
    assert_eq!(inventory.token.unwrap().expose(), "1e5");
    let errors = read("[servers]\ns1 a=b node_ip=-\n", &[], ValidationLevel::Cluster).unwrap_err();
    assert!(errors.starts_with("i:2:8: `node_ip`"), "{errors}");
}

#[test]
fn k3s_ansible_settings_are_merged() {
    let text = "k3s_cluster:\n  children: {master: {hosts: {s1: }}}\n  vars:\n    k3s_token: 0123\n    \
        server_config_yaml: 'disable: a'\n    extra_server_args: [--disable b, --selinux]\n    \
        config: {debug: true}\n    custom_registries: true\n    custom_registries_yaml: 'mirrors:'\n";
    let inventory = resolve_valid(text);
    let config = json!({"disable": ["a", "b"], "selinux": true, "debug": true});
    assert_eq!(value(&inventory, "s1", "[config, k3s_registries]"), json!([config, "mirrors:"]));
    assert_eq!(inventory.token.unwrap().expose(), "0123");
    let switched_off = resolve_valid(&text.replace("registries: true", "registries: false"));
    assert_eq!(value(&switched_off, "s1", "k3s_registries is defined"), false);
}

#[test]
fn templates_that_need_facts_are_checked_with_them() {
    let inventory = resolve_valid(&k3s(
        "ip: '{{ ansible_eth1.address }}'\nextra_server_args: --node-ip {{ ip }} --server a\n\
         api_endpoint: '{{ ip }}:7443'\nconfig: {write-kubeconfig-mode: 0640}",
    ));
    let vars = &inventory.host("s1").unwrap().vars;
    let completed = |address: &str| {
        let facts = [("ansible_eth1".to_owned(), Var::Plain(json!({ "address": address })))];
        complete(&Engine::new(), &vars.clone().with(BTreeMap::from(facts)))
    };
    let Completion { vars: layer, warnings } = completed("10.0.0.1").unwrap();
    assert!(report(&warnings).contains("`server` is ignored"));
    let config = json!({"node-ip": ["10.0.0.1"], "write-kubeconfig-mode": "0640"});
    assert_eq!(
        (&layer["config"], &layer["api_port"]),
        (&Var::Plain(config), &Var::Plain(json!(7443)))
    );
    assert!(report(&completed("{{ x }}").unwrap_err()).contains("is not an IP address"));
    let missing = report(&complete(&Engine::new(), vars).unwrap_err());
    assert!(
        missing.contains("i.yml:8:5: `extra_server_args`") && missing.contains("ansible_eth1"),
        "{missing}"
    );

    let text = "ip: \"{{ ansible_facts[flannel_iface]['ipv4']['address'] }}\"\nflannel_iface: eth1\nextra_server_args: --node-ip {{ ip }}";
    let mut vars = resolve_valid(&k3s(text)).host("s1").unwrap().vars.clone();
    vars.set(
        "ansible_facts",
        Var::Plain(json!({ "ens18": { "ipv4": { "address": "10.0.0.1" } }, "ens19": {} })),
    );
    vars.set("ansible_interfaces", Var::Plain(json!(["ens18", "ens19", "lo"])));
    let missing = report(&complete(&Engine::new(), &vars).unwrap_err());
    assert!(
        missing.contains("`flannel_iface` to an interface of this host: ens18")
            && !missing.contains("ens19"),
        "{missing}"
    );
    vars.set("flannel_iface", Var::Plain(json!("ens18")));
    let config = &complete(&Engine::new(), &vars).unwrap().vars["config"];
    assert_eq!(config, &Var::Plain(json!({ "node-ip": ["10.0.0.1"] })));

    let on_interface = |name: &str| {
        let text = format!("extra_server_args: --node-ip {{{{ ansible_{name}.address }}}}");
        let mut vars = resolve_valid(&k3s(&text)).host("s1").unwrap().vars.clone();
        vars.set("ansible_interfaces", Var::Plain(json!(["ens18", "lo", "veth1"])));
        vars.set("ansible_ens18", Var::Plain(json!({ "address": "10.0.0.1" })));
        complete(&Engine::new(), &vars)
    };
    let missing = report(&on_interface("eth1").unwrap_err());
    assert!(missing.contains("use one of the host's: ens18. "), "{missing}");
    assert_eq!(&on_interface("ens18").unwrap().vars["config"], config);
}
