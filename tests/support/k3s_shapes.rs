//! Every shape of a K3s cluster meets every command that changes a cluster. The steps are written once, for the fake
//! K3s (`tests/k3s/shapes.rs`) and for a real one (`tests/hosts/k3s_shapes.rs`).

use std::process::Output;

use k3sup_rs_safeguards::envelope::OperationSpec;
use serde_json::Value as Json;

use super::scenarios::Report;
use super::{shown, wait_for};

/// The servers and the datastore of a cluster. Each also has the agent `agent1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    OneServer,
    ThreeServers,
    /// `server1` runs only etcd, and two others only the control plane.
    SplitRoles,
    /// Two servers that share a PostgreSQL.
    ExternalDatastore,
}

impl Shape {
    pub fn servers(self) -> usize {
        match self {
            Self::OneServer => 1,
            Self::ExternalDatastore => 2,
            Self::ThreeServers | Self::SplitRoles => 3,
        }
    }

    /// Returns the `server_role` of the server with this number, which starts at 1.
    pub fn role(self, number: usize) -> Option<&'static str> {
        (self == Self::SplitRoles).then_some(if number == 1 { "etcd" } else { "control-plane" })
    }

    /// Returns a server that runs the API.
    pub fn api_server(self) -> &'static str {
        if self == Self::SplitRoles { "server2" } else { "server1" }
    }
}

/// Empty hosts, and an inventory with the older of two releases.
pub trait Cluster {
    fn shape(&self) -> Shape;
    /// Whether the hosts run a real K3s.
    fn is_real(&self) -> bool;
    /// Runs the product, with the inventory as its default.
    fn run(&mut self, arguments: &[&str]) -> Output;
    /// Runs `kubectl` on a server, and returns its output if it succeeds.
    fn kubectl(&self, arguments: &[&str]) -> Option<String>;
    /// Returns the arguments with which `join` adds the agent.
    fn join_arguments(&self) -> Vec<String>;
    /// Puts the newer release into the inventory.
    fn use_newer_release(&mut self);
    /// Turns the switch `setting` on in the inventory's `config`.
    fn turn_on(&mut self, setting: &str);
    /// Stops K3s on `server`, and deletes its etcd data.
    fn lose_store(&mut self, server: &str);
    /// Makes the preparations for `command` that only this kind of host needs.
    fn prepare_for(&mut self, _command: &str) {}
    /// Checks what only this kind of host can show, after `command` has passed or was refused.
    fn check_after(&mut self, _command: &str, _has_passed: bool) {}
}

/// One command, which must succeed unless a cluster's shape excludes it.
#[derive(Clone, Copy)]
struct Step {
    operation: &'static OperationSpec,
    /// The arguments after the command's name. `NODE` stands for the last of several servers
    /// or else the agent, `SNAPSHOT` for the first snapshot, and `JOIN` for the arguments of `join`.
    arguments: &'static str,
    prepare: fn(&mut dyn Cluster),
    /// Checks the effect, given the command's output.
    check: fn(&mut dyn Cluster, &str),
    /// The shapes that must refuse the command, with a part of the reason.
    refusals: &'static [(Shape, &'static str)],
    /// Whether the fake lacks what the command needs: etcd's API, S3, volumes or stored objects.
    needs_real_k3s: bool,
}

const fn step(operation: &'static OperationSpec, arguments: &'static str) -> Step {
    Step {
        operation,
        arguments,
        prepare: |_| {},
        check: |_, _| {},
        refusals: &[],
        needs_real_k3s: false,
    }
}

/// A step that needs embedded etcd.
const fn etcd_step(operation: &'static OperationSpec, arguments: &'static str) -> Step {
    Step { refusals: &[(Shape::ExternalDatastore, "")], ..step(operation, arguments) }
}

const fn real(step: Step) -> Step {
    Step { needs_real_k3s: true, ..step }
}

/// A file whose name is that of a snapshot.
const FETCHED: &str = "pushed-server1-1700000000";

const STEPS: &[Step] = &[
    Step { check: create_marker, ..step(OperationSpec::UP, "--yes") },
    Step {
        prepare: |cluster| cluster.use_newer_release(),
        ..step(OperationSpec::UPGRADE, "--yes BACKUP")
    },
    real(step(OperationSpec::BACK_UP_VOLUMES, "--no-snapshot")),
    // This snapshot has Secrets in plain text, the first token and CAs, and the cordon of a drain.
    Step { prepare: imitate_drain, ..etcd_step(OperationSpec::SAVE_SNAPSHOT, "--name first") },
    Step {
        prepare: |cluster| {
            cluster.run(&["snapshot", "fetch", "latest", "--plain", "--file", FETCHED]);
        },
        ..real(etcd_step(OperationSpec::PUSH_SNAPSHOT, FETCHED))
    },
    Step { check: assert_schedulable, ..step(OperationSpec::RESTART, "--yes") },
    // A setting that must match on all servers.
    Step {
        prepare: |cluster| cluster.turn_on("disable-helm-controller"),
        ..step(OperationSpec::UP, "--yes")
    },
    step(OperationSpec::ROTATE_TOKEN, "--yes"),
    Step {
        prepare: |cluster| cluster.turn_on("secrets-encryption"),
        check: |cluster, _| {
            assert_encrypted(cluster);
            let plan = succeed(cluster, &["up", "--check"]);
            assert!(!plan.contains("secrets-encryption"), "{plan}");
        },
        ..step(OperationSpec::ENCRYPT_SECRETS, "--yes")
    },
    step(OperationSpec::ROTATE_KEYS, "--yes"),
    step(OperationSpec::ROTATE_CERTIFICATES, ""),
    step(OperationSpec::ROTATE_CA, "--yes"),
    Step {
        check: |cluster, output| {
            assert_encrypted(cluster);
            assert_schedulable(cluster, output);
            assert!(output.contains("uncordoned agent1"), "{output}");
            assert!(output.contains("before-restore-server1"), "{output}");
        },
        refusals: &[(Shape::ExternalDatastore, "external datastore")],
        ..step(OperationSpec::RESTORE, "--snapshot SNAPSHOT --allow-old-cas --yes")
    },
    real(etcd_step(OperationSpec::RESTORE_NAMESPACE, "shop --into copy --snapshot SNAPSHOT --yes")),
    real(step(OperationSpec::RESTORE_VOLUME, "shop/files --overwrite --yes")),
    real(etcd_step(OperationSpec::DEFRAG, "--yes")),
    step(OperationSpec::PRUNE_SNAPSHOTS, "--yes"),
    etcd_step(OperationSpec::REMOVE_SNAPSHOTS, "SNAPSHOT --yes"),
    Step {
        prepare: |cluster| {
            if cluster.shape() == Shape::ThreeServers {
                cluster.lose_store("server1");
                cluster.lose_store("server3");
            }
        },
        refusals: &[
            (Shape::OneServer, "has quorum"),
            (Shape::SplitRoles, "has quorum"),
            (Shape::ExternalDatastore, "external datastore"),
        ],
        ..step(OperationSpec::RECOVER, "--yes")
    },
    real(etcd_step(OperationSpec::VERIFY, "--seconds 2 --yes")),
    step(OperationSpec::STOP, "--yes"),
    Step { check: assert_schedulable, ..step(OperationSpec::START, "") },
    step(OperationSpec::REBOOT, "--all --limit server1,NODE --yes"),
    step(OperationSpec::OS_UPGRADE, "--yes"),
    step(OperationSpec::REPLACE, "NODE --force --yes"),
    step(OperationSpec::REMOVE, "agent1 --yes"),
    step(OperationSpec::JOIN, "JOIN"),
    step(OperationSpec::RESET, "--yes"),
];

/// Takes the cluster through all steps, or through `up` and those that `K3SUP_TEST_SCENARIO` lists. It
/// continues after a failure.
pub fn run(cluster: &mut dyn Cluster) {
    // That one only edits the kernel command line of a Raspberry Pi.
    for operation in OperationSpec::ALL.iter().filter(|it| it.command != "preflight --fix") {
        let is_covered = STEPS.iter().any(|step| step.operation.command == operation.command);
        assert!(is_covered, "`{}` needs a step", operation.command);
    }
    let selection = std::env::var("K3SUP_TEST_SCENARIO").ok();
    let is_selected =
        |command| selection.as_ref().is_none_or(|list| list.split(',').any(|it| it == command));
    if !is_selected("upgrade") {
        cluster.use_newer_release();
    }
    let is_real = cluster.is_real();
    let (mut report, mut snapshot) = (Report::default(), "first".to_owned());
    let mut steps = STEPS.iter().filter(|step| is_real || !step.needs_real_k3s);
    // No step can pass without the first.
    steps.next().expect("`up`").run(cluster, &mut snapshot);
    for step in steps.filter(|step| is_selected(step.operation.command)) {
        report.run_always(step.operation.command, || step.run(cluster, &mut snapshot));
    }
    report.assert_passed();
}

impl Step {
    /// Runs the command and its checks. Sets `snapshot` once the output has its full name.
    fn run(&self, cluster: &mut dyn Cluster, snapshot: &mut String) {
        let (command, shape) = (self.operation.command, cluster.shape());
        cluster.prepare_for(command);
        (self.prepare)(cluster);
        let arguments = self.command_line(cluster, snapshot);
        let output = cluster.run(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
        let text = shown(&output);
        let refusal = self.refusals.iter().find(|(refusing, _)| *refusing == shape);
        assert_eq!(output.status.success(), refusal.is_none(), "{shape:?}: {arguments:?}: {text}");
        match refusal {
            Some((_, reason)) => assert!(text.contains(reason), "{arguments:?}: {text}"),
            None => (self.check)(cluster, &text),
        }
        let mut words = text.split(|it: char| !it.is_alphanumeric() && it != '-');
        if let Some(name) = words.find(|word| word.starts_with("first-server")) {
            name.clone_into(snapshot);
        }
        match command {
            // The next step starts the cluster again.
            "stop" => return assert_eq!(cluster.kubectl(&["get", "configmaps"]), None),
            "reset" => assert_eq!(cluster.kubectl(&["get", "configmaps"]), None),
            "remove" => assert_healthy(cluster, shape.servers()),
            _ => assert_healthy(cluster, shape.servers() + 1),
        }
        cluster.check_after(command, refusal.is_none());
    }

    fn command_line(&self, cluster: &dyn Cluster, snapshot: &str) -> Vec<String> {
        let node = match cluster.shape().servers() {
            1 => "agent1".to_owned(),
            last => format!("server{last}"),
        };
        let line = format!("{} {}", self.operation.command, self.arguments);
        let expand = |word: &str| match word {
            "JOIN" => cluster.join_arguments(),
            "BACKUP" if cluster.shape() == Shape::ExternalDatastore => {
                vec!["--no-snapshot".to_owned()]
            }
            "BACKUP" => Vec::new(),
            _ => vec![word.replace("SNAPSHOT", snapshot).replace("NODE", &node)],
        };
        line.split_whitespace().flat_map(expand).collect()
    }
}

/// Runs a command that must succeed, and returns standard output.
#[track_caller]
pub fn succeed(cluster: &mut dyn Cluster, arguments: &[&str]) -> String {
    let output = cluster.run(arguments);
    assert!(output.status.success(), "{arguments:?}: {}", shown(&output));
    String::from_utf8_lossy_owned(output.stdout)
}

fn create_marker(cluster: &mut dyn Cluster, output: &str) {
    assert!(!output.contains("no more failures") && !output.contains("  start "), "{output}");
    wait_for("the API", || cluster.kubectl(&["create", "configmap", "marker"]));
}

/// Asserts that `count` nodes and all members are healthy, and that the cluster has kept its data.
fn assert_healthy(cluster: &mut dyn Cluster, count: usize) {
    wait_for(&format!("{count} ready nodes and healthy members"), || {
        let status = cluster.run(&["status", "--output", "json"]).stdout;
        let status: Json = serde_json::from_slice(&status).ok()?;
        let (members, nodes) = (status["members"].as_array()?, status["nodes"].as_array()?);
        let is_healthy = members.iter().all(|member| member["healthy"] == true)
            && nodes.iter().all(|node| node["ready"] == true);
        (is_healthy && nodes.len() == count).then_some(())
    });
    let names = wait_for("the API", || cluster.kubectl(&["get", "configmaps"]));
    assert!(names.contains("marker"), "{names}");
}

/// Leaves the agent as a drain does until its operation ends.
fn imitate_drain(cluster: &mut dyn Cluster) {
    let record = r#"k3sup-rs/maintenance={"cordoned":true}"#;
    cluster.kubectl(&["cordon", "agent1"]).expect("cordoned");
    cluster.kubectl(&["annotate", "node", "agent1", record]).expect("annotated");
}

fn assert_schedulable(cluster: &mut dyn Cluster, _: &str) {
    let node = wait_for("the API", || cluster.kubectl(&["get", "--raw", "/api/v1/nodes/agent1"]));
    assert_ne!(serde_json::from_str::<Json>(&node).unwrap()["spec"]["unschedulable"], true);
}

fn assert_encrypted(cluster: &mut dyn Cluster) {
    let status = succeed(cluster, &["secrets-encrypt", "status", "--output", "json"]);
    let status: Json = serde_json::from_str(&status).unwrap();
    assert!(status["enable"] == true && status["plain_secrets"] == 0, "{status}");
}
