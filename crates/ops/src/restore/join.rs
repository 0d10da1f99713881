//! The last step of a restore: the playbook of `up` starts or joins every node that is not up.

use serde_json::json;

use super::super::playbook::{Finished, Purpose};
use super::super::{kubeconfig, up};
use super::drive::Drive;
use super::hosts::{Server, Servers};
use super::token;
use crate::cluster::fence::{FENCE, Fence, Operation, Stage};
use crate::cluster::restore::Seen;
use crate::error::Failure;
use crate::run::address::said;
use crate::template::Engine;

impl Drive<'_> {
    /// Brings up all nodes, updates this machine's credentials, and records that in the first server's fence.
    pub(super) async fn join(
        &self,
        servers: &mut Servers<'_>,
        seen: &[Seen],
    ) -> Result<(), Failure> {
        let first = &self.intent.first;
        let host = seen.iter().find(|host| host.name == *first);
        let ca_hash = host.and_then(|host| host.disk.as_ref()?.ca_hash.as_deref());
        if let Some(warning) = token::make_current(&self.verb.inventory, &self.token, ca_hash)? {
            self.verb.tell("token", &warning)?;
        }
        if self.verb.is_k3s() {
            let finished = self.join_k3s(servers).await?;
            // The CAs may have changed.
            kubeconfig::keep(&finished.inventory, &finished.reach).await?;
        } else {
            up::keep_bundle(&self.bring_up(servers, self.all_taking_part(), None).await?).await?;
        }
        if host.is_some_and(|host| host.fence.is_some()) {
            let fence = Fence { stage: Stage::Open, joined: true, ..self.fence.clone() };
            servers.get(first)?.fence(&fence, FENCE).await?;
        }
        Ok(())
    }

    async fn join_k3s(&self, servers: &mut Servers<'_>) -> Result<Finished, Failure> {
        let restores = self.intent.operation == Operation::Restore;
        if restores {
            self.forget_node_passwords(servers).await?;
        }
        // Unless the reset was completed, the agents have never seen other data than the old.
        if self.intent.operation == Operation::Rollback && self.intent.cluster.is_none() {
            return self.bring_up(servers, self.all_taking_part(), None).await;
        }
        let first = servers.get(&self.intent.first)?;
        let is_new = restores && first.has_new_credentials(self.fence.stamp()).await?;
        let agents =
            if is_new && !self.has_unknown_agent_token(first) { "new-token" } else { "restart" };
        let variables = json!({ "k3s_after_restore": agents }).to_string();
        self.bring_up(servers, self.all_taking_part(), Some(variables)).await
    }

    /// Whether agents have a token of their own that the inventory lacks. They must never get the servers' token.
    fn has_unknown_agent_token(&self, server: &Server) -> bool {
        let installed = server.installed();
        let is_set = installed.is_some_and(|k3s| {
            k3s.setting("agent-token").or(k3s.setting("agent-token-file")).is_some()
        });
        let host = self.verb.inventory.host(&server.name);
        is_set && host.is_none_or(|host| said(&Engine::new(), &host.vars, "agent_token").is_none())
    }

    /// Deletes the node passwords that the snapshot has for the hosts of the inventory.
    async fn forget_node_passwords(&self, servers: &mut Servers<'_>) -> Result<(), Failure> {
        let nodes = servers.reached.iter().filter_map(|server| server.place.k3s.as_ref());
        let mut names: Vec<String> = nodes.map(|node| node.name.clone()).collect();
        names.extend(self.verb.inventory.agents().map(|host| host.name.clone()));
        let has_api =
            |server: &Server| server.place.k3s.as_ref().is_some_and(|node| node.duties.api);
        let first = servers.get(&self.intent.first)?;
        if has_api(first) {
            return first.forget_passwords(&names).await;
        }
        // The first server only runs etcd, so there is no API until the other servers have joined.
        self.bring_up(servers, Some(self.intent.servers.join(",")), None).await?;
        match servers.taking_part(self.intent).find(|server| has_api(server)) {
            Some(server) => server.forget_passwords(&names).await,
            None => Ok(()),
        }
    }

    /// Runs the playbook of `up`. Reports agents and load balancers that are unreachable.
    async fn bring_up(
        &self,
        servers: &mut Servers<'_>,
        limit: Option<String>,
        variables: Option<String>,
    ) -> Result<Finished, Failure> {
        let mut args = self.verb.args.part(limit);
        args.extra_vars.extend(variables.clone());
        let finished = self.play(servers, &args, up::PLAYBOOK, Purpose::Up).await?;
        if !finished.summary.unreachable.is_empty() {
            let names = finished.summary.unreachable.join(",");
            let variables = variables.map(|json| format!(" -e '{json}'"));
            let text = format!(
                "cannot reach {names}; when that works again, run `k3sup-rs up --limit {names}{}`",
                variables.unwrap_or_default()
            );
            self.verb.tell("unreachable", &text)?;
        }
        Ok(finished)
    }
}
