//! The stand-alone executor, which hosts receive for playbook runs instead of the full program.

use std::process::ExitCode;

fn main() -> ExitCode {
    ExitCode::from(k3sup_rs::cli::executor())
}
