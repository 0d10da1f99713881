//! Host output is data: it never runs on the control node, and never decides where tasks run.
//!
//! The host is a lab host. Its output is the file `answer`, and a payload only creates the file
//! `marker` in the test's directory.

use std::fs;
use std::path::PathBuf;

use crate::support::{Lab, shown};

/// An expression that creates the marker.
const PAYLOAD: &str = "lookup('pipe', 'touch marker')";

/// A playbook's directory, with an inventory of one host.
struct Project(Lab);

impl Project {
    fn new() -> Self {
        let project = Self(Lab::new(1, 0));
        let net = &project.0.net;
        let vars =
            format!("ansible_connection: lab, ansible_host: {net}.31, of_inventory: inventory");
        fs::write(&project.0.inventory, format!("all: {{hosts: {{web1: {{{vars}}}}}}}\n")).unwrap();
        // A module that returns the file `answer` as its result.
        let answer = project.path("answer");
        project.write("library/report", &format!("#!/bin/sh\ncat {}\n", answer.display()));
        project
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    /// Runs `tasks` after a task that registers `answer` as `r`, and checks that no payload ran.
    /// Returns whether the run succeeded, and its output.
    #[track_caller]
    fn play(&self, answer: &str, tasks: &str) -> (bool, String) {
        self.write("answer", answer);
        let tasks: Vec<String> = tasks.lines().map(|line| format!("    {line}\n")).collect();
        let head = "- hosts: web1\n  gather_facts: false\n  vars: {of_play: play, seven: 7}\n  tasks:\n    \
                    - {command: 'cat {{ playbook_dir }}/answer', register: r}\n";
        self.write("play.yml", &format!("{head}{}", tasks.concat()));
        let output = self.0.run(["play", "play.yml", "-i", self.0.inventory_path()]);
        let text = shown(&output);
        assert!(!self.path("marker").exists(), "the host's output ran:\n{}{text}", tasks.concat());
        (output.status.success(), text)
    }

    #[track_caller]
    fn succeeds(&self, answer: &str, tasks: &str) -> String {
        let (success, text) = self.play(answer, tasks);
        assert!(success, "{tasks}\n{text}");
        text
    }

    #[track_caller]
    fn fails(&self, answer: &str, tasks: &str, why: &str) {
        let (success, text) = self.play(answer, tasks);
        assert!(!success && text.contains(why), "{tasks}\n{text}");
    }
}

fn template_payload() -> String {
    format!("{{{{ {PAYLOAD} }}}}")
}

#[test]
fn conditions_do_not_evaluate_output() {
    let project = Project::new();
    let answer = format!("{PAYLOAD} | length");
    for tasks in [
        "- {debug: {}, when: '{{ r.stdout }} > 5'}",
        "- {command: 'true', changed_when: '{{ r.stdout }} > 5'}",
        "- {command: 'true', failed_when: '{{ r.stdout }} > 5'}",
        "- assert: {that: '{{ r.stdout }} > 5'}",
        "- {debug: {}, when: '{{ lazy }} > 5', vars: {lazy: '{{ r.stdout | trim }}'}}",
        "- set_fact: {copy: '{{ r.stdout }}'}\n- {debug: {}, when: '{{ copy }} > 5'}",
        "- {debug: {}, when: '{{ item }} > 5', loop: '{{ r.stdout_lines }}'}",
        "- {debug: {}, when: '{{ item }} > 5', with_items: ['{{ r.stdout }}']}",
        "- {debug: {}, when: '{{ hostvars.web1.r.stdout }} > 5'}",
        "- {debug: {}, when: '{{ lookup(\"vars\", \"r\").stdout }} > 5'}",
        "- {debug: {}, when: '{{ lookup(\"file\", \"answer\") }} > 5'}",
        "- {debug: {}, when: '{% set x = r.stdout %}{{ x }} > 5'}",
        "- {debug: {}, when: '{% filter replace(\"x\", r.stdout) %}x{% endfilter %} > 5'}",
        "- {slurp: {src: '{{ playbook_dir }}/answer'}, register: s}\n\
         - {debug: {}, when: '{{ s.content | b64decode }} > 5'}",
    ] {
        project.fails(&answer, tasks, "untrusted");
    }
    let until = "- {command: 'true', until: '{{ r.stdout }} > 5', retries: 1, delay: 0}";
    project.fails(&answer, until, "`until` is still not true");
}

#[test]
fn output_cannot_leave_a_quoted_string() {
    let project = Project::new();
    let tasks = r#"- assert:
    that:
      - "'{{ r.stdout }}' == r.stdout"
      - '"{{ r.stdout }}" == r.stdout'
      - "lookup('list', '{{ r.stdout }}') == r.stdout""#;
    for answer in [
        format!("' ~ {PAYLOAD} ~ '"),
        format!("\" ~ {PAYLOAD} ~ \""),
        format!("\\' ~ {PAYLOAD} ~ 'é\n\\"),
        "{{ lookup(\"pipe\", \"touch marker\") }}".to_owned(),
    ] {
        project.succeeds(&answer, tasks);
    }
}

#[test]
fn literals_and_trusted_text_still_work_between_braces() {
    let tasks = r#"- set_fact: {name: seven, operator: '>', numbers: '{{ [r.stdout | int] }}'}
- assert:
    that:
      - '{{ r.stdout }} > 5'
      - 'not {{ r.stdout }} > 8'
      - '{{ r.stdout }}.{{ r.rc }} == {{ seven }}'
      - '{{ r.rc == 0 }} and {{ name }} {{ operator }} 5'
      - '7 in {{ numbers }}'
      - '7 in {{ numbers | to_json }}'
      - '{% if r.rc == 0 %}seven{% else %}0{% endif %} == {{- r.stdout -}}'
      - "hostvars['{{ inventory_hostname }}'].r.rc == 0"
- {assert: {that: '{{ item }} is defined'}, loop: [seven, r]}
- {debug: {var: '{{ name }}'}, register: shown}
- {debug: {var: "hostvars['{{ inventory_hostname }}'].r.stdout"}, register: other}
- assert: {that: [7 in shown.values(), "'7' in other.values()"]}"#;
    Project::new().succeeds("7", tasks);
}

#[test]
fn output_does_not_choose_what_is_evaluated() {
    let project = Project::new();
    let lazy = format!(
        "- debug: {{var: '{{{{ r.stdout }}}}'}}\n  vars:\n    lazy: \"{}\"",
        template_payload()
    );
    assert!(project.succeeds("lazy", &lazy).contains("\"lazy\""));
    // The output repeats a part of the template that the author disabled.
    let payload = template_payload();
    let tasks =
        format!("- debug:\n    msg: \"{{{{ lookup('list', r.stdout) }}}}{{# {payload} #}}\"");
    project.succeeds(&payload, &tasks);
}

#[test]
fn arguments_are_evaluated_once() {
    let project = Project::new();
    project.write("show.yml", "- debug: {msg: '{{ item }}'}\n");
    project.write("page.j2", "{{ r.stdout }}{{ extra }}");
    project.write("more.yml", "settings: {b: '{{ seven }}', c: {d: 1}}\n");
    let payload = template_payload();
    for tasks in [
        "- debug: msg={{ r.stdout }}",
        "- debug: \"{{ {'msg': r.stdout} }}\"",
        "- debug: \"{{ {'var': r.stdout} }}\"",
        "- {debug: {}, args: \"{{ {'msg': [r.stdout]} }}\"}",
        "- {include_tasks: show.yml, loop: ['{{ r.stdout }}']}",
        "- debug: {msg: \"{{ lookup('template', 'page.j2', template_vars={'extra': r.stdout}) }}\"}",
        "- add_host: {name: new, note: '{{ r.stdout }}'}\n- debug: {msg: '{{ hostvars.new.note }}'}",
        "- add_host:\n    name: '{{ inventory_hostname }}'\n    \
         settings: {a: '{{ r.stdout }}', c: '{{ r.stdout }}'}\n\
         - include_vars: {file: more.yml, hash_behaviour: merge}\n\
         - include_vars: {file: more.yml, hash_behaviour: merge}\n\
         - assert: {that: [settings.b == 7, settings.c.d == 1]}\n\
         - debug: {var: settings}",
    ] {
        let text = project.succeeds(&payload, tasks);
        assert!(text.contains(&payload), "{tasks}\n{text}");
    }
    project.fails(&payload, "- set_fact: \"{{ {r.stdout: 1} }}\"", "untrusted");
    project.fails(PAYLOAD, "- assert: \"{{ {'that': r.stdout} }}\"", "untrusted");
    project.fails(&format!("debug msg=\"{payload}\""), "- action: '{{ r.stdout }}'", "untrusted");
    project.succeeds("debug", "- action: '{{ r.stdout }} msg=hello'");
}

#[test]
fn output_adds_no_arguments() {
    let tasks = "- {command: 'echo {{ r.stdout }}', register: echo}\n\
                 - {copy: 'content={{ r.stdout }} dest={{ playbook_dir }}/copy'}\n\
                 - assert: {that: [echo.stdout == r.stdout, \"lookup('file', 'copy') == r.stdout\"]}";
    Project::new().succeeds("x creates=/ dest=marker", tasks);
}

#[test]
fn a_module_result_changes_neither_connection_nor_inventory() {
    let answer = r#"{"add_group": "admins", "add_host": {"host_name": "intruder"}, "ansible_facts": {
        "ansible_connection": "local", "ansible_host": "127.0.0.32", "ansible_become": true,
        "ansible_ssh_common_args": "-F x", "ansible_python_interpreter": "/x", "playbook_dir": "/x",
        "of_play": "host", "of_inventory": "host", "harmless": 1}}"#;
    let tasks = "- {report: {}, failed_when: ansible_host == '127.0.0.32'}
- assert:
    that:
      - ansible_connection == 'lab' and ansible_host != '127.0.0.32' and playbook_dir != '/x'
      - ansible_become is undefined and ansible_ssh_common_args is undefined
      - ansible_python_interpreter is undefined
      - groups.admins is undefined and groups.all == ['web1']
      - of_play == 'play' and of_inventory == 'host' and harmless == 1";
    let text = Project::new().succeeds(answer, tasks);
    assert!(text.contains("ignored the fact `ansible_connection`"), "{text}");
}

#[test]
fn output_does_not_name_a_connection_variable() {
    let project = Project::new();
    for tasks in ["- set_fact: {'{{ r.stdout }}': x}", "- set_fact: \"{{ {r.stdout: 'x'} }}\""] {
        project.fails("ansible_host", tasks, "`ansible_host` comes from untrusted data");
        project.succeeds("colour", &format!("{tasks}\n- assert: {{that: colour == 'x'}}"));
    }
}

#[test]
fn a_group_name_does_not_lead_out_of_group_vars() {
    let project = Project::new();
    project.write("group_vars/web.yml", "note: web\n");
    project.write("fetched.yml", &format!("note: \"{}\"\n", template_payload()));
    let tasks =
        "- group_by: {key: '{{ r.stdout }}'}\n- debug: {msg: \"is {{ note | default('unset') }}\"}";
    assert!(project.succeeds("../fetched", tasks).contains("is unset"));
    assert!(project.succeeds("web", tasks).contains("is web"));
}

#[test]
fn a_pull_does_not_write_through_a_link_of_an_earlier_pull() {
    let project = Project::new();
    project.write("second/logs/marker", "");
    fs::create_dir(project.path("first")).unwrap();
    std::os::unix::fs::symlink("..", project.path("first/logs")).unwrap();
    let tasks = "- synchronize: {mode: pull, src: '{{ playbook_dir }}/{{ item }}/', dest: mirror}\n  \
                 loop: [first, second]";
    project.succeeds("", tasks);
    assert!(project.path("mirror/logs/marker").is_file());
}

#[test]
fn output_does_not_control_the_terminal() {
    let project = Project::new();
    let tasks = "- debug: {msg: '{{ r.stdout }}'}\n- add_host: {name: '{{ r.stdout }}', ansible_connection: unknown}\n\
                 - {ping: {}, delegate_to: '{{ r.stdout }}'}";
    let (_, text) = project.play("a\u{1b}]0;title\u{7}\u{9b}2J", tasks);
    assert!(text.contains("]0;title"), "{text}");
    assert!(!text.contains(['\u{1b}', '\u{7}', '\u{9b}']), "{text:?}");
}
