//! Tests that `up` repairs broken nodes first, and rolls back settings that stop a node.

use k3sup_rs_template::Var;
use serde_json::json;

use super::*;

fn running(servers: usize, agents: usize) -> TestCluster {
    let mut stage = TestCluster::new(servers, agents);
    assert_succeeded(&block_on(stage.up()).unwrap());
    stage.world.lock().started.clear();
    stage
}

/// Sets a label on the hosts whose names start with `prefix`. No node starts with the value `fatal`.
fn label(stage: &mut TestCluster, prefix: &str, value: &str) {
    for host in stage.fleet.hosts.iter_mut().filter(|host| host.name.starts_with(prefix)) {
        host.vars.set("config", Var::Plain(json!({ "node-label": [format!("a={value}")] })));
    }
}

/// Returns the hosts' state without the list of addresses, which every stopped server gets.
fn state(stage: &TestCluster) -> String {
    let all = stage.world.lock().end_state();
    all.split_inclusive('\n').filter(|line| !line.contains("/server-addresses ")).collect()
}

#[track_caller]
fn assert_rolled_back(stage: &mut TestCluster, failed: &[&str], before: &str) {
    let summary = block_on(stage.up()).unwrap();
    let failures: Vec<_> = stage.results().filter(|it| it.status == Status::Failed).collect();
    assert_eq!(summary.failed, failed, "{failures:#?}");
    let message = failures.last().unwrap().message.as_deref().unwrap();
    assert!(message.contains("a setting is fatal. It was rolled back"), "{failures:#?}");
    assert_up(stage);
    assert_eq!(state(stage), before);
}

#[test]
fn broken_nodes_get_their_files_before_a_working_one_restarts() {
    let mut stage = running(3, 2);
    for name in ["server3", "agent2"] {
        stage.world.lock().host(name).running = false;
        stage.world.lock().host(name).files.clear();
    }
    label(&mut stage, "", "new");
    let summary = block_on(stage.up()).unwrap();
    assert!(summary.failed.is_empty(), "{:#?}", stage.result_lines(&[Status::Failed]));
    assert_up(&stage);
    assert_eq!(stage.world.lock().started, ["server3", "agent2", "server1", "server2", "agent1"]);
}

#[test]
fn a_server_that_lost_its_disk_joins_before_another_restarts() {
    let mut stage = running(3, 0);
    stage.world.lock().host("server3").running = false;
    stage.world.lock().host("server3").disk = None;
    label(&mut stage, "", "new");
    assert_succeeded(&block_on(stage.up()).unwrap());
    assert_eq!(stage.world.lock().started, ["server3", "server1", "server2"]);
}

#[test]
fn nodes_that_wait_for_quorum_are_not_restarted() {
    let mut stage = running(3, 1);
    for name in ["server1", "server3"] {
        stage.world.lock().host(name).running = false;
    }
    assert_succeeded(&block_on(stage.up()).unwrap());
    assert_eq!(stage.world.lock().started, ["server1", "server3"]);
}

#[test]
fn a_fatal_setting_is_rolled_back_and_reaches_no_further_node() {
    for (prefix, failed) in [("", "server1"), ("agent", "agent1")] {
        let mut stage = running(3, 2);
        let before = state(&stage);
        for host in &mut stage.fleet.hosts {
            host.vars.set("agent_batch", Var::Plain(1.into()));
        }
        label(&mut stage, prefix, "fatal");
        assert_rolled_back(&mut stage, &[failed], &before);
        assert_eq!(stage.world.lock().started, [failed]);
    }
}

#[test]
fn stopped_servers_return_despite_a_fatal_setting() {
    let mut stage = running(3, 0);
    let before = state(&stage);
    stage.world.lock().hosts.values_mut().for_each(|host| host.running = false);
    label(&mut stage, "", "fatal");
    assert_rolled_back(&mut stage, &["server1", "server2", "server3"], &before);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn the_run_after_a_killed_one_still_rolls_back() {
    let mut stage = running(3, 0);
    let before = state(&stage);
    label(&mut stage, "", "fatal");
    stage.options.break_lock = true;
    for after in 1..12 {
        stage.world.lock().changes_left = Some(after);
        drop(block_on(stage.up()));
        stage.world.lock().changes_left = None;
        assert_rolled_back(&mut stage, &["server1"], &before);
    }
}

#[test]
fn a_rollback_restores_a_symbolic_link() {
    let mut stage = running(1, 0);
    let mut world = stage.world.lock();
    let config = world.layout("server1").config_file;
    let file = world.host("server1").files[&config].clone();
    world.host("server1").files.insert("/srv/config".to_owned(), file);
    world.link("server1", &config, "/srv/config");
    drop(world);
    let before = state(&stage);
    label(&mut stage, "", "fatal");
    assert_rolled_back(&mut stage, &["server1"], &before);
    assert_eq!(stage.world.lock().host("server1").links[&config], "/srv/config");
}

/// Writes a file, or a directory if there is no `text`, below the data directory of `server1`.
fn put_data(stage: &TestCluster, path: &str, text: Option<&'static str>) -> String {
    let mut world = stage.world.lock();
    let path = format!("{}/{path}", world.layout("server1").data_dir);
    let file = FakeFile { content: text.map(Bytes::from), mode: 0o700 };
    world.host("server1").files.insert(path.clone(), file);
    path
}

#[test]
fn damaged_saved_files_are_reported_and_not_restored() {
    let mut stage = running(1, 0);
    let before = state(&stage);
    label(&mut stage, "", "fatal");
    let index = r#"[{"path":"/a","saved":{"sha256":"0a","mode":"0600","owner":"0","group":"0"}}]"#;
    for (index, warning) in [("[{", "index.json is damaged"), (index, "copy of /a is missing")] {
        stage.world.lock().host("server1").running = false;
        put_data(&stage, "k3sup-previous", None);
        put_data(&stage, "k3sup-previous/index.json", Some(index));
        put_data(&stage, "k3sup-previous/0a", Some("other content"));
        assert_rolled_back(&mut stage, &["server1"], &before);
        assert!(format!("{:?}", stage.events).contains(warning), "{warning}");
    }
}

#[test]
fn only_the_image_archives_of_the_stored_list_are_deleted() {
    let mut stage = TestCluster::new(1, 0);
    put_data(&stage, "agent", None);
    put_data(&stage, "agent/copied-images", Some(include_str!("../fixtures/copied-images")));
    let archives = ["app.tar", "base images.tar.zst", "foreign.tar"]
        .map(|name| put_data(&stage, &format!("agent/images/{name}"), Some("")));
    let directory = tempfile::tempdir().unwrap();
    let vars = json!({ "kubernetes_images": [], "kubernetes_source": { "images": [] } });
    let tasks = json!([{ "import_tasks": "kubernetes-images.yml" }]);
    let play = json!([{ "hosts": "all", "vars": vars, "tasks": tasks }]);
    std::fs::write(directory.path().join("prune.yml"), play.to_string()).unwrap();
    assert_succeeded(&block_on(stage.play("prune.yml", Some(directory.path()))).unwrap());
    let files = &stage.world.lock().hosts["server1"].files;
    assert_eq!(archives.map(|path| files.contains_key(&path)), [false, false, true]);
}

#[test]
fn one_crash_fails_neither_a_join_nor_a_restart() {
    let mut stage = TestCluster::new(1, 1);
    for value in ["old", "new"] {
        label(&mut stage, "", value);
        stage.world.lock().hosts.values_mut().for_each(|host| host.crashes_left = 1);
        assert_succeeded(&block_on(stage.up()).unwrap());
        assert_up(&stage);
        assert!(format!("{:?}", stage.events).contains("agent1: the node started at the second"));
    }
}

#[test]
fn no_server_restarts_while_a_peer_port_is_blocked() {
    let mut stage = running(3, 0);
    stage.world.lock().blocked_addresses.push("10.0.0.2".to_owned());
    label(&mut stage, "", "new");
    for playbook in ["restart.yml", "site.yml"] {
        let message = block_on(stage.play(playbook, None)).unwrap_err().message;
        assert!(message.contains("2380 is blocked from server1, server3 to server2"), "{message}");
    }
    assert!(stage.world.lock().started.is_empty());
}
