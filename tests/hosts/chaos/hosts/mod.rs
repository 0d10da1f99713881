//! One interface to lab hosts and systemd-nspawn machines.

mod lab;
mod machines;

use std::path::{Path, PathBuf};
use std::str::FromStr;

use rustix::process::Signal;

pub use self::lab::LabHosts;
pub use self::machines::Machines;
use crate::fleet::Fleet;

/// A kind of host. Each supports the faults and operations of those before it, except that K3s lacks
/// those that are [built-in only](crate::chaos::faults::Fault::is_built_in_only).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Platform {
    Lab,
    Machines,
    /// Machines that run Kubernetes.
    Pods,
    /// Machines that run a real K3s.
    K3s,
}

impl Platform {
    pub fn has_pods(self) -> bool {
        self >= Self::Pods
    }

    /// Returns the name of the node's service.
    pub fn service(self, host: &str) -> String {
        let name = if self == Self::K3s { "k3s" } else { "k3sup" };
        if is_server(host) { name.to_owned() } else { format!("{name}-agent") }
    }

    /// Replaces `BINARY`, `CONFIG` and `DATA` in `text` by the node's paths, relative to the root.
    pub fn expand(self, text: &str) -> String {
        let [binary, config, data] = match self {
            Self::K3s => ["usr/local/bin/k3s", "etc/rancher/k3s", "var/lib/rancher/k3s"],
            _ => ["usr/local/bin/k3sup-rs", "etc/k3sup", "var/lib/k3sup"],
        };
        text.replace("BINARY", binary).replace("CONFIG", config).replace("DATA", data)
    }
}

impl FromStr for Platform {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        match name {
            "lab" => Ok(Self::Lab),
            "hosts" => Ok(Self::Machines),
            "pods" => Ok(Self::Pods),
            "k3s" => Ok(Self::K3s),
            _ => Err(()),
        }
    }
}

/// Direct access to the hosts of a cluster.
pub trait Hosts {
    /// Writes the initial inventory into the test's directory, and returns its path.
    fn inventory(&self) -> PathBuf;

    /// Returns the program under test.
    fn program(&self) -> &Path;

    /// Returns a host's root directory, which is accessible even while the host is off.
    fn root(&self, host: &str) -> PathBuf;

    fn address(&self, host: &str) -> String;

    /// Changes the address of a host that is off.
    fn set_address(&mut self, host: &str, address: &str);

    /// Cuts a host's power.
    fn switch_off(&mut self, host: &str);

    /// Starts a host unless it is running, and waits until it accepts logins.
    fn switch_on(&mut self, host: &str);

    /// Starts the hosts again that have shut down to reboot.
    fn finish_reboots(&mut self) {}

    fn stop_node(&self, host: &str);

    fn signal_node(&self, host: &str, signal: Signal);

    /// Returns whether the node's process is stopped by a signal.
    fn is_node_frozen(&self, host: &str) -> bool;

    /// Makes the service manager notice changed unit files.
    fn reload_units(&self, _host: &str) {}

    /// Stops the node, lets another process listen on its `port`, and starts the node again.
    fn occupy_port(&mut self, host: &str, port: u16);

    fn release_port(&mut self, host: &str);

    /// Returns the machines, or `None` in the lab.
    fn fleet(&self) -> Option<&Fleet> {
        None
    }
}

pub fn is_server(host: &str) -> bool {
    host.starts_with("server")
}
