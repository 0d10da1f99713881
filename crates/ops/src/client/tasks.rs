//! Runs a task of this program on a host, as a process of its own with JSON as its input and output.

use k3sup_rs_protocol::{CommandSpec, HostError, Output, Read, ReadResult};
use serde::de::DeserializeOwned;
use serde_json::Value as Json;

use super::{ClientResult, ErrorCause, HostClient};

/// Tasks have time limits of their own.
const TIMEOUT_MS: u64 = 7 * 24 * 3600 * 1000;

impl HostClient<'_> {
    /// Runs `k3sup-rs host-task NAME`. The `input` may hold secrets.
    pub(crate) async fn task<T: DeserializeOwned>(
        &mut self,
        name: &str,
        input: &Json,
        changes_host: bool,
    ) -> ClientResult<T> {
        let command = CommandSpec {
            // This is the executor, which may run from memory.
            argv: ["/proc/self/exe", "host-task", name].map(str::to_owned).into(),
            stdin: Some(input.to_string().into()),
            timeout_ms: TIMEOUT_MS,
            ..CommandSpec::default()
        };
        let Output { status, stdout, stderr, .. } = if changes_host {
            self.run_unchecked(command).await?
        } else {
            expect_reply!(self, self.read(Read::Command(command)).await?, ReadResult::Output(output) => output)?
        };
        if status != 0 {
            let stderr = String::from_utf8_lossy(&stderr);
            let reason = stderr.trim().strip_prefix("error: ");
            let reason = reason.map_or_else(
                || format!("the task `{name}` ended with status {status}: {stderr}"),
                str::to_owned,
            );
            return Err(self.error(ErrorCause::Instruction(HostError::other(reason))));
        }
        serde_json::from_slice(&stdout).map_err(|_| self.error(ErrorCause::UnexpectedReply))
    }
}
