//! The lab host process. It runs the SSH server and the supervisor until it is stopped or its
//! directory is removed.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use super::hosts::{self, LabHost};
use super::paths::HostPaths;
use super::process::ProcessHandle;
use super::supervisor::Supervisor;
use super::{LabError, SSH_PORT, keys, ssh};

/// The interval at which the host checks that it still owns its directory.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the lab host in the directory `root` until SIGTERM, then stops its services.
///
/// # Errors
/// Returns an error if the host's definition or keys cannot be read, or its address is in use.
pub async fn run(root: &Path) -> Result<(), LabError> {
    // Start a new session so that the process outlives its terminal. This fails only if the process
    // is already a leader, which is just as good.
    let _ = rustix::process::setsid();
    let paths = HostPaths::from_root(root);
    let host = LabHost::read(&paths)?;
    let address = SocketAddr::new(host.address, SSH_PORT);
    let host_key = keys::read_or_generate(&paths.host_key())?;
    let client_key = keys::read_or_generate(&paths.client_key())?.public_key().clone();
    let listener = TcpListener::bind(address)
        .await
        .map_err(|error| LabError::host(&host.name, format!("{address}: {error}")))?;
    hosts::kill_leftover_services(&paths);
    let this_process = ProcessHandle::from_pid(std::process::id()).ok_or_else(|| {
        LabError::host(&host.name, "cannot identify the host's process: /proc is not mounted")
    })?;
    this_process.write(&paths.pid_file())?;

    let supervisor = Supervisor::new(paths.clone());
    let control = tokio::spawn(std::sync::Arc::clone(&supervisor).serve());
    tokio::spawn(ssh::serve(listener, host_key, client_key, root.to_owned()));
    supervisor.start_enabled().await;

    let mut term = signal(SignalKind::terminate()).map_err(LabError::io(root))?;
    tokio::select! {
        _ = term.recv() => {}
        () = wait_until_disowned(&paths, this_process) => {
            // The directory was removed while the host was running. Treat that as a power cut with
            // a wiped disk.
            supervisor.stop_all().await;
            return Ok(());
        }
        result = control => return result.unwrap_or(Ok(())),
    }
    supervisor.stop_all().await;
    // The file may already be gone.
    let _ = std::fs::remove_file(paths.pid_file());
    Ok(())
}

/// Completes when the pid file no longer names this process.
async fn wait_until_disowned(paths: &HostPaths, this_process: ProcessHandle) {
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        if ProcessHandle::from_file(&paths.pid_file()) != Some(this_process) {
            hosts::signal_services(paths, Signal::KILL);
            return;
        }
    }
}
