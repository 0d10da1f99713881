//! Runs Helm on this server.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_core::{fs, yaml};
use k3sup_rs_protocol::{ApiError, HELM_WAIT_MS, HelmRelease, HelmReleaseSet};
use rustix::io::{FdFlags, fcntl_setfd};
use serde_json::Value as Json;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::sync::OnceCell;

use super::{Releases, masking};
use crate::client::{POLL_INTERVAL, json_as_yaml};
use crate::discovery::ObjectName;
use crate::manifests::{parse_as_kubectl, set_default_namespace};

const WAIT: Duration = Duration::from_millis(HELM_WAIT_MS);

const RUN_FILE: &str = "executor.pid";

/// The exclusive use of the server's Helm.
pub(super) struct Helm<'a> {
    pub(super) set: &'a HelmReleaseSet,
    /// The directory for Helm's cache and for a chart from the control node.
    work_dir: PathBuf,
    hook_timeout: Duration,
    has_server_side_apply: Arc<OnceCell<bool>>,
    lock: Arc<File>,
}

/// What a successful Helm has printed.
pub(super) struct Output {
    pub(super) stdout: String,
    pub(super) warnings: Vec<String>,
}

fn program(set: &HelmReleaseSet) -> PathBuf {
    Path::new(&set.kubeconfig).with_file_name("helm").join("helm")
}

pub(super) fn is_installed(set: &HelmReleaseSet) -> bool {
    program(set).is_file()
}

pub(super) fn require(set: &HelmReleaseSet) -> Result<(), ApiError> {
    let message = "the server has no Helm: set `helm_binary`, and run `k3sup-rs up` on all servers";
    is_installed(set).then_some(()).ok_or_else(|| ApiError::other(message))
}

/// Records that this process belongs to the latest run.
pub(super) fn register_run(set: &HelmReleaseSet) -> Result<(), ApiError> {
    if !is_installed(set) {
        return Ok(());
    }
    let path = program(set).with_file_name(RUN_FILE);
    std::fs::write(&path, std::process::id().to_string()).map_err(|error| io_error(&path, &error))
}

/// Fails if a later run has started. The executor outlives a run that was killed, and would go on to
/// apply an outdated inventory.
pub(super) fn check_run(set: &HelmReleaseSet) -> Result<(), ApiError> {
    let latest = std::fs::read_to_string(program(set).with_file_name(RUN_FILE));
    if is_installed(set) && latest.is_ok_and(|id| id != std::process::id().to_string()) {
        return Err(ApiError::other("a later run has taken over the charts"));
    }
    Ok(())
}

fn io_error(path: &Path, error: &io::Error) -> ApiError {
    ApiError::other(format!("{}: {error}", path.display()))
}

impl<'a> Releases<'a> {
    /// Waits until no Helm of an earlier run is left. Each inherits the lock.
    pub(super) async fn lock_helm(&self, timeout: Duration) -> Result<Helm<'a>, ApiError> {
        let set = self.set;
        require(set)?;
        let (program, started_at) = (program(set), Instant::now());
        let dir = fs::parent(&program);
        let lock = File::open(dir).map_err(|error| io_error(dir, &error))?;
        while let Err(error) = lock.try_lock() {
            if let TryLockError::Error(error) = error {
                return Err(io_error(dir, &error));
            }
            if started_at.elapsed() > WAIT {
                return Err(ApiError::other("the Helm of another run is still working; try later"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        fcntl_setfd(&lock, FdFlags::empty()).map_err(|error| io_error(dir, &error.into()))?;
        let work_dir = dir.join("work");
        let cleared = if work_dir.exists() { fs::remove_dir_all(&work_dir) } else { Ok(()) };
        cleared
            .and_then(|()| fs::create_private_dir(&work_dir))
            .map_err(|error| io_error(&work_dir, &error))?;
        Ok(Helm {
            set,
            work_dir,
            hook_timeout: timeout.max(WAIT),
            has_server_side_apply: Arc::clone(&self.has_server_side_apply),
            lock: Arc::new(lock),
        })
    }
}

impl Helm<'_> {
    /// Returns a Helm for `release` that can run beside those for others.
    pub(super) fn for_release(&self, release: &HelmRelease) -> Result<Self, ApiError> {
        let work_dir = self.work_dir.join(format!("{}_{}", release.namespace, release.name));
        fs::create_private_dir(&work_dir).map_err(|error| io_error(&work_dir, &error))?;
        Ok(Self {
            set: self.set,
            work_dir,
            hook_timeout: self.hook_timeout,
            has_server_side_apply: Arc::clone(&self.has_server_side_apply),
            lock: Arc::clone(&self.lock),
        })
    }

    pub(super) async fn has_server_side_apply(&self) -> Result<bool, ApiError> {
        let ask = || async {
            let version = self.run(self.command("default", &["version", "--short"]), None).await?;
            Ok(!version.stdout.starts_with("v3."))
        };
        self.has_server_side_apply.get_or_try_init(ask).await.copied()
    }

    pub(super) async fn uninstall(&self, name: &ObjectName) -> Result<(), ApiError> {
        let arguments = ["uninstall", &self.timeout_option(), "--", &name.name];
        self.run(self.command(&name.namespace, &arguments), None).await.map(drop)
    }

    /// Returns the files in the chart's `crds` directories, which only an installation applies.
    pub(super) async fn definitions(&self, release: &HelmRelease) -> Result<String, ApiError> {
        let mut command = self.chart_command(release, &["show", "crds"])?;
        command.arg(&release.chart);
        Ok(self.run(command, Some(release)).await?.stdout)
    }

    /// Returns the chart's objects without hooks, as far as they can be rendered without the cluster.
    pub(super) async fn template(&self, release: &HelmRelease) -> Result<String, ApiError> {
        let mut command = self.chart_command(release, &["template", "--no-hooks", "--values=-"])?;
        command.args([&release.name, &release.chart]);
        Ok(self.run(command, Some(release)).await?.stdout)
    }

    fn timeout_option(&self) -> String {
        format!("--timeout={}s", self.hook_timeout.as_secs())
    }

    /// Runs the `install` or `upgrade` command in `arguments`.
    pub(super) async fn install(
        &self,
        release: &HelmRelease,
        arguments: &[&str],
    ) -> Result<Output, ApiError> {
        // Helm would download the API's schemas, only to learn that the API server validates the objects itself.
        let skip_schemas = "--disable-openapi-validation";
        let options = ["--values=-", "--output=json", skip_schemas, &self.timeout_option()];
        let mut command = self.chart_command(release, &[arguments, &options].concat())?;
        command.args([&release.name, &release.chart]);
        self.run(command, Some(release)).await
    }

    /// Returns a command that finds the chart, and lacks only its positional arguments.
    fn chart_command(
        &self,
        release: &HelmRelease,
        arguments: &[&str],
    ) -> Result<Command, ApiError> {
        for (name, content) in &release.files {
            let path = self.work_dir.join(name);
            std::fs::create_dir_all(fs::parent(&path))
                .and_then(|()| STANDARD.decode(&content.0).map_err(io::Error::other))
                .and_then(|bytes| std::fs::write(&path, bytes))
                .map_err(|error| io_error(&path, &error))?;
        }
        let mut command = self.command(&release.namespace, arguments);
        command.args(release.repo.iter().map(|repo| format!("--repo={repo}")));
        command.args(release.version.iter().map(|version| format!("--version={version}")));
        command.arg("--");
        Ok(command)
    }

    fn command(&self, namespace: &str, arguments: &[&str]) -> Command {
        let (mut command, cache) = (Command::new(program(self.set)), self.work_dir.join(".cache"));
        let exempt = ["NO_PROXY", "no_proxy"].into_iter().find_map(|key| {
            let given = self.set.environment.get(key).map(|value| value.0.clone());
            given.or_else(|| std::env::var(key).ok())
        });
        command
            .args(arguments)
            .current_dir(&self.work_dir)
            // The login's variables could select another cluster.
            .env_clear()
            .envs(
                std::env::vars_os()
                    .filter(|(key, _)| !key.as_encoded_bytes().starts_with(b"HELM_")),
            )
            .envs(self.set.environment.iter().map(|(key, value)| (key, &value.0)))
            // The kubeconfig has an IP address, which a proxy may not reach.
            .env("NO_PROXY", exempt.unwrap_or_default() + ",0.0.0.0/0,::/0")
            .env("KUBECONFIG", &self.set.kubeconfig)
            .env("HELM_NAMESPACE", namespace)
            .env("HELM_DRIVER", "secret")
            .env("HELM_CACHE_HOME", &cache)
            .env("KUBECACHEDIR", &cache)
            // Helm fails if a repository that root has added is not in the cache.
            .env("HELM_REPOSITORY_CONFIG", cache.join("repositories.yaml"));
        command
    }

    /// Runs Helm with the values of `release` as its input, and returns its output.
    async fn run(
        &self,
        mut command: Command,
        release: Option<&HelmRelease>,
    ) -> Result<Output, ApiError> {
        let failed = |error: io::Error| io_error(&program(self.set), &error);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().map_err(failed)?;
        let input = child.stdin.take().zip(release);
        let write = async {
            if let Some((mut stdin, release)) = input {
                // Helm may exit without reading, and then says why.
                let _ = stdin.write_all(json_as_yaml(&release.values.0).as_bytes()).await;
            }
        };
        let limit = WAIT + 3 * self.hook_timeout;
        let finished = futures::future::join(write, child.wait_with_output());
        let ((), output) = tokio::time::timeout(limit, finished).await.map_err(|_| {
            ApiError::other(format!("Helm did not finish within {} s", limit.as_secs()))
        })?;
        let output = output.map_err(failed)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            let warnings = release.map_or_default(|it| masking::warnings(&stderr, it));
            return Ok(Output { stdout: String::from_utf8_lossy_owned(output.stdout), warnings });
        }
        let message = masking::error_message(&stderr, release);
        Err(ApiError::other(format!("Helm failed ({}): {message}", output.status)))
    }
}

impl Drop for Helm<'_> {
    fn drop(&mut self) {
        // The next run removes what is left.
        let _ = fs::remove_dir_all(&self.work_dir);
    }
}

pub(super) fn parse(release: &ObjectName, text: &str) -> Result<Vec<Json>, ApiError> {
    let (manifests, _) = parse_as_kubectl("the chart's output", text, false)
        .map_err(|errors| ApiError::other(yaml::report(&errors)))?;
    let objects = manifests.into_iter().map(|mut manifest| {
        set_default_namespace(&mut manifest, &release.namespace);
        serde_json::from_str(&manifest.object.0).unwrap_or_default()
    });
    Ok(objects.collect())
}
