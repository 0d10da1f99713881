//! The timer on a node. It is a service of its own, so it behaves alike under systemd and OpenRC.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::backup::{self, Consent, Scope, UNLISTED};
use crate::{Config, NodeState, Result, now_unix_s, repository, storage};

/// The interval at which the configuration and the clock are read, since both may change.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The time after which a failed backup is tried again, and a new volume gets its first.
const RETRY_DELAY: Duration = Duration::from_mins(15);

/// The same while the API or the repository does not respond, which is usual just after a boot.
const SHORT_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Backs up on the schedule in the configuration at `path`, and makes up for a missed time.
pub async fn serve(path: &Path) -> Result<()> {
    // A full disk cannot record a run, so the service remembers it too.
    let mut run_unix_s = NodeState::read(&Config::read(path)?).run_unix_s;
    let mut retry_at = Instant::now() + SHORT_RETRY_DELAY;
    loop {
        // The first pause lets the node start before its volumes are read.
        tokio::time::sleep(POLL_INTERVAL).await;
        let (config, now) = (Config::read(path)?, now_unix_s());
        let is_due = run_unix_s > now || config.next_after(run_unix_s).is_some_and(|it| it <= now);
        if is_due {
            run_unix_s = now;
        } else if retry_at > Instant::now() {
            continue;
        }
        let scope = if is_due { Scope::All } else { Scope::Outstanding };
        storage::retry_mount(&config).await;
        let state = backup::run(&config, scope, Consent::default()).await?;
        log(&state);
        retry_at = Instant::now() + retry_delay(&state);
        let has_saved = state.volumes.iter().any(|it| it.failure.is_none());
        if is_due
            && has_saved
            && let Err(reason) = repository::maintain(&config).await
        {
            tracing::warn!("{reason}");
        }
    }
}

/// The problem of a node on which [`serve`] does not run.
pub(crate) const STOPPED: &str =
    "the service k3sup-volumes is not running, so no backup is scheduled; run `k3sup-rs up`";

/// Returns whether a process serves the configuration of this node, under any service manager.
pub(crate) fn is_running(config: &Config) -> bool {
    let arguments = format!("back-up-volumes\0{}/config.json", config.directory.display());
    let mut processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.any(|it| {
        std::fs::read_to_string(it.path().join("cmdline")).is_ok_and(|it| it.contains(&arguments))
    })
}

fn retry_delay(state: &NodeState) -> Duration {
    let lacks_api = state.problems.iter().any(|it| it.starts_with(UNLISTED));
    if state.lacks_repository || (lacks_api && state.volumes.iter().all(|it| it.failure.is_none()))
    {
        SHORT_RETRY_DELAY
    } else {
        RETRY_DELAY
    }
}

fn log(state: &NodeState) {
    for problem in &state.problems {
        tracing::warn!("{problem}");
    }
    for volume in &state.volumes {
        match (&volume.failure, &volume.last) {
            (Some(failure), _) => tracing::error!("{}: {failure}", volume.volume.claim),
            (None, Some(backup)) => tracing::info!("{}: saved the backup {backup}", backup.claim),
            (None, None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::VolumeState;

    #[test]
    fn only_a_run_that_has_moved_no_data_is_repeated_soon() {
        let failed = VolumeState { failure: Some("no".to_owned()), ..VolumeState::default() };
        let state = NodeState { volumes: vec![failed], ..NodeState::default() };
        assert_eq!(retry_delay(&state), RETRY_DELAY);
        assert_eq!(retry_delay(&NodeState { lacks_repository: true, ..state }), SHORT_RETRY_DELAY);
        let unlisted = NodeState { problems: vec![UNLISTED.to_owned()], ..NodeState::default() };
        assert_eq!(retry_delay(&unlisted), SHORT_RETRY_DELAY);
    }
}
