//! File metadata that only playbooks use.

use serde::{Deserialize, Serialize};

/// The storage, flags and content type of a path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathDetails {
    /// The number of allocated 512-byte blocks.
    pub blocks: u64,
    /// The preferred block size for I/O, in bytes.
    pub block_size: u64,
    /// The device number of a device file.
    pub device_type: u64,
    /// The inode flags (`ioctl_iflags(2)`); 0 if the file system has none.
    pub flags: u32,
    /// The media type, such as `text/plain` or `inode/directory`.
    pub mime_type: String,
    /// The character set, such as `us-ascii` or `binary`.
    pub charset: String,
}

impl super::Change {
    /// A flag in the `mode` of [`Self::MakeDirectory`]: a new directory keeps the setgid bit that it
    /// inherits from its parent.
    pub const INHERIT_SETGID: u32 = 1 << 16;
}
