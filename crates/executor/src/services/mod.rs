//! Service management with systemd, OpenRC or the supervisor of a lab host (a host simulated by
//! `k3sup-rs lab`, whose directory is `lab_root`).

mod lab;
mod log;
mod openrc;
mod sources;
mod systemd;

use std::path::{Path, PathBuf};

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{
    CommandSpec, HostError, HostErrorKind, Output, ServiceAction, ServiceFacts,
};

use crate::commands;

/// The timeout for a service manager query, in milliseconds.
const QUERY_TIMEOUT_MS: u64 = 30_000;

/// The service manager of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ServiceManager {
    /// systemd.
    Systemd,
    /// OpenRC.
    OpenRc,
    /// The supervisor of the lab host with this directory.
    Lab(PathBuf),
    /// No supported service manager.
    None,
}

impl ServiceManager {
    /// Detects the service manager that is running, as opposed to one that is merely installed.
    pub(crate) fn detect(lab_root: Option<&Path>) -> Self {
        match lab_root {
            Some(root) => Self::Lab(root.to_owned()),
            // This is the check that `sd_booted(3)` makes.
            None if Path::new("/run/systemd/system").is_dir() => Self::Systemd,
            None if Path::new("/run/openrc").is_dir() => Self::OpenRc,
            None => Self::None,
        }
    }

    /// Returns the name used in facts.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Systemd => "systemd",
            Self::OpenRc => "openrc",
            Self::Lab(_) => "lab",
            Self::None => "none",
        }
    }

    /// Returns the state of a service. An unknown service has an empty state and is not an error.
    pub(crate) async fn facts(&self, name: &str) -> HostResult<ServiceFacts> {
        check_name(name)?;
        match self {
            Self::Systemd => systemd::facts(name).await,
            Self::OpenRc => openrc::facts(name).await,
            Self::Lab(root) => lab::facts(root, name).await,
            Self::None => Ok(ServiceFacts::default()),
        }
    }

    /// Performs `action` and waits for it to finish. A start waits until the service reports that
    /// it is ready.
    pub(crate) async fn apply_action(
        &self,
        name: &str,
        action: ServiceAction,
        timeout_ms: u64,
    ) -> HostResult<()> {
        check_name(name)?;
        match self {
            Self::Systemd => systemd::apply_action(name, action, timeout_ms).await,
            Self::OpenRc => openrc::apply_action(name, action, timeout_ms).await,
            Self::Lab(root) => lab::apply_action(root, name, action, timeout_ms).await,
            Self::None => Err(HostError::new(
                HostErrorKind::Service,
                format!("cannot {} service {name}: no service manager is running", action.verb()),
            )
            .hint("the host must run systemd or OpenRC")),
        }
    }

    /// Reloads unit definitions.
    pub(crate) async fn reload(&self) -> HostResult<()> {
        match self {
            Self::Systemd => systemd::reload_if_changed().await,
            // These managers read a service's definition on every start.
            Self::OpenRc | Self::Lab(_) | Self::None => Ok(()),
        }
    }

    /// Returns the last lines of a service's log.
    pub(crate) async fn log(&self, name: &str, lines: u32) -> HostResult<String> {
        check_name(name)?;
        match self {
            Self::Systemd => systemd::log(name, lines).await,
            Self::OpenRc => tail(&PathBuf::from(format!("/var/log/{name}.log")), lines).await,
            Self::Lab(root) => tail(&root.join(format!("var/log/{name}.log")), lines).await,
            Self::None => Ok(String::new()),
        }
    }
}

/// Validates a name against systemd's grammar for unit names (systemd.unit(5)), excluding slashes
/// and backslashes. A valid name cannot be an option or a path.
fn check_name(name: &str) -> HostResult<()> {
    let is_valid = (1..=200).contains(&name.len())
        && !name.starts_with(['-', '.'])
        && name.chars().all(|c| c.is_ascii_alphanumeric() || ":_.@-".contains(c));
    if is_valid {
        return Ok(());
    }
    Err(HostError::other(format!("{name:?} is not a valid service name")))
}

async fn query(argv: &[&str]) -> HostResult<Output> {
    run(argv, QUERY_TIMEOUT_MS).await
}

async fn run(argv: &[&str], timeout_ms: u64) -> HostResult<Output> {
    let argv = argv.iter().map(ToString::to_string).collect();
    commands::run(&CommandSpec { argv, timeout_ms, ..CommandSpec::default() }).await
}

/// Converts the outcome of a service manager command into a result.
fn check_action_result(
    name: &str,
    action: ServiceAction,
    output: &Output,
    log_hint: &str,
) -> HostResult<()> {
    let action_name = action.verb();
    if output.timed_out {
        let message = format!("cannot {action_name} service {name}: timed out");
        return Err(HostError::new(HostErrorKind::Timeout, message).hint(log_hint));
    }
    if output.status == 0 {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let stderr = stderr.trim().lines().next().unwrap_or("no reason given");
    let message = format!("cannot {action_name} service {name}: {stderr}");
    Err(HostError::new(HostErrorKind::Service, message).hint(log_hint))
}

/// Returns the last lines of a text file, or an empty string if it does not exist.
async fn tail(path: &Path, lines: u32) -> HostResult<String> {
    let path = path.to_owned();
    crate::serve::blocking(move || last_lines(&path, lines)).await
}

/// Returns the last lines of a file, reading no more of its end than fits in a response.
fn last_lines(path: &Path, lines: u32) -> HostResult<String> {
    use std::io::{Read as _, Seek as _, SeekFrom};
    let read_error = |error: &std::io::Error| HostError::io("read", path.display(), error);
    let mut file = match std::fs::File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(String::new()),
        Err(error) => return Err(read_error(&error)),
    };
    let length = file.metadata().map_err(|error| read_error(&error))?.len();
    let limit = u64::try_from(k3sup_rs_core::limits::OUTPUT_BYTES_MAX).unwrap_or(u64::MAX);
    file.seek(SeekFrom::Start(length.saturating_sub(limit))).map_err(|error| read_error(&error))?;
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes).map_err(|error| read_error(&error))?;
    let text = String::from_utf8_lossy(&bytes);
    let all_lines: Vec<&str> = text.lines().collect();
    let line_count = usize::try_from(lines).unwrap_or(usize::MAX);
    Ok(all_lines.get(all_lines.len().saturating_sub(line_count)..).unwrap_or_default().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_never_options_or_paths() {
        for name in ["k3sup", "k3sup-agent", "getty@tty1", "a.b_c"] {
            assert!(check_name(name).is_ok(), "{name}");
        }
        for name in ["", "-h", "../x", "a/b", "a b", "a;b", ".hidden", "a\n"] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn the_end_of_a_log_is_given() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        assert_eq!(last_lines(&path, 2).unwrap(), "");
        std::fs::write(&path, "one\ntwo\nthree\n").unwrap();
        assert_eq!(last_lines(&path, 2).unwrap(), "two\nthree");
        assert_eq!(last_lines(&path, 9).unwrap(), "one\ntwo\nthree");
    }

    #[tokio::test]
    async fn without_a_manager_a_start_is_refused() {
        let error =
            ServiceManager::None.apply_action("x", ServiceAction::Start, 1).await.unwrap_err();
        assert_eq!(error.kind, HostErrorKind::Service);
    }
}
