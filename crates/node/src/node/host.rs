//! Reads information about the node's host, and sets up the node's process.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use k3sup_rs_core::error::{ExitCode, Failure};
use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, setrlimit, umask};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing_subscriber::EnvFilter;

use super::config::NodeConfig;
use super::wire::NodeInfo;

/// The silence after which systemd restarts the node.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(120);

/// The time that the node's own shutdown may take, as in its unit.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the binary's version, as shown for nodes.
pub fn version() -> String {
    format!("v{}", k3sup_rs_core::version::current_version())
}

/// Makes new files private, and disables core dumps so that secrets are not written to disk.
pub fn harden() {
    umask(Mode::from_raw_mode(0o077));
    // Failing to lower the limit is unusual, but no reason to refuse to start.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
}

/// Returns freed memory to the system promptly, and disables the 2 MiB transparent huge pages that
/// some kernels use by default. On a fresh server, 36 MB of an 89 MB heap was the unused remainder
/// of such pages.
pub fn reduce_memory_usage() {
    k3sup_rs_allocator::shorten_purge_delay();
    // This fails on a kernel without huge pages, where there is nothing to disable.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Returns the information that the node sends when it registers.
pub fn node_info(config: &NodeConfig) -> NodeInfo {
    NodeInfo {
        name: config.name.clone(),
        version: version(),
        internal_ip: config.ip().to_string(),
        os_image: os_image(Path::new("/etc/os-release")),
        kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
        labels: config.labels.clone(),
        taints: config.taints.clone(),
    }
}

fn os_image(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let value = text.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    value.map_or_else(|| "Linux".to_owned(), |value| value.trim_matches(['"', '\'']).to_owned())
}

/// Fails if another process listens on one of `addresses`, and names that process.
pub fn check_ports(addresses: &[SocketAddr]) -> Result<(), Failure> {
    for address in addresses {
        let lookup = k3sup_rs_executor::ports::listener(&address.ip().to_string(), address.port());
        let Ok(Some(listener)) = lookup else { continue };
        let holder = match (listener.process, listener.pid) {
            (Some(process), Some(pid)) => format!("{process} (pid {pid})"),
            (None, Some(pid)) => format!("pid {pid}"),
            _ => "a process of another user".to_owned(),
        };
        let message = format!("port {} is taken by {holder}", address.port());
        return Err(Failure::new(ExitCode::Error, message).hint(format!(
            "stop that process, or make it listen on an address other than {address}"
        )));
    }
    Ok(())
}

/// Notifies the service manager, if there is one.
pub fn notify(states: &[sd_notify::NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}

/// Notifies the service manager that the node is ready, and releases the memory that only startup
/// needed. The calling thread only waits for shutdown afterwards.
pub fn notify_ready() {
    notify(&[sd_notify::NotifyState::Ready]);
    k3sup_rs_allocator::release_unused();
}

/// Has systemd restart the node if its tasks stop running, after the unit's `WatchdogSec` if it has one.
///
/// The node enables the watchdog itself, which lasts until the service next starts. A setting in the
/// unit would also apply after a rollback to a release that sends no notifications.
pub fn start_watchdog() {
    let timeout = sd_notify::watchdog_enabled().unwrap_or(WATCHDOG_TIMEOUT);
    let micros = microseconds(timeout);
    notify(&[sd_notify::NotifyState::WatchdogUsec(micros)]);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_micros(micros.into()) / 8).await;
            // The call blocks while the service manager does not read.
            let _ =
                tokio::task::spawn_blocking(|| notify(&[sd_notify::NotifyState::Watchdog])).await;
        }
    });
}

/// Asks systemd for `more` time to stop than usual.
pub(crate) fn extend_stop_timeout(more: Duration) {
    notify(&[sd_notify::NotifyState::ExtendTimeoutUsec(microseconds(STOP_TIMEOUT + more))]);
}

fn microseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}

/// Returns whether systemd is rebooting or powering off the host.
pub(crate) async fn is_shutting_down() -> bool {
    let mut command = tokio::process::Command::new("systemctl");
    let output = command.arg("is-system-running").env_remove("NOTIFY_SOCKET").output().await;
    output.is_ok_and(|output| output.stdout.trim_ascii() == b"stopping")
}

/// Makes the kernel kill pods before the node and its components, which inherit the score. Pods do
/// not, because the runtime sets that of each container.
pub(crate) fn protect_from_oom_killer() {
    // A host that is itself a container may lack the privilege.
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "-999") {
        tracing::info!("the node runs without protection from the OOM killer: {error}");
    }
}

/// SIGTERM and SIGINT, which shut the node down gracefully.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Installs the handlers, so that these signals no longer terminate the process directly.
    pub fn new() -> Result<Self, Failure> {
        let install = |kind| {
            signal(kind).map_err(|error| {
                Failure::new(ExitCode::Error, format!("cannot install signal handlers: {error}"))
            })
        };
        Ok(Self {
            terminate: install(SignalKind::terminate())?,
            interrupt: install(SignalKind::interrupt())?,
        })
    }

    /// Waits for either signal.
    pub async fn wait(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Waits for SIGTERM or SIGINT. For callers that have nothing to clean up before this call.
pub async fn stop_signal() {
    match StopSignals::new() {
        Ok(mut signals) => signals.wait().await,
        Err(_) => std::future::pending().await,
    }
}

/// Initializes logging to a file, or to standard error for the service manager. `RUST_LOG` gives
/// finer control than `debug`.
pub fn init_logging(debug: bool, file: Option<&Path>) -> Result<(), Failure> {
    let level = if debug { "info,k3sup_rs=debug" } else { "warn,openraft=error,k3sup_rs=info" };
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(level));
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_target(false);
    let init_result = match file {
        None => builder.with_writer(std::io::stderr).with_ansi(false).try_init(),
        Some(path) => {
            let opened = std::fs::OpenOptions::new().create(true).append(true).open(path);
            let file = opened.map_err(|error| {
                let message = format!("cannot log to {}: {error}", path.display());
                Failure::new(ExitCode::BadInput, message)
            })?;
            builder.with_writer(std::sync::Mutex::new(file)).with_ansi(false).try_init()
        }
    };
    // Another part of the program already initialized logging; keep that setup.
    if let Err(error) = init_result {
        tracing::debug!(%error, "logging was already initialized");
    }
    Ok(())
}

/// Returns the secret that proves ownership of this node's name, generating and saving it on first
/// use.
pub fn node_password(path: &Path) -> Result<k3sup_rs_core::secret::Secret, Failure> {
    use k3sup_rs_core::pki::files;
    use k3sup_rs_core::pki::token::generate_password;
    let to_failure = |message: String| Failure::new(ExitCode::Error, message);
    if let Some(text) = files::read_private(path).map_err(|error| to_failure(error.to_string()))?
        && !text.trim().is_empty()
    {
        return Ok(text.trim().into());
    }
    let password = generate_password().map_err(|error| to_failure(error.to_string()))?;
    files::write_private(path, password.expose().as_bytes())
        .map_err(|error| to_failure(error.to_string()))?;
    Ok(password)
}
