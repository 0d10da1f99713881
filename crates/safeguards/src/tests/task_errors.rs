//! Tests of when a task's errors reject the playbook, and of how a task logs in.

use std::assert_matches;

use super::*;
use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::Options;
use k3sup_rs_runner::files::library::Library;

fn library(tasks: &str) -> Library {
    let text = format!("- hosts: all\n  gather_facts: false\n  tasks:\n  - {tasks}\n");
    Library::built_in(&BUILT_INS).user_defined().with_playbook("play.yml", text)
}

fn inspect_tasks(tasks: &str, skip_tags: &[&str]) -> Result<Vec<String>, Failure> {
    let skip_tags = skip_tags.iter().map(|tag| (*tag).to_owned()).collect();
    let options = Options { skip_tags, ..Options::default() };
    k3sup_rs_runner::inspect_run(
        &library(tasks),
        "play.yml",
        &TestCluster::new(1, 0).fleet,
        &options,
    )
}

#[test]
fn an_error_that_is_certain_rejects_the_playbook() {
    for task in [
        "{file: {state: absent}}",
        "{file: {state: absent}, loop: [1], tags: slow}",
        "{debug: {msg: '{{ 1 + }}'}}",
        "{debug: {msg: '{{ a }}'}, vars: {a: '{{ 1 + }}'}}",
        "{ping: , when: a and}",
        "{ping: , become: true, become_method: nosuch}",
        "{copy: {src: absent, dest: /x}}",
        "{block: [{ping: }], rescue: [{ping: }], always: [{file: }]}",
    ] {
        let failure = inspect_tasks(task, &[]).unwrap_err();
        assert!(failure.message.starts_with("play.yml:4:"), "{task}: {failure}");
    }
}

#[test]
fn an_error_that_may_be_skipped_or_handled_is_a_warning() {
    for task in [
        "{file: , when: a}",
        "{file: , loop: '{{ a }}'}",
        "{file: , tags: slow}",
        "{file: , failed_when: false}",
        "{block: [{file: }], ignore_errors: true}",
        "{block: [{copy: {src: absent, dest: /x}}], rescue: [{ping: }]}",
        "{ping: , vars: {unused: '{{ 1 + }}'}}",
        "{ping: , become_method: nosuch}",
    ] {
        let warnings = inspect_tasks(task, &["slow"]).unwrap();
        assert_matches!(&warnings[..], [only] if only.starts_with("play.yml:4:"), "{task}");
    }
}

#[test]
fn a_refused_escalation_can_be_rescued() {
    let directory = tempfile::tempdir().unwrap();
    let text = "- hosts: agent1\n  gather_facts: false\n  tasks:\n  \
                - block: [{stat: {path: /x}, become: true, become_user: app}]\n    \
                rescue: [{debug: {msg: rescued}}]\n";
    std::fs::write(directory.path().join("play.yml"), text).unwrap();
    let mut cluster = TestCluster::new(0, 1);
    cluster.is_user_defined = true;
    cluster.world.lock().hosts.get_mut("agent1").unwrap().refuses_become = true;
    let summary = block_on(cluster.play("play.yml", Some(directory.path()))).unwrap();
    assert!(summary.failed.is_empty() && summary.unreachable.is_empty(), "{summary:?}");
    let lines = cluster.result_lines(&[Status::Failed, Status::Ok]);
    assert_eq!(lines, ["agent1 stat: Failed", "agent1 debug: Ok"]);
}

#[test]
fn a_value_that_was_not_observed_fails_a_real_run() {
    for task in [
        "{set_fact: {seen: '{{ hostvars.agent1.ansible_facts }}'}}",
        "{ping: , changed_when: hostvars.agent1.ansible_facts}",
        "{meta: end_host, when: hostvars.agent1.ansible_facts}",
    ] {
        let directory = tempfile::tempdir().unwrap();
        let playbooks = directory.path().join("playbooks");
        std::fs::create_dir(&playbooks).unwrap();
        std::fs::write(playbooks.join("play.yml"), format!("- {{hosts: all, tasks: [{task}]}}"))
            .unwrap();
        let mut cluster = TestCluster::new(1, 1);
        cluster.options.limit = Some("server1".to_owned());
        let summary = block_on(cluster.play("play.yml", Some(directory.path()))).unwrap();
        assert_eq!(summary.failed.len(), 1, "{task}");
        let shown = format!("{:?}", cluster.events);
        assert!(shown.contains("this run has not observed"), "{shown}");
    }
}
