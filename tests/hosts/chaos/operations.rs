//! The catalog of operations, inventory edits and mistakes.

use std::fs;
use std::process::Command;

use serde_json::json;

use super::faults::{Action, wipe};
use super::generator::Target::{
    self, Cluster, Node, RedundantCluster, RedundantNode, RedundantServer, Server,
};
use super::hosts::Platform;
use super::testbed::Testbed;
use crate::support::store::retry_transient;

/// A key that is newer than every bundle.
const LATE_KEY: &str = "chaos/late";

/// A command that must succeed on a healthy cluster, also after it has failed or was killed.
pub struct Operation {
    pub name: &'static str,
    pub target: Target,
    /// The arguments, in which `HOST` stands for the host.
    pub command: &'static str,
    pub prepare: Action,
    /// Runs after the command has succeeded, to check its effect or to complete the cluster.
    pub finish: Action,
    /// Whether the operation is never combined with a fault.
    pub needs_health: bool,
    /// Whether the writes during the operation may be lost.
    pub discards_writes: bool,
    /// Whether the operation would not have its effect on K3s.
    pub is_built_in_only: bool,
}

impl Operation {
    const fn new(name: &'static str, target: Target, command: &'static str) -> Self {
        let nothing: Action = |_, _| {};
        Self {
            name,
            target,
            command,
            prepare: nothing,
            finish: nothing,
            needs_health: false,
            discards_writes: false,
            is_built_in_only: false,
        }
    }

    /// An edit of the inventory, which `up` applies.
    const fn edit(name: &'static str, target: Target, edit: Action) -> Self {
        Self::new(name, target, "up").after(edit)
    }

    /// A [mistake](try_mistake), followed by `up` with the corrected inventory.
    const fn mistake(name: &'static str, target: Target, attempt: Action) -> Self {
        Self::edit(name, target, attempt).without_faults()
    }

    const fn after(self, prepare: Action) -> Self {
        Self { prepare, ..self }
    }

    const fn then(self, finish: Action) -> Self {
        Self { finish, ..self }
    }

    const fn without_faults(self) -> Self {
        Self { needs_health: true, ..self }
    }

    const fn built_in_only(self) -> Self {
        Self { is_built_in_only: true, ..self }
    }

    const fn discarding_writes(self) -> Self {
        Self { discards_writes: true, ..self.without_faults() }
    }
}

const GENERAL: &[Operation] = &[
    Operation::new("up", Cluster, "up").then(|testbed, _| _ = testbed.ok("up --check")),
    Operation::new("up-one", Node, "up --limit HOST"),
    Operation::new("restart", Cluster, "restart"),
    Operation::new("restart-one", Node, "restart --limit HOST"),
    Operation::new("defrag", Cluster, "defrag"),
    Operation::new("token-rotate", Cluster, "token rotate"),
    Operation::new("certificate-rotate", Cluster, "certificate rotate"),
    Operation::new("rotate-ca", Cluster, "certificate rotate-ca"),
    Operation::new("replace", RedundantNode, "replace HOST"),
    Operation::new("remove", RedundantNode, "remove HOST").then(|testbed, _| _ = testbed.ok("up")),
    Operation::new("upgrade", Cluster, "upgrade")
        .after(switch_build)
        .then(assert_upgraded)
        .built_in_only(),
    Operation::new("restore", Cluster, "restore --snapshot ./restored.age --identity identity")
        .after(choose_oldest_backup)
        .then(assert_restored)
        .discarding_writes(),
    Operation::new("recover", RedundantCluster, "recover").after(lose_quorum).discarding_writes(),
    Operation::edit("edit-servers", RedundantServer, remove_from_inventory_and_add)
        .without_faults(),
    Operation::edit("edit-setting", Server, |testbed, host| {
        testbed.configure(host, "etcd-snapshot-name", testbed.unique_name());
    })
    .then(|testbed, host| assert_edited(testbed, host, "CONFIG/config.yaml")),
    Operation::edit("edit-tls-san", Cluster, |testbed, _| {
        testbed.set("tls_san", [format!("{}.test", testbed.unique_name())]);
    })
    .then(|testbed, _| assert_edited(testbed, "server1", "CONFIG/config.yaml")),
    Operation::edit("edit-agent-token", Cluster, |testbed, _| {
        testbed.set("agent_token", format!("agent-secret-of-{}", testbed.unique_name()));
    })
    .then(|testbed, _| assert_edited(testbed, "agent1", "CONFIG/token")),
    Operation::mistake("mistake-unknown-key", Node, |testbed, host| {
        try_mistake(testbed, "no-such-key", |it| it.configure(host, "no-such-key", true));
    }),
    Operation::mistake("mistake-file", Node, |testbed, host| {
        // Only the node reads this file, and it crashes.
        let file =
            json!({ "dest": "/etc/k3sup/config.yaml.d/own.yaml", "content": "no-such-key: 1" });
        try_mistake(testbed, "no-such-key", |it| it.set_for(host, "files", [file]));
    })
    .built_in_only(),
    Operation::mistake("mistake-token", Cluster, |testbed, _| {
        try_mistake(testbed, "token", |it| it.set("token", "mistaken"));
    }),
    Operation::mistake("mistake-cluster-name", Cluster, |testbed, _| {
        try_mistake(testbed, "these hosts are cluster", |it| it.set("cluster_name", "staging"));
    }),
    Operation::mistake("mistake-spelling", Cluster, |testbed, _| {
        testbed.set("tls_san", ["kept.test"]);
        testbed.ok("up");
        try_mistake(testbed, "`tls_sna` is new", |it| {
            it.unset("tls_san");
            it.set("tls_sna", ["kept.test"]);
        });
    }),
    Operation::mistake("mistake-port", Server, |testbed, host| {
        // The SSH server has this port.
        let port = if testbed.platform == Platform::Lab { 2222 } else { 22 };
        try_mistake(testbed, &port.to_string(), |it| it.configure(host, "https-listen-port", port));
    }),
];

const MACHINES: &[Operation] = &[
    Operation::new("reboot", Node, "reboot --all --limit HOST"),
    Operation::mistake("mistake-node-ip", Server, |testbed, host| {
        let address = testbed.spare_address(host);
        try_mistake(testbed, &address, |it| it.set_for(host, "node_ip", address.as_str()));
    }),
];

const KUBERNETES: &[Operation] = &[
    Operation::new("rotate-keys", Cluster, "secrets-encrypt rotate-keys"),
    Operation::edit("edit-label", Node, |testbed, host| {
        testbed.set_for(host, "node_labels", json!({ "edited": testbed.unique_name() }));
    })
    .then(|testbed, host| {
        let label = testbed.kubectl(&format!("get node {host} -o jsonpath={{..labels.edited}}"));
        assert_eq!(label, testbed.unique_name());
    }),
    Operation::mistake("mistake-kubelet-flag", Node, |testbed, host| {
        try_mistake(testbed, "no-such-flag", |it| {
            it.configure(host, "kubelet-arg", ["no-such-flag=1"]);
        });
    }),
    Operation::mistake("mistake-taint", Cluster, |testbed, _| {
        try_mistake(testbed, "default/web", |it| it.set("node_taints", ["mistaken:NoExecute"]));
    }),
    Operation::mistake("mistake-cluster-dns", Node, |testbed, host| {
        try_mistake(testbed, "rolled back", |it| {
            it.configure(host, "kubelet-arg", ["cluster-dns=10.43.0.99"]);
        });
    }),
    Operation::mistake("mistake-audit-policy", Server, |testbed, host| {
        let arguments = ["audit-policy-file=/etc/hostname", "audit-log-path=-"];
        try_mistake(testbed, "policy", |it| it.configure(host, "kube-apiserver-arg", arguments));
    }),
    Operation::mistake("mistake-image", Cluster, |testbed, _| {
        fs::write(testbed.directory.join("broken.tar"), "not an archive").unwrap();
        try_mistake(testbed, "broken.tar", |it| {
            let is_k3s = it.platform == Platform::K3s;
            let name = if is_k3s { "k3s_airgap_images" } else { "kubernetes_images" };
            let images = &mut it.inventory["all"]["vars"][name];
            images.as_array_mut().unwrap().push("broken.tar".into());
        });
    }),
];

pub fn available_on(platform: Platform) -> impl Iterator<Item = &'static Operation> {
    let groups =
        [(Platform::Lab, GENERAL), (Platform::Machines, MACHINES), (Platform::Pods, KUBERNETES)];
    let groups = groups.into_iter().filter(move |(needed, _)| *needed <= platform);
    let all = groups.flat_map(|(_, group)| group);
    all.filter(move |it| !it.is_built_in_only || platform != Platform::K3s)
}

/// Asserts that `up` fails on a wrong inventory, names `cause`, and leaves every node serving.
/// Then corrects the inventory.
fn try_mistake(testbed: &mut Testbed, cause: &str, edit: impl FnOnce(&mut Testbed)) {
    let correct = testbed.inventory.clone();
    edit(testbed);
    let outcome = testbed.run("up");
    let is_named = outcome.stdout.contains(cause) || outcome.stderr.contains(cause);
    assert!(
        !outcome.is_success() && is_named,
        "[{}] `up` must fail and name {cause}",
        testbed.label
    );
    for host in testbed.nodes.clone() {
        testbed
            .eventually(|it| it.probe(&host).map_err(|error| format!("after a mistake, {error}")));
    }
    testbed.inventory = correct;
}

fn assert_edited(testbed: &Testbed, host: &str, file: &str) {
    let text = fs::read_to_string(testbed.path(host, file)).unwrap();
    assert!(
        text.contains(&testbed.unique_name()),
        "[{}] {file} on {host} lacks the edit",
        testbed.label
    );
}

fn remove_from_inventory_and_add(testbed: &mut Testbed, host: &str) {
    testbed.ok(&format!("remove {host}"));
    let variables = testbed.group_of(host).as_object_mut().unwrap().remove(host).unwrap();
    testbed.ok("up");
    testbed.group_of(host)[host] = variables;
}

/// Alternates between the program under test and a copy that is one byte longer.
fn switch_build(testbed: &mut Testbed, _: &str) {
    let (original, copy) =
        (testbed.hosts.program().to_owned(), testbed.directory.join("other-build"));
    if !copy.exists() {
        // If this process wrote the copy, a child of another thread could inherit it open.
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"cp "$0" "$1" && echo >>"$1""#]).args([&original, &copy]);
        assert!(shell.status().unwrap().success());
    }
    testbed.control.program = if testbed.control.program == copy { original } else { copy };
}

fn assert_upgraded(testbed: &mut Testbed, _: &str) {
    let expected = fs::metadata(&testbed.control.program).unwrap().len();
    for host in &testbed.nodes {
        let installed = fs::metadata(testbed.path(host, "BINARY")).unwrap().len();
        assert_eq!(installed, expected, "[{}] {host} has the other build", testbed.label);
    }
}

fn choose_oldest_backup(testbed: &mut Testbed, _: &str) {
    retry_transient("a write", || testbed.store("server1").put(LATE_KEY, ""));
    fs::copy(&testbed.backups[0].file, testbed.directory.join("restored.age")).unwrap();
    testbed.acknowledged.clone_from(&testbed.backups[0].acknowledged);
}

fn assert_restored(testbed: &mut Testbed, _: &str) {
    let late = retry_transient("a read", || testbed.store("server1").get(LATE_KEY, false));
    assert_eq!(late, None, "[{}] the restore has kept a later write", testbed.label);
}

fn lose_quorum(testbed: &mut Testbed, _: &str) {
    for host in ["server1", "server3"] {
        wipe(testbed, host, "DATA");
    }
}
