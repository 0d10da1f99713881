//! The identity that a node's configuration file gives it.

use std::net::IpAddr;

use k3sup_rs_core::yaml;

/// The name and address in a node's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstalledNode {
    /// The path of the configuration file.
    pub file: String,
    /// `node-name`.
    pub name: Option<String>,
    /// The first `node-ip`, in a file that k3sup-rs writes.
    pub address: Option<IpAddr>,
    /// The first `node-ip`, in the settings of another installer.
    pub unmanaged_address: Option<IpAddr>,
}

impl InstalledNode {
    /// Reads a configuration file. An invalid one has no settings.
    pub fn parse(file: &str, text: &str) -> Self {
        let settings = yaml::parse(file, text).map_or_default(|it| it.root().to_json());
        let text = |pointer| settings.pointer(pointer)?.as_str();
        Self {
            file: file.to_owned(),
            name: text("/node-name").map(str::to_owned),
            address: text("/node-ip").or_else(|| text("/node-ip/0")).and_then(first_address),
            unmanaged_address: None,
        }
    }
}

/// Parses the first address of a comma-separated list.
pub fn first_address(list: &str) -> Option<IpAddr> {
    list.split(',').next()?.trim().parse().ok()
}
