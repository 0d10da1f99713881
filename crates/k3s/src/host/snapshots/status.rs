//! Reports the age of a K3s server's newest snapshot, on disk and in S3. K3s does not need to be
//! running.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use chrono::{DateTime, Local};
use k3sup_rs_cluster::snapshots::SnapshotName;
use k3sup_rs_cluster::snapshots::schedule::Schedule;
use k3sup_rs_core::error::chain;
use k3sup_rs_node::node::snapshots::s3::Bucket;
use k3sup_rs_protocol::HostError;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::k3s::installed::K3sInstallation;
use k3sup_rs_protocol::layout::K3sNode;
use k3sup_rs_protocol::snapshots::ServerSnapshotStatus;

use super::s3::S3Settings;

/// K3s's default for `etcd-snapshot-schedule-cron` (`pkg/cli/cmds/server.go`).
const DEFAULT_SCHEDULE: &str = "0 */12 * * *";

/// The grace period before a late snapshot or upload is reported, in seconds.
const GRACE_S: u64 = 600;

/// The timeout for listing the bucket. It is short because a user is waiting for `status`.
const LIST_TIMEOUT: Duration = Duration::from_secs(8);

/// Handles [`k3sup_rs_protocol::MeasureRequest::K3sSnapshots`]. `lab_root` is the root
/// directory of a simulated lab host, or `None` on a real host.
pub async fn snapshot_status(
    lab_root: Option<&Path>,
    node: &K3sNode,
) -> HostResult<Option<ServerSnapshotStatus>> {
    // K3s writes this file once, when the server becomes a member of etcd.
    let name_file = Path::new(&node.data_dir).join("server/db/etcd/name");
    let Ok(joined_at) = std::fs::metadata(name_file).and_then(|file| file.modified()) else {
        return Ok(None);
    };
    let joined_s = joined_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let installed = super::settings(lab_root, node).await?;
    let newest = newest_local(&super::directory(node, &installed))?;
    let now_s = k3sup_rs_executor::files::unix_ms() / 1000;
    let mut snapshot_status = local_status(&installed, newest.as_ref(), joined_s, now_s);
    snapshot_status.node.clone_from(&node.name);
    if let Some(s3) = S3Settings::from_installation(&installed) {
        match list_bucket(s3, node, &installed).await {
            Ok(uploaded) => add_uploads(&mut snapshot_status, &uploaded, now_s),
            Err(reason) => snapshot_status.set_listing_failure(Some(&reason)),
        }
    }
    Ok(Some(snapshot_status))
}

fn newest_local(directory: &str) -> HostResult<Option<SnapshotName>> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(|error| HostError::io("list", directory, &error))?,
    };
    let files = entries.flatten().filter(|entry| entry.metadata().is_ok_and(|file| file.len() > 0));
    let names = files.filter_map(|entry| SnapshotName::parse(entry.file_name().to_str()?));
    Ok(names.max_by_key(|name| name.unix_s))
}

fn local_status(
    installed: &K3sInstallation,
    newest: Option<&SnapshotName>,
    joined_s: u64,
    now_s: u64,
) -> ServerSnapshotStatus {
    let text = installed.setting("etcd-snapshot-schedule-cron").unwrap_or(DEFAULT_SCHEDULE);
    let schedule =
        Schedule::parse(text).ok().filter(|_| !installed.is_on("etcd-disable-snapshots"));
    let due_after = |unix_s: u64| {
        let time = DateTime::from_timestamp(unix_s.try_into().ok()?, 0)?.with_timezone(&Local);
        u64::try_from(schedule.as_ref()?.next(&time)?.timestamp()).ok()
    };
    let last_unix_s = newest.map(|name| name.unix_s);
    let due = due_after(last_unix_s.unwrap_or(0).max(joined_s));
    ServerSnapshotStatus {
        schedule: schedule.as_ref().map_or_default(Schedule::to_string),
        last: newest.map(SnapshotName::to_string),
        last_unix_s,
        next_unix_s: due.filter(|due| *due > now_s).or_else(|| due_after(now_s)),
        overdue: due.is_some_and(|due| now_s > due.saturating_add(GRACE_S)),
        ..ServerSnapshotStatus::default()
    }
}

fn add_uploads(snapshot_status: &mut ServerSnapshotStatus, uploaded: &[SnapshotName], now_s: u64) {
    let node_uploads = uploaded.iter().filter(|name| name.is_of_node(&snapshot_status.node));
    snapshot_status.uploaded_unix_s = node_uploads.map(|name| name.unix_s).max();
    // K3s prunes S3 across all servers, so a newer snapshot from another server also counts.
    let is_missing = |last: u64| {
        now_s > last.saturating_add(GRACE_S) && uploaded.iter().all(|name| name.unix_s < last)
    };
    snapshot_status.not_in_s3 = snapshot_status.last_unix_s.is_some_and(is_missing).then(|| {
        "K3s has not uploaded the newest snapshot; see the K3s log for the reason".to_owned()
    });
}

async fn list_bucket(
    s3: S3Settings,
    node: &K3sNode,
    installed: &K3sInstallation,
) -> Result<Vec<SnapshotName>, String> {
    let attempts = s3.resolve(node).await?.client_configs(installed, LIST_TIMEOUT).into_iter();
    let attempts =
        attempts.map(|config| Box::pin(async move { Bucket::open(&config)?.names().await }));
    let result = futures::future::select_ok(attempts).await;
    result.map(|(names, _)| names).map_err(|error| chain(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;
    const NOW: u64 = 500_000 * HOUR;

    fn snapshot_status(
        setting: (&str, &str),
        age_s: Option<u64>,
        member_for_s: u64,
    ) -> ServerSnapshotStatus {
        let settings = [(setting.0.to_owned(), vec![setting.1.to_owned()])].into();
        let newest = age_s.map(|age| SnapshotName::new("etcd-snapshot", "s1", NOW - age, false));
        let installed = K3sInstallation { settings, ..K3sInstallation::default() };
        let found = local_status(&installed, newest.as_ref(), NOW - member_for_s, NOW);
        ServerSnapshotStatus { node: "s1".to_owned(), ..found }
    }

    #[test]
    fn a_snapshot_is_overdue_only_if_the_schedule_asked_for_one() {
        let hourly = ("etcd-snapshot-schedule-cron", "@every 1h");
        assert!(!snapshot_status(hourly, Some(HOUR + 60), 9 * HOUR).overdue);
        assert!(snapshot_status(hourly, Some(2 * HOUR), 9 * HOUR).overdue);
        assert!(snapshot_status(hourly, None, 9 * HOUR).overdue);
        assert!(!snapshot_status(hourly, None, 60).overdue, "the server has just joined");
        assert!(!snapshot_status(("etcd-disable-snapshots", "true"), None, 99 * HOUR).overdue);
    }

    #[test]
    fn an_upload_is_missing_only_if_s3_has_nothing_as_new() {
        let with = |node: &str, age_s: u64| {
            let mut found = snapshot_status(("debug", "true"), Some(HOUR), 9 * HOUR);
            add_uploads(&mut found, &[SnapshotName::new("x", node, NOW - age_s, false)], NOW);
            (found.uploaded_unix_s.map(|time| NOW - time), found.not_in_s3.is_some())
        };
        assert_eq!(with("s1", HOUR), (Some(HOUR), false));
        assert_eq!(with("s1", 5 * HOUR), (Some(5 * HOUR), true));
        assert_eq!(with("s2", 60), (None, false));
    }
}
