use std::assert_matches;
use std::time::Duration;

use k3sup_rs_core::yaml;
use k3sup_rs_core::yaml::report;
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_template::{Engine, Var};
use serde_json::{Value as Json, json};

use super::*;

const LAB: &str = include_str!("../inventories/lab.yaml");
const EXAMPLE: &str = include_str!("../inventories/example.yaml");

fn source(name: &str, text: &str) -> InventoryDocument {
    InventoryDocument::new(name, yaml::parse(name, text).expect("is YAML"))
}

fn sources(text: &str) -> InventorySources {
    InventorySources {
        inventory: vec![source("i.yml", text)],
        file: "i.yml".into(),
        ..InventorySources::default()
    }
}

pub(super) fn resolve_valid(text: &str) -> Inventory {
    Inventory::resolve(&sources(text)).unwrap_or_else(|findings| panic!("{}", report(&findings)))
}

#[test]
fn only_servers_with_the_store_count_for_the_warning_about_an_even_number() {
    let warns = |hosts: &str| {
        let text = format!("servers: {{vars: {{distribution: k3s}}, hosts: {{{hosts}}}}}");
        report(&resolve_valid(&text).warnings).contains("tolerate no more failures")
    };
    let api = "c1: {server_role: control-plane}";
    assert!(!warns(&format!("e1: {{server_role: etcd}}, {api}")));
    assert!(warns(&format!("e1: {{server_role: etcd}}, e2: {{}}, {api}")));
    let external = "{datastore_endpoint: 'postgres://db/k3s'}";
    assert!(!warns(&format!("s1: {external}, s2: {external}")));
}

pub(super) fn error_report(text: &str) -> String {
    report(&Inventory::resolve(&sources(text)).expect_err("is refused"))
}

pub(super) fn value(inventory: &Inventory, host: &str, expression: &str) -> Json {
    let vars = &inventory.host(host).expect("the host").vars;
    let template = json!(format!("{{{{ {expression} }}}}"));
    Engine::new().evaluate(&template, vars).unwrap_or_else(|e| panic!("{expression}: {e}")).value
}

fn names<'a>(hosts: impl Iterator<Item = &'a Host>) -> Vec<&'a str> {
    hosts.map(|host| host.name.as_str()).collect()
}

#[test]
fn built_in_inventories_resolve() {
    let lab = resolve_valid(LAB);
    assert_eq!(names(lab.servers()), ["server1", "server2", "server3"]);
    assert_eq!(names(lab.agents()), ["agent1", "agent2"]);
    assert_eq!((lab.cluster_name.as_str(), lab.distribution), ("lab", Distribution::Embedded));
    let address = "127.77.0.21".parse().unwrap();
    assert_eq!(*lab.host("agent1").unwrap().connection(), Connection::Lab { address });
    assert_eq!(lab.warnings, []);
    assert!(lab.token.is_none());

    let example = resolve_valid(EXAMPLE);
    assert_eq!(example.servers().count(), 3);
    let Connection::Ssh(ssh) = example.host("agent2.example.com").unwrap().connection() else {
        panic!("not by SSH")
    };
    assert_eq!(
        (ssh.address.as_str(), ssh.port, ssh.user.as_deref()),
        ("192.0.2.22", Some(2222), Some("ops"))
    );
    assert_eq!(value(&example, "server2.example.com", "config['node-label'][0]"), json!("zone=a"));
    assert_eq!(example.warnings, []);
}

#[test]
fn an_official_k3s_ansible_inventory_works_unchanged() {
    let inventory = resolve_valid(
        "k3s_cluster:
  children:
    server:
      hosts:
        192.16.35.11:
        192.16.35.12:
        192.16.35.13:
    agent:
      hosts:
        192.16.35.14:
  vars:
    ansible_port: 22
    ansible_user: debian
    k3s_version: v1.30.2+k3s1
    api_endpoint: \"{{ hostvars[groups['server'][0]]['ansible_host'] | default(groups['server'][0]) }}\"
    extra_server_args: \"\"
",
    );
    assert_eq!(inventory.servers().count(), 3);
    assert_eq!(inventory.host("192.16.35.14").unwrap().role(), Some(Role::Agent));
    assert_eq!(value(&inventory, "192.16.35.14", "api_endpoint"), json!("192.16.35.11"));
    assert_eq!(value(&inventory, "192.16.35.14", "groups['servers'] | length"), json!(3));
    assert_eq!(
        value(&inventory, "192.16.35.11", "group_names"),
        json!(["k3s_cluster", "server", "servers"])
    );
}

#[test]
fn precedence_matches_ansible() {
    let mut sources = sources(
        "all:
  vars: {a: all, b: all, c: all, d: all, e: all, f: all, inventory_hostname: fake}
  children:
    parent:
      vars: {b: parent, c: parent, d: parent, e: parent, f: parent}
      children:
        child:
          vars: {c: child, d: child, e: child, f: child}
          hosts:
            h1: {e: host, f: host}
",
    );
    let groups = [("all", "d: all file\ne: x\nh: 1"), ("child", "d: child file\nh: 2")];
    let groups = groups.map(|(name, text)| {
        (name.to_owned(), vec![source(&format!("group_vars/{name}.yml"), text)])
    });
    let hosts = [("h1".to_owned(), vec![source("host_vars/h1.yml", "f: host file")])];
    sources.beside_inventory.push(VarsFiles { groups: groups.into(), hosts: hosts.into() });
    let groups = [("all".to_owned(), vec![source("play/group_vars/all.yml", "h: 3\ni: play")])];
    sources.beside_playbook.groups = groups.into();
    sources.extra.insert("g".into(), json!("extra"));
    sources.extra.insert("a".into(), json!("extra"));
    let inventory = Inventory::resolve(&sources).unwrap();
    let found: Vec<Json> =
        ["a", "b", "c", "d", "e", "f", "g"].iter().map(|n| value(&inventory, "h1", n)).collect();
    assert_eq!(
        json!(found),
        json!(["extra", "parent", "child", "child file", "host", "host file", "extra"])
    );
    // Variables of `all` have lower precedence than those of a group, regardless of their
    // directory.
    assert_eq!(value(&inventory, "h1", "[h, i]"), json!([2, "play"]));
    assert_eq!(value(&inventory, "h1", "inventory_hostname"), json!("h1"));
    let host = inventory.host("h1").unwrap();
    assert_eq!(host.marks["d"].to_string(), "group_vars/child.yml:1:1");
}

#[test]
fn an_extra_config_does_not_hide_the_flags_that_need_facts() {
    let mut sources = sources(
        "k3s_cluster: {children: {server: {hosts: {s1: }}}, \
         vars: {extra_server_args: '--node-ip={{ ansible_eth1.ipv4.address }}'}}",
    );
    sources.extra.insert("config".into(), json!({ "debug": true }));
    let inventory = Inventory::resolve(&sources).unwrap();
    assert_eq!(value(&inventory, "s1", "config.debug"), json!(true));
    // A run puts the extra variables above the `config` into which it has merged the flags.
    assert!(!inventory.extra.contains_key("config"));
}

#[test]
fn membership_and_order() {
    let inventory = resolve_valid(
        "all:
  hosts:
    zed:
    lone:
  children:
    b: {hosts: {'n[2:3]': }}
    a: {children: {b: , c: {hosts: {zed: }}}}
",
    );
    let members = |group: &str| inventory.groups[group].join(" ");
    assert_eq!(members("all"), "zed lone n2 n3");
    assert_eq!(members("a"), "n2 n3 zed");
    assert_eq!(members("ungrouped"), "lone");
    assert_eq!(inventory.children["a"], ["b", "c"]);
    assert!(!inventory.groups.contains_key("servers"), "the inventory has no role groups");
}

#[test]
fn inventories_that_ansible_accepts_are_accepted() {
    let inventory = Inventory::resolve_for(
        &sources(
            "all:
  vars: {cluster_name: My Site, distribution: debian, token: a b, bad-name: 1}
  children:
    master: {hosts: s1}
    node: {hosts: {s1: , S_2: {ansible_host: s1}, 'fd00::1': }}
    1st: {children: node, vars: {x: first, ansible_group_priority: 5}}
    2nd: {children: node, vars: {x: second}, more: {}}
",
        ),
        ValidationLevel::Hosts,
    );
    let inventory = inventory.unwrap_or_else(|findings| panic!("{}", report(&findings)));
    assert_eq!(inventory.groups["1st"], ["s1", "S_2", "fd00::1"]);
    assert_eq!(value(&inventory, "S_2", "x"), json!("first"));
    assert_eq!(inventory.cluster_name, "default");
    assert_eq!(
        report(&inventory.warnings),
        "i.yml:2:55: `token` holds a secret in plain text (move it to a separate file \
             with mode 0600 and pass that with `-e @file`)\ni.yml:2:67: `bad-name` is not a \
             valid variable name (use letters, digits and `_`, and do not start with a \
             digit)\ni.yml:7:46: unknown key `more` in a group (it is ignored; a group has \
             `hosts`, `vars` and `children`)"
    );
}

#[test]
fn cluster_domain_is_not_used_as_cluster_name() {
    let inventory = resolve_valid("servers: {hosts: {s1: }, vars: {cluster_name: cluster.local}}");
    assert_eq!(inventory.cluster_name, "default");
    assert!(report(&inventory.warnings).contains("`cluster.local`, which is a domain"));
}

#[test]
fn connections_are_typed() {
    let inventory = resolve_valid(
        "servers:
  vars:
    ansible_user: '{{ login }}'
    login: ops
    ansible_become: yes
    ansible_become_user: admin
    ansible_become_method: doas
    ansible_ssh_timeout: 5
    ansible_host_key_checking: false
    ansible_ssh_private_key_file: ~/keys/id
    ansible_ssh_common_args: -o ProxyJump=bastion
  hosts:
    s1: {ansible_host: 10.0.0.1, ansible_port: '2200', ansible_password: 12345}
    s2:2201: {ansible_ssh_host: 10.0.0.2}
    s3: {ansible_connection: local}
",
    );
    let host = inventory.host("s1").unwrap();
    assert_eq!(
        *host.connection(),
        Connection::Ssh(Ssh {
            address: "10.0.0.1".into(),
            port: Some(2200),
            user: Some("ops".into()),
            private_key_file: Some("~/keys/id".into()),
            password: Some("12345".into()),
            host_keys: Some(HostKeys::Off),
            timeout: Some(Duration::from_secs(5)),
            options: vec![("proxyjump".into(), "bastion".into())],
            config_file: None,
        })
    );
    assert_eq!(host.r#become.enabled, Some(true));
    assert_eq!((host.r#become.user.as_str(), host.r#become.method), ("admin", BecomeMethod::Doas));
    let Connection::Ssh(second) = inventory.host("s2").unwrap().connection() else {
        panic!("not by SSH")
    };
    assert_eq!((second.address.as_str(), second.port), ("10.0.0.2", Some(2201)));
    assert_eq!(*inventory.host("s3").unwrap().connection(), Connection::Local);
    assert!(!format!("{inventory:?}").contains("12345"));
}

#[test]
fn all_errors_are_reported_together() {
    let text = "all:
  vars:
    distribution: embeded
    cluster_name: My Cluster
    other: 1
  children:
    servers:
      hosts:
        s[1:3]:
        s[3:1]:
        s2:
        Ünicode:
      vras: {}
    agents:
      hosts: [a, b]
";
    assert_eq!(
        error_report(text),
        "i.yml:3:5: unknown distribution `embeded` (did you mean `embedded`?)\ni.yml:4:5: \
             `My Cluster` is not a valid cluster name: it must be in lower case\ni.yml:10:10: \
             bad range in `s[3:1]`: `3` comes after `1`\ni.yml:12:9: `Ünicode` is not a valid \
             host name: only letters, digits, `-`, `.` and `_` are allowed\ni.yml:13:7: \
             unknown key `vras` in a group (did you mean `vars`?)\ni.yml:15:14: `hosts` must \
             be a mapping, found a list (write each host as a key: `server1:`, its variables \
             below it)"
    );
    let second = "all:
  vars:
    distribution: embeded
    cluster_name: My Cluster
    token: a b
  children:
    servers:
      hosts:
        s1: {ansible_port: 70000}
        s2: {ansible_host: s1, ansible_port: 22, ansible_user: '-oProxyCommand=x'}
        S3: {ansible_host: S1}
        s4: {ansible_host: '{{ nowhere }}'}
    agents:
      hosts:
        s1:
        a1: {ansible_connection: lab}
";
    assert_eq!(
        error_report(second),
        "i.yml:3:5: unknown distribution `embeded` (did you mean `embedded`?)\ni.yml:4:5: \
             `My Cluster` is not a valid cluster name: it must be in lower case\ni.yml:5:5: \
             `token`: must not contain whitespace or control characters\ni.yml:9:9: host `s1` \
             is in two roles: servers and agents\ni.yml:9:14: `ansible_port`: it must be an \
             integer from 1 to 65535\ni.yml:10:14: host `s2` has the same address and port \
             (s1:22) as `s1` on line 9\ni.yml:10:50: `ansible_user`: it must be a single word \
             without whitespace, quotes or shell characters\ni.yml:11:9: `S3` is not a valid \
             node name: it must be in lower case\ni.yml:11:14: host `S3` has the same address \
             and port (s1:22) as `s1` on line 9\ni.yml:12:14: `ansible_host`: `ansible_host` \
             is undefined (in variable `ansible_host`: `nowhere` is undefined)\ni.yml:16:14: \
             `ansible_connection`: a lab host needs a unique loopback address in \
             `ansible_host` (such as 127.77.0.11)"
    );
}

#[test]
fn invalid_inventories_are_rejected() {
    let cases = [
        ("servers: {hosts: {}}", "i.yml:1:1: the server group has no hosts"),
        ("a: {children: {b: {children: {a: }}}}", "the group `a` is its own descendant"),
        ("a: {children: {all: }}", "i.yml:1:16: `all` cannot be a child of another group"),
        ("[a, b]", "i.yml:1:1: an inventory must be a mapping, found a list"),
        ("a b: {}", "`a b` is not a valid group name"),
        ("a: {hosts: {'-oProxyCommand=x': }}", "is not a valid host name"),
        ("a: {hosts: {'../../etc': }}", "is not a valid host name"),
        ("a: {hosts: {x: [1]}}", "the host `x` must be a mapping, found a list"),
        ("a: {hosts: {'n[1:200000]': }}", "more than 100000"),
        (
            "a: {hosts: {x: {ansible_connection: winrm}}}",
            "it must be `ssh`, `local`, `docker`, `podman` or `lab`",
        ),
        ("a: {hosts: {x: {ansible_connection: lab, ansible_host: 10.0.0.1}}}", "127.0.0.0/8"),
        (
            "a: {hosts: {x: {ansible_become: maybe}}}",
            "i.yml:1:17: `ansible_become`: it must be `true`",
        ),
        ("a: {hosts: {x: {ansible_host: '{{ ansible_host }}'}}}", "refers to itself"),
        (
            "a: {hosts: {x: {cluster_name: a}, y: {cluster_name: b}}}",
            "differs between hosts `x` and `y`",
        ),
        ("a: {hosts: {x: {ansible_host: [1]}}}", "it must be a string"),
    ];
    for (text, part) in cases {
        let report = error_report(text);
        assert!(report.contains(part), "{text}: {report}");
    }
}

#[test]
fn likely_mistakes_are_warnings() {
    let sources = sources(
        "servers:
  hosts: {s1: , s2: }
  vars: {ansible_usr: x, ansible_sftp_extra_args: -J x, token: t0ken, ansible_python_interpreter: x}
s1: {hosts: {lonely: }}
",
    );
    let inventory = Inventory::resolve(&sources).unwrap();
    assert_eq!(
        report(&inventory.warnings),
        "i.yml:1:1: 2 servers tolerate no more failures than 1 (use an odd number of \
             servers)\ni.yml:2:11: `s1` is both a host and a group\ni.yml:3:10: `ansible_usr` \
             is not supported and is ignored (did you mean `ansible_user`?)\ni.yml:3:26: \
             `ansible_sftp_extra_args` is not supported and is ignored (did you mean \
             `ansible_ssh_extra_args`?)\ni.yml:3:57: `token` holds a secret in plain text \
             (move it to a separate file with mode 0600 and pass that with `-e @file`)\n\
             i.yml:4:14: `lonely` has no role and is not part of the cluster (the groups \
             `servers`, `agents` and `loadbalancers` assign roles)"
    );
    assert_eq!(inventory.token.as_ref().map(k3sup_rs_core::secret::Secret::expose), Some("t0ken"));
    assert_eq!(inventory.host("s1").unwrap().vars.get("token"), Some(&Var::Secret("t0ken".into())));
}

#[test]
fn patterns_select_as_in_ansible() {
    let inventory = resolve_valid(
        "servers: {hosts: {'s[1:3]': }}
agents: {hosts: {'a[1:2]': }}
east: {hosts: {s1: , a1: }}
empty: {}
",
    );
    let cases = [
        ("all", "s1 s2 s3 a1 a2"),
        ("*", "s1 s2 s3 a1 a2"),
        ("servers", "s1 s2 s3"),
        ("a2,s1", "a2 s1"),
        ("s1:a2", "s1 a2"),
        ("all:!servers", "a1 a2"),
        ("!servers", "a1 a2"),
        ("&east:servers", "s1"),
        ("servers:agents:&east:!a1", "s1"),
        ("s*", "s1 s2 s3"),
        ("s[12]", ""),
        ("s?", "s1 s2 s3"),
        ("[as][!1]", "s2 s3 a2"),
        ("~s[12]", "s1 s2"),
        ("~.*1$", "s1 a1"),
        ("servers[0]", "s1"),
        ("servers[-1]", "s3"),
        ("servers[0:1]", "s1 s2"),
        ("servers[1:]", "s2 s3"),
        ("empty", ""),
        ("loadbalancers", ""),
        ("", ""),
    ];
    for (pattern, expected) in cases {
        if pattern == "s[12]" {
            // As in Ansible, trailing digits in brackets are a subscript, here of a group that does
            // not exist.
            assert!(inventory.select(pattern).is_err());
            continue;
        }
        assert_eq!(
            inventory.select(pattern).map(|n| n.join(" ")),
            Ok(expected.into()),
            "{pattern}"
        );
    }
    let errors = [
        ("servrs", "no host or group matches `servrs`; did you mean `servers`?"),
        ("servers:!nope", "no host or group matches `nope`"),
        ("servers[7]", "invalid pattern `servers[7]`: the subscript is out of range"),
        ("~(", "invalid pattern `~(`"),
        ("@file", "files of host names are not supported"),
    ];
    for (pattern, part) in errors {
        let error = inventory.select(pattern).expect_err(pattern).to_string();
        assert!(error.contains(part), "{pattern}: {error}");
    }
}

fn write(directory: &std::path::Path, name: &str, text: &str) {
    let path = directory.join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, text).unwrap();
}

#[test]
fn files_of_all_forms_are_read() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    write(root, "hosts.yml", "servers: {hosts: {s1: , s2.example: }}");
    write(
        root,
        "more.ini",
        "[agents]\na1 ansible_host=10.0.0.9 n=3 flag=True name='a b' l=\"[1, 2]\" # x\n\
        [agents:vars]\nport=80\n[big:children]\nservers\nagents\n",
    );
    write(root, "group_vars/servers/10-a.yml", "x: 1\ny: 1");
    write(root, "group_vars/servers/20-b.yml", "y: 2");
    write(root, "group_vars/all", "z: 3");
    write(root, "group_vars/.hidden.yml", "a: [");
    write(root, "host_vars/s2.example.yml", "y: 5");
    write(root, "host_vars/localhost.yml", "y: 6");
    write(root, "group_vars/servrs.yml", "a: 1");
    write(root, "group_vars/agents.yml", "b: 1");
    write(root, "group_vars/agents.yaml", "b: 2");
    write(root, "group_vars/servers.yml.example", "x: 7");
    write(root, "old.ini.bak", "[servers]\nold1\n");
    let inventory = Inventory::load(root, ExtraVars::new()).unwrap();
    let number = |host: &str, name: &str| value(&inventory, host, name);
    assert_eq!(
        (number("s1", "x"), number("s1", "y"), number("s1", "z")),
        (json!(1), json!(2), json!(3))
    );
    assert_eq!(number("s2.example", "y"), json!(5));
    assert_eq!(
        value(&inventory, "a1", "[n, flag, name, l, port]"),
        json!([3, true, "a b", [1, 2], 80])
    );
    assert_eq!(inventory.groups["big"], ["s1", "s2.example", "a1"]);
    assert_eq!(value(&inventory, "s1", "inventory_dir"), json!(root.display().to_string()));
    assert_eq!(number("a1", "b"), json!(1));
    let warnings = report(&inventory.warnings);
    assert!(warnings.contains("there is no group `servrs` for these variables"), "{warnings}");
    assert!(warnings.contains("agents.yaml:1:1: this file is ignored"), "{warnings}");
    assert!(!warnings.contains("`localhost`"), "{warnings}");

    write(root, "hosts.yml", "servers: {hosts: {s1: , s1: }}");
    write(root, "group_vars/all", "z: [");
    let findings = Inventory::load(root, ExtraVars::new()).unwrap_err();
    assert_eq!(findings.len(), 2, "{}", report(&findings));
    let missing = Inventory::load(&root.join("nothing.yml"), ExtraVars::new()).unwrap_err();
    assert!(report(&missing).contains("nothing.yml:1:1: cannot be read"));
}

#[test]
fn the_aliases_of_connection_variables_have_ansibles_precedence() {
    let inventory = resolve_valid(
        "all:
  vars:
    ansible_ssh_host: 198.51.100.1
    ansible_ssh_user: second
    ansible_ssh_port: 2222
    ansible_ssh_pass: second
    ansible_ssh_host_key_checking: false
    ansible_sudo_user: second
    ansible_become_pass: second
  hosts:
    one:
      ansible_host: 192.0.2.1
      ansible_user: first
      ansible_port: 22
      ansible_password: first
      ansible_host_key_checking: true
      ansible_become_user: first
      ansible_become_password: first
    two: {ansible_user: first, ansible_ssh_user: null}
",
    );
    let host = inventory.host("one").unwrap();
    let Connection::Ssh(ssh) = host.connection() else { panic!("not by SSH") };
    assert_eq!((ssh.address.as_str(), ssh.port), ("198.51.100.1", Some(2222)));
    assert_eq!((ssh.user.as_deref(), ssh.host_keys), (Some("second"), Some(HostKeys::Off)));
    assert_eq!(ssh.password.as_ref().unwrap().expose(), "second");
    assert_eq!(host.r#become.user, "second");
    assert_eq!(host.r#become.password.as_ref().unwrap().expose(), "second");
    let two = inventory.host("two").unwrap().connection();
    assert_matches!(two, Connection::Ssh(ssh) if ssh.user.as_deref() == Some("first"));
}

#[test]
fn an_ini_inventory_of_techno_tim() {
    let text = "; comment\n[master]\n192.168.30.[38:40]\n\n[node]\n192.168.30.41:2222\n\n\
        [k3s_cluster:children]\nmaster\nnode\n";
    let document = ini::parse("hosts.ini", text, &[]).unwrap();
    let inventory = Inventory::resolve(&InventorySources {
        inventory: vec![InventoryDocument::new("hosts.ini", document)],
        ..InventorySources::default()
    })
    .unwrap();
    assert_eq!(inventory.servers().count(), 3);
    assert_eq!(names(inventory.agents()), ["192.168.30.41"]);
    let errors = ini::parse("h", "a b\n[x:y]\n[v:vars]\nnothing\n'\n", &[]).unwrap_err();
    assert_eq!(errors.iter().map(|f| f.line).collect::<Vec<_>>(), [1, 2, 4, 5]);
}

#[test]
fn format_is_detected_from_content() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    write(root, "ini.yml", "[web]\nweb1 x=1\n");
    write(root, "json", "{\"web\": {\"hosts\": {\"web1\": {\"x\": 1}}}}");
    write(root, "yaml.prod", "web:\n  hosts:\n    web1: {x: 1}\n");
    write(root, "returns", "[web]\rweb1 x=1\r");
    write(
        root,
        "program.source",
        "#!/bin/sh\necho '{\"web\": [\"web1\"]}' | sed \"s/.*/$([ $1 = --list ] && echo '&' || echo '{\"x\": 1}')/\"\n",
    );
    let program = root.join("program");
    // A file that this process wrote could still be open in another test's child (`ETXTBSY`).
    let mut install = std::process::Command::new("install");
    assert!(install.arg(root.join("program.source")).arg(&program).status().unwrap().success());
    let read = |source: &str| {
        let sources = vec![source.to_owned()];
        Inventory::read(InventoryRequest {
            sources,
            need: ValidationLevel::Hosts,
            ..InventoryRequest::default()
        })
    };
    for name in ["ini.yml", "json", "yaml.prod", "returns", "program"] {
        let inventory = read(&root.join(name).display().to_string());
        let inventory =
            inventory.unwrap_or_else(|findings| panic!("{name}: {}", report(&findings)));
        assert_eq!(inventory.groups["web"], ["web1"], "{name}");
        assert_eq!(value(&inventory, "web1", "x"), json!(1), "{name}");
    }
    assert_eq!(read("web1,web2,").unwrap().groups["ungrouped"], ["web1", "web2"]);
    write(root, "plugin.yml", "plugin: amazon.aws.aws_ec2\n");
    let error_report = read(&root.join("plugin.yml").display().to_string()).unwrap_err();
    assert!(report(&error_report).contains("ansible-inventory"));
}

#[test]
fn extra_variables() {
    let extra = Inventory::extra_vars(&["a=1 b='x y'", "{c: [1], d: yes}", "a=2"]).unwrap();
    assert_eq!(json!(extra), json!({"a": "2", "b": "x y", "c": [1], "d": true}));
    for bad in ["a", "1a=2", "a='x", "{a: 1, a: 2}", "@/nowhere/at/all"] {
        assert!(Inventory::extra_vars(&[bad]).is_err(), "{bad}");
    }
}

#[test]
fn secret_names_are_detected() {
    for name in ["token", "agent_token", "ansible_password", "ansible_ssh_pass", "S3_SECRET_KEY"] {
        assert!(k3sup_rs_core::secret::is_secret_name(name), "{name}");
    }
    for name in ["token_file", "bypass", "tokens", "compass", "password_policy"] {
        assert!(!k3sup_rs_core::secret::is_secret_name(name), "{name}");
    }
}
