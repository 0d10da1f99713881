//! A supervised service: a task that owns the process, and a handle that sets the desired state.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use k3sup_rs_executor::lab::ROOT_VARIABLE;
use k3sup_rs_protocol::ServiceFacts;
use rustix::process::Signal;
use tokio::net::UnixDatagram;
use tokio::process::{Child, Command};
use tokio::sync::watch;

use crate::paths::HostPaths;
use crate::process::{ProcessHandle, kill_group};
use crate::unit::{RestartPolicy, Unit};
use crate::{LabError, unit};

/// The lifecycle phase of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum ServicePhase {
    #[default]
    Inactive,
    Starting,
    Active,
    /// The process exited and is waiting to be restarted.
    Waiting,
    Failed,
}

/// The service state that the task publishes.
#[derive(Clone, Debug, Default)]
struct SupervisedState {
    phase: ServicePhase,
    pid: Option<u32>,
    active_since_unix_ms: Option<u64>,
    /// The number of failed starts. `reason` describes the latest one.
    failures: u64,
    reason: String,
}

/// The handle of a service. Its task runs until the handle is dropped.
pub(super) struct Service {
    should_run: watch::Sender<bool>,
    state: watch::Receiver<SupervisedState>,
}

impl Service {
    pub(super) fn new(name: &str, paths: HostPaths) -> Self {
        let (should_run, should_run_receiver) = watch::channel(false);
        let (state_sender, state) = watch::channel(SupervisedState::default());
        let task = ServiceTask {
            name: name.to_owned(),
            paths,
            should_run: should_run_receiver,
            state: state_sender,
        };
        tokio::spawn(task.run());
        Self { should_run, state }
    }

    /// Requests that the service run, without waiting.
    pub(super) fn request_start(&self) {
        self.should_run.send_replace(true);
    }

    /// Requests that the service run, and waits until it is ready or one start has failed.
    pub(super) async fn start(&self) -> Result<(), String> {
        let mut state = self.state.clone();
        let failures = state.borrow_and_update().failures;
        self.should_run.send_replace(true);
        let settled = state
            .wait_for(|state| state.phase == ServicePhase::Active || state.failures > failures)
            .await
            .map_err(|_| "the supervisor is stopping".to_owned())?;
        if settled.phase == ServicePhase::Active { Ok(()) } else { Err(settled.reason.clone()) }
    }

    /// Requests that the service stop, and waits until it has exited.
    pub(super) async fn stop(&self) {
        self.should_run.send_replace(false);
        let mut state = self.state.clone();
        // An error means that the task has ended, and its process with it.
        let _ = state
            .wait_for(|state| matches!(state.phase, ServicePhase::Inactive | ServicePhase::Failed))
            .await;
    }

    /// Runs the `ExecReload` command of the unit file at `path`.
    pub(super) async fn reload(&self, path: &Path) -> Result<(), String> {
        let Some(pid) = self.state.borrow().pid else {
            return Err("cannot reload: the service is not running".to_owned());
        };
        let unit = unit::read(path).map_err(|error| error.to_string())?;
        let mut argv = unit.reload.iter().map(|word| word.replace("$MAINPID", &pid.to_string()));
        let Some(program) = argv.next() else {
            return Err(format!("{} has no ExecReload=", path.display()));
        };
        let mut command = Command::new(&program);
        command.args(argv).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        match command.status().await {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("{program} failed: {status}")),
            Err(error) => Err(format!("{program}: {error}")),
        }
    }

    pub(super) fn facts(&self) -> ServiceFacts {
        let state = self.state.borrow();
        ServiceFacts {
            exists: true,
            active: state.phase == ServicePhase::Active,
            starting: matches!(state.phase, ServicePhase::Starting | ServicePhase::Waiting),
            failed: state.phase == ServicePhase::Failed,
            enabled: false,
            pid: state.pid,
            active_since_unix_ms: state.active_since_unix_ms,
        }
    }
}

struct ServiceTask {
    name: String,
    paths: HostPaths,
    should_run: watch::Receiver<bool>,
    state: watch::Sender<SupervisedState>,
}

/// The outcome of one run of the process.
enum RunOutcome {
    /// The process was stopped on request.
    Stopped,
    /// The process exited by itself or could not be started.
    Exited { reason: String, restart_delay: Option<Duration> },
}

impl ServiceTask {
    async fn run(mut self) {
        while self.should_run.wait_for(|should_run| *should_run).await.is_ok() {
            match self.run_once().await {
                RunOutcome::Stopped => {
                    self.update_state(|state| state.phase = ServicePhase::Inactive);
                }
                RunOutcome::Exited { reason, restart_delay: Some(delay) } => {
                    self.record_failure(ServicePhase::Waiting, reason);
                    // A stop request cuts the restart delay short.
                    if tokio::time::timeout(delay, stop_requested(&mut self.should_run))
                        .await
                        .is_ok()
                    {
                        self.update_state(|state| state.phase = ServicePhase::Inactive);
                    }
                }
                RunOutcome::Exited { reason, restart_delay: None } => {
                    self.record_failure(ServicePhase::Failed, reason);
                    if self.should_run.changed().await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    fn update_state(&self, change: impl FnOnce(&mut SupervisedState)) {
        self.state.send_modify(|state| {
            change(state);
            if state.phase == ServicePhase::Inactive || state.phase == ServicePhase::Failed {
                state.pid = None;
                state.active_since_unix_ms = None;
            }
        });
    }

    fn record_failure(&self, phase: ServicePhase, reason: String) {
        self.update_state(|state| {
            state.phase = phase;
            state.pid = None;
            state.active_since_unix_ms = None;
            state.failures += 1;
            state.reason = reason;
        });
    }

    /// Runs the process once, from start to exit.
    async fn run_once(&mut self) -> RunOutcome {
        let start_failure =
            |error: LabError| RunOutcome::Exited { reason: error.to_string(), restart_delay: None };
        let unit = match unit::read(&self.paths.unit(&self.name)) {
            Ok(unit) => unit,
            Err(error) => return start_failure(error),
        };
        if let Some(outcome) = self.run_before_start(&unit).await {
            return outcome;
        }
        let (mut child, notify) = match self.spawn(&unit) {
            Ok(spawned) => spawned,
            Err(error) => return start_failure(error),
        };
        let pid = child.id();
        self.update_state(|state| {
            state.phase = if unit.notify { ServicePhase::Starting } else { ServicePhase::Active };
            state.pid = pid;
            state.active_since_unix_ms = (!unit.notify).then(now_unix_ms);
        });
        let outcome = self.watch(&mut child, &notify, &unit).await;
        // Kill anything left in the process group, as systemd does with a cgroup.
        if let Some(pid) = pid {
            kill_group(pid);
        }
        let _ = std::fs::remove_file(self.paths.service_pid_file(&self.name));
        outcome
    }

    /// Runs the `ExecStartPre` commands. Returns an outcome if the service must not start.
    async fn run_before_start(&mut self, unit: &Unit) -> Option<RunOutcome> {
        for (word, arguments) in unit.before_start.iter().filter_map(|argv| argv.split_first()) {
            self.update_state(|state| state.phase = ServicePhase::Starting);
            let program = word.trim_start_matches(['-', '+']);
            let mut command = Command::new(program);
            command.args(arguments).envs(unit.environment.iter().cloned()).kill_on_drop(true);
            command.current_dir(&self.paths.root).stdin(Stdio::null());
            let status = tokio::select! {
                status = command.status() => status,
                () = stop_requested(&mut self.should_run) => return Some(RunOutcome::Stopped),
            };
            if !word.starts_with('-') && !status.as_ref().is_ok_and(ExitStatus::success) {
                return Some(exit_outcome(program, status, unit));
            }
        }
        None
    }

    fn spawn(&self, unit: &Unit) -> Result<(Child, UnixDatagram), LabError> {
        let socket = self.paths.notify_socket(&self.name);
        // Remove the stale socket of an earlier run.
        let _ = std::fs::remove_file(&socket);
        let notify = UnixDatagram::bind(&socket).map_err(LabError::io(&socket))?;
        let log_path = self.paths.service_log(&self.name);
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&log_path)
            .map_err(LabError::io(&log_path))?;
        let stderr_log = log.try_clone().map_err(LabError::io(&log_path))?;
        let (program, arguments) = unit.argv.split_first().ok_or_else(|| {
            LabError::host(&self.name, "the service's unit has no command in ExecStart=")
        })?;
        let root = &self.paths.root;
        let child = Command::new(program)
            .args(arguments)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", root.join("root"))
            .env(ROOT_VARIABLE, root)
            .env("NOTIFY_SOCKET", &socket)
            .envs(unit.environment.iter().map(|(key, value)| (key, value)))
            .current_dir(unit.working_directory.as_ref().map_or(root.as_path(), |dir| dir.as_ref()))
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(stderr_log)
            .process_group(0)
            .spawn()
            .map_err(LabError::io(program.as_ref()))?;
        if let Some(process) = child.id().and_then(ProcessHandle::from_pid) {
            process.write(&self.paths.service_pid_file(&self.name))?;
        }
        Ok((child, notify))
    }

    /// Monitors the process until it exits by itself or is stopped on request.
    async fn watch(&mut self, child: &mut Child, notify: &UnixDatagram, unit: &Unit) -> RunOutcome {
        let mut message = [0_u8; 4096];
        loop {
            let received = tokio::select! {
                status = child.wait() => return exit_outcome(&unit.argv.join(" "), status, unit),
                received = notify.recv(&mut message) => received,
                () = stop_requested(&mut self.should_run) => {
                    terminate(child, unit.stop_timeout).await;
                    return RunOutcome::Stopped;
                }
            };
            let text = received.ok().and_then(|length| message.get(..length)).unwrap_or_default();
            if text.split(|byte| *byte == b'\n').any(|line| line == b"READY=1") {
                self.update_state(|state| {
                    state.phase = ServicePhase::Active;
                    state.active_since_unix_ms = Some(now_unix_ms());
                });
            }
        }
    }
}

/// Completes when a stop is requested or the supervisor shuts down.
async fn stop_requested(should_run: &mut watch::Receiver<bool>) {
    let _ = should_run.wait_for(|should_run| !should_run).await;
}

fn exit_outcome(command: &str, status: std::io::Result<ExitStatus>, unit: &Unit) -> RunOutcome {
    let (reason, success) = match status {
        Ok(status) => (format!("{command} ended: {status}"), status.success()),
        Err(error) => (format!("{command}: {error}"), false),
    };
    let should_restart = match unit.restart {
        RestartPolicy::Always => true,
        RestartPolicy::OnFailure => !success,
        RestartPolicy::No => false,
    };
    RunOutcome::Exited { reason, restart_delay: should_restart.then_some(unit.restart_delay) }
}

/// Sends SIGTERM, followed by SIGKILL if the process is still running after `limit`.
async fn terminate(child: &mut Child, limit: Duration) {
    if let Some(process) = child.id().and_then(ProcessHandle::from_pid) {
        process.signal(Signal::TERM);
        // As with systemd, a stopped process gets to handle the signal.
        process.signal(Signal::CONT);
    }
    if tokio::time::timeout(limit, child.wait()).await.is_err() {
        // The process may have just exited.
        let _ = child.kill().await;
    }
}

fn now_unix_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}
