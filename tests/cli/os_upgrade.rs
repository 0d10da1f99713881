//! The scripts with which `os upgrade` asks a host for its updates and its kernels.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};

use tempfile::TempDir;

const PLAYBOOK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/playbooks/maintain-host.yml");

/// A host whose only programs are text tools and the given scripts.
struct Host(TempDir);

impl Host {
    fn with(programs: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        for tool in ["awk", "sed", "ls"] {
            std::os::unix::fs::symlink(format!("/usr/bin/{tool}"), dir.path().join(tool)).unwrap();
        }
        for (name, script) in programs {
            fs::write(dir.path().join(name), format!("#!/bin/sh\n{script}")).unwrap();
            fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        Self(dir)
    }

    fn run(&self, task: &str, argument: &str) -> Output {
        let text = fs::read_to_string(PLAYBOOK).unwrap();
        let tasks = k3sup_rs_core::yaml::parse("", &text).unwrap().root().to_json();
        let task = tasks.as_array().unwrap().iter().find(|it| it["name"] == task).unwrap();
        let script = task["command"]["argv"][2].as_str().unwrap();
        let script = script.replace("/lib/", "").replace("/boot/", "").replace("/run/", "/none/");
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &script, argument]).env("PATH", self.0.path()).current_dir(&self.0);
        shell.output().unwrap()
    }
}

#[test]
#[ignore = "needs Debian's tools: run `cargo xtask test`"]
fn an_error_of_the_package_manager_is_no_empty_list() {
    for (program, script, is_success) in [
        ("apt-get", "true", true),
        // Without this option, apt only warns of a source that it cannot reach.
        ("apt-get", "case $* in *Error-Mode=any*) exit 100;; esac", false),
        ("apt-get", "case $* in *simulate*) exit 100;; esac", false),
        ("dnf", "exit 100", true),
        ("dnf", "exit 1", false),
        ("apk", "case $* in *simulate*) exit 1;; esac", false),
    ] {
        let output =
            Host::with(&[(program, script)]).run("List the upgradable packages", "upgrade");
        assert_eq!(output.status.success(), is_success, "{program}: {script}");
    }
}

#[test]
#[ignore = "needs Debian's tools: run `cargo xtask test`"]
fn only_a_newer_kernel_of_the_same_flavour_needs_a_reboot() {
    for (running, installed, expected) in [
        ("6.1.0-9-amd64", "6.1.0-10-amd64", "yes\n"),
        ("6.12.43+deb13-amd64", "6.12.57+deb13-amd64", "yes\n"),
        ("6.12.57+deb13-amd64", "6.12.74+deb13+1-amd64", "yes\n"),
        ("6.1.0-40-amd64", "6.12.57+deb13-amd64", "yes\n"),
        ("6.12.43+deb13-amd64", "6.12.57+deb13-cloud-amd64", ""),
    ] {
        let host = Host::with(&[("uname", &format!("echo {running}"))]);
        for kernel in [running, installed] {
            fs::create_dir_all(host.0.path().join("modules").join(kernel)).unwrap();
            fs::write(host.0.path().join(format!("vmlinuz-{kernel}")), "").unwrap();
        }
        let output = host.run("Check whether a reboot is required", "");
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{running} {installed}");
    }
}
