//! Runs the short commands of a restore on a K3s server.

use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::CommandSpec;

use crate::restore::server::RestoreServer;

/// The timeout of a short command on a server.
pub(super) const COMMAND_MS: u64 = 60_000;

/// The timeout for copying a store.
const COPY_MS: u64 = 30 * 60 * 1000;

impl RestoreServer {
    /// Lists a directory below the data directory. One that does not exist is empty.
    pub(super) async fn list_data_dir(
        &mut self,
        relative_path: &str,
    ) -> Result<Vec<String>, Failure> {
        Ok(self.client.list_dir(self.data_path(relative_path)).await?)
    }

    /// Runs a shell script in the `server` directory of the data directory. It stops at the first error.
    pub(super) async fn run_script(
        &mut self,
        script: &str,
        arguments: &[&str],
    ) -> Result<(), Failure> {
        let words = ["sh", "-ec", script, "sh"].into_iter().chain(arguments.iter().copied());
        let argv = words.map(str::to_owned).collect();
        let cwd = Some(self.data_path("server"));
        let command = CommandSpec { argv, cwd, timeout_ms: COPY_MS, ..CommandSpec::default() };
        Ok(self.client.run(command).await?)
    }
}
