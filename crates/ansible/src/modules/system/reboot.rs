//! The `reboot` module: reboots the host and waits for it to come back.
//!
//! The module refuses to run if `is_here` is set, which means that the host is the control node.
//! Its waits set `through_cuts`, which lets them continue while the host is unreachable.

use k3sup_rs_protocol::{Change, Read};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::files::edit::file_read;
use crate::modules::host_commands::{probe_command, run};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, Wait, WaitCondition, module_spec,
    path_read,
};
use crate::modules::wait_condition::text_of;

/// The file with the kernel's unique boot ID (random(4)).
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// Runs the reboot command (`$1`) in the background after `$0` seconds, so that it outlives the
/// response and the connection.
const SCRIPT: &str = r#"nohup /bin/sh -c "sleep $0; $1" >/dev/null 2>&1 </dev/null &"#;

pub(crate) static REBOOT: ModuleSpec = module_spec(
    "reboot",
    &[
        "pre_reboot_delay",
        "pre_reboot_delay_sec",
        "post_reboot_delay",
        "post_reboot_delay_sec",
        "reboot_timeout",
        "reboot_timeout_sec",
        "connect_timeout",
        "connect_timeout_sec",
        "test_command",
        "msg",
        "search_paths",
        "boot_time_command",
        "reboot_command",
    ],
    &[],
    observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "pre_reboot_delay_sec", default)]
    pre_reboot_delay: u64,
    #[serde(alias = "post_reboot_delay_sec", default)]
    post_reboot_delay: u64,
    #[serde(alias = "reboot_timeout_sec")]
    reboot_timeout: Option<u64>,
    test_command: Option<String>,
    reboot_command: Option<String>,
    #[serde(alias = "connect_timeout_sec")]
    connect_timeout: Option<u64>,
    msg: Option<String>,
    search_paths: Option<Vec<String>>,
    boot_time_command: Option<String>,
}

/// Returns the read whose result differs after a reboot.
fn boot_read(args: &Args) -> Read {
    match (&args.boot_time_command, args.connect_timeout) {
        (None, None) => file_read(BOOT_ID_PATH),
        (None, seconds) => probe_command(&format!("cat {BOOT_ID_PATH}"), seconds),
        (Some(line), seconds) => probe_command(line, seconds),
    }
}

/// Returns the shell line that reboots the host.
fn reboot_line(host_state: &HostState, args: &Args) -> Result<String, PlanError> {
    let message = shell_words::quote(args.msg.as_deref().unwrap_or("Reboot initiated by Ansible"));
    let line = match &args.reboot_command {
        Some(line) => line.trim().to_owned(),
        // BusyBox has no `shutdown`.
        None if host_state.facts()?.os_id == "alpine" => "reboot".to_owned(),
        None => format!("shutdown -r now {message}"),
    };
    let Some(directories) = args.search_paths.as_ref().filter(|_| !line.starts_with('/')) else {
        return Ok(line);
    };
    let (program, arguments) = line.split_once(' ').unwrap_or((&line, ""));
    let paths: Vec<String> = directories.iter().map(|path| format!("{path}/{program}")).collect();
    host_state.require_reads(paths.iter().map(|path| path_read(path, false)))?;
    for path in &paths {
        if host_state.path(path, false)?.is_some() {
            return Ok(format!("{} {arguments}", shell_words::quote(path)));
        }
    }
    let directories = directories.join(", ");
    Err(PlanError::failed(format!("cannot find `{program}` in `search_paths`: {directories}")))
}

fn reboot_change(delay_s: u64, command: &str) -> Change {
    run(&["/bin/sh", "-c", SCRIPT, &delay_s.to_string(), command])
}

/// Returns whether `change` is the one with which this module reboots a host.
pub(crate) fn is_reboot(change: &Change) -> bool {
    matches!(change, Change::Run(command) if command.argv.iter().any(|word| word == SCRIPT))
}

fn observe(_: &Map<String, Json>) -> Vec<Read> {
    vec![file_read(BOOT_ID_PATH)]
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    if input.is_here {
        return Err(PlanError::failed("refusing to reboot the control node"));
    }
    let boot = text_of(host_state.get(&boot_read(&args))?);
    if boot.is_empty() {
        let source = args.boot_time_command.as_deref().unwrap_or(BOOT_ID_PATH);
        return Err(PlanError::failed(format!(
            "cannot detect a reboot: `{source}` yields nothing"
        )));
    }
    let command = reboot_line(host_state, &args)?;
    let mut plan = ModulePlan::default();
    plan.change(reboot_change(args.pre_reboot_delay.max(1), &command), "a reboot was requested");
    if args.reboot_command.is_some() {
        plan.warn_unused(input, &["msg"], "`reboot_command` is run as it is");
    }
    plan.set_result("rebooted", true);
    plan.set_result("elapsed", 0);
    let timeout_ms = args.reboot_timeout.unwrap_or(600) * 1000;
    let test = args.test_command.as_deref().unwrap_or("whoami");
    let test = Wait {
        delay_ms: args.post_reboot_delay * 1000,
        through_cuts: true,
        ..Wait::new(
            format!("`{test}` to succeed"),
            probe_command(test, None),
            WaitCondition::Succeeds,
            timeout_ms,
            1000,
        )
    };
    let boot_wait = Wait::new(
        "the host to come back up",
        boot_read(&args),
        WaitCondition::Rebooted { boot },
        timeout_ms,
        1000,
    );
    plan.wait = Some(Wait {
        delay_ms: args.pre_reboot_delay.max(1) * 1000,
        through_cuts: true,
        then: Some(Box::new(test)),
        ..boot_wait
    });
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::QuorumHazard;

    #[test]
    fn a_reboot_counts_as_a_restart_of_the_node() {
        let hazard = |change| QuorumHazard::from_change(&change, "k3s");
        assert_eq!(hazard(reboot_change(1, "reboot")), Some(QuorumHazard::Restarts));
        assert_eq!(hazard(run(&["/bin/sh", "-c", "uptime"])), None);
    }
}
