//! Entry point: everything is in the library.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: k3sup_rs_allocator::Allocator = k3sup_rs_allocator::Allocator;

k3sup_rs_allocator::support_older_glibc!();

fn main() -> ExitCode {
    ExitCode::from(k3sup_rs::run_command_line())
}
