//! The refusals whose hints are followed on a lab of three servers and an agent.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use k3sup_rs_executor::lab::{Request, call};

use super::Refusal;
use crate::support::store::Store;
use crate::support::{Lab, wait_for};

fn stop(lab: &Lab, hosts: &[&str]) {
    for host in hosts {
        let request = Request::Stop { name: "k3sup".to_owned() };
        call(&lab.host_dir(host), &request, Duration::from_secs(300)).unwrap();
    }
}

fn interrupt_a_restore(lab: &Lab) {
    lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
    let is_fenced = || lab.host_dir("server1").join("var/lib/k3sup/server/fence.json").exists();
    let restore = lab.args("restore", &["--snapshot", "latest"]);
    assert!((1..30).any(|steps| lab.killed_at_step(&restore, steps) && is_fenced()));
}

fn rejoin_a_server_after_a_restore(lab: &Lab) {
    lab.lab("kill", "server3");
    lab.ok(lab.args("restore", &["latest", "--leave-out", "server3"]));
    lab.ok(lab.args("restore", &["--resume"]));
}

fn interrupt_a_token_rotation(lab: &Lab) {
    let arguments = ["token", "rotate", "-i", lab.inventory_path(), "--yes"];
    let is_unfinished = || lab.bundle().join("token.next").exists();
    assert!((1..30).any(|steps| lab.killed_at_step(&arguments, steps) && is_unfinished()));
}

fn snapshot_path(lab: &Lab, name: &str) -> PathBuf {
    lab.host_dir("server1").join("var/lib/k3sup/server/db/snapshots").join(name)
}

/// Saves a snapshot that differs from all earlier ones, and copies it to `NAME.snap`.
fn copy_a_new_snapshot(lab: &Lab, name: &str) {
    wait_for("a write", || Store::of(lab, &[1]).put(name, "value").ok());
    lab.ok(["snapshot", "save", "--name", name, "--on", "server1", "-i", lab.inventory_path()]);
    let list = lab.ok(["snapshot", "ls", "--output", "json", "-i", lab.inventory_path()]);
    let saved = list.split('"').find(|it| it.starts_with(&format!("{name}-server1-"))).unwrap();
    fs::copy(snapshot_path(lab, saved), lab.dir.path().join(format!("{name}.snap"))).unwrap();
}

fn damaged(path: PathBuf) -> Vec<u8> {
    let mut content = fs::read(path).unwrap();
    let middle = content.len() / 2;
    content[middle] ^= 1;
    content
}

pub(super) const OUTAGES: &[Refusal] = &[
    Refusal {
        source: "ops/src/restore/recovery.rs",
        provoke: |_| {},
        command: "recover",
        message: "the cluster has quorum",
        choice: "starts stopped servers",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/restore/recovery.rs",
        provoke: |lab| stop(lab, &["server1", "server2", "server3"]),
        command: "recover",
        message: "which is a quorum",
        choice: "starts them",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/defrag/checks.rs",
        provoke: |lab| stop(lab, &["server3"]),
        command: "defrag",
        message: "a member is down",
        choice: "start the member",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/defrag/checks.rs",
        provoke: |lab| stop(lab, &["server2", "server3"]),
        command: "defrag",
        message: "needs a quorum",
        choice: "starts the servers",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/verify/mod.rs",
        provoke: |lab| stop(lab, &["server2", "server3"]),
        command: "verify --quorum-loss --seconds 1",
        message: "has no quorum",
        choice: "starts the servers",
        by_hand: None,
    },
    Refusal {
        source: "safeguards/src/phases/outages/decision.rs",
        provoke: |lab| stop(lab, &["server2", "server3"]),
        command: "restart --limit agent1",
        message: "its service is not running",
        choice: "all hosts first",
        by_hand: None,
    },
    Refusal {
        source: "safeguards/src/observe.rs",
        provoke: |lab| stop(lab, &["server3"]),
        command: "restart --limit server1",
        message: "not safe",
        choice: "k3sup-rs up",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/membership/mod.rs",
        provoke: |lab| stop(lab, &["server3"]),
        command: "replace server1",
        message: "the operation is not safe",
        choice: "bring server3 back",
        by_hand: None,
    },
    Refusal {
        source: "safeguards/src/rules/start_files.rs",
        provoke: |lab| fs::remove_file(lab.host_dir("agent1").join("etc/k3sup/token")).unwrap(),
        command: "restart --limit agent1",
        message: "would not start again",
        choice: "k3sup-rs up",
        by_hand: None,
    },
];

pub(super) const UNFINISHED: &[Refusal] = &[
    Refusal {
        source: "safeguards/src/phases/servers.rs",
        provoke: interrupt_a_restore,
        command: "up",
        message: "restore",
        choice: "--resume",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/restore/mod.rs",
        provoke: interrupt_a_restore,
        command: "recover",
        message: "is unfinished",
        choice: "--resume",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/restore/mod.rs",
        provoke: interrupt_a_restore,
        command: "restore --snapshot other-server1-1700000000",
        message: "cannot start a new restore",
        choice: "--resume",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/token/mod.rs",
        provoke: interrupt_a_token_rotation,
        command: "up",
        message: "a token rotation is unfinished",
        choice: "finish it",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/token/mod.rs",
        provoke: |lab| {
            fs::write(lab.dir.path().join("new-token"), "another-token-of-the-cluster").unwrap();
            interrupt_a_token_rotation(lab);
        },
        command: "token rotate --new-token-file new-token",
        message: "a rotation to another token",
        choice: "finish that rotation first",
        by_hand: None,
    },
];

pub(super) const MISTAKES: &[Refusal] = &[
    Refusal {
        source: "safeguards/src/envelope/applied/slips.rs",
        provoke: |lab| {
            lab.add_vars("    tls_san: [api.example]\n");
            lab.up(&[]);
            lab.replace_in_inventory("tls_san:", "tls_sam:");
        },
        command: "up",
        message: "seems to have a mistake",
        choice: "if this is what you want",
        by_hand: None,
    },
    Refusal {
        source: "safeguards/src/token/survey.rs",
        provoke: |lab| lab.add_vars("    token: mistaken\n"),
        command: "up",
        message: "is not the token that the servers have",
        choice: "remove `token`",
        by_hand: Some(|lab, _| lab.replace_in_inventory("    token: mistaken\n", "")),
    },
    Refusal {
        source: "ops/src/distribution/builtin/restore.rs",
        provoke: |lab| {
            lab.ok(["snapshot", "save", "--all", "-i", lab.inventory_path()]);
            for server in ["server1", "server2"] {
                fs::remove_file(lab.host_dir(server).join(CLIENT_CA_KEY)).unwrap();
            }
        },
        command: "restore --snapshot latest --to server1",
        message: "client-ca.key is missing",
        choice: "copy it from another server",
        by_hand: Some(|lab, _| {
            let key = |server| lab.host_dir(server).join(CLIENT_CA_KEY);
            for server in ["server1", "server2"] {
                fs::copy(key("server3"), key(server)).unwrap();
            }
        }),
    },
];

/// Each of these uses the snapshots of the earlier ones.
pub(super) const CHOICES: &[Refusal] = &[
    Refusal {
        source: "ops/src/restore/recovery.rs",
        provoke: |lab| stop(lab, &["server1", "server2", "server3"]),
        command: "recover --from agent1",
        message: "is not a reachable server with a sound log",
        choice: "the most recent log",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/restore/check.rs",
        provoke: |lab| _ = lab.ok(["snapshot", "save", "--all", "-i", lab.inventory_path()]),
        command: "restore --snapshot latest --leave-out server3",
        message: "cannot be left out",
        choice: "remove --leave-out",
        by_hand: Some(|_, command| *command = command.replace(" --leave-out server3", "")),
    },
    Refusal {
        source: "ops/src/restore/old_cluster.rs",
        provoke: rejoin_a_server_after_a_restore,
        command: "restore --rollback",
        message: "server3 joined after the restore",
        choice: "restore before-restore-",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/snapshot/push.rs",
        provoke: |lab| {
            copy_a_new_snapshot(lab, "one");
            fs::write(lab.dir.path().join("bad.snap"), damaged(lab.dir.path().join("one.snap")))
                .unwrap();
        },
        command: "snapshot push bad.snap --to server1 --as taken-server1-1700000000",
        message: "error: ",
        choice: "an intact copy",
        by_hand: Some(|_, command| *command = command.replace("bad.snap", "one.snap")),
    },
    Refusal {
        source: "ops/src/snapshot/push.rs",
        provoke: |lab| copy_a_new_snapshot(lab, "two"),
        command: "snapshot push two.snap --to server1 --as taken-server1-1700000000",
        message: "already has a different snapshot",
        choice: "choose another name",
        by_hand: Some(|_, command| *command = command.replace("taken-", "free-")),
    },
    Refusal {
        source: "ops/src/snapshot/push.rs",
        provoke: |_| {},
        command: "snapshot push two.snap --to server1 --as taken-server1-1700000000",
        message: "already has a different snapshot",
        choice: "replace the existing snapshot",
        by_hand: None,
    },
    Refusal {
        source: "ops/src/snapshot/fetch.rs",
        provoke: |lab| {
            let path = || snapshot_path(lab, "taken-server1-1700000000");
            fs::write(path(), damaged(path())).unwrap();
        },
        command: "snapshot fetch taken-server1-1700000000 --file copy.snap --plain",
        message: "taken-server1-1700000000 from server1",
        choice: "choose another snapshot",
        by_hand: Some(|_, command| *command = command.replace("taken-", "free-")),
    },
    Refusal {
        source: "ops/src/snapshot/fetch.rs",
        provoke: |lab| {
            lab.operate_ok(&["token", "rotate"]);
            fs::remove_dir_all(lab.bundle()).unwrap();
            fs::write(lab.dir.path().join("key"), "passphrase").unwrap();
        },
        command: "snapshot fetch free-server1-1700000000 --file bundle.age --passphrase-file key",
        message: "no bundle was written",
        choice: "take a new snapshot",
        by_hand: Some(|_, command| *command = command.replace("free-server1-1700000000", "latest")),
    },
];

const CLIENT_CA_KEY: &str = "var/lib/k3sup/server/tls/client-ca.key";
