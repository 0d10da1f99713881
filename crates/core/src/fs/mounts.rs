//! The kernel's table of the file systems that are mounted, in the format of `/proc/mounts`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use crate::observed::{Observed, ReadError};

/// The table of this process. Only Linux has it.
const OWN_TABLE: &str = "/proc/self/mounts";

/// A file system that is mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The device or share.
    pub source: String,
    /// The mount point, without links.
    pub point: PathBuf,
    /// The type of the file system.
    pub kind: String,
    /// The options, with commas.
    pub options: String,
}

impl Mount {
    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ');
        let (source, point) = (fields.next()?, unescape(fields.next()?)?);
        // Some file systems do not escape their source.
        let source = String::from_utf8_lossy_owned(unescape(source).unwrap_or(source.to_vec()));
        let mut text = || String::from_utf8_lossy(fields.next().unwrap_or_default()).into_owned();
        Some(Self {
            source,
            point: OsString::from_vec(point).into(),
            kind: text(),
            options: text(),
        })
    }
}

/// Decodes the octal escapes that the kernel writes for white space and backslashes.
fn unescape(field: &[u8]) -> Option<Vec<u8>> {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut bytes = parts.next()?.to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(3)?;
        bytes.push(u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok()?);
        bytes.extend(rest);
    }
    Some(bytes)
}

/// The mounts of a host, in the order in which they were made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mounts(Vec<Mount>);

impl Mounts {
    /// Reads the table of this host.
    pub fn of_this_host() -> Observed<Self> {
        Observed::read(OWN_TABLE, std::fs::read(OWN_TABLE))
            .into_known()
            .and_then(|table| Self::parse(&table).into_known())
            .into()
    }

    /// Parses a table. An empty one is unknown, because every host has a root.
    pub fn parse(table: &[u8]) -> Observed<Self> {
        let lines = table.trim_ascii_end().split(|byte| *byte == b'\n');
        let mounts = lines.map(Mount::parse).collect::<Option<_>>().map(Self);
        Observed::read("the mount table", mounts.ok_or("it is empty or has another format"))
    }

    /// Returns all mounts.
    pub fn all(&self) -> &[Mount] {
        &self.0
    }

    /// Returns the innermost mount that holds `path`. A later one covers an earlier one.
    pub fn holding(&self, path: &Path) -> Option<&Mount> {
        let above = self.0.iter().filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.as_os_str().len())
    }

    /// Returns the mount points that are `path` or below it.
    pub fn points_within(&self, path: &Path) -> impl Iterator<Item = &Path> {
        self.0.iter().map(|mount| &*mount.point).filter(move |point| point.starts_with(path))
    }
}

impl Observed<Mounts> {
    /// Returns whether a file system at `point` would hold `path`, but is not mounted.
    ///
    /// # Errors
    /// Fails if the answer depends on the table, and that is unknown.
    pub fn lacks(&self, point: &Path, path: &Path) -> Result<bool, ReadError> {
        if !path.starts_with(point) || point.parent().is_none() {
            return Ok(false);
        }
        Ok(self.known()?.holding(path).is_some_and(|holder| !holder.point.starts_with(point)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_and_latest_mount_holds_a_path() {
        let table = b"/dev/a / ext4 rw\nsystemd-1 /my\\040nas autofs rw\nnas:/x /my\\040nas nfs4 rw\n/dev/b /my\\040nas/ssd xfs rw\n";
        let mounts = Mounts::parse(table).into_known().unwrap();
        let kind = |path| mounts.holding(Path::new(path)).unwrap().kind.as_str();
        assert_eq!(
            ["/my nas/db", "/my nas/ssd/db", "/my nasty"].map(kind),
            ["nfs4", "xfs", "ext4"]
        );
    }

    #[test]
    fn an_empty_or_damaged_table_is_unknown() {
        for table in ["", "\n", "/dev/a / ext4 rw\ndamaged", "/dev/a /a\\9 ext4 rw"] {
            assert!(Mounts::parse(table.as_bytes()).known().is_err(), "{table}");
        }
    }
}
