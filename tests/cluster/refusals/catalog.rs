//! The refusals whose hints are followed on a lab of three servers and an agent.

use std::fs;
use std::time::Duration;

use k3sup_rs_executor::lab::{Request, call};

use super::Advice::{ByHand, First, Instead};
use super::Refusal;
use crate::support::Lab;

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

fn interrupt_a_token_rotation(lab: &Lab) {
    let arguments = ["token", "rotate", "-i", lab.inventory_path(), "--yes"];
    let is_unfinished = || lab.bundle().join("token.next").exists();
    assert!((1..30).any(|steps| lab.killed_at_step(&arguments, steps) && is_unfinished()));
}

pub(super) const OUTAGES: &[Refusal] = &[
    Refusal {
        source: "ops/src/restore/check.rs",
        provoke: |_| {},
        command: "recover",
        message: "the cluster has quorum",
        choice: "starts stopped servers",
        advice: Instead,
    },
    Refusal {
        source: "ops/src/restore/check.rs",
        provoke: |lab| stop(lab, &["server1", "server2", "server3"]),
        command: "recover",
        message: "which is a quorum",
        choice: "starts them",
        advice: Instead,
    },
    Refusal {
        source: "ops/src/defrag/checks.rs",
        provoke: |lab| stop(lab, &["server3"]),
        command: "defrag",
        message: "a member is down",
        choice: "start the member",
        advice: First,
    },
    Refusal {
        source: "ops/src/defrag/checks.rs",
        provoke: |lab| stop(lab, &["server2", "server3"]),
        command: "defrag",
        message: "needs a quorum",
        choice: "starts the servers",
        advice: First,
    },
    Refusal {
        source: "runner/src/phases/outages/decision.rs",
        provoke: |lab| stop(lab, &["server2", "server3"]),
        command: "restart --limit agent1",
        message: "its service is not running",
        choice: "on all hosts first",
        advice: First,
    },
    Refusal {
        source: "runner/src/execution/rolling.rs",
        provoke: |lab| stop(lab, &["server3"]),
        command: "restart --limit server1",
        message: "not safe",
        choice: "k3sup-rs up",
        advice: First,
    },
    Refusal {
        source: "runner/src/phases/outages/files.rs",
        provoke: |lab| fs::remove_file(lab.host_dir("agent1").join("etc/k3sup/token")).unwrap(),
        command: "restart --limit agent1",
        message: "would not start again",
        choice: "no node was stopped",
        advice: First,
    },
];

pub(super) const UNFINISHED: &[Refusal] = &[
    Refusal {
        source: "runner/src/phases/servers.rs",
        provoke: interrupt_a_restore,
        command: "up",
        message: "restore",
        choice: "--resume",
        advice: First,
    },
    Refusal {
        source: "ops/src/restore/mod.rs",
        provoke: interrupt_a_restore,
        command: "recover",
        message: "is unfinished",
        choice: "--resume",
        advice: Instead,
    },
    Refusal {
        source: "ops/src/token/mod.rs",
        provoke: interrupt_a_token_rotation,
        command: "up",
        message: "a token rotation is unfinished",
        choice: "finish it",
        advice: First,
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
        advice: First,
    },
];

pub(super) const MISTAKES: &[Refusal] = &[
    Refusal {
        source: "runner/src/envelope/review.rs",
        provoke: |lab| {
            lab.add_vars("    tls_san: [api.example]\n");
            lab.up(&[]);
            lab.replace_in_inventory("tls_san:", "tls_sam:");
        },
        command: "up",
        message: "seems to have a mistake",
        choice: "if this is what you want",
        advice: First,
    },
    Refusal {
        source: "runner/src/token/survey.rs",
        provoke: |lab| lab.add_vars("    token: mistaken\n"),
        command: "up",
        message: "is not the token that the servers have",
        choice: "remove `token`",
        advice: ByHand(|lab| lab.replace_in_inventory("    token: mistaken\n", "")),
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
        advice: ByHand(|lab| {
            let key = |server| lab.host_dir(server).join(CLIENT_CA_KEY);
            for server in ["server1", "server2"] {
                fs::copy(key("server3"), key(server)).unwrap();
            }
        }),
    },
];

const CLIENT_CA_KEY: &str = "var/lib/k3sup/server/tls/client-ca.key";
