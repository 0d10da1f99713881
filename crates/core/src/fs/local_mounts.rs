//! Compares the mounts of this host with those that `/etc/fstab` and systemd's mount units declare.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use super::fstab;
use super::mounts::Mounts;
use crate::observed::{Observed, ReadError};

const FSTAB: &str = "/etc/fstab";

const UNIT_DIR: &str = "/etc/systemd/system";

/// The types of the units that hold no disk or share. `templates/mounts.sh.j2` skips them too.
const OTHER_TYPES: [&str; 2] = ["squashfs", "tmpfs"];

/// The number of links that Linux follows in one path.
const LINKS_MAX: u8 = 40;

/// A file system that the host is meant to mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredMount {
    /// The mount point.
    pub point: PathBuf,
    /// Whether a boot mounts it.
    pub is_automatic: bool,
    /// The name of its unit, if it is not an entry of `/etc/fstab`.
    pub unit: Option<String>,
    /// Whether systemd has to mount it. `mount` knows no units, and ignores the dependencies of an entry.
    needs_systemd: bool,
}

impl DeclaredMount {
    /// Reads a line of `/etc/fstab`.
    pub fn from_entry(line: &str) -> Option<Self> {
        let options = line.split_whitespace().nth(3).unwrap_or_default();
        let is_automatic = options.split(',').all(|it| it != "noauto");
        let needs_systemd = ["after", "requires", "wants"]
            .iter()
            .any(|it| options.contains(&format!("x-systemd.{it}")));
        Some(Self {
            point: fstab::mount_points(line).pop()?,
            is_automatic,
            unit: None,
            needs_systemd,
        })
    }

    /// Returns the mount of a unit that is enabled, and which the boot therefore starts whatever its options are.
    pub fn of_unit(name: &str, point: PathBuf) -> Self {
        Self { point, is_automatic: true, unit: Some(name.to_owned()), needs_systemd: true }
    }

    fn from_unit(name: &str, text: &str) -> Option<Self> {
        let value = |key| text.lines().rev().find_map(|line| Some(line.strip_prefix(key)?.trim()));
        let point = value("Where=")?.into();
        let is_disk = value("Type=").is_none_or(|it| !OTHER_TYPES.contains(&it));
        is_disk.then(|| Self::of_unit(name, point))
    }

    /// Returns the program and the arguments that mount it. systemctl takes a mount point for its unit.
    pub fn command(&self) -> (&'static str, Vec<String>) {
        let name = self.unit.clone().unwrap_or_else(|| self.point.display().to_string());
        if self.needs_systemd {
            ("systemctl", vec!["start".to_owned(), name])
        } else {
            ("mount", vec![name])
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
    let mut mounts = enabled_units(Path::new(UNIT_DIR));
    mounts.extend(read_table(FSTAB).lines().filter_map(DeclaredMount::from_entry));
    mounts
}

/// Returns the mounts of the units in `dir` that another unit wants or requires. A disabled unit is often a leftover.
fn enabled_units(dir: &Path) -> Vec<DeclaredMount> {
    let paths: Vec<_> =
        fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path()).collect();
    let with =
        |suffix| paths.iter().filter(move |it| it.extension().is_some_and(|it| it == suffix));
    let units = with("mount").filter_map(|path| {
        let name = path.file_name()?.to_str()?;
        with("wants").chain(with("requires")).find(|links| links.join(name).is_symlink())?;
        DeclaredMount::from_unit(name, &read_table(path))
    });
    units.collect()
}

/// Returns a declared mount that would hold `path`, also through a link, but is not mounted.
pub fn missing_above(path: &Path) -> Result<Option<DeclaredMount>, ReadError> {
    let Some(path) = destination(path) else { return Ok(None) };
    first_missing(declared(), &Mounts::of_this_host(), &path)
}

/// Returns the first of the `declared` mounts that would hold `path`, but is not among the `mounts`.
pub fn first_missing(
    declared: impl IntoIterator<Item = DeclaredMount>,
    mounts: &Observed<Mounts>,
    path: &Path,
) -> Result<Option<DeclaredMount>, ReadError> {
    for mount in declared {
        if mounts.lacks(&mount.point, path)? {
            return Ok(Some(mount));
        }
    }
    Ok(None)
}

/// Like [`without_links`], but also follows broken links, because their targets may be on the missing disk.
fn destination(path: &Path) -> Option<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        if let Ok(resolved) = without_links(&path) {
            return Some(resolved);
        }
        let link = path.ancestors().find(|it| it.is_symlink())?;
        let target = link.parent()?.join(link.read_link().ok()?);
        path = target.components().chain(path.strip_prefix(link).ok()?.components()).collect();
    }
    None
}

/// Returns the text of a file, which is empty if it cannot be read.
fn read_table(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy_owned(fs::read(path).unwrap_or_default())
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
        let late =
            DeclaredMount::from_entry("/pool /nas none bind,x-systemd.requires=pool.service");
        assert_eq!(late.unwrap().command(), ("systemctl", vec!["start".into(), "/nas".into()]));
        assert_eq!(DeclaredMount::from_entry("# nas:/s /nas nfs"), None);

        let unit =
            DeclaredMount::from_unit("nas.mount", "[Mount]\nWhere=/nas \nOptions=ro").unwrap();
        assert!(unit.is_automatic);
        assert_eq!(unit.command(), ("systemctl", vec!["start".into(), "nas.mount".into()]));
        assert_eq!(unit.to_string(), "/nas, which nas.mount lists but is not mounted");
        // A masked unit is a link to /dev/null.
        assert_eq!(DeclaredMount::from_unit("nas.mount", ""), None);
        assert_eq!(DeclaredMount::from_unit("tmp.mount", "Where=/tmp\nType=tmpfs"), None);
    }

    #[cfg(unix)]
    #[test]
    fn only_an_enabled_unit_is_declared() {
        let dir = tempfile::tempdir().unwrap();
        for (name, links) in [("a", "x.target.wants"), ("b", "x.service.requires"), ("c", "other")]
        {
            let (file, links) = (format!("{name}.mount"), dir.path().join(links));
            fs::write(dir.path().join(&file), format!("Where=/{name}")).unwrap();
            fs::create_dir(&links).unwrap();
            std::os::unix::fs::symlink(dir.path().join(&file), links.join(&file)).unwrap();
        }
        let mut points: Vec<_> = enabled_units(dir.path()).into_iter().map(|it| it.point).collect();
        points.sort();
        assert_eq!(points, ["/a", "/b"].map(PathBuf::from));
    }

    #[cfg(unix)]
    #[test]
    fn a_broken_link_leads_to_the_disk_of_its_target() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        for (link, target) in [("first", "second/"), ("second", "nas/backups"), ("loop", "loop")] {
            std::os::unix::fs::symlink(target, root.join(link)).unwrap();
        }
        assert_eq!(destination(&root.join("first")), Some(root.join("nas/backups")));
        assert_eq!(destination(&root.join("first/a")), Some(root.join("nas/backups/a")));
        assert_eq!(destination(&root.join("loop/a")), None);
    }
}
