//! The stand-alone executor, which hosts receive for playbook runs instead of the full program.

use std::process::ExitCode;

k3sup_rs_allocator::support_older_glibc!();

// Calling the library `k3sup_rs` would link its exception tables, which are several MiB.
fn main() -> ExitCode {
    ExitCode::from(k3sup_rs_executor::standalone_main())
}
