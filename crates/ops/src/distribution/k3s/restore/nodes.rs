//! Node records that a restored K3s cluster must not keep.

use k3sup_rs_core::error::Failure;
use k3sup_rs_kube::escape;
use k3sup_rs_protocol::{ApiAction, Change, CommandSpec};

use super::shell::COMMAND_MS;
use crate::restore::server::RestoreServer;

fn password_path(node: &str) -> String {
    format!("/api/v1/namespaces/kube-system/secrets/{}.node-password.k3s", escape(node))
}

impl RestoreServer {
    /// Deletes the objects at `paths`. `kubectl delete` would wait forever for one that K3s creates
    /// again at once, as it does with a server's own password after a reset.
    async fn delete_objects(
        &mut self,
        paths: impl IntoIterator<Item = String>,
    ) -> Result<(), Failure> {
        let Some(node) = &self.location.k3s else { return Ok(()) };
        let delete = |path| Change::Kubernetes { api: node.api(), action: ApiAction::Delete(path) };
        Ok(self.client.apply(paths.into_iter().map(delete).collect()).await?)
    }

    /// Deletes a node that no longer exists, its password and its pods.
    pub(super) async fn forget_k3s_node(&mut self, name: &str) -> Result<(), Failure> {
        self.delete_objects([format!("/api/v1/nodes/{}", escape(name)), password_path(name)])
            .await?;
        let Some(node) = &self.location.k3s else { return Ok(()) };
        // The pod garbage collector does the same after a minute. Until then the pods are listed as running.
        let selector = format!("--field-selector=spec.nodeName={name}");
        let kubectl =
            [&node.binary, "kubectl", "--cache-dir=/dev/null", "--kubeconfig", &node.kubeconfig];
        let pods =
            ["delete", "pods", "--all-namespaces", "--force", "--grace-period=0", "--wait=false"];
        let argv = kubectl.into_iter().chain(pods).map(str::to_owned).chain([selector]).collect();
        let command = CommandSpec { argv, timeout_ms: COMMAND_MS, ..CommandSpec::default() };
        Ok(self.client.run(command).await?)
    }

    /// Deletes the passwords of these nodes. A host may have been reinstalled since the snapshot, and each node sets
    /// its password again when it next registers.
    pub(super) async fn forget_passwords(&mut self, names: &[String]) -> Result<(), Failure> {
        self.delete_objects(names.iter().map(|name| password_path(name))).await
    }
}
