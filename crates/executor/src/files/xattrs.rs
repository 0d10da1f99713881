//! Carries a file's extended attributes over to the file that replaces it. They include its ACL and
//! its SELinux label.

use std::fs::File;
use std::path::Path;

use k3sup_rs_protocol::HostError;
use k3sup_rs_protocol::error::HostResult;
use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, lgetxattr, llistxattr};

/// The attribute that holds the access ACL (acl(5)).
const ACL: &[u8] = b"system.posix_acl_access";

/// The attributes that vouch for the old content. The kernel also drops or recomputes them when a
/// file is written.
const CONTENT_BOUND: [&[u8]; 3] = [b"security.capability", b"security.ima", b"security.evm"];

/// The maximum size of a value, and of the list of names (xattr(7)).
const BYTES_MAX: usize = 64 * 1024;

/// Copies the extended attributes of `old` to `file`, which is about to get `mode`.
///
/// Losing the ACL is an error, because it changes who has access. Other attributes are skipped if
/// this user may not read or set them.
pub(super) fn copy(old: &Path, file: &File, mode: u32) -> HostResult<()> {
    // An ACL that the new file has inherited from its directory is not the old file's.
    let _ = fremovexattr(file, ACL);
    let mut names = vec![0; BYTES_MAX];
    let length = llistxattr(old, names.as_mut_slice()).unwrap_or(0);
    names.truncate(length);
    let is_kept = |name: &&[u8]| !name.is_empty() && !CONTENT_BOUND.contains(name);
    let mut names: Vec<&[u8]> = names.split(|byte| *byte == 0).filter(is_kept).collect();
    // The ACL goes last, because it may take away the write access that the others need.
    names.sort_by_key(|name| *name == ACL);
    for name in names {
        let mut value = vec![0; BYTES_MAX];
        let result = lgetxattr(old, name, value.as_mut_slice()).and_then(|length| {
            value.truncate(length);
            if name == ACL {
                apply_mode(&mut value, mode);
            }
            fsetxattr(file, name, &value, XattrFlags::empty())
        });
        if let (Err(error), ACL) = (result, name) {
            return Err(HostError::io("keep the ACL of", old.display(), &error.into()));
        }
    }
    Ok(())
}

/// Changes `acl` as chmod(2) would, so that the new content is never more accessible than `mode`.
/// After a 4-byte header, each entry has a 16-bit tag, 16 permission bits and a 32-bit ID.
fn apply_mode(acl: &mut [u8], mode: u32) {
    const OWNER: u8 = 0x01;
    const MASK: u8 = 0x10;
    const OTHERS: u8 = 0x20;
    for [tag, _, permissions, ..] in acl.get_mut(4..).unwrap_or_default().as_chunks_mut::<8>().0 {
        let shift = match *tag {
            OWNER => 6,
            MASK => 3,
            OTHERS => 0,
            _ => continue,
        };
        *permissions = u8::try_from(mode >> shift & 0o7).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrower_mode_narrows_the_mask_and_keeps_named_users() {
        let acl = |mask: u8, others: u8| {
            let entries = [(0x01, 6), (0x02, 7), (0x04, 4), (0x10, mask), (0x20, others)];
            let entries = entries.map(|(tag, permissions)| [tag, 0, permissions, 0, 9, 0, 0, 0]);
            [&[2, 0, 0, 0][..], entries.as_flattened()].concat()
        };
        let mut changed = acl(7, 4);
        apply_mode(&mut changed, 0o640);
        assert_eq!(changed, acl(4, 0));
    }
}
