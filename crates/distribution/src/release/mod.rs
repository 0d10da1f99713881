//! Finds the files of a release on the control node, or downloads them.

mod checked;
mod download;
mod elf;
mod images;

use std::io::Read as _;
use std::path::{Path, PathBuf};

use k3sup_rs_core::fs::expand_home;

pub use checked::check_once;
pub use download::{DownloadError, ReleaseDownloader};
pub use images::check_image_archives;

/// Makes a path absolute, expanding `~/` to the current user's home directory.
pub fn expand_path(path: &str) -> PathBuf {
    let path = expand_home(path);
    std::path::absolute(&path).unwrap_or(path)
}

/// Checks that the program at `path` runs on `architecture`, as `uname -m` names it.
pub fn check_architecture(path: &Path, architecture: &str) -> Result<(), String> {
    let mut header = Vec::new();
    let read = std::fs::File::open(path)
        .and_then(|file| file.take(elf::HEADER_BYTES as u64).read_to_end(&mut header));
    read.map_err(|error| error.to_string())?;
    elf::architecture_mismatch(&header, architecture).map_or(Ok(()), Err)
}

/// Checks that the program at `path` is as long as its headers say, unlike an unfinished download.
pub fn check_completeness(path: &Path) -> Result<(), String> {
    let file = std::fs::File::open(path).map_err(|error| error.to_string())?;
    let size = file.metadata().map_err(|error| error.to_string())?.len();
    match elf::required_size(&object::ReadCache::new(file)) {
        Some(required) if size < required => Err(format!(
            "it is truncated to {size} of at least {required} bytes; download or copy it again"
        )),
        _ => Ok(()),
    }
}

/// Returns the version of the Kubernetes program at `path`, if the control node can run it.
pub fn program_version(path: &Path) -> Option<String> {
    let output = std::process::Command::new(path).arg("--version").output().ok()?;
    Some(String::from_utf8(output.stdout).ok()?.strip_prefix("Kubernetes ")?.trim().to_owned())
}
