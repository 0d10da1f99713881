//! What `k3sup-rs preflight --fix` mends: the memory control group that the kernel of a Raspberry Pi keeps
//! off. It takes a word on the kernel's command line, and a restart of the machine.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use k3sup_rs_ansible::inventory::{Host, Inventory};
use k3sup_rs_cluster::checks::Finding;
use k3sup_rs_cluster::checks::boot::{COMMAND_LINES, with_memory_control_group};
use k3sup_rs_cluster::protocol::{Change, CommandSpec, Done, FileContent, Observed, Read};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_runner::reach::Reach;
use k3sup_rs_ssh::{RemoteError, Session};

use crate::operation::ActiveOperation;
use crate::{Context, server};

/// How long a machine may take to come back.
const RESTART_TIME: Duration = Duration::from_secs(600);

/// How often it is looked whether it is back.
const PAUSE: Duration = Duration::from_secs(5);

/// Longest command line that the kernel takes from the firmware, with room to spare.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// How long the order to restart may take, in milliseconds.
const ORDER_TIMEOUT_MS: u64 = 30_000;

/// Mends the hosts that `findings` call fixable, after asking; gives whether there were any.
///
/// # Errors
/// A host that could not be mended, or did not come back; or nobody agreed.
pub(super) async fn fix(
    context: &Context,
    inventory: &Inventory,
    reach: &Reach,
    findings: &[Finding],
) -> Result<bool, Failure> {
    let named = findings.iter().filter(|found| found.fixable).filter_map(|found| {
        let name = found.host.as_deref()?;
        inventory.host(name)
    });
    let hosts: Vec<&Host> = named.collect();
    if hosts.is_empty() {
        context.warning("note: there is nothing that --fix could mend");
        return Ok(false);
    }
    let names: Vec<&str> = hosts.iter().map(|host| host.name.as_str()).collect();
    let names = names.join(", ");
    context.confirm(&format!("Turn the memory control group on and restart {names}?"))?;
    let mut work = ActiveOperation::start(context, "preflight --fix", inventory)?;
    // No kubelet runs without it, so nobody misses them.
    let done = join_all(hosts.iter().map(|host| restarted_with_memory(reach, host))).await;
    let mut failed = Vec::new();
    for (host, done) in hosts.iter().zip(done) {
        match &done {
            Ok(told) => context.warning(&format!("{}: {told}", host.name)),
            Err(why) => failed.push(format!("{}: {why}", host.name)),
        }
        work.note(&host.name, "the memory control group", done.map(Some));
    }
    work.end(if failed.is_empty() {
        Ok(true)
    } else {
        Err(Failure::new(ExitCode::HostFailed, failed.join("\n")))
    })
}

/// Turns the memory control group of one machine on; says what was done.
async fn restarted_with_memory(reach: &Reach, host: &Host) -> Result<String, String> {
    let mut session = server::session(reach, host).await.map_err(|failure| failure.message)?;
    let (path, mode, text) = command_line(session.as_mut()).await?;
    if let Some(wanted) = with_memory_control_group(&text) {
        // The partition is FAT, which knows no second names for a file: the old text is written again.
        let old = put(&format!("{path}.before-k3sup"), mode, text);
        change(session.as_mut(), vec![old, put(&path, mode, wanted)]).await?;
    }
    let before = boot(session.as_mut()).await?;
    restart(session.as_mut()).await?;
    drop(session);
    let end = Instant::now() + RESTART_TIME;
    loop {
        tokio::time::sleep(PAUSE).await;
        if let Ok(mut session) = server::session(reach, host).await
            && boot(session.as_mut()).await.is_ok_and(|now| now != before)
        {
            return Ok(format!("restarted with the memory control group by {path}"));
        }
        if Instant::now() > end {
            let minutes = RESTART_TIME.as_secs() / 60;
            return Err(format!(
                "it was restarted and is not back after {minutes} minutes; {path}.before-k3sup has the old \
                 command line"
            ));
        }
    }
}

/// The file with the kernel's command line: its path, mode and text.
async fn command_line(session: &mut dyn Session) -> Result<(String, u32, String), String> {
    for path in COMMAND_LINES {
        let look = Read::Path { path: path.to_owned(), follow: true, hash: false };
        let read = Read::File { path: path.to_owned(), bytes_max: LINE_BYTES_MAX };
        if let [Observed::Path(Some(facts)), Observed::File(Some(bytes))] =
            ask(session, vec![look, read]).await?.as_slice()
        {
            let text = String::from_utf8_lossy(bytes).into_owned();
            return Ok((path.to_owned(), facts.mode, text));
        }
    }
    Err(format!("the kernel's command line is in none of {}", COMMAND_LINES.join(", ")))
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

/// What is another after each start of the machine: the kernel's name for it, and when its first process
/// began, which tells in a container, too.
async fn boot(session: &mut dyn Session) -> Result<(Bytes, String), String> {
    let file = |path: &str| Read::File { path: path.to_owned(), bytes_max: 4096 };
    let reads = vec![file("/proc/sys/kernel/random/boot_id"), file("/proc/1/stat")];
    match ask(session, reads).await?.as_slice() {
        [Observed::File(Some(id)), Observed::File(Some(stat))] => {
            Ok((id.clone(), began(&String::from_utf8_lossy(stat))))
        }
        _ => Err("the kernel does not say when it was started".to_owned()),
    }
}

/// The field `starttime` of `/proc/PID/stat` (`proc_pid_stat(5)`); the second one may have blanks.
fn began(stat: &str) -> String {
    let rest = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    rest.split_whitespace().nth(19).unwrap_or_default().to_owned()
}

async fn restart(session: &mut dyn Session) -> Result<(), String> {
    let argv = vec!["reboot".to_owned()];
    let order = CommandSpec { argv, timeout_ms: ORDER_TIMEOUT_MS, ..CommandSpec::default() };
    match session.change(vec![Change::Run(order)]).await {
        // The machine may be gone before it answers.
        Err(RemoteError::Unreachable { .. }) => Ok(()),
        Err(error) => Err(error.to_string()),
        Ok(answers) => match answers.into_iter().next() {
            Some(Ok(Done::Output(output))) if output.status != 0 => {
                let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
                Err(format!("`reboot` ended with status {}: {said}", output.status))
            }
            Some(Err(error)) => Err(error.to_string()),
            _ => Ok(()),
        },
    }
}

async fn ask(session: &mut dyn Session, reads: Vec<Read>) -> Result<Vec<Observed>, String> {
    let answers = session.read(reads).await.map_err(|error| error.to_string())?;
    answers.into_iter().map(|answer| answer.map_err(|error| error.to_string())).collect()
}

async fn change(session: &mut dyn Session, changes: Vec<Change>) -> Result<(), String> {
    let answers = session.change(changes).await.map_err(|error| error.to_string())?;
    answers.into_iter().try_for_each(|answer| answer.map(drop).map_err(|error| error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn when_a_process_began_is_found_behind_its_name() {
        let stat = "1 (a ) b) S 0 1 1 0 -1 4194560 5 6 7 8 9 10 11 12 20 0 1 0 4711 99 100";
        assert_eq!(began(stat), "4711");
        assert_eq!(began("nonsense"), "");
    }
}
