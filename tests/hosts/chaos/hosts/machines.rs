//! Hosts that are systemd-nspawn machines.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use rustix::process::Signal;

use super::{Hosts, Platform};
use crate::built_in_kubernetes::cluster::{Cluster, HOSTS, WEB, application};
use crate::chaos::settings::Settings;
use crate::fleet::{Fleet, MachineSpec};
use crate::k3s;
use crate::support::kubernetes::VERSION;

pub struct Machines {
    fleet: Fleet,
    platform: Platform,
    switched_off: BTreeSet<String>,
}

impl Machines {
    /// Boots machines, and moves this thread into their network.
    pub fn boot(settings: &Settings) -> Self {
        let names = settings.node_names();
        let is_used = |spec: &MachineSpec| names.iter().any(|name| name == spec.0);
        let specs: Vec<_> = HOSTS.into_iter().filter(is_used).collect();
        let mut fleet = match settings.platform {
            Platform::Pods => with_application(Cluster::boot(VERSION, &specs)),
            Platform::K3s => with_application(boot_for_k3s(&specs)),
            _ => Fleet::boot(&specs),
        };
        fleet.groups.insert("servers", settings.server_names());
        fleet.groups.insert("agents", settings.agent_names());
        fleet.use_build(&settings.program);
        Self::enter(fleet, settings.platform)
    }

    /// Moves this thread into the network of running machines.
    pub fn enter(fleet: Fleet, platform: Platform) -> Self {
        fleet.network.enter();
        Self { fleet, platform, switched_off: BTreeSet::new() }
    }
}

fn boot_for_k3s(specs: &[MachineSpec]) -> Cluster {
    let mut fleet = k3s::fleet(specs);
    k3s::enable_components(&mut fleet, &["coredns"]);
    k3s::configure(&mut fleet, "secrets-encryption", true.into());
    fleet.common += "    manifests: [web.yaml]\n";
    Cluster { fleet }
}

fn with_application(cluster: Cluster) -> Fleet {
    // Replicas never share a node, so a drain needs a spare one.
    let web = application("web", WEB, u32::try_from(cluster.nodes().count() - 1).unwrap());
    std::fs::write(cluster.file("web.yaml"), web.to_string()).unwrap();
    // Behind a link, the mount table has other paths for the volumes than the kubelet has.
    cluster.fleet.on("agent1", "mkdir /srv/kubelet && ln -s /srv/kubelet /var/lib");
    cluster.fleet
}

impl Hosts for Machines {
    fn inventory(&self) -> PathBuf {
        self.fleet.inventory().into()
    }

    fn program(&self) -> &Path {
        self.fleet.binary()
    }

    fn root(&self, host: &str) -> PathBuf {
        self.fleet.machine(host).root.clone()
    }

    fn address(&self, host: &str) -> String {
        self.fleet.machine(host).address.clone()
    }

    fn set_address(&mut self, host: &str, address: &str) {
        self.fleet.set_address(host, address);
    }

    fn switch_off(&mut self, host: &str) {
        self.fleet.switch_off(host);
        self.switched_off.insert(host.to_owned());
    }

    fn switch_on(&mut self, host: &str) {
        if self.switched_off.remove(host) {
            self.fleet.switch_on(host);
        }
        self.fleet.network.wait_for_logins(self.fleet.machine(host));
    }

    fn finish_reboots(&mut self) {
        self.fleet.finish_reboots(|host| !self.switched_off.contains(host));
    }

    fn stop_node(&self, host: &str) {
        self.fleet.on(host, &format!("systemctl stop {}", self.platform.service(host)));
    }

    fn signal_node(&self, host: &str, signal: Signal) {
        let (signal, service) = (signal.as_raw(), self.platform.service(host));
        self.fleet.on(host, &format!("systemctl kill --kill-who=main -s {signal} {service}"));
    }

    fn is_node_frozen(&self, host: &str) -> bool {
        let pid = format!("$(systemctl show -P MainPID {})", self.platform.service(host));
        self.fleet.on(host, &format!("ps -o stat= {pid} || true")).contains('T')
    }

    fn reload_units(&self, host: &str) {
        self.fleet.on(host, "systemctl daemon-reload");
    }

    fn occupy_port(&mut self, host: &str, port: u16) {
        self.stop_node(host);
        let script = format!(
            "systemd-run -q --collect --unit=listener systemd-socket-activate --accept -l {port} cat
            until ss -ltn | grep -q :{port}; do sleep 0.1; done
            systemctl start --no-block {}",
            self.platform.service(host)
        );
        self.fleet.on(host, &script);
    }

    fn release_port(&mut self, host: &str) {
        self.fleet.on(host, "! systemctl is-active listener || systemctl stop listener");
    }

    fn fleet(&self) -> Option<&Fleet> {
        Some(&self.fleet)
    }
}
