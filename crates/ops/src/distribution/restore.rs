//! The parts of a restore that differ between distributions.
//!
//! A fence is a file on each server that records the restore; while it is closed, the server's node
//! cannot start. `stamp` is the timestamp part of the restore ID, which appears in the names of
//! backups.

use async_trait::async_trait;
use k3sup_rs_cluster::fence::Fence;
use k3sup_rs_cluster::restore::{RestoreIntent, RestoreServerState};
use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::snapshots::SnapshotView;
use k3sup_rs_protocol::{Change, Read};
use k3sup_rs_safeguards::NodeLocation;
use k3sup_rs_template::Vars;

use crate::playbook_run::PlaybookOutcome;
use crate::restore::execution::Execution;
use crate::restore::job::RestoreJob;
use crate::restore::server::RestoreServer;
use crate::restore::servers::RestoreServers;

/// Decides whether a restore may start. Nothing has been changed when a check fails.
#[async_trait(?Send)]
pub(crate) trait RestoreChecks {
    /// Checks that this kind of cluster can be restored or recovered at all.
    fn check_supported(
        &self,
        _job: &RestoreJob<'_>,
        _servers: &RestoreServers<'_>,
        _states: &[RestoreServerState],
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// Checks the servers, of which `first` is reset, from its own data if `is_recovery`.
    async fn check_servers(
        &self,
        job: &RestoreJob<'_>,
        servers: &mut RestoreServers<'_>,
        first: &str,
        is_recovery: bool,
    ) -> Result<(), Failure>;

    /// Checks that the servers can read the format of `snapshot`. The built-in store reads both.
    fn check_snapshot_format(&self, _snapshot: &SnapshotView) -> Result<(), Failure> {
        Ok(())
    }

    /// Checks that the servers' version can take over the data of `snapshot`.
    async fn check_snapshot_version(
        &self,
        _job: &RestoreJob<'_>,
        _servers: &mut RestoreServers<'_>,
        _states: &[RestoreServerState],
        _snapshot: &SnapshotView,
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// Checks that the servers' version can take over the data from before the restore.
    async fn check_rollback(
        &self,
        _job: &RestoreJob<'_>,
        _servers: &mut RestoreServers<'_>,
        _states: &[RestoreServerState],
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// Explains what happens if the server `name`, which is left out, comes back.
    fn left_out_note(&self, name: &str) -> String;
}

/// Interprets the state of servers and snapshots during a restore.
#[async_trait(?Send)]
pub(crate) trait RestoreState {
    /// Completes `location` from the host's variables, because the node may not be installed yet.
    fn apply_inventory(&self, _location: &mut NodeLocation, _vars: &Vars) {}

    /// Returns whether `server` runs a member of the store.
    fn runs_store(&self, _server: &RestoreServer) -> bool {
        true
    }

    /// Returns the name of the server's node, if that can differ from its name in the inventory.
    fn adopted_node_name(&self, _server: &RestoreServer) -> Option<String> {
        None
    }

    /// Fills in which cluster the data on disk belongs to, if the disk does not record it.
    fn identify_cluster(&self, _server: &RestoreServer, _state: &mut RestoreServerState) {}

    /// Records in a new `fence` what later steps need to know about the cluster that is replaced.
    async fn record_old_cluster(
        &self,
        _servers: &mut RestoreServers<'_>,
        _intent: &RestoreIntent,
        _states: &[RestoreServerState],
        _fence: &mut Fence,
    ) {
    }

    /// Returns the ID by which the restored cluster is recognised later.
    fn restored_cluster_id(&self, intent: &RestoreIntent, server: &RestoreServer) -> String;

    /// Returns the request for the hash of the server's store at `revision`; 0 is the current one.
    fn store_hash_read(&self, server: &RestoreServer, revision: i64) -> Result<Read, Failure>;

    /// Returns the directory, below the data directory, where the restore `stamp` saves credentials.
    fn credentials_backup(&self, _stamp: &str) -> Option<String> {
        None
    }

    /// Returns the short hashes of the tokens that decrypt the bootstrap data in `snapshot`.
    fn bootstrap_keys<'a>(&self, _snapshot: &'a SnapshotView) -> &'a [String] {
        &[]
    }
}

/// Executes the steps of a restore. Every step can be repeated after an interruption.
#[async_trait(?Send)]
pub(crate) trait RestoreSteps {
    /// Does the work that can fail and needs no stopped server, before the first fence closes.
    async fn prepare_restore(
        &self,
        execution: &Execution<'_>,
        servers: &mut RestoreServers<'_>,
        states: &[RestoreServerState],
        has_snapshot: bool,
    ) -> Result<(), Failure>;

    /// Returns the advice for clients whose caches outlive the rollback of a reset. The old data
    /// returns with its old revision, which is below what clients of the restored cluster have seen.
    fn stale_caches_notice(&self) -> Option<&'static str> {
        None
    }

    /// Keeps the node on `server` from starting.
    async fn close_fence(&self, server: &mut RestoreServer, fence: &Fence) -> Result<(), Failure>;

    /// Makes the server `name` the only member of a new cluster.
    async fn reset_store(
        &self,
        execution: &Execution<'_>,
        servers: &mut RestoreServers<'_>,
        states: &[RestoreServerState],
        name: &str,
    ) -> Result<(), Failure>;

    /// Moves the server's store aside, so that it joins the restored cluster empty.
    async fn set_aside(&self, server: &mut RestoreServer, fence: &Fence) -> Result<(), Failure>;

    /// Returns `server` to its state before the restore.
    async fn bring_back(
        &self,
        execution: &Execution<'_>,
        server: &mut RestoreServer,
        states: &[RestoreServerState],
    ) -> Result<(), Failure>;

    /// Lets the node on `server` start again. Servers join the restored cluster at `first_url`.
    async fn open_fence(
        &self,
        execution: &Execution<'_>,
        server: &mut RestoreServer,
        first_url: Option<&str>,
    ) -> Result<(), Failure>;

    /// Starts or joins every node that is not up.
    async fn join_nodes(
        &self,
        execution: &Execution<'_>,
        servers: &mut RestoreServers<'_>,
    ) -> Result<PlaybookOutcome, Failure>;

    /// Returns the changes that remove the files which only an unfinished restore needs.
    fn cleanup(&self, _execution: &Execution<'_>, _server: &RestoreServer) -> Vec<Change> {
        Vec::new()
    }

    /// Deletes, through `server`, the record of the node `name`, which only the snapshot knew.
    async fn forget_stale_node(
        &self,
        server: &mut RestoreServer,
        name: &str,
    ) -> Result<(), Failure>;
}
