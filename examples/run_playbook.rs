//! Runs a playbook and prints one line for each result.
//!
//! ```text
//! cargo run --example run_playbook -- inventories/lab.yaml             # brings the cluster up
//! cargo run --example run_playbook -- inventory.yaml my/playbook.yml   # runs your own playbook
//! ```

#![allow(clippy::print_stdout, clippy::print_stderr)]

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use k3sup_rs::ops::playbook_run::{PlaybookRun, PlaybookStart, Purpose, ensure_success};
use k3sup_rs::ops::{Context, Observer, RunOptions};
use k3sup_rs::types::{Event, EventSink, Failure};

/// Prints the result of every task.
struct Printer;

impl Observer for Printer {
    fn playbook_started(&self, _start: &PlaybookStart<'_>) -> Box<dyn EventSink> {
        Box::new(Printer)
    }
}

impl EventSink for Printer {
    fn event(&mut self, event: &Event) {
        if let Event::Result(result) = event {
            println!("{}: {}: {:?}", result.host, result.task, result.status);
        }
    }
}

#[tokio::main]
async fn run(inventory: PathBuf, playbook: Option<&Path>) -> Result<(), Failure> {
    let mut options = RunOptions::new(inventory);
    // A playbook is looked up by name: in `playbook_dir`, and then among the built-in ones.
    let playbook = playbook.map(|path| Path::new(".").join(path));
    options.playbook_dir = playbook.as_deref().and_then(Path::parent).map(Path::to_owned);
    let name = playbook.as_deref().and_then(Path::file_name).map(|name| name.to_string_lossy());
    let request = match &name {
        Some(name) => PlaybookRun::new(name, Purpose::Own),
        None => PlaybookRun::new("site.yml", Purpose::Up),
    };
    let outcome = request.run(&Context::new(options, Printer)).await?;
    println!("changed: {}", outcome.summary.changed);
    ensure_success(&outcome.summary, false)
}

fn main() -> ExitCode {
    // The hosts run a copy of this program as their executor and node.
    if let Some(code) = k3sup_rs::run_if_invoked() {
        return code.into();
    }
    let mut arguments = std::env::args_os().skip(1).map(PathBuf::from);
    let Some(inventory) = arguments.next() else {
        eprintln!("usage: run_playbook INVENTORY [PLAYBOOK]");
        return ExitCode::FAILURE;
    };
    match run(inventory, arguments.next().as_deref()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            ExitCode::from(failure.code as u8)
        }
    }
}
