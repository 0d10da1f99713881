//! The decisions of the K3s playbooks: who creates the cluster, the order of restarts, and refusals.

use k3sup_rs_core::error::ExitCode;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_template::Var;
use serde_json::{Value as Json, json};

use super::*;

const VERSION: &str = "v1.35.6+k3s1";

/// Fake hosts with `distribution: k3s`.
struct K3sCluster {
    stage: TestCluster,
    releases: tempfile::TempDir,
}

impl K3sCluster {
    fn empty(servers: usize, agents: usize) -> Self {
        let mut stage = TestCluster::new(servers, agents);
        stage.fleet.distribution = Distribution::K3s;
        stage.world.lock().distribution = Distribution::K3s;
        let mut cluster = Self { stage, releases: tempfile::tempdir().unwrap() };
        cluster.pin(VERSION);
        cluster
    }

    fn running(servers: usize, agents: usize) -> Self {
        let mut cluster = Self::empty(servers, agents);
        cluster.play("site.yml");
        cluster
    }

    fn set(&mut self, name: &str, value: &Json) {
        for host in &mut self.stage.fleet.hosts {
            host.vars.set(name, Var::Plain(value.clone()));
        }
    }

    /// Names a binary of `version` in the inventory.
    fn pin(&mut self, version: &str) {
        let path = self.releases.path().join(version);
        std::fs::write(&path, version).unwrap();
        self.set("k3s_binary", &json!(path));
    }

    /// Runs a playbook that must succeed, and returns the nodes that it started, in order.
    #[track_caller]
    fn play(&mut self, playbook: &str) -> Vec<String> {
        let summary = block_on(self.stage.play(playbook, None)).unwrap();
        let failed: Vec<_> =
            self.stage.results().filter(|result| result.status == Status::Failed).collect();
        assert!(failed.is_empty(), "{failed:#?}");
        assert_succeeded(&summary);
        assert_up(&self.stage);
        std::mem::take(&mut self.stage.world.lock().started)
    }

    /// Asserts that a playbook is refused for `reason` before it changes anything.
    #[track_caller]
    fn assert_refused(&mut self, playbook: &str, reason: &str) {
        let changes = self.changes();
        let failure = block_on(self.stage.play(playbook, None)).unwrap_err();
        assert_eq!(failure.code, ExitCode::Refused, "{failure:?}");
        assert!(format!("{failure:?}").contains(reason), "{failure:?}");
        assert_eq!(self.changes(), changes);
    }

    /// Returns the number of changes. Asking K3s for the state of its encryption is none.
    fn changes(&self) -> usize {
        let world = self.stage.world.lock();
        let queries = world.ran.iter().filter(|(_, argv)| argv.iter().any(|it| it == "status"));
        usize::try_from(world.changes).unwrap() - queries.count()
    }

    fn reinstall(&self, name: &str) {
        let mut world = self.stage.world.lock();
        let host = world.host(name);
        (host.running, host.enabled, host.disk) = (false, false, None);
        host.files.clear();
    }

    fn switch_off(&self, name: &str) {
        let mut world = self.stage.world.lock();
        let host = world.host(name);
        (host.running, host.unreachable) = (false, true);
    }

    fn versions(&self) -> Vec<String> {
        self.stage.world.lock().hosts.values().map(|host| host.version.clone()).collect()
    }
}

#[test]
fn the_first_server_creates_the_cluster_and_the_others_join_in_order() {
    let mut cluster = K3sCluster::empty(3, 1);
    assert_eq!(cluster.play("site.yml"), ["server1", "server2", "server3", "agent1"]);
    assert!(!block_on(cluster.stage.up()).unwrap().changed);
}

#[test]
fn the_last_working_api_server_restarts_only_after_the_broken_ones() {
    let mut cluster = K3sCluster::running(3, 0);
    cluster.stage.world.lock().broken_apis = vec!["server2".into(), "server3".into()];
    cluster.stage.options.limit = Some("server1".into());
    cluster.assert_refused("restart.yml", "stopping server1 would leave no working API server");
    cluster.stage.options.limit = None;
    assert_eq!(cluster.play("restart.yml"), ["server2", "server3", "server1"]);
}

#[test]
fn a_single_server_restarts_and_is_awaited_until_its_api_works_again() {
    let mut cluster = K3sCluster::running(1, 0);
    let unready_replies = Arc::clone(&cluster.stage.world.lock().unready_replies);
    *unready_replies.lock() = 2;
    assert_eq!(cluster.play("restart.yml"), ["server1"]);
    assert_eq!(*unready_replies.lock(), 0);
}

#[test]
fn up_drains_for_a_new_release_but_not_for_a_setting() {
    let mut cluster = K3sCluster::running(1, 1);
    let drains = |cluster: &mut K3sCluster| {
        assert_eq!(cluster.play("site.yml").len(), 2);
        let results = cluster.stage.results().filter(|it| it.status != Status::Skipped);
        results.filter(|it| it.task == "Drain the node").count()
    };
    cluster.set("config", &json!({ "debug": true }));
    assert_eq!(drains(&mut cluster), 0);
    cluster.pin("v1.35.7+k3s1");
    assert_eq!(drains(&mut cluster), 2);
}

#[test]
fn check_mode_changes_nothing() {
    let mut cluster = K3sCluster::empty(1, 1);
    cluster.stage.options.check = true;
    let summary = block_on(cluster.stage.up()).unwrap();
    assert_succeeded(&summary);
    assert!(summary.changed);
    assert_eq!(cluster.stage.world.lock().changes, 0);
}

#[test]
fn a_reinstalled_first_server_joins_in_place_of_its_old_member() {
    let mut cluster = K3sCluster::running(3, 0);
    cluster.reinstall("server1");
    assert_eq!(cluster.play("site.yml"), ["server1"]);
}

#[test]
fn stopped_servers_start_as_the_members_that_they_were() {
    let mut cluster = K3sCluster::running(3, 0);
    let members = cluster.stage.world.lock().clusters.clone();
    for host in cluster.stage.world.lock().hosts.values_mut() {
        host.running = false;
    }
    assert_eq!(cluster.play("site.yml").len(), 3);
    assert_eq!(cluster.stage.world.lock().clusters, members);
}

#[test]
fn no_cluster_is_created_while_a_server_is_unreachable() {
    let mut cluster = K3sCluster::empty(3, 0);
    cluster.switch_off("server3");
    cluster.assert_refused("site.yml", "server3");
}

#[test]
fn a_server_setting_restarts_only_the_servers() {
    let mut cluster = K3sCluster::running(3, 1);
    cluster.set("config", &json!({ "disable": ["traefik"] }));
    assert_eq!(cluster.play("site.yml"), ["server1", "server2", "server3"]);
}

#[test]
fn a_restart_begins_with_the_server_that_is_down_and_ends_with_the_agents() {
    let mut cluster = K3sCluster::running(3, 1);
    cluster.stage.world.lock().host("server3").running = false;
    assert_eq!(cluster.play("restart.yml"), ["server3", "server1", "server2", "agent1"]);
}

#[test]
fn no_server_is_stopped_if_that_costs_the_quorum() {
    let mut cluster = K3sCluster::running(3, 0);
    cluster.switch_off("server3");
    cluster.pin("v1.35.7+k3s1");
    for playbook in ["restart.yml", "upgrade.yml"] {
        cluster.assert_refused(playbook, "server3 is down");
    }
}

#[test]
fn an_upgrade_takes_the_servers_before_the_agents() {
    let mut cluster = K3sCluster::running(3, 1);
    cluster.pin("v1.36.3+k3s1");
    assert_eq!(cluster.play("upgrade.yml"), ["server1", "server2", "server3", "agent1"]);
    assert_eq!(cluster.versions(), ["v1.36.3+k3s1"; 4]);
    assert_eq!(cluster.play("upgrade.yml"), [""; 0]);
}

#[test]
fn a_skipped_minor_version_and_a_downgrade_are_refused() {
    let mut cluster = K3sCluster::running(1, 0);
    for (version, reason) in
        [("v1.37.0+k3s1", "1.36"), ("v1.34.2+k3s1", "downgrades are not supported")]
    {
        cluster.pin(version);
        for playbook in ["site.yml", "upgrade.yml"] {
            cluster.assert_refused(playbook, reason);
        }
    }
}

#[test]
fn an_agent_never_gets_a_newer_minor_version_than_the_servers() {
    let mut cluster = K3sCluster::running(1, 1);
    let server = cluster.stage.fleet.hosts[0].clone();
    cluster.pin("v1.36.3+k3s1");
    cluster.stage.fleet.hosts[0] = server;
    cluster.assert_refused("site.yml", "agent1");
}

#[test]
fn a_broken_agent_is_repaired_with_its_release_and_upgraded_after_the_servers() {
    let mut cluster = K3sCluster::running(1, 1);
    cluster.stage.world.lock().host("agent1").running = false;
    cluster.pin("v1.35.7+k3s1");
    assert_eq!(cluster.play("site.yml"), ["agent1", "server1", "agent1"]);
    assert_eq!(cluster.versions(), ["v1.35.7+k3s1"; 2]);
}

#[test]
fn a_fatal_setting_is_rolled_back() {
    let mut cluster = K3sCluster::running(3, 1);
    let before = cluster.stage.world.lock().configured("server1");
    cluster.set("config", &json!({ "kubelet-arg": ["fatal=true"] }));
    assert_eq!(block_on(cluster.stage.up()).unwrap().failed, ["server1"]);
    assert_up(&cluster.stage);
    assert_eq!(cluster.stage.world.lock().configured("server1"), before);
}

#[test]
fn preflight_probes_the_port_of_the_flannel_backend() {
    let cluster = |backend: &str, blocked: &str| {
        let mut cluster = K3sCluster::empty(1, 1);
        cluster.set("config", &json!({ "flannel-backend": backend }));
        cluster.stage.world.lock().blocked_addresses.push(blocked.to_owned());
        cluster
    };
    cluster("host-gw", ":8472").play("site.yml");
    cluster("vxlan", ":8472").assert_refused("site.yml", "8472/udp");
    cluster("wireguard-native", ":51820").assert_refused("site.yml", "51820/udp");
}

#[test]
fn a_release_that_was_never_checked_gets_one_warning() {
    for (version, count) in [(VERSION, 0), ("v1.99.0+k3s1", 1)] {
        let mut cluster = K3sCluster::empty(1, 1);
        cluster.pin(version);
        cluster.play("site.yml");
        assert_eq!(
            format!("{:?}", cluster.stage.events).matches("is newer than 1.").count(),
            count
        );
    }
}
