//! Node records that a restored K3s cluster must not keep.

use k3sup_rs_cluster::protocol::CommandSpec;
use k3sup_rs_core::error::Failure;

use super::shell::COMMAND_MS;
use crate::restore::server::RestoreServer;

impl RestoreServer {
    /// Runs `kubectl` against this host's API server as K3s's administrator.
    async fn kubectl(&mut self, arguments: &[&str]) -> Result<(), Failure> {
        let Some(node) = &self.location.k3s else { return Ok(()) };
        let first =
            [&node.binary, "kubectl", "--cache-dir=/dev/null", "--kubeconfig", &node.kubeconfig];
        let argv = first.iter().chain(arguments).map(|word| (*word).to_owned()).collect();
        let command = CommandSpec { argv, timeout_ms: COMMAND_MS, ..CommandSpec::default() };
        Ok(self.client.run(command).await?)
    }

    /// Deletes a node that no longer exists, its password and its pods.
    pub(super) async fn forget_k3s_node(&mut self, name: &str) -> Result<(), Failure> {
        self.kubectl(&["delete", "node", "--ignore-not-found", "--", name]).await?;
        self.forget_passwords(&[name.to_owned()]).await?;
        // The pod garbage collector does the same after a minute. Until then the pods are listed as running.
        let selector = format!("--field-selector=spec.nodeName={name}");
        let pods =
            ["delete", "pods", "--all-namespaces", "--force", "--grace-period=0", "--wait=false"];
        self.kubectl(&[&pods[..], &[&selector]].concat()).await
    }

    /// Deletes the passwords of these nodes. A host may have been reinstalled since the snapshot, and each node sets
    /// its password again when it next registers.
    pub(super) async fn forget_passwords(&mut self, names: &[String]) -> Result<(), Failure> {
        let secrets: Vec<String> =
            names.iter().map(|name| format!("{name}.node-password.k3s")).collect();
        let mut arguments =
            vec!["--namespace", "kube-system", "delete", "secret", "--ignore-not-found", "--"];
        arguments.extend(secrets.iter().map(String::as_str));
        self.kubectl(&arguments).await
    }
}
