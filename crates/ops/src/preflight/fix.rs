//! Implements `k3sup-rs preflight --fix`: enables the memory cgroup, which the Raspberry Pi kernel
//! disables by default. This requires a kernel command-line parameter and a reboot.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use k3sup_rs_ansible::inventory::{Host, Inventory};
use k3sup_rs_cluster::checks::Finding;
use k3sup_rs_cluster::checks::boot::{COMMAND_LINES, with_memory_control_group};
use k3sup_rs_cluster::protocol::{
    Change, ChangeResult, CommandSpec, FileContent, Read, ReadResult,
};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::{RemoteError, Session};

use crate::operation::ActiveOperation;
use crate::{Context, server};

/// The timeout for a host to come back after a reboot.
const REBOOT_TIMEOUT: Duration = Duration::from_secs(600);

/// The interval between checks for whether the host is back.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The maximum size of the kernel command line file, well above what the kernel accepts from the
/// firmware.
const LINE_BYTES_MAX: u64 = 64 * 1024;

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
    findings: &[Finding],
) -> Result<bool, Failure> {
    let fixable_hosts = findings.iter().filter(|finding| finding.fixable).filter_map(|finding| {
        let name = finding.host.as_deref()?;
        inventory.host(name)
    });
    let hosts: Vec<&Host> = fixable_hosts.collect();
    if hosts.is_empty() {
        context.warning("note: --fix found nothing that it can fix");
        return Ok(false);
    }
    let names: Vec<&str> = hosts.iter().map(|host| host.name.as_str()).collect();
    let names = names.join(", ");
    context.confirm(&format!("Enable the memory cgroup and reboot {names}?"))?;
    let mut operation = ActiveOperation::start(context, "preflight --fix", inventory)?;
    // No kubelet runs without the memory cgroup, so rebooting these hosts in parallel disrupts
    // nothing.
    let outcome = join_all(hosts.iter().map(|host| enable_memory_cgroup(connector, host))).await;
    let mut errors = Vec::new();
    for (host, outcome) in hosts.iter().zip(outcome) {
        match &outcome {
            Ok(message) => context.warning(&format!("{}: {message}", host.name)),
            Err(reason) => errors.push(format!("{}: {reason}", host.name)),
        }
        operation.record_step(&host.name, "enable the memory cgroup", outcome.map(Some));
    }
    operation.end(if errors.is_empty() {
        Ok(true)
    } else {
        Err(Failure::new(ExitCode::HostFailed, errors.join("\n")))
    })
}

/// Enables the memory cgroup on one host and reboots it. Returns a description of the change.
async fn enable_memory_cgroup(
    connector: &InventoryConnector,
    host: &Host,
) -> Result<String, String> {
    let mut session = server::session(connector, host).await.map_err(|failure| failure.message)?;
    let (path, mode, text) = command_line(session.as_mut()).await?;
    if let Some(new_text) = with_memory_control_group(&text) {
        // The partition is FAT, which has no hard links, so the backup is written as a copy.
        let write_backup = put(&format!("{path}.before-k3sup"), mode, text);
        change(session.as_mut(), vec![write_backup, put(&path, mode, new_text)]).await?;
    }
    let previous_boot = boot_identity(session.as_mut()).await?;
    restart(session.as_mut()).await?;
    drop(session);
    let deadline = Instant::now() + REBOOT_TIMEOUT;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(mut session) = server::session(connector, host).await
            && boot_identity(session.as_mut())
                .await
                .is_ok_and(|current_boot| current_boot != previous_boot)
        {
            return Ok(format!("rebooted with the memory cgroup enabled in {path}"));
        }
        if Instant::now() > deadline {
            let minutes = REBOOT_TIMEOUT.as_secs() / 60;
            return Err(format!(
                "the host is not back {minutes} minutes after its reboot; \
                     {path}.before-k3sup has the old kernel command line"
            ));
        }
    }
}

/// Returns the path, mode and contents of the file with the kernel command line.
async fn command_line(session: &mut dyn Session) -> Result<(String, u32, String), String> {
    for path in COMMAND_LINES {
        let metadata_read = Read::Path { path: path.to_owned(), follow: true, hash: false };
        let read = Read::File { path: path.to_owned(), bytes_max: LINE_BYTES_MAX };
        if let [ReadResult::Path(Some(facts)), ReadResult::File(Some(bytes))] =
            read_all(session, vec![metadata_read, read]).await?.as_slice()
        {
            let text = String::from_utf8_lossy(bytes).into_owned();
            return Ok((path.to_owned(), facts.mode, text));
        }
    }
    Err(format!("cannot find the kernel command line in any of {}", COMMAND_LINES.join(", ")))
}

fn put(path: &str, mode: u32, text: String) -> Change {
    Change::PutFile {
        path: path.to_owned(),
        content: FileContent::Bytes(Bytes::from(text)),
        mode,
        owner: None,
        group: None,
        backup: false,
        validate: Vec::new(),
    }
}

/// Returns values that change with every boot: the kernel's boot ID, and the start time of PID 1,
/// which also works in a container.
async fn boot_identity(session: &mut dyn Session) -> Result<(Bytes, String), String> {
    let file = |path: &str| Read::File { path: path.to_owned(), bytes_max: 4096 };
    let reads = vec![file("/proc/sys/kernel/random/boot_id"), file("/proc/1/stat")];
    match read_all(session, reads).await?.as_slice() {
        [ReadResult::File(Some(id)), ReadResult::File(Some(stat))] => {
            Ok((id.clone(), parse_start_time(&String::from_utf8_lossy(stat))))
        }
        _ => Err("cannot read the boot ID or the start time of PID 1".to_owned()),
    }
}

/// Returns the field `starttime` of `/proc/PID/stat` (`proc_pid_stat(5)`). The second field may
/// contain spaces.
fn parse_start_time(stat: &str) -> String {
    let rest = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    rest.split_whitespace().nth(19).unwrap_or_default().to_owned()
}

async fn restart(session: &mut dyn Session) -> Result<(), String> {
    let argv = vec!["reboot".to_owned()];
    let reboot =
        CommandSpec { argv, timeout_ms: REBOOT_COMMAND_TIMEOUT_MS, ..CommandSpec::default() };
    match session.change(vec![Change::Run(reboot)]).await {
        // The host may go down before it responds.
        Err(RemoteError::Unreachable { .. }) => Ok(()),
        Err(error) => Err(error.to_string()),
        Ok(responses) => match responses.into_iter().next() {
            Some(Ok(ChangeResult::Output(output))) if output.status != 0 => {
                let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
                Err(format!("`reboot` exited with status {}: {stderr}", output.status))
            }
            Some(Err(error)) => Err(error.to_string()),
            _ => Ok(()),
        },
    }
}

async fn read_all(session: &mut dyn Session, reads: Vec<Read>) -> Result<Vec<ReadResult>, String> {
    let responses = session.read(reads).await.map_err(|error| error.to_string())?;
    responses.into_iter().map(|response| response.map_err(|error| error.to_string())).collect()
}

async fn change(session: &mut dyn Session, changes: Vec<Change>) -> Result<(), String> {
    let responses = session.change(changes).await.map_err(|error| error.to_string())?;
    responses
        .into_iter()
        .try_for_each(|response| response.map(drop).map_err(|error| error.to_string()))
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
