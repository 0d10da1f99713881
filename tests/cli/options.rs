//! Mistyped command lines, options that do not apply, and the input of `plan`.

use super::project::Project;

const CLUSTER: &str = "servers: {hosts: {s1: {ansible_connection: local}}, vars: {token: secret}}";

#[test]
fn usage_errors_name_what_was_meant() {
    let project = Project::new(&[]);
    for (line, tip) in [
        ("uninstall", "'k3sup-rs reset'"),
        ("destroy", "'k3sup-rs reset'"),
        ("create", "'k3sup-rs up'"),
        ("apply", "'k3sup-rs up'"),
        ("backup", "'k3sup-rs snapshot save'"),
        ("up --dry-run", "'--check'"),
        ("snapshot save --dry-run", "'--check'"),
        ("up inventory.yaml", "'-i inventory.yaml'"),
        ("init --servers a --force", "'--overwrite'"),
        ("adopt a --identity key", "'--ssh-key'"),
        ("report --output a.html", "'--file'"),
        ("upgrade v1.34.3", "'--to v1.34.3'"),
    ] {
        assert!(!project.run(line, 5, &[tip]).contains("similar"), "{line}");
    }
    assert!(!project.run("status --dry-run", 5, &[]).contains("--check"));
}

#[test]
fn a_format_never_becomes_a_file() {
    let project = Project::new(&[]);
    for command in ["init --servers a", "adopt a", "report", "snapshot fetch latest --plain"] {
        project.run(&format!("{command} -o json"), 5, &["--file"]);
    }
    assert!(!project.path("json").exists());
    project.run("init --servers a --file json", 0, &["Wrote json, which installs K3s"]);
}

#[test]
fn the_spellings_of_ansible_work_and_are_not_in_the_help() {
    let project = Project::new(&[]);
    for option in ["--private-key", "--key-file", "--private", "--ssh-key"] {
        let help = project.run(&format!("play {option} key --help"), 0, &["--ssh-key"]);
        assert!(!help.contains("--private-key"));
    }
}

#[test]
fn snapshots_and_nodes_are_arguments() {
    let project = Project::new(&[("inventory.yaml", CLUSTER)]);
    for command in ["restore latest", "restore --snapshot latest", "snapshot restore latest"] {
        project.run(&format!("{command} --leave-out s9"), 5, &["s9 is not a server"]);
    }
    project.run("restore --help", 0, &["-s, --snapshot <NAME>", "restore --snapshot "]);
    project.run("restore", 5, &["required", "SNAPSHOT"]);
    project.run("restore latest --token-file token", 5, &["`-e @FILE`"]);
    for line in ["restore a --snapshot b", "restore a --rollback", "restart s1 --limit s1"] {
        project.run(line, 5, &["cannot be used with"]);
    }
    project.run("restart s1 s9 --check", 5, &["no host or group matches `s9`"]);
}

#[test]
fn options_that_would_be_ignored_are_refused() {
    let project = Project::new(&[("inventory.yaml", CLUSTER), ("new", "another-secret")]);
    let local = "--data-dir data --server none";
    for (line, expected) in [
        (&*format!("certificate rotate {local} --check"), "--check does not apply to the local"),
        (&*format!("token rotate {local} -i inventory.yaml"), "--inventory does not apply"),
        (&*format!("certificate rotate-ca {local}"), "--data-dir and --server are not supported"),
        ("certificate rotate-ca --limit s1", "--limit is not supported"),
        ("token rotate --limit s1", "--limit is not supported"),
        ("token rotate --skip-tags all", "--skip-tags are not supported"),
        ("token rotate --new-token-file new", "omit --new-token-file"),
        ("remove s1 --tags x", "--skip-tags are not supported"),
        ("recover --skip-tags x", "--skip-tags are not supported"),
        ("up --check --tags x", "no task of site.yml has the tag `x`"),
        ("reset --check --skip-tags x", "--skip-tags: no task of"),
        ("up --check --skip-tags servers", "to select hosts, use --limit"),
        ("exec --tags x -- true", "has the tag `x`"),
        ("etcd-snapshot ls -d data -s none --s3-folder x", "--s3-folder requires --s3-bucket"),
    ] {
        project.run(line, 5, &[expected]);
    }
}

#[test]
fn harmless_options_cause_warnings() {
    let project = Project::new(&[]);
    let warning = "warning: --inventory, --extra-vars: no effect with the local node";
    project.run("certificate check --data-dir data -i inventory.yaml -e a=b", 0, &[warning]);
    // These continue after the warning, and stop because an address is missing.
    let warning = "warning: --no-extras, --tls-san: no effect with an agent";
    project.run("join --server-ip '' --no-extras --tls-san a", 5, &[warning, "no host specified"]);
    let warning = "warning: --s3-*: no effect with --s3=false";
    project.run("etcd-snapshot ls -d data -s '' --s3=false --s3-bucket x", 5, &[warning]);
}

#[test]
fn plan_reports_mistakes_in_the_list_of_machines() {
    let project = Project::new(&[]);
    let machine = |name: &str, ip: &str| format!("{{\"hostname\": \"{name}\", \"ip\": \"{ip}\"}}");
    for (name, ip, expected) in [
        ("pi", "192.0.2.2", "hosts.json:2:14: the name `pi` is already used at hosts.json:1:15"),
        ("two", "192.0.2.1", "the address `192.0.2.1` is already used"),
        ("Node_1", "192.0.2.2", "hosts.json:2:14: `Node_1` is not a valid node name"),
        ("Node_1", "192.0.2.2", "write `node-1`"),
        ("two", "192.0.2.2/24", "is not an IP address"),
        ("two", "", "hosts.json:2:1: `ip` is missing"),
    ] {
        let text = format!("[{},\n{}]", machine("pi", "192.0.2.1"), machine(name, ip));
        project.write("hosts.json", text);
        project.run("plan hosts.json", 5, &[expected]);
    }
}

#[test]
fn plan_takes_utf_16_and_any_context_name() {
    let project = Project::new(&[]);
    let text = "\u{feff}[{\"hostname\": \"no\", \"ip\": \"192.0.2.1\", \"HostName\": 1}]\r\n";
    project.write("hosts.json", text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    let expected = [
        "cluster_name: me-my-cluster",
        "'no':",
        "--context Me@my_cluster",
        "did you mean `hostname`?",
        "the plan has only 1 server",
    ];
    project.run("plan hosts.json --context Me@my_cluster", 0, &expected);
}
