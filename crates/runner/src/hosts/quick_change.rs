//! Recognizes the changes that may share a round trip with the work of other tasks.

use k3sup_rs_protocol::{Change, FileContent};

/// The size of the largest file that is written quickly.
const CONTENT_BYTES_MAX: usize = 64 * 1024;

/// Returns the path of a change that is small, runs no command and removes nothing.
pub(crate) fn path_of_quick_change(change: &Change) -> Option<&str> {
    match change {
        Change::PutFile { path, content, validate, .. } if validate.is_empty() => {
            let size = match content {
                FileContent::Bytes(bytes) => bytes.len(),
                FileContent::Secret(text) => text.0.expose().len(),
                FileContent::CopyOf { .. } | FileContent::Local { .. } => return None,
            };
            (size <= CONTENT_BYTES_MAX).then_some(path.as_str())
        }
        Change::MakeDirectory { path, .. }
        | Change::Link { path, .. }
        | Change::SetAttributes { path, .. }
        | Change::Inspect { path } => Some(path),
        _ => None,
    }
}
