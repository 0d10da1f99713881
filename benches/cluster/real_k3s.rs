//! Compares `up` with k3s-ansible's `site.yml`, on three servers and an agent of a real K3s.

use crate::fleet::{Fleet, MachineSpec};
use crate::machines::Login;
use crate::round::{Figures, seconds};
use crate::{k3s, k3s_ansible};

pub(crate) const TOOLS: [&str; 2] = ["k3sup-rs", "k3s-ansible"];

const HOSTS: [MachineSpec; 4] = [
    ("server1", 11, Login::Root),
    ("server2", 12, Login::Root),
    ("server3", 13, Login::Root),
    ("agent1", 21, Login::Root),
];

/// Measures each of [`TOOLS`] once, on new hosts.
pub(crate) fn round() -> Vec<Figures> {
    let ours = {
        let fleet = k3s::fleet(&HOSTS);
        measure(&fleet, || drop(fleet.ok("up", &[])), || drop(fleet.ok("up", &[])))
    };
    let fleet = k3s::fleet(&HOSTS);
    let inventory = k3s_ansible::write_inventory(&fleet);
    let theirs = measure(
        &fleet,
        || k3s_ansible::create(&fleet, &inventory),
        || k3s_ansible::run_site(&fleet, &inventory, &[]),
    );
    vec![ours, theirs]
}

fn measure(fleet: &Fleet, create: impl FnOnce(), repeat: impl FnOnce()) -> Figures {
    let first = seconds(create);
    let nodes = HOSTS.map(|(name, ..)| format!("node/{name}")).join(" ");
    crate::support::wait_for("all nodes to be Ready", || {
        let script = format!("k3s kubectl wait --for=condition=Ready {nodes}");
        fleet.network.on(fleet.machine("server1"), &script).status.success().then_some(())
    });
    let figures = vec![("First run, s", first), ("Run without changes, s", seconds(repeat))];
    eprintln!("{figures:.2?}");
    figures
}
