//! Compares the mounts of this host with those that `/etc/fstab` and systemd's mount units declare.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use super::fstab;

/// The table of the file systems that are mounted. Only Linux has it.
pub const MOUNT_TABLE: &str = "/proc/self/mounts";

const FSTAB: &str = "/etc/fstab";

const UNIT_DIR: &str = "/etc/systemd/system";

/// A file system that the host is meant to mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredMount {
    /// The mount point.
    pub point: PathBuf,
    /// Whether it lacks the option `noauto`.
    pub is_automatic: bool,
    /// The name of its unit, if it is not an entry of `/etc/fstab`.
    unit: Option<String>,
}

impl DeclaredMount {
    fn new(point: PathBuf, options: &str, unit: Option<String>) -> Self {
        Self { point, is_automatic: options.split(',').all(|it| it != "noauto"), unit }
    }

    fn from_entry(line: &str) -> Option<Self> {
        let options = line.split_whitespace().nth(3).unwrap_or_default();
        Some(Self::new(fstab::mount_points(line).pop()?, options, None))
    }

    fn from_unit(name: &str, text: &str) -> Option<Self> {
        let value = |key| text.lines().rev().find_map(|line| Some(line.strip_prefix(key)?.trim()));
        let options = value("Options=").unwrap_or_default();
        Some(Self::new(value("Where=")?.into(), options, Some(name.to_owned())))
    }

    /// Returns the program and the arguments that mount it.
    pub fn command(&self) -> (&'static str, Vec<String>) {
        match &self.unit {
            Some(unit) => ("systemctl", vec!["start".to_owned(), unit.clone()]),
            None => ("mount", vec![self.point.display().to_string()]),
        }
    }
}

/// Describes a mount that is missing, as the end of a sentence about a path below it.
impl fmt::Display for DeclaredMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = self.unit.as_deref().unwrap_or(FSTAB);
        write!(f, "{}, which {source} lists but is not mounted", self.point.display())
    }
}

/// Returns the declared mounts. The units come first, because they take precedence.
pub fn declared() -> Vec<DeclaredMount> {
    let files = fs::read_dir(UNIT_DIR).into_iter().flatten().flatten().map(|it| it.path());
    let units = files.filter(|it| it.extension().is_some_and(|it| it == "mount"));
    let units = units
        .filter_map(|it| DeclaredMount::from_unit(it.file_name()?.to_str()?, &read_table(&it)));
    units.chain(read_table(FSTAB).lines().filter_map(DeclaredMount::from_entry)).collect()
}

/// Returns a declared mount that would hold `path`, also through a link, but is not mounted.
pub fn missing_above(path: &Path) -> Option<DeclaredMount> {
    let (path, mounts) = (without_links(path).ok()?, read_table(MOUNT_TABLE));
    declared().into_iter().find(|it| fstab::is_missing(&it.point, &mounts, &path))
}

/// Returns the text of a file, which is empty if it cannot be read.
pub fn read_table(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Resolves the part of `path` that exists.
///
/// # Errors
/// Fails for a broken link.
pub fn without_links(path: &Path) -> io::Result<PathBuf> {
    match (path.symlink_metadata(), path.parent().zip(path.file_name())) {
        (Err(_), Some((parent, name))) => Ok(without_links(parent)?.join(name)),
        _ => path.canonicalize(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_and_units_say_where_and_how_they_are_mounted() {
        let entry = DeclaredMount::from_entry("nas:/s /my\\040nas nfs ro,noauto 0 0").unwrap();
        assert_eq!(
            (entry.is_automatic, entry.command()),
            (false, ("mount", vec!["/my nas".into()]))
        );
        assert!(DeclaredMount::from_entry("nas:/s /nas nfs").unwrap().is_automatic);
        assert_eq!(DeclaredMount::from_entry("# nas:/s /nas nfs"), None);

        let unit =
            DeclaredMount::from_unit("nas.mount", "[Mount]\nWhere=/nas \nOptions=ro").unwrap();
        assert!(unit.is_automatic);
        assert_eq!(unit.command(), ("systemctl", vec!["start".into(), "nas.mount".into()]));
        assert_eq!(unit.to_string(), "/nas, which nas.mount lists but is not mounted");
        // A masked unit is a link to /dev/null.
        assert_eq!(DeclaredMount::from_unit("nas.mount", ""), None);
    }
}
