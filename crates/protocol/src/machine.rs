//! Machine facts that playbooks use but k3sup-rs itself does not need.

use serde::{Deserialize, Serialize};

/// The machine, its users' environment and its network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineFacts {
    /// The environment of the executor's user.
    pub env: Vec<(String, String)>,
    /// The full OS version, for systems whose os-release omits the minor version, such as Debian's
    /// `12.5`.
    pub release: String,
    /// `VERSION_CODENAME` of `/etc/os-release`, for example `bookworm`.
    pub codename: String,
    /// `apt`, `dnf`, `yum`, `apk`, `pacman` or `zypper`; empty when none is known.
    pub package_manager: String,
    /// The fully qualified domain name.
    pub fqdn: String,
    /// The network interfaces, including loopback.
    pub nics: Vec<Nic>,
    /// The gateway of the default route.
    pub gateway: Option<String>,
    /// The mounted file systems.
    pub mounts: Vec<Mount>,
    /// Free memory in bytes.
    pub memory_free_bytes: u64,
    /// Total and free swap in bytes.
    pub swap_bytes: (u64, u64),
    /// Vendor and model of each processor.
    pub processors: Vec<(String, String)>,
    /// The number of CPU sockets, and of cores per socket.
    pub sockets_cores: (u32, u32),
    /// The kernel version, as `uname -v` prints it.
    pub kernel_version: String,
    /// The time zone's abbreviation, and its offset from UTC in seconds.
    pub zone: (String, i32),
    /// Seconds since the machine started.
    pub uptime_s: u64,
    /// The UID of the executor's user. The following fields give the user's GID, home, shell and
    /// full name.
    pub uid: u32,
    /// See [`MachineFacts::uid`].
    pub gid: u32,
    /// See [`MachineFacts::uid`].
    pub home: String,
    /// See [`MachineFacts::uid`].
    pub shell: String,
    /// See [`MachineFacts::uid`].
    pub gecos: String,
    /// Whether AppArmor is enabled.
    pub apparmor: bool,
    /// The contents of small files that describe firmware, disks, host keys and similar, by path.
    pub files: std::collections::BTreeMap<String, String>,
    /// Whether the root directory differs from that of PID 1.
    pub is_chroot: bool,
    /// The virtualization type, such as `kvm`, `docker` or `container`; empty on bare metal or if
    /// unknown.
    pub virtualization: String,
    /// The Python interpreter and its version, if the host has one.
    pub python: Option<(String, String)>,
    /// The kernel command-line arguments.
    pub cmdline: Vec<String>,
    /// DNS servers and search domains.
    pub dns: (Vec<String>, Vec<String>),
    /// The local facts in `/etc/ansible/facts.d`: each file's name without its extension, and its
    /// content.
    pub local: Vec<(String, String)>,
}

/// A network interface.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    /// The interface name.
    pub name: String,
    /// Whether the interface is up.
    pub active: bool,
    /// The MAC address.
    pub mac: String,
    /// The MTU.
    pub mtu: u32,
    /// `loopback`, `bridge` or `ether`.
    pub kind: String,
    /// The interface's addresses.
    pub addresses: Vec<NicAddress>,
}

/// An address of an interface.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NicAddress {
    /// The address.
    pub address: std::net::IpAddr,
    /// The network prefix length.
    pub prefix: u8,
    /// Broadcast address.
    pub broadcast: Option<std::net::IpAddr>,
}

/// A mounted file system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The mount point.
    pub path: String,
    /// The mounted device.
    pub device: String,
    /// Type of file system.
    pub kind: String,
    /// The comma-separated mount options.
    pub options: String,
    /// Size and free space in bytes.
    pub size_bytes: u64,
    /// See [`Mount::size_bytes`].
    pub free_bytes: u64,
    /// The block size. The next field gives the total and free inode counts.
    pub block: u64,
    /// See [`Mount::block`].
    pub inodes: (u64, u64),
}
