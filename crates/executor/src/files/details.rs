//! Reads the metadata that only playbooks use, without starting a process.

use std::fs::Metadata;
use std::io::Read as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{ChangeResult, PathDetails};

use super::inspect::{open, stat, stat_following_links};
use super::{absolute, lstat};

/// The number of bytes from which the content type is determined.
const HEAD_BYTES: u64 = 64 * 1024;

/// The offset, signature and media type of common binary formats, named as by file(1).
const SIGNATURES: [(usize, &[u8], &str); 12] = [
    (0, b"\x1f\x8b", "application/gzip"),
    (0, b"BZh", "application/x-bzip2"),
    (0, b"\xfd7zXZ\0", "application/x-xz"),
    (0, b"\x28\xb5\x2f\xfd", "application/zstd"),
    (0, b"PK\x03\x04", "application/zip"),
    (257, b"ustar", "application/x-tar"),
    (0, b"!<arch>\ndebian", "application/vnd.debian.binary-package"),
    (0, b"\xed\xab\xee\xdb", "application/x-rpm"),
    (0, b"\x89PNG", "image/png"),
    (0, b"\xff\xd8\xff", "image/jpeg"),
    (0, b"GIF8", "image/gif"),
    (0, b"SQLite format 3\0", "application/vnd.sqlite3"),
];

/// Returns the result of `Change::Inspect`. It never fails, because the preceding changes have
/// succeeded.
pub(crate) fn report(path: &str) -> ChangeResult {
    ChangeResult::Path(stat(path, false, false).ok().flatten().map(Box::new))
}

/// Returns the details of `path`, or `None` if it does not exist. The flags and the content type
/// are those of a link itself, even with `follow`.
pub(crate) fn details(path: &str, follow: bool) -> HostResult<Option<PathDetails>> {
    let path = absolute(path)?;
    let Some(own) = lstat(path)? else { return Ok(None) };
    let metadata = if follow { stat_following_links(path)? } else { Some(own.clone()) };
    let Some(metadata) = metadata else { return Ok(None) };
    // Opening a device may have side effects, and so may reading a file of size 0 in `/proc`.
    let file = (own.is_file() || own.is_dir()).then(|| open(path).ok()).flatten();
    let flags = file.as_ref().and_then(|file| rustix::fs::ioctl_getflags(file).ok());
    let mut head = Vec::new();
    let (mime_type, charset) = match (inode_type(&own), file) {
        (Some(name), _) => (name, "binary"),
        (None, Some(file)) if (&file).take(HEAD_BYTES).read_to_end(&mut head).is_ok() => {
            content_type(&head)
        }
        (None, _) => ("unknown", "unknown"),
    };
    Ok(Some(PathDetails {
        blocks: metadata.blocks(),
        block_size: metadata.blksize(),
        device_type: metadata.rdev(),
        flags: flags.map_or(0, |flags| flags.bits()),
        mime_type: mime_type.to_owned(),
        charset: charset.to_owned(),
    }))
}

/// Returns the media type of anything but a regular file with content.
fn inode_type(metadata: &Metadata) -> Option<&'static str> {
    Some(match metadata.file_type() {
        kind if kind.is_dir() => "inode/directory",
        kind if kind.is_symlink() => "inode/symlink",
        kind if kind.is_block_device() => "inode/blockdevice",
        kind if kind.is_char_device() => "inode/chardevice",
        kind if kind.is_fifo() => "inode/fifo",
        kind if kind.is_socket() => "inode/socket",
        _ if metadata.len() == 0 => "inode/x-empty",
        _ => return None,
    })
}

/// Returns the media type and character set of a file that starts with `head`.
fn content_type(head: &[u8]) -> (&'static str, &'static str) {
    let is_control = |byte: &u8| matches!(byte, 0..=6 | 14..=26 | 28..=31 | 127);
    if head.iter().any(is_control) {
        return (binary_type(head), "binary");
    }
    let charset = match std::str::from_utf8(head) {
        Ok(text) if text.is_ascii() => "us-ascii",
        Err(error) if error.error_len().is_some() => "iso-8859-1",
        // `head` may end within a character.
        _ => "utf-8",
    };
    (text_type(&String::from_utf8_lossy(head)), charset)
}

fn binary_type(head: &[u8]) -> &'static str {
    if head.starts_with(b"\x7fELF") {
        // Byte 16 starts `e_type` (elf(5)), which is 3 for position-independent code.
        return match head.get(16) {
            Some(3) => "application/x-pie-executable",
            _ => "application/x-executable",
        };
    }
    let matches = |(offset, signature, _): &&(usize, &[u8], &str)| {
        head.get(*offset..).is_some_and(|rest| rest.starts_with(signature))
    };
    let fallback =
        if head.starts_with(b"%PDF-") { "application/pdf" } else { "application/octet-stream" };
    SIGNATURES.iter().find(matches).map_or(fallback, |(.., name)| name)
}

fn text_type(text: &str) -> &'static str {
    let first_line = text.lines().next().unwrap_or_default().to_lowercase();
    let is_script = first_line.starts_with("#!");
    let is_shell = |word: &str| matches!(word, "sh" | "bash" | "dash" | "ksh" | "zsh");
    match first_line.as_str() {
        line if is_script && line.contains("python") => "text/x-script.python",
        line if is_script && line.contains("perl") => "text/x-perl",
        line if is_script && line.split(['/', ' ']).any(is_shell) => "text/x-shellscript",
        line if line.starts_with("<?xml") => "text/xml",
        line if line.starts_with("<!doctype html") || line.starts_with("<html") => "text/html",
        _ if text.trim_start().starts_with(['{', '['])
            && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok() =>
        {
            "application/json"
        }
        _ => "text/plain",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_types_are_named_as_by_file() {
        for (head, expected) in [
            (&b"hello\n"[..], ("text/plain", "us-ascii")),
            ("gr\u{fc}n\n".as_bytes(), ("text/plain", "utf-8")),
            (b"gr\xfcn\n", ("text/plain", "iso-8859-1")),
            (b"#!/usr/bin/env bash\n", ("text/x-shellscript", "us-ascii")),
            (b"{\"a\": 1}\n", ("application/json", "us-ascii")),
            (b"[section]\n", ("text/plain", "us-ascii")),
            (b"\x1f\x8b\x08\0", ("application/gzip", "binary")),
            (b"\0\x01", ("application/octet-stream", "binary")),
        ] {
            assert_eq!(content_type(head), expected);
        }
    }
}
