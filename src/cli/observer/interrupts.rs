//! Handles Ctrl-C and SIGTERM.
//!
//! During a playbook, the first signal lets the current step finish. Any other signal ends the
//! process, which every operation tolerates. Tokio never uninstalls a handler, so the listener must
//! outlive the playbook: without it, the rest of the command would ignore signals.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once, Weak};

use k3sup_rs_core::error::ExitCode;
use k3sup_rs_node::node::host::StopSignals;
use parking_lot::Mutex;

use crate::cli::output;

/// The interruption flags of the playbooks. Those of finished ones have been dropped.
static FLAGS: Mutex<Vec<Weak<AtomicBool>>> = Mutex::new(Vec::new());

/// Makes the next signal set `interrupted`, for as long as the playbook holds that flag.
pub(super) async fn defer_to(interrupted: Arc<AtomicBool>) {
    static LISTENER: Once = Once::new();
    FLAGS.lock().push(Arc::downgrade(&interrupted));
    LISTENER.call_once(|| drop(tokio::spawn(listen())));
    std::future::pending::<()>().await;
}

async fn listen() {
    let Ok(mut signals) = StopSignals::new() else { return };
    signals.wait().await;
    if interrupt_playbooks() {
        output::error(
            "interrupted: finishing the current step and starting no more; interrupt again to quit now",
        );
        signals.wait().await;
    }
    output::error("interrupted: run the same command again to complete the remaining steps");
    std::process::exit(i32::from(ExitCode::Interrupted as u8));
}

/// Returns whether a playbook is running.
fn interrupt_playbooks() -> bool {
    let running: Vec<_> = FLAGS.lock().iter().filter_map(Weak::upgrade).collect();
    for flag in &running {
        flag.store(true, Ordering::Relaxed);
    }
    !running.is_empty()
}
