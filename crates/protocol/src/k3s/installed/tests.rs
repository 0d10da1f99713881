//! Tests with the files that various installers leave on hosts.

use super::*;

/// File contents by path.
struct FakeFiles(BTreeMap<String, String>);

impl FakeFiles {
    fn new(files: &[(&str, &str)]) -> Self {
        Self(files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect())
    }
}

impl Files for FakeFiles {
    fn text(&self, path: &str) -> Option<String> {
        self.0.get(path).cloned()
    }

    fn names(&self, directory: &str) -> Vec<String> {
        let below = |path: &String| {
            let rest = path.strip_prefix(directory)?.strip_prefix('/')?;
            rest.split('/').next().map(str::to_owned)
        };
        let mut names: Vec<String> = self.0.keys().filter_map(below).collect();
        names.dedup();
        names
    }
}

const HEAD: &str = "[Unit]\nDescription=Lightweight Kubernetes\n\n[Service]\nType=notify\nEnvironmentFile=-/etc/default/%N\nEnvironmentFile=-/etc/sysconfig/%N\nEnvironmentFile=-/etc/systemd/system/NAME.service.env\nExecStartPre=-/sbin/modprobe overlay\nExecStart=/usr/local/bin/k3s \\\n";

fn unit(name: &str, command: &str) -> String {
    HEAD.replace("NAME", name) + command + "\n"
}

#[test]
fn the_installer_puts_flags_into_the_unit_and_the_token_into_the_environment() {
    let text =
        unit("k3s", "    server \\\n\t'--cluster-init' \\\n\t'--tls-san' \\\n\t'10.0.0.9' \\\n");
    let disk = FakeFiles::new(&[
        ("/etc/systemd/system/k3s.service", &text),
        ("/etc/systemd/system/k3s.service.env", "K3S_TOKEN='it is mine'\n"),
        (
            "/etc/systemd/system/k3sup.service",
            "[Service]\nExecStart=/usr/local/bin/k3sup-rs server\n",
        ),
        ("/etc/systemd/system/multi-user.target.wants/k3s.service", &text),
    ]);
    let found = find(&disk, "", "Server1");
    assert_eq!(found.len(), 1, "{found:?}");
    let k3s = &found[0];
    assert_eq!((k3s.role(), k3s.is_own, k3s.service.as_str()), (Role::Server, false, "k3s"));
    assert_eq!((k3s.binary.as_str(), k3s.node_name.as_str()), ("/usr/local/bin/k3s", "server1"));
    assert_eq!(k3s.setting("token"), Some("it is mine"));
    assert!(k3s.is_on("cluster-init") && k3s.flags == ["cluster-init", "tls-san"]);
    assert_eq!(k3s.environment.0, "/etc/systemd/system/k3s.service.env");
    assert!(!format!("{k3s:?}").contains("mine"), "{k3s:?}");
}

#[test]
fn k3s_ansible_puts_settings_into_the_configuration_file() {
    let agent = unit("k3s-agent", "    agent \\\n\t'--server' \\\n\t'https://10.0.0.1:6443' \\\n");
    let disk = FakeFiles::new(&[
        ("/etc/systemd/system/k3s.service", &unit("k3s", "    server \\\n")),
        (
            "/etc/rancher/k3s/config.yaml",
            "cluster-init: true\ntls-san: 10.0.0.1\ntoken: changeme!\n",
        ),
        ("/etc/rancher/k3s/config.yaml.d/mine.yaml", "tls-san+: [x.lan]\n"),
        ("/etc/rancher/k3s/config.yaml.d/bootstrap.yaml", "# Written by k3sup-rs.\ndebug: true\n"),
        ("/etc/systemd/system/k3s-agent.service", &agent),
    ]);
    let found = find(&disk, "", "s1");
    let services: Vec<&str> = found.iter().map(|k3s| k3s.service.as_str()).collect();
    assert_eq!(services, ["k3s", "k3s-agent"]);
    assert_eq!(found[0].settings["tls-san"], ["10.0.0.1", "x.lan"]);
    assert!(!found[0].is_on("debug"), "files written by k3sup-rs are ignored");
    assert_eq!(found[1].setting("server"), Some("https://10.0.0.1:6443"));
}

#[test]
fn drop_in_overrides_the_command_line_of_a_custom_service() {
    let drop_in = "[Service]\nEnvironment=\"K3S_NODE_NAME=Left\" A=b\nExecStart=\nExecStart=/opt/bin/k3s server --data-dir /data --with-node-id -c /etc/k3s.yaml\n";
    let disk = FakeFiles::new(&[
        ("/etc/systemd/system/k3s-left.service", &unit("k3s-left", "    server \\\n")),
        ("/etc/systemd/system/k3s-left.service.d/override.conf", drop_in),
        ("/etc/rancher/node/id", "0123abcd\n"),
        ("/etc/k3s.yaml", "node-ip: 10.0.0.7\n"),
    ]);
    let found = find(&disk, "", "s1");
    let k3s = &found[0];
    assert_eq!((k3s.service.as_str(), k3s.binary.as_str()), ("k3s-left", "/opt/bin/k3s"));
    assert_eq!((k3s.data_dir(), k3s.node_name.as_str()), (Some("/data"), "left-0123abcd"));
    assert_eq!(k3s.setting("node-ip"), Some("10.0.0.7"));
    assert!(k3s.command.0.ends_with("override.conf"), "{}", k3s.command.0);
}

#[test]
fn openrc_installation_is_found() {
    let script = "#!/sbin/openrc-run\n\nname=k3s-agent\ncommand=\"/usr/local/bin/k3s\"\ncommand_args=\"agent \\\n    >>/var/log/k3s-agent.log 2>&1\"\n";
    let disk = FakeFiles::new(&[
        ("/etc/init.d/k3s-agent", script),
        ("/etc/rancher/k3s/k3s-agent.env", "K3S_URL='https://10.0.0.1:6443'\nexport K3S_TOKEN=x\n"),
    ]);
    let found = find(&disk, "", "a1");
    assert_eq!(
        (found[0].role(), found[0].unit_file.as_str()),
        (Role::Agent, "/etc/init.d/k3s-agent")
    );
    assert_eq!(found[0].setting("server"), Some("https://10.0.0.1:6443"));
    assert_eq!(found[0].setting("token"), Some("x"));
}

#[test]
fn generated_files_are_recognized() {
    let text = format!("# Written by k3sup-rs, as K3s's own.\n{}", unit("k3s", "    server \\\n"));
    let config = "# Written by k3sup-rs.\nnode-name: s1\n";
    let disk = FakeFiles::new(&[
        ("/lab/s1/etc/systemd/system/k3s.service", &text),
        ("/lab/s1/etc/rancher/k3s/config.yaml", config),
    ]);
    let found = find(&disk, "/lab/s1", "other");
    assert!(found[0].is_own && found[0].node_name == "s1", "{found:?}");
    assert!(find(&disk, "", "other").is_empty());
}

#[test]
fn variables_and_specifiers_in_the_command_line_are_expanded() {
    let command =
        "    server $K3S_ARGS $UNSET --node-name=%H --node-label=rack=${RACK} --tls-san=100%%$$\n";
    let disk = FakeFiles::new(&[
        ("/etc/systemd/system/k3s.service", &unit("k3s", command)),
        ("/etc/default/k3s", "K3S_ARGS='--data-dir /data -i 10.0.0.7'\nRACK='r 1'\n"),
    ]);
    let k3s = &find(&disk, "", "s1")[0];
    let expected = [
        "--data-dir",
        "/data",
        "-i",
        "10.0.0.7",
        "--node-name=s1",
        "--node-label=rack=r 1",
        "--tls-san=100%$",
    ];
    assert_eq!(k3s.arguments, expected);
    assert_eq!((k3s.data_dir(), k3s.setting("node-ip")), (Some("/data"), Some("10.0.0.7")));
}

#[test]
fn an_unknown_switch_does_not_hide_the_flag_after_it() {
    let command = "    server --future-switch --data-dir /data --kubelet-arg --v=2\n";
    let disk = FakeFiles::new(&[("/etc/systemd/system/k3s.service", &unit("k3s", command))]);
    let k3s = &find(&disk, "", "s1")[0];
    assert!(k3s.is_on("future-switch"));
    assert_eq!((k3s.data_dir(), k3s.setting("kubelet-arg")), (Some("/data"), Some("--v=2")));
}

#[test]
fn a_cluster_keeps_what_its_servers_have_chosen() {
    const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
    const TOKEN: &str = "/etc/rancher/k3s/agent-token";
    let own = format!("{GENERATED_HEADER}\n{}", unit("k3s", "    server\n"));
    let choices = |files: &[(&str, &str)]| {
        let files = [files, &[("/etc/systemd/system/k3s.service", own.as_str())]].concat();
        let found = find(&FakeFiles::new(&files), "", "s1");
        let cluster = ClusterChoices::of(&found);
        let token = match cluster.agent_token() {
            AgentToken::Shared => "shared",
            AgentToken::Derived => "derived",
            AgentToken::Kept(token) => token,
        };
        let (is_new, encrypts) = (cluster.is_new(), cluster.encrypts_secrets());
        format!("{is_new} {encrypts} {token} {:?}", cluster.s3_folder())
    };
    assert_eq!(choices(&[]), "true false derived None");
    assert_eq!(choices(&[(CONFIG, "etcd-s3-bucket: b")]), r#"false false shared Some("")"#);
    let safe = (CONFIG, "{secrets-encryption: true, agent-token-file: f}");
    assert_eq!(choices(&[safe]), "false true derived None");
    assert_eq!(choices(&[safe, (TOKEN, "derived-1\n")]), "false true derived None");
    assert_eq!(choices(&[safe, (TOKEN, "mine\n")]), "false true mine None");
    // A lost configuration does not make a cluster new, or its Secrets plain.
    let data = ("/var/lib/rancher/k3s/server/token", "t");
    let keys = ("/var/lib/rancher/k3s/server/cred/encryption-config.json", "{}");
    assert_eq!(choices(&[data]), "false false shared None");
    assert_eq!(choices(&[data, keys]), "false true shared None");
}
