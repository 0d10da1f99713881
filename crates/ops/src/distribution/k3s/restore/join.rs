//! Starts the nodes of a restored K3s cluster, whose credentials may differ from those they know.
//!
//! `intent.first` is the server that was reset, which the others join. The fence's `stamp` is the
//! timestamp in the names of this restore's backups.

use k3sup_rs_cluster::fence::FenceOperation;
use k3sup_rs_core::error::Failure;
use serde_json::json;

use crate::playbook_run::PlaybookOutcome;
use crate::restore::execution::Execution;
use crate::restore::server::RestoreServer;
use crate::restore::servers::RestoreServers;

impl Execution<'_> {
    /// Brings up all nodes, and restarts the agents or gives them the new token.
    pub(super) async fn join_k3s(
        &self,
        servers: &mut RestoreServers<'_>,
    ) -> Result<PlaybookOutcome, Failure> {
        let is_restore = self.intent.operation == FenceOperation::Restore;
        if is_restore {
            self.forget_node_passwords(servers).await?;
        }
        // Unless the reset was completed, the agents have only ever seen the old data.
        if self.intent.operation == FenceOperation::Rollback && self.intent.cluster.is_none() {
            return self.bring_up(self.participants_pattern(), None).await;
        }
        let first = servers.get(&self.intent.first)?;
        let has_new_credentials =
            is_restore && first.has_new_credentials(self.fence.stamp()).await?;
        let agent_action = if has_new_credentials && !self.has_unknown_agent_token(first) {
            "new-token"
        } else {
            "restart"
        };
        let variables = json!({ "k3s_after_restore": agent_action }).to_string();
        self.bring_up(self.participants_pattern(), Some(variables)).await
    }

    /// Returns whether agents use a separate token that the inventory lacks. They must never get
    /// the servers' token.
    fn has_unknown_agent_token(&self, server: &RestoreServer) -> bool {
        let is_set = server.k3s_installation().is_some_and(|it| !it.is_own && it.has_agent_token());
        let host = self.job.inventory.host(&server.name);
        is_set && host.is_none_or(|host| host.settings().agent_token().is_none())
    }

    /// Deletes the node passwords that the snapshot has for the hosts of the inventory.
    async fn forget_node_passwords(&self, servers: &mut RestoreServers<'_>) -> Result<(), Failure> {
        let nodes = servers.connected.iter().filter_map(|server| server.location.k3s.as_ref());
        let mut names: Vec<String> = nodes.map(|node| node.name.clone()).collect();
        names.extend(self.job.inventory.agents().map(|host| host.name.clone()));
        let first = servers.get(&self.intent.first)?;
        if first.runs_api() {
            return first.forget_passwords(&names).await;
        }
        // The first server only runs etcd, so there is no API until the other servers have joined.
        self.bring_up(Some(self.intent.servers.join(",")), None).await?;
        match servers.participants(self.intent).find(|server| server.runs_api()) {
            Some(server) => server.forget_passwords(&names).await,
            None => Ok(()),
        }
    }
}
