//! `play` with the options of `ansible-playbook` and the settings of `ansible.cfg`.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime};

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::vault;

use super::project::Project;
use crate::support::reserve_local_host;

const HOSTS: &str = "a ansible_connection=local\nb ansible_connection=local\n";

/// Returns a playbook with one play on `hosts` that gathers no facts.
fn play(hosts: &str, tasks: &str) -> String {
    format!("[{{hosts: {hosts}, gather_facts: false, tasks: [{tasks}]}}]")
}

/// Returns a project with `config`, the inventory `hosts`, and `play.yml`, which runs `tasks`.
fn project(config: &str, tasks: &str) -> Project {
    Project::new(&[("ansible.cfg", config), ("hosts", HOSTS), ("play.yml", &play("all", tasks))])
}

#[test]
fn several_playbooks_share_variables_and_stop_after_a_failure() {
    let project = project("", "{set_fact: {x: kept}}, {fail: {}, when: inventory_hostname == bad}");
    project.write("more/next.yml", play("all", "{debug: {msg: 'x is {{ x }}'}}"));
    project.run("play play.yml -e bad=none more/next.yml -u a -u b", 0, &["x is kept"]);
    assert!(!project.run("play play.yml more/next.yml -e bad=a", 2, &[]).contains("x is"));
    project.run("play play.yml more/next.yml --list-task", 0, &["playbook: more/next.yml"]);
    project.write("broken.yml", "[{hosts: all, taks: []}]");
    assert!(!project.run("play play.yml broken.yml", 5, &["broken.yml:1:"]).contains("PLAY"));
    project.write("more/group_vars/all.yml", "x: 1");
    project.run("play play.yml more/next.yml", 5, &["do not have the same group_vars"]);
}

#[test]
fn inventories_come_from_options_variables_and_the_file() {
    let project = project("[defaults]\ninventory = hosts, more\n", "{debug: {msg: 'x={{ x }}'}}");
    project.write("more", "[all:vars]\nx=1\n");
    project.write("last", "[all:vars]\nx=2\n");
    project.run("play play.yml", 0, &["using inventory hosts, more", "x=1"]);
    project.run("ANSIBLE_INVENTORY=hosts,last play play.yml", 0, &["x=2"]);
    project.run("play play.yml -i hosts -i last -i more", 0, &["x=1"]);
    project.run("exec -i hosts -i last -m debug -a var=x", 0, &["2"]);
    project.run("status -i hosts -i typo", 5, &["typo does not exist"]);
    project.write("inventory.yaml", "{}");
    project.run("play play.yml", 0, &["x=1"]);
    project.run("inventory list", 0, &["using inventory.yaml, not the configured hosts, more"]);
}

#[test]
fn a_missing_inventory_is_a_warning_only_for_playbooks() {
    let project = project("", "{ping: {}}");
    project.run("play play.yml -i typo", 0, &["typo does not exist; only localhost"]);
    project.run("up -i typo", 5, &["typo does not exist"]);
    project.run("ANSIBLE_INVENTORY=typo up", 5, &["typo does not exist"]);
    project.write("ansible.cfg", "[inventory]\nunparsed_is_failed = true\n");
    project.run("play play.yml -i typo", 5, &["typo does not exist"]);
    project.run("play play.yml -i typo -i hosts", 0, &["typo does not exist"]);
    project.write("ansible.cfg", "[inventory]\nany_unparsed_is_failed = true\n");
    project.run("play play.yml -i typo -i hosts", 5, &["typo does not exist"]);
}

#[test]
fn files_of_an_inventory_directory_can_be_ignored() {
    for config in [
        "[defaults]\ninventory_ignore_extensions = .x, .old\n",
        "[defaults]\ninventory_ignore_patterns = ^two\n",
        "[inventory]\nignore_extensions = .old\n",
        "[inventory]\nignore_patterns = o.d$\n",
    ] {
        let project = project(config, "");
        project.write("site/one", "kept\n");
        project.write("site/two.old", "dropped\n");
        project.run("play play.yml -i site --list-hosts", 0, &["hosts (1):\n      kept"]);
    }
}

#[test]
fn unsupported_options_and_settings_are_named() {
    let project = project("[defaults]\nnocows = 1\nfork = 3\nremote_port = 2222\n", "{ping: {}}");
    let warnings = ["ansible.cfg:3:1: unknown key `fork`", "`forks`?", "no effect here: nocows"];
    project.run("play play.yml", 0, &warnings);
    project.run("exec -- true", 0, &["only `play` uses the Ansible settings remote_port"]);
    for option in ["--step", "--scp-extra-args", "--sftp-extra-args"] {
        let value = if option == "--step" { "" } else { "-l" };
        project.run(&format!("play play.yml {option} {value}"), 5, &[option, "not supported"]);
    }
    project.run("ANSIBLE_HASH_BEHAVIOUR=merge play play.yml", 5, &["ANSIBLE_HASH_BEHAVIOUR"]);
    project.run("play play.yml --playbook-dir /usr", 5, &["--playbook-dir does not contain"]);
    std::fs::set_permissions(project.path("."), std::fs::Permissions::from_mode(0o777)).unwrap();
    assert!(!project.run("play play.yml", 0, &["ansible.cfg is not read"]).contains("nocows"));
}

#[test]
fn settings_are_defaults_for_options() {
    let config = "[defaults]\nforks = 3\nverbosity = 2\ntransport = local\n\
                  [diff]\nalways = yes\n[tags]\nrun = one\nskip = two\n";
    let message = "{{ ansible_forks }} {{ ansible_verbosity }} {{ ansible_diff_mode | lower }} \
                   {{ ansible_run_tags | join }} {{ ansible_skip_tags | join }}";
    let project = project(config, &format!("{{debug: {{msg: '{message}'}}, tags: one}}"));
    project.run("play play.yml", 0, &["3 2 true one two"]);
    project.run("play play.yml -f 20 -v -t more", 0, &["20 1 true onemore two"]);
    // Over SSH, this host would be refused.
    project.write("play.yml", play("all", "{ping: {}, tags: one}"));
    project.write("remote", "far ansible_ssh_common_args='-o ProxyCommand=none-such'\n");
    project.run("play play.yml -i remote", 0, &["ok: [far]"]);
}

#[test]
fn settings_are_defaults_for_keywords() {
    let _local_host = reserve_local_host();
    let tasks = "{fail: {msg: classified}, when: inventory_hostname == 'a'}, {debug: {msg: later}}";
    project("", tasks).run("play play.yml", 2, &["classified", "later"]);
    let config = "[defaults]\nno_log = true\n";
    assert!(!project(config, tasks).run("play play.yml", 2, &[]).contains("classified"));
    let config = "[defaults]\nany_errors_fatal = true\n";
    assert!(!project(config, tasks).run("play play.yml", 2, &[]).contains("later"));
    project("[defaults]\ntask_timeout = 1\n", "{command: sleep 60}").run("play play.yml", 2, &[]);

    let project = project("[defaults]\nforce_handlers = true\n", "");
    let text = "[{hosts: a, tasks: [{command: 'true', notify: h}, {fail: {}}], \
                handlers: [{name: h, debug: {msg: handled}}]}]";
    project.write("play.yml", text);
    project.run("play play.yml", 2, &["handled"]);
}

#[test]
fn settings_change_how_plays_run() {
    let _local_host = reserve_local_host();
    let project = project("", "{command: 'true', notify: nobody}");
    let run = |config: &str, code, expected: &[&str]| {
        project.write("ansible.cfg", config);
        project.run("play play.yml", code, expected)
    };
    run("[defaults]\nerror_on_missing_handler = false\n", 0, &[]);

    project.write("play.yml", play("nobody", ""));
    run("[inventory]\nhost_pattern_mismatch = error\n", 5, &["nobody"]);

    let message = "{debug: {msg: 'defined: {{ ansible_hostname is defined | lower }}'}}";
    project.write("play.yml", format!("[{{hosts: a, tasks: [{message}]}}]"));
    run("", 0, &["defined: true"]);
    run("[defaults]\ninject_facts_as_vars = false\n", 0, &["defined: false"]);

    project.write("roles/r/vars/main.yml", "x: 1");
    let tasks = "[{debug: {msg: 'x={{ x | default(0) }}'}}]";
    project.write("play.yml", format!("[{{hosts: a, roles: [r], tasks: {tasks}}}]"));
    run("", 0, &["x=1"]);
    run("[defaults]\nprivate_role_vars = true\n", 0, &["x=0"]);

    // The first task of `a` ends only if `b` goes ahead to its second.
    let wait = "{wait_for: {path: '{{ playbook_dir }}/go'}, when: inventory_hostname == 'a'}";
    let go = "{copy: {dest: '{{ playbook_dir }}/go', content: ''}}";
    project.write("play.yml", play("all", &format!("{wait}, {go}")));
    run("[defaults]\nstrategy = free\n", 0, &[]);
}

#[test]
fn results_can_be_hidden() {
    let tasks = "{ping: {}}, {ping: {}, when: false}";
    let output = |config| project(config, tasks).run("play play.yml", 0, &["skipped=1"]);
    let text = output("[defaults]\ndisplay_skipped_hosts = no\n");
    assert!(text.contains("ok: [a]") && !text.contains("skipping:"), "{text}");
    let text = output("[defaults]\ndisplay_ok_hosts = no\n");
    assert!(!text.contains("ok: [a]") && text.contains("skipping:"), "{text}");
}

#[test]
fn modules_and_roles_are_found_in_the_configured_directories() {
    let _local_host = reserve_local_host();
    let project = project("[defaults]\nlibrary = one\nhome = site\n", "");
    for name in ["one", "two"] {
        let module = format!("#!/bin/sh\n# WANT_JSON\necho '{{\"origin\": \"{name}\"}}'\n");
        project.write(&format!("{name}/mine"), module);
    }
    let tasks = "[{mine: {}, register: result}, {debug: {msg: 'from {{ result.origin }}'}}]";
    project.write("site/roles/r/tasks/main.yml", tasks);
    project.write("play.yml", "[{hosts: a, roles: [r]}]");
    project.run("play play.yml", 0, &["from one"]);
    project.run("play play.yml -M none:two", 0, &["from two"]);
}

#[test]
#[ignore = "needs ansible-core: run `cargo xtask test`"]
fn python_modules_use_the_configured_interpreter() {
    let _local_host = reserve_local_host();
    let project = project("[defaults]\ninterpreter_python = /missing/python\n", "{mine: {}}");
    let module = "#!/usr/bin/python\nfrom ansible.module_utils.basic import AnsibleModule\n\
                  AnsibleModule({}).exit_json()\n";
    project.write("library/mine.py", module);
    let path = crate::support::prerequisites::path_with_ansible();
    let path = shell_words::quote(path.to_str().unwrap());
    project.run(&format!("PATH={path} play play.yml"), 2, &["/missing/python"]);
    let by_name = format!("PATH={path} play play.yml -e ansible_python_interpreter=python0");
    project.run(&by_name, 2, &["python0"]);
}

#[test]
#[ignore = "needs ansible-core: run `cargo xtask test`"]
fn python_modules_do_not_log_their_arguments() {
    let _local_host = reserve_local_host();
    let project = project("", "{mine: {password: hunter2}, no_log: true}");
    let module = "from ansible.module_utils.basic import AnsibleModule\n\
                  AnsibleModule.log = lambda module, *_, **__: module.fail_json('logged')\n\
                  AnsibleModule({'password': {}}).exit_json()\n";
    project.write("library/mine.py", module);
    let path = crate::support::prerequisites::path_with_ansible();
    let path = shell_words::quote(path.to_str().unwrap());
    project.run(&format!("PATH={path} play play.yml"), 0, &["failed=0"]);
}

#[test]
#[ignore = "needs Python 3"]
fn custom_code_without_effect_is_named() {
    let project = project("", "{debug: {}}");
    let filters = "class FilterModule:\n    def filters(self): return {'to_json': str}\n";
    project.write("filter_plugins/mine.py", filters);
    project.write("filter_plugins/broken.py", "import no_such_library\n");
    for empty in ["library/debug.py", "lookup_plugins/env.py", "vars_plugins/mine.py"] {
        project.write(empty, "");
    }
    let warnings = [
        "the filter `to_json` does not replace the built-in one",
        "cannot load broken.py: ModuleNotFoundError",
        "the custom module `debug` does not replace the built-in one",
        "the lookup `env` does not replace the built-in one",
        "vars_plugins has no effect",
    ];
    project.run("play play.yml", 0, &warnings);
}

#[test]
fn passwords_come_from_files_and_prompts() {
    let project = project("", "{ping: {}}");
    project.write("empty", "");
    for (config, expected) in [
        ("[defaults]\nask_pass = true", "no SSH password on standard input"),
        ("[privilege_escalation]\nbecome_ask_pass = true", "no become password on standard input"),
        ("[defaults]\nask_vault_pass = true", "no vault password (default) on standard input"),
        ("[defaults]\nconnection_password_file = empty", "SSH password empty: the password is"),
        ("[defaults]\nbecome_password_file = empty", "become password empty: the password is"),
    ] {
        project.write("ansible.cfg", config);
        project.run("play play.yml", 5, &[expected]);
    }
    project.write("password", "secret\n");
    project.run("play play.yml --become-password-file password", 0, &[]);

    let sealed = vault::seal(&Secret::new("x: 1"), &Secret::new("secret"), &[7; 32], Some("prod"));
    project.write("group_vars/all.yml", sealed);
    project.write("ansible.cfg", "[defaults]\nvault_identity_list = dev@hosts, prod@~/password\n");
    project.run("play play.yml", 0, &[]);
}

#[test]
fn the_become_command_is_configurable() {
    let _local_host = reserve_local_host();
    let project = project("", "{command: 'true', become: true, become_user: nobody}");
    project.write("escalate", "#!/bin/sh\necho \"$@\" >\"$0.arguments\"\nexit 1\n");
    let program = project.path("escalate");
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let config = "[privilege_escalation]\nbecome_flags = --mine\nbecome_exe = ";
    project.write("ansible.cfg", format!("{config}{}\n", program.display()));
    project.run("play play.yml --limit a", 2, &[]);
    let arguments = std::fs::read_to_string(project.path("escalate.arguments")).unwrap();
    assert!(arguments.contains("--mine") && arguments.contains("nobody"), "{arguments}");
}

#[test]
fn connection_settings_are_defaults_for_the_inventory() {
    let listen = || TcpListener::bind("127.0.0.1:0").unwrap();
    let port = |listener: &TcpListener| listener.local_addr().unwrap().port();
    for (config, options) in [
        ("[defaults]\ntimeout = 1\nremote_port = PORT", ""),
        ("[ssh_connection]\ntimeout = 1\nssh_args = -C -o ControlPersist=60s -p PORT", ""),
        ("[ssh_connection]\nssh_common_args = -p PORT", "-T 1"),
        ("", "-T 1 --ssh-common-args '-p PORT'"),
    ] {
        let (configured, other) = (listen(), listen());
        let with_port = |text: &str| text.replace("PORT", &port(&configured).to_string());
        let project = project(&with_port(config), "{ping: {}}");
        let arguments = format!("ansible_ssh_extra_args='-F none -p {}'", port(&other));
        project.write("hosts", format!("127.0.0.1 {arguments}\n"));
        project.run(&format!("play play.yml {}", with_port(options)), 4, &[]);
        configured.set_nonblocking(true).unwrap();
        assert!(configured.accept().is_ok(), "{config} {options}");
    }
}

#[test]
fn facts_are_cached_between_runs() {
    let config = "[defaults]\nfact_caching = jsonfile\nfact_caching_connection = cache\n\
                  fact_caching_prefix = my_\nfact_caching_timeout = 3600\ngathering = smart\n";
    let project = project(config, "");
    project.write("play.yml", "[{hosts: all, tasks: [{set_fact: {x: kept, cacheable: true}}]}]");
    let message =
        "x={{ x | default(0) }} other={{ hostvars.b.ansible_hostname is defined | lower }}";
    project.write("show.yml", play("a", &format!("{{debug: {{msg: '{message}'}}}}")));
    project.run("play play.yml", 0, &["ok=2"]);
    project.run("play play.yml", 0, &["ok=1"]);
    let file = project.path("cache/my_s1_a");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    project.run("play show.yml --limit a", 0, &["x=kept other=true"]);

    let old = SystemTime::now() - Duration::from_secs(7200);
    std::fs::File::open(&file).unwrap().set_modified(old).unwrap();
    project.run("play show.yml", 0, &["x=0 other=true"]);
    project.run("play show.yml --flush-cache --limit a", 0, &["x=0 other=false"]);
    assert!(!project.path("cache/my_s1_b").exists());

    // Cached values are never templates, and cannot change the connection.
    let wrapped =
        serde_json::json!({ "__ansible_type": "_AnsibleTaggedStr", "value": "{{ 6 * 7 }}" });
    let facts = serde_json::json!({ "x": wrapped, "ansible_connection": "none" });
    project.write(
        "cache/my_s1_a",
        serde_json::json!({ "__payload__": facts.to_string() }).to_string(),
    );
    project.run("play show.yml", 0, &["x={{ 6 * 7 }}"]);
    project.write("cache/my_s1_a", "{");
    project.run("play show.yml", 0, &["ignored the cached facts", "x=0"]);
}
