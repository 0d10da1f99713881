//! Controls OpenRC services through `rc-service` and `rc-update`.

use std::path::Path;

use k3sup_rs_cluster::protocol::error::HostResult;
use k3sup_rs_cluster::protocol::{ServiceAction, ServiceFacts};

use super::{check_action_result, query, run};

/// The runlevel whose services start at boot.
const RUNLEVEL: &str = "default";

/// Derives a service's state from the exit status of `rc-service NAME status` (OpenRC's
/// `functions.sh`): 0 started, 3 stopped, 8 starting, 32 crashed.
pub(super) async fn facts(name: &str) -> HostResult<ServiceFacts> {
    if !Path::new("/etc/init.d").join(name).exists() {
        return Ok(ServiceFacts::default());
    }
    let status = query(&["rc-service", "--nocolor", name, "status"]).await?.status;
    let pid_file = std::fs::read_to_string(format!("/run/{name}.pid")).ok();
    Ok(ServiceFacts {
        exists: true,
        active: status == 0,
        starting: status == 8,
        failed: status == 32,
        enabled: Path::new("/etc/runlevels").join(RUNLEVEL).join(name).exists(),
        pid: pid_file.and_then(|text| text.trim().parse().ok()).filter(|_| status == 0),
        active_since_unix_ms: None,
    })
}

pub(super) async fn apply_action(
    name: &str,
    action: ServiceAction,
    timeout_ms: u64,
) -> HostResult<()> {
    let argv: &[&str] = match action {
        // These flags make both commands idempotent.
        ServiceAction::Start => &["rc-service", "--nocolor", "--ifstopped", name, "start"],
        ServiceAction::Stop => &["rc-service", "--nocolor", "--ifstarted", name, "stop"],
        ServiceAction::Restart | ServiceAction::Reload => {
            &["rc-service", "--nocolor", name, action.verb()]
        }
        ServiceAction::Enable => &["rc-update", "--quiet", "add", name, RUNLEVEL],
        ServiceAction::Disable => {
            if !facts(name).await?.enabled {
                return Ok(());
            }
            &["rc-update", "--quiet", "delete", name, RUNLEVEL]
        }
    };
    let output = run(argv, timeout_ms).await?;
    check_action_result(
        name,
        action,
        &output,
        &format!("see /var/log/{name}.log on the host for details"),
    )
}
