//! K3s's own `--cluster-reset`, and its rollback. Whatever the reset would move or change is saved
//! first, under names that the rollback finds.
//!
//! The fence keeps the servers from starting during the restore, and records its state: `stamp` is
//! the timestamp in the names of backups, `past` lists the member names from before the restore,
//! and `k3s` is the version that the servers ran then.

use bytes::Bytes;
use futures::future::try_join_all;
use k3sup_rs_cluster::fence::{FenceOperation, K3S_RESET_MARKER_PATH, K3sMark, backup_dir_name};
use k3sup_rs_cluster::k3s::diagnose::{diagnose, log_excerpt};
use k3sup_rs_cluster::restore::RestoreServerState;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_k3s::PinnedK3s;
use k3sup_rs_k3s::reset::{ResetCommand, ResetToken};
use k3sup_rs_protocol::{Change, CommandSpec, FileContent};

use super::versions::{inventory_version, version_variables};
use crate::client::{make_directory, put_private_file};
use crate::journal::now_unix_s;
use crate::restore::execution::{Execution, RESET_TIMEOUT_MS};
use crate::restore::server::RestoreServer;
use crate::restore::servers::RestoreServers;

/// The message that all versions of K3s log when a reset is done (`pkg/etcd/etcd.go`, `Reset`).
const RESET_DONE_MESSAGE: &str = "restart without --cluster-reset flag now";

/// The number of bytes read from the end of a reset's log.
const LOG_BYTES: u32 = 60_000;

/// The number of log lines shown when the reset fails.
const LOG_LINES: usize = 8;

/// Copies the directory `$1`, which may be a link, to `$2` atomically.
const COPY: &str =
    r#"rm -rf "$2.part"; cp -a "$1/." "$2.part"; sync -f "$2.part"; mv "$2.part" "$2""#;

/// More revisions than a running cluster writes between its inspection and its stop.
const REVISION_MARGIN: i64 = 10_000_000;

/// Returns the revision of a store whose restore began at `start_unix_s`, when the cluster had the
/// revision `current`.
fn restored_revision(start_unix_s: u64, current: i64) -> i64 {
    let time_revision = i64::try_from(start_unix_s.saturating_mul(1_000_000)).unwrap_or(0);
    time_revision.max(current.saturating_add(REVISION_MARGIN))
}

impl Execution<'_> {
    /// Returns the path of the copy of the snapshot that K3s restores.
    fn staged_snapshot(&self, server: &RestoreServer) -> String {
        server.data_path(&format!("server/db/restored-{}.db", self.fence.stamp()))
    }

    fn reset_token_file(&self, server: &RestoreServer) -> String {
        server.data_path(&format!("server/restore-token-{}", self.fence.stamp()))
    }

    /// Writes the copy of the snapshot that K3s restores, unless it exists, and returns its path.
    ///
    /// The copy is not compressed, because K3s of 2026 cannot open a zip archive by its absolute path and older
    /// versions cannot open one at all. Its revision is the restore's start time in microseconds, which is above every
    /// revision that a client has seen, even if the cluster is down or was restored from this snapshot before.
    pub(super) async fn stage_snapshot(
        &self,
        server: &mut RestoreServer,
    ) -> Result<String, Failure> {
        let to = self.staged_snapshot(server);
        if !server.client.exists(to.clone()).await? {
            let current = server.view.as_ref().map_or(0, |view| view.revision);
            let revision = restored_revision(self.fence.since_unix_s, current);
            let path = self.fence.path.clone();
            server
                .client
                .apply(vec![Change::BumpSnapshot { path, to: to.clone(), revision }])
                .await?;
        }
        Ok(to)
    }

    /// Returns the changes that remove the files which only an unfinished restore needs.
    pub(super) fn remove_temporary_files(&self, server: &RestoreServer) -> Vec<Change> {
        let binary = server.binary_backup(self.fence.stamp());
        let paths = [self.staged_snapshot(server), self.reset_token_file(server), binary];
        paths.map(|path| Change::Remove { path }).to_vec()
    }

    /// Returns the K3s version to install on the first server if neither the inventory nor its data names one.
    pub(super) async fn version_for_empty_server(
        &self,
        server: &mut RestoreServer,
        states: &[RestoreServerState],
    ) -> Result<Option<String>, Failure> {
        let has_data = states.iter().any(|host| host.name == server.name && host.disk.is_some());
        if has_data && self.fence.k3s.is_some()
            || inventory_version(self.job, &server.name)? != PinnedK3s::Nothing
        {
            return Ok(None);
        }
        let path = self.stage_snapshot(server).await?;
        Ok(server.client.verify_snapshot(path).await?.and_then(|view| view.k3s))
    }

    /// Makes a K3s server the only member of a store with the snapshot's data or its own. All
    /// servers are fenced and stopped. Every part is idempotent; the marker that is written last
    /// records that the reset is done.
    pub(super) async fn reset_k3s(
        &self,
        servers: &mut RestoreServers<'_>,
        states: &[RestoreServerState],
        name: &str,
    ) -> Result<(), Failure> {
        servers.get(name)?.wait_for_earlier_reset().await?;
        let stamp = self.fence.stamp();
        try_join_all(servers.participants(self.intent).map(|server| server.back_up(stamp))).await?;
        let is_restore = self.intent.operation != FenceOperation::Recover;
        if is_restore {
            let version = self.version_for_empty_server(servers.get(name)?, states).await?;
            self.install(servers, name, version.map(version_variables)).await?;
        } else if servers.get(name)?.addresses(self.job).await?.outdated_address().is_some() {
            self.install(servers, name, None).await?;
        }
        let server = servers.get(name)?;
        self.save_store(server, states, is_restore).await?;
        server.remove_marker_files().await?;
        self.run_reset(server, is_restore).await?;
        if is_restore {
            let keys = server.encryption_files().await?;
            for peer in servers.participants(self.intent).filter(|peer| peer.name != name) {
                peer.remove_credentials().await?;
                peer.write_encryption_files(&keys).await?;
            }
        }
        let marker = serde_json::to_vec(&K3sMark { restore_id: self.intent.id.clone() })
            .map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
        let server = servers.get(name)?;
        let marker = put_private_file(
            server.data_path(K3S_RESET_MARKER_PATH),
            FileContent::Bytes(Bytes::from(marker)),
        );
        Ok(server.client.apply(vec![marker]).await?)
    }

    /// Returns whether the store on `server` is the one from before the restore.
    fn has_old_store(&self, server: &RestoreServer, states: &[RestoreServerState]) -> bool {
        let disk =
            states.iter().find(|host| host.name == server.name).and_then(|host| host.disk.as_ref());
        disk.is_some_and(|disk| self.fence.past.contains(&disk.member_name))
    }

    /// Moves a store that this restore made, perhaps only in part, out of the way.
    async fn discard_store(&self, server: &mut RestoreServer) -> Result<(), Failure> {
        // A restore creates an empty directory for K3s, which need not be kept.
        if server.list_data_dir("server/db/etcd").await?.is_empty() {
            let path = server.data_path("server/db/etcd");
            return Ok(server.client.apply(vec![Change::Remove { path }]).await?);
        }
        let name = format!("etcd-undone-{}-{}", self.fence.stamp(), now_unix_s());
        server.move_store(&name).await
    }

    /// Saves the store that the reset replaces (if `is_restore`) or changes in place.
    async fn save_store(
        &self,
        server: &mut RestoreServer,
        states: &[RestoreServerState],
        is_restore: bool,
    ) -> Result<(), Failure> {
        let backup_name = backup_dir_name(self.fence.stamp());
        let is_saved = server.list_data_dir("server/db").await?.contains(&backup_name);
        if !is_restore {
            return if is_saved {
                Ok(())
            } else {
                server.run_script(COPY, &["db/etcd", &format!("db/{backup_name}")]).await
            };
        }
        if !is_saved && self.has_old_store(server, states) {
            server.move_store(&backup_name).await?;
        } else {
            self.discard_store(server).await?;
        }
        // K3s renames the directory, and before 2023 fails if there is none.
        let path = server.data_path("server/db/etcd");
        let create_dir = make_directory(path, 0o700);
        Ok(server.client.apply(vec![create_dir]).await?)
    }

    /// Runs the reset with the settings of the service. Its output goes to a log on the host, as it may be long.
    async fn run_reset(&self, server: &mut RestoreServer, is_restore: bool) -> Result<(), Failure> {
        let snapshot = if is_restore { Some(self.stage_snapshot(server).await?) } else { None };
        let token_file = self.reset_token_file(server);
        let token =
            is_restore.then_some(ResetToken { password: &self.token.password, file: &token_file });
        let installed = server.k3s_installation().ok_or_else(|| {
            Failure::new(
                ExitCode::HostFailed,
                format!("{}: no K3s service is installed", server.name),
            )
        })?;
        let ResetCommand { argv, env } = ResetCommand::new(installed, snapshot.as_deref(), token);

        let log = server.data_path(&format!("server/reset-{}.log", self.fence.stamp()));
        // Only the log gets the strict umask: K3s creates directories that other users must be able to enter.
        let script = r#"(umask 077; : >"$0"); exec "$@" >"$0" 2>&1"#;
        let argv = ["sh", "-c", script, &log].map(str::to_owned).into_iter().chain(argv).collect();
        let cwd = Some("/".to_owned());
        let reset =
            CommandSpec { argv, env, cwd, timeout_ms: RESET_TIMEOUT_MS, ..CommandSpec::default() };
        let password = token.map(|token| Bytes::from(format!("{}\n", token.password.expose())));
        let write_token =
            password.map(|text| put_private_file(token_file.clone(), FileContent::Bytes(text)));
        server.client.apply(Vec::from_iter(write_token)).await?;
        let status = server.client.run_unchecked(reset).await?.status;

        let output = server.client.read_tail(log.clone(), LOG_BYTES).await?.unwrap_or_default();
        let output = String::from_utf8_lossy(&output);
        // K3s also exits with 0 when it is terminated.
        if status == 0 && output.contains(RESET_DONE_MESSAGE) {
            return Ok(());
        }
        let lines = log_excerpt(&output, LOG_LINES);
        let message =
            format!("{}: `k3s server --cluster-reset` failed ({log}):\n{lines}", server.name);
        let failure = Failure::new(ExitCode::HostFailed, message);
        Err(match diagnose(&output) {
            Some(diagnosis) => failure.hint(format!("{}: {}", diagnosis.cause, diagnosis.remedy)),
            None => failure,
        })
    }

    /// Returns a K3s server to its state before the restore, wherever the restore stopped. Every
    /// part is idempotent.
    pub(super) async fn roll_back_k3s(
        &self,
        server: &mut RestoreServer,
        states: &[RestoreServerState],
    ) -> Result<(), Failure> {
        server.wait_for_earlier_reset().await?;
        let stamp = self.fence.stamp();
        let backup_name = backup_dir_name(stamp);
        let is_saved = server.list_data_dir("server/db").await?.contains(&backup_name);
        let had_store = is_saved || self.has_old_store(server, states);
        if is_saved || !had_store {
            self.discard_store(server).await?;
        }
        server.remove_marker_files().await?;
        if is_saved {
            let (from, to) = (
                server.data_path(&format!("server/db/{backup_name}")),
                server.data_path("server/db/etcd"),
            );
            server.client.apply(vec![Change::Move { from, to }]).await?;
        }
        if !server.restore_backup(stamp).await? && !had_store {
            // This server was added or replaced after the restore, and now joins the old cluster.
            server.remove_credentials().await?;
        }
        Ok(())
    }
}

impl RestoreServer {
    /// Waits for a reset that an interrupted run may have left running.
    async fn wait_for_earlier_reset(&mut self) -> Result<(), Failure> {
        if self.client.wait_until_idle(RESET_TIMEOUT_MS).await? {
            return Ok(());
        }
        let message = format!("{}: the reset of an earlier run is still running", self.name);
        Err(Failure::new(ExitCode::HostFailed, message))
    }

    /// Removes the marker files that tell K3s that it has already joined (`joined-…`, K3s
    /// before 2022) or was just reset.
    pub(super) async fn remove_marker_files(&mut self) -> Result<(), Failure> {
        let names = self.list_data_dir("server/db").await?;
        let markers =
            names.iter().filter(|name| name.starts_with("joined-") || *name == "reset-flag");
        let remove =
            |name: &String| Change::Remove { path: self.data_path(&format!("server/db/{name}")) };
        let changes: Vec<Change> = markers.map(remove).collect();
        if changes.is_empty() { Ok(()) } else { Ok(self.client.apply(changes).await?) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_restores_raise_the_revision_but_not_beyond_the_clock() {
        let mut revision = 5000;
        for minute in 0..100 {
            let restored = restored_revision(1_800_000_000 + minute * 60, revision);
            assert!(restored > revision);
            revision = restored + 5000;
        }
        assert!(restored_revision(1_800_006_000, 0) > revision, "a cluster that is down");
        assert!(restored_revision(0, revision) > revision, "a clock that is wrong");
    }
}
