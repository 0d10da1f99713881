//! Saves and deletes snapshots through the host's K3s, without touching any other snapshot.
//!
//! `lab_root` is the root directory of a simulated lab host, or `None` on a real host.

mod command;
mod s3;
mod status;

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use command::{Invocation, SupportedFlags};
use k3sup_rs_cluster::k3s::diagnose::log_excerpt;
use k3sup_rs_executor::{blocking, commands};
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::k3s::installed::K3sInstallation;
use k3sup_rs_protocol::layout::K3sNode;
use k3sup_rs_protocol::{CommandSpec, HostError, SavedSnapshot};
use regex::Regex;
use s3::S3Settings;
pub use status::snapshot_status;

use super::settings::effective_installation;

/// The timeout for one `k3s etcd-snapshot` call, including its upload.
const TIMEOUT_MS: u64 = 900_000;

/// The number of trailing output lines reported for a failed call.
const ERROR_LINES: usize = 2;

/// Applies [`k3sup_rs_protocol::Change::SaveK3sSnapshot`]. `base` is the prefix of the
/// snapshot's name.
pub async fn save(
    lab_root: Option<&Path>,
    node: &K3sNode,
    base: &str,
) -> HostResult<SavedSnapshot> {
    let command = Subcommand::probe(lab_root, node, "save").await?;
    let mut s3_error = None;
    if let Some(s3) = S3Settings::from_installation(&command.installed) {
        let saved = match s3.resolve(node).await {
            Ok(s3) if s3.has_session_token() => command.save_then_upload(base, &s3).await,
            Ok(s3) => command.save(base, Some(&s3)).await,
            Err(reason) => Err(reason),
        };
        match saved {
            Ok(saved) => return Ok(saved),
            // K3s saves nothing if it cannot reach S3 (`handleSave` in `pkg/etcd/snapshot_handler.go`).
            Err(reason) => s3_error = Some(reason),
        }
    }
    let saved = command.save(base, None).await;
    let saved = saved.map_err(|reason| {
        HostError::other(format!("cannot save the snapshot; nothing was saved: {reason}"))
    })?;
    Ok(SavedSnapshot { s3_error, ..saved })
}

/// Applies [`k3sup_rs_protocol::Change::DeleteK3sSnapshot`].
pub async fn delete(lab_root: Option<&Path>, node: &K3sNode, name: &str) -> HostResult<()> {
    let command = Subcommand::probe(lab_root, node, "delete").await?;
    let (succeeded, log) = command.run(name, None).await?;
    if succeeded {
        return Ok(());
    }
    Err(HostError::other(format!(
        "K3s cannot delete snapshot {name}: {}",
        log_excerpt(&log, ERROR_LINES)
    )))
}

/// One subcommand of the host's `k3s etcd-snapshot`.
struct Subcommand<'a> {
    node: &'a K3sNode,
    name: &'static str,
    installed: K3sInstallation,
    supported: SupportedFlags,
}

impl<'a> Subcommand<'a> {
    /// Reads the server's settings and queries the binary for its flags. K3s backports flags, so
    /// the version does not determine them.
    async fn probe(
        lab_root: Option<&Path>,
        node: &'a K3sNode,
        name: &'static str,
    ) -> HostResult<Self> {
        let installed = settings(lab_root, node).await?;
        // The binary unpacks itself into the data directory, even for `--help`.
        let help = ["--data-dir", &node.data_dir, "--help"].map(str::to_owned);
        let (_, help) = execute(node, name, help.into(), Vec::new()).await?;
        let supported = SupportedFlags::parse(&help);
        if !supported.has("data-dir") {
            let output = log_excerpt(&help, ERROR_LINES);
            let message =
                format!("{} has no `etcd-snapshot {name}` command: {output}", node.binary);
            return Err(HostError::other(message));
        }
        Ok(Self { node, name, installed, supported })
    }

    /// Runs the subcommand with `last_argument` after the flags. Returns whether it succeeded, and
    /// its output.
    async fn run(
        &self,
        last_argument: &str,
        s3: Option<&S3Settings>,
    ) -> HostResult<(bool, String)> {
        let Invocation { mut flags, env, config } =
            Invocation::new(&self.supported, self.node, &self.installed, s3);
        // The directory is private because K3s also reads drop-ins next to the file.
        let write_error =
            |error| HostError::io("write", "a temporary configuration for K3s", &error);
        let private = std::fs::Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix("k3sup-").permissions(private).tempdir();
        let directory = directory.map_err(write_error)?;
        if let Some(config) = config {
            let path = directory.path().join("config.yaml");
            std::fs::write(&path, config).map_err(write_error)?;
            flags.extend(["--config".to_owned(), path.to_string_lossy().into_owned()]);
        }
        flags.push(last_argument.to_owned());
        execute(self.node, self.name, flags, env).await
    }

    /// Saves locally and uploads without K3s, whose command does not pass a session token on to the
    /// server (`commandSetup` in `pkg/cli/etcdsnapshot/etcd_snapshot.go`).
    async fn save_then_upload(&self, base: &str, s3: &S3Settings) -> Result<SavedSnapshot, String> {
        let saved = self.save(base, None).await?;
        let s3_error = s3.upload(&self.installed, Path::new(&saved.path)).await.err();
        Ok(SavedSnapshot { s3_error, ..saved })
    }

    async fn save(&self, base: &str, s3: Option<&S3Settings>) -> Result<SavedSnapshot, String> {
        let result = self.run(&format!("--name={base}"), s3).await;
        let (succeeded, log) = result.map_err(|error| error.message)?;
        let directory = directory(self.node, &self.installed);
        // Old K3s releases log the name before saving, and without the archive's extension.
        let paths = saved_name(&log).into_iter().flat_map(|name| {
            ["", ".zip"].map(|extension| format!("{directory}/{name}{extension}"))
        });
        let Some(path) = paths.into_iter().find(|path| Path::new(path).is_file()) else {
            return Err(log_excerpt(&log, ERROR_LINES));
        };
        let s3_error = (s3.is_some() && !is_uploaded(&log)).then(|| {
            if succeeded {
                "the upload to S3 failed; K3s's log has the reason".to_owned()
            } else {
                log_excerpt(&log, ERROR_LINES)
            }
        });
        Ok(SavedSnapshot { path, s3_error })
    }
}

async fn settings(lab_root: Option<&Path>, node: &K3sNode) -> HostResult<K3sInstallation> {
    let (lab_root, node) = (lab_root.map(Path::to_owned), node.clone());
    blocking(move || effective_installation(lab_root.as_deref(), &node)).await
}

/// Returns the directory of the server's snapshots.
fn directory(node: &K3sNode, installed: &K3sInstallation) -> String {
    let default = || format!("{}/server/db/snapshots", node.data_dir);
    installed.setting("etcd-snapshot-dir").map_or_else(default, str::to_owned)
}

async fn execute(
    node: &K3sNode,
    subcommand: &str,
    arguments: Vec<String>,
    env: Vec<(String, String)>,
) -> HostResult<(bool, String)> {
    let command = [&node.binary, "etcd-snapshot", subcommand].map(str::to_owned);
    let argv = command.into_iter().chain(arguments).collect();
    let spec = CommandSpec { argv, env, timeout_ms: TIMEOUT_MS, ..CommandSpec::default() };
    let output = commands::run(&spec).await?;
    let mut text = String::from_utf8_lossy_owned([output.stdout, output.stderr].concat());
    if output.timed_out {
        text.push_str("\n`k3s etcd-snapshot` timed out");
    }
    Ok((output.status == 0, text.trim().to_owned()))
}

/// Returns the name in `Snapshot NAME saved.`; before April 2024 K3s logs only the path.
fn saved_name(log: &str) -> Option<&str> {
    let pattern = r#"Snapshot (\S+) saved\.|Saving etcd snapshot to [^\s"]*/([^/\s"]+)"#;
    let captures = Regex::new(pattern).ok()?.captures(log)?;
    Some(captures.get(1).or_else(|| captures.get(2))?.as_str())
}

/// Returns whether the snapshot reached S3. Since April 2024 a failed upload does not fail the
/// command: it only reports one saved copy instead of two (`pkg/etcd/snapshot.go`).
fn is_uploaded(log: &str) -> bool {
    log.contains("S3 upload complete") || log.matches(" saved.").count() > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_and_the_upload_are_found_in_old_and_new_logs() {
        let new = "level=info msg=\"Snapshot on-demand-s1-7 saved.\"\n";
        let old = "level=info msg=\"Saving etcd snapshot to /db/snapshots/on-demand-s1-7\"\n";
        for log in [new, old] {
            assert_eq!(saved_name(log), Some("on-demand-s1-7"));
            assert!(!is_uploaded(log));
        }
        assert_eq!(saved_name("level=info msg=\"nothing\""), None);
        assert!(is_uploaded(&new.repeat(2)));
        assert!(is_uploaded(&format!("{old}msg=\"S3 upload complete for on-demand-s1-7\"")));
    }
}
