//! The examples in k3sup's README, run with this program on empty hosts and the fake K3s.

use std::process::Output;

use crate::support::k3s::{self, state};
use crate::support::{Lab, shown};

/// A lab of running hosts, with the SSH flags that a user needs to reach them.
struct K3supFixture {
    lab: Lab,
    login: [String; 4],
}

impl K3supFixture {
    fn new() -> Self {
        let lab = k3s::lab(2, 2, "");
        lab.ok(["exec", "-i", lab.inventory_path(), "--", "true"]);
        std::fs::create_dir(lab.dir.path().join(".ssh")).unwrap();
        let key = lab.dir.path().join("labs").join(&lab.name).join("client_key");
        let key = key.display().to_string();
        let login = ["--ssh-port".to_owned(), "2222".to_owned(), "--ssh-key".to_owned(), key];
        Self { lab, login }
    }

    /// Runs a command with the lab's directory as the home directory.
    fn run(&self, args: &[&str]) -> Output {
        let args = args.iter().copied().chain(self.login.iter().map(String::as_str));
        self.lab.command(args).env("HOME", self.lab.dir.path()).output().unwrap()
    }

    #[track_caller]
    fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.lab.dir.path().join(file)).unwrap()
    }
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_server_two_agents_and_one_more_server() {
    let home = K3supFixture::new();
    let (first, second) = (home.lab.server_address(1), home.lab.server_address(2));
    let agent = format!("{}.21", home.lab.net);
    let binary = format!("k3s_binary={}", k3s::fake());
    let printed = home.ok(&[
        "install",
        "--ip",
        &first,
        "--user",
        "root",
        "--cluster",
        "--k3s-extra-args",
        "--disable traefik --node-label zone=a",
        "-e",
        &binary,
    ]);
    assert!(printed.contains("export KUBECONFIG="), "{printed}");
    let config = home.read("kubeconfig");
    assert!(config.contains(&format!("server: https://{first}:6443")), "{config}");
    let settings =
        home.read(&format!("labs/{}/server1/etc/rancher/k3s/config.yaml", home.lab.name));
    assert!(settings.contains("traefik") && settings.contains("zone=a"), "{settings}");

    home.ok(&["join", "--ip", &agent, "--server-ip", &first, "--user", "root", "-e", &binary]);
    home.ok(&["join", "--ip", &second, "--server-ip", &first, "--server", "-e", &binary]);
    let known = state(&home.lab);
    assert_eq!(known["founded"], 1, "{known:#}");
    assert_eq!(known["alive"].as_object().unwrap().len(), 3, "{known:#}");

    // Joining again with the same settings changes nothing.
    let again = home.ok(&["join", "--ip", &agent, "--server-ip", &first, "-e", &binary]);
    assert!(again.contains("nothing to change"), "{again}");
    assert_eq!(state(&home.lab)["alive"], known["alive"]);

    let token = home.ok(&["node-token", "--ip", &second]);
    assert!(token.starts_with("K10") && token.lines().count() == 1, "{token}");
    let merge = ["--merge", "--local-path", "kubeconfig", "--context", "home"];
    home.ok(&[&["get-config", "--host", &second], &merge[..]].concat());
    let config = home.read("kubeconfig");
    assert!(config.contains("name: default") && config.contains("name: home"), "{config}");
    home.ok(&["install", "--ip", &first, "--skip-install", "--local-path", "other"]);
    assert!(home.read("other").contains("current-context: default"));
}

#[test]
fn a_plan_is_a_script_that_makes_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let machines = r#"[{"hostname": "a", "ip": "10.0.0.1"}, {"hostname": "b", "ip": "10.0.0.2"}]"#;
    std::fs::write(dir.path().join("hosts.json"), machines).unwrap();
    let ours = |args: &[&str]| {
        let mut command = std::process::Command::new(crate::support::BINARY);
        command.args(args).current_dir(dir.path()).env("HOME", dir.path()).output().unwrap()
    };
    let script = ours(&["plan", "hosts.json", "--servers", "1", "--user", "ubuntu"]);
    assert!(script.status.success(), "{}", shown(&script));
    // `echo` stands in for `k3sup-rs` in the script.
    let bin = dir.path().join("bin");
    std::fs::create_dir(&bin).unwrap();
    std::os::unix::fs::symlink("/bin/echo", bin.join("k3sup-rs")).unwrap();
    std::fs::write(dir.path().join("make"), &script.stdout).unwrap();
    let path = format!("{}:/usr/bin:/bin", bin.display());
    let mut command = std::process::Command::new("sh");
    let ran = command.arg("make").current_dir(dir.path()).env("PATH", path).output().unwrap();
    let printed = String::from_utf8_lossy(&ran.stdout).into_owned();
    let expected =
        "up -i inventory.yaml\nkubeconfig -i inventory.yaml --file kubeconfig --context default\n";
    assert_eq!(printed, expected, "{}", shown(&ran));
    let listed = ours(&["inventory", "list"]);
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    assert!(listed.contains("ssh ubuntu@10.0.0.1") && listed.contains("agent"), "{listed}");
}
