//! The metadata of restored files that restic cannot set by itself.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{XattrFlags, getxattr, listxattr, removexattr, setxattr};
use rustix::io::Errno;

/// The attribute with a file's SELinux label. The kernel lets nobody remove it.
pub(crate) const LABEL: &str = "security.selinux";

/// The size limit of an attribute, and of the list of a file's attributes.
const SIZE_MAX: usize = 64 * 1024;

fn names(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    let mut list = vec![0_u8; SIZE_MAX];
    let length = match listxattr(path, &mut list[..]) {
        Err(Errno::NOTSUP) => 0,
        other => other?,
    };
    list.truncate(length);
    Ok(list.split(|it| *it == 0).filter(|it| !it.is_empty()).map(<[u8]>::to_vec).collect())
}

/// Returns whether `path` has an SELinux label, as every file has on a host with SELinux.
pub(crate) fn is_labelled(path: &Path) -> bool {
    names(path).is_ok_and(|all| all.iter().any(|it| it == LABEL.as_bytes()))
}

/// Gives the directory `target` the owner, mode and extended attributes of `source`, which include ACLs.
pub(crate) fn copy(source: &Path, target: &Path) -> io::Result<()> {
    let (metadata, wanted) = (source.metadata()?, names(source)?);
    std::os::unix::fs::chown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    for name in names(target)?.iter().filter(|it| !wanted.contains(it) && *it != LABEL.as_bytes()) {
        removexattr(target, name.as_slice())?;
    }
    for name in &wanted {
        let mut value = vec![0_u8; SIZE_MAX];
        let length = getxattr(source, name.as_slice(), &mut value[..])?;
        value.truncate(length);
        match setxattr(target, name.as_slice(), &value, XattrFlags::empty()) {
            // A mount with a fixed label accepts no other.
            Ok(()) | Err(Errno::NOTSUP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    std::fs::set_permissions(target, metadata.permissions())
}

/// Gives the files at `path` the labels of the host's policy.
pub(crate) async fn relabel(path: &Path) -> io::Result<()> {
    let mut command = tokio::process::Command::new("restorecon");
    match command.env("PATH", crate::restic::PATH).arg("-R").arg(path).output().await {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            let reason = String::from_utf8_lossy(&output.stderr);
            Err(io::Error::other(format!("restorecon failed: {}", reason.trim())))
        }
        // Files keep their labels after SELinux has been removed.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
