//! Restores a cluster from a snapshot without a terminal. Only prints the plan unless `--yes` is given.
//!
//! ```text
//! cargo run --example restore_cluster -- inventories/lab.yaml latest
//! cargo run --example restore_cluster -- inventories/lab.yaml latest --yes
//! ```

#![allow(clippy::print_stdout, clippy::print_stderr)]

use std::process::ExitCode;

use k3sup_rs::ops::restore::{RestoreEvent, RestoreRequest, restore};
use k3sup_rs::ops::{Context, Observer, RunOptions};
use k3sup_rs::types::Failure;

/// Prints the plan and the progress of the restore.
struct Printer;

impl Observer for Printer {
    fn warning(&self, message: &str) {
        eprintln!("{message}");
    }

    fn restore_event(&self, event: &RestoreEvent<'_>) -> Result<(), Failure> {
        match *event {
            RestoreEvent::Plan { intent, steps, notes } => {
                println!("{}", notes.join("\n"));
                for step in steps {
                    println!("planned: {}", step.describe(intent));
                }
            }
            RestoreEvent::Step { intent, step } => println!("running: {}", step.describe(intent)),
            RestoreEvent::Notice { message, .. } => println!("{message}"),
        }
        Ok(())
    }
}

#[tokio::main]
async fn run(inventory: &str, snapshot: &str, is_confirmed: bool) -> Result<(), Failure> {
    let mut options = RunOptions::new(inventory);
    options.assume_yes = is_confirmed;
    options.check = !is_confirmed;
    let outcome = restore(&Context::new(options, Printer), &RestoreRequest::new(snapshot)).await?;
    println!("{outcome:?}");
    Ok(())
}

fn main() -> ExitCode {
    // The hosts run a copy of this program as their executor and node.
    if let Some(code) = k3sup_rs::run_if_invoked() {
        return code.into();
    }
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.as_slice() {
        [inventory, snapshot] => run(inventory, snapshot, false),
        [inventory, snapshot, flag] if flag == "--yes" => run(inventory, snapshot, true),
        _ => {
            eprintln!("usage: restore_cluster INVENTORY SNAPSHOT [--yes]");
            return ExitCode::FAILURE;
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            ExitCode::from(failure.code as u8)
        }
    }
}
