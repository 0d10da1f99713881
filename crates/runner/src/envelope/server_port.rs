//! Refuses another `https-listen-port` for a working server of K3s.
//!
//! K3s keeps the old port in the kubeconfigs of its own components, so it does not start (k3s issue
//! 8030). After that attempt, pods may not reach the API although the setting has been rolled back.

use k3sup_rs_core::error::{ExitCode, Failure};

use super::plan::SettingChange;
use crate::Run;
use crate::hosts::host::HostRun;

const KEY: &str = "https-listen-port";
const DEFAULT_PORT: &str = "6443";

/// Fails if one of `changes` moves a working server to another port.
pub(super) fn check(run: &Run<'_>, changes: &[SettingChange]) -> Result<(), Failure> {
    let Some(change) = changes.iter().find(|it| it.name.strip_prefix("config.") == Some(KEY))
    else {
        return Ok(());
    };
    let wanted = change.after.as_deref().unwrap_or(DEFAULT_PORT);
    let installed = |host: &HostRun| {
        Some(host.facts()?.k3s.first()?.setting(KEY).unwrap_or(DEFAULT_PORT).to_owned())
    };
    let servers = run.hosts.iter().filter(|it| it.is_server() && run.cluster.is_ready(it.name()));
    let Some(port) = servers.filter_map(installed).find(|port| port != wanted) else {
        return Ok(());
    };
    let message = format!(
        "`{KEY}` cannot change from {port} to {wanted}: an existing server of K3s does not start with another port"
    );
    Err(Failure::new(ExitCode::Refused, message)
        .hint(format!("nothing was changed; set it to {port} again")))
}
