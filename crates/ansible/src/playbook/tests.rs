use std::collections::BTreeMap;

use k3sup_rs_core::yaml::report;

use super::program::{FailureOutcome, HostFlow, PlayProgram, ProgramStep, TaskStep};
use super::*;

struct Files(BTreeMap<&'static str, &'static str>);

impl PlaybookSource for Files {
    fn file(&self, path: &str) -> Result<SourceFile, String> {
        self.read(path)?.ok_or_else(|| "no such file".to_owned())
    }

    fn read(&self, path: &str) -> Result<Option<SourceFile>, String> {
        let path = path.trim_start_matches("./");
        let file = |text: &&str| SourceFile {
            name: path.to_owned(),
            text: (*text).to_owned(),
            directory: path.rsplit_once('/').map_or(".", |(directory, _)| directory).to_owned(),
        };
        Ok(self.0.get(path).map(file))
    }

    fn list(&self, path: &str) -> Option<Vec<String>> {
        let below = format!("{}/", path.trim_start_matches("./"));
        let names = self.0.keys().filter_map(|file| file.strip_prefix(&below));
        let names: Vec<String> = names.map(str::to_owned).collect();
        Some(names).filter(|names| !names.is_empty())
    }
}

pub(super) fn read_with(
    text: &str,
    files: &[(&'static str, &'static str)],
) -> Result<Playbook, String> {
    let name = "site.yml".to_owned();
    let file = SourceFile { name, text: text.to_owned(), directory: ".".to_owned() };
    parse(&file, &Files(files.iter().copied().collect())).map_err(|findings| report(&findings))
}

fn read(text: &str) -> Result<Playbook, String> {
    read_with(text, &[])
}

#[test]
fn a_play_is_read_with_all_its_keywords() {
    let playbook = read(
        "- name: Servers
  hosts: servers:!server1
  become: yes
  serial: [1, \"50%\"]
  any_errors_fatal: true
  vars: {a: 1}
  tasks:
    - name: Make
      ansible.builtin.file: {path: /x, state: directory, mode: 0750}
      when:
        - a == 1
        - b is defined
      tags: [one, two]
      notify: restart
      register: made
    - command: ls -l
      args: {chdir: /tmp}
      loop: \"{{ things }}\"
      loop_control: {loop_var: thing, label: \"{{ thing.name }}\"}
      retries: 5
      delay: 1
      until: result.rc == 0
      changed_when: false
  handlers:
    - name: restart
      service: {name: x, state: restarted}
      listen: a, b
",
    )
    .unwrap();
    let play = &playbook.plays[0];
    assert_eq!((play.name.as_str(), play.hosts.text.as_str()), ("Servers", "servers:!server1"));
    assert_eq!(play.serial.len(), 2);
    assert_eq!(play.inherited.become_, Some(Setting::Is(true)));
    let program = PlayProgram::from_play(play);
    let tasks: Vec<_> = program.tasks().collect();
    assert_eq!(tasks[0].inherited.when.len(), 2);
    assert_eq!(tasks[0].inherited.become_, Some(Setting::Is(true)));
    assert_eq!(tasks[0].task.args["mode"], 0o750);
    assert_eq!(tasks[0].task.register.as_deref(), Some("made"));
    let second = &tasks[1].task;
    assert_eq!(second.args["cmd"], "ls -l");
    assert_eq!(second.args["chdir"], "/tmp");
    assert_eq!(second.loop_.as_ref().unwrap().variable, "thing");
    assert_eq!((&second.retries, &second.delay), (&Some(Setting::Is(5)), &Setting::Is(1)));
    assert_eq!(second.changed_when.as_ref().unwrap()[0].text, "false");
    let handlers = PlayProgram::handlers(play, &play.handlers);
    assert_eq!(handlers.tasks().next().unwrap().task.listen, ["a", "b"]);
}

#[test]
fn all_errors_are_reported_with_positions() {
    let error = read(
        "- hosts: all
  becom: yes
  roles: [x]
  serial: 0
  tasks:
    - nam: x
      debug: {mgs: hello}
    - comand: ls
    - file: {state: directory}
    - name: nothing
    - debug: {msg: a}
      when: \"{{ a }}\"
    - debug: {msg: a}
      fail: {msg: b}
    - include_tasks: other.yml
- tasks: []
",
    )
    .unwrap_err();
    let expected = [
        "site.yml:2:3: unknown keyword of a play `becom` (did you mean `become`?)",
        "site.yml:3:11: there is no role `x`",
        "site.yml:4:11: `serial` must be",
        "site.yml:6:7: unknown keyword of a task `nam` (did you mean `name`?)",
        "site.yml:7:15: unknown argument of debug `mgs` (did you mean `msg`?)",
        "site.yml:8:7: unknown module or keyword `comand` (did you mean `command`?)",
        "site.yml:9:7: `file` needs `path` or `dest` or `name`",
        "site.yml:10:7: the task names no module",
        "site.yml:14:7: two modules in one task: `debug` and `fail`",
        "site.yml:15:7: cannot include `other.yml`: no such file",
        "site.yml:16:3: the play has no `hosts`",
    ];
    let lines: Vec<_> = error.lines().collect();
    assert_eq!(lines.len(), expected.len(), "{error}");
    for (line, expected) in lines.iter().zip(expected) {
        assert!(line.starts_with(expected), "{line}\n  instead of\n{expected}");
    }
}

#[test]
fn an_imported_file_is_a_block_with_the_keywords_of_the_import() {
    let playbook = read_with(
        "- hosts: all
  tasks:
    - import_tasks: a.yml
      when: x
      tags: t
",
        &[("a.yml", "- debug: {msg: 1}\n  when: y\n- debug: {msg: 2}\n")],
    )
    .unwrap();
    let program = PlayProgram::from_play(&playbook.plays[0]);
    let when: Vec<Vec<&str>> = program
        .tasks()
        .map(|step| step.inherited.when.iter().map(|text| text.text.as_str()).collect())
        .collect();
    assert_eq!(when, [vec!["x", "y"], vec!["x"]]);
}

#[test]
fn files_that_import_each_other_are_refused() {
    let error = read_with(
        "- hosts: all\n  tasks: [{import_tasks: a.yml}]\n",
        &[("a.yml", "- import_tasks: a.yml\n")],
    )
    .unwrap_err();
    assert!(error.contains("more than 16 deep"), "{error}");
}

/// Returns the names of the tasks that a host runs in the first play, with their roles.
fn names(playbook: &Playbook) -> Vec<String> {
    let program = PlayProgram::ahead(&playbook.plays[0]);
    let mut flow = HostFlow::default();
    let steps = program.tasks().filter(|step| {
        let runs = flow.runs(step);
        if runs {
            flow.record_task_run(step);
        }
        runs
    });
    steps.map(|step| step.full_name(&step.task.name)).collect()
}

#[test]
fn roles_load_dependencies_handlers_and_variables() {
    let playbook = read_with(
        "- hosts: all
  roles:
    - web
    - {role: web, listen: 81}
    - {role: web, listen: 81}
  tasks:
    - {name: after, ping: , notify: 'web : restart'}
",
        &[
            ("roles/web/meta/main.yml", "dependencies: [base]"),
            ("roles/web/defaults/main.yml", "port: 80"),
            ("roles/web/handlers/main.yml", "- {name: restart, ping: }"),
            ("roles/web/tasks/main.yml", "- {name: page, ping: }\n- include_tasks: more.yml"),
            ("roles/web/tasks/more.yml", "- {name: more, ping: , notify: restart}"),
            ("roles/base/tasks/main.yml", "- {name: user, ping: }"),
            ("roles/base/vars/main.yml", "home: /srv"),
        ],
    )
    .unwrap();
    let web = ["web : page", "web : include_tasks", "web : more"];
    let expected = [&["base : user"], &web[..], &web[..], &["after"]].concat();
    assert_eq!(names(&playbook), expected, "the same role with the same parameters runs once");
    let play = &playbook.plays[0];
    let role = play.roles.iter().find(|role| role.name == "web").unwrap();
    assert!(role.defaults.contains_key("port") && role.vars.contains_key("home"));
    let handlers = PlayProgram::handlers(play, &play.handlers);
    let handler = handlers.tasks().next().unwrap();
    assert!(
        handler.handles_notification("restart") && handler.handles_notification("web : restart")
    );
    assert!(!handler.handles_notification("base : restart"));
}

#[test]
fn errors_in_conditional_includes_are_deferred() {
    let files = [("a.yml", "- {name: x, nothing: }\n"), ("roles/r/tasks/main.yml", "- ping:\n")];
    let read = |tasks: &str| read_with(&format!("- hosts: all\n  tasks:\n{tasks}"), &files);
    let certain = read("    - include_tasks: a.yml\n").unwrap_err();
    assert!(certain.starts_with("a.yml:1:13: unknown module"), "{certain}");
    for tasks in [
        "    - {include_tasks: a.yml, when: x}\n",
        "    - include_tasks: '{{ name }}.yml'\n",
        "    - include_role: {name: r, apply: {tags: [t]}}\n",
        "    - {include_role: {name: '{{ item }}'}, loop: [r]}\n",
    ] {
        assert!(read(tasks).is_ok(), "{tasks}: {:?}", read(tasks).err());
    }
}

#[test]
fn legacy_task_syntax_is_supported() {
    let playbook = read(
        "- hosts: all
  module_defaults: {file: {mode: '0700'}}
  tasks:
    - file: path=/a state=directory
    - action: file path=/b state=touch
    - local_action: {module: command, cmd: id}
    - shell: A=1 ls | grep x=y chdir=/tmp
    - {debug: {msg: '{{ item.key }}'}, with_dict: '{{ users }}'}
",
    )
    .unwrap();
    let program = PlayProgram::from_play(&playbook.plays[0]);
    let tasks: Vec<_> = program.tasks().map(|step| &step.task).collect();
    assert_eq!((&tasks[0].args["path"], &tasks[0].args["mode"]), (&"/a".into(), &"0700".into()));
    assert_eq!((tasks[1].module.name, &tasks[1].args["state"]), ("file", &"touch".into()));
    assert_eq!(tasks[2].inherited.delegate_to.as_ref().unwrap().text, "localhost");
    assert_eq!(tasks[3].args["cmd"], "A=1 ls | grep x=y");
    assert_eq!(tasks[3].args["chdir"], "/tmp");
    assert_eq!(tasks[4].loop_.as_ref().unwrap().with.as_deref(), Some("dict"));
}

/// Runs a program in which tasks named `fail…` fail. Returns the names of the tasks that ran and
/// whether the host failed.
fn walk(text: &str) -> (Vec<String>, bool) {
    let playbook = read(text).unwrap();
    let program = PlayProgram::from_play(&playbook.plays[0]);
    let mut flow = HostFlow::default();
    let mut ran = Vec::new();
    for step in &program.steps {
        let ProgramStep::Task(step) = step else { continue };
        let step: &TaskStep = step;
        if flow.runs(step) {
            ran.push(step.task.name.clone());
            if step.task.name.starts_with("fail") {
                let caught = flow.fail(&program, step);
                assert_eq!(caught == FailureOutcome::Nobody, flow.is_dead());
            }
        }
    }
    (ran, flow.is_dead())
}

#[test]
fn rescue_and_always_run_as_in_ansible() {
    let block = |body: &str, rescue: &str, always: &str| {
        let list = |names: &str| {
            let tasks: Vec<_> =
                names.split_whitespace().map(|name| format!("{{name: {name}, ping: }}")).collect();
            format!("[{}]", tasks.join(", "))
        };
        format!(
            "- hosts: all
  tasks:
    - block: {}
      rescue: {}
      always: {}
    - {{name: after, ping: }}
",
            list(body),
            list(rescue),
            list(always)
        )
    };
    let table = [
        (block("a b", "r", "z"), "a b z after", false),
        (block("a fail b", "r", "z"), "a fail r z after", false),
        (block("a fail b", "", "z"), "a fail z", true),
        (block("fail b", "r fail2 s", "z"), "fail r fail2 z", true),
        (block("a", "r", "fail z"), "a fail", true),
    ];
    for (text, expected, dead) in table {
        let (ran, died) = walk(&text);
        assert_eq!((ran.join(" ").as_str(), died), (expected, dead), "{text}");
    }
}

#[test]
fn an_inner_always_runs_before_the_outer_rescue() {
    let (ran, dead) = walk(
        "- hosts: all
  tasks:
    - block:
        - block: [{name: fail, ping: }, {name: b, ping: }]
          always: [{name: inner, ping: }]
        - {name: c, ping: }
      rescue: [{name: rescue, ping: }]
      always: [{name: outer, ping: }]
    - block: [{name: d, ping: }]
      always: [{name: e, ping: }]
",
    );
    assert_eq!(ran, ["fail", "inner", "rescue", "outer", "d", "e"]);
    assert!(!dead);
}
