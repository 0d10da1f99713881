//! Uploads files from the control node that are too large for one message. Each part is read as it
//! is sent, so the whole file is never held in memory.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use k3sup_rs_core::limits::PART_BYTES_MAX;
use k3sup_rs_executor::files::PART_SUFFIX;
use k3sup_rs_protocol::{Change, FileContent, HostError, Request};
use tokio::task::JoinHandle;

use super::Progress;

/// A group of changes that are sent together, or a single change that is sent in parts.
pub(super) enum ChangeGroup {
    /// Changes that each fit in a message.
    Batch(Vec<Change>),
    /// A change that does not fit in a message.
    Upload(Upload),
}

/// Splits `changes` into groups, preserving their order and giving each large upload its own group.
pub(super) fn group_changes(changes: Vec<Change>) -> Vec<ChangeGroup> {
    let mut groups = Vec::new();
    for change in changes {
        match Upload::from_change(change) {
            Ok(upload) => groups.push(ChangeGroup::Upload(upload)),
            Err(change) => match groups.last_mut() {
                Some(ChangeGroup::Batch(batch)) => batch.push(*change),
                _ => groups.push(ChangeGroup::Batch(vec![*change])),
            },
        }
    }
    groups
}

/// Returns whether `change` needs an [`Upload`].
pub(super) fn is_sent_in_parts(change: &Change) -> bool {
    matches!(change, Change::PutFile { content: FileContent::Local { .. }, .. })
}

/// A large file to upload.
pub(super) struct Upload {
    /// The source path on the control node.
    source_path: String,
    size: u64,
    /// The path of the partial file on the host.
    part_path: String,
    /// The change that moves the file into place.
    final_change: Change,
}

impl Upload {
    fn from_change(mut change: Change) -> Result<Self, Box<Change>> {
        if let Change::PutFile { path, content, .. } = &mut change
            && let FileContent::Local { path: from, sha256, size } = content
        {
            let part_path = format!("{path}{PART_SUFFIX}");
            let (from, size) = (from.clone(), *size);
            *content = FileContent::CopyOf { path: part_path.clone(), sha256: sha256.clone() };
            return Ok(Self { source_path: from, size, part_path, final_change: change });
        }
        Err(Box::new(change))
    }

    /// Returns the file's parts in order.
    pub(super) async fn parts(&self) -> Result<Parts, HostError> {
        let from = self.source_path.clone();
        let opened = tokio::task::spawn_blocking(move || File::open(from)).await;
        let opened = opened.unwrap_or_else(|error| Err(io::Error::other(error)));
        let file = opened.map_err(|error| HostError::io("read", &self.source_path, &error))?;
        let (from, part_path) = (self.source_path.clone(), self.part_path.clone());
        let mut parts = Parts {
            file: Arc::new(file),
            source_path: from,
            part_path,
            size: self.size,
            offset: 0,
            pending_read: None,
        };
        parts.read_ahead();
        Ok(parts)
    }

    /// Returns the changes that follow the last part: move the file into place if its hash matches,
    /// then remove the partial file.
    pub(super) fn finish(self) -> Vec<Change> {
        vec![self.final_change, Change::Remove { path: self.part_path }]
    }
}

/// One part of an upload: the request, and the raw bytes that follow it.
pub(super) struct Part {
    pub(super) request: Request,
    pub(super) bytes: Vec<u8>,
}

/// The parts of a file. Each part is read while the previous one is sent.
pub(super) struct Parts {
    file: Arc<File>,
    source_path: String,
    part_path: String,
    size: u64,
    /// The offset of the part that is being read ahead.
    offset: u64,
    pending_read: Option<JoinHandle<io::Result<Vec<u8>>>>,
}

impl Parts {
    fn read_ahead(&mut self) {
        let (file, offset) = (Arc::clone(&self.file), self.offset);
        let remaining_bytes =
            usize::try_from(self.size.saturating_sub(offset)).unwrap_or(usize::MAX);
        self.pending_read = Some(tokio::task::spawn_blocking(move || {
            let mut bytes = vec![0; remaining_bytes.min(PART_BYTES_MAX)];
            file.read_exact_at(&mut bytes, offset).map(|()| bytes)
        }));
    }

    /// Returns how much of the file has been handed out.
    pub(super) fn progress(&self) -> Progress {
        Progress::Pushing { sent: self.offset, total: self.size }
    }

    /// Returns the next part, or `None` after the last one. An empty file has one part.
    pub(super) async fn next(&mut self) -> Result<Option<Part>, HostError> {
        let Some(ahead) = self.pending_read.take() else { return Ok(None) };
        let read = ahead.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        let bytes = read.map_err(|error| HostError::io("read", &self.source_path, &error))?;
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let request = Request::Part { path: self.part_path.clone(), offset: self.offset, length };
        self.offset += u64::from(length);
        if self.offset < self.size {
            self.read_ahead();
        }
        Ok(Some(Part { request, bytes }))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn put(content: FileContent) -> Change {
        Change::PutFile {
            path: "/x".to_owned(),
            content,
            mode: 0o755,
            owner: None,
            group: None,
            backup: false,
            validate: Vec::new(),
        }
    }

    #[tokio::test]
    async fn large_file_is_sent_in_parts_and_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("long");
        let content: Vec<u8> = (0..PART_BYTES_MAX + 10).map(|n| n.to_le_bytes()[0]).collect();
        std::fs::write(&path, &content).unwrap();
        let local = FileContent::Local {
            path: path.to_str().unwrap().to_owned(),
            sha256: "ab".to_owned(),
            size: content.len() as u64,
        };
        let short = || put(FileContent::Bytes(Bytes::new()));
        let mut runs = group_changes(vec![short(), short(), put(local), short()]).into_iter();
        assert!(matches!(runs.next(), Some(ChangeGroup::Batch(changes)) if changes.len() == 2));
        let Some(ChangeGroup::Upload(upload)) = runs.next() else { panic!("no upload") };
        let (mut parts, mut sent) = (upload.parts().await.unwrap(), Vec::new());
        while let Some(part) = parts.next().await.unwrap() {
            let Request::Part { path, offset, length } = &part.request else { panic!("no part") };
            assert_eq!((path.as_str(), *offset), ("/x.k3sup-part", sent.len() as u64));
            assert_eq!(*length as usize, part.bytes.len());
            sent.extend_from_slice(&part.bytes);
        }
        assert_eq!(sent, content);
        let last = upload.finish();
        assert!(
            matches!(&last[0], Change::PutFile { content: FileContent::CopyOf { path, .. }, .. }
            if path == "/x.k3sup-part")
        );
        assert!(matches!(&last[1], Change::Remove { path } if path == "/x.k3sup-part"));
        assert!(matches!(runs.next(), Some(ChangeGroup::Batch(changes)) if changes.len() == 1));
    }
}
