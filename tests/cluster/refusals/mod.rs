//! Provokes refusals, follows their hints word for word, and requires the goal of the refused command.

mod catalog;
mod coverage;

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
    advice: Advice,
}

/// What a hint tells the user to do.
enum Advice {
    /// To run another command, or the same one with a flag, instead.
    Instead,
    /// To run a command that removes the obstacle. The refused one must then succeed.
    First,
    /// To remove the obstacle by hand, as this function does. The refused command must then succeed.
    ByHand(fn(&Lab)),
}

/// Runs `line`, with the consent that a user at a terminal would give.
fn run(lab: &Lab, line: &str) -> Output {
    let mut words = shell_words::split(line).unwrap();
    if !words.iter().any(|it| it == "-i") {
        words.extend(["-i", lab.inventory_path()].map(str::to_owned));
    }
    lab.run(words.iter().map(String::as_str).chain(["--yes"]))
}

#[track_caller]
fn run_successfully(lab: &Lab, line: &str) {
    let output = run(lab, line);
    assert!(output.status.success(), "{line}: {}", shown(&output));
}

/// Returns the first command of `hint`, or else `command` with the flag that the hint adds.
fn advised_command(hint: &str, command: &str) -> String {
    let quoted = hint.split('`').skip(1).step_by(2).find_map(|it| it.strip_prefix("k3sup-rs "));
    let flag = || Some(format!("{command} {}", hint.split_once("add ")?.1.split(' ').next()?));
    quoted.map(str::to_owned).or_else(flag).unwrap_or_else(|| panic!("no step in: {hint}"))
}

/// Each of the `refusals` leaves a healthy cluster for the next.
fn follow(refusals: &[Refusal]) {
    let lab = Lab::new(3, 1);
    lab.up(&[]);
    for Refusal { provoke, command, message, choice, advice, .. } in refusals {
        provoke(&lab);
        let refusal = run(&lab, command);
        let text = shown(&refusal);
        assert!(refusal.status.code() == Some(6) && text.contains(message), "{message}: {text}");
        let hint = text.lines().find(|it| it.starts_with("hint:") && it.contains(choice));
        let hint = hint.expect(&text);
        match advice {
            Advice::Instead | Advice::First => {
                run_successfully(&lab, &advised_command(hint, command));
            }
            Advice::ByHand(repair) => repair(&lab),
        }
        if !matches!(advice, Advice::Instead) {
            run_successfully(&lab, command);
        }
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
