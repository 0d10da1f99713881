//! User-defined playbooks, run on hosts that do not form a cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::vault;

use crate::support;
use crate::support::{Lab, shown};

const INVENTORY: &str = "\
all:
  vars:
    cluster_name: play
    ansible_connection: lab
  children:
    web:
      hosts:
        web[1:2]:
      vars:
        greeting: hello
";

const PLAYBOOK: &str = "\
- hosts: web
  tasks:
    - name: A directory
      file: {path: \"{{ lab_root }}/srv\", state: directory, mode: '0750'}
    - name: A page
      template: {src: page.j2, dest: \"{{ lab_root }}/srv/page\"}
      notify: tell
    - name: A file
      copy: {src: plain.txt, dest: \"{{ lab_root }}/srv/plain\"}
    - name: A file of a command
      command: {cmd: \"touch {{ lab_root }}/srv/made\", creates: \"{{ lab_root }}/srv/made\"}
    - name: Units
      systemd: {daemon_reload: true}
  handlers:
    - name: tell
      debug: {msg: the page is new}
";

/// Returns a lab of two hosts in group `web`, with the playbook next to the inventory. The playbook
/// has the same name as the one that `up` runs, which requires servers.
fn lab() -> Lab {
    let lab = Lab::new(1, 0);
    let hosts = INVENTORY.replace(
        "web[1:2]:",
        &format!("web1: {{ansible_host: {0}.31}}\n        web2: {{ansible_host: {0}.32}}", lab.net),
    );
    fs::write(&lab.inventory, hosts).unwrap();
    let dir = lab.dir.path();
    for (name, text) in [
        ("site.yml", PLAYBOOK),
        ("templates/page.j2", "{{ greeting }} from {{ inventory_hostname }}\n"),
        ("files/plain.txt", "plain\n"),
    ] {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    lab
}

#[test]
fn a_custom_playbook_is_idempotent() {
    let lab = lab();
    let playbook = lab.dir.path().join("site.yml");
    let play = ["play", "-i", lab.inventory_path(), playbook.to_str().unwrap()];

    // Files that a command creates follow the login's umask.
    let narrow = Command::new("sh")
        .args(["-c", "umask 077 && exec \"$@\"", "sh", support::BINARY])
        .args(play)
        .env("K3SUP_LAB_DIR", lab.dir.path().join("labs"))
        .env("XDG_CONFIG_HOME", lab.dir.path().join("config"))
        .env("XDG_STATE_HOME", lab.dir.path().join("state"))
        .output()
        .unwrap();
    assert!(narrow.status.success(), "{}", shown(&narrow));
    let first = String::from_utf8(narrow.stdout).unwrap();
    assert_eq!(first.matches("the page is new").count(), 2, "{first}");
    assert!(!first.contains("not the built-in one"), "{first}");
    let page = lab.dir.path().join("labs/play/web2/srv/page");
    assert_eq!(fs::read_to_string(page).unwrap(), "hello from web2\n");

    let made = lab.dir.path().join("labs/play/web2/srv/made");
    assert_eq!(fs::metadata(made).unwrap().permissions().mode() & 0o777, 0o600);

    let second = lab.ok(play);
    assert_eq!(second.matches("changed=0").count(), 2, "{second}");
    assert!(!second.contains("the page is new"), "{second}");
    assert!(!lab.dir.path().join("config/k3sup-rs/clusters/play/token").exists());
}

#[test]
fn a_missing_playbook_is_reported_by_path() {
    let lab = lab();
    let output = lab.run(["play", "-i", lab.inventory_path(), "/nowhere/site.yml"]);
    assert_eq!(output.status.code(), Some(5), "{}", shown(&output));
    assert!(String::from_utf8_lossy(&output.stderr).contains("/nowhere/site.yml"));
}

#[test]
fn hosts_outside_the_limit_are_in_hostvars() {
    let lab = Lab::new(0, 0);
    let hosts =
        "[web]\nhere\n[db]\ndb[1:3] url='{{ inventory_hostname }}:{{ hostvars.here.port }}'\n";
    let play = r#"
- hosts: web:nobody
  connection: local
  gather_facts: false
  tasks:
    - set_fact: {port: 5432}
    - debug: {msg: "{{ hostvars.db2.url }} {{ hostvars.db3.group_names[0] }} {{ hostvars | join(',') }}"}
    - add_host: {name: db3, groups: added}
    - debug: {msg: "then {{ hostvars.db3.group_names[0] }} {{ hostvars.db4 is defined }}"}
"#;
    fs::write(lab.dir.path().join("hosts.ini"), hosts).unwrap();
    fs::write(lab.dir.path().join("play.yml"), play).unwrap();
    let printed = lab.ok(["play", "play.yml", "-i", "hosts.ini", "--limit", "here"]);
    assert!(printed.contains("db2:5432 db here,db1,db2,db3"), "{printed}");
    assert!(printed.contains("then added False"), "{printed}");
}

#[test]
fn check_mode_treats_a_fact_from_an_unknown_result_as_unknown() {
    let lab = Lab::new(0, 0);
    let play = r#"
- hosts: localhost
  gather_facts: false
  tasks:
    - copy: {dest: "{{ playbook_dir }}/made", content: made}
    - {slurp: {src: "{{ playbook_dir }}/made"}, register: said}
    - set_fact: {word: "{{ said.content }}"}
    - debug: {msg: "{{ word }}"}
"#;
    fs::write(lab.dir.path().join("play.yml"), play).unwrap();
    let output = lab.run(["play", "play.yml", "--check"]);
    assert_eq!(output.status.code(), Some(7), "{}", shown(&output));
    assert!(shown(&output).contains("`word` is not known yet"), "{}", shown(&output));
}

/// A fake `docker` whose container is a directory. It fails until that directory exists.
const DOCKER: &str = r#"#!/bin/sh
[ "$1 $2 $3 $4" = "exec --interactive --user=app box" ] || exit 125
[ -d box ] || { echo "No such container: box" >&2; exit 1; }
shift 4
exec env -u XDG_CACHE_HOME HOME="$PWD/box" K3SUP_LAB_ROOT="$PWD/box" "$@"
"#;

/// A playbook that creates the container, then runs tasks in it.
const IN_A_CONTAINER: &str = r#"
- hosts: box
  gather_facts: false
  tasks:
    - {command: "mkdir {{ playbook_dir }}/box", delegate_to: localhost}
- hosts: box
  tasks:
    - {shell: "cp ~/.cache/k3sup-rs/k3sup-rs-???????????????? ~/first"}
    - {binary: {path: "{{ playbook_dir }}/box/whole"}}
"#;

#[test]
fn a_new_container_gets_the_small_executor_until_it_needs_the_full_binary() {
    let _local_host = support::reserve_local_host();
    let lab = Lab::new(0, 0);
    let at = |name: &str| lab.dir.path().join(name);
    fs::write(at("hosts.ini"), "box ansible_connection=docker ansible_user=app\n").unwrap();
    fs::write(at("play.yml"), IN_A_CONTAINER).unwrap();
    fs::write(at("docker"), DOCKER).unwrap();
    fs::set_permissions(at("docker"), fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:/usr/bin:/bin", lab.dir.path().display());
    let run = |args: &[&str]| lab.command(args).env("PATH", &path).output().unwrap();

    let none = run(&["exec", "-i", "hosts.ini", "--", "true"]);
    assert_eq!(none.status.code(), Some(4), "{}", shown(&none));
    assert!(shown(&none).contains("No such container"), "{}", shown(&none));
    let played = run(&["play", "play.yml", "-i", "hosts.ini"]);
    assert!(played.status.success(), "{}", shown(&played));
    let executor = format!("{}-executor", support::BINARY);
    for (there, here) in [("box/first", executor.as_str()), ("box/whole", support::BINARY)] {
        assert!(fs::read(at(there)).unwrap() == fs::read(here).unwrap(), "{there} is not {here}");
    }
}

#[test]
fn a_playbook_is_listed_without_a_host() {
    let lab = lab();
    let play = ["play", "site.yml", "-i", lab.inventory_path()];
    let with = |more: &[&str]| lab.ok([&play, more].concat());
    assert_eq!(with(&["--syntax-check"]), "\nplaybook: site.yml\n");
    assert!(with(&["--list-hosts", "-l", "web2"]).ends_with("    hosts (1):\n      web2\n"));
    assert!(with(&["--list-tasks"]).contains("    tasks:\n      A directory\tTAGS: []\n"));
    assert!(
        with(&["--list-tasks", "--list-tags", "-t", "x"])
            .ends_with("tasks:\n      TASK TAGS: []\n")
    );
    fs::write(lab.dir.path().join("templates/page.j2"), "{% if %}").unwrap();
    let refused =
        lab.command_of(support::BINARY.as_ref(), play).arg("--syntax-check").output().unwrap();
    assert!(
        !refused.status.success() && shown(&refused).contains("page.j2:1"),
        "{}",
        shown(&refused)
    );
    assert!(!lab.dir.path().join("labs/play/web1").exists());
}

#[test]
fn encrypted_variables_and_no_log_stay_out_of_the_output() {
    let lab = lab();
    let dir = lab.dir.path();
    let seal = |text: &str| vault::seal(&Secret::new(text), &Secret::new("key"), &[7; 32], None);
    let playbook = "\
- hosts: web1
  gather_facts: false
  vars_files: [first.yml]
  tasks:
    - include_vars: second.yml
    - debug: {msg: 'values {{ first_value }} {{ second_value }}'}
    - {command: 'ls {{ first_value }} {{ second_value }} {{ users[0].key }}', ignore_errors: true}
    - {debug: {msg: \"{{ lookup('file', 'hidden-name', errors='warn') }}\"}, no_log: true}
";
    fs::write(dir.join("secrets.yml"), playbook).unwrap();
    fs::write(
        dir.join("first.yml"),
        seal("first_value: hidden-one\nusers: [{key: hidden-three}]\n"),
    )
    .unwrap();
    fs::write(dir.join("second.yml"), seal("second_value: hidden-two\n")).unwrap();
    fs::write(dir.join("key"), "key\n").unwrap();
    let inventory = lab.inventory_path();
    let output = lab.run(["play", "secrets.yml", "-i", inventory, "--vault-password-file", "key"]);
    let text = shown(&output);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("values ******** ********"), "{text}");
    assert!(text.contains("a lookup has a warning"), "{text}");
    assert!(!text.contains("hidden-"), "{text}");
}

#[test]
fn bad_input_after_a_change_does_not_claim_that_nothing_changed() {
    let lab = lab();
    for (changed, code) in [(false, 5), (true, 1)] {
        let playbook = format!(
            "- hosts: web1\n  tasks: [{{command: 'true', changed_when: {changed}}}]\n\
             - hosts: web1\n  vars_files: ['{{{{ inventory_hostname }}}}.yml']\n  tasks: [ping: {{}}]\n"
        );
        fs::write(lab.dir.path().join("late.yml"), playbook).unwrap();
        let output = lab.run(["play", "late.yml", "-i", lab.inventory_path(), "--yes"]);
        assert_eq!(output.status.code(), Some(code), "{}", shown(&output));
    }
}

#[test]
fn lookups_with_side_effects_run_only_when_their_task_does() {
    let _local_host = support::reserve_local_host();
    let lab = lab();
    let dir = lab.dir.path();
    let playbook = r#"
- hosts: web1
  gather_facts: false
  tasks:
    - {command: 'true', register: result}
    - debug: {msg: "{{ lookup('pipe', 'echo once >> calls') }}"}
    - when: result.rc != 0
      block:
        - debug: {msg: "{{ lookup('pipe', 'echo skipped >> calls', errors='ignore') }}"}
        - debug: {msg: "{{ lookup('password', 'generated') }}"}
        - debug: {msg: "{{ lookup('file', 'absent', errors='warn') }}"}
- hosts: localhost
  tasks:
    - set_fact: {password: "{{ lookup('password', playbook_dir ~ '/written') }}"}
    - {stat: {path: "{{ playbook_dir }}/written"}, register: file, failed_when: not file.stat.exists}
"#;
    fs::write(dir.join("lookups.yml"), playbook).unwrap();
    let output = lab.run(["play", "lookups.yml", "-i", lab.inventory_path()]);
    let text = shown(&output);
    assert!(output.status.success() && !text.contains("lookup failed"), "{text}");
    assert_eq!(fs::read_to_string(dir.join("calls")).unwrap(), "once\n");
    assert!(!dir.join("generated").exists());
}

#[test]
fn only_a_reference_to_the_bootstrap_decision_enables_the_preflight_checks() {
    let lab = Lab::new(1, 0);
    let _taken = std::net::TcpListener::bind((lab.server_address(1), 2379)).unwrap();
    let playbook = lab.dir.path().join("mine.yml");
    for (message, vars, is_checked) in [
        ("{{ inventory_hostname }} gets bootstrap.css and {{ 'bootstrap' }}.js", "{}", false),
        ("{{ bootstrap }}", "{bootstrap: mine}", false),
        ("{{ bootstrap.action }}", "{}", true),
        ("{{ k3sup_bootstrap.action }}", "{bootstrap: mine}", true),
    ] {
        let play =
            format!("- {{hosts: servers, vars: {vars}, tasks: [debug: {{msg: \"{message}\"}}]}}");
        fs::write(&playbook, play).unwrap();
        let output = lab.run(lab.args("play", &[playbook.to_str().unwrap()]));
        let outcome = (!output.status.success(), shown(&output).contains("port 2379 is taken"));
        assert_eq!(outcome, (is_checked, is_checked), "{message}: {}", shown(&output));
    }
}

#[test]
fn an_override_of_the_playbook_of_up_keeps_the_preflight_checks() {
    let lab = Lab::new(1, 0);
    let _taken = std::net::TcpListener::bind((lab.server_address(1), 2379)).unwrap();
    let dir = lab.dir.path().join("playbooks");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("site.yml"), "- {hosts: servers, tasks: [ping: {}]}").unwrap();
    fs::write(dir.join("hook.yml"), "[]").unwrap();
    let output = lab.run(lab.args("up", &[]));
    let text = shown(&output);
    for name in ["site.yml", "hook.yml"] {
        assert!(text.contains(&format!("{name}, not the built-in one")), "{text}");
    }
    assert!(!output.status.success() && text.contains("port 2379 is taken"), "{text}");
}

#[test]
fn new_files_follow_a_strict_umask() {
    let _local_host = support::reserve_local_host();
    let lab = lab();
    let playbook = r#"
- hosts: localhost
  tasks:
    - file: {path: "{{ playbook_dir }}/directory", state: directory}
    - file: {path: "{{ playbook_dir }}/touched", state: touch}
    - copy: {content: a, dest: "{{ playbook_dir }}/copied"}
    - copy: {content: a, dest: "{{ playbook_dir }}/symbolic", mode: u+x}
    - copy: {content: a, dest: "{{ playbook_dir }}/explicit", mode: "0644"}
    - lineinfile: {path: "{{ playbook_dir }}/parent/edited", line: a, create: true}
"#;
    fs::write(lab.dir.path().join("umask.yml"), playbook).unwrap();
    let script = r#"umask 077; "$0" play umask.yml -i "$1" >&2
        stat -c %a directory touched copied symbolic explicit parent parent/edited | xargs"#;
    let arguments = ["-ec", script, support::BINARY, lab.inventory_path()];
    let output = lab.command_of("sh".as_ref(), arguments).output().unwrap();
    assert_eq!(output.stdout, b"700 600 600 700 644 700 600\n", "{}", shown(&output));
}

#[test]
fn an_edit_keeps_what_somebody_has_written_during_the_run() {
    let lab = lab();
    let playbook = r#"
- hosts: web1
  vars: {notes: "{{ playbook_dir }}/notes", other: "{{ playbook_dir }}/other"}
  tasks:
    - debug: {msg: "{{ lookup('pipe', 'echo operator >>notes; sleep 1.1') }}"}
    - lineinfile: {path: "{{ notes }}", line: play, create: true}
    - copy: {content: a, dest: "{{ other }}", validate: "sh -c 'echo validator >>{{ notes }}' %s"}
    - lineinfile: {path: "{{ notes }}", line: last}
"#;
    fs::write(lab.dir.path().join("edits.yml"), playbook).unwrap();
    let output = lab.run(["play", "edits.yml", "-i", lab.inventory_path()]);
    let notes = fs::read_to_string(lab.dir.path().join("notes")).unwrap();
    assert_eq!(notes, "operator\nplay\nvalidator\nlast\n", "{}", shown(&output));
}

#[test]
fn an_empty_variable_in_hosts_is_an_error() {
    let lab = lab();
    fs::write(lab.dir.path().join("empty.yml"), "- {hosts: '{{ target }}', tasks: []}").unwrap();
    let output = lab.run(["play", "empty.yml", "-i", lab.inventory_path(), "-e", "target="]);
    let text = shown(&output);
    assert!(!output.status.success() && text.contains("`hosts` is empty"), "{text}");
}

#[test]
fn a_misspelt_connection_is_not_listed_as_local() {
    let lab = lab();
    fs::write(&lab.inventory, "all: {hosts: {web1: {ansible_connection: shh}}}").unwrap();
    let output = lab.command(["inventory", "list", "-i", lab.inventory_path()]).output().unwrap();
    let text = shown(&output);
    assert!(
        output.status.success() && text.contains("invalid") && text.contains("must be `ssh`"),
        "{text}"
    );
}

#[test]
fn a_large_copy_reports_its_progress() {
    const SIZE: u64 = 20 << 20;
    let lab = Lab::new(1, 0);
    let at = |name: &str| lab.dir.path().join(name);
    fs::File::create(at("large")).unwrap().set_len(SIZE).unwrap();
    let play = "- {hosts: all, tasks: [copy: {src: large, dest: '{{ lab_root }}/large'}]}";
    fs::write(at("play.yml"), play).unwrap();
    let events = lab.ok(["play", "play.yml", "-i", lab.inventory_path(), "--output", "json"]);
    let sent: Vec<u64> = events
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap())
        .filter(|event| event["event"] == "upload" && event["total_bytes"] == SIZE)
        .map(|event| event["done_bytes"].as_u64().unwrap())
        .collect();
    assert!(sent.len() > 1 && sent.is_sorted() && sent.last() == Some(&SIZE), "{events}");
}

#[test]
fn the_items_of_a_fetch_share_requests_and_the_last_one_for_a_place_wins() {
    let lab = lab();
    let path = |name: &str| lab.dir.path().join(name);
    let fetch = |dest: &str, items: Vec<usize>| {
        let task = format!(
            "{{src: '{}{{{{ item }}}}', dest: {dest}, flat: true}}",
            path("from").display()
        );
        let play = format!("[{{hosts: web1, tasks: [{{fetch: {task}, loop: {items:?}}}]}}]");
        fs::write(path("fetch.yml"), play).unwrap();
        let output = lab.ok(lab.args("play", &["fetch.yml", "-v"]));
        output.split_whitespace().find(|word| word.starts_with("round_trips=")).unwrap().to_owned()
    };
    for number in 0..110 {
        fs::write(path(&format!("from{number}")), number.to_string()).unwrap();
    }
    assert_eq!(fetch("got/", (0..10).collect()), fetch("got/", (10..110).collect()));
    for number in 0..110 {
        assert_eq!(
            fs::read_to_string(path(&format!("got/from{number}"))).unwrap(),
            number.to_string()
        );
    }
    fetch("got/from2", vec![1, 2]);
    assert_eq!(fs::read_to_string(path("got/from2")).unwrap(), "2");
}
