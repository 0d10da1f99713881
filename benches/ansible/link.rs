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
    relay: Child,
}

impl DelayedLink {
    /// Connects a new namespace to `hosts`, with the given round-trip time.
    pub fn connect(hosts: &Network, round_trip: Duration) -> Self {
        let control = Network::new(tree());
        control.ip(&["link", "del", "br0"]);
        let plug = |network: &Network| {
            let command = network.command("vde_plug");
            let arguments = command.get_args().map(ToOwned::to_owned);
            let words = std::iter::once(command.get_program().to_owned()).chain(arguments);
            words.chain(["tap://wire".into()]).collect::<Vec<_>>()
        };
        let one_way = (round_trip / 2).as_millis().to_string();
        let relay = std::process::Command::new("dpipe")
            .args(plug(hosts))
            .args(["=", "wirefilter", "--delay", &one_way, "="])
            .args(plug(&control))
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("dpipe, from the package vde2");
        for network in [hosts, &control] {
            wait_for("the tap device", || network.ip(&["link"]).contains(" wire:").then_some(()));
            network.ip(&["link", "set", "wire", "txqueuelen", "10000", "up"]);
        }
        hosts.ip(&["link", "set", "wire", "master", "br0"]);
        control.ip(&["addr", "add", &format!("{NET}.2/24"), "dev", "wire"]);
        Self { control, relay }
    }
}

impl Drop for DelayedLink {
    fn drop(&mut self) {
        // The other processes of the relay end when their pipes close.
        let _ = self.relay.kill();
        let _ = self.relay.wait();
    }
}
