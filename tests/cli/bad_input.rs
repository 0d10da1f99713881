//! Invalid and malicious input produces a clear error message and the exit code documented in
//! docs/reference/exit-codes.md, and changes nothing.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::support::{BINARY, Lab, prerequisites, shown};

/// A temporary working directory, which is also the home directory.
struct TestHome(tempfile::TempDir);

impl TestHome {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn run(&self, args: &[&str]) -> Output {
        let home = self.0.path();
        Command::new(BINARY)
            .args(args)
            .current_dir(home)
            .env("HOME", home)
            .env("USER", "tester")
            .env_remove("SSH_AUTH_SOCK")
            .env("K3SUP_LAB_DIR", home.join("labs"))
            .env("XDG_CONFIG_HOME", home.join("config"))
            .env("XDG_STATE_HOME", home.join("state"))
            .env("XDG_CACHE_HOME", home.join("cache"))
            .env("NO_COLOR", "1")
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }

    /// Runs the command, and asserts its exit code, that standard error contains `lines`, and that
    /// no file was created or removed.
    #[track_caller]
    fn refuses(&self, args: &[&str], code: i32, lines: &[&str]) {
        let before = listing(self.0.path());
        let output = self.run(args);
        assert_eq!(output.status.code(), Some(code), "{}", shown(&output));
        let printed = String::from_utf8_lossy(&output.stderr);
        for line in lines {
            assert!(printed.contains(line), "{line:?} is missing\n{}", shown(&output));
        }
        assert_eq!(listing(self.0.path()), before, "{}", shown(&output));
    }
}

/// Returns all paths below `dir`, sorted.
fn listing(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut waiting = vec![dir.to_owned()];
    while let Some(next) = waiting.pop() {
        let Ok(entries) = std::fs::read_dir(&next) else { continue };
        for path in entries.map(|entry| entry.unwrap().path()) {
            if path.is_dir() && !path.is_symlink() {
                waiting.push(path.clone());
            }
            found.push(path);
        }
    }
    found.sort();
    found
}

const UP: &[&str] = &["up", "-i", "inv.yaml", "--yes"];

/// Returns an inventory with these variables and groups.
fn inventory(vars: &str, groups: &str) -> String {
    format!("all:\n  vars: {{cluster_name: x, ansible_connection: lab{vars}}}\n{groups}")
}

const SERVERS: &str = "  children:\n    servers:\n      hosts:\n";

#[test]
fn broken_inventories_are_refused_with_file_line_and_column() {
    let one = "        server1: {ansible_host: 127.78.90.11}\n";
    let cases = [
        (
            inventory("", &format!("{SERVERS}{one}{one}")),
            "inv.yaml:7:9: duplicate key `server1`, first given on line 6",
        ),
        (
            inventory(", cluster_name: y", &format!("{SERVERS}{one}")),
            "inv.yaml:2:52: duplicate key `cluster_name`",
        ),
        (
            inventory(", distribution: k4s", &format!("{SERVERS}{one}")),
            "inv.yaml:2:52: unknown distribution `k4s`",
        ),
        (
            inventory("", &format!("{SERVERS}{one}    agents:\n      hosts:\n        server1:\n")),
            "inv.yaml:6:9: host `server1` is in two roles: servers and agents",
        ),
        (
            inventory("", &format!("{SERVERS}        {{}}\n")),
            "inv.yaml:4:5: the server group has no hosts",
        ),
        (
            inventory(
                "",
                "  children:\n    agents:\n      hosts:\n        agent1: {ansible_host: 127.78.90.21}\n",
            ),
            "inv.yaml:6:9: no host is in the group `servers`",
        ),
        (
            inventory("", &format!("{SERVERS}        server[3:1]:\n")),
            "inv.yaml:6:15: bad range in `server[3:1]`",
        ),
        (
            inventory(
                "",
                &format!("{SERVERS}{one}        server2: {{ansible_host: 127.78.90.11}}\n"),
            ),
            "inv.yaml:7:19: host `server2` has the same address and port (127.78.90.11) \
                 as `server1` on line 6",
        ),
        (String::new(), "the inventory has no hosts"),
        ("all: {\n  vars: [\n : :\n".to_owned(), "inv.yaml:4:1: "),
        ("\u{7f}ELF".to_owned(), "inv.yaml:1:1: "),
    ];
    for (text, line) in cases {
        let test_home = TestHome::new();
        test_home.write("inv.yaml", &text);
        test_home.refuses(UP, 5, &[line]);
    }
    TestHome::new().refuses(
        UP,
        5,
        &["the inventory inv.yaml does not exist", "k3sup-rs init", "-i inventories/lab.yaml"],
    );
}

#[test]
fn all_inventory_errors_are_reported_at_once() {
    let test_home = TestHome::new();
    let hosts = "        server1: {ansible_host: 127.78.90.11}\n        server1: {ansible_host: 127.78.90.12}\n        server[3:1]:\n";
    test_home.write("inv.yaml", &inventory(", distribution: k4s", &format!("{SERVERS}{hosts}")));
    let lines = ["2:52: unknown distribution", "7:9: duplicate key `server1`", "8:15: bad range"];
    test_home.refuses(UP, 5, &lines);
}

#[test]
fn broken_playbooks_are_refused_with_file_line_and_column_all_at_once() {
    let test_home = TestHome::new();
    let one = "        server1: {ansible_host: 127.78.90.11}\n";
    test_home.write("inv.yaml", &inventory("", &format!("{SERVERS}{one}")));
    test_home.write(
        "pb/site.yml",
        "- name: a\n  hosts: servers\n  tsks: []\n  tasks:\n    - comand: ls\n    - file: {path: /x, mod: '1'}\n    \
         - debug:\n        msg: \"{{ 1 + }}\"\n    - debug: {msg: x}\n      when: a and\n    \
         - name: b\n      name: c\n      debug:\n",
    );
    let lines = [
        "site.yml:3:3: unknown keyword of a play `tsks` (did you mean `tasks`?)",
        "site.yml:5:7: unknown module or keyword `comand` (did you mean `command`?)",
        "site.yml:6:24: unknown argument of file `mod` (did you mean `mode`?)",
        "site.yml:8:14: bad template: syntax error",
        "site.yml:10:13: bad condition: syntax error",
        "site.yml:12:7: duplicate key `name`, first given on line 11",
    ];
    let args = [UP, &["--playbook-dir", "pb"]].concat();
    test_home.refuses(&args, 5, &lines);

    test_home.write(
        "pb/site.yml",
        "- name: a\n  hosts: nosuch\n  tasks:\n    - template: {src: no.j2, dest: /x}\n",
    );
    let lines = [
        "site.yml:2:10: no host or group matches `nosuch`",
        "site.yml:4:7: there is no templates/no.j2",
    ];
    test_home.refuses(&args, 5, &lines);
    test_home.refuses(
        &[UP, &["--limit", "nobody"]].concat(),
        5,
        &["--limit: no host or group matches `nobody`"],
    );
}

#[test]
fn a_nodes_broken_configuration_is_refused_by_name() {
    let test_home = TestHome::new();
    test_home.write("c.yaml", "cluster-init: true\nnode-nam: x\nflannel-backend: none\n");
    let server = ["server", "--data-dir", "data", "--config", "c.yaml"];
    let lines = [
        "c.yaml:2:1: unknown key `node-nam` (did you mean `node-name`?)",
        "c.yaml:3:1: --flannel-backend is a K3s flag that this node does not have",
    ];
    test_home.refuses(&server, 5, &lines);
    test_home.write("c.yaml", "cluster-init: true\nhttps-listen-port: many\n");
    test_home.refuses(&server, 5, &["https-listen-port"]);
    test_home.write("c.yaml", "a: [\n");
    test_home.refuses(&server, 5, &["c.yaml:2:1: "]);
    test_home.refuses(
        &["server", "--data-dir", "data", "--config", "none.yaml"],
        5,
        &["none.yaml:1:1: cannot be read"],
    );
}

#[test]
fn an_unresponsive_host_is_unreachable() {
    let test_home = TestHome::new();
    let text = "all:\n  vars: {cluster_name: x}\n  children:\n    servers:\n      hosts:\n        \
                server1: {ansible_host: 127.78.90.31, ansible_port: 9}\n";
    test_home.write("inv.yaml", text);
    let output = test_home.run(UP);
    assert_eq!(output.status.code(), Some(4), "{}", shown(&output));
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("cannot connect to 127.78.90.31:9"), "{}", shown(&output));

    // This listener accepts connections but never responds, like a firewall that drops packets.
    let silent = TcpListener::bind("127.78.90.32:0").unwrap();
    let port = silent.local_addr().unwrap().port();
    let text = format!(
        "all:\n  vars: {{cluster_name: x, ansible_ssh_timeout: 1}}\n  children:\n    servers:\n      hosts:\n        \
         server1: {{ansible_host: 127.78.90.32, ansible_port: {port}}}\n"
    );
    test_home.write("inv.yaml", &text);
    let output = test_home.run(UP);
    assert_eq!(output.status.code(), Some(4), "{}", shown(&output));
}

/// Asserts that none of `hosts` has any files of a node.
#[track_caller]
fn assert_untouched(lab: &Lab, hosts: &[&str]) {
    for host in hosts {
        for path in ["etc/k3sup", "var/lib/k3sup", "usr/local/bin/k3sup-rs"] {
            assert!(!lab.host_dir(host).join(path).exists(), "{host}: {path}");
        }
    }
}

#[test]
fn a_taken_port_is_named_before_any_host_is_changed() {
    let lab = Lab::new(3, 1);
    let taken = TcpListener::bind((lab.server_address(2), 2380)).unwrap();
    let output = lab.run(["up", "-i", lab.inventory_path(), "--yes"]);
    assert_eq!(output.status.code(), Some(2), "{}", shown(&output));
    let printed = String::from_utf8_lossy(&output.stderr);
    let holder = format!("(pid {})", std::process::id());
    let line =
        printed.lines().find(|line| line.starts_with("error: server2: port 2380 is taken by "));
    assert!(line.is_some_and(|line| line.ends_with(&holder)), "{}", shown(&output));
    assert_untouched(&lab, &["server1", "server2", "server3", "agent1"]);
    drop(taken);
}

/// A small file system mounted over a directory, unmounted on drop.
struct Mount(PathBuf);

impl Mount {
    /// Mounts a tmpfs with these options on `dir`.
    fn over(dir: &Path, options: &str) -> Self {
        prerequisites::root();
        std::fs::create_dir_all(dir).unwrap();
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(dir).status();
        assert!(mounted.unwrap().success(), "cannot mount a tmpfs on {}", dir.display());
        Self(dir.to_owned())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Unmount lazily: a lab host that is shutting down may still have files open.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
#[ignore = "needs root: run `cargo xtask test`"]
fn a_full_and_a_read_only_disk_are_named_before_any_host_is_changed() {
    let lab = Lab::new(3, 0);
    let _small = Mount::over(&lab.host_dir("server1").join("var/lib"), "size=8m");
    let _locked = Mount::over(&lab.host_dir("server3").join("etc/k3sup"), "size=8m,ro");
    let output = lab.run(["up", "-i", lab.inventory_path(), "--yes"]);
    assert_eq!(output.status.code(), Some(2), "{}", shown(&output));
    let printed = String::from_utf8_lossy(&output.stderr);
    let full = "var/lib/k3sup needs 128 MiB of space, 8 MiB are free";
    assert!(printed.contains("server1: ") && printed.contains(full), "{}", shown(&output));
    assert!(printed.contains("is on a read-only file system"), "{}", shown(&output));
    assert!(!printed.contains("server2"), "{}", shown(&output));
    assert_untouched(&lab, &["server2"]);
    assert!(!lab.host_dir("server1").join("etc/k3sup").exists());
}
