//! A link with latency between the control node and the hosts.
//!
//! VDE's `wirefilter` delays Ethernet frames between two tap devices, so TCP's handshake and slow
//! start are affected as on a real network. It works on kernels without netem.

use std::process::{Child, Stdio};
use std::time::Duration;

use crate::machines::{NET, Network, tree};
use crate::support::wait_for;

/// A second network namespace for the control node, connected to the hosts' bridge.
pub struct DelayedLink {
    /// The namespace in which the control node's programs run.
    pub control: Network,
    relays: [Child; 2],
}

impl DelayedLink {
    /// Connects a new namespace to `hosts`, with the given round-trip time.
    pub fn connect(hosts: &Network, round_trip: Duration) -> Self {
        let control = Network::new(tree());
        control.ip(&["link", "del", "br0"]);
        // Both programs end with their input. Connecting them with `dpipe` would damage frames.
        let start = |network: &Network, program: &str, arguments: &[&str]| {
            let mut command = network.command(program);
            command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null());
            let process = command.spawn().expect("a program of the package vde2");
            wait_for("the tap device", || network.ip(&["link"]).contains(" wire:").then_some(()));
            network.ip(&["link", "set", "wire", "txqueuelen", "10000", "up"]);
            process
        };
        let socket = hosts.dir.path().join("switch").display().to_string();
        let switch = start(hosts, "vde_switch", &["--hub", "--tap", "wire", "--sock", &socket]);
        let (ends, one_way) = (format!("{socket}:tap://wire"), (round_trip / 2).as_millis());
        let filter = start(&control, "wirefilter", &["-v", &ends, "-d", &one_way.to_string()]);
        hosts.ip(&["link", "set", "wire", "master", "br0"]);
        control.ip(&["addr", "add", &format!("{NET}.2/24"), "dev", "wire"]);
        Self { control, relays: [filter, switch] }
    }
}

impl Drop for DelayedLink {
    fn drop(&mut self) {
        for relay in &mut self.relays {
            let _ = relay.kill();
            let _ = relay.wait();
        }
    }
}
