//! Provokes refusals, follows their hints word for word, and requires the goal of the refused command.

mod catalog;
mod coverage;
mod findings;

use std::process::Output;

use crate::support::{Lab, shown};

/// A situation in which a command refuses.
struct Refusal {
    /// The file that creates the error, below `crates`.
    source: &'static str,
    provoke: fn(&Lab),
    command: &'static str,
    /// Words of the error.
    message: &'static str,
    /// Words of the hint that the user chooses.
    choice: &'static str,
    /// Takes the hint's manual step, which may be an edit of the command.
    by_hand: Option<fn(&Lab, &mut String)>,
}

/// The commands that only inspect, and fail while they find a fault.
const INSPECTIONS: [&str; 2] = ["doctor", "snapshot verify"];

/// Runs `line`, with the consent that a user at a terminal would give.
fn run(lab: &Lab, line: &str) -> Output {
    let mut words = shell_words::split(line).unwrap();
    if !words.iter().any(|it| it == "-i") {
        words.extend(["-i", lab.inventory_path()].map(str::to_owned));
    }
    if !line.starts_with("snapshot") || line.starts_with("snapshot rm") {
        words.push("--yes".to_owned());
    }
    lab.run(words)
}

#[track_caller]
fn run_successfully(lab: &Lab, line: &str) {
    let output = run(lab, line);
    let may_fail = INSPECTIONS.iter().any(|it| line.starts_with(it));
    assert!(output.status.success() || may_fail, "{line}: {}", shown(&output));
}

/// Takes the steps of `hint` up to its alternatives. `crates/core/src/advice.rs` has their grammar.
fn take_steps(lab: &Lab, refusal: &Refusal, hint: &str) {
    let (mut command, mut by_hand) = (refusal.command.to_owned(), refusal.by_hand);
    for step in hint.split(". If ").next().unwrap().split("; then ") {
        if let Some((_, rest)) = step.split_once("run `k3sup-rs ") {
            run_successfully(lab, rest.split('`').next().unwrap());
        } else if let Some((_, rest)) = step.split_once("add -") {
            run_successfully(lab, &format!("{command} -{}", rest.split(", ").next().unwrap()));
        } else if step == "run the command again" {
            run_successfully(lab, &command);
        } else {
            by_hand.take().unwrap_or_else(|| panic!("nobody takes this step: {step}"))(
                lab,
                &mut command,
            );
        }
    }
    assert!(by_hand.is_none(), "no manual step in: {hint}");
}

/// Each of the `refusals` leaves a healthy cluster for the next.
fn follow(refusals: &[Refusal]) {
    let lab = Lab::new(3, 1);
    lab.up(&[]);
    for refusal @ Refusal { provoke, command, message, choice, .. } in refusals {
        provoke(&lab);
        let output = run(&lab, command);
        let text = shown(&output);
        assert!(output.status.code() == Some(6) && text.contains(message), "{message}: {text}");
        let hint = text.lines().find(|it| it.starts_with("hint:") && it.contains(choice));
        take_steps(&lab, refusal, hint.expect(&text));
        lab.wait_until_healthy(3, 4);
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn hints_lead_out_of_outages() {
    follow(catalog::OUTAGES);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn hints_lead_out_of_unfinished_operations() {
    follow(catalog::UNFINISHED);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn hints_lead_out_of_mistakes() {
    follow(catalog::MISTAKES);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn hints_lead_to_a_choice_that_works() {
    follow(catalog::CHOICES);
}
