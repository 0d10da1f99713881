//! Variables and files that the real `sops` has encrypted.

use std::fs;
use std::process::Command;

use crate::support::{Lab, prerequisites, shown};

/// A lab of one server, with an age key in `key`.
struct Project(Lab);

impl Project {
    fn new() -> Self {
        let project = Self(Lab::new(1, 0));
        project.sh("age-keygen -o key 2>/dev/null; mkdir -p group_vars/all host_vars");
        project
    }

    fn with_tools(&self, command: &mut Command) {
        let sops = prerequisites::tool("K3SUP_TEST_SOPS", "sops/bin/sops");
        command.env("PATH", format!("{}:/usr/bin:/bin", sops.parent().unwrap().display()));
        command.env("SOPS_AGE_KEY_FILE", self.0.dir.path().join("key"));
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        let mut shell = Command::new("sh");
        self.with_tools(shell.args(["-ec", script]).current_dir(&self.0.dir));
        let output = shell.output().unwrap();
        assert!(output.status.success(), "{script}: {}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn encrypt(&self, name: &str, text: &str) {
        fs::write(self.0.dir.path().join(name), text).unwrap();
        self.sh(&format!("sops --encrypt --in-place --age $(age-keygen -y key) {name}"));
    }

    /// Runs `line` with the further `variables`, and requires its exit `code`.
    #[track_caller]
    fn run(&self, line: &str, variables: &[(&str, &str)], code: i32) -> String {
        let mut command = self.0.command(line.split(' ').chain(["-i", self.0.inventory_path()]));
        self.with_tools(&mut command);
        let output = command.envs(variables.iter().copied()).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {}", shown(&output));
        shown(&output)
    }

    fn on_server(&self, path: &str) -> String {
        fs::read_to_string(self.0.host_dir("server1").join(path)).unwrap()
    }
}

#[test]
#[ignore = "needs sops: run `cargo xtask test`"]
fn validation_needs_no_key_and_still_finds_a_mistake() {
    let project = Project::new();
    project.encrypt("group_vars/all/secrets.sops.yaml", "token: hush-token\npassword: hush\n");
    project.encrypt("key.pem", "hush-file\n");
    project.0.add_vars(
        "    files: [{dest: /etc/login, content: '{{ password }}'}, {dest: /etc/key.pem, src: key.pem}]\n",
    );
    let without_sops = &[("PATH", "/nowhere")];
    let output = project.run("validate", without_sops, 0);
    assert!(output.contains("secrets.sops.yaml") && output.contains("key.pem"), "{output}");
    project.0.replace_in_inventory("{{ password }}", "{{ pasword }}");
    let output = project.run("validate", without_sops, 5);
    assert!(output.contains("`pasword` is undefined"), "{output}");
}

#[test]
#[ignore = "needs sops: run `cargo xtask test`"]
fn decrypted_values_reach_the_hosts_and_nothing_else() {
    let project = Project::new();
    project.encrypt("group_vars/all/secrets.sops.yaml", "token: hush-token\n");
    project.encrypt("host_vars/server1.sops.json", r#"{"first": "hush-host"}"#);
    project.encrypt("extra.yaml", "second: hush-extra\n");
    project.encrypt("values.yaml", "third: hush-lookup\n");
    project.encrypt("key.pem", "hush-file\n");
    project.0.add_vars(
        "    chart: \"{{ lookup('community.sops.sops', 'values.yaml') | from_yaml }}\"\n    files:\n    \
         - {dest: /etc/joined, content: '{{ first }} {{ second }} {{ chart.third }}'}\n    \
         - {dest: /etc/key.pem, src: key.pem}\n    - {dest: /etc/key.sops.pem, src: key.pem}\n",
    );
    let up = "up --yes --diff -vv -e @extra.yaml";

    assert!(project.run(up, &[("PATH", "/nowhere")], 5).contains("`sops` is not in PATH"));
    let output = project.run("up --yes", &[("SOPS_AGE_KEY_FILE", "/dev/null")], 5);
    assert!(output.contains("secrets.sops.yaml:1:1: `sops` cannot decrypt"), "{output}");
    assert!(!project.0.host_dir("server1").join("etc/k3sup").exists());

    // This program counts its runs.
    project.sh("mkdir counting; printf '#!/bin/sh\\necho >>%s/runs; exec %s \"$@\"' $PWD $(command -v sops) >counting/sops; chmod +x counting/sops");
    let path = format!("{}/counting:/usr/bin:/bin", project.0.dir.path().display());
    let mut output = project.run(up, &[("PATH", &path)], 0);
    assert_eq!(project.sh("wc -l <runs").trim(), "5");
    assert!(project.on_server("etc/k3sup/token").contains("hush-token"));
    assert_eq!(project.on_server("etc/joined"), "hush-host hush-extra hush-lookup");
    assert_eq!(project.on_server("etc/key.pem"), "hush-file\n");
    assert!(project.on_server("etc/key.sops.pem").contains("ENC[AES256_GCM"));

    project.encrypt("key.pem", "hush-changed\n");
    output += &project.run(up, &[], 0);
    output += &project.run("inventory host server1 -e @extra.yaml", &[], 0);
    // The file's former secrets have left the inventory.
    let plain = r#"{"files":[{"dest":"/etc/joined","content":"plain"}]}"#;
    output += &project.run(&format!("up --check --diff --accept-inventory -e {plain}"), &[], 7);
    assert!(output.contains("\n+plain") && !output.contains("hush-"), "{output}");
    let scan = "grep -rl hush- --exclude-dir=labs . labs/*/server1/var/lib/k3sup-rs || true";
    assert_eq!(project.sh(scan), "");
}

#[test]
#[ignore = "needs sops: run `cargo xtask test`"]
fn only_the_encrypted_variables_of_a_file_are_masked() {
    let project = Project::new();
    project.sh("printf 'site: readable\\nlogin: hush-login\\n' >host_vars/server1.yaml
        sops -e -i --encrypted-regex login --age $(age-keygen -y key) host_vars/server1.yaml");
    let output = project.run("inventory host server1", &[], 0);
    assert!(output.contains("readable") && !output.contains("hush-"), "{output}");

    project.encrypt("host_vars/server1.yaml", "snapshot: {schedule: hush-schedule}\n");
    let output = project.run("up --check", &[], 5);
    assert!(output.contains("is not a schedule") && !output.contains("hush-"), "{output}");
}

#[test]
#[ignore = "needs sops: run `cargo xtask test`"]
fn no_error_quotes_a_password_that_looks_like_a_template() {
    let project = Project::new();
    let refuses = |line: &str, case: &str| {
        let mut command =
            project.0.command(line.split(' ').chain(["-i", project.0.inventory_path()]));
        project.with_tools(&mut command);
        let output = command.output().unwrap();
        let text = shown(&output);
        assert!(!output.status.success() && text.contains("{% raw %}"), "{case}: {text}");
        assert!(!text.contains("hushed"), "{case}: {text}");
    };
    project.sh("echo '- {hosts: localhost, gather_facts: false, tasks: [debug: {msg: \"{{ login }}\"}]}' >show.yaml");
    let passwords = [
        "k9{{hushed}}a",
        "{{hushed}}",
        "k9{%hushed",
        "k9{{1|hushed}}a",
        "k9{{1 is hushed}}",
        "k9{{hushed()}}",
        "k9{{lookup(\"hushed\")}}",
        "${#k9{{hushed}}",
    ];
    for password in passwords {
        project.encrypt("extra.yaml", &format!("login: '{password}'\n"));
        refuses("play show.yaml -e @extra.yaml", password);
    }
    project.encrypt("a.j2", "k9{%hushed\n");
    refuses(r#"up --check -e {"files":[{"src":"a.j2","dest":"/etc/a"}]}"#, "a file");
    project.encrypt("host_vars/server1.yaml", "login: 'k9{{hushed}}a'\n");
    project.0.add_vars("    tls_san: '{{ login }}'\n");
    refuses("up --check", "a setting");
    project.encrypt("extra.yaml", "tls_san: 'k9{{hushed}}a'\n");
    refuses("up --check -e @extra.yaml", "an encrypted setting");
    // The other name is the first that is undefined.
    project.encrypt("extra.yaml", "first: a\n");
    let output =
        project.run("up --check -e @extra.yaml -e tls_san={{first}}{{typo}}{{login}}", &[], 5);
    assert!(output.contains("`typo` is undefined") && !output.contains("hushed"), "{output}");
}

#[test]
#[ignore = "needs sops: run `cargo xtask test`"]
fn the_result_of_a_decrypted_template_is_masked() {
    let project = Project::new();
    project.sh("echo '- {hosts: server1, gather_facts: false, tasks: [debug: {msg: \"{{ login }} on {{ site }}\"}]}' >show.yaml");
    project
        .0
        .add_vars("    tls_san: readable.example\n    config: {node-label: ['a={{ login }}']}\n");
    for password in ["{% raw %}k9{{hushed}}a{% endraw %}", "hushed@{{ inventory_hostname }}"] {
        let variables = format!("login: '{password}'\nsite: '{{{{ tls_san }}}}'\n");
        project.encrypt("host_vars/server1.yaml", &variables);
        for line in ["play show.yaml", "render config"] {
            let output = project.run(line, &[], 0);
            assert!(output.contains("readable.example") && !output.contains("hushed"), "{output}");
        }
    }
}

#[test]
#[ignore = "needs sops: run `cargo xtask test`"]
fn ciphertext_is_never_a_value_and_a_token_of_ciphertext_is_rotated() {
    let project = Project::new();
    let secrets = "group_vars/all/secrets.sops.yaml";
    project.encrypt(secrets, "token: hush-token\n");
    project.sh(&format!("mv {secrets} saved; head -n 1 saved >{secrets}"));
    assert!(
        project
            .run("up --yes", &[], 5)
            .contains("secrets.sops.yaml:1:8: SOPS has encrypted this value")
    );

    // Earlier releases created the cluster with that value.
    project.sh(&format!("cut -d ' ' -f 2 {secrets} >ciphertext; rm {secrets}"));
    project.run("up --yes", &[], 0);
    project.run("token rotate --yes --new-token-file ciphertext", &[], 0);
    project.sh(&format!("mv saved {secrets}"));
    let refusal = project.run("up --yes", &[], 6);
    assert!(
        refusal.contains("is SOPS ciphertext") && refusal.contains("`k3sup-rs token rotate"),
        "{refusal}"
    );
    project.run("token rotate --yes", &[], 0);
    project.run("up --yes", &[], 0);
    assert!(project.on_server("etc/k3sup/token").contains("hush-token"));
}
