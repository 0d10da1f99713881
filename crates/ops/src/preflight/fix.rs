//! Implements `k3sup-rs preflight --fix`: enables the memory cgroup, which the Raspberry Pi kernel
//! disables by default. This requires a kernel command-line parameter and a reboot.

use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_cluster::checks::ClusterFacts;
use k3sup_rs_cluster::checks::boot::{COMMAND_LINES, with_memory_control_group};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::{CommandSpec, FileContent};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_runner::waiter::Waiter;
use k3sup_rs_ssh::RemoteError;

use crate::client::{ClientError, ClientResult, ErrorCause, HostClient, put_file};
use crate::operation::{OperationRequest, OperationSpec};
use crate::step_journal::StepJournal;
use crate::{Context, failures};

/// The timeout for a host to come back after a reboot.
const REBOOT_TIMEOUT: Duration = Duration::from_secs(600);

/// The interval between checks for whether the host is back.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The timeout of the `reboot` command, in milliseconds.
const REBOOT_COMMAND_TIMEOUT_MS: u64 = 30_000;

/// Fixes the hosts with fixable `findings`, after confirmation. Returns whether there were any.
///
/// # Errors
/// Fails if the user declines, or a host cannot be fixed or does not come back.
pub(super) async fn fix(
    context: &Context,
    inventory: &Inventory,
    connector: &InventoryConnector,
    cluster: &ClusterFacts,
    findings: &[Problem],
) -> Result<bool, Failure> {
    let fixable_hosts = findings
        .iter()
        .filter(|finding| finding.is_fixable)
        .filter_map(|finding| inventory.host(finding.host()?));
    let hosts: Vec<&Host> = fixable_hosts.collect();
    if hosts.is_empty() {
        context.warning("note: --fix found nothing that it can fix");
        return Ok(false);
    }
    // The built-in node runs without the memory cgroup. Only `reboot` keeps its quorum and pods.
    let is_idle =
        |host: &Host| !cluster.hosts.iter().any(|it| it.name == host.name && it.view.is_some());
    let describe = |host: &&Host| {
        format!("{} ({} a reboot)", host.name, if is_idle(host) { "with" } else { "without" })
    };
    let names: Vec<String> = hosts.iter().map(describe).collect();
    OperationRequest::new(context, OperationSpec::FIX_HOSTS, inventory)
        .run(async |operation| {
            operation.begin(&format!("Enable the memory cgroup on {}?", names.join(", "))).await?;
            enable_on_all(context, inventory, connector, &hosts, is_idle).await
        })
        .await
}

async fn enable_on_all(
    context: &Context,
    inventory: &Inventory,
    connector: &InventoryConnector,
    hosts: &[&Host],
    is_idle: impl Fn(&Host) -> bool,
) -> Result<bool, Failure> {
    let mut journal = StepJournal::start(context, "preflight --fix", inventory)?;
    let fixes =
        hosts.iter().map(|host| enable_memory_cgroup(context, connector, host, is_idle(host)));
    let outcome = join_all(fixes).await;
    let mut errors = Vec::new();
    for (host, outcome) in hosts.iter().zip(outcome) {
        let record = outcome.as_ref().cloned().map(Some);
        journal.record_step(&host.name, "enable the memory cgroup", record);
        match outcome {
            Ok(message) => context.warning(&format!("{}: {message}", host.name)),
            Err(failure) => errors.push(failure),
        }
    }
    journal.end(if errors.is_empty() {
        Ok(true)
    } else {
        Err(failures::combined(ExitCode::HostFailed, "cannot enable the memory cgroup", &errors))
    })
}

/// Enables the memory cgroup on one host. Returns a description of the change.
async fn enable_memory_cgroup(
    context: &Context,
    connector: &InventoryConnector,
    host: &Host,
    may_reboot: bool,
) -> Result<String, Failure> {
    let failed =
        |reason: String| Failure::new(ExitCode::HostFailed, format!("{}: {reason}", host.name));
    let mut client = HostClient::connect(connector, host).await?;
    let (path, mode, text) = command_line(&mut client).await?.ok_or_else(|| {
        let paths = COMMAND_LINES.join(", ");
        failed(format!("cannot find the kernel command line in any of {paths}"))
    })?;
    let put = |path, text: String| put_file(path, FileContent::Bytes(text.into()), mode);
    if let Some(new_text) = with_memory_control_group(&text) {
        // The partition is FAT, which has no hard links, so the backup is written as a copy.
        let write_backup = put(format!("{path}.before-k3sup"), text);
        client.apply(vec![write_backup, put(path.clone(), new_text)]).await?;
    }
    if !may_reboot {
        return Ok(format!(
            "the memory cgroup is enabled in {path}; the node is running, so reboot it with \
             `k3sup-rs reboot --all --limit {}`",
            host.name
        ));
    }
    let previous_boot = boot_identity(&mut client).await?;
    restart(&mut client).await?;
    drop(client);
    let mut waiter = Waiter::new(&host.name, REBOOT_TIMEOUT, POLL_INTERVAL);
    while waiter.retry(context, "it has not rebooted").await? {
        if let Ok(mut client) = HostClient::connect(connector, host).await
            && boot_identity(&mut client)
                .await
                .is_ok_and(|current_boot| current_boot != previous_boot)
        {
            return Ok(format!("rebooted with the memory cgroup enabled in {path}"));
        }
    }
    let minutes = REBOOT_TIMEOUT.as_secs() / 60;
    Err(failed(format!(
        "the host is not back {minutes} minutes after its reboot; {path}.before-k3sup has the old kernel command line"
    )))
}

/// Returns the path, mode and contents of the file with the kernel command line.
async fn command_line(client: &mut HostClient<'_>) -> ClientResult<Option<(String, u32, String)>> {
    for path in COMMAND_LINES.map(str::to_owned) {
        if let Some(file) = client.stat(path.clone()).await? {
            return Ok(Some((path.clone(), file.mode, client.read_text(path).await?)));
        }
    }
    Ok(None)
}

/// Returns values that change with every boot: the kernel's boot ID, and the start time of PID 1,
/// which also works in a container.
async fn boot_identity(client: &mut HostClient<'_>) -> ClientResult<(String, String)> {
    let id = client.read_text("/proc/sys/kernel/random/boot_id".to_owned()).await?;
    Ok((id, parse_start_time(&client.read_text("/proc/1/stat".to_owned()).await?)))
}

/// Returns the field `starttime` of `/proc/PID/stat` (`proc_pid_stat(5)`). The second field may
/// contain spaces.
fn parse_start_time(stat: &str) -> String {
    let rest = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    rest.split_whitespace().nth(19).unwrap_or_default().to_owned()
}

async fn restart(client: &mut HostClient<'_>) -> ClientResult<()> {
    let argv = vec!["reboot".to_owned()];
    let reboot =
        CommandSpec { argv, timeout_ms: REBOOT_COMMAND_TIMEOUT_MS, ..CommandSpec::default() };
    match client.run(reboot).await {
        // The host may go down before it responds.
        Err(ClientError {
            cause: ErrorCause::Connection(RemoteError::Unreachable { .. }), ..
        }) => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_time_is_parsed_after_the_process_name() {
        let stat = "1 (a ) b) S 0 1 1 0 -1 4194560 5 6 7 8 9 10 11 12 20 0 1 0 4711 99 100";
        assert_eq!(parse_start_time(stat), "4711");
        assert_eq!(parse_start_time("nonsense"), "");
    }
}
