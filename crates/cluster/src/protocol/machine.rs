//! What playbooks ask of a machine beyond what this program needs to know itself.

use serde::{Deserialize, Serialize};

/// The machine, its users' environment and its network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The environment of the executor's user.
    pub env: Vec<(String, String)>,
    /// The system's version with its minor one, where os-release has none: Debian's `12.5`.
    pub release: String,
    /// `VERSION_CODENAME` of `/etc/os-release`, for example `bookworm`.
    pub codename: String,
    /// `apt`, `dnf`, `yum`, `apk`, `pacman` or `zypper`; empty when none is known.
    pub package_manager: String,
    /// The name with its domain.
    pub fqdn: String,
    /// Interfaces, loopback too.
    pub nics: Vec<Nic>,
    /// The gateway of the default route.
    pub gateway: Option<String>,
    /// File systems that are mounted.
    pub mounts: Vec<Mount>,
    /// Memory that is free, in bytes.
    pub memory_free_bytes: u64,
    /// Swap in bytes: all, and free.
    pub swap_bytes: (u64, u64),
    /// Vendor and model of each processor.
    pub processors: Vec<(String, String)>,
    /// Processors that are chips of their own, and cores of each.
    pub sockets_cores: (u32, u32),
    /// Kernel's version as `uname -v` has it.
    pub kernel_version: String,
    /// The time zone's abbreviation, and its distance to UTC in seconds.
    pub zone: (String, i32),
    /// Seconds since the machine started.
    pub uptime_s: u64,
    /// The executor's user and group by number, and the user's home, shell and full name.
    pub uid: u32,
    /// See [`Machine::uid`].
    pub gid: u32,
    /// See [`Machine::uid`].
    pub home: String,
    /// See [`Machine::uid`].
    pub shell: String,
    /// See [`Machine::uid`].
    pub gecos: String,
    /// AppArmor is on.
    pub apparmor: bool,
    /// Short files that tell of firmware, disks, host keys and the like, by their paths.
    pub files: std::collections::BTreeMap<String, String>,
    /// Its root directory is not that of the first process.
    pub is_chroot: bool,
    /// `kvm`, `docker`, `container` …; empty on bare metal, or where it cannot be known.
    pub virtualization: String,
    /// Python's interpreter and its version, when the host has one.
    pub python: Option<(String, String)>,
    /// Arguments of the kernel's command line.
    pub cmdline: Vec<String>,
    /// DNS servers and search domains.
    pub dns: (Vec<String>, Vec<String>),
    /// Facts that the host's administrator keeps in `/etc/ansible/facts.d`: file's name without its
    /// ending, and its text.
    pub local: Vec<(String, String)>,
}

/// An interface.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    /// Its name.
    pub name: String,
    /// It is up.
    pub active: bool,
    /// Its hardware address.
    pub mac: String,
    /// Longest packet.
    pub mtu: u32,
    /// `loopback`, `bridge` or `ether`.
    pub kind: String,
    /// Its addresses.
    pub addresses: Vec<NicAddress>,
}

/// An address of an interface.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NicAddress {
    /// The address.
    pub address: std::net::IpAddr,
    /// Length of its network's prefix.
    pub prefix: u8,
    /// Broadcast address.
    pub broadcast: Option<std::net::IpAddr>,
}

/// A mounted file system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Where.
    pub path: String,
    /// What.
    pub device: String,
    /// Type of file system.
    pub kind: String,
    /// Options, with commas.
    pub options: String,
    /// Size and free space in bytes.
    pub size_bytes: u64,
    /// See [`Mount::size_bytes`].
    pub free_bytes: u64,
    /// Size of a block, and how many inodes there are and are free.
    pub block: u64,
    /// See [`Mount::block`].
    pub inodes: (u64, u64),
}
