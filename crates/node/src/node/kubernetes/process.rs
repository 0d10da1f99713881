//! Supervises one component: starts it, forwards its log, checks its health and restarts it.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::cri;
use super::health::Health;
use super::http_proxy::Environment;
use super::liveness::{CheckOutcome, HangDetector, ProcessActivity};
use crate::node::http::{Connection, Connector, HttpError};

/// Starts a program so that it is killed if the node dies, which closes the pipe on its standard
/// input. The service manager cannot do that, because it must leave containers running. The node's
/// own umask would make volumes unreadable to pods.
const LAUNCHER: &str = r#"umask 022; exec 3<&0; (read -r _ <&3 || kill -KILL $$) >/dev/null 2>&1 & exec "$0" "$@" 3<&- </dev/null 2>&1"#;

/// The node's own variables. Components would signal readiness in its place, or expose its secrets.
const PRIVATE_VARIABLES: [&str; 4] =
    ["NOTIFY_SOCKET", "WATCHDOG_USEC", "K3S_TOKEN", "K3S_AGENT_TOKEN"];

const RESTART_DELAY: Duration = Duration::from_secs(2);

/// The time for which a component must be healthy before its crashes are forgotten.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// The time that a component gets to exit by itself.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval at which a stopping component is checked.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time for which a server outlasts the request to stop, if its clients are still running.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(2);

/// The time to wait for the last lines of a component that has exited.
const LOG_TIMEOUT: Duration = Duration::from_millis(200);

/// The intervals between health checks while a component is not healthy, and while it is.
const CHECK_INTERVALS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(3));

/// The timeout of one health check.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// A program that the node keeps running.
pub(super) struct Component {
    pub(super) name: &'static str,
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    pub(super) environment: Environment,
    pub(super) check: HealthCheck,
    /// The components and conditions without which this one neither starts nor is at fault.
    pub(super) needs: &'static [&'static str],
    /// A check whose success lets the first run start although the `needs` are not healthy yet.
    pub(super) early_start: Option<HealthCheck>,
    /// Whether it has finished its work when it closes its port after the request to stop.
    pub(super) is_done_when_closed: bool,
}

/// A failed health check.
pub(super) struct CheckFailure {
    has_responded: bool,
    reason: String,
}

/// The way in which a run of a component ended.
#[derive(Debug)]
enum RunEnd {
    Exited(std::io::Result<ExitStatus>),
    Restarted(&'static str),
    Stopped,
}

/// The way to tell whether a component is healthy.
#[derive(Clone)]
pub(super) enum HealthCheck {
    /// A request succeeds.
    Http { connector: Connector, authority: String, path: &'static str },
    /// The container runtime at this socket responds.
    Runtime(PathBuf),
    /// The process runs. The user has turned its health endpoint off.
    Running,
}

impl HealthCheck {
    /// Runs the check. `connection` carries over to the next one, which then needs no TLS handshake.
    pub(super) async fn run(
        &self,
        connection: &mut Option<Connection>,
    ) -> Result<(), CheckFailure> {
        match self {
            Self::Http { connector, authority, path } => {
                let response =
                    connector.get_reusing(connection, authority, path).await.map_err(|error| {
                        CheckFailure {
                            has_responded: !matches!(
                                error,
                                HttpError::Connect(_) | HttpError::Timeout(_)
                            ),
                            reason: error.to_string(),
                        }
                    })?;
                if response.status == 200 {
                    return Ok(());
                }
                let text = response.text();
                let failed: Vec<&str> = text
                    .lines()
                    .filter_map(|line| line.strip_prefix("[-]")?.split(' ').next())
                    .collect();
                let reason = if failed.is_empty() {
                    format!("status {}", response.status)
                } else {
                    format!("failing checks: {}", failed.join(", "))
                };
                Err(CheckFailure { has_responded: true, reason })
            }
            Self::Runtime(socket) => cri::check(socket).await.map_err(|error| CheckFailure {
                has_responded: error.kind() == ErrorKind::Other,
                reason: format!("{}: {error}", socket.display()),
            }),
            Self::Running => Ok(()),
        }
    }
}

impl Component {
    /// Keeps the component running until `stop` is cancelled.
    pub(super) async fn supervise(&self, health: &Health, stop: &CancellationToken) {
        let mut last_exit: Option<String> = None;
        while !stop.is_cancelled() {
            let early_start = self.early_start.as_ref().filter(|_| last_exit.is_none());
            let startable = Box::pin(self.wait_until_startable(health, early_start));
            if stop.run_until_cancelled(startable).await.is_none() {
                return;
            }
            let Err(reason) = self.run_once(health, stop, last_exit).await else { return };
            tracing::warn!("{}: {reason}", self.name);
            health.set(self.name, Err(reason.clone()));
            last_exit = Some(reason);
            stop.run_until_cancelled(sleep(RESTART_DELAY)).await;
        }
    }

    /// Like [`Self::supervise`], together with `clients`, which need this component until they have
    /// stopped.
    pub(super) async fn supervise_with(
        &self,
        clients: &[Self],
        health: &Health,
        stop: &CancellationToken,
    ) {
        let stop_server = CancellationToken::new();
        let run_clients = async {
            join_all(clients.iter().map(|client| client.supervise(health, stop))).await;
            stop_server.cancel();
        };
        let give_up = async {
            stop.cancelled().await;
            let _ = timeout(CLIENTS_TIMEOUT, stop_server.cancelled()).await;
            stop_server.cancel();
        };
        futures::join!(Box::pin(self.supervise(health, &stop_server)), run_clients, give_up);
    }

    async fn wait_until_startable(&self, health: &Health, early_start: Option<&HealthCheck>) {
        let needs = async {
            for need in self.needs {
                health.wait_until(need, true).await;
            }
        };
        let Some(check) = early_start else { return needs.await };
        let passed = async {
            let mut connection = None;
            while check.run(&mut connection).await.is_err() {
                sleep(CHECK_INTERVALS.0).await;
            }
        };
        tokio::select! {
            () = needs => {}
            () = passed => {}
        }
    }

    fn is_blocked(&self, health: &Health) -> bool {
        !self.needs.iter().all(|need| health.is_healthy(need))
    }

    /// Runs the component until it is stopped, or else returns why it ended.
    async fn run_once(
        &self,
        health: &Health,
        stop: &CancellationToken,
        last_exit: Option<String>,
    ) -> Result<(), String> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", LAUNCHER]).arg(&self.program).args(&self.arguments);
        command.envs(self.environment.iter().cloned());
        for variable in PRIVATE_VARIABLES {
            command.env_remove(variable);
        }
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.map_err(|error| format!("cannot start it: {error}"))?;
        let (lifeline, last_error) = (child.stdin.take(), Mutex::new(String::new()));
        let log = self.forward_log(child.stdout.take(), &last_error);
        let pid = child.id().unwrap_or_default();
        let run = async {
            tokio::select! {
                status = child.wait() => RunEnd::Exited(status),
                reason = self.monitor(pid, health, last_exit) => RunEnd::Restarted(reason),
                () = stop.cancelled() => RunEnd::Stopped,
            }
        };
        tokio::pin!(log);
        let end = with_log(run, &mut log).await;
        if !matches!(end, RunEnd::Exited(_)) {
            health.set(self.name, Err("it is stopping".to_owned()));
            with_log(terminate(&mut child, self.wait_until_done()), &mut log).await;
        }
        if let Some(mut lifeline) = lifeline {
            // If the launcher is gone already, there is nothing to call off.
            let _ = lifeline.write_all(b"\n").await;
        }
        let status = match end {
            RunEnd::Exited(status) => status,
            RunEnd::Restarted(reason) => return Err(format!("it was restarted because {reason}")),
            RunEnd::Stopped => return Ok(()),
        };
        with_log(sleep(LOG_TIMEOUT), &mut log).await;
        let reason = describe_exit(status, &last_error.lock());
        if !self.is_blocked(health) {
            health.count_crash(self.name, &reason);
        }
        Err(reason)
    }

    /// Waits until a stopping component has nothing left to do, if that shows before its exit.
    async fn wait_until_done(&self) {
        let (true, HealthCheck::Http { authority, .. }) = (self.is_done_when_closed, &self.check)
        else {
            return std::future::pending().await;
        };
        let is_refused = |error: std::io::Error| error.kind() == ErrorKind::ConnectionRefused;
        while !TcpStream::connect(authority).await.is_err_and(is_refused) {
            sleep(STOP_CHECK_INTERVAL).await;
        }
    }

    /// Publishes the result of the health check. Until that first succeeds, the reason for which the
    /// component last exited says more than a refused connection. Returns a reason to restart it.
    async fn monitor(
        &self,
        pid: u32,
        health: &Health,
        mut last_exit: Option<String>,
    ) -> &'static str {
        let (mut detector, mut connection) = (HangDetector::default(), None);
        let (mut checked_at, mut failed_at) = (Instant::now(), Instant::now());
        loop {
            let result = self.check.run(&mut connection).await;
            let outcome = match &result {
                Ok(()) => CheckOutcome::Passed,
                Err(_) if self.is_blocked(health) => CheckOutcome::Blocked,
                Err(failure) if failure.has_responded => CheckOutcome::Failed,
                Err(_) => CheckOutcome::Silent,
            };
            let elapsed = std::mem::replace(&mut checked_at, Instant::now()).elapsed();
            // Reading the state of every thread costs more than the check, and a response says enough.
            let has_responded = result.is_ok() && !matches!(self.check, HealthCheck::Running);
            let activity =
                if has_responded { ProcessActivity::default() } else { ProcessActivity::read(pid) };
            let hung = detector.observe(outcome, activity, elapsed);
            if let Some(reason) = health.take_restart_request(self.name).or(hung) {
                return reason;
            }
            if result.is_err() {
                failed_at = checked_at;
            } else if failed_at.elapsed() >= STABLE_AFTER {
                health.forget_crashes(self.name);
            }
            let interval = if result.is_ok() { CHECK_INTERVALS.1 } else { CHECK_INTERVALS.0 };
            last_exit = last_exit.filter(|_| result.is_err());
            health.set(self.name, result.map_err(|it| last_exit.clone().unwrap_or(it.reason)));
            sleep(interval).await;
        }
    }

    /// Copies the component's output to the node's log, and never ends.
    async fn forward_log(&self, output: Option<ChildStdout>, last_error: &Mutex<String>) {
        if let Some(output) = output {
            let mut lines = BufReader::new(output).split(b'\n');
            while let Ok(Some(line)) = lines.next_segment().await {
                let line = String::from_utf8_lossy(&line);
                tracing::info!("{}: {line}", self.name);
                if is_error(&line) {
                    *last_error.lock() = k3sup_rs_cluster::logs::mask_credentials(&line);
                }
            }
        }
        std::future::pending::<()>().await;
    }
}

/// Awaits `work` while `log` makes progress, so that the component never blocks on its output.
async fn with_log<T>(
    work: impl Future<Output = T>,
    log: &mut (impl Future<Output = ()> + Unpin),
) -> T {
    tokio::pin!(work);
    tokio::select! {
        result = &mut work => result,
        () = log => work.await,
    }
}

/// Asks `child` to stop, and kills it once it is `done` or its time is up.
async fn terminate(child: &mut Child, done: impl Future<Output = ()>) {
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
        // The process may have just exited. A stopped one handles no signal until it continues.
        let _ = kill_process(pid, Signal::TERM).and_then(|()| kill_process(pid, Signal::CONT));
    }
    tokio::select! {
        _ = child.wait() => {}
        _ = timeout(STOP_TIMEOUT, Box::pin(done)) => drop(child.kill().await),
    }
}

/// Returns whether `line` is an error or a fatal message of klog, of a flag parser, of containerd or
/// of the shell.
fn is_error(line: &str) -> bool {
    let is_klog = line
        .strip_prefix(['E', 'F'])
        .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    is_klog
        || ["Error:", "error:", "containerd:", "panic:"].iter().any(|start| line.starts_with(start))
        || line.contains(": exec: ")
}

fn describe_exit(status: std::io::Result<ExitStatus>, last_error: &str) -> String {
    let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
    if last_error.is_empty() {
        format!("it ended with {status}")
    } else {
        format!("it ended with {status}: {last_error}")
    }
}

/// Runs a short command, and returns its output.
pub(super) async fn output(program: &Path, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(program);
    let output = command.args(arguments).stdin(Stdio::null()).kill_on_drop(true).output().await;
    let output = output.map_err(|error| format!("cannot run {}: {error}", program.display()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy_owned(output.stdout));
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(format!("`{} {}` failed: {}", program.display(), arguments.join(" "), message.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Component {
        let arguments = vec!["-c".to_owned(), script.to_owned()];
        Component {
            name: "test",
            program: "/bin/sh".into(),
            arguments,
            environment: Environment::new(),
            check: HealthCheck::Running,
            needs: &[],
            early_start: None,
            is_done_when_closed: false,
        }
    }

    async fn wait_for_file(path: &Path) {
        while !path.exists() {
            sleep(Duration::from_millis(20)).await;
        }
    }

    #[tokio::test]
    async fn a_server_stops_after_its_client() {
        let directory = tempfile::tempdir().unwrap();
        let daemon = |name: &str, delay: &str| {
            shell(&format!(
                "cd {}; trap 'sleep {delay}; echo {name} >>order; exit' TERM; touch {name}
                while :; do sleep 0.05; done",
                directory.path().display()
            ))
        };
        let (server, clients) = (daemon("server", "0"), [daemon("client", "0.2")]);
        let (health, stop) = (Health::default(), CancellationToken::new());
        let request_stop = async {
            wait_for_file(&directory.path().join("server")).await;
            wait_for_file(&directory.path().join("client")).await;
            stop.cancel();
        };
        futures::join!(server.supervise_with(&clients, &health, &stop), request_stop);
        let order = std::fs::read_to_string(directory.path().join("order")).unwrap();
        assert_eq!(order, "client\nserver\n");
    }

    #[tokio::test]
    async fn a_stopping_server_is_done_when_its_port_closes_and_not_when_it_is_slow() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let check = HealthCheck::Http {
            connector: Connector::plain(Duration::from_millis(1)),
            authority: listener.local_addr().unwrap().to_string(),
            path: "/",
        };
        let server = Component { check, is_done_when_closed: true, ..shell("") };
        assert!(timeout(3 * STOP_CHECK_INTERVAL, server.wait_until_done()).await.is_err());
        drop(listener);
        server.wait_until_done().await;
    }

    #[tokio::test]
    async fn only_the_first_run_starts_early() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("runs");
        let component = Component {
            needs: &["store"],
            early_start: Some(HealthCheck::Running),
            ..shell(&format!("echo run >>{}", file.display()))
        };
        let (health, stop) = (Health::default(), CancellationToken::new());
        let request_stop = async {
            wait_for_file(&file).await;
            sleep(RESTART_DELAY + 3 * LOG_TIMEOUT).await;
            stop.cancel();
        };
        futures::join!(component.supervise(&health, &stop), request_stop);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "run\n");
    }

    #[tokio::test]
    async fn an_exit_is_reported_with_the_last_error() {
        let component = shell("echo 'Error: unknown flag: --x' >&2; echo usage; exit 3");
        let reason = component
            .run_once(&Health::default(), &CancellationToken::new(), None)
            .await
            .unwrap_err();
        assert!(reason.starts_with("it ended with exit status: 3"), "{reason}");
        assert!(
            is_error("Error: unknown flag: --x")
                && is_error("E1226 10:00:00 run.go:72] failed")
                && !is_error("Examples:")
        );
    }

    #[tokio::test]
    async fn crashes_count_only_while_the_component_has_what_it_needs() {
        let component = Component { needs: &["store"], ..shell("exit 3") };
        let (health, stop) = (Health::default(), CancellationToken::new());
        health.expect(["test"]);
        for (has_store, crashes) in [(false, 0), (true, 1), (true, 2)] {
            health.set_condition("store", has_store);
            health.set("test", component.run_once(&health, &stop, None).await);
            let mut view = k3sup_rs_protocol::view::KubernetesView::default();
            health.report(0, &mut view);
            assert_eq!(view.components[0].crashes, crashes);
            assert_eq!(view.crash_loop().is_some(), crashes == 2);
        }
    }

    #[tokio::test]
    async fn a_component_does_not_outlive_its_supervisor() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("pid");
        let component = shell(&format!("echo $$ >{}; exec sleep 600", file.display()));
        let started = async {
            loop {
                match std::fs::read_to_string(&file) {
                    Ok(text) if text.ends_with('\n') => {
                        return format!("/proc/{}/exe", text.trim());
                    }
                    _ => sleep(LOG_TIMEOUT).await,
                }
            }
        };
        // Dropping the future closes the pipe, as the death of the node would.
        let (health, stop) = (Health::default(), CancellationToken::new());
        let program = tokio::select! {
            program = started => program,
            result = component.run_once(&health, &stop, None) => panic!("{result:?}"),
        };
        while std::fs::read_link(&program).is_ok() {
            sleep(LOG_TIMEOUT).await;
        }
    }
}
