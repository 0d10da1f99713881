//! Tests of the hosts that a user's playbook contacts, and of the phases that it gets.

use k3sup_rs_core::error::ExitCode;
use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_runner::RunSummary;
use serde_json::json;

use super::*;

/// The files next to each playbook.
const FILES: [(&str, &str); 8] = [
    ("outer.j2", "{% include 'inner' ~ '.j2' %}"),
    ("inner.j2", "{{ bootstrap.action }}"),
    ("decide.yml", "[debug: {var: bootstrap.action}]"),
    ("token.yml", "[copy: {dest: /token, content: '{{ cluster[\"token\"] }}'}]"),
    ("own.yml", "{bootstrap: mine}"),
    ("roles/own/defaults/main.yml", "{bootstrap: mine}"),
    ("roles/own/tasks/main.yml", "[assert: {that: bootstrap == 'mine'}]"),
    ("roles/decide/tasks/main.yml", "[debug: {var: bootstrap.action}]"),
];

impl TestCluster {
    fn running() -> Self {
        let mut cluster = Self::new(3, 1);
        block_on(cluster.up()).unwrap();
        cluster
    }

    fn play_text(&mut self, plays: &str) -> Result<RunSummary, Failure> {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in FILES.into_iter().chain([("play.yml", plays)]) {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        self.is_user_defined = true;
        block_on(self.play("play.yml", Some(dir.path())))
    }

    /// Runs `plays`, which must succeed, and returns the contacted hosts.
    fn contacts(&mut self, plays: &str) -> String {
        let summary = self.play_text(plays).unwrap();
        let is_success = summary.failed.is_empty() && summary.unreachable.is_empty();
        assert!(is_success, "{plays}: {:#?}", self.events);
        Vec::from_iter(self.contacted.clone()).join(" ")
    }

    fn disconnect(&self, host: &str) {
        self.world.lock().hosts.get_mut(host).unwrap().unreachable = true;
    }
}

#[test]
fn a_playbook_without_cluster_state_contacts_only_its_targets() {
    let mut cluster = TestCluster::new(3, 1);
    cluster.disconnect("server3");
    for play in [
        "tasks: [copy: {dest: /bootstrap.css, content: 'cluster.token {{ layout.service }}'}]",
        "tasks: [debug: {var: hostvars}]",
        "tasks: [debug: {msg: !unsafe '{{ cluster }}'}]",
        "vars: {token: a, cluster: {token: b}}, tasks: [debug: {msg: '{{ token ~ cluster.token }}'}]",
        "vars: {unused: '{{ bootstrap }}'}, tasks: [ping: {}]",
        "vars_files: [own.yml], tasks: [debug: {var: bootstrap}]",
        "tasks: [include_vars: own.yml, debug: {var: bootstrap}]",
        "tasks: [set_fact: {bootstrap: 1}, debug: {var: hostvars.agent1.bootstrap}]",
        "tasks: [{ping: {}, register: node, failed_when: not node}, debug: {var: node}]",
        "tasks: [{debug: {var: node}, loop: [1], loop_control: {loop_var: node}}]",
        "tasks: [{debug: {var: bootstrap}, tags: never}]",
        "roles: [own]",
    ] {
        assert_eq!(cluster.contacts(&format!("- {{hosts: agents, {play}}}")), "agent1", "{play}");
    }
    cluster.options.limit = Some("server2".to_owned());
    assert_eq!(
        cluster.contacts("- {hosts: all, tasks: [copy: {dest: /a, content: a}]}"),
        "server2"
    );
}

#[test]
fn every_kind_of_reference_to_the_bootstrap_decision_has_it_checked() {
    let mut cluster = TestCluster::new(3, 1);
    cluster.disconnect("server3");
    for play in [
        "tasks: [template: {src: outer.j2, dest: /a}]",
        "tasks: [{template: {src: '{{ item }}.j2', dest: /a}, loop: [inner]}]",
        "tasks: [debug: {msg: \"{{ lookup('template', 'inner.j2') }}\"}]",
        "tasks: [debug: {msg: \"{{ lookup('vars', 'boot' ~ 'strap') }}\"}]",
        "tasks: [debug: {msg: \"{{ hostvars['server1']['bootstrap'] }}\"}]",
        "tasks: [{ping: {}, loop: '{{ bootstrap.remove }}'}]",
        "vars: {a: '{{ b }}', b: '{{ bootstrap.via }}'}, tasks: [{ping: {}, failed_when: a}]",
        "vars: {file: decide.yml}, tasks: [include_tasks: '{{ file }}']",
        "tasks: [include_role: {name: decide}]",
        "tasks: [{ping: {}, notify: h}], handlers: [{name: h, debug: {var: bootstrap}}]",
        "roles: [decide]",
    ] {
        let failure = cluster.play_text(&format!("- {{hosts: agents, {play}}}")).expect_err(play);
        assert_eq!(failure.code, ExitCode::Refused, "{play}: {}", failure.message);
    }
}

#[test]
fn a_dynamic_include_gets_the_token_although_a_server_is_unreachable() {
    let mut cluster = TestCluster::running();
    cluster.disconnect("server3");
    let play = "- {hosts: agents, vars: {file: token.yml}, tasks: [include_tasks: '{{ file }}', \
        import_role: {name: own}]}";
    assert_eq!(cluster.contacts(play), "agent1 server1 server2 server3");
    let token = cluster.world.lock().hosts["agent1"].files["/token"].content.clone().unwrap();
    assert!(token.starts_with(b"K10") && token.ends_with(SECRET.as_bytes()));
}

#[test]
fn delegation_and_add_host_reach_only_the_server_that_they_name() {
    let mut cluster = TestCluster::running();
    let delegates =
        "- {hosts: agents, tasks: [{copy: {dest: /a, content: a}, delegate_to: server2}]}";
    assert_eq!(cluster.contacts(delegates), "agent1 server2");
    let adds = "- {hosts: agents, tasks: [add_host: {name: server3, groups: chosen}]}\n\
        - {hosts: chosen, tasks: [copy: {dest: /a, content: '{{ layout.service }}'}]}";
    assert_eq!(cluster.contacts(adds), "agent1 server3");
    for server in ["server2", "server3"] {
        assert!(cluster.world.lock().hosts[server].files.contains_key("/a"));
    }
    cluster.disconnect("server3");
    let observes = format!("- {{hosts: agents, tasks: [debug: {{var: node}}]}}\n{adds}");
    for plays in [adds, &observes] {
        assert_eq!(cluster.play_text(plays).unwrap().unreachable, ["server3"]);
    }
}

#[test]
fn a_delegated_task_cannot_stop_the_server_that_quorum_needs() {
    let mut cluster = TestCluster::running();
    let layout =
        k3sup_rs_protocol::layout::Layout::new(cluster.fleet.distribution, Role::Server, None);
    let stop = |server: &str| {
        let service = json!({ "name": layout.service, "state": "stopped" });
        json!([{ "hosts": "agents", "tasks": [{ "service": service, "delegate_to": server }] }])
            .to_string()
    };
    assert_eq!(cluster.contacts(&stop("server1")), "agent1 server1 server2 server3");
    assert_eq!(cluster.play_text(&stop("server2")).unwrap_err().code, ExitCode::Refused);
    assert!(!cluster.world.lock().quorum_lost);
}

#[test]
fn a_playbook_needs_the_locks_of_its_targets_only() {
    let mut cluster = TestCluster::new(2, 1);
    for host in ["server2", "agent1"] {
        cluster.world.lock().hosts.get_mut(host).unwrap().lock = Some("other".to_owned());
    }
    let play = |hosts| format!("- {{hosts: '{hosts}', tasks: [copy: {{dest: /a, content: a}}]}}");
    assert_eq!(cluster.contacts(&play("server1")), "server1");
    assert_eq!(cluster.play_text(&play("server1,agent1")).unwrap_err().code, ExitCode::Locked);
}

#[test]
fn an_ad_hoc_task_needs_the_lock_only_to_take_a_server_down() {
    let mut cluster = TestCluster::running();
    cluster.options.unlocked = true;
    for host in cluster.world.lock().hosts.values_mut() {
        host.lock = Some("other".to_owned());
    }
    let play = |task| json!([{ "hosts": "server2", "tasks": [task] }]).to_string();
    assert_eq!(cluster.contacts(&play(json!({ "copy": "dest=/a content=a" }))), "server2");
    let stop = play(json!({ "service": "name={{ layout.service }} state=stopped" }));
    assert_eq!(cluster.play_text(&stop).unwrap_err().code, ExitCode::Locked);
}
