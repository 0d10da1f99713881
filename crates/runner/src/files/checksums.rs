//! The checksums of a fetched file.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;

use k3sup_rs_core::digest::Sha256;
use serde_json::{Map, Value as Json, json};
use sha1::Digest as _;

/// The checksums of the bytes that have been read.
pub(super) struct Checksums {
    pub(super) bytes: u64,
    sha256: Sha256,
    /// Those that Ansible reports. They take several times as long.
    shown: Option<(sha1::Sha1, md5::Md5)>,
}

impl Checksums {
    pub(super) fn new(are_shown: bool) -> Self {
        Self { bytes: 0, sha256: Sha256::default(), shown: are_shown.then(Default::default) }
    }

    /// Returns the checksums to report for the file at `path`, if its content has the hash `sha256`.
    pub(super) fn of_equal_file(path: &Path, sha256: &str, are_shown: bool) -> Option<Self> {
        if are_shown {
            return Self::of_file(path).ok().filter(|checksums| checksums.sha256() == sha256);
        }
        (k3sup_rs_ssh::hashes().hash(path).ok()? == sha256).then(|| Self::new(false))
    }

    fn of_file(path: &Path) -> io::Result<Self> {
        let mut reader = BufReader::with_capacity(1 << 18, File::open(path)?);
        let mut checksums = Self::new(true);
        while let part @ [_, ..] = reader.fill_buf()? {
            checksums.add(part);
            let length = part.len();
            reader.consume(length);
        }
        Ok(checksums)
    }

    pub(super) fn add(&mut self, part: &[u8]) {
        self.bytes += part.len() as u64;
        self.sha256.update(part);
        if let Some((sha1, md5)) = &mut self.shown {
            sha1.update(part);
            md5.update(part);
        }
    }

    pub(super) fn sha256(&self) -> String {
        hex::encode(self.sha256.clone().finalize())
    }

    /// Returns the fields of the task's result.
    pub(super) fn into_fields(self, changed: bool, destination: &Path) -> Map<String, Json> {
        let (sha1, md5) = self
            .shown
            .map(|(sha1, md5)| (hex::encode(sha1.finalize()), hex::encode(md5.finalize())))
            .unzip();
        let fields = json!({
            "changed": changed,
            "dest": destination.to_string_lossy(),
            "checksum": sha1,
            "remote_checksum": sha1,
            "md5sum": md5,
            "remote_md5sum": null,
        });
        fields.as_object().cloned().unwrap_or_default()
    }
}
