//! Tests that `site.yml` converges from any state to one ready cluster.

mod k3s;
mod repair;

use bytes::Bytes;
use k3sup_rs_core::error::ExitCode;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_runner::RunSummary;
use k3sup_rs_template::Var;
use serde_json::json;

use super::super::fake::{FakeDisk, FakeFile, crash_points};
use super::*;

fn assert_up(stage: &TestCluster) {
    let world = stage.world.lock();
    assert_eq!(world.founded, 1, "exactly one cluster was created");
    assert_eq!(world.clusters.len(), 1);
    let servers = world.hosts.values().filter(|host| host.role == Some(Role::Server)).count();
    assert_eq!(world.clusters.values().next().unwrap().len(), servers);
    for (name, host) in &world.hosts {
        assert!(host.running && host.enabled, "{name}");
        assert_eq!(host.started_with.as_ref(), Some(&world.configured(name)), "{name}");
        assert!(
            !host.files.keys().any(|path| path.contains("/pending/")),
            "{name} has pending handlers"
        );
    }
    for host in world.hosts.values().filter(|host| host.role == Some(Role::Server)) {
        let bootstrap = host.files.iter().find(|(path, _)| path.ends_with("bootstrap.yaml"));
        let text = String::from_utf8_lossy(bootstrap.unwrap().1.content.as_ref().unwrap());
        let is_k3s = bootstrap.unwrap().0.contains("/k3s/");
        assert!(!text.contains("cluster-init: true"), "{text}");
        assert_eq!(text.contains("cluster-init: false"), servers == 1 && !is_k3s, "{text}");
    }
    assert!(!world.quorum_lost);
}

fn assert_succeeded(summary: &RunSummary) {
    assert!(summary.failed.is_empty() && summary.unreachable.is_empty(), "{summary:?}");
}

#[test]
fn up_creates_a_cluster_and_is_idempotent_in_two_round_trips() {
    block_on(async {
        let mut stage = TestCluster::new(3, 2);
        let summary = stage.up().await.unwrap();
        assert!(summary.failed.is_empty(), "{:#?}", stage.result_lines(&[Status::Failed]));
        assert_succeeded(&summary);
        assert!(summary.changed);
        assert_up(&stage);
        let end_state = stage.world.lock().end_state();
        let changes = stage.world.lock().changes;
        let again = stage.up().await.unwrap();
        assert!(!again.changed, "{:#?}", stage.result_lines(&[Status::Changed]));
        assert_eq!(stage.world.lock().changes, changes);
        assert_eq!(again.round_trips_max, 2);
        assert_eq!(stage.world.lock().end_state(), end_state);
    });
}

#[test]
fn pending_restart_runs_even_after_other_changes() {
    block_on(async {
        let mut stage = TestCluster::new(3, 1);
        assert_succeeded(&stage.up().await.unwrap());
        {
            let mut world = stage.world.lock();
            // Stop all nodes, so that an earlier play starts them all.
            world.hosts.values_mut().for_each(|host| host.running = false);
            let files = &mut world.host("server3").files;
            let bootstrap = files.keys().find(|path| path.ends_with("bootstrap.yaml")).unwrap();
            let root = bootstrap.split("/etc/").next().unwrap().to_owned();
            for path in ["", "/restart_the_node"] {
                let path = format!("{root}/var/lib/k3sup-rs/pending{path}");
                files.insert(path, FakeFile { content: Some(Bytes::new()), mode: 0o600 });
            }
        }
        assert_succeeded(&stage.up().await.unwrap());
        let restarts = stage.result_lines(&[Status::Changed]);
        assert!(restarts.iter().any(|line| line.contains("server3 Restart")), "{restarts:#?}");
        assert_up(&stage);
    });
}

#[test]
fn node_joining_after_observation_is_not_refused() {
    block_on(async {
        let mut stage = TestCluster::new(3, 0);
        assert_succeeded(&stage.up().await.unwrap());
        {
            let mut world = stage.world.lock();
            for name in ["server2", "server3"] {
                world.host(name).disk = None;
                world.clusters.values_mut().next().unwrap().retain(|_, node| node != name);
            }
            world.host("server3").running = false;
            // The last task of server1 is still pending, and its change lets server2 join.
            world.host("server1").files.retain(|path, _| !path.ends_with("bootstrap.yaml"));
            world.joining = Some("server2".to_owned());
        }
        assert_succeeded(&stage.up().await.unwrap());
        assert_eq!(stage.world.lock().joining, None);
        assert_up(&stage);
        assert!(
            !stage.up().await.unwrap().changed,
            "{:#?}",
            stage.result_lines(&[Status::Changed])
        );
    });
}

#[test]
fn joining_member_is_not_mistaken_for_a_lost_disk() {
    block_on(async {
        let mut stage = TestCluster::new(3, 0);
        assert_succeeded(&stage.up().await.unwrap());
        let members = {
            let mut world = stage.world.lock();
            // The node is already a member, but has not yet written that to its disk.
            world.host("server2").disk = None;
            world.host("server1").files.retain(|path, _| !path.ends_with("bootstrap.yaml"));
            world.joining = Some("server2".to_owned());
            world.clusters.clone()
        };
        assert_succeeded(&stage.up().await.unwrap());
        assert_eq!(stage.world.lock().joining, None);
        assert_eq!(stage.world.lock().clusters, members);
        assert_up(&stage);
        assert!(
            !stage.up().await.unwrap().changed,
            "{:#?}",
            stage.result_lines(&[Status::Changed])
        );
    });
}

#[test]
fn secrets_and_private_files_are_private() {
    block_on(async {
        let mut stage = TestCluster::new(1, 1);
        stage.up().await.unwrap();
        let world = stage.world.lock();
        for host in world.hosts.values() {
            for (path, file) in &host.files {
                let text = String::from_utf8_lossy(file.content.as_deref().unwrap_or_default());
                if text.contains(SECRET) {
                    assert_eq!(file.mode, 0o600, "{path}");
                    assert!(path.ends_with("/token"), "{path}");
                }
            }
        }
    });
}

#[test]
fn check_mode_reports_changes_without_applying_them() {
    block_on(async {
        let mut stage = TestCluster::new(3, 1);
        stage.options.check = true;
        let summary = stage.up().await.unwrap();
        assert_succeeded(&summary);
        assert!(summary.changed);
        assert_eq!(stage.world.lock().changes, 0);
        assert!(stage.world.lock().hosts.values().all(|host| host.lock.is_none()));
        let lines = stage.result_lines(&[Status::Changed]);
        for expected in [
            "server1 Write the configuration",
            "server3 Write the token file",
            "agent1 Write the service unit",
        ] {
            assert!(lines.iter().any(|line| line.starts_with(expected)), "{expected}: {lines:#?}");
        }
        assert_eq!(stage.result_lines(&[Status::Failed]), Vec::<String>::new());
        stage.options.check = false;
        stage.up().await.unwrap();
        stage.options.check = true;
        assert!(
            !stage.up().await.unwrap().changed,
            "{:#?}",
            stage.result_lines(&[Status::Changed])
        );
    });
}

#[test]
fn a_server_that_lost_its_disk_joins_again() {
    block_on(async {
        let mut stage = TestCluster::new(3, 1);
        stage.up().await.unwrap();
        {
            let mut world = stage.world.lock();
            let host = world.host("server1");
            (host.running, host.disk) = (false, None);
            host.files.clear();
        }
        assert_succeeded(&stage.up().await.unwrap());
        assert_up(&stage);
        assert!(!stage.up().await.unwrap().changed);
    });
}

#[test]
fn a_removed_member_sets_its_data_aside_and_joins_again() {
    block_on(async {
        let mut stage = TestCluster::new(3, 0);
        stage.up().await.unwrap();
        {
            let mut world = stage.world.lock();
            world.host("server2").running = false;
            let Some(FakeDisk::Member { cluster, id }) = world.host("server2").disk.clone() else {
                panic!("server2 has data")
            };
            world.clusters.get_mut(&cluster).unwrap().remove(&id);
            // Create the directory that gets backed up.
            let db = format!("{}/server/db", world.layout("server2").data_dir);
            let directory = super::super::fake::FakeFile { content: None, mode: 0o700 };
            world.host("server2").files.insert(db, directory);
        }
        assert_succeeded(&stage.up().await.unwrap());
        assert_up(&stage);
    });
}

#[test]
fn stopped_servers_with_data_start_together() {
    block_on(async {
        let mut stage = TestCluster::new(3, 1);
        stage.up().await.unwrap();
        stage.world.lock().hosts.values_mut().for_each(|host| host.running = false);
        assert_succeeded(&stage.up().await.unwrap());
        stage.world.lock().quorum_lost = false;
        assert_up(&stage);
    });
}

#[test]
fn a_changed_setting_restarts_one_server_after_the_other() {
    block_on(async {
        let mut stage = TestCluster::new(3, 2);
        stage.up().await.unwrap();
        for host in &mut stage.fleet.hosts {
            host.vars.set("config", Var::Template(json!({ "node-label": ["a=b"] })));
        }
        let summary = stage.up().await.unwrap();
        assert_succeeded(&summary);
        assert!(summary.changed);
        assert_up(&stage);
        assert!(
            !stage.up().await.unwrap().changed,
            "{:#?}",
            stage.result_lines(&[Status::Changed])
        );
    });
}

#[test]
fn a_restart_that_would_cost_quorum_is_refused_before_it() {
    block_on(async {
        let mut stage = TestCluster::new(3, 0);
        stage.up().await.unwrap();
        stage.world.lock().host("server3").running = false;
        stage.world.lock().host("server3").unreachable = true;
        for host in &mut stage.fleet.hosts {
            host.vars.set("config", Var::Template(json!({ "debug": true })));
        }
        let failure = stage.up().await.unwrap_err();
        assert_eq!(failure.code, ExitCode::Refused);
        assert!(failure.message.contains("quorum-risk"), "{failure}");
        let world = stage.world.lock();
        assert!(world.hosts["server1"].running && !world.quorum_lost);
        assert!(world.hosts.values().all(|host| host.lock.is_none()));
    });
}

#[test]
fn unreachable_server_prevents_creating_a_cluster() {
    block_on(async {
        let mut stage = TestCluster::new(3, 0);
        stage.world.lock().host("server2").unreachable = true;
        let failure = stage.up().await.unwrap_err();
        assert_eq!(failure.code, ExitCode::Refused);
        assert_eq!(stage.world.lock().changes, 0);
    });
}

#[test]
fn only_one_operator_at_a_time() {
    block_on(async {
        let mut stage = TestCluster::new(3, 0);
        stage.world.lock().host("server2").lock = Some("another".to_owned());
        let failure = stage.up().await.unwrap_err();
        assert_eq!(failure.code, ExitCode::Locked);
        assert_eq!(stage.world.lock().changes, 0);
        assert_eq!(stage.world.lock().host("server1").lock, None, "the lock is released");
        stage.options.break_lock = true;
        assert_succeeded(&stage.up().await.unwrap());
    });
}

#[test]
fn unreachable_agent_does_not_stop_other_hosts() {
    block_on(async {
        let mut stage = TestCluster::new(1, 2);
        stage.world.lock().host("agent1").unreachable = true;
        let summary = stage.up().await.unwrap();
        assert_eq!(summary.unreachable, ["agent1"]);
        assert!(summary.failed.is_empty());
        assert!(stage.world.lock().host("agent2").running);
    });
}

#[test]
fn limit_to_agents_takes_the_token_from_the_servers_without_touching_them() {
    block_on(async {
        let mut stage = TestCluster::new(1, 1);
        stage.options.limit = Some("servers".to_owned());
        assert_succeeded(&stage.up().await.unwrap());
        let servers = stage.world.lock().host("server1").files.clone();
        stage.options.limit = Some("agents".to_owned());
        assert_succeeded(&stage.up().await.unwrap());
        assert!(stage.world.lock().host("agent1").running);
        assert_eq!(stage.world.lock().host("server1").files, servers);
    });
}

#[test]
fn reset_leaves_nothing_behind() {
    block_on(async {
        let mut stage = TestCluster::new(3, 1);
        stage.up().await.unwrap();
        stage.options.ends_cluster = true;
        assert_succeeded(&stage.play("reset.yml", None).await.unwrap());
        let world = stage.world.lock();
        for (name, host) in &world.hosts {
            assert!(!host.running && !host.enabled && host.disk.is_none(), "{name}");
            // Other programs may use the binary's directory, even if `up` has created it.
            let may_stay = |path: &str| path.contains("/k3sup-rs") || path.ends_with("/local/bin");
            let left: Vec<_> = host.files.keys().filter(|path| !may_stay(path)).collect();
            assert!(left.is_empty(), "{name}: {left:?}");
        }
    });
}

/// Crashes the control node after `after` changes, runs again to completion and returns the end
/// state.
async fn crash_and_run_again(mut stage: TestCluster, after: u32) -> (TestCluster, String) {
    stage.world.lock().changes_left = Some(after);
    // The outcome of the crashed run does not matter.
    drop(stage.up().await);
    stage.world.lock().changes_left = None;
    stage.options.break_lock = true;
    let summary = match stage.up().await {
        Ok(summary) => summary,
        Err(failure) => panic!("after {after}: {failure}\n{:#?}", stage.events),
    };
    assert!(
        summary.failed.is_empty(),
        "after {after}: {:#?}",
        stage.result_lines(&[Status::Failed])
    );
    assert_succeeded(&summary);
    assert!(
        !stage.up().await.unwrap().changed,
        "after {after}: {:#?}",
        stage.result_lines(&[Status::Changed])
    );
    let end_state = stage.world.lock().end_state();
    (stage, end_state)
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_run_cut_off_after_any_change_and_run_again_ends_in_the_same_state() {
    block_on(async {
        let (whole, expected) = crash_and_run_again(TestCluster::new(3, 2), u32::MAX).await;
        let changes = whole.world.lock().changes;
        assert!(changes > 40, "{changes}");
        for after in crash_points(0..changes) {
            let (stage, end_state) = crash_and_run_again(TestCluster::new(3, 2), after).await;
            assert_up(&stage);
            assert_eq!(end_state, expected, "after {after}");
        }
    });
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_rolling_restart_cut_off_anywhere_is_finished_by_the_next_run() {
    block_on(async {
        for after in crash_points(0..40) {
            let mut stage = TestCluster::new(3, 1);
            stage.up().await.unwrap();
            for host in &mut stage.fleet.hosts {
                host.vars.set("config", Var::Template(json!({ "node-label": ["a=b"] })));
            }
            let (stage, _) = crash_and_run_again(stage, after).await;
            assert_up(&stage);
        }
    });
}

#[test]
fn the_lock_of_a_dead_process_of_this_machine_is_taken_over() {
    block_on(async {
        let mut stage = TestCluster::new(1, 0);
        stage.world.lock().changes_left = Some(3);
        drop(stage.up().await);
        stage.world.lock().changes_left = None;
        let left = stage
            .world
            .lock()
            .host("server1")
            .lock
            .clone()
            .expect("the crashed run leaves its lock behind");
        assert!(stage.up().await.is_err_and(|failure| failure.code == ExitCode::Locked));
        // The lock counts as live because this process holds it, so substitute a PID that does not
        // exist.
        let path = "/lab/server1/run/k3sup-rs/lock";
        let holder = json!({ "id": left, "owner": "a@b pid 2147483646", "purpose": "up",
            "since_unix_ms": 0, "expires_unix_ms": 0 });
        let content = Some(bytes::Bytes::from(holder.to_string()));
        let file = super::super::fake::FakeFile { content, mode: 0o600 };
        stage.world.lock().host("server1").files.insert(path.to_owned(), file);
        assert_succeeded(&stage.up().await.unwrap());
        assert!(stage.events.iter().any(
            |event| matches!(event, Event::Warning { message } if message.contains("taken over"))
        ));
    });
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn run_reconnects_after_a_disconnect_at_any_change() {
    block_on(async {
        let mut whole = TestCluster::new(3, 2);
        assert_succeeded(&whole.up().await.unwrap());
        let (expected, changes) = {
            let world = whole.world.lock();
            (world.end_state(), world.changes)
        };
        for after in crash_points(1..=changes) {
            let mut stage = TestCluster::new(3, 2);
            stage.world.lock().cut_after = Some(after);
            let summary = stage.up().await.unwrap();
            let failed: Vec<_> =
                stage.results().filter(|result| result.status == Status::Failed).collect();
            assert!(failed.is_empty(), "after {after}: {failed:#?}");
            assert_succeeded(&summary);
            let cut = |event: &Event| matches!(event, Event::Warning { message } if message.contains("connecting again"));
            assert_eq!(stage.events.iter().filter(|event| cut(event)).count(), 1, "after {after}");
            assert_up(&stage);
            assert_eq!(stage.world.lock().end_state(), expected, "after {after}");
            let again = stage.up().await.unwrap();
            assert!(!again.changed, "after {after}: {:#?}", stage.result_lines(&[Status::Changed]));
        }
    });
}

#[test]
fn user_playbook_restarts_servers_serially_and_cannot_stop_all() {
    block_on(async {
        let mut stage = TestCluster::new(3, 0);
        stage.up().await.unwrap();
        stage.is_user_defined = true;
        let dir = tempfile::tempdir().unwrap();
        for state in ["restarted", "stopped"] {
            let service = json!({ "name": "{{ layout.service }}", "state": state });
            let play = json!([{ "hosts": "servers", "tasks": [{ "service": service }] }]);
            std::fs::write(dir.path().join(format!("{state}.yml")), play.to_string()).unwrap();
        }
        assert_succeeded(&stage.play("restarted.yml", Some(dir.path())).await.unwrap());
        assert_eq!(stage.result_lines(&[Status::Changed]).len(), 3);
        let failure = stage.play("stopped.yml", Some(dir.path())).await.unwrap_err();
        assert_eq!(failure.code, ExitCode::Refused);
        assert!(!stage.world.lock().quorum_lost);
    });
}
