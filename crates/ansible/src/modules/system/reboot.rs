//! The `reboot` module: reboots the host and waits for it to come back.
//!
//! The module refuses to run if `is_here` is set, which means that the host is the control node.
//! Its waits set `through_cuts`, which lets them continue while the host is unreachable.

use k3sup_rs_cluster::protocol::{Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::files::edit::file_read;
use crate::modules::host_commands::{query_command, run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, Wait, WaitCondition, module_spec,
    unexpected_response,
};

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
}

fn observe(_: &Map<String, Json>) -> Vec<Read> {
    vec![file_read(BOOT_ID_PATH)]
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    if input.is_here {
        return Err(PlanError::failed("refusing to reboot the control node"));
    }
    let boot = match host_state.get(&file_read(BOOT_ID_PATH))? {
        ReadResult::File(Some(boot)) => text(boot),
        ReadResult::File(None) => {
            return Err(PlanError::failed(format!("{BOOT_ID_PATH} does not exist")));
        }
        other => return Err(unexpected_response(other)),
    };
    let delay = args.pre_reboot_delay.max(1).to_string();
    let command = args.reboot_command.as_deref().unwrap_or("shutdown -r now");
    let mut plan = ModulePlan::default();
    plan.change(run(&["/bin/sh", "-c", SCRIPT, &delay, command]), "a reboot was requested");
    plan.set_result("rebooted", true);
    plan.set_result("elapsed", 0);
    let timeout_ms = args.reboot_timeout.unwrap_or(600) * 1000;
    let test = args.test_command.as_deref().unwrap_or("whoami");
    let test = Wait {
        delay_ms: args.post_reboot_delay * 1000,
        through_cuts: true,
        ..Wait::new(
            format!("`{test}` to succeed"),
            query_command(&["/bin/sh", "-c", test]),
            WaitCondition::Succeeds,
            timeout_ms,
            1000,
        )
    };
    let boot_wait = Wait::new(
        "the host to come back up",
        file_read(BOOT_ID_PATH),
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
