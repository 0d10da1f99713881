//! Provokes refusals, follows their hints word for word, and requires the goal of the refused command.

use std::time::Duration;

use k3sup_rs_executor::lab::{Request, call};

use crate::support::{Lab, shown};

/// A situation in which a command refuses.
struct Refusal {
    provoke: fn(&Lab),
    command: &'static str,
    /// Words of the error.
    message: &'static str,
    /// Words of the hint that the user chooses.
    choice: &'static str,
    /// Whether the advice only removes an obstacle, so that the command must then succeed.
    is_repeated: bool,
}

fn stop(lab: &Lab, hosts: &[&str]) {
    for host in hosts {
        let request = Request::Stop { name: "k3sup".to_owned() };
        call(&lab.host_dir(host), &request, Duration::from_secs(300)).unwrap();
    }
}

/// Each of these leaves a healthy cluster for the next.
const REFUSALS: &[Refusal] = &[
    Refusal {
        provoke: |_| {},
        command: "recover",
        message: "the cluster has quorum",
        choice: "starts stopped servers",
        is_repeated: false,
    },
    Refusal {
        provoke: |lab| stop(lab, &["server1", "server2", "server3"]),
        command: "recover",
        message: "which is a quorum",
        choice: "starts them",
        is_repeated: false,
    },
    Refusal {
        provoke: |lab| stop(lab, &["server3"]),
        command: "defrag",
        message: "a member is down",
        choice: "start the member",
        is_repeated: true,
    },
    Refusal {
        provoke: |lab| stop(lab, &["server2", "server3"]),
        command: "defrag",
        message: "needs a quorum",
        choice: "starts the servers",
        is_repeated: true,
    },
    Refusal {
        provoke: |lab| {
            lab.add_vars("    tls_san: [api.example]\n");
            lab.up(&[]);
            lab.replace_in_inventory("tls_san:", "tls_sam:");
        },
        command: "up",
        message: "seems to have a mistake",
        choice: "if this is what you want",
        is_repeated: true,
    },
    Refusal {
        provoke: |lab| {
            lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
            let is_fenced =
                || lab.host_dir("server1").join("var/lib/k3sup/server/fence.json").exists();
            let restore = lab.args("restore", &["--snapshot", "latest"]);
            assert!((1..30).any(|steps| lab.killed_at_step(&restore, steps) && is_fenced()));
        },
        command: "up",
        message: "restore",
        choice: "--resume",
        is_repeated: true,
    },
];

/// Runs `line`, with the consent that a user at a terminal would give.
fn run(lab: &Lab, line: &str) -> std::process::Output {
    let mut words = shell_words::split(line).unwrap();
    if !words.iter().any(|it| it == "-i") {
        words.extend(["-i", lab.inventory_path()].map(str::to_owned));
    }
    lab.run(words.iter().map(String::as_str).chain(["--yes"]))
}

/// Returns the first command of `hint`, or else `command` with the flag that the hint adds.
fn advised_command(hint: &str, command: &str) -> String {
    let quoted = hint.split('`').skip(1).step_by(2).find_map(|it| it.strip_prefix("k3sup-rs "));
    let flag = || Some(format!("{command} {}", hint.split_once("add ")?.1.split(' ').next()?));
    quoted.map(str::to_owned).or_else(flag).unwrap_or_else(|| panic!("no step in: {hint}"))
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn the_hint_of_a_refusal_leads_to_its_goal() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    for Refusal { provoke, command, message, choice, is_repeated } in REFUSALS {
        provoke(&lab);
        let refusal = run(&lab, command);
        let text = shown(&refusal);
        assert!(refusal.status.code() == Some(6) && text.contains(message), "{message}: {text}");
        let hint = text.lines().find(|it| it.starts_with("hint:") && it.contains(choice));
        let advice = advised_command(hint.expect(&text), command);
        for line in [advice.as_str()].into_iter().chain(is_repeated.then_some(*command)) {
            let output = run(&lab, line);
            assert!(output.status.success(), "{message}: {line}: {}", shown(&output));
        }
        lab.wait_until_healthy(3, 3);
    }
}
