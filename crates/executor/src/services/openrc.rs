//! Controls OpenRC services through `rc-service` and `rc-update`.

use std::path::Path;

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{ServiceAction, ServiceFacts};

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
    Ok(ServiceFacts {
        exists: true,
        active: status == 0,
        starting: status == 8,
        failed: status == 32,
        enabled: Path::new("/etc/runlevels").join(RUNLEVEL).join(name).exists(),
        pid: main_pid(Path::new("/run"), name).filter(|_| status == 0),
        active_since_unix_ms: None,
    })
}

/// Returns the process of a service. Under supervise-daemon, the PID file names the supervisor.
fn main_pid(run_dir: &Path, name: &str) -> Option<u32> {
    [format!("openrc/options/{name}/child_pid"), format!("{name}.pid")]
        .into_iter()
        .find_map(|file| std::fs::read_to_string(run_dir.join(file)).ok()?.trim().parse().ok())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_of_a_supervised_service_is_not_its_supervisor() {
        let run_dir = tempfile::tempdir().unwrap();
        std::fs::write(run_dir.path().join("k3s.pid"), "426\n").unwrap();
        assert_eq!(main_pid(run_dir.path(), "k3s"), Some(426));
        let options = run_dir.path().join("openrc/options/k3s");
        std::fs::create_dir_all(&options).unwrap();
        std::fs::write(options.join("child_pid"), "428").unwrap();
        assert_eq!(main_pid(run_dir.path(), "k3s"), Some(428));
    }
}
