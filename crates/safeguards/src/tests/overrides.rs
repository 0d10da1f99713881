//! Tests of files that override built-in ones.

use std::fs;

use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_runner::files::library::Library;

use super::*;
use crate::overrides::check;

fn directory_with(files: &[(&str, &str)]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = directory.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    directory
}

/// Returns the message with which `files` are refused, in `--playbook-dir` or in the working directory.
fn refusal(is_explicit: bool, files: &[(&str, &str)]) -> Option<String> {
    let directory = directory_with(files);
    let library = Library::new(&BUILT_INS, is_explicit.then(|| directory.path()), directory.path());
    assert!(check(&library.clone().user_defined(), "site.yml").is_ok());
    check(&library, "site.yml").err().map(|failure| failure.to_string())
}

#[test]
fn an_override_that_matches_nothing_is_refused() {
    for is_explicit in [false, true] {
        let text = refusal(is_explicit, &[("playbooks/k3s/kept.yml", "[]")]).unwrap();
        assert!(text.contains("k3s/kept.yml overrides no built-in file"), "{text}");
        assert!(text.contains("a copy of k3s/configure-adopted.yml"), "{text}");
    }
    for stray in ["sit.yml", "site.yaml", "playbooks/plays/agent.yml", "templates/server.yml.j2"] {
        assert!(refusal(true, &[(stray, "[]")]).unwrap().contains(stray));
    }
}

#[test]
fn the_users_own_files_are_not_taken_for_overrides() {
    assert_eq!(refusal(false, &[("playbooks/harden.yml", "[]"), ("templates/motd.j2", "")]), None);
    let files = [
        ("hook.yml", "- import_tasks: mine.yml"),
        ("mine.yml", "- template: {src: motd.j2, dest: /etc/motd}"),
        ("templates/motd.j2", ""),
        ("inventory.yaml", "servers: {}"),
    ];
    assert_eq!(refusal(true, &files), None);
}

#[test]
fn an_override_that_restarts_a_node_is_refused() {
    let play = |task: &str| format!("- hosts: servers\n  tasks:\n    - {task}\n");
    for task in [
        "service: {name: '{{ layout.service }}', state: restarted}",
        "systemd: {name: k3sup.service, state: restarted}",
    ] {
        let mut stage = TestCluster::new(3, 0);
        block_on(stage.up()).unwrap();
        let directory = directory_with(&[("site.yml", &play(task))]);
        let failure = block_on(stage.play("site.yml", Some(directory.path()))).unwrap_err();
        assert!(
            failure.message.contains("site.yml:3:") && failure.message.contains("restarts a node"),
            "{failure}"
        );
    }
    let other = play("service: {name: haproxy, state: restarted}");
    assert_eq!(refusal(true, &[("site.yml", &other)]), None);
}

#[test]
fn an_override_of_a_shared_playbook_applies_to_its_own_distribution() {
    let folders = [(Distribution::Embedded, "playbooks"), (Distribution::K3s, "playbooks/k3s")];
    for name in
        ["verify.yml", "verify-quorum.yml", "verify-restore.yml", "reset.yml", "replace.yml"]
    {
        for (overridden, folder) in folders {
            let directory = directory_with(&[(
                &format!("{folder}/{name}"),
                "- {name: Mine, hosts: all, tasks: []}",
            )]);
            let library = Library::new(&BUILT_INS, None, directory.path());
            for (distribution, _) in folders {
                let file = library.playbook_for(distribution, name).unwrap().file;
                let plays = k3sup_rs_ansible::playbook::parse(&file, &library).unwrap().plays;
                let is_used = plays.iter().any(|play| play.name == "Mine");
                assert_eq!(is_used, distribution == overridden, "{folder}/{name}");
            }
        }
    }
}

#[test]
fn an_unreadable_override_is_not_replaced_by_that_of_the_other_distribution() {
    let directory =
        directory_with(&[("playbooks/reset.yml", "[]"), ("playbooks/k3s/reset.yml", "")]);
    fs::write(directory.path().join("playbooks/k3s/reset.yml"), [0xff]).unwrap();
    let found = Library::new(&BUILT_INS, None, directory.path())
        .playbook_for(Distribution::K3s, "reset.yml");
    assert!(found.unwrap_err().message.contains("cannot read"));
}
