//! Tests that a keyword is reported where it has no effect.

use k3sup_rs_core::yaml::report;

use super::program::PlayProgram;
use super::tests::read_with;
use super::*;

const FILES: [(&str, &str); 3] = [
    ("a.yml", "- ping:\n"),
    ("roles/web/tasks/main.yml", "- ping:\n"),
    ("roles/odd/meta/main.yml", "dependences: [web]\n"),
];

fn read_play(keywords: &str) -> Result<Play, String> {
    let playbook = read_with(&format!("- {{hosts: all, {keywords}}}"), &FILES)?;
    Ok(playbook.plays[0].clone())
}

#[test]
fn misplaced_keywords_are_refused() {
    for (keywords, message) in [
        ("debugger: on_failed", "`debugger` is not supported"),
        ("roles: [{role: web, debugger: always}]", "`debugger` is not supported"),
        ("tasks: [{ping: , listen: x}]", "only a handler can have `listen`"),
        ("tasks: [{include_tasks: a.yml, become: true}]", "`become` has no effect"),
        ("tasks: [{include_role: {name: web}, notify: x}]", "`notify` has no effect"),
        (
            "tasks: [{import_role: {name: web, apply: {tags: t}}}]",
            "unknown argument of import_role `apply`",
        ),
        ("tasks: [{import_role: {name: web, public: maybe}}]", "`public` must be yes or no"),
        ("tasks: [{import_role: {role: web, tasks_from: ../../../a.yml}}]", "is not inside"),
        ("tasks: [{include_role: {role: web, tasks_from: /a.yml}}]", "is not inside"),
        ("tasks: [{meta: end_role}]", "outside of a role"),
        ("tasks: [{meta: {action: '{{ x }}'}}]", "must not be a template"),
        ("handlers: [{include_role: {name: web}}]", "cannot be used as a handler"),
        ("handlers: [{block: [{ping: }], rescue: [{ping: }]}]", "cannot have `rescue`"),
        ("roles: ['{{ unknown }}']", "bad name of a role"),
        ("vars_prompt: [{name: a, privat: false}]", "did you mean `private`?"),
    ] {
        let error = read_play(keywords).unwrap_err();
        assert!(error.contains(message), "{keywords}: {error}");
    }
}

#[test]
fn keywords_that_ansible_ignores_are_warned_about() {
    for (keywords, message) in [
        ("tasks: [{import_tasks: a.yml, until: x}]", "`until` has no effect on `import_tasks`"),
        ("tasks: [{meta: noop, loop: [1]}]", "`loop` has no effect on `meta`"),
        ("tasks: [{ping: , tags: '{{ unknown }}'}]", "this tag is ignored"),
        ("tasks: [{command: id, notify: nobody, when: x}]", "no handler named `nobody`"),
        ("roles: [{role: web, notify: x}]", "`notify` is only a variable here"),
        ("roles: [odd]", "`dependences` has no effect"),
    ] {
        let warnings = report(&read_play(keywords).unwrap().warnings);
        assert!(warnings.contains(message), "{keywords}: {warnings}");
    }
}

#[test]
fn the_options_of_fact_gathering_go_to_setup() {
    let play = read_play("gather_subset: [min], gather_timeout: 5, fact_path: /facts").unwrap();
    let program = PlayProgram::fact_gathering(&play);
    let task = &program.tasks().next().unwrap().task;
    let expected =
        serde_json::json!({"gather_subset": ["min"], "gather_timeout": 5, "fact_path": "/facts"});
    assert_eq!((task.module.name, &task.args), ("setup", expected.as_object().unwrap()));
    assert!(read_play("gather_facts: true").unwrap().setup.is_none());
}

#[test]
fn user_is_the_old_name_of_remote_user() {
    assert_eq!(read_play("user: deploy").unwrap().inherited.remote_user.unwrap().text, "deploy");
}

#[test]
fn meta_takes_its_action_by_name() {
    let read = |action: &str| {
        let args = serde_json::json!({ "action": action });
        crate::modules::argument_audit::record("meta", args.as_object().unwrap());
        read_play(&format!("tasks: [{{meta: {args}}}]"))
    };
    read("noop").unwrap();
    assert!(read("end_role").unwrap_err().contains("outside of a role"));
}
