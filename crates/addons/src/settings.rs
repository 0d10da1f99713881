//! The settings that `up` gives a node's add-ons.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;

use k3sup_rs_core::address_range::AddressRange;
use serde::{Deserialize, Serialize};

/// The content of `addons.json` in the data directory.
///
/// The add-ons run only if that file exists. Its creation is therefore a change that `up` verifies and can undo, which a
/// new binary is not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Whether the cluster enforces network policies. Agents have no flag for this.
    pub network_policies: bool,
    /// The address that Services share instead of those of the nodes.
    pub virtual_ip: Option<Ipv4Addr>,
    /// Whether a kube-proxy runs in IPVS mode, in which its host claims every address of a Service as its own.
    pub has_ipvs: bool,
    /// The addresses from which each Service gets its own.
    pub service_addresses: Vec<AddressRange>,
}

impl Settings {
    /// Reads the settings of the node with `data_dir`, if it has any.
    pub fn read(data_dir: &Path) -> io::Result<Option<Self>> {
        let path = data_dir.join("addons.json");
        match std::fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(settings) => Ok(Some(settings)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io::Error::other(format!("{}: {error}", path.display()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_settings_are_read_and_damaged_ones_turn_nothing_off() {
        let directory = tempfile::tempdir().unwrap();
        let read_with = |text: &str| {
            std::fs::write(directory.path().join("addons.json"), text).unwrap();
            Settings::read(directory.path())
        };
        assert_eq!(Settings::read(directory.path()).unwrap(), None);
        let expected = Settings {
            network_policies: true,
            virtual_ip: Some(Ipv4Addr::new(192, 0, 2, 10)),
            has_ipvs: false,
            service_addresses: vec!["192.0.2.200-192.0.2.220".parse().unwrap()],
        };
        assert_eq!(read_with(include_str!("fixtures/addons.json")).unwrap(), Some(expected));
        assert!(read_with("").unwrap_err().to_string().contains("addons.json"));
    }
}
