//! Manages lab hosts from the outside: start, stop, kill, remove and list.

use std::fs::{File, OpenOptions};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use k3sup_rs_core::fs::write_atomic;
use rustix::fs::FlockOperation;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::paths::{HostPaths, create_private_dir, labs_dir, subdirectories};
use super::process::ProcessHandle;
use super::{LabError, SSH_PORT, keys};

/// The time that a lab host gets to start listening. A host that exits is detected without waiting
/// this long.
const START_LIMIT: Duration = Duration::from_secs(120);

/// The time that a host whose directory was removed gets to release its address.
const ADDRESS_RELEASE_LIMIT: Duration = Duration::from_secs(20);

/// The time that a lab host gets to stop its services.
const STOP_LIMIT: Duration = Duration::from_secs(60);

/// A lab host's definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabHost {
    /// The lab's name.
    pub lab: String,
    /// The host's name.
    pub name: String,
    /// The host's dedicated loopback address.
    pub address: IpAddr,
}

/// The SSH connection details of a lab host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabAccess {
    /// The address that the SSH server listens on.
    pub address: SocketAddr,
    /// The login name, which is that of the current user.
    pub user: String,
    /// The private key that the host accepts.
    pub key: PathBuf,
    /// The `known_hosts` file that lists the host's key.
    pub known_hosts: PathBuf,
}

/// A lab host as `lab ls` shows it.
#[derive(Clone, Debug, Serialize)]
pub struct LabHostView {
    /// The host's definition.
    #[serde(flatten)]
    pub host: LabHost,
    /// The host's process ID, if it is running.
    pub pid: Option<u32>,
    /// The names of the running services.
    pub services: Vec<String>,
    /// The host's directory.
    pub directory: PathBuf,
}

impl LabHost {
    /// Returns the home directory of the host's only user.
    pub fn home(&self) -> PathBuf {
        self.paths().root.join("root")
    }

    pub(super) fn read(paths: &HostPaths) -> Result<Self, LabError> {
        let path = paths.definition();
        let text = std::fs::read(&path).map_err(LabError::io(&path))?;
        serde_json::from_slice(&text).map_err(|error| LabError::Io { path, source: error.into() })
    }

    fn paths(&self) -> HostPaths {
        HostPaths::new(&self.lab, &self.name)
    }

    /// Returns the host's process, if it is running.
    fn process(&self) -> Option<ProcessHandle> {
        ProcessHandle::from_file(&self.paths().pid_file())
    }
}

/// Returns the host's connection details, whether or not it is running.
pub fn access(host: &LabHost) -> LabAccess {
    let paths = host.paths();
    LabAccess {
        address: SocketAddr::new(host.address, SSH_PORT),
        user: std::env::var("USER").unwrap_or_else(|_| "lab".to_owned()),
        key: paths.client_key(),
        known_hosts: paths.known_hosts(),
    }
}

/// Starts the host unless it is already running, creating its directory and keys if needed, and
/// waits until its SSH server accepts connections. Blocks the thread.
///
/// # Errors
/// Returns an error if the directory cannot be created, the address is in use or the host does not
/// start.
pub fn ensure_running(host: &LabHost) -> Result<LabAccess, LabError> {
    if !host.address.is_loopback() {
        let reason = format!("{} is not a loopback address (127.0.0.0/8)", host.address);
        return Err(LabError::host(&host.name, reason));
    }
    let paths = host.paths();
    create_private_dir(&paths.lab)?;
    let _lock = lock(&paths.lock())?;
    if host.process().is_some() && is_listening(host) {
        return Ok(access(host));
    }
    if LabHost::read(&paths).is_ok_and(|known| known.address != host.address) {
        stop(host)?;
    }
    paths.create_dirs()?;
    let definition = serde_json::to_vec_pretty(host).unwrap_or_default();
    let file = paths.definition();
    write_atomic(&file, &definition).map_err(LabError::io(&file))?;
    let key = keys::read_or_generate(&paths.host_key())?;
    keys::read_or_generate(&paths.client_key())?;
    keys::add_known_host(&paths, host.address, &key)?;
    wait_for_address(host)?;
    spawn(host, &paths)?;
    Ok(access(host))
}

/// Waits until the host's address is free. A host whose directory was removed takes a moment to
/// notice and exit.
fn wait_for_address(host: &LabHost) -> Result<(), LabError> {
    let deadline = Instant::now() + ADDRESS_RELEASE_LIMIT;
    while is_listening(host) {
        if Instant::now() >= deadline {
            let address = access(host).address;
            let reason =
                format!("{address} is in use by another process (possibly a host of another lab)");
            return Err(LabError::host(&host.name, reason));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

fn spawn(host: &LabHost, paths: &HostPaths) -> Result<(), LabError> {
    if !cfg!(target_os = "linux") {
        return Err(LabError::host(&host.name, "the lab needs Linux: see docs/guide/trying.md"));
    }
    let log_path = paths.daemon_log();
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(&log_path)
        .map_err(LabError::io(&log_path))?;
    let stderr_log = log.try_clone().map_err(LabError::io(&log_path))?;
    let binary = std::env::current_exe().map_err(LabError::io(Path::new("/proc/self/exe")))?;
    let mut child = Command::new(&binary)
        .arg("lab-host")
        .arg(&paths.root)
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(stderr_log)
        .current_dir("/")
        .spawn()
        .map_err(LabError::io(&binary))?;
    let deadline = Instant::now() + START_LIMIT;
    loop {
        if host.process().is_some_and(|process| process.pid == child.id()) && is_listening(host) {
            // The process runs independently and is never waited for, whichever side exits first.
            return Ok(());
        }
        if let Ok(Some(status)) = child.try_wait() {
            return Err(LabError::host(&host.name, format!("{status}: {}", last_line(&log_path))));
        }
        if Instant::now() >= deadline {
            // Do not leave a half-started host behind.
            let _ = child.kill();
            let reason = format!("did not start in time, see {}", log_path.display());
            return Err(LabError::host(&host.name, reason));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn is_listening(host: &LabHost) -> bool {
    TcpStream::connect_timeout(&access(host).address, Duration::from_secs(1)).is_ok()
}

fn last_line(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines().last().unwrap_or("no reason given").to_owned()
}

/// Takes the lock that is held while a lab's hosts are started or removed.
fn lock(path: &Path) -> Result<File, LabError> {
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(path)
        .map_err(LabError::io(path))?;
    rustix::fs::flock(&file, FlockOperation::LockExclusive)
        .map_err(|error| LabError::io(path)(error.into()))?;
    Ok(file)
}

/// Lists the hosts of all labs, sorted by lab and name.
pub fn list() -> Vec<LabHostView> {
    let dir = labs_dir();
    let mut views = Vec::new();
    for lab in subdirectories(&dir) {
        for name in subdirectories(&dir.join(&lab)) {
            let paths = HostPaths::new(&lab, &name);
            let Ok(host) = LabHost::read(&paths) else { continue };
            let pid = host.process().map(|process| process.pid);
            let services = services(&paths).into_iter().map(|(name, _)| name).collect();
            views.push(LabHostView { host, pid, services, directory: paths.root });
        }
    }
    views
}

/// Returns a host's running services with their processes.
fn services(paths: &HostPaths) -> Vec<(String, ProcessHandle)> {
    let Ok(entries) = std::fs::read_dir(paths.root.join("run")) else { return Vec::new() };
    let mut services: Vec<_> = entries
        .flatten()
        .filter_map(|entry| {
            let file = entry.file_name();
            let name = file.to_str()?.strip_suffix(".pid")?;
            let process = ProcessHandle::from_file(&entry.path()).filter(|_| name != "lab-host")?;
            Some((name.to_owned(), process))
        })
        .collect();
    services.sort_by(|(a, _), (b, _)| a.cmp(b));
    services
}

/// Sends a signal to the process group of each of a host's services.
pub(super) fn signal_services(paths: &HostPaths, signal: Signal) {
    for (_, process) in services(paths) {
        process.signal_group(signal);
    }
}

/// Kills the services that a killed host left behind.
pub(super) fn kill_leftover_services(paths: &HostPaths) {
    for (_, process) in services(paths) {
        process.signal_group(Signal::KILL);
        process.wait_for_exit(STOP_LIMIT);
    }
}

/// Stops a host gracefully, starting with its services.
///
/// # Errors
/// Returns an error if the host does not exit in time.
pub fn stop(host: &LabHost) -> Result<(), LabError> {
    let Some(process) = host.process() else { return Ok(()) };
    process.signal(Signal::TERM);
    if process.wait_for_exit(STOP_LIMIT) {
        return Ok(());
    }
    Err(LabError::host(&host.name, "did not stop in time; `lab kill` terminates it immediately"))
}

/// Simulates a power cut by sending SIGKILL to the host and all of its services.
///
/// # Errors
/// Returns an error if a process cannot be killed.
pub fn kill(host: &LabHost) -> Result<(), LabError> {
    let paths = host.paths();
    let process = host.process();
    if let Some(process) = process {
        process.signal(Signal::KILL);
    }
    let services = services(&paths);
    for (_, service) in &services {
        service.signal_group(Signal::KILL);
    }
    let processes = process.into_iter().chain(services.into_iter().map(|(_, service)| service));
    for process in processes {
        if !process.wait_for_exit(STOP_LIMIT) {
            let reason = format!("process {} did not exit", process.pid);
            return Err(LabError::host(&host.name, reason));
        }
    }
    Ok(())
}

/// Kills a host and removes its directory. Also removes the lab's directory if this was its last
/// host.
///
/// # Errors
/// Returns an error if the host cannot be killed or its files cannot be removed.
pub fn remove(host: &LabHost) -> Result<(), LabError> {
    kill(host)?;
    let paths = host.paths();
    k3sup_rs_core::fs::remove_dir_all(&paths.root).map_err(LabError::io(&paths.root))?;
    if subdirectories(&paths.lab).is_empty() {
        k3sup_rs_core::fs::remove_dir_all(&paths.lab).map_err(LabError::io(&paths.lab))?;
    }
    Ok(())
}

/// Returns whether the host's process is running.
pub fn is_up(host: &LabHost) -> bool {
    host.process().is_some()
}
