//! This host's fence file, which marks a server during a restore or after its cluster was replaced.
//! While the fence is closed, the server refuses to start. The file is read at startup, and written
//! when the node learns that its cluster has been superseded.

use std::io;

use k3sup_rs_cluster::fence::{FENCE_PATH, Fence, FenceOperation, FenceStage};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::files;
use k3sup_rs_store::store::types::ClusterId;

use super::identity::DataDir;
use super::records::unix_now;

/// Reads the fence, if there is one.
///
/// # Errors
/// Fails if the file is unreadable, in which case the fence counts as closed.
pub fn read(data: &DataDir) -> io::Result<Option<Fence>> {
    let path = data.path().join(FENCE_PATH);
    let Some(text) = files::read_private(&path)? else { return Ok(None) };
    serde_json::from_str(&text).map(Some).map_err(|error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()))
    })
}

/// Writes the fence durably.
pub fn write(data: &DataDir, fence: &Fence) -> io::Result<()> {
    files::create_private_directory(&data.path().join("server"))?;
    let text = serde_json::to_vec_pretty(fence).map_err(io::Error::other)?;
    files::write_private(&data.path().join(FENCE_PATH), &text)
}

/// Refuses to start if the fence is closed.
pub fn check(data: &DataDir) -> Result<(), Failure> {
    let path = data.path().join(FENCE_PATH);
    let fence = read(data).map_err(|error| {
        Failure::new(
            ExitCode::Refused,
            format!("this server is fenced, but its fence file cannot be read: {error}"),
        )
        .hint("run the restore again, or `k3sup-rs restore --rollback`")
    })?;
    match fence {
        Some(fence) if fence.is_closed() => Err(Failure::new(
            ExitCode::Refused,
            format!(
                "this server is fenced since {} by {}: {} ({})",
                time(fence.since_unix_s),
                fence.by,
                fence.reason,
                path.display()
            ),
        )
        .hint(format!("to lift the fence, from the control node: {}", fence.advice()))),
        _ => Ok(()),
    }
}

fn time(unix_s: u64) -> String {
    let since = std::time::UNIX_EPOCH.checked_add(std::time::Duration::from_secs(unix_s));
    since.map_or_else(
        || unix_s.to_string(),
        |time| humantime::format_rfc3339_seconds(time).to_string(),
    )
}

/// Fences this server because `superseding_cluster` has replaced its own cluster through a restore
/// or reset.
pub fn mark_superseded(data: &DataDir, superseding_cluster: ClusterId) -> io::Result<()> {
    let since_unix_s = unix_now();
    write(
        data,
        &Fence {
            restore_id: format!("{since_unix_s}-superseded"),
            operation: FenceOperation::Superseded,
            stage: FenceStage::Closed,
            reason: format!(
                "its cluster was restored or reset while it was offline, and is now \
                     cluster {superseding_cluster:x}; its data is outdated"
            ),
            since_unix_s,
            by: "the node itself".to_owned(),
            ..Fence::default()
        },
    )
}
