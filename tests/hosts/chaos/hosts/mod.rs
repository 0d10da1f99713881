//! One interface to lab hosts and systemd-nspawn machines.

mod lab;
mod machines;

use std::path::{Path, PathBuf};
use std::str::FromStr;

use rustix::process::Signal;

pub use self::lab::LabHosts;
pub use self::machines::Machines;
use crate::fleet::Fleet;

/// A kind of host. Each supports the faults and operations of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Platform {
    Lab,
    Machines,
    /// Machines that run Kubernetes.
    Pods,
}

impl FromStr for Platform {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        match name {
            "lab" => Ok(Self::Lab),
            "hosts" => Ok(Self::Machines),
            "pods" => Ok(Self::Pods),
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

/// Returns the name of the node's service.
pub fn service(host: &str) -> &'static str {
    if is_server(host) { "k3sup" } else { "k3sup-agent" }
}
